//! An address that forwards TCP connections, and can lose responses or lead somewhere else later.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use anyhow::Result;
use interop::member::free_port;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::task::{JoinHandle, JoinSet};

pub struct Relay {
    pub authority: String,
    runtime: Handle,
    /// Owns the listener and all connections.
    task: Option<JoinHandle<()>>,
    state: Arc<State>,
}

/// It is replaced at each change of the target.
#[derive(Default)]
struct State {
    loses_responses: AtomicBool,
    accepted: AtomicUsize,
}

impl Relay {
    pub fn start(runtime: &Handle, target: &str) -> Result<Self> {
        let authority = format!("127.0.0.1:{}", free_port()?);
        let mut relay = Self { authority, runtime: runtime.clone(), task: None, state: Arc::default() };
        relay.restart(target)?;
        Ok(relay)
    }

    /// Closes all connections, and forwards new ones to `target`.
    pub fn restart(&mut self, target: &str) -> Result<()> {
        self.stop();
        self.state = Arc::default();

        let listener = self.runtime.block_on(TcpListener::bind(&self.authority))?;
        self.task = Some(self.runtime.spawn(accept(listener, target.to_owned(), self.state.clone())));
        Ok(())
    }

    /// Closes all connections, and refuses new ones.
    pub fn stop(&mut self) {
        if let Some(task) = self.task.take() {
            task.abort();
            let _canceled = self.runtime.block_on(task);
        }
    }

    /// Until the next restart, the target receives all requests, but what it sends is discarded.
    pub fn lose_responses(&self) {
        self.state.loses_responses.store(true, Ordering::Relaxed);
    }

    /// Returns whether there was a connection since the last restart.
    pub fn was_dialed(&self) -> bool {
        self.state.accepted.load(Ordering::Relaxed) > 0
    }
}

async fn accept(listener: TcpListener, target: String, state: Arc<State>) {
    let mut connections = JoinSet::new();
    while let Ok((near, _)) = listener.accept().await {
        state.accepted.fetch_add(1, Ordering::Relaxed);
        connections.spawn(forward(near, target.clone(), state.clone()));
        while connections.try_join_next().is_some() {}
    }
}

async fn forward(mut near: TcpStream, target: String, state: Arc<State>) -> std::io::Result<()> {
    let mut far = TcpStream::connect(target).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let (mut from_near, mut to_near) = near.split();
    let (mut from_far, mut to_far) = far.split();

    let responses = async {
        let mut buffer = vec![0; 16 << 10];
        while let count @ 1.. = from_far.read(&mut buffer).await? {
            if !state.loses_responses.load(Ordering::Relaxed) {
                to_near.write_all(&buffer[..count]).await?;
            }
        }
        Ok(())
    };
    tokio::select! {
        result = tokio::io::copy(&mut from_near, &mut to_far) => result.map(drop),
        result = responses => result,
    }
}

//! Runs a transport's TLS handshakes on the thread `peer-tls`.
//!
//! A handshake reads certificate files and computes signatures. Peers that are refused repeat it many times a second,
//! which would leave the `peer` thread no time for Raft messages. The sockets stay registered with the `peer` thread.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::net::{BoxIo, Security};

/// Dropping it also ends the thread, but does not wait for that.
pub(crate) struct HandshakeThread {
    runtime: Handle,
    stop: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

impl HandshakeThread {
    pub(crate) fn start() -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel();

        let thread = std::thread::Builder::new().name("peer-tls".to_owned()).spawn(move || {
            let _ = runtime.block_on(stopped);
            // This does not wait for a name lookup.
            runtime.shutdown_background();
        })?;
        Ok(Self { runtime: handle, stop, thread })
    }

    /// Makes `security` perform its handshakes on this thread.
    pub(crate) fn adopt(&self, security: &mut Option<Arc<dyn Security>>) {
        if let Some(inner) = security.take() {
            *security = Some(Arc::new(Offloaded { inner, runtime: self.runtime.clone() }));
        }
    }

    pub(crate) fn stop(self) {
        drop(self.stop);
        // The panic hook has already reported a panic.
        let _ = self.thread.join();
    }
}

struct Offloaded {
    inner: Arc<dyn Security>,
    runtime: Handle,
}

impl Offloaded {
    /// Returns `None` if the thread has stopped. Dropping the future cancels the handshake.
    fn run<T: Send + 'static>(
        &self,
        handshake: impl Future<Output = T> + Send + 'static,
    ) -> BoxFuture<'static, Option<T>> {
        let mut task = JoinSet::new();
        task.spawn_on(handshake, &self.runtime);
        async move { task.join_next().await?.ok() }.boxed()
    }
}

impl Security for Offloaded {
    fn accept(&self, io: BoxIo, remote: String) -> BoxFuture<'static, Option<BoxIo>> {
        let inner = self.inner.clone();
        let accepted = self.run(async move { inner.accept(io, remote).await });
        Box::pin(async move { accepted.await? })
    }

    fn connect(&self, io: BoxIo, host: String) -> BoxFuture<'static, io::Result<BoxIo>> {
        let inner = self.inner.clone();
        let connected = self.run(async move { inner.connect(io, host).await });
        Box::pin(async move { connected.await.ok_or_else(|| io::Error::other("the member is stopping"))? })
    }
}

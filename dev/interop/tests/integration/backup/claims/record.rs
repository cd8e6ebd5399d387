//! A client that writes through all faults, and records when each write was sent and acknowledged.
//!
//! Every write creates a new key, so revision `n` has `n - 1` keys.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use anyhow::Context as _;
use bench::wire::{Channel, Method};
use interop::block_on;
use interop::scripts::put;
use proto::etcdserverpb::PutResponse;

const WRITE_INTERVAL: Duration = Duration::from_millis(100);
/// After this time, the client tries the next member.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// An acknowledged write. Its times are in milliseconds since 1970.
#[derive(Clone, Copy, Debug)]
pub struct Write {
    pub revision: i64,
    pub sent: i64,
    pub acknowledged: i64,
}

/// The client stops when this is dropped.
pub struct Record(Arc<Mutex<Vec<Write>>>);

impl Record {
    pub fn start(authorities: Vec<String>) -> Self {
        let writes = Arc::default();
        let shared = Arc::downgrade(&writes);
        std::thread::spawn(move || block_on(keep_writing(&authorities, &shared)));
        Self(writes)
    }

    /// Returns the writes so far, in the order of their revisions.
    pub fn writes(&self) -> Vec<Write> {
        self.0.lock().expect("no thread panics with the lock").clone()
    }
}

pub fn now() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}

async fn keep_writing(authorities: &[String], writes: &Weak<Mutex<Vec<Write>>>) {
    let mut member = 0;
    for number in 0_u64.. {
        tokio::time::sleep(WRITE_INTERVAL).await;
        let sent = now();
        let outcome = tokio::time::timeout(WRITE_TIMEOUT, write(&authorities[member], number)).await;

        let Some(writes) = writes.upgrade() else { return };
        match outcome {
            Ok(Ok(revision)) => {
                let write = Write { revision, sent, acknowledged: now() };
                writes.lock().expect("no thread panics with the lock").push(write);
            }
            Ok(Err(_)) | Err(_) => member = (member + 1) % authorities.len(),
        }
    }
}

async fn write(authority: &str, number: u64) -> anyhow::Result<i64> {
    let channel = Channel::connect(authority).await?;
    let method = Method::new(authority, "/etcdserverpb.KV/Put")?;
    let response: PutResponse = channel.call(&method, &put(&format!("key/{number}"), "x")).await?;
    Ok(response.header.context("the response has no header")?.revision)
}

//! A client that is already logged in, and that keeps writing while the others return.

use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::Context;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use proto::etcdserverpb as pb;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::clients::password;
use crate::compare::client::Client;
use crate::wire::local_runtime;

const PUT_INTERVAL: Duration = Duration::from_millis(10);

/// It has a thread of its own, so that the handshakes of the other clients do not delay it.
pub(super) struct Writer {
    stop: oneshot::Sender<()>,
    thread: JoinHandle<anyhow::Result<Vec<Duration>>>,
}

impl Writer {
    /// Returns when the writer has logged in.
    pub fn start(address: &str) -> anyhow::Result<Self> {
        let address = address.to_owned();
        let (stop, stopped) = oneshot::channel();
        let (logged_in, wait_for_login) = mpsc::channel();

        let thread = thread::spawn(move || {
            local_runtime()?.block_on(async {
                let mut client = Client::connect(&address).await?;
                client.log_in("root", &password("root")).await?;
                logged_in.send(())?;
                write_until(&client, stopped).await
            })
        });

        let writer = Self { stop, thread };
        match wait_for_login.recv() {
            Ok(()) => Ok(writer),
            Err(_) => Err(writer.stop().expect_err("only an error ends the thread before the login")),
        }
    }

    /// Returns the 99th percentile of the latencies.
    pub fn stop(self) -> anyhow::Result<Duration> {
        drop(self.stop);
        let mut latencies = self.thread.join().expect("the writer does not panic")?;

        latencies.sort();
        latencies.get(latencies.len() * 99 / 100).copied().context("the writer has sent no put")
    }
}

/// Sends puts at a fixed rate, also while earlier ones wait, so that a stall counts for as long as it lasts. A put that
/// fails, which under this load means that it has timed out, counts with the time that it took.
async fn write_until(
    client: &Client<'_>,
    mut stopped: oneshot::Receiver<()>,
) -> anyhow::Result<Vec<Duration>> {
    let request = pb::PutRequest { key: "writer".into(), ..Default::default() };
    let put = async |due: Instant| {
        let outcome = client.call::<pb::PutResponse>("KV/Put", &request).await;
        (due.elapsed(), outcome.err())
    };

    let mut ticks = tokio::time::interval(PUT_INTERVAL);
    let mut pending = FuturesUnordered::new();
    let mut ended = Vec::new();
    loop {
        tokio::select! {
            due = ticks.tick() => pending.push(put(due)),
            Some(outcome) = pending.next() => ended.push(outcome),
            _ = &mut stopped => break,
        }
    }
    ended.extend(pending.collect::<Vec<_>>().await);

    let errors: Vec<_> = ended.iter().filter_map(|(_, error)| error.as_ref()).collect();
    if let Some(last) = errors.last() {
        anyhow::ensure!(errors.len() < ended.len(), "all puts failed, the last with: {last:#}");
        eprintln!("{} of {} puts failed, the last with: {last:#}", errors.len(), ended.len());
    }
    Ok(ended.iter().map(|(latency, _)| *latency).collect())
}

//! Sends Kubernetes' update transactions at a fixed rate, and watches them, while a scenario does something else.
//!
//! Latency counts from the scheduled time of a request, so a server that falls behind cannot hide that.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, ensure};
use env::{Random, SeededRandom};
use proto::etcdserverpb::{self as pb, compare, request_op, response_op, watch_request::RequestUnion};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::workload::{self, PREFIX, PREFIX_END, Updates, Workload};
use crate::wire::{Channel, Duplex, Method};

/// Bounds the memory of the load generator. Further requests wait, which counts as latency.
const MAX_CALLS: usize = 4096;
/// The API server repeats a progress request at this interval, because etcd ignores one while a watcher lags.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// Latencies in the order in which they were measured.
#[derive(Default)]
pub(super) struct Latencies(RefCell<Vec<f32>>);

impl Latencies {
    pub fn record(&self, since: Instant) {
        self.0.borrow_mut().push(since.elapsed().as_secs_f32() * 1e3);
    }

    pub fn count(&self) -> usize {
        self.0.borrow().len()
    }

    /// Returns the p99 of the latencies after the first `skipped`, or infinity if there are none.
    pub fn p99_ms(&self, skipped: usize) -> f64 {
        let mut rest = self.0.borrow()[skipped..].to_vec();
        let rank = rest.len() * 99 / 100;
        if rest.is_empty() {
            f64::INFINITY
        } else {
            f64::from(*rest.select_nth_unstable_by(rank, f32::total_cmp).1)
        }
    }
}

/// What the clients have observed.
#[derive(Default)]
pub(super) struct Observed {
    pub writes: Latencies,
    /// The time until a watcher knows that it has reached the revision of its progress request.
    pub progress: Latencies,
    pub failed_writes: Cell<u64>,
    /// The watches that ended, or that missed an event.
    pub failed_watches: Cell<u64>,
    /// The highest acknowledged revision.
    pub revision: Cell<i64>,
    /// The last acknowledged revision of each key.
    pub revisions: RefCell<Vec<i64>>,
}

/// Running clients, which stop when this is dropped.
pub(super) struct Traffic {
    pub observed: Rc<Observed>,
    tasks: JoinSet<()>,
}

impl Traffic {
    /// Writes all keys, and then starts the updates.
    pub async fn after_fill(address: &str, workload: &Workload, watchers: usize) -> anyhow::Result<Self> {
        let revisions = workload.fill(address).await.context("cannot fill the store")?;
        Self::start(address, workload, revisions, watchers).await
    }

    /// Starts the updates of keys that have these revisions.
    pub async fn start(
        address: &str,
        workload: &Workload,
        revisions: Vec<i64>,
        watchers: usize,
    ) -> anyhow::Result<Self> {
        let revision = Cell::new(revisions.iter().copied().max().context("the store is too small")?);
        let observed = Rc::new(Observed { revision, revisions: revisions.into(), ..Default::default() });
        let mut traffic = Self { observed, tasks: JoinSet::new() };

        for _ in 0..watchers {
            let observed = traffic.observed.clone();
            let address = address.to_owned();
            traffic.tasks.spawn_local(async move {
                let Err(error) = watch(&address, &observed).await;
                eprintln!("a watch ended: {error:#}");
                observed.failed_watches.update(|count| count + 1);
            });
        }

        for updates in &workload.updates {
            let writer = Writer {
                channel: Channel::connect(address).await?,
                method: Method::new(address, "/etcdserverpb.KV/Txn")?,
                observed: traffic.observed.clone(),
                calls: Semaphore::new(MAX_CALLS),
            };
            traffic.tasks.spawn_local(Rc::new(writer).run(updates.clone()));
        }
        Ok(traffic)
    }

    /// Runs `work`. Returns its duration in seconds, and the p99 of the writes meanwhile in milliseconds.
    pub async fn during<T>(
        &self,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<(f64, f64)> {
        let skipped = self.observed.writes.count();
        let begun = Instant::now();
        work.await?;
        let seconds = begun.elapsed().as_secs_f64();

        // Writes that the work has held up complete only now.
        tokio::time::sleep(Duration::from_secs(1)).await;
        Ok((seconds, self.observed.writes.p99_ms(skipped)))
    }
}

struct Writer {
    channel: Channel,
    method: Method,
    observed: Rc<Observed>,
    calls: Semaphore,
}

impl Writer {
    async fn run(self: Rc<Self>, updates: Updates) {
        let mut random = SeededRandom::new(updates.keys.end);
        let mut due = Instant::now();
        loop {
            due += Duration::from_secs_f64(1.0 / updates.per_second);
            if due > Instant::now() {
                sleep_until(due).await;
            }
            self.calls.acquire().await.expect("the semaphore is never closed").forget();

            let number = updates.keys.start + random.below(updates.keys.end - updates.keys.start);
            let put = workload::put(number, updates.sizes, &mut random);
            let writer = self.clone();
            tokio::task::spawn_local(async move {
                if let Err(error) = writer.update(number as usize, put).await
                    && writer.observed.failed_writes.replace(writer.observed.failed_writes.get() + 1) == 0
                {
                    eprintln!("the first write failed: {error:#}");
                }
                writer.observed.writes.record(due);
                writer.calls.add_permits(1);
            });
        }
    }

    /// Replaces a value if its revision is the known one, and tries again after a conflict.
    async fn update(&self, number: usize, put: pb::PutRequest) -> anyhow::Result<()> {
        let operation = |request| vec![pb::RequestOp { request: Some(request) }];
        let get = pb::RangeRequest { key: put.key.clone(), ..Default::default() };
        let mut request = pb::TxnRequest {
            compare: vec![pb::Compare {
                key: put.key.clone(),
                target: compare::CompareTarget::Mod.into(),
                ..Default::default()
            }],
            success: operation(request_op::Request::RequestPut(put)),
            failure: operation(request_op::Request::RequestRange(get)),
        };

        loop {
            let known = self.observed.revisions.borrow()[number];
            request.compare[0].target_union = Some(compare::TargetUnion::ModRevision(known));
            let mut response: pb::TxnResponse = self.channel.call(&self.method, &request).await?;

            let revision = match response.responses.pop().and_then(|operation| operation.response) {
                Some(response_op::Response::ResponseRange(range)) => {
                    range.kvs.first().map_or(0, |kv| kv.mod_revision)
                }
                _ => response.header.unwrap_or_default().revision,
            };
            ensure!(revision > known, "the write of revision {known} is lost");

            let mut revisions = self.observed.revisions.borrow_mut();
            revisions[number] = revisions[number].max(revision);
            self.observed.revision.update(|highest| highest.max(revision));
            if response.succeeded {
                return Ok(());
            }
        }
    }
}

/// Watches all keys with their previous values, and checks that every revision arrives.
async fn watch(address: &str, observed: &Observed) -> anyhow::Result<std::convert::Infallible> {
    let send = |stream: &mut Duplex, request| stream.send(&pb::WatchRequest { request_union: Some(request) });
    let channel = Channel::connect(address).await?;
    let mut stream = channel.open(&Method::new(address, "/etcdserverpb.Watch/Watch")?).await?;
    let mut last = observed.revision.get();
    let create = pb::WatchCreateRequest {
        key: PREFIX.into(),
        range_end: PREFIX_END.into(),
        start_revision: last + 1,
        prev_kv: true,
        ..Default::default()
    };
    send(&mut stream, RequestUnion::CreateRequest(create))?;

    let mut requests = std::collections::VecDeque::new();
    let mut timer = tokio::time::interval(PROGRESS_INTERVAL);
    loop {
        let response: pb::WatchResponse = tokio::select! {
            response = stream.receive() => response?.context("the server closed the stream")?,
            due = timer.tick() => {
                send(&mut stream, RequestUnion::ProgressRequest(pb::WatchProgressRequest {}))?;
                requests.push_back((due, observed.revision.get()));
                continue;
            }
        };
        ensure!(!response.canceled, "cancelled after revision {last}: {}", response.cancel_reason);

        for event in &response.events {
            last += 1;
            ensure!(event.kv.as_ref().map(|kv| kv.mod_revision) == Some(last), "revision {last} is missing");
        }
        while let Some((due, _)) =
            requests.pop_front_if(|(_, revision)| response.events.is_empty() && *revision <= last)
        {
            observed.progress.record(due);
        }
    }
}

//! How long a compaction and the expiry of many leases take, and what they do to the latency of other writes.

use std::pin::pin;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use futures_util::StreamExt;
use futures_util::future::try_join_all;
use futures_util::stream::FuturesUnordered;
use proto::etcdserverpb as pb;
use proto::mvccpb::event::EventType;
use tokio::time::{sleep, sleep_until};

use super::client::Client;
use super::{Bench, Figures, Metric};
use crate::load::ops::{KeySpace, filler};
use crate::load::pace::Schedule;
use crate::wire::local_runtime;

const KEYS: f64 = 100_000.0;
const REVISIONS_PER_KEY: usize = 4;
const VALUE_BYTES: usize = 500;
const GRANTING_CLIENTS: u64 = 1000;
/// The time in which all leases must be granted, because they expire together. `--load` multiplies it.
const GRANT_TIME: Duration = Duration::from_secs(45);
/// The pause after the preparation, and before the expiry.
const PAUSE: Duration = Duration::from_secs(2);
const PUTS_PER_SECOND: f64 = 1000.0;
const JOB_TIMEOUT: Duration = Duration::from_secs(600);

/// For the compaction and then the expiry: the names of the duration, the p99 before, the p99 during, their ratio, and
/// the number of failed puts.
pub(super) type Metrics = [[Metric; 5]; 2];

pub(super) const ON_DISK: Metrics = [
    ["compact.ms", "compact.before_us", "compact.during_us", "compact.factor", "compact.failed"],
    ["expire.ms", "expire.before_us", "expire.during_us", "expire.factor", "expire.failed"],
];
pub(super) const ON_VOLUME: Metrics = [
    [
        "volume.compact_ms",
        "volume.compact_before_us",
        "volume.compact_during_us",
        "volume.compact_factor",
        "volume.compact_failed",
    ],
    [
        "volume.expire_ms",
        "volume.expire_before_us",
        "volume.expire_during_us",
        "volume.expire_factor",
        "volume.expire_failed",
    ],
];

/// Runs one round on a new member on the plain disk.
pub(super) fn round(bench: &Bench<'_>, which: usize) -> anyhow::Result<Figures> {
    let dir = bench.fresh_dir(which, "data")?;
    let (server, _) = bench.start(which, &dir)?;

    let figures = measure(bench, &server.address, ON_DISK)?;

    drop(server);
    std::fs::remove_dir_all(&dir)?;
    Ok(figures)
}

/// Runs both jobs on an empty member.
pub(super) fn measure(bench: &Bench<'_>, address: &str, metrics: Metrics) -> anyhow::Result<Figures> {
    let load = bench.plan.scale.load;
    ensure!(load >= 0.001, "--load must be at least 0.001");

    // As in a load thread, so that the job does not delay the writer on its core.
    env::scheduler::request_short_slices();
    let outcomes = local_runtime()?.block_on(async {
        let jobs = Jobs {
            client: Client::connect(address).await?,
            writer: Client::connect(address).await?,
            space: KeySpace {
                prefix: "/upkeep/".into(),
                keys: (KEYS * load) as u64,
                key_bytes: 24,
                value_bytes: VALUE_BYTES,
                sequential: true,
            },
            window: bench.plan.window,
        };
        anyhow::Ok([jobs.compaction().await?, jobs.expiry(GRANT_TIME.mul_f64(load)).await?])
    });
    // The next server would inherit the short slices.
    env::scheduler::restore_default_slices();

    let mut figures = Figures::new();
    for (names, Outcome { before, during }) in metrics.into_iter().zip(outcomes?) {
        let failed = f64::from(before.failed_puts + during.failed_puts);
        let values = [during.ms, before.p99_us, during.p99_us, during.p99_us / before.p99_us, failed];
        figures.extend(names.into_iter().zip(values));
    }
    Ok(figures)
}

/// The length of a period, and the latency of the writer's successful puts in it.
struct Period {
    ms: f64,
    p99_us: f64,
    failed_puts: u32,
}

struct Outcome {
    before: Period,
    during: Period,
}

struct Jobs<'a> {
    client: Client<'a>,
    /// The connection of the concurrent writer.
    writer: Client<'a>,
    space: KeySpace,
    window: Duration,
}

impl Jobs<'_> {
    async fn compaction(&self) -> anyhow::Result<Outcome> {
        for _ in 0..REVISIONS_PER_KEY {
            self.client.fill(&self.space).await?;
        }
        let revision = self.client.revision().await?;
        self.client.commit_database().await?;
        sleep(PAUSE).await;

        let before = self.write_alone().await?;
        let during = self.write_during(self.client.compact_physically(revision)).await?;

        self.client.list_in_pages(&self.space, revision, async |_| Ok(())).await?;
        Ok(Outcome { before, during })
    }

    /// A TTL is a whole number of seconds, so the leases expire within one second after the deadline.
    async fn expiry(&self, grant_time: Duration) -> anyhow::Result<Outcome> {
        let granted_by = Instant::now() + PAUSE + grant_time;
        let deadline = granted_by + self.window + PAUSE;
        try_join_all((0..GRANTING_CLIENTS).map(|first| self.grant(first, deadline))).await?;
        ensure!(Instant::now() < granted_by, "the leases were not granted in time; use an idle machine");

        let all = pb::WatchCreateRequest {
            key: self.space.key(0),
            range_end: self.space.end(),
            ..Default::default()
        };
        let mut watch = self.client.watch(all).await?;
        sleep_until(granted_by.into()).await;
        let before = self.write_alone().await?;

        let leases = self.count_leases().await?;
        ensure!(Instant::now() < deadline, "the puts before the expiry took too long");
        ensure!(leases == self.space.keys, "only {leases} leases exist before their deadline");

        sleep_until(deadline.into()).await;
        let during = self.write_during(watch.receive(self.space.keys, EventType::Delete)).await?;

        // The last lease can be removed just after its key's event was sent. A later write waits for that.
        self.client.put("after".into(), "expiry".into()).await?;
        ensure!(self.count_leases().await? == 0, "some leases have outlived their keys");
        Ok(Outcome { before, during })
    }

    /// Grants one client's share of the leases, and attaches a key to each.
    async fn grant(&self, first: u64, deadline: Instant) -> anyhow::Result<()> {
        for number in (first..self.space.keys).step_by(GRANTING_CLIENTS as usize) {
            let ttl = deadline.saturating_duration_since(Instant::now()).as_secs() as i64 + 1;
            let grant = pb::LeaseGrantRequest { ttl, id: 0 };
            let lease = self.client.call::<pb::LeaseGrantResponse>("Lease/LeaseGrant", &grant).await?.id;

            let put = pb::PutRequest { key: self.space.key(number), lease, ..Default::default() };
            self.client.call::<pb::PutResponse>("KV/Put", &put).await?;
        }
        Ok(())
    }

    async fn count_leases(&self) -> anyhow::Result<u64> {
        let response: pb::LeaseLeasesResponse =
            self.client.call("Lease/LeaseLeases", &pb::LeaseLeasesRequest {}).await?;
        Ok(response.leases.len() as u64)
    }

    async fn write_alone(&self) -> anyhow::Result<Period> {
        self.write_during(async {
            sleep(self.window).await;
            Ok(())
        })
        .await
    }

    /// Sends puts at a fixed rate until `job` ends, and waits for their responses.
    async fn write_during(&self, job: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<Period> {
        let value = filler(VALUE_BYTES);
        let put = async |due: Instant| {
            self.writer.put("writer".into(), value.clone()).await?;
            anyhow::Ok(due.elapsed())
        };

        let begun = Instant::now();
        let mut schedule = Schedule::new(PUTS_PER_SECOND, 1, begun, begun + JOB_TIMEOUT)?;
        let mut job = pin!(job);
        let mut pending = FuturesUnordered::new();
        let mut outcomes = Vec::<anyhow::Result<Duration>>::new();
        loop {
            tokio::select! {
                outcome = &mut job => break outcome?,
                due = schedule.take() => pending.push(put(due?.context("the job did not end in time")?)),
                Some(outcome) = pending.next() => outcomes.push(outcome),
            }
        }
        let ms = begun.elapsed().as_secs_f64() * 1e3;

        while let Some(outcome) = pending.next().await {
            outcomes.push(outcome);
        }

        let failed_puts = u32::try_from(outcomes.iter().filter(|outcome| outcome.is_err()).count())?;
        let mut latencies: Vec<Duration> = outcomes.into_iter().flatten().collect();
        latencies.sort_unstable();
        let p99 = latencies.get(latencies.len() * 99 / 100).context("no put succeeded")?;
        Ok(Period { ms, p99_us: p99.as_secs_f64() * 1e6, failed_puts })
    }
}

//! The Prometheus metrics of a member.
//!
//! * [`Metrics`] holds all metric families. The threads of a member share one instance and update it with relaxed
//!   atomics.
//! * Values that other components maintain, such as sizes, revisions and watcher counts, are plain gauges. The scrape
//!   handler sets them just before it calls [`Metrics::render`].
//! * The gRPC layer keeps its own counters per method and worker, and their sums are passed to `render`.
//!
//! Counters start at 0 at each start. Of the v2 store's counters, only the three that are always 0 are exported.

pub(crate) mod catch_up;
pub(crate) mod migration;
mod operations;
mod reads;
mod tls_expiry;

use std::ops::Deref;
use std::time::Duration;

use api::member::{ReadTimes, WatchSent};
use apply::RequestKind;
use telemetry::metrics::Families;
use types::{MemberId, Version};

use crate::config::gates::{FeatureGates, Gate};
use crate::config::startup::RUNTIME_VERSION;
use grpc::MethodCounts;
use kinds::{APPLY, Histogram};
use operations::OperationHistograms;
use reads::Reads;

pub use telemetry::metrics::{CONTENT_TYPE, Exposition, Labelled, grpc, kinds, process};

/// All metrics of a member: the [`Families`], and the latencies by operation.
#[derive(Debug)]
pub struct Metrics {
    families: Families,
    /// The time to apply a request.
    apply_duration: OperationHistograms,
    /// The time from the arrival of a request to its result.
    request_duration: OperationHistograms,
    migration: parking_lot::Mutex<migration::State>,
    reads: Reads,
    /// The value of [`Families::WAL_PENDING_WRITE_AGE`], in milliseconds.
    pub(crate) wal_pending_write_millis: kinds::Gauge,
    /// When the backend thread began its current round of work.
    pub(crate) commit_pending_since: parking_lot::Mutex<Option<std::time::Instant>>,
    pub(crate) kept_damaged_bytes: kinds::Gauge,
    pub(crate) redirecting_clients: kinds::Gauge,
    pub(crate) redirected_calls: kinds::Counter,
    pub(crate) catch_up: catch_up::CatchUpMetrics,
    pub(crate) tls_expiry: tls_expiry::TlsExpiry,
}

impl Default for Metrics {
    fn default() -> Self {
        Self {
            families: Families::default(),
            apply_duration: OperationHistograms::new(&APPLY),
            request_duration: OperationHistograms::new(&kinds::DISK),
            migration: Default::default(),
            reads: Reads::default(),
            wal_pending_write_millis: kinds::Gauge::default(),
            commit_pending_since: Default::default(),
            kept_damaged_bytes: kinds::Gauge::default(),
            redirecting_clients: kinds::Gauge::default(),
            redirected_calls: kinds::Counter::default(),
            catch_up: Default::default(),
            tls_expiry: Default::default(),
        }
    }
}

impl Deref for Metrics {
    type Target = Families;

    fn deref(&self) -> &Families {
        &self.families
    }
}

impl Metrics {
    /// Sets the metrics that are known at startup.
    pub fn identify(&self, member: MemberId, version: Version, gates: &FeatureGates, quota_bytes: i64) {
        self.server_id.with([&member.to_string()]).set(1);
        self.server_version.with([&version.to_string()]).set(1);
        self.server_runtime.with([RUNTIME_VERSION]).set(1);
        self.build_info.with([stamp::commit(), stamp::VERSION]).set(1);
        for gate in Gate::ALL {
            let on = i64::from(gates.enabled(gate));
            self.feature_enabled.with([gate.name(), &gate.stage().to_string()]).set(on);
        }
        self.quota_backend_bytes.set(quota_bytes);
        self.compact_revision.set(-1);
        for code in ["200", "500", "503"] {
            self.scrapes.with([code]);
        }
        self.refresh_descriptors();
    }

    /// Records the cluster version.
    pub fn agree_on_cluster_version(&self, version: Version) {
        self.cluster_version.replace([([format!("{}.{}", version.major, version.minor)], 1)]);
    }

    /// Updates `os_fd_used` and `os_fd_limit`, which etcd does at startup and every 10 minutes. Returns both values if
    /// at least 80 % of the descriptors are in use.
    pub(crate) fn refresh_descriptors(&self) -> Option<(u64, u64)> {
        let (used, limit) = (process::open_descriptors()?, process::descriptor_limit()?);
        self.fd_used.set_count(used);
        self.fd_limit.set_count(limit);
        (used >= limit / 5 * 4).then_some((used, limit))
    }

    /// Records the duration of a WAL fsync.
    pub(crate) fn wal_fsync(&self, took: Duration) {
        self.wal_fsync_duration.observe(took);
    }

    /// Records the size of a WAL write.
    pub(crate) fn wal_written(&self, bytes: u64) {
        self.wal_write_bytes.add(i64::try_from(bytes).unwrap_or(i64::MAX));
    }

    /// Records the duration of a non-empty backend commit and of its phases.
    pub(crate) fn backend_commit(&self, took: Duration, parts: &bolt::CommitStats) {
        self.backend_commit_duration.observe(took);
        self.commit_rebalance_duration.observe(parts.rebalance);
        self.commit_spill_duration.observe(parts.spill);
        self.commit_write_duration.observe(parts.write);
    }

    /// Records a batch of watch responses that were sent together.
    pub(crate) fn watch_sent(&self, sent: &WatchSent, took: Duration) {
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        if sent.batches > 0 {
            self.watch_events_duration.observe_many(nanos, sent.batches);
            self.watch_per_event_duration.observe_many(nanos / sent.events.max(1), sent.batches);
        }
        self.watch_control_duration.observe_many(nanos, sent.controls);
        self.watch_progress_duration.observe_many(nanos, sent.progress);
    }

    /// Records a batch of applied entries.
    pub fn applied(&self, entries: usize, took: Duration) {
        self.apply_batch_entries.add(entries as u64);
        self.apply_batch_duration.observe(took);
    }

    /// Records the apply duration of `times` entries that have the same request kind and outcome. Each is recorded
    /// with the duration `mean`, the average per entry in the batch in which they were applied.
    pub fn applied_operations(&self, kind: RequestKind, success: bool, mean: Duration, times: u64) {
        // etcd has no label for `AuthStatus` in this metric.
        let kind = if kind == RequestKind::AuthStatus { RequestKind::Unknown } else { kind };
        let nanos = u64::try_from(mean.as_nanos()).unwrap_or(u64::MAX);
        self.apply_duration.observe_many(kind, success, nanos, times);
    }

    /// Records the time to encode and save a snapshot file.
    pub(crate) fn snapshot_saved(&self, encoded: Duration, total: Duration) {
        self.snap_marshalling_duration.observe(encoded);
        self.snap_fsync_duration.observe(total.saturating_sub(encoded));
        self.snap_save_duration.observe(total);
    }

    /// Records the latency of a proposed request.
    pub fn request(&self, kind: RequestKind, success: bool, took: Duration) {
        self.request_duration.observe(kind, success, took);
    }

    /// Records the latency of a range request or a read-only transaction.
    pub fn read(&self, times: &ReadTimes) {
        self.reads.observe(times);
    }

    /// Adjusts the number of pending proposals by `change`.
    pub(crate) fn proposal_pending(&self, change: i64) {
        self.proposals_pending.add(change);
    }

    /// Counts a proposal that ended without a result.
    pub(crate) fn proposal_failed(&self) {
        self.proposals_failed.inc();
    }

    /// Counts a failed read index request.
    pub(crate) fn read_index_failed(&self) {
        self.read_indexes_failed.inc();
    }

    /// Counts an expired lease that this leader revoked.
    pub(crate) fn lease_expired(&self) {
        self.leases_expired.inc();
    }

    /// Records a finished compaction.
    pub fn compaction(&self, took: Duration, deleted: u64) {
        self.compaction_total.observe_whole_millis(took);
        self.compaction_keys.add(deleted);
        self.compaction_last_seconds.set(jiff::Timestamp::now().as_second());
    }

    /// Records the duration of one compaction step.
    pub fn compaction_step(&self, took: Duration) {
        self.compaction_pause.observe_whole_millis(took);
    }

    /// Records a granted lease.
    pub fn lease_granted(&self, ttl_seconds: i64) {
        self.lease_granted.inc();
        self.lease_ttl.observe_raw(u64::try_from(ttl_seconds).unwrap_or(0));
    }

    /// Renders all metrics in the Prometheus text format.
    pub fn render(&self, methods: &[MethodCounts<'_>], peers: Option<&peer::Metrics>) -> String {
        self.families.render(methods, |out| {
            self.migration.lock().print(out);
            self.tls_expiry.print(out);
            let age = Families::WAL_PENDING_WRITE_AGE;
            out.value(age.name, age.kind, age.help, &[], self.wal_pending_write_millis.get() as f64 / 1000.0);
            let kept = Families::KEPT_DAMAGED_BYTES;
            out.value(kept.name, kept.kind, kept.help, &[], self.kept_damaged_bytes.get() as f64);
            for (family, value) in [
                (Families::REDIRECTING_CLIENTS, self.redirecting_clients.get() as f64),
                (Families::REDIRECTED_CALLS, self.redirected_calls.get() as f64),
            ] {
                out.value(family.name, family.kind, family.help, &[], value);
            }
            self.catch_up.print(out);
            self.print_operations(out);
            if let Some(peers) = peers {
                peers.print(out);
            }
        })
    }

    fn print_operations(&self, out: &mut Exposition) {
        self.apply_duration.for_each(|kind, success, histogram| {
            let name = if kind == RequestKind::Unknown { "unknown" } else { kind.name() };
            let labels = [("op", name), ("success", success), ("version", "v3")];
            out.histogram(
                "etcd_server_apply_duration_seconds",
                "Time to apply a request to the state machine, by operation.",
                &labels,
                histogram,
            );
        });
        let mut request = |kind, success, histogram: &Histogram| {
            let labels = [("success", success), ("type", kind)];
            out.histogram(
                "etcd_server_request_duration_seconds",
                "Time from the arrival of a request to its result, by request type.",
                &labels,
                histogram,
            );
        };
        self.request_duration.for_each(|kind, success, histogram| request(kind.name(), success, histogram));
        self.reads.for_each_request(request);
        self.reads.for_each_range(|success, histogram| {
            let labels = [("success", success)];
            out.histogram(
                "etcd_server_range_duration_seconds",
                "Time to read a range from the key-value store.",
                &labels,
                histogram,
            );
        });
    }

    /// Creates an empty histogram of gRPC call latencies. With `--metrics=extensive`, each method has one.
    pub fn call_histogram() -> Histogram {
        Histogram::new(&kinds::CALL)
    }
}

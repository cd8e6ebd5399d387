//! Collects the values that are read at scrape time: sizes, revisions, Raft indexes and watcher counts.

mod prefix_quotas;

use std::sync::atomic::Ordering::{Acquire, Relaxed};

use api::http::HealthCounters;
use proto::etcdserverpb::AlarmType;
use proto::retcdpb::member_report::Quarantine;

use crate::config::url::texts;
use crate::config::{Config, rollback};
use crate::metrics::Metrics;
use crate::metrics::grpc::MethodCounts;
use crate::metrics::kinds::{CALL, Histogram};
use crate::node::{Node, report};
use crate::start::stale_peer_urls;

/// Returns the body of `/metrics`.
pub fn metrics(node: &Node, calls: &api::grpc::Metrics, health: &HealthCounters) -> String {
    let metrics = node.metrics();
    refresh(node, metrics);
    refresh_health(health, metrics);
    let (received, sent) = calls.bytes();
    metrics.client_received_bytes.set(received);
    metrics.client_sent_bytes.set(sent);

    let expiries = calls.handshakes().earliest_expiries();
    metrics.tls_client_not_after.replace(expiries.into_iter().map(|(subject, time)| ([subject], time)));
    metrics.tls_rejected.with([]).set(calls.handshakes().rejected());

    for saved in node.parts().transport.metrics().take_saved() {
        metrics.snap_db_save_duration.observe(saved.total);
        metrics.snap_db_fsync_duration.observe(saved.sync);
    }
    let counts = calls.snapshot();
    let times: Vec<Option<Histogram>> = counts.iter().map(|counts| counts.handling.map(histogram)).collect();
    let methods: Vec<MethodCounts<'_>> =
        counts.iter().zip(&times).map(|(counts, times)| counts.printed(times.as_ref())).collect();
    metrics.render(&methods, Some(node.parts().transport.metrics()))
}

fn histogram(handling: api::grpc::Handling) -> Histogram {
    Histogram::of(&CALL, &handling.counts, handling.sum_nanos)
}

fn refresh(node: &Node, metrics: &Metrics) {
    let (parts, progress) = (node.parts(), node.progress());
    let health = report::health(node);
    metrics.db_total_size.set_count(parts.backend.size_bytes());
    metrics.db_in_use_size.set_count(parts.backend.size_in_use_bytes());
    metrics.db_open_reads.set_count(parts.backend.open_readers() as u64);
    metrics.db_damaged_pages.set_count(health.damaged_pages);
    metrics.quarantined.set(i64::from(health.quarantine() != Quarantine::None));
    metrics.redirecting_clients.set(i64::from(parts.isolation.is_isolated()));
    metrics.redirected_calls.set(parts.isolation.refused());
    metrics.db_checksums_complete.set(i64::from(parts.backend.has_all_checksums()));
    metrics.wal_pending_write_millis.set_count((health.wal_pending_seconds * 1e3) as u64);
    metrics.current_revision.set(parts.store.current_revision());
    metrics.compact_revision.set(parts.store.compacted_revision());
    metrics.keys.set_count(parts.store.live_keys() as u64);
    metrics.proposals_committed.set_count(progress.commit());
    metrics.proposals_applied.set_count(progress.applied.load(Acquire));
    let leadership = progress.leadership();
    metrics.has_leader.set(i64::from(leadership.leader.0 != 0));
    metrics.is_leader.set(i64::from(leadership.is_leader));
    metrics.is_learner.set(i64::from(progress.is_learner.load(Relaxed)));
    metrics.leader_changes_seen.set(progress.leader_changes());
    metrics.slow_read_indexes.set(parts.common.reads.slow());
    let watch = parts.hub.stats();
    metrics.watchers.set_count(watch.watchers as u64);
    metrics.slow_watchers.set_count(watch.slow_watchers as u64);
    metrics.watch_streams.set_count(watch.streams as u64);
    metrics.events.set(watch.delivered_events);
    metrics.auth_revision.set_count(parts.shared.auth().revision());
    let done = parts.store.counters();
    metrics.mvcc_range.set(done.ranges.load(Relaxed));
    metrics.mvcc_put.set(done.puts.load(Relaxed));
    metrics.mvcc_delete.set(done.deletes.load(Relaxed));
    metrics.mvcc_txn.set(done.txns.load(Relaxed));
    metrics.put_size_bytes.set_count(done.put_bytes.load(Relaxed));
    let mut refused = parts.bounds.refused();
    if let (Some(budget), Some(backlog)) = (&parts.budget, &parts.inbox.backlog) {
        metrics.memory_delayed_requests.set(budget.delayed());
        refused += budget.refused() + backlog.refused();
    }
    metrics.memory_refused_requests.set(refused);

    let config = &parts.config;
    let release = report::rollback_release(node).unwrap_or(config.compat_version);
    metrics.set_rollback_changes(rollback::changes_for(config, release));
    metrics.set_ignored_settings(ignored_settings(node, config));

    refresh_cluster(node, metrics);
    prefix_quotas::refresh(node, metrics);
}

fn ignored_settings(node: &Node, config: &Config) -> Vec<String> {
    let mut settings: Vec<_> = config.ignored.iter().map(|ignored| ignored.source.clone()).collect();

    let advertised = texts(&config.advertise_peer_urls);
    if stale_peer_urls::find(&node.shared().cluster(), node.id(), &advertised).is_some() {
        settings.push(stale_peer_urls::SETTING.to_owned());
    }
    settings
}

fn refresh_cluster(node: &Node, metrics: &Metrics) {
    let own = node.id().to_string();
    let cluster = node.shared().cluster();
    metrics.known_peers.replace(cluster.members().map(|member| ([own.clone(), member.id.to_string()], 1)));
    let alarms = node.shared().alarms().list(AlarmType::None as i32);
    metrics.alarms.replace(alarms.into_iter().filter_map(|alarm| {
        let kind = AlarmType::try_from(alarm.alarm).ok()?;
        Some(([kind.as_str_name().to_owned(), types::MemberId(alarm.member_id).to_string()], 1))
    }));
}

fn refresh_health(health: &HealthCounters, metrics: &Metrics) {
    metrics.health_success.set(health.success());
    metrics.health_failures.set(health.failures());
    for ((probe, name), counts) in health.checks() {
        metrics.healthcheck.with([name, probe]).set(i64::from(counts.healthy));
        for (status, count) in [("success", counts.successes), ("error", counts.errors)] {
            if count > 0 {
                metrics.healthchecks.with([name, status, probe]).set(count);
            }
        }
    }
}

/// Returns the fields of Go's `memstats` that have an equivalent here: the memory that the allocator has committed.
fn memory_figures() -> serde_json::Value {
    match crate::profile::allocator() {
        Some(figures) => {
            serde_json::json!({ "Sys": figures.committed_bytes, "HeapSys": figures.committed_bytes })
        }
        None => serde_json::json!({}),
    }
}

/// Returns the body of `/debug/vars`.
pub fn debug_vars(node: &Node) -> String {
    let progress = node.progress();
    let leadership = progress.leadership();
    let value = serde_json::json!({
        "cmdline": telemetry::secrets::shown_words(&std::env::args().collect::<Vec<_>>()),
        "file_descriptor_limit": crate::metrics::process::descriptor_limit(),
        "memstats": memory_figures(),
        "raft.status": {
            "id": node.id().to_string(),
            "term": leadership.term,
            "lead": leadership.leader.to_string(),
            "commit": progress.commit(),
            "applied": progress.applied.load(Acquire),
        },
    });
    value.to_string()
}

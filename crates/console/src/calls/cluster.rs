//! The calls for member status, metrics, backup status and the doctor.

use std::time::Duration;

use client::proto::etcdserverpb as pb;
use client::proto::retcdpb::BackupStatusRequest;
use doctor::gather::{Access, Plan, gather};
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::time::Instant;
use web::Refusal;

use super::overview::backup_verdict;
use crate::endpoints::Endpoints;
use crate::sessions::Connection;
use crate::wire::{Id, Long};

/// The timeout for fetching metrics. It is short because the page polls every few seconds.
const METRICS_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the member list, the status of each endpoint, and the alarms. The parts fail independently, so that a partly
/// available cluster can still be shown.
pub async fn members(connection: &Connection) -> Result<Value, Refusal> {
    let endpoints = connection.member_endpoints().await;
    let statuses = join_all(endpoints.iter().map(|endpoint| status(connection, endpoint)));
    let members = connection.ask(pb::MemberListRequest { linearizable: false });
    let alarms = connection.ask_briefly(pb::AlarmRequest::default());
    let (statuses, members, alarms) = tokio::join!(statuses, members, alarms);
    let members = members.map(|answer| answer.members).unwrap_or_default();
    let alarms = alarms.map(|answer| answer.alarms).unwrap_or_default();
    let member = |member: &pb::Member| {
        json!({
            "id": Id(member.id),
            "name": member.name,
            "peerUrls": member.peer_ur_ls,
            "clientUrls": member.client_ur_ls,
            "learner": member.is_learner,
            "outage": connection.endpoints.outage(member.id),
        })
    };
    let alarm = |alarm: &pb::AlarmMember| json!({ "member": Id(alarm.member_id), "kind": alarm.alarm().as_str_name() });
    Ok(json!({
        "members": members.iter().map(member).collect::<Vec<_>>(),
        "endpoints": statuses,
        "alarms": alarms.iter().map(alarm).collect::<Vec<_>>(),
    }))
}

async fn status(connection: &Connection, endpoint: &str) -> Value {
    let asked = async {
        let member = connection.to_endpoint(endpoint).await?;
        let start = Instant::now();
        Ok::<_, Refusal>((member.ask_briefly(pb::StatusRequest::default()).await?, start.elapsed()))
    };
    match asked.await {
        Err(refusal) => {
            json!({ "endpoint": endpoint, "problem": refusal.text, "denied": refusal.code == "denied" })
        }
        Ok((status, took)) => {
            let header = status.header.unwrap_or_default();
            json!({
                "endpoint": endpoint,
                "member": Id(header.member_id),
                "milliseconds": took.as_millis() as u64,
                "version": status.version,
                "leader": (status.leader != 0).then_some(Id(status.leader)),
                "term": Long(header.raft_term as i64),
                "index": Long(status.raft_index as i64),
                "applied": Long(status.raft_applied_index as i64),
                "revision": Long(header.revision),
                "size": status.db_size,
                "used": status.db_size_in_use,
                "quota": status.db_size_quota,
                "errors": status.errors,
            })
        }
    }
}

/// Returns the charted metrics of each endpoint. All except `memory` are totals since the member started.
pub async fn metrics(connection: &Connection) -> Result<Value, Refusal> {
    const METRICS: [(&str, &str); 6] = [
        ("memory", "process_resident_memory_bytes"),
        ("writes", "etcd_mvcc_put_total"),
        ("syncs", "etcd_disk_wal_fsync_duration_seconds_count"),
        ("syncSeconds", "etcd_disk_wal_fsync_duration_seconds_sum"),
        ("calls", "grpc_server_handled_total"),
        ("leaderChanges", "etcd_server_leader_changes_seen_total"),
    ];
    let access = Access { patience: METRICS_TIMEOUT, ..connection.settings.access.clone() };
    let fetch = |endpoint: String| {
        let access = &access;
        async move {
            match doctor::gather::metrics(access, &endpoint).await {
                Err(problem) => json!({ "endpoint": endpoint, "problem": problem }),
                Ok(metrics) => {
                    let figures: serde_json::Map<_, _> = METRICS
                        .iter()
                        .map(|(figure, name)| ((*figure).to_owned(), json!(metrics.value(name))))
                        .collect();
                    json!({ "endpoint": endpoint, "figures": figures })
                }
            }
        }
    };
    Ok(json!({ "endpoints": join_all(connection.member_endpoints().await.into_iter().map(fetch)).await }))
}

/// Returns the data of `etcdctl backup status`. Upstream etcd members and members without `--backup-url` yield an error
/// text.
pub async fn backups(connection: &Connection) -> Result<Value, Refusal> {
    let fetch = |endpoint: &String| {
        let endpoint = endpoint.clone();
        async move {
            let asked =
                async { connection.to_endpoint(&endpoint).await?.ask_briefly(BackupStatusRequest {}).await };
            match asked.await {
                Err(refusal) => json!({ "endpoint": endpoint, "problem": refusal.text }),
                Ok(status) => json!({
                    "endpoint": endpoint,
                    "archive": status.url,
                    "shipper": status.shipper_name,
                    "index": Long(status.stored_index as i64),
                    "until": status.stored_until,
                    "full": status.last_full,
                    "since": status.window_start,
                    "errors": status.errors,
                }),
            }
        }
    };
    let endpoints = connection.member_endpoints().await;
    let (endpoints, observed) = tokio::join!(join_all(endpoints.iter().map(fetch)), connection.observe());
    Ok(json!({ "endpoints": endpoints, "verdict": backup_verdict(&observed) }))
}

/// Returns the report of `etcdctl doctor`.
pub async fn doctor(endpoints: &Endpoints, credentials: &client::Credentials) -> Result<Value, Refusal> {
    let plan = Plan::default();
    let access = endpoints.access(credentials, endpoints.shown());
    let observed = gather(access, &plan).await;
    Ok(json!(doctor::Report::new(&observed, &plan.choice).with_notes(config::ignored::keys_for)))
}

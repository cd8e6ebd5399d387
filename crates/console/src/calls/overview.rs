//! Reports the state of the whole cluster. It uses the doctor's checks, so that the overview never disagrees with
//! `etcdctl doctor`.

use doctor::judge::backup;
use doctor::state::{self, Cluster, Product, State};
use doctor::{Choice, Endpoint, Finding, Level, Member, Observed, Report, Server};
use serde_json::{Value, json};
use web::Refusal;

use crate::outages::Outage;
use crate::sessions::Connection;
use crate::wire::{Id, Long};

/// The doctor's checks that the overview runs, as section names and problem codes. They can be judged from a single
/// sample of the metrics.
const CHECKS: &[&str] = &[
    "reach",
    "certificates",
    "members",
    "leader",
    "member-unreached",
    "space",
    "disk-full",
    "corrupt",
    "data-differ",
    "member-damaged",
    "quarantined",
    "versions",
    "backup",
];

/// Returns health, fault tolerance, the restorable range and each member's figures. Queries all members, including those not in `--endpoints`.
pub async fn overview(connection: &Connection, given_name: Option<&str>) -> Result<Value, Refusal> {
    let observed = connection.observe().await;
    let cluster = observed.cluster();
    let has = |state| cluster.members.iter().any(|member| member.state() == state);
    // Without a stall, these checks would judge the whole uptime of a member.
    let stall_check = has(State::Stalled).then_some("disk");
    let report = report(&observed, &[CHECKS, stall_check.as_slice()].concat());

    let id = observed.servers().first().map(|server| server.endpoint.cluster_id);
    let names: Vec<_> = observed.roster().iter().map(|member| member.name.as_str()).collect();
    let writes = cluster.writes();
    let has_fault =
        cluster.members.iter().any(|member| !matches!(member.state(), State::Sound | State::Unknown));
    let health = match report.worst() {
        _ if id.is_none() && observed.endpoints.iter().any(Endpoint::answers) => "unknown",
        _ if id.is_none() || writes.accepted == Some(false) => "unavailable",
        _ if has_fault => "unhealthy",
        Some(Level::Error) => "unhealthy",
        Some(Level::Warning) if writes.accepted == Some(true) => "warning",
        None if report.well => "healthy",
        _ => "unknown",
    };

    let members = cluster
        .members
        .iter()
        .map(|member| describe(&observed, &cluster, member, connection.endpoints.outage(member.id)));

    Ok(json!({
        "name": given_name.map(str::to_owned).or_else(|| Some(cluster_name(&names, id?))),
        "id": id.map(Id),
        "health": health,
        "cluster_writes": writes,
        "voters": cluster.voters().count(),
        "available": cluster.voters().filter(|member| cluster.can_rely_on(member)).count(),
        "responding": cluster.voters().filter(|member| member.state() != State::Down).count(),
        "alarm": cluster.alarm(),
        "toleranceKnown": cluster.is_fully_known(),
        "members": members.collect::<Vec<_>>(),
        "findings": report.findings,
        "unseen": report.unseen,
        "backup": backup_verdict(&observed),
    }))
}

fn describe(observed: &Observed, cluster: &Cluster, member: &state::Member, outage: Option<Outage>) -> Value {
    let report = member.report.as_ref();
    let summary = member.summary();
    json!({
        "id": Id(member.id),
        "name": member.name,
        "role": if member.is_learner { "learner" } else if member.is_leader() { "leader" } else { "follower" },
        "available": cluster.can_rely_on(member),
        "state": summary.state,
        "text": summary.text,
        "outage": outage.filter(|_| summary.state == State::Down),
        "product": (member.product() != Product::Unknown).then(|| member.product().as_str_name().to_lowercase()),
        "productVersion": report.map(|report| &report.product_version),
        "version": report.map(|report| &report.etcd_version),
        "quotaPercent": member.quota_share().map(|share| (share * 100.0) as u64),
        "quota": report.and_then(|report| report.quota_bytes),
        "fileBytes": report.map(|report| report.file_bytes),
        "usedBytes": report.map(|report| report.in_use_bytes),
        "figures": observed.server(member.id).map(|server| figures(&server)),
    })
}

/// Returns what the overview charts. `requests`, `syncs` and `syncSeconds` are totals since the member started.
fn figures(server: &Server<'_>) -> Value {
    let metrics = server.endpoint.metrics.known().map(|samples| &samples.last);
    let value = |name| metrics?.value(name);
    let requests = metrics.map(|metrics| {
        metrics
            .by("grpc_server_handled_total", "grpc_service")
            .get("etcdserverpb.KV")
            .copied()
            .unwrap_or_default()
    });

    json!({
        "revision": Long(server.status.revision),
        "keys": value("etcd_debugging_mvcc_keys_total"),
        "requests": requests,
        "readSeconds": server.endpoint.read_seconds.known(),
        "syncs": value("etcd_disk_wal_fsync_duration_seconds_count"),
        "syncSeconds": value("etcd_disk_wal_fsync_duration_seconds_sum"),
    })
}

/// Returns one verdict for the backups of the whole cluster.
pub fn backup_verdict(observed: &Observed) -> Value {
    let findings = report(observed, &["backup"]).findings;
    let (archives, range) = (backup::archive_urls(observed), backup::restorable(observed));
    let is_unknown = |finding: &Finding| finding.cause.code == "backup-unknown";
    let is_silent = |member: &Member| !member.client_urls.is_empty() && observed.server(member.id).is_none();
    let state = match () {
        () if findings.iter().any(|finding| finding.level == Level::Error && !is_unknown(finding)) => {
            "failing"
        }
        () if observed.servers().is_empty() || findings.iter().any(is_unknown) => "unknown",
        // No responding member has an archive. Do not report "off" while some member is silent, because that member may
        // be the only one that makes backups.
        () if archives.is_empty() && observed.roster().iter().any(is_silent) => "unknown",
        () if archives.is_empty() => "off",
        () if range.is_none() => "starting",
        () if !backup::has_shipper(observed) => "unknown",
        () if findings.is_empty() => "healthy",
        () => "warning",
    };
    json!({
        "state": state,
        "archives": archives,
        "range": range.map(|(from, to)| json!({ "from": from, "to": to })),
        "findings": findings,
    })
}

/// Derives a display name for the cluster, because etcd clusters have no name. It is the common prefix of the member
/// names (`orders` for `orders-0` and `orders-1`), or else the cluster ID.
pub fn cluster_name(members: &[&str], id: u64) -> String {
    let mut names = members.iter().filter(|name| !name.is_empty());
    let mut shared = names.next().copied().unwrap_or_default();
    for name in names {
        while !name.starts_with(shared) {
            // Shorten the prefix to the end of the previous word.
            let word = shared.char_indices().rfind(|(_, character)| !character.is_alphabetic());
            shared = &shared[..word.map_or(0, |(place, _)| place)];
        }
    }
    match shared.trim_end_matches(|character: char| !character.is_alphanumeric()) {
        name if name.len() >= 3 && name != "default" => name.to_owned(),
        _ => format!("Cluster {id:x}"),
    }
}

fn report(observed: &Observed, checks: &[&str]) -> Report {
    let checks: Vec<_> = checks.iter().map(|check| (*check).to_owned()).collect();
    Report::new(observed, &Choice::new(&checks, &[]).expect("the checks are sections and causes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_is_the_shared_prefix_or_the_id() {
        for (members, expected) in [
            (&["orders-0", "orders-1", "orders-12"][..], "orders"),
            (&["prod-eu-alpha", "prod-eu-amber", ""], "prod-eu"),
            (&["büro1", "büro2"], "büro"),
            (&["staging"], "staging"),
            (&["m1", "m2", "m3"], "Cluster 2a"),
            (&["default"], "Cluster 2a"),
            (&[], "Cluster 2a"),
        ] {
            assert_eq!(cluster_name(members, 42), expected);
        }
    }

    #[test]
    fn backups_that_could_not_be_checked_are_not_called_off_or_healthy() {
        let observed = Observed::default();
        assert!(!report(&observed, CHECKS).well);
        assert_eq!(backup_verdict(&observed)["state"], "unknown");
    }

    #[test]
    fn backups_are_called_off_only_if_every_member_answered() {
        let verdict = |members: u64| {
            let member =
                |id| Member { id, client_urls: vec![format!("http://127.0.0.1:{id}")], ..Member::default() };
            let endpoint = Endpoint {
                member_id: 1,
                status: doctor::Seen::Known(doctor::Status::default()),
                members: doctor::Seen::Known((1..=members).map(member).collect()),
                backup: doctor::Seen::Known(doctor::Backup::Off),
                ..Endpoint::default()
            };
            backup_verdict(&Observed { endpoints: vec![endpoint], ..Observed::default() })
        };
        assert_eq!(verdict(1)["state"], "off");
        assert_eq!(verdict(2)["state"], "unknown");
    }
}

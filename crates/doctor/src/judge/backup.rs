//! Checks that continuous backup works, on clusters that use it.

use super::leader::span;
use super::{list, machine};
use crate::cause::{Cause, Depth};
use crate::finding::Finding;
use crate::observed::{Backup, BackupStatus, Observed, Server};

/// For this many seconds after a member has started, the doctor does not expect it to have connected to the backup
/// archive and stored the first full backup.
const STARTUP_SECONDS: f64 = 30.0;
/// The archive is reported as stale if its newest data is older than this many seconds plus two backup intervals. The
/// margin leaves time for another member to take over uploading, which takes about ten seconds.
const LAG_SECONDS: f64 = 40.0;

const STATUS: &str = "etcdctl backup status --cluster";

pub(crate) static CAUSES: &[Cause] = &[
    Cause {
        code: "backup-failing",
        title: "a member reports a backup error",
        depth: Depth::Port,
        about: "The member keeps serving clients, but recent writes may be missing from the archive, or a restore may \
                not return them. If the error is on a member that is not uploading, that member cannot take over when \
                the uploading member fails.",
        remedy: "Fix the cause that the error message names, such as the credentials, the bucket or the mount. If the \
                 message suggests a command, run it. Members retry automatically.",
        brings: &["backup-no-shipper", "backup-no-full", "backup-stale"],
    },
    Cause {
        code: "backup-no-shipper",
        title: "no member uploads to the backup archive",
        depth: Depth::Port,
        about: "Normally, one member with `--backup-url` uploads, and another takes over within seconds if the \
                first fails. In this cluster, no member has uploaded for more than 40 seconds.",
        remedy: "Read the logs of the members that have `--backup-url`. A member can upload only if the cluster has a \
            quorum and the archive is reachable.",
        brings: &[],
    },
    Cause {
        code: "backup-no-full",
        title: "the archive has no full backup, so nothing can be restored",
        depth: Depth::Port,
        about: "Every restore starts from a full backup. The first full backup is made automatically, which takes a \
                while for a large database. The doctor reports a missing full backup only once the uploading member \
                has run for 30 seconds.",
        remedy: "Run `etcdctl backup now`, which stores a full backup or prints why it cannot.",
        brings: &[],
    },
    Cause {
        code: "backup-stale",
        title: "recent writes are not in the archive",
        depth: Depth::Port,
        about: "The member that uploads backups has writes that are not in the archive yet. The doctor reports this \
                if the newest data in the archive is older than 40 seconds plus twice `--backup-interval`. A restore \
                would lose all later writes.",
        remedy: "Check the latency and throughput of the object storage, and read the log of the uploading member.",
        brings: &[],
    },
    Cause {
        code: "backup-urls-differ",
        title: "members write to different backup archives",
        depth: Depth::Port,
        about: "Either members have different values of `--backup-url`, or the same URL refers to different storage \
                on each machine, such as a local directory. A member can take over uploading only for its own \
                archive, so an archive stops receiving changes when all members that use it fail.",
        remedy: "Give all members the same `--backup-url`, on storage that all of them share.",
        brings: &[],
    },
    Cause {
        code: "backup-partial",
        title: "backup is configured on some members only",
        depth: Depth::Port,
        about: "Only members with `--backup-url` can upload backups, so backups stop if all of those members fail. \
                Upstream etcd members have no continuous backup and are not reported.",
        remedy: "Start every retcd member with the same `--backup-url`.",
        brings: &[],
    },
    Cause {
        code: "backup-unknown",
        title: "the backup status of a member could not be read",
        depth: Depth::Port,
        about: "The member refused the request or did not respond in time, so its backups may be failing unnoticed.",
        remedy: "Run the doctor as a user with the root role, or with a longer `--command-timeout`.",
        brings: &[],
    },
];

/// A member that has `--backup-url`, and what it reports.
type Configured<'o> = (Server<'o>, &'o BackupStatus);

/// Runs all checks of this section.
pub fn judge(observed: &Observed) -> Vec<Finding> {
    let members = configured(observed);
    let mut found: Vec<_> = members.iter().flat_map(|member| errors(observed, member)).collect();
    let archives = archives(&members);
    found.extend(archives.iter().filter_map(|archive| progress(observed, archive)));
    found.extend(urls(observed, &archives));
    for server in observed.servers() {
        let name = observed.name(server.id);
        if server.endpoint.backup.known() == Some(&Backup::Off) && !members.is_empty() {
            let text =
                "has no --backup-url although other members do, so it cannot take over uploading backups";
            found.push(Finding::warning("backup-partial", text, STATUS).of(name));
        } else if let Some(reason) = server.endpoint.backup.failure() {
            let text = format!("its backup status could not be read: {reason}");
            found.push(
                Finding::new("backup-unknown", super::reach::refusal_level(reason), text, STATUS).of(name),
            );
        }
    }
    found
}

/// The URLs of the archives that members write to.
pub fn archive_urls(observed: &Observed) -> Vec<String> {
    archives(&configured(observed)).iter().map(|archive| archive[0].1.url.clone()).collect()
}

/// Returns whether one of the responding members reports that it is the uploading member.
pub fn has_shipper(observed: &Observed) -> bool {
    configured(observed).iter().any(ships)
}

/// Returns the earliest and the latest time that can be restored, in milliseconds since 1970. If there are several
/// archives, the one with the most recent data is used.
pub fn restorable(observed: &Observed) -> Option<(u64, u64)> {
    let range = |(_, status): &Configured<'_>| {
        let start = if status.window_start == 0 { status.last_full } else { status.window_start };
        (status.last_full > 0).then_some((start, status.stored_until.max(start)))
    };
    let newest = |archive: &Vec<Configured<'_>>| match archive.iter().find(|member| ships(member)) {
        Some(shipper) => range(shipper),
        None => archive.iter().filter_map(range).max_by_key(|(_, end)| *end),
    };
    archives(&configured(observed)).iter().filter_map(newest).max_by_key(|(_, end)| *end)
}

/// Returns whether this member appears to be a learner that was added only to make backups: it has `--backup-url`, and
/// no voting member does.
pub(super) fn is_backup_learner(observed: &Observed, id: u64) -> bool {
    let members = configured(observed);
    members.iter().any(|(server, _)| server.id == id)
        && members.iter().all(|(server, _)| server.status.is_learner)
}

fn configured(observed: &Observed) -> Vec<Configured<'_>> {
    let servers = observed.servers().into_iter();
    let members = servers.filter_map(|server| match server.endpoint.backup.known()? {
        Backup::On(status) => Some((server, status)),
        Backup::Off | Backup::Unsupported => None,
    });
    members.collect()
}

/// Groups members by the URL of their backup archive. Members that do not report a URL yet, because they have only just
/// started, are left out.
fn archives<'o>(members: &[Configured<'o>]) -> Vec<Vec<Configured<'o>>> {
    let key = |member: &Configured<'o>| member.1.url.trim_start_matches("file://").trim_end_matches('/');
    let mut found: Vec<Vec<Configured<'o>>> = Vec::new();
    for member in members.iter().filter(|(_, status)| !status.url.is_empty()) {
        match found.iter_mut().find(|archive| key(&archive[0]) == key(member)) {
            Some(archive) => archive.push(*member),
            None => found.push(vec![*member]),
        }
    }
    found
}

fn ships((server, status): &Configured<'_>) -> bool {
    status.shipper == server.id
}

fn errors(observed: &Observed, (server, status): &Configured<'_>) -> Vec<Finding> {
    let report = |error: &String| {
        let text = format!("reports a backup error: {error}");
        Finding::error("backup-failing", text, STATUS).of(observed.name(server.id))
    };
    status.errors.iter().map(report).collect()
}

/// Checks that an archive has a full backup and receives new writes. It uses the status of the member that uploads to
/// the archive, because the other members' information may be out of date.
fn progress(observed: &Observed, archive: &[Configured<'_>]) -> Option<Finding> {
    // Skip the check if at least half of the members have just started. The cluster had no quorum before they started,
    // so no member could upload backups, not even one that has been running for a long time.
    let servers = observed.servers();
    if servers.iter().filter(|server| is_starting(server)).count() * 2 >= servers.len() {
        return None;
    }
    let shipper = archive.iter().filter(|member| ships(member)).max_by_key(|(_, status)| status.stored_index);
    let Some(shipper @ (server, status)) = shipper else { return no_shipper(observed, archive) };
    if is_starting(server) {
        return None;
    }
    let (name, url) = (observed.name(server.id), &status.url);
    if status.last_full == 0 {
        let text = format!("{url} has no full backup yet, so nothing can be restored");
        return Some(Finding::error("backup-no-full", text, "etcdctl backup now").of(name));
    }
    // An old archive is a problem only if the member has applied entries that are not in it. On an idle cluster, the
    // archive is old but complete.
    let (lag, limit) = lag(observed, shipper);
    (lag > limit && status.stored_index < server.status.applied).then(|| {
        let text = format!("recent writes are not in {url}, and a restore would lose them");
        let next = format!("{STATUS}\n{}", machine::log(observed, server.endpoint));
        let finding = Finding::error("backup-stale", text, next).of(name);
        finding.measured(format!("the archive ends {} ago", span(lag)), span(limit))
    })
}

fn no_shipper(observed: &Observed, archive: &[Configured<'_>]) -> Option<Finding> {
    // Do not report a missing uploader if the uploading member is running and the doctor merely could not read its
    // backup status, for example because it is unreachable from this machine.
    let is_hidden = |id: u64| {
        let member = observed.roster().iter().find(|member| member.id == id);
        observed.server(id).is_none_or(|server| server.endpoint.backup.known().is_none())
            && member.is_some_and(|member| observed.runs(member))
    };
    let is_pending = |member: &Configured<'_>| {
        let (lag, limit) = lag(observed, member);
        is_starting(&member.0) || is_hidden(member.1.shipper) || lag <= limit
    };
    if archive.iter().any(is_pending) {
        return None;
    }
    let (server, status) = archive.first()?;
    let next = format!("{STATUS}\n{}", machine::log(observed, server.endpoint));
    Some(Finding::error("backup-no-shipper", format!("no member uploads backups to {}", status.url), next))
}

fn urls(observed: &Observed, archives: &[Vec<Configured<'_>>]) -> Option<Finding> {
    let name = |(server, _): &Configured<'_>| observed.name(server.id);
    let text = match archives {
        [] => return None,
        [archive] => {
            let shippers = archive.iter().filter(|member| ships(member) && member.1.errors.is_empty());
            let names: Vec<_> = shippers.map(name).collect();
            if names.len() < 2 {
                return None;
            }
            format!(
                "{} each upload to {}. An archive has only one uploader at a time, so this URL must refer to \
                different storage on each member",
                list(&names),
                archive[0].1.url
            )
        }
        _ => {
            let describe = |archive: &Vec<Configured<'_>>| {
                format!("{} on {}", archive[0].1.url, list(&archive.iter().map(name).collect::<Vec<_>>()))
            };
            let parts: Vec<_> = archives.iter().map(describe).collect();
            format!("members have different backup URLs: {}", parts.join("; "))
        }
    };
    Some(Finding::warning("backup-urls-differ", text, STATUS))
}

/// Returns two durations in seconds: the age of the newest data in the archive, measured with the member's clock, and
/// the age above which the archive is reported as stale.
fn lag(observed: &Observed, (server, status): &Configured<'_>) -> (f64, f64) {
    let samples = server.endpoint.metrics.known();
    let interval = samples.and_then(|samples| samples.value("retcd_backup_interval_seconds"));
    let end = if status.stored_until == 0 { status.last_full } else { status.stored_until };
    let lag = observed.now as f64 + clock_ahead(server) - end as f64 / 1e3;
    (lag, LAG_SECONDS + 2.0 * interval.unwrap_or_default())
}

fn is_starting(server: &Server<'_>) -> bool {
    let Some(samples) = server.endpoint.metrics.known() else { return false };
    // Compute the member's uptime at the time when its backup status was read. That was at the first metrics sample,
    // whereas `uptime_seconds` refers to the last one.
    let uptime = samples.uptime_seconds.map(|uptime| uptime - samples.seconds + clock_ahead(server));
    uptime.is_some_and(|uptime| uptime < STARTUP_SECONDS)
}

fn clock_ahead(server: &Server<'_>) -> f64 {
    server.endpoint.clock_ahead_seconds.known().copied().unwrap_or_default()
}

//! Checks that all members hold the same data, and that the files of stopped members are intact.

use std::collections::BTreeMap;

use cli::text::shell_word;

use super::{list, machine};
use crate::cause::{Cause, Depth};
use crate::finding::{Finding, Level};
use crate::observed::{Content, Files, Observed, Server};
use crate::state::Quarantine;

/// A follower is reported if it is more than this many Raft entries behind. A follower that far behind needs a full
/// snapshot from the leader if its replication is interrupted.
const BEHIND: u64 = 5_000;
const FAILED_SNAPSHOTS: f64 = 3.0;

/// A member is reported once it has repaired itself this often. A single repair may be due to a power cut.
const MANY_REPAIRS: u64 = 2;

pub(crate) static CAUSES: &[Cause] = &[
    Cause {
        code: "member-damaged",
        title: "a running member has found damage in its files",
        depth: Depth::Metrics,
        about: "A page of the database or a record of the WAL fails its checksum. The member serves no damaged data, \
                and normally repairs itself within seconds. If the finding stays, no source can supply the data, or \
                `--self-repair` is off. The member may then be unable to start again.",
        remedy: "Do not restart the member yet. Its server log says why the repair fails. In a cluster, start the \
                 other members or replace this one. For a single member, copy the data directory first, and then \
                 restore a backup or run `etcdutl salvage`.",
        brings: &["quarantined", "failed-calls", "snapshots-fail"],
    },
    Cause {
        code: "quarantined",
        title: "a member is quarantined",
        depth: Depth::Metrics,
        about: "The member's database is damaged, or its data differ from those of a quorum. It refuses requests for \
                data, but keeps voting and replicating. Only damage is repaired automatically.",
        remedy: "Read the reason in the member's server log. If its data differ, decide which side to keep: \
                 `etcdctl doctor --explain data-differ` lists the steps. If it is damaged, wait for the repair. Upstream \
                 etcd members cannot send it a copy. If it finds no other source, replace it with `etcdctl member replace`.",
        brings: &["failed-calls"],
    },
    Cause {
        code: "repaired-often",
        title: "a member has repaired itself more than once",
        depth: Depth::Metrics,
        about: "Repeated damage indicates a failing disk, faulty memory, or a disk that loses \
                fsynced writes in a power cut. A member stops repairing itself after three repairs in 24 hours.",
        remedy: "Check the kernel log and the disk's SMART data, and replace the disk. To reset the count, delete \
                 `member/repairs` in the data directory and restart the member.",
        brings: &[],
    },
    Cause {
        code: "cannot-restart",
        title: "a running member may stop and not start again",
        depth: Depth::Port,
        about: "Its files have been deleted, moved or replaced, or its disk is nearly full. It still serves, but can exit \
                at any write, so the cluster must not rely on it. If its files were replaced, as by a restore, its next start \
                uses the new files, which lack the member's latest writes. Or it is the only voter that it knows, and a running member \
                of its cluster lists others, so its next start would be refused with `unknown-members`.",
        remedy: "Stop no member yet, and run `etcdctl snapshot save`. Then free disk space, or move the files back, after \
                 moving away any that took their place. If they are gone, replace the member once \
                 `etcdctl member safe-to-stop NAME --then=replace` succeeds, or restore the snapshot if it is the only member. \
                 If you meant to restore older data, stop all members, and restore again into new directories. \
                 For `unknown-members`, its server log names those members, and says how to keep the data of either side.",
        brings: &[],
    },
    Cause {
        code: "damaged-files-kept",
        title: "a member keeps damaged files from a repair",
        depth: Depth::Metrics,
        about: "A repair keeps the files that it replaced for seven days. They take disk space, and still hold values \
                that have been deleted since.",
        remedy: "Once you have checked the data, delete `member/snap/db.damaged.*` in the data directory and \
                 `*.wal.damaged` in the WAL directory. The member can keep running.",
        brings: &[],
    },
    Cause {
        code: "data-differ",
        title: "the members' data is inconsistent",
        depth: Depth::Port,
        about: "The members returned different hashes for the same revision, so the result of a read depends on which \
                member serves it. Databases above 64 MiB are hashed only with `--only data`, because hashing takes a \
                while.",
        remedy: "Delete nothing yet: the quorum may be the wrong side, for example if only one member was restored. A retcd \
                 member that differs from a quorum is quarantined, and preserves its database as the snapshot file \
                 `member/outvoted.db` in its data directory. Save a snapshot of every other member, and decide which \
                 side to keep. Writes that only the other side has are lost. To keep the quorum's data, stop the member \
                 that differs, move its data directory away, and run `etcdctl member replace` for it. To keep that \
                 member's data, stop all members, and restore each from that member's snapshot file with \
                 `etcdutl snapshot restore`.",
        brings: &["corrupt", "quarantined"],
    },
    Cause {
        code: "corrupt",
        title: "the CORRUPT alarm is active",
        depth: Depth::Port,
        about: "The members compared their data and found an inconsistency. The cluster accepts no writes until the \
                alarm is disarmed.",
        remedy: "Decide which data to keep; `etcdctl doctor --explain data-differ` lists the steps. Only then run \
            `etcdctl alarm disarm`.",
        brings: &["failed-calls"],
    },
    Cause {
        code: "follower-behind",
        title: "a follower lags far behind",
        depth: Depth::Port,
        about: "The member is more than 5,000 Raft entries behind the most advanced member. Its linearizable reads \
                are slow, and its serializable reads are stale. If it falls further behind, it needs a full snapshot \
                from the leader.",
        remedy: "Check the follower's disk, CPU and network. If they are fast enough, the follower catches up automatically.",
        brings: &[],
    },
    Cause {
        code: "snapshots-fail",
        title: "snapshot transfers to a member fail",
        depth: Depth::Metrics,
        about: "The leader sends its whole database to a member that lags too far behind. If the transfer keeps \
                failing, the member never catches up.",
        remedy: "Check the network between the two members, and the disk of the receiving member. With a larger \
                 `--snapshot-catchup-entries`, the leader keeps more Raft entries, so a lagging member needs a \
                 snapshot less often.",
        brings: &["follower-behind", "learner-left"],
    },
    Cause {
        code: "files-damaged",
        title: "the files of a stopped member are damaged",
        depth: Depth::Files,
        about: "The doctor read the database, the WAL and the snapshots, and found damage. Unless it is repaired, \
                the member would fail to start or would lose data.",
        remedy: "Copy the data directory, and do not start upstream etcd on it. With its default settings, retcd \
                 tries a repair when it starts. If the damage remains and the other members have a quorum, stop the \
                 member, move its data directory away, and run `etcdctl member replace`. Without a quorum, recover from \
                 the member with the newest intact files, or restore a backup. If neither exists, `etcdutl salvage` \
                 creates a new member from what is still readable.",
        brings: &[],
    },
    Cause {
        code: "files-unseen",
        title: "the files of a member could not be checked",
        depth: Depth::Files,
        about: "There are three possible causes: the member is still running, the files are not readable, or the \
                directory is not a data directory. The files may or may not be intact.",
        remedy: "If the member is running, use `etcdctl doctor` instead. If it is stopped, check the path, and run \
                 `etcdutl doctor` as root or as the member's user.",
        brings: &[],
    },
    Cause {
        code: "files-removed",
        title: "the files belong to a removed member",
        depth: Depth::Files,
        about: "A removed member ID can never rejoin the cluster. With these files, the member exits with `the member \
                has been permanently removed`.",
        remedy: "Move the data directory aside, add the member again, and start it with `--initial-cluster-state \
                 existing`.",
        brings: &[],
    },
    Cause {
        code: "files-newest",
        title: "one of several stopped members has the newest intact data",
        depth: Depth::Files,
        about: "You passed several data directories of one cluster. After a permanent loss of quorum, the cluster is \
                rebuilt from one of them. Any write that is missing from the chosen directory is lost.",
        remedy: "If quorum is permanently lost, and only then, start the member that the finding names with \
                 `--force-new-cluster`. Then add the other members again with empty data directories.",
        brings: &[],
    },
];

/// Runs all checks of this section.
pub fn judge(observed: &Observed) -> Vec<Finding> {
    let mut found = Vec::new();
    found.extend(hashes(observed).or_else(|| reported_difference(observed)));
    found.extend(corrupt(observed));
    found.extend(damage(observed));
    found.extend(behind(observed));
    found.extend(snapshots(observed));
    found.extend(observed.files.iter().flat_map(files));
    found.extend(newest_intact(&observed.files));
    found
}

fn hashes(observed: &Observed) -> Option<Finding> {
    let mut comparable: BTreeMap<(i64, i64), Vec<(Server<'_>, u32)>> = BTreeMap::new();
    for server in observed.servers() {
        if let Some(hash) = server.endpoint.hash.known() {
            let key = (hash.revision, hash.compact_revision);
            comparable.entry(key).or_default().push((server, hash.hash));
        }
    }
    let hashes = comparable.into_values().find(|all| all.iter().any(|(_, hash)| *hash != all[0].1))?;
    let mut votes: BTreeMap<u32, Vec<Server<'_>>> = BTreeMap::new();
    for (server, hash) in hashes {
        votes.entry(hash).or_default().push(server);
    }
    let names = |servers: &[Server<'_>]| -> Vec<String> {
        servers.iter().map(|server| observed.name(server.id)).collect()
    };
    let groups: Vec<_> =
        votes.iter().map(|(hash, servers)| format!("{hash:08x} on {}", list(&names(servers)))).collect();
    let all = votes.values().map(Vec::len).sum::<usize>();
    let (most, others): (Vec<_>, Vec<_>) =
        votes.values().partition(|servers| types::quorum::is_reached(servers.len(), all));
    let finding = if !most.is_empty() {
        let odd = others.into_iter().flatten().copied().collect::<Vec<_>>();
        let next: Vec<_> = odd.iter().map(|server| machine::replace(observed, server.id)).collect();
        let finding = Finding::error(
            "data-differ",
            "its data is inconsistent with the other members (hash mismatch)",
            next.join("\n"),
        );
        Finding { members: names(&odd), ..finding }
    } else {
        let text = "the members' data is inconsistent, and no majority has the same hash";
        let save = |server: &Server<'_>| {
            let file = shell_word(format!("{}.db", observed.name(server.id)));
            format!("etcdctl --endpoints {} snapshot save {file}", shell_word(&server.endpoint.url))
        };
        let mut next: Vec<_> = votes.values().flatten().map(save).collect();
        next.push(
            "etcdctl doctor --explain data-differ # then decide which member has the correct data".to_owned(),
        );
        Finding::error("data-differ", text, next.join("\n"))
    };
    Some(finding.measured(groups.join(", "), "the same hash on all members"))
}

/// Reports a difference that the members have found themselves, unless the doctor has newer hashes of both.
fn reported_difference(observed: &Observed) -> Option<Finding> {
    let is_hashed =
        |id: &u64| observed.server(*id).is_some_and(|server| server.endpoint.hash.known().is_some());
    let mut reported = crate::comparisons::reported(observed).into_iter();
    let different = reported.find(|made| !made.is_same && !made.members.iter().all(is_hashed))?;

    let [one, other] = different.members.map(|id| observed.name(id));
    let next = "etcdctl doctor --only data # an etcd member blocks its writes while it computes the hash";
    Some(
        Finding::error("data-differ", "their hashes differed when they last compared their data", next)
            .of(one)
            .and(other),
    )
}

fn corrupt(observed: &Observed) -> Option<Finding> {
    let servers = observed.servers();
    let alarm =
        servers.iter().flat_map(|server| &server.status.alarms).find(|alarm| alarm.kind == "CORRUPT")?;
    if alarm.member_id == 0 {
        let text = "the CORRUPT alarm blocks writes: the members' data is inconsistent, and no majority has the same hash";
        return Some(Finding::error("corrupt", text, "etcdctl endpoint hashkv --cluster -w table"));
    }
    if observed.was_removed(alarm.member_id) {
        let text = "the CORRUPT alarm still blocks writes, although the inconsistent member has been removed";
        return Some(Finding::error("corrupt", text, "etcdctl alarm disarm"));
    }
    let name = observed.name(alarm.member_id);
    let text = "the CORRUPT alarm blocks writes: this member's data is inconsistent with the others";
    let next = machine::replace(observed, alarm.member_id)
        + "\netcdctl alarm disarm # after the member has rejoined";
    Some(Finding::error("corrupt", text, next).of(name))
}

fn behind(observed: &Observed) -> Vec<Finding> {
    let servers = observed.servers().into_iter().filter(|server| !server.status.is_learner);
    let late = servers.map(|server| (server.id, observed.lag(&server))).filter(|(_, lag)| *lag > BEHIND);
    let report = |(id, lag): (u64, u64)| {
        Finding::warning(
            "follower-behind",
            "lags far behind the other members",
            "etcdctl doctor --only disk,network",
        )
        .of(observed.name(id))
        .measured(format!("{lag} entries"), BEHIND.to_string())
    };
    late.map(report).collect()
}

fn damage(observed: &Observed) -> Vec<Finding> {
    let mut found = Vec::new();
    for (name, report) in observed.reports() {
        let Some(health) = report.health else { continue };
        let explain =
            |code: &str| format!("etcdctl doctor --explain {code} # then read the member's server log");
        for (count, part) in [(health.damaged_pages, "database"), (health.damaged_wal_segments, "WAL")] {
            if count > 0 {
                let text = format!("its {part} is damaged, and has not been repaired yet");
                found.push(Finding::error("member-damaged", text, explain("member-damaged")).of(&name));
            }
        }
        if !health.restart_obstacle.is_empty() && health.damaged_pages + health.damaged_wal_segments == 0 {
            let text = format!("it may stop and not start again, because {}", health.restart_obstacle);
            found.push(Finding::error("cannot-restart", text, explain("cannot-restart")).of(&name));
        }
        if health.quarantine() != Quarantine::None {
            let text = "it is quarantined, and serves no data";
            found.push(Finding::error("quarantined", text, explain("quarantined")).of(&name));
        }
        if health.kept_damaged_bytes > 0 {
            let text = format!(
                "it keeps {} of damaged files from a repair",
                gotext::size(health.kept_damaged_bytes)
            );
            let remedy = "etcdctl doctor --explain damaged-files-kept";
            found.push(Finding::warning("damaged-files-kept", text, remedy).of(&name));
        }
        if health.repairs >= MANY_REPAIRS {
            let text = "it has repeatedly repaired damage to its files, so its disk may be failing";
            let finding = Finding::warning("repaired-often", text, explain("repaired-often")).of(&name);
            found.push(
                finding.measured(format!("{} repairs", health.repairs), format!("fewer than {MANY_REPAIRS}")),
            );
        }
    }
    found
}

/// Reports failed snapshot transfers from the leader to a member. Failures are ignored if the receiving member responds
/// and has caught up since.
fn snapshots(observed: &Observed) -> Vec<Finding> {
    let needs = |id: u64| observed.server(id).is_none_or(|server| observed.lag(&server) > BEHIND);
    let mut found = Vec::new();
    for (name, _, samples) in observed.samples() {
        for (to, count) in samples.last.by("etcd_network_snapshot_send_failures", "To") {
            let Ok(id) = u64::from_str_radix(to, 16) else { continue };
            if count >= FAILED_SNAPSHOTS && needs(id) {
                let text = format!("{name} has repeatedly failed to send a snapshot to this member");
                let next = "etcdctl endpoint status --cluster -w table";
                let limit = format!("fewer than {FAILED_SNAPSHOTS:.0}");
                let finding = Finding::warning("snapshots-fail", text, next).of(observed.name(id));
                found.push(finding.measured(format!("{count:.0} failed"), limit));
            }
        }
    }
    found
}

/// Returns the `--data-dir` and `--wal-dir` flags for these files.
fn dir_flags(files: &Files) -> String {
    match &files.wal_dir[..] {
        "" => format!("--data-dir {}", shell_word(&files.path)),
        wal_dir => format!("--data-dir {} --wal-dir {}", shell_word(&files.path), shell_word(wal_dir)),
    }
}

fn files(files: &Files) -> Vec<Finding> {
    let path = &files.path;
    let check = format!("etcdutl check {}", dir_flags(files));
    let content = match (files.content.known(), files.content.unseen()) {
        (Some(content), _) => content,
        (None, reason) => {
            let reason = reason.unwrap_or_default();
            let text = format!("the files could not be checked: {reason}");
            let next = match () {
                () if reason.contains("another process") => "etcdctl doctor".to_owned(),
                () if reason.contains("ermission denied") => {
                    format!("sudo etcdutl doctor {}", dir_flags(files))
                }
                () => {
                    "etcdutl doctor --data-dir DIR # DIR is the directory that contains `member`".to_owned()
                }
            };
            return vec![Finding::error("files-unseen", text, next).of(path)];
        }
    };
    let mut found = Vec::new();
    if let Some(fault) = content.faults.first() {
        let more = content.faults.len() - 1;
        let more = if more > 0 { format!(" (and {more} more)") } else { String::new() };
        let next = format!(
            "{check} # then replace the member or restore a backup; as a last resort, run `etcdutl salvage`"
        );
        found.push(Finding::error("files-damaged", format!("{fault}{more}"), next).of(path));
    }
    if content.is_removed {
        let text = format!("belongs to member {:x}, which was removed from its cluster", content.member_id);
        found.push(Finding::error("files-removed", text, "etcdctl member list").of(path));
    }
    found
}

/// Names the best directory to recover from, if several belong to one cluster. Removed members are not candidates.
fn newest_intact(all: &[Files]) -> Vec<Finding> {
    // A directory that could not be read may be the newest, so make no recommendation.
    if all.iter().any(|files| files.content.known().is_none()) {
        return Vec::new();
    }
    let known = all.iter().filter_map(|files| Some((files, files.content.known()?)));
    let intact = known.filter(|(_, content)| content.faults.is_empty() && !content.is_removed);
    let mut newest: BTreeMap<u64, (&Files, &Content)> = BTreeMap::new();
    for (files, content) in intact {
        let best = newest.entry(content.cluster_id).or_insert((files, content));
        if content.last_entry >= best.1.last_entry {
            *best = (files, content);
        }
    }
    // Returns whether a data directory may belong to this cluster. That includes damaged directories whose cluster ID
    // could not be read (ID 0), but not those of removed members.
    let is_of = |files: &Files, cluster: u64| {
        files.content.known().is_some_and(|content| {
            !content.is_removed && (content.cluster_id == cluster || content.cluster_id == 0)
        })
    };
    let has_choice = |cluster: u64| all.iter().filter(|files| is_of(files, cluster)).count() > 1;
    let report = |(_, (files, content)): (u64, (&Files, &Content))| {
        let (term, index) = content.last_entry;
        let text = "has the newest intact data: recover from this directory if quorum is permanently lost";
        let next = format!("etcd {} --force-new-cluster # add the member's usual flags", dir_flags(files));
        Finding::new("files-newest", Level::Warning, text, next)
            .of(&files.path)
            .measured(format!("entry {index} of term {term}"), "the newest")
    };
    newest.into_iter().filter(|(cluster, _)| has_choice(*cluster)).map(report).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observed::Seen;

    #[test]
    fn only_members_of_one_cluster_that_can_come_back_are_compared() {
        let files = |path: &str, cluster_id, index, is_removed| {
            let content = Content { cluster_id, last_entry: (2, index), is_removed, ..Content::default() };
            Files { path: path.to_owned(), content: Seen::Known(content), ..Files::default() }
        };
        let named = |all: &[Files]| {
            newest_intact(all).into_iter().flat_map(|finding| finding.members).collect::<Vec<_>>()
        };
        let (behind, ahead) = (files("/behind", 7, 5, false), files("/ahead", 7, 9, false));
        let (removed, other) = (files("/removed", 7, 20, true), files("/other", 8, 30, false));
        assert_eq!(named(&[behind.clone(), ahead, removed.clone(), other.clone()]), ["/ahead"]);
        assert!(named(&[behind.clone(), removed, other]).is_empty());
        let unseen = Files { content: Seen::Unseen("permission denied".to_owned()), ..Files::default() };
        assert!(named(&[behind, files("/next", 7, 9, false), unseen]).is_empty());
    }
}

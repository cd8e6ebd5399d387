//! Checks that all members are running and that they agree on the cluster's membership.

use cli::text::shell_word;
use client::proto::retcdpb::member_report::CatchUp;

use super::{backup, list, machine, network};
use crate::cause::{Cause, Depth};
use crate::finding::Finding;
use crate::metrics::Samples;
use crate::observed::{Member, Observed};

/// A learner can be promoted once it has applied this fraction of the leader's Raft log.
const CAUGHT_UP: f64 = 0.9;

pub(crate) static CAUSES: &[Cause] = &[
    Cause {
        code: "member-down",
        title: "a member is down",
        depth: Depth::Port,
        about: "The member accepts no connections at any of its client URLs, and no other member is connected to it. \
                While it is down, the cluster tolerates fewer failures. The longer it stays down, the more it has to \
                catch up.",
        remedy: "Read the end of the member's log, and start the member again. `etcdutl doctor --data-dir DIR` \
                 tells you whether its data is damaged. If the data is lost or cannot be repaired, and the other \
                 members have a quorum, stop its service, move its data directory away, and run \
                 `etcdctl member replace`.",
        brings: &[
            "no-leader",
            "one-from-standstill",
            "late-heartbeats",
            "leader-changes",
            "failed-calls",
            "follower-behind",
            "leases-expired",
        ],
    },
    Cause {
        code: "never-started",
        title: "a member was added but has never started",
        depth: Depth::Port,
        about: "A voting member counts towards quorum as soon as `etcdctl member add` succeeds. Until it starts, it \
                has the same effect as a failed member.",
        remedy: "Start the member with `--initial-cluster-state existing` and the `--initial-cluster` value that \
                 `etcdctl member add` printed. Alternatively, remove it with `etcdctl member remove`. \
                 Without a quorum that fails. If the cluster had a single member, restart that one once with \
                 `--force-new-cluster`.",
        brings: &["no-leader", "one-from-standstill", "even-voters"],
    },
    Cause {
        code: "removed-runs",
        title: "a removed member is still running",
        depth: Depth::Port,
        about: "The member is no longer part of the cluster, but it still serves stale data to clients.",
        remedy: "Stop the removed member. To bring it back into the cluster, move its data directory away and add \
                 it as a new member.",
        brings: &["member-lists-differ"],
    },
    Cause {
        code: "member-lists-differ",
        title: "members disagree about the cluster's membership",
        depth: Depth::Port,
        about: "Each member was asked for its own member list. The lists differ briefly after a membership change. A \
                lasting difference means either that a member lags far behind, or that removed members have \
                reappeared from outdated data on a member's disk.",
        remedy: "Compare the member lists that the members return. Remove members that no longer exist, and replace \
                 any member whose list stays wrong. Do not upgrade from 3.5 to 3.6 until all members run 3.5.26 or \
                 later.",
        brings: &[],
    },
    Cause {
        code: "one-from-standstill",
        title: "the cluster loses quorum if one more member fails",
        depth: Depth::Port,
        about: "The running voting members are just enough for a quorum. If one more fails, the cluster accepts no \
                writes.",
        remedy: "Bring the missing members back first. Until then, do not upgrade, defragment or restart any member.",
        brings: &[],
    },
    Cause {
        code: "even-voters",
        title: "the number of voting members is even",
        depth: Depth::Port,
        about: "An even number of voting members adds no fault tolerance. For example, clusters of three and of \
                four members both tolerate one failure, but a cluster of four has one more member that can fail.",
        remedy: "Add or remove one voting member, so that their number is odd.",
        brings: &[],
    },
    Cause {
        code: "learner-left",
        title: "a learner has not been promoted",
        depth: Depth::Port,
        about: "A learner replicates all data but does not vote, so it adds no fault tolerance. By default a cluster \
                can have only one learner, so no other learner can be added until this one is promoted or removed.",
        remedy: "Promote the learner with `etcdctl member promote` once it has caught up. If it does not catch up, \
                 its disk or network is too slow.",
        brings: &["even-voters"],
    },
    Cause {
        code: "catching-up",
        title: "a member is catching up with the leader",
        depth: Depth::Metrics,
        about: "A retcd leader is sending a snapshot, or the entries that were written during that transfer. It keeps those \
                entries in its WAL. The follower catches up if its network and disk are faster than the writes.",
        remedy: "Wait, and do not restart the leader, because the transfer would start again. If the entries keep growing \
                 after the snapshot, reduce the writes or give the follower a faster network or disk.",
        brings: &["follower-behind"],
    },
];

/// Runs all checks of this section.
pub fn judge(observed: &Observed) -> Vec<Finding> {
    let mut found = Vec::new();
    found.extend(observed.roster().iter().filter_map(|member| absent(observed, member)));
    found.extend(removed(observed));
    found.extend(lists(observed));
    found.extend(quorum_at_risk(observed));
    found.extend(even(observed));
    found.extend(observed.roster().iter().filter_map(|member| learner(observed, member)));
    for server in observed.servers() {
        let remaining = observed.report(server.id).and_then(|report| report.catch_up).unwrap_or_default();
        let finding = catching_up(remaining, server.endpoint.metrics.known());
        found.extend(finding.map(|finding| finding.of(observed.name(server.id))));
    }
    found
}

fn catching_up(remaining: CatchUp, samples: Option<&Samples>) -> Option<Finding> {
    let stages = [
        (remaining.snapshot_bytes, "retcd_catch_up_snapshot_remaining_bytes", "a snapshot"),
        (remaining.wal_bytes, "retcd_catch_up_wal_bytes", "entries from its WAL"),
    ];
    let (left, metric, what) = stages.into_iter().find(|(left, ..)| *left > 0)?;

    let progress = samples.and_then(|samples| Some((-samples.grown(metric)?, samples.seconds)));
    let outlook = match progress {
        Some((sent, seconds)) if sent > 0.0 => {
            format!("about {:.0} s at the current rate", left as f64 / sent * seconds)
        }
        Some((_, seconds)) if seconds > 0.0 => "and not decreasing".to_owned(),
        _ => "at an unknown rate".to_owned(),
    };
    let text = format!("is sending {what} to a follower: {} left, {outlook}", gotext::size(left));
    Some(Finding::warning("catching-up", text, "etcdctl doctor --only members # again in a minute"))
}

fn absent(observed: &Observed, member: &Member) -> Option<Finding> {
    let name = observed.name(member.id);
    // A member from `--initial-cluster` has a name in the member list from the start, but has client URLs only after it
    // has joined. A name without client URLs therefore means that it has never joined.
    if !member.name.is_empty() && member.client_urls.is_empty() && !observed.runs(member) {
        let text = "is in --initial-cluster, but has never joined the cluster";
        let next = network::reach(observed, member.id, "another member")
            + &format!("; then start {name}, or read its log");
        return Some(Finding::error("never-started", text, next).of(name));
    }
    if member.name.is_empty() {
        let text = format!("was added with {} and has never started", list(&member.peer_urls));
        return Some(Finding::error("never-started", text, first_start(observed, member)).of(name));
    }
    let mut asked = observed.endpoints.iter().filter(|endpoint| member.is_at(endpoint));
    // The member is not down if it is running or accepts connections. If it accepts connections without responding, the
    // `no-answer` check reports that.
    if observed.runs(member) || asked.clone().any(|endpoint| endpoint.is_open()) {
        return None;
    }
    let Some(endpoint) = asked.next() else {
        let text = "is down or unreachable: none of the responding members has a connection to it";
        let next = network::reach(observed, member.id, "another member")
            + &format!("; then start {name}, or read its log");
        return Some(Finding::error("member-down", text, next).of(name));
    };
    let here = if endpoint.is_here { " (on this machine)" } else { "" };
    let text = format!("is down or unreachable at {}{here}: {}", endpoint.url, endpoint.reason());
    Some(Finding::error("member-down", text, machine::revive(observed, endpoint)).of(name))
}

/// Returns the start command that `member add` printed, and the command that undoes the addition.
fn first_start(observed: &Observed, member: &Member) -> String {
    let entries = |other: &Member| {
        let name = if other.id == member.id { "NAME".to_owned() } else { other.name.clone() };
        other.peer_urls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>()
    };
    let cluster: Vec<_> = observed.roster().iter().flat_map(entries).collect();
    let cluster = shell_word(cluster.join(","));
    format!(
        "etcd --name NAME --initial-cluster-state existing --initial-cluster {cluster} \
         # on its machine, with an empty --data-dir and its own URLs\n{}",
        undo_addition(observed, member)
    )
}

/// A removal needs a quorum. A forced start loses nothing only if no other voter has ever run.
fn undo_addition(observed: &Observed, added: &Member) -> String {
    let remove =
        format!("etcdctl member remove {:x} # alternatively, remove the member that was added", added.id);
    let (voters, running) = observed.voters(Observed::runs);
    if types::quorum::is_reached(running, voters) {
        return remove;
    }

    let has_run = |member: &&Member| !member.is_learner && !member.name.is_empty();
    match observed.roster().iter().filter(has_run).collect::<Vec<_>>()[..] {
        [only] => format!(
            "etcd --force-new-cluster # alternatively, if it cannot join, restart {} once with this flag and its usual \
             ones, which removes all other members",
            observed.name(only.id)
        ),
        _ => format!("{remove}, once the other members have a quorum again"),
    }
}

fn removed(observed: &Observed) -> Vec<Finding> {
    let roster = observed.roster();
    let Some(cluster) = observed
        .endpoints
        .iter()
        .find(|endpoint| endpoint.members.known().is_some_and(|list| list == roster))
    else {
        return Vec::new();
    };
    let strangers = observed.servers().into_iter().filter(|server| {
        server.endpoint.cluster_id == cluster.cluster_id
            && !roster.iter().any(|member| member.id == server.id)
    });
    let report = |server: crate::observed::Server<'_>| {
        let (id, url) = (server.id, &server.endpoint.url);
        let text = format!("member {id:x} is still running although it was removed from the cluster");
        Finding::error("removed-runs", text, machine::stop(observed, server.endpoint)).of(url)
    };
    strangers.map(report).collect()
}

pub(crate) fn lists(observed: &Observed) -> Option<Finding> {
    let ids = |members: &[Member]| {
        let mut ids: Vec<_> = members.iter().map(|member| (member.id, member.is_learner)).collect();
        ids.sort_unstable();
        ids
    };
    let expected = ids(observed.roster());
    let others: Vec<_> = observed
        .servers()
        .into_iter()
        .filter(|server| server.endpoint.members.known().is_some_and(|list| ids(list) != expected))
        .map(|server| observed.name(server.id))
        .collect();
    (!others.is_empty()).then(|| {
        let know = if others.len() == 1 { "has" } else { "have" };
        let text = format!("{} {know} a different member list than the rest of the cluster", list(&others));
        let urls: Vec<_> = observed.servers().iter().map(|server| shell_word(&server.endpoint.url)).collect();
        // Use serializable reads to get each member's own list. Linearizable reads would all return the same list.
        let next = format!(
            "for e in {}; do etcdctl --endpoints $e member list --consistency s; done",
            urls.join(" ")
        );
        Finding::error("member-lists-differ", text, next)
    })
}

fn quorum_at_risk(observed: &Observed) -> Option<Finding> {
    let (voters, present) = observed.voters(Observed::runs);
    let majority = types::quorum::size(voters);
    (present == majority && present < voters).then(|| {
        let text = "no fault tolerance is left: the cluster loses quorum if one more member fails";
        Finding::warning("one-from-standstill", text, "etcdctl endpoint status --cluster -w table").measured(
            format!("{present} of {voters} voting members running"),
            format!("more than {majority}"),
        )
    })
}

fn even(observed: &Observed) -> Option<Finding> {
    let (voters, _) = observed.voters(Observed::runs);
    (voters > 0 && voters % 2 == 0).then(|| {
        let tolerated = types::quorum::tolerated_failures(voters);
        let text = format!(
            "{voters} voting members tolerate no more failures than {} would (tolerated failures: {tolerated})",
            voters - 1
        );
        Finding::warning("even-voters", text, "etcdctl member list -w table")
            .measured(voters.to_string(), "an odd number")
    })
}

fn learner(observed: &Observed, member: &Member) -> Option<Finding> {
    if !member.is_learner || member.name.is_empty() || backup::is_backup_learner(observed, member.id) {
        return None;
    }
    let name = observed.name(member.id);
    let server = observed.server(member.id)?;
    let applied = server.status.applied;
    let newest = applied + observed.lag(&server);
    let part = applied as f64 / newest.max(1) as f64;
    let (state, next) = match part {
        CAUGHT_UP.. => (
            "is a learner that has caught up but has not been promoted",
            format!("etcdctl member promote {:x}", member.id),
        ),
        _ => (
            "is a learner that lags far behind the leader",
            "etcdctl endpoint status --cluster -w table".to_owned(),
        ),
    };
    let finding = Finding::warning("learner-left", state, next).of(name);
    Some(finding.measured(
        format!("entry {applied} of {newest}"),
        format!("{} to be promoted", super::percent(CAUGHT_UP)),
    ))
}

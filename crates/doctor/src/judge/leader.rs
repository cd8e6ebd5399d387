//! Checks that the cluster has a leader and that leadership is stable.

use super::network;
use crate::cause::{Cause, Depth};
use crate::finding::Finding;
use crate::metrics::Samples;
use crate::observed::Observed;

/// A finding is reported from this many leader changes in 15 minutes. etcd's own Prometheus alert uses the same
/// threshold.
const CHANGES: f64 = 4.0;
const QUARTER_HOUR: f64 = 900.0;
/// A finding is reported from this many leader changes between the doctor's two metrics samples.
const CHANGES_NOW: f64 = 2.0;
/// The threshold for late heartbeats per minute. A single one is harmless.
const LATE_HEARTBEATS: f64 = 3.0;

pub(crate) static CAUSES: &[Cause] = &[
    Cause {
        code: "no-leader",
        title: "the cluster has no leader (quorum is lost)",
        depth: Depth::Port,
        about: "Too few voting members are running and connected to each other to form a quorum. Writes and \
                linearizable reads fail, and only serializable reads work. If the finding names specific members, the \
                rest of the cluster still has a leader, and the named members are probably partitioned from it.",
        remedy: "Start the missing members, or repair the network between them. If quorum is permanently lost, there \
                 are three ways to recover. Restoring from a continuous backup discards the writes that were not \
                 uploaded yet. Restoring from a snapshot discards all writes made after the snapshot. \
                 Starting one member with `--force-new-cluster` discards all writes that this member does not have; \
                 you then add the other members again.",
        brings: &[
            "failed-calls",
            "slow-calls",
            "one-from-standstill",
            "leader-changes",
            "member-lists-differ",
            "apply-lag",
            "unanswered-reads",
            "backup-no-shipper",
        ],
    },
    Cause {
        code: "unanswered-reads",
        title: "linearizable reads time out",
        depth: Depth::Port,
        about: "The cluster has a leader, but the leader could not confirm its leadership with a quorum in time. The \
                members are overloaded, or they have just lost contact with each other.",
        remedy: "Check the findings about disk, CPU and network. Run the doctor again after a few seconds.",
        brings: &[],
    },
    Cause {
        code: "leader-changes",
        title: "leader elections are frequent",
        depth: Depth::Metrics,
        about: "Each election interrupts writes and resets all leases to their full TTL. Elections nearly always \
                start because the leader's heartbeats arrive late. Heartbeats are most often delayed by a slow disk, \
                and less often by a lack of CPU or a slow network.",
        remedy: "Check for `slow-sync`, `cpu-starved` and `slow-network` findings. If the members are far apart, \
                 set `--heartbeat-interval` to the round-trip time and `--election-timeout` to ten times the \
                 round-trip time, on all members.",
        brings: &["leases-expired", "failed-calls", "slow-calls"],
    },
    Cause {
        code: "late-heartbeats",
        title: "the leader sends heartbeats late",
        depth: Depth::Metrics,
        about: "The leader failed to send heartbeats within twice the heartbeat interval, because it was waiting for \
                its disk or for a CPU. This leads to leader elections.",
        remedy: "Check for `slow-sync` and `cpu-starved` findings, and run `etcdctl doctor --host` on the leader's \
                 machine.",
        brings: &["leader-changes"],
    },
];

/// Runs all checks of this section.
pub fn judge(observed: &Observed) -> Vec<Finding> {
    let mut found = Vec::new();
    found.extend(absent(observed));
    found.extend(unanswered(observed));
    for (name, _, samples) in observed.samples() {
        found.extend(changes(samples).map(|finding| finding.of(&name)));
        found.extend(heartbeats(samples).map(|finding| finding.of(&name)));
    }
    // All members count the same leader changes, so report them once.
    let mut seen = false;
    found.retain(|finding| finding.cause.code != "leader-changes" || !std::mem::replace(&mut seen, true));
    found
}

fn absent(observed: &Observed) -> Option<Finding> {
    let servers = observed.servers();
    let lost: Vec<_> = servers.iter().filter(|server| server.status.leader == 0).collect();
    let names: Vec<_> = lost.iter().map(|server| observed.name(server.id)).collect();
    match lost.len() {
        0 => None,
        count if count == servers.len() => {
            let (voters, present) = observed.voters(Observed::answers);
            let text = "the cluster has no leader (no quorum): nothing can be written";
            let finding = Finding::error("no-leader", text, "etcdctl endpoint status --cluster -w table");
            Some(finding.measured(
                format!("{present} of {voters} voting members respond"),
                format!("{} for a quorum", types::quorum::size(voters)),
            ))
        }
        _ => {
            let text = "has no leader although other members do, so it is probably partitioned from them";
            let leader = servers.iter().map(|server| server.status.leader).max().unwrap_or_default();
            let next = network::reach(observed, leader, &names[0]);
            Some(Finding { members: names, ..Finding::error("no-leader", text, next) })
        }
    }
}

fn unanswered(observed: &Observed) -> Option<Finding> {
    let servers = observed.servers();
    let silent: Vec<_> = servers
        .iter()
        // Learners reject linearizable reads.
        .filter(|server| server.status.leader != 0 && !server.status.is_learner)
        .filter_map(|server| Some((observed.name(server.id), server.endpoint.read_seconds.unseen()?)))
        .filter(|(_, reason)| reason.contains("deadline") || reason.contains("timed out"))
        .collect();
    let (name, reason) = silent.first()?;
    let text = format!("has a leader, but a linearizable read timed out: {reason}");
    Some(Finding::error("unanswered-reads", text, "etcdctl endpoint health --cluster").of(name))
}

fn changes(samples: &Samples) -> Option<Finding> {
    let name = "etcd_server_leader_changes_seen_total";
    let (all, now) = (samples.value(name)?, samples.grown(name)?);
    let quarters = (samples.uptime_seconds? / QUARTER_HOUR).max(1.0);
    let (measured, seconds) = match () {
        () if now >= CHANGES_NOW => (now, samples.seconds),
        () if all / quarters >= CHANGES => (all, samples.uptime_seconds?),
        () => return None,
    };
    let text = "leader elections are frequent";
    let next = "etcdctl doctor --only leader,network,disk --for 10m";
    let measured = format!("{measured:.0} changes in {}", span(seconds));
    Some(
        Finding::warning("leader-changes", text, next)
            .measured(measured, format!("fewer than {CHANGES:.0} in 15 min")),
    )
}

fn heartbeats(samples: &Samples) -> Option<Finding> {
    let late = samples.grown("etcd_server_heartbeat_send_failures_total")?;
    let minutes = (samples.seconds / 60.0).max(1.0);
    (late / minutes >= LATE_HEARTBEATS).then(|| {
        let text = "the leader sends heartbeats late, probably because of a slow disk or a lack of CPU";
        Finding::warning("late-heartbeats", text, "etcdctl doctor --host # on the member's machine").measured(
            format!("{late:.0} in {}", span(samples.seconds)),
            format!("fewer than {LATE_HEARTBEATS:.0} per minute"),
        )
    })
}

/// Formats a duration, such as `90 s` or `12 min`.
pub(super) fn span(seconds: f64) -> String {
    match seconds {
        ..120.0 => format!("{seconds:.0} s"),
        ..7200.0 => format!("{:.0} min", seconds / 60.0),
        ..172_800.0 => format!("{:.0} h", seconds / 3600.0),
        _ => format!("{:.0} days", seconds / 86_400.0),
    }
}

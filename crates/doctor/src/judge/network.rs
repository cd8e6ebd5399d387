//! Checks the network between members.

use std::collections::BTreeSet;

use cli::text::shell_word;

use super::{duration, machine, milliseconds, peers};
use crate::cause::{Cause, Depth};
use crate::finding::Finding;
use crate::observed::Observed;

/// The threshold of etcd's own alert for the round-trip time between members, in seconds.
const ROUND_TRIP: f64 = 0.15;
/// The minimum number of round-trip time measurements from which a median is computed. A member takes two measurements
/// every 30 seconds.
const MIN_ROUND_TRIPS: f64 = 3.0;
/// A finding is reported from this many failed sends to one peer between the two metrics samples.
const LOST_MESSAGES: f64 = 10.0;

pub(crate) static CAUSES: &[Cause] = &[
    Cause {
        code: "member-unreached",
        title: "a running member is unreachable for other members (network partition)",
        depth: Depth::Metrics,
        about: "A member has no connection to another member that is running. The cluster may keep working through the \
                remaining connections, but it tolerates fewer failures, and elections fail more often.",
        remedy: "Test the peer URL from another member's machine, and compare it with `--listen-peer-urls`. The usual \
                 causes are a firewall on port 2380, a wrong peer URL, a bad peer certificate, and a wrong MTU.",
        brings: &[
            "no-answer",
            "no-leader",
            "leader-changes",
            "follower-behind",
            "lost-messages",
            "snapshots-fail",
        ],
    },
    Cause {
        code: "lost-messages",
        title: "Raft messages between two members are dropped",
        depth: Depth::Metrics,
        about: "The members are connected, but the connection is saturated or breaks repeatedly.",
        remedy: "Measure packet loss and throughput between the two machines. Large values and snapshots share the \
                 link with heartbeats.",
        brings: &["leader-changes", "follower-behind"],
    },
    Cause {
        code: "slow-network",
        title: "network latency between members is high",
        depth: Depth::Metrics,
        about: "The median round-trip time (RTT) between two members is above 150 ms. Every write waits for a round \
                trip to a quorum. With the default settings, a follower starts an election after one second without a \
                heartbeat.",
        remedy: "Place the members of a cluster close to each other. If you cannot, set `--heartbeat-interval` to \
                 the round-trip time and `--election-timeout` to ten times the round-trip time. Use the same values \
                 on all members.",
        brings: &["leader-changes", "slow-calls", "lost-messages"],
    },
];

/// Runs all checks of this section.
pub fn judge(observed: &Observed) -> Vec<Finding> {
    let mut found = unreached(observed);
    for (name, _, samples) in observed.samples() {
        let lost = samples.grown_by("etcd_network_peer_sent_failures_total", "To");
        for (to, count) in
            lost.into_iter().filter(|(to, count)| *count >= LOST_MESSAGES && runs(observed, to))
        {
            let other = name_of(observed, to);
            let text = format!("Raft messages to {other} are being dropped");
            let measured = format!("{count:.0} in {}", super::leader::span(samples.seconds));
            let finding =
                Finding::warning("lost-messages", text, "etcdctl endpoint status --cluster -w table");
            found.push(finding.of(&name).measured(measured, format!("fewer than {LOST_MESSAGES:.0}")));
        }
        let metric = "etcd_network_peer_round_trip_time_seconds";
        for to in samples.last.by(&format!("{metric}_count"), "To").into_keys() {
            // Use the median, so that a past period of high latency is not reported as a current problem.
            let trip = samples.latency_of(metric, ("To", to), 0.5, MIN_ROUND_TRIPS);
            if let Some(trip) = trip.filter(|trip| trip.seconds > ROUND_TRIP) {
                let text = format!("the round-trip time (RTT) to {} is high", name_of(observed, to));
                let finding = Finding::warning("slow-network", text, "etcdctl doctor --explain slow-network");
                found.push(finding.of(&name).measured(duration(trip), milliseconds(ROUND_TRIP)));
            }
        }
    }
    found
}

/// Reports members that answer clients but are not connected to each other. If the evidence points to a single member,
/// the finding names only that member.
fn unreached(observed: &Observed) -> Vec<Finding> {
    let mut found = peers::unreachable(observed);
    let mut pairs = broken_pairs(observed);
    let is_blamed = |id: &u64| found.iter().any(|finding| finding.members.contains(&observed.name(*id)));
    pairs.retain(|pair| !pair.iter().any(is_blamed));
    let servers = observed.servers();
    let lacks_all = |id: &u64| pairs.iter().filter(|pair| pair.contains(id)).count() == servers.len() - 1;
    // Find the members that have no connection to any other member. This needs at least three responding members: with
    // only two, there is no way to tell which of them is at fault.
    let isolated: Vec<_> =
        servers.iter().filter(|server| servers.len() > 2 && lacks_all(&server.id)).collect();
    for server in &isolated {
        let text = "runs, but has no connection to any other member: check its peer URL, peer certificate and firewall";
        let next = [reach(observed, server.id, "another member"), machine::log(observed, server.endpoint)];
        found.push(Finding::error("member-unreached", text, next.join("\n")).of(observed.name(server.id)));
    }
    for pair in pairs.iter().filter(|pair| !isolated.iter().any(|server| pair.contains(&server.id))) {
        let [one, other] = pair.map(|id| observed.name(id));
        let text = format!("both members are running, but there is no connection between {one} and {other}");
        let next = reach(observed, pair[1], &one);
        found.push(Finding::error("member-unreached", text, next).of(one).and(other));
    }
    found
}

/// Returns the pairs of members without a connection. Each pair appears once, although both ends usually report it.
fn broken_pairs(observed: &Observed) -> BTreeSet<[u64; 2]> {
    let mut pairs = BTreeSet::new();
    for server in observed.servers() {
        let Some(links) = observed.report(server.id).and_then(|report| report.links) else { continue };
        let is_peer =
            |id: u64| id != server.id && !observed.was_removed(id) && !observed.was_removed(server.id);

        for other in observed.servers().iter().filter(|other| is_peer(other.id)) {
            // A connection that has only just ended may be replaced at once.
            let first =
                server.endpoint.metrics.known().and_then(|samples| samples.first.is_connected(other.id));
            if !links.connected.contains(&other.id)
                && first != Some(true)
                && other.endpoint.cluster_id == server.endpoint.cluster_id
            {
                pairs.insert([server.id.min(other.id), server.id.max(other.id)]);
            }
        }
    }
    pairs
}

/// Returns the command that tests whether the member with ID `to` is reachable from the member named `from`.
pub(super) fn reach(observed: &Observed, to: u64, from: &str) -> String {
    format!("curl -v {}/version # from the machine of {from}", shell_word(peer_url(observed, to)))
}

fn peer_url(observed: &Observed, id: u64) -> String {
    let member = observed.roster().iter().find(|member| member.id == id);
    member.and_then(|member| member.peer_urls.first()).cloned().unwrap_or_default()
}

fn runs(observed: &Observed, id: &str) -> bool {
    u64::from_str_radix(id, 16).is_ok_and(|id| observed.server(id).is_some())
}

fn name_of(observed: &Observed, id: &str) -> String {
    u64::from_str_radix(id, 16).map_or_else(|_| id.to_owned(), |id| observed.name(id))
}

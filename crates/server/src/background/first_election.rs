//! Implements `--initial-election-tick-advance`, which brings the first election after a start forward.
//!
//! - As in etcd, a member that is connected to more than one peer skips most of its election timeout.
//! - In a new cluster of retcd members, the one with the lowest ID campaigns as soon as all are connected. No other member
//!   does, because votes could split otherwise. If it fails, the election timers take over.
//!
//! Both wait until the member is admitted. Its requests for votes would otherwise start the time after which its peers
//! stop waiting for a confirmation ([`StartupGate::dropping_for`]).
//!
//! **Source**: etcd `server/etcdserver/server.go`: `adjustTicks`.

use std::time::Duration;

use api::grpc::Workers;
use datadir::admission::{Directory, Origin, State};
use futures_util::future::join_all;
use membership::Member;
use peer::Description;
use tokio::time::sleep;
use types::ClusterId;

use crate::driver::{BOOTSTRAP_TERM, Input};
use crate::log;
use crate::node::Node;
use crate::options::Options;
use crate::startup_gate::StartupGate;

/// A starting member checks at this interval whether it is connected to its peers. It gives up after
/// `TICK_ADVANCE_CHECKS` checks.
const TICK_ADVANCE_INTERVAL: Duration = Duration::from_millis(50);
const TICK_ADVANCE_CHECKS: u32 = 100;

/// The first candidate of a new cluster checks its connections, and then repeats its pre-vote, at this interval. A peer
/// drops the request until it is admitted itself.
const CAMPAIGN_INTERVAL: Duration = Duration::from_millis(20);
const CAMPAIGN_ATTEMPTS: u32 = 25;

/// Starts the tasks that apply to this member.
pub(crate) fn start(
    node: &Node,
    workers: &Workers,
    options: &Options,
    directory: &Directory,
    gate: &StartupGate,
) {
    // A single-member cluster has no timeout to shorten, because its member campaigns immediately.
    if directory.members.len() <= 1 {
        return;
    }

    let election_ticks = options.bootstrap.election_ticks;
    if !options.initial_election_tick_advance {
        log::info!("skipping initial election tick advance", "election-ticks" => election_ticks);
        return;
    }

    log::info!("starting initial election tick advance", "election-ticks" => election_ticks);
    let own = node.clone();
    let own_gate = gate.clone();
    workers.spawn_on(0, move || advance_timer(own, own_gate, election_ticks));

    let peers: Vec<Member> = directory.other_voters().cloned().collect();
    if directory.state == State::New && peers.iter().all(|peer| peer.id > directory.id) {
        let own = node.clone();
        let own_gate = gate.clone();
        workers.spawn_on(0, move || campaign_first(own, own_gate, peers));
    }
}

/// Advances the election timer by the election timeout minus two ticks. If the cluster already has a leader, two ticks are
/// enough for its heartbeat to arrive and prevent an election.
async fn advance_timer(node: Node, gate: StartupGate, election_ticks: u32) {
    for _ in 0..TICK_ADVANCE_CHECKS {
        sleep(TICK_ADVANCE_INTERVAL).await;
        let active = node.parts().transport.active_peers();
        if gate.is_open() && active > 1 {
            let forward = election_ticks.saturating_sub(2);
            log::info!(
                "initialized peer connections; fast-forwarding election ticks",
                "local-member-id" => node.id(),
                "forward-ticks" => forward,
                "election-ticks" => election_ticks,
                "active-remote-members" => active
            );
            // A closed queue means that the member is stopping.
            let _ = node.parts().common.to_raft.send(Input::Advance(forward));
            return;
        }
    }
}

/// Starts the first election of a new cluster, once all `peers` are connected and have reported that no member has run.
async fn campaign_first(node: Node, gate: StartupGate, peers: Vec<Member>) {
    let has_election_begun = || node.progress().term() > BOOTSTRAP_TERM;
    let is_connected = |peer: &Member| node.parts().transport.active_since(peer.id).is_some();
    while !(gate.is_open() && peers.iter().all(is_connected)) {
        if has_election_begun() {
            return;
        }
        sleep(CAMPAIGN_INTERVAL).await;
    }

    // A peer with data can have started after this member was admitted.
    let are_new = join_all(peers.iter().map(|peer| is_new(&node, peer))).await;
    if are_new.contains(&false) {
        return;
    }

    log::info!("all members of the new cluster are connected; starting the first election",
        "local-member-id" => node.id());
    for _ in 0..CAMPAIGN_ATTEMPTS {
        if has_election_begun() {
            return;
        }
        // A closed queue means that the member is stopping.
        let _ = node.parts().common.to_raft.send(Input::FirstCampaign);
        sleep(CAMPAIGN_INTERVAL).await;
    }
}

async fn is_new(node: &Node, peer: &Member) -> bool {
    for url in &peer.peer_urls {
        if let Ok(description) = node.parts().client.describe(url, node.request_timeout()).await {
            return shows_new_cluster(&description, node.cluster_id());
        }
    }
    false
}

/// An etcd member does not count, because etcd 3.5 reports that no member has run until it has replayed its WAL.
fn shows_new_cluster(description: &Description, cluster: ClusterId) -> bool {
    let members = &description.cluster.members;
    description.is_retcd
        && description.cluster.id == cluster
        && description.origin == Origin::EMPTY.to_string()
        && members.iter().all(|member| member.attributes.client_urls.is_empty())
}

#[cfg(test)]
mod tests {
    use peer::RemoteCluster;
    use types::MemberId;

    use super::*;

    const CLUSTER: ClusterId = ClusterId(0xc1);

    fn is_new_after(change: impl FnOnce(&mut Description)) -> bool {
        let mut description = Description {
            cluster: RemoteCluster { id: CLUSTER, members: vec![Member::new(MemberId(1), Vec::new())] },
            is_retcd: true,
            origin: Origin::EMPTY.to_string(),
            key_count: None,
        };
        change(&mut description);
        shows_new_cluster(&description, CLUSTER)
    }

    #[test]
    fn only_an_empty_retcd_peer_that_has_seen_nobody_run_shows_a_new_cluster() {
        assert!(is_new_after(|_| {}));
        assert!(!is_new_after(|peer| peer.is_retcd = false));
        assert!(!is_new_after(|peer| peer.cluster.id = ClusterId(0xc2)));
        assert!(!is_new_after(|peer| peer.origin = Origin { revision: 21, checksum: 7 }.to_string()));
        assert!(!is_new_after(|peer| peer.cluster.members[0]
            .attributes
            .client_urls
            .push("http://a:1".to_owned())));
    }
}

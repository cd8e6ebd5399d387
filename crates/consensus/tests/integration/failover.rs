//! Tests of early elections, which start when the leader is reported down. Member 1 is always the first leader.

use std::collections::BTreeSet;

use consensus::{Config, Consensus, Role};
use env::{Random, SeededRandom};
use proto::raftpb::MessageType;

use crate::support::Cluster;

const ELECTION_TICKS: usize = 10;

/// Returns a cluster that is led by member 1 in term 2, with fast failover enabled on all members.
fn cluster_of(size: u64, seed: u64) -> Cluster {
    let mut cluster = Cluster::new(&(1..=size).collect::<Vec<_>>(), seed);
    cluster.nodes.values_mut().for_each(|node| node.raft.set_fast_failover(true));
    cluster.node(1).raft.campaign();
    cluster.settle();
    assert_eq!(leaders(&cluster), [(1, 2)]);
    cluster.trace.clear();
    cluster
}

/// Returns the ID and the term of each member that considers itself the leader.
fn leaders(cluster: &Cluster) -> Vec<(u64, u64)> {
    let leading = cluster.nodes.iter().filter(|(_, node)| node.raft.is_leader());
    leading.map(|(id, node)| (*id, node.raft.hard_state().term)).collect()
}

fn report(cluster: &mut Cluster, members: &[u64]) {
    members.iter().for_each(|id| cluster.node(*id).raft.report_down(1));
    cluster.settle();
}

/// Returns the members that have started an election after a pre-vote.
fn candidates(cluster: &Cluster) -> BTreeSet<&str> {
    let requests = cluster.trace.iter().filter(|line| line.contains(" MsgVote "));
    requests.filter_map(|line| Some(line.split_once("->")?.0)).collect()
}

/// No tick passes in this test, so only the early election can elect a leader.
#[test]
fn the_best_member_is_the_only_candidate_in_any_order_of_reports_and_messages() {
    for seed in 0..400 {
        let mut random = SeededRandom::new(seed);
        let size = [3, 4, 5, 7][seed as usize % 4];
        let mut cluster = cluster_of(size, seed);
        // Followers drop out one by one, so that their logs differ.
        for _ in 0..random.below(4) {
            cluster.partitioned.insert(2 + random.below(size - 1));
            cluster.propose(1, "write");
        }
        cluster.nodes.remove(&1);
        cluster.partitioned.clear();
        let best = (2..=size).rev().max_by_key(|id| cluster.nodes[id].raft.last_index()).unwrap();
        let mut unreported: Vec<u64> = (2..=size).collect();
        while !unreported.is_empty() || !cluster.network.is_empty() {
            let choice = random.below((unreported.len() + cluster.network.len()) as u64) as usize;
            let id = match choice.checked_sub(unreported.len()) {
                None => {
                    let id = unreported.swap_remove(choice);
                    cluster.node(id).raft.report_down(1);
                    id
                }
                Some(index) => {
                    let message = cluster.network.remove(index).unwrap();
                    let id = message.to();
                    let Some(node) = cluster.nodes.get_mut(&id) else { continue };
                    node.raft.step(message).unwrap();
                    id
                }
            };
            while let Some(messages) = cluster.node(id).turn() {
                cluster.send(messages);
            }
        }
        assert_eq!(leaders(&cluster), [(best, 3)], "seed {seed}: {:#?}", cluster.trace);
        assert_eq!(candidates(&cluster).len(), 1, "seed {seed}: {:#?}", cluster.trace);
    }
}

#[test]
fn false_reports_on_a_minority_cause_no_election() {
    for (size, misled) in [(3, &[2][..]), (5, &[2, 3])] {
        for is_connected in [true, false] {
            let mut cluster = cluster_of(size, 7);
            if !is_connected {
                cluster.keep = Some(|message| message.from() == 1 && message.to() == 2);
            }
            for _ in 0..4 * ELECTION_TICKS {
                report(&mut cluster, misled);
                assert_eq!(cluster.nodes[&2].raft.soft_state().leader, 0);
                cluster.tick(1);
                assert_eq!(cluster.nodes[&2].raft.soft_state().leader, u64::from(is_connected));
            }
            assert_eq!((leaders(&cluster), candidates(&cluster).len()), (vec![(1, 2)], 0));
        }
    }
}

#[test]
fn a_report_needs_the_setting_and_pre_vote_and_must_name_the_leader() {
    for (is_enabled, pre_vote, reported) in [(false, true, 1), (true, false, 1), (true, true, 3)] {
        let mut cluster = cluster_of(3, 7);
        let node = cluster.node(2);
        node.raft = Consensus::new(Config { pre_vote, ..Config::new(2) }, node.disk.clone(), 7).unwrap();
        node.raft.set_fast_failover(is_enabled);
        cluster.settle();
        cluster.tick(1);
        cluster.node(2).raft.report_down(reported);
        assert_eq!(cluster.nodes[&2].raft.soft_state().leader, 1);
        assert!(cluster.node(2).raft.ready().is_none());
    }
}

/// Such a voter behaves like an etcd member.
#[test]
fn a_voter_without_fast_failover_is_won_as_soon_as_it_stops_protecting_the_leader() {
    for seed in 0..30 {
        let mut cluster = cluster_of(3, seed);
        cluster.node(3).raft.set_fast_failover(false);
        cluster.nodes.remove(&1);
        report(&mut cluster, &[2, 3]);
        cluster.tick(ELECTION_TICKS - 1);
        assert_eq!(leaders(&cluster), []);
        // Tick one member at a time, because the clocks of real members are not in step.
        for id in [3, 2] {
            cluster.node(id).raft.tick();
            cluster.settle();
        }
        assert!(matches!(leaders(&cluster)[..], [(_, 3)]), "seed {seed}: {:#?}", cluster.trace);
    }
}

#[test]
fn a_quorum_waits_two_ticks_for_a_voter_that_does_not_answer() {
    let mut cluster = cluster_of(5, 7);
    cluster.nodes.retain(|id, _| *id > 2);
    report(&mut cluster, &[5, 4, 3]);
    cluster.tick(1);
    assert_eq!(leaders(&cluster), []);
    cluster.tick(1);
    assert_eq!((leaders(&cluster), candidates(&cluster).len()), (vec![(3, 3)], 1));
}

#[test]
fn an_unanswered_early_election_ends_shortly_after_the_election_timeout() {
    let ticks_with_requests = |seed| {
        let mut cluster = cluster_of(3, seed);
        cluster.nodes.retain(|id, _| *id == 2);
        report(&mut cluster, &[2]);

        let asks_again = |_: &usize| {
            cluster.trace.clear();
            cluster.tick(1);
            cluster.trace.iter().any(|line| line.contains(" MsgPreVote "))
        };
        (0..2 * ELECTION_TICKS).take_while(asks_again).count()
    };

    // With some seeds, an ordinary election follows at once.
    assert_eq!((0..10).map(ticks_with_requests).min(), Some(ELECTION_TICKS + 3));
}

#[test]
fn the_pre_vote_begins_when_the_last_entries_are_persisted() {
    let mut cluster = cluster_of(3, 7);
    cluster.partitioned.insert(2);
    cluster.node(3).auto_sync = false;
    cluster.propose(1, "only on member 3");
    cluster.nodes.remove(&1);
    cluster.partitioned.clear();
    report(&mut cluster, &[2, 3]);
    assert_eq!((cluster.role(2), cluster.role(3)), (Role::PreCandidate, Role::Follower));
    cluster.node(3).auto_sync = true;
    let messages = cluster.node(3).sync();
    cluster.send(messages);
    cluster.settle();
    assert_eq!(leaders(&cluster), [(3, 3)]);
    assert_eq!(cluster.node(2).applied_data(), ["only on member 3"]);
}

#[test]
fn the_election_timeout_takes_over_if_the_best_member_cannot_win() {
    for seed in 0..30 {
        let mut cluster = cluster_of(3, seed);
        cluster.nodes.remove(&1);
        cluster.keep = Some(|message| message.r#type() == MessageType::MsgPreVoteResp && message.to() == 2);
        report(&mut cluster, &[2, 3]);
        cluster.tick(2 * ELECTION_TICKS);
        assert_eq!(leaders(&cluster), [(3, 3)], "seed {seed}: {:#?}", cluster.trace);
    }
}

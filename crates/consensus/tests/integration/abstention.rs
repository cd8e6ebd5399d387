//! A member that has lost acknowledged entries takes part in no election until it has caught up.

use consensus::{Role, StepError};
use proto::raftpb::{ConfChangeType, Message, MessageType};

use crate::support::Cluster;

fn led_by_first(ids: &[u64], seed: u64) -> Cluster {
    let mut cluster = Cluster::new(ids, seed);
    cluster.node(1).raft.campaign();
    cluster.settle();
    assert_eq!(cluster.role(1), Role::Leader);
    cluster
}

#[test]
fn a_reverted_member_does_not_help_a_lagging_one_to_lose_a_write() {
    for seed in 0..10 {
        let mut cluster = led_by_first(&[1, 2, 3], seed);
        let image = cluster.node(2).disk.clone();
        let term = cluster.node(1).raft.status().term;
        cluster.partitioned.insert(3);
        cluster.propose(1, "acknowledged");

        cluster.node(2).disk = image;
        cluster.restart(2, seed);
        cluster.node(2).raft.abstain_through(term);
        cluster.partitioned = [1].into();
        cluster.node(2).raft.campaign();
        cluster.tick(100);
        assert_eq!((cluster.role(2), cluster.role(3)), (Role::Follower, Role::PreCandidate));

        cluster.partitioned.clear();
        assert_eq!(cluster.elect(), 1);
        cluster.tick(5);
        assert_eq!(cluster.node(2).applied_data(), ["acknowledged"]);

        // Its vote counts again.
        cluster.partitioned.insert(1);
        assert_ne!(cluster.elect(), 1);
    }
}

#[test]
fn a_leader_that_is_not_newer_than_the_loss_must_be_elected_again() {
    for later_terms in [0, 5] {
        let mut cluster = led_by_first(&[1, 2, 3], 1);
        let lost_term = cluster.node(1).raft.status().term + later_terms;
        cluster.node(2).raft.abstain_through(lost_term);

        cluster.partitioned.insert(3);
        cluster.propose(1, "unconfirmed");
        cluster.tick(50);
        assert!(cluster.node(1).applied_data().is_empty());

        cluster.partitioned.clear();
        let leader = cluster.elect();
        cluster.tick(5);
        assert!(cluster.node(leader).raft.status().term > lost_term);
        assert_eq!(cluster.node(2).raft.abstains_through(), None);
    }
}

fn to_second(kind: MessageType, from: u64, term: u64) -> Message {
    Message {
        r#type: Some(kind.into()),
        from: Some(from),
        to: Some(2),
        term: Some(term),
        ..Message::default()
    }
}

#[test]
fn any_leader_causes_abstention_except_at_a_sole_voter() {
    for (ids, from, abstains) in [
        (&[1, 2, 3][..], 1, true),
        (&[1, 2, 3], 7, true),
        (&[1, 2], 1, true),
        (&[1, 2], 7, true),
        (&[2], 7, false),
    ] {
        let mut cluster = Cluster::new(ids, 1);
        let raft = &mut cluster.node(2).raft;
        let heartbeat = Message { commit: Some(100), ..to_second(MessageType::MsgHeartbeat, from, 9) };

        assert!(matches!(raft.step(heartbeat), Err(StepError::LostEntries { .. })));
        assert_eq!(raft.abstains_through(), abstains.then_some(9), "{ids:?}");
        assert_eq!(raft.loss_shown_by(), abstains.then_some(from), "{ids:?}");
    }
}

#[test]
fn one_of_two_voters_elects_only_the_leader_that_showed_the_loss() {
    let mut cluster = led_by_first(&[1, 2, 3], 1);
    let image = cluster.node(2).disk.clone();
    let term = cluster.node(1).raft.status().term;
    // The removed member keeps running, and still counts itself as a voter, as the image does.
    cluster.partitioned.insert(3);
    cluster.change(1, ConfChangeType::ConfChangeRemoveNode, 3);
    cluster.propose(1, "acknowledged");

    cluster.node(2).disk = image;
    cluster.restart(2, 1);
    cluster.node(2).raft.abstain_through(term);
    cluster.node(2).raft.allow_votes_for(1);
    cluster.partitioned = [1].into();
    cluster.tick(100);
    assert_eq!((cluster.role(2), cluster.role(3)), (Role::Follower, Role::PreCandidate));

    cluster.partitioned = [3].into();
    assert_eq!(cluster.elect(), 1);
    cluster.tick(5);
    assert_eq!(cluster.node(2).applied_data(), ["acknowledged"]);
    assert_eq!(cluster.node(2).raft.abstains_through(), None);
}

/// Member 2 is reverted to a time when it was an isolated leader. Its Raft log is then longer than the cluster's. Returns
/// the cluster and the next heartbeat of its leader.
fn reverted_to_uncommitted_entries() -> (Cluster, Message) {
    let mut cluster = Cluster::new(&[1, 2, 3], 1);
    cluster.node(2).raft.campaign();
    cluster.settle();
    cluster.partitioned.insert(2);
    (0..10).for_each(|_| cluster.propose(2, "never committed"));
    let image = cluster.node(2).disk.clone();

    let leader = cluster.elect();
    cluster.partitioned.clear();
    cluster.tick(3);
    cluster.propose(leader, "acknowledged");
    assert_eq!(cluster.node(2).applied_data(), ["acknowledged"]);

    cluster.node(2).disk = image;
    cluster.restart(2, 1);
    let status = cluster.node(leader).raft.status();
    assert!(status.commit < cluster.node(2).raft.last_index());
    (
        cluster,
        Message { commit: Some(status.commit), ..to_second(MessageType::MsgHeartbeat, leader, status.term) },
    )
}

#[test]
fn a_forgotten_acknowledgement_shows_a_loss_although_the_raft_log_is_long_enough() {
    // Another message can bring the leader's term first.
    for earlier in [None, Some(MessageType::MsgApp), Some(MessageType::MsgVote)] {
        let (mut cluster, heartbeat) = reverted_to_uncommitted_entries();
        let term = heartbeat.term();
        if let Some(kind) = earlier {
            let message = to_second(kind, heartbeat.from(), term);
            let message = Message { index: heartbeat.commit, log_term: Some(term), ..message };
            cluster.node(2).raft.step(message).unwrap();
            while cluster.node(2).turn().is_some() {}
            assert_eq!(cluster.node(2).raft.status().term, term);
        }

        let raft = &mut cluster.node(2).raft;
        assert!(matches!(raft.step(heartbeat), Err(StepError::LostEntries { .. })), "{earlier:?}");
        assert_eq!(raft.abstains_through(), Some(term));
    }
}

#[test]
fn a_heartbeat_commits_no_entry_that_was_never_compared_with_the_leader() {
    let (mut cluster, heartbeat) = reverted_to_uncommitted_entries();
    // The image already has the leader's term, so the loss cannot be shown.
    cluster.node(2).disk.hard_state.term = heartbeat.term();
    cluster.restart(2, 1);
    cluster.tick(5);
    assert!(cluster.node(2).applied_data().is_empty());

    let next = 4 - heartbeat.from();
    cluster.node(heartbeat.from()).raft.transfer_leader(next);
    cluster.tick(5);
    assert_eq!(cluster.node(2).applied_data(), ["acknowledged"]);
}

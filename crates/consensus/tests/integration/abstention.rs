//! A member that has lost acknowledged entries takes part in no election until it has caught up.

use consensus::{Role, StepError};
use proto::raftpb::{Message, MessageType};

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

#[test]
fn only_a_known_leader_of_three_or_more_voters_causes_abstention() {
    for (ids, from, expected) in [(&[1, 2, 3][..], 1, Some(9)), (&[1, 2, 3], 7, None), (&[1, 2], 1, None)] {
        let mut cluster = led_by_first(ids, 1);
        let heartbeat = Message {
            r#type: Some(MessageType::MsgHeartbeat.into()),
            from: Some(from),
            to: Some(2),
            term: Some(9),
            commit: Some(100),
            ..Message::default()
        };

        let raft = &mut cluster.node(2).raft;
        assert!(matches!(raft.step(heartbeat), Err(StepError::LostEntries { .. })));
        assert_eq!(raft.abstains_through(), expected);
    }
}

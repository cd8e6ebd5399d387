//! A leader that was paused and replaced must not confirm a read with acknowledgements from before the pause.

use proto::raftpb::{Message, MessageType};

use crate::support::Cluster;

const FOLLOWER_READ: u64 = 0xA;
const LATE_READ: u64 = 0xB;

/// Starts a read on a deposed leader after its successor has committed a write. Returns the read index that the old
/// leader confirms, if any, and the commit index of that write.
fn read_on_deposed_leader(voters: u64, learner_asks: bool, is_bug_planted: bool) -> (Option<u64>, u64) {
    let ids: Vec<u64> = (1..=voters).collect();
    let mut cluster = Cluster::new(&ids, 17);
    let old = cluster.elect();
    cluster.propose(old, "before");
    if is_bug_planted {
        cluster.node(old).raft.plant_repeated_read_contexts();
    }

    // The leader receives a request and sends heartbeats for it. The acknowledgements are delayed.
    let asker = if learner_asks { 9 } else { old % voters + 1 };
    let context = proto::raftpb::Entry {
        data: Some(FOLLOWER_READ.to_be_bytes().to_vec().into()),
        ..Default::default()
    };
    let mut request =
        Message { from: Some(asker), to: Some(old), entries: vec![context], ..Default::default() };
    request.set_type(MessageType::MsgReadIndex);
    cluster.keep = Some(|message| message.r#type() == MessageType::MsgHeartbeatResp);
    cluster.node(old).raft.step(request.clone()).unwrap();
    cluster.settle();
    let acknowledgements = std::mem::take(&mut cluster.kept);
    assert_eq!(acknowledgements.len() as u64, voters - 1);
    cluster.keep = None;

    // The leader is paused. The other members elect a new leader and commit a write.
    let mut paused = cluster.nodes.remove(&old).unwrap();
    let new = cluster.elect();
    cluster.propose(new, "after");
    let commit = cluster.node(new).raft.status().commit;

    // The old leader resumes. It receives a new read, a quorum of acknowledgements, the first request again, and then
    // the remaining acknowledgements.
    paused.raft.read_index(LATE_READ);
    let (first, second) = acknowledgements.split_at(acknowledgements.len() / 2);
    for message in first.iter().chain([&request]).chain(second) {
        paused.raft.step(message.clone()).unwrap();
    }
    let sent: Vec<_> = std::iter::from_fn(|| paused.turn()).flatten().collect();
    let answer = sent.iter().find(|message| message.r#type() == MessageType::MsgReadIndexResp).unwrap();
    assert_eq!(
        answer.entries[0].data, request.entries[0].data,
        "the first request is answered with its own context"
    );
    (paused.reads.iter().find(|read| read.ctx == LATE_READ).map(|read| read.index), commit)
}

#[test]
fn a_repeated_request_does_not_confirm_a_later_read() {
    for (voters, learner_asks) in [(5, false), (7, false), (3, true)] {
        let (confirmed, _) = read_on_deposed_leader(voters, learner_asks, false);
        assert_eq!(confirmed, None, "{voters} voters");
        let (confirmed, commit) = read_on_deposed_leader(voters, learner_asks, true);
        assert!(
            confirmed.is_some_and(|index| index < commit),
            "{voters} voters: this order causes a stale read"
        );
    }
}

//! Tests of what a follower does with an append that only announces a commit index.

use proto::raftpb::Entry;

use super::*;

const TERM: u64 = 1;

/// Returns a follower that has entries 1 and 2 on disk. With `is_waived`, its leader runs retcd.
fn follower(is_waived: bool) -> Machine {
    let mut member = member_of(&[MEMBER, PEER, THIRD]);
    let heartbeat = Message { r#type: Some(MessageType::MsgHeartbeat.into()), ..append(0, 0..0, 0) };
    let vote = is_waived.then(|| sent_heartbeat().vote());
    for message in [Message { vote, ..heartbeat }, append(0, 1..3, 0)] {
        member.step(*START, Event::Message(message.into())).unwrap();
    }
    settle(&mut member);

    member.configure(Settings { fast_failover: true, max_unsynced_bytes: 1 << 20, ..SETTINGS });
    member
}

fn sent_heartbeat() -> Message {
    let mut leader = member_of(&[MEMBER, PEER]);
    leader.step(*START, Event::Campaign).unwrap();
    for vote in [MessageType::MsgPreVoteResp, MessageType::MsgVoteResp] {
        settle(&mut leader);
        leader.step(*START, message(vote, PEER, TERM + 1)).unwrap();
    }

    leader.step(*START, Event::Tick(FACTS)).unwrap();
    let sent = run_actions(&mut leader).sent;
    sent.into_iter().find(|message| message.r#type() == MessageType::MsgHeartbeat).unwrap()
}

fn append(after: u64, entries: std::ops::Range<u64>, commit: u64) -> Message {
    Message {
        r#type: Some(MessageType::MsgApp.into()),
        from: Some(PEER),
        to: Some(MEMBER),
        term: Some(TERM),
        index: Some(after),
        log_term: Some(after.min(TERM)),
        entries: entries
            .map(|index| Entry { index: Some(index), term: Some(TERM), ..Entry::default() })
            .collect(),
        commit: Some(commit),
        ..Message::default()
    }
}

/// Returns the names of the writes and responses that follow `event`.
fn outcome(machine: &mut Machine, event: Event) -> Vec<String> {
    machine.step(*START, event).unwrap();
    let response =
        |message: Message| format!("{} {}", if message.reject() { "reject" } else { "ack" }, message.index());
    let names = machine.actions().list.into_iter().flat_map(|action| match action {
        Action::Persist(write) => vec![format!("write {}", write.number)],
        Action::PersistCommit(_) => vec!["commit".to_owned()],
        Action::Send(messages) => messages.into_iter().map(response).collect(),
        _ => Vec::new(),
    });
    names.collect()
}

fn receive(machine: &mut Machine, message: Message) -> Vec<String> {
    outcome(machine, Event::Message(message.into()))
}

#[test]
fn an_etcd_leader_gets_a_response_to_every_append() {
    assert_eq!(receive(&mut follower(false), append(2, 0..0, 2)), ["ack 2", "commit"]);
}

#[test]
fn a_retcd_leader_gets_no_response_to_a_new_commit_index_until_it_asks_again() {
    let mut follower = follower(true);
    assert_eq!(receive(&mut follower, append(2, 0..0, 2)), ["commit"]);
    assert_eq!(receive(&mut follower, append(2, 0..0, 2)), ["ack 2"]);
}

#[test]
fn a_waiver_covers_no_rejection_and_no_later_term() {
    assert_eq!(receive(&mut follower(true), append(5, 0..0, 5)), ["reject 5"]);

    let mut follower = follower(true);
    receive(&mut follower, Message { term: Some(TERM + 1), ..append(2, 0..0, 1) });
    let sent = receive(&mut follower, Message { term: Some(TERM + 1), ..append(2, 0..0, 2) });
    assert_eq!(sent, ["commit"], "the responses wait for the fsync of the term");
    assert_eq!(outcome(&mut follower, Event::Persisted(2)), ["ack 2", "ack 2"]);
}

#[test]
fn a_response_waits_for_the_fsync_of_its_entries_but_not_for_a_later_commit_index() {
    let mut follower = follower(false);
    assert_eq!(receive(&mut follower, append(2, 3..4, 0)), ["write 2"]);
    assert_eq!(receive(&mut follower, append(3, 0..0, 3)), ["commit"]);
    assert_eq!(outcome(&mut follower, Event::Persisted(2)), ["ack 3", "ack 3"]);
}

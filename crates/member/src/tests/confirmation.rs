//! Tests of the confirmations that heartbeat responses give to lease renewals.

use super::*;
use crate::confirmation::Confirmation;

const TERM: u64 = 2;

struct Leader {
    machine: Machine,
    /// What the followers answer.
    response: Message,
}

impl Leader {
    /// Returns a leader that heard from all its followers at time 0.
    fn of(voters: &[u64]) -> Self {
        let mut member = member_of(voters);
        member.step(*START, Event::Campaign).unwrap();
        for vote in [MessageType::MsgPreVoteResp, MessageType::MsgVoteResp] {
            for voter in &voters[1..] {
                settle(&mut member);
                member.step(*START, message(vote, *voter, TERM)).unwrap();
            }
        }
        member.step(*START, Event::Tick(FACTS)).unwrap();
        settle(&mut member);

        member.configure(Settings { fast_failover: true, ..SETTINGS });
        let response = Message {
            r#type: Some(MessageType::MsgHeartbeatResp.into()),
            to: Some(MEMBER),
            term: Some(TERM),
            ..Message::default()
        };
        let mut leader = Self { machine: member, response };
        assert_eq!(leader.hear(&voters[1..], 0), None);
        leader
    }

    /// Delivers responses and a tick, and returns the time of the resulting confirmation.
    fn hear(&mut self, peers: &[u64], millis: u64) -> Option<u128> {
        let now = *START + Duration::from_millis(millis);
        for peer in peers {
            let response = Message { from: Some(*peer), ..self.response.clone() };
            self.machine.step(now, Event::Message(response.into())).unwrap();
        }

        self.machine.step(now, Event::Tick(FACTS)).unwrap();
        self.machine.actions().list.into_iter().find_map(|action| match action {
            Action::QuorumHeard(heard) => Some((heard.at - *START).as_millis()),
            _ => None,
        })
    }
}

#[test]
fn a_confirmation_covers_less_than_an_election_timeout_of_its_term() {
    let start = Instant::now();
    let at = |term, millis| Confirmation { term, at: start + Duration::from_millis(millis) };
    let covers = |term, millis| at(2, 100).covers(at(term, millis), Duration::from_secs(1));

    assert_eq!([covers(2, 849), covers(2, 850), covers(3, 101)], [true, false, false]);
}

#[test]
fn slow_responses_confirm_the_leader_as_of_the_oldest_one_in_the_quorum() {
    let mut leader = Leader::of(&[1, 2, 3, 4, 5]);

    assert_eq!(leader.hear(&[2, 9], 400), None, "9 is not a voter");
    assert_eq!(leader.hear(&[3], 900), Some(400));
    assert_eq!(leader.hear(&[4], 1200), Some(900));
}

#[test]
fn very_slow_followers_that_answer_in_turn_confirm_the_leader() {
    let mut leader = Leader::of(&[1, 2, 3]);

    for (peer, millis) in [(2, 900), (3, 1800), (2, 2700), (3, 3600)] {
        assert_eq!(leader.hear(&[peer], millis), Some(millis.into()));
    }
}

#[test]
fn responses_that_may_be_older_than_a_successor_confirm_nothing() {
    let mut leader = Leader::of(&[1, 2, 3]);
    assert_eq!(leader.hear(&[2], 600), Some(600));

    assert_eq!(leader.hear(&[2, 3, 2], 2000), Some(600), "after a pause");
    assert_eq!(leader.hear(&[2], 2300), Some(2300));

    leader.response.term = Some(TERM - 1);
    assert_eq!(leader.hear(&[2], 2400), Some(2300), "of another term");

    leader.response.term = Some(TERM);
    leader.machine.step(*START + Duration::from_millis(2400), Event::TransferLeader(MemberId(3))).unwrap();
    assert_eq!(leader.hear(&[2], 2500), Some(2300), "during a transfer");
}

#[test]
fn a_stalled_local_disk_excuses_slow_followers_but_not_a_pause_of_the_leader() {
    let after_silence = |is_paused: bool, end: u64| {
        let mut leader = Leader::of(&[1, 2, 3]);
        let never_written = Event::ProposeLeading { term: TERM, payloads: vec!["entry".into()] };
        leader.machine.step(*START, never_written).unwrap();
        for millis in (100..=1500).step_by(100) {
            leader.hear(&[2, 3], millis);
        }

        if !is_paused {
            leader.hear(&[], 2200);
        }
        leader.hear(&[2, 3], end)
    };

    for end in [2800, 3200] {
        assert_eq!(after_silence(false, end), Some(end.into()));
        assert_eq!(after_silence(true, end), Some(1500));
    }
}

#[test]
fn among_members_that_answer_before_their_fsync_only_read_index_confirms() {
    let mut follower = member_of(&[1, 2, 3]);
    follower.configure(Settings { max_unsynced_bytes: 1, ..SETTINGS });
    follower.step(*START, heartbeat(PEER, 1)).unwrap();
    let sent = follower.actions().list.into_iter().find_map(|action| match action {
        Action::Send(mut messages) => messages.pop(),
        _ => None,
    });

    let mut leader = Leader::of(&[1, 2, 3]);
    leader.response = Message { to: Some(MEMBER), term: Some(TERM), ..sent.unwrap() };
    assert_eq!(leader.hear(&[2], 500), Some(500));
    assert_eq!(leader.hear(&[2, 3], 600), None);
}

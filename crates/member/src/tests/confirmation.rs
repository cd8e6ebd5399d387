//! Tests of the confirmations that heartbeat responses give to lease renewals.

use super::*;
use crate::confirmation::Confirmation;
use crate::machine::{Action, Event, Facts, Machine, Settings};

const TERM: u64 = 2;
const FACTS: Facts = Facts {
    database_bytes: 0,
    max_catch_up_bytes: 0,
    leader_priority: DEFAULT_LEADER_PRIORITY,
    is_quarantined: false,
    is_frozen: false,
    unreachable_voters: 0,
};

struct Leader {
    machine: Machine,
    start: Instant,
    /// What the followers answer.
    response: Message,
}

impl Leader {
    /// Returns a leader that heard from all its followers at time 0.
    fn of(voters: &[u64]) -> Self {
        let mut member = member_of(voters);
        member.handle(Input::Campaign).unwrap();
        for vote in [MessageType::MsgPreVoteResp, MessageType::MsgVoteResp] {
            for voter in &voters[1..] {
                settle(&mut member);
                member.handle(message(vote, *voter, TERM)).unwrap();
            }
        }
        member.handle(Input::Tick).unwrap();
        settle(&mut member);

        let heartbeat = Duration::from_millis(100);
        let settings =
            Settings { heartbeat, fast_failover: true, max_unsynced_bytes: 0, abstains_through: None };
        let response = Message {
            r#type: Some(MessageType::MsgHeartbeatResp.into()),
            to: Some(MEMBER),
            term: Some(TERM),
            ..Message::default()
        };
        let mut leader = Self { machine: member.into_machine(settings), start: Instant::now(), response };
        assert_eq!(leader.hear(&voters[1..], 0), None);
        leader
    }

    /// Delivers responses and a tick, and returns the time of the resulting confirmation.
    fn hear(&mut self, peers: &[u64], millis: u64) -> Option<u128> {
        let now = self.start + Duration::from_millis(millis);
        for peer in peers {
            let response = Message { from: Some(*peer), ..self.response.clone() };
            self.machine.step(now, Event::Message(response.into())).unwrap();
        }

        self.machine.step(now, Event::Tick(FACTS)).unwrap();
        self.machine.actions().list.into_iter().find_map(|action| match action {
            Action::QuorumHeard(heard) => Some((heard.at - self.start).as_millis()),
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
    leader.machine.handle(Event::TransferLeader(MemberId(3))).unwrap();
    assert_eq!(leader.hear(&[2], 2500), Some(2300), "during a transfer");
}

#[test]
fn a_stalled_local_disk_excuses_slow_followers_but_not_a_pause_of_the_leader() {
    let after_silence = |is_paused: bool, end: u64| {
        let mut leader = Leader::of(&[1, 2, 3]);
        let never_written = Event::ProposeLeading { term: TERM, payloads: vec!["entry".into()] };
        leader.machine.handle(never_written).unwrap();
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
    follower.set_max_unsynced_bytes(1);
    follower.handle(heartbeat(PEER, 1)).unwrap();
    let sent = follower.effects().into_iter().find_map(|effect| match effect {
        Effect::Send(mut messages) => messages.pop(),
        _ => None,
    });

    let mut leader = Leader::of(&[1, 2, 3]);
    leader.response = Message { to: Some(MEMBER), term: Some(TERM), ..sent.unwrap() };
    assert_eq!(leader.hear(&[2], 500), Some(500));
    assert_eq!(leader.hear(&[2, 3], 600), None);
}

//! Tests of [`Machine`] with instant disks. `tests/slow_disks.rs` has those in which time matters.

mod catch_up;
mod commit_notices;
mod confirmation;

use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use consensus::StepError;
use env::sim::SimDisk;
use proto::raftpb::{Message, MessageType};
use types::{ConfState, RequestId};

use super::*;
use crate::catch_up::WalRead;
use crate::machine::{Action, Event, FORWARD_AFTER_TRANSFER_TIMEOUT, Facts, Machine, Settings};

const MEMBER: u64 = 1;
const PEER: u64 = 2;
const THIRD: u64 = 3;

const SETTINGS: Settings = Settings {
    heartbeat: Duration::from_millis(100),
    fast_failover: false,
    max_unsynced_bytes: 0,
    abstains_through: None,
};
const FACTS: Facts = Facts {
    database_bytes: 0,
    max_catch_up_bytes: 0,
    leader_priority: DEFAULT_LEADER_PRIORITY,
    is_quarantined: false,
    is_frozen: false,
    unreachable_voters: 0,
};

/// The time of all events, unless a test advances it.
static START: LazyLock<Instant> = LazyLock::new(Instant::now);

fn start(id: u64, log: LogState, seed: u64) -> Machine {
    let mut member = Machine::new(Config::new(id), log, seed, LogWindow::new(100, 10)).unwrap();
    member.configure(SETTINGS);
    member
}

fn member_of(voters: &[u64]) -> Machine {
    let log = LogState {
        hard_state: HardState { term: 1, vote: 0, commit: 0 },
        conf_state: ConfState::new(voters.to_vec(), Vec::new()),
        ..LogState::default()
    };
    start(MEMBER, log, 7)
}

/// Returns a sole voter that is the leader and has persisted and applied all entries.
fn leader() -> Machine {
    let mut member = member_of(&[MEMBER]);
    member.step(*START, Event::Tick(FACTS)).unwrap();
    settle(&mut member);
    assert!(member.leadership().is_leader);
    member
}

/// A learner may apply and acknowledge an entry before the only voter does, so reads on that voter need a read
/// index.
#[test]
fn a_sole_voter_with_a_learner_is_not_the_only_member() {
    use proto::raftpb::{ConfChange, ConfChangeType};
    let change = |kind: ConfChangeType| {
        let (r#type, node_id) = (Some(kind as i32), Some(THIRD));
        Event::ConfChangeApplied(ConfChange { r#type, node_id, ..ConfChange::default() })
    };
    // Returns the values of the `OnlyMember` actions, and the index of the last entry to apply.
    let observe = |member: &mut Machine| {
        let (mut reported, mut last) = (Vec::new(), None);
        for _ in 0..4 {
            for action in member.actions().list {
                match action {
                    Action::OnlyMember(only) => reported.push(only),
                    Action::Apply(entries) => last = entries.last().map(|entry| entry.index),
                    Action::Persist(write) | Action::PersistCommit(write) | Action::Write(write) => {
                        member.step(*START, Event::Persisted(write.number)).unwrap();
                    }
                    _ => {}
                }
            }
        }
        (reported, last)
    };
    let mut member = leader();
    member.step(*START, change(ConfChangeType::ConfChangeAddLearnerNode)).unwrap();
    assert_eq!(observe(&mut member), (vec![false], None));
    let later = *START + Duration::from_secs(7);
    member.step(*START, Event::Propose(vec![proposal(1, later)])).unwrap();
    let (reported, last) = observe(&mut member);
    assert!(reported.is_empty());
    member.step(*START, change(ConfChangeType::ConfChangeRemoveNode)).unwrap();
    assert!(observe(&mut member).0.is_empty(), "the removed learner may have applied more");
    member.step(*START, Event::Applied(last.unwrap())).unwrap();
    assert_eq!(observe(&mut member).0, [true]);
}

/// Performs the member's actions and returns the applied payloads.
fn settle(member: &mut Machine) -> Vec<bytes::Bytes> {
    run_actions(member).payloads
}

/// What a member has applied, and the work that it has left to its cluster.
#[derive(Default)]
struct Performed {
    payloads: Vec<bytes::Bytes>,
    sent: Vec<Message>,
    wal_reads: Vec<WalRead>,
}

/// Performs the member's actions until there are none left.
fn run_actions(member: &mut Machine) -> Performed {
    let mut performed = Performed::default();
    loop {
        let actions = member.actions().list;
        if actions.is_empty() {
            return performed;
        }
        for action in actions {
            match action {
                Action::Persist(persist) | Action::PersistCommit(persist) | Action::Write(persist) => {
                    member.step(*START, Event::Persisted(persist.number)).unwrap();
                    if let Some(snapshot) = persist.snapshot {
                        member.step(*START, Event::Applied(snapshot.position.index)).unwrap();
                    }
                }
                Action::Apply(entries) => {
                    let last = entries.last().unwrap().index;
                    performed.payloads.extend(entries.into_iter().map(|entry| entry.data));
                    member.step(*START, Event::Applied(last)).unwrap();
                }
                Action::Send(messages) => performed.sent.extend(messages),
                Action::ReadWal(read) => performed.wal_reads.push(read),
                _ => {}
            }
        }
    }
}

/// Returns a message from a peer whose Raft log is empty.
fn message(kind: MessageType, from: u64, term: u64) -> Event {
    let (from, to, term) = (Some(from), Some(MEMBER), Some(term));
    Event::Message(Message { r#type: Some(kind as i32), from, to, term, ..Message::default() }.into())
}

/// Returns a heartbeat from the leader of `term`.
fn heartbeat(from: u64, term: u64) -> Event {
    message(MessageType::MsgHeartbeat, from, term)
}

/// Returns a proposal from the third member, which considers this member the leader.
fn proposal_from_third() -> Event {
    let entries = vec![proto::raftpb::Entry { data: Some("other".into()), ..Default::default() }];
    let kind = Some(MessageType::MsgProp as i32);
    let (from, to) = (Some(THIRD), Some(MEMBER));
    Event::Message(Message { r#type: kind, from, to, entries, ..Message::default() }.into())
}

fn proposal(id: u64, deadline: Instant) -> Proposal {
    Proposal { id: RequestId(id), payload: format!("write {id}").into(), deadline }
}

/// Returns the recipient, payload and deadline of each forwarded proposal.
fn forwarded(member: &mut Machine) -> Vec<(u64, String, Instant)> {
    let actions = member.actions().list.into_iter();
    let forwarded = actions.filter_map(|action| match action {
        Action::Forward(forwarded) => Some(forwarded),
        _ => None,
    });
    forwarded
        .flat_map(|Forwarded { messages, deadline }| {
            messages.into_iter().flat_map(move |message| {
                let to = message.to();
                let text = |data: Option<bytes::Bytes>| {
                    String::from_utf8(data.unwrap_or_default().to_vec()).unwrap()
                };
                message.entries.into_iter().map(move |entry| (to, text(entry.data), deadline))
            })
        })
        .collect()
}

/// Regression test. A write on a member without a leader timed out, but was applied up to a minute later and
/// overwrote newer data.
#[test]
fn a_proposal_expires_with_its_request() {
    let mut member = member_of(&[MEMBER, PEER]);
    let begun = *START;
    let after = |seconds| begun + Duration::from_secs(seconds);
    let writes = vec![proposal(1, after(7)), proposal(2, after(9)), proposal(3, after(9))];
    member.step(begun, Event::Propose(writes)).unwrap();
    member.step(begun, Event::ProposeConfChange(proposal(4, after(7)))).unwrap();
    member.step(begun, Event::ProposeConfChange(proposal(5, after(9)))).unwrap();
    member.step(begun, Event::Withdraw(RequestId(3))).unwrap();
    assert_eq!(forwarded(&mut member), [], "there is no leader");
    // The process was paused, and the leader's heartbeat arrives before the next tick.
    member.step(after(7), heartbeat(PEER, 2)).unwrap();
    let due = after(9);
    assert_eq!(forwarded(&mut member), [(PEER, "write 2".into(), due), (PEER, "write 5".into(), due)]);
    // Proposal 6 expired while it waited in a queue of the server.
    member.step(after(7), Event::Propose(vec![proposal(6, after(6)), proposal(7, after(8))])).unwrap();
    assert_eq!(forwarded(&mut member), [(PEER, "write 7".into(), after(8))]);
}

#[test]
fn proposals_wait_for_the_successor_of_a_leader_that_is_down() {
    let mut member = member_of(&[MEMBER, PEER, THIRD]);
    member.configure(Settings { fast_failover: true, ..SETTINGS });
    member.step(*START, heartbeat(PEER, 2)).unwrap();
    member.step(*START, Event::PeerDown(MemberId(PEER))).unwrap();
    let later = *START + Duration::from_secs(7);
    member.step(*START, Event::Propose(vec![proposal(1, later)])).unwrap();
    assert_eq!((forwarded(&mut member), member.early_term()), (vec![], 3));
    member.step(*START, heartbeat(THIRD, 3)).unwrap();
    assert_eq!(forwarded(&mut member), [(THIRD, "write 1".into(), later)]);
}

/// The queue limit applies only to proposals that wait for a leader.
#[test]
fn the_queue_limit_does_not_apply_on_a_leader() {
    let mut member = member_of(&[MEMBER]);
    settle(&mut member);
    let due = *START + Duration::from_secs(7);
    member.step(*START, Event::Propose((1..=6000).map(|id| proposal(id, due)).collect())).unwrap();
    assert_eq!(settle(&mut member).iter().filter(|payload| payload.starts_with(b"write")).count(), 6000);
}

/// A follower's acknowledgements wait for its WAL write. A forwarded proposal acknowledges nothing and need not
/// wait.
#[test]
fn a_proposal_is_forwarded_at_once() {
    let mut member = member_of(&[MEMBER, PEER]);
    let append = Message {
        r#type: Some(MessageType::MsgApp as i32),
        from: Some(PEER),
        to: Some(MEMBER),
        term: Some(1),
        index: Some(0),
        log_term: Some(0),
        commit: Some(0),
        entries: vec![proto::raftpb::Entry { term: Some(1), index: Some(1), ..Default::default() }],
        ..Message::default()
    };
    member.step(*START, Event::Message(append.into())).unwrap();
    let is_write = |action: &Action| matches!(action, Action::Persist(_));
    assert!(member.actions().list.iter().any(is_write), "a WAL write is in progress");
    let later = *START + Duration::from_secs(7);
    member.step(*START, Event::Propose(vec![proposal(1, later)])).unwrap();
    assert_eq!(forwarded(&mut member), [(PEER, "write 1".into(), later)]);
}

/// A peer's proposal that reaches a former leader may be very old, because that member may have been paused or
/// partitioned.
#[test]
fn old_proposals_of_peers_are_not_forwarded() {
    let mut member = member_of(&[MEMBER, PEER, THIRD]);
    for leader in [None, Some(PEER)] {
        if let Some(leader) = leader {
            member.step(*START, heartbeat(leader, 2)).unwrap();
        }
        member.step(*START, proposal_from_third()).unwrap();
        let actions = member.actions().list;
        let is_dropped = |action: &Action| matches!(action, Action::Dropped(StepError::ProposalDropped));
        assert!(actions.iter().any(is_dropped), "{actions:?}");
        assert!(!actions.iter().any(|action| matches!(action, Action::Forward(_))), "{actions:?}");
    }
}

#[test]
fn a_leadership_transfer_loses_no_proposals() {
    let mut member = member_of(&[MEMBER, PEER, THIRD]);
    let now = *START;
    member.step(*START, Event::Campaign).unwrap();
    settle(&mut member);
    for vote in [MessageType::MsgPreVoteResp, MessageType::MsgVoteResp] {
        member.step(*START, message(vote, PEER, 2)).unwrap();
        settle(&mut member);
    }
    assert!(member.leadership().is_leader);
    member.step(*START, Event::TransferLeader(MemberId(PEER))).unwrap();
    let later = now + Duration::from_secs(7);
    member.step(*START, Event::Propose(vec![proposal(1, later)])).unwrap();
    assert_eq!(forwarded(&mut member), []);
    member.step(*START, heartbeat(PEER, 3)).unwrap();
    member.step(*START, proposal_from_third()).unwrap();
    let soon = now + FORWARD_AFTER_TRANSFER_TIMEOUT;
    assert_eq!(forwarded(&mut member), [(PEER, "write 1".into(), later), (PEER, "other".into(), soon)]);
}

#[test]
fn a_decision_of_an_older_term_is_forgotten() {
    let mut member = leader();
    let term = member.leadership().term;
    let decide = |term| Event::ProposeLeading { term, payloads: vec!["revoke".into()] };
    member.step(*START, decide(term - 1)).unwrap();
    assert!(settle(&mut member).is_empty());
    member.step(*START, decide(term)).unwrap();
    assert_eq!(settle(&mut member), ["revoke"]);
}

/// A cluster of three members. The first is the leader, and the last can be partitioned. Snapshots are held until
/// the test delivers them.
struct Trio {
    members: [Machine; 3],
    /// What the first member learns at each tick.
    facts: Facts,
    is_partitioned: bool,
    snapshots: Vec<Message>,
    written: u64,
    /// The first member's WAL. It holds the entries of up to 1 kB that were sent to the second member.
    wal: wal::Wal,
    lookup: wal::EntryLookup,
    /// After this many appends, the third member receives no more.
    appends_before_loss: usize,
    lost_entries: usize,
}

impl Trio {
    fn start() -> Self {
        let member = |id| {
            let conf_state = ConfState::new(vec![MEMBER, PEER, THIRD], Vec::new());
            let log = LogState { conf_state, ..LogState::default() };
            start(id, log, id)
        };
        let members = [MEMBER, PEER, THIRD].map(member);
        let disk = Arc::new(SimDisk::new());
        let options = wal::Options { segment_bytes: 1 << 16, no_sync: true };
        let mut trio = Self {
            members,
            facts: FACTS,
            is_partitioned: false,
            snapshots: Vec::new(),
            written: 0,
            wal: wal::Wal::create(disk.clone(), Path::new("wal"), b"", options).unwrap(),
            lookup: wal::EntryLookup::new(disk, Path::new("wal")),
            appends_before_loss: usize::MAX,
            lost_entries: 0,
        };
        trio.members[0].step(*START, Event::Campaign).unwrap();
        trio.exchange_messages();
        assert!(trio.members[0].leadership().is_leader);
        trio
    }

    /// Exchanges messages until there are none left.
    fn exchange_messages(&mut self) {
        loop {
            let (mut sent, mut wal_reads) = (Vec::new(), Vec::new());
            for (at, performed) in self.members.iter_mut().map(run_actions).enumerate() {
                sent.extend(performed.sent);
                wal_reads.extend(performed.wal_reads.into_iter().map(|read| (at, read)));
            }
            if sent.is_empty() && wal_reads.is_empty() {
                return;
            }

            for message in sent {
                match message.r#type() {
                    MessageType::MsgSnap => self.snapshots.push(message),
                    _ => self.deliver(message),
                }
            }

            for (at, read) in wal_reads {
                // A failed read shows as a further snapshot.
                let completed = Box::new(read.perform(&mut self.lookup));
                self.members[at].step(*START, Event::WalRead(completed)).unwrap();
            }
        }
    }

    fn deliver(&mut self, message: Message) {
        for entry in message.entries.iter().filter(|entry| message.to() == PEER && entry.data().len() <= 1000)
        {
            let entry = self.members[0].consensus.entry(entry.index()).unwrap().clone();
            self.wal.append(&wal::Batch { entries: &[entry], hard_state: None }).unwrap();
        }

        if message.to() == THIRD && message.r#type() == MessageType::MsgApp {
            if self.appends_before_loss == 0 {
                self.lost_entries += message.entries.len();
                return;
            }
            self.appends_before_loss -= 1;
        }

        if !(self.is_partitioned && [message.from(), message.to()].contains(&THIRD)) {
            let to = message.to() as usize - 1;
            self.members[to].step(*START, Event::Message(message.into())).unwrap();
        }
    }

    /// Proposes `count` writes of `bytes` bytes each, with a heartbeat after every tenth write.
    fn write(&mut self, count: u64, bytes: usize) {
        let payload = bytes::Bytes::from(vec![7; bytes]);
        for _ in 0..count {
            self.written += 1;
            let (id, deadline) = (RequestId(self.written), *START + Duration::from_secs(600));
            let proposal = Proposal { id, payload: payload.clone(), deadline };
            self.members[0].step(*START, Event::Propose(vec![proposal])).unwrap();
            if self.written.is_multiple_of(10) {
                self.members[0].step(*START, Event::Tick(self.facts)).unwrap();
            }
            self.exchange_messages();
        }
    }

    /// Returns the number of snapshots that the last member needs to catch up. `count` writes happen during each
    /// transfer, and again during each installation.
    fn catch_up(&mut self, count: u64, bytes: usize) -> usize {
        let mut delivered = 0;
        self.write(20, bytes);
        while let Some(snapshot) = self.snapshots.pop() {
            delivered += 1;
            assert!(delivered < 5, "the follower keeps needing snapshots");
            self.write(count, bytes);
            let report = Event::SnapshotReport { to: MemberId(THIRD), delivered: true };
            self.members[0].step(*START, report).unwrap();
            // Writes continue while the follower installs the snapshot.
            self.is_partitioned = true;
            self.write(count, bytes);
            self.is_partitioned = false;
            self.deliver(snapshot);
            self.write(20, bytes);
        }
        assert_eq!(self.members[2].progress().applied, self.members[0].progress().applied);
        delivered
    }
}

/// Regression test. As soon as a snapshot was delivered, the leader compacted the entries that the follower needed
/// next. Under steady load, the follower received one snapshot after another and never caught up.
#[test]
fn a_lagging_follower_needs_at_most_one_snapshot_under_load() {
    const MIB: usize = 1 << 20;
    for (missed, during, bytes, snapshots) in [
        (1000, 600, 100, 1),
        // Values close to the maximum size, so the byte limit retains fewer entries.
        (200, 40, MIB, 1),
        // A short absence, such as a restart for an upgrade: the retained Raft log is long enough.
        (60, 600, 100, 0),
    ] {
        let mut trio = Trio::start();
        trio.is_partitioned = true;
        trio.write(missed, bytes);
        trio.is_partitioned = false;
        assert_eq!(trio.catch_up(during, bytes), snapshots, "{missed} missed writes of {bytes} bytes");
    }
}

#[test]
fn a_large_database_makes_the_leader_retain_more_entries() {
    for (database_bytes, retains_all) in [(0, false), (1 << 30, true)] {
        let mut trio = Trio::start();
        trio.facts.database_bytes = database_bytes;
        trio.write(80, 1 << 20);
        assert_eq!(trio.members[0].consensus.first_index() == 1, retains_all);
    }
}

#[test]
fn an_entry_is_local_work_until_it_is_applied() {
    let mut member = leader();
    assert_eq!((member.has_local_work(), member.unapplied_bytes()), (false, 0));

    member.step(*START, Event::Propose(vec![proposal(1, *START + Duration::from_secs(7))])).unwrap();
    for action in member.actions().list {
        if let Action::Persist(write) | Action::PersistCommit(write) | Action::Write(write) = action {
            member.step(*START, Event::Persisted(write.number)).unwrap();
        }
    }
    assert!(member.has_local_work(), "the entry is committed");
    assert!(member.unapplied_bytes() > "write 1".len() as u64);

    settle(&mut member);
    assert_eq!((member.has_local_work(), member.unapplied_bytes()), (false, 0));
}

//! Clusters with slow and stalled disks, in virtual time. The simulator checks that such a cluster is safe. These tests
//! check that it stays available, and when leadership moves.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use env::{Random, SeededRandom};
use member::machine::{Action, Event, Facts, Machine, Settings};
use member::{Config, DEFAULT_LEADER_PRIORITY, LogState, LogWindow, Proposal, TransferReason};
use prost::Message as _;
use proto::raftpb::{ConfChange, ConfChangeType, Message, MessageType};
use types::{ConfState, EntryKind, LeaseId, MemberId, RequestId};

/// All times are in milliseconds. A message takes 1 ms.
const TICK: u64 = 100;
const SECOND: u64 = 1000;
/// The longest time that a request may take if no slow disk delays it. It allows for a leadership transfer.
const FAST: u64 = 25;
const LIMIT: u64 = 64 << 20;

const SETTINGS: Settings = Settings {
    heartbeat: Duration::from_millis(TICK),
    fast_failover: false,
    max_unsynced_bytes: LIMIT,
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

struct Node {
    member: Machine,
    /// What the member learns at each tick.
    facts: Facts,
    durable_index: u64,
    /// For how long leases were paused since a test last asked.
    lease_pause: Duration,
    /// The range of the time that an fsync takes.
    sync_time: (u64, u64),
    stalled_until: u64,
    /// The last write of the running fsync, and the time at which it completes.
    syncing: Option<(u64, u64)>,
    last_write: Option<u64>,
    applied: u64,
    /// Whether its vote requests are lost.
    loses_elections: bool,
    is_partitioned: bool,
    received_entries: usize,
    /// The reads that wait for an index, with their IDs.
    reads: Vec<(u64, u64)>,
}

struct Cluster {
    nodes: Vec<Node>,
    network: VecDeque<Message>,
    /// Messages are delivered at this interval.
    hop_time: u64,
    random: SeededRandom,
    began: Instant,
    now: u64,
    requests: u64,
    /// The unanswered writes and reads by ID: the node and the start time.
    writes: BTreeMap<u64, (usize, u64)>,
    reads: BTreeMap<u64, (usize, u64)>,
    longest_write: u64,
    longest_read: u64,
    transfers: Vec<TransferReason>,
    snapshots: usize,
    value_bytes: usize,
    /// Whether leaders ignore the index in heartbeat responses, as etcd does.
    ignores_receipts: bool,
    /// The sender and the recipient of each link that loses all messages.
    cut_links: Vec<(usize, usize)>,
}

impl Cluster {
    /// Starts a cluster that node 0 leads. Node n has the member ID n + 1.
    fn start(size: u64, limit: u64) -> Self {
        let node = |id| {
            let log = LogState {
                conf_state: ConfState::new((1..=size).collect(), Vec::new()),
                ..LogState::default()
            };
            let mut member = Machine::new(Config::new(id), log, id, LogWindow::new(500, 50)).unwrap();
            member.configure(Settings { max_unsynced_bytes: limit, ..SETTINGS });
            let (sync_time, reads) = ((1, 2), Vec::new());
            Node {
                member,
                facts: FACTS,
                durable_index: 0,
                lease_pause: Duration::ZERO,
                sync_time,
                stalled_until: 0,
                syncing: None,
                last_write: None,
                applied: 0,
                loses_elections: false,
                is_partitioned: false,
                received_entries: 0,
                reads,
            }
        };
        let mut cluster = Self {
            nodes: (1..=size).map(node).collect(),
            network: VecDeque::new(),
            hop_time: 1,
            random: SeededRandom::new(size),
            began: Instant::now(),
            now: 0,
            requests: 0,
            writes: BTreeMap::new(),
            reads: BTreeMap::new(),
            longest_write: 0,
            longest_read: 0,
            transfers: Vec::new(),
            snapshots: 0,
            value_bytes: 8,
            ignores_receipts: false,
            cut_links: Vec::new(),
        };
        cluster.input(0, Event::Campaign);
        cluster.idle(SECOND / 2);
        assert_eq!(cluster.leader(), Some(0));
        cluster
    }

    fn leader(&self) -> Option<usize> {
        self.nodes.iter().position(|node| node.member.leadership().is_leader)
    }

    fn term(&self) -> u64 {
        self.nodes.iter().map(|node| node.member.term()).max().unwrap()
    }

    fn stall(&mut self, at: usize, length: u64) {
        self.nodes[at].stalled_until = self.now + length;
    }

    fn time(&self) -> Instant {
        self.began + Duration::from_millis(self.now)
    }

    fn input(&mut self, at: usize, event: Event) {
        let now = self.time();
        let node = &mut self.nodes[at];
        node.member.step(now, event).unwrap();

        let actions = node.member.actions();
        node.durable_index = actions.durable_index;
        for action in actions.list {
            self.perform(at, action);
        }

        let node = &mut self.nodes[at];
        for (_, id) in node.reads.extract_if(.., |(index, _)| *index <= node.applied) {
            let took = self.reads.remove(&id).map_or(0, |(_, started)| self.now - started);
            self.longest_read = self.longest_read.max(took);
        }
    }

    fn perform(&mut self, at: usize, action: Action) {
        let now = self.time();
        match action {
            Action::Persist(write) | Action::PersistCommit(write) | Action::Write(write) => {
                self.nodes[at].last_write = Some(write.number)
            }
            Action::Send(messages) => self.network.extend(messages),
            Action::Forward(forwarded) => self.network.extend(forwarded.messages),
            Action::ReadReady(read) => self.nodes[at].reads.push((read.index, read.ctx)),
            Action::Transferring(transfer) => self.transfers.push(transfer.reason),
            Action::Apply(entries) => {
                for entry in &entries {
                    assert_eq!(
                        entry.index,
                        self.nodes[at].applied + 1,
                        "entries are applied once and in order"
                    );
                    self.nodes[at].applied = entry.index;
                    if entry.kind == EntryKind::ConfChange {
                        let change = ConfChange::decode(entry.data.clone()).unwrap();
                        self.nodes[at].member.step(now, Event::ConfChangeApplied(change)).unwrap();
                    }
                    let id = entry.data.first_chunk().map_or(0, |id| u64::from_be_bytes(*id));
                    if let Some(&(_, started)) = self.writes.get(&id).filter(|(node, _)| *node == at) {
                        self.longest_write = self.longest_write.max(self.now - started);
                        self.writes.remove(&id);
                    }
                }
                let node = &mut self.nodes[at];
                node.member.step(now, Event::Applied(node.applied)).unwrap();
            }
            // Like the server, repeat the pending ReadIndex requests when the leader changes.
            Action::Leadership(_) => {
                for (id, _) in self.reads.iter().filter(|(_, (node, _))| *node == at) {
                    self.nodes[at].member.step(now, Event::ReadIndex(*id)).unwrap();
                }
            }
            Action::PauseLeases => self.nodes[at].lease_pause += SETTINGS.heartbeat,
            Action::ReadWal(_) | Action::WalReadFailed(_) => {
                panic!("no entries are kept in the WAL for followers")
            }
            Action::OnlyMember(_) | Action::Dropped(_) | Action::QuorumHeard(_) => {}
        }
    }

    /// Advances the time by one millisecond.
    fn step(&mut self) {
        self.now += 1;
        let is_due = self.now.is_multiple_of(self.hop_time);
        let arrived = if is_due { std::mem::take(&mut self.network) } else { VecDeque::new() };
        for mut message in arrived {
            if self.ignores_receipts && message.r#type() == MessageType::MsgHeartbeatResp {
                message.index = None;
            }
            let (from, to) = (message.from() as usize - 1, message.to() as usize - 1);
            if self.nodes[from].loses_elections && message.r#type() == MessageType::MsgVote {
                continue;
            }
            if message.r#type() == MessageType::MsgSnap {
                self.snapshots += 1;
            } else if !self.nodes[from].is_partitioned
                && !self.nodes[to].is_partitioned
                && !self.cut_links.contains(&(from, to))
            {
                self.nodes[to].received_entries += message.entries.len();
                self.input(to, Event::Message(message.into()));
            }
        }
        for at in 0..self.nodes.len() {
            let (node, now) = (&mut self.nodes[at], self.now);
            if let Some((number, _)) = node.syncing.take_if(|(_, done)| now >= node.stalled_until.max(*done))
            {
                self.input(at, Event::Persisted(number));
            }
            let node = &mut self.nodes[at];
            if node.syncing.is_none()
                && let Some(number) = node.last_write.take()
            {
                let (least, most) = node.sync_time;
                node.syncing = Some((number, now + least + self.random.below(most - least + 1)));
            }
            if (now + 13 * at as u64).is_multiple_of(TICK) {
                self.input(at, Event::Tick(self.nodes[at].facts));
            }
        }
    }

    fn idle(&mut self, length: u64) {
        (0..length).for_each(|_| self.step());
    }

    fn proposal(&mut self, payload: Vec<u8>) -> Proposal {
        let deadline = self.began + Duration::from_millis(self.now + 7 * SECOND);
        Proposal { id: RequestId(self.requests), payload: payload.into(), deadline }
    }

    /// For `length` ms, sends a write and a read to each of the nodes `clients` every `interval` ms.
    fn load(&mut self, clients: &[usize], interval: u64, length: u64) {
        for _ in 0..length / interval {
            for &at in clients {
                self.requests += 1;
                let id = self.requests;
                let mut payload = id.to_be_bytes().to_vec();
                payload.resize(self.value_bytes, 0);
                let proposal = self.proposal(payload);
                self.writes.insert(id, (at, self.now));
                self.reads.insert(id, (at, self.now));
                self.input(at, Event::Propose(vec![proposal]));
                self.input(at, Event::ReadIndex(id));
            }
            self.idle(interval);
        }
    }

    /// Sends writes to a node until one is answered, and returns how long that took.
    fn time_until_write(&mut self, at: usize) -> u64 {
        let start = self.now;
        self.writes.clear();
        for sent in 1..300 {
            self.load(&[at], TICK, TICK);
            if self.writes.len() < sent {
                return self.now - start;
            }
        }
        panic!("no write was answered");
    }

    fn take_lease_pause(&mut self, at: usize) -> Duration {
        std::mem::take(&mut self.nodes[at].lease_pause)
    }

    /// Checks that every request has been answered within `limit` ms, without any snapshot.
    fn assert_answered_within(&mut self, limit: u64) {
        self.idle(limit);
        assert_eq!(
            (self.writes.len(), self.reads.len(), self.snapshots),
            (0, 0, 0),
            "unanswered writes, reads; snapshots"
        );
        assert!(
            self.longest_write.max(self.longest_read) <= limit,
            "{} ms, {} ms",
            self.longest_write,
            self.longest_read
        );
    }

    /// Checks that all nodes catch up and make everything durable, without any snapshot.
    fn assert_converges(&mut self) {
        self.idle(3 * SECOND);
        let last = self.nodes.iter().map(|node| node.member.progress().log.1).max().unwrap();
        for node in &self.nodes {
            assert_eq!(
                (node.applied, node.durable_index, node.member.is_blocked_by_wal()),
                (last, last, false)
            );
        }
        assert_eq!(self.snapshots, 0);
    }
}

/// The load is far more than the leader's window of 512 messages and than the 500 entries that it retains.
#[test]
fn a_stalled_leader_delays_no_request_and_transfers_leadership() {
    for size in [3, 5] {
        let mut cluster = Cluster::start(size, LIMIT);
        let (term, durable) = (cluster.term(), cluster.nodes[0].durable_index);
        cluster.stall(0, 10 * SECOND);
        cluster.load(&[0, 1, 2], 7, 1500);
        assert_eq!(cluster.leader(), Some(0), "the stall may still be short");
        cluster.load(&[0, 1, 2], 7, 8000);
        assert_eq!(cluster.nodes[0].durable_index, durable);
        cluster.load(&[0, 1, 2], 7, 2000);
        cluster.assert_answered_within(FAST);
        assert_eq!((cluster.term(), &cluster.transfers[..]), (term + 1, &[TransferReason::SlowDisk][..]));
        cluster.assert_converges();
    }
}

#[test]
fn a_stalled_follower_delays_no_request() {
    let mut cluster = Cluster::start(3, LIMIT);
    cluster.stall(1, 10 * SECOND);
    cluster.load(&[0, 1], 3, 11 * SECOND);
    cluster.assert_answered_within(FAST);
    assert_eq!((cluster.leader(), cluster.transfers.len()), (Some(0), 0));
    cluster.assert_converges();
}

#[test]
fn a_stalled_follower_recovers_from_lost_messages() {
    let mut cluster = Cluster::start(3, LIMIT);
    cluster.stall(1, 60 * SECOND);
    cluster.load(&[0], 3, 3 * SECOND);
    cluster.nodes[1].is_partitioned = true;
    cluster.load(&[0], 3, 50);
    cluster.nodes[1].is_partitioned = false;
    cluster.load(&[0], 3, 3 * TICK);
    cluster.load(&[1], 3, 3 * SECOND);
    cluster.assert_answered_within(FAST);
}

/// The new leader has no acknowledgement from the stalled member, so it depends on that member's heartbeat responses.
#[test]
fn a_stalled_member_still_serves_after_a_long_time_without_requests() {
    let mut cluster = Cluster::start(3, LIMIT);
    cluster.stall(0, 60 * SECOND);
    cluster.load(&[0], 100, 3 * SECOND);
    assert_ne!(cluster.leader(), Some(0));
    cluster.idle(30 * SECOND);
    cluster.load(&[0], 100, SECOND);
    cluster.assert_answered_within(FAST);
}

#[test]
fn a_follower_that_catches_up_beyond_its_limit_receives_each_entry_once() {
    let mut cluster = Cluster::start(3, 100_000);
    cluster.value_bytes = 100_000;
    cluster.nodes[2].is_partitioned = true;
    cluster.load(&[0], 10, 3 * SECOND);
    cluster.nodes[2].is_partitioned = false;
    cluster.assert_converges();
    let received = cluster.nodes[2].received_entries;
    assert!((300..330).contains(&received), "{received}");
}

/// etcd ignores the index in heartbeat responses, so a new etcd leader repeats all entries after each of them.
#[test]
fn a_stalled_follower_does_not_make_an_etcd_leader_repeat_entries_continuously() {
    let mut cluster = Cluster::start(3, LIMIT);
    (cluster.ignores_receipts, cluster.value_bytes) = (true, 1000);
    cluster.stall(0, 60 * SECOND);
    cluster.load(&[0], 100, 3 * SECOND);
    assert_ne!(cluster.leader(), Some(0));
    cluster.load(&[0, 1, 2], 15, 2 * SECOND);
    cluster.assert_answered_within(3 * TICK);
    let received = cluster.nodes[0].received_entries;
    assert!(
        received < 50 * 400,
        "400 entries were written during 20 heartbeats, and {received} were received"
    );
}

#[test]
fn without_a_limit_requests_wait_for_the_local_disk() {
    let mut cluster = Cluster::start(3, 0);
    cluster.stall(1, 2 * SECOND);
    cluster.load(&[1], 100, SECOND);
    assert_eq!((cluster.writes.len(), cluster.nodes[1].member.is_blocked_by_wal()), (10, false));
    cluster.assert_converges();
}

#[test]
fn a_lastingly_slower_leader_is_replaced_once() {
    let mut cluster = Cluster::start(3, LIMIT);
    cluster.nodes[0].sync_time = (200, 202);
    cluster.load(&[0, 1], 10, 20 * SECOND);
    cluster.assert_answered_within(FAST);
    assert_eq!(cluster.transfers, [TransferReason::SlowDisk]);
    assert_ne!(cluster.leader(), Some(0));
}

#[test]
fn short_stalls_do_not_move_leadership() {
    let mut cluster = Cluster::start(3, LIMIT);
    for _ in 0..10 {
        cluster.stall(0, 1500);
        cluster.load(&[0], 20, 2 * SECOND);
    }
    cluster.assert_answered_within(FAST);
    assert_eq!(cluster.transfers, []);
}

#[test]
fn leadership_transfer_stays_off_with_distant_members_and_uneven_disks() {
    for (hop_time, own_sync, other_sync) in
        [(50, (1, 2), (1, 2)), (1, (5, 20), (1, 2)), (40, (50, 100), (1, 2)), (1, (1, 2), (100, 300))]
    {
        let mut cluster = Cluster::start(3, LIMIT);
        let term = cluster.term();
        cluster.hop_time = hop_time;
        cluster.nodes.iter_mut().for_each(|node| node.sync_time = other_sync);
        cluster.nodes[0].sync_time = own_sync;

        cluster.load(&[0, 1], 50, 30 * SECOND);
        cluster.assert_answered_within(SECOND);
        assert_eq!((cluster.term(), cluster.transfers.len()), (term, 0), "{hop_time} ms, {own_sync:?}");
        assert_eq!(cluster.take_lease_pause(0), Duration::ZERO);
    }
}

#[test]
fn ten_minutes_with_all_disks_slow_cause_no_change_of_leader() {
    for sync_time in [(100, 300), (1000, 2000), (3000, 3100)] {
        let mut cluster = Cluster::start(3, LIMIT);
        let term = cluster.term();
        cluster.nodes.iter_mut().for_each(|node| node.sync_time = sync_time);
        cluster.load(&[0, 1], 250, 600 * SECOND);
        cluster.nodes.iter_mut().for_each(|node| node.sync_time = (1, 2));
        cluster.load(&[0, 1], 250, 10 * SECOND);
        cluster.assert_answered_within(7 * SECOND);
        assert_eq!((cluster.term(), cluster.transfers.len()), (term, 0), "{sync_time:?}");
    }
}

#[test]
fn a_stalled_leader_stays_if_the_quorum_needs_it() {
    let mut cluster = Cluster::start(3, LIMIT);
    cluster.nodes[2].is_partitioned = true;
    cluster.stall(0, 5 * SECOND);
    cluster.load(&[0], 100, 4 * SECOND);
    assert_eq!(
        (cluster.writes.len(), cluster.transfers.len()),
        (40, 0),
        "nothing is answered without a quorum"
    );
    assert!(!cluster.nodes[0].member.is_blocked_by_wal() && !cluster.nodes[0].member.has_stalled());
}

#[test]
fn a_stalled_leader_skips_a_member_that_is_down() {
    let mut cluster = Cluster::start(5, LIMIT);
    cluster.nodes[4].facts.leader_priority = 9;
    cluster.idle(SECOND);
    cluster.nodes[4].is_partitioned = true;
    cluster.stall(0, 10 * SECOND);
    cluster.load(&[0], 10, 4 * SECOND);
    cluster.assert_answered_within(FAST);
    assert_eq!(cluster.transfers, [TransferReason::SlowDisk]);
}

#[test]
fn at_the_limit_a_member_takes_no_more_entries_and_reports_the_stall() {
    const SMALL_LIMIT: u64 = 100_000;
    for stalled in [0, 1] {
        let mut cluster = Cluster::start(3, SMALL_LIMIT);
        cluster.value_bytes = 1000;
        cluster.stall(stalled, 5 * SECOND);
        cluster.load(&[2], 20, 4 * SECOND);
        cluster.assert_answered_within(FAST);
        let member = &cluster.nodes[stalled].member;
        assert!(member.is_blocked_by_wal() && !member.leadership().is_leader);
        assert!(
            (SMALL_LIMIT..SMALL_LIMIT * 5 / 4).contains(&member.unsynced_bytes()),
            "{}",
            member.unsynced_bytes()
        );
        assert!(member.progress().log.1 - cluster.nodes[stalled].durable_index < 100);
        cluster.assert_converges();
    }
}

#[test]
fn a_membership_change_waits_for_the_local_disk() {
    let mut cluster = Cluster::start(3, LIMIT);
    cluster.stall(1, 3 * SECOND);
    cluster.load(&[1], 10, 100);
    cluster.assert_answered_within(FAST);
    let applied = cluster.nodes[1].applied;
    let change = cluster.proposal(ConfChange::default().encode_to_vec());
    cluster.input(0, Event::ProposeConfChange(change));
    cluster.load(&[0], 10, 1500);
    assert_eq!((cluster.nodes[1].applied, cluster.nodes[1].member.is_blocked_by_wal()), (applied, true));
    cluster.assert_converges();
}

#[test]
fn a_leader_that_is_blocked_by_an_entry_that_it_did_not_sample_transfers_leadership() {
    let mut cluster = Cluster::start(3, LIMIT);
    cluster.idle(10);
    // This write is the sample of the current tick, and becomes durable before the stall.
    cluster.load(&[0], 10, 10);
    cluster.stall(0, 10 * SECOND);
    let change = cluster.proposal(ConfChange::default().encode_to_vec());
    cluster.input(0, Event::ProposeConfChange(change));
    cluster.idle(2 * SECOND);
    assert_eq!(cluster.transfers, [TransferReason::SlowDisk]);
    assert!(cluster.leader().is_some_and(|leader| leader != 0));
}

#[test]
fn a_short_stall_during_a_membership_change_causes_no_refusal_and_no_transfer() {
    let mut cluster = Cluster::start(3, LIMIT);
    cluster.stall(0, 950);
    let change = cluster.proposal(ConfChange::default().encode_to_vec());
    cluster.input(0, Event::ProposeConfChange(change));
    for _ in 0..200 {
        cluster.load(&[0], 10, 10);
        assert!(!cluster.nodes[0].member.is_blocked_by_wal());
    }
    cluster.assert_answered_within(SECOND);
    assert_eq!(cluster.transfers, []);
}

#[test]
fn a_quarantined_member_is_not_preferred() {
    let mut cluster = Cluster::start(3, LIMIT);
    cluster.nodes[1].facts.leader_priority = 3;
    cluster.nodes[1].facts.is_quarantined = true;
    cluster.idle(20 * SECOND);
    assert_eq!(cluster.leader(), Some(0));
    cluster.nodes[1].facts.is_quarantined = false;
    cluster.idle(SECOND);
    assert_eq!(cluster.leader(), Some(1));
}

#[test]
fn leadership_moves_to_the_highest_priority_and_stays_there() {
    let mut cluster = Cluster::start(3, LIMIT);
    cluster.nodes[1].facts.leader_priority = 3;
    cluster.nodes[2].facts.leader_priority = 2;
    cluster.load(&[0, 1, 2], 20, 30 * SECOND);
    cluster.assert_answered_within(FAST);
    assert_eq!((cluster.leader(), &cluster.transfers[..]), (Some(1), &[TransferReason::Priority][..]));
}

#[test]
fn a_member_with_priority_zero_leads_only_if_no_other_can() {
    let mut cluster = Cluster::start(3, LIMIT);
    cluster.nodes[0].facts.leader_priority = 0;
    cluster.nodes[1].facts.leader_priority = 0;
    cluster.nodes[2].is_partitioned = true;
    cluster.idle(20 * SECOND);
    assert_eq!((cluster.leader(), cluster.transfers.len()), (Some(0), 0));
    cluster.nodes[2].is_partitioned = false;
    cluster.idle(10 * SECOND);
    assert_eq!(cluster.leader(), Some(2));
}

#[test]
fn slowness_overrides_priority() {
    let mut cluster = Cluster::start(3, LIMIT);
    cluster.nodes[0].facts.leader_priority = 5;
    cluster.nodes[0].sync_time = (70, 80);
    cluster.load(&[1], 50, 60 * SECOND);
    assert_eq!(cluster.transfers, [TransferReason::SlowDisk]);
    cluster.stall(0, 600 * SECOND);
    cluster.load(&[1], SECOND, 599 * SECOND);
    assert_eq!(cluster.transfers.len(), 1, "a member that lags is not preferred");
    cluster.nodes[0].sync_time = (1, 2);
    cluster.idle(10 * SECOND);
    assert_eq!(cluster.leader(), Some(0));
}

#[test]
fn a_preferred_member_stays_demoted_for_ten_minutes_after_its_disk_has_recovered() {
    let mut cluster = Cluster::start(3, LIMIT);
    cluster.nodes[0].facts.leader_priority = 5;
    cluster.stall(0, 3 * SECOND);
    cluster.load(&[1], TICK, 3 * SECOND);

    cluster.idle(590 * SECOND);
    assert_eq!(cluster.transfers, [TransferReason::SlowDisk]);
    cluster.idle(15 * SECOND);
    assert_eq!(cluster.leader(), Some(0));
}

#[test]
fn stalled_followers_stop_asking_for_entries_that_nobody_can_commit() {
    let mut cluster = Cluster::start(3, 10_000);
    (1..3).for_each(|at| cluster.stall(at, 60 * SECOND));

    let mut appends = 0;
    for _ in 0..900 {
        let before = cluster.nodes[1].received_entries;
        let proposal = cluster.proposal(vec![0; 8]);
        cluster.input(0, Event::Propose(vec![proposal]));
        cluster.step();
        appends += usize::from(cluster.nodes[1].received_entries > before);
    }

    assert!((512..600).contains(&appends), "the leader sends 512 messages, and one per heartbeat: {appends}");
}

#[test]
fn a_leader_sends_heartbeats_while_its_quorum_check_waits() {
    let mut cluster = Cluster::start(3, LIMIT);
    (0..3).for_each(|at| cluster.stall(at, 2901));
    cluster.load(&[0], 4 * SECOND, 4 * SECOND);

    cluster.cut_links = vec![(1, 0), (2, 0)];
    cluster.idle(3 * SECOND);
    cluster.cut_links.clear();
    cluster.idle(5 * SECOND);
    assert_eq!((cluster.leader(), cluster.term()), (Some(0), 1));
}

#[test]
fn failed_transfers_back_off() {
    let mut cluster = Cluster::start(3, LIMIT);
    cluster.nodes[1].facts.leader_priority = 2;
    for _ in 0..120 * SECOND {
        cluster.network.retain(|message| message.r#type() != MessageType::MsgTimeoutNow);
        cluster.step();
    }
    assert_eq!((cluster.nodes[0].member.leadership().leader, cluster.transfers.len()), (MemberId(1), 3));
    // These failures do not delay a transfer away from a stalled disk, which goes to the other member.
    cluster.stall(0, 10 * SECOND);
    cluster.load(&[0], 100, 3 * SECOND);
    assert_eq!(cluster.leader(), Some(2));
}

/// A member can keep up and still fail to win an election. Each attempt then starts a new term.
#[test]
fn transfers_to_a_member_that_loses_the_election_back_off_across_terms() {
    let mut cluster = Cluster::start(3, LIMIT);
    cluster.nodes[1].facts.leader_priority = 2;
    cluster.nodes[1].loses_elections = true;
    cluster.idle(1200 * SECOND);
    let early = cluster.transfers.len();
    cluster.idle(600 * SECOND);
    let late = cluster.transfers.len() - early;
    assert!((2..=10).contains(&early) && late <= 2, "{early} transfers in 20 minutes, then {late} in 10");
    cluster.nodes[1].loses_elections = false;
    cluster.idle(610 * SECOND);
    assert_eq!(cluster.leader(), Some(1));
    // The successful transfer has reset the backoff on both other members.
    cluster.idle(60 * SECOND);
    for other in [0, 2] {
        cluster.input(1, Event::TransferLeader(MemberId(other as u64 + 1)));
        cluster.idle(SECOND);
        assert_eq!(cluster.leader(), Some(other));
        cluster.idle(15 * SECOND);
        assert_eq!(cluster.leader(), Some(1));
    }
}

#[test]
fn a_stalled_leader_transfers_leadership_although_all_targets_have_failed_before() {
    let mut cluster = Cluster::start(3, 0);
    cluster.nodes[0].facts.leader_priority = 0;
    for _ in 0..300 * SECOND {
        cluster.network.retain(|message| message.r#type() != MessageType::MsgTimeoutNow);
        cluster.step();
    }
    assert_eq!(cluster.leader(), Some(0));
    cluster.stall(0, 10 * SECOND);
    cluster.load(&[1], 100, 3 * SECOND);
    assert!(cluster.leader().is_some_and(|leader| leader != 0));
}

#[test]
fn transfers_to_a_member_that_fails_soon_after_each_election_back_off() {
    let mut cluster = Cluster::start(3, LIMIT);
    cluster.nodes[1].facts.leader_priority = 2;
    for _ in 0..120 {
        cluster.idle(10 * SECOND);
        if cluster.leader() == Some(1) {
            cluster.nodes[1].is_partitioned = true;
            cluster.idle(4 * SECOND);
            cluster.nodes[1].is_partitioned = false;
        }
    }
    assert!((2..=12).contains(&cluster.transfers.len()), "{}", cluster.transfers.len());
}

#[test]
fn a_stalled_leader_gives_way_although_nothing_is_committed() {
    let cases: [(u64, &[(usize, usize)]); 4] =
        [(3, &[(0, 2), (2, 0)]), (3, &[(2, 0)]), (3, &[(0, 2)]), (5, &[(0, 3), (4, 0)])];
    for (size, cut_links) in cases {
        for limit in [0, LIMIT] {
            let mut cluster = Cluster::start(size, limit);
            cluster.cut_links = cut_links.to_vec();
            cluster.stall(0, 60 * SECOND);

            let took = cluster.time_until_write(1);
            assert!((2 * SECOND..4 * SECOND).contains(&took), "{cut_links:?}: {took} ms");
            let age = cluster.nodes[0].member.pending_write_age(Duration::from_millis(TICK)).unwrap();
            assert!((took - 2 * TICK..=took).contains(&(age.as_millis() as u64)), "{age:?}");
        }
    }
}

#[test]
fn a_slow_leader_without_a_quorum_gives_way() {
    for sync_time in [300, 800, 2500] {
        let mut cluster = Cluster::start(5, LIMIT);
        cluster.nodes[4].is_partitioned = true;
        cluster.cut_links = vec![(0, 2), (2, 0), (0, 3), (3, 0)];
        cluster.nodes[0].sync_time = (sync_time, sync_time);

        let took = cluster.time_until_write(1);
        // The quorum check and the election take up to two election timeouts each.
        assert!(took <= 4 * SECOND + sync_time + TICK, "fsyncs of {sync_time} ms: {took} ms");
    }
}

#[test]
fn a_leader_that_holds_up_faster_members_gives_way_although_it_completes_writes() {
    for (sync_time, follower_time) in [(2200, 1), (2800, 1), (2800, 80), (3500, 1), (5000, 1)] {
        let mut cluster = Cluster::start(3, LIMIT);
        cluster.cut_links = vec![(0, 2), (2, 0)];
        cluster.nodes.iter_mut().for_each(|node| node.sync_time = (follower_time, follower_time));
        cluster.nodes[0].sync_time = (sync_time, sync_time);

        cluster.load(&[1], TICK / 2, 10 * SECOND);
        let took = cluster.time_until_write(1);
        assert!(took <= TICK + 2 * follower_time, "fsyncs of {sync_time} ms: {took} ms");
    }
}

/// The leader hears from a quorum, but one of its members has a stalled disk.
#[test]
fn a_stalled_follower_does_not_keep_a_leader_that_cannot_commit() {
    let mut cluster = Cluster::start(5, LIMIT);
    cluster.cut_links = vec![(0, 3), (3, 0), (0, 4), (4, 0)];
    cluster.stall(1, 60 * SECOND);
    assert!(cluster.time_until_write(2) < 8 * SECOND);
}

#[test]
fn a_slow_follower_does_not_keep_a_leader_that_depends_on_it() {
    for sync_time in [1900, 2800, 4000] {
        let mut cluster = Cluster::start(5, LIMIT);
        cluster.cut_links = vec![(0, 3), (3, 0), (0, 4), (4, 0)];
        cluster.nodes[1].sync_time = (sync_time, sync_time);

        cluster.load(&[2], TICK, 10 * SECOND);
        assert_eq!(cluster.time_until_write(3), TICK, "fsyncs of {sync_time} ms");
    }
}

/// A slow fsync delays the next quorum check, so the leader stays for longer.
#[test]
fn leases_are_paused_while_the_leader_hears_from_no_quorum() {
    for (size, last_fsync) in [(3, 0), (3, 901), (4, 0), (5, 0)] {
        let mut cluster = Cluster::start(size as u64, LIMIT);
        cluster.nodes[size / 2 + 1..].iter_mut().for_each(|node| node.is_partitioned = true);
        (0..size).for_each(|at| cluster.stall(at, last_fsync));
        cluster.load(&[0], 2 * SECOND, 2 * SECOND);
        assert_eq!(cluster.take_lease_pause(0), Duration::ZERO);

        cluster.nodes[1].is_partitioned = true;
        let start = cluster.now;
        while cluster.leader().is_some() {
            cluster.step();
        }

        let charged = cluster.now - start - cluster.take_lease_pause(0).as_millis() as u64;
        assert!((500..=700).contains(&charged), "{size} members: {charged} ms");
    }
}

#[test]
fn a_leader_does_not_transfer_leadership_while_a_link_between_followers_is_broken() {
    for (priority, sync_time) in [(0, 1), (1, 200), (1, 2500)] {
        let mut cluster = Cluster::start(3, LIMIT);
        cluster.cut_links = vec![(1, 2), (2, 1)];
        // Node 2 reports nothing, like an etcd member.
        cluster.nodes[1].facts.unreachable_voters = 1;
        cluster.nodes[0].facts.leader_priority = priority;
        cluster.nodes[0].sync_time = (sync_time, sync_time);

        cluster.load(&[0, 1, 2], TICK, 10 * SECOND);
        cluster.assert_answered_within(FAST);
        assert_eq!(cluster.transfers, []);

        // A member that is down for everyone is no obstacle.
        cluster.cut_links.clear();
        cluster.nodes[0].facts.unreachable_voters = 1;
        cluster.load(&[0], TICK, 10 * SECOND);
        assert_eq!(cluster.transfers.len(), 1, "fsyncs of {sync_time} ms");
    }
}

#[test]
fn leases_still_expire_on_a_lastingly_slow_leader() {
    let mut cluster = Cluster::start(3, LIMIT);
    cluster.nodes[2].is_partitioned = true;
    cluster.nodes[0].sync_time = (1500, 1500);

    cluster.load(&[0], TICK, 60 * SECOND);
    assert_eq!((cluster.leader(), cluster.term()), (Some(0), 1));
    assert!(cluster.take_lease_pause(0) < Duration::from_secs(40));
}

#[test]
fn a_leader_transfers_leadership_although_an_earlier_commit_was_slow() {
    for (limit, changes_membership) in [(LIMIT, true), (LIMIT, false), (1000, false), (0, false)] {
        let mut cluster = Cluster::start(3, limit);
        cluster.stall(2, 700);
        cluster.stall(0, 60 * SECOND);
        if changes_membership {
            let change = cluster.proposal(ConfChange::default().encode_to_vec());
            cluster.input(0, Event::ProposeConfChange(change));
        }

        cluster.load(&[1], 50, 2900);
        assert_eq!(cluster.transfers, [TransferReason::SlowDisk], "limit {limit}");
        assert!(cluster.leader().is_some_and(|leader| leader != 0));
    }
}

#[test]
fn the_time_in_which_a_leader_cannot_renew_leases_is_not_charged_to_them() {
    // The limit, whether a follower is down, the length of the stall and the expected pause.
    for (limit, is_down, length, expected) in
        [(LIMIT, false, 1500, 0), (0, false, 900, 800), (1, false, 900, 800), (LIMIT, true, 20_000, 19_000)]
    {
        let mut cluster = Cluster::start(3, limit);
        cluster.nodes[2].is_partitioned = is_down;
        cluster.stall(0, length + 1);
        cluster.load(&[0], 100, length + SECOND);

        assert_eq!((cluster.leader(), cluster.term()), (Some(0), 1));
        assert_eq!(cluster.take_lease_pause(0), Duration::from_millis(expected));
        assert_eq!(cluster.take_lease_pause(0) + cluster.take_lease_pause(1), Duration::ZERO);
    }
}

#[test]
fn a_pause_extends_no_lease_whose_revocation_may_be_proposed() {
    let seconds = Duration::from_secs;
    let mut lessor = lease::Lessor::new(lease::Options::default());
    lessor.grant(LeaseId(1), 2, seconds(0)).unwrap();
    lessor.grant(LeaseId(2), 5, seconds(0)).unwrap();
    lessor.promote(seconds(0), seconds(0));
    assert_eq!(lessor.expired(seconds(3), 9), [LeaseId(1)]);

    lessor.postpone(seconds(4));
    assert_eq!(lessor.renew(LeaseId(1), seconds(4)), lease::RenewOutcome::ExpiredPending);
    assert_eq!(lessor.expired(seconds(8), 9), []);
    assert_eq!(lessor.expired(seconds(9), 9), [LeaseId(2)]);
}

#[test]
fn an_election_finishes_although_an_fsync_takes_longer_than_the_election_timeout() {
    for (size, sync_time) in [(3, 1050), (5, 1050), (3, 1900), (5, 2500)] {
        for is_reported_down in [false, true] {
            let mut cluster = Cluster::start(size, LIMIT);
            cluster.nodes[0].is_partitioned = true;
            for at in 1..size as usize {
                cluster.nodes[at].sync_time = (sync_time, sync_time + 20);
                cluster.nodes[at].member.configure(Settings { fast_failover: is_reported_down, ..SETTINGS });
                cluster.input(at, Event::PeerDown(MemberId(1)));
            }

            let took = cluster.time_until_write(1);
            assert!(took < 2 * SECOND + 5 * sync_time, "{size} members, fsyncs of {sync_time} ms: {took} ms");
        }
    }
}

/// Like etcd members, followers without a limit answer no heartbeats during an fsync.
#[test]
fn a_leader_stays_while_its_followers_wait_for_equally_slow_disks() {
    let mut cluster = Cluster::start(3, 0);
    cluster.nodes.iter_mut().for_each(|node| node.sync_time = (2500, 2550));
    cluster.load(&[0], 500, 60 * SECOND);
    assert_eq!((cluster.leader(), cluster.term()), (Some(0), 1));
}

#[test]
fn successors_are_ranked_by_contact_quarantine_lag_and_priority() {
    let mut cluster = Cluster::start(7, LIMIT);
    for (node, priority) in cluster.nodes.iter_mut().zip([9, 2, 1, 0, 8, 8, 8]) {
        node.facts.leader_priority = priority;
    }
    cluster.stall(4, 60 * SECOND);
    cluster.nodes[5].facts.is_quarantined = true;
    cluster.nodes[6].is_partitioned = true;

    cluster.load(&[0], 50, SECOND);
    assert_eq!(cluster.nodes[0].member.successors(), [2, 3, 4, 5, 6, 7].map(MemberId));

    cluster.input(0, Event::TransferLeader(MemberId(2)));
    cluster.idle(TICK);
    assert_eq!(cluster.nodes[0].member.successors(), [], "it no longer leads");
    assert_eq!(cluster.nodes[1].member.successors(), [], "it knows no priorities yet");
    cluster.idle(2 * TICK);
    assert_eq!(cluster.nodes[1].member.successors()[0], MemberId(1));
}

#[test]
fn a_removed_or_stalled_leader_avoids_a_quarantined_member_and_priority_zero() {
    for (avoided, expected) in [(1, 2), (2, 1)] {
        for (is_quarantined, is_removed) in [(false, false), (false, true), (true, false), (true, true)] {
            let mut cluster = Cluster::start(3, LIMIT);
            cluster.nodes[avoided].facts.leader_priority = 0;
            cluster.nodes[avoided].facts.is_quarantined = is_quarantined;
            cluster.nodes[expected].facts.leader_priority = u32::from(!is_quarantined);
            cluster.idle(SECOND);

            if is_removed {
                let r#type = Some(ConfChangeType::ConfChangeRemoveNode.into());
                let change = ConfChange { r#type, node_id: Some(1), ..ConfChange::default() };
                let change = cluster.proposal(change.encode_to_vec());
                cluster.input(0, Event::ProposeConfChange(change));
                cluster.idle(2 * TICK + FAST);
                assert_eq!(cluster.leader(), Some(0), "the followers must learn of the removal first");
                cluster.idle(2 * TICK);
            } else {
                cluster.stall(0, 10 * SECOND);
                cluster.load(&[0], 100, 2500);
            }
            assert_eq!(cluster.leader(), Some(expected));
        }
    }
}

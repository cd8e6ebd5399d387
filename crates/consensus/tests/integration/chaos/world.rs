//! The members, their disks and the network, and the checks that hold at every moment.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use consensus::{Config, Consensus, LogState, StepError, bootstrap};
use env::{Random, SeededRandom};
use prost::Message as _;
use proto::raftpb;
use types::raft::{Entry, EntryKind, HardState, Snapshot};

use super::Bug;
use super::reverts::Past;
use crate::support::add;

/// The write requested by a `Ready`, waiting for its fsync.
struct Write {
    number: u64,
    must_sync: bool,
    snapshot: Option<Snapshot>,
    entries: Vec<Entry>,
    hard_state: Option<HardState>,
    messages: Vec<raftpb::Message>,
}

pub struct Node {
    pub raft: Consensus,
    pub durable: LogState,
    writes: VecDeque<Write>,
    to_apply: VecDeque<Entry>,
    pub applied: u64,
    /// Maps the context of each pending read to the highest index committed on any member when the read was requested.
    reads: BTreeMap<u64, u64>,
}

pub struct World {
    pub random: SeededRandom,
    pub bug: Option<Bug>,
    /// Removed members stay here, and keep running.
    pub nodes: BTreeMap<u64, Node>,
    pub pasts: BTreeMap<u64, Past>,
    pub network: Vec<raftpb::Message>,
    /// The percentage of messages that are lost.
    pub loss_percent: u64,
    /// These members reach only each other.
    pub partitioned: BTreeSet<u64>,
    /// These members get no input.
    pub paused: BTreeSet<u64>,
    /// These members rarely complete an fsync.
    pub slow: BTreeSet<u64>,
    pub committed: BTreeMap<u64, (u64, Bytes)>,
    next_value: u64,
    pub faults_stopped: bool,
    /// How often each kind of event has occurred.
    pub counts: BTreeMap<&'static str, usize>,
}

impl Write {
    fn put(self, disk: &mut LogState) {
        if let Some(snapshot) = self.snapshot {
            *disk = LogState {
                entries: Vec::new(),
                hard_state: disk.hard_state,
                conf_state: snapshot.conf_state,
                snapshot: snapshot.position,
            };
        }
        if let Some(first) = self.entries.first() {
            // A compaction may have passed the first of these entries in the meantime.
            let skip = (disk.snapshot.index + 1).saturating_sub(first.index) as usize;
            let kept = first.index.saturating_sub(disk.snapshot.index + 1) as usize;
            assert!(kept <= disk.entries.len(), "the Raft log on disk has a gap");
            disk.entries.truncate(kept);
            disk.entries.extend(self.entries.into_iter().skip(skip));
        }
        disk.hard_state = self.hard_state.unwrap_or(disk.hard_state);
    }
}

impl World {
    pub fn new(seed: u64, members: u64, bug: Option<Bug>) -> World {
        let mut world = World {
            random: SeededRandom::new(seed),
            bug,
            nodes: BTreeMap::new(),
            pasts: BTreeMap::new(),
            network: Vec::new(),
            loss_percent: 10,
            partitioned: BTreeSet::new(),
            paused: BTreeSet::new(),
            slow: BTreeSet::new(),
            committed: BTreeMap::new(),
            next_value: 0,
            faults_stopped: false,
            counts: BTreeMap::new(),
        };
        for id in 1..=members {
            world.start(id, bootstrap((1..=members).map(add)));
        }
        world
    }

    pub fn start(&mut self, id: u64, durable: LogState) {
        let mut config = Config::new(id);
        config.max_inflight = 4;
        config.max_size_per_msg = 64;
        let mut raft = Consensus::new(config, durable.clone(), self.random.next_u64()).unwrap();
        raft.set_fast_failover(!self.one_in(4));
        raft.set_max_unsynced_bytes([0, 200, 1 << 20][self.random.below(3) as usize]);

        match self.bug {
            Some(Bug::AcknowledgingReceipts) => raft.plant_acknowledging_receipts(),
            Some(Bug::ReadShortcutWithoutQuorum) => raft.plant_read_shortcut_without_quorum(),
            Some(Bug::NoAbstention) | None => {}
        }
        if let Some(record) = self.pasts.entry(id).or_default().record {
            raft.abstain_through(record.term);
        }

        let applied = durable.snapshot.index;
        let (writes, to_apply, reads) = Default::default();
        self.nodes.insert(id, Node { raft, durable, writes, to_apply, applied, reads });
    }

    pub fn raft(&mut self, id: u64) -> &mut Consensus {
        &mut self.nodes.get_mut(&id).unwrap().raft
    }

    pub fn one_in(&mut self, count: u64) -> bool {
        self.random.below(count) == 0
    }

    pub fn count(&mut self, event: &'static str) {
        *self.counts.entry(event).or_default() += 1;
    }

    pub fn pick(&mut self) -> u64 {
        let offset = self.random.below(self.nodes.len() as u64) as usize;
        *self.nodes.keys().nth(offset).unwrap()
    }

    /// Returns the members that are not paused.
    pub fn running(&self) -> Vec<u64> {
        self.nodes.keys().copied().filter(|id| !self.paused.contains(id)).collect()
    }

    /// Returns the running leader with the highest term.
    pub fn leader(&self) -> Option<u64> {
        let leaders = self.running().into_iter().filter(|id| self.nodes[id].raft.is_leader());
        leaders.max_by_key(|id| self.nodes[id].raft.hard_state().term)
    }

    pub fn reaches(&self, from: u64, to: u64) -> bool {
        !self.paused.contains(&to) && self.partitioned.contains(&from) == self.partitioned.contains(&to)
    }

    pub fn tick(&mut self, id: u64) {
        let successor = self.pick();
        let raft = self.raft(id);
        raft.tick();
        if raft.is_removed_leader() && !raft.is_transferring_leadership() {
            raft.transfer_leader(successor);
        }
    }

    fn send(&mut self, messages: Vec<raftpb::Message>) {
        for message in messages {
            if self.faults_stopped || self.random.below(100) >= self.loss_percent {
                self.network.push(message.clone());
            } else if message.r#type() == raftpb::MessageType::MsgSnap {
                // The real transport always reports whether a snapshot was delivered.
                let sender = self.nodes.get_mut(&message.from()).unwrap();
                sender.raft.report_snapshot(message.to(), false);
            }
            if !self.faults_stopped && self.random.below(20) == 0 {
                self.network.push(message);
            }
        }
    }

    pub fn deliver(&mut self) {
        if self.network.is_empty() {
            return;
        }
        let near = self.random.below(3) > 0 || self.faults_stopped;
        let offset = if near { 0 } else { self.random.below(self.network.len() as u64) as usize };
        let message = self.network.remove(offset);
        let (to, from, kind) = (message.to(), message.from(), message.r#type());
        let arrives = self.reaches(from, to);

        if arrives {
            self.maybe_revert(&message);
            match self.raft(to).step(message) {
                Ok(()) | Err(StepError::UnknownPeer | StepError::ProposalDropped) => {}
                Err(StepError::LostEntries { .. }) => self.exit_with_lost_entries(to),
                Err(error) => panic!("{error}"),
            }
        }
        if kind == raftpb::MessageType::MsgSnap {
            self.raft(from).report_snapshot(to, arrives);
        }
    }

    fn hand_out(&mut self, id: u64, entries: Vec<Entry>) {
        for entry in &entries {
            let known = self.committed.entry(entry.index).or_insert((entry.term, entry.data.clone()));
            assert_eq!(*known, (entry.term, entry.data.clone()), "members disagree at {}", entry.index);
        }
        self.nodes.get_mut(&id).unwrap().to_apply.extend(entries);
    }

    /// Takes a member's next output. Returns `false` if there is none.
    pub fn ready(&mut self, id: u64) -> bool {
        let node = self.nodes.get_mut(&id).unwrap();
        let Some(ready) = node.raft.ready() else {
            let ahead = node.raft.take_committed_ahead();
            if ahead.is_empty() {
                return false;
            }
            self.count("entries applied ahead");
            self.hand_out(id, ahead);
            return true;
        };

        for read in &ready.read_states {
            if let Some(min_index) = node.reads.remove(&read.ctx) {
                assert!(
                    read.index >= min_index,
                    "a read at {} misses what was committed at {min_index}",
                    read.index
                );
                *self.counts.entry("reads").or_default() += 1;
            }
        }
        if let Some(snapshot) = &ready.snapshot {
            assert!(snapshot.position.index > node.applied);
            node.to_apply.clear();
        }
        node.writes.push_back(Write {
            number: ready.number,
            must_sync: ready.must_sync,
            snapshot: ready.snapshot,
            entries: ready.entries,
            hard_state: ready.hard_state,
            messages: ready.messages_after_persist,
        });
        self.hand_out(id, ready.committed);
        self.send(ready.messages);
        true
    }

    /// Persists a member's oldest writes, up to and including the first one that needs an fsync. Returns `false` if
    /// there are none.
    pub fn sync(&mut self, id: u64) -> bool {
        let node = self.nodes.get_mut(&id).unwrap();
        if node.writes.is_empty() {
            return false;
        }

        let mut released = Vec::new();
        while let Some(mut write) = node.writes.pop_front() {
            let (number, must_sync) = (write.number, write.must_sync);
            let snapshot = write.snapshot.as_ref().map(|snapshot| snapshot.position.index);
            let messages = std::mem::take(&mut write.messages);
            write.put(&mut node.durable);
            if let Some(index) = snapshot {
                // Model the backend having installed the snapshot.
                node.applied = node.applied.max(index);
            }
            if must_sync || !messages.is_empty() {
                node.raft.persisted(number);
                released.extend(messages);
            }
            if must_sync {
                break;
            }
        }
        self.send(released);
        true
    }

    pub fn apply(&mut self, id: u64, count: u64) {
        let node = self.nodes.get_mut(&id).unwrap();
        for _ in 0..count {
            let Some(entry) = node.to_apply.pop_front() else { break };
            assert_eq!(entry.index, node.applied + 1, "committed entries come in order");
            if entry.kind == EntryKind::ConfChange {
                let change = raftpb::ConfChange::decode(entry.data).unwrap();
                node.raft.apply_conf_change(&change).unwrap();
            }
            node.applied = entry.index;
            node.raft.applied(entry.index);
        }
    }

    /// Takes a snapshot of the applied state, which is durable immediately, and compacts the Raft log up to it.
    pub fn compact(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).unwrap();
        let waiting = node.writes.iter().any(|write| write.snapshot.is_some());
        let (index, durable) = (node.applied, &mut node.durable);
        if waiting || index <= durable.snapshot.index || index > node.raft.durable_index() {
            return;
        }
        // The term is unknown if a snapshot was received but not yet returned in a `Ready`.
        let Some(term) = node.raft.term(index) else { return };
        durable.entries.drain(..(index - durable.snapshot.index) as usize);
        durable.snapshot = types::LogPosition { index, term };
        durable.conf_state = node.raft.conf_state().clone();
        node.raft.compact(index);
        self.count("snapshots");
    }

    pub fn crash(&mut self, id: u64) {
        let mut node = self.nodes.remove(&id).unwrap();
        // Any prefix of the unsynced writes may survive the crash.
        let kept = self.random.below(node.writes.len() as u64 + 1);
        for write in node.writes.drain(..).take(kept as usize) {
            write.put(&mut node.durable);
        }
        self.start(id, node.durable);
        self.count("crashes");
    }

    pub fn propose(&mut self, id: u64) {
        self.next_value += 1;
        let value = self.next_value;
        let count = 1 + self.random.below(4);
        let payloads = (0..count).map(|part| Bytes::from(format!("value {value}.{part}")));
        let _ = self.nodes.get_mut(&id).unwrap().raft.propose_batch(payloads);
    }

    pub fn read(&mut self, id: u64) {
        self.next_value += 1;
        let ctx = self.next_value;
        let min_index = self.committed.keys().next_back().copied().unwrap_or(0);
        let node = self.nodes.get_mut(&id).unwrap();
        if node.raft.read_index(ctx) {
            node.reads.insert(ctx, min_index);
        }
    }
}

//! Decides what happens next. *Steps* interleave single inputs. *Rounds* are heartbeat intervals, so faults can last for
//! several elections.

use bytes::Bytes;
use consensus::LogState;
use env::Random;
use prost::Message as _;
use proto::raftpb::ConfChangeType;

use super::world::{Node, World};
use crate::support::change;

const MAX_NODES: usize = 10;
const LAST_VALUE: &str = "the end";

impl World {
    pub fn step(&mut self) {
        let id = self.pick();
        let other = self.pick();
        match self.random.below(100) {
            0..=14 => self.tick(id),
            15..=49 => self.deliver(),
            50..=69 => drop(self.ready(id)),
            70..=79 => drop(self.sync(id)),
            80..=85 => {
                let count = 1 + self.random.below(5);
                self.apply(id, count);
            }
            86..=91 => self.propose(id),
            92..=94 => self.read(id),
            95 => self.compact(id),
            96 if self.one_in(4) => self.crash(id),
            97 => self.raft(id).transfer_leader(other),
            98 => self.change_role(id, other),
            _ => self.raft(id).report_unreachable(other),
        }
    }

    /// Makes a voter a learner, or promotes it again.
    fn change_role(&mut self, proposer: u64, target: u64) {
        let voters = self.raft(proposer).conf_state().voters.len();
        let kind = match self.random.below(3) {
            0 if voters > 2 => ConfChangeType::ConfChangeAddLearnerNode,
            1 => ConfChangeType::ConfChangeUpdateNode,
            _ => ConfChangeType::ConfChangeAddNode,
        };
        self.count("changes");
        let _ = self.raft(proposer).propose_conf_change(change(kind, target).encode_to_vec().into());
    }

    pub fn round(&mut self) {
        for id in self.running() {
            self.tick(id);
            self.watch_abstention(id);
        }

        let exchanges = if self.faults_stopped { 10 } else { 1 + self.random.below(4) };
        for _ in 0..exchanges {
            for id in self.running() {
                while self.ready(id) {}
                if !self.slow.contains(&id) || self.one_in(30) {
                    while self.sync(id) {}
                }
                if self.faults_stopped || !self.one_in(4) {
                    self.apply(id, u64::MAX);
                }
            }
            (0..self.network.len()).for_each(|_| self.deliver());
        }
    }

    /// Sends the requests of one round, and starts or ends its faults.
    pub fn change_faults(&mut self) {
        self.paused.retain(|_| self.random.below(25) > 0);
        self.slow.retain(|_| self.random.below(15) > 0);

        let id = self.pick();
        let other = self.pick();
        let leader = self.leader().unwrap_or(id);
        let target = if self.one_in(3) { leader } else { id };
        if !self.paused.contains(&id) {
            self.propose(id);
        }
        for reader in self.running() {
            if reader == id || self.partitioned.contains(&reader) {
                self.read(reader);
            }
        }

        match self.random.below(100) {
            0..=1 => self.crash(target),
            2..=3 => self.kill(target),
            4 => drop(self.paused.insert(target)),
            5 => self.partitioned = [target].into(),
            6 => self.partitioned = [target, other].into(),
            7 => self.reject_connections(leader, other),
            8..=11 => self.partitioned.clear(),
            12..=13 => drop(self.slow.insert(id)),
            14..=23 => self.take_image(id),
            24..=29 => self.raft(leader).transfer_leader(other),
            30..=31 => self.raft(id).report_down(other),
            32..=34 => self.raft(target).report_unreachable(other),
            35..=38 => self.compact(id),
            39..=48 => self.change_members(leader, other),
            _ => {}
        }
    }

    /// Stops a member for a while, and lets the others notice that at once.
    fn kill(&mut self, id: u64) {
        self.crash(id);
        self.paused.insert(id);
        for other in self.running() {
            self.raft(other).report_down(id);
        }
    }

    /// Cuts off the leader and one more member, as a firewall does that makes the leader look dead to the others.
    fn reject_connections(&mut self, leader: u64, companion: u64) {
        self.partitioned = [leader, companion].into();
        for other in self.running().into_iter().filter(|other| *other != companion) {
            self.raft(other).report_down(leader);
        }
    }

    /// Adds a new member, promotes a learner or removes `target`, and keeps between two and five voters.
    fn change_members(&mut self, leader: u64, target: u64) {
        let raft = &self.nodes[&leader].raft;
        let members = raft.conf_state().clone();
        if !raft.is_leader() || !raft.has_commit_in_term() || raft.has_unapplied_conf_change() {
            return;
        }

        let (kind, id) = if let Some(learner) = members.learners.first() {
            (ConfChangeType::ConfChangeAddNode, *learner)
        } else if members.voters.len() > 2 && members.voters.contains(&target) && self.one_in(2) {
            self.count("removals");
            (ConfChangeType::ConfChangeRemoveNode, target)
        } else if members.voters.len() < 5 && self.nodes.len() < MAX_NODES && self.one_in(5) {
            let id = self.nodes.len() as u64 + 1;
            self.start(id, LogState::default());
            self.count("additions");
            (ConfChangeType::ConfChangeAddLearnerNode, id)
        } else {
            return;
        };
        let _ = self.raft(leader).propose_conf_change(change(kind, id).encode_to_vec().into());
    }

    /// Stops the faults, then checks that all members catch up and apply a new value.
    pub fn recover(&mut self) {
        self.faults_stopped = true;
        self.partitioned.clear();
        self.paused.clear();
        self.slow.clear();

        for round in 0..600 {
            self.round();
            let Some(leader) = self.leader() else { continue };
            if self.has_recovered(leader) {
                return;
            }

            if round % 10 == 0 {
                let _ = self.raft(leader).propose(Bytes::from_static(LAST_VALUE.as_bytes()));
            }
            // A reverted member catches up only from the next leader.
            if round % 20 == 15 && self.pasts.values().any(|past| past.reverted_in.is_some()) {
                let voters = self.raft(leader).conf_state().voters.clone();
                let is_successor = |id: &u64| *id != leader && self.pasts[id].reverted_in.is_none();
                if let Some(successor) = voters.into_iter().find(is_successor) {
                    self.raft(leader).transfer_leader(successor);
                }
            }
        }

        let describe = |(id, node): (&u64, &Node)| {
            format!(
                "{id}: {:?} {:?} {:?}",
                node.raft.status(),
                node.raft.conf_state(),
                node.raft.abstains_through()
            )
        };
        let states: Vec<_> = self.nodes.iter().map(describe).collect();
        assert!(self.needs_override(), "no progress after the faults stopped: {states:#?}");
        self.count("overrides");
    }

    fn has_recovered(&self, leader: u64) -> bool {
        let Some((index, _)) = self.committed.iter().find(|(_, (_, data))| data == LAST_VALUE) else {
            return false;
        };

        let members = self.nodes[&leader].raft.conf_state();
        members.voters.iter().chain(&members.learners).map(|id| &self.nodes[id]).all(|node| {
            node.applied >= *index
                && node.raft.conf_state() == members
                && node.raft.abstains_through().is_none()
        })
    }
}

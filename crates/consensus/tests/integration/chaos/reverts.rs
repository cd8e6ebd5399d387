//! Reverts a member's disk to an earlier image, and does what the server does about a loss of entries.
//!
//! Raft cannot survive every revert, so these are left out: a member that acts before a leader counts on its lost entries,
//! a leader that is not recent, an image of a sole voter, and a second revert before the first member has caught up.

use consensus::LogState;
use env::Random;
use proto::raftpb::{Message, MessageType};

use super::Bug;
use super::world::World;

const MAX_IMAGES: usize = 4;

/// What outlasts a member's restarts, besides its Raft log.
#[derive(Default)]
pub struct Past {
    images: Vec<Image>,
    /// The member's term before its revert, until it has caught up with a later leader.
    pub reverted_in: Option<u64>,
    pub record: Option<Record>,
}

#[derive(Clone)]
struct Image {
    log: LogState,
    voters: Vec<u64>,
}

/// The file `member/lost-entries`.
#[derive(Clone, Copy)]
pub struct Record {
    pub term: u64,
    pub leader: u64,
}

impl World {
    pub fn take_image(&mut self, id: u64) {
        let node = &self.nodes[&id];
        let image = Image { log: node.durable.clone(), voters: node.raft.conf_state().voters.clone() };
        let past = self.pasts.get_mut(&id).unwrap();
        if past.reverted_in.is_some() {
            return;
        }

        past.images.push(image);
        if past.images.len() > MAX_IMAGES {
            past.images.remove(self.random.below(MAX_IMAGES as u64) as usize);
        }
    }

    /// Sometimes reverts the receiver of a heartbeat, just before that heartbeat arrives.
    pub fn maybe_revert(&mut self, heartbeat: &Message) {
        let id = heartbeat.to();
        let image_count = self.pasts[&id].images.len() as u64;
        let is_possible = heartbeat.r#type() == MessageType::MsgHeartbeat
            && image_count > 0
            && !self.faults_stopped
            && self.pasts.values().all(|past| past.reverted_in.is_none());
        // A revert does the most harm while other members lag.
        let has_lagging_members = !self.paused.is_empty() || !self.partitioned.is_empty();
        if !is_possible || !self.one_in(if has_lagging_members { 20 } else { 300 }) {
            return;
        }

        let image = self.pasts[&id].images[self.random.below(image_count) as usize].clone();
        let term = self.raft(id).hard_state().term;
        let is_recent = heartbeat.term() + 1 >= term;
        if !is_recent || !self.shows_loss(heartbeat, &image.log) {
            return;
        }

        self.count("reverts");
        if image.voters != self.raft(id).conf_state().voters {
            self.count("reverts to another membership");
        }
        self.pasts.get_mut(&id).unwrap().reverted_in = Some(term);
        self.start(id, image.log);
        while self.ready(id) {}
        self.apply(id, u64::MAX);

        // The leader often fails next, and the lagging members return.
        if self.one_in(2) {
            self.partitioned.clear();
            self.paused = [heartbeat.from()].into();
        }
    }

    /// Returns whether the heartbeat counts on a committed entry that the image lacks.
    fn shows_loss(&self, heartbeat: &Message, image: &LogState) -> bool {
        let Some((true_term, _)) = self.committed.get(&heartbeat.commit()) else { return false };
        if heartbeat.commit() <= image.snapshot.index || heartbeat.term() < image.hard_state.term {
            return false;
        }

        match image.entries.iter().find(|entry| entry.index == heartbeat.commit()) {
            // Within the leader's term, the member cannot tell whether it has acknowledged the entry that it has.
            Some(entry) => entry.term != *true_term && heartbeat.term() > image.hard_state.term,
            None => true,
        }
    }

    pub fn exit_with_lost_entries(&mut self, id: u64) {
        let raft = &self.nodes[&id].raft;
        let past = self.pasts.get_mut(&id).unwrap();
        assert!(past.reverted_in.is_some(), "member {id} lacks acknowledged entries without a revert");

        if let Some((term, leader)) = raft.abstains_through().zip(raft.loss_shown_by())
            && self.bug != Some(Bug::NoAbstention)
        {
            past.record = Some(Record { term, leader });
        }
        self.crash(id);
    }

    /// Asks the leader that has shown the loss for its voters, and deletes the record once the member has caught up.
    pub fn watch_abstention(&mut self, id: u64) {
        let Some(reverted_in) = self.pasts[&id].reverted_in else { return };
        let record = self.pasts[&id].record;

        if let Some(Record { leader, .. }) = record
            && self.reaches(id, leader)
            && self.nodes[&leader].applied >= self.nodes[&leader].raft.hard_state().commit
            && self.raft(leader).conf_state().voters == [id.min(leader), id.max(leader)]
        {
            self.raft(id).allow_votes_for(leader);
            self.count("rounds of voting among two");
        }

        let raft = &self.nodes[&id].raft;
        let durable_term = raft.term(raft.durable_index().min(self.nodes[&id].applied));
        if durable_term > Some(record.map_or(0, |record| record.term).max(reverted_in)) {
            let past = self.pasts.get_mut(&id).unwrap();
            past.reverted_in = None;
            past.record = None;
        }
    }

    /// Returns whether an abstention may keep the cluster from electing a leader, although all members run.
    pub fn needs_override(&self) -> bool {
        let Some((abstainer, record)) = self.pasts.iter().find_map(|(id, past)| Some((id, past.record?)))
        else {
            return false;
        };
        let newest = self.nodes.values().max_by_key(|node| node.applied).unwrap();
        let voters = &newest.raft.conf_state().voters;
        if voters.len() == 2 {
            return voters.contains(abstainer) && !voters.contains(&record.leader);
        }

        // A voter that has not learnt of a removal needs a quorum of the former voters, and the removed one may refuse.
        let is_sound = |id: &&u64| *id != abstainer && voters.contains(id);
        voters.iter().filter(is_sound).any(|id| {
            let known = &self.nodes[id].raft.conf_state().voters;
            !types::quorum::is_reached(known.iter().filter(is_sound).count(), known.len())
        })
    }
}

//! Lets lease renewals share a recent confirmation of leadership.
//!
//! An etcd follower forwards the renewals of a stream one at a time. If each waited for a quorum, a client with many
//! leases would lose them.
//!
//! A successor gives every lease its TTL plus one election timeout. If no successor was elected before some time, a
//! renewal within an election timeout of that time therefore promises nothing that a successor breaks. There are two
//! sources of such a time:
//!
//! - The start of a ReadIndex round that a quorum has answered. This holds on any network.
//! - The arrival of a quorum's heartbeat responses. A voter sends no response of this term after a vote in a later one, so
//!   this holds if they were in transit for less than a quarter of an election timeout. It is used only beside voters that
//!   answer after their fsyncs, as etcd does. On a slow disk, each of their ReadIndex rounds is too old when it ends.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use consensus::Consensus;
use proto::raftpb::Message;
use types::MemberId;

use crate::machine::duration_of;

/// The statement that the leader of `term` had no successor at the time `at`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Confirmation {
    pub term: u64,
    pub at: Instant,
}

impl Confirmation {
    /// Returns whether a renewal needs no confirmation of its own.
    pub fn covers(self, renewal: Self, election_timeout: Duration) -> bool {
        // The last quarter is a margin for the time in transit, and for the difference between the members' clock rates.
        self.term == renewal.term && renewal.at < self.at + election_timeout * 3 / 4
    }
}

#[derive(Debug)]
struct Arrivals {
    latest: Instant,
    latest_trusted: Option<Instant>,
}

/// When the heartbeat responses of a leader's term arrived.
#[derive(Debug)]
pub(crate) struct HeartbeatResponses {
    election_ticks: usize,
    heartbeat: Duration,
    election_timeout: Duration,
    term: u64,
    peers: BTreeMap<u64, Arrivals>,
    /// The responses that arrive before this time may have waited in the network.
    trusted_from: Option<Instant>,
}

impl HeartbeatResponses {
    pub(crate) fn new(election_ticks: usize) -> Self {
        Self {
            election_ticks,
            heartbeat: Duration::ZERO,
            election_timeout: Duration::ZERO,
            term: 0,
            peers: BTreeMap::new(),
            trusted_from: None,
        }
    }

    pub(crate) fn set_heartbeat(&mut self, heartbeat: Duration) {
        self.heartbeat = heartbeat;
        self.election_timeout = duration_of(self.election_ticks, heartbeat);
    }

    /// Notes that the member has handled no event between these times. A slow local disk excuses the silence of voters
    /// in [`Self::hear`], but not while this process was paused: their responses then waited in its sockets.
    pub(crate) fn note_gap(&mut self, last_event: Instant, now: Instant) {
        if now.saturating_duration_since(last_event) > self.harmless_silence() {
            self.distrust(now);
        }
    }

    /// Returns how long a response may have waited. A voter waits for an election timeout before it votes.
    fn harmless_silence(&self) -> Duration {
        self.election_timeout * 5 / 4
    }

    fn distrust(&mut self, now: Instant) {
        self.trusted_from = Some(now + self.election_timeout / 4);
    }

    pub(crate) fn hear(&mut self, response: &Message, now: Instant, consensus: &Consensus) {
        let term = consensus.hard_state().term;
        if response.term() != term || !consensus.conf_state().voters.contains(&response.from()) {
            return;
        }
        if std::mem::replace(&mut self.term, term) != term {
            self.peers.clear();
        }

        // As in the leader's quorum check, a voter's disk may be as slow as the local one.
        let longest_silence = self.harmless_silence() + duration_of(consensus.fsync_ticks(), self.heartbeat);
        let voters = &consensus.conf_state().voters;
        let heard = voters
            .iter()
            .filter_map(|id| self.peers.get(id))
            .filter(|peer| now - peer.latest <= longest_silence);

        // After a partition, old responses arrive together. That is harmless if the quorum was silent only briefly, except
        // in a transfer, where a voter votes at once.
        if !types::quorum::is_reached(heard.count() + 1, voters.len()) || consensus.awaits_transferee() {
            self.distrust(now);
        }

        let peer =
            self.peers.entry(response.from()).or_insert(Arrivals { latest: now, latest_trusted: None });
        peer.latest = now;
        if Some(now) >= self.trusted_from {
            peer.latest_trusted = Some(now);
        }
    }

    /// Returns the latest time since which `leader` has heard from enough voters to make a quorum.
    pub(crate) fn confirmation(&self, leader: MemberId, consensus: &Consensus) -> Option<Confirmation> {
        let voters = &consensus.conf_state().voters;
        let needed = types::quorum::size(voters.len()) - usize::from(voters.contains(&leader.0));

        let mut times: Vec<_> = voters.iter().filter_map(|id| self.peers.get(id)?.latest_trusted).collect();
        times.sort_unstable();
        let at = *times.get(times.len().checked_sub(needed)?)?;
        Some(Confirmation { term: self.term, at })
    }
}

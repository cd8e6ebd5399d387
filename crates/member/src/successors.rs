//! The one rule for choosing the next leader. It serves every transfer whose target the user did not name: for a slow
//! disk, a priority, a quarantine, a removal and a shutdown.
//!
//! A follower sends a [`Report`] in fields of its heartbeat responses that Raft does not use and etcd ignores. The reports
//! never affect votes, so they cannot prevent an election, and members need not agree on priorities.

use std::collections::BTreeMap;

use consensus::Status;
use proto::raftpb::{Message, MessageType};

use crate::transfer_backoff::TransferBackoff;

/// The priority of a member that does not set one, and of etcd members.
pub const DEFAULT_LEADER_PRIORITY: u32 = 1;

/// What a member tells the leader about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) priority: u32,
    pub(crate) is_quarantined: bool,
    /// The number of voters to which it has no connection.
    pub(crate) unreachable_voters: u64,
    /// Whether its heartbeat responses are independent of its disk. Those of etcd are not.
    pub(crate) answers_before_fsync: bool,
}

impl Default for Report {
    fn default() -> Self {
        Self {
            priority: DEFAULT_LEADER_PRIORITY,
            is_quarantined: false,
            unreachable_voters: 0,
            answers_before_fsync: false,
        }
    }
}

impl Report {
    /// Adds this report to the heartbeat responses. `reject_hint` holds the priority plus one, so that 0 means the default.
    pub(crate) fn write(self, messages: &mut [Message]) {
        if self == Self::default() {
            return;
        }

        for response in
            messages.iter_mut().filter(|message| message.r#type() == MessageType::MsgHeartbeatResp)
        {
            response.reject_hint = Some(u64::from(self.priority) + 1);
            response.reject = Some(self.is_quarantined);
            response.log_term = Some(self.unreachable_voters);
            response.vote = Some(self.answers_before_fsync.into());
        }
    }

    fn read(response: &Message) -> Self {
        let priority = response.reject_hint().checked_sub(1).and_then(|priority| priority.try_into().ok());
        Self {
            priority: priority.unwrap_or(DEFAULT_LEADER_PRIORITY),
            is_quarantined: response.reject(),
            unreachable_voters: response.log_term(),
            answers_before_fsync: response.vote() != 0,
        }
    }
}

/// A voter that could take over. The fields are compared in order, and the greatest value is the best choice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Successor {
    /// It has answered a heartbeat within half an election timeout.
    pub(crate) is_reachable: bool,
    /// It is not quarantined.
    pub(crate) is_sound: bool,
    /// It has had all committed entries within half an election timeout.
    pub(crate) keeps_up: bool,
    /// It reaches as many voters as the leader does. Otherwise its leadership would leave a member without a leader.
    pub(crate) is_well_connected: bool,
    /// It was not the target of this leader's last attempt.
    pub(crate) is_untried: bool,
    /// Its priority is above 0.
    pub(crate) is_willing: bool,
    /// [`TransferBackoff`] remembers no recent attempt with it, also from earlier terms.
    pub(crate) is_past_backoff: bool,
    pub(crate) priority: u32,
    pub(crate) matched: u64,
    /// For how many consecutive ticks it has been reachable, and has had the entries committed one tick earlier.
    pub(crate) current_ticks: usize,
    pub(crate) id: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Voter {
    report: Report,
    matched: u64,
    /// The ticks for which [`Successor::is_reachable`] and [`Successor::keeps_up`] remain true.
    reachable_for: usize,
    keeps_up_for: usize,
    current_ticks: usize,
}

/// What a leader knows about the other voters during one term.
#[derive(Debug)]
pub(crate) struct Successors {
    /// For how many ticks an observation remains valid.
    valid_ticks: usize,
    voters: BTreeMap<u64, Voter>,
    commit_at_last_tick: u64,
    last_target: Option<u64>,
}

impl Successors {
    pub(crate) fn new(election_ticks: usize) -> Self {
        Self {
            valid_ticks: election_ticks / 2 + 2,
            voters: BTreeMap::new(),
            commit_at_last_tick: 0,
            last_target: None,
        }
    }

    /// Records a heartbeat response.
    pub(crate) fn hear(&mut self, response: &Message) {
        if let Some(voter) = self.voters.get_mut(&response.from()) {
            voter.report = Report::read(response);
            voter.reachable_for = self.valid_ticks;
        }
    }

    pub(crate) fn attempted(&mut self, target: u64) {
        self.last_target = Some(target);
    }

    pub(crate) fn tick(&mut self, status: &Status) {
        let known = std::mem::take(&mut self.voters);
        for peer in status.progress.iter().filter(|peer| !peer.learner && peer.id != status.id) {
            let mut voter = known.get(&peer.id).copied().unwrap_or_default();
            voter.matched = peer.matched;
            voter.reachable_for = voter.reachable_for.saturating_sub(1);

            if voter.reachable_for > 0 && peer.matched >= self.commit_at_last_tick {
                voter.current_ticks += 1;
                voter.keeps_up_for = self.valid_ticks;
            } else {
                voter.current_ticks = 0;
                voter.keeps_up_for = voter.keeps_up_for.saturating_sub(1);
            }
            self.voters.insert(peer.id, voter);
        }

        self.commit_at_last_tick = status.commit;
    }

    /// Returns whether the leader and the reachable voters are a quorum.
    pub(crate) fn have_quorum(&self) -> bool {
        let reachable = self.voters.values().filter(|voter| voter.reachable_for > 0).count();
        types::quorum::is_reached(reachable + 1, self.voters.len() + 1)
    }

    pub(crate) fn any_answers_after_fsync(&self) -> bool {
        self.voters.values().any(|voter| voter.reachable_for > 0 && !voter.report.answers_before_fsync)
    }

    /// Returns all other voters, the best successor first.
    pub(crate) fn ranked(&self, leader: Report, backoff: &TransferBackoff) -> Vec<Successor> {
        let describe = |(&id, voter): (&u64, &Voter)| Successor {
            is_reachable: voter.reachable_for > 0,
            is_sound: !voter.report.is_quarantined,
            keeps_up: voter.keeps_up_for > 0,
            is_well_connected: voter.report.unreachable_voters <= leader.unreachable_voters,
            is_untried: self.last_target != Some(id),
            is_willing: voter.report.priority > 0,
            is_past_backoff: backoff.allows(id),
            priority: voter.report.priority,
            matched: voter.matched,
            current_ticks: voter.current_ticks,
            id,
        };

        let mut ranked: Vec<_> = self.voters.iter().map(describe).collect();
        ranked.sort_unstable_by(|a, b| b.cmp(a));
        ranked
    }
}

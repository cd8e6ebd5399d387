//! Keeps a member that has lost acknowledged entries out of elections.
//!
//! The leader of a term T has shown the loss. The member could now vote for a candidate that lacks committed entries, vote
//! twice in one term, or help a leader that it had already seen replaced. So it neither votes nor campaigns, and follows
//! only leaders after T. Such a leader has every committed entry, and so does this member once it has an entry of that
//! leader's term.
//!
//! This assumes that the leader of T is recent: the member had not gone beyond term T + 1 before the loss. Otherwise it
//! can follow a leader that it had already seen replaced, which takes two former leaders that were both paused.
//!
//! The stored membership is as outdated as the entries, so neither the sender nor the number of voters is judged by it:
//! - Only a sole voter does not abstain. It commits every addition itself, so another leader has another history.
//! - Two voters elect no leader without this member. If the leader of T itself reports that they are the only voters, no
//!   later leader has existed, and the member votes for that leader.

use raft::eraftpb::{Message, MessageType};

use super::Consensus;

#[derive(Debug, Default)]
pub(super) struct Abstention {
    /// See [`Consensus::abstains_through`].
    term: Option<u64>,
    /// See [`Consensus::loss_shown_by`].
    shown_by: Option<u64>,
    /// See [`Consensus::allow_votes_for`].
    candidate: Option<u64>,
}

impl Consensus {
    /// Makes a member that has just started abstain until it has an entry of a term after `term`.
    pub fn abstain_through(&mut self, term: u64) {
        self.abstention.term = self.abstention.term.max(Some(term));
    }

    /// Returns the term in which this member was shown to have lost entries, as long as it abstains. After
    /// [`crate::StepError::LostEntries`], the caller must store it for the next start.
    pub fn abstains_through(&self) -> Option<u64> {
        self.abstention.term.filter(|term| self.node.last_term() <= *term)
    }

    /// Returns the leader of the term [`Consensus::abstains_through`], if it has shown the loss since the start.
    pub fn loss_shown_by(&self) -> Option<u64> {
        self.abstention.shown_by
    }

    /// Lets an abstaining member vote for the leader that has shown the loss. Call this only if that leader lists itself
    /// and this member as the only voters.
    pub fn allow_votes_for(&mut self, leader: u64) {
        self.abstention.candidate = Some(leader);
    }

    /// Handles a heartbeat that counts on lost entries.
    pub(super) fn note_lost_entries(&mut self, heartbeat: &Message) {
        let is_sole_voter = self.conf_state().voters == [self.node.id()];

        if !is_sole_voter && self.abstention.term <= Some(heartbeat.term) {
            self.abstention =
                Abstention { term: Some(heartbeat.term), shown_by: Some(heartbeat.from), candidate: None };
        }
    }

    /// Returns whether a valid message may be stepped while this member abstains through `lost_term`.
    pub(super) fn accepts_while_abstaining(
        &mut self,
        message: &Message,
        lost_term: u64,
    ) -> raft::Result<bool> {
        use MessageType::{
            MsgHeartbeat, MsgHeartbeatResponse, MsgRequestPreVote, MsgRequestVote, MsgTimeoutNow,
        };

        if message.msg_type == MsgHeartbeat && message.term.max(self.node.term()) <= lost_term {
            // This leader does not count on the lost entries, so it is outdated or was reverted too. The answer from a later
            // term makes it step down. A follower takes only the term from the message below.
            let term = lost_term + 1;
            self.node.step(Message {
                msg_type: MsgHeartbeatResponse,
                from: message.from,
                term,
                ..Message::default()
            })?;
        }

        let is_allowed = match message.msg_type {
            MsgRequestPreVote | MsgRequestVote if self.abstention.candidate == Some(message.from) => {
                // The election timer is stopped, so the refusal to vote against the last leader would never end.
                self.node.forget_leader();
                true
            }
            MsgRequestPreVote | MsgRequestVote | MsgTimeoutNow => false,
            _ => true,
        };
        Ok(is_allowed && message.term.max(self.node.term()) > lost_term)
    }
}

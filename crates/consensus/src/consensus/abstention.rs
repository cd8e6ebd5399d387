//! Keeps a member that has lost acknowledged entries out of elections.
//!
//! The leader of a term T has shown the loss. The member could now vote for a candidate that lacks committed entries, vote
//! twice in one term, or help a leader that it had already seen replaced. So it neither votes nor campaigns, and follows
//! only leaders after T. Such a leader has every committed entry, and so does this member once it has an entry of that
//! leader's term.
//!
//! With fewer than two other voters, no leader can be elected without this member, so it does not abstain.

use raft::eraftpb::{Message, MessageType};

use super::Consensus;

#[doc(hidden)]
impl Consensus {
    /// Makes a member that has just started abstain until it has an entry of a term after `term`.
    pub fn abstain_through(&mut self, term: u64) {
        self.lost_term = self.lost_term.max(Some(term));
    }

    /// Returns the term in which this member was shown to have lost entries, as long as it abstains. After
    /// [`crate::StepError::LostEntries`], the caller must store it for the next start.
    pub fn abstains_through(&self) -> Option<u64> {
        self.lost_term.filter(|term| self.node.last_term() <= *term)
    }

    /// Handles a heartbeat whose commit index is beyond the Raft log. An unknown sender proves nothing, because it may have
    /// another history.
    pub(super) fn note_lost_entries(&mut self, heartbeat: &Message) {
        let members = self.conf_state();
        let is_known = members.voters.contains(&heartbeat.from) || members.learners.contains(&heartbeat.from);
        let other_voters = members.voters.iter().filter(|id| **id != self.node.id()).count();

        if is_known && other_voters >= 2 {
            self.abstain_through(heartbeat.term);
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

        let is_about_election =
            matches!(message.msg_type, MsgRequestPreVote | MsgRequestVote | MsgTimeoutNow);
        Ok(!is_about_election && message.term.max(self.node.term()) > lost_term)
    }
}

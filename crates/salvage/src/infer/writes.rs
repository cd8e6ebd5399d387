//! Follows one request of the Raft log: decides whether it was executed, and whether it created a revision.
//!
//! Salvage replays the log on a [`Model`] of the store, to rebuild the records that a damaged database has lost. In etcd,
//! a request creates one revision if it changes any key, and none otherwise. Where that depends on lost data, the model
//! *guesses*. A [`Verdict`] is an answer together with whether it is a guess.
//!
//! An [`Anchor`] is an entry whose revision is known, because a surviving record holds its put. The entries between two
//! anchors form an *interval*, which counts their guesses. If the anchors are at revisions 10 and 13, exactly two entries
//! between them have written, and that can confirm the guesses. Unconfirmed guesses are reported to the user if the
//! salvaged data depends on them.
//!
//! | The first that applies: the request | Is executed | Creates a revision |
//! |---|---|---|
//! | Has no put, deletion or lease revocation | No | No |
//! | Is an anchor | Yes | Yes, the anchor's |
//! | Finds no free revision before the next anchor | No | No |
//! | Fails a check of alarms, permissions, leases or keys | No | No |
//! | Is any other | Yes | If a key changes |

use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{InternalRaftRequest, RequestOp};

use super::Model;
use super::conditions::Verdict;
use super::key_changes::Write;
use crate::align::Anchor;
use crate::requests::{self, may_write};

impl Model<'_> {
    /// Follows the request of the entry `self.index`. `anchor` is given if a surviving record holds one of its puts.
    pub(super) fn apply(&mut self, request: &InternalRaftRequest, anchor: Option<Anchor>) {
        self.apply_settings(request);

        let operations = requests::operations(request);
        if !may_write(&operations) && request.lease_revoke.is_none() {
            return;
        }

        match anchor {
            Some(anchor) => self.apply_anchor(request, &operations, anchor),
            None => self.apply_between_anchors(request, &operations),
        }
    }

    /// Executes a request that is known to have written, so that no check is needed. The caller sets the revision.
    fn apply_anchor(&mut self, request: &InternalRaftRequest, operations: &[RequestOp], anchor: Anchor) {
        // The anchor's put shows the branch that holds it. The branches of other nested transactions can be guesses.
        let path = self.choose_path(operations, anchor.put);
        self.forget_revoked_lease(request);

        let write = Write {
            interval: self.open_interval_position(),
            is_guess: path.is_guess,
            has_exact_revision: true,
            earlier_revision: path.compared_revision.max(anchor.revision - 1),
            may_be_lost: self.may_be_lost(anchor.revision..=anchor.revision),
        };
        self.execute(request, &path.operations, write);

        // An anchor's revision is certain, so the salvaged data can depend only on a guessed branch.
        let interval = self.interval_mut();
        interval.has_guessed_branch |= path.has_guessed_branch;
        interval.affects_result |= write.may_be_lost && path.is_guess;
    }

    /// Executes a request if it passes etcd's checks, as far as the model can tell.
    fn apply_between_anchors(&mut self, request: &InternalRaftRequest, operations: &[RequestOp]) {
        // A path consists of the operations that run, given the outcome of each transaction's comparisons.
        let path = self.choose_path(operations, None);
        let accepted = self.admits(request, operations).and(self.can_execute(&path));
        if accepted.holds {
            // A lease without keys is revoked without a revision, so this precedes the next check.
            self.forget_revoked_lease(request);
        }
        if !self.has_free_revision() {
            return;
        }

        let is_guess = path.is_guess || accepted.is_guess;
        let write = Write {
            interval: self.open_interval_position(),
            is_guess,
            has_exact_revision: self.knows_revision(),
            earlier_revision: path.compared_revision.max(self.last_anchored_revision()),
            may_be_lost: self.may_be_lost(self.possible_revisions()),
        };

        let changed =
            if accepted.holds { self.execute(request, &path.operations, write) } else { Verdict::FALSE };
        if changed.holds {
            self.revision += 1;
        }

        // The report counts the entries whose records the database once had.
        let was_applied = self.index <= self.evidence.database.applied();
        if changed.holds && write.may_be_lost && was_applied {
            self.rebuilt_entries += 1;
        }

        // Where records survive, they override the replay. Otherwise the salvaged data depends on this decision, whether or
        // not the entry has written.
        let interval = self.interval_mut();
        interval.affects_result |= write.may_be_lost;
        interval.has_guessed_branch |= path.has_guessed_branch;
        if is_guess || changed.is_guess {
            interval.count_guess(changed.holds);
        }
    }

    fn forget_revoked_lease(&mut self, request: &InternalRaftRequest) {
        if let Some(revoke) = &request.lease_revoke {
            self.lease_exists.insert(revoke.id, false);
        }
    }

    /// Follows the requests that decide whether later writes are accepted: those for leases, authentication and alarms.
    fn apply_settings(&mut self, request: &InternalRaftRequest) {
        if let Some(grant) = &request.lease_grant {
            self.lease_exists.insert(grant.id, true);
        }

        if request.auth_enable.is_some() || request.auth_disable.is_some() {
            self.is_auth_enabled = request.auth_enable.is_some();
        }
        // Those requests can fail. From the last change on, `self.auth` has the true outcome, unless it is damaged.
        let has_reached_last_change =
            self.evidence.survey.last_auth_change.is_none_or(|last| self.index >= last);
        if has_reached_last_change && self.evidence.database.has_complete_auth() {
            self.is_auth_enabled = self.auth.is_enabled();
        }

        if let Some(alarm) = &request.alarm {
            match AlarmAction::try_from(alarm.action) {
                Ok(AlarmAction::Activate) => drop(self.alarms.insert((alarm.member_id, alarm.alarm))),
                Ok(AlarmAction::Deactivate) => drop(self.alarms.remove(&(alarm.member_id, alarm.alarm))),
                _ => {}
            }
        }
    }
}

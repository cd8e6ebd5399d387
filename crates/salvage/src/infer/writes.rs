//! Follows one request of the Raft log: decides whether it was executed, and whether it created a revision.
//!
//! Salvage replays the log on a [`Model`] of the store, to rebuild the records that a damaged database has lost. In etcd,
//! a request creates one revision if it changes any key, and none otherwise. Where that depends on lost data, the model
//! *guesses*. A [`Verdict`] is an answer together with whether it is a guess.
//!
//! - An [`Anchor`] is an entry whose revision is known, for example because a surviving record holds its put.
//! - An *interval* consists of the entries between two anchors. It counts their guesses, so that the number of revisions
//!   between the anchors can confirm them later.
//! - A *gap* is a range of revisions whose records the database may have lost.
//!
//! The first row that applies counts:
//!
//! | The request | Is executed | Afterwards |
//! |---|---|---|
//! | Has no put, deletion or lease revocation | No | |
//! | Is an anchor | Yes | The store is at the anchor's revision |
//! | Finds no free revision before the next anchor | No | |
//! | Fails a check of alarms, permissions, leases or keys | No | The interval counts it if that is a guess |
//! | Otherwise | Yes | The same, and the revision rises by one if a key has changed |

use std::ops::RangeInclusive;

use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{InternalRaftRequest, RequestOp};

use super::conditions::Verdict;
use super::key_changes::Write;
use super::{Inferred, Model};
use crate::align::Anchor;
use crate::records::OPEN_END;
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

    /// Executes a request that is known to have written. Only the branches of its transactions can be guesses. The caller
    /// sets the revision.
    fn apply_anchor(&mut self, request: &InternalRaftRequest, operations: &[RequestOp], anchor: Anchor) {
        let path = self.choose_path(operations, anchor.put);
        self.forget_revoked_lease(request);

        let inferred = Inferred {
            interval: self.open_interval_position(),
            is_guess: path.is_guess,
            has_exact_revision: true,
            has_exact_version: true,
            earlier_revision: path.compared_revision.max(anchor.revision - 1),
        };
        let write = Write { inferred, may_be_lost: self.may_be_lost(anchor.revision..=anchor.revision) };
        self.execute(request, &path.operations, write);

        let interval = self.interval_mut();
        interval.has_guessed_branch |= path.has_guessed_branch;
        interval.is_used |= write.may_be_lost && path.is_guess;
    }

    /// Executes a request if it passes etcd's checks, as far as the model can tell.
    fn apply_between_anchors(&mut self, request: &InternalRaftRequest, operations: &[RequestOp]) {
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
        let inferred = Inferred {
            interval: self.open_interval_position(),
            is_guess,
            has_exact_revision: self.knows_revision(),
            has_exact_version: true,
            earlier_revision: path.compared_revision.max(self.last_anchored_revision()),
        };
        let write = Write { inferred, may_be_lost: self.may_be_lost(self.possible_revisions()) };

        let changed =
            if accepted.holds { self.execute(request, &path.operations, write) } else { Verdict::FALSE };
        if changed.holds {
            self.revision += 1;
        }

        let was_applied = self.index <= self.evidence.database.applied();
        if changed.holds && write.may_be_lost && was_applied {
            self.rebuilt_entries += 1;
        }

        let interval = self.interval_mut();
        interval.has_guessed_branch |= path.has_guessed_branch;
        interval.is_used |= write.may_be_lost;
        if is_guess || changed.is_guess {
            interval.count_guess(changed.holds);
        }
    }

    /// Returns the revision of the previous anchor, or 0 if there is none.
    fn last_anchored_revision(&self) -> i64 {
        let interval = self.interval();
        if interval.is_anchored { interval.after } else { 0 }
    }

    /// Returns `false` if every revision before the next anchor's put is certainly taken, so the entry cannot have written.
    fn has_free_revision(&self) -> bool {
        let Some(next @ Anchor { put: Some(_), .. }) = self.next_anchor() else { return true };
        if !self.interval().is_anchored {
            return true;
        }

        *self.possible_revisions().start() < next.revision
    }

    /// Returns the revisions of which an entry between two anchors creates one, if it writes.
    fn possible_revisions(&self) -> RangeInclusive<i64> {
        if self.knows_revision() {
            return self.next_revision()..=self.next_revision();
        }

        let first_of_interval = self.interval().after + 1;
        match self.next_anchor() {
            Some(next) => first_of_interval..=next.revision,
            None => first_of_interval..=OPEN_END,
        }
    }

    /// Returns whether the database may lack the records of the current entry, which has created one of `revisions`.
    fn may_be_lost(&self, revisions: RangeInclusive<i64>) -> bool {
        let database = &self.evidence.database;
        let (first, last) = revisions.into_inner();

        let was_never_applied = self.index > database.applied();
        let is_after_last_record =
            first == last && database.history.revision.is_some_and(|newest| first > newest);

        // The gaps are in ascending order, so only the first one that does not end before `first` matters.
        let gaps = &database.history.gaps;
        let next_gap = gaps.get(gaps.partition_point(|gap| gap.last < first));
        let overlaps_gap = next_gap.is_some_and(|gap| gap.first <= last);

        was_never_applied || is_after_last_record || overlaps_gap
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
        if self.index >= self.evidence.survey.last_auth_change && self.evidence.database.has_complete_auth() {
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

//! Bounds the revision that the current entry can have created, and decides whether its records may be lost.
//!
//! Each entry that writes creates the next revision. An [`Anchor`] is an entry whose revision is known. After it, the model
//! counts revisions, and is exact until it must guess or misses an entry. From then on, it knows only that the revision lies
//! between the two anchors around the entry.

use std::ops::RangeInclusive;

use super::Model;
use crate::align::Anchor;
use crate::records::OPEN_END;

impl Model<'_> {
    /// Returns the revision of the previous anchor, or 0 if there is none.
    pub(super) fn last_anchored_revision(&self) -> i64 {
        let interval = self.interval();
        if interval.is_anchored { interval.after } else { 0 }
    }

    /// Returns the revisions of which an entry between two anchors creates one, if it writes.
    pub(super) fn possible_revisions(&self) -> RangeInclusive<i64> {
        if self.knows_revision() {
            return self.next_revision()..=self.next_revision();
        }

        let first_of_interval = self.interval().after + 1;
        match self.next_anchor() {
            Some(next) => first_of_interval..=next.revision,
            None => first_of_interval..=OPEN_END,
        }
    }

    /// Returns `false` if every revision before the next anchor's put is certainly taken, so the entry cannot have written.
    pub(super) fn has_free_revision(&self) -> bool {
        // The anchor without a put is the end of the database. Its revision belongs to one of the entries before it.
        let Some(next @ Anchor { put: Some(_), .. }) = self.next_anchor() else { return true };
        // Without an anchor before it, the interval's first revision is only an estimate.
        if !self.interval().is_anchored {
            return true;
        }

        *self.possible_revisions().start() < next.revision
    }

    /// Returns whether the database may lack the records of the current entry, which has created one of `revisions`.
    pub(super) fn may_be_lost(&self, revisions: RangeInclusive<i64>) -> bool {
        let database = &self.evidence.database;
        let (first, last) = revisions.into_inner();

        let was_never_applied = self.index > database.applied();

        // An applied entry can lie after the newest record if the database's last pages are outdated. Only an exact
        // revision counts as evidence of that, because a wrong guess can raise an estimate too.
        let is_exact = first == last;
        let is_after_last_record = is_exact && database.history.revision.is_some_and(|newest| first > newest);

        // A gap is a range of revisions whose records may be lost. The gaps are in ascending order, so only the first one
        // that does not end before `first` matters.
        let gaps = &database.history.gaps;
        let next_gap = gaps.get(gaps.partition_point(|gap| gap.last < first));
        let overlaps_gap = next_gap.is_some_and(|gap| gap.first <= last);

        was_never_applied || is_after_last_record || overlaps_gap
    }
}

//! Counts the guesses between two anchors, and decides whether the anchors confirm them.
//!
//! An *anchor* is an entry of the Raft log whose revision is known. Where lost data hides whether an entry between two
//! anchors has written, salvage *guesses*. Each write creates one revision, so the anchors show how many there were.

use crate::records::Gap;

/// The entries between two anchors.
#[derive(Clone, Copy, Debug, Default)]
pub struct Interval {
    /// The revision before the first entry. It is an estimate unless `is_anchored`.
    pub after: i64,
    /// The revision of the closing anchor, or `OPEN_END` while there is none.
    pub until: i64,
    /// Whether the interval starts at an anchor or at the cluster's first entry.
    pub(super) is_anchored: bool,
    pub(super) has_missing_entries: bool,
    /// The number of revisions that rest on a guess.
    pub(super) guessed_writes: i64,
    /// Whether an entry was guessed to create no revision.
    pub(super) has_guessed_refusal: bool,
    /// Whether an entry was guessed to take one of two branches that both write.
    pub(super) has_guessed_branch: bool,
    /// Whether a stored record followed a guessed write, although no entry had changed its key in that revision. The
    /// guess may have taken the revision of a later entry, which then seems to do nothing.
    pub(super) has_unexplained_record: bool,
    /// How many more revisions the model created than the closing anchor allows. `None` while the interval is open.
    pub(super) surplus: Option<i64>,
    /// Whether the salvaged data depends on the replay of this interval, because records of it may be lost.
    pub affects_result: bool,
}

impl Interval {
    /// Counts an entry that was guessed to have written, or not to.
    pub(super) fn count_guess(&mut self, has_written: bool) {
        if has_written {
            self.guessed_writes += 1;
        } else {
            self.has_guessed_refusal = true;
        }
    }

    pub(super) fn has_guess(&self) -> bool {
        self.guessed_writes > 0 || self.has_guessed_refusal || self.has_guessed_branch
    }

    /// Returns whether the log lacks entries here, or the model created fewer revisions than the closing anchor shows.
    pub(super) fn lacks_writes(&self) -> bool {
        self.has_missing_entries || self.surplus.is_some_and(|surplus| surplus < 0)
    }

    /// Returns whether the outcome of every entry is certain.
    pub fn is_verified(&self) -> bool {
        if self.lacks_writes() {
            return false;
        }

        // Without a guess, a surplus does not count against the entries. They cannot overrun the put of an anchor (see
        // `has_free_revision`), so either the interval's start was estimated, or the database's last pages are outdated.
        if !self.has_guess() {
            return true;
        }

        // The right number of revisions confirms the guesses, unless a wrong one can hide another.
        let has_right_count = self.is_anchored && self.surplus == Some(0);
        let has_opposite_guesses = self.has_guessed_refusal && self.guessed_writes > 0;
        has_right_count && !has_opposite_guesses && !self.has_guessed_branch && !self.has_unexplained_record
    }

    /// Returns the revisions of the interval, and at least one.
    pub fn revisions(&self) -> Gap {
        Gap { first: self.after + 1, last: self.until.max(self.after + 1) }
    }

    /// Returns the revisions for which the interval is known to hold the entries.
    pub fn covered(&self) -> Option<Gap> {
        let has_any_anchor = self.is_anchored || self.surplus.is_some();
        if !has_any_anchor || self.lacks_writes() {
            return None;
        }

        // An estimated start is one revision too early for each guessed write that did not happen.
        let uncertainty = if self.is_anchored { 0 } else { self.guessed_writes };
        let first = self.after + 1 + uncertainty;
        (first <= self.until).then_some(Gap { first, last: self.until })
    }
}

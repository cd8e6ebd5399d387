//! What a search looks for, and why.

use backup::Moment;

use crate::{Revisions, Selection, When};

/// Without a period, the search of an archive goes backwards, and ends at the first full backup before a match.
pub struct Query {
    pub selection: Selection,
    pub revisions: Option<Revisions>,
    pub since: Option<Moment>,
    pub until: Option<Moment>,
    pub user: Option<String>,
    pub deletes_only: bool,
}

/// Decides which values a search keeps, and how far it reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// To list changes and incidents.
    List,
    /// To list them with their values.
    Diff,
    /// To bring back deleted keys. This reads all later revisions too, in which a key may have been deleted again.
    Restore,
    /// To reverse all changes in these revisions.
    Reverse(Revisions),
}

impl Purpose {
    pub fn is_listing(self) -> bool {
        matches!(self, Self::List | Self::Diff)
    }
}

impl Query {
    pub fn of(selection: Selection, revisions: Option<Revisions>) -> Self {
        Self { selection, revisions, since: None, until: None, user: None, deletes_only: false }
    }

    pub fn has_period(&self) -> bool {
        self.revisions.is_some() || self.has_times()
    }

    pub fn has_times(&self) -> bool {
        self.since.is_some() || self.until.is_some()
    }

    pub(crate) fn overlaps(&self, revisions: Revisions, when: When) -> bool {
        self.revisions.is_none_or(|wanted| wanted.overlaps(revisions))
            && self.since.is_none_or(|since| since <= when.latest)
            && self.until.is_none_or(|until| when.earliest <= until)
    }

    /// Returns whether all of `when` is between `since` and `until`.
    pub(crate) fn includes(&self, when: When) -> bool {
        self.since.is_none_or(|since| since <= when.earliest)
            && self.until.is_none_or(|until| when.latest <= until)
    }

    /// Returns whether an interval begins after the period.
    pub(crate) fn ends_before(&self, (revisions, when): (Revisions, When)) -> bool {
        self.revisions.is_some_and(|wanted| wanted.last < revisions.first)
            || self.until.is_some_and(|until| until < when.earliest)
    }
}

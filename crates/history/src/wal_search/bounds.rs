//! Bounds for the revision that an entry has created. A WAL does not record it.
//!
//! Entries are named by [`Revisions::at_wal_index`].

use std::collections::BTreeMap;

use bytes::Bytes;

use super::attempts::Attempt;
use crate::journal::Unknown;
use crate::segment::Version;
use crate::{Journal, Revisions};

/// The revision of a cluster's first write.
const FIRST_WRITE: i64 = 2;

pub struct RevisionBounds {
    first: i64,
    last: i64,
    pub last_revision: i64,
    /// Revisions that the cluster had reached after these entries. They ascend.
    reached: BTreeMap<i64, i64>,
    unknown: Vec<Unknown>,
}

impl RevisionBounds {
    /// The WAL begins with the entry `first`, and the journal ends with the entry `last`.
    pub fn new(journal: &Journal, first: i64, last: i64) -> Self {
        let unknown = journal.unknown();
        Self { first, last, last_revision: journal.end.revision, reached: BTreeMap::new(), unknown }
    }

    /// After the last put of a key, the cluster had reached the key's last modification revision. The key has that
    /// revision now, or its deletion has compared it. This holds only if no entry up to `read_until` is missing.
    pub fn tighten(
        &mut self,
        by_key: &BTreeMap<Bytes, Vec<Attempt>>,
        now: &BTreeMap<Bytes, Version>,
        read_until: i64,
    ) {
        // A higher revision may come from an entry that was not read.
        let last_read = self.lowest_at(read_until);
        for (key, attempts) in by_key {
            let Some(last_put) = attempts.iter().rposition(|attempt| !attempt.is_deletion()) else {
                continue;
            };
            let revision = match (now.get(key), &attempts[last_put + 1..]) {
                (Some(version), _) => Some(version.record.main).filter(|revision| *revision <= last_read),
                (None, [deletion]) => deletion.expected_revision(),
                (None, _) => None,
            };

            if let Some(revision) = revision.filter(|revision| *revision <= self.last_revision) {
                self.reached.insert(attempts[last_put].at, revision);
            }
        }

        let mut highest = 0;
        for revision in self.reached.values_mut() {
            highest = highest.max(*revision);
            *revision = highest;
        }
    }

    /// Returns the lowest revision that the entry can have created. No entry creates more than one.
    pub fn lowest_at(&self, at: i64) -> i64 {
        let from_end = self.last_revision - (self.last - at);
        let from_start = self.reached.range(..at).next_back().map_or(0, |(_, revision)| revision + 1);
        from_end.max(from_start).max(FIRST_WRITE)
    }

    /// Returns the revisions that the journal lacks and that may include the entry's.
    pub fn unknown_at(&self, at: i64) -> Option<Revisions> {
        let may_include =
            |one: &&Unknown| one.entries.contains(at) && self.lowest_at(at) <= one.revisions.last;
        self.unknown.iter().find(may_include).map(|one| one.revisions)
    }

    /// Returns whether a later entry may have created a revision that the journal lacks.
    pub fn has_unknown_after(&self, at: i64) -> bool {
        self.unknown.iter().any(|one| at < one.entries.last && self.lowest_at(at + 1) <= one.revisions.last)
    }

    /// Returns whether a client expected the key to have a revision from before the WAL. An API server only expects
    /// revisions that it has read.
    pub fn predates_wal(&self, attempts: &[Attempt]) -> bool {
        let earlier = FIRST_WRITE..self.lowest_at(self.first);
        attempts.iter().filter_map(Attempt::expected_revision).any(|revision| earlier.contains(&revision))
    }
}

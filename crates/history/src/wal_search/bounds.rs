//! Bounds for the revision that an entry has created. A WAL does not record it.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::attempts::Attempt;
use crate::segment::Version;

/// The revision of a cluster's first write.
const FIRST_WRITE: i64 = 2;

pub struct RevisionBounds {
    first_index: u64,
    last_index: u64,
    pub last_revision: i64,
    /// Revisions that the cluster had reached after these indexes. They ascend.
    reached: BTreeMap<u64, i64>,
}

impl RevisionBounds {
    pub fn new(first_index: u64, last_index: u64, last_revision: i64) -> Self {
        Self { first_index, last_index, last_revision, reached: BTreeMap::new() }
    }

    /// After the last put of a key, the cluster had reached the key's last modification revision. The key has that
    /// revision now, or its deletion has compared it. This holds only if no entry up to `read_until` is missing.
    pub fn tighten(
        &mut self,
        by_key: &BTreeMap<Bytes, Vec<Attempt>>,
        now: &BTreeMap<Bytes, Version>,
        read_until: u64,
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
                self.reached.insert(attempts[last_put].id.index, revision);
            }
        }

        let mut highest = 0;
        for revision in self.reached.values_mut() {
            highest = highest.max(*revision);
            *revision = highest;
        }
    }

    /// Returns the lowest revision that the entry can have created. No entry creates more than one.
    pub fn lowest_at(&self, index: u64) -> i64 {
        let from_end = self.last_revision.saturating_sub_unsigned(self.last_index.saturating_sub(index));
        let from_start = self.reached.range(..index).next_back().map_or(0, |(_, revision)| revision + 1);
        from_end.max(from_start).max(FIRST_WRITE)
    }

    /// Returns whether a client expected the key to have a revision from before the WAL. An API server only expects
    /// revisions that it has read.
    pub fn predates_wal(&self, attempts: &[Attempt]) -> bool {
        let earlier = FIRST_WRITE..self.lowest_at(self.first_index);
        attempts.iter().filter_map(Attempt::expected_revision).any(|revision| earlier.contains(&revision))
    }
}

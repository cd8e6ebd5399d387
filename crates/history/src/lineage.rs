//! Compares an earlier snapshot with a new one. No user has named the earlier one, so equal IDs are not enough.

use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};

use crate::fingerprint::Fingerprint;
use crate::{Error, Snapshot};

/// What an earlier snapshot is to a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lineage {
    /// It is from another cluster, or from before a restore.
    Foreign,
    /// It has the same members, but no data are left to compare.
    Unproven,
    /// It has every revision of the new one.
    Superset,
    /// The new one has all its revisions, and more.
    Subset,
    /// Each has revisions that the other lacks.
    Predecessor,
}

impl Lineage {
    pub fn of(earlier: &Snapshot, new: &Snapshot) -> Result<Self, Error> {
        if !can_precede(earlier, new) {
            return Ok(Self::Foreign);
        }

        let fingerprint = Fingerprint::of(earlier)?;
        let Ok(last_shared) = fingerprint.compare(&Fingerprint::of(new)?) else { return Ok(Self::Foreign) };
        let has_values = fingerprint.records.iter().any(|(id, _)| !id.tombstone);
        if last_shared == 0 && has_values && !has_restored_value(earlier, new)? {
            return Ok(Self::Unproven);
        }

        Ok(if earlier.revision == new.revision {
            Self::Superset
        } else if earlier.compacted == new.compacted {
            Self::Subset
        } else {
            Self::Predecessor
        })
    }
}

/// Each revision takes a Raft entry. A restore keeps the revision, but resets the Raft index and the term.
fn can_precede(earlier: &Snapshot, new: &Snapshot) -> bool {
    let from = earlier.backend.consistent_position();
    let to = new.backend.consistent_position();
    let Ok(revisions) = u64::try_from(new.revision - earlier.revision) else { return false };

    earlier.members.iter().all(|id| new.has_member(*id))
        && earlier.compacted <= new.compacted
        && from.term <= to.term
        && from.index.saturating_add(revisions) <= to.index
}

/// After an accident that has deleted every key, the keys that an undo has created again are the only link.
fn has_restored_value(earlier: &Snapshot, new: &Snapshot) -> Result<bool, Error> {
    let hasher = RandomState::new();
    let mut created = HashSet::new();
    new.any_record(|_, kv| {
        created.extend((kv.version == 1).then(|| hasher.hash_one((&kv.key, &kv.value))));
        false
    })?;

    earlier.any_record(|id, kv| !id.tombstone && created.contains(&hasher.hash_one((&kv.key, &kv.value))))
}

//! Works out the state of the store before the first entry of the Raft log, from which the [`Model`] starts.
//!
//! A log that *starts empty* has the cluster's very first entry, so nothing precedes it. Otherwise its oldest segments
//! were purged or lost, and the state is derived from the database and from what later entries imply.
//!
//! An *anchor* is an entry whose revision is known. A *gap* is a range of revisions whose records may be lost.

use std::collections::{HashMap, HashSet};

use auth::AuthStore;
use backend::{BucketId, schema};

use super::Model;
use crate::{Error, Evidence};

/// The revision of a store that has never been written.
const EMPTY_REVISION: i64 = 1;

/// Returns the revision of the store. It is an estimate unless the log starts empty.
pub fn revision(evidence: &Evidence, auth: &AuthStore) -> Result<i64, Error> {
    let Evidence { database, log, survey, anchors, .. } = evidence;
    if log.starts_empty() {
        return Ok(EMPTY_REVISION);
    }
    let Some(first_anchor) = anchors.first() else { return Ok(database.last_revision()) };

    // Assume that each request up to the first anchor that can write has created a revision.
    let possible_writes = survey.writes.partition_point(|index| *index <= first_anchor.index);
    let estimate = (first_anchor.revision - possible_writes as i64).max(EMPTY_REVISION);

    // A trial run up to that anchor shows by how many revisions the estimate overshoots it.
    let mut trial = Model::new(evidence, auth, estimate);
    trial.follow(|model| model.anchors_passed > 0)?;
    let overshoot = trial.intervals[0].surplus.unwrap_or(0);
    Ok((estimate - overshoot).max(EMPTY_REVISION))
}

/// What the model can know about the keys. A revision of 0 means that there is no such limit.
pub struct Knowledge {
    /// Changes up to this revision may be in neither file.
    pub uncertain_until: i64,
    /// Changes up to this revision are not in the log.
    pub unlogged_until: i64,
    /// Whether a key without a record is known not to exist.
    pub knows_all_keys: bool,
}

/// `start` is the result of [`revision`].
pub fn knowledge(evidence: &Evidence, start: i64) -> Knowledge {
    let Evidence { database, log, anchors, .. } = evidence;
    if log.starts_empty() {
        return Knowledge { uncertain_until: 0, unlogged_until: 0, knows_all_keys: true };
    }
    // Nothing shows where the log continues the database.
    if anchors.is_empty() {
        return Knowledge { uncertain_until: start, unlogged_until: start, knows_all_keys: false };
    }

    let gaps: Vec<_> = database.history.gaps.iter().filter(|gap| gap.first <= start).collect();
    // A gap among compacted revisions hides keys, but no change to a key that has survived.
    let hiding_changes = gaps.iter().filter(|gap| gap.last > database.finished_compaction);
    Knowledge {
        uncertain_until: hiding_changes.map(|gap| gap.last.min(start)).max().unwrap_or(0),
        unlogged_until: start,
        // A later compaction has removed the keys that were deleted in between.
        knows_all_keys: gaps.is_empty() && database.compacted <= start,
    }
}

/// Returns whether authentication is enabled. `auth` holds the users and roles after the last entry.
pub fn is_auth_enabled(evidence: &Evidence, auth: &AuthStore) -> bool {
    match evidence.survey.auth_switches.first() {
        Some(first_switch) => !first_switch.enables,
        None => auth.is_enabled(),
    }
}

/// Returns whether each lease exists that the database or the log mentions.
pub fn leases(evidence: &Evidence) -> HashMap<i64, bool> {
    let stored = crate::output::stored_leases(&evidence.database);
    let mut exists: HashMap<_, _> = stored.map(|lease| (lease.id.0, true)).collect();

    // The first entry about a lease decides, so it is inserted last. The lease existed if that entry revokes it.
    for change in evidence.survey.leases.iter().rev() {
        let is_revocation = change.granted_ttl.is_none();
        exists.insert(change.id, is_revocation);
    }
    exists
}

/// Returns the active alarms, as member and type: the stored ones that no entry of the log raises.
pub fn alarms(evidence: &Evidence) -> HashSet<(u64, i32)> {
    let stored = evidence.database.rows(BucketId::Alarm).filter_map(|(key, _)| schema::parse_alarm_key(key));
    let stored = stored.map(|(member, kind)| (member.0, kind));
    stored.filter(|alarm| !evidence.survey.raised_alarms.contains(alarm)).collect()
}

//! Keeps an undo from restoring only the losers of an election.
//!
//! The keys with leases in one folder may be its candidates. If one of them stays deleted, another must not return and win
//! in its place. A key that has expired is no candidate any more.

use std::collections::HashMap;

use super::Deletion;
use crate::{Scope, folder};

/// Marks the keys that have existed together with a withheld lock, or behind a key that is not selected.
/// `all` is in the order of deletion.
pub(super) fn mark_rivals(all: &mut [Deletion], scope: &Scope) {
    let mut last_locks = HashMap::new();
    let mut first_unselected = HashMap::new();
    for deletion in all.iter().filter(|one| one.before.lease != 0 && !one.request.has_expired) {
        let folder = folder(&deletion.key).to_vec();
        if !scope.selects(&deletion.key) {
            let first = first_unselected.entry(folder).or_insert(deletion.seniority());
            *first = deletion.seniority().min(*first);
        } else if deletion.before.is_lock && !scope.names(&deletion.key) {
            last_locks.insert(folder, deletion.sequence());
        }
    }

    for deletion in all.iter_mut().filter(|one| one.before.lease != 0 && one.before.object.is_none()) {
        let (folder, seniority) = (folder(&deletion.key), deletion.seniority());
        let has_met_lock = last_locks.get(folder).is_some_and(|deleted| seniority.created <= *deleted);
        let is_behind = first_unselected.get(folder).is_some_and(|first| *first < seniority);

        // The mark stays, because the caller drops the deletions that are not selected.
        deletion.grouping.has_rival |= has_met_lock || is_behind;
    }
}

//! Finds the keys that were overwritten just before or during an incident, and so may be part of the accident.
//!
//! Only the last edit of each key counts. Reversing an earlier one would discard a later write.

use std::collections::HashMap;

use bytes::Bytes;

use crate::area::Area;
use crate::churn::TRANSIENT;
use crate::incident::MAX_PAUSE_REVISIONS;
use crate::segment::{Object, Version};
use crate::{Journal, Revisions, Scope, Selection, Selector, helm};

/// Resources whose updates usually come from Kubernetes itself, and which have no generation that would tell.
const UPDATED_BY_KUBERNETES: [&str; 9] = [
    "endpoints",
    "horizontalpodautoscalers",
    "minions",
    "namespaces",
    "persistentvolumeclaims",
    "persistentvolumes",
    "pods",
    "ranges",
    "resourcequotas",
];
/// One command selects at most this many keys, so that a shell can run it.
const MAX_COMMAND_KEYS: usize = 200;

#[derive(Clone)]
pub struct Overwrites {
    pub keys: Vec<Bytes>,
    /// From the first edit to the last status update.
    pub revisions: Revisions,
}

impl Overwrites {
    /// Returns a selection for each command. A prefix would also reverse what was created and deleted meanwhile.
    /// No argument of a command can name a key with a zero byte, so those are left out.
    pub fn selections(&self) -> Vec<Selection> {
        let keys =
            Vec::from_iter(self.keys.iter().filter(|key| !key.contains(&0)).cloned().map(Selector::Single));
        keys.chunks(MAX_COMMAND_KEYS).map(|keys| Selection(keys.to_vec())).collect()
    }
}

/// The last edits of the selected keys, in ascending order.
pub(crate) struct LastEdits<'a>(HashMap<Area, Vec<LastEdit<'a>>>);

struct LastEdit<'a> {
    key: &'a Bytes,
    revision: i64,
    version: &'a Version,
}

impl<'a> LastEdits<'a> {
    pub fn new(journal: &'a Journal, scope: &Scope) -> Self {
        let is_known = |revision: &i64| {
            journal.revisions().contains(*revision) && !journal.has_gap_in(Revisions::only(*revision))
        };

        let mut areas = HashMap::<_, Vec<_>>::new();
        for (key, version) in &journal.end.keys {
            if let Some(revision) = version.edits.last().filter(is_known)
                && scope.selects(key)
                && !is_routine(scope, key, version.object, version.lease)
            {
                let edit = LastEdit { key, revision, version };
                areas.entry(Area::of_version(scope, key, version)).or_default().push(edit);
            }
        }
        areas.values_mut().for_each(|edits| edits.sort_by_key(|edit| edit.revision));
        Self(areas)
    }

    /// Returns the edits in `incident`, and those from `earliest` on that lead up to it without a pause.
    pub fn around(&self, area: &Area, incident: Revisions, earliest: i64) -> Vec<Overwrites> {
        let edits = self.0.get(area).map_or(&[][..], Vec::as_slice);
        let end = edits.partition_point(|edit| edit.revision <= incident.last);
        let mut start = end;
        let mut next = incident.first;
        while start > 0 && edits[start - 1].revision >= earliest.max(next - MAX_PAUSE_REVISIONS) {
            start -= 1;
            next = next.min(edits[start].revision);
        }

        let mut found = Vec::<Overwrites>::new();
        for edit in edits[start..end].iter().filter(|edit| helm::Record::of(edit.key).is_none()) {
            let revisions = Revisions { first: edit.revision, last: edit.version.record.main };
            // Reversing a range that includes the creation of a key would delete it.
            match found.last_mut().filter(|last| edit.version.create_revision < last.revisions.first) {
                Some(last) => {
                    last.keys.push(edit.key.clone());
                    last.revisions = last.revisions.spanning(revisions);
                }
                None => found.push(Overwrites { keys: vec![edit.key.clone()], revisions }),
            }
        }
        found
    }
}

/// Returns the record that an uninstall has marked at `revision` but not deleted, as with `--keep-history`.
pub(crate) fn kept_helm_record(journal: &Journal, revision: i64) -> Option<Overwrites> {
    let index = journal.entries.binary_search_by_key(&revision, |entry| entry.revisions.first).ok()?;
    let key = &journal.entries[index].edits.iter().find(|edit| helm::Record::of(&edit.key).is_some())?.key;
    let kept = journal.end.keys.get(key).filter(|version| version.create_revision < revision)?;
    let revisions = Revisions { first: revision, last: kept.record.main };
    Some(Overwrites { keys: vec![key.clone()], revisions })
}

/// Returns whether the updates of such a key are ordinary work.
pub(crate) fn is_routine(scope: &Scope, key: &[u8], object: Option<Object>, lease: i64) -> bool {
    let Some(object) = object else { return lease != 0 || key == b"compact_rev_key" };
    let is_updated_by_kubernetes = scope.roots.locate(key).is_some_and(|location| {
        location.definition_key().is_none() && UPDATED_BY_KUBERNETES.contains(&location.resource)
    });
    object.has_owner || object.is_terminating || is_updated_by_kubernetes || scope.is_any_of(key, &TRANSIENT)
}

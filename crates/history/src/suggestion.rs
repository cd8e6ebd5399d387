//! Chooses the undo that a search suggests.
//!
//! In order of preference, it reverses the deletion of a Namespace or a CRD, the revision that deleted the most keys, or
//! the last change. Kubernetes begins a deletion with the put that sets `deletionTimestamp`, so the range starts there.

use std::collections::HashMap;
use std::io;

use bytes::Bytes;
use kubeobject::{Lifecycle, Location};

use crate::{Action, Cause, Change, Revisions, Row, Selection, Selector, escaped};

/// The most Namespaces and CRDs for which an undo is suggested. The last ones are kept.
const MAX_CONTAINERS: usize = 20;

#[derive(Clone, Debug)]
pub enum Suggestion {
    Undo {
        selection: Selection,
        revisions: Revisions,
    },
    /// Why no range can be suggested.
    Withheld(String),
}

struct Candidate {
    key: Bytes,
    selection: Selection,
    start: Start,
    last: i64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Start {
    At(i64),
    /// The deletion was requested before the replayed revisions.
    Earlier,
    Encrypted,
    /// The deletion was requested, and has not finished.
    Unfinished,
}

#[derive(Default)]
pub(crate) struct Suggester {
    /// The revision at which the deletion of each terminating object was requested.
    requested: HashMap<Bytes, i64>,
    containers: Vec<Candidate>,
    /// The best other candidate, and the number of keys that it deleted.
    other: Option<(Candidate, usize)>,
}

impl Suggester {
    /// Call this for every row, including those that the filters hide.
    pub fn observe(&mut self, row: &Row<'_>, selection: &Selection, is_reported: bool) -> io::Result<()> {
        if is_reported {
            self.consider(row, selection)?;
        }

        for Change { key, action } in &row.changes {
            match action {
                // Copy the key, so that it does not keep its whole chunk in memory.
                Action::RequestDeletion => {
                    self.requested.insert(key.to_vec().into(), row.revisions.first);
                }
                Action::Delete => _ = self.requested.remove(key),
                Action::Create | Action::Update => {}
            }
        }
        Ok(())
    }

    fn consider(&mut self, row: &Row<'_>, selection: &Selection) -> io::Result<()> {
        let deletions = || row.changes.iter().filter(|change| change.action.is_deletion());
        // An API server changes one object in each revision. Any other deletion is reversed as it was selected.
        let is_by_api_server = row.changes.len() == 1 || row.cause == Cause::Gap;
        for change in deletions().filter(|_| is_by_api_server) {
            let Some(contents) = container(&change.key) else { continue };
            self.containers.retain(|earlier| earlier.key != change.key);
            self.containers.push(self.candidate(row, change, contents)?);
            self.containers.drain(..self.containers.len().saturating_sub(MAX_CONTAINERS));
        }

        let deleted = deletions().count();
        if self.other.as_ref().is_none_or(|(_, most)| deleted >= *most) {
            let candidate = match &row.changes[..] {
                [only] if Location::of(&only.key).is_some() => {
                    self.candidate(row, only, Selection(vec![Selector::Key(only.key.clone())]))?
                }
                changes => Candidate {
                    key: changes[0].key.clone(),
                    selection: selection.clone(),
                    start: Start::At(row.revisions.first),
                    last: row.revisions.last,
                },
            };
            self.other = Some((candidate, deleted));
        }
        Ok(())
    }

    fn candidate(&self, row: &Row<'_>, change: &Change, selection: Selection) -> io::Result<Candidate> {
        let start = match change.action {
            Action::Create | Action::Update => Start::At(row.revisions.first),
            Action::RequestDeletion => Start::Unfinished,
            Action::Delete => match row.before(change)?.and_then(|kv| Lifecycle::of(&kv.key, &kv.value)) {
                Some(object) if object.is_encrypted => Start::Encrypted,
                Some(object) if object.is_terminating => self.start_of(&change.key),
                _ => Start::At(row.revisions.first),
            },
        };
        Ok(Candidate { key: change.key.to_vec().into(), selection, start, last: row.revisions.last })
    }

    fn start_of(&self, key: &Bytes) -> Start {
        self.requested.get(key).map_or(Start::Earlier, |revision| Start::At(*revision))
    }

    fn chosen(&mut self) -> &mut [Candidate] {
        match &mut self.other {
            Some((other, _)) if self.containers.is_empty() => std::slice::from_mut(other),
            _ => &mut self.containers,
        }
    }

    /// Returns whether a deletion began before the replayed revisions.
    pub fn needs_earlier(&mut self) -> bool {
        self.chosen().iter().any(|candidate| candidate.start == Start::Earlier)
    }

    /// Looks for the start of such deletions in the preceding revisions.
    pub fn add_earlier(&mut self, earlier: &Self) {
        for candidate in self.chosen().iter_mut().filter(|candidate| candidate.start == Start::Earlier) {
            candidate.start = earlier.start_of(&candidate.key);
        }
    }

    pub fn finish(mut self) -> Vec<Suggestion> {
        let suggest = |Candidate { key, selection, start, last }: &Candidate| {
            let reason = match *start {
                Start::At(first) => {
                    return Suggestion::Undo {
                        selection: selection.clone(),
                        revisions: Revisions { first, last: *last },
                    };
                }
                Start::Earlier => "the archive does not show when its deletion was requested",
                Start::Encrypted => {
                    "its value is encrypted, which hides whether an earlier write requested its deletion"
                }
                Start::Unfinished => {
                    "the listed changes do not include the end of its deletion. Search again without filters when it is gone"
                }
            };
            Suggestion::Withheld(format!("No undo is suggested for {}: {reason}.", escaped(key)))
        };
        self.chosen().iter().map(suggest).collect()
    }
}

/// If the key is that of a Namespace or a CRD, selects it and everything that is deleted with it.
pub fn container(key: &[u8]) -> Option<Selection> {
    let object = Location::of(key)?;
    if object.is_namespace() {
        return Selection::new(vec![Selector::Namespace(object.name.to_owned().into())]).ok();
    }

    let prefix = object.custom_resource_prefix()?;
    Some(Selection(vec![Selector::Key(key.to_vec().into()), Selector::Prefix(prefix.into())]))
}

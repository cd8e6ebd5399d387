//! Divides the deletions in a WAL by the rules for incidents, so that a user can leave out the intended ones.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use bytes::Bytes;

use super::WalFindings;
use crate::{Deletion, Deletions, Revisions, Selection};

/// A longer command is not worth printing, and finding it would take quadratic time.
const MAX_SELECTORS: usize = 200;

pub struct WalGroup {
    /// The Raft indexes at which its deletions began.
    pub indexes: Revisions,
    /// Its unverified keys.
    pub keys: BTreeSet<Bytes>,
    /// Those, and the keys that exist again.
    members: BTreeSet<Bytes>,
    /// How many of the keys were meant to last.
    lasting: usize,
}

/// Returns the groups that have an unverified key, the largest first.
pub fn divide(deletions: &Deletions, unverified: &BTreeSet<Bytes>) -> Vec<WalGroup> {
    let is_lasting = |deletion: &Deletion| {
        deletions.is_lasting(deletion) && deletion.value(Revisions::ALL).is_ok_and(|kv| kv.lease == 0)
    };

    let mut groups = Vec::new();
    for run in deletions.runs() {
        let offered = Vec::from_iter(run.members.iter().filter(|member| unverified.contains(&member.key)));
        let indexes = offered.iter().map(|member| Revisions::only(member.began)).reduce(Revisions::spanning);
        groups.extend(indexes.map(|indexes| WalGroup {
            indexes,
            keys: offered.iter().map(|member| member.key.clone()).collect(),
            members: run.keys,
            lasting: offered.iter().filter(|member| is_lasting(member)).count(),
        }));
    }

    groups.sort_by_key(|group| Reverse((group.lasting, group.keys.len(), group.indexes.first)));
    groups
}

impl WalFindings {
    /// Selects the keys of one group and of no other. Returns `None` if that takes too many flags.
    pub fn selection_of(&self, group: &WalGroup) -> Option<Selection> {
        let members = self.deletions.all.iter().filter(|deletion| group.members.contains(&deletion.key));
        self.deletions.narrowed(&Vec::from_iter(members), &group.members, Revisions::ALL, MAX_SELECTORS)
    }

    /// Offers only the keys of the groups with these numbers, which start at 1.
    pub fn choose_only(&mut self, numbers: &BTreeSet<usize>) {
        for (number, group) in (1..).zip(std::mem::take(&mut self.groups)) {
            if numbers.contains(&number) {
                self.groups.push(group);
            } else {
                self.not_chosen += group.keys.iter().filter(|key| self.unverified.remove(*key)).count();
            }
        }
    }
}

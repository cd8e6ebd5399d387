//! Finds the selection with which an undo of an incident's revisions leaves out the other incidents in them.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::area::Area;
use crate::{Deletion, Deletions, Revisions, Selection, Selector};

impl Deletions {
    /// `members` are the deletions of the incident, and `keys` are their keys. Returns `None` if it needs more selectors
    /// than `limit`.
    pub(crate) fn narrowed(
        &self,
        members: &[&Deletion],
        keys: &BTreeSet<Bytes>,
        revisions: Revisions,
        limit: usize,
    ) -> Option<Selection> {
        let start = self.all.partition_point(|deletion| deletion.began < revisions.first);
        let meanwhile = self.all[start..].iter().take_while(|deletion| deletion.began <= revisions.last);
        let others =
            Vec::from_iter(meanwhile.filter(|deletion| !deletion.is_churn && !keys.contains(&deletion.key)));
        if !others.iter().any(|other| self.is_chosen(other, revisions)) {
            return Some(self.scope.selection.clone());
        }

        let selects = |selector: &Selector, deletion: &Deletion| {
            selector.contains_under(&self.scope.roots, &deletion.key)
        };
        // A deletion whose origin is not selected becomes an origin itself.
        let revives = |selector: &Selector, other: &Deletion| {
            selects(selector, other)
                && (self.is_chosen(other, revisions) || !selects(selector, self.origin(other)))
        };

        let mut selectors = Vec::new();
        for member in members {
            if self.is_deleted_with_origin(member)
                || selectors.iter().rev().any(|selector| selects(selector, member))
            {
                continue;
            }
            if selectors.len() == limit {
                return None;
            }

            let mut wide = self.wide_selectors(member).into_iter();
            let exact = wide.find(|selector| !others.iter().any(|other| revives(selector, other)));
            selectors.push(exact.unwrap_or_else(|| Selector::Key(member.key.clone())));
        }
        Some(Selection(selectors))
    }

    /// Selecting a Namespace or a CRD also selects what was deleted with it.
    fn is_deleted_with_origin(&self, deletion: &Deletion) -> bool {
        let object = self.scope.roots.locate(&deletion.key);
        object.is_some_and(|object| object.container_keys().any(|key| self.origin(deletion).key == key))
    }

    /// Returns the selectors within the user's selection that include the key, the widest first.
    fn wide_selectors(&self, deletion: &Deletion) -> Vec<Selector> {
        let key = &deletion.key;
        let selected = &self.scope.selection.0;
        let covers = |folder: &[u8]| {
            selected
                .iter()
                .any(|selector| matches!(selector, Selector::Prefix(prefix) if folder.starts_with(prefix)))
        };
        let folders = (1..key.len()).filter(|end| key[*end] == b'/').map(|slash| key.slice(..=slash));
        let mut prefixes = folders.filter(|folder| covers(folder)).map(Selector::Prefix);

        match Area::of_object(&self.scope, key) {
            Area::Keys => prefixes.collect(),
            Area::Cluster { .. } => Vec::from_iter(prefixes.next_back()),
            Area::Namespace { root, name } => {
                let whole = Selector::Namespace(name.into());
                let is_selected = covers(root.as_bytes()) || selected.contains(&whole);
                is_selected.then_some(whole).into_iter().chain(prefixes.next_back()).collect()
            }
        }
    }
}

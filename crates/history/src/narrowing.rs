//! Finds the selection with which an undo of an incident leaves out the other incidents that it would reach.

use std::collections::{BTreeSet, HashMap, HashSet};

use bytes::Bytes;

use crate::area::Area;
use crate::incident::Run;
use crate::{Deletion, Deletions, Revisions, Selection, Selector};

/// For each selector, the number of some keys that it includes.
pub(crate) type Counts = HashMap<Selector, usize>;

impl Deletions {
    /// An undo of `revisions` reaches the incidents in them. In a gap, those include what a WAL has dated.
    pub(crate) fn narrowed_within(&self, run: &Run<'_>, revisions: Revisions) -> Selection {
        let start = self.all.partition_point(|deletion| deletion.sequence().revision < revisions.first);
        let meanwhile =
            self.all[start..].iter().take_while(|deletion| deletion.sequence().revision <= revisions.last);
        let others =
            meanwhile.filter(|deletion| !deletion.grouping.is_churn && !run.keys.contains(&deletion.key));
        let is_reached = |other: &Deletion| other.is_unverified() || self.is_chosen(other, revisions);
        if !others.clone().any(is_reached) {
            return self.scope.selection.clone();
        }

        let mut too_wide = HashSet::new();
        for other in others {
            // A deletion whose origin is not selected becomes an origin itself.
            too_wide.extend(self.selectors_of(&other.key).filter(|selector| {
                is_reached(other) || !selector.contains_under(&self.scope.roots, &self.origin(other).key)
            }));
        }
        self.narrowed(run, |selector| too_wide.contains(selector))
    }

    /// An unverified incident has no revisions, so its undo reaches all incidents. `all` counts their keys.
    pub(crate) fn narrowed_among(&self, run: &Run<'_>, all: &Counts) -> Selection {
        let own = self.count(&run.keys);
        if own == *all {
            return self.scope.selection.clone();
        }
        self.narrowed(run, |selector| own.get(selector) < all.get(selector))
    }

    pub(crate) fn count(&self, keys: &BTreeSet<Bytes>) -> Counts {
        let mut counts = Counts::from([(Selector::Prefix(Bytes::new()), keys.len())]);
        for selector in keys.iter().flat_map(|key| self.selectors_of(key)) {
            *counts.entry(selector).or_default() += 1;
        }
        counts
    }

    fn narrowed(&self, run: &Run<'_>, is_too_wide: impl Fn(&Selector) -> bool) -> Selection {
        let mut selectors = Vec::new();
        let mut used = HashSet::new();
        for member in run.members.iter().filter(|member| !self.is_deleted_with_origin(member)) {
            if !self.selectors_of(&member.key).any(|selector| used.contains(&selector)) {
                let wide = self.wide_selectors(&member.key).into_iter().find(|wide| !is_too_wide(wide));
                let selector = wide.unwrap_or_else(|| self.selector_of_only(&member.key));
                used.insert(selector.clone());
                selectors.push(selector);
            }
        }
        Selection(selectors)
    }

    /// Repeats the user's own `--exact-key`, but never adds one.
    fn selector_of_only(&self, key: &Bytes) -> Selector {
        if self.scope.names(key) { Selector::Key(key.clone()) } else { Selector::Single(key.clone()) }
    }

    /// Selecting a Namespace or a CRD also selects what was deleted with it.
    fn is_deleted_with_origin(&self, deletion: &Deletion) -> bool {
        let object = self.scope.roots.locate(&deletion.key);
        object.is_some_and(|object| object.container_keys().any(|key| self.origin(deletion).key == key))
    }

    /// Returns the key's namespace and its folders, the widest first.
    fn selectors_of(&self, key: &Bytes) -> impl Iterator<Item = Selector> {
        let namespace = match Area::of_object(&self.scope, key) {
            Area::Namespace { name, .. } => Some(Selector::Namespace(name.into())),
            Area::Keys | Area::Cluster { .. } => None,
        };
        let slashes = (1..key.len()).filter(|end| key[*end] == b'/');
        namespace.into_iter().chain(slashes.map(|slash| Selector::Prefix(key.slice(..=slash))))
    }

    /// Returns those that are within the user's selection. For an object, only its innermost folder counts.
    fn wide_selectors(&self, key: &Bytes) -> Vec<Selector> {
        let selected = &self.scope.selection.0;
        let covers = |folder: &[u8]| {
            selected.iter().any(|one| matches!(one, Selector::Prefix(prefix) if folder.starts_with(prefix)))
        };
        let prefixes =
            self.selectors_of(key).filter(|one| matches!(one, Selector::Prefix(folder) if covers(folder)));

        match Area::of_object(&self.scope, key) {
            Area::Keys => prefixes.collect(),
            Area::Cluster { .. } => Vec::from_iter(prefixes.last()),
            Area::Namespace { root, name } => {
                let whole = Selector::Namespace(name.into());
                let is_selected = covers(root.as_bytes()) || selected.contains(&whole);
                is_selected.then_some(whole).into_iter().chain(prefixes.last()).collect()
            }
        }
    }
}

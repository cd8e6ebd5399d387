//! Finds the origin of each deletion: that of its owner, its Namespace or its CRD, or else the deletion itself.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use super::Deletion;
use super::rivals::mark_rivals;
use crate::incident::MAX_PAUSE_REVISIONS;
use crate::{Incident, Revisions, Scope, churn};

/// Owner references can form a cycle.
const MAX_CAUSES: usize = 16;

pub struct Deletions {
    pub scope: Scope,
    /// In the order in which they began.
    pub all: Vec<Deletion>,
}

impl Deletions {
    pub fn new(scope: Scope, all: Vec<Deletion>) -> Self {
        let mut deletions = Self { scope, all: Vec::new() };
        deletions.extend(all);
        deletions
    }

    /// Adds deletions, and determines all origins again.
    pub fn extend(&mut self, more: Vec<Deletion>) {
        self.all.extend(more);
        self.all.sort_by_key(Deletion::sequence);
        mark_rivals(&mut self.all, &self.scope);

        // A key that is not selected matters only if it was deleted with its Namespace or CRD.
        let mut containers = self.containers().into_iter();
        self.all
            .retain(|deletion| containers.next().flatten().is_some() || self.scope.selects(&deletion.key));

        let revisions = self.all.chunk_by_mut(|one, next| one.began == next.began);
        for deletion in revisions.filter(|together| together.len() > 1).flatten() {
            deletion.grouping.is_bulk = !deletion.is_in_gap || deletion.is_unverified();
        }

        let causes = self.owners().into_iter().zip(self.containers());
        let causes = Vec::from_iter(causes.map(|(owner, container)| owner.or(container)));
        for index in 0..self.all.len() {
            let mut chain = std::iter::successors(Some(index), |effect| causes[*effect]).take(MAX_CAUSES);
            self.all[index].grouping.origin = chain.find(|cause| causes[*cause].is_none()).unwrap_or(index);
            let deletion = &self.all[index];
            self.all[index].grouping.is_churn = churn::is_churn(&self.scope, deletion, self.origin(deletion));
        }
    }

    pub fn origin(&self, deletion: &Deletion) -> &Deletion {
        &self.all[deletion.grouping.origin]
    }

    /// Returns whether an undo of `revisions` includes the deletion.
    pub fn is_chosen(&self, deletion: &Deletion, revisions: Revisions) -> bool {
        let origin = self.origin(deletion);
        revisions.contains(origin.began.number()) && !origin.grouping.is_excluded
    }

    /// Leaves all other incidents out of an undo, even if they are in its revisions.
    pub fn choose_only(&mut self, incidents: &[Incident]) {
        let origins = BTreeSet::from_iter(incidents.iter().flat_map(|incident| &incident.origins));
        let areas = HashSet::<_>::from_iter(incidents.iter().map(|incident| &incident.area));
        let listed = self.all.iter().filter(|deletion| !deletion.grouping.is_churn);
        let listed_origins = BTreeSet::from_iter(listed.map(|deletion| deletion.grouping.origin));

        for (index, deletion) in self.all.iter_mut().enumerate() {
            let is_other = listed_origins.contains(&index) || !areas.contains(deletion.area());
            deletion.grouping.is_excluded = is_other && !origins.contains(&index);
        }
    }

    /// For each deletion, finds that of its Namespace or CRD if it was under way.
    fn containers(&self) -> Vec<Option<usize>> {
        let by_key =
            self.index_by(|deletion| Some(&deletion.key[..]).filter(|key| self.scope.is_container(key)));
        let find = |deletion: &Deletion| {
            let keys = self.scope.roots.locate(&deletion.key)?.container_keys();
            keys.filter_map(|key| by_key.get(key.as_bytes())).find_map(|indexes| {
                let over = indexes.partition_point(|index| self.all[*index].end() < deletion.sequence());
                indexes.get(over).copied().filter(|index| self.all[*index].is_in_effect_at(deletion))
            })
        };
        self.all.iter().map(find).collect()
    }

    /// For each deletion, finds that of its last owner. The garbage collector spares an object while any owner exists.
    fn owners(&self) -> Vec<Option<usize>> {
        let by_uid = self.index_by(Deletion::uid);
        let services = self.index_by(|deletion| self.service_name(deletion, "/services/specs/"));
        // A WAL can show a deletion without the value, and so without the UID.
        let without_value = self.index_by(|deletion| (!deletion.has_value()).then_some(&deletion.key[..]));

        let find = |deletion: &Deletion| {
            if deletion.grouping.is_bulk {
                return None;
            }

            let is_cause = |index: &usize| self.all[*index].is_in_effect_at(deletion);
            let is_recent = |index: &usize| {
                let cause = &self.all[*index];
                cause.ended.unwrap_or(cause.began).number().abs_diff(deletion.began.number())
                    <= MAX_PAUSE_REVISIONS as u64
            };
            // Endpoints name no owner, but Kubernetes deletes them right after their Service.
            if let Some(name) = self.service_name(deletion, "/services/endpoints/") {
                return services.get(&name)?.iter().copied().filter(is_recent).rfind(is_cause);
            }

            let owners = &deletion.before.object.as_ref()?.owners;
            let deleted = owners.iter().map(|owner| {
                if let Some(indexes) = by_uid.get(&*owner.uid) {
                    return indexes.iter().copied().rfind(is_cause);
                }

                let keys = owner.likely_keys(&self.scope.roots.locate(&deletion.key)?);
                let indexes = keys.iter().find_map(|key| without_value.get(key.as_bytes()))?;
                indexes.iter().copied().filter(is_recent).rfind(is_cause)
            });
            deleted.collect::<Option<Vec<_>>>()?.into_iter().max()
        };
        self.all.iter().map(find).collect()
    }

    /// Returns the parts of an object's key before and after `folder`, which a Service shares with its Endpoints.
    fn service_name<'a>(&self, deletion: &'a Deletion, folder: &str) -> Option<(&'a str, &'a str)> {
        self.scope.roots.locate(&deletion.key)?;
        std::str::from_utf8(&deletion.key).ok()?.split_once(folder)
    }

    fn index_by<'a, K: Ord>(&'a self, key: impl Fn(&'a Deletion) -> Option<K>) -> BTreeMap<K, Vec<usize>> {
        let mut indexes = BTreeMap::<_, Vec<_>>::new();
        for (index, deletion) in self.all.iter().enumerate() {
            if let Some(key) = key(deletion) {
                indexes.entry(key).or_default().push(index);
            }
        }
        indexes.values_mut().for_each(|same| same.sort_by_key(|index| self.all[*index].end()));
        indexes
    }
}

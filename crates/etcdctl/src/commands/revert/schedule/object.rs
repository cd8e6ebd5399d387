//! Decides at which stage each Kubernetes object is written.

use std::collections::HashMap;

use history::{Keys, Scope, decode_object};
use kubeobject::{Lifecycle, Location};

use crate::commands::revert::plan::Change;

const DATA: [&str; 3] = ["persistentvolumes", "persistentvolumeclaims", "secrets"];
/// Workloads, and the webhooks that would block requests without them.
const WORKLOADS: [&str; 11] = [
    "controllers",
    "cronjobs",
    "daemonsets",
    "deploymentconfigs",
    "deployments",
    "jobs",
    "mutatingwebhookconfigurations",
    "pods",
    "replicasets",
    "statefulsets",
    "validatingwebhookconfigurations",
];
/// Owner references can form a cycle.
const MAX_DEPTH: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    Containers,
    /// Kubernetes deletes a token's Secret if its ServiceAccount is missing.
    ServiceAccounts,
    /// Volumes, claims, Secrets, and all else that workloads may need.
    Dependencies,
    /// The workloads that own volumes, claims or Secrets, which other workloads may need.
    DataOwners,
    Workloads,
    DeleteWorkloads,
    DeleteDependencies,
    DeleteContainers,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stage {
    pub phase: Phase,
    /// The length of the chain of prerequisites within the phase.
    depth: usize,
}

pub struct Object<'a> {
    pub change: &'a Change,
    /// `None` under an unknown key root.
    pub location: Option<Location<'a>>,
    pub lifecycle: Lifecycle,
    pub stage: Stage,
    /// The indexes of the objects that it must not precede.
    pub prerequisites: Vec<usize>,
    is_prerequisite: bool,
    is_replaceable: bool,
}

/// Determines the prerequisites and stages, and returns the indexes of the objects in the order of their stages.
pub fn order(objects: &mut [Object<'_>]) -> Vec<usize> {
    link(objects);

    let mut needed = Vec::from_iter((0..objects.len()).filter(|index| objects[*index].holds_data()));
    let mut is_visited = vec![false; objects.len()];
    while let Some(index) = needed.pop() {
        let object = &mut objects[index];
        if object.stage.phase == Phase::Workloads {
            object.stage.phase = Phase::DataOwners;
        }
        if !std::mem::replace(&mut is_visited[index], true) {
            needed.extend(&object.prerequisites);
        }
    }

    for _ in 0..MAX_DEPTH {
        for index in 0..objects.len() {
            let earlier = objects[index].prerequisites.iter().map(|first| objects[*first].stage);
            let following = earlier.map(|stage| Stage { depth: stage.depth + 1, ..stage });
            objects[index].stage = following.fold(objects[index].stage, Stage::max);
        }
    }

    // Of the ReplicaSets of a Deployment, the one with Pods comes first.
    let mut order = Vec::from_iter(0..objects.len());
    order.sort_by_key(|index| (objects[*index].stage, !objects[*index].is_prerequisite));
    order
}

fn link(objects: &mut [Object<'_>]) {
    let mut by_key = HashMap::new();
    let mut by_uid = HashMap::new();
    for (index, object) in objects.iter().enumerate() {
        by_key.insert(object.change.key.clone(), index);
        by_uid.extend(object.lifecycle.uid.clone().map(|uid| (uid, index)));
    }

    for index in 0..objects.len() {
        let object = &objects[index];
        let owners = object.lifecycle.owners.iter().filter_map(|owner| by_uid.get(&owner.uid));
        let companion = object.companion_key().and_then(|key| by_key.get(key.as_bytes()));
        let is_alike = |first: &usize| objects[*first].change.then.is_some() == object.change.then.is_some();
        let prerequisites = owners.chain(companion).copied().filter(is_alike);
        let mut prerequisites = Vec::from_iter(
            prerequisites.filter(|first| objects[*first].stage.phase != Phase::DeleteContainers),
        );

        // An owner can delay a ServiceAccount beyond its phase. Its tokens must then wait too.
        let is_delayed = |account: &usize| {
            let mut owners =
                objects[*account].lifecycle.owners.iter().filter_map(|owner| by_uid.get(&owner.uid));
            owners.any(|owner| objects[*owner].stage.phase > Phase::ServiceAccounts)
        };
        let account = object.service_account_key().and_then(|key| by_key.get(key.as_bytes())).copied();
        let account =
            account.filter(|account| objects[*account].is_created() && !prerequisites.contains(account));
        prerequisites.extend(account.filter(is_delayed));

        for first in &prerequisites {
            objects[*first].is_prerequisite = true;
        }
        objects[index].prerequisites = prerequisites;
    }
}

impl<'a> Object<'a> {
    /// Returns `None` unless the change writes, replaces or deletes an object.
    pub fn new(change: &'a Change, scope: &Scope, now: &Keys) -> Option<Self> {
        let lifecycle = change.then.iter().chain(now.get(&change.key)).find_map(|kv| scope.object(kv))?;
        let mut object = Self {
            change,
            location: scope.roots.locate(&change.key),
            is_replaceable: scope.is_replaceable(&change.key, &lifecycle),
            lifecycle,
            stage: Stage { phase: Phase::Containers, depth: 0 },
            prerequisites: Vec::new(),
            is_prerequisite: false,
        };
        object.stage.phase = object.own_phase();
        Some(object)
    }

    fn own_phase(&self) -> Phase {
        let is_container = self.location.is_some_and(|location| location.is_container());
        let is_workload = self.is_any_of(&WORKLOADS) || self.is_custom();
        match self.change.then {
            Some(_) if is_container || self.is_namespace_default() => Phase::Containers,
            Some(_) if self.is_any_of(&["serviceaccounts"]) => Phase::ServiceAccounts,
            Some(_) if is_workload || self.is_registration() => Phase::Workloads,
            Some(_) => Phase::Dependencies,
            None if is_container => Phase::DeleteContainers,
            None if is_workload => Phase::DeleteWorkloads,
            None => Phase::DeleteDependencies,
        }
    }

    /// Returns the key of the object that this one belongs to without an owner reference.
    fn companion_key(&self) -> Option<String> {
        let location @ Location { root, name, .. } = self.location?;
        match (location.group, location.resource) {
            (Some("services"), "endpoints") => {
                Some(format!("{root}services/specs/{}/{name}", location.namespace?))
            }
            (None, "persistentvolumes") => {
                let volume = decode_object(self.change.then.as_ref()?)?;
                let claim = |field: &str| volume["spec"]["claimRef"][field].as_str();
                Some(format!("{root}persistentvolumeclaims/{}/{}", claim("namespace")?, claim("name")?))
            }
            _ => location.namespace_key().filter(|_| self.is_namespace_default()),
        }
    }

    /// For the Secret of a token, returns the key of its ServiceAccount.
    pub fn service_account_key(&self) -> Option<String> {
        let location = self.location.filter(|_| self.is_any_of(&["secrets"]))?;
        let secret = decode_object(self.change.then.as_ref()?)?;
        let name = secret["metadata"]["annotations"]["kubernetes.io/service-account.name"].as_str()?;
        Some(format!("{}serviceaccounts/{}/{name}", location.root, location.namespace?))
    }

    pub fn namespace(&self) -> Option<&'a str> {
        self.location?.namespace
    }

    pub fn is_any_of(&self, resources: &[&str]) -> bool {
        self.location.is_some_and(|location| location.is_any_of(resources))
    }

    pub fn is_created(&self) -> bool {
        self.change.mod_revision == 0
    }

    pub fn is_custom(&self) -> bool {
        self.location.is_some_and(|location| location.definition_key().is_some())
    }

    pub fn holds_data(&self) -> bool {
        self.is_any_of(&DATA)
    }

    /// Returns whether controllers create the object in every namespace.
    pub fn is_namespace_default(&self) -> bool {
        self.location.is_some_and(|Location { group, resource, name, .. }| {
            matches!(
                (group, resource, name),
                (None, "serviceaccounts", "default") | (None, "configmaps", "kube-root-ca.crt")
            )
        })
    }

    /// Returns whether the API server creates such objects for CRDs and Services, even if all controllers are stopped.
    fn is_registration(&self) -> bool {
        self.is_any_of(&["ipaddresses"])
            || self.location.is_some_and(|location| location.group == Some("apiregistration.k8s.io"))
    }

    /// Returns whether a controller's version of the object is as good, and leaves no restored object without an owner.
    pub fn is_dispensable(&self) -> bool {
        let is_needed_as_owner = self.is_created() && self.is_prerequisite;
        (self.is_replaceable || self.is_registration()) && !is_needed_as_owner
    }
}

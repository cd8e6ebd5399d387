//! Reads the identity of a stored object, and whether its deletion has begun.

use serde::Deserialize;

use crate::envelope::{ENCRYPTED, Envelope, METADATA};
use crate::wire::Wire;
use crate::{Location, cbor};

/// Field numbers of `ObjectMeta`.
const UID: u32 = 5;
const GENERATION: u32 = 7;
pub(crate) const DELETION_TIMESTAMP: u32 = 9;
pub(crate) const DELETION_GRACE_PERIOD: u32 = 10;
const ANNOTATIONS: u32 = 12;
const OWNER_REFERENCES: u32 = 13;
pub(crate) const FINALIZERS: u32 = 14;

/// The annotations in which client-go and Patroni record the winner of an election.
const LEADER_ANNOTATIONS: [&str; 2] = ["control-plane.alpha.kubernetes.io/leader", "leader"];

/// The groups under `k8s.io` that are left out of keys. Others, such as `gateway.networking`, consist of CRDs.
const BUILT_IN_GROUPS: [&str; 14] = [
    "admissionregistration",
    "certificates",
    "coordination",
    "discovery",
    "events",
    "flowcontrol.apiserver",
    "internal.apiserver",
    "networking",
    "node",
    "rbac.authorization",
    "resource",
    "scheduling",
    "storage",
    "storagemigration",
];

/// The metadata that decides whether an old value can be written back.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lifecycle {
    pub uid: Option<String>,
    /// Whether `deletionTimestamp` is set. Controllers delete such an object again if it is restored.
    pub is_terminating: bool,
    /// If this is set, the other fields are unknown.
    pub is_encrypted: bool,
    pub owners: Vec<Owner>,
    pub finalizers: Vec<String>,
    /// Counts the changes other than those of the status and the metadata. It is 0 for kinds that do not count them.
    pub generation: i64,
    /// Whether an annotation names the winner of an election.
    pub has_leader: bool,
}

/// An owner reference. The garbage collector deletes an object when none of its owners exists.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct Owner {
    pub api_version: String,
    pub kind: String,
    pub name: String,
    pub uid: String,
    pub controller: bool,
}

#[derive(Deserialize)]
struct Head {
    #[serde(rename = "kind")]
    _kind: String,
    #[serde(default)]
    metadata: Metadata,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    uid: Option<String>,
    generation: Option<i64>,
    deletion_timestamp: Option<String>,
    owner_references: Option<Vec<Owner>>,
    finalizers: Option<Vec<String>>,
    #[serde(default)]
    annotations: serde_json::Value,
}

impl Lifecycle {
    /// Returns `None` unless an API server has stored the value. A JSON manifest under another key is ordinary data.
    pub fn of(key: &[u8], value: &[u8]) -> Option<Self> {
        if !value.starts_with(b"k8s") {
            Location::of(key)?;
        }
        Self::of_object(value)
    }

    /// Like [`Lifecycle::of`], for a value whose key is known to be an API server's.
    pub fn of_object(value: &[u8]) -> Option<Self> {
        if value.starts_with(ENCRYPTED) {
            return Some(Self { is_encrypted: true, ..Self::default() });
        }
        if let Some(envelope) = Envelope::new(value) {
            return Some(Self::from_protobuf(&Wire::new(Wire::new(envelope.raw).bytes(METADATA))));
        }

        let Head { metadata, .. } = match cbor::to_json(value) {
            Some(json) => serde_json::from_value(json).ok()?,
            None => serde_json::from_slice(value).ok()?,
        };
        Some(Self {
            uid: metadata.uid,
            generation: metadata.generation.unwrap_or_default(),
            is_terminating: metadata.deletion_timestamp.is_some(),
            is_encrypted: false,
            owners: metadata.owner_references.unwrap_or_default(),
            finalizers: metadata.finalizers.unwrap_or_default(),
            has_leader: LEADER_ANNOTATIONS.iter().any(|name| metadata.annotations.get(name).is_some()),
        })
    }

    fn from_protobuf(metadata: &Wire<'_>) -> Self {
        let owners = metadata.repeated(OWNER_REFERENCES).map(Wire::new).map(|owner| Owner {
            kind: owner.text(1),
            name: owner.text(3),
            uid: owner.text(4),
            api_version: owner.text(5),
            controller: owner.integer(6) != 0,
        });
        Self {
            uid: Some(metadata.text(UID)).filter(|uid| !uid.is_empty()),
            is_terminating: !metadata.bytes(DELETION_TIMESTAMP).is_empty(),
            is_encrypted: false,
            generation: metadata.integer(GENERATION),
            has_leader: metadata
                .repeated(ANNOTATIONS)
                .any(|entry| LEADER_ANNOTATIONS.contains(&Wire::new(entry).text(1).as_str())),
            owners: owners.collect(),
            finalizers: metadata
                .repeated(FINALIZERS)
                .map(|name| String::from_utf8_lossy(name).into())
                .collect(),
        }
    }
}

impl Owner {
    /// Returns where the owner of `object` is stored if its kind has a regular plural. A reference names neither the
    /// owner's resource nor its scope.
    pub fn likely_keys(&self, object: &Location<'_>) -> Vec<String> {
        let folder = format!("{}{}", object.root, self.folder());
        let name = &self.name;
        let namespaced = object.namespace.map(|namespace| format!("{folder}/{namespace}/{name}"));
        namespaced.into_iter().chain([format!("{folder}/{name}")]).collect()
    }

    fn folder(&self) -> String {
        let kind = self.kind.to_lowercase();
        let plural = match kind.strip_suffix('y') {
            Some(stem) if !stem.ends_with(['a', 'e', 'o']) => format!("{stem}ies"),
            _ if ["s", "x", "ch", "sh"].iter().any(|end| kind.ends_with(end)) => format!("{kind}es"),
            _ => format!("{kind}s"),
        };

        let group = self.api_version.split_once('/').map_or("", |(group, _)| group);
        let is_built_in = !group.contains('.')
            || group.strip_suffix(".k8s.io").is_some_and(|name| BUILT_IN_GROUPS.contains(&name));
        if !is_built_in {
            return format!("{group}/{plural}");
        }

        let folder = match &*kind {
            "endpoints" => "services/endpoints",
            "ingress" => "ingress",
            "node" => "minions",
            "replicationcontroller" => "controllers",
            "service" => "services/specs",
            _ => &plural,
        };
        folder.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_is_looked_up_where_the_api_server_stores_it() {
        let object = Location::of(b"/registry/configmaps/shop/owned").unwrap();
        for (api_version, kind, folder) in [
            ("networking.k8s.io/v1", "Ingress", "ingress/shop"),
            ("networking.k8s.io/v1", "NetworkPolicy", "networkpolicies/shop"),
            ("rbac.authorization.k8s.io/v1", "ClusterRole", "clusterroles"),
            ("storage.k8s.io/v1", "StorageClass", "storageclasses"),
            ("v1", "ReplicationController", "controllers/shop"),
            ("v1", "Endpoints", "services/endpoints/shop"),
            ("apiregistration.k8s.io/v1", "APIService", "apiregistration.k8s.io/apiservices"),
            ("gateway.networking.k8s.io/v1", "Gateway", "gateway.networking.k8s.io/gateways/shop"),
            ("example.com/v1", "Ingress", "example.com/ingresses/shop"),
            ("example.com/v1", "Search", "example.com/searches/shop"),
        ] {
            let owner = Owner {
                api_version: api_version.into(),
                kind: kind.into(),
                name: "a".into(),
                ..Owner::default()
            };
            assert!(owner.likely_keys(&object).contains(&format!("/registry/{folder}/a")), "{kind}");
        }
    }
}

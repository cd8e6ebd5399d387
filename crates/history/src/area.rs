//! The parts of a cluster in which clients work independently. The origins of an incident share one area.

use proto::mvccpb::KeyValue;

use crate::segment::Version;
use crate::{Scope, decode_object};

/// The fields by which a cluster-scoped object belongs to a namespace: a volume's claim, and a Helm release.
const NAMESPACE_FIELDS: [&str; 2] =
    ["/spec/claimRef/namespace", "/metadata/annotations/meta.helm.sh~1release-namespace"];

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Area {
    /// Whatever is not written through an API server.
    #[default]
    Keys,
    Cluster {
        root: String,
    },
    Namespace {
        root: String,
        name: String,
    },
}

impl Area {
    pub fn of_object(scope: &Scope, key: &[u8]) -> Self {
        let Some(object) = scope.roots.locate(key) else { return Self::Keys };
        let root = object.cluster_root().to_owned();
        match object.namespace.or(object.is_namespace().then_some(object.name)) {
            Some(name) => Self::Namespace { root, name: name.to_owned() },
            None => Self::Cluster { root },
        }
    }

    pub fn of_version(scope: &Scope, key: &[u8], version: &Version) -> Self {
        version.object.map_or(Self::Keys, |_| Self::of_object(scope, key))
    }

    /// Like [`Area::of_object`], but assigns a cluster-scoped object to the namespace that it names.
    pub fn of_stored_object(scope: &Scope, kv: &KeyValue) -> Self {
        let area = Self::of_object(scope, &kv.key);
        if let Self::Cluster { root } = &area
            && let Some(object) = decode_object(kv)
            && let Some(name) = NAMESPACE_FIELDS.iter().find_map(|field| object.pointer(field)?.as_str())
        {
            return Self::Namespace { root: root.clone(), name: name.to_owned() };
        }
        area
    }
}

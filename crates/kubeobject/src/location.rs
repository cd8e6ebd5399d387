//! Parses the keys of Kubernetes and OpenShift strictly, so that objects can be selected without reading their values.

use std::collections::BTreeSet;

use crate::envelope::ENCRYPTED;

/// The default `--etcd-prefix` of Kubernetes, and those of OpenShift.
pub const ROOTS: [&str; 3] = ["/registry/", "/kubernetes.io/", "/openshift.io/"];
/// Built-in resources are stored without their API group, but these folders take its place.
const FOLDERS: [&str; 3] = ["services", "oauth", "registry"];

/// The prefixes under which API servers store their objects: [`ROOTS`], and those that were found in the data.
#[derive(Clone, Debug, Default)]
pub struct Roots(BTreeSet<String>);

impl Roots {
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str).chain(ROOTS.iter().copied())
    }

    /// Parses a key under the longest root that it has.
    pub fn locate<'a>(&self, key: &'a [u8]) -> Option<Location<'a>> {
        let len = self.iter().filter(|root| key.starts_with(root.as_bytes())).map(str::len).max()?;
        let (root, rest) = std::str::from_utf8(key).ok()?.split_at(len);
        Location::under(root, rest)
    }

    /// If the key could be that of a Namespace under an unknown root, returns that root.
    pub fn candidate<'a>(&self, key: &'a [u8]) -> Option<&'a str> {
        let folder = &key[..key.iter().rposition(|byte| *byte == b'/')?];
        let root = std::str::from_utf8(folder.strip_suffix(b"namespaces")?).ok()?;
        (root.ends_with('/') && self.iter().all(|known| known != root)).then_some(root)
    }

    /// Adds the root of a stored Namespace, and ignores any other value.
    pub fn learn(&mut self, key: &[u8], value: &[u8]) {
        let Some(root) = self.candidate(key) else { return };
        let is_system = key.ends_with(b"/kube-system");

        let is_namespace = if value.starts_with(ENCRYPTED) {
            // Under a known root, this could be a Secret in a namespace called `namespaces`.
            is_system && self.locate(key).is_none()
        } else {
            crate::read(key, value).is_some_and(|object| {
                (&*object.api_version, &*object.kind) == ("v1", "Namespace")
                    && (is_system || object.stored == crate::Stored::Protobuf)
            })
        };
        if is_namespace {
            self.0.insert(root.to_owned());
        }
    }
}

/// The parts of `ROOT[group/]resource/[namespace/]name`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Location<'a> {
    pub root: &'a str,
    pub group: Option<&'a str>,
    pub resource: &'a str,
    pub namespace: Option<&'a str>,
    pub name: &'a str,
}

impl<'a> Location<'a> {
    /// Returns `None` if an API server with one of the [`ROOTS`] would not store an object under this key.
    pub fn of(key: &'a [u8]) -> Option<Self> {
        Roots::default().locate(key)
    }

    fn under(root: &'a str, rest: &'a str) -> Option<Self> {
        let mut parts = rest.split('/').peekable();
        let group = parts.next_if(|part| Self::is_group(part));
        let resource = parts.next()?;
        let (namespace, name) = match (parts.next()?, parts.next(), parts.next()) {
            (name, None, _) => (None, name),
            (namespace, Some(name), None) => (Some(namespace), name),
            _ => return None,
        };
        Some(Self { root, group, resource, namespace, name })
    }

    /// Returns whether a folder directly under a root holds the folders of resources, instead of objects.
    pub fn is_group(folder: &str) -> bool {
        folder.contains('.') || FOLDERS.contains(&folder)
    }

    /// Returns whether the object is of one of these built-in resources.
    pub fn is_any_of(&self, resources: &[&str]) -> bool {
        self.group.is_none() && resources.contains(&self.resource)
    }

    /// Identifies the resource. A watch resumes after a revision, so one revision may change only one of its objects.
    pub fn resource_id(&self) -> [&'a str; 3] {
        [self.root, self.group.unwrap_or_default(), self.resource]
    }

    pub fn is_namespace(&self) -> bool {
        (self.group, self.resource, self.namespace) == (None, "namespaces", None)
    }

    pub fn is_event(&self) -> bool {
        (self.group, self.resource) == (None, "events")
    }

    /// Returns the root that holds the Namespaces of the object's cluster.
    pub fn cluster_root(&self) -> &'a str {
        if self.root == "/openshift.io/" { "/kubernetes.io/" } else { self.root }
    }

    /// Returns the key of the Namespace that contains the object.
    pub fn namespace_key(&self) -> Option<String> {
        Some(format!("{}namespaces/{}", self.cluster_root(), self.namespace?))
    }

    /// If the object is stored like a custom resource, returns the key of its CRD.
    pub fn definition_key(&self) -> Option<String> {
        let is_built_in = |group| matches!(group, "apiextensions.k8s.io" | "apiregistration.k8s.io");
        let group = self.group.filter(|group| group.contains('.') && !is_built_in(group))?;
        Some(format!("{}apiextensions.k8s.io/customresourcedefinitions/{}.{group}", self.root, self.resource))
    }

    /// Returns whether the object is a Namespace or a CRD, whose deletion deletes all objects in it.
    pub fn is_container(&self) -> bool {
        self.is_namespace() || self.custom_resource_prefix().is_some()
    }

    /// Returns the keys of the object's Namespace and CRD.
    pub fn container_keys(&self) -> impl Iterator<Item = String> + use<> {
        self.namespace_key().into_iter().chain(self.definition_key())
    }

    /// If the object is a CRD, returns the prefix of its custom resources.
    pub fn custom_resource_prefix(&self) -> Option<String> {
        let is_crd =
            (self.group, self.resource) == (Some("apiextensions.k8s.io"), "customresourcedefinitions");
        let (plural, group) = self.name.split_once('.').filter(|_| is_crd)?;
        Some(format!("{}{group}/{plural}/", self.root))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stored_namespace_shows_a_root() {
        let protobuf = "k8s\0\x0a\x0f\x0a\x02v1\x12\x09Namespace";
        let json = r#"{"apiVersion":"v1","kind":"Namespace"}"#;
        let encrypted = "k8s:enc:aescbc:v1:k:x";
        for (root, name, value, is_root) in [
            ("/tenant/", "shop", protobuf, true),
            ("/registry/hosted/", "default", protobuf, true),
            ("/a/b/", "kube-system", json, true),
            ("/", "kube-system", encrypted, true),
            ("/manifests/", "shop", json, false),
            ("/app/", "kube-system", "text", false),
            ("/registry/secrets/", "kube-system", encrypted, false),
        ] {
            let mut roots = Roots::default();
            roots.learn(format!("{root}namespaces/{name}").as_bytes(), value.as_bytes());

            let pod = format!("{root}pods/shop/a");
            assert_eq!(roots.locate(pod.as_bytes()).map(|pod| pod.root), is_root.then_some(root));
        }
    }
}

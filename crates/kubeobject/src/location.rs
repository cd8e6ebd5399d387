//! Parses the keys of Kubernetes and OpenShift strictly, so that objects can be selected without reading their values.

/// The default `--etcd-prefix` of Kubernetes, and those of OpenShift.
pub const ROOTS: [&str; 3] = ["/registry/", "/kubernetes.io/", "/openshift.io/"];
/// Built-in resources are stored without their API group, but these folders take its place.
const FOLDERS: [&str; 3] = ["services", "oauth", "registry"];

/// The parts of `ROOT[group/]resource/[namespace/]name`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Location<'a> {
    pub root: &'static str,
    pub group: Option<&'a str>,
    pub resource: &'a str,
    pub namespace: Option<&'a str>,
    pub name: &'a str,
}

impl<'a> Location<'a> {
    /// Returns `None` if an API server would not store an object under this key.
    pub fn of(key: &'a [u8]) -> Option<Self> {
        let key = std::str::from_utf8(key).ok()?;
        let (root, rest) = ROOTS.into_iter().find_map(|root| Some((root, key.strip_prefix(root)?)))?;

        let mut parts = rest.split('/').peekable();
        let group = parts.next_if(|part| part.contains('.') || FOLDERS.contains(part));
        let resource = parts.next()?;
        let (namespace, name) = match (parts.next()?, parts.next(), parts.next()) {
            (name, None, _) => (None, name),
            (namespace, Some(name), None) => (Some(namespace), name),
            _ => return None,
        };
        Some(Self { root, group, resource, namespace, name })
    }

    pub fn is_namespace(&self) -> bool {
        (self.group, self.resource, self.namespace) == (None, "namespaces", None)
    }

    pub fn is_event(&self) -> bool {
        (self.group, self.resource) == (None, "events")
    }

    /// Returns the key of the Namespace that contains the object.
    pub fn namespace_key(&self) -> Option<String> {
        let root = if self.root == "/openshift.io/" { "/kubernetes.io/" } else { self.root };
        Some(format!("{root}namespaces/{}", self.namespace?))
    }

    /// If the object is a CRD, returns the prefix of its custom resources.
    pub fn custom_resource_prefix(&self) -> Option<String> {
        let is_crd =
            (self.group, self.resource) == (Some("apiextensions.k8s.io"), "customresourcedefinitions");
        let (plural, group) = self.name.split_once('.').filter(|_| is_crd)?;
        Some(format!("{}{group}/{plural}/", self.root))
    }
}

//! Decodes the objects that Kubernetes stores in etcd into readable JSON.
//!
//! The main entry point is [`read`]. It takes a key and its value, and returns the object's kind, its storage format,
//! and the same indented JSON that the Kubernetes API would show. It returns `None` for a value that is not a
//! Kubernetes object, which the caller displays like any other value.
//!
//! ```
//! let value = b"k8s\0\x0a\x0f\x0a\x02v1\x12\x09ConfigMap\x12\x18\x0a\x08\x0a\x01a\x1a\x03dev\x12\x0c\x0a\x04mode\x12\x04fast";
//! let object = kubeobject::read(b"/registry/configmaps/dev/a", value).unwrap();
//! assert_eq!((&*object.kind, &*object.namespace, &*object.name), ("ConfigMap", "dev", "a"));
//! assert!(object.json.contains(r#""mode": "fast""#));
//! ```
//!
//! | storage format | prefix | output |
//! |---|---|---|
//! | protobuf: all built-in kinds | `k8s\0` | the API's JSON, using a table of Kubernetes types |
//! | protobuf of a kind that is not in the table | `k8s\0` | metadata by field name, the rest by field number |
//! | JSON: custom resources and CRDs | `{` | the stored JSON, indented |
//! | CBOR: custom resources, if enabled in the API server | `d9 d9 f7` | converted to JSON |
//! | encrypted | `k8s:enc:` | only the provider and the key name |
//!
//! Decoding never fails. A field that is not in the table, for example from another Kubernetes version, appears under
//! its number at the end of its object. Bytes that are not valid protobuf appear as `unreadable`. In both cases
//! [`Object::complete`] is false.
//!
//! The running time and the output size are bounded by the size of the value, and the nesting depth is limited.
//!
//! This crate does not encode objects, because writing them to etcd would bypass the API server's validation. Its only
//! edit is [`without_deletion_marks`]. It does not hide secrets: the caller must check [`is_secret`].
//!
//! **Source**: the packages `runtime` and `meta/v1` of `k8s.io/apimachinery`. The JSON matches Go's `encoding/json`,
//! except that `<`, `>` and `&` are not escaped.

#![forbid(unsafe_code)]

mod cancel;
mod cbor;
mod envelope;
mod json;
mod key;
mod lifecycle;
mod location;
mod message;
mod numbered;
mod table;
mod time;
mod wire;

pub use cancel::without_deletion_marks;
use json::Json;
pub use lifecycle::{Lifecycle, Owner};
pub use location::{Location, ROOTS, Roots};

/// A decoded Kubernetes object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    /// The storage format of the value.
    pub stored: Stored,
    /// The API version, such as `apps/v1`. Empty if the value does not contain one.
    pub api_version: String,
    /// The kind, such as `Deployment`. Empty if the value does not contain one.
    pub kind: String,
    /// The namespace, which is empty for cluster-scoped objects. Taken from the key if the value contains no name.
    pub namespace: String,
    /// The object's name. Taken from the key if the value contains no name.
    pub name: String,
    /// The object as indented JSON.
    pub json: String,
    /// Whether every field of the value was decoded and appears in `json` under its name.
    pub complete: bool,
}

/// The storage format of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stored {
    Protobuf,
    Json,
    /// Used for custom resources if CBOR storage is enabled in the API server.
    Cbor,
    /// Encrypted at rest by the API server.
    Encrypted {
        /// The encryption provider: `aescbc`, `aesgcm`, `secretbox` or `kms`.
        provider: String,
    },
}

/// Decodes a value. Returns `None` if it is not a Kubernetes object.
pub fn read(key: &[u8], value: &[u8]) -> Option<Object> {
    let mut object = envelope::open(value)?;
    if object.name.is_empty() {
        (object.namespace, object.name) = key::namespace_and_name(key);
    }
    Some(object)
}

/// Returns whether the key or the kind of a value marks it as a Secret.
pub fn is_secret(key: &[u8], object: Option<&Object>) -> bool {
    ROOTS
        .iter()
        .filter_map(|root| key.strip_prefix(root.as_bytes()))
        .any(|rest| rest.starts_with(b"secrets/"))
        || object.is_some_and(|object| object.kind == "Secret")
}

/// The state of a conversion: the JSON written so far, and whether all fields have been recognised.
struct Reader {
    json: Json,
    complete: bool,
}

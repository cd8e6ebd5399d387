//! Recognises values that are Kubernetes objects.

pub use kubeobject::is_secret;
use kubeobject::{Object, Stored};
use serde_json::{Value, json};

/// Describes the kind and encoding of a Kubernetes object for the page. Other values yield an empty object.
pub fn describe(object: Option<&Object>) -> Value {
    let Some(object) = object else { return json!({}) };
    match &object.stored {
        Stored::Encrypted { provider } => json!({ "encrypted": provider }),
        stored => json!({
            "kubernetes": format!("{} {}", object.api_version, object.kind).trim(),
            // Whether the object is stored as text (JSON) rather than in a binary encoding.
            "isText": *stored == Stored::Json,
            "isWhole": object.complete,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_kubernetes() {
        let described = |value: &[u8]| describe(kubeobject::read(b"/registry/a/b", value).as_ref());
        let pod = described(b"k8s\0\x0a\x09\x0a\x02v1\x12\x03Pod\x12\x02\x0a\x00\x1a\x00");
        assert_eq!((&pod["kubernetes"], &pod["isText"]), (&json!("v1 Pod"), &json!(false)));
        assert_eq!(described(b"k8s:enc:aescbc:v1:key1:\xff"), json!({ "encrypted": "aescbc" }));
        assert_eq!(described(b"k8s"), json!({}));
        assert!(
            is_secret(b"/registry/secrets/default/a", None) && !is_secret(b"/registry/secretstores/a", None)
        );
        let elsewhere =
            kubeobject::read(b"/other/a", b"k8s\0\x0a\x0c\x0a\x02v1\x12\x06Secret\x12\x02\x0a\x00\x1a\x00");
        assert!(is_secret(b"/other/a", elsewhere.as_ref()));
    }
}

//! Removes the marks that a deletion has left on a stored object. All other fields keep their bytes.

use serde::de::IgnoredAny;
use types::varint;

use crate::Lifecycle;
use crate::envelope::{Envelope, METADATA, PROTOBUF};
use crate::lifecycle::{DELETION_GRACE_PERIOD, DELETION_TIMESTAMP, FINALIZERS};
use crate::wire::{self, Value, Wire};

/// The finalizers that the API server adds when it is asked to delete an object.
const ADDED_FINALIZERS: [&str; 3] =
    ["foregroundDeletion", "orphan", "customresourcecleanup.apiextensions.k8s.io"];
/// The conditions that report on the deletion of a Namespace or a CRD.
const CONDITIONS: [&str; 6] = [
    "NamespaceDeletionDiscoveryFailure",
    "NamespaceDeletionGroupVersionParsingFailure",
    "NamespaceDeletionContentFailure",
    "NamespaceContentRemaining",
    "NamespaceFinalizersRemaining",
    "Terminating",
];

/// Returns the object without `deletionTimestamp` and the other marks of its deletion. `own_finalizers` are those that it
/// had before. Returns `None` unless the value is valid protobuf or JSON.
pub fn without_deletion_marks(value: &[u8], own_finalizers: &[String]) -> Option<Vec<u8>> {
    Lifecycle::of_object(value).filter(|object| !object.is_encrypted)?;
    let is_added =
        |name: &str| ADDED_FINALIZERS.contains(&name) && own_finalizers.iter().all(|own| own != name);

    let edited = match Envelope::new(value) {
        Some(envelope) => {
            let is_namespace = (&*envelope.api_version, &*envelope.kind) == ("v1", "Namespace");
            [PROTOBUF, &edit_protobuf(&value[PROTOBUF.len()..], is_namespace, &is_added)?].concat()
        }
        None => edit_json(std::str::from_utf8(value).ok()?, &is_added)?.into_bytes(),
    };
    (!Lifecycle::of_object(&edited)?.is_terminating).then_some(edited)
}

enum Edit<T> {
    Keep,
    Remove,
    Replace(T),
}

impl<T> Edit<T> {
    fn remove_if(condition: bool) -> Self {
        if condition { Self::Remove } else { Self::Keep }
    }
}

fn edit_protobuf(envelope: &[u8], is_namespace: bool, is_added: &dyn Fn(&str) -> bool) -> Option<Vec<u8>> {
    const RAW: u32 = 2;
    const STATUS: u32 = 3;
    const PHASE: u32 = 1;
    const CONDITION: u32 = 2;

    let metadata = |number, bytes: &[u8]| {
        Some(match number {
            DELETION_TIMESTAMP | DELETION_GRACE_PERIOD => Edit::Remove,
            FINALIZERS => Edit::remove_if(std::str::from_utf8(bytes).is_ok_and(is_added)),
            _ => Edit::Keep,
        })
    };
    let status = |number, bytes: &[u8]| {
        Some(match number {
            PHASE => Edit::Replace(b"Active".to_vec()),
            CONDITION => Edit::remove_if(CONDITIONS.contains(&&*Wire::new(bytes).text(1))),
            _ => Edit::Keep,
        })
    };
    let object = |number, bytes: &[u8]| match number {
        METADATA => edit_fields(bytes, metadata).map(Edit::Replace),
        STATUS if is_namespace => edit_fields(bytes, status).map(Edit::Replace),
        _ => Some(Edit::Keep),
    };

    edit_fields(envelope, |number, bytes| match number {
        RAW => edit_fields(bytes, object).map(Edit::Replace),
        _ => Some(Edit::Keep),
    })
}

/// Passes the number and the bytes of each field of a message to `edit`.
fn edit_fields(mut message: &[u8], edit: impl Fn(u32, &[u8]) -> Option<Edit<Vec<u8>>>) -> Option<Vec<u8>> {
    const LENGTH_DELIMITED: u64 = 2;

    let mut edited = Vec::new();
    while !message.is_empty() {
        let (field, rest) = wire::field(message)?;
        let bytes = if let Value::Bytes(bytes) = field.value { bytes } else { &[] };
        match edit(field.number, bytes)? {
            Edit::Keep => edited.extend(&message[..message.len() - rest.len()]),
            Edit::Remove => {}
            Edit::Replace(bytes) => {
                varint::put(&mut edited, (u64::from(field.number) << 3) | LENGTH_DELIMITED);
                varint::put(&mut edited, bytes.len() as u64);
                edited.extend(bytes);
            }
        }
        message = rest;
    }
    Some(edited)
}

fn edit_json(text: &str, is_added: &dyn Fn(&str) -> bool) -> Option<String> {
    let object = crate::envelope::open(text.as_bytes())?;
    let group = object.api_version.split('/').next()?;
    // The status of any other kind belongs to its own controller.
    let is_container = matches!(
        (group, &*object.kind),
        ("v1", "Namespace") | ("apiextensions.k8s.io", "CustomResourceDefinition")
    );

    let without = |list: &str, pointer: &str, is_mark: &dyn Fn(&str) -> bool| {
        let edited = edit_items(list, |_, item| {
            let item: serde_json::Value = serde_json::from_str(item).ok()?;
            Some(Edit::remove_if(is_mark(item.pointer(pointer)?.as_str()?)))
        })?;
        Some(if edited == "[]" && edited != list { Edit::Remove } else { Edit::Replace(edited) })
    };
    let metadata = |name: &str, value: &str| match name {
        "deletionTimestamp" | "deletionGracePeriodSeconds" => Some(Edit::Remove),
        "finalizers" => without(value, "", is_added),
        _ => Some(Edit::Keep),
    };
    let status = |name: &str, value: &str| match name {
        "phase" => Some(Edit::Replace("\"Active\"".to_owned())),
        "conditions" => without(value, "/type", &|name| CONDITIONS.contains(&name)),
        _ => Some(Edit::Keep),
    };

    edit_items(text.trim_start(), |name, value| match name {
        "metadata" => edit_items(value, metadata).map(Edit::Replace),
        "status" if is_container => edit_items(value, status).map(Edit::Replace),
        _ => Some(Edit::Keep),
    })
}

/// Passes the name and the text of each item of a JSON object or array to `edit`. Decoding and encoding the items instead
/// could round their numbers.
fn edit_items(text: &str, edit: impl Fn(&str, &str) -> Option<Edit<String>>) -> Option<String> {
    let Some(mut rest) = text.strip_prefix(['{', '[']) else { return Some(text.to_owned()) };
    let bracket = &text[..1];

    let mut items = Vec::new();
    while !rest.trim_start().starts_with(['}', ']']) {
        let item = rest;
        let mut name = String::new();
        if bracket == "{" {
            let (quoted, after) = split_value(rest)?;
            name = serde_json::from_str(quoted).ok()?;
            rest = after.trim_start().strip_prefix(':')?;
        }

        rest = rest.trim_start();
        let head = &item[..item.len() - rest.len()];
        let (value, after) = split_value(rest)?;
        match edit(&name, value)? {
            Edit::Keep => items.push(format!("{head}{value}")),
            Edit::Remove => {}
            Edit::Replace(value) => items.push(format!("{head}{value}")),
        }
        rest = after.trim_start().strip_prefix(',').unwrap_or(after);
    }
    Some(format!("{bracket}{}{rest}", items.join(",")))
}

/// Splits the text after its first JSON value.
fn split_value(text: &str) -> Option<(&str, &str)> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    values.next()?.ok()?;
    text.split_at_checked(values.byte_offset())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field(number: u8, parts: &[&[u8]]) -> Vec<u8> {
        let mut field = vec![(number << 3) | 2];
        varint::put(&mut field, parts.concat().len() as u64);
        [field, parts.concat()].concat()
    }

    #[test]
    fn a_namespace_in_protobuf_becomes_active_and_keeps_unknown_fields() {
        let namespace = |marks: &[u8], status: &[&[u8]]| {
            let metadata =
                field(1, &[&field(1, &[b"shop"]), marks, &field(14, &[b"own"]), &field(15, &[b"new"])]);
            let kind = field(1, &[&field(1, &[b"v1"]), &field(2, &[b"Namespace"])]);
            [PROTOBUF, &kind, &field(2, &[&metadata, &field(3, status)])].concat()
        };
        let marks = [field(9, &[b"\x08\x01"]), b"\x50\0".to_vec(), field(14, &[b"orphan"])].concat();
        let condition = field(2, &[&field(1, &[b"NamespaceContentRemaining"])]);
        let terminating = namespace(&marks, &[&field(1, &[b"Terminating"]), &condition]);

        assert_eq!(
            without_deletion_marks(&terminating, &[]),
            Some(namespace(b"", &[&field(1, &[b"Active"])]))
        );
        assert_eq!(without_deletion_marks(&terminating[..terminating.len() - 1], &[]), None);
    }

    #[test]
    fn json_loses_only_the_marks() {
        let widget = r#"{"apiVersion":"a.b/v1","kind":"Widget","spec": {"deletionTimestamp":0.10000000000000000001},"status":{"phase":"Deleting"},"metadata":{«"deletionGracePeriodSeconds":0,"deletionTimestamp":"now",»"finalizers":["orphan"«,"foregroundDeletion"»]}}"#;
        let definition = r#"{"apiVersion":"apiextensions.k8s.io/v1","kind":"CustomResourceDefinition","metadata":{"name":"a"«,"deletionTimestamp":"now","finalizers":["customresourcecleanup.apiextensions.k8s.io"]»},"status":{"conditions":[{"type":"Established"}«,{"type":"Terminating"}»]}} "#;
        for marked in [widget, definition] {
            let edited =
                without_deletion_marks(marked.replace(['«', '»'], "").as_bytes(), &["orphan".to_owned()]);
            let expected: String = marked.split(['«', '»']).step_by(2).collect();
            assert_eq!(String::from_utf8(edited.unwrap()).unwrap(), expected);
        }
        assert_eq!(without_deletion_marks(b"k8s:enc:aescbc:v1:k:x", &[]), None);
    }
}

//! A value that Kubernetes may have stored, decoded to JSON.
//!
//! ```text
//! 0, bytes          the value unchanged
//! 1, kind, bytes    the bytes as an object of that kind, wrapped in the Kubernetes envelope
//! ```
//!
//! Properties: the output is valid JSON, and its size is bounded by the size of the value.

use prost::encoding::{bytes, string};
use serde::de::IgnoredAny;

use crate::Seed;
use crate::input::{Input, Output};

/// Kinds that cover every decoder feature: lists of small messages, embedded JSON and recursive messages.
const KINDS: [(&str, &str); 6] = [
    ("apps/v1", "ControllerRevision"),
    ("v1", "Event"),
    ("scheduling.k8s.io/v1alpha3", "Workload"),
    ("v1", "Pod"),
    ("v1", "NodeList"),
    ("example.com/v1", "Unknown"),
];

pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let value = match input.u8() & 1 {
        0 => input.rest().to_vec(),
        _ => {
            let kind = KINDS[usize::from(input.u8()) % KINDS.len()];
            envelope(kind, input.rest())
        }
    };
    let key = [&b"/registry/"[..], &value].concat();
    if let Some(location) = kubeobject::Location::of(&key) {
        assert!(key.ends_with(location.name.as_bytes()));
    }

    if let Some(cancelled) = kubeobject::without_deletion_marks(&value, &[]) {
        let [old, new] = [&value, &cancelled].map(|value| kubeobject::Lifecycle::of_object(value).unwrap());
        assert_eq!((new.uid, new.owners, new.is_terminating), (old.uid, old.owners, false));
    }

    let Some(object) = kubeobject::read(b"/registry/pods/default/a", &value) else { return };
    assert!(object.json.len() <= (1 << 20) + 32 * value.len(), "{} bytes", object.json.len());
    serde_json::from_str::<IgnoredAny>(&object.json).expect("the output is valid JSON");
}

fn envelope((api_version, kind): (&str, &str), object: &[u8]) -> Vec<u8> {
    let (mut type_meta, mut value) = (Vec::new(), b"k8s\0".to_vec());
    string::encode(1, &api_version.to_owned(), &mut type_meta);
    string::encode(2, &kind.to_owned(), &mut type_meta);
    bytes::encode(1, &type_meta, &mut value);
    bytes::encode(2, &object.to_vec(), &mut value);
    value
}

/// Protobuf objects as Kubernetes stores them, and values in the other storage formats.
pub fn seeds() -> Vec<Seed> {
    let stored = |value: &[u8]| Output::default().u8(0).bytes(value).0;
    vec![
        ("revision", stored(include_bytes!("../tests/fixtures/kubernetes/apps.v1.ControllerRevision.pb"))),
        ("event", stored(include_bytes!("../tests/fixtures/kubernetes/core.v1.Event.pb"))),
        (
            "fields",
            Output::default()
                .u8(1)
                .u8(5)
                .bytes(b"\x0a\x03\x0a\x01a\x12\x04\x08\x01\x10\x02\x1a\x02\x0a\x00")
                .0,
        ),
        ("nodes", Output::default().u8(1).u8(4).bytes(&b"\x12\x00".repeat(50)).0),
        ("groups", Output::default().u8(1).u8(2).bytes(&groups()).0),
        (
            "json",
            stored(br#"{"apiVersion":"example.com/v1","kind":"A","metadata":{"name":"a"},"spec":[1.50,{}]}"#),
        ),
        ("cbor", stored(b"\xd9\xd9\xf7\xa2\x44kind\x41A\x4aapiVersion\x42v1")),
        ("encrypted", stored(b"k8s:enc:aescbc:v1:key1:\x01\x02")),
    ]
}

/// Builds a Workload whose groups are nested deeper than the decoder follows.
fn groups() -> Vec<u8> {
    let within = |tag: u8, inner: Vec<u8>| [&[tag, inner.len() as u8], &inner[..]].concat();
    let group = (0..60).fold(Vec::new(), |inner, _| within(0x4a, inner));
    within(0x12, within(0x1a, group))
}

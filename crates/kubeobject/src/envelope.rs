//! Detects the storage format of a value from its prefix, and unwraps the object.
//!
//! ```text
//! 6b 38 73 00       "k8s\0", then the message runtime.Unknown:
//!   1 typeMeta      { 1 apiVersion, 2 kind }
//!   2 raw           the object
//! k8s:enc:PROVIDER:VERSION:KEY:        then one of the other formats, encrypted by the provider
//! d9 d9 f7          the "self-described CBOR" tag
//! {                 JSON
//! ```

use serde::Deserialize;

use crate::json::Json;
use crate::table::TABLE;
use crate::wire::Wire;
use crate::{Object, Reader, Stored, cbor};

pub(crate) const PROTOBUF: &[u8] = b"k8s\0";
pub(crate) const ENCRYPTED: &[u8] = b"k8s:enc:";

/// The field number of an object's metadata.
pub(crate) const METADATA: u32 = 1;

/// A protobuf-encoded object with its API version and kind.
pub(crate) struct Envelope<'a> {
    pub(crate) api_version: String,
    pub(crate) kind: String,
    pub(crate) raw: &'a [u8],
    /// Any bytes after the last complete field.
    rest: &'a [u8],
}

/// The fields that every JSON-encoded object has.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Head {
    api_version: String,
    kind: String,
    #[serde(default)]
    metadata: Metadata,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Metadata {
    namespace: String,
    name: String,
}

/// Decodes a value. Returns `None` if it is not a Kubernetes object.
pub(crate) fn open(value: &[u8]) -> Option<Object> {
    if let Some(envelope) = Envelope::new(value) {
        return Some(from_protobuf(&envelope, value.len()));
    }
    if let Some(encrypted) = value.strip_prefix(ENCRYPTED) {
        return Some(from_encrypted(encrypted, value.len()));
    }
    if value.starts_with(cbor::SELF_DESCRIBED) {
        return Some(from_cbor(value));
    }
    from_json(value, value.len())
}

impl<'a> Envelope<'a> {
    pub(crate) fn new(value: &'a [u8]) -> Option<Self> {
        let envelope = Wire::new(value.strip_prefix(PROTOBUF)?);
        let type_meta = Wire::new(envelope.bytes(1));
        Some(Self {
            api_version: type_meta.text(1),
            kind: type_meta.text(2),
            raw: envelope.bytes(2),
            rest: envelope.rest,
        })
    }
}

fn from_protobuf(envelope: &Envelope<'_>, value_len: usize) -> Object {
    let mut reader = Reader { json: Json::new(value_len), complete: true };
    reader.object(envelope);
    let metadata = Wire::new(metadata(&Wire::new(envelope.raw)).unwrap_or_default());
    let mut object = Object {
        stored: Stored::Protobuf,
        api_version: envelope.api_version.clone(),
        kind: envelope.kind.clone(),
        namespace: metadata.text(3),
        name: metadata.text(1),
        json: String::new(),
        complete: reader.complete,
    };
    match reader.json.finish() {
        Some(json) => object.json = json,
        None => {
            let fields = [("kind", &*object.kind), ("apiVersion", &object.api_version)];
            (object.json, object.complete) = (summary_json(&fields, value_len), false);
        }
    }
    object
}

impl Reader {
    /// Writes an object, including its kind and API version, as the API would return it.
    pub(crate) fn object(&mut self, envelope: &Envelope<'_>) {
        self.json.open(b'{');
        for (name, value) in [("kind", &envelope.kind), ("apiVersion", &envelope.api_version)] {
            if !value.is_empty() {
                self.json.key(name);
                self.json.string(value);
            }
        }
        match TABLE.find(&envelope.api_version, &envelope.kind) {
            Some(message) => self.members(message, envelope.raw, ""),
            None => self.unknown_kind(envelope.raw),
        }
        self.unreadable(envelope.rest, "envelope.");
        self.json.close(b'}');
    }

    fn unknown_kind(&mut self, raw: &[u8]) {
        self.complete = false;
        let wire = Wire::new(raw);
        let metadata = metadata(&wire);
        if let Some(metadata) = metadata {
            self.json.key("metadata");
            self.message(TABLE.object_meta(), metadata);
        }
        let others = wire.groups().filter(|found| metadata.is_none() || found[0].number != METADATA);
        self.numbered(others, "");
        self.unreadable(wire.rest, "");
    }
}

/// Returns the encoded `ObjectMeta` of an object. All kinds store it in the same field.
fn metadata<'a>(object: &Wire<'a>) -> Option<&'a [u8]> {
    let [_] = object.numbered(METADATA) else { return None };
    let found = object.bytes(METADATA);
    let has_name = !Wire::new(found).bytes(1).is_empty();
    (has_name && TABLE.object_meta().describes(found)).then_some(found)
}

fn from_encrypted(after_prefix: &[u8], value_len: usize) -> Object {
    // Everything after the third colon is the provider's ciphertext.
    let mut fields = after_prefix.splitn(4, |byte| *byte == b':').map(String::from_utf8_lossy);
    let mut field = || fields.next().filter(|field| field.len() < 256).unwrap_or_default();
    let (provider, version, key) = (field(), field(), field());
    let fields = [("stored", "encrypted"), ("provider", &provider), ("version", &version), ("key", &key)];
    opaque(Stored::Encrypted { provider: provider.to_string() }, &fields, value_len)
}

/// Builds the result for a value whose contents cannot be decoded.
fn opaque(stored: Stored, fields: &[(&str, &str)], value_len: usize) -> Object {
    Object {
        stored,
        api_version: String::new(),
        kind: String::new(),
        namespace: String::new(),
        name: String::new(),
        json: summary_json(fields, value_len),
        complete: false,
    }
}

fn summary_json(fields: &[(&str, &str)], value_len: usize) -> String {
    let mut json = Json::new(value_len);
    json.open(b'{');
    for (name, field) in fields {
        json.key(name);
        json.string(field);
    }
    json.key("bytes");
    json.plain(&value_len.to_string());
    json.close(b'}');
    json.finish().expect("a short summary is within the size limit")
}

fn from_cbor(value: &[u8]) -> Object {
    let object = cbor::to_json(value).and_then(|json| from_json(json.to_string().as_bytes(), value.len()));
    match object {
        Some(object) => Object { stored: Stored::Cbor, ..object },
        None => opaque(Stored::Cbor, &[("stored", "CBOR")], value.len()),
    }
}

/// Decodes an object from JSON `text`. `value_len` is the size of the stored value, which limits the output size.
fn from_json(text: &[u8], value_len: usize) -> Option<Object> {
    let head: Head = serde_json::from_str(std::str::from_utf8(text).ok()?).ok()?;
    let mut indented = Json::new(value_len);
    indented.embed(text);
    let as_it_is = || String::from_utf8_lossy(text).trim().to_owned();
    Some(Object {
        stored: Stored::Json,
        api_version: head.api_version,
        kind: head.kind,
        namespace: head.metadata.namespace,
        name: head.metadata.name,
        json: indented.finish().unwrap_or_else(as_it_is),
        complete: true,
    })
}

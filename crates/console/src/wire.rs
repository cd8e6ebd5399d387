//! The JSON encoding of values that pass between the page and the server.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use client::proto::etcdserverpb as pb;
use client::proto::mvccpb::KeyValue;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};

/// A key or a value. It is encoded as a string if it is valid UTF-8, and otherwise as `{"base64": "…"}`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Octets(pub Bytes);

#[derive(Deserialize)]
#[serde(untagged)]
enum Written {
    Text(String),
    Binary { base64: String },
}

impl Serialize for Octets {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match std::str::from_utf8(&self.0) {
            Ok(text) => serializer.serialize_str(text),
            Err(_) => json!({ "base64": STANDARD.encode(&self.0) }).serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Octets {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(match Written::deserialize(deserializer)? {
            Written::Text(text) => text.into(),
            Written::Binary { base64 } => {
                STANDARD.decode(base64).map_err(|_| serde::de::Error::custom("invalid base64"))?.into()
            }
        }))
    }
}

/// Encodes bytes for the page.
pub fn octets(bytes: &Bytes) -> Value {
    json!(Octets(bytes.clone()))
}

/// A 64-bit number, encoded as a string.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Long(pub i64);

impl Serialize for Long {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Long {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map(Self).map_err(|_| serde::de::Error::custom(format!("{text:?} is not a number")))
    }
}

/// A member ID, encoded in hexadecimal as `etcdctl` prints it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Id(pub u64);

impl Serialize for Id {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{:x}", self.0))
    }
}

impl<'de> Deserialize<'de> for Id {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        u64::from_str_radix(&text, 16)
            .map(Self)
            .map_err(|_| serde::de::Error::custom(format!("{text:?} is not a hexadecimal ID")))
    }
}

/// A lease ID, encoded as 16 hexadecimal digits as `etcdctl` prints it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseId(pub i64);

impl LeaseId {
    /// Returns the lease to which a key is attached.
    pub fn of(kv: &KeyValue) -> Option<Self> {
        (kv.lease != 0).then_some(Self(kv.lease))
    }
}

impl Serialize for LeaseId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{:016x}", self.0))
    }
}

impl<'de> Deserialize<'de> for LeaseId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Id::deserialize(deserializer).map(|id| Self(id.0 as i64))
    }
}

/// A key range with etcd's rules: an empty `to` means the single key `from`, and `"\0"` means no upper bound.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    /// The first key.
    pub from: Octets,
    /// The exclusive end of the range.
    #[serde(default)]
    pub to: Octets,
}

impl Span {
    /// Returns the range of all keys.
    pub fn everything() -> Self {
        Self { from: Octets(Bytes::from_static(b"\0")), to: Octets(Bytes::from_static(b"\0")) }
    }

    /// Returns a Range request for these keys.
    pub fn request(&self) -> pb::RangeRequest {
        pb::RangeRequest { key: self.from.0.clone(), range_end: self.to.0.clone(), ..Default::default() }
    }
}

/// Returns the key that immediately follows this one.
pub fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_come_back_as_they_were() {
        for (bytes, written) in [
            (&b"a/\xc3\xa4\n\0"[..], r#""a/ä\n\u0000""#),
            (b"\xff\x00k", r#"{"base64":"/wBr"}"#),
            (b"", r#""""#),
        ] {
            let octets = Octets(Bytes::from_static(bytes));
            assert_eq!(serde_json::to_string(&octets).unwrap(), written);
            assert_eq!(serde_json::from_str::<Octets>(written).unwrap(), octets);
        }
        assert!(serde_json::from_str::<Octets>(r#"{"base64":"?"}"#).is_err());
    }

    #[test]
    fn digits_are_kept() {
        assert_eq!(json!(Long(i64::MAX)), json!("9223372036854775807"));
        assert_eq!(json!([LeaseId(-1), LeaseId(10)]), json!(["ffffffffffffffff", "000000000000000a"]));
        assert_eq!(serde_json::from_value::<LeaseId>(json!("ffffffffffffffff")).unwrap(), LeaseId(-1));
    }
}

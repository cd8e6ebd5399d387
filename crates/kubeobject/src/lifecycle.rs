//! Reads the identity of a stored object, and whether its deletion has begun.

use serde::Deserialize;

use crate::{Location, Stored};

/// The metadata that decides whether an old value can be written back.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lifecycle {
    pub uid: Option<String>,
    /// Whether `deletionTimestamp` is set. Controllers delete such an object again if it is restored.
    pub is_terminating: bool,
    /// If this is set, the other fields are unknown.
    pub is_encrypted: bool,
}

#[derive(Default, Deserialize)]
struct Head {
    metadata: Metadata,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    uid: Option<String>,
    deletion_timestamp: Option<String>,
}

impl Lifecycle {
    /// Returns `None` unless an API server has stored the value. A JSON manifest under another key is ordinary data.
    pub fn of(key: &[u8], value: &[u8]) -> Option<Self> {
        if !value.starts_with(b"k8s") {
            Location::of(key)?;
        }

        let object = crate::read(key, value)?;
        let Head { metadata } = serde_json::from_str(&object.json).unwrap_or_default();
        Some(Self {
            uid: metadata.uid,
            is_terminating: metadata.deletion_timestamp.is_some(),
            is_encrypted: matches!(object.stored, Stored::Encrypted { .. }),
        })
    }
}

//! Prepares keys and values for display.

use gotext::{is_printable, quote};
use kubeobject::Stored;
use proto::mvccpb::KeyValue;
use serde_json::Value;

/// Returns a key or a user name as it is if that is unambiguous and safe for a terminal, and otherwise in quotes.
pub fn escaped(bytes: impl AsRef<[u8]>) -> String {
    match std::str::from_utf8(bytes.as_ref()) {
        Ok(text) if text.chars().all(is_printable) && text.trim() == text && !text.starts_with('"') => {
            text.to_owned()
        }
        _ => quote(bytes),
    }
}

/// Returns a Kubernetes object as the API shows it.
pub fn decode_object(kv: &KeyValue) -> Option<Value> {
    serde_json::from_str(&kubeobject::read(&kv.key, &kv.value)?.json).ok()
}

/// What a diff shows of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shown {
    Text(String),
    /// Nothing of a Secret is shown, because its annotations can repeat its data.
    Secret {
        bytes: usize,
    },
    Encrypted {
        bytes: usize,
    },
    Binary {
        bytes: usize,
    },
}

impl Shown {
    pub fn of(KeyValue { key, value, .. }: &KeyValue, shows_secrets: bool) -> Self {
        let bytes = value.len();
        match kubeobject::read(key, value) {
            Some(object) if matches!(object.stored, Stored::Encrypted { .. }) => Self::Encrypted { bytes },
            object if !shows_secrets && kubeobject::is_secret(key, object.as_ref()) => Self::Secret { bytes },
            Some(object) => Self::Text(without_managed_fields(&object.json).unwrap_or(object.json)),
            None if value.contains(&0) => Self::Binary { bytes },
            None => String::from_utf8(value.to_vec()).map_or(Self::Binary { bytes }, Self::Text),
        }
    }

    pub fn into_text(self) -> String {
        match self {
            Self::Text(text) => text,
            Self::Secret { bytes } => format!("(hidden Secret, {bytes} bytes)"),
            Self::Encrypted { bytes } => format!("(encrypted, {bytes} bytes)"),
            Self::Binary { bytes } => format!("(binary, {bytes} bytes)"),
        }
    }
}

fn without_managed_fields(json: &str) -> Option<String> {
    let mut object: Value = serde_json::from_str(json).ok()?;
    object.get_mut("metadata")?.as_object_mut()?.shift_remove("managedFields")?;

    // An object that was too deep to be indented must not be indented here. Writing to a full slice fails.
    let mut buffer = vec![0; json.len()];
    let mut free = &mut buffer[..];
    serde_json::to_writer_pretty(&mut free, &object).ok()?;
    let len = json.len() - free.len();
    buffer.truncate(len);
    String::from_utf8(buffer).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deep_object_is_not_indented_beyond_the_size_limit() {
        for (open, close, depth) in [("[", "]", 120), ("{\"a\":", "}", 100), ("[{\"a\":", "}]", 45)] {
            let spec = format!("{}[{}0]{}", open.repeat(depth), "0,".repeat(20_000), close.repeat(depth));
            let value = format!(
                r#"{{"apiVersion":"v1","kind":"A","metadata":{{"managedFields":[]}},"spec":{spec}}}"#
            );
            let kv = KeyValue { value: value.into(), ..KeyValue::default() };
            assert_eq!(Shown::of(&kv, false).into_text().len(), kv.value.len());
        }
    }
}

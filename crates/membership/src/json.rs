//! Reads JSON in the same way as Go's `encoding/json`.

use serde_json::Value;

/// JSON is invalid or does not have the expected structure.
#[derive(Debug, thiserror::Error)]
pub enum JsonError {
    /// The input is not valid JSON.
    #[error("not valid JSON")]
    Syntax(#[from] serde_json::Error),
    /// A field has a value of the wrong type.
    #[error("field {field:?} is not {expected}")]
    Kind {
        /// The name of the field.
        field: &'static str,
        /// A description of the expected type.
        expected: &'static str,
    },
}

/// A parsed JSON object. A field that is `null` is treated as missing.
pub(crate) struct Object(serde_json::Map<String, Value>);

impl Object {
    pub(crate) fn parse(json: &[u8]) -> Result<Self, JsonError> {
        match serde_json::from_slice(json)? {
            Value::Object(fields) => Ok(Self(fields)),
            Value::Null => Ok(Self(serde_json::Map::new())),
            _ => Err(JsonError::Kind { field: "", expected: "an object" }),
        }
    }

    /// Returns the last field with this name, compared case-insensitively.
    pub(crate) fn field(&self, name: &str) -> Option<&Value> {
        let named = |field: &&String| field.eq_ignore_ascii_case(name);
        let key = self.0.keys().rfind(named)?;
        self.0.get(key).filter(|value| !value.is_null())
    }

    pub(crate) fn number(&self, name: &'static str) -> Result<u64, JsonError> {
        self.read(name, "an unsigned 64-bit number", Value::as_u64)
    }

    pub(crate) fn bool(&self, name: &'static str) -> Result<bool, JsonError> {
        self.read(name, "a bool", Value::as_bool)
    }

    pub(crate) fn string(&self, name: &'static str) -> Result<String, JsonError> {
        self.read(name, "a string", |value| value.as_str().map(str::to_owned))
    }

    pub(crate) fn strings(&self, name: &'static str) -> Result<Option<Vec<String>>, JsonError> {
        let text = |value: &Value| match value {
            Value::Null => Some(String::new()),
            value => value.as_str().map(str::to_owned),
        };
        self.read(name, "a list of strings", |value| {
            Some(Some(value.as_array()?.iter().map(text).collect::<Option<Vec<_>>>()?))
        })
    }

    fn read<T: Default>(
        &self,
        field: &'static str,
        expected: &'static str,
        read: impl Fn(&Value) -> Option<T>,
    ) -> Result<T, JsonError> {
        match self.field(field) {
            None => Ok(T::default()),
            Some(value) => read(value).ok_or(JsonError::Kind { field, expected }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_found_as_go_finds_them() {
        let object = Object::parse(br#"{"ID":1,"peerurls":null,"x":[],"id":18446744073709551615}"#).unwrap();
        assert_eq!(object.number("id").unwrap(), u64::MAX);
        assert_eq!(object.strings("peerURLs").unwrap(), None);
        assert_eq!(object.strings("x").unwrap(), Some(vec![]));
        assert!(object.bool("x").is_err());
        assert!(Object::parse(b"[1]").is_err());
        assert!(Object::parse(b"{").is_err());
    }
}

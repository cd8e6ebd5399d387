//! Optional and binary fields for the JSON objects of retcd's own reports. Fields keep the order in which they are added.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

/// Removes the fields of `object` that are null. Those of nested objects stay.
pub fn without_nulls(object: Value) -> Value {
    json!({}).and(object)
}

/// Appends fields to a JSON object.
pub trait Fields: Sized {
    /// Adds the fields of the object `more` that are not null.
    fn and(self, more: Value) -> Self;

    /// Adds bytes as a string if they are valid UTF-8. Otherwise adds them as base64, with `_base64` appended to the
    /// name.
    fn bytes(self, name: &str, bytes: &[u8]) -> Self {
        self.and(match std::str::from_utf8(bytes) {
            Ok(text) => json!({name: text}),
            Err(_) => json!({format!("{name}_base64"): STANDARD.encode(bytes)}),
        })
    }

    /// Adds bytes, unless they are empty.
    fn bytes_if_any(self, name: &str, bytes: &[u8]) -> Self {
        if bytes.is_empty() { self } else { self.bytes(name, bytes) }
    }
}

impl Fields for Value {
    fn and(mut self, more: Value) -> Self {
        let (Value::Object(fields), Value::Object(more)) = (&mut self, more) else {
            panic!("only objects have fields")
        };
        fields.extend(more.into_iter().filter(|(_, value)| !value.is_null()));
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_that_are_no_text_are_told_apart() {
        let object =
            json!({}).bytes("key", b"a\"").bytes("value", b"\xff\x00").bytes_if_any("range_end", b"");
        assert_eq!(object.to_string(), r#"{"key":"a\"","value_base64":"/wA="}"#);
    }

    #[test]
    fn fields_keep_their_order_and_only_outer_nulls_are_omitted() {
        let object =
            without_nulls(json!({"z": 0, "y": null, "x": {"last": null}})).and(json!({"a": u64::MAX}));
        assert_eq!(object.to_string(), r#"{"z":0,"x":{"last":null},"a":18446744073709551615}"#);
    }
}

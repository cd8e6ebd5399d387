//! Adds keys and values, which can be any bytes, to JSON objects in a readable form.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use gotext::json_writer::Object;

pub trait BytesFields: Sized {
    /// Adds bytes as a string if they are valid UTF-8. Otherwise adds them as base64, with `_base64` appended to the
    /// name.
    fn bytes(self, name: &str, bytes: &[u8]) -> Self;

    /// Adds bytes, unless they are empty.
    fn bytes_if_any(self, name: &str, bytes: &[u8]) -> Self {
        if bytes.is_empty() { self } else { self.bytes(name, bytes) }
    }
}

impl BytesFields for Object {
    fn bytes(self, name: &str, bytes: &[u8]) -> Self {
        match std::str::from_utf8(bytes) {
            Ok(text) => self.text(name, text),
            Err(_) => self.text(&format!("{name}_base64"), STANDARD.encode(bytes)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_that_are_no_text_are_told_apart() {
        let object =
            Object::new().bytes("key", b"a\"").bytes("value", b"\xff\x00").bytes_if_any("range_end", b"");
        assert_eq!(object.end(), r#"{"key":"a\"","value_base64":"/wA="}"#);
    }
}

//! Formats bytes as hexadecimal digits.
//!
//! **Source**: Go's `encoding/hex` (`EncodeToString`).

const DIGITS: &[u8; 16] = b"0123456789abcdef";

/// Returns two lowercase hexadecimal digits for each byte.
pub fn hex(bytes: &[u8]) -> String {
    encode(bytes, |high, low| [high, low])
}

/// Formats every byte as `\xNN`.
pub fn hex_escaped(bytes: &[u8]) -> String {
    encode(bytes, |high, low| [b'\\', b'x', high, low])
}

/// Appends a byte as `\xNN`.
pub(crate) fn push_escaped(out: &mut String, byte: u8) {
    out.push_str("\\x");
    out.push(char::from(digit(byte >> 4)));
    out.push(char::from(digit(byte & 15)));
}

fn digit(half: u8) -> u8 {
    DIGITS[usize::from(half)]
}

/// `format` receives the two digits of a byte, and returns ASCII text.
fn encode<const WIDTH: usize>(bytes: &[u8], format: impl Fn(u8, u8) -> [u8; WIDTH]) -> String {
    let text: Vec<[u8; WIDTH]> =
        bytes.iter().map(|byte| format(digit(byte >> 4), digit(byte & 15))).collect();
    String::from_utf8(text.into_flattened()).expect("the text is ASCII")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_byte_has_two_lowercase_digits() {
        assert_eq!(hex(&[]), "");
        assert_eq!(hex(&[0, 0x0a, 0xf0, 0xff]), "000af0ff");
    }

    #[test]
    fn every_byte_is_escaped() {
        assert_eq!(hex_escaped(b""), "");
        assert_eq!(hex_escaped(b"a\n"), r"\x61\x0a");
        for byte in 0..=u8::MAX {
            assert_eq!(hex_escaped(&[byte]), format!("\\x{byte:02x}"));
        }
    }
}

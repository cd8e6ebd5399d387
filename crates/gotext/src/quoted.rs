//! Quotes and unquotes Go string literals.

use std::fmt::Write as _;

use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory as _};

use crate::hex::push_escaped;

/// Quotes bytes like Go's `%q`. Printable characters are kept, and everything else is escaped.
pub fn quote(bytes: impl AsRef<[u8]>) -> String {
    quote_slice(bytes.as_ref())
}

/// Is not generic, so that it is optimised although some of its callers are not.
fn quote_slice(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len() + 2);
    out.push('"');

    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            push_quoted(&mut out, character);
        }
        for byte in chunk.invalid() {
            push_escaped(&mut out, *byte);
        }
    }

    out.push('"');
    out
}

fn push_quoted(out: &mut String, character: char) {
    let escape = match character {
        '"' => "\\\"",
        '\\' => "\\\\",
        '\x07' => "\\a",
        '\x08' => "\\b",
        '\x0c' => "\\f",
        '\n' => "\\n",
        '\r' => "\\r",
        '\t' => "\\t",
        '\x0b' => "\\v",
        '\0'..='\x1f' | '\x7f' => return push_escaped(out, character as u8),
        other if is_printable(other) => {
            out.push(other);
            return;
        }
        other => {
            let _ = match other as u32 {
                code @ ..0x10000 => write!(out, "\\u{code:04x}"),
                code => write!(out, "\\U{code:08x}"),
            };
            return;
        }
    };
    out.push_str(escape);
}

/// Returns whether Go considers the character printable: a letter, mark, number, punctuation, symbol or ASCII space.
pub fn is_printable(character: char) -> bool {
    if character.is_ascii() {
        return (' '..='~').contains(&character);
    }
    !matches!(
        character.general_category_group(),
        GeneralCategoryGroup::Separator | GeneralCategoryGroup::Other
    )
}

/// Formats a list of strings like Go's `%q`, for example `["a" "b"]`.
pub fn quote_list(texts: &[impl AsRef<[u8]>]) -> String {
    let quoted: Vec<String> = texts.iter().map(quote).collect();
    format!("[{}]", quoted.join(" "))
}

/// Parses one double-quoted or back-quoted Go string literal from the start of `text`. Returns its value and the
/// remaining text.
pub fn unquote_front(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    match *text.first()? {
        b'`' => {
            let end = text[1..].iter().position(|&byte| byte == b'`')? + 1;
            let value = text[1..end].iter().copied().filter(|&byte| byte != b'\r').collect();
            Some((value, &text[end + 1..]))
        }
        b'"' => {
            let mut value = Vec::new();
            let mut rest = &text[1..];
            loop {
                match *rest.first()? {
                    b'"' => return Some((value, &rest[1..])),
                    b'\n' => return None,
                    b'\\' => rest = unescape(&rest[1..], &mut value)?,
                    byte => {
                        value.push(byte);
                        rest = &rest[1..];
                    }
                }
            }
        }
        _ => None,
    }
}

fn unescape<'a>(text: &'a [u8], value: &mut Vec<u8>) -> Option<&'a [u8]> {
    let simple = match *text.first()? {
        b'a' => 0x07,
        b'b' => 0x08,
        b'f' => 0x0c,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'v' => 0x0b,
        b'\\' => b'\\',
        b'"' => b'"',
        b'x' => return numeric(&text[1..], 2, 16, value),
        b'u' => return numeric(&text[1..], 4, 16, value),
        b'U' => return numeric(&text[1..], 8, 16, value),
        b'0'..=b'7' => return numeric(text, 3, 8, value),
        _ => return None,
    };
    value.push(simple);
    Some(&text[1..])
}

fn numeric<'a>(text: &'a [u8], digits: usize, radix: u32, value: &mut Vec<u8>) -> Option<&'a [u8]> {
    let digits_text = std::str::from_utf8(text.get(..digits)?).ok()?;
    if !digits_text.chars().all(|digit| digit.is_digit(radix)) {
        return None;
    }
    let code = u32::from_str_radix(digits_text, radix).ok()?;
    match digits {
        // A `\xNN` escape (2 digits) or an octal escape (3 digits) denotes one byte. `\u` and `\U` denote a Unicode
        // character.
        2 | 3 => value.push(u8::try_from(code).ok()?),
        _ => value.extend_from_slice(char::from_u32(code)?.encode_utf8(&mut [0; 4]).as_bytes()),
    }
    Some(&text[digits..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoting_follows_go() {
        assert_eq!(quote("\x08\x0c\r\t\x0b'"), r#""\b\f\r\t\v'""#);
        assert_eq!(
            quote("\u{85}\u{e000}\u{200d}😀\u{2028}\u{fffd}"),
            "\"\\u0085\\ue000\\u200d😀\\u2028\u{fffd}\""
        );
        assert_eq!(quote_list(&["a", "b c"]), "[\"a\" \"b c\"]");
        assert_eq!(quote("plain é 世界"), "\"plain é 世界\"");
        assert_eq!(quote(b"\x00\x07\n\"\\\x7f\xff"), r#""\x00\a\n\"\\\x7f\xff""#);
        assert_eq!(quote("\u{a0}\u{ad}\u{feff}\u{10ffff}"), r#""\u00a0\u00ad\ufeff\U0010ffff""#);
        assert_eq!(quote("e\u{301}"), "\"e\u{301}\"");
        assert_eq!(quote("\u{301}"), "\"\u{301}\"");
        assert_eq!(quote("\u{2764}\u{fe0f}\u{3164}"), "\"\u{2764}\u{fe0f}\u{3164}\"");
    }

    #[test]
    fn literals_are_read_back() {
        let (value, rest) = unquote_front(br#""a\n\x41\101\u00e9\"" tail"#).unwrap();
        assert_eq!(value, "a\nAAé\"".as_bytes());
        assert_eq!(rest, b" tail");
        assert_eq!(unquote_front(b"`a\\n`)").unwrap().0, b"a\\n");
        for junk in [&b"\"open"[..], br#""\q""#, br#""\x4""#, b"bare", br#""\400""#] {
            assert!(unquote_front(junk).is_none(), "{junk:?}");
        }
    }
}

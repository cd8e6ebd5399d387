//! Decodes a configuration file from UTF-8 or UTF-16, with or without a byte order mark.

use super::yaml::SyntaxError;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// Returns the decoded text without byte order marks. Marks are removed from the start of every line, because the file
/// may be a concatenation of several files.
pub(super) fn text(bytes: &[u8]) -> Result<String, SyntaxError> {
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes)?,
        // A YAML file begins with an ASCII character, which has a zero byte before or after it in UTF-16.
        [first, 0, ..] if *first != 0 => utf16(bytes, u16::from_le_bytes)?,
        [0, first, ..] if *first != 0 => utf16(bytes, u16::from_be_bytes)?,
        _ => String::from_utf8(bytes.to_vec()).map_err(|error| {
            let good = error.utf8_error().valid_up_to();
            let line = 1 + bytes[..good].iter().filter(|byte| **byte == b'\n').count();
            let problem = format!("byte 0x{:02x} is not UTF-8: save the file as UTF-8", bytes[good]);
            SyntaxError { line, problem, context: None }
        })?,
    };
    let text = match text.contains(BYTE_ORDER_MARK) {
        true => text.split_inclusive('\n').map(|line| line.trim_start_matches(BYTE_ORDER_MARK)).collect(),
        false => text,
    };
    // libyaml also rejects control characters, but does not report their line.
    let is_stray =
        |character: char| character.is_control() && !matches!(character, '\t' | '\n' | '\r' | '\u{85}');
    match text.char_indices().find(|(_, character)| is_stray(*character)) {
        None => Ok(text),
        Some((offset, character)) => Err(SyntaxError {
            line: 1 + text[..offset].matches('\n').count(),
            problem: format!(
                "control character U+{:04X}: remove it, or save the file as UTF-8",
                u32::from(character)
            ),
            context: None,
        }),
    }
}

/// Returns whether a file that [`text`] accepts has no byte order mark after its start, and has one if it is UTF-16.
pub(super) fn is_readable_by_etcd(bytes: &[u8]) -> bool {
    match bytes {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => true,
        _ => {
            !bytes.contains(&0)
                && !String::from_utf8_lossy(bytes).chars().skip(1).any(|next| next == BYTE_ORDER_MARK)
        }
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, SyntaxError> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let units: Vec<u16> = pairs.iter().map(|pair| unit(*pair)).collect();
    let text = String::from_utf16(&units).ok().filter(|_| rest.is_empty());
    text.ok_or_else(|| SyntaxError {
        line: 1,
        problem: "the file starts as UTF-16 but is not valid UTF-16: save the file as UTF-8".to_owned(),
        context: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_the_same_in_every_encoding() {
        let text = "name: grün\r\ndata-dir: d\r\n";
        let in_utf16 =
            |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
        let marked = format!("{BYTE_ORDER_MARK}{text}");
        for bytes in [
            text.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            in_utf16(&marked, u16::to_le_bytes),
            in_utf16(&marked, u16::to_be_bytes),
            in_utf16(text, u16::to_le_bytes),
            in_utf16(text, u16::to_be_bytes),
        ] {
            assert_eq!(super::text(&bytes).as_deref(), Ok(text), "{bytes:x?}");
        }
        assert_eq!(super::text("a: b\n\u{feff}c: d\n".as_bytes()).as_deref(), Ok("a: b\nc: d\n"));
        assert_eq!(super::text(b"").as_deref(), Ok(""));
    }

    #[test]
    fn another_encoding_is_refused_by_line() {
        let fault = super::text(b"a: b\n# gr\xfcn\n").unwrap_err();
        assert_eq!((fault.line, fault.problem.contains("0xfc")), (2, true));
        assert!(super::text(b"\xff\xfea\0b").is_err());
    }

    /// Covers the DOS end-of-file character, trailing zero bytes left by a crash, and UTF-32.
    #[test]
    fn control_characters_are_refused_by_line() {
        for (bytes, line, character) in [
            (&b"a: b\r\nc: d\r\n\x1a"[..], 3, "U+001A"),
            (b"a: b\n\0\0\0", 2, "U+0000"),
            (b"\xff\xfe\0\0a\0\0\0", 1, "U+0000"),
        ] {
            let fault = super::text(bytes).unwrap_err();
            assert_eq!((fault.line, fault.problem.contains(character)), (line, true), "{fault:?}");
        }
    }
}

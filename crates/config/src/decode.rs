//! Decodes a configuration file.

use super::yaml::SyntaxError;

/// Returns the text of the file, which has no control characters.
pub(super) fn text(bytes: &[u8]) -> Result<String, SyntaxError> {
    let text = textfile::decode(bytes).text().map_err(|fault| SyntaxError {
        line: fault.line,
        problem: fault.cause.to_string(),
        context: None,
    })?;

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

/// Returns whether a file that [`text`] accepts has no byte order mark in UTF-8 after its start.
pub(super) fn is_readable_by_etcd(bytes: &[u8]) -> bool {
    !String::from_utf8_lossy(bytes).chars().skip(1).any(|next| next == '\u{feff}')
}

#[cfg(test)]
mod tests {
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

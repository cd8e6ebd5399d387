//! Turns the bytes of a user's file into text.
//!
//! A file is UTF-8, unless its byte order mark says UTF-16. Nothing is guessed. Line endings are left to the parser of
//! the format. Values, tokens, JWT secrets and DER files are bytes, and must not be decoded.

#![forbid(unsafe_code)]

use std::io;
use std::path::Path;

use encoding_rs::{Encoding, UTF_8};

/// Decodes a file. A byte order mark at the start of a later line is removed too, because `cat` leaves one there.
pub fn decode(bytes: &[u8]) -> Decoded {
    let (text, encoding, is_malformed) = UTF_8.decode(bytes);
    let lossy: String = text.split_inclusive('\n').map(|line| line.trim_start_matches('\u{feff}')).collect();

    let is_fault = |letter| letter == '\0' || (is_malformed && letter == char::REPLACEMENT_CHARACTER);
    let fault = lossy.find(is_fault).map(|offset| {
        let cause = match bytes.utf8_chunks().next().map(|chunk| chunk.invalid()) {
            _ if lossy[offset..].starts_with('\0') => Cause::Zero,
            Some([byte, ..]) if encoding == UTF_8 => Cause::NotUtf8(*byte),
            _ => Cause::NotUtf16,
        };
        Fault { line: 1 + lossy[..offset].matches('\n').count(), cause }
    });
    Decoded { lossy, fault }
}

/// Reads a file with [`decode`].
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    Ok(decode(&std::fs::read(path)?).text()?)
}

/// Removes the byte order mark from the first line of a stream whose lines stay bytes. Returns `None` if the mark says
/// UTF-16, which cannot be split into lines before it is decoded.
pub fn without_mark(line: &[u8]) -> Option<&[u8]> {
    let (encoding, len) = Encoding::for_bom(line).unwrap_or((UTF_8, 0));
    (encoding == UTF_8).then_some(&line[len..])
}

/// The result of [`decode`].
pub struct Decoded {
    /// The text, with U+FFFD for invalid bytes. PEM needs it, because Go allows any bytes between the blocks.
    pub lossy: String,
    /// The first place at which the file is not text.
    pub fault: Option<Fault>,
}

impl Decoded {
    /// Returns the text, if the whole file is text.
    pub fn text(self) -> Result<String, Fault> {
        self.fault.map_or(Ok(self.lossy), Err)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {cause}")]
pub struct Fault {
    /// Counts from 1.
    pub line: usize,
    pub cause: Cause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Cause {
    #[error("byte {0:#04x} is not UTF-8: save the file as UTF-8")]
    NotUtf8(u8),
    #[error("the file starts as UTF-16 but is not valid UTF-16: save the file as UTF-8")]
    NotUtf16,
    #[error(
        "control character U+0000, as in UTF-16 without a byte order mark: remove it, or save the file as UTF-8"
    )]
    Zero,
}

impl From<Fault> for io::Error {
    fn from(fault: Fault) -> Self {
        Self::new(io::ErrorKind::InvalidData, fault)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "name: grün\r\ndata-dir: \u{fffd}\u{feff}\r\n";

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn a_byte_order_mark_chooses_the_encoding() {
        let marked = format!("\u{feff}{TEXT}");

        for file in [
            TEXT.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
        ] {
            assert_eq!(decode(&file).text().as_deref(), Ok(TEXT), "{file:x?}");
            assert_eq!(decode(&file.repeat(2)).text(), Ok(TEXT.repeat(2)), "{file:x?}");
        }
        assert_eq!(decode(b"").text().as_deref(), Ok(""));
    }

    #[test]
    fn a_fault_has_its_line_and_cause() {
        for (file, line, cause) in [
            (&b"a: b\n# gr\xfcn\n"[..], 2, Cause::NotUtf8(0xfc)),
            (b"\xef\xbb\xbfa\r\nb\r\n\xc3", 3, Cause::NotUtf8(0xc3)),
            (b"\xff\xfea\0\n\0b", 2, Cause::NotUtf16),
            (b"\xfe\xff\xd8\0\0a", 1, Cause::NotUtf16),
            (&utf16(TEXT, u16::to_le_bytes), 1, Cause::Zero),
            (&utf16(TEXT, u16::to_be_bytes), 1, Cause::Zero),
        ] {
            assert_eq!(decode(file).text(), Err(Fault { line, cause }), "{file:x?}");
        }
    }
}

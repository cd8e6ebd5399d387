//! Reads a password from a terminal, a pipe or a file.

use std::io::{self, BufRead};

/// Far more than any password, of which bcrypt uses 72 bytes.
const MAX_LINE_BYTES: u64 = 64 << 10;

/// Returns the next line, without a byte order mark and the line ending.
///
/// # Errors
/// The input cannot be read, is far too long, or is not UTF-8 text.
pub fn read_line(input: impl BufRead) -> io::Result<String> {
    let mut line = Vec::new();
    if input.take(MAX_LINE_BYTES + 1).read_until(b'\n', &mut line)? as u64 > MAX_LINE_BYTES {
        return Err(crate::stdin::too_large(MAX_LINE_BYTES));
    }

    let Some(text) = textfile::without_mark(&line).and_then(|line| textfile::decode(line).text().ok()) else {
        let reason = "the input is not UTF-8 text (it may be UTF-16): save it as UTF-8";
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    };
    Ok(text.trim_end_matches(['\n', '\r']).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_marks_and_line_endings_are_removed() {
        for input in ["sé cret", "sé cret\nmore\n", "sé cret\r\n", "\u{feff}sé cret\r\n"] {
            assert_eq!(read_line(input.as_bytes()).unwrap(), "sé cret", "{input:?}");
        }
    }

    #[test]
    fn other_encodings_are_refused() {
        for input in [&b"\xff\xfep\0w\0"[..], b"\xfe\xff\0p\0w", b"p\0w\0\n\0", b"s\xe9cret\n"] {
            assert_eq!(read_line(input).unwrap_err().kind(), io::ErrorKind::InvalidData, "{input:?}");
        }
    }

    #[test]
    fn a_failed_read_is_not_an_empty_password() {
        let directory = io::BufReader::new(std::fs::File::open(".").unwrap());
        assert_eq!(read_line(directory).unwrap_err().kind(), io::ErrorKind::IsADirectory);
    }

    #[test]
    fn an_endless_line_is_refused() {
        for byte in [0, b'a'] {
            let error = read_line(io::BufReader::new(io::repeat(byte))).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
        }
    }
}

//! Splits input lines into words as the upstream tools do, and formats bytes as text.

use std::fmt::Write as _;
use std::ops::Range;
use std::time::Duration;

pub use gotext::{hex_escaped, quote, shell_word, size, unquote_front};

/// Formats a duration as Go does: `3.458665ms`, `1m2s`, `0s`.
pub fn duration(duration: Duration) -> String {
    gotext::GoDuration::from(duration).to_string()
}

/// Escapes the characters that a terminal would not show as text, such as line breaks and escape sequences.
pub fn printable(text: &str) -> String {
    let mut out = String::new();
    for character in text.chars() {
        match gotext::is_printable(character) {
            true => out.push(character),
            false => out.extend(character.escape_debug()),
        }
    }
    out
}

/// Replaces the characters that a terminal would not show as text by `\u` escapes, in a JSON document. JSON itself
/// requires that only for ASCII control characters. The document keeps its meaning.
pub fn printable_json(json: impl AsRef<str>) -> String {
    let mut out = String::new();
    for character in json.as_ref().chars() {
        // An ASCII control character can only be whitespace between two tokens.
        if character < ' ' || gotext::is_printable(character) {
            out.push(character);
        } else {
            for unit in character.encode_utf16(&mut [0; 2]) {
                let _ = write!(out, "\\u{unit:04x}");
            }
        }
    }
    out
}

/// Converts bytes to a string, replacing invalid UTF-8 with U+FFFD.
pub fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Splits a line of `watch -i` or `txn` into words, which may be unquoted, `'verbatim'` or `"with escapes"`.
///
/// An unclosed quote is skipped, as in upstream's regular expression. Returns `None` if a double-quoted word contains
/// an invalid escape.
pub fn words(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let value = |range: Range<usize>| {
        let word = &line[range];
        match word[0] {
            b'"' => unquote_front(word).map(|(value, _)| value),
            b'\'' => Some(word[1..word.len() - 1].to_vec()),
            _ => Some(word.to_vec()),
        }
    };
    word_places(line).into_iter().map(value).collect()
}

/// Returns the byte range of each word that [`words`] finds, including its quotes.
pub fn word_places(line: &[u8]) -> Vec<Range<usize>> {
    let mut ranges = Vec::new();
    let mut at = 0;
    while let Some(&byte) = line.get(at) {
        let length = match byte {
            b'"' => double_quoted(&line[at..]),
            b'\'' => line[at + 1..].iter().position(|&byte| byte == b'\'').map(|end| end + 2),
            byte if is_blank(byte) => None,
            _ => Some(line[at..].iter().take_while(|byte| !byte.is_ascii_whitespace()).count()),
        };
        if let Some(length) = length {
            ranges.push(at..at + length);
        }
        at += length.unwrap_or(1);
    }
    ranges
}

/// Describes a quoting mistake that would make [`words`] split the line differently than intended, if there is one.
pub fn misquoted(line: &[u8]) -> Option<&'static str> {
    let mut end = 0;
    for range in word_places(line).into_iter().chain(std::iter::once(line.len()..line.len())) {
        let between = &line[end..range.start];
        if !between.iter().copied().all(is_blank) {
            return Some("a quote is never closed");
        }
        if between.is_empty() && end > 0 && !range.is_empty() {
            return Some("a closing quote is not followed by a space");
        }
        end = range.end;
    }
    None
}

fn is_blank(byte: u8) -> bool {
    byte.is_ascii_whitespace() || byte == 0x0b
}

fn double_quoted(text: &[u8]) -> Option<usize> {
    let mut at = 1;
    loop {
        match *text.get(at)? {
            b'"' => return Some(at + 1),
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_shows_no_character_that_controls_a_terminal() {
        let json = "{\"é 世\\n\":\"\u{9b}2K\u{202e}\u{7f}\u{e0001}\"}\n";
        assert_eq!(printable_json(json), "{\"é 世\\n\":\"\\u009b2K\\u202e\\u007f\\udb40\\udc01\"}\n");
    }

    #[test]
    fn words_of_a_line() {
        let words = |line: &str| words(line.as_bytes()).unwrap();
        assert_eq!(words(r#"put a "x\ty"  'z"w' b"c"#), [&b"put"[..], b"a", b"x\ty", b"z\"w", b"b\"c"]);
        assert_eq!(words("  "), Vec::<Vec<u8>>::new());
        assert_eq!(words("'open"), [b"open"]);
        assert!(super::words(br#"put "\q""#).is_none());
    }

    #[test]
    fn a_posix_shell_runs_no_part_of_a_word() {
        for odd in ["a'; exit 7 #\t", "\n\\'; exit 7; '", "\x1b' 'two"] {
            let line = format!("set -- {}\necho $#", shell_word(odd));
            let ran = std::process::Command::new("sh").args(["-c", &line]).output().unwrap();
            assert_eq!(ran.stdout, b"1\n", "{line}");
        }
    }

    #[test]
    fn words_that_a_shell_reads_back() {
        for odd in ["/a-b", "", "a b", "it's", "$(reboot) `x` \"", "a\nb", "\u{202e}'\\"] {
            let line = format!("printf %s {}", shell_word(odd));
            let ran = std::process::Command::new("bash").args(["-c", &line]).output().unwrap();
            assert_eq!(String::from_utf8(ran.stdout).unwrap(), odd, "{line}");
        }
        assert_eq!((shell_word("/a-b"), shell_word(b"a\xff")), ("/a-b".to_owned(), r"$'a\xff'".to_owned()));
    }

    #[test]
    fn quotes_that_do_not_say_what_was_meant() {
        for good in ["", "put a b", "put 'a b' \"c\\\"d\"", "put it's {\"a\":1}", " put\ta  'b' "] {
            assert_eq!(misquoted(good.as_bytes()), None, "{good}");
        }
        for open in ["put a 'b", "put a \"b c", "put a '", "put 'a' \"b\\\""] {
            assert_eq!(misquoted(open.as_bytes()), Some("a quote is never closed"), "{open}");
        }
        for touching in ["put a 'b'c", "get \"a\"b", "put a 'it''s'"] {
            let expected = Some("a closing quote is not followed by a space");
            assert_eq!(misquoted(touching.as_bytes()), expected, "{touching}");
        }
    }
}

//! Splits a request body, which may arrive in pieces, into JSON values.
//!
//! Each byte is scanned once, regardless of how the body is split. The returned values are valid JSON, except that
//! their strings may contain invalid UTF-8.
//!
//! - An object or array is complete at its closing bracket. Any other value is complete only at the next byte, or at
//!   the end of the body.
//! - After an error, no more values can be read.
//!
//! **Source**: Go's `encoding/json` (`scanner.go`, `stream.go`), including its error messages.

use bytes::{Buf, Bytes, BytesMut};

/// The maximum nesting depth of objects and arrays.
const MAX_DEPTH: usize = 10_000;

/// The reason why a body is not a sequence of JSON values.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SyntaxError {
    /// An unexpected byte, and a description of where it was found.
    #[error("invalid character {} {}", quote(*.0), .1)]
    Invalid(u8, &'static str),
    /// The body ends in the middle of a value.
    #[error("unexpected EOF")]
    UnexpectedEnd,
    #[error("exceeded max depth")]
    TooDeep,
}

/// Buffers a body and splits it into JSON values.
#[derive(Debug, Default)]
pub struct Values {
    buffer: BytesMut,
    /// The number of buffered bytes that have been scanned.
    scanned: usize,
    scanner: Scanner,
}

impl Values {
    /// Appends received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the number of buffered bytes.
    pub fn held(&self) -> usize {
        self.buffer.len()
    }

    /// Returns the next value, or `None` if it is not complete yet.
    pub fn next_value(&mut self) -> Result<Option<Bytes>, SyntaxError> {
        if matches!(self.scanner.state, State::BeginValue) && self.scanner.nesting.is_empty() {
            let spaces = self.buffer.iter().take_while(|byte| is_space(**byte)).count();
            self.buffer.advance(spaces);
            self.scanned = 0;
        }
        while let Some(&byte) = self.buffer.get(self.scanned) {
            match self.scanner.step(byte)? {
                Step::Continues if self.scanner.state == State::InString => {
                    // Most of a large body is the text of strings, which needs no step of the scanner per byte.
                    let text = &self.buffer[self.scanned + 1..];
                    let end = text.iter().position(|byte| matches!(byte, b'"' | b'\\' | 0..0x20));
                    self.scanned += 1 + end.unwrap_or(text.len());
                }
                Step::Continues => self.scanned += 1,
                Step::EndsHere => {
                    self.scanned += 1;
                    return Ok(Some(self.take()));
                }
                Step::EndedBefore => return Ok(Some(self.take())),
            }
        }
        Ok(None)
    }

    /// Like [`Values::next_value`], for use after the body has ended. Also returns a final number or literal that no
    /// other byte follows.
    pub fn finish(&mut self) -> Result<Option<Bytes>, SyntaxError> {
        if let Some(value) = self.next_value()? {
            return Ok(Some(value));
        }
        if self.buffer.is_empty() {
            return Ok(None);
        }
        // A number or literal is only complete when another byte follows it. As Go does, feed the scanner a space. If
        // that does not complete the value, the body ends in the middle of a value.
        match self.scanner.step(b' ') {
            Ok(Step::EndedBefore) => Ok(Some(self.take())),
            _ => Err(SyntaxError::UnexpectedEnd),
        }
    }

    fn take(&mut self) -> Bytes {
        let value = self.buffer.split_to(self.scanned).freeze();
        self.scanned = 0;
        self.scanner = Scanner::default();
        value
    }
}

pub(crate) fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r' | b'\n')
}

enum Step {
    Continues,
    /// This byte is the last one of the value.
    EndsHere,
    /// The value ended before this byte.
    EndedBefore,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Nesting {
    Key,
    Value,
    Array,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    BeginValue,
    BeginValueOrEnd,
    BeginKey,
    BeginKeyOrEnd,
    EndValue,
    InString,
    Escape,
    /// Inside a `\u` escape, with the number of hexadecimal digits still expected.
    Unicode(u8),
    Negative,
    Zero,
    Integer,
    Dot,
    Fraction,
    Exponent,
    ExponentSign,
    ExponentDigits,
    /// Inside a literal, with the number of letters already read.
    Literal(&'static str, usize),
}

#[derive(Debug, Default)]
struct Scanner {
    state: State,
    nesting: Vec<Nesting>,
}

impl Scanner {
    fn step(&mut self, byte: u8) -> Result<Step, SyntaxError> {
        use State as S;
        let refuse = |context| Err(SyntaxError::Invalid(byte, context));
        self.state = match self.state {
            S::BeginValue | S::BeginValueOrEnd | S::BeginKey | S::BeginKeyOrEnd if is_space(byte) => {
                self.state
            }
            S::BeginValueOrEnd if byte == b']' => return self.end_value(byte),
            S::BeginValue | S::BeginValueOrEnd => match byte {
                b'{' => {
                    self.nest(Nesting::Key)?;
                    S::BeginKeyOrEnd
                }
                b'[' => {
                    self.nest(Nesting::Array)?;
                    S::BeginValueOrEnd
                }
                b'"' => S::InString,
                b'-' => S::Negative,
                b'0' => S::Zero,
                b'1'..=b'9' => S::Integer,
                b't' => S::Literal("true", 1),
                b'f' => S::Literal("false", 1),
                b'n' => S::Literal("null", 1),
                _ => return refuse("looking for beginning of value"),
            },
            S::BeginKeyOrEnd if byte == b'}' => {
                self.expect_value();
                return self.end_value(byte);
            }
            S::BeginKey | S::BeginKeyOrEnd => match byte {
                b'"' => S::InString,
                _ => return refuse("looking for beginning of object key string"),
            },
            S::EndValue => return self.end_value(byte),
            S::InString => match byte {
                b'"' => S::EndValue,
                b'\\' => S::Escape,
                0..0x20 => return refuse("in string literal"),
                _ => S::InString,
            },
            S::Escape => match byte {
                b'b' | b'f' | b'n' | b'r' | b't' | b'\\' | b'/' | b'"' => S::InString,
                b'u' => S::Unicode(4),
                _ => return refuse("in string escape code"),
            },
            S::Unicode(left) => match byte {
                _ if !byte.is_ascii_hexdigit() => return refuse("in \\u hexadecimal character escape"),
                _ if left == 1 => S::InString,
                _ => S::Unicode(left - 1),
            },
            S::Negative => match byte {
                b'0' => S::Zero,
                b'1'..=b'9' => S::Integer,
                _ => return refuse("in numeric literal"),
            },
            S::Integer if byte.is_ascii_digit() => S::Integer,
            S::Zero | S::Integer => match byte {
                b'.' => S::Dot,
                b'e' | b'E' => S::Exponent,
                _ => return self.end_value(byte),
            },
            S::Dot if byte.is_ascii_digit() => S::Fraction,
            S::Dot => return refuse("after decimal point in numeric literal"),
            S::Fraction => match byte {
                b'0'..=b'9' => S::Fraction,
                b'e' | b'E' => S::Exponent,
                _ => return self.end_value(byte),
            },
            S::Exponent if matches!(byte, b'+' | b'-') => S::ExponentSign,
            S::Exponent | S::ExponentSign | S::ExponentDigits if byte.is_ascii_digit() => S::ExponentDigits,
            S::Exponent | S::ExponentSign => return refuse("in exponent of numeric literal"),
            S::ExponentDigits => return self.end_value(byte),
            S::Literal(word, at) if word.as_bytes()[at] == byte => match at + 1 {
                at if at == word.len() => S::EndValue,
                at => S::Literal(word, at),
            },
            S::Literal(word, at) => return refuse(in_literal(word, at)),
        };
        Ok(Step::Continues)
    }

    fn nest(&mut self, nesting: Nesting) -> Result<(), SyntaxError> {
        if self.nesting.len() == MAX_DEPTH {
            return Err(SyntaxError::TooDeep);
        }
        self.nesting.push(nesting);
        Ok(())
    }

    /// Marks the innermost object as if one of its values had just been read. `end_value` then accepts a closing `}`,
    /// which is needed for the empty object `{}`.
    fn expect_value(&mut self) {
        if let Some(last) = self.nesting.last_mut() {
            *last = Nesting::Value;
        }
    }

    /// Handles the byte that follows a value or a key.
    fn end_value(&mut self, byte: u8) -> Result<Step, SyntaxError> {
        let Some(nesting) = self.nesting.last_mut() else { return Ok(Step::EndedBefore) };
        if is_space(byte) {
            self.state = State::EndValue;
            return Ok(Step::Continues);
        }
        self.state = match (*nesting, byte) {
            (Nesting::Key, b':') => {
                *nesting = Nesting::Value;
                State::BeginValue
            }
            (Nesting::Value, b',') => {
                *nesting = Nesting::Key;
                State::BeginKey
            }
            (Nesting::Array, b',') => State::BeginValue,
            (Nesting::Value, b'}') | (Nesting::Array, b']') => {
                self.nesting.pop();
                if self.nesting.is_empty() {
                    return Ok(Step::EndsHere);
                }
                State::EndValue
            }
            (Nesting::Key, _) => return Err(SyntaxError::Invalid(byte, "after object key")),
            (Nesting::Value, _) => return Err(SyntaxError::Invalid(byte, "after object key:value pair")),
            (Nesting::Array, _) => return Err(SyntaxError::Invalid(byte, "after array element")),
        };
        Ok(Step::Continues)
    }
}

fn in_literal(word: &str, at: usize) -> &'static str {
    match (word, at) {
        ("true", 1) => "in literal true (expecting 'r')",
        ("true", 2) => "in literal true (expecting 'u')",
        ("true", _) => "in literal true (expecting 'e')",
        ("false", 1) => "in literal false (expecting 'a')",
        ("false", 2) => "in literal false (expecting 'l')",
        ("false", 3) => "in literal false (expecting 's')",
        ("false", _) => "in literal false (expecting 'e')",
        (_, 1) => "in literal null (expecting 'u')",
        _ => "in literal null (expecting 'l')",
    }
}

/// Quotes a byte for an error message. The byte is treated as a Unicode code point and formatted as a Go character
/// literal.
pub(crate) fn quote(byte: u8) -> String {
    match byte {
        b'\'' => "'\\''".to_owned(),
        b'"' => "'\"'".to_owned(),
        _ => {
            let quoted = gotext::quote(char::from(byte).to_string());
            format!("'{}'", &quoted[1..quoted.len() - 1])
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Feeds a body in pieces of `size` bytes. Returns all values and the error, if any.
    fn cut(body: &[u8], size: usize) -> (Vec<Bytes>, Option<SyntaxError>) {
        let (mut values, mut found) = (Values::default(), Vec::new());
        for piece in body.chunks(size.max(1)) {
            values.push(piece);
            loop {
                match values.next_value() {
                    Ok(Some(value)) => found.push(value),
                    Ok(None) => break,
                    Err(error) => return (found, Some(error)),
                }
            }
        }
        loop {
            match values.finish() {
                Ok(Some(value)) => found.push(value),
                Ok(None) => return (found, None),
                Err(error) => return (found, Some(error)),
            }
        }
    }

    #[test]
    fn values_are_cut_out() {
        let (found, error) = cut(b" {\"a\":[1,{}]}{} 5 \"x\\\"\" null[ ]-0.5e+7", 3);
        assert_eq!(error, None);
        assert_eq!(found, ["{\"a\":[1,{}]}", "{}", "5", "\"x\\\"\"", "null", "[ ]", "-0.5e+7"]);
    }

    #[test]
    fn errors_are_upstreams() {
        for (body, text) in [
            ("{", "unexpected EOF"),
            ("{\"a\":1,}", "invalid character '}' looking for beginning of object key string"),
            ("{\"a\" 1}", "invalid character '1' after object key"),
            ("{\"a\":05}", "invalid character '5' after object key:value pair"),
            ("[1 2]", "invalid character '2' after array element"),
            ("nope", "invalid character 'o' in literal null (expecting 'u')"),
            ("\"\\x\"", "invalid character 'x' in string escape code"),
            ("\"\\u00g", "invalid character 'g' in \\u hexadecimal character escape"),
            ("\"\n\"", "invalid character '\\n' in string literal"),
            ("-x", "invalid character 'x' in numeric literal"),
            ("1.x", "invalid character 'x' after decimal point in numeric literal"),
            ("1ex", "invalid character 'x' in exponent of numeric literal"),
            ("'", "invalid character '\\'' looking for beginning of value"),
            ("\u{e9}", "invalid character '\u{c3}' looking for beginning of value"),
            ("\u{1}", "invalid character '\\x01' looking for beginning of value"),
            ("tru", "unexpected EOF"),
        ] {
            assert_eq!(cut(body.as_bytes(), 1).1.unwrap().to_string(), text, "{body}");
        }
        assert_eq!(cut("[".repeat(10_001).as_bytes(), 100).1, Some(SyntaxError::TooDeep));
    }

    #[test]
    fn a_body_of_blanks_is_empty() {
        assert_eq!(cut(b" \n\t", 1), (vec![], None));
        assert_eq!(cut(b"{}\n", 1), (vec![Bytes::from_static(b"{}")], None));
    }

    proptest! {
        /// The result does not depend on how the body is split, and a strict parser accepts every returned value.
        #[test]
        fn pieces_make_no_difference(
            body in "([\\[\\]{}:,\" 01ax.eE\\-\\\\u]|true|null|\"a\":|\\{\"a\":){0,20}", size in 1_usize..5
        ) {
            let whole = cut(body.as_bytes(), body.len());
            prop_assert_eq!(&cut(body.as_bytes(), size), &whole);
            for value in whole.0 {
                // Lone surrogates and numbers that are too large for `serde_json` are not syntax errors.
                let judged = serde_json::from_slice::<serde_json::Value>(&value);
                let fine = judged.is_ok() || judged.is_err_and(|error| !error.is_syntax() || error.to_string().contains("surrogate") || error.to_string().contains("out of range"));
                prop_assert!(fine, "{:?}", value);
            }
        }
    }
}

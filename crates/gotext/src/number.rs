//! Parses and formats numbers and booleans like Go's `strconv`.
//!
//! The `parse_*` functions read the notation of flags and configuration files: a prefix of `0x`, `0o`, `0b` or `0`
//! selects the radix, and `_` may separate digits. `int` and `uint` take an explicit radix. On failure, `int`, `uint`
//! and `boolean` return `strconv`'s error messages.

use crate::quoted::quote;

/// The reason why a number could not be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NumberFault {
    /// The text is not a number.
    Syntax,
    /// The number is out of range for the type.
    Range,
}

impl NumberFault {
    /// Returns the message that Go's `flag` package uses for this error.
    pub fn flag_text(self) -> &'static str {
        match self {
            Self::Syntax => "parse error",
            Self::Range => "value out of range",
        }
    }

    /// Returns the message that Go's `strconv` package uses for this error.
    pub fn strconv_text(self) -> &'static str {
        match self {
            Self::Syntax => "invalid syntax",
            Self::Range => "value out of range",
        }
    }

    fn error_message(self, function: &str, text: &str) -> String {
        format!("strconv.{function}: parsing {}: {}", quote(text), self.strconv_text())
    }
}

/// Parses one of the twelve spellings of a boolean that Go accepts.
pub fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Parses an unsigned integer of at most `bits` bits.
pub fn parse_uint(text: &str, bits: u32) -> Result<u64, NumberFault> {
    magnitude(text, 0, bits)
}

/// Parses a signed 64-bit integer.
pub fn parse_int(text: &str) -> Result<i64, NumberFault> {
    signed(text, 0)
}

/// Like [`parse_bool`], but returns Go's error message on failure.
pub fn boolean(text: &str) -> Result<bool, String> {
    parse_bool(text).ok_or_else(|| NumberFault::Syntax.error_message("ParseBool", text))
}

/// Parses a signed 64-bit integer. Radix 0 takes the radix from the prefix, like [`parse_int`].
pub fn int(text: &str, radix: u32) -> Result<i64, String> {
    signed(text, radix).map_err(|fault| fault.error_message("ParseInt", text))
}

/// Parses an unsigned integer of at most `bits` bits. Radix 0 takes the radix from the prefix, like [`parse_uint`].
pub fn uint(text: &str, radix: u32, bits: u32) -> Result<u64, String> {
    magnitude(text, radix, bits).map_err(|fault| fault.error_message("ParseUint", text))
}

fn signed(text: &str, radix: u32) -> Result<i64, NumberFault> {
    let (is_negative, digits) = match text.as_bytes().first() {
        Some(b'-') => (true, &text[1..]),
        Some(b'+') => (false, &text[1..]),
        _ => (false, text),
    };
    let magnitude = i128::from(magnitude(digits, radix, 64)?);
    let value = if is_negative { -magnitude } else { magnitude };
    i64::try_from(value).map_err(|_| NumberFault::Range)
}

/// Parses an unsigned number. Errors take precedence as in Go: the text is read from left to right, and the first
/// invalid digit or overflow is reported. Misplaced underscores are reported only if there is no other error.
fn magnitude(text: &str, radix: u32, bits: u32) -> Result<u64, NumberFault> {
    if text.is_empty() {
        return Err(NumberFault::Syntax);
    }
    let detects_radix = radix == 0;
    let (radix, digits) = if detects_radix { split_radix(text) } else { (radix, text) };
    let max = if bits >= 64 { u64::MAX } else { (1 << bits) - 1 };
    let mut value: u64 = 0;
    for symbol in digits.chars().filter(|symbol| !(detects_radix && *symbol == '_')) {
        let digit = symbol.to_digit(radix).ok_or(NumberFault::Syntax)?;
        let next = value.checked_mul(u64::from(radix)).and_then(|value| value.checked_add(u64::from(digit)));
        value = next.filter(|next| *next <= max).ok_or(NumberFault::Range)?;
    }
    // Underscores are only allowed between digits, or directly after a radix prefix, as in `0x_1f`.
    let begins_with_digit = digits.len() < text.len() || !digits.starts_with('_');
    match begins_with_digit && !digits.ends_with('_') && !digits.contains("__") {
        true => Ok(value),
        false => Err(NumberFault::Syntax),
    }
}

fn split_radix(text: &str) -> (u32, &str) {
    match text.as_bytes() {
        [b'0', b'x' | b'X', _, ..] => (16, &text[2..]),
        [b'0', b'o' | b'O', _, ..] => (8, &text[2..]),
        [b'0', b'b' | b'B', _, ..] => (2, &text[2..]),
        [b'0', _, ..] => (8, &text[1..]),
        _ => (10, text),
    }
}

/// Formats a float in its shortest form, like Go's `FormatFloat(value, 'g', -1, 64)`.
pub fn float(value: f64) -> String {
    if value.is_nan() {
        return "NaN".to_owned();
    }
    if value.is_infinite() {
        return if value > 0.0 { "+Inf" } else { "-Inf" }.to_owned();
    }

    // Go uses scientific notation for magnitudes below 0.0001 and from one million upwards.
    if value == 0.0 || (1e-4..1e6).contains(&value.abs()) {
        return value.to_string();
    }

    let scientific = format!("{value:e}");
    let Some((digits, exponent)) = scientific.split_once('e') else { return scientific };
    let Ok(exponent) = exponent.parse::<i32>() else { return scientific };
    format!("{digits}e{exponent:+03}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_follow_go() {
        use NumberFault::{Range, Syntax};
        for (text, want) in [
            ("0", Ok(0)),
            ("10", Ok(10)),
            ("010", Ok(8)),
            ("0o10", Ok(8)),
            ("0X1f", Ok(31)),
            ("0b101", Ok(5)),
            ("1_000", Ok(1000)),
            ("0x_ff", Ok(255)),
            ("0_7", Ok(7)),
            ("0b_1_0", Ok(2)),
            ("18446744073709551615", Ok(u64::MAX)),
            ("18446744073709551616", Err(Range)),
            ("99999999999999999999x", Err(Range)),
            ("", Err(Syntax)),
            ("_", Err(Syntax)),
            ("_1", Err(Syntax)),
            ("1_", Err(Syntax)),
            ("1__0", Err(Syntax)),
            ("0_", Err(Syntax)),
            ("0x_", Err(Syntax)),
            ("0_x1", Err(Syntax)),
            ("08", Err(Syntax)),
            ("0x", Err(Syntax)),
            ("0xG", Err(Syntax)),
            ("-1", Err(Syntax)),
            ("+1", Err(Syntax)),
            ("abc", Err(Syntax)),
            ("ä", Err(Syntax)),
            ("0ä", Err(Syntax)),
        ] {
            assert_eq!(parse_uint(text, 64), want, "{text}");
        }
        assert_eq!(parse_uint("4294967295", 32), Ok(4_294_967_295));
        assert_eq!(parse_uint("4294967296x", 32), Err(Range));
        for (text, want) in [
            ("-9223372036854775808", Ok(i64::MIN)),
            ("-9223372036854775809", Err(Range)),
            ("9223372036854775808", Err(Range)),
            ("9223372036854775808x", Err(Syntax)),
            ("+0x10", Ok(16)),
            ("-1_0", Ok(-10)),
            ("+_1", Err(Syntax)),
            ("--1", Err(Syntax)),
            ("-", Err(Syntax)),
        ] {
            assert_eq!(parse_int(text), want, "{text}");
        }
    }

    #[test]
    fn a_given_radix_has_neither_prefix_nor_underscores() {
        assert_eq!((int("ff", 16), int("-FF", 16), int("010", 10)), (Ok(255), Ok(-255), Ok(10)));
        assert_eq!(uint("f1805392ad554020", 16, 64), Ok(0xf180_5392_ad55_4020));
        for (text, radix) in [("zz", 16), ("1_0", 16), ("0x1", 16), ("", 10), ("_1", 0)] {
            let want = format!("strconv.ParseInt: parsing \"{text}\": invalid syntax");
            assert_eq!(int(text, radix), Err(want));
        }
        let refused = "strconv.ParseInt: parsing \"8000000000000000\": value out of range";
        assert_eq!(int("8000000000000000", 16).unwrap_err(), refused);
        let refused = "strconv.ParseUint: parsing \"-1\": invalid syntax";
        assert_eq!(uint("-1", 16, 64).unwrap_err(), refused);
        let refused = "strconv.ParseUint: parsing \"4294967296\": value out of range";
        assert_eq!(uint("4294967296", 0, 32).unwrap_err(), refused);
    }

    #[test]
    fn booleans_have_twelve_spellings() {
        for text in ["1", "t", "T", "true", "TRUE", "True"] {
            assert_eq!(parse_bool(text), Some(true));
        }
        for text in ["0", "f", "F", "false", "FALSE", "False"] {
            assert_eq!(parse_bool(text), Some(false));
        }
        for text in ["", "yes", "tRUE", "2", " true"] {
            let want = format!("strconv.ParseBool: parsing \"{text}\": invalid syntax");
            assert_eq!((parse_bool(text), boolean(text)), (None, Err(want)));
        }
    }

    #[test]
    fn floats_change_notation_at_the_same_magnitudes_as_in_go() {
        assert_eq!(float(1e-4), "0.0001");
        assert_eq!(float(-0.000_099), "-9.9e-05");
        assert_eq!(float(-999_999.5), "-999999.5");
        assert_eq!(float(1e6), "1e+06");
        assert_eq!(float(1e100), "1e+100");
    }

    #[test]
    fn floats_print_like_go() {
        for (value, want) in [
            (0.0, "0"),
            (1.0, "1"),
            (-1.0, "-1"),
            (20480.0, "20480"),
            (819_200.0, "819200"),
            (999_999.0, "999999"),
            (1_000_000.0, "1e+06"),
            (1_048_576.0, "1.048576e+06"),
            (2_147_483_648.0, "2.147483648e+09"),
            (1.844_674_407_370_955_2e19, "1.8446744073709552e+19"),
            (1e100, "1e+100"),
            (9.8448e-05, "9.8448e-05"),
            (0.0001, "0.0001"),
            (0.02816938, "0.02816938"),
            (f64::INFINITY, "+Inf"),
        ] {
            assert_eq!(float(value), want);
        }
    }
}

//! Parses sizes as people type them: `1048576`, `500mb`, `1.5 GiB`, Kubernetes' `512Mi`, or a share such as `20%`.
//!
//! Units ignore case. A unit with an `i` is a power of 1024, and every other unit is a power of 1000, as in Kubernetes
//! and in the sizes that the tools print. The arithmetic is exact, and rounds down to whole bytes.

use crate::quote;

/// The maximum number of digits, which keeps all products within 128 bits.
const MAX_DIGITS: usize = 24;
const MILLION: u128 = 1_000_000;

/// A size, or a share of a size that the caller knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    Bytes(u64),
    /// A share of at most 100 %.
    Share {
        millionths: u32,
    },
}

impl Size {
    /// Parses a size. The error quotes the text and says what is expected.
    pub fn parse(text: &str) -> Result<Self, String> {
        let refuse = |reason: &str| format!("{} {reason}", quote(text));
        let malformed =
            || refuse("is not a size: write a number with an optional unit, such as 500MB, 1.5GiB or 20%");
        let trimmed = text.trim();
        let end = trimmed.find(|character: char| !character.is_ascii_digit() && character != '.');
        let (number, unit) = trimmed.split_at(end.unwrap_or(trimmed.len()));
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if whole.len() + fraction.len() > MAX_DIGITS {
            return Err(refuse("has too many digits"));
        }
        let digits: u128 = format!("{whole}{fraction}").parse().map_err(|_| malformed())?;
        let divisor = 10_u128.pow(fraction.len() as u32);
        let unit = unit.trim_start().to_ascii_lowercase();
        if unit == "%" {
            let millionths = u32::try_from(digits * (MILLION / 100) / divisor).ok();
            let millionths = millionths.filter(|_| digits <= 100 * divisor);
            return millionths
                .map(|millionths| Self::Share { millionths })
                .ok_or_else(|| refuse("is more than 100%"));
        }
        let factor = factor(&unit).ok_or_else(malformed)?;
        if factor == 1 && !fraction.is_empty() {
            return Err(refuse("has a fraction but no unit: add one, such as MB or GiB"));
        }
        u64::try_from(digits * factor / divisor).map(Self::Bytes).map_err(|_| refuse("is too large"))
    }

    /// Returns the number of bytes. A share is taken of `whole`.
    pub fn of(self, whole: u64) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Share { millionths } => {
                u64::try_from(u128::from(whole) * u128::from(millionths) / MILLION).unwrap_or(u64::MAX)
            }
        }
    }
}

/// Returns the number of bytes in a lowercase unit.
fn factor(unit: &str) -> Option<u128> {
    let unit = unit.strip_suffix('b').unwrap_or(unit);
    if unit.is_empty() {
        return Some(1);
    }
    let (letter, base) = unit.strip_suffix('i').map_or((unit, 1000_u128), |letter| (letter, 1024));
    ["k", "m", "g", "t"]
        .into_iter()
        .zip(1..)
        .find(|(known, _)| *known == letter)
        .map(|(_, power)| base.pow(power))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_as_people_type_them() {
        for (text, expected) in [
            ("0", 0),
            ("1048576", 1 << 20),
            ("12B", 12),
            ("500mb", 500_000_000),
            ("500M", 500_000_000),
            ("512Mi", 512 << 20),
            ("8GiB", 8 << 30),
            (" 1.5 gib\r\n", 3 << 29),
            (".5kB", 500),
            ("2TB", 2_000_000_000_000),
            ("18446744073709551615", u64::MAX),
            ("20%", 400),
            ("0.5 %", 10),
            ("100%", 2000),
        ] {
            assert_eq!(Size::parse(text).map(|size| size.of(2000)), Ok(expected), "{text:?}");
        }
    }

    #[test]
    fn mistakes_are_named() {
        for (text, expected) in [
            ("", "is not a size"),
            ("GiB", "is not a size"),
            ("-1", "is not a size"),
            ("1,5GB", "is not a size"),
            ("1.2.3GB", "is not a size"),
            ("1e9", "is not a size"),
            ("5iB", "is not a size"),
            ("5\u{1b}", r#""5\x1b" is not a size"#),
            ("0.2", "has a fraction but no unit"),
            ("100.00001%", "is more than 100%"),
            ("999999999999999999999999%", "is more than 100%"),
            ("18446744073709551616", "is too large"),
            ("999999999999999999999999TiB", "is too large"),
            ("0.0000000000000000000000000000000000000001GB", "has too many digits"),
        ] {
            let error = Size::parse(text).unwrap_err();
            assert!(error.contains(expected), "{text:?}: {error}");
        }
    }
}

//! Wall-clock timestamps in archives.

use std::fmt;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

/// Milliseconds since 1970. The times in an archive can be out of order: see [`times`](crate::times).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Moment(pub u64);

impl Moment {
    /// Formats the time for object names: `20261220T072503.123Z`.
    pub fn stamp(self) -> String {
        self.timestamp().strftime("%Y%m%dT%H%M%S.%3fZ").to_string()
    }

    /// Parses the format of [`stamp`](Self::stamp).
    pub fn from_stamp(text: &str) -> Option<Self> {
        let digits = |from: usize, to: usize| -> Option<i16> {
            let part = text.get(from..to)?;
            part.bytes().all(|byte| byte.is_ascii_digit()).then(|| part.parse().ok()).flatten()
        };
        let small = |from, to| digits(from, to).and_then(|number| i8::try_from(number).ok());
        let marks = [(8, "T"), (15, "."), (19, "Z")];
        if text.len() != 20 || marks.iter().any(|(at, mark)| text.get(*at..at + 1) != Some(mark)) {
            return None;
        }
        let nanos = i32::from(digits(16, 19)?) * 1_000_000;
        let (year, month, day) = (digits(0, 4)?, small(4, 6)?, small(6, 8)?);
        let (hour, minute, second) = (small(9, 11)?, small(11, 13)?, small(13, 15)?);
        let time = DateTime::new(year, month, day, hour, minute, second, nanos).ok()?;
        let timestamp = time.to_zoned(TimeZone::UTC).ok()?.timestamp();
        u64::try_from(timestamp.as_millisecond()).ok().map(Self)
    }

    /// Converts to a [`Timestamp`], saturating at its maximum.
    pub fn timestamp(self) -> Timestamp {
        let millis = i64::try_from(self.0).ok();
        millis.and_then(|millis| Timestamp::from_millisecond(millis).ok()).unwrap_or(Timestamp::MAX)
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.timestamp().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_stamp_is_readable() {
        let moment = Moment(1_797_751_503_123);
        assert_eq!(moment.stamp(), "20261220T072503.123Z");
        assert_eq!(moment.to_string(), "2026-12-20T07:25:03.123Z");
        assert!(Moment(u64::MAX).stamp().starts_with("9999123"), "an out-of-range time saturates");
        for text in [
            "",
            "20261220T072503.123",
            "20261320T072503.123Z",
            "20261220T072503.1é3Z",
            "2026-220T072503.123Z",
        ] {
            assert_eq!(Moment::from_stamp(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn stamps_are_read_back_and_sort(one in 0..250_000_000_000_000_u64, other in 0..250_000_000_000_000_u64) {
            let (one, other) = (Moment(one), Moment(other));
            prop_assert_eq!(Moment::from_stamp(&one.stamp()), Some(one));
            prop_assert_eq!(one.stamp().cmp(&other.stamp()), one.cmp(&other));
        }
    }
}

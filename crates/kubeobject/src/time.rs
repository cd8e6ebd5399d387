//! Formats timestamps as Kubernetes does in JSON: RFC 3339 in UTC, with or without microseconds.
//!
//! In protobuf, a timestamp is a message with seconds since the Unix epoch and nanoseconds. An empty message means "not
//! set".

use jiff::SignedDuration;
use jiff::civil::date;

use crate::wire::Wire;

/// The period after which the Gregorian calendar repeats.
const SECONDS_IN_400_YEARS: i64 = 146_097 * 86_400;
/// Go's zero time, the first second of year 1, which also means "not set".
const ZERO_TIME: i64 = -62_135_596_800;

/// Formats a `Time` in whole seconds. The nanoseconds are ignored.
pub(crate) fn seconds(message: &[u8]) -> Option<String> {
    let (seconds, _) = read(message)?;
    Some(format!("{}Z", date_and_time(seconds)))
}

/// Formats a `MicroTime` with microseconds.
pub(crate) fn microseconds(message: &[u8]) -> Option<String> {
    let (seconds, nanoseconds) = read(message)?;
    let microseconds = nanoseconds.rem_euclid(1_000_000_000) / 1_000;
    Some(format!("{}.{microseconds:06}Z", date_and_time(seconds)))
}

fn read(message: &[u8]) -> Option<(i64, i64)> {
    let wire = Wire::new(message);
    let time = (wire.integer(1), wire.integer(2));
    (!message.is_empty() && time != (ZERO_TIME, 0)).then_some(time)
}

/// Formats any time, as Go does, although `jiff` ends with the year 9999.
fn date_and_time(seconds: i64) -> String {
    let within_period = SignedDuration::from_secs(seconds.rem_euclid(SECONDS_IN_400_YEARS));
    let time = date(1970, 1, 1).at(0, 0, 0, 0) + within_period;
    let year = i64::from(time.year()) + 400 * seconds.div_euclid(SECONDS_IN_400_YEARS);
    format!("{year:04}-{}", time.strftime("%m-%dT%H:%M:%S"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seconds_have_dates() {
        let check = |seconds: i64, expected: &str| assert_eq!(date_and_time(seconds), expected);
        check(0, "1970-01-01T00:00:00");
        check(-1, "1969-12-31T23:59:59");
        check(951_782_400, "2000-02-29T00:00:00");
        check(951_868_799, "2000-02-29T23:59:59");
        check(4_107_542_400, "2100-03-01T00:00:00");
        check(1_199_149_261, "2008-01-01T01:01:01");
        check(253_402_300_799, "9999-12-31T23:59:59");
        check(ZERO_TIME, "0001-01-01T00:00:00");
        assert!(date_and_time(i64::MAX).starts_with("292277026596-12-04"));
        assert!(date_and_time(i64::MIN).starts_with("-292277022657-01-27"));
    }

    #[test]
    fn an_empty_message_is_no_time() {
        assert_eq!(seconds(b""), None);
        assert_eq!(seconds(b"\x08\0\x10\0").as_deref(), Some("1970-01-01T00:00:00Z"));
        assert_eq!(microseconds(b"\x08\0\x10\xe8\x07").as_deref(), Some("1970-01-01T00:00:00.000001Z"));
    }
}

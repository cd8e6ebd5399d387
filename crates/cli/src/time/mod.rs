//! Parses times as people type them, and as `date` and logs print them. [`fields`] has the table of formats.
//!
//! An ambiguous time is rejected, because a restore to the wrong time loses data without an error.
//! - A time zone or offset in the input is honoured. Without one, the time is local.
//! - A missing date or year is the most recent one that does not put the time in the future.
//! - A date without a time of day means midnight at the start of that day.
//! - A duration followed by `ago`, such as `5 minutes ago` or `1h30m ago`, counts back from now.

mod fields;
#[cfg(test)]
mod tests;
mod zone;

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp, Zoned};

use fields::Fields;

/// The advice shown for input that is not a time.
pub const FORMS: &str = "write it as 10:42, '2026-12-20 10:42:07', 2026-12-20T09:42:07Z or '5 minutes ago'";

/// The reason why the input is rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
enum ParseError {
    /// The input is not a time in any known format.
    Malformed,
    /// The input is ambiguous or contradictory, for the given reason.
    Unclear(String),
}

/// Parses a time. `now` supplies the local time zone, and the date and year if the input has none.
pub fn parse(text: &str, now: &Zoned) -> Option<Timestamp> {
    read(text, now, None).ok()
}

/// Parses a time using this machine's clock and time zone, and returns Unix milliseconds.
///
/// # Errors
/// Returns a message with the input and the reason why it is rejected.
pub fn millis(text: &str) -> Result<u64, String> {
    let now = Zoned::now();
    let variable = std::env::var("TZ").ok().filter(|name| now.time_zone().is_unknown() && !name.is_empty());
    let time = read(text, &now, variable.as_deref());
    match time.and_then(|time| u64::try_from(time.as_millisecond()).map_err(|_| ParseError::Malformed)) {
        Ok(millis) => Ok(millis),
        Err(ParseError::Malformed) => Err(format!("{text}: {FORMS}")),
        Err(ParseError::Unclear(reason)) => Err(format!("{text}: {reason}")),
    }
}

/// Parses a time. The caller sets `unknown_local` to the value of `TZ` if that environment variable names an unknown
/// time zone. In that case, input without its own zone or offset is rejected instead of being silently read as UTC.
fn read(text: &str, now: &Zoned, unknown_local: Option<&str>) -> Result<Timestamp, ParseError> {
    let text = unquoted(text);
    if let Some(time) = unix_time(text) {
        return Ok(time);
    }
    if let Some(span) = span_ago(text) {
        return now.checked_add(span).map(|time| time.timestamp()).map_err(|_| ParseError::Malformed);
    }

    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let fields = Fields::read(&text).ok_or(ParseError::Malformed)?;
    if let Some(name) = unknown_local.filter(|_| fields.offset.is_none() && fields.zone.is_none()) {
        return Err(ParseError::Unclear(format!("TZ={name} is not a time zone known on this machine")));
    }
    let zone = zone::choose(&fields, now.time_zone())?;
    let civil = complete(&fields, zone.rules.to_datetime(now.timestamp()))?;
    if fields.weekday.is_some_and(|weekday| weekday != civil.weekday()) {
        return Err(ParseError::Unclear(format!("{} is a {:?}", civil.date(), civil.weekday())));
    }
    zone.resolve(civil)
}

/// Returns whether the time counts back from now, so that it means another time whenever it is read.
pub fn is_relative(text: &str) -> bool {
    span_ago(unquoted(text)).is_some()
}

fn unquoted(text: &str) -> &str {
    text.trim_matches(|letter: char| letter.is_whitespace() || matches!(letter, '"' | '\''))
}

/// Parses `5 minutes ago` as a negative span. `10:42:07 ago` is refused, because it looks like a time of day.
fn span_ago(text: &str) -> Option<Span> {
    let text = text.to_lowercase();
    (text.ends_with(" ago") && !text.contains(':')).then(|| text.parse().ok())?
}

/// Parses Unix time. After `@`, any number of seconds is accepted, as in `date`. Without `@`, the number of digits must
/// identify the unit: seconds, milliseconds, microseconds or nanoseconds.
fn unix_time(text: &str) -> Option<Timestamp> {
    let number = text.strip_prefix('@').unwrap_or(text);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = format!("{whole}{fraction}");
    let seconds_len = match whole.len() {
        // Without `@`, accept these lengths only if the first digit is 1, which covers the years 2001 to 2033. Ten
        // digits that start with 2 could also be a date and an hour (`2026122010`).
        10 | 13 | 16 | 19 if whole.starts_with('1') => 10,
        length if text.starts_with('@') => length,
        _ => return None,
    };
    if !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let (seconds, fraction) = digits.split_at(seconds_len);
    Timestamp::new(seconds.parse().ok()?, fields::nanoseconds(fraction)).ok()
}

/// Fills in the date or year that the input omits. `now` must be in the time zone of the input.
fn complete(fields: &Fields<'_>, now: DateTime) -> Result<DateTime, ParseError> {
    let date = |year, month, day| Date::new(year, month, day).ok();
    let candidates = match (fields.year, fields.month, fields.day, fields.time) {
        (Some(year), Some(month), Some(day), time) => {
            let date = date(year, month, day).ok_or(ParseError::Malformed)?;
            return Ok(date.to_datetime(time.unwrap_or(Time::midnight())));
        }
        (None, Some(month), Some(day), Some(_)) => {
            [now.year(), now.year() - 1].map(|year| date(year, month, day))
        }
        (None, None, None, Some(_)) => [Some(now.date()), now.date().yesterday().ok()],
        _ => return Err(ParseError::Malformed),
    };
    let mut times =
        candidates.into_iter().flatten().map(|date| date.to_datetime(fields.time.unwrap_or_default()));
    times.find(|time| *time <= now).ok_or(ParseError::Malformed)
}

/// Returns the time zone with a fixed offset in minutes east of UTC.
fn fixed(minutes: i32) -> Result<TimeZone, ParseError> {
    jiff::tz::Offset::from_seconds(minutes * 60).map(TimeZone::fixed).map_err(|_| ParseError::Malformed)
}

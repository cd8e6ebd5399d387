//! The accepted formats of a date and time. `jiff` reads them.

use jiff::civil::{Time, Weekday};
use jiff::fmt::strtime::BrokenDownTime;

/// The formats of a time of day. After `%-`, a leading zero is optional. The seconds may have a fraction.
const CLOCKS: &[&str] = &["%-H:%M:%S", "%-H:%M", "%-I:%M:%S %p", "%-I:%M %p"];
const NO_CLOCK: &[&str] = &[""];

/// Each format of a date, with the formats of the time of day that may follow it.
const FORMATS: &[(&str, &[&str])] = &[
    ("", CLOCKS),
    ("%Y-%-m-%-d", NO_CLOCK),
    ("%Y/%-m/%-d", NO_CLOCK),
    ("%Y-%-m-%-d ", CLOCKS),
    ("%Y/%-m/%-d ", CLOCKS),
    ("%-d.%-m.%Y ", CLOCKS),
    // RFC 3339 and ISO 8601.
    ("%Y-%m-%dT", CLOCKS),
    ("%Y-%m-%dt", CLOCKS),
    ("%Y%m%dT", &["%H%M%S"]),
    // `date` in the English locales, and `date -R`.
    ("%a %b %-d ", CLOCKS),
    ("%a %-d %b ", CLOCKS),
    ("%a %-d %b %Y ", CLOCKS),
    ("%a, %-d %b %Y ", CLOCKS),
    ("%A %-d %B %Y ", CLOCKS),
    ("%A, %-d %B, %Y ", CLOCKS),
    ("%A, %B %-d, %Y ", &["%p%-I:%M:%S"]),
    // syslog and systemd.
    ("%b %-d ", CLOCKS),
    ("%a %Y-%m-%d ", CLOCKS),
];

const OFFSETS: [&str; 2] = ["%z", "%:::z"];
const MAX_OFFSET_MINUTES: i32 = 14 * 60 + 59;

/// The fields found in a string.
#[derive(Debug, Default)]
pub(super) struct Fields<'a> {
    pub year: Option<i16>,
    pub month: Option<i8>,
    pub day: Option<i8>,
    pub weekday: Option<Weekday>,
    pub time: Option<Time>,
    /// The UTC offset in minutes, positive east of UTC.
    pub offset: Option<i32>,
    /// A time zone abbreviation or IANA name other than UTC.
    pub zone: Option<&'a str>,
    /// Whether the string contains `Z`, `UTC` or `GMT`.
    pub is_utc: bool,
}

impl<'a> Fields<'a> {
    /// Reads `text`, whose words are separated by single spaces.
    pub fn read(text: &'a str) -> Option<Self> {
        FORMATS
            .iter()
            .find_map(|(date, clocks)| clocks.iter().find_map(|clock| Self::read_as(text, date, clock)))
    }

    fn read_as(text: &'a str, date_format: &str, clock_format: &str) -> Option<Self> {
        let (date, rest) = read_start(text, date_format)?;
        let (year, month, day, weekday) = (date.year(), date.month(), date.day(), date.weekday());
        let mut fields = Self { year, month, day, weekday, ..Self::default() };
        if clock_format.is_empty() {
            return rest.is_empty().then_some(fields);
        }

        let (mut clock, mut rest) = read_start(rest, clock_format)?;
        if clock_format.ends_with("%S")
            && let Some(fraction) = rest.strip_prefix(['.', ','])
        {
            rest = fraction.trim_start_matches(|letter: char| letter.is_ascii_digit());
            clock.set_subsec_nanosecond(Some(nanoseconds(fraction.strip_suffix(rest)?))).ok()?;
        }
        fields.time = Some(clock.to_time().ok()?);

        if !rest.is_empty() && !rest.starts_with([' ', '[', '+', '-', 'Z', 'z']) {
            return None;
        }
        for word in rest.split([' ', '[', ']']).filter(|word| !word.is_empty()) {
            fields.read_word(word)?;
        }

        if fields.is_utc && *fields.offset.get_or_insert(0) != 0 {
            return None;
        }
        Some(fields)
    }

    /// Reads a word after the time of day: an offset, a zone, or the year, which `date` prints last.
    fn read_word(&mut self, word: &'a str) -> Option<()> {
        let is_repeated = if ["Z", "UTC", "GMT"].iter().any(|name| name.eq_ignore_ascii_case(word)) {
            std::mem::replace(&mut self.is_utc, true)
        } else if word.starts_with(['+', '-']) {
            self.offset.replace(offset_minutes(word)?).is_some()
        } else if word.contains('/') || is_abbreviation(word) {
            self.zone.replace(word).is_some()
        } else {
            let (year, "") = read_start(word, "%Y")? else { return None };
            self.year.replace(year.year()?).is_some()
        };
        (!is_repeated).then_some(())
    }
}

/// Reads the start of `text`, and returns the rest.
///
/// `jiff` alone would accept a time that is cut off or mistyped, such as `10:4` for 10:04 or `26` for the year 26. So the
/// fields must give the same text when they are formatted again.
fn read_start<'a>(text: &'a str, format: &str) -> Option<(BrokenDownTime, &'a str)> {
    let (fields, len) = BrokenDownTime::parse_prefix(format, text).ok()?;
    let (start, rest) = text.split_at_checked(len)?;

    let is_same =
        |format: &str| fields.to_string(format).is_ok_and(|again| again.eq_ignore_ascii_case(start));
    let is_exact = fields.year().is_none_or(|year| year >= 0)
        && (is_same(format) || is_same(&format.replace("%-", "%")));
    is_exact.then_some((fields, rest))
}

/// Reads `+01`, `+0100` or `+01:00`.
fn offset_minutes(word: &str) -> Option<i32> {
    let offset = OFFSETS.iter().find_map(|format| BrokenDownTime::parse(format, word).ok())?.offset()?;
    let minutes = offset.seconds() / 60;
    (word.len() <= "+01:00".len() && minutes.abs() <= MAX_OFFSET_MINUTES).then_some(minutes)
}

/// A month or weekday must not pass for an unknown abbreviation, which is ignored beside an offset.
fn is_abbreviation(word: &str) -> bool {
    (3..=5).contains(&word.len())
        && word.bytes().all(|byte| byte.is_ascii_alphabetic())
        && ["%a", "%b"].iter().all(|format| read_start(word, format).is_none())
}

/// Converts the digits after a decimal point to nanoseconds.
pub(super) fn nanoseconds(digits: &str) -> i32 {
    let digits = digits.bytes().chain(std::iter::repeat(b'0')).take(9);
    digits.fold(0, |sum, digit| sum * 10 + i32::from(digit - b'0'))
}

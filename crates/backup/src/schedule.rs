//! Cron schedules.
//!
//! `cronexpr` evaluates them, but refuses dialects such as `@daily` and `CRON_TZ=`, so they are rewritten for it. Members
//! of 0.9.0 run with these dialects, and a member with an invalid schedule does not start.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use cronexpr::{Crontab, FallbackTimezoneOption, ParseOptions};

use crate::Moment;

/// A cron schedule such as `0 3 * * *`: minute, hour, day, month, weekday, and an optional time zone. The zone defaults to
/// UTC, so that all members agree.
///
/// The syntax of Kubernetes CronJobs and other backup tools is also accepted: `@daily` and the like, `@every 6h`, a
/// leading `CRON_TZ=zone`, `?` for `*`, steps as large as their field, and a leading seconds field.
#[derive(Clone, Debug)]
pub struct Schedule {
    text: String,
    table: Crontab,
}

/// The text is not a valid schedule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{text}: use cron syntax (minute hour day month weekday, then a time zone if it is not UTC), for example 0 3 * * * for each day at \
     03:00 UTC"
)]
pub struct ScheduleError {
    text: String,
}

impl FromStr for Schedule {
    type Err = ScheduleError;

    fn from_str(text: &str) -> Result<Self, ScheduleError> {
        let mut options = ParseOptions::default();
        options.fallback_timezone_option = FallbackTimezoneOption::UTC;
        let refused = || ScheduleError { text: text.to_owned() };
        let standard = standard_form(text).ok_or_else(refused)?;
        let table = cronexpr::parse_crontab_with(&standard, options).map_err(|_| refused())?;
        let schedule = Self { text: text.to_owned(), table };
        // Reject a schedule that never fires, such as February 31.
        schedule.next(Moment::default()).ok_or_else(refused)?;
        Ok(schedule)
    }
}

/// The smallest and the largest value of each field.
const FIELD_RANGES: [(u64, u64); 5] = [(0, 59), (0, 23), (1, 31), (1, 12), (0, 7)];

/// Rewrites a schedule as five fields and an optional time zone, which is all that `cronexpr` reads.
fn standard_form(text: &str) -> Option<String> {
    let text = text.trim_matches(|c: char| c.is_whitespace() || matches!(c, '"' | '\'' | '\u{feff}'));
    // `cronexpr` slices strings by byte offsets, and would panic on non-ASCII characters.
    if !text.is_ascii() {
        return None;
    }
    let mut words: Vec<&str> = text.split_whitespace().collect();
    let leading_zone = words.first()?.strip_prefix("CRON_TZ=").or_else(|| words[0].strip_prefix("TZ="));
    words.drain(..usize::from(leading_zone.is_some()));
    let (fields, rest) = match words.as_slice() {
        [every, interval, rest @ ..] if every.eq_ignore_ascii_case("@every") => {
            (every_interval(interval)?, rest)
        }
        [name, rest @ ..] if name.starts_with('@') => (named(name)?.to_owned(), rest),
        // Accept a leading seconds field if it is zero. Amazon's cron dialect also has six fields, but ends with a year
        // instead: `0 3 * * ? *`. Refuse such a schedule. It is recognized by the `?`, which lands in the hour or the
        // month field when the first field is read as seconds.
        ["0" | "00", fields @ ..] if fields.get(4).is_some_and(|last| is_weekday_field(last)) => {
            if fields[1] == "?" || fields[3] == "?" {
                return None;
            }
            (five_fields(&fields[..5]), &fields[5..])
        }
        words => (five_fields(words.get(..5)?), &words[5..]),
    };
    match (leading_zone, rest) {
        (None, []) => Some(fields),
        (Some(zone), []) | (None, &[zone]) => Some(format!("{fields} {zone}")),
        _ => None,
    }
}

/// Returns whether `word` is a weekday field, as opposed to a time zone name.
fn is_weekday_field(word: &str) -> bool {
    let word = word.replace('?', "*");
    cronexpr::parse_crontab(&format!("0 0 * * {word} UTC")).is_ok()
}

fn named(name: &str) -> Option<&'static str> {
    Some(match name.to_ascii_lowercase().as_str() {
        "@hourly" => "0 * * * *",
        "@daily" | "@midnight" => "0 0 * * *",
        "@weekly" => "0 0 * * 0",
        "@monthly" => "0 0 1 * *",
        "@yearly" | "@annually" => "0 0 1 1 *",
        _ => return None,
    })
}

/// Converts the interval of a schedule such as `@every 6h` to five cron fields. The interval must divide an hour or a
/// day evenly, and is counted from midnight.
fn every_interval(interval: &str) -> Option<String> {
    let seconds = interval.parse::<jiff::SignedDuration>().ok()?.as_secs();
    let divides = |unit: i64, whole: i64| seconds > 0 && seconds % unit == 0 && whole % seconds == 0;
    if divides(3600, 86_400) {
        Some(five_fields(&["0", &format!("*/{}", seconds / 3600), "*", "*", "*"]))
    } else {
        divides(60, 3600).then(|| format!("*/{} * * * *", seconds / 60))
    }
}

fn five_fields(fields: &[&str]) -> String {
    let mut standard = Vec::new();
    for (field, (smallest, largest)) in fields.iter().zip(FIELD_RANGES) {
        let field = field.to_ascii_uppercase().replace('?', "*");
        let items = field.split(',').map(|item| match item.split_once('/') {
            // A step that is larger than the field's maximum, such as `*/90` for minutes, selects only the first value
            // of its range.
            Some((range, step)) if step.parse::<u64>().is_ok_and(|step| step > largest) => match range {
                "*" => smallest.to_string(),
                _ => range.split('-').next().unwrap_or(range).to_owned(),
            },
            _ => item.to_owned(),
        });
        standard.push(items.collect::<Vec<_>>().join(","));
    }
    standard.join(" ")
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Schedule {
    /// Returns the first scheduled time after `moment`.
    fn next(&self, moment: Moment) -> Option<Moment> {
        let next = self.table.find_next(moment.timestamp()).ok()?;
        u64::try_from(next.timestamp().as_millisecond()).ok().map(Moment)
    }

    /// Returns the time until the next run, given the `last` one. A first run and a missed run are due immediately.
    pub fn wait(&self, last: Option<Moment>, now: Moment) -> Duration {
        // If the last run has a timestamp in the future, treat it as having happened now. Otherwise it could postpone
        // the next run indefinitely.
        let Some(last) = last.map(|last| last.min(now)) else { return Duration::ZERO };
        let next = self.next(last).unwrap_or(now);
        Duration::from_millis(next.0.saturating_sub(now.0))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn at(text: &str) -> Moment {
        Moment(text.parse::<jiff::Timestamp>().unwrap().as_millisecond() as u64)
    }

    #[test]
    fn it_is_due_when_the_time_has_passed_since_the_last_one() {
        let daily: Schedule = "0 3 * * *".parse().unwrap();
        let now = at("2026-12-20T07:00:00Z");
        let wait = |last: &str| daily.wait(Some(at(last)), now).as_secs();
        assert_eq!(wait("2026-12-20T03:00:01Z"), 20 * 3600);
        assert_eq!(wait("2026-12-20T02:59:00Z"), 0, "the run at 03:00 was missed");
        assert_eq!(wait("2027-12-20T07:00:00Z"), 20 * 3600, "the clock was a year ahead");
        assert_eq!(daily.wait(None, now), Duration::ZERO);
        // The result does not depend on the local time zone.
        let elsewhere: Schedule = "30 6 * * SUN Europe/Berlin".parse().unwrap();
        assert_eq!(elsewhere.next(now), Some(at("2026-12-27T05:30:00Z")));
    }

    #[test]
    fn spellings_of_other_tools_mean_the_same() {
        let cases = [
            ("0 */24 * * *", "0 0 * * *"),
            ("*/60 * * * *", "0 * * * *"),
            ("5-50/90,7 3 */45 */13 *", "5,7 3 1 1 *"),
            ("@daily", "0 0 * * *"),
            ("@Weekly Europe/Berlin", "0 0 * * 0 Europe/Berlin"),
            ("@every 6h", "0 0,6,12,18 * * *"),
            ("@every 24h0m0s", "0 0 * * *"),
            ("@every 20m", "0,20,40 * * * *"),
            ("CRON_TZ=Asia/Tokyo 0 3 * * *", "0 3 * * * Asia/Tokyo"),
            ("TZ=Asia/Tokyo @hourly", "0 * * * * Asia/Tokyo"),
            ("0 3 ? jan mon-fri", "0 3 * 1 1-5"),
            ("0 30 3 * * ?", "30 3 * * *"),
            ("0 0 3 * * SUN Europe/Berlin", "0 3 * * 0 Europe/Berlin"),
            (" \"0  3\t* * *\"\r\n", "0 3 * * *"),
        ];
        let times = |text: &str| {
            let schedule: Schedule = text.parse().unwrap();
            let start = at("2026-12-20T07:00:00Z");
            std::iter::successors(Some(start), |last| schedule.next(*last)).take(30).collect::<Vec<_>>()
        };
        for (spelling, standard) in cases {
            assert_eq!(times(spelling), times(standard), "{spelling}");
        }
        for text in [
            "@reboot",
            "@every 7h",
            "@every 0s",
            "*/0 * * * *",
            "0 3 * * ? *",
            "TZ=UTC 0 3 * * * UTC",
            "TZ=UTC",
        ] {
            assert!(text.parse::<Schedule>().is_err(), "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn any_text_is_refused_or_comes_due(text in "((@every|@daily|TZ=|UTC|[*?0]|[0-9*LW#,/é-]{1,4}|[0-9]{1,20}[hm]) ){0,8}") {
            if let Ok(schedule) = text.parse::<Schedule>() {
                prop_assert!(schedule.next(Moment::default()).is_some());
            }
        }
    }

    #[test]
    fn invalid_and_impossible_schedules_are_refused() {
        for text in ["", "daily", "0 3 * *", "61 * * * *", "0 0 31 2 *", "0 0 * * * Nowhere/Town"] {
            let refused = text.parse::<Schedule>().unwrap_err().to_string();
            assert!(refused.ends_with("0 3 * * * for each day at 03:00 UTC"), "{refused}");
        }
    }
}

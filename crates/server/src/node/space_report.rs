//! What members tell each other about space recovery, and its text form.
//!
//! ```text
//! recovery=auto quota=2147483648 retention=none lowest=20480
//! ```
//! `quota` is in bytes, -1 for none. `retention` is `none`, `<count>rev` or `<milliseconds>ms`. Unknown keys are ignored.

use std::fmt;
use std::time::Duration;

use apply::Quota;

use crate::options::{Recovery, Retention};

/// The settings of one member that govern space recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// `--space-recovery`.
    pub recovery: Recovery,
    /// `--quota-backend-bytes`.
    pub quota: Quota,
    /// `--auto-compaction-retention` and `--auto-compaction-mode`.
    pub retention: Option<Retention>,
}

/// What a retcd member reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Report {
    /// Its settings.
    pub settings: Settings,
    /// The smallest size of the data that the member has seen under these settings. Growth is measured from this size.
    pub lowest_bytes: u64,
}

/// What is known about a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Known {
    /// A retcd member, with its latest report.
    Retcd(Report),
    /// A retcd member that does not report its settings, because it runs an older release or is starting.
    Unreported,
    /// An upstream etcd member.
    Etcd,
}

impl fmt::Display for Known {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { settings, lowest_bytes } = match self {
            Self::Retcd(report) => report,
            Self::Unreported => return f.write_str("unreported"),
            Self::Etcd => return f.write_str("etcd"),
        };
        let recovery = match settings.recovery {
            Recovery::Auto => "auto",
            Recovery::On => "on",
            Recovery::Off => "off",
        };
        let retention = match settings.retention {
            None => "none".to_owned(),
            Some(Retention::Revisions(count)) => format!("{count}rev"),
            Some(Retention::Period(period)) => format!("{}ms", period.as_nanos().div_ceil(1_000_000)),
        };
        let quota = settings.quota.reported_bytes();
        write!(f, "recovery={recovery} quota={quota} retention={retention} lowest={lowest_bytes}")
    }
}

impl Known {
    /// Reads the text form. Anything that is not understood is [`Known::Unreported`], which prevents compaction.
    pub fn parse(text: &str) -> Self {
        match text {
            "etcd" => Self::Etcd,
            _ => parse_report(text).map_or(Self::Unreported, Self::Retcd),
        }
    }
}

fn parse_report(text: &str) -> Option<Report> {
    let field = |key: &str| text.split(' ').find_map(|pair| pair.strip_prefix(key)?.strip_prefix('='));
    let recovery = match field("recovery")? {
        "auto" => Recovery::Auto,
        "on" => Recovery::On,
        "off" => Recovery::Off,
        _ => return None,
    };
    let retention = match field("retention")? {
        "none" => None,
        kept => Some(match kept.strip_suffix("rev") {
            Some(count) => Retention::Revisions(count.parse().ok().filter(|count| *count > 0)?),
            None => Retention::Period(Duration::from_millis(kept.strip_suffix("ms")?.parse().ok()?)),
        }),
    };
    let settings = Settings { recovery, quota: Quota::from_flag(field("quota")?.parse().ok()?), retention };
    Some(Report { settings, lowest_bytes: field("lowest")?.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use env::{Random, SeededRandom};

    use super::*;

    const TEXT: &str = "recovery=on quota=8000000 retention=10rev lowest=20480";

    #[test]
    fn later_releases_may_add_keys() {
        assert_eq!(Known::parse(&format!("recovery_pace=3 {TEXT} more=1")).to_string(), TEXT);
    }

    #[test]
    fn what_is_not_understood_is_unreported() {
        for (good, bad) in [("=on", "=maybe"), ("10rev", "-10rev"), ("10rev", "10h"), (" lowest=20480", "")] {
            assert_eq!(Known::parse(&TEXT.replace(good, bad)), Known::Unreported, "{bad}");
        }
    }

    #[test]
    fn damaged_text_parses_to_something_that_round_trips() {
        let mut random = SeededRandom::new(1);
        for _ in 0..5000 {
            let mut bytes = TEXT.as_bytes().to_vec();
            for _ in 0..=random.below(3) {
                let at = random.below(bytes.len() as u64) as usize;
                bytes[at] = b"09-= msx\xff"[random.below(9) as usize];
            }
            let known = Known::parse(&String::from_utf8_lossy(&bytes));
            assert_eq!(Known::parse(&known.to_string()), known);
        }
    }
}

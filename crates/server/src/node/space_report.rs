//! What members tell each other about space recovery, and its text form.
//!
//! ```text
//! recovery=auto quota=2147483648 retention=3600000ms lowest=18446744073709551615
//! ```
//! `quota` is in bytes, -1 for none. `retention` is `<count>rev` or `<milliseconds>ms`. Unknown keys are ignored.
//!
//! Release 0.9.0 must understand the text during a rolling upgrade:
//! - It writes `retention=none`, but takes that as permission to compact all history. So a member without a retention
//!   writes the highest possible count.
//! - It requires `quota` and `lowest`. The highest possible `lowest` tells it that the sender has seen no growth of the data.

use std::fmt;
use std::time::Duration;

use apply::Quota;

use crate::options::{Recovery, Retention};

/// The count of revisions that stands for no retention.
const ALL_REVISIONS: i64 = i64::MAX;

/// The settings of one member that govern space recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// `--space-recovery`.
    pub recovery: Recovery,
    /// `--quota-backend-bytes`.
    pub quota: Quota,
    /// `--auto-compaction-retention` and `--auto-compaction-mode`. `None` keeps all history.
    pub retention: Option<Retention>,
}

/// What is known about a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Known {
    /// A retcd member, with the settings that it has reported last.
    Retcd(Settings),
    /// A retcd member that does not report its settings, because it runs an older release or is starting.
    Unreported,
    /// An upstream etcd member.
    Etcd,
}

impl fmt::Display for Known {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let settings = match self {
            Self::Retcd(settings) => settings,
            Self::Unreported => return f.write_str("unreported"),
            Self::Etcd => return f.write_str("etcd"),
        };
        let recovery = match settings.recovery {
            Recovery::Auto => "auto",
            Recovery::On => "on",
            Recovery::Off => "off",
        };
        let retention = match settings.retention {
            None => format!("{ALL_REVISIONS}rev"),
            Some(Retention::Revisions(count)) => format!("{count}rev"),
            Some(Retention::Period(period)) => format!("{}ms", period.as_nanos().div_ceil(1_000_000)),
        };
        let quota = settings.quota.reported_bytes();
        write!(f, "recovery={recovery} quota={quota} retention={retention} lowest={}", u64::MAX)
    }
}

impl Known {
    /// Reads the text form. Anything that is not understood is [`Known::Unreported`], which prevents compaction.
    pub fn parse(text: &str) -> Self {
        match text {
            "etcd" => Self::Etcd,
            _ => parse_settings(text).map_or(Self::Unreported, Self::Retcd),
        }
    }
}

fn parse_settings(text: &str) -> Option<Settings> {
    let field = |key: &str| text.split(' ').find_map(|pair| pair.strip_prefix(key)?.strip_prefix('='));
    let recovery = match field("recovery")? {
        "auto" => Recovery::Auto,
        "on" => Recovery::On,
        "off" => Recovery::Off,
        _ => return None,
    };
    let retention = match field("retention")? {
        "none" => None,
        kept => match kept.strip_suffix("rev") {
            Some(count) => match count.parse().ok()? {
                ..=0 => return None,
                ALL_REVISIONS => None,
                count => Some(Retention::Revisions(count)),
            },
            None => Some(Retention::Period(Duration::from_millis(kept.strip_suffix("ms")?.parse().ok()?))),
        },
    };
    Some(Settings { recovery, quota: Quota::from_flag(field("quota")?.parse().ok()?), retention })
}

#[cfg(test)]
mod tests {
    use env::{Random, SeededRandom};

    use super::*;

    const TEXT: &str = "recovery=on quota=8000000 retention=10rev lowest=18446744073709551615";

    #[test]
    fn no_retention_is_written_so_that_release_0_9_0_keeps_all_history() {
        let known = Known::Retcd(Settings { recovery: Recovery::Auto, quota: Quota::Off, retention: None });
        let text = "recovery=auto quota=-1 retention=9223372036854775807rev lowest=18446744073709551615";

        assert_eq!(known.to_string(), text);
        assert_eq!(Known::parse(text), known);
        assert_eq!(Known::parse("recovery=auto quota=-1 retention=none lowest=20480"), known);
    }

    #[test]
    fn later_releases_may_add_keys() {
        assert_eq!(Known::parse(&format!("recovery_pace=3 {TEXT} more=1")).to_string(), TEXT);
    }

    #[test]
    fn what_is_not_understood_is_unreported() {
        for (good, bad) in
            [("=on", "=maybe"), ("10rev", "-10rev"), ("10rev", "10h"), (" retention=10rev", "")]
        {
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

//! Minimises a failing run by disabling every kind of fault and workload that is not needed to reproduce the failure.

use std::fmt;
use std::str::FromStr;

use crate::bugs::kebab;
use crate::faults;
use crate::profile::Profile;
use crate::run::{Options, run};

/// A part of a run that `--without` can disable: its name, and the function that disables it.
type Part = (&'static str, fn(&mut Profile));

/// The parts that can be disabled in addition to the kinds of faults.
const OTHERS: [Part; 23] = [
    ("watchers", |profile| profile.watchers = 0),
    ("leases", |profile| profile.lease_clients = 0),
    ("other-clients", |profile| profile.clients = 1),
    ("membership-changes", |profile| profile.reconfigure_every = 0),
    ("backups", |profile| profile.backup_every = 0),
    ("releases", |profile| profile.release_every = 0),
    ("compactions", |profile| profile.compaction_weight = 0),
    ("compactions-by-time", |profile| profile.space.iter_mut().for_each(|space| space.retention = None)),
    ("quotas", |profile| profile.space.iter_mut().for_each(|space| space.quota = apply::Quota::Off)),
    ("prefix-quotas", |profile| profile.prefix_quotas = false),
    ("lost-messages", |profile| profile.loss = 0),
    ("doubled-messages", |profile| profile.duplication = 0),
    ("power-cuts-after-votes", |profile| profile.cuts_after_votes = 0),
    ("fast-failover", |profile| profile.fast_failover = false),
    ("damage", |profile| profile.damage = false),
    ("apply-ahead", |profile| profile.apply_ahead = false),
    ("early-renewals", |profile| profile.early_renewals = false),
    ("episodes", |profile| profile.episodes = false),
    ("wal-catch-up", |profile| profile.wal_catch_up = false),
    ("shared-confirmations", |profile| profile.shared_confirmations = false),
    ("link-reports", |profile| profile.link_reports = false),
    ("forwarding", |profile| profile.forwarding = false),
    ("durable-changes", |profile| profile.durable_changes = false),
];

/// A set of disabled parts of a run. Its text form is a comma-separated list of their names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Without(u64);

impl Without {
    fn names() -> impl Iterator<Item = String> {
        let faults = faults::ALL.iter().map(|kind| kebab(&format!("{kind:?}")));
        faults.chain(OTHERS.iter().map(|(name, _)| (*name).to_owned()))
    }

    fn has(self, part: usize) -> bool {
        self.0 >> part & 1 == 1
    }

    pub(crate) fn apply(self, profile: &mut Profile) {
        for (part, weight) in profile.fault_weights.iter_mut().enumerate() {
            if self.has(part) {
                *weight = 0;
            }
        }
        for (part, (_, leave_out)) in OTHERS.iter().enumerate() {
            if self.has(faults::KINDS + part) {
                leave_out(profile);
            }
        }
    }
}

impl fmt::Display for Without {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let left_out = Self::names().enumerate().filter(|(part, _)| self.has(*part));
        f.write_str(&left_out.map(|(_, name)| name).collect::<Vec<_>>().join(","))
    }
}

impl FromStr for Without {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let part = |name: &str| {
            let index = Self::names().position(|known| known == name);
            index.map(|index| 1 << index).ok_or_else(|| {
                format!(
                    "unknown fault or workload {name}; valid names are {}",
                    Self::names().collect::<Vec<_>>().join(", ")
                )
            })
        };
        text.split(',').try_fold(Self::default(), |all, name| Ok(Self(all.0 | part(name)?)))
    }
}

/// Returns options that disable as many kinds of faults and workload as possible while the seed still fails the same
/// check.
pub fn shrink(seed: u64, options: Options, finding: &str) -> Options {
    let quiet = Options { trace: false, ..options };
    let found = finding_kind(finding);
    let parts = 0..Without::names().count();
    let without = parts.fold(options.without, |without, part| {
        let less = Without(without.0 | 1 << part);
        let outcome = run(seed, Options { without: less, ..quiet });
        if outcome.finding.is_some_and(|finding| finding_kind(&finding) == found) { less } else { without }
    });
    Options { without, ..options }
}

/// Identifies the check that failed: returns the first five words of its message, ignoring names and numbers.
fn finding_kind(finding: &str) -> Vec<&str> {
    let words = finding.split(|letter: char| !letter.is_alphanumeric());
    words
        .filter(|word| word.len() > 2 && word.chars().all(|letter| letter.is_ascii_lowercase()))
        .take(5)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn part_names_round_trip() {
        let text = "crash,one-way,watchers";
        assert_eq!(text.parse::<Without>().unwrap().to_string(), text);
        assert!("crashes".parse::<Without>().unwrap_err().contains("power-loss"));
        assert!(Without::names().count() <= 64);
    }

    #[test]
    fn finding_kind_ignores_ids_and_numbers() {
        let found =
            |client, revision| format!("client {client} request 7: stale response: revision {revision}");
        assert_eq!(finding_kind(&found(1, 5)), finding_kind(&found(2, 6)));
        assert_ne!(finding_kind(&found(1, 5)), finding_kind("two leaders in term 4: 8e9e and 91bc"));
    }
}

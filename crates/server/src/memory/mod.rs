//! Keeps a member within its memory limit.
//!
//! Large requests, responses and watch events share one [`api::grpc::Budget`], which follows the size of the key index and
//! the limit of the cgroup (`background/memory/`). The buffers behind Raft get fixed shares at startup (`shares.rs`). Each
//! applies backpressure when it is full:
//!
//! | buffer | when it is full |
//! |---|---|
//! | large requests and responses | they wait for their turn ([`api::grpc::Budget`]) |
//! | entries that are not applied yet | the member stops reading entries, and refuses large writes (`driver/backlog.rs`) |
//! | applied entries for slow followers | the oldest are discarded, also during the WAL replay (`replay.rs`) |
//! | applied entries that are not durable in the WAL yet | further entries wait for the fsync |
//! | writes that are not in the database file yet | the apply thread waits for a commit |
//! | watch events, and entries for the backup | they are read back from the database or the WAL later |
//!
//! The key index cannot shrink, so the member only warns about its size (`background/memory/index.rs`).
//!
//! A wrong limit never stops a member. A value that cannot be parsed is ignored, and one below [`MIN_LIMIT_BYTES`] is
//! raised to that.
//!
//! A member needs more address space than etcd: about 2 GiB on two cores, plus two maps of the database while the
//! file grows or is replaced. A map has the file's size, rounded up to a power of two below 1 GiB, and to whole GiB
//! above. A member that cannot map its file exits, and loses no data.

pub(crate) mod cgroup;
mod shares;

use gotext::{Size, size};

use crate::config::Config;
use crate::log;
pub use shares::Shares;

/// Buffers are never sized for less memory than this, because they could then not hold a few requests of ordinary size.
pub(crate) const MIN_LIMIT_BYTES: u64 = 64 << 20;

const FLAG: &str = "--memory-limit";
const VARIABLE: &str = "GOMEMLIMIT";
const CGROUP: &str = "cgroup";

/// A limit that the user has set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Setting {
    size: Size,
    source: &'static str,
}

/// The memory limit of a member, and how it was determined.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Limit {
    setting: Option<Setting>,
    /// The limit of the cgroup, which the kernel enforces.
    cgroup: Option<u64>,
    /// The settings that were ignored, each with the reason.
    ignored: Vec<(&'static str, String)>,
}

impl Limit {
    /// Determines the limit from `--memory-limit`, `GOMEMLIMIT` and the cgroup of this process.
    pub fn of(config: &Config) -> Self {
        let variable = std::env::var(VARIABLE).unwrap_or_default();
        Self::choose(&config.memory_limit, &variable, cgroup::limit_bytes())
    }

    /// The flag replaces the environment variable. The cgroup's limit applies if it is lower, because the kernel
    /// enforces it.
    fn choose(flag: &str, variable: &str, cgroup: Option<u64>) -> Self {
        let is = |text: &str, word: &str| text.trim().eq_ignore_ascii_case(word);
        if is(flag, "off") {
            return Self::default();
        }

        let mut ignored = Vec::new();
        let setting = [(FLAG, flag), (VARIABLE, variable)]
            .into_iter()
            .filter(|(_, text)| !["", "auto", "off"].iter().any(|word| is(text, word)))
            .find_map(|(source, text)| match parse(text, cgroup) {
                Ok(size) => Some(Setting { size, source }),
                Err(reason) => {
                    ignored.push((source, reason));
                    None
                }
            });
        Self { setting, cgroup, ignored }
    }

    /// Returns the limit in bytes, and the name of the setting that it comes from.
    fn found(&self) -> Option<(u64, &'static str)> {
        let given =
            self.setting.map(|setting| (setting.size.of(self.cgroup.unwrap_or_default()), setting.source));
        given.into_iter().chain(self.cgroup.map(|bytes| (bytes, CGROUP))).min_by_key(|(bytes, _)| *bytes)
    }

    /// Returns the shares of the buffers, or `None` if there is no limit.
    pub fn shares(&self) -> Option<Shares> {
        let (bytes, source) = self.found()?;
        // As in Go, `GOMEMLIMIT` is a soft limit.
        let hard = if source == VARIABLE { self.cgroup } else { Some(bytes) };
        let mut shares = Shares::of(bytes.max(MIN_LIMIT_BYTES))
            .with_hard_limit(hard.map(|bytes| bytes.max(MIN_LIMIT_BYTES)));
        shares.setting = self.setting;
        Some(shares)
    }

    /// Logs the limit, and warns about settings that have no effect.
    pub(crate) fn report(&self) {
        for (setting, reason) in &self.ignored {
            log::warn!("ignored an invalid memory limit", "setting" => *setting, "error" => reason);
        }
        let Some((bytes, source)) = self.found() else { return };
        log::info!("sizing buffers for the memory limit",
            "memory-limit-bytes" => bytes, "memory-limit" => size(bytes), "source" => source);
        if bytes < MIN_LIMIT_BYTES {
            log::warn!("the memory limit is too low, and the member may exceed it; raise it, or add a unit such as MiB",
                "memory-limit-bytes" => bytes, "assumed-limit-bytes" => MIN_LIMIT_BYTES, "source" => source);
        }
    }
}

impl Shares {
    /// Returns the shares under the limit that the cgroup has now. They stay as they are if it has none, because a limit
    /// that cannot be read looks the same.
    #[must_use]
    pub fn refreshed(self) -> Self {
        cgroup::limit_bytes().map_or(self, |bytes| self.in_cgroup(bytes))
    }

    fn in_cgroup(self, bytes: u64) -> Self {
        Limit { setting: self.setting, cgroup: Some(bytes), ignored: Vec::new() }.shares().unwrap_or(self)
    }
}

fn parse(text: &str, cgroup: Option<u64>) -> Result<Size, String> {
    match (Size::parse(text)?, cgroup) {
        (Size::Share { .. }, None) => {
            Err("a percentage needs a cgroup with a memory limit: write a size such as 512MiB".to_owned())
        }
        // Other tools take 0 to mean no limit, so it must not select the lowest one.
        (size, cgroup) => Some(size)
            .filter(|size| size.of(cgroup.unwrap_or_default()) > 0)
            .ok_or_else(|| "0 is not a limit: write a size such as 512MiB, or off".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn the_limit_comes_from_the_flag_the_variable_or_the_cgroup() {
        for (flag, variable, cgroup, expected) in [
            ("auto", "", None, None),
            ("", "off", None, None),
            (" OFF\r\n", "1GiB", Some(GIB), None),
            ("auto", "off", Some(GIB), Some((GIB, CGROUP))),
            ("Auto", "1GiB\n", Some(2 * GIB), Some((GIB, VARIABLE))),
            ("auto", "3GiB", Some(2 * GIB), Some((2 * GIB, CGROUP))),
            ("2Gi", "1GiB", None, Some((2 * GIB, FLAG))),
            ("4GiB", "", Some(GIB), Some((GIB, CGROUP))),
            ("50%", "", Some(2 * GIB), Some((GIB, FLAG))),
        ] {
            let limit = Limit::choose(flag, variable, cgroup);
            assert_eq!((limit.found(), limit.ignored), (expected, Vec::new()), "{flag:?} {variable:?}");
        }
    }

    #[test]
    fn invalid_settings_are_ignored() {
        let sources = |limit: &Limit| limit.ignored.iter().map(|(source, _)| *source).collect::<Vec<_>>();
        let limit = Limit::choose("much", "-1", Some(GIB));
        assert_eq!((limit.found(), sources(&limit)), (Some((GIB, CGROUP)), vec![FLAG, VARIABLE]));
        let limit = Limit::choose("0", "0MiB", None);
        assert_eq!((limit.found(), sources(&limit)), (None, vec![FLAG, VARIABLE]));
        let limit = Limit::choose("50%", "1GiB", None);
        assert_eq!((limit.found(), sources(&limit)), (Some((GIB, VARIABLE)), vec![FLAG]));
    }

    #[test]
    fn requests_never_fail_because_of_gomemlimit() {
        for (flag, cgroup, expected) in
            [("auto", None, None), ("auto", Some(4 * GIB), Some(4 * GIB)), ("1GiB", None, Some(GIB))]
        {
            let shares = Limit::choose(flag, "1GiB", cgroup).shares().unwrap();
            assert_eq!((shares.limit_bytes(), shares.hard().map(Shares::limit_bytes)), (GIB, expected));
        }
    }

    #[test]
    fn a_tiny_limit_is_raised() {
        for flag in ["1", "512", "1MiB"] {
            assert_eq!(
                Limit::choose(flag, "", None).shares().and_then(Shares::hard),
                Some(Shares::of(MIN_LIMIT_BYTES))
            );
        }
    }

    #[test]
    fn the_limit_follows_the_cgroup() {
        for (flag, cgroup, expected) in
            [("auto", 8, 8), ("auto", 1, 1), ("50%", 8, 4), ("2GiB", 8, 2), ("2GiB", 1, 1)]
        {
            let shares = Limit::choose(flag, "", Some(4 * GIB)).shares().unwrap();
            assert_eq!(shares.in_cgroup(cgroup * GIB).limit_bytes(), expected * GIB, "{flag}");
        }
    }
}

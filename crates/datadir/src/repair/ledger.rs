//! The file `member/repairs`, which counts the repairs of a data directory and limits their rate.
//!
//! ```text
//! retcd-repairs 1
//! <number of repairs>
//! <Unix time in seconds>     one line for each of the last three repairs, oldest first
//! ```
//! etcd ignores the file. A file that is missing, damaged or of another version is treated as empty.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use env::{Disk, small_file};

/// The maximum number of repairs in 24 hours.
pub const MAX_PER_DAY: usize = 3;
const DAY_SECONDS: u64 = 24 * 3600;
const FIRST_LINE: &str = "retcd-repairs 1";
const MAX_BYTES: usize = 1024;

/// The repairs of one data directory.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Ledger {
    total: u64,
    times: Vec<u64>,
}

impl Ledger {
    /// Returns the path of the file.
    pub fn path(member_dir: &Path) -> PathBuf {
        member_dir.join("repairs")
    }

    /// Reads the file.
    pub fn load(disk: &dyn Disk, member_dir: &Path) -> Self {
        small_file::read_text(disk, &Self::path(member_dir), MAX_BYTES)
            .and_then(|text| Self::parse(&text))
            .unwrap_or_default()
    }

    /// Replaces the file atomically.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn save(&self, disk: &dyn Disk, member_dir: &Path) -> io::Result<()> {
        small_file::replace(disk, &Self::path(member_dir), self.text().as_bytes())
    }

    /// Returns the number of repairs.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Returns whether the limit allows another repair. A repair that is dated more than a day ahead is ignored, so that
    /// a wrong clock cannot prevent repairs for long.
    pub fn allows_repair(&self, now: Duration) -> bool {
        self.times.iter().filter(|time| time.abs_diff(now.as_secs()) < DAY_SECONDS).count() < MAX_PER_DAY
    }

    /// Records a repair at the Unix time `now`.
    pub fn add(&mut self, now: Duration) {
        self.total = self.total.saturating_add(1);
        self.times.push(now.as_secs());
        self.times.drain(..self.times.len().saturating_sub(MAX_PER_DAY));
    }

    fn text(&self) -> String {
        let numbers: String =
            [self.total].iter().chain(&self.times).map(|number| format!("{number}\n")).collect();
        format!("{FIRST_LINE}\n{numbers}")
    }

    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.strip_suffix('\n')?.lines();
        if lines.next()? != FIRST_LINE {
            return None;
        }

        let mut numbers = lines.map(|line| line.parse().ok());
        Some(Self { total: numbers.next()??, times: numbers.collect::<Option<_>>()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_1: &str = include_str!("../../tests/data/repairs-1");

    #[test]
    fn version_1_is_read_and_written() {
        let ledger = Ledger::parse(VERSION_1).unwrap();
        assert_eq!(ledger, Ledger { total: 5, times: vec![1_800_000_000, 1_800_000_600, 1_800_003_600] });
        assert_eq!(ledger.text(), VERSION_1);
        assert_eq!(Ledger::parse(&VERSION_1.replacen(" 1\n", " 2\n", 1)), None);
    }

    #[test]
    fn the_limit_ends_a_day_after_the_first_of_three_repairs() {
        let ledger = Ledger::parse(VERSION_1).unwrap();
        let allows = |seconds| ledger.allows_repair(Duration::from_secs(seconds));
        assert!(!allows(1_800_000_000 + DAY_SECONDS - 1));
        assert!(allows(1_800_000_000 + DAY_SECONDS));
        assert!(allows(0), "the clock was reset");
    }
}

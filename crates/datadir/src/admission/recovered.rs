//! The empty file `member/recovered`, which records that this member's data were once restored or forced.
//!
//! The former cluster can have the same IDs, and its leader can still count on entries that this member acknowledged there.
//! Its heartbeat looks like a loss of entries, but no later leader will bring those entries. Nothing shows when that
//! cluster is gone, so the file stays. etcd ignores it.

use std::path::Path;

use env::{Disk, small_file};

use super::{Directory, State};
use crate::log;

const FILE_NAME: &str = "recovered";

impl Directory {
    /// Returns whether the data were restored or forced, now or earlier, and stores that for later starts.
    pub fn record_recovery(&self, disk: &dyn Disk, member_dir: &Path) -> bool {
        let path = member_dir.join(FILE_NAME);
        match self.state {
            State::New | State::Continued => !matches!(disk.exists(&path), Ok(false)),
            State::Restored | State::Forced => {
                if let Err(error) = small_file::replace(disk, &path, b"") {
                    log::warn!("failed to create member/recovered", "error" => error.to_string());
                }
                true
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_starts_remember_a_restore_and_a_forced_start() {
        for (first, is_recovered) in [(State::New, false), (State::Restored, true), (State::Forced, true)] {
            let disk = env::sim::SimDisk::new();
            let dir = Path::new("member");
            disk.create_dir_all(dir, 0o700).unwrap();

            for state in [first, State::Continued, State::Continued] {
                let directory = Directory { state, ..Directory::default() };
                assert_eq!(directory.record_recovery(&disk, dir), is_recovered, "{first:?}");
            }
        }
    }
}

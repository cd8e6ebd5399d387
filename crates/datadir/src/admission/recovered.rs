//! The empty file `member/recovered`, whose modification time records when this member's data were restored or forced.
//!
//! The former cluster can have the same IDs, and its leader can still count on entries that this member acknowledged there.
//! Its heartbeat looks like a loss of entries, but no later leader will bring those entries, so abstaining would block the
//! recovery. Only a leader from before the recovery counts on them, and it steps down without a quorum. So the file is
//! ignored after [`FORMER_LEADER_TIMEOUT`]. etcd ignores it too.

use std::io;
use std::path::Path;
use std::time::Duration;

use env::{Disk, small_file};

use super::{Directory, State};
use crate::log;

const FILE_NAME: &str = "recovered";
/// How long after a recovery a paused or partitioned leader of the former cluster is expected to return.
const FORMER_LEADER_TIMEOUT: Duration = Duration::from_hours(24);

impl Directory {
    /// Writes the file if the data have just been restored or forced.
    pub fn record_recovery(&self, disk: &dyn Disk, member_dir: &Path) {
        if matches!(self.state, State::Restored | State::Forced)
            && let Err(error) = small_file::replace(disk, &member_dir.join(FILE_NAME), b"")
        {
            log::warn!("failed to create member/recovered", "error" => error.to_string());
        }
    }
}

/// Returns whether a leader of the former cluster may still reach this member.
pub fn is_recently_recovered(member_dir: &Path) -> bool {
    match std::fs::metadata(member_dir.join(FILE_NAME)).and_then(|file| file.modified()) {
        Ok(recovered) => recovered.elapsed().unwrap_or_default() < FORMER_LEADER_TIMEOUT,
        Err(error) => error.kind() != io::ErrorKind::NotFound,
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
                directory.record_recovery(&disk, dir);
                assert_eq!(disk.exists(&dir.join(FILE_NAME)).unwrap(), is_recovered, "{first:?}");
            }
        }
    }
}

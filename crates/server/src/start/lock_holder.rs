//! Reports which other process uses the data directory.
//!
//! Like etcd, a member waits indefinitely for the lock on its database, because the previous process may be about to
//! exit. It logs the lock holder immediately.
//!
//! ```text
//! 1: FLOCK  ADVISORY  WRITE 4711 08:01:131090 0 EOF      /proc/locks: process, device and inode
//! ```

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use crate::log;

/// Logs a warning if another process holds the lock on the database.
pub fn warn_of_holder(db: &Path) {
    let Some(process) = holder_of(db) else { return };
    let name = std::fs::read_to_string(format!("/proc/{process}/comm")).unwrap_or_default();
    log::warn!(
        "another process uses this data directory; waiting until it exits. To run both, give this member a different --data-dir",
        "path" => db.display().to_string(), "process-id" => process, "process" => name.trim_end()
    );
}

/// Returns the ID of the process that holds the lock on the database, if this process can see it.
pub fn holder_of(db: &Path) -> Option<u64> {
    holder(&std::fs::read_to_string("/proc/locks").ok()?, std::fs::metadata(db).ok()?.ino())
}

/// Returns the ID of the process that has locked the inode. The device is ignored: another file system may have the
/// same inode number, but that file is unlikely to be locked too.
fn holder(locks: &str, inode: u64) -> Option<u64> {
    locks.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        // Lines with "->" as their second field describe processes that wait for the lock.
        let ["FLOCK", _, "WRITE", process, file, ..] = fields.get(1..)? else { return None };
        let held = file.rsplit(':').next()?.parse() == Ok(inode);
        process.parse().ok().filter(|_| held)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_holder_of_a_lock_is_found() {
        let locks = "1: POSIX  ADVISORY  WRITE 10 08:01:77 0 EOF\n\
                     2: FLOCK  ADVISORY  READ 11 08:01:77 0 EOF\n\
                     2: -> FLOCK  ADVISORY  WRITE 12 08:01:77 0 EOF\n\
                     3: FLOCK  ADVISORY  WRITE 4711 00:2f:77 0 EOF\n\
                     4: FLOCK  ADVISORY  WRITE 13 08:01:78 0 EOF\n";
        assert_eq!(holder(locks, 77), Some(4711));
        assert_eq!(holder(locks, 78), Some(13));
        assert_eq!(holder(locks, 7), None);
        assert_eq!(holder("", 77), None);
    }
}

//! Detects that the database may have changed outside the Raft log while the member was stopped. Later entries cannot be
//! replayed on an earlier full backup then, so a new one is needed. A false alarm costs only that backup.
//!
//! - `etcdutl auth` changes [`auth_checksum`]. The file `member/backup-baseline` has the last value that the archive covers.
//! - etcd, its `etcdutl` and `bbolt` discard the page checksums when they commit.
//!
//! ```text
//! retcd-backup-baseline 1
//! <auth checksum> | changed
//! ```
//! A missing file stands for the checksum 0, and a file that cannot be understood for `changed`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use backend::Backend;
use backend::offline::auth_checksum;
use env::{Disk, small_file};
use telemetry::log;

const FILE_NAME: &str = "backup-baseline";
const FIRST_LINE: &str = "retcd-backup-baseline 1\n";
const MAX_BYTES: usize = 64;

/// Whether the archive covers all offline changes to this member's database.
pub struct Baseline {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    backend: Backend,
    needs_full_backup: AtomicBool,
}

impl Baseline {
    /// Call this before the member applies entries or adds checksums.
    pub fn at_start(disk: Arc<dyn Disk>, member_dir: &Path, backend: Backend) -> Self {
        let path = member_dir.join(FILE_NAME);
        let is_new = backend.consistent_position().index == 0;
        let has_recorded_auth =
            || auth_checksum(&backend.view()).is_ok_and(|found| Some(found) == read(&*disk, &path));
        let is_unchanged = is_new || (backend.has_all_checksums() && has_recorded_auth());
        Self { disk, path, backend, needs_full_backup: AtomicBool::new(!is_unchanged) }
    }

    pub fn needs_full_backup(&self) -> bool {
        self.needs_full_backup.load(Relaxed)
    }

    /// Records that this member has stored a full backup since it started.
    pub fn full_backup_stored(&self) {
        self.needs_full_backup.store(false, Relaxed);
        self.save();
    }

    /// Brings the file up to date. A failure is only logged.
    pub fn save(&self) {
        // `None` stands for `changed`, which is also the safe value if the database cannot be read.
        let covered = if self.needs_full_backup() { None } else { auth_checksum(&self.backend.view()).ok() };
        if covered == read(&*self.disk, &self.path) {
            return;
        }

        let value = covered.map_or_else(|| "changed".to_owned(), |checksum| checksum.to_string());
        if let Err(error) =
            small_file::replace(&*self.disk, &self.path, format!("{FIRST_LINE}{value}\n").as_bytes())
        {
            log::warn!("cannot record whether the next start needs a full backup",
                "path" => self.path.display().to_string(), "error" => types::os_reason(&error));
        }
    }
}

/// Returns the recorded checksum, or `None` for `changed`.
fn read(disk: &dyn Disk, path: &Path) -> Option<u32> {
    if !disk.exists(path).ok()? {
        return Some(0);
    }
    small_file::read_text(disk, path, MAX_BYTES)?.strip_prefix(FIRST_LINE)?.strip_suffix('\n')?.parse().ok()
}

#[cfg(test)]
mod tests {
    use backend::{BucketId, Change, WriteSet};
    use types::LogPosition;

    use super::*;

    const VERSION_1: &str = include_str!("../tests/data/backup-baseline-1");

    #[test]
    fn an_offline_change_needs_a_full_backup_until_one_is_stored() {
        let disk: Arc<dyn Disk> = Arc::new(env::sim::SimDisk::new());
        let dir = Path::new("member");
        disk.create_dir_all(dir, 0o700).unwrap();
        let backend = Backend::open(disk.clone(), &dir.join("db"), backend::Options::default()).unwrap();
        let start = || Baseline::at_start(disk.clone(), dir, backend.clone());

        backend.append(WriteSet { applied: Some(LogPosition { index: 5, term: 2 }), ..WriteSet::default() });
        backend.commit().unwrap();
        assert!(!start().needs_full_backup());

        let changes = vec![Change::put(BucketId::AuthUsers, "root", "password")];
        backend.append(WriteSet { changes, ..WriteSet::default() });
        start().save();
        assert!(start().needs_full_backup());

        start().full_backup_stored();
        assert!(!start().needs_full_backup());
        assert_eq!(small_file::read_text(&*disk, &dir.join(FILE_NAME), MAX_BYTES).unwrap(), VERSION_1);
    }
}

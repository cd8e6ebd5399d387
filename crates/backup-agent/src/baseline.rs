//! Detects that the database may have changed outside the Raft log while the member was stopped. Later entries cannot be
//! replayed on an earlier full backup then, so a new one is needed. A false alarm costs only that backup.
//!
//! - `etcdutl auth` changes [`auth_checksum`]. The file `member/backup-baseline` has the last value that the archive covers.
//! - etcd, its `etcdutl` and `bbolt` discard the page checksums when they commit.
//!
//! ```text
//! retcd-backup-baseline 1
//! <auth checksum> | changed | changed after <index>
//! ```
//! The index is that of the last entry before a run of `etcdutl auth`. Releases up to 0.9.0 read that line as `changed`.
//! A missing file stands for the checksum 0, and a file that cannot be understood for `changed`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use backend::Backend;
use backend::offline::{auth_checksum, recorded_auth_revision};
use env::{Disk, small_file};
use telemetry::log;

const FILE_NAME: &str = "backup-baseline";
const FIRST_LINE: &str = "retcd-backup-baseline 1\n";
const CHANGED_AFTER: &str = "changed after ";
const MAX_BYTES: usize = 64;

/// Whether the archive covers all offline changes to this member's database.
pub struct Baseline {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    backend: Backend,
    needs_full_backup: AtomicBool,
    auth_changed_after: Option<u64>,
}

/// The content of the file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Recorded {
    Covered { auth_checksum: u32 },
    Changed { auth_after: Option<u64> },
}

impl Baseline {
    /// Call this before the member applies entries or adds checksums.
    pub fn at_start(disk: Arc<dyn Disk>, member_dir: &Path, backend: Backend) -> Self {
        let path = member_dir.join(FILE_NAME);
        let applied = backend.consistent_position().index;

        let recorded = read(&*disk, &path);
        let found =
            auth_checksum(&backend.view()).ok().map(|auth_checksum| Recorded::Covered { auth_checksum });
        let auth_changed_after = match recorded {
            Recorded::Changed { auth_after } => auth_after,
            // A difference alone proves no offline change, because a crash leaves the file behind the Raft log.
            Recorded::Covered { .. } => {
                let revision = backend::schema::auth_revision(&backend.view()).ok();
                let is_last_change =
                    revision.is_some() && revision == recorded_auth_revision(&*disk, member_dir);
                (found != Some(recorded) && is_last_change).then_some(applied)
            }
        };

        let is_unchanged = applied == 0 || (backend.has_all_checksums() && found == Some(recorded));
        Self { disk, path, backend, needs_full_backup: AtomicBool::new(!is_unchanged), auth_changed_after }
    }

    pub fn needs_full_backup(&self) -> bool {
        self.needs_full_backup.load(Relaxed)
    }

    /// Returns the last entry before an offline change of the users that no full backup holds.
    pub fn auth_changed_after(&self) -> Option<u64> {
        self.auth_changed_after.filter(|_| self.needs_full_backup())
    }

    /// Records that this member has stored a full backup since it started.
    pub fn full_backup_stored(&self) {
        self.needs_full_backup.store(false, Relaxed);
        self.save();
    }

    /// Brings the file up to date. A failure is only logged.
    pub fn save(&self) {
        // `Changed` is also the safe value if the database cannot be read.
        let current = match auth_checksum(&self.backend.view()) {
            Ok(auth_checksum) if !self.needs_full_backup() => Recorded::Covered { auth_checksum },
            Ok(_) | Err(_) => Recorded::Changed { auth_after: self.auth_changed_after() },
        };
        if current == read(&*self.disk, &self.path) {
            return;
        }

        let value = match current {
            Recorded::Covered { auth_checksum } => auth_checksum.to_string(),
            Recorded::Changed { auth_after: Some(index) } => format!("{CHANGED_AFTER}{index}"),
            Recorded::Changed { auth_after: None } => "changed".to_owned(),
        };
        if let Err(error) =
            small_file::replace(&*self.disk, &self.path, format!("{FIRST_LINE}{value}\n").as_bytes())
        {
            log::warn!("cannot record whether the next start needs a full backup",
                "path" => self.path.display().to_string(), "error" => types::os_reason(&error));
        }
    }
}

fn read(disk: &dyn Disk, path: &Path) -> Recorded {
    if matches!(disk.exists(path), Ok(false)) {
        return Recorded::Covered { auth_checksum: 0 };
    }

    let text = small_file::read_text(disk, path, MAX_BYTES).unwrap_or_default();
    let value = text.strip_prefix(FIRST_LINE).and_then(|rest| rest.strip_suffix('\n')).unwrap_or_default();
    match value.parse() {
        Ok(auth_checksum) => Recorded::Covered { auth_checksum },
        Err(_) => Recorded::Changed {
            auth_after: value.strip_prefix(CHANGED_AFTER).and_then(|index| index.parse().ok()),
        },
    }
}

#[cfg(test)]
mod tests {
    use backend::{BucketId, Change, WriteSet};
    use types::LogPosition;

    use super::*;

    const VERSION_1: &str = include_str!("../tests/data/backup-baseline-1");
    const CHANGED: &str = include_str!("../tests/data/backup-baseline-1-changed");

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
        assert_eq!(start().auth_changed_after(), None, "the change may have come through the Raft log");
        backend::offline::record_auth_revision(&*disk, dir, 0).unwrap();
        start().save();
        assert_eq!(small_file::read_text(&*disk, &dir.join(FILE_NAME), MAX_BYTES).unwrap(), CHANGED);

        backend.append(WriteSet { applied: Some(LogPosition { index: 9, term: 3 }), ..WriteSet::default() });
        assert!(start().needs_full_backup());
        assert_eq!(start().auth_changed_after(), Some(5));

        start().full_backup_stored();
        assert!(!start().needs_full_backup());
        assert_eq!(small_file::read_text(&*disk, &dir.join(FILE_NAME), MAX_BYTES).unwrap(), VERSION_1);
    }
}

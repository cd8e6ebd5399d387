//! The file `ahead-of-wal` beside the database, which records that a leader has sent a database with entries after its Raft
//! snapshot.
//!
//! ```text
//! retcd-ahead-of-wal 1
//! <the index of the snapshot> <the consistent index of the database>
//! ```
//!
//! The WAL ends before such a database until those entries arrive. Without the record, a start could not tell this from a
//! WAL that has lost entries. The record has no effect once the database has applied another entry. etcd ignores it.

use std::path::{Path, PathBuf};

use env::{Disk, small_file};

use crate::{Backend, Error};

/// The name of the record, in the directory of the database.
pub const FILE_NAME: &str = "ahead-of-wal";
const FIRST_LINE: &str = "retcd-ahead-of-wal 1\n";
const MAX_BYTES: usize = 64;

impl Backend {
    /// Records that the database which is about to replace this one has the entries up to `index`, and came with the
    /// snapshot at `snapshot`. Does nothing if the two are equal.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub fn expect_received(&self, snapshot: u64, index: u64) -> Result<(), Error> {
        assert!(index >= snapshot, "the database ends at entry {index}, before its snapshot");
        if index == snapshot {
            return Ok(());
        }

        let (path, text) = (record_path(&self.shared.path), format!("{FIRST_LINE}{snapshot} {index}\n"));
        small_file::replace(&*self.shared.disk, &path, text.as_bytes()).map_err(|source| Error::Io {
            action: "write",
            path,
            source,
        })
    }

    /// Returns whether a leader has sent this database ahead of a WAL whose newest Raft snapshot is at `snapshot`.
    pub fn was_received_ahead_of(&self, snapshot: u64) -> bool {
        is_recorded(&*self.shared.disk, &self.shared.path, snapshot, self.consistent_position().index)
    }
}

/// Like [`Backend::was_received_ahead_of`], for the database at `db_path`, whose consistent index is `index`.
pub fn is_recorded(disk: &dyn Disk, db_path: &Path, snapshot: u64, index: u64) -> bool {
    load(disk, &record_path(db_path))
        .is_some_and(|recorded| recorded.end == index && recorded.contains(&snapshot))
}

fn record_path(db_path: &Path) -> PathBuf {
    db_path.with_file_name(FILE_NAME)
}

fn load(disk: &dyn Disk, path: &Path) -> Option<std::ops::Range<u64>> {
    let text = small_file::read_text(disk, path, MAX_BYTES)?;
    let (snapshot, index) = text.strip_prefix(FIRST_LINE)?.strip_suffix('\n')?.split_once(' ')?;
    Some(snapshot.parse().ok()?..index.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use env::sim::SimDisk;
    use types::LogPosition;

    use super::*;
    use crate::{Options, WriteSet};

    const VERSION_1: &str = include_str!("../tests/data/ahead-of-wal-1");

    fn backend_at(disk: &SimDisk, index: u64) -> Backend {
        let backend = Backend::open(Arc::new(disk.clone()), Path::new("db"), Options::default()).unwrap();
        backend.append(WriteSet { applied: Some(LogPosition { index, term: 2 }), ..WriteSet::default() });
        backend
    }

    #[test]
    fn version_1_covers_only_its_database_and_the_snapshots_since_its_own() {
        let disk = SimDisk::new();
        backend_at(&disk, 7).expect_received(40, 42).unwrap();
        assert_eq!(small_file::read_text(&disk, Path::new(FILE_NAME), MAX_BYTES).unwrap(), VERSION_1);

        let covered = |index| {
            let backend = backend_at(&disk, index);
            (0..50).filter(|snapshot| backend.was_received_ahead_of(*snapshot)).collect::<Vec<_>>()
        };
        assert_eq!([41, 42, 43].map(covered), [vec![], vec![40, 41], vec![]]);
    }

    #[test]
    fn a_damaged_record_covers_nothing() {
        let disk = SimDisk::new();
        let backend = backend_at(&disk, 42);

        for length in 0..=VERSION_1.len() {
            small_file::replace(&disk, Path::new(FILE_NAME), &VERSION_1.as_bytes()[..length]).unwrap();
            assert_eq!(backend.was_received_ahead_of(40), length == VERSION_1.len(), "{length} bytes");
        }
    }
}

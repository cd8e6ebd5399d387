//! Copies the files that a member needs for a restart, as they could be after a crash.
//!
//! The database is copied first, so that the WAL reaches at least as far. The copy of the WAL ends before the first Raft
//! snapshot that the member has taken since.
//!
//! **Never run a member on the copy.** It would contact the real peers.

use std::io;
use std::path::Path;
use std::sync::Arc;

use backend::Backend;
use env::real::RealDisk;
use env::{Disk, File};
use wal::format::{RecordKind, Scan, ScanError, decode_wal_snapshot};

use crate::{Error, Space, live_copy, refused};

/// Copies a member into the new data directory `target`.
pub fn copy(snap_dir: &Path, wal_dir: &Path, target: &Path, space: &Space) -> Result<(), Error> {
    let (new_snap_dir, new_wal_dir) = (target.join("member/snap"), target.join("member/wal"));
    for dir in [&new_snap_dir, &new_wal_dir] {
        RealDisk.create_dir_all(dir, 0o700).map_err(refused("mkdir", dir))?;
    }
    let newest_snapshot = |limit: u64| {
        let found = wal::newest_valid_snapshot(&RealDisk, wal_dir, |record| record.position.index <= limit);
        found.map(|record| record.unwrap_or_default().position)
    };

    // A database that lags behind an earlier snapshot is a real fault, which the copy must have too.
    let earlier = newest_snapshot(u64::MAX)?;
    let limit = copy_database(&snap_dir.join("db"), &new_snap_dir.join("db"), space)?.max(earlier.index);
    let snapshot = newest_snapshot(limit)?;

    for name in [&wal::snap::file_name(snapshot), backend::ahead_of_wal::FILE_NAME] {
        if snap_dir.join(name).exists() {
            space.copy(&snap_dir.join(name), &new_snap_dir.join(name), u64::MAX)?;
        }
    }

    let segments = wal::segments(&RealDisk, wal_dir)?;
    let first =
        segments.iter().rposition(|segment| segment.first_index <= snapshot.index).unwrap_or_default();
    for segment in &segments[first..] {
        let path = wal_dir.join(segment.file_name());
        // While the segment is open, a purge does not truncate it.
        let file = wal::open_segment(&RealDisk, &path).map_err(refused("read", &path))?;
        let end =
            end_of_copy(&*file, limit, Some(segment) == segments.last()).map_err(refused("read", &path))?;
        space.copy(&path, &new_wal_dir.join(segment.file_name()), end.unwrap_or(u64::MAX))?;
        if end.is_some() {
            break;
        }
    }
    Ok(())
}

/// Returns the consistent index of the copy.
fn copy_database(source: &Path, target: &Path, space: &Space) -> Result<u64, Error> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    space.require(source.metadata().map_err(refused("stat", source))?.len())?;
    live_copy::copy(&disk, source, target, &|| space.settle(target))?;

    let options = backend::Options { read_only: true, initial_map_bytes: 0, ..backend::Options::default() };
    let unreadable =
        |error| Error::Unreadable { path: source.to_owned(), reason: types::error_chain(&error) };
    Ok(Backend::open(disk, target, options).map_err(unreadable)?.consistent_position().index)
}

/// Returns the offset at which the copy of the WAL ends, or `None` if it needs the whole segment, including any damage.
fn end_of_copy(file: &dyn File, snapshot_limit: u64, is_last: bool) -> io::Result<Option<u64>> {
    let mut scan = Scan::new(file, 0)?;
    let is_later =
        |data: &[u8]| decode_wal_snapshot(data).is_ok_and(|record| record.position.index > snapshot_limit);

    loop {
        let offset = scan.offset();
        match scan.next_record() {
            Ok(Some(record)) if record.kind == RecordKind::Snapshot && is_later(record.data) => {
                return Ok(Some(offset));
            }
            Ok(Some(_)) => {}
            Ok(None) | Err(ScanError::Torn) if is_last => return Ok(Some(offset)),
            Ok(None) | Err(_) => return Ok(None),
        }
    }
}

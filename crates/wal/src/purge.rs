//! Removes old segments and snapshot files.
//!
//! **Source**: etcd `client/pkg/fileutil/purge.go`.

use std::path::{Path, PathBuf};

use env::pacing::Pacer;
use env::{Disk, LockKind, OpenMode};

use crate::error::{Context, Error};
use crate::segment::SegmentName;

/// One purge frees only this many segments in steps, so that it keeps up with a WAL that grows fast.
const MAX_PACED_SEGMENTS: usize = 32;

/// Removes the oldest files whose names end in `suffix` until `keep` remain, and returns the removed paths. If `keep`
/// is 0, nothing is removed.
///
/// Purging stops at the first segment (`.wal`) that an open WAL has locked, so newer segments are kept too.
///
/// The segments with the entries from index `needed` on are kept. While `is_urgent` returns true, files are removed
/// without pauses and fsyncs.
pub fn purge(
    disk: &dyn Disk,
    dir: &Path,
    suffix: &str,
    keep: usize,
    needed: Option<u64>,
    is_urgent: &dyn Fn() -> bool,
) -> Result<Vec<PathBuf>, Error> {
    let mut removed = Vec::new();
    if keep == 0 {
        return Ok(removed);
    }
    let entries = disk.list(dir).context("list", dir)?;
    // The entries are sorted by name, which puts the oldest first.
    let names: Vec<_> = entries
        .iter()
        .filter(|entry| !entry.is_dir && entry.name.ends_with(suffix))
        .filter(|entry| suffix != ".wal" || SegmentName::parse(&entry.name).is_some())
        .map(|entry| &entry.name)
        .collect();
    let first_needed = needed.map_or(names.len(), |index| {
        let starts_in_time =
            |name: &&String| SegmentName::parse(name).is_some_and(|name| name.first_index <= index);
        names.iter().rposition(starts_in_time).unwrap_or(0)
    });

    let mut pacer = Pacer::default();
    for name in &names[..names.len().saturating_sub(keep).min(first_needed)] {
        if !is_urgent() {
            pacer.pause();
        }

        let path = dir.join(name);
        if suffix == ".wal" {
            let file = disk.open(&path, OpenMode::ReadWrite).context("open", &path)?;
            if !file.try_lock(LockKind::OfdExclusive).context("lock", &path)? {
                break;
            }
            if removed.len() < MAX_PACED_SEGMENTS {
                pacer.remove_file_until(disk, &path, &*file, is_urgent).context("remove", &path)?;
            } else {
                disk.remove_file(&path).context("remove", &path)?;
            }
        } else {
            disk.remove_file(&path).context("remove", &path)?;
        }
        removed.push(path);
    }
    Ok(removed)
}

#[cfg(test)]
mod tests {
    use env::sim::SimDisk;

    use super::*;

    /// A simulated disk does not report the handles of this test, so they show which files were truncated.
    #[test]
    fn one_purge_frees_a_limited_number_of_segments_in_steps() {
        let disk = SimDisk::new();
        let dir = Path::new("wal");
        disk.create_dir_all(dir, 0o700).unwrap();
        let create = |number| {
            let name = SegmentName { sequence: number as u64, first_index: 0 };
            let file = disk.open(&dir.join(name.file_name()), OpenMode::CreateNew(0o600)).unwrap();
            file.set_len(5 << 20).unwrap();
            file
        };
        let files: Vec<_> = (0..MAX_PACED_SEGMENTS + 3).map(create).collect();

        assert_eq!(purge(&disk, dir, ".wal", 1, None, &|| false).unwrap().len(), MAX_PACED_SEGMENTS + 2);
        assert_eq!(files.iter().filter(|file| file.is_empty().unwrap()).count(), MAX_PACED_SEGMENTS);
    }

    #[test]
    fn a_purge_that_becomes_urgent_only_removes_the_remaining_files() {
        // Before the purge, within its first file, and within a later one.
        for paced_operations in [0, 4, 12] {
            let disk = SimDisk::new();
            let dir = Path::new("wal");
            disk.create_dir_all(dir, 0o700).unwrap();
            for sequence in 0..4 {
                let path = dir.join(SegmentName { sequence, first_index: 0 }.file_name());
                disk.open(&path, OpenMode::CreateNew(0o600)).unwrap().set_len(9 << 20).unwrap();
            }

            let urgent_at = disk.operations() + paced_operations;
            let removed = purge(&disk, dir, ".wal", 1, None, &|| disk.operations() >= urgent_at);
            assert_eq!(removed.unwrap().len(), 3);
            assert!((urgent_at..=urgent_at + 3).contains(&disk.operations()), "{paced_operations}");
        }
    }
}

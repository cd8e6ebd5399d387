//! Names, lists, selects and opens segment files.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use env::{Disk, File, OpenMode, UncachedFile};

use crate::error::{Context, Error};

/// The name of a segment: `<sequence:016x>-<first index:016x>.wal`.
///
/// Sequence numbers are consecutive. The index is that of the first entry that the segment may contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentName {
    /// The sequence number of the segment.
    pub sequence: u64,
    /// One more than the last index in the previous segment, or 0 for the first segment.
    pub first_index: u64,
}

impl SegmentName {
    /// Formats the file name.
    pub fn file_name(&self) -> String {
        format!("{:016x}-{:016x}.wal", self.sequence, self.first_index)
    }

    /// Parses a file name. Returns `None` if it is not a segment name.
    pub fn parse(name: &str) -> Option<Self> {
        let (sequence, first_index) = name.strip_suffix(".wal")?.split_once('-')?;
        Some(Self { sequence: parse_hex(sequence)?, first_index: parse_hex(first_index)? })
    }
}

/// Parses exactly sixteen lower-case hexadecimal digits.
pub(crate) fn parse_hex(digits: &str) -> Option<u64> {
    let plain = digits.len() == 16 && digits.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    plain.then(|| u64::from_str_radix(digits, 16).ok()).flatten()
}

/// Lists the segments in `dir` in ascending order. Other files are ignored.
pub fn segments(disk: &dyn Disk, dir: &Path) -> Result<Vec<SegmentName>, Error> {
    let mut names: Vec<_> = disk
        .list(dir)
        .context("list", dir)?
        .iter()
        .filter(|entry| !entry.is_dir)
        .filter_map(|entry| SegmentName::parse(&entry.name))
        .collect();
    names.sort();
    Ok(names)
}

/// Returns whether `dir` contains a WAL.
pub fn exists(disk: &dyn Disk, dir: &Path) -> Result<bool, Error> {
    Ok(disk.exists(dir).context("look up", dir)? && !segments(disk, dir)?.is_empty())
}

/// Returns the segments that are needed to replay the entries after `index`.
pub(crate) fn select(disk: &dyn Disk, dir: &Path, index: u64) -> Result<Vec<SegmentName>, Error> {
    let all = segments(disk, dir)?;
    if all.is_empty() {
        return Err(Error::NoSegments { dir: dir.to_owned() });
    }
    let Some(start) = all.iter().rposition(|name| name.first_index <= index) else {
        return Err(Error::NoSegmentFor { dir: dir.to_owned(), index });
    };
    let selected = all[start..].to_vec();
    check_sequence(dir, &selected)?;
    Ok(selected)
}

/// Fails if there is a gap in the sequence numbers.
pub(crate) fn check_sequence(dir: &Path, names: &[SegmentName]) -> Result<(), Error> {
    for pair in names.windows(2) {
        let expected = pair[0].sequence.wrapping_add(1);
        if pair[1].sequence != expected {
            return Err(Error::MissingSegment { dir: dir.to_owned(), missing: expected });
        }
    }
    Ok(())
}

pub(crate) fn path_of(dir: &Path, name: SegmentName) -> PathBuf {
    dir.join(name.file_name())
}

/// Opens a segment for reading. Its contents stay intact while it is open, even if it is purged.
pub fn open_segment(disk: &dyn Disk, path: &Path) -> io::Result<Arc<dyn File>> {
    unless_purged(disk, path, disk.open(path, OpenMode::Read)?)
}

/// Like [`open_segment`], but reads bypass the page cache.
pub(crate) fn open_uncached(disk: &dyn Disk, path: &Path) -> io::Result<UncachedFile> {
    unless_purged(disk, path, UncachedFile::open(disk, path)?)
}

/// Returns a file that has just been opened at `path`. A purge truncates a segment after removing it, unless it is open
/// elsewhere, and can miss a reader that is still opening it. That reader would take the truncation for damage, or for
/// the end of the records.
fn unless_purged<F>(disk: &dyn Disk, path: &Path, file: F) -> io::Result<F> {
    if disk.exists(path)? { Ok(file) } else { Err(io::ErrorKind::NotFound.into()) }
}

#[cfg(test)]
mod tests {
    use env::sim::SimDisk;

    use super::*;

    #[test]
    fn a_segment_that_is_purged_while_it_is_opened_is_not_found() {
        let disk = SimDisk::new();
        let path = Path::new("old.wal");
        disk.open(path, OpenMode::CreateNew(0o600)).unwrap();
        let file = open_segment(&disk, path).unwrap();

        disk.remove_file(path).unwrap();
        let error = unless_purged(&disk, path, file).err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn names_have_upstreams_form() {
        let name = SegmentName { sequence: 2, first_index: 0x61 };
        assert_eq!(name.file_name(), "0000000000000002-0000000000000061.wal");
        assert_eq!(SegmentName::parse(&name.file_name()), Some(name));
        for other in
            ["0.tmp", "x.wal", "0000000000000002-61.wal", "0000000000000002-0000000000000061.wal.broken"]
        {
            assert_eq!(SegmentName::parse(other), None, "{other}");
        }
    }
}

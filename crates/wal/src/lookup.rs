//! Finds durable entries by index and term, while the WAL is being written.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use env::{Disk, UncachedFile};
use types::raft::Entry;

use crate::error::{Context, Damage, Error};
use crate::format::{Bookmark, RecordKind, Scan, decode_entry};
use crate::segment::{SegmentName, open_uncached, path_of, select};

/// Enough for several followers, and for repeating the batches that each has in flight.
const MAX_BOOKMARKS: usize = 64;
/// A follower that cannot accept entries asks for the same range after every heartbeat. This is enough for four of them.
const MAX_RECENT_RANGES: usize = 4;

/// Reads ranges of entries. A range that follows a recently read one needs no search. No file stays open or locked.
pub struct EntryLookup {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    bookmarks: VecDeque<EntryEnd>,
    /// The last complete results, newest first.
    recent: VecDeque<Vec<Entry>>,
}

/// The end of the record of an entry.
struct EntryEnd {
    index: u64,
    segment: SegmentName,
    bookmark: Bookmark,
}

impl EntryLookup {
    pub fn new(disk: Arc<dyn Disk>, dir: &Path) -> Self {
        Self { disk, dir: dir.to_owned(), bookmarks: VecDeque::new(), recent: VecDeque::new() }
    }

    /// Frees the entries that are kept for repeated reads.
    pub fn forget_recent(&mut self) {
        self.recent.clear();
    }

    /// Returns the entries with these indexes and this term, or as many as the WAL has.
    pub fn read(&mut self, indexes: &RangeInclusive<u64>, term: u64) -> Result<Vec<Entry>, Error> {
        let wanted = || indexes.clone().map(|index| (index, term));
        if let Some(recent) = self
            .recent
            .iter()
            .find(|entries| entries.iter().map(|entry| (entry.index, entry.term)).eq(wanted()))
        {
            return Ok(recent.clone());
        }

        let mut found = Vec::new();
        for segment in select(&*self.disk, &self.dir, *indexes.start())? {
            let path = path_of(&self.dir, segment);
            let mut scan = self.open(segment, *indexes.start()).context("open", &path)?;
            let is_complete = collect(&mut scan, indexes, term, &mut found)
                .map_err(|source| Error::Damaged { path, offset: scan.offset(), source })?;

            if is_complete {
                self.bookmarks.push_front(EntryEnd {
                    index: *indexes.end(),
                    segment,
                    bookmark: scan.bookmark(),
                });
                self.bookmarks.truncate(MAX_BOOKMARKS);
                self.recent.push_front(found.clone());
                self.recent.truncate(MAX_RECENT_RANGES);
                break;
            }
        }
        Ok(found)
    }

    fn open(&self, segment: SegmentName, first: u64) -> std::io::Result<Scan<UncachedFile>> {
        // The WAL is written with direct I/O, and these reads must not evict database pages either.
        let file = open_uncached(&*self.disk, &path_of(&self.dir, segment))?;
        match self.bookmarks.iter().find(|mark| mark.segment == segment && mark.index + 1 == first) {
            Some(mark) => Scan::from_bookmark(file, mark.bookmark),
            None => Scan::new(file, 0),
        }
    }
}

/// Adds the matching entries of one segment to `found`. Returns whether the last index is among them.
fn collect(
    scan: &mut Scan<UncachedFile>,
    indexes: &RangeInclusive<u64>,
    term: u64,
    found: &mut Vec<Entry>,
) -> Result<bool, Damage> {
    while let Some(record) = scan.next_record()? {
        if record.kind != RecordKind::Entry {
            continue;
        }

        let entry = decode_entry(record.data)?;
        if entry.term == term && entry.index == indexes.start() + found.len() as u64 {
            let is_last = entry.index == *indexes.end();
            found.push(entry);
            if is_last {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use env::sim::SimDisk;
    use types::HardState;

    use super::*;
    use crate::{Batch, Options, Wal, purge};

    fn entries(indexes: RangeInclusive<u64>, term: u64) -> Vec<Entry> {
        indexes
            .map(|index| Entry { index, term, data: vec![term as u8; 1000].into(), ..Entry::default() })
            .collect()
    }

    #[test]
    fn needed_entries_are_found_among_overwritten_ones_and_survive_a_purge() {
        let disk = Arc::new(SimDisk::new());
        let dir = Path::new("wal");
        let mut wal =
            Wal::create(disk.clone(), dir, b"", Options { segment_bytes: 8192, no_sync: false }).unwrap();
        for entry in [entries(1..=40, 1), entries(21..=100, 2)].concat() {
            let hard_state = Some(HardState { term: entry.term, vote: 0, commit: 0 });
            wal.append(&Batch { entries: &[entry], hard_state }).unwrap();
        }
        wal.close().unwrap();

        let mut lookup = EntryLookup::new(disk.clone(), dir);
        assert_eq!(lookup.read(&(1..=20), 1).unwrap(), entries(1..=20, 1));
        for first in (21..=91).step_by(5) {
            purge(&*disk, dir, ".wal", 1, Some(first), &|| false).unwrap();
            for indexes in [first..=first + 9, first..=first + 4] {
                assert_eq!(lookup.read(&indexes, 2).unwrap(), entries(indexes, 2));
            }
        }

        assert_eq!(lookup.read(&(99..=105), 2).unwrap(), entries(99..=100, 2));
        assert!(matches!(lookup.read(&(70..=71), 2), Err(Error::NoSegmentFor { .. })));

        // Only the same indexes of the same term are repeated without the disk.
        disk.remove_dir_all(dir).unwrap();
        assert_eq!(lookup.read(&(91..=95), 2).unwrap(), entries(91..=95, 2));
        assert!(lookup.read(&(91..=95), 1).is_err() && lookup.read(&(91..=96), 2).is_err());
        lookup.forget_recent();
        assert!(lookup.read(&(91..=95), 2).is_err());
    }
}

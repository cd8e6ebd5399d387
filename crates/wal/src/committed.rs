//! Reads the committed entries between two positions, across snapshot records, to rebuild a database from an older
//! state.
//!
//! An ordinary replay starts at a snapshot record and keeps all entries in memory. This one starts at any entry, and
//! passes each entry on as soon as a hard state shows that it is committed. It fails unless the WAL demonstrably holds
//! the history between the two positions:
//! - Both positions must be in the WAL with the right term.
//! - Every snapshot record between them must match the entry at its index. A snapshot from the leader replaced entries
//!   that this member never received, and the entries before its record may never have been committed.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use env::Disk;
use types::LogPosition;
use types::raft::Entry;

use crate::error::{Context, Error};
use crate::format::{
    Bookmark, DecodeError, Record, RecordKind, Scan, ScanError, decode_entry, decode_hard_state,
    decode_wal_snapshot, entry_index,
};
use crate::segment::{SegmentName, check_sequence, open_segment, path_of, segments, select};

/// The reason why the WAL cannot supply the entries between two positions.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The WAL cannot be read.
    #[error(transparent)]
    Wal(Error),
    /// The segment that held the first position has been removed.
    #[error("the WAL no longer reaches back to index {0}")]
    Purged(u64),
    /// The WAL has no entry at this position.
    #[error("the WAL has no entry with index {} and term {}", .0.index, .0.term)]
    Missing(LogPosition),
    /// The entries after this index are not in the WAL, for example because a snapshot from the leader replaced them.
    #[error("the WAL lacks the entries after index {0}")]
    Gap(u64),
}

impl From<Error> for HistoryError {
    fn from(error: Error) -> Self {
        match error {
            Error::NoSegmentFor { index, .. } => Self::Purged(index),
            error => Self::Wal(error),
        }
    }
}

/// Calls `visit` for each entry after `from`, up to and including `to`. The caller must know that `to` is committed. The
/// WAL is neither locked nor modified.
///
/// # Errors
/// The error of `visit`, or a [`HistoryError`]. The entries that were visited before an error must be discarded.
pub fn read_committed<E: From<HistoryError>>(
    disk: &dyn Disk,
    dir: &Path,
    (from, to): (LogPosition, LogPosition),
    mut visit: impl FnMut(Entry) -> Result<(), E>,
) -> Result<(), E> {
    let mut reader = CommittedReader::open(disk, dir, from)?;
    while reader.read_segment(disk, Some(to), &mut visit)? {}
    Ok(reader.log.finish()?)
}

/// Returns consecutive committed entries from the start of `range`, while the member may be appending to the WAL.
/// `applied` must be committed, which shows that the entries before it are committed too.
///
/// The result ends early once it has `max_bytes`, and before a gap or damage. It is empty if the WAL does not show yet
/// that the first entry is committed.
///
/// # Errors
/// The reason why the WAL cannot supply the first entry.
pub fn read_committed_range(
    disk: &dyn Disk,
    dir: &Path,
    range: RangeInclusive<u64>,
    applied: LogPosition,
    max_bytes: usize,
) -> Result<Vec<Entry>, HistoryError> {
    let previous = range.start().checked_sub(1).ok_or(HistoryError::Purged(0))?;
    let mut reader = CommittedReader::open_after(disk, dir, previous)?;
    let mut entries = Vec::new();
    let mut bytes = 0;
    let mut collect = |entry: Entry| {
        bytes += entry.data.len();
        let is_enough = entry.index >= *range.end() || bytes >= max_bytes;
        entries.push(entry);
        if is_enough { Err(Stop::Enough) } else { Ok(()) }
    };

    loop {
        match reader.read_segment(disk, Some(applied), &mut collect) {
            Ok(true) => {}
            Ok(false) | Err(Stop::Enough) => return Ok(entries),
            Err(Stop::Failed(error)) => return if entries.is_empty() { Err(error) } else { Ok(entries) },
        }
    }
}

/// Why [`read_committed_range`] stops before the end of the WAL.
enum Stop {
    Enough,
    Failed(HistoryError),
}

impl From<HistoryError> for Stop {
    fn from(error: HistoryError) -> Self {
        Self::Failed(error)
    }
}

/// The end position of a reader that has none.
const UNBOUNDED: LogPosition = LogPosition { index: u64::MAX, term: u64::MAX };

/// Reads the committed entries of a WAL that another process may be appending to. It keeps no file open between calls.
pub struct CommittedReader {
    dir: PathBuf,
    segment: SegmentName,
    bookmark: Bookmark,
    log: Log,
}

impl CommittedReader {
    /// Prepares to read the entries after `from`.
    pub fn open(disk: &dyn Disk, dir: &Path, from: LogPosition) -> Result<Self, HistoryError> {
        let segment = select(disk, dir, from.index)?[0];
        let has_from = from.index == 0;
        let log = Log { from, has_from, ..Log::after(from) };
        Ok(Self { dir: dir.to_owned(), segment, bookmark: Bookmark::default(), log })
    }

    /// Prepares to read the entries after `index`. The WAL need not have that entry, and its term is not checked.
    pub fn open_after(disk: &dyn Disk, dir: &Path, index: u64) -> Result<Self, HistoryError> {
        let segment = select(disk, dir, index.saturating_add(1))?[0];
        let log = Log::after(LogPosition { index, term: 0 });
        Ok(Self { dir: dir.to_owned(), segment, bookmark: Bookmark::default(), log })
    }

    /// Returns whether the WAL has held exactly the history up to `position`, and all of it has been visited.
    pub fn has_reached(&self, position: LogPosition) -> bool {
        self.log.has_from && self.log.last == position
    }

    /// Visits the new committed entries of the current segment, but none after `to`, which must be committed. Returns
    /// whether another segment is waiting to be read.
    ///
    /// # Errors
    /// The call may be repeated after [`HistoryError::Wal`], because a record can look damaged while it is being written.
    pub fn read_segment<E: From<HistoryError>>(
        &mut self,
        disk: &dyn Disk,
        to: Option<LogPosition>,
        visit: &mut impl FnMut(Entry) -> Result<(), E>,
    ) -> Result<bool, E> {
        // A segment is complete only if its successor existed before it was read.
        let next = self.next_segment(disk)?;
        let path = path_of(&self.dir, self.segment);
        let file = open_segment(disk, &path).context("open", &path).map_err(HistoryError::Wal)?;
        let mut scan =
            Scan::from_bookmark(&*file, self.bookmark).context("read", &path).map_err(HistoryError::Wal)?;

        let log = &mut self.log;
        log.to = to.unwrap_or(UNBOUNDED);
        loop {
            log.deliver(visit)?;
            if log.commit >= log.to.index && log.last.index >= log.to.index && log.has_from {
                return Ok(false);
            }

            let offset = scan.offset();
            let damaged = |source| HistoryError::Wal(Error::Damaged { path: path.clone(), offset, source });
            match scan.next_record() {
                Ok(Some(record)) => log.add(record).map_err(|error| damaged(error.into()))??,
                Ok(None) => break,
                Err(ScanError::Torn) if next.is_none() => break,
                Err(error) => return Err(damaged(error.into()).into()),
            }
            self.bookmark = scan.bookmark();
        }

        if let Some(next) = next {
            self.segment = next;
            self.bookmark = self.bookmark.next_segment();
        } else if log.is_waiting(log.to) {
            // The commit index is written without fsync, so the last hard state may not cover `to`.
            log.commit = log.to.index;
            log.deliver(visit)?;
        }
        Ok(next.is_some())
    }

    fn next_segment(&self, disk: &dyn Disk) -> Result<Option<SegmentName>, HistoryError> {
        let names = segments(disk, &self.dir)?;
        let current =
            names.binary_search(&self.segment).map_err(|_| HistoryError::Purged(self.log.last.index))?;
        check_sequence(&self.dir, &names[current..])?;
        Ok(names.get(current + 1).copied())
    }
}

/// The part of the Raft log that has been read.
struct Log {
    /// The position that the log must contain. Every log contains index 0.
    from: LogPosition,
    to: LogPosition,
    /// Whether the log, as read so far, contains `from`.
    has_from: bool,
    /// The last entry that was passed on, or the one before the first that is wanted.
    last: LogPosition,
    /// The entries after `last`. A later record may still overwrite them.
    waiting: VecDeque<Entry>,
    commit: u64,
}

impl Log {
    /// Starts after `last`, and requires no earlier entry.
    fn after(last: LogPosition) -> Self {
        Self {
            from: LogPosition::default(),
            to: UNBOUNDED,
            has_from: true,
            last,
            waiting: VecDeque::new(),
            commit: 0,
        }
    }

    /// Processes a record. The outer error means that the record is invalid.
    fn add(&mut self, record: Record<'_>) -> Result<Result<(), HistoryError>, DecodeError> {
        Ok(match record.kind {
            // Most of the first segment may precede the start, so do not copy those entries.
            RecordKind::Entry if self.from.index == 0 && entry_index(record.data)? <= self.last.index => {
                self.waiting.clear();
                Ok(())
            }
            RecordKind::Entry => self.entry(decode_entry(record.data)?),
            RecordKind::Snapshot => self.snapshot(decode_wal_snapshot(record.data)?.position),
            RecordKind::State => {
                self.commit = decode_hard_state(record.data)?.commit;
                Ok(())
            }
            RecordKind::Metadata | RecordKind::Crc => Ok(()),
        })
    }

    fn entry(&mut self, entry: Entry) -> Result<(), HistoryError> {
        if entry.index <= self.from.index {
            self.has_from = LogPosition { index: entry.index, term: entry.term } == self.from;
        }
        if entry.index <= self.last.index {
            self.waiting.clear();
            return Ok(());
        }
        let kept = entry.index - self.last.index - 1;
        if kept > self.waiting.len() as u64 {
            return Err(HistoryError::Gap(self.last.index + self.waiting.len() as u64));
        }
        self.waiting.truncate(kept as usize);
        self.waiting.push_back(entry);
        Ok(())
    }

    fn snapshot(&mut self, position: LogPosition) -> Result<(), HistoryError> {
        if position == self.from && !self.has_from {
            // The leader sent this snapshot, and it replaced the whole log.
            self.has_from = true;
            self.waiting.clear();
        }
        let Some(distance) = position.index.checked_sub(self.last.index + 1) else { return Ok(()) };
        match self.waiting.get(distance as usize) {
            Some(entry) if entry.term == position.term => Ok(()),
            _ => {
                // The commit index that follows covers the leader's entries, and says nothing about those that wait
                // here. They are still the right ones if they include `to`, by Raft's log matching property.
                if self.last != self.to && !self.is_waiting(self.to) {
                    return Err(HistoryError::Gap(self.last.index));
                }
                self.commit = self.to.index;
                self.waiting.retain(|entry| entry.index <= self.to.index);
                Ok(())
            }
        }
    }

    fn is_waiting(&self, position: LogPosition) -> bool {
        self.waiting.iter().any(|entry| (entry.index, entry.term) == (position.index, position.term))
    }

    /// Passes on the entries that are committed.
    fn deliver<E: From<HistoryError>>(
        &mut self,
        visit: &mut impl FnMut(Entry) -> Result<(), E>,
    ) -> Result<(), E> {
        while self.last.index < self.commit.min(self.to.index)
            && let Some(entry) = self.waiting.pop_front()
        {
            if !self.has_from {
                return Err(HistoryError::Missing(self.from).into());
            }
            self.last = LogPosition { index: entry.index, term: entry.term };
            visit(entry)?;
        }
        Ok(())
    }

    fn finish(&self) -> Result<(), HistoryError> {
        match (self.has_from, self.last == self.to) {
            (false, _) => Err(HistoryError::Missing(self.from)),
            (true, false) => Err(HistoryError::Missing(self.to)),
            (true, true) => Ok(()),
        }
    }
}

//! Replays a WAL directory, collecting its entries, hard state, metadata and snapshot records.
//!
//! - Entries after the requested snapshot are collected by index. If an index repeats, a new leader overwrote the log,
//!   so the earlier entries from that index onwards are discarded.
//! - The last hard state takes effect.
//! - The WAL must contain a record of the requested snapshot with the same term.
//! - The last segment may end in a torn write. Any other corruption is an error.
//!
//! **Source**: etcd `server/storage/wal/wal.go` (`ReadAll`, `ValidSnapshotEntries`).

use std::path::{Path, PathBuf};

use bytes::Bytes;
use env::{Disk, File};
use types::LogPosition;
use types::raft::{Entry, HardState};

use crate::error::{Context, Damage, Error};
use crate::format::{Record, entry_index};
use crate::format::{
    RecordKind, Scan, ScanError, WalSnapshot, decode_entry, decode_hard_state, decode_wal_snapshot,
};
use crate::segment::{SegmentName, check_sequence, open_segment, path_of, segments, select};

/// The contents of a WAL after a given snapshot.
#[derive(Clone, Debug, Default)]
pub struct Replayed {
    /// The payload of the metadata record, not decoded.
    pub metadata: Bytes,
    /// The last hard state, or an empty one if there is none.
    pub hard_state: HardState,
    /// The entries after the snapshot, without gaps. Entries above `hard_state.commit` may still be overwritten.
    pub entries: Vec<Entry>,
    /// All snapshot records of the segments read, in file order.
    pub snapshots: Vec<WalSnapshot>,
    /// The path of the `.broken` copy, if a torn write was removed from the last segment.
    pub repaired: Option<PathBuf>,
    /// Whether the last segment ended in a torn write. A read-only replay does not remove it.
    pub torn: bool,
}

/// A replay in progress: its result, and internal state that the caller does not need.
pub(crate) struct Replay<'a> {
    pub(crate) result: Replayed,
    from: LogPosition,
    found_snapshot: bool,
    has_metadata: bool,
    /// The index of the last entry read, or the index of a later snapshot record if that is higher. The file name of
    /// the next segment is derived from it.
    pub(crate) last_index: u64,
    pub(crate) crc: u32,
    /// The end of the valid records in the last segment read.
    pub(crate) offset: u64,
    /// Called after each entry is collected, with all collected entries.
    pub(crate) on_entry: Option<OnEntry<'a>>,
}

pub(crate) type OnEntry<'a> = &'a mut dyn FnMut(&mut [Entry]);

/// Reads the WAL after the snapshot `from`, without locking or modifying it.
pub fn read(disk: &dyn Disk, dir: &Path, from: LogPosition) -> Result<Replayed, Error> {
    read_visiting(disk, dir, from, &mut |_| {})
}

/// Like [`read`], but calls `on_entry` as [`crate::Wal::open_visiting`] does.
pub fn read_visiting(
    disk: &dyn Disk,
    dir: &Path,
    from: LogPosition,
    on_entry: &mut dyn FnMut(&mut [Entry]),
) -> Result<Replayed, Error> {
    let names = select(disk, dir, from.index)?;
    let mut replay = Replay::new(from, &names);
    replay.on_entry = Some(on_entry);
    for (position, name) in names.iter().enumerate() {
        let path = path_of(dir, *name);
        let file = open_segment(disk, &path).context("open", &path)?;
        replay.segment(&*file, &path, position + 1 == names.len())?;
    }
    replay.check_snapshot()?;
    Ok(replay.result)
}

impl Replay<'_> {
    pub(crate) fn new(from: LogPosition, names: &[SegmentName]) -> Self {
        Self {
            result: Replayed::default(),
            from,
            found_snapshot: false,
            has_metadata: false,
            last_index: names.first().map_or(0, |name| name.first_index.saturating_sub(1)),
            crc: 0,
            offset: 0,
            on_entry: None,
        }
    }

    /// Reads one segment. A torn write is recorded if this is the last segment, and is an error otherwise.
    pub(crate) fn segment(&mut self, file: &dyn File, path: &Path, last: bool) -> Result<(), Error> {
        assert!(!self.result.torn, "a replay continues after a torn write");

        let mut scan = Scan::new(file, self.crc).context("read", path)?;
        loop {
            let offset = scan.offset();
            let damaged = |source| Error::Damaged { path: path.to_owned(), offset, source };
            match scan.next_record() {
                Ok(Some(record)) => self.record(record).map_err(damaged)?,
                Ok(None) => {
                    self.result.torn = last && scan.has_residue().context("read", path)?;
                    break;
                }
                Err(ScanError::Torn) if last => {
                    self.result.torn = true;
                    break;
                }
                Err(ScanError::Read(error)) => return Err(error).context("read", path),
                Err(error) => return Err(damaged(error.into())),
            }
        }
        // Every segment starts with a CRC record and a metadata record. If either is missing, report offset 0, which
        // makes `Wal::open` write them again.
        let offset = if scan.count() < 2 { 0 } else { scan.offset() };
        (self.crc, self.offset) = (scan.crc(), offset);
        Ok(())
    }

    #[inline]
    fn record(&mut self, record: Record<'_>) -> Result<(), Damage> {
        match record.kind {
            RecordKind::Entry => self.entry(record.data)?,
            RecordKind::State => self.result.hard_state = decode_hard_state(record.data)?,
            RecordKind::Metadata => {
                if self.has_metadata && self.result.metadata != record.data {
                    return Err(Damage::Metadata);
                }
                if !self.has_metadata {
                    self.result.metadata = Bytes::copy_from_slice(record.data);
                    self.has_metadata = true;
                }
            }
            RecordKind::Snapshot => self.snapshot(decode_wal_snapshot(record.data)?),
            RecordKind::Crc => {}
        }
        Ok(())
    }

    fn entry(&mut self, data: &[u8]) -> Result<(), Damage> {
        let index = entry_index(data)?;
        self.last_index = index;
        let entries = &mut self.result.entries;
        if index <= self.from.index {
            // The snapshot already covers this entry, so it is not collected. But if entries with higher indexes came
            // earlier in the WAL, a new leader has overwritten them with this entry, so discard them. Upstream etcd
            // misses this case and keeps the overwritten entries.
            entries.clear();
            return Ok(());
        }
        let position = index - self.from.index - 1;
        if position > entries.len() as u64 {
            return Err(Damage::Hole { index, last: self.from.index + entries.len() as u64 });
        }
        entries.truncate(position as usize);
        entries.push(decode_entry(data)?);
        if let Some(on_entry) = &mut self.on_entry {
            on_entry(entries);
        }
        Ok(())
    }

    fn snapshot(&mut self, snapshot: WalSnapshot) {
        self.last_index = self.last_index.max(snapshot.position.index);
        if snapshot.position == self.from {
            self.found_snapshot = true;
        }
        self.result.snapshots.push(snapshot);
    }

    /// Checks that the WAL contains a record of the requested snapshot with the right term.
    pub(crate) fn check_snapshot(&self) -> Result<(), Error> {
        let wanted = self.from;
        let other = |snapshot: &&WalSnapshot| {
            snapshot.position.index == wanted.index && snapshot.position.term != wanted.term
        };
        match self.result.snapshots.iter().find(other) {
            Some(found) => Err(Error::SnapshotMismatch { wanted, found: found.position.term }),
            None if !self.found_snapshot => Err(Error::SnapshotNotFound { wanted }),
            None => Ok(()),
        }
    }
}

/// Returns all usable snapshot records in file order. A record is usable if its index is at most the commit index of
/// the last hard state.
pub fn valid_snapshots(disk: &dyn Disk, dir: &Path) -> Result<Vec<WalSnapshot>, Error> {
    let names = segments(disk, dir)?;
    if names.is_empty() {
        return Err(Error::NoSegments { dir: dir.to_owned() });
    }
    let (mut marks, mut crc) = (Marks::default(), 0);
    for (position, name) in names.iter().enumerate() {
        crc = marks.read(disk, dir, *name, crc, position + 1 == names.len())?;
    }
    let commit = marks.commit.unwrap_or(0);
    marks.snapshots.retain(|snapshot| snapshot.position.index <= commit);
    Ok(marks.snapshots)
}

/// Returns the usable snapshot record with the highest index for which `accept` returns true. This is not always the
/// last record, because a member may finish its own snapshot after receiving a newer one from the leader.
///
/// Segments are read from newest to oldest, and only as far back as a replay from that record would need. Startup uses
/// this instead of [`valid_snapshots`], which reads the whole WAL.
pub fn newest_valid_snapshot(
    disk: &dyn Disk,
    dir: &Path,
    mut accept: impl FnMut(&WalSnapshot) -> bool,
) -> Result<Option<WalSnapshot>, Error> {
    let names = segments(disk, dir)?;
    if names.is_empty() {
        return Err(Error::NoSegments { dir: dir.to_owned() });
    }
    let (mut commit, mut candidates, mut newest) = (None, Vec::new(), None::<WalSnapshot>);
    for (position, name) in names.iter().enumerate().rev() {
        check_sequence(dir, &names[position..names.len().min(position + 2)])?;
        let mut marks = Marks::default();
        marks.read(disk, dir, *name, 0, position + 1 == names.len())?;
        commit = commit.or(marks.commit);
        // Collect the snapshot records, newest first. A snapshot is only usable if its index is committed, so the
        // candidates are checked once a hard state has been found. The newest segment normally has one, because each
        // new segment starts with the current hard state.
        candidates.extend(marks.snapshots.into_iter().rev());
        let Some(commit) = commit.or((position == 0).then_some(0)) else { continue };
        for snapshot in candidates.drain(..) {
            let is_newer =
                newest.as_ref().is_none_or(|newest| snapshot.position.index > newest.position.index);
            if snapshot.position.index <= commit && is_newer && accept(&snapshot) {
                newest = Some(snapshot);
            }
        }
        // Stop if a replay from the newest usable snapshot needs no segment that is older than the segment just read.
        if newest.as_ref().is_some_and(|newest| newest.position.index + 1 >= name.first_index) {
            break;
        }
    }
    Ok(newest)
}

#[derive(Default)]
struct Marks {
    snapshots: Vec<WalSnapshot>,
    commit: Option<u64>,
}

impl Marks {
    /// Collects the snapshot records and the commit index of a segment. Returns the rolling checksum at its end.
    fn read(
        &mut self,
        disk: &dyn Disk,
        dir: &Path,
        name: SegmentName,
        crc: u32,
        last: bool,
    ) -> Result<u32, Error> {
        let path = path_of(dir, name);
        let file = open_segment(disk, &path).context("open", &path)?;
        let mut scan = Scan::new(&*file, crc).context("read", &path)?;
        loop {
            let offset = scan.offset();
            let damaged = |source| Error::Damaged { path: path.clone(), offset, source };
            match scan.next_record() {
                Ok(Some(Record { kind: RecordKind::Snapshot, data, .. })) => {
                    self.snapshots.push(decode_wal_snapshot(data).map_err(|error| damaged(error.into()))?);
                }
                Ok(Some(Record { kind: RecordKind::State, data, .. })) => {
                    let state = decode_hard_state(data).map_err(|error| damaged(error.into()))?;
                    self.commit = Some(state.commit);
                }
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(ScanError::Torn) if last => break,
                Err(ScanError::Read(error)) => return Err(error).context("read", &path),
                Err(error) => return Err(damaged(error.into())),
            }
        }
        Ok(scan.crc())
    }
}

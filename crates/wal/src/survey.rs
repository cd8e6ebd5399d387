//! Finds out how far a WAL that may be damaged once reached, and which members it knew. Unlike a replay, this
//! continues after invalid records.

use std::io;
use std::path::Path;

use env::{Disk, File};
use types::{Entry, EntryKind};

use crate::WalSnapshot;
use crate::error::{Context, Error};
use crate::format::{
    Record, RecordKind, Scan, ScanError, Source, decode_entry, decode_hard_state, decode_wal_snapshot,
};
use crate::segment::{open_segment, path_of, segments};

/// What the valid records of a WAL show.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Survey {
    /// The highest commit index in a record whose checksum matches.
    pub commit: u64,
    /// Whether there are frames after the point at which a replay stops, in or after the segment with `commit`.
    pub has_gap: bool,
    /// The snapshot record with the highest index.
    pub snapshot: WalSnapshot,
    /// The membership changes that no later record has replaced.
    pub conf_changes: Vec<Entry>,
}

/// Reads all segments. The WAL is not modified.
pub fn survey(disk: &dyn Disk, dir: &Path) -> Result<Survey, Error> {
    let mut survey = Survey::default();
    for name in segments(disk, dir)? {
        let path = path_of(dir, name);
        let file = open_segment(disk, &path).context("open", &path)?;
        survey.read(&*file).context("read", &path)?;
    }
    Ok(survey)
}

impl Survey {
    fn read(&mut self, file: &dyn File) -> io::Result<()> {
        let mut scan = Scan::new(ReadableParts(file), 0)?;
        let mut has_own_gap = false;
        loop {
            match scan.next_record() {
                Ok(Some(Record { kind: RecordKind::State, data, .. })) => {
                    let commit = decode_hard_state(data).map_or(0, |state| state.commit);
                    self.commit = self.commit.max(commit);
                    self.has_gap = has_own_gap;
                }
                Ok(Some(Record { kind: RecordKind::Entry, data, .. })) => {
                    let Ok(entry) = decode_entry(data) else { continue };
                    self.conf_changes.retain(|change| change.index < entry.index);
                    if entry.kind == EntryKind::ConfChange {
                        self.conf_changes.push(entry);
                    }
                }
                Ok(Some(Record { kind: RecordKind::Snapshot, data, .. })) => {
                    let Ok(snapshot) = decode_wal_snapshot(data) else { continue };
                    // A snapshot from the leader replaces the entries that were not committed.
                    self.conf_changes.retain(|change| {
                        change.index <= self.commit || change.index > snapshot.position.index
                    });
                    if snapshot.position.index >= self.snapshot.position.index {
                        self.snapshot = snapshot;
                    }
                }
                Ok(Some(_)) => {}
                Err(ScanError::Read(error)) => return Err(error),
                Ok(None) | Err(_) => {
                    if !scan.skip_damage()? {
                        return Ok(());
                    }
                    has_own_gap = true;
                    self.has_gap = true;
                }
            }
        }
    }
}

/// A segment whose unreadable blocks appear as zeros. A replay must not use this, because zeros end the WAL.
pub(crate) struct ReadableParts<'a>(pub &'a dyn File);

impl Source for ReadableParts<'_> {
    fn len(&self) -> io::Result<u64> {
        File::len(self.0)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        env::read_errors::read_or_zeros(self.0, buffer, offset)
    }
}

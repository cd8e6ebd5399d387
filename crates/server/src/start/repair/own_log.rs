//! What a repair needs to know about a sound WAL.

use backend::StoredState;
use env::Disk;
use types::{Entry, HardState, LogPosition, Snapshot};

use super::Refusal;
use crate::start::bootstrap::{Options, has_outdated_entry};

/// The part of the WAL that a start reads.
pub(super) struct OwnLog {
    pub ids: wal::Metadata,
    /// The newest Raft snapshot. It has no data if its file cannot be read.
    pub snapshot: Snapshot,
    /// The entries after the snapshot. Puts and transactions have no payload, so that they fit into any memory limit.
    pub entries: Vec<Entry>,
    pub hard_state: HardState,
}

impl OwnLog {
    /// Reads the WAL without changing it. Returns `None` if it is damaged.
    pub fn read(disk: &dyn Disk, options: &Options) -> Result<Option<Self>, Refusal> {
        let dir = options.wal_dir();
        let read = wal::newest_valid_snapshot(disk, &dir, |_| true).and_then(|record| {
            let position = record.unwrap_or_default().position;
            Ok((
                position,
                wal::read_visiting(disk, &dir, position, &mut crate::memory::replay::discard_write)?,
            ))
        });
        let (position, log) = match read {
            Err(error) if error.is_damage() => return Ok(None),
            read => read?,
        };
        let Ok(ids) = wal::format::decode_metadata(&log.metadata) else { return Ok(None) };
        let snapshot = match wal::snap::load(disk, &options.snap_dir().join(wal::snap::file_name(position))) {
            Ok(Ok(snapshot)) => snapshot,
            _ => Snapshot { position, ..Snapshot::default() },
        };
        Ok(Some(Self { ids, snapshot, entries: log.entries, hard_state: log.hard_state }))
    }

    /// Returns whether the newest readable one of `states` has applied an entry that this WAL has lost.
    pub fn is_behind(&self, states: &[StoredState]) -> bool {
        let newest =
            states.iter().find_map(|state| Some((state.position().ok()?, state.has_all_checksums())));
        newest.is_some_and(|(applied, has_checksums)| {
            applied.index > self.snapshot.position.index + self.entries.len() as u64
                || (has_checksums && has_outdated_entry(&self.entries, applied))
        })
    }

    /// Returns the position of the entry at `index`, or of the nearest one from the snapshot to the last entry.
    pub fn position_at(&self, index: u64) -> LogPosition {
        let earlier = &self.entries[..self.entries.partition_point(|entry| entry.index <= index)];
        earlier
            .last()
            .map_or(self.snapshot.position, |entry| LogPosition { index: entry.index, term: entry.term })
    }

    /// Returns whether `position` is that of the snapshot or of an entry after it.
    pub fn has(&self, position: LogPosition) -> bool {
        self.position_at(position.index) == position
    }
}

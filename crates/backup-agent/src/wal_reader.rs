//! Reads committed entries from the WAL while the member is appending to it. The shipper needs this after a takeover or
//! a restart, and when it has fallen behind.
//!
//! The WAL may contain an entry that a later leader overwrote. An entry is known to be committed if
//! - a later hard state has a commit index that covers it, or
//! - it is followed by the last applied entry (same index and term). By Raft's log matching property, the entries
//!   before that one match too.
//!
//! The entries just before a snapshot that was received from the leader may never have been committed.

use std::ops::RangeInclusive;
use std::path::Path;

use env::Disk;
use types::{Entry, LogPosition};
use wal::format::{RecordKind, Scan, decode_entry, decode_hard_state, decode_wal_snapshot, entry_index};

/// Returns committed entries from the start of `range`. `applied` is the last applied entry.
///
/// The result ends early at a snapshot received from the leader, or at the first commit index after `max_bytes` have
/// been read. It is empty if the WAL does not have the entries, or does not have them yet.
pub fn read(
    disk: &dyn Disk,
    dir: &Path,
    range: RangeInclusive<u64>,
    applied: LogPosition,
    max_bytes: usize,
) -> Vec<Entry> {
    // Ignore read errors, because the WAL writer already reports disk errors. For the backup, an unreadable WAL only
    // causes a gap and a new full backup.
    collect(disk, dir, range, applied, max_bytes).unwrap_or_default()
}

fn collect(
    disk: &dyn Disk,
    dir: &Path,
    range: RangeInclusive<u64>,
    applied: LogPosition,
    max_bytes: usize,
) -> Option<Vec<Entry>> {
    let first = *range.start();
    let segments = wal::segments(disk, dir).ok()?;
    let start = segments.iter().rposition(|segment| segment.first_index <= first)?;
    let (mut found, mut committed) = (Found { first, entries: Vec::new(), bytes: 0 }, 0);
    for segment in &segments[start..] {
        let file = wal::open_segment(disk, &dir.join(segment.file_name())).ok()?;
        let mut scan = Scan::new(&*file, 0).ok()?;
        // The last record may be partly written. The complete records before it are valid.
        while let Ok(Some(record)) = scan.next_record() {
            match record.kind {
                RecordKind::Entry => {
                    let index = entry_index(record.data).ok()?;
                    found.truncate(index);
                    if !range.contains(&index) && index != applied.index {
                        continue;
                    }
                    let entry = decode_entry(record.data).ok()?;
                    let is_last_applied = (entry.index, entry.term) == (applied.index, applied.term);
                    if range.contains(&index) {
                        found.push(entry)?;
                    }
                    if is_last_applied {
                        return Some(found.entries);
                    }
                }
                RecordKind::State => {
                    committed = decode_hard_state(record.data).ok()?.commit;
                    let is_enough = committed >= *range.end() || found.bytes >= max_bytes;
                    if is_enough && committed >= first {
                        found.truncate(committed + 1);
                        return Some(found.entries);
                    }
                }
                RecordKind::Snapshot => {
                    let index = decode_wal_snapshot(record.data).ok()?.position.index;
                    // A snapshot beyond the commit index must have come from the leader, because a local snapshot
                    // covers only committed entries. The uncommitted entries before it may never have been committed,
                    // so discard them.
                    if index > committed {
                        found.truncate(committed + 1);
                        if index >= first {
                            return Some(found.entries);
                        }
                    }
                }
                RecordKind::Metadata | RecordKind::Crc => {}
            }
        }
    }
    None
}

struct Found {
    first: u64,
    entries: Vec<Entry>,
    bytes: usize,
}

impl Found {
    /// Discards the entry at `index` and all later ones.
    fn truncate(&mut self, index: u64) {
        let kept = usize::try_from(index.saturating_sub(self.first)).unwrap_or(usize::MAX);
        for entry in self.entries.drain(kept.min(self.entries.len())..) {
            self.bytes -= entry.data.len();
        }
    }

    /// Appends an entry. Returns `None` if it does not directly follow the previous one.
    fn push(&mut self, entry: Entry) -> Option<()> {
        let is_next = entry.index == self.first + self.entries.len() as u64;
        self.bytes += entry.data.len();
        self.entries.push(entry);
        is_next.then_some(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use env::sim::SimDisk;
    use types::{ConfState, HardState};
    use wal::{Batch, Options, Wal, WalSnapshot};

    use super::*;

    const DIR: &str = "wal";

    fn entries(indexes: std::ops::RangeInclusive<u64>, term: u64) -> Vec<Entry> {
        indexes.map(|index| Entry { index, term, data: vec![b'x'; 100].into(), ..Entry::default() }).collect()
    }

    fn append(log: &mut Wal, entries: &[Entry], term: u64, commit: u64) {
        let hard_state = Some(HardState { term, vote: 1, commit });
        log.append(&Batch { entries, hard_state }).unwrap();
    }

    fn save_snapshot(log: &mut Wal, index: u64, term: u64) {
        let (position, conf_state) = (LogPosition { index, term }, Some(ConfState::default()));
        log.save_snapshot(&WalSnapshot { position, conf_state }).unwrap();
    }

    /// Creates a WAL of several segments with a local snapshot, in which entries 6 to 9 of term 1 are overwritten in
    /// term 2. `more` can append further records.
    fn log_with(more: impl FnOnce(&mut Wal)) -> Arc<SimDisk> {
        let disk = Arc::new(SimDisk::new());
        let metadata = wal::format::encode_metadata(&wal::Metadata::default());
        let options = Options { segment_bytes: 1500, no_sync: true };
        let mut log = Wal::create(disk.clone(), Path::new(DIR), &metadata, options).unwrap();
        append(&mut log, &entries(1..=5, 1), 1, 4);
        append(&mut log, &entries(6..=9, 1), 1, 5);
        save_snapshot(&mut log, 5, 1);
        append(&mut log, &entries(6..=20, 2), 2, 5);
        append(&mut log, &[], 2, 18);
        more(&mut log);
        // A hard state that changes only the commit index is buffered until the next write.
        log.sync().unwrap();
        disk
    }

    fn log() -> Arc<SimDisk> {
        log_with(|_| {})
    }

    fn found(
        disk: &SimDisk,
        range: RangeInclusive<u64>,
        applied: (u64, u64),
        max_bytes: usize,
    ) -> Vec<(u64, u64)> {
        let applied = LogPosition { index: applied.0, term: applied.1 };
        let found = read(disk, Path::new(DIR), range, applied, max_bytes);
        found.iter().map(|entry| (entry.index, entry.term)).collect()
    }

    fn check(range: RangeInclusive<u64>, applied: (u64, u64), max_bytes: usize) -> Vec<(u64, u64)> {
        found(&log(), range, applied, max_bytes)
    }

    #[test]
    fn only_committed_entries_are_read() {
        let all: Vec<_> = (3..=20).map(|index| (index, if index < 6 { 1 } else { 2 })).collect();
        let most = 1 << 20;
        assert_eq!(check(3..=20, (20, 2), most), all);
        assert_eq!(check(3..=8, (20, 2), most), all[..6], "overwritten entries are skipped");
        assert_eq!(check(3..=8, (8, 2), most), all[..6]);
        assert_eq!(check(3..=8, (99, 2), most), all[..6], "reading stops at the end of the range");
        assert_eq!(
            check(3..=20, (20, 2), 1),
            all[..2],
            "the byte limit stops reading at the first commit index, 4"
        );
        assert_eq!(check(10..=20, (21, 2), 1), all[7..16], "reading stops at the commit index");
        assert_eq!(check(3..=21, (21, 2), most), [], "the last entry is not in the WAL yet");
    }

    /// A partitioned leader kept appending while the other members committed different entries. It then received a
    /// snapshot, whose index is either after or within its own uncommitted entries.
    #[test]
    fn uncommitted_entries_before_a_received_snapshot_are_not_read() {
        for snapshot in [40, 25] {
            let disk = log_with(|log| {
                append(log, &entries(21..=30, 2), 2, 18);
                save_snapshot(log, snapshot, 3);
                append(log, &[], 3, snapshot);
                append(log, &entries(snapshot + 1..=50, 3), 3, 50);
            });
            let check = |range| found(&disk, range, (50, 3), 1 << 20);
            assert_eq!(check(19..=30), [], "snapshot {snapshot}");
            assert_eq!(
                check(17..=50),
                [(17, 2), (18, 2)],
                "snapshot {snapshot}: these entries were committed"
            );
            let after: Vec<_> = (snapshot + 1..=50).map(|index| (index, 3)).collect();
            assert_eq!(check(snapshot + 1..=50), after, "snapshot {snapshot}");
        }
    }

    #[test]
    fn entries_of_a_removed_segment_are_not_found() {
        let disk = log();
        let oldest = wal::segments(&*disk, Path::new(DIR)).unwrap()[0];
        disk.remove_file(&Path::new(DIR).join(oldest.file_name())).unwrap();
        assert!(read(&*disk, Path::new(DIR), 1..=9, LogPosition { index: 20, term: 2 }, 1).is_empty());
    }
}

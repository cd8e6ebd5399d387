//! Tests of reading committed entries by index, as the backup does.

use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use env::sim::SimDisk;
use env::{Disk as _, OpenMode};
use proptest::prelude::*;
use types::{ConfState, Entry, HardState, LogPosition};
use wal::{Batch, HistoryError, Options, Wal, WalSnapshot, read_committed_range};

const DIR: &str = "wal";

fn entries(indexes: RangeInclusive<u64>, term: u64) -> Vec<Entry> {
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
    let found = read_committed_range(disk, Path::new(DIR), range, applied, max_bytes).unwrap_or_default();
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
    assert_eq!(check(3..=20, (20, 2), 200), all[..2], "the byte limit is reached after two entries");
    assert_eq!(check(10..=20, (21, 2), most), all[7..16], "reading stops at the commit index");
    assert_eq!(check(19..=21, (21, 2), most), [], "the last entry is not in the WAL yet");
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
        assert_eq!(check(17..=50), [(17, 2), (18, 2)], "snapshot {snapshot}: these entries were committed");
        let after: Vec<_> = (snapshot + 1..=50).map(|index| (index, 3)).collect();
        assert_eq!(check(snapshot + 1..=50), after, "snapshot {snapshot}");
    }
}

#[test]
fn entries_of_a_removed_segment_are_not_found() {
    let disk = log();
    let oldest = wal::segments(&*disk, Path::new(DIR)).unwrap()[0];
    disk.remove_file(&Path::new(DIR).join(oldest.file_name())).unwrap();
    let read = read_committed_range(&*disk, Path::new(DIR), 1..=9, LogPosition { index: 20, term: 2 }, 1);
    assert!(matches!(read, Err(HistoryError::Purged(1))));
}

#[test]
fn damage_never_lets_overwritten_entries_pass_as_committed() {
    let committed = check(1..=9, (20, 2), usize::MAX);
    let disk = log();

    for segment in wal::segments(&*disk, Path::new(DIR)).unwrap() {
        let file = disk.open(&Path::new(DIR).join(segment.file_name()), OpenMode::ReadWrite).unwrap();
        for offset in (0..file.len().unwrap()).step_by(8) {
            let mut original = [0; 8];
            let len = file.read_at(&mut original, offset).unwrap();

            for damage in [[0; 8], [0xff; 8], original.map(|byte| byte ^ 1)] {
                file.write_at(&damage[..len], offset).unwrap();
                let read = found(&disk, 1..=9, (20, 2), usize::MAX);
                assert!(committed.starts_with(&read), "{damage:?} at {offset} of {segment:?}: {read:?}");
            }
            file.write_at(&original[..len], offset).unwrap();
        }
    }
}

#[derive(Clone, Debug)]
enum Step {
    Append(u64),
    Commit(u64),
    /// A new leader keeps this many uncommitted entries, and overwrites the rest.
    NewLeader(u64),
    LocalSnapshot,
    /// A new leader sends a snapshot that is this far ahead of the commit index.
    ReceivedSnapshot(u64),
}

/// A Raft log, kept beside the WAL.
struct Model {
    /// The term of each index, or `None` if the member never received the entry.
    terms: Vec<Option<u64>>,
    term: u64,
    commit: u64,
}

impl Model {
    fn last(&self) -> u64 {
        self.terms.len() as u64 - 1
    }

    fn take(&mut self, log: &mut Wal, step: &Step) {
        match *step {
            Step::Append(count) => {
                append(
                    log,
                    &entries(self.last() + 1..=self.last() + count, self.term),
                    self.term,
                    self.commit,
                );
                self.terms.extend((0..count).map(|_| Some(self.term)));
            }
            Step::Commit(count) => {
                self.commit = self.last().min(self.commit + count);
                append(log, &[], self.term, self.commit);
            }
            Step::NewLeader(kept) => {
                self.term += 1;
                self.terms.truncate((self.commit + kept + 1) as usize);
                self.take(log, &Step::Append(1));
            }
            Step::LocalSnapshot => {
                if let Some(term) = self.terms[self.commit as usize] {
                    save_snapshot(log, self.commit, term);
                }
            }
            Step::ReceivedSnapshot(distance) => {
                self.term += 1;
                self.terms.truncate(self.commit as usize + 1);
                self.commit += distance;
                self.terms.resize(self.commit as usize + 1, None);

                save_snapshot(log, self.commit, self.term);
                append(log, &[], self.term, self.commit);
            }
        }
    }
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        4 => (1..8_u64).prop_map(Step::Append),
        3 => (1..9_u64).prop_map(Step::Commit),
        2 => (0..3_u64).prop_map(Step::NewLeader),
        1 => Just(Step::LocalSnapshot),
        1 => (1..9_u64).prop_map(Step::ReceivedSnapshot),
    ];
    prop::collection::vec(step, 0..25)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn every_start_gives_the_committed_entries_up_to_the_next_gap(steps in steps()) {
        let terms = [vec![None], vec![Some(1); 5], vec![Some(2); 15]].concat();
        let mut model = Model { terms, term: 2, commit: 18 };
        let disk = log_with(|log| steps.iter().chain([&Step::Append(1)]).for_each(|step| model.take(log, step)));

        let last = model.last();
        for first in 1..=last {
            let expected: Vec<_> = (first..=last).map_while(|index| Some((index, model.terms[index as usize]?))).collect();
            prop_assert_eq!(found(&disk, first..=last, (last, model.term), usize::MAX), expected);
        }
    }
}

//! Tests of the two readers that work beside an open WAL: the scrubber, and the reader of committed entries.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use env::sim::SimDisk;
use env::{Disk, OpenMode};
use types::{ConfState, LogPosition};
use wal::{Batch, Error, HistoryError, Options, Scrubber, Wal, WalSnapshot};

use crate::support::{START, entry, sim, state};

const DIR: &str = "wal";

fn create() -> (SimDisk, Wal) {
    let (shared, disk) = sim();
    (
        disk,
        Wal::create(shared, Path::new(DIR), b"meta", Options { segment_bytes: 4096, no_sync: false })
            .unwrap(),
    )
}

/// Appends entries one by one, each with a hard state whose commit index is at most `commit`.
fn append(log: &mut Wal, indexes: RangeInclusive<u64>, term: u64, commit: u64) {
    for index in indexes {
        let entries = [entry(index, term, vec![index as u8; 700])];
        log.append(&Batch { entries: &entries, hard_state: Some(state(term, 1, commit.min(index))) })
            .unwrap();
    }
    log.sync().unwrap();
}

fn at(index: u64, term: u64) -> LogPosition {
    LogPosition { index, term }
}

fn snapshot(log: &mut Wal, position: LogPosition) {
    log.save_snapshot(&WalSnapshot { position, conf_state: Some(ConfState::new(vec![1], Vec::new())) })
        .unwrap();
}

fn segment_paths(disk: &SimDisk) -> Vec<PathBuf> {
    wal::segments(disk, Path::new(DIR))
        .unwrap()
        .iter()
        .map(|name| Path::new(DIR).join(name.file_name()))
        .collect()
}

/// Runs one pass, and returns the damaged segments. `between` is called after each step.
fn scrub(scrubber: &mut Scrubber, mut between: impl FnMut()) -> Vec<PathBuf> {
    let mut damaged = Vec::new();
    loop {
        match scrubber.step(1000) {
            Ok(true) => return damaged,
            Ok(false) => between(),
            Err(Error::Damaged { path, .. }) => damaged.push(path),
            Err(error) => panic!("{error}"),
        }
    }
}

#[test]
fn a_scrub_finds_damage_in_every_segment_including_the_last_record() {
    let (disk, mut log) = create();
    append(&mut log, 1..=14, 1, 14);
    let (paths, mut scrubber) = (segment_paths(&disk), log.scrubber());
    assert_eq!((paths.len(), scrub(&mut scrubber, || {})), (3, Vec::new()));
    for (path, offset) in paths.iter().zip([300, 2000, log.position().1 - 300]) {
        disk.flip_bit(path, offset, 1);
    }
    assert_eq!(scrub(&mut scrubber, || {}), paths);
}

/// At startup, zeros in the last segment look like a torn write or like its end.
#[test]
fn a_scrub_finds_lost_writes_and_unreadable_sectors() {
    let (disk, mut log) = create();
    append(&mut log, 1..=13, 1, 13);
    let before = log.position().1;
    append(&mut log, 14..=14, 1, 14);
    let paths = segment_paths(&disk);
    disk.overwrite(&paths[2], before, &vec![0; (log.position().1 - before) as usize]);
    disk.fail_reads(&paths[0], 1024..1536);
    assert_eq!(scrub(&mut log.scrubber(), || {}), [paths[0].clone(), paths[2].clone()]);
}

#[test]
fn appends_cuts_and_purges_during_a_scrub_raise_no_alarm() {
    let (disk, mut log) = create();
    append(&mut log, 1..=30, 1, 30);
    let (mut scrubber, mut last) = (log.scrubber(), 30);
    for _ in 0..5 {
        let damaged = scrub(&mut scrubber, || {
            append(&mut log, last + 1..=last + 3, 1, last);
            last += 3;
            log.release_to(last);
            wal::purge(&disk, Path::new(DIR), ".wal", 3, None, &|| false).unwrap();
        });
        assert_eq!(damaged, Vec::<PathBuf>::new());
    }
}

/// A simulated disk does not report other readers of a file, so the purge truncates it under the scrubber.
#[test]
fn a_segment_that_a_purge_truncates_during_a_scrub_raises_no_alarm() {
    let (shared, disk) = sim();
    let options = Options { segment_bytes: 5 << 20, no_sync: false };
    let mut log = Wal::create(shared, Path::new(DIR), b"meta", options).unwrap();
    for index in 1..=14 {
        let entries = [entry(index, 1, vec![7; 1 << 20])];
        log.append(&Batch { entries: &entries, hard_state: Some(state(1, 1, index)) }).unwrap();
    }
    log.sync().unwrap();
    log.release_to(14);

    let oldest = disk.open(&segment_paths(&disk)[0], OpenMode::Read).unwrap();
    let mut scrubber = log.scrubber();
    assert!(!scrubber.step(1000).unwrap());
    wal::purge(&disk, Path::new(DIR), ".wal", 2, None, &|| false).unwrap();

    assert_eq!(oldest.len().unwrap(), 0);
    assert_eq!(scrub(&mut scrubber, || {}), Vec::<PathBuf>::new());
}

fn read(disk: &SimDisk, from: LogPosition, to: LogPosition) -> Result<Vec<(u64, u64)>, String> {
    let mut found = Vec::new();
    let result = wal::read_committed::<HistoryError>(disk, Path::new(DIR), (from, to), |entry| {
        found.push((entry.index, entry.term));
        Ok(())
    });
    result.map(|()| found).map_err(|error| error.to_string())
}

#[test]
fn committed_entries_exclude_those_that_were_overwritten() {
    let (disk, mut log) = create();
    append(&mut log, 1..=9, 2, 3);
    append(&mut log, 4..=6, 3, 5);
    snapshot(&mut log, at(5, 3));
    let all = [(1, 2), (2, 2), (3, 2), (4, 3), (5, 3), (6, 3)];
    assert_eq!(read(&disk, START, at(6, 3)).unwrap(), all, "the last commit index was not written");
    assert_eq!(read(&disk, at(2, 2), at(4, 3)).unwrap(), all[2..4]);
    assert_eq!(read(&disk, at(6, 3), at(6, 3)).unwrap(), []);
    for (from, to, missing) in [
        (at(4, 2), at(6, 3), "4 and term 2"),
        (START, at(5, 2), "5 and term 2"),
        (START, at(7, 2), "7 and term 2"),
    ] {
        assert_eq!(read(&disk, from, to).unwrap_err(), format!("the WAL has no entry with index {missing}"));
    }
}

#[test]
fn committed_entries_do_not_cross_a_snapshot_from_the_leader() {
    // The old entries end before the snapshot, or reach beyond it so that the indexes have no gap.
    for last_old in [4, 9] {
        let (disk, mut log) = create();
        append(&mut log, 1..=last_old, 2, 3);
        snapshot(&mut log, at(7, 3));
        append(&mut log, 8..=10, 3, 10);
        assert_eq!(read(&disk, START, at(10, 3)).unwrap_err(), "the WAL lacks the entries after index 3");
        assert_eq!(read(&disk, START, at(3, 2)).unwrap().len(), 3);
        assert_eq!(read(&disk, at(7, 3), at(9, 3)).unwrap(), [(8, 3), (9, 3)]);
    }
}

#[test]
fn committed_entries_need_the_segment_of_their_start() {
    let (disk, mut log) = create();
    append(&mut log, 1..=14, 2, 14);
    log.release_to(14);
    wal::purge(&disk, Path::new(DIR), ".wal", 2, None, &|| false).unwrap();
    assert_eq!(read(&disk, at(2, 2), at(14, 2)).unwrap_err(), "the WAL no longer reaches back to index 2");
    assert_eq!(read(&disk, at(10, 2), at(14, 2)).unwrap().len(), 4);
}

#[test]
fn a_damaged_segment_can_be_read_again_without_the_others() {
    for number in 0..3 {
        let (disk, mut log) = create();
        append(&mut log, 1..=14, 1, 14);
        let paths = segment_paths(&disk);
        disk.fail_reads(&paths[number], 1024..1536);
        let mut scrubber = log.scrubber();
        while let Ok(is_finished) = scrubber.step(1000) {
            assert!(!is_finished);
        }

        paths.iter().for_each(|path| disk.fail_reads(path, 1024..1536));
        let mut again = scrubber.repeat_segment();
        assert_eq!(scrub(&mut again, || {}), paths[number..=number]);

        disk.fail_reads(&paths[number], 0..0);
        assert!(scrub(&mut again.repeat_segment(), || {}).is_empty());
    }
}

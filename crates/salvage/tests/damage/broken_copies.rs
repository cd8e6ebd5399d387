//! A start has taken a zeroed sector for a torn write, copied the segment to `<segment>.broken`, and truncated it.

use std::path::Path;

use env::OpenMode;
use salvage::Code;
use wal::SegmentName;

use crate::support::{self, Files, PAGE, Salvaged, Workload};
use crate::{UNVERIFIED, VERIFIED, assert_all_keys, assert_lossless, doubts, purged};

fn puts(count: usize) -> Workload {
    let mut workload = Workload::new(22);
    for number in 0..count {
        workload.put(&format!("key/{number:03}"), 150, 0);
    }
    workload
}

/// Returns the last segment after `total` puts, with a zeroed sector after the first `intact` puts.
fn broken_copy(intact: usize, total: usize) -> (SegmentName, Vec<u8>) {
    let end = puts(intact).files(0).segments.pop().unwrap().1.len() - PAGE;
    let (name, mut bytes) = puts(total).files(0).segments.pop().unwrap();
    bytes[end..][..512].fill(0);
    (name, bytes)
}

fn salvage_with(files: &Files, (name, bytes): (SegmentName, Vec<u8>)) -> Salvaged {
    let disk = files.disk();
    let path = Path::new("d").join(name.file_name() + ".broken");
    disk.open(&path, OpenMode::CreateNew(0o600)).unwrap().write_at(&bytes, 0).unwrap();
    support::salvage(disk).unwrap()
}

#[test]
fn entries_that_a_failed_start_removed_are_applied() {
    for (intact, total) in [(20, 90), (120, 190)] {
        let workload = puts(total);
        let files = Files { db: workload.files(40).db, ..puts(intact).files(0) };
        assert_lossless(
            &workload,
            &salvage_with(&files, broken_copy(intact, total)),
            UNVERIFIED,
            "truncated",
        );
    }
}

#[test]
fn entries_in_the_zeroed_sector_are_reported_as_lost() {
    let salvaged = salvage_with(&puts(20).files(0), broken_copy(20, 90));
    assert!(salvaged.keys.contains_key(&b"key/089"[..]));
    assert_eq!(salvaged.finding(Code::MissingEntries).unwrap().entries[0].first, 22);
}

#[test]
fn a_copy_replaces_a_deleted_segment() {
    for (intact, total) in [(20, 90), (120, 190)] {
        let workload = puts(total);
        let mut files = workload.files(40);
        files.segments.pop();

        let salvaged = salvage_with(&files, broken_copy(intact, total));
        assert_all_keys(&workload, &salvaged, "deleted segment");
        assert!(doubts(&salvaged).contains(&Code::WalEnd));
    }
}

#[test]
fn a_discarded_history_is_reported_and_not_applied() {
    for later_puts in [1, 10, 150] {
        let mut workload = puts(20);
        for number in 0..later_puts {
            workload.put(&format!("later/{number}"), 150, 0);
        }

        let salvaged = salvage_with(&workload.files(0), broken_copy(20, 90));
        assert_lossless(&workload, &salvaged, &[Code::MissingEntries], &format!("{later_puts} later puts"));
    }
}

#[test]
fn a_copy_fills_later_damage_to_its_segment() {
    let workload = puts(90);
    let mut files = Files { db: None, ..workload.files(0) };
    files.segments[0].1[2048..][..512].fill(0);
    assert_lossless(&workload, &salvage_with(&files, broken_copy(50, 53)), VERIFIED, "damaged segment");
}

#[test]
fn an_earlier_torn_write_raises_no_doubt() {
    let workload = puts(190);
    let files = workload.files(5);
    assert_lossless(&workload, &salvage_with(&files, broken_copy(20, 23)), VERIFIED, "torn write");
    assert_lossless(
        &workload,
        &salvage_with(&purged(&files), broken_copy(20, 90)),
        UNVERIFIED,
        "purged segment",
    );
}

//! Tests how damaged pages and pages without checksums appear through a backend.

use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use backend::{Backend, Options, Protection, WriteSet};
use bolt::{Checksums, Scrub};
use env::sim::SimDisk;
use env::{Disk, OpenMode};
use types::{LogPosition, RecordKey, Revision};

fn path() -> &'static Path {
    Path::new("db")
}

fn open(disk: &SimDisk, checksums: Checksums) -> Backend {
    let mut protection = Protection::default();
    protection.checksums = checksums;
    let options = Options { initial_map_bytes: 1 << 24, ..Options::default() };
    Backend::open_with(Arc::new(disk.clone()), path(), options, protection).unwrap()
}

fn key(index: u64) -> RecordKey {
    RecordKey::put(Revision::new(index as i64 + 1, 0))
}

fn value(index: u64) -> String {
    format!("value {index:05} {}", ".".repeat(300))
}

fn append(backend: &Backend, index: u64) {
    let (records, applied) = (vec![(key(index), value(index).into())], Some(LogPosition { index, term: 2 }));
    backend.append(WriteSet { records, applied, ..WriteSet::default() });
}

fn filled(checksums: Checksums) -> (SimDisk, Backend) {
    let disk = SimDisk::new();
    let backend = open(&disk, checksums);
    (1..=200).for_each(|index| append(&backend, index));
    backend.commit().unwrap();
    (disk, backend)
}

fn damage(disk: &SimDisk, index: u64) {
    let mut bytes = vec![0; 1 << 20];
    disk.open(path(), OpenMode::Read).unwrap().read_at(&mut bytes, 0).unwrap();
    let offset = bytes.windows(12).position(|window| window == &value(index).as_bytes()[..12]).unwrap();
    disk.flip_bit(path(), offset as u64 + 100, 0);
}

#[test]
fn an_old_damaged_record_fails_its_reads_and_all_copies_but_no_commit() {
    let (disk, backend) = filled(Checksums::On);
    damage(&disk, 50);
    assert!(backend.view().record(key(50)).unwrap_err().damaged_page().is_some());
    assert_eq!(&*backend.view().record(key(100)).unwrap().unwrap(), value(100).as_bytes());
    append(&backend, 201);
    backend.commit().unwrap();
    assert!(backend.snapshot().unwrap().read_to_end(&mut Vec::new()).is_err());
    assert!(backend.hash().is_err() && backend.defragment().unwrap_err().damaged_page().is_some());
    assert_eq!(disk.list(Path::new(".")).unwrap().len(), 1, "the incomplete copy is removed");
    assert_eq!(backend.damage().len(), 1);
}

#[test]
fn a_commit_that_needs_a_damaged_page_keeps_its_changes_and_the_stored_index() {
    let (disk, backend) = filled(Checksums::On);
    damage(&disk, 200);
    append(&backend, 201);
    for _ in 0..2 {
        assert!(backend.commit().unwrap_err().damaged_page().is_some());
    }
    assert_eq!((backend.consistent_position().index, backend.stored_consistent_position().index), (201, 200));
    assert!(backend.view().record(key(201)).unwrap().is_some());
}

#[test]
fn a_scrub_finds_damage_that_no_read_has_met() {
    let (disk, backend) = filled(Checksums::On);
    let mut scrub = Scrub::default();
    backend.scrub(&mut scrub, 8192).unwrap();
    // The pass continues in the file that replaces the one in which it started.
    backend.defragment().unwrap();
    damage(&disk, 150);
    while !scrub.is_finished() {
        backend.scrub(&mut scrub, 8192).unwrap();
    }
    assert_eq!(backend.damage().len(), 1);
}

#[test]
fn a_scrub_does_not_judge_another_file_at_the_same_path() {
    let (disk, backend) = filled(Checksums::On);
    disk.remove_file(path()).unwrap();
    disk.open(path(), OpenMode::CreateNew(0o600)).unwrap();
    assert!(backend.scrub(&mut Scrub::default(), 8192).is_err() && backend.damage().is_empty());
}

#[test]
fn adding_checksums_keeps_the_data_and_the_buffered_changes() {
    let (disk, backend) = filled(Checksums::Off);
    backend.defragment().unwrap();
    let hash = backend.hash().unwrap();
    assert!(!backend.has_all_checksums() && !backend.add_checksums(8192).unwrap());
    drop(backend);

    let backend = open(&disk, Checksums::On);
    assert!(backend.add_checksums(8192).unwrap() && !backend.has_all_checksums());
    assert_eq!(backend.hash().unwrap(), hash);
    append(&backend, 201);
    while backend.add_checksums(8192).unwrap() {}
    assert!(backend.has_all_checksums() && backend.view().record(key(201)).unwrap().is_some());
    assert_eq!(backend.stored_consistent_position().index, 200);
    damage(&disk, 50);
    backend.release_resident();
    assert!(backend.view().record(key(50)).is_err());
}

fn scrub_all(backend: &Backend) {
    let mut scrub = Scrub::default();
    while !scrub.is_finished() {
        backend.scrub(&mut scrub, 1 << 20).unwrap();
    }
}

#[test]
fn a_read_error_on_any_page_is_remembered_only_while_it_lasts() {
    for checksums in [Checksums::On, Checksums::Off] {
        let (disk, backend) = filled(checksums);
        let mut forgotten = 0;
        for offset in (0..backend.size_bytes()).step_by(4096) {
            disk.fail_reads(path(), offset..offset + 1);
            backend.release_resident();
            scrub_all(&backend);
            assert_eq!(backend.recheck_damage().unwrap(), [], "{offset}");

            disk.fail_reads(path(), 0..0);
            forgotten += backend.recheck_damage().unwrap().len();
            assert_eq!(backend.damage(), [], "{offset}");
        }
        assert!(forgotten > 15, "{forgotten}");
    }
}

#[test]
fn lasting_damage_is_remembered_even_while_its_parent_is_unreadable() {
    let (disk, backend) = filled(Checksums::On);
    damage(&disk, 50);
    scrub_all(&backend);
    let lasting = backend.damage();

    damage(&disk, 150);
    assert!(backend.view().record(key(150)).is_err());
    // This flips the bit back.
    damage(&disk, 150);

    disk.fail_reads(path(), 8192..u64::MAX);
    backend.release_resident();
    assert_eq!(backend.recheck_damage().unwrap(), []);

    disk.fail_reads(path(), 0..0);
    backend.recheck_damage().unwrap();
    assert_eq!(backend.damage(), lasting);
}

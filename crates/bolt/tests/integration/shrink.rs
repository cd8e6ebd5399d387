//! Tests of shrinking a file that is in use. Readers keep their view, a crash at any point leaves a consistent database
//! with the same contents, and the file grows again when necessary.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bolt::{Db, Error, Options, ReadTx, Sweep};
use env::real::RealDisk;
use env::sim::{Fault, SimDisk, Survival};
use env::{Disk, OpenMode, Random, SeededRandom};

type Content = BTreeMap<Vec<u8>, Vec<u8>>;

fn open(disk: &SimDisk, page_size: u32, no_freelist_sync: bool) -> Result<Db, bolt::OpenError> {
    let options = Options { page_size, no_freelist_sync, verify: true, ..Options::default() };
    Db::open(Arc::new(disk.clone()), Path::new("db"), options)
}

fn content(tx: &ReadTx) -> Content {
    let mut content = Content::new();
    for bucket in tx.buckets() {
        let (name, bucket) = bucket.unwrap();
        for item in bucket.iter() {
            let (key, value) = item.unwrap();
            content.insert([name, key].concat(), value.data().unwrap().to_vec());
        }
    }
    content
}

/// Starts a sweep that leaves `spare` free pages in addition to the pages in use.
fn begin(db: &Db, spare: u64) -> Sweep {
    let stats = db.stats();
    Sweep::new(stats.size_bytes / u64::from(stats.page_size) - stats.free_pages - stats.pending_pages + spare)
}

/// Commits a transaction that only moves pages.
fn step(db: &Db, sweep: &mut Sweep, pages: u64) -> Result<(), Error> {
    let mut tx = db.write()?;
    tx.sweep(sweep, pages)?;
    tx.commit()?;
    db.cut().map(drop)
}

/// Deletes a random two thirds of the keys.
fn thin_out(db: &Db, keys: u64, value: impl Fn(u64) -> Vec<u8>) {
    let mut random = SeededRandom::new(7);
    for first in (0..keys).step_by(100) {
        let mut tx = db.write().unwrap();
        let mut bucket = tx.create_bucket_if_missing(b"b").unwrap();
        for key in first..first + 100 {
            bucket.put(&key.to_be_bytes(), &value(key)).unwrap();
        }
        tx.commit().unwrap();
    }
    let mut tx = db.write().unwrap();
    let mut bucket = tx.create_bucket_if_missing(b"b").unwrap();
    for key in 0..keys {
        if random.below(3) > 0 {
            bucket.delete(&key.to_be_bytes()).unwrap();
        }
    }
    tx.commit().unwrap();
}

/// Reading past the end of a mapped file would kill the process with SIGBUS.
#[test]
fn a_reader_keeps_its_pages_in_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    let db = Db::open(Arc::new(RealDisk), &path, Options { no_sync: true, ..Options::default() }).unwrap();
    let file_len = || std::fs::metadata(&path).unwrap().len();
    thin_out(&db, 4000, |key| vec![key as u8; 1000]);
    let (before, old, seen) = (db.stats(), db.read(), content(&db.read()));
    assert!(before.size_bytes > 4_000_000 && file_len() >= before.size_bytes);

    let mut sweep = begin(&db, 40);
    while !sweep.is_finished() {
        step(&db, &mut sweep, 50).unwrap();
    }
    step(&db, &mut sweep, 0).unwrap();
    assert!(db.stats().size_bytes > 3_000_000, "a reader still needs the pages that were moved");
    assert!(file_len() >= before.size_bytes);
    assert_eq!(content(&old), seen);
    let mut copy = Vec::new();
    std::io::Read::read_to_end(&mut old.copy_reader(), &mut copy).unwrap();
    assert_eq!(content(&ReadTx::from_image(copy).unwrap()), seen);
    drop(old);

    for _ in 0..2 {
        step(&db, &mut sweep, 0).unwrap();
    }
    let after = db.stats();
    let in_use = before.size_bytes - (before.free_pages + before.pending_pages) * 4096;
    assert!(after.size_bytes <= in_use + 41 * 4096, "{after:?}, {in_use} bytes were in use");
    assert!(file_len() <= 2 * after.size_bytes, "{}", file_len());
    assert_eq!(db.read().check(), []);
    assert_eq!(content(&db.read()), seen);

    let mut tx = db.write().unwrap();
    tx.create_bucket_if_missing(b"b").unwrap().put(b"new", &vec![1; 8 << 20]).unwrap();
    tx.commit().unwrap();
    drop(db);
    let db = Db::open(Arc::new(RealDisk), &path, Options::default()).unwrap();
    assert_eq!(content(&db.read()).len(), seen.len() + 1, "it grows again");
}

/// If the newer meta page is corrupt, the older one is used, so all of its pages must still be in the file.
#[test]
fn the_file_covers_both_meta_pages() {
    let disk = SimDisk::new();
    let db = open(&disk, 4096, true).unwrap();
    thin_out(&db, 1000, |key| vec![key as u8; 1000]);
    db.free_pending_pages();
    let seen = content(&db.read());
    let mut sweep = begin(&db, 10);
    let mut commits = 0;
    while db.cut().unwrap() == 0 {
        let mut tx = db.write().unwrap();
        tx.sweep(&mut sweep, 50).unwrap();
        tx.commit().unwrap();
        commits += 1;
        assert!(commits < 100, "{:?} is never truncated", db.stats());
    }
    let newest = db.stats().txid;
    drop(db);
    let file = disk.open(Path::new("db"), OpenMode::ReadWrite).unwrap();
    file.write_at(&[0; 4096], newest % 2 * 4096).unwrap();
    drop(file);
    let db = open(&disk, 4096, true).unwrap();
    assert_eq!(db.stats().txid, newest - 1);
    assert_eq!(content(&db.read()), seen);
}

/// The committed contents, and the contents of the commit in progress.
#[derive(Default)]
struct Known {
    committed: Content,
    next: Content,
}

impl Known {
    fn change(&mut self, db: &Db, sweep: &mut Sweep, changes: &[(u64, Option<usize>)]) -> Result<(), Error> {
        let mut tx = db.write()?;
        let mut bucket = tx.create_bucket_if_missing(b"b")?;
        for (key, len) in changes {
            let key = key.to_be_bytes();
            let name = [&b"b"[..], &key].concat();
            match len {
                Some(len) => {
                    bucket.put(&key, &vec![7; *len])?;
                    self.next.insert(name, vec![7; *len]);
                }
                None => {
                    bucket.delete(&key)?;
                    self.next.remove(&name);
                }
            }
        }
        tx.sweep(sweep, 5)?;
        tx.commit()?;
        self.committed = self.next.clone();
        db.cut().map(drop)
    }
}

/// Fills a database and deletes most of it, then shrinks it with an open reader and interleaved writes.
fn workload(db: &Db, known: &mut Known) -> Result<(), Error> {
    let none = &mut Sweep::new(u64::MAX);
    let all: Vec<_> = (0..120).map(|key| (key, Some(if key % 40 == 39 { 9000 } else { 800 }))).collect();
    known.change(db, none, &all)?;
    let reader = db.read();
    let most: Vec<_> = (0..120).filter(|key| key % 5 != 4).map(|key| (key, None)).collect();
    known.change(db, none, &most)?;
    drop(reader);
    db.free_pending_pages();
    let mut sweep = begin(db, 2);
    let mut reader = None;
    for number in 0.. {
        known.change(db, &mut sweep, &[(200 + number % 2, Some(100))])?;
        step(db, &mut sweep, 5)?;
        if number == 1 {
            reader = Some(db.read());
        }
        if sweep.is_finished() && reader.take().is_none() {
            break;
        }
    }
    step(db, &mut sweep, 0)?;
    known.change(db, none, &all)
}

#[test]
fn a_crash_during_a_move_loses_nothing() {
    for (page_size, no_freelist_sync) in [(4096, true), (1024, false)] {
        let clean = SimDisk::new();
        let db = open(&clean, page_size, no_freelist_sync).unwrap();
        workload(&db, &mut Known::default()).unwrap();
        let operations = clean.operations();
        for at in 1..=operations {
            for fault in [Fault::PowerLoss, Fault::OneError] {
                let disk = SimDisk::new();
                disk.fail_after(at, fault);
                let mut known = Known::default();
                let Ok(db) = open(&disk, page_size, no_freelist_sync) else { continue };
                if workload(&db, &mut known).is_err() {
                    assert!(matches!(db.write().err(), Some(Error::Poisoned)), "{fault:?} at {at}");
                    assert!(matches!(db.cut().err(), Some(Error::Poisoned)), "{fault:?} at {at}");
                    assert_eq!(content(&db.read()), known.committed, "{fault:?} at {at}");
                }
                drop(db);
                for survival in [Survival::Nothing, Survival::Everything, Survival::Random(at)] {
                    let what = format!("{fault:?} at {at} of {operations}, {survival:?}");
                    let crashed = disk.crash(survival);
                    let db = open(&crashed, page_size, no_freelist_sync)
                        .unwrap_or_else(|error| panic!("{what}: {error}"));
                    assert_eq!(db.read().check(), [], "{what}");
                    let found = content(&db.read());
                    assert!(found == known.committed || found == known.next, "{what}");
                    workload(&db, &mut Known { committed: found.clone(), next: found }).unwrap();
                }
            }
        }
    }
}

/// Uses values of many sizes, which need runs of contiguous pages.
#[test]
fn all_pages_are_moved_out_of_the_end() {
    let db = open(&SimDisk::new(), 4096, true).unwrap();
    thin_out(&db, 1000, |key| vec![0; 300 << (key % 6)]);
    db.free_pending_pages();
    let seen = content(&db.read());
    let mut sweep = begin(&db, 100);
    let (full, end) = (db.stats().size_bytes, sweep.from() * 4096);
    let mut commits = 0;
    while !sweep.is_finished() || db.stats().size_bytes > end {
        step(&db, &mut sweep, 64).unwrap();
        commits += 1;
        assert!(commits < 200, "{:?} does not shrink to {end}", db.stats());
    }
    assert_eq!(content(&db.read()), seen);
    assert!(end < full / 2, "{end} of {full}");
}

#[test]
fn a_refused_truncation_leaves_the_database_writable() {
    let disk = SimDisk::new();
    let db = open(&disk, 4096, true).unwrap();
    thin_out(&db, 1000, |key| vec![key as u8; 1000]);
    db.free_pending_pages();
    let mut sweep = begin(&db, 10);
    for _ in 0..100 {
        let mut tx = db.write().unwrap();
        tx.sweep(&mut sweep, 50).unwrap();
        // With a change in each commit, both meta pages end up with the smaller size.
        tx.create_bucket_if_missing(b"other").unwrap().put(b"key", b"value").unwrap();
        tx.commit().unwrap();
    }
    disk.fail_after(disk.operations() + 1, Fault::OneError);
    assert_eq!(db.cut().unwrap(), 0);
    db.write().unwrap().commit().unwrap();
    assert!(db.cut().unwrap() > 0);
}

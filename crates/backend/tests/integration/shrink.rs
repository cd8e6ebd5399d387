//! Tests of automatic shrinking: when idle, under write load, and with large values.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use backend::{Backend, Options, WriteSet};
use env::sim::SimDisk;
use env::{Clock, Random, SeededRandom};
use types::{RecordKey, Revision};

const MIN_FREE: u64 = 64 << 10;

/// A clock that returns the number of milliseconds that the test has set.
#[derive(Default)]
struct SetClock(AtomicU64);

impl Clock for SetClock {
    fn now(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::Relaxed))
    }
    fn unix(&self) -> Duration {
        self.now()
    }
}

fn open() -> Backend {
    open_at(None)
}

fn open_at(clock: Option<Arc<dyn Clock>>) -> Backend {
    let options = Options {
        initial_map_bytes: 1 << 26,
        shrink_from_bytes: MIN_FREE,
        verify: true,
        clock,
        ..Options::default()
    };
    Backend::open(Arc::new(SimDisk::new()), Path::new("db"), options).unwrap()
}

fn key(main: i64) -> RecordKey {
    RecordKey::put(Revision::new(main, 0))
}

/// Appends the records `from..to`. Each value is `len(main)` bytes long.
fn put(backend: &Backend, from: i64, to: i64, len: impl Fn(i64) -> usize) {
    let records = (from..to).map(|main| (key(main), vec![main as u8; len(main)].into())).collect();
    backend.append(WriteSet { records, ..WriteSet::default() });
}

fn delete(backend: &Backend, gone: impl Iterator<Item = i64>) {
    backend.append(WriteSet { record_deletes: gone.map(key).collect(), ..WriteSet::default() });
    backend.commit().unwrap();
}

fn records(backend: &Backend) -> Vec<(i64, usize)> {
    let view = backend.view();
    let all = view.records(Revision::default(), Revision::new(i64::MAX, 0)).unwrap();
    all.map(|item| item.map(|(key, value)| (key.revision.main, value.len())).unwrap()).collect()
}

/// Commits until the file's free space is within the limit. `write` adds changes before each commit.
fn settle(backend: &Backend, max_commits: u32, mut write: impl FnMut(u32)) {
    for number in 0..max_commits {
        write(number);
        backend.commit().unwrap();
        let (size, in_use) = (backend.size_bytes(), backend.size_in_use_bytes());
        if size - in_use < MIN_FREE.max(in_use / 4) {
            return;
        }
    }
    panic!("{} bytes for {} in use", backend.size_bytes(), backend.size_in_use_bytes());
}

#[test]
fn an_idle_file_becomes_shorter() {
    let backend = open();
    for block in 0..20 {
        put(&backend, block * 100 + 1, block * 100 + 101, |_| 700);
        backend.commit().unwrap();
    }
    let mut random = SeededRandom::new(3);
    let full = backend.size_bytes();
    delete(&backend, (1..2001).filter(|_| random.below(4) > 0));
    let left = records(&backend);
    settle(&backend, 60, |_| {});
    assert!(backend.size_bytes() < full / 2, "{} of {full}", backend.size_bytes());
    assert_eq!(records(&backend), left);
    // Let the sweep in progress finish.
    for _ in 0..100 {
        backend.commit().unwrap();
    }
    let before = backend.size_bytes();
    for _ in 0..20 {
        backend.commit().unwrap();
    }
    assert_eq!(backend.size_bytes(), before, "shrinking stops");
}

#[test]
fn a_busy_file_shrinks_and_readers_keep_their_view() {
    let backend = open();
    for block in 0..20 {
        put(&backend, block * 100 + 1, block * 100 + 101, |_| 700);
        backend.commit().unwrap();
    }
    delete(&backend, (1..2001).filter(|main| main % 5 > 0));
    let (old, seen) = (backend.view(), records(&backend));
    let mut next = 2001;
    let mut write = |backend: &Backend| {
        put(backend, next, next + 3, |_| 500);
        next += 3;
    };
    for _ in 0..40 {
        write(&backend);
        backend.commit().unwrap();
    }
    let all = old.records(Revision::default(), Revision::new(i64::MAX, 0)).unwrap();
    let found: Vec<_> =
        all.map(|item| item.map(|(key, value)| (key.revision.main, value.len())).unwrap()).collect();
    assert_eq!(found[..seen.len()], seen);
    drop(old);
    settle(&backend, 60, |_| write(&backend));
    assert_eq!(records(&backend)[..seen.len()], seen);
}

/// Regression test: a compaction commits after each step. When each of those commits moved a full budget of pages,
/// shrinking wrote up to 40 MB per second on top of the load.
#[test]
fn quick_commits_move_no_more_than_slow_ones() {
    let clock = Arc::new(SetClock::default());
    let backend = open_at(Some(clock.clone()));
    for block in 0..20 {
        put(&backend, block * 400 + 1, block * 400 + 401, |_| 1000);
        backend.commit().unwrap();
    }
    delete(&backend, (1..8001).filter(|main| main / 9 % 2 == 0));
    let mut next = 8001;
    let mut moves = |commits: u32, millis: u64| {
        let moved = (0..commits).filter(|_| {
            clock.0.fetch_add(millis, Ordering::Relaxed);
            put(&backend, next, next + 1, |_| 10);
            next += 1;
            backend.commit().unwrap().bolt.pages > 20
        });
        moved.count()
    };
    let (quick, slow) = (moves(29, 10), moves(39, 100));
    assert!(quick <= 2 && slow > 2, "{quick} in 290 ms, {slow} later");
    let (size, in_use) = (backend.size_bytes(), backend.size_in_use_bytes());
    assert!(size < in_use + in_use / 4, "{size} bytes for {in_use} in use");
}

/// A large value needs contiguous pages, so small values must be moved to make space for it.
#[test]
fn large_values_at_the_end_are_moved() {
    let backend = open();
    let len = |main: i64| if main > 2000 && main % 50 == 0 { 200_000 } else { 700 };
    for block in 0..24 {
        put(&backend, block * 100 + 1, block * 100 + 101, len);
        backend.commit().unwrap();
    }
    let mut random = SeededRandom::new(5);
    delete(&backend, (1..2401).filter(|main| len(*main) == 700 && random.below(3) > 0));
    delete(&backend, (2001..2351).filter(|main| len(*main) > 700));
    let left = records(&backend);
    settle(&backend, 300, |_| {});
    assert_eq!(records(&backend), left);
}

/// A compaction deletes a few records from most pages. The space inside those pages is reclaimed without a
/// defragmentation.
#[test]
fn pages_do_not_stay_half_empty() {
    const KEYS: i64 = 4000;
    let backend = open();
    put(&backend, 1, KEYS + 1, |_| 250);
    backend.commit().unwrap();
    let (mut random, mut next) = (SeededRandom::new(9), KEYS + 1);
    let mut newest: Vec<i64> = (1..next).collect();
    for _ in 0..20 {
        let first = next;
        next += KEYS / 10;
        put(&backend, first, next, |_| 250);
        let old = (first..next).map(|main| {
            let key = random.below(KEYS as u64) as usize;
            std::mem::replace(&mut newest[key], main)
        });
        delete(&backend, old.collect::<std::collections::BTreeSet<_>>().into_iter());
    }
    newest.sort_unstable();
    assert_eq!(records(&backend), newest.iter().map(|main| (*main, 250)).collect::<Vec<_>>());
    // Commit again, to free the pages that the last deletion replaced.
    backend.commit().unwrap();
    let in_use = backend.size_in_use_bytes();
    let least = backend.defragment().unwrap().after_bytes;
    assert!(in_use < least + least / 5, "{in_use} bytes in use, {least} would be enough");
}

env::linux_only! {
    /// Opens a second handle before shrinking starts, during shrinking, and while the member is writing.
    #[test]
    fn a_file_does_not_shrink_while_it_is_open_elsewhere() {
        for (commits_before, writes) in [(0, false), (3, false), (3, true)] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("db");
            let options = Options {
                shrink_from_bytes: MIN_FREE,
                initial_map_bytes: 0,
                no_sync: true,
                ..Options::default()
            };
            let backend = Backend::open(Arc::new(env::real::RealDisk), &path, options).unwrap();
            put(&backend, 1, 2001, |_| 3000);
            backend.commit().unwrap();
            delete(&backend, 1..1800);
            for _ in 0..commits_before {
                backend.commit().unwrap();
            }

            let copier = std::fs::File::open(&path).unwrap();
            let (content, size) = (std::fs::read(&path).unwrap(), backend.size_bytes());
            // This is more commits than it takes to abandon a sweep that makes no progress.
            for number in 0..100 {
                if writes {
                    put(&backend, 3000 + number, 3001 + number, |_| 10);
                }
                assert!(!backend.commit().unwrap().is_shrinking);
            }
            assert!(backend.is_shrinking_paused());
            let after = std::fs::read(&path).unwrap();
            assert_eq!(after.len(), content.len());
            assert!(writes || after == content, "an idle file was modified");

            drop(copier);
            settle(&backend, 100, |_| {});
            assert!(backend.size_bytes() < size && !backend.is_shrinking_paused());
            assert!(std::fs::metadata(&path).unwrap().len() < content.len() as u64);
        }
    }
}

//! Compares the parallel rebuild with the simple one, which inserts each record into the index in turn.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use backend::{Options, WriteSet};
use env::sim::SimDisk;
use env::{Disk, OpenMode, Random, SeededRandom};
use types::KeyRange;

use super::*;
use crate::Store;

const PATH: &str = "db";
const ONE_PAGE: Sizes = Sizes { slice_pages: 1, slices_per_thread: 1, ..SIZES };

#[derive(Debug)]
struct Spawned(usize);

impl Threads for Spawned {
    fn count(&self) -> usize {
        self.0
    }

    fn run(&self, count: usize, work: &(dyn Fn() + Sync)) {
        std::thread::scope(|scope| (0..count).for_each(|_| drop(scope.spawn(work))));
    }
}

/// Lists every key with its whole entry, found by a search, and with the number of live keys from there on.
fn describe_index(index: &Index) -> Vec<String> {
    let mut lines = vec![format!("{} {} {:?}", index.known_keys(), index.live_keys(), index.entry(b""))];
    let _ = index.walk(&KeyRange::From(Bytes::new()), None, i64::MAX, |key, _| {
        let key = Bytes::from(key.to_vec());
        let live = index.count_live(&KeyRange::From(key.clone()));
        lines.push(format!("{key:?} {:?} {live}", index.entry(&key)));
        ControlFlow::<()>::Continue(())
    });
    lines
}

fn describe(loaded: &mut Result<Loaded, ReadError>) -> Vec<String> {
    match loaded {
        Ok(loaded) => {
            loaded.attachments.sort_by(|left, right| left.0.cmp(&right.0));
            let mut lines = describe_index(&loaded.index);
            lines.push(format!("{:?} {:?}", loaded.last, loaded.attachments));
            lines
        }
        Err(error) => vec![error.to_string()],
    }
}

/// Loads the database in both ways, with random sizes and threads, and checks that the results are equal. The parallel
/// rebuild must give up exactly if the database is unusable.
fn compare(view: &View, random: &mut SeededRandom, seed: u64) -> [Result<Loaded, ReadError>; 2] {
    let mut draw = |bound| 1 + random.below(bound) as usize;
    let sizes = Sizes {
        slice_pages: draw(12),
        batch_records: draw(400),
        round_bytes: draw(40_000),
        slices_per_thread: 1,
    };
    let threads = Spawned(draw(3));
    let mut both = [load(view, sizes, &threads, &mut |_| {}), load_one_by_one(view, &mut |_| {})];
    assert_eq!(load_in_slices(view, sizes, &threads, &mut |_| {}).is_some(), both[1].is_ok(), "seed {seed}");
    let [actual, expected] = both.each_mut().map(describe);
    for (actual, expected) in actual.iter().zip(&expected) {
        assert_eq!(actual, expected, "seed {seed}, {sizes:?}");
    }
    assert_eq!(actual.len(), expected.len(), "seed {seed}, {sizes:?}");
    both
}

fn open(disk: &SimDisk) -> Backend {
    let options = Options { initial_map_bytes: 1 << 24, ..Options::default() };
    Backend::open(Arc::new(disk.clone()), Path::new(PATH), options).unwrap()
}

/// Returns the key of the `number`th write. The seed selects the order and the shape of the keys.
fn key(seed: u64, number: u64, random: &mut SeededRandom) -> Bytes {
    match seed % 5 {
        0 => format!("ascending/{:08}", number + random.below(20)).into(),
        1 => format!("descending/{:08}", 1_000_000 - number).into(),
        2 => format!("/registry/pods/namespace-{}/pod-{}", random.below(7), random.below(3000)).into(),
        3 => format!("hot-{}", random.below(90)).into(),
        // Keys that are prefixes of each other or differ only in trailing zeros, and the empty key.
        _ => (0..random.below(40)).map(|_| u8::from(random.below(12) == 0)).collect(),
    }
}

/// Appends arbitrary records, including sequences that a store never writes, such as two tombstones in a row.
fn append_records(backend: &Backend, seed: u64, count: u64, damage: u64, random: &mut SeededRandom) {
    let (mut revision, uncommitted) = (Revision::new(1, 0), random.below(50));
    for number in 0..count {
        revision = match random.below(3) {
            0 if revision.sub <= MAX_SUB => Revision::new(revision.main, revision.sub + 1),
            _ => Revision::new(revision.main + 1 + random.below(3) as i64, 0),
        };
        let fields = RecordFields {
            key: &key(seed, number, random),
            create_revision: random.below(revision.main as u64 + 9) as i64,
            mod_revision: revision.main,
            version: 1 << random.below(34),
            value: &[7; 200][..random.below(200) as usize],
            lease: random.below(6).saturating_sub(2) as i64,
        };
        let mut value = record::encode(&fields);
        match (random.below(count) < damage).then(|| random.below(2)) {
            Some(0) => value = Bytes::from_static(b"\x0a\x05cut"),
            Some(_) => revision.sub += MAX_SUB + 1,
            None => {}
        }
        let records = vec![(RecordKey { revision, tombstone: random.below(4) == 0 }, value)];
        backend.append(WriteSet { records, ..WriteSet::default() });
        if number + uncommitted + 1 == count {
            backend.commit().unwrap();
        }
    }
}

#[test]
fn the_result_equals_inserting_each_record() {
    for seed in 0..60 {
        let (mut random, backend) = (SeededRandom::new(seed), open(&SimDisk::new()));
        // The largest databases give a tree with two levels of inner nodes.
        let count = if seed < 5 { 9000 } else { random.below(1500) * (seed % 8).min(1) };
        append_records(&backend, seed, count, 0, &mut random);
        let both = compare(&backend.view(), &mut random, seed);
        // Both trees must also behave alike when they are modified afterwards.
        let [actual, expected] = both.map(|loaded| {
            let (mut index, mut random) = (loaded.unwrap().index, SeededRandom::new(seed));
            for main in 100_000..100_500 {
                let (key, revision) =
                    (key(seed, random.below(count + 1), &mut random), Revision::new(main, 0));
                match random.below(2) {
                    0 => drop(index.put(&key, revision, false, |_| 9)),
                    _ => drop(index.tombstone(&key, revision)),
                }
            }
            let mut pruning = Default::default();
            while !index.prune(100_400, &mut pruning) {}
            describe_index(&index)
        });
        assert!(actual == expected, "seed {seed}");
    }
}

#[test]
fn the_first_damaged_record_is_reported() {
    let mut failures = 0;
    for seed in 0..30 {
        let (mut random, backend) = (SeededRandom::new(seed), open(&SimDisk::new()));
        append_records(&backend, seed, 1000, 3, &mut random);
        failures += usize::from(compare(&backend.view(), &mut random, seed)[0].is_err());
    }
    assert!(failures > 20, "only {failures} databases were damaged");
}

/// Stores one put for each revision in `2..2000`, and then overwrites the revision of one of them in the file.
/// `damage` receives the revisions that divide the leaf pages, and returns that record's revision and the wrong one.
fn with_wrong_revision(
    key: fn(i64) -> i64,
    damage: impl FnOnce(&[Revision]) -> (i64, Revision),
) -> Arc<View> {
    let disk = SimDisk::new();
    let backend = open(&disk);
    let stored = |main| RecordKey::put(Revision::new(main, 0));
    let record = |main| record::encode(&RecordFields { key: &key(main).to_le_bytes(), ..Default::default() });
    let records = (2..2000).map(|main| (stored(main), record(main))).collect();
    backend.append(WriteSet { records, ..WriteSet::default() });
    backend.commit().unwrap();
    let (main, wrong) = damage(&backend.view().record_bounds(1).unwrap());
    drop(backend);

    let file = disk.open(Path::new(PATH), OpenMode::ReadWrite).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_at(&mut bytes, 0).unwrap();
    let wanted = [&stored(main).encode()[..], &record(main)].concat();
    let offset = bytes.windows(wanted.len()).position(|window| window == wanted).unwrap();
    file.write_at(&RecordKey::put(wrong).encode(), offset as u64).unwrap();
    // Remove the page checksums from both meta pages, as a write by etcd does. They would reveal the damage first.
    for meta in [0, 4096] {
        file.write_at(&[0; 28], meta + 80).unwrap();
    }
    open(&disk).view()
}

/// A damaged revision can look like the end of a slice. The records after it must not be skipped.
#[test]
fn revisions_out_of_order_lose_no_records() {
    let mut loaded = 0;
    for seed in 0..40 {
        let mut random = SeededRandom::new(seed);
        let view = with_wrong_revision(
            |main| main,
            |bounds| (2 + random.below(1998) as i64, bounds[random.below(bounds.len() as u64) as usize]),
        );
        let mut actual = load(&view, ONE_PAGE, &Spawned(2), &mut |_| {});
        assert!(describe(&mut actual) == describe(&mut load_one_by_one(&view, &mut |_| {})), "seed {seed}");
        loaded += usize::from(actual.is_ok_and(|loaded| loaded.index.known_keys() == 1998));
    }
    assert!(loaded > 30, "only {loaded} databases were loaded");
}

#[test]
fn revisions_of_one_key_out_of_order_are_an_error() {
    for (wrong, reported) in [(5, 5), (999, 999), (1001, 1001), (1900, 1001)] {
        let view = with_wrong_revision(|_| 7, |_| (1000, Revision::new(wrong, 0)));
        for sizes in [ONE_PAGE, SIZES] {
            let error = load(&view, sizes, &Spawned(2), &mut |_| {}).err();
            assert!(
                matches!(error, Some(ReadError::ImpossibleRevision { revision }) if revision.main == reported),
                "{wrong}: {error:?}"
            );
        }
    }
}

#[test]
fn an_interrupted_compaction_is_loaded_and_resumed() {
    for seed in 0..10 {
        let (mut random, backend) = (SeededRandom::new(seed), open(&SimDisk::new()));
        let store = Store::open(backend.clone()).unwrap().0;
        for number in 0..1500 {
            let (mut txn, key) = (store.write(), key(seed % 4, number / 3, &mut random));
            match random.below(4) {
                0 => drop(txn.delete_range(&KeyRange::Single(key)).unwrap()),
                lease => drop(txn.put(key, vec![7; 100].into(), LeaseId(lease as i64 - 1)).unwrap()),
            }
            drop(txn.commit(WriteSet::default()));
        }
        let at = store.current_revision() - 100;
        let ticket = store.compact(at).unwrap();
        let mut job = ticket.job.with_batch(100);
        backend.append(WriteSet { changes: vec![ticket.change], ..WriteSet::default() });
        backend.commit().unwrap();
        while job.deleted() < 20 {
            assert!(!store.compaction_step(&mut job).unwrap().finished, "seed {seed}");
        }
        backend.commit().unwrap();
        assert!(compare(&backend.view(), &mut random, seed)[0].is_ok());

        let (state, restored) = restore(&backend, &Spawned(2), &mut |_| {}).unwrap();
        assert_eq!((state.current, state.compacted), (store.current_revision(), at));
        assert_eq!(state.index.live_keys(), store.live_keys());
        assert_eq!(restored.resume_compaction.map(|job| job.revision()), Some(at));
    }
}

#[test]
fn an_intact_database_is_read_in_slices_with_progress() {
    let backend = open(&SimDisk::new());
    append_records(&backend, 2, 6000, 0, &mut SeededRandom::new(0));
    let mut reports = Vec::new();
    assert!(
        load_in_slices(&backend.view(), ONE_PAGE, &CallingThread, &mut |part| reports.push(part)).is_some()
    );
    assert!(reports.len() > 5 && reports.is_sorted() && reports.last() == Some(&1.0), "{reports:?}");
}

/// Stores one put for each key.
fn with_keys(keys: impl Iterator<Item = Vec<u8>>) -> Backend {
    let backend = open(&SimDisk::new());
    let record = |key: Vec<u8>| record::encode(&RecordFields { key: &key, ..Default::default() });
    let records = (2..).map(|main| RecordKey::put(Revision::new(main, 0))).zip(keys.map(record)).collect();
    backend.append(WriteSet { records, ..WriteSet::default() });
    backend.commit().unwrap();
    backend
}

/// Each run has its own copy of a key that is rewritten, so such runs must not accumulate. Each round ends with a
/// progress report.
#[test]
fn rounds_grow_with_the_index_and_not_with_the_history() {
    let reports_per_slice = |distinct_keys: u32| {
        let view =
            with_keys((0..10_000).map(|number| (number % distinct_keys).to_le_bytes().to_vec())).view();
        let (sizes, mut reports) = (Sizes { round_bytes: 1, ..ONE_PAGE }, 0);
        assert!(load_in_slices(&view, sizes, &CallingThread, &mut |_| reports += 1).is_some());
        f64::from(reports) / (view.record_bounds(1).unwrap().len() + 1) as f64
    };
    assert!(reports_per_slice(50) > 0.9);
    assert!(reports_per_slice(u32::MAX) < 0.3);
}

#[test]
fn very_long_keys_are_inserted_one_by_one() {
    let view = with_keys(std::iter::repeat_n(vec![7; MAX_BATCH_KEY_BYTES / 8], 10)).view();
    assert!(load_in_slices(&view, SIZES, &CallingThread, &mut |_| {}).is_none());
    let loaded = load(&view, SIZES, &CallingThread, &mut |_| {}).unwrap();
    assert_eq!((loaded.index.known_keys(), loaded.last), (1, Some(Revision::new(11, 0))));
}

#[test]
fn a_small_database_gets_few_threads() {
    #[derive(Debug, Default)]
    struct MostUsed(AtomicUsize);

    impl Threads for MostUsed {
        fn count(&self) -> usize {
            16
        }

        fn run(&self, count: usize, work: &(dyn Fn() + Sync)) {
            self.0.fetch_max(count, Relaxed);
            work();
        }
    }

    let view = with_keys((0..10_000_u32).map(|number| number.to_le_bytes().to_vec())).view();
    for (sizes, expected) in [(SIZES, 1), (ONE_PAGE, 16)] {
        let threads = MostUsed::default();
        assert!(load_in_slices(&view, sizes, &threads, &mut |_| {}).is_some());
        assert_eq!(threads.0.into_inner(), expected);
    }
}

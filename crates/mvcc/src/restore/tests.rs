//! Compares the rebuild with the simplest possible one, which inserts each record into the index in turn.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use backend::{Options, WriteSet};
use env::sim::SimDisk;
use env::{Disk, OpenMode, Random, SeededRandom};
use types::KeyRange;

use super::*;
use crate::Store;
use crate::record::RecordFields;

const PATH: &str = "db";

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

fn load_one_by_one(view: &View) -> Result<Loaded, ReadError> {
    let (mut index, mut leases, mut last) = (Index::default(), std::collections::BTreeMap::new(), None);
    for item in view.records(Revision::default(), LAST_REVISION)? {
        let (RecordKey { revision, tombstone }, value) = item?;
        if revision.main <= 0 || !(0..=MAX_SUB).contains(&revision.sub) {
            return Err(ReadError::ImpossibleRevision { revision });
        }
        let fields = record::parse(&value).map_err(|source| ReadError::Malformed { revision, source })?;
        let stamp = match tombstone {
            true => Stamp::tombstone(revision),
            false => Stamp::put(revision, fields.lease != 0).with_record_len(value.len()),
        };
        index.restore(fields.key, stamp, fields.create_revision, fields.version);
        leases.insert(Bytes::copy_from_slice(fields.key), LeaseId(if tombstone { 0 } else { fields.lease }));
        last = Some(revision);
    }
    let attachments = leases.into_iter().filter(|(_, lease)| lease.0 != 0).collect();
    Ok(Loaded { index, attachments, last })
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

/// Loads the database in both ways, with random sizes and threads, and checks that the results are equal.
fn compare(view: &View, random: &mut SeededRandom, seed: u64) -> [Result<Loaded, ReadError>; 2] {
    let mut draw = |bound| 1 + random.below(bound) as usize;
    let sizes = Sizes { slice_pages: draw(12), batch_records: draw(400), round_slices: draw(8) };
    let mut both = [load(view, sizes, &Spawned(draw(3)), &mut |_| {}), load_one_by_one(view)];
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

/// A damaged revision can look like the end of a slice. The records after it must not be skipped.
#[test]
fn revisions_out_of_order_lose_no_records() {
    let mut loaded = 0;
    for seed in 0..40 {
        let (mut random, disk) = (SeededRandom::new(seed), SimDisk::new());
        let backend = open(&disk);
        let stored = |main| RecordKey::put(Revision::new(main, 0));
        let record =
            |main: i64| record::encode(&RecordFields { key: &main.to_le_bytes(), ..Default::default() });
        let records = (2..2000).map(|main| (stored(main), record(main))).collect();
        backend.append(WriteSet { records, ..WriteSet::default() });
        backend.commit().unwrap();
        let bounds = backend.view().record_bounds(1).unwrap();
        drop(backend);

        let file = disk.open(Path::new(PATH), OpenMode::ReadWrite).unwrap();
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_at(&mut bytes, 0).unwrap();
        let main = 2 + random.below(1998) as i64;
        let wanted = [&stored(main).encode()[..], &record(main)].concat();
        let offset = bytes.windows(wanted.len()).position(|window| window == wanted).unwrap();
        let wrong = bounds[random.below(bounds.len() as u64) as usize];
        file.write_at(&RecordKey::put(wrong).encode(), offset as u64).unwrap();

        let view = open(&disk).view();
        let sizes = Sizes { slice_pages: 1, ..SIZES };
        let mut actual = load(&view, sizes, &Spawned(2), &mut |_| {});
        assert!(describe(&mut actual) == describe(&mut load_one_by_one(&view)), "seed {seed}");
        loaded += usize::from(actual.is_ok_and(|loaded| loaded.index.known_keys() == 1998));
    }
    assert!(loaded > 30, "only {loaded} databases were loaded");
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
    let (view, mut reports) = (backend.view(), Vec::new());
    let bounds = view.record_bounds(2).unwrap();
    assert!(bounds.len() > 100 && bounds.is_sorted(), "{bounds:?}");
    let loaded = load_slices(&view, &bounds, SIZES, &CallingThread, &mut |part| reports.push(part));
    assert!(loaded.unwrap().is_some());
    assert!(reports.len() > 5 && reports.is_sorted() && reports.last() == Some(&1.0), "{reports:?}");
}

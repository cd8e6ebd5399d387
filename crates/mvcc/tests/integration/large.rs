//! Ranges and deletions that span several chunks.

use std::sync::Arc;

use backend::WriteSet;
use env::sim::SimDisk;
use mvcc::{EncodedKvs, Portion, RangeQuery, ReadError, SortOrder, SortTarget, Store, UnreadRange};
use types::{KeyRange, LeaseId, Revision};

use crate::common::{crc32c, everything, open, read_all, receive_snapshot};

const KEYS: usize = 1300;

fn key(number: usize) -> String {
    format!("k{number:04}")
}

fn filled() -> Store {
    let (store, _) = open(&SimDisk::new());
    let mut txn = store.write();
    for number in 0..KEYS {
        let lease = LeaseId((number % 3) as i64);
        txn.put(key(number).into(), number.to_string().into(), lease).unwrap();
    }
    txn.commit(WriteSet::default());
    store
}

#[test]
fn limits_around_chunks() {
    let store = filled();
    for first in [0, 1, 700] {
        let there = KEYS - first;
        for limit in [1, 2, 511, 512, 513, 1023, 1024, 1025, there - 1, there, there + 1] {
            let range = KeyRange::From(key(first).into());
            let query = RangeQuery { limit: limit as i64, ..RangeQuery::new(range) };
            let result = store.range(&query).unwrap();
            let expected = limit.min(there);
            assert_eq!(
                (result.kvs.len(), result.count as usize, result.more),
                (expected, there, limit < there)
            );
            assert_eq!(result.kvs.last_key().unwrap(), key(first + expected - 1).as_bytes());
            // Without the total, the walk stops early. Only `count` differs.
            let result = store.range(&RangeQuery { without_total: true, ..query }).unwrap();
            assert_eq!((result.kvs.len(), result.more), (expected, limit < there));
            assert_eq!(result.count as usize, there.min(limit + 1));
        }
    }
    let empty = KeyRange::Span("x".into(), "a".into());
    assert_eq!(store.range(&RangeQuery::new(empty)).unwrap().count, 0);
}

/// The size limit of a result applies to every sort order.
#[test]
fn too_long_ranges_are_refused() {
    let store = filled();
    let all = RangeQuery::new(KeyRange::From(key(0).into()));
    let by_value =
        RangeQuery { sort_target: SortTarget::Value, sort_order: SortOrder::Descend, ..all.clone() };
    for query in [all.clone(), RangeQuery { keys_only: true, ..all }, by_value] {
        let most_bytes = store.range(&query).unwrap().kvs.range_response_len();
        assert!(store.range(&RangeQuery { most_bytes, ..query.clone() }).is_ok());
        let refused = store.range(&RangeQuery { most_bytes: most_bytes - 1, ..query });
        assert!(matches!(refused, Err(ReadError::TooLong { .. })));
    }
}

/// Uses a range that is larger than one part and has more keys than are listed when it is measured.
#[test]
fn a_streaming_range_keeps_its_revision() {
    const MANY: usize = 20_000;
    let store = Arc::new(open(&SimDisk::new()).0);
    let write = |value: &str| {
        let mut txn = store.write();
        for number in 0..MANY {
            txn.put(format!("k{number:05}").into(), format!("{value}{number:050}").into(), LeaseId(0))
                .unwrap();
        }
        txn.commit(WriteSet::default()).revision
    };
    let old = write("old");
    write("new");
    let all = RangeQuery { revision: old, ..RangeQuery::new(everything()) };
    let queries = [
        all.clone(),
        RangeQuery { limit: MANY as i64 - 1, ..all.clone() },
        RangeQuery { limit: 17_000, range: KeyRange::From(key(100).into()), ..all },
    ];
    let begun: Vec<_> = queries
        .iter()
        .map(|query| {
            let whole = store.range(query).unwrap();
            let (first, rest) = store.begin_range(query).unwrap();
            assert_eq!((first.count, first.more, first.revision), (whole.count, whole.more, whole.revision));
            let rest = rest.expect("the range has more than one part");
            assert_eq!(first.kvs.len() + rest.count(), whole.kvs.len());
            assert_eq!(first.kvs.range_response_len() + rest.bytes(), whole.kvs.range_response_len());
            (bytes_of(&whole.kvs), bytes_of(&first.kvs), rest)
        })
        .collect();
    let read_on = |(whole, mut read, mut rest): (Vec<u8>, Vec<u8>, UnreadRange)| {
        while rest.count() > 0 {
            read.extend(bytes_of(&rest.next().unwrap()));
        }
        assert!(read == whole);
        assert!(rest.next().unwrap().is_empty());
    };
    let mut begun = begun.into_iter();
    begun.next().into_iter().for_each(read_on);
    // Compact past the revision of the ranges in progress. New reads of it fail, but these ranges continue.
    let mut job = store.compact(store.current_revision()).unwrap().job.with_batch(usize::MAX);
    while !store.compaction_step(&mut job).unwrap().finished {}
    store.backend().commit().unwrap();
    assert_eq!(job.deleted(), MANY);
    begun.for_each(read_on);
}

/// Each portion respects its limits, even when the index must be searched again. Together with the records that did not
/// fit, the portions add up to the whole range.
#[test]
fn portions_make_up_a_range() {
    const MANY: usize = 18_000;
    let portion = Portion { records: 100, bytes: 5_000, lone_bytes: 8_000 };
    let store = Arc::new(open(&SimDisk::new()).0);
    // Most records are in the database file, and some are still uncommitted.
    for step in [1, 7] {
        store.backend().commit().unwrap();
        let mut txn = store.write();
        for number in (0..MANY).step_by(step) {
            let len = match number {
                300 => 6_000,
                400 | 17_000 => 9_000,
                _ => number % 60 + step,
            };
            txn.put(format!("k{number:05}").into(), vec![b'v'; len].into(), LeaseId(0)).unwrap();
        }
        txn.commit(WriteSet::default());
    }
    let all = RangeQuery::new(everything());
    let (first, rest) = store.begin_range_within(&all, usize::MAX, portion).unwrap().unwrap();
    let (mut read, mut rest, mut too_long) = (bytes_of(&first.kvs), rest.unwrap(), Vec::new());
    while rest.count() > 0 {
        let kvs = match rest.next_within(portion).unwrap() {
            Some(kvs) => {
                let most_bytes = if kvs.len() == 1 { portion.lone_bytes } else { portion.bytes };
                assert!(kvs.len() <= portion.records && kvs.range_response_len() <= most_bytes);
                kvs
            }
            None => {
                let kvs = rest.next().unwrap();
                too_long.push(kvs.decode().unwrap()[0].key.clone());
                kvs
            }
        };
        read.extend(bytes_of(&kvs));
    }
    assert_eq!((rest.bytes(), too_long), (0, vec!["k00400".into(), bytes::Bytes::from("k17000")]));
    let one_by_one = (0..MANY).map(|number| store.range(&RangeQuery::key(format!("k{number:05}"))).unwrap());
    assert!(read == one_by_one.flat_map(|result| bytes_of(&result.kvs)).collect::<Vec<_>>());

    let begins = |query: RangeQuery| {
        let ranges = || store.counters().ranges.load(std::sync::atomic::Ordering::Relaxed);
        let (before, begun) = (ranges(), store.begin_range_within(&query, 1024, portion).unwrap());
        assert_eq!(ranges() - before, u64::from(begun.is_some()), "a declined read is not counted");
        begun.map(|(first, _)| (first.count, first.more))
    };
    let page = RangeQuery { limit: 500, ..all.clone() };
    assert_eq!(begins(page.clone()), Some((MANY as i64, true)));
    assert_eq!(begins(RangeQuery::new(KeyRange::From("z".into()))), Some((0, false)));
    assert_eq!(begins(all), None, "too many keys");
    assert_eq!(
        begins(RangeQuery { revision: 2, ..page.clone() }),
        None,
        "counting the keys would need a long walk"
    );
    assert_eq!(begins(RangeQuery { range: KeyRange::From("k00400".into()), ..page.clone() }), None);
    assert_eq!(begins(RangeQuery { sort_order: SortOrder::Descend, ..page }), None);
}

fn bytes_of(kvs: &EncodedKvs) -> Vec<u8> {
    kvs.range_response_field().flatten().copied().collect()
}

/// Counters and locks use one key with very many revisions. Scanning all revisions for each record would take minutes.
#[test]
fn a_hot_key_is_compacted_and_hashed() {
    const REVISIONS: i64 = 100_000;
    let (store, _) = open(&SimDisk::new());
    for number in 0..REVISIONS {
        let mut txn = store.write();
        txn.put("hot".into(), number.to_string().into(), LeaseId(0)).unwrap();
        txn.commit(WriteSet::default());
    }
    let half = store.current_revision() - REVISIONS / 2;
    let mut job = store.compact(half).unwrap().job;
    let begun = store.hash_kv(0).unwrap();
    while !store.compaction_step(&mut job).unwrap().finished {}
    assert_eq!(job.deleted() as i64, REVISIONS / 2 - 1);
    assert_eq!(store.hash_kv(0).unwrap(), begun);
}

/// The keys are written in another order than the index has them, and some are superseded after the compaction.
#[test]
fn the_hash_skips_superseded_records_among_many_keys() {
    let (store, _) = open(&SimDisk::new());
    for step in [1, 3, 5] {
        let mut txn = store.write();
        for number in (0..KEYS).rev().step_by(step) {
            txn.put(key(number).into(), "value".into(), LeaseId(0)).unwrap();
        }
        txn.commit(WriteSet::default());
    }
    let mut job = store.compact(3).unwrap().job;

    let current = read_all(&store, 0);
    let mut hashed = b"key".to_vec();
    let view = store.backend().view();
    for record in view.records(Revision::default(), Revision::new(4, i64::MAX)).unwrap() {
        let (id, value) = record.unwrap();
        if current[mvcc::record::parse(&value).unwrap().key].mod_revision == id.revision.main {
            hashed.extend_from_slice(&id.encode());
            hashed.extend_from_slice(&value);
        }
    }

    assert_eq!(store.hash_kv(0).unwrap().hash, crc32c(&hashed));
    while !store.compaction_step(&mut job).unwrap().finished {}
    store.backend().commit().unwrap();
    assert_eq!(store.hash_kv(0).unwrap().hash, crc32c(&hashed));
}

/// A query is small if it visits few keys. It visits its results and one more key to detect `more`. At the current
/// revision, it does not visit keys that are only counted.
#[test]
fn small_ranges() {
    let store = filled();
    let mut txn = store.write();
    txn.delete_range(&KeyRange::Span(key(0).into(), key(1000).into())).unwrap();
    txn.commit(WriteSet::default());
    let from = |first: usize| RangeQuery::new(KeyRange::From(key(first).into()));
    let small = |query: RangeQuery, keys| {
        let ranges = store.counters().ranges.load(std::sync::atomic::Ordering::Relaxed);
        let result = store.range_within(&query, keys).unwrap();
        let counted = store.counters().ranges.load(std::sync::atomic::Ordering::Relaxed) - ranges;
        assert_eq!(counted, u64::from(result.is_some()));
        let Some(result) = result else { return false };
        let whole = store.range(&query).unwrap();
        assert_eq!((result.count, result.more, result.revision), (whole.count, whole.more, whole.revision));
        assert_eq!(result.kvs, whole.kvs);
        true
    };
    assert!(small(from(1200), 101) && !small(from(1200), 100), "detecting the end visits one more key");
    assert!(small(RangeQuery { limit: 100, ..from(1000) }, 101));
    assert!(!small(RangeQuery { limit: 100, ..from(1000) }, 100));
    assert!(small(RangeQuery { count_only: true, ..from(1000) }, 1));
    assert!(!small(RangeQuery { sort_order: SortOrder::Descend, limit: 1, ..from(1000) }, 100));
    assert!(small(RangeQuery { sort_order: SortOrder::Descend, limit: 1, ..from(1250) }, 100));
    // These queries need a walk to count their keys.
    assert!(!small(RangeQuery { revision: 2, count_only: true, ..from(1000) }, 300));
    assert!(small(RangeQuery { revision: 2, count_only: true, ..from(1000) }, 301));
    assert!(!small(RangeQuery { revision: 2, limit: 10, ..from(1000) }, 300));
    assert!(small(RangeQuery { revision: 2, limit: 10, without_total: true, ..from(1000) }, 11));
    // Deleted keys are visited too.
    assert!(!small(RangeQuery { limit: 1, ..from(0) }, 500));
    assert!(small(RangeQuery::key(key(1299)), 1) && small(RangeQuery::key(key(5)), 1));
    // A read that fails is also counted.
    let ranges = || store.counters().ranges.load(std::sync::atomic::Ordering::Relaxed);
    let before = ranges();
    let future = RangeQuery { revision: 1000, ..from(0) };
    assert!(store.range_within(&future, 100).is_err() && store.range(&future).is_err());
    assert_eq!(ranges() - before, 2);
    // An open transaction matters only if it is large, because counting scans the keys that it deleted.
    let mut txn = store.write();
    txn.delete_range(&KeyRange::Span(key(1250).into(), key(1300).into())).unwrap();
    txn.put("".into(), "value".into(), LeaseId(0)).unwrap();
    assert!(small(from(1200), 101) && !small(from(1200), 100));
    assert!(small(RangeQuery { limit: 60, ..from(1200) }, 61));
    assert!(small(RangeQuery { count_only: true, ..from(1000) }, 51));
    assert!(!small(RangeQuery { count_only: true, ..from(1000) }, 50));
    txn.delete_range(&KeyRange::Span(key(1000).into(), key(1100).into())).unwrap();
    assert!(!small(RangeQuery { limit: 1, ..from(1200) }, 100));
    drop(txn);
    assert!(small(RangeQuery { count_only: true, ..from(1000) }, 1));
}

#[test]
fn keys_only_knows_leases_unless_told_not_to() {
    let store = filled();
    for (from_index, limit) in [(false, 0), (true, 0), (true, 7)] {
        let query = RangeQuery {
            keys_only: true,
            keys_only_from_index: from_index,
            limit,
            ..RangeQuery::new(everything())
        };
        for (number, kv) in store.range(&query).unwrap().kvs.decode().unwrap().iter().enumerate() {
            assert_eq!(kv.key, key(number));
            assert!(kv.value.is_empty());
            assert_eq!((kv.create_revision, kv.mod_revision, kv.version), (2, 2, 1));
            assert_eq!(kv.lease, if from_index { 0 } else { (number % 3) as i64 });
        }
        let single = RangeQuery { range: KeyRange::Single(key(2).into()), ..query };
        let kvs = store.range(&single).unwrap().kvs.decode().unwrap();
        assert_eq!((kvs[0].lease, kvs[0].value.len()), (if from_index { 0 } else { 2 }, 0));
    }
}

#[test]
fn a_large_deletion_and_its_rollback() {
    let store = filled();
    let before = read_all(&store, 0);
    let range = KeyRange::Span(key(100).into(), key(1200).into());
    let mut txn = store.write();
    txn.put(key(500).into(), "new".into(), LeaseId(9)).unwrap();
    let deleted = txn.delete_range(&range).unwrap();
    assert_eq!(deleted.len(), 1100);
    assert!(deleted.is_sorted_by(|left, right| left.key < right.key));
    let lease = |number: usize| if number == 500 { 9 } else { (number % 3) as i64 };
    assert!(deleted.iter().zip(100..).all(|(deleted, number)| deleted.lease.0 == lease(number)));
    assert_eq!(txn.range(&RangeQuery::new(everything())).unwrap().count, 200);
    assert!(txn.delete_range(&range).unwrap().is_empty());
    assert_eq!(
        store.range(&RangeQuery::new(everything())).unwrap().count,
        1300,
        "the deletion is not committed yet"
    );
    drop(txn);
    assert_eq!(read_all(&store, 0), before);
    assert_eq!(store.live_keys(), KEYS);

    let mut txn = store.write();
    assert_eq!(txn.delete_range(&everything()).unwrap().len(), KEYS);
    let outcome = txn.commit(WriteSet::default());
    assert_eq!(outcome.revision, 3);
    assert_eq!(outcome.events.unwrap().events.len(), KEYS);
    assert_eq!(store.range(&RangeQuery::new(everything())).unwrap().count, 0);
    assert_eq!((store.live_keys(), store.indexed_keys()), (0, KEYS));
    let changes = store.changes(3, 3, 10).unwrap();
    assert_eq!((changes.len(), changes[0].events.len()), (1, KEYS));

    // A compaction after the deletion removes every record, in small steps.
    store.write().commit(WriteSet::default());
    let mut txn = store.write();
    txn.put("other".into(), "1".into(), LeaseId(0)).unwrap();
    txn.commit(WriteSet::default());
    let ticket = store.compact(4).unwrap();
    store.backend().append(WriteSet { changes: vec![ticket.change], ..WriteSet::default() });
    let mut job = ticket.job;
    let mut steps = 0;
    while !store.compaction_step(&mut job).unwrap().finished {
        store.backend().commit().unwrap();
        steps += 1;
    }
    store.backend().commit().unwrap();
    assert!(steps >= 3);
    assert_eq!((job.deleted(), store.indexed_keys()), (2 * KEYS, 1));
    assert_eq!(read_all(&store, 4).len(), 1);
}

/// A follower installs a snapshot while it streams ranges that have more keys than are listed in advance.
#[test]
fn a_long_range_is_completed_after_the_store_was_replaced() {
    let disk = SimDisk::new();
    let store = Arc::new(open(&disk).0);
    let mut txn = store.write();
    for number in 0..20_000 {
        txn.put(format!("k{number:05}").into(), vec![b'v'; 50].into(), LeaseId(0)).unwrap();
    }
    txn.commit(WriteSet::default());
    let all = RangeQuery::new(everything());
    let queries =
        [all.clone(), RangeQuery { limit: 19_000, ..all.clone() }, RangeQuery { revision: 2, ..all }];
    let begun = queries.map(|query| (store.range(&query).unwrap(), store.begin_range(&query).unwrap()));
    for replacements in 1..=2 {
        store.replace(receive_snapshot(&disk, &filled())).unwrap();
        assert_eq!(read_all(&store, 0).len(), KEYS, "after {replacements}");
    }
    for (whole, (first, rest)) in begun {
        let (mut read, mut rest) = (bytes_of(&first.kvs), rest.unwrap());
        while rest.count() > 0 {
            read.extend(bytes_of(&rest.next().unwrap()));
        }
        assert!(read == bytes_of(&whole.kvs));
    }
}

#[test]
fn a_received_database_takes_over() {
    let disk = SimDisk::new();
    let (store, _) = open(&disk);
    let mut txn = store.write();
    txn.put("old".into(), "1".into(), LeaseId(0)).unwrap();
    txn.commit(WriteSet::default());
    let mut stale = store.compact(2).unwrap().job;

    let sender = filled();
    let restored = store.replace(receive_snapshot(&disk, &sender)).unwrap();
    assert_eq!(restored.attachments.len(), KEYS - KEYS.div_ceil(3));
    assert_eq!(read_all(&store, 0), read_all(&sender, 0));
    assert_eq!((store.current_revision(), store.compacted_revision()), (2, -1));
    let step = store.compaction_step(&mut stale).unwrap();
    assert!(step.finished && step.deleted == 0, "a job of the old store finishes without effect");
    assert_eq!(store.live_keys(), KEYS);
}

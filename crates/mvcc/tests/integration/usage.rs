//! Compares the sizes that the index reports with the records in the backend.

use backend::WriteSet;
use env::sim::SimDisk;
use mvcc::{KeyUsage, RangeQuery, Store};
use prost::Message;
use types::{KeyRange, LeaseId, Revision};

fn check(store: &Store) {
    let live = store.range(&RangeQuery::new(crate::common::everything())).unwrap().kvs.decode().unwrap();
    let live: Vec<_> = live.iter().map(|kv| (kv.key.to_vec(), kv.encoded_len() as u64)).collect();
    let live_bytes = live.iter().map(|(_, len)| len).sum();
    let view = store.backend().view();
    let records = view.records(Revision::default(), Revision::new(store.current_revision(), i64::MAX));
    let all_bytes: u64 = records.unwrap().map(|record| record.unwrap().1.len() as u64).sum();

    let mut total = KeyUsage::default();
    store.visit_usage(3, |head, usage| {
        assert_eq!(head, b"key");
        total += usage;
    });
    let (live_keys, history_bytes) = (live.len() as u64, all_bytes - live_bytes);
    assert_eq!(total, KeyUsage { live_keys, live_bytes, history_bytes });

    let (mut sizes, mut from) = (Vec::new(), Some(Vec::new()));
    let (range, revision) = (crate::common::everything(), store.current_revision());
    while let Some(start) = from {
        from = store.visit_key_sizes(&range, Some(&start), revision, &mut 7, |key, size| {
            sizes.push((key.to_vec(), size.record_len));
        });
    }
    assert_eq!(sizes, live);
}

#[test]
fn sizes_equal_the_records_after_writes_a_compaction_and_a_restart() {
    let disk = SimDisk::new();
    let (store, _) = crate::common::open(&disk);
    for number in 0..2000 {
        let key = format!("key{:03}", number * 7 % 600);
        let mut txn = store.write();
        if number % 11 == 0 {
            txn.delete_range(&KeyRange::Single(key.into())).unwrap();
        } else {
            txn.put(key.into(), vec![b'v'; number % 300].into(), LeaseId(0)).unwrap();
        }
        txn.commit(WriteSet::default());
    }
    check(&store);

    let mut ticket = store.compact(1500).unwrap();
    store.backend().append(WriteSet { changes: vec![ticket.change], ..WriteSet::default() });
    while !store.compaction_step(&mut ticket.job).unwrap().finished {}
    store.backend().commit().unwrap();
    check(&store);

    drop(store);
    check(&crate::common::open(&disk).0);
}

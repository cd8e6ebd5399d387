//! Tests of the space usage that the backend reports.

use std::path::Path;
use std::sync::Arc;

use backend::{Backend, Options, WriteSet};
use env::sim::SimDisk;
use types::{RecordKey, Revision};

/// Regression test: the space that the last step of a compaction freed used to count as in use until the next write.
#[test]
fn deleted_records_give_their_space_back_at_the_next_commit() {
    let options = Options { initial_map_bytes: 1 << 24, verify: true, ..Options::default() };
    let backend = Backend::open(Arc::new(SimDisk::default()), Path::new("db"), options).unwrap();
    let keys: Vec<_> = (1..=100).map(|main| RecordKey::put(Revision::new(main, 0))).collect();
    let records = keys.iter().map(|key| (*key, vec![7; 4000].into())).collect();
    backend.append(WriteSet { records, ..WriteSet::default() });
    backend.commit().unwrap();
    let full = backend.size_in_use_bytes();
    assert!(full > 400_000, "{full}");
    let reader = backend.view();
    backend.append(WriteSet { record_deletes: keys, ..WriteSet::default() });
    backend.commit().unwrap();
    backend.commit().unwrap();
    assert!(backend.size_in_use_bytes() > 400_000, "a reader still pins the pages");
    assert_eq!(
        backend.size_of_data_bytes(),
        backend.size_in_use_bytes() / 2,
        "pages that only readers need do not count as data"
    );
    drop(reader);
    // This commit has nothing to write.
    backend.commit().unwrap();
    let left = backend.size_in_use_bytes();
    assert!(left < 100_000, "{left} of {full}");
}

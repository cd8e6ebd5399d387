//! Helpers shared by the store's tests.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use backend::{Backend, Options};
use env::sim::SimDisk;
use mvcc::{RangeQuery, Restored, Store};
use types::KeyRange;

pub const PATH: &str = "db";

pub fn options() -> Options {
    Options { initial_map_bytes: 1 << 24, verify: true, ..Options::default() }
}

pub fn open_backend(disk: &SimDisk) -> Backend {
    Backend::open(Arc::new(disk.clone()), Path::new(PATH), options()).unwrap()
}

pub fn open(disk: &SimDisk) -> (Store, Restored) {
    Store::open(open_backend(disk)).unwrap()
}

/// Writes the database of `sender` to a file on `disk`.
pub fn receive_snapshot(disk: &SimDisk, sender: &Store) -> &'static Path {
    let mut image = Vec::new();
    std::io::Read::read_to_end(&mut sender.backend().snapshot().unwrap(), &mut image).unwrap();
    let path = Path::new("received");
    let file = env::Disk::open(disk, path, env::OpenMode::CreateNew(0o600)).unwrap();
    file.write_at(&image, 0).unwrap();
    file.sync_all().unwrap();
    path
}

/// A bitwise CRC-32C, which shares no code with the crate that the store uses.
pub fn crc32c(bytes: &[u8]) -> u32 {
    !bytes.iter().fold(!0u32, |crc, byte| {
        (0..8).fold(crc ^ u32::from(*byte), |crc, _| (crc >> 1) ^ (0x82f6_3b78 & (crc & 1).wrapping_neg()))
    })
}

pub fn everything() -> KeyRange {
    KeyRange::from_wire("\0".into(), "\0".into())
}

/// The fields of a key-value pair other than the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    pub value: Vec<u8>,
    pub create_revision: i64,
    pub mod_revision: i64,
    pub version: i64,
    pub lease: i64,
}

pub fn read_all(store: &Store, revision: i64) -> BTreeMap<Vec<u8>, Value> {
    let result = store.range(&RangeQuery { revision, ..RangeQuery::new(everything()) }).unwrap();
    let kvs = result.kvs.decode().unwrap();
    assert_eq!(result.count as usize, kvs.len());
    assert!(kvs.is_sorted_by(|left, right| left.key < right.key));
    let value = |kv: &proto::mvccpb::KeyValue| Value {
        value: kv.value.to_vec(),
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        lease: kv.lease,
    };
    kvs.iter().map(|kv| (kv.key.to_vec(), value(kv))).collect()
}

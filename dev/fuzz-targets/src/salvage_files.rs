//! `etcdutl salvage` on a database written by etcd and a WAL, both corrupted by a series of edits.
//!
//! ```text
//! base, edits...       base: bit 0 set: no database; bit 1 set: the WAL starts at entry 1 instead of after the database
//! edit:
//!   0 page:u8 offset:u16 bytes:string    overwrites bytes of the database
//!   1 page:u8                            zeroes a page
//!   2 page:u8 from:u8                    replaces the page with a copy of another, but keeps its ID
//!   3 page:u8                            truncates the database
//!   4 skip:u8 request:string             appends an entry with a valid checksum, `skip` (signed) after the next index
//!   5 offset:u16 bytes:string            overwrites bytes of the WAL that has been built so far
//! ```
//!
//! Properties: the salvage ends without a panic. It either finds nothing, or writes a database that passes `check`, loads
//! as a store, and is at the reported revision.

use std::path::Path;
use std::sync::Arc;

use env::sim::SimDisk;
use env::{Disk, OpenMode};
use prost::Message as _;
use proto::etcdserverpb as pb;
use types::{Entry, EntryKind, MemberId};
use wal::format::Encoder;

use crate::Seed;
use crate::bolt_image::etcd_image;
use crate::input::{Input, Output};

const PAGE: usize = 4096;
/// An index shortly before the consistent index of the database.
const NEAR_APPLIED: u64 = 570;

/// Runs one input.
pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let base = input.u8();
    let mut db = if base & 1 == 0 { etcd_image().to_vec() } else { Vec::new() };
    let mut index = if base & 2 == 0 { NEAR_APPLIED } else { 0 };
    let (mut encoder, mut wal) = (Encoder::new(0), Vec::new());
    encoder.crc_record();
    encoder.metadata(b"\x08\x01\x10\x02");
    while !input.is_empty() {
        let pages = (db.len() / PAGE).max(1);
        let page = |input: &mut Input<'_>| usize::from(input.u8()) % pages * PAGE;
        match input.u8() % 6 {
            0 => overwrite(&mut db, page(&mut input) + usize::from(input.u16()) % PAGE, input.string()),
            1 => overwrite(&mut db, page(&mut input), &[0; PAGE]),
            2 => {
                let (to, from) = (page(&mut input), page(&mut input));
                let copy = db.get(from + 8..from + PAGE).unwrap_or_default().to_vec();
                overwrite(&mut db, to + 8, &copy);
            }
            3 => db.truncate(page(&mut input)),
            4 => {
                index = (index + 1).saturating_add_signed((input.u8() as i8).into());
                encoder.entry(&Entry {
                    index,
                    term: 2,
                    kind: EntryKind::Normal,
                    data: input.string().to_vec().into(),
                });
                wal.extend(encoder.bytes());
                encoder.clear(0);
            }
            _ => overwrite(&mut wal, input.u16().into(), input.string()),
        }
    }
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
    disk.create_dir_all(Path::new("d"), 0o700).unwrap();
    for (path, bytes) in [("d/db", db), ("d/0000000000000000-0000000000000000.wal", wal)] {
        disk.open(Path::new(path), OpenMode::CreateNew(0o600)).unwrap().write_at(&bytes, 0).unwrap();
    }
    let source = salvage::Source::member(&*disk, Path::new("d"), Path::new("d")).unwrap();
    let report = match salvage::salvage(source, &disk, Path::new("new"), MemberId(1)) {
        Err(salvage::Error::NothingReadable) => return,
        result => result.unwrap(),
    };
    let backend = backend::Backend::open(disk, Path::new("new"), backend::Options::default()).unwrap();
    assert_eq!(backend.check(), Vec::<String>::new());
    assert_eq!(mvcc::Store::open(backend).unwrap().0.current_revision(), report.revision);
}

fn overwrite(file: &mut [u8], offset: usize, bytes: &[u8]) {
    file.iter_mut().skip(offset).zip(bytes).for_each(|(old, new)| *old = *new);
}

/// Each combination of base and WAL, with a few requests and one edit of each kind.
pub fn seeds() -> Vec<Seed> {
    let put = pb::PutRequest { key: "k".into(), value: "v".into(), lease: 7, ..Default::default() };
    let txn = pb::TxnRequest {
        compare: vec![pb::Compare {
            target: pb::compare::CompareTarget::Mod as i32,
            key: "k".into(),
            target_union: Some(pb::compare::TargetUnion::ModRevision(2)),
            ..Default::default()
        }],
        success: vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put.clone())) }],
        failure: Vec::new(),
    };
    let delete = pb::DeleteRangeRequest { key: "a".into(), range_end: "b".into(), prev_kv: false };
    let new = || pb::InternalRaftRequest { header: Some(Default::default()), ..Default::default() };
    let requests = [
        pb::InternalRaftRequest { lease_grant: Some(pb::LeaseGrantRequest { ttl: 60, id: 7 }), ..new() },
        pb::InternalRaftRequest { put: Some(put), ..new() },
        pb::InternalRaftRequest { txn: Some(txn), ..new() },
        pb::InternalRaftRequest { delete_range: Some(delete), ..new() },
        pb::InternalRaftRequest { lease_revoke: Some(pb::LeaseRevokeRequest { id: 7 }), ..new() },
    ];
    let log = |base: u8| {
        let append = |output: Output, request: &pb::InternalRaftRequest| {
            output.u8(4).u8(0).string(&request.encode_to_vec())
        };
        requests.iter().fold(Output::default().u8(base), append)
    };
    vec![
        ("sound", log(0).0),
        ("only-wal", log(3).0),
        ("zeroed", log(0).bytes(&[1, 0, 1, 1, 1, 9]).0),
        ("edited", log(0).bytes(&[0, 5]).u16(10).string(&[9]).bytes(&[2, 6, 7]).0),
        ("truncated", log(2).bytes(&[3, 12, 5]).u16(70).string(&[0; 9]).0),
    ]
}

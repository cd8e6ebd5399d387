//! A small history, and its archive.
//!
//! Entry `n` creates the key `n`, whose value is its timeline, and revision `n`. Timeline 1 has the entries 1 to 12.
//! Timeline 2 was restored from its revision 8 without a bump, and goes on to 14. So both have the same indexes and
//! revisions for different states.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;

use apply::replay::{Replayer, Settings};
use backend::Backend;
use backup::Moment;
use backup::chunk::{Builder, Rules};
use backup::full::Packed;
use backup::layout::{FullName, LogName};
use bytes::Bytes;
use env::Disk;
use env::sim::SimDisk;
use prost::Message as _;
use proto::etcdserverpb::{InternalRaftRequest, PutRequest, RangeRequest};
use serde_json::{Value, json};
use types::{ClusterId, CompatVersion, Entry, LogPosition, MemberId};

use super::server::Objects;

/// The last entry that both timelines share.
const FORK: u64 = 8;
const RULES: Rules =
    Rules { compat: CompatVersion::V3_7, persist_checkpoints: false, minimum_ttl_seconds: 2 };
/// 2026-01-01T00:00:00Z.
const START: u64 = 1_767_225_600_000;

pub type Keys = BTreeMap<Bytes, Bytes>;

fn key_value(timeline: u64, index: u64) -> (Bytes, Bytes) {
    (index.to_string().into(), if index <= FORK { 1 } else { timeline }.to_string().into())
}

/// Returns the keys at a revision, without a replay.
pub fn keys_at(timeline: u64, revision: i64) -> Keys {
    (2..=revision as u64).map(|index| key_value(timeline, index)).collect()
}

pub fn keys_in(disk: Arc<dyn Disk>, db: &Path) -> Keys {
    let (store, _) =
        mvcc::Store::open(Backend::open(disk, db, backend::Options::default()).unwrap()).unwrap();
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
    let found = store.range(&apply::range::query(&all, CompatVersion::default())).unwrap();
    found.kvs.decode().unwrap().into_iter().map(|kv| (kv.key, kv.value)).collect()
}

fn entry(timeline: u64, index: u64) -> Entry {
    let (key, value) = key_value(timeline, index);
    let request = InternalRaftRequest {
        put: Some(PutRequest { key, value, ..Default::default() }),
        ..Default::default()
    };
    let data = if index == 1 { Bytes::new() } else { request.encode_to_vec().into() };
    Entry { index, term: 2, data, ..Entry::default() }
}

/// Entries are ten seconds apart.
fn time(timeline: u64, index: u64) -> Moment {
    Moment(START + (timeline - 1) * 1_000_000 + index * 10_000)
}

fn full_backup(line: u64, index: u64) -> (String, Bytes) {
    let backend =
        Backend::open(Arc::new(SimDisk::new()), Path::new("db"), backend::Options::default()).unwrap();
    let mut member = Replayer::open(backend, Settings::offline(RULES.compat)).unwrap();
    (1..=index).for_each(|index| member.apply(&entry(line, index)).unwrap());

    let mut packed = Vec::new();
    Packed::new(member.backend().snapshot().unwrap()).unwrap().read_to_end(&mut packed).unwrap();
    let name = FullName { line, index, revision: index as i64, time: time(line, index), encrypted: false };
    (name.to_string(), packed.into())
}

/// Returns an object with one chunk for each range of entries. It is a merged one if there are several.
fn log_object(line: u64, chunks: &[(u64, u64)]) -> (String, Bytes) {
    let mut content = Vec::new();
    for &(first, last) in chunks {
        let before = LogPosition { index: first - 1, term: 2 };
        let mut chunk = Builder::new(RULES, ClusterId(7), MemberId(1), line, before);
        (first..=last).for_each(|index| chunk.push(time(line, index), &entry(line, index)));
        content.extend(chunk.finish(Some(last as i64), &[]).unwrap().1);
    }

    let (first, last) = (chunks[0].0, chunks[chunks.len() - 1].1);
    let level = u8::from(chunks.len() > 1);
    let name = LogName { level, line, first, last, revision: Some(last as i64), time: time(line, last) };
    (name.to_string(), content.into())
}

fn record(mut fields: Value) -> Bytes {
    fields["format"] = 2.into();
    fields.to_string().into()
}

/// Returns the claim record of a member that has stopped, perhaps with entries that it could not upload.
pub fn claim(line: u64, shipped: u64, unarchived: Option<u64>) -> Bytes {
    let unarchived = unarchived.map(|index| json!({"index": index, "revision": index}));
    record(json!({
        "member": "1", "name": "m1", "beat": 1, "shipped": shipped, "line": line, "until": time(line, shipped), "nonce": "1", "ended": true,
        "report": {"unarchived": unarchived},
    }))
}

pub fn archive() -> Objects {
    let mark = |name: &str, line: u64, index: u64| {
        let fields =
            json!({"line": line, "index": index, "revision": index, "time": time(line, index), "name": name});
        (format!("marks/{name}.json"), record(fields))
    };
    let second = json!({
        "cluster": "7", "created": time(2, FORK), "nonce": "2", "number": 2, "older_ends": {"1": 12},
        "parent": {"line": 1, "index": FORK, "revision": FORK},
    });

    let mut objects = Objects::from([
        (
            "retcd-backup.json".to_owned(),
            record(json!({"archive": "a", "cluster": "7", "created": time(1, 0)})),
        ),
        (
            "lines/1.json".to_owned(),
            record(json!({"cluster": "7", "created": time(1, 0), "nonce": "1", "number": 1})),
        ),
        ("lines/2.json".to_owned(), record(second)),
        ("shipper/1-1.json".to_owned(), claim(1, 12, None)),
        ("shipper/2-1.json".to_owned(), claim(2, 14, None)),
        mark("first", 1, 5),
        mark("later", 2, 11),
        full_backup(1, 1),
        full_backup(1, 7),
        full_backup(2, FORK),
        log_object(1, &[(1, 2), (3, 4)]),
    ]);
    objects.extend([(1, 2), (3, 4), (5, 8), (9, 10), (11, 12)].map(|entries| log_object(1, &[entries])));
    objects.extend([(8, 8), (9, 10), (11, 12), (13, 14)].map(|entries| log_object(2, &[entries])));
    objects
}

//! Simulates power failures while pages are moved to the front of the database file. The remaining file must be
//! consistent for retcd and for bbolt, contain all committed data, and be usable by upstream etcd.
//!
//! | Environment variable | Meaning | Default |
//! |---|---|---|
//! | `RETCD_IMAGES` | The number of power failures | 20 |
//! | `RETCD_IMAGES_ETCD` | The number of resulting files on which upstream etcd is started too | 1 |
//! | `RETCD_IMAGES_SEED` | Selects the moment of each failure, and the writes that survive | 1 |

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, ensure};
use backend::{Backend, Options, WriteSet};
use bytes::Bytes;
use env::sim::{Fault, SimDisk, Survival};
use env::{Disk, OpenMode, Random, SeededRandom};
use interop::facts::Facts;
use interop::member::Member;
use interop::programs::{oracle, upstream_binary};
use interop::utl::Utl;
use interop::{block_on, number};
use mvcc::{RangeQuery, Store};
use types::{KeyRange, LeaseId, LogPosition};

const KEYS: u64 = 300;
/// The index of the entry that deletes most keys. The next entry compacts.
const DELETION: u64 = 31;
const ENTRIES: u64 = 110;

/// Returns the changes of a log entry: each key with the length of its value, or `None` for a delete.
fn changes(index: u64) -> Vec<(u64, Option<usize>)> {
    const COMPACTION: u64 = DELETION + 1;
    match index {
        ..DELETION => (index * 10 - 10..index * 10).map(|key| (key, Some(200 << (key % 6)))).collect(),
        DELETION => (0..KEYS).filter(|key| key % 4 != 3).map(|key| (key, None)).collect(),
        COMPACTION => Vec::new(),
        _ => vec![(index * 4 % KEYS + 3, Some(100 * (index as usize % 50)))],
    }
}

fn name(key: u64) -> Bytes {
    format!("k{key:03}").into()
}

fn value(index: u64, len: usize) -> Bytes {
    vec![index as u8; len].into()
}

fn content_after(index: u64) -> BTreeMap<Bytes, Bytes> {
    let mut content = BTreeMap::new();
    for index in 1..=index {
        for (key, len) in changes(index) {
            match len {
                Some(len) => drop(content.insert(name(key), value(index, len))),
                None => drop(content.remove(&name(key))),
            }
        }
    }
    content
}

fn open(disk: &SimDisk) -> anyhow::Result<Store> {
    let options = Options { initial_map_bytes: 1 << 26, shrink_from_bytes: 64 << 10, ..Options::default() };
    Ok(Store::open(Backend::open(Arc::new(disk.clone()), Path::new("db"), options)?)?.0)
}

fn apply(store: &Store, index: u64) -> anyhow::Result<()> {
    let mut set = WriteSet { applied: Some(LogPosition { index, term: 1 }), ..WriteSet::default() };
    let changes = changes(index);
    if changes.is_empty() {
        let ticket = store.compact(store.current_revision())?;
        set.changes.push(ticket.change);
        store.backend().append(set);
        let mut job = ticket.job;
        while !store.compaction_step(&mut job)?.finished {}
    } else {
        let mut txn = store.write();
        for (key, len) in changes {
            if let Some(len) = len {
                txn.put(name(key), value(index, len), LeaseId(0))?;
            } else {
                txn.delete_range(&KeyRange::Single(name(key)))?;
            }
        }
        txn.commit(set);
    }
    store.backend().commit()?;
    Ok(())
}

/// Applies entries until all are done or the disk fails, and returns the last committed index. Calls `deleted` once
/// there are pages to move.
fn fill_and_shrink(disk: &SimDisk, deleted: impl FnOnce()) -> anyhow::Result<u64> {
    let store = open(disk)?;
    let mut deleted = Some(deleted);
    for index in 1..=ENTRIES {
        if index > DELETION
            && let Some(deleted) = deleted.take()
        {
            deleted();
        }
        if apply(&store, index).is_err() {
            return Ok(index - 1);
        }
    }
    let (size, in_use) = (store.backend().size_bytes(), store.backend().size_in_use_bytes());
    ensure!(size < in_use * 3 / 2, "nothing moved: {size} bytes with {in_use} in use");
    Ok(ENTRIES)
}

/// Checks the database, and returns its hash and revision.
fn check(disk: &SimDisk, committed: u64) -> anyhow::Result<(u32, i64)> {
    let store = open(disk)?;
    let faults = store.backend().check();
    ensure!(faults.is_empty(), "{faults:?}");
    let index = store.backend().stored_consistent_position().index;
    ensure!(index >= committed, "entry {committed} was committed, {index} is left");
    let found = store.range(&RangeQuery::new(KeyRange::from_wire("\0".into(), "\0".into())))?.kvs.decode()?;
    let found: BTreeMap<Bytes, Bytes> = found.into_iter().map(|kv| (kv.key, kv.value)).collect();
    ensure!(found == content_after(index), "not the content of entry {index}");
    Ok((store.hash_kv(0)?.hash, store.current_revision()))
}

fn start_etcd(image: &[u8], hash: u32, revision: i64) -> anyhow::Result<()> {
    let dir = tempfile::Builder::new().prefix("retcd-images-").tempdir()?;
    let file = dir.path().join("image.db");
    std::fs::write(&file, image)?;
    let tool = Utl { program: upstream_binary("3.5", "etcdutl") };
    // `snapshot status` runs bbolt's consistency check.
    let ran = tool.run(dir.path(), &["snapshot", "status", "image.db"])?;
    ensure!(ran.code == 0, "{ran:?}");
    let mut member = Member::prepare(&oracle(), &[], dir.path())?;
    let cluster = format!("m1=http://{}", member.peer_authority());
    tool.restore(&file, &member, "m1", &cluster, &["--skip-hash-check"])?;
    member.run()?;
    let facts = block_on(Facts::collect(&member.authority()))?;
    ensure!((facts.hash, facts.revision) == (hash, revision), "{} at {}", facts.hash, facts.revision);
    Ok(())
}

fn image(disk: &SimDisk) -> anyhow::Result<Vec<u8>> {
    let file = disk.open(Path::new("db"), OpenMode::Read)?;
    let mut image = vec![0; usize::try_from(file.len()?)?];
    ensure!(file.read_at(&mut image, 0)? == image.len(), "the file ends early");
    Ok(image)
}

#[test]
fn a_file_that_is_becoming_shorter_survives_the_loss_of_power() -> anyhow::Result<()> {
    let (images, for_etcd) = (number("RETCD_IMAGES", 20)?, number("RETCD_IMAGES_ETCD", 1)?);
    let mut random = SeededRandom::new(number("RETCD_IMAGES_SEED", 1)?);
    let (clean, mut begin) = (SimDisk::new(), 0);
    fill_and_shrink(&clean, || begin = clean.operations())?;
    for number in 0..images {
        let at = begin + 1 + random.below(clean.operations() - begin);
        let survival = Survival::Random(random.below(u64::MAX));
        let crashed = || -> anyhow::Result<()> {
            let disk = SimDisk::new();
            disk.fail_after(at, Fault::PowerLoss);
            let committed = fill_and_shrink(&disk, || ())?;
            let left = disk.crash(survival);
            let image = image(&left)?;
            let (hash, revision) = check(&left, committed)?;
            if number < for_etcd { start_etcd(&image, hash, revision) } else { Ok(()) }
        };
        crashed().with_context(|| format!("operation {at}, {survival:?}"))?;
    }
    Ok(())
}

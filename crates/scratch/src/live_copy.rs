//! A consistent copy of a member's database, made without its lock while the member may be writing.
//!
//! bbolt never overwrites a page of the newest committed transaction. So pages that were read between two reads of the meta
//! page are valid if both show the same transaction. A busy member commits ten times a second, which is too often to read
//! the whole file that way, so the copy proceeds in short steps and repeats a step that a commit has overtaken:
//!
//! 1. Each step reads the next records of the bucket `key`. Its records are immutable and new ones are only appended, so
//!    steps from different transactions fit together.
//! 2. The step that reaches the end also reads all other buckets, which are small. The copy equals that step's transaction.
//! 3. A compaction deletes records, so the copy starts again if one has run since the first step.
//!
//! The file is read with `pread`, not mapped, because the member may truncate it. Pages are verified if they have
//! checksums, because the copy gets new ones.

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use backend::{BucketId, schema};
use bolt::format::{
    BUCKET_HEADER_BYTES, Link, MAX_DEPTH, MIN_PAGE_SIZE, Meta, Page, PageHeader, PageId, Seal, TxId,
    parse_linked_page,
};
use env::{Disk, File, OpenMode};

use crate::{Error, refused};

/// The number of bytes of the bucket `key` that one step reads.
const STEP_BYTES: usize = 256 << 10;
/// The number of bytes written to the copy in one transaction.
const COMMIT_BYTES: usize = 16 << 20;
/// How many times a step is retried when the member commits while it is being read.
const MAX_STEP_ATTEMPTS: usize = 1000;
/// How long compactions may keep restarting the copy.
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(300);
const COMPACTION_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A key and its value.
type Record = (Vec<u8>, Vec<u8>);
/// Receives a leaf and the index of the next record in it, and returns whether to continue.
type Visitor<'a> = &'a mut dyn FnMut(&Page<'_>, usize) -> Result<bool, String>;

/// The first page of a bucket's tree.
enum Root {
    Page(Link),
    Inline(Vec<u8>),
}

/// Copies the database `source` to the new file `target`, without fsync. `before_step` can end the copy with an error.
pub fn copy(
    disk: &Arc<dyn Disk>,
    source: &Path,
    target: &Path,
    before_step: &dyn Fn() -> Result<(), Error>,
) -> Result<(), Error> {
    let start = Instant::now();
    loop {
        let file = disk.open(source, OpenMode::Read).map_err(refused("open", source))?;
        if copy_steps(disk, target, |after| {
            before_step().and_then(|()| read_step(&*file, source, after, STEP_BYTES))
        })? {
            return Ok(());
        }
        disk.remove_file(target).map_err(refused("remove", target))?;
        if start.elapsed() > COMPACTION_TIMEOUT {
            return Err(Error::TooBusy(source.to_owned()));
        }
        std::thread::sleep(COMPACTION_POLL_INTERVAL);
    }
}

/// Copies the database to `target` step by step. `read` is called with the last key copied so far, and returns the data
/// of the next step. Returns `false` if a compaction interfered, in which case the copy must start again.
fn copy_steps(
    disk: &Arc<dyn Disk>,
    target: &Path,
    mut read: impl FnMut(&[u8]) -> Result<Step, Error>,
) -> Result<bool, Error> {
    let options = bolt::Options { no_sync: true, ..bolt::Options::default() };
    let db = bolt::Db::open(disk.clone(), target, options)?;
    let (mut tx, mut uncommitted) = (db.write()?, 0);
    let mut step = read(&[])?;
    let (first_txid, first_compaction) = (step.txid, step.compaction.clone());
    let was_compacting = first_compaction.scheduled > first_compaction.finished;
    loop {
        if step.txid != first_txid && (was_compacting || step.compaction != first_compaction) {
            return Ok(false);
        }
        uncommitted += put_all(&mut tx, BucketId::Key.name(), &step.records)?;
        if let Some(buckets) = &step.other_buckets {
            for (name, records) in buckets {
                put_all(&mut tx, name, records)?;
            }
            tx.commit()?;
            return Ok(true);
        }
        if uncommitted >= COMMIT_BYTES {
            tx.commit()?;
            (tx, uncommitted) = (db.write()?, 0);
        }
        step = read(step.records.last().map_or(&[], |(key, _)| key))?;
    }
}

/// Writes records to a bucket, and returns their total size.
fn put_all(tx: &mut bolt::WriteTx<'_>, name: &[u8], records: &[Record]) -> Result<usize, Error> {
    let mut bucket = tx.create_bucket_if_missing(name)?;
    bucket.set_fill_percent(bolt::COMPACT_FILL_PERCENT);
    for (key, value) in records {
        bucket.put(key, value)?;
    }
    Ok(records.iter().map(|(key, value)| key.len() + value.len()).sum())
}

/// The revisions of the last scheduled compaction and of the last finished compaction. Each holds the raw big-endian
/// bytes from the database, and is empty if there was no such compaction.
#[derive(Clone, Default, PartialEq, Eq)]
struct Compaction {
    scheduled: Vec<u8>,
    finished: Vec<u8>,
}

/// The data that one step read from one transaction.
struct Step {
    txid: TxId,
    compaction: Compaction,
    /// The next records of the bucket `key`.
    records: Vec<Record>,
    /// The names and records of all other buckets. They are read only in the step that reaches the end of the bucket
    /// `key`.
    other_buckets: Option<Vec<(Vec<u8>, Vec<Record>)>>,
}

/// Reads about `bytes` of the records that follow the key `after`.
fn read_step(file: &dyn File, path: &Path, after: &[u8], bytes: usize) -> Result<Step, Error> {
    let failed = |reason| Error::Unreadable { path: path.to_owned(), reason };
    for _ in 0..MAX_STEP_ATTEMPTS {
        let (meta, seal) = newest_meta(file).map_err(failed)?;
        let step = Tree { file, meta, seal, pages_read: Cell::new(0) }.step(after, bytes);
        if newest_meta(file).map_err(failed)?.0.txid == meta.txid {
            return step.map_err(failed);
        }
    }
    Err(Error::TooBusy(path.to_owned()))
}

fn newest_meta(file: &dyn File) -> Result<(Meta, Seal), String> {
    let read = |offset: u32| {
        let mut page = [0; MIN_PAGE_SIZE];
        let count = file.read_at(&mut page, offset.into()).map_err(|error| types::os_reason(&error))?;
        Meta::parse(&page[..count]).map(|meta| (meta, Seal::parse(&page))).map_err(text)
    };
    // One of the two meta pages may be partly written.
    let first = read(0);
    let second = read(first.as_ref().map_or(bolt::Options::default().page_size, |(meta, _)| meta.page_size));
    match (first, second) {
        (Ok(first), Ok(second)) => Ok(if second.0.txid > first.0.txid { second } else { first }),
        (first, second) => second.or(first),
    }
}

/// The B+tree of one transaction. The running member may overwrite its pages with arbitrary data during a read, so
/// every size and loop is bounded.
struct Tree<'a> {
    file: &'a dyn File,
    meta: Meta,
    seal: Seal,
    pages_read: Cell<u64>,
}

impl Tree<'_> {
    fn step(&self, after: &[u8], bytes: usize) -> Result<Step, String> {
        let buckets = self.buckets()?;
        let find = |id: BucketId| buckets.iter().find(|(name, _)| name == id.name()).map(|(_, root)| root);
        let mut compaction = Compaction::default();
        for (key, value) in find(BucketId::Meta).map_or(Ok(Vec::new()), |bucket| self.all(bucket))? {
            match &key[..] {
                schema::SCHEDULED_COMPACT_REVISION => compaction.scheduled = value,
                schema::FINISHED_COMPACT_REVISION => compaction.finished = value,
                _ => {}
            }
        }
        let (mut records, mut read) = (Vec::new(), 0);
        let mut collect = |leaf: &Page<'_>, index| {
            let (key, value) = record(leaf, index)?;
            read += key.len() + value.len();
            records.push((key, value));
            Ok(read < bytes)
        };
        let is_last =
            find(BucketId::Key).map_or(Ok(true), |bucket| self.scan(bucket, after, &mut collect))?;
        let others = buckets.iter().filter(|(name, _)| name != BucketId::Key.name());
        let others = others.map(|(name, bucket)| Ok((name.clone(), self.all(bucket)?)));
        let other_buckets = is_last.then(|| others.collect::<Result<_, String>>()).transpose()?;
        Ok(Step { txid: self.meta.txid, compaction, records, other_buckets })
    }

    fn buckets(&self) -> Result<Vec<(Vec<u8>, Root)>, String> {
        let mut buckets = Vec::new();
        self.scan(
            &Root::Page(Link { id: self.meta.root, checksum: self.seal.root }),
            &[],
            &mut |leaf, index| {
                let (link, (name, value)) = (leaf.bucket_link(index).map_err(text)?, record(leaf, index)?);
                let root = if link.id == 0 {
                    Root::Inline(value[BUCKET_HEADER_BYTES..].to_vec())
                } else {
                    Root::Page(link)
                };
                buckets.push((name, root));
                Ok(true)
            },
        )?;
        Ok(buckets)
    }

    fn all(&self, bucket: &Root) -> Result<Vec<Record>, String> {
        let mut records = Vec::new();
        self.scan(bucket, &[], &mut |leaf, index| {
            records.push(record(leaf, index)?);
            Ok(true)
        })?;
        Ok(records)
    }

    /// Visits the records that follow `after`. Returns whether all were visited.
    fn scan(&self, bucket: &Root, after: &[u8], visit: Visitor<'_>) -> Result<bool, String> {
        self.pages_read.set(0);
        match bucket {
            Root::Inline(page) => self.descend(page, Link::unchecked(0), 0, after, visit),
            Root::Page(root) => self.descend(&self.page(root.id)?, *root, 0, after, visit),
        }
    }

    fn descend(
        &self,
        bytes: &[u8],
        link: Link,
        depth: usize,
        after: &[u8],
        visit: Visitor<'_>,
    ) -> Result<bool, String> {
        let page = parse_linked_page(bytes, link).map_err(text)?;
        if page.is_leaf() {
            for index in 0..page.count() {
                if page.key(index).map_err(text)? > after && !visit(&page, index)? {
                    return Ok(false);
                }
            }
            return Ok(true);
        }
        if depth == MAX_DEPTH {
            return Err(format!("page {} is part of a cycle", link.id));
        }
        for index in page.child_index(after).map_err(text)?..page.count() {
            let child = page.link(index).map_err(text)?;
            if !self.descend(&self.page(child.id)?, child, depth + 1, after, visit)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reads a page together with its overflow pages.
    fn page(&self, id: PageId) -> Result<Vec<u8>, String> {
        let first = self.read(id, 1)?;
        let header = PageHeader::parse(&first).filter(|header| header.id == id);
        let count = 1 + header.map_or(0, |header| u64::from(header.overflow));
        self.pages_read.set(self.pages_read.get() + count);
        if self.pages_read.get() > self.meta.high_water {
            return Err(format!("page {id} is too large or part of a cycle"));
        }
        if count == 1 { Ok(first) } else { self.read(id, count) }
    }

    fn read(&self, id: PageId, count: u64) -> Result<Vec<u8>, String> {
        let outside = || format!("page {id} is outside the file");
        if id.saturating_add(count) > self.meta.high_water {
            return Err(outside());
        }
        let page_size = u64::from(self.meta.page_size);
        let mut bytes = vec![0; (count * page_size) as usize];
        let read = self.file.read_at(&mut bytes, id * page_size).map_err(|error| types::os_reason(&error))?;
        if read == bytes.len() { Ok(bytes) } else { Err(outside()) }
    }
}

fn record(leaf: &Page<'_>, index: usize) -> Result<Record, String> {
    let element = leaf.leaf(index).map_err(text)?;
    Ok((element.key.to_vec(), element.value.to_vec()))
}

fn text(error: impl ToString) -> String {
    error.to_string()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use env::sim::SimDisk;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const SMALL_STEP_BYTES: usize = 4000;

    fn snapshot() -> Vec<u8> {
        let packed = include_bytes!("../../etcdutl/tests/fixtures/snapshot-3.5.30.db.gz");
        let mut bytes = Vec::new();
        std::io::copy(&mut flate2::read::GzDecoder::new(&packed[..]), &mut bytes).unwrap();
        bytes
    }

    fn source() -> &'static Path {
        Path::new("source")
    }

    fn disk_with(bytes: &[u8]) -> Arc<dyn Disk> {
        let disk = SimDisk::new();
        disk.open(source(), OpenMode::CreateNew(0o600)).unwrap().write_at(bytes, 0).unwrap();
        Arc::new(disk)
    }

    fn content(db: &bolt::Db) -> BTreeMap<Vec<u8>, Vec<Record>> {
        let record = |(key, value): (&[u8], bolt::Value<'_>)| (key.to_vec(), value.data().unwrap().to_vec());
        let tx = db.read();
        let buckets = tx.buckets().map(Result::unwrap);
        buckets
            .map(|(name, bucket)| (name.to_vec(), bucket.iter().map(Result::unwrap).map(record).collect()))
            .collect()
    }

    /// Copies in small steps, and commits `write` twice before each step so that pages are reused. Returns `None` if
    /// the copy must start again, and otherwise whether it equals the source.
    fn copy_while(write: impl Fn(&mut bolt::WriteTx<'_>, u64)) -> Option<bool> {
        let disk = disk_with(&snapshot()[..122_880]);
        let open = |path| bolt::Db::open(disk.clone(), path, bolt::Options::default()).unwrap();
        let (member, file) = (open(source()), disk.open(source(), OpenMode::Read).unwrap());
        let mut commits = 0;
        let is_done = copy_steps(&disk, Path::new("copy"), |after| {
            for _ in 0..2 {
                let mut tx = member.write().unwrap();
                commits += 1;
                write(&mut tx, commits);
                tx.commit().unwrap();
            }
            read_step(&*file, source(), after, SMALL_STEP_BYTES)
        });
        is_done.unwrap().then(|| content(&open(Path::new("copy"))) == content(&member))
    }

    fn put(tx: &mut bolt::WriteTx<'_>, bucket: BucketId, key: &[u8], value: &[u8]) {
        put_all(tx, bucket.name(), &[(key.to_vec(), value.to_vec())]).unwrap();
    }

    #[test]
    fn the_copy_equals_the_last_transaction_that_was_read() {
        let copied = copy_while(|tx, number| {
            put(tx, BucketId::Key, &(1000 + number).to_be_bytes(), &[7; 300]);
            put(tx, BucketId::Meta, schema::CONSISTENT_INDEX, &number.to_be_bytes());
        });
        assert_eq!(copied, Some(true));
    }

    #[test]
    fn a_compaction_restarts_the_copy() {
        for began in [1, 7] {
            let copied = copy_while(|tx, number| {
                if number >= began {
                    put(tx, BucketId::Meta, schema::SCHEDULED_COMPACT_REVISION, &500_u64.to_be_bytes());
                }
            });
            assert_eq!(copied, None, "began with commit {began}");
        }
    }

    #[test]
    fn overwritten_pages_never_cause_a_panic_or_an_endless_loop() {
        let whole = snapshot();
        let config = ProptestConfig {
            cases: 200,
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        };
        let changes = prop::collection::vec((2..30_usize, 0..64_usize, 0..40_u8), 1..6);
        proptest!(config, |(changes in changes)| {
            let mut bytes = whole.clone();
            changes.iter().for_each(|(page, offset, byte)| bytes[page * 4096 + offset] = *byte);
            let file = disk_with(&bytes).open(source(), OpenMode::Read).unwrap();
            match read_step(&*file, source(), &[], usize::MAX) {
                Ok(step) => prop_assert!(step.other_buckets.is_some()),
                Err(failure) => prop_assert!(failure.to_string().starts_with("source cannot be read: ")),
            }
        });
    }
}

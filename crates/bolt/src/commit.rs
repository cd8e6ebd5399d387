//! Commits a write transaction, turning its modified nodes into a durable new state.
//!
//! 1. Merge nodes that lost keys ([`crate::rebalance`]), handling child buckets before their parents.
//! 2. Split nodes into pages and assign page ids. Child buckets come before their parents and leaves before branches,
//!    so that each parent can store the new ids of its children.
//! 3. If a sweep is emptying the end of the file, drop the free pages there. Serialise the freelist if it is persisted.
//! 4. Grow the file and its memory map.
//! 5. Write the pages, combining adjacent pages and starting writeback periodically. Then fsync. Leaves come first, in
//!    ascending order. Pages that store checksums follow, each after its children.
//! 6. Write the meta page with the checksum of the root, and fsync again.
//! 7. Publish the new state to readers.
//!
//! Pages that are reachable from the previous state are never overwritten, so a crash before step 6 completes leaves
//! that state intact. A failure in steps 1 to 3 rolls the transaction back. An I/O failure in steps 4 to 6 also poisons
//! the database, because the contents of the disk are then unknown.
//!
//! Source: bbolt `tx.go` (`Commit`), `node.go` (`spill`, `split`), `bucket.go` (`spill`), `db.go` (`grow`).

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use env::{Mapping, cpu_cache};

use crate::db::{Checksums, Db, Writer, map_len};
use crate::error::Error;
use crate::format::{
    BUCKET_HEADER_BYTES, Checksum, FREELIST_NOT_PERSISTED, Link, MAX_ELEMENTS, PAGE_HEADER_BYTES, PageId,
    Seal, Table, freelist_image, freelist_pages,
};
use crate::freelist::Span;
use crate::node::{Body, BranchEntry, Location, NodeId};
use crate::snapshot::Snapshot;
use crate::write::{BucketIndex, NewValue, Trees, WriteTx};

/// Statistics of one commit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommitStats {
    /// The id of the committed transaction, or of the previous one if there was nothing to commit.
    pub txid: u64,
    /// The number of pages written, excluding the meta page.
    pub pages: u64,
    /// The number of write calls for those pages.
    pub writes: u64,
    /// The time spent merging nodes. Zero unless [`crate::Options::clock`] is set.
    pub rebalance: Duration,
    /// The time spent splitting nodes. Zero unless [`crate::Options::clock`] is set.
    pub spill: Duration,
    /// The time spent writing and fsyncing. Zero unless [`crate::Options::clock`] is set.
    pub write: Duration,
}

/// A node with at most this many elements is never split, regardless of its size.
const MIN_SPLIT_ELEMENTS: usize = 4;
/// The minimum number of elements on each side of a node split.
const MIN_SIDE_ELEMENTS: usize = 2;
/// The file grows in steps of this size.
pub(crate) const GROWTH_BYTES: u64 = 16 << 20;
/// Adjacent pages are combined into one write of up to about this many bytes.
const WRITE_BYTES: usize = 256 << 10;
/// A commit starts writeback each time it has written this many bytes to the page cache. Otherwise the commit's final
/// fsync would have to flush all dirty pages at once, and would delay the fsyncs of the WAL and other files. In one
/// measurement, flushing 11 MB took 12 ms, during which no client write was acknowledged.
const WRITEBACK_BYTES: usize = 256 << 10;
/// While one page is serialised, the values of this many following pages are prefetched into the CPU cache.
const PAGES_AHEAD: usize = 2;

/// A page to write: its position in the file, and the range of a node's entries that it holds.
struct Output {
    id: PageId,
    pages: u64,
    node: NodeId,
    entries: Range<usize>,
    has_table: bool,
}

/// One of the pages into which a node was split: its first key and its page id.
struct Piece {
    key: (Location, u16),
    id: PageId,
}

impl WriteTx<'_> {
    /// Makes the changes durable and visible to readers. Writes nothing if there are no changes.
    pub fn commit(mut self) -> Result<CommitStats, Error> {
        let old_mark = self.trees.meta.high_water;
        if !self.trees.changed() && self.writer.freelist.surplus(old_mark).is_none() {
            return Ok(CommitStats { txid: self.trees.meta.txid - 1, ..CommitStats::default() });
        }
        self.commit_even_if_empty()
    }

    /// Like [`WriteTx::commit`], but writes a new meta page even if there are no changes.
    pub fn commit_even_if_empty(mut self) -> Result<CommitStats, Error> {
        let db = self.db;
        let old_mark = self.trees.meta.high_water;
        let mut spill = Spill::new(&mut self.writer);
        let prepared = spill.prepare(db, &mut self.trees);
        let Spill { outputs, allocated, surplus, freelist_page, .. } = spill;
        let finished = prepared.and_then(|stats| {
            let mut write = Write { db, writer: &mut self.writer, trees: &self.trees };
            let write_time = db.timer();
            let map = poison(db, write.grow())?;
            let (mut stats, seal) = poison(db, write.pages(outputs, freelist_page, stats))?;
            stats.write = write_time();
            Ok((map, seal, stats))
        });
        match finished {
            Ok((map, seal, stats)) => {
                self.publish(map, seal, &allocated);
                Ok(stats)
            }
            Err(error) => {
                // The commit failed, so undo its page allocations. Pages below the old high-water mark return to the
                // freelist. Pages that the commit added above that mark need no action, because the raised high-water
                // mark is discarded with the transaction.
                let mark = surplus.map_or(old_mark, |(first, _)| first);
                let taken = allocated.into_iter().filter(|(start, _)| *start < mark);
                for (start, count) in taken.chain(surplus) {
                    self.writer.freelist.give(start, count);
                }
                Err(error)
            }
        }
    }

    fn publish(&mut self, map: Arc<dyn Mapping>, seal: Seal, allocated: &[Span]) {
        let shared = &self.db.shared;
        let meta = self.trees.meta;
        let verified =
            self.trees.nodes.base.verified.covering(meta.high_water).without_damage_of(&self.trees.discarded);
        allocated.iter().for_each(|(id, _)| verified.remove(*id));
        let snapshot = Arc::new(Snapshot::new(map, Some(shared.file.clone()), (meta, seal), verified));
        self.writer.older_bytes = self.trees.nodes.base.size_bytes();
        self.trees.nodes.base = snapshot.clone();
        let oldest_reader = shared.versions.lock().publish(snapshot.clone());
        let freed = std::mem::take(&mut self.trees.freed);
        if let Some(check) = &mut self.writer.check {
            check.commit(meta.txid, meta.high_water, allocated, &freed);
        }
        self.writer.freelist.commit(meta.txid, freed, allocated, oldest_reader);
        self.db.count_pages(&self.writer.freelist);
        if shared.verify {
            crate::check::assert_consistent(&snapshot, &self.writer.freelist);
        }
    }
}

/// Returns `result`. If it is an I/O error, also poisons the database so that it rejects further writes.
pub(crate) fn poison<T>(db: &Db, result: Result<T, Error>) -> Result<T, Error> {
    if matches!(result, Err(Error::Io { .. })) {
        db.shared.poisoned.store(true, Ordering::Release);
    }
    result
}

impl Trees {
    fn changed(&self) -> bool {
        !self.freed.is_empty() || self.buckets.iter().any(|bucket| bucket.changed())
    }
}

/// The state of the commit phase that splits nodes into pages, assigns page ids and serialises the freelist.
struct Spill<'a> {
    writer: &'a mut Writer,
    outputs: Vec<Output>,
    allocated: Vec<Span>,
    /// The free pages at the end of the file that this commit removes from the database by lowering the high-water
    /// mark.
    surplus: Option<Span>,
    /// The page id and contents of the serialised freelist.
    freelist_page: Option<(PageId, Vec<u8>)>,
}

impl<'a> Spill<'a> {
    fn new(writer: &'a mut Writer) -> Self {
        Self { writer, outputs: Vec::new(), allocated: Vec::new(), surplus: None, freelist_page: None }
    }

    fn prepare(&mut self, db: &Db, trees: &mut Trees) -> Result<CommitStats, Error> {
        let mut stats = CommitStats { txid: trees.meta.txid, ..CommitStats::default() };
        let time = db.timer();
        for bucket in (0..trees.buckets.len()).rev() {
            trees.rebalance(bucket)?;
        }
        stats.rebalance = time();
        let time = db.timer();
        for bucket in (0..trees.buckets.len()).rev() {
            self.spill_bucket(trees, bucket)?;
        }
        self.surplus = self.writer.freelist.surplus(trees.meta.high_water);
        if let Some(surplus) = self.surplus {
            self.writer.freelist.forget(surplus);
            trees.meta.high_water = surplus.0;
        }
        self.write_freelist(db, trees);
        // The sort is stable, so the pages with tables keep the order in which they were created: children first.
        self.outputs.sort_by_key(|output| if output.has_table { PageId::MAX } else { output.id });
        stats.spill = time();
        Ok(stats)
    }

    /// Allocates `count` contiguous pages, from the freelist or by raising the high-water mark.
    fn allocate(&mut self, trees: &mut Trees, count: u64) -> PageId {
        let id = self.writer.freelist.take(count).unwrap_or_else(|| {
            let id = trees.meta.high_water;
            trees.meta.high_water += count;
            id
        });
        self.allocated.push((id, count));
        id
    }

    fn spill_bucket(&mut self, trees: &mut Trees, bucket: BucketIndex) -> Result<(), Error> {
        if !trees.buckets[bucket].changed() {
            return Ok(());
        }
        let is_root = bucket == 0;
        if let Some(root) = trees.buckets[bucket].root {
            if !is_root && trees.fits_inline(root) {
                return self.spill_inline(trees, bucket, root);
            }
            let fill_percent = trees.buckets[bucket].fill_percent;
            trees.buckets[bucket].header.root = self.spill_root(trees, root, fill_percent);
        }
        let header = trees.buckets[bucket].header;
        if is_root {
            trees.meta.root = header.root;
            trees.meta.root_sequence = header.sequence;
            return Ok(());
        }
        if header.root == 0 {
            // The bucket is inline, and only its sequence counter changed.
            let root = trees.root_node(bucket)?;
            return self.spill_inline(trees, bucket, root);
        }
        store_header(trees, bucket, &header.to_bytes(), &[])
    }

    fn spill_inline(&mut self, trees: &mut Trees, bucket: BucketIndex, root: NodeId) -> Result<(), Error> {
        let size = trees.nodes[root].body.size();
        let mut image = vec![0; size];
        trees.nodes.write_page(root, 0..trees.nodes[root].body.len(), 0, 0, &mut image);
        trees.free_origin(root);
        trees.buckets[bucket].header.root = 0;
        let header = trees.buckets[bucket].header.to_bytes();
        store_header(trees, bucket, &header, &image)
    }

    /// Splits the modified nodes of a tree into pages, and adds branch levels on top until a single root page remains.
    /// Returns the id of that page.
    fn spill_root(&mut self, trees: &mut Trees, root: NodeId, fill_percent: f32) -> PageId {
        let mut pieces = self.spill_node(trees, root, fill_percent);
        while pieces.len() > 1 {
            let entries = pieces.iter().map(branch_entry).collect();
            let above = trees.nodes.add(Body::Branch(entries), None);
            pieces = self.split(trees, above, fill_percent);
        }
        pieces[0].id
    }

    /// Splits a node's loaded children into pages, and then the node itself. The recursion is bounded, because nodes
    /// are only loaded up to a maximum depth.
    fn spill_node(&mut self, trees: &mut Trees, node: NodeId, fill_percent: f32) -> Vec<Piece> {
        if let Body::Branch(entries) = &mut trees.nodes[node].body {
            let old = std::mem::take(entries);
            let mut new = Vec::with_capacity(old.len() + 4);
            for entry in old {
                match entry.node {
                    None => new.push(entry),
                    Some(child) => {
                        new.extend(self.spill_node(trees, child, fill_percent).iter().map(branch_entry));
                    }
                }
            }
            trees.nodes[node].body = Body::Branch(new);
        }
        trees.free_origin(node);
        self.split(trees, node, fill_percent)
    }

    /// Splits a node into pages and allocates their ids.
    fn split(&mut self, trees: &mut Trees, node: NodeId, fill_percent: f32) -> Vec<Piece> {
        let page_size = trees.nodes.base.page_size();
        let threshold = (page_size as f64 * f64::from(fill_percent)) as usize;
        let mut pieces = Vec::new();
        let count = trees.nodes[node].body.len();
        let mut rest_size = trees.nodes[node].body.size();
        let mut start = 0;
        loop {
            let (end, size) = next_piece(&trees.nodes[node].body, start, rest_size, page_size, threshold);
            rest_size -= size - PAGE_HEADER_BYTES;
            let key =
                if count > 0 { trees.nodes.key_location(node, start) } else { (Location::in_file(0), 0) };
            let pages = size.div_ceil(page_size) as u64;
            let id = self.allocate(trees, pages);
            let has_table = trees.nodes[node].body.has_table(start..end);
            self.outputs.push(Output { id, pages, node, entries: start..end, has_table });
            pieces.push(Piece { key, id });
            start = end;
            if start == count {
                return pieces;
            }
        }
    }

    fn write_freelist(&mut self, db: &Db, trees: &mut Trees) {
        if let Some(span) = db.freelist_span(&trees.nodes.base) {
            trees.freed.push(span);
        }
        if db.shared.no_freelist_sync {
            trees.meta.freelist = FREELIST_NOT_PERSISTED;
            return;
        }
        // Compute the size of the freelist before allocating pages for it. The allocation can only shorten the list, so
        // the computed size is sufficient.
        let page_size = trees.nodes.base.page_size();
        let freed: u64 = trees.freed.iter().map(|(_, count)| count).sum();
        let listed = self.writer.freelist.free_count() + self.writer.freelist.pending_count() + freed;
        let pages = freelist_pages(listed as usize, page_size);
        let id = self.allocate(trees, pages as u64);
        let ids = self.writer.freelist.all_ids(&trees.freed);
        self.freelist_page = Some((id, freelist_image(&ids, id, pages, page_size)));
        trees.meta.freelist = id;
    }
}

fn branch_entry(piece: &Piece) -> BranchEntry {
    BranchEntry { location: piece.key.0, key_len: piece.key.1, node: None, child: Link::unchecked(piece.id) }
}

fn store_header(trees: &mut Trees, bucket: BucketIndex, header: &[u8], image: &[u8]) -> Result<(), Error> {
    let (parent, name) = (trees.buckets[bucket].parent, std::mem::take(&mut trees.buckets[bucket].name));
    trees.put(parent, &name, NewValue::Bucket(header, image))
}

/// Decides which entries go into the page that starts at entry `start`. Returns the index after the page's last entry,
/// and the page's size in bytes. `rest_size` is the size that all entries from `start` onwards would have as one page.
fn next_piece(
    body: &Body,
    start: usize,
    rest_size: usize,
    page_size: usize,
    threshold: usize,
) -> (usize, usize) {
    match fits_one_page(body.len() - start, rest_size, page_size) {
        true => (body.len(), rest_size),
        false => split_point(body, start, threshold),
    }
}

/// Returns the number of pages that a node will occupy after it is split.
pub(crate) fn page_count(body: &Body, page_size: usize, threshold: usize) -> usize {
    let (mut pages, mut start, mut rest_size) = (0, 0, body.size());
    while start < body.len() {
        let (end, size) = next_piece(body, start, rest_size, page_size, threshold);
        pages += size.div_ceil(page_size);
        rest_size -= size - PAGE_HEADER_BYTES;
        start = end;
    }
    pages
}

fn fits_one_page(count: usize, size: usize, page_size: usize) -> bool {
    count <= MIN_SPLIT_ELEMENTS || (size <= page_size && count <= MAX_ELEMENTS)
}

/// Decides where to end the page that starts at entry `start`, when the remaining entries need more than one page.
/// Returns the index after the page's last entry, and the page's size in bytes.
fn split_point(body: &Body, start: usize, threshold: usize) -> (usize, usize) {
    let mut size = PAGE_HEADER_BYTES;
    let last = (body.len() - MIN_SIDE_ELEMENTS).min(start + MAX_ELEMENTS);
    let mut end = start;
    while end < last {
        let entry = body.entry_size(end);
        if end - start >= MIN_SIDE_ELEMENTS && size + entry > threshold {
            break;
        }
        size += entry;
        end += 1;
    }
    (end, size)
}

impl Trees {
    /// Records that this transaction frees the pages from which the node was loaded.
    pub(crate) fn free_origin(&mut self, node: NodeId) {
        self.freed.extend(self.nodes[node].origin.take());
    }

    /// Returns whether a bucket with this root can be stored inline in its parent.
    fn fits_inline(&self, root: NodeId) -> bool {
        let node = &self.nodes[root];
        match &node.body {
            Body::Leaf(entries) => {
                node.body.size() <= self.nodes.base.page_size() / 4
                    && !entries.iter().any(|entry| entry.is_bucket)
            }
            Body::Branch(_) => false,
        }
    }
}

const _: () = assert!(BUCKET_HEADER_BYTES == PAGE_HEADER_BYTES);

/// The state of the commit phase that grows the file, and then writes and fsyncs the pages and the meta page.
struct Write<'a> {
    db: &'a Db,
    writer: &'a mut Writer,
    trees: &'a Trees,
}

impl Write<'_> {
    /// Grows the file to include the new high-water mark, and returns a map that covers it.
    fn grow(&mut self) -> Result<Arc<dyn Mapping>, Error> {
        let (old, new) = (&self.trees.nodes.base, &self.trees.meta);
        let page_size = old.page_size() as u64;
        let needed = new.high_water * page_size;
        let mut map = old.map.clone();
        if needed > map.len() as u64 {
            let bytes = map_len(needed);
            map = self.db.shared.file.map(bytes as usize).map_err(|source| Error::Map { bytes, source })?;
            if needed > map.len() as u64 {
                let source = std::io::Error::from(std::io::ErrorKind::FileTooLarge);
                return Err(Error::Map { bytes, source });
            }
        }
        // As in bbolt, a small file grows to the size of its memory map, which doubles each time. A large file grows in
        // steps of `GROWTH_BYTES`.
        let target = needed + page_size;
        let mut locked = self.writer.file_len;
        if new.high_water > old.meta.high_water && self.writer.file_len < target {
            let len = if map.len() as u64 <= GROWTH_BYTES { map.len() as u64 } else { target + GROWTH_BYTES };
            let len = len.max(needed);
            let file = &self.db.shared.file;
            file.set_len(len).map_err(io("extend the file"))?;
            if !self.db.shared.no_sync {
                file.sync_all().map_err(io("sync the extended file"))?;
            }
            self.writer.file_len = len;
        }

        if self.db.shared.lock_memory {
            // Unlock the old map first. Otherwise its pages would count twice against the locked memory limit.
            if !Arc::ptr_eq(&map, &old.map) {
                old.map.unlock();
                locked = 0;
            }
            let bytes = self.writer.file_len;
            if bytes > locked {
                let result = map.extend_lock(locked as usize, bytes as usize);
                result.map_err(|source| Error::LockMemory { bytes, source })?;
            }
        }
        Ok(map)
    }

    fn pages(
        &mut self,
        outputs: Vec<Output>,
        freelist_page: Option<(PageId, Vec<u8>)>,
        mut stats: CommitStats,
    ) -> Result<(CommitStats, Seal), Error> {
        let page_size = self.trees.nodes.base.page_size();
        let file = self.db.shared.file.clone();
        if let Some(check) = &mut self.writer.check {
            check.keep_only(&self.db.shared.versions.lock().reader_txids());
        }

        let mut dirty_bytes = 0;
        let mut write = |bytes: &[u8], id: PageId| -> Result<(), Error> {
            if bytes.is_empty() {
                return Ok(());
            }
            let pages = (bytes.len() / page_size) as u64;
            if let Some(check) = &self.writer.check {
                check.assert_unreachable((id, pages));
            }

            stats.writes += 1;
            stats.pages += pages;
            file.write_at(bytes, id * page_size as u64).map_err(io("write pages"))?;
            dirty_bytes += bytes.len();
            if dirty_bytes >= WRITEBACK_BYTES && self.db.shared.periodic_writeback.load(Ordering::Relaxed) {
                dirty_bytes = 0;
                file.write_out().map_err(io("flush pages to disk"))?;
            }
            Ok(())
        };
        // The first `used` bytes of the buffer hold adjacent pages that have yet to be written, starting at page
        // `start`.
        let mut buffer = std::mem::take(&mut self.writer.buffer);
        let (mut start, mut end, mut used) = (0, 0, 0);
        let nodes = &self.trees.nodes;
        let mut written = HashMap::with_capacity(outputs.len());
        for output in
            cpu_cache::ahead(&outputs, PAGES_AHEAD, |next| nodes.prefetch(next.node, next.entries.clone()))
        {
            let bytes = output.pages as usize * page_size;
            if output.id != end || used + bytes > WRITE_BYTES {
                write(&buffer[..used], start)?;
                (start, used) = (output.id, 0);
            }
            end = output.id + output.pages;
            if buffer.len() < used + bytes {
                buffer.resize(used + bytes, 0);
            }
            let page = &mut buffer[used..used + bytes];
            nodes.write_page(output.node, output.entries.clone(), output.id, output.pages as u32 - 1, page);
            let table = match output.has_table {
                true => nodes.write_table(output.node, output.entries.clone(), &written, page),
                false => Table::None,
            };
            written.insert(output.id, Checksum::of(page, page_size, table));
            used += bytes;
        }
        write(&buffer[..used], start)?;
        if let Some((id, image)) = &freelist_page {
            write(image, *id)?;
        }
        if stats.writes > 0 {
            self.sync("sync pages")?;
        }

        let meta = &self.trees.meta;
        let seal = match self.db.shared.checksums {
            Checksums::On => Seal {
                // The root page was either written above or is unchanged.
                root: written.get(&meta.root).copied().or(nodes.base.seal.root),
                freelist: freelist_page.map(|(_, image)| Checksum::of(&image, page_size, Table::None)),
            },
            Checksums::Off => Seal::default(),
        };
        let id = meta.txid % 2;
        let mut page = meta.page(id);
        seal.write(&mut page);
        self.writer.freelist.points.write(&mut page);
        file.write_at(&page, id * page_size as u64).map_err(io("write the meta page"))?;
        let sync_time = self.db.timer();
        self.sync("sync the meta page")?;
        self.writer.last_meta_sync = sync_time();

        buffer.truncate(WRITE_BYTES);
        buffer.shrink_to(WRITE_BYTES);
        self.writer.buffer = buffer;
        Ok((stats, seal))
    }

    fn sync(&self, action: &'static str) -> Result<(), Error> {
        if self.db.shared.no_sync { Ok(()) } else { self.db.shared.file.sync_data().map_err(io(action)) }
    }
}

fn io(action: &'static str) -> impl Fn(std::io::Error) -> Error {
    move |source| Error::Io { action, source }
}

//! Nodes: the in-memory form of the pages that a write transaction modifies.
//!
//! A node is a list of small fixed-size entries that do not contain the keys and values. Instead, each entry has a
//! [`Location`] that points either into the mapped page it was read from, which does not change during the transaction,
//! or into the transaction's [`Arena`]. As in the file, a value directly follows its key. A large value can instead be
//! held by reference in the arena (a *shared* value). The key is then followed by the value's index in the arena's list
//! of shared values.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::format::{
    BucketHeader, CHECKSUM_BYTES, Checksum, ELEMENT_BYTES, FLAG_BRANCH, FLAG_LEAF, Link, PAGE_HEADER_BYTES,
    Page, PageError, PageFault, PageHeader, PageId, Table, table_entry_at, u64_at, write_branch_element,
    write_leaf_element,
};
use crate::snapshot::Snapshot;

/// The address of a key or value. If the top bit is clear, it is a file offset. If it is set, the remaining bits are an
/// arena chunk index and an offset within that chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Location(u64);

const IN_ARENA: u64 = 1 << 63;

impl Location {
    pub(crate) fn in_file(offset: usize) -> Self {
        Self(offset as u64)
    }

    /// Returns the location `count` bytes after this one.
    pub(crate) fn plus(self, count: usize) -> Self {
        Self(self.0 + count as u64)
    }
}

/// Stores the keys and values that a transaction has put, in chunks that are filled in order.
#[derive(Default)]
pub(crate) struct Arena {
    chunks: Vec<Vec<u8>>,
    /// Values that are held by reference, and only copied when their page is written.
    shared: Vec<Bytes>,
    /// Empty chunks kept from earlier transactions.
    spare: Vec<Vec<u8>>,
}

const CHUNK_BYTES: usize = 256 * 1024;
const SPARE_CHUNKS: usize = 8;
/// The maximum capacity that the list of values held by reference (`Arena::shared`) keeps between transactions.
const SPARE_SHARED: usize = 16 * 1024;

impl Arena {
    /// Appends a key and its value.
    pub(crate) fn push(&mut self, parts: &[&[u8]]) -> Location {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        let full = self.chunks.last().is_none_or(|chunk| chunk.capacity() - chunk.len() < len);
        if full {
            let chunk = match self.spare.pop() {
                Some(chunk) if len <= chunk.capacity() => chunk,
                _ => Vec::with_capacity(len.max(CHUNK_BYTES)),
            };
            self.chunks.push(chunk);
        }
        let index = self.chunks.len() - 1;
        let chunk = &mut self.chunks[index];
        let location = Location(IN_ARENA | (index as u64) << 32 | chunk.len() as u64);
        for part in parts {
            chunk.extend_from_slice(part);
        }
        location
    }

    /// Appends a key, and keeps a reference to its value instead of copying it.
    pub(crate) fn push_shared(&mut self, key: &[u8], value: &Bytes) -> Location {
        let number = self.shared.len() as u64;
        self.shared.push(value.clone());
        self.push(&[key, &number.to_le_bytes()])
    }

    /// Returns a value that is held by reference. `location` is where the value's index in `self.shared` is stored.
    fn shared(&self, location: Location) -> &[u8] {
        &self.shared[u64_at(self.bytes(location, 8), 0) as usize]
    }

    fn bytes(&self, location: Location, len: usize) -> &[u8] {
        let chunk = ((location.0 & !IN_ARENA) >> 32) as usize;
        let at = (location.0 & u64::from(u32::MAX)) as usize;
        &self.chunks[chunk][at..at + len]
    }

    /// Empties the arena, keeping some memory for the next transaction.
    pub(crate) fn clear(&mut self) {
        self.shared.clear();
        self.shared.shrink_to(SPARE_SHARED);
        for mut chunk in self.chunks.drain(..) {
            if self.spare.len() < SPARE_CHUNKS && chunk.capacity() == CHUNK_BYTES {
                chunk.clear();
                self.spare.push(chunk);
            }
        }
    }
}

/// A key with its value in a leaf node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeafEntry {
    pub(crate) location: Location,
    pub(crate) value_len: u32,
    pub(crate) key_len: u16,
    pub(crate) is_bucket: bool,
    /// Whether the value is held by reference in [`Arena::shared`] instead of being stored after the key. Never set for
    /// a bucket.
    pub(crate) is_shared: bool,
}

const _: () = assert!(size_of::<LeafEntry>() == 16, "leaf nodes hold many entries, so keep them small");

impl LeafEntry {
    fn len(&self) -> usize {
        usize::from(self.key_len) + self.value_len as usize
    }

    /// Returns the location of the bytes after the key. They hold the value or, if `is_shared` is set, the value's
    /// index in the arena's list of values held by reference.
    pub(crate) fn value_location(&self) -> Location {
        self.location.plus(usize::from(self.key_len))
    }
}

/// A child in a branch node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BranchEntry {
    pub(crate) location: Location,
    pub(crate) key_len: u16,
    /// The child's node, if it is in memory.
    pub(crate) node: Option<NodeId>,
    /// The child's page. Ignored if `node` is set. A page that this transaction writes has no checksum here, because it
    /// is not known until the page is serialised.
    pub(crate) child: Link,
}

/// The index of a node within its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NodeId(u32);

/// A page that has been loaded into memory for modification.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) body: Body,
    /// The first page id and the page count of the pages from which the node was loaded. `None` if the node is new,
    /// came from an inline bucket, or has already freed its pages.
    pub(crate) origin: Option<(PageId, u64)>,
    /// Set when an entry was deleted, so the node may need to be merged with a sibling.
    pub(crate) unbalanced: bool,
}

/// The entries of a node, sorted by key.
#[derive(Debug)]
pub(crate) enum Body {
    Leaf(Vec<LeafEntry>),
    Branch(Vec<BranchEntry>),
}

impl Body {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Leaf(entries) => entries.len(),
            Self::Branch(entries) => entries.len(),
        }
    }

    /// Returns the size of the node when serialised as a single page.
    pub(crate) fn size(&self) -> usize {
        PAGE_HEADER_BYTES + (0..self.len()).map(|index| self.entry_size(index)).sum::<usize>()
    }

    /// Returns the number of bytes that one entry occupies in a page, including its entry in the table of checksums.
    pub(crate) fn entry_size(&self, index: usize) -> usize {
        ELEMENT_BYTES
            + match self {
                Self::Leaf(entries) => {
                    entries[index].len() + CHECKSUM_BYTES * usize::from(entries[index].is_bucket)
                }
                Self::Branch(entries) => usize::from(entries[index].key_len) + CHECKSUM_BYTES,
            }
    }

    /// Returns whether a page with the entries in `range` ends in a table of checksums.
    pub(crate) fn has_table(&self, range: std::ops::Range<usize>) -> bool {
        match self {
            Self::Leaf(entries) => entries[range].iter().any(|entry| entry.is_bucket),
            Self::Branch(_) => true,
        }
    }

    fn key_location(&self, index: usize) -> (Location, u16) {
        match self {
            Self::Leaf(entries) => (entries[index].location, entries[index].key_len),
            Self::Branch(entries) => (entries[index].location, entries[index].key_len),
        }
    }
}

/// All nodes of a transaction, and the storage that their entries point into.
pub(crate) struct Nodes {
    pub(crate) base: Arc<Snapshot>,
    pub(crate) arena: Arena,
    list: Vec<Node>,
    /// The checksums of the root pages of the buckets in the loaded leaves. A [`LeafEntry`] has no space for them.
    bucket_roots: HashMap<PageId, Checksum>,
}

impl std::ops::Index<NodeId> for Nodes {
    type Output = Node;

    fn index(&self, id: NodeId) -> &Node {
        &self.list[id.0 as usize]
    }
}

impl std::ops::IndexMut<NodeId> for Nodes {
    fn index_mut(&mut self, id: NodeId) -> &mut Node {
        &mut self.list[id.0 as usize]
    }
}

impl Nodes {
    pub(crate) fn new(base: Arc<Snapshot>, arena: Arena) -> Self {
        Self { base, arena, list: Vec::new(), bucket_roots: HashMap::new() }
    }

    pub(crate) fn add(&mut self, body: Body, origin: Option<(PageId, u64)>) -> NodeId {
        self.list.push(Node { body, origin, unbalanced: false });
        NodeId(self.list.len() as u32 - 1)
    }

    /// Loads a page as a node. Its checksum is always verified, because the commit will compute a new one over these
    /// bytes, and that would hide any damage for good.
    pub(crate) fn load(&mut self, link: Link) -> Result<NodeId, PageError> {
        self.base.verify(link)?;
        let (header, bytes) = self.base.raw(link.id)?;
        let page = Page::of(bytes, header, link)?;
        let body = entries_of(&page, Location::in_file(link.id as usize * self.base.page_size()))?;
        if let Body::Leaf(entries) = &body {
            for (index, _) in entries.iter().enumerate().filter(|(_, entry)| entry.is_bucket) {
                let root = page.bucket_link(index)?;
                self.bucket_roots.extend(root.checksum.map(|checksum| (root.id, checksum)));
            }
        }
        Ok(self.add(body, Some((link.id, u64::from(header.overflow) + 1))))
    }

    /// Returns the link to the root page of the bucket in an entry of a leaf node. Its id is 0 if the bucket is inline.
    pub(crate) fn bucket_link(&self, entry: &LeafEntry) -> Link {
        let id = BucketHeader::parse(self.value(entry), 0).map_or(0, |header| header.root);
        Link { id, checksum: self.bucket_roots.get(&id).copied() }
    }

    /// Loads the page of an inline bucket as a node.
    pub(crate) fn load_inline(&mut self, location: Location, len: usize) -> Result<NodeId, PageError> {
        let page = Page::inline(self.bytes(location, len), 0)?;
        let body = entries_of(&page, location)?;
        Ok(self.add(body, None))
    }

    #[inline]
    pub(crate) fn bytes(&self, location: Location, len: usize) -> &[u8] {
        if location.0 & IN_ARENA != 0 {
            self.arena.bytes(location, len)
        } else {
            self.base.bytes(location.0 as usize, len)
        }
    }

    pub(crate) fn key(&self, (location, len): (Location, u16)) -> &[u8] {
        self.bytes(location, usize::from(len))
    }

    /// Returns key `index` of a node.
    pub(crate) fn key_of(&self, id: NodeId, index: usize) -> &[u8] {
        self.key(self[id].body.key_location(index))
    }

    /// Returns the location and length of key `index` of a node.
    pub(crate) fn key_location(&self, id: NodeId, index: usize) -> (Location, u16) {
        self[id].body.key_location(index)
    }

    pub(crate) fn value(&self, entry: &LeafEntry) -> &[u8] {
        match entry.is_shared {
            true => self.arena.shared(entry.value_location()),
            false => self.bytes(entry.value_location(), entry.value_len as usize),
        }
    }

    /// Returns `Ok` with the index of `key` in a node, or `Err` with the index at which it would be inserted.
    pub(crate) fn search(&self, id: NodeId, key: &[u8]) -> Result<usize, usize> {
        match &self[id].body {
            Body::Leaf(entries) => {
                entries.binary_search_by(|entry| self.key((entry.location, entry.key_len)).cmp(key))
            }
            Body::Branch(entries) => {
                entries.binary_search_by(|entry| self.key((entry.location, entry.key_len)).cmp(key))
            }
        }
    }

    /// Returns the index of the child whose subtree covers `key`. For branch nodes only.
    pub(crate) fn child_index(&self, id: NodeId, key: &[u8]) -> usize {
        self.search(id, key).unwrap_or_else(|index| index.saturating_sub(1))
    }

    /// Prefetches the values of the entries in `range` into the CPU cache, if those values are held by reference.
    pub(crate) fn prefetch(&self, node: NodeId, range: std::ops::Range<usize>) {
        if let Body::Leaf(entries) = &self[node].body {
            let shared = entries[range].iter().filter(|entry| entry.is_shared);
            shared.for_each(|entry| env::cpu_cache::prefetch(self.value(entry)));
        }
    }

    /// Serialises the entries in `range` as page `id`. The buffer `page` includes the overflow pages.
    pub(crate) fn write_page(
        &self,
        node: NodeId,
        range: std::ops::Range<usize>,
        id: PageId,
        overflow: u32,
        page: &mut [u8],
    ) {
        let count = range.len();
        let body = &self[node].body;
        let flags = if matches!(body, Body::Leaf(_)) { FLAG_LEAF } else { FLAG_BRANCH };
        PageHeader { id, flags, count: count as u16, overflow }.write(page);
        let mut position = PAGE_HEADER_BYTES + ELEMENT_BYTES * count;
        // Keys and values that are contiguous in memory form a run, which is copied in one operation. A value that is
        // held by reference (`is_shared`) is stored elsewhere, so it ends the run.
        let mut run: Option<(Location, usize)> = None;
        let mut write = position;
        let mut flush = |page: &mut [u8], run: Option<(Location, usize)>, shared_value: &[u8]| {
            let run = run.map_or(&[][..], |(location, len)| self.bytes(location, len));
            for bytes in [run, shared_value] {
                page[write..write + bytes.len()].copy_from_slice(bytes);
                write += bytes.len();
            }
        };
        for (index, at) in range.enumerate() {
            let (location, len, shared_value) = match body {
                Body::Leaf(entries) => {
                    let entry = &entries[at];
                    let key_len = usize::from(entry.key_len);
                    let value_len = entry.value_len as usize;
                    write_leaf_element(page, index, u32::from(entry.is_bucket), position, key_len, value_len);
                    match entry.is_shared {
                        true => (entry.location, key_len, self.value(entry)),
                        false => (entry.location, entry.len(), &[][..]),
                    }
                }
                Body::Branch(entries) => {
                    let entry = &entries[at];
                    assert!(entry.node.is_none(), "children are written before their parent");
                    write_branch_element(page, index, position, usize::from(entry.key_len), entry.child.id);
                    (entry.location, usize::from(entry.key_len), &[][..])
                }
            };
            position += len + shared_value.len();
            run = match run {
                Some((start, sum)) if start.plus(sum) == location => Some((start, sum + len)),
                other => {
                    flush(page, other, &[]);
                    Some((location, len))
                }
            };
            if !shared_value.is_empty() {
                flush(page, run.take(), shared_value);
            }
        }
        flush(page, run, &[]);
        page[position..].fill(0);
    }

    /// Adds the table of checksums to a page that [`Nodes::write_page`] has serialised. `written` must hold the
    /// checksums of the page's children that this transaction writes.
    pub(crate) fn write_table(
        &self,
        node: NodeId,
        range: std::ops::Range<usize>,
        written: &HashMap<PageId, Checksum>,
        page: &mut [u8],
    ) -> Table {
        let mut table = Table::Complete;
        let mut add = |(index, link): (usize, Link)| {
            let checksum = link.checksum.or_else(|| written.get(&link.id).copied());
            Checksum::write(checksum, page, table_entry_at(page.len(), index));
            if link.id != 0 && !checksum.is_some_and(Checksum::is_complete) {
                table = Table::Partial;
            }
        };
        match &self[node].body {
            Body::Branch(entries) => {
                entries[range].iter().map(|entry| entry.child).enumerate().for_each(&mut add)
            }
            Body::Leaf(entries) => {
                let buckets = entries[range].iter().filter(|entry| entry.is_bucket);
                buckets.map(|entry| self.bucket_link(entry)).enumerate().for_each(&mut add);
            }
        }
        table
    }
}

/// Converts a page that starts at `start` into node entries, and checks that its keys are sorted. Read transactions
/// skip this check. A write transaction needs it: with unsorted keys, a lookup and the following modification could
/// reach different entries.
fn entries_of(page: &Page<'_>, start: Location) -> Result<Body, PageError> {
    let count = page.count();
    for index in 1..count {
        if page.key(index)? <= page.key(index - 1)? {
            return Err(PageFault::KeyOrder { index }.on(page.id()));
        }
    }
    if page.is_leaf() {
        let entry = |index| {
            page.leaf(index).map(|element| LeafEntry {
                location: start.plus(element.position),
                value_len: element.value.len() as u32,
                key_len: element.key.len() as u16,
                is_bucket: element.is_bucket,
                is_shared: false,
            })
        };
        return Ok(Body::Leaf((0..count).map(entry).collect::<Result<_, _>>()?));
    }
    if count == 0 {
        return Err(PageFault::Empty.on(page.id()));
    }
    let entry = |index| {
        let element = page.branch(index)?;
        Ok(BranchEntry {
            location: start.plus(element.position),
            key_len: element.key.len() as u16,
            node: None,
            child: page.link(index)?,
        })
    };
    Ok(Body::Branch((0..count).map(entry).collect::<Result<_, PageError>>()?))
}

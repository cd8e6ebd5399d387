//! Reads the B+trees of a damaged bbolt file. Where `bolt` stops at the first fault, this module reports the fault and
//! continues with the next element or page.
//!
//! Work and memory are linear in the size of the file: a walk visits a page once, the elements of a page may not
//! overlap, and all reads share a budget, so that pages which claim to cover each other cannot multiply the work.

use std::cell::Cell;
use std::collections::{BTreeSet, HashSet};

use bolt::format::{
    BUCKET_HEADER_BYTES, BucketHeader, ELEMENT_BYTES, FLAG_BRANCH, FLAG_LEAF, LeafElement, Link,
    MAX_PAGE_SIZE, META_BYTES, MIN_PAGE_SIZE, Meta, PAGE_HEADER_BYTES, Page, PageHeader, PageId,
    SEALED_META_BYTES, Seal, parse_linked_page, parse_page,
};
use bytes::Bytes;

use crate::reader::Reader;

/// The most that is read of one page with its overflow pages.
const MAX_SPAN_BYTES: u64 = 512 << 20;
/// How often the file may be read in total. A salvage reads it at most eight times.
const MAX_PASSES: u64 = 16;
/// The size of the blocks in which a file system loses data.
const BLOCK_BYTES: usize = 4096;

/// The root of a bucket's tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tree {
    Page(PageId),
    /// The only page of an inline bucket, which is stored in the page `holder`, at `offset` in the file.
    Inline {
        holder: PageId,
        offset: u64,
        bytes: Bytes,
    },
}

/// A leaf page.
pub struct Leaf<'a> {
    pub id: PageId,
    /// The elements in key order. `None` stands for one or more elements that are damaged.
    pub elements: Vec<Option<LeafElement<'a>>>,
    /// Such a branch may be outdated, and lead to free pages.
    pub is_under_damaged_branch: bool,
    offset: u64,
    bytes: &'a [u8],
}

impl Leaf<'_> {
    /// Returns the position of an element's value in the file.
    pub fn value_offset(&self, element: &LeafElement<'_>) -> u64 {
        self.offset + (element.position + element.key.len()) as u64
    }

    /// Returns whether the value reaches into a block that holds only zeros. Overflow pages have no header, so this is
    /// the only sign that one was lost.
    pub fn has_zeroed_block(&self, element: &LeafElement<'_>) -> bool {
        let start = element.position + element.key.len();
        let blocks = start / BLOCK_BYTES..(start + element.value.len()).div_ceil(BLOCK_BYTES);
        let mut blocks = self.bytes.chunks(BLOCK_BYTES).skip(blocks.start).take(blocks.len());
        blocks.any(|block| block.iter().all(|byte| *byte == 0))
    }

    /// Returns the tree of the bucket that an element holds.
    pub fn bucket(&self, element: &LeafElement<'_>) -> Option<Tree> {
        let header = BucketHeader::parse(element.value, self.id).ok().filter(|_| element.is_bucket)?;
        Some(match header.root {
            0 => Tree::Inline {
                holder: self.id,
                offset: self.value_offset(element) + BUCKET_HEADER_BYTES as u64,
                bytes: Bytes::copy_from_slice(&element.value[BUCKET_HEADER_BYTES..]),
            },
            root => Tree::Page(root),
        })
    }
}

/// Returns whether an element ends in a later block than it starts in.
pub fn crosses_block(element: &LeafElement<'_>) -> bool {
    element.position % BLOCK_BYTES + element.key.len() + element.value.len() > BLOCK_BYTES
}

/// The keys that a parent assigns to a page: from `low` up to, but excluding, `high`.
#[derive(Clone, Default)]
struct Bounds {
    low: Bytes,
    high: Option<Bytes>,
    is_under_damaged_branch: bool,
}

impl Bounds {
    fn contains(&self, key: &[u8]) -> bool {
        *key >= *self.low && self.high.as_ref().is_none_or(|high| *key < **high)
    }
}

/// A database file, seen as an array of pages.
pub struct Pages<'a> {
    reader: &'a Reader,
    size: u64,
    /// The valid meta pages, newest first.
    pub metas: Vec<Meta>,
    budget_bytes: Cell<u64>,
}

impl<'a> Pages<'a> {
    pub fn new(reader: &'a Reader) -> Self {
        let meta_at =
            |offset| Meta::parse(&reader.read(offset, (PAGE_HEADER_BYTES + META_BYTES) as u64)).ok();
        let second =
            page_sizes().find_map(|size| meta_at(size).filter(|meta| u64::from(meta.page_size) == size));
        let mut metas: Vec<Meta> = meta_at(0).into_iter().chain(second).collect();
        metas.sort_by_key(|meta| std::cmp::Reverse(meta.txid));
        let size = metas.first().map_or_else(|| detect_page_size(reader), |meta| meta.page_size.into());
        Self { reader, size, metas, budget_bytes: Cell::new(reader.len.saturating_mul(MAX_PASSES)) }
    }

    fn newest_root(&self) -> Option<Link> {
        let root_at = |offset| {
            let bytes = self.reader.read(offset, SEALED_META_BYTES as u64);
            let meta = Meta::parse(&bytes).ok().filter(|meta| Some(meta) == self.metas.first())?;
            Some(Link { id: meta.root, checksum: Seal::parse(&bytes).root })
        };
        root_at(0).or_else(|| root_at(self.size))
    }

    /// Returns whether the last transaction wrote checksums.
    pub fn has_checksums(&self) -> bool {
        self.newest_root().is_some_and(|root| root.checksum.is_some())
    }

    /// Returns the pages that contradict the checksums which lead to them from the newest meta page. Only retcd writes
    /// checksums. The pages under a contradicting page cannot be verified.
    pub fn failing_checksums(&self) -> BTreeSet<PageId> {
        let mut waiting: Vec<Link> = self.newest_root().into_iter().collect();
        let (mut seen, mut failing) = (HashSet::new(), BTreeSet::new());
        while let Some(link) = waiting.pop() {
            if link.checksum.is_none() || !seen.insert(link.id) {
                continue;
            }
            // The walk of the tree reports a page that cannot be read.
            let Some(bytes) = self.read(link.id) else { continue };
            let Ok(page) = parse_linked_page(&bytes, link) else {
                failing.insert(link.id);
                continue;
            };
            waiting.extend((0..page.count()).filter_map(|index| match page.is_leaf() {
                true => page.leaf(index).ok()?.is_bucket.then(|| page.bucket_link(index).ok())?,
                false => page.link(index).ok(),
            }));
        }
        failing
    }

    /// Returns the IDs of all pages that have the header of a branch or leaf page, whether they are in use or not.
    pub fn all(&self) -> impl Iterator<Item = PageId> {
        (2..self.reader.len.div_ceil(self.size)).filter(|id| header(self.reader, self.size, *id).is_some())
    }

    /// Returns whether a page looks like a page of the root bucket, whose keys are the names in `buckets`.
    pub fn starts_with_one_of(&self, id: PageId, buckets: &[&[u8]]) -> bool {
        let bytes = self.reader.read(id * self.size, self.size);
        parse_page(&bytes, id).and_then(|page| page.key(0)).is_ok_and(|key| buckets.contains(&key))
    }

    /// Returns whether the read budget was used up, so that some pages were not read.
    pub fn is_exhausted(&self) -> bool {
        self.budget_bytes.get() == 0 && self.reader.len > 0
    }

    fn read(&self, id: PageId) -> Option<Bytes> {
        let header = header(self.reader, self.size, id).filter(|_| !self.is_exhausted())?;
        let len = ((u64::from(header.overflow) + 1) * self.size).min(MAX_SPAN_BYTES);
        let bytes = self.reader.read(id * self.size, len);
        self.budget_bytes.set(self.budget_bytes.get().saturating_sub(bytes.len() as u64));
        Some(bytes.into())
    }

    /// Passes a page to `visit` if it is a leaf, without regard to the tree that it may belong to.
    pub fn visit_leaf(&self, id: PageId, visit: impl FnOnce(&Leaf<'_>)) {
        if let Some(bytes) = self.read(id)
            && let Ok(page) = parse_page(&bytes, id)
            && page.is_leaf()
        {
            visit(&leaf(page, &bytes, id, id * self.size, &Bounds::default()));
        }
    }

    /// Passes the leaves of a tree to `visit` in key order. A page that cannot be read is passed as a leaf with one
    /// damaged element.
    pub fn walk(&self, tree: &Tree, mut visit: impl FnMut(&Leaf<'_>)) {
        let lost =
            |id| Leaf { id, elements: vec![None], is_under_damaged_branch: false, offset: 0, bytes: &[] };
        let root = match tree {
            Tree::Page(root) => *root,
            Tree::Inline { holder, offset, bytes } => {
                return match parse_page(bytes, 0) {
                    Ok(page) if page.is_leaf() => {
                        visit(&leaf(page, bytes, *holder, *offset, &Bounds::default()));
                    }
                    _ => visit(&lost(*holder)),
                };
            }
        };
        let mut seen = HashSet::new();
        // A page without bounds is a branch with a damaged element at this position.
        let mut waiting = vec![(root, Some(Bounds::default()))];
        while let Some((id, bounds)) = waiting.pop() {
            let bytes = bounds.as_ref().filter(|_| seen.insert(id)).and_then(|_| self.read(id));
            let page = bytes.as_ref().and_then(|bytes| Some((parse_page(bytes, id).ok()?, bytes)));
            match (page, bounds) {
                (Some((page, _)), _) if page.count() == 0 && (id != root || !page.is_leaf()) => {
                    visit(&lost(id))
                }
                (Some((page, bytes)), Some(bounds)) if page.is_leaf() => {
                    visit(&leaf(page, bytes, id, id * self.size, &bounds));
                }
                (Some((page, _)), Some(bounds)) => waiting.extend(children(page, &bounds).into_iter().rev()),
                _ => visit(&lost(id)),
            }
        }
    }
}

fn page_sizes() -> impl Iterator<Item = u64> {
    (MIN_PAGE_SIZE.ilog2()..=MAX_PAGE_SIZE.ilog2()).map(|shift| 1 << shift)
}

/// Returns the header of a branch or leaf page, if the page holds its own ID.
fn header(reader: &Reader, page_size: u64, id: PageId) -> Option<PageHeader> {
    let header = PageHeader::parse(&reader.read(id.checked_mul(page_size)?, PAGE_HEADER_BYTES as u64))?;
    (id >= 2 && header.id == id && matches!(header.flags, FLAG_BRANCH | FLAG_LEAF)).then_some(header)
}

/// Returns the page size at which most of a sample of pages hold their own ID.
fn detect_page_size(reader: &Reader) -> u64 {
    const SAMPLES: u64 = 2048;
    let matches = |size: &u64| {
        let count = reader.len / size;
        let sample = (2..count).step_by((count / SAMPLES) as usize | 1);
        sample.filter(|id| header(reader, *size, *id).is_some()).count()
    };
    page_sizes().max_by_key(matches).unwrap_or(BLOCK_BYTES as u64)
}

/// The key of an element, and the bytes of the page that its key and value occupy.
type Extent<'a> = (&'a [u8], std::ops::Range<usize>);

/// Returns the indexes of the elements that are in order, within the bounds and clear of each other. `None` stands for
/// the others.
fn valid_elements<'a>(
    page: Page<'a>,
    bounds: &Bounds,
    extent: impl Fn(usize) -> Option<Extent<'a>>,
) -> Vec<Option<usize>> {
    let data_start = PAGE_HEADER_BYTES + ELEMENT_BYTES * page.count();
    let (mut valid, mut previous, mut end) = (Vec::new(), &[][..], data_start);
    for index in 0..page.count() {
        let fits = |(key, bytes): &Extent<'_>| bytes.start >= end && *key > previous && bounds.contains(key);
        // One element whose key or length has grown must not displace all that follow it.
        let next = extent(index + 1).filter(|next| fits(next) && next.0.iter().any(|byte| *byte != 0));
        let precedes = |(key, bytes): &Extent<'_>| {
            next.as_ref().is_none_or(|(next_key, next_bytes)| key < next_key && bytes.end <= next_bytes.start)
        };
        match extent(index).filter(|own| fits(own) && precedes(own)) {
            Some((key, bytes)) => {
                (previous, end) = (key, bytes.end);
                valid.push(Some(index));
            }
            None => valid.push(None),
        }
    }
    // Keys directly follow the elements. If they start later, the count in the header has lost a bit.
    if extent(0).is_some_and(|(_, bytes)| bytes.start > data_start) {
        valid.push(None);
    }
    valid
}

fn leaf<'a>(page: Page<'a>, bytes: &'a [u8], id: PageId, offset: u64, bounds: &Bounds) -> Leaf<'a> {
    let extent = |index| {
        let LeafElement { key, value, position, .. } = page.leaf(index).ok()?;
        Some((key, position..position + key.len() + value.len()))
    };
    let valid = valid_elements(page, bounds, extent);
    let mut elements: Vec<_> = valid.into_iter().map(|index| page.leaf(index?).ok()).collect();
    let mut first_element = bytes.iter().skip(PAGE_HEADER_BYTES).take(ELEMENT_BYTES);
    if page.count() == 0 && first_element.any(|byte| *byte != 0) {
        elements.push(None);
    }
    Leaf { id, elements, is_under_damaged_branch: bounds.is_under_damaged_branch, offset, bytes }
}

fn children(page: Page<'_>, bounds: &Bounds) -> Vec<(PageId, Option<Bounds>)> {
    let extent = |index| {
        let element = page.branch(index).ok()?;
        Some((element.key, element.position..element.position + element.key.len()))
    };
    let valid = valid_elements(page, bounds, extent);
    let is_under_damaged_branch = bounds.is_under_damaged_branch || valid.contains(&None);

    let mut high = bounds.high.clone();
    let mut children = Vec::new();
    for index in valid.into_iter().rev() {
        children.push(match index.and_then(|index| page.branch(index).ok()) {
            Some(element) => {
                let low = Bytes::copy_from_slice(element.key);
                (
                    element.child,
                    Some(Bounds { high: high.replace(low.clone()), low, is_under_damaged_branch }),
                )
            }
            None => (page.id(), None),
        });
    }
    children.reverse();
    children
}

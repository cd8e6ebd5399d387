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
    /// Stands for a page that cannot be read.
    fn lost(id: PageId) -> Self {
        Self { id, elements: vec![None], is_under_damaged_branch: false, offset: 0, bytes: &[] }
    }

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
        if !element.is_bucket {
            return None;
        }

        let header = BucketHeader::parse(element.value, self.id).ok()?;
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

/// The next step of a walk through a tree.
enum Step {
    Read(PageId, Bounds),
    /// The branch page with this ID has a damaged element at this position.
    Lost(PageId),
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
        let mut seen = HashSet::new();
        let mut failing = BTreeSet::new();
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
            waiting.extend((0..page.count()).filter_map(|index| child_link(page, index)));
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
        if self.is_exhausted() {
            return None;
        }

        let header = header(self.reader, self.size, id)?;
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
        match tree {
            Tree::Page(root) => self.walk_from(*root, visit),
            Tree::Inline { holder, offset, bytes } => match parse_page(bytes, 0) {
                Ok(page) if page.is_leaf() => visit(&leaf(page, bytes, *holder, *offset, &Bounds::default())),
                _ => visit(&Leaf::lost(*holder)),
            },
        }
    }

    fn walk_from(&self, root: PageId, mut visit: impl FnMut(&Leaf<'_>)) {
        let mut seen = HashSet::new();
        let mut waiting = vec![Step::Read(root, Bounds::default())];
        while let Some(step) = waiting.pop() {
            let (id, bounds) = match step {
                Step::Read(id, bounds) if seen.insert(id) => (id, bounds),
                // A second link to a page is damage, and could form a cycle.
                Step::Read(id, _) | Step::Lost(id) => {
                    visit(&Leaf::lost(id));
                    continue;
                }
            };
            let Some(bytes) = self.read(id) else {
                visit(&Leaf::lost(id));
                continue;
            };

            match parse_page(&bytes, id) {
                // Only the single leaf of an empty tree has no elements.
                Ok(page) if page.is_leaf() && (page.count() > 0 || id == root) => {
                    visit(&leaf(page, &bytes, id, id * self.size, &bounds));
                }
                Ok(page) if page.count() > 0 => waiting.extend(children_in_reverse(page, &bounds)),
                Ok(_) | Err(_) => visit(&Leaf::lost(id)),
            }
        }
    }
}

/// Returns the link in an element of a branch, or to the root of a bucket in a leaf.
fn child_link(page: Page<'_>, index: usize) -> Option<Link> {
    if !page.is_leaf() {
        page.link(index).ok()
    } else if page.leaf(index).ok()?.is_bucket {
        page.bucket_link(index).ok()
    } else {
        None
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
        // An odd step is never zero.
        let sample = (2..count).step_by((count / SAMPLES) as usize | 1);
        sample.filter(|id| header(reader, *size, *id).is_some()).count()
    };
    page_sizes().max_by_key(matches).unwrap_or(BLOCK_BYTES as u64)
}

/// The key of an element, and the bytes of the page that its key and value occupy.
struct Extent<'a> {
    key: &'a [u8],
    bytes: std::ops::Range<usize>,
}

impl Extent<'_> {
    /// Returns whether both the key and the bytes come before those of `later`.
    fn precedes(&self, later: &Self) -> bool {
        self.key < later.key && self.bytes.end <= later.bytes.start
    }
}

/// Returns the indexes of the elements that are in order, within the bounds and clear of each other. `None` stands for
/// the others. `extent` locates the element with an index, if its header is readable.
///
/// A page has its header, then the headers of its elements, and then their keys and values in ascending order.
fn valid_elements<'a>(
    page: Page<'a>,
    bounds: &Bounds,
    extent: impl Fn(usize) -> Option<Extent<'a>>,
) -> Vec<Option<usize>> {
    let data_start = PAGE_HEADER_BYTES + ELEMENT_BYTES * page.count();
    let mut previous = Extent { key: &[], bytes: 0..data_start };
    let mut valid = Vec::new();

    for index in 0..page.count() {
        let fits = |element: &Extent<'a>| previous.precedes(element) && bounds.contains(element.key);
        // One element whose key or length has grown must not displace all that follow it. So it must also end before
        // the next element, if that one is plausible: it fits too, and its key is not zeroed.
        let next = extent(index + 1).filter(|next| fits(next) && next.key.iter().any(|byte| *byte != 0));
        match extent(index) {
            Some(own) if fits(&own) && next.is_none_or(|next| own.precedes(&next)) => {
                previous = own;
                valid.push(Some(index));
            }
            Some(_) | None => valid.push(None),
        }
    }

    // Keys directly follow the elements. If they start later, the count in the header has lost a bit.
    if extent(0).is_some_and(|first| first.bytes.start > data_start) {
        valid.push(None);
    }
    valid
}

fn leaf<'a>(page: Page<'a>, bytes: &'a [u8], id: PageId, offset: u64, bounds: &Bounds) -> Leaf<'a> {
    let extent = |index| {
        let LeafElement { key, value, position, .. } = page.leaf(index).ok()?;
        Some(Extent { key, bytes: position..position + key.len() + value.len() })
    };
    let valid = valid_elements(page, bounds, extent);
    let mut elements: Vec<_> = valid.into_iter().map(|index| page.leaf(index?).ok()).collect();

    // An element behind a count of zero shows that the count is damaged.
    let mut first_element = bytes.iter().skip(PAGE_HEADER_BYTES).take(ELEMENT_BYTES);
    if page.count() == 0 && first_element.any(|byte| *byte != 0) {
        elements.push(None);
    }
    Leaf { id, elements, is_under_damaged_branch: bounds.is_under_damaged_branch, offset, bytes }
}

/// Returns the steps for the elements of a branch, last one first.
fn children_in_reverse(page: Page<'_>, bounds: &Bounds) -> Vec<Step> {
    let extent = |index| {
        let element = page.branch(index).ok()?;
        Some(Extent { key: element.key, bytes: element.position..element.position + element.key.len() })
    };
    let valid = valid_elements(page, bounds, extent);
    let is_under_damaged_branch = bounds.is_under_damaged_branch || valid.contains(&None);

    // The keys of a child end where those of the next valid one begin.
    let mut high = bounds.high.clone();
    let mut steps = Vec::new();
    for index in valid.into_iter().rev() {
        let Some(element) = index.and_then(|index| page.branch(index).ok()) else {
            steps.push(Step::Lost(page.id()));
            continue;
        };
        let low = Bytes::copy_from_slice(element.key);
        steps.push(Step::Read(element.child, Bounds { low: low.clone(), high, is_under_damaged_branch }));
        high = Some(low);
    }
    steps
}

//! Branch, leaf and freelist pages.

use std::cmp::Ordering;

use thiserror::Error;

use super::{
    BUCKET_HEADER_BYTES, Checksum, ELEMENT_BUCKET, ELEMENT_BYTES, FLAG_BRANCH, FLAG_FREELIST, FLAG_LEAF,
    Link, MAX_KEY_BYTES, PAGE_HEADER_BYTES, PageId, table_entry_at, u32_at, u64_at,
};

/// A corrupt page and its fault.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("page {page}: {fault}")]
pub struct PageError {
    /// The id of the page. For an inline bucket, this is the leaf page that contains the bucket.
    pub page: PageId,
    /// The fault that was found.
    pub fault: PageFault,
}

/// The ways in which a page can be corrupt.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum PageFault {
    #[error("beyond the end of the database, which has {high_water} pages")]
    OutOfBounds { high_water: PageId },
    #[error(
        "its {overflow} overflow pages extend beyond the end of the database, which has {high_water} pages"
    )]
    OverflowOutOfBounds { overflow: u32, high_water: PageId },
    #[error("has the wrong page id {found} in its header")]
    WrongId { found: PageId },
    #[error("has the unexpected type {flags:#06x}")]
    WrongType { flags: u16 },
    #[error("is too short for its {count} elements")]
    Truncated { count: u64 },
    #[error("element {index} extends beyond the end of the page")]
    ElementOutOfBounds { index: usize },
    #[error("element {index} has a key of {bytes} bytes, which exceeds the maximum key size")]
    KeyTooLarge { index: usize, bytes: usize },
    #[error("key {index} is not greater than the key before it")]
    KeyOrder { index: usize },
    #[error("has no elements")]
    Empty,
    #[error("has keys outside the range assigned to it by its parent")]
    OutOfParentRange,
    #[error("exceeds the maximum tree depth")]
    TooDeep,
    #[error("is not of the same type (leaf or branch) as its siblings")]
    MixedSiblings,
    #[error("contains a bucket entry of {bytes} bytes, which is too short for a bucket header")]
    BucketHeader { bytes: usize },
    #[error("an inline bucket contains a bucket")]
    BucketInInline,
    #[error("is referenced more than once")]
    MultipleReferences,
    #[error("is in the freelist and in use")]
    FreeAndReachable,
    #[error("the freelist contains page {id}, which cannot be free")]
    FreeId { id: PageId },
    #[error("checksum mismatch (stored {stored:08x}, computed {computed:08x})")]
    Checksum { stored: u32, computed: u32 },
    #[error("does not have the length or type that is stored with its checksum")]
    WrongShape,
    #[error("cannot be read from the disk")]
    Unreadable,
    #[error("the meta page of transaction {txid} is not on the disk")]
    MetaLost { txid: u64 },
}

impl PageFault {
    pub(crate) fn on(self, page: PageId) -> PageError {
        PageError { page, fault: self }
    }
}

/// The first 16 bytes of every page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageHeader {
    /// The page's own id.
    pub id: PageId,
    /// Type of the page.
    pub flags: u16,
    /// Number of elements.
    pub count: u16,
    /// The number of overflow pages, which directly follow this page in the file and hold the rest of its contents.
    pub overflow: u32,
}

impl PageHeader {
    /// Reads a header; `None` if there are fewer than 16 bytes.
    #[inline]
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let bytes = bytes.get(..PAGE_HEADER_BYTES)?;
        let word = u32_at(bytes, 8);
        Some(Self {
            id: u64_at(bytes, 0),
            flags: word as u16,
            count: (word >> 16) as u16,
            overflow: u32_at(bytes, 12),
        })
    }

    /// Writes the header to the start of `page`.
    pub fn write(&self, page: &mut [u8]) {
        page[0..8].copy_from_slice(&self.id.to_le_bytes());
        page[8..10].copy_from_slice(&self.flags.to_le_bytes());
        page[10..12].copy_from_slice(&self.count.to_le_bytes());
        page[12..16].copy_from_slice(&self.overflow.to_le_bytes());
    }
}

/// The two kinds of page in a tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PageKind {
    /// Elements point to child pages.
    Branch,
    /// Elements are keys with values.
    Leaf,
}

/// A branch or leaf page. Each element is validated when it is accessed.
#[derive(Clone, Copy, Debug)]
pub struct Page<'a> {
    bytes: &'a [u8],
    id: PageId,
    count: u16,
    kind: PageKind,
    /// Whether the page ends in a table of checksums, or `None` if the page is unchecked.
    has_table: Option<bool>,
}

/// An element of a leaf page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeafElement<'a> {
    /// The key, borrowed from the page.
    pub key: &'a [u8],
    /// Either a plain value or an encoded bucket.
    pub value: &'a [u8],
    /// Whether the value is a bucket.
    pub is_bucket: bool,
    /// The offset of the key within the page. The value follows the key.
    pub position: usize,
}

/// An element of a branch page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BranchElement<'a> {
    /// The lower bound of the keys in the child's subtree.
    pub key: &'a [u8],
    /// The id of the child page.
    pub child: PageId,
    /// The offset of the key within the page.
    pub position: usize,
}

/// Parses a leaf or branch page. `bytes` must include its overflow pages.
///
/// This checks the header, and that the element array fits. Individual elements are checked on access. `id` is the
/// expected page id: the page's index in the file, or 0 for an inline bucket.
pub fn parse_page(bytes: &[u8], id: PageId) -> Result<Page<'_>, PageError> {
    parse_linked_page(bytes, Link::unchecked(id))
}

/// Like [`parse_page`], but first verifies the checksum in `link`, if there is one. The links that the page returns then
/// have checksums too.
pub fn parse_linked_page(bytes: &[u8], link: Link) -> Result<Page<'_>, PageError> {
    let id = link.id;
    if let Some(checksum) = link.checksum {
        checksum.verify(bytes, id)?;
    }
    let header = PageHeader::parse(bytes).ok_or(PageFault::Truncated { count: 0 }.on(id))?;
    if header.id != id {
        return Err(PageFault::WrongId { found: header.id }.on(id));
    }
    Page::of(bytes, header, link)
}

impl<'a> Page<'a> {
    /// Builds a page from a header that has already been parsed. The caller must have verified the checksum in `link`.
    #[inline]
    pub(crate) fn of(bytes: &'a [u8], header: PageHeader, link: Link) -> Result<Self, PageError> {
        let id = link.id;
        let kind = match header.flags {
            FLAG_BRANCH => PageKind::Branch,
            FLAG_LEAF => PageKind::Leaf,
            flags => return Err(PageFault::WrongType { flags }.on(id)),
        };
        if bytes.len() < PAGE_HEADER_BYTES + ELEMENT_BYTES * usize::from(header.count) {
            return Err(PageFault::Truncated { count: u64::from(header.count) }.on(id));
        }
        Ok(Self { bytes, id, count: header.count, kind, has_table: link.checksum.map(Checksum::has_table) })
    }

    /// Parses the page of an inline bucket. `holder` is the leaf page that contains the bucket.
    pub(crate) fn inline(bytes: &'a [u8], holder: PageId) -> Result<Self, PageError> {
        let header = PageHeader::parse(bytes).ok_or(PageFault::Truncated { count: 0 }.on(holder))?;
        if header.flags != FLAG_LEAF {
            return Err(PageFault::WrongType { flags: header.flags }.on(holder));
        }
        Self::of(bytes, header, Link::unchecked(holder))
    }

    /// Returns the page's id. For an inline bucket, this is the id of the leaf page that contains it.
    pub fn id(&self) -> PageId {
        self.id
    }

    /// Returns whether this is a branch or a leaf page.
    pub fn kind(&self) -> PageKind {
        self.kind
    }

    /// Whether it is a leaf.
    pub fn is_leaf(&self) -> bool {
        self.kind == PageKind::Leaf
    }

    /// Number of elements.
    pub fn count(&self) -> usize {
        usize::from(self.count)
    }

    #[cold]
    fn outside(&self, index: usize) -> PageError {
        PageFault::ElementOutOfBounds { index }.on(self.id)
    }

    /// Returns the offset of element `index`, after checking that it exists.
    #[inline]
    fn element(&self, index: usize) -> Result<usize, PageError> {
        if index < self.count() {
            Ok(PAGE_HEADER_BYTES + ELEMENT_BYTES * index)
        } else {
            Err(self.outside(index))
        }
    }

    /// Returns the key of element `index` of a branch or leaf page.
    #[inline(always)]
    pub fn key(&self, index: usize) -> Result<&'a [u8], PageError> {
        let at = self.element(index)?;
        let sizes_at = match self.kind {
            PageKind::Leaf => at + 4,
            PageKind::Branch => at,
        };
        let start = at + u32_at(self.bytes, sizes_at) as usize;
        let size = u32_at(self.bytes, sizes_at + 4) as usize;
        self.bytes.get(start..start + size).ok_or_else(|| self.outside(index))
    }

    /// Returns element `index` of a leaf page.
    #[inline(always)]
    pub fn leaf(&self, index: usize) -> Result<LeafElement<'a>, PageError> {
        let at = self.element(index)?;
        if self.kind != PageKind::Leaf {
            return Err(PageFault::WrongType { flags: FLAG_BRANCH }.on(self.id));
        }
        let flags = u32_at(self.bytes, at);
        let position = at + u32_at(self.bytes, at + 4) as usize;
        let key_size = u32_at(self.bytes, at + 8) as usize;
        let value_size = u32_at(self.bytes, at + 12) as usize;
        let both = self.bytes.get(position..position + key_size + value_size);
        let (key, value) = both.ok_or_else(|| self.outside(index))?.split_at(key_size);
        if key_size > MAX_KEY_BYTES {
            return Err(PageFault::KeyTooLarge { index, bytes: key_size }.on(self.id));
        }
        Ok(LeafElement { key, value, is_bucket: flags & ELEMENT_BUCKET != 0, position })
    }

    /// Returns element `index` of a branch page.
    #[inline(always)]
    pub fn branch(&self, index: usize) -> Result<BranchElement<'a>, PageError> {
        let at = self.element(index)?;
        if self.kind != PageKind::Branch {
            return Err(PageFault::WrongType { flags: FLAG_LEAF }.on(self.id));
        }
        let position = at + u32_at(self.bytes, at) as usize;
        let key_size = u32_at(self.bytes, at + 4) as usize;
        let key = self.bytes.get(position..position + key_size).ok_or_else(|| self.outside(index))?;
        if key_size > MAX_KEY_BYTES {
            return Err(PageFault::KeyTooLarge { index, bytes: key_size }.on(self.id));
        }
        Ok(BranchElement { key, child: u64_at(self.bytes, at + 8), position })
    }

    /// Returns the link to child `index` of a branch page.
    #[inline(always)]
    pub fn link(&self, index: usize) -> Result<Link, PageError> {
        Ok(Link { id: self.branch(index)?.child, checksum: self.table_entry(index)? })
    }

    /// Returns the link to the root page of the bucket in element `index` of a leaf page. Its id is 0 if the bucket is
    /// inline.
    pub fn bucket_link(&self, index: usize) -> Result<Link, PageError> {
        let id = BucketHeader::parse(self.leaf(index)?.value, self.id)?.root;
        if id == 0 || self.has_table.is_none() {
            return Ok(Link::unchecked(id));
        }
        let is_bucket = |index: &usize| {
            u32_at(self.bytes, PAGE_HEADER_BYTES + ELEMENT_BYTES * index) & ELEMENT_BUCKET != 0
        };
        Ok(Link { id, checksum: self.table_entry((0..index).filter(is_bucket).count())? })
    }

    /// Reads entry `index` of the table of checksums. It is inside the page if `index` is less than the number of
    /// elements, because an entry is smaller than an element.
    #[inline(always)]
    fn table_entry(&self, index: usize) -> Result<Option<Checksum>, PageError> {
        match self.has_table {
            Some(true) => Ok(Checksum::read(self.bytes, table_entry_at(self.bytes.len(), index))),
            Some(false) => Err(PageFault::WrongShape.on(self.id)),
            None => Ok(None),
        }
    }

    /// Searches for `key`. Returns `Ok` with its index, or `Err` with the index at which it would be inserted.
    ///
    /// In a page that is not in the CPU cache, each comparison costs a cache miss. The search therefore starts where
    /// the key would be if the keys were evenly spaced, as etcd's revisions nearly are. From there it takes steps of
    /// doubling size until it has passed the key, and finishes with a binary search.
    #[inline]
    pub fn search(&self, key: &[u8]) -> Result<Result<usize, usize>, PageError> {
        self.search_from(key, self.guess(key)?)
    }

    /// Like [`Page::search`], but `bounds` can give the range of the page's keys. The search then estimates where to
    /// start from that range, and does not need to read the page's first and last key.
    #[inline(always)]
    pub(crate) fn search_within(
        &self,
        key: &[u8],
        bounds: Option<Bounds>,
    ) -> Result<Result<usize, usize>, PageError> {
        match bounds {
            Some(bounds) => self.search_from(key, bounds.guess(key, self.count())),
            None => self.search(key),
        }
    }

    /// Prefetches the key that [`Page::search_within`] will compare first.
    #[inline]
    pub(crate) fn prefetch(&self, key: &[u8], bounds: Option<Bounds>) {
        if let Some(Ok(first)) =
            bounds.and_then(|bounds| bounds.guess(key, self.count())).map(|at| self.key(at))
        {
            env::cpu_cache::prefetch(first);
        }
    }

    #[inline(always)]
    fn search_from(&self, key: &[u8], mut probe: Option<usize>) -> Result<Result<usize, usize>, PageError> {
        let (mut low, mut high) = (0, self.count());
        let mut step = 1;
        // `probe` is the index to compare next, and always lies in `low..high`. Keys before `low` are less than `key`,
        // and keys from `high` onwards are greater.
        let mut upwards = None;
        while let Some(index) = probe {
            let direction = match compare(self.key(index)?, key) {
                Ordering::Equal => return Ok(Ok(index)),
                Ordering::Less => {
                    low = index + 1;
                    true
                }
                Ordering::Greater => {
                    high = index;
                    false
                }
            };
            if *upwards.get_or_insert(direction) != direction {
                break;
            }
            probe = if direction { low.checked_add(step - 1) } else { high.checked_sub(step) };
            probe = probe.filter(|index| (low..high).contains(index));
            step *= 2;
        }
        while low < high {
            let middle = low.midpoint(high);
            match compare(self.key(middle)?, key) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(Ok(middle)),
                Ordering::Greater => high = middle,
            }
        }
        Ok(Err(low))
    }

    /// Estimates the index of `key` by interpolating between the first and last key.
    #[inline]
    fn guess(&self, key: &[u8]) -> Result<Option<usize>, PageError> {
        Ok(self.bounds()?.and_then(|bounds| bounds.guess(key, self.count())))
    }

    /// Returns the key range of the page, taken from its first and last key. Returns `None` if the page has too few
    /// keys for an interpolation search to be worthwhile.
    #[inline]
    pub(crate) fn bounds(&self) -> Result<Option<Bounds>, PageError> {
        const MIN_COUNT: usize = 8;
        if self.count() < MIN_COUNT {
            return Ok(None);
        }
        let last = self.count() - 1;
        Ok(Some(Bounds { low: leading_number(self.key(0)?), high: leading_number(self.key(last)?) }))
    }

    /// Returns the index of the child whose subtree covers `key`. For branch pages only.
    #[inline]
    pub fn child_index(&self, key: &[u8]) -> Result<usize, PageError> {
        self.child_index_within(key, None)
    }

    /// Like [`Page::child_index`], but with known bounds for the page's keys.
    #[inline(always)]
    pub(crate) fn child_index_within(&self, key: &[u8], bounds: Option<Bounds>) -> Result<usize, PageError> {
        if self.count == 0 {
            return Err(PageFault::Empty.on(self.id));
        }
        Ok(match self.search_within(key, bounds)? {
            Ok(index) => index,
            Err(index) => index.saturating_sub(1),
        })
    }

    /// Returns the bounds of the keys in the subtree of child `index`, or `None` for the last child. For branch pages
    /// only.
    #[inline(always)]
    pub(crate) fn bounds_below(&self, index: usize) -> Result<Option<Bounds>, PageError> {
        if index + 1 == self.count() {
            return Ok(None);
        }
        let low = leading_number(self.key(index)?);
        Ok(Some(Bounds { low, high: leading_number(self.key(index + 1)?) }))
    }
}

/// The lower and upper bound of a key range. Each bound holds only the first eight bytes of a key, as a number
/// ([`leading_number`]).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    low: u64,
    high: u64,
}

impl Bounds {
    /// Returns whether every key that starts with the eight bytes in `number` is strictly inside the range, whatever
    /// its remaining bytes are.
    #[inline]
    pub(crate) fn surround(self, number: u64) -> bool {
        self.low < number && number < self.high
    }

    /// Estimates the index of `key` among `count` evenly spaced keys. Returns `None` if the range is empty or `count`
    /// is 0.
    #[inline]
    fn guess(self, key: &[u8], count: usize) -> Option<usize> {
        let Self { low, high } = self;
        if high <= low || count == 0 {
            return None;
        }
        let offset = leading_number(key).clamp(low, high) - low;
        let index = match offset.checked_mul(count as u64) {
            Some(product) => (product / (high - low)) as usize,
            None => (u128::from(offset) * count as u128 / u128::from(high - low)) as usize,
        };
        Some(index.min(count - 1))
    }
}

/// Compares two keys. Keys are short and usually differ within their first eight bytes, so a call to `memcmp` would
/// cost more than the comparison itself.
#[inline(always)]
fn compare(mut left: &[u8], mut right: &[u8]) -> Ordering {
    while let (Some((one, left_rest)), Some((other, right_rest))) =
        (left.split_first_chunk::<8>(), right.split_first_chunk::<8>())
    {
        if one != other {
            return u64::from_be_bytes(*one).cmp(&u64::from_be_bytes(*other));
        }
        (left, right) = (left_rest, right_rest);
    }
    left.iter().cmp(right)
}

/// Returns the first eight bytes of a key as a big-endian number, padded with zeros. A greater number implies a greater
/// key.
#[inline]
pub(crate) fn leading_number(key: &[u8]) -> u64 {
    match key.first_chunk() {
        Some(bytes) => u64::from_be_bytes(*bytes),
        None => {
            key.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)) << (64 - 8 * key.len()).min(63)
        }
    }
}

/// The header at the start of a bucket's value, which points to the bucket's tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BucketHeader {
    /// The root page of the bucket's tree. 0 means that the bucket is inline, and that its only page follows the
    /// header.
    pub root: PageId,
    /// The bucket's sequence counter, which etcd leaves at 0.
    pub sequence: u64,
}

impl BucketHeader {
    /// Parses the header of a bucket's value. `holder` is the leaf page that contains the value.
    pub fn parse(value: &[u8], holder: PageId) -> Result<Self, PageError> {
        if value.len() < BUCKET_HEADER_BYTES {
            return Err(PageFault::BucketHeader { bytes: value.len() }.on(holder));
        }
        Ok(Self { root: u64_at(value, 0), sequence: u64_at(value, 8) })
    }

    /// Serialises the header.
    pub fn to_bytes(self) -> [u8; BUCKET_HEADER_BYTES] {
        let mut bytes = [0; BUCKET_HEADER_BYTES];
        bytes[..8].copy_from_slice(&self.root.to_le_bytes());
        bytes[8..].copy_from_slice(&self.sequence.to_le_bytes());
        bytes
    }
}

/// Writes the 16 bytes of leaf element `index`. `position` is the offset of its key within the page.
pub(crate) fn write_leaf_element(
    page: &mut [u8],
    index: usize,
    flags: u32,
    position: usize,
    key_bytes: usize,
    value_bytes: usize,
) {
    let at = PAGE_HEADER_BYTES + ELEMENT_BYTES * index;
    let words = [flags, (position - at) as u32, key_bytes as u32, value_bytes as u32];
    for (word, target) in words.iter().zip(page[at..at + ELEMENT_BYTES].as_chunks_mut().0) {
        *target = word.to_le_bytes();
    }
}

/// Writes the 16 bytes of branch element `index`. `position` is the offset of its key within the page.
pub(crate) fn write_branch_element(
    page: &mut [u8],
    index: usize,
    position: usize,
    key_bytes: usize,
    child: PageId,
) {
    let at = PAGE_HEADER_BYTES + ELEMENT_BYTES * index;
    page[at..at + 4].copy_from_slice(&((position - at) as u32).to_le_bytes());
    page[at + 4..at + 8].copy_from_slice(&(key_bytes as u32).to_le_bytes());
    page[at + 8..at + 16].copy_from_slice(&child.to_le_bytes());
}

/// If the `count` field in a freelist page's header has this value, the real count is stored in the first 8 bytes after
/// the header.
const COUNT_IN_FIRST_WORD: u16 = 0xFFFF;

/// Parses a freelist page, including its overflow pages. Returns the page ids in stored order.
pub fn parse_freelist(bytes: &[u8], id: PageId) -> Result<Vec<PageId>, PageError> {
    let header = PageHeader::parse(bytes).ok_or(PageFault::Truncated { count: 0 }.on(id))?;
    if header.id != id {
        return Err(PageFault::WrongId { found: header.id }.on(id));
    }
    if header.flags != FLAG_FREELIST {
        return Err(PageFault::WrongType { flags: header.flags }.on(id));
    }
    let words = &bytes[PAGE_HEADER_BYTES..];
    let (count, words) = if header.count == COUNT_IN_FIRST_WORD {
        if words.len() < 8 {
            return Err(PageFault::Truncated { count: u64::from(header.count) }.on(id));
        }
        (u64_at(words, 0), &words[8..])
    } else {
        (u64::from(header.count), words)
    };
    if count > (words.len() / 8) as u64 {
        return Err(PageFault::Truncated { count }.on(id));
    }
    Ok(words.as_chunks::<8>().0.iter().take(count as usize).map(|word| u64_at(word, 0)).collect())
}

/// Returns the number of pages to allocate for a freelist of `count` ids.
pub fn freelist_pages(count: usize, page_size: usize) -> usize {
    let words = if count >= usize::from(COUNT_IN_FIRST_WORD) { count + 1 } else { count };
    (PAGE_HEADER_BYTES + 8 * words) / page_size + 1
}

/// Serialises the sorted `ids` as freelist page `id`, with a length of `pages` pages.
///
/// # Panics
/// If the ids do not fit.
pub fn freelist_image(ids: &[PageId], id: PageId, pages: usize, page_size: usize) -> Vec<u8> {
    let mut page = vec![0; pages * page_size];
    let long = ids.len() >= usize::from(COUNT_IN_FIRST_WORD);
    let count = if long { COUNT_IN_FIRST_WORD } else { ids.len() as u16 };
    PageHeader { id, flags: FLAG_FREELIST, count, overflow: pages as u32 - 1 }.write(&mut page);
    let words = long.then_some(ids.len() as u64).into_iter().chain(ids.iter().copied());
    for (index, word) in words.enumerate() {
        let at = PAGE_HEADER_BYTES + 8 * index;
        page[at..at + 8].copy_from_slice(&word.to_le_bytes());
    }
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leaf(entries: &[(&[u8], &[u8])]) -> Vec<u8> {
        let mut page = vec![0; 4096];
        let count = entries.len() as u16;
        PageHeader { id: 9, flags: FLAG_LEAF, count, overflow: 0 }.write(&mut page);
        let mut position = PAGE_HEADER_BYTES + ELEMENT_BYTES * entries.len();
        for (index, (key, value)) in entries.iter().enumerate() {
            write_leaf_element(&mut page, index, 0, position, key.len(), value.len());
            for part in [key, value] {
                page[position..position + part.len()].copy_from_slice(part);
                position += part.len();
            }
        }
        page
    }

    #[test]
    fn a_leaf_reads_back_and_is_searched() {
        let bytes = leaf(&[(b"b", b"1"), (b"d", b""), (b"f", b"three")]);
        let page = parse_page(&bytes, 9).unwrap();
        assert_eq!(page.leaf(2).unwrap().value, b"three");
        assert_eq!(page.search(b"d").unwrap(), Ok(1));
        assert_eq!(page.search(b"a").unwrap(), Err(0));
        assert_eq!(page.search(b"g").unwrap(), Err(3));
        assert!(page.leaf(3).is_err());
        assert!(page.branch(0).is_err());
        assert_eq!(parse_page(&bytes, 8).unwrap_err().fault, PageFault::WrongId { found: 9 });
    }

    #[test]
    fn the_search_finds_every_key_and_every_gap_however_keys_are_spaced() {
        let spacings: [fn(u64) -> Vec<u8>; 5] = [
            |index| (index * 10 + 5).to_be_bytes().to_vec(),
            |index| (index * index * index + 5).to_be_bytes().to_vec(),
            |index| (u64::MAX - (40 - index).pow(9)).to_be_bytes().to_vec(),
            |index| [&b"/registry/pods/"[..], &(index * 10 + 5).to_be_bytes()].concat(),
            |index| vec![7; index as usize + 1],
        ];
        for spacing in spacings {
            for count in [0, 1, 7, 8, 9, 40] {
                let keys: Vec<Vec<u8>> = (0..count).map(spacing).collect();
                let entries: Vec<(&[u8], &[u8])> = keys.iter().map(|key| (&key[..], &b"v"[..])).collect();
                let bytes = leaf(&entries);
                let page = parse_page(&bytes, 9).unwrap();
                let probes = keys.iter().flat_map(|key| {
                    let mut less = key.clone();
                    let last = less.len() - 1;
                    less[last] -= 1;
                    [key.clone(), less, [&key[..], b"x"].concat(), key[..last].to_vec()]
                });
                for probe in probes.chain([vec![], vec![0], vec![0xFF; 20]]) {
                    assert_eq!(
                        page.search(&probe).unwrap(),
                        keys.binary_search(&probe),
                        "{probe:?} in {keys:?}"
                    );
                    for bounds in [(0, u64::MAX), (5, 5), (205, 215), (5, 405), (400, 100)] {
                        let bounds = Some(Bounds { low: bounds.0, high: bounds.1 });
                        assert_eq!(page.search_within(&probe, bounds).unwrap(), keys.binary_search(&probe));
                    }
                }
            }
        }
    }

    #[test]
    fn freelists_of_both_forms_read_back() {
        for count in [0, 1, 510, 511, 512, 65_534, 65_535, 70_000] {
            let ids: Vec<PageId> = (0..count).map(|id| id * 2 + 5).collect();
            let pages = freelist_pages(ids.len(), 4096);
            let image = freelist_image(&ids, 77, pages, 4096);
            assert_eq!(parse_freelist(&image, 77).unwrap(), ids, "{count}");
            assert_eq!(image[10..12] == [0xFF, 0xFF], count >= 65_535);
        }
        let short = &freelist_image(&[5, 6, 7], 77, 1, 4096)[..32];
        assert_eq!(parse_freelist(short, 77).unwrap_err().fault, PageFault::Truncated { count: 3 });
    }
}

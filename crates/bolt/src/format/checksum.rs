//! Page checksums, which retcd adds to bbolt's format in bytes that bbolt never reads.
//!
//! A page does not hold its own checksum. The page that refers to it does, so the checksums form a chain from the meta
//! page to every leaf. A lost or misplaced write leaves a page that is valid by itself, and only a chain reveals that.
//!
//! A [`Checksum`] has 8 bytes. All zeros mean that the page has no checksum.
//!
//! | offset | field |
//! |---|---|
//! | 0 | CRC-32C u32 of the whole page, including its overflow pages and its unused bytes |
//! | 4 | u32: bits 0 to 29: the number of pages; bit 30: [`Checksum::is_complete`]; bit 31: [`Checksum::has_table`] |
//!
//! A page that refers to other pages ends in a *table* of their checksums, which grows backwards from the end of its
//! last overflow page. A branch has one entry per element. A leaf has one entry per element that is a bucket, and the
//! entry of an inline bucket is zero. Other leaves have no table, so they are exactly as bbolt writes them.
//!
//! The chain starts at the [`Seal`], which follows the meta fields in the same 512-byte sector:
//!
//! | offset in the page | field |
//! |---|---|
//! | 80 | magic `rcks` |
//! | 84 | version u32, 1 |
//! | 88 | checksum of the root page |
//! | 96 | checksum of the persisted freelist, or zeros |
//! | 104 | CRC-32C u32 of bytes 16 to 103: the meta fields and the fields above |
//!
//! **Other writers.** A table is read only if its page has a checksum, and a seal only if it matches its meta fields and
//! has a known version. A commit by etcd or by retcd before 0.3.0 writes new meta fields, so it makes all pages
//! *unchecked*, whatever bytes it leaves behind and whatever values clients have stored. An unchecked page is never
//! reported as having a wrong checksum.

use std::num::NonZeroU32;

use super::{META_BYTES, PAGE_HEADER_BYTES, PageError, PageFault, PageHeader, PageId, u32_at};

/// The size of a stored [`Checksum`].
pub const CHECKSUM_BYTES: usize = 8;
/// The version of the checksum format.
pub(crate) const SEAL_VERSION: u32 = 1;

const HAS_TABLE: u32 = 1 << 31;
const IS_COMPLETE: u32 = 1 << 30;
const PAGES: u32 = IS_COMPLETE - 1;

const SEAL_MAGIC: &[u8; 4] = b"rcks";
const SEAL_AT: usize = PAGE_HEADER_BYTES + META_BYTES;
const ROOT_AT: usize = SEAL_AT + 8;
const FREELIST_AT: usize = ROOT_AT + CHECKSUM_BYTES;
const SEAL_CRC_AT: usize = FREELIST_AT + CHECKSUM_BYTES;
/// The length of the start of a meta page that holds the header, the meta fields and the seal.
pub const SEALED_META_BYTES: usize = SEAL_CRC_AT + 4;

/// What a parent records about a page: its CRC, its length, and whether it refers to other pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checksum {
    crc: u32,
    shape: NonZeroU32,
}

/// The state of the table at the end of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Table {
    /// The page refers to no other page.
    None,
    /// Some page under this one has no checksum.
    Partial,
    /// Every page under this one has a checksum.
    Complete,
}

impl Checksum {
    /// Computes the checksum of a page. `bytes` includes its overflow pages and its table.
    pub(crate) fn of(bytes: &[u8], page_size: usize, table: Table) -> Self {
        let flags = match table {
            Table::None => IS_COMPLETE,
            Table::Partial => HAS_TABLE,
            Table::Complete => HAS_TABLE | IS_COMPLETE,
        };
        let shape = NonZeroU32::new(flags | (bytes.len() / page_size) as u32).expect("a flag is set");
        Self { crc: crc32c::crc32c(bytes), shape }
    }

    /// Reads the checksum at offset `at`. The caller must have checked the bounds.
    #[inline]
    pub(crate) fn read(bytes: &[u8], at: usize) -> Option<Self> {
        Some(Self { crc: u32_at(bytes, at), shape: NonZeroU32::new(u32_at(bytes, at + 4))? })
    }

    /// Writes a checksum, or zeros for `None`, at offset `at`.
    pub(crate) fn write(checksum: Option<Self>, bytes: &mut [u8], at: usize) {
        let (crc, shape) = checksum.map_or((0, 0), |checksum| (checksum.crc, checksum.shape.get()));
        bytes[at..at + 4].copy_from_slice(&crc.to_le_bytes());
        bytes[at + 4..at + 8].copy_from_slice(&shape.to_le_bytes());
    }

    pub(crate) fn crc(self) -> u32 {
        self.crc
    }

    /// Returns the length of the page in pages, including its overflow pages.
    pub fn pages(self) -> u64 {
        u64::from(self.shape.get() & PAGES)
    }

    /// Returns whether the page is a branch or contains buckets, and so ends in a table of checksums.
    pub(crate) fn has_table(self) -> bool {
        self.shape.get() & HAS_TABLE != 0
    }

    /// Returns whether every page under this one has a checksum too.
    pub fn is_complete(self) -> bool {
        self.shape.get() & IS_COMPLETE != 0
    }

    /// Verifies page `id`. `bytes` must hold the [`Checksum::pages`] pages that start there.
    pub fn verify(self, bytes: &[u8], id: PageId) -> Result<(), PageError> {
        self.verify_crc(crc32c::crc32c(bytes), id)?;
        match PageHeader::parse(bytes) {
            Some(header) if u64::from(header.overflow) + 1 == self.pages() => Ok(()),
            _ => Err(PageFault::WrongShape.on(id)),
        }
    }

    /// Compares the CRC that was computed for page `id` with the stored one.
    pub(crate) fn verify_crc(self, computed: u32, id: PageId) -> Result<(), PageError> {
        match computed == self.crc() {
            true => Ok(()),
            false => Err(PageFault::Checksum { stored: self.crc, computed }.on(id)),
        }
    }
}

/// Returns the offset of entry `index` in the table of a page of `len` bytes.
#[inline]
pub(crate) fn table_entry_at(len: usize, index: usize) -> usize {
    len - CHECKSUM_BYTES * (index + 1)
}

/// A reference to a page, as its parent stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    /// The id of the page.
    pub id: PageId,
    /// The checksum of the page, or `None` if the page is unchecked.
    pub checksum: Option<Checksum>,
}

impl Link {
    /// Returns a link to a page that has no checksum.
    pub fn unchecked(id: PageId) -> Self {
        Self { id, checksum: None }
    }

    /// Returns whether the page and every page under it have checksums.
    pub fn is_complete(self) -> bool {
        self.checksum.is_some_and(Checksum::is_complete)
    }

    /// Returns whether the checksum shows that the page refers to no other page.
    pub(crate) fn is_plain_leaf(self) -> bool {
        self.checksum.is_some_and(|checksum| !checksum.has_table())
    }
}

/// The checksums in a meta page. The default value, without checksums, describes the meta pages of other writers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Seal {
    /// The checksum of the root page of the root bucket.
    pub root: Option<Checksum>,
    /// The checksum of the persisted freelist.
    pub freelist: Option<Checksum>,
}

impl Seal {
    /// Reads the seal of a meta page. The result has no checksums if the seal is absent, belongs to other meta fields,
    /// is damaged or has an unknown version.
    pub fn parse(page: &[u8]) -> Self {
        let is_valid = page.len() >= SEALED_META_BYTES
            && page[SEAL_AT..].starts_with(SEAL_MAGIC)
            && u32_at(page, SEAL_AT + 4) == SEAL_VERSION
            && u32_at(page, SEAL_CRC_AT) == crc32c::crc32c(&page[PAGE_HEADER_BYTES..SEAL_CRC_AT]);
        match is_valid {
            true => Self { root: Checksum::read(page, ROOT_AT), freelist: Checksum::read(page, FREELIST_AT) },
            false => Self::default(),
        }
    }

    /// Adds the seal to a meta page that already holds its meta fields. A seal without checksums is not written.
    pub(crate) fn write(self, page: &mut [u8]) {
        if self == Self::default() {
            return;
        }
        page[SEAL_AT..SEAL_AT + 4].copy_from_slice(SEAL_MAGIC);
        page[SEAL_AT + 4..ROOT_AT].copy_from_slice(&SEAL_VERSION.to_le_bytes());
        Checksum::write(self.root, page, ROOT_AT);
        Checksum::write(self.freelist, page, FREELIST_AT);
        let crc = crc32c::crc32c(&page[PAGE_HEADER_BYTES..SEAL_CRC_AT]);
        page[SEAL_CRC_AT..SEALED_META_BYTES].copy_from_slice(&crc.to_le_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::{FREELIST_NOT_PERSISTED, Meta};

    const META: Meta = Meta {
        page_size: 1024,
        root: 3,
        root_sequence: 0,
        freelist: FREELIST_NOT_PERSISTED,
        high_water: 4,
        txid: 7,
    };

    fn sealed() -> (Seal, Vec<u8>) {
        let seal = Seal { root: Some(Checksum::of(&[1; 2048], 1024, Table::Partial)), freelist: None };
        let mut page = META.page(1);
        seal.write(&mut page);
        (seal, page)
    }

    #[test]
    fn a_seal_reads_back_and_leaves_the_meta_fields_alone() {
        let (seal, page) = sealed();
        assert_eq!((Meta::parse(&page), Seal::parse(&page)), (Ok(META), seal));
        let root = seal.root.unwrap();
        assert_eq!((root.pages(), root.has_table(), root.is_complete()), (2, true, false));
        assert_eq!(Seal::parse(&page[..SEALED_META_BYTES - 1]), Seal::default());
    }

    #[test]
    fn a_seal_with_a_flipped_bit_is_ignored() {
        let (_, page) = sealed();
        for bit in SEAL_AT * 8..SEALED_META_BYTES * 8 {
            let mut damaged = page.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Seal::parse(&damaged), Seal::default(), "bit {bit}");
        }
    }

    /// `bbolt surgery` changes the meta fields in place, and keeps the rest of the page.
    #[test]
    fn a_seal_that_was_left_behind_other_meta_fields_is_ignored() {
        let (_, mut page) = sealed();
        page[..SEAL_AT].copy_from_slice(&Meta { txid: 9, ..META }.page(1)[..SEAL_AT]);
        assert_eq!(Seal::parse(&page), Seal::default());
    }

    #[test]
    fn a_seal_of_a_later_version_is_ignored() {
        let (_, mut page) = sealed();
        page[SEAL_AT + 4] = 2;
        let crc = crc32c::crc32c(&page[PAGE_HEADER_BYTES..SEAL_CRC_AT]);
        page[SEAL_CRC_AT..SEALED_META_BYTES].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(Seal::parse(&page), Seal::default());
    }
}

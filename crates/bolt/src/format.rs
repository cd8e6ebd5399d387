//! bbolt's file format. This module parses and builds pages, and can be used without opening a database.
//!
//! A file is an array of pages of `page_size` bytes, and page `id` starts at `id * page_size`. All integers are
//! little-endian and are read without alignment requirements.
//!
//! Each page starts with a 16-byte header:
//!
//! | offset | field | meaning |
//! |---|---|---|
//! | 0 | id u64 | the page's own id, or 0 for the page of an inline bucket |
//! | 8 | flags u16 | exactly one of [`FLAG_BRANCH`], [`FLAG_LEAF`], [`FLAG_META`], [`FLAG_FREELIST`] |
//! | 10 | count u16 | number of elements |
//! | 12 | overflow u32 | number of following pages that belong to this one |
//!
//! The header is followed by 16-byte elements, and then by the keys and values:
//!
//! | page | element |
//! |---|---|
//! | leaf | flags u32 ([`ELEMENT_BUCKET`] or 0), pos u32, key size u32, value size u32 |
//! | branch | pos u32, key size u32, child page id u64 |
//!
//! `pos` is the offset of the key from the start of its element. The value directly follows the key.
//!
//! retcd stores checksums in bytes that bbolt does not use; `format/checksum.rs` describes them.
//!
//! All input is treated as untrusted. Invalid bytes cause a [`PageError`] or a [`MetaError`], never a panic or an
//! out-of-bounds read.
//!
//! Source: bbolt `internal/common/{page,meta,inode,bucket}.go`.

mod checksum;
mod meta;
mod page;

pub use checksum::{CHECKSUM_BYTES, Checksum, Link, SEALED_META_BYTES, Seal};
pub(crate) use checksum::{Table, table_entry_at};
pub use meta::{FREELIST_NOT_PERSISTED, META_BYTES, Meta, MetaError, VERSION};
pub(crate) use page::{Bounds, leading_number, write_branch_element, write_leaf_element};
pub use page::{
    BranchElement, BucketHeader, LeafElement, Page, PageError, PageFault, PageHeader, PageKind,
    freelist_image, freelist_pages, parse_freelist, parse_linked_page, parse_page,
};

/// The index of a page in the file (bbolt's `pgid`).
pub type PageId = u64;
/// The id of a transaction (bbolt's `txid`).
pub type TxId = u64;

/// The size of a page header.
pub const PAGE_HEADER_BYTES: usize = 16;
/// The size of a leaf or branch element.
pub const ELEMENT_BYTES: usize = 16;
/// The size of the header at the start of a bucket's value. In an inline bucket, the bucket's page follows it.
pub const BUCKET_HEADER_BYTES: usize = 16;
/// Flag of a branch page.
pub const FLAG_BRANCH: u16 = 0x01;
/// Flag of a leaf page.
pub const FLAG_LEAF: u16 = 0x02;
/// Flag of a meta page.
pub(crate) const FLAG_META: u16 = 0x04;
/// Flag of a freelist page.
pub(crate) const FLAG_FREELIST: u16 = 0x10;
/// Flag of a leaf element whose value is a nested bucket.
pub(crate) const ELEMENT_BUCKET: u32 = 0x01;
/// The maximum key size in bytes.
pub const MAX_KEY_BYTES: usize = 32_768;
/// The maximum value size in bytes.
pub const MAX_VALUE_BYTES: usize = (1 << 31) - 2;
/// The maximum number of elements in a page. It is one less than the largest `u16`, because freelist pages use a count
/// of 0xFFFF as a marker.
pub(crate) const MAX_ELEMENTS: usize = 0xFFFE;
/// The smallest supported page size.
pub const MIN_PAGE_SIZE: usize = 1024;
/// The largest supported page size.
pub const MAX_PAGE_SIZE: usize = 1024 << 14;
/// The maximum depth of a tree. Every branch has at least two children, so no valid tree is deeper.
pub const MAX_DEPTH: usize = 64;

const _: () = assert!(usize::BITS >= 64, "file offsets are stored in usize");

/// Returns whether `page_size` is a power of two from [`MIN_PAGE_SIZE`] to [`MAX_PAGE_SIZE`].
pub(crate) fn valid_page_size(page_size: usize) -> bool {
    page_size.is_power_of_two() && (MIN_PAGE_SIZE..=MAX_PAGE_SIZE).contains(&page_size)
}

/// Reads a little-endian `u32` at offset `at`. The caller must have checked the bounds.
pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let mut word = [0; 4];
    word.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(word)
}

/// Reads a little-endian `u64` at offset `at`. The caller must have checked the bounds.
pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    let mut word = [0; 8];
    word.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(word)
}

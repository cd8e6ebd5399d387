//! Copies a state in which some pages differ from their checksums by a single bit, and corrects those bits.
//!
//! A CRC is linear, so the difference between the stored and the computed CRC depends only on which bits have flipped.
//! For CRC-32C, each single bit has its own difference, and no pair of bits has the same one. Larger damage has the
//! difference of a single bit with a probability of `bits in the page / 2^32`, which is 1 in 131,072 for 4 KiB. To keep a
//! wrong correction rarer than that, a page is refused if it is long, or if it shows a sign of other damage:
//!
//! | Damage | Sign |
//! |---|---|
//! | A misplaced, outdated or zeroed page | A wrong page id, or a first key that differs from the parent's |
//! | A zeroed sector in a value | A run of zeros |
//!
//! Pages are read with file I/O, so that a read error does not end the process.

use std::io;

use crate::copy::CHUNK_BYTES;
use crate::error::Error;
use crate::format::{Link, Page, PageError, PageFault, PageId, parse_linked_page};
use crate::read::ReadTx;
use crate::snapshot::Snapshot;

/// A page is corrected only if it is at most this long, including its overflow pages.
const MAX_CORRECTED_BYTES: usize = 64 << 10;
/// Half of a disk sector, so that a zeroed sector covers a whole chunk of this length however it is aligned.
const ZERO_RUN_BYTES: usize = 256;
/// The CRC-32C polynomial, with its bits reversed.
const POLYNOMIAL: u32 = 0x82F6_3B78;

/// A flipped bit, as its offset in the file and its mask in that byte.
type Flip = (u64, u8);

impl ReadTx {
    /// Like [`ReadTx::copy_to`], but corrects each page that differs from its checksum by one bit. Returns the ids of
    /// those pages, and copies nothing if there are none. The caller must verify the copy, because the file is read twice.
    ///
    /// # Errors
    /// If a page has any other damage. Nothing has been passed to `write` then.
    pub fn copy_corrected_to(
        &self,
        write: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<Vec<PageId>, Error> {
        let flips = find_flips(&self.snapshot)?;
        if flips.is_empty() {
            return Ok(Vec::new());
        }
        let (reader, mut buffer, mut start) = (self.copy_reader(), vec![0; CHUNK_BYTES], 0);
        loop {
            let count = reader.read_unverified(&mut buffer, start).map_err(read_failed)?;
            if count == 0 {
                return Ok(flips.iter().map(|(id, _)| *id).collect());
            }
            let end = start + count as u64;
            for (_, (offset, mask)) in flips.iter().filter(|(_, (offset, _))| (start..end).contains(offset)) {
                buffer[(offset - start) as usize] ^= mask;
            }
            write(&buffer[..count]).map_err(Error::Copy)?;
            start = end;
        }
    }
}

fn read_failed(source: io::Error) -> Error {
    Error::Io { action: "read the pages to correct", source }
}

/// Follows the chain of checksums from the root, through the corrected pages too.
fn find_flips(snapshot: &Snapshot) -> Result<Vec<(PageId, Flip)>, Error> {
    let (mut flips, mut unread_pages) = (Vec::new(), snapshot.meta.high_water);
    // Each page is listed with the first key that its parent expects in it.
    let mut waiting: Vec<(Link, Option<Vec<u8>>)> = vec![(snapshot.root(), None)];
    while let Some((link, first_key)) = waiting.pop() {
        let Some(checksum) = link.checksum else { continue };
        let pages = snapshot.span(link)?;
        unread_pages = unread_pages.checked_sub(pages).ok_or(PageFault::MultipleReferences.on(link.id))?;
        let start = link.id * snapshot.page_size() as u64;
        let mut bytes = read(snapshot, start, pages as usize * snapshot.page_size())?;
        if let Err(damage) = checksum.verify(&bytes, link.id) {
            let (at, mask) = locate(&damage, bytes.len()).ok_or_else(|| damage.clone())?;
            bytes[at] ^= mask;
            if !parse_linked_page(&bytes, link).is_ok_and(|page| is_plausible(&page, first_key.as_deref())) {
                return Err(damage.into());
            }
            flips.push((link.id, (start + at as u64, mask)));
        }
        if link.is_plain_leaf() {
            continue;
        }
        let page = parse_linked_page(&bytes, link)?;
        for index in 0..page.count() {
            if !page.is_leaf() {
                waiting.push((page.link(index)?, Some(page.key(index)?.to_vec())));
            } else if page.leaf(index)?.is_bucket {
                waiting.push((page.bucket_link(index)?, None));
            }
        }
    }
    Ok(flips)
}

fn read(snapshot: &Snapshot, start: u64, len: usize) -> Result<Vec<u8>, Error> {
    let Some(file) = &snapshot.file else { return Ok(snapshot.bytes(start as usize, len).to_vec()) };
    let mut bytes = vec![0; len];
    match file.read_at(&mut bytes, start).map_err(read_failed)? {
        count if count == len => Ok(bytes),
        _ => Err(read_failed(io::ErrorKind::UnexpectedEof.into())),
    }
}

/// Returns the byte and the mask of the bit whose flip explains `damage` to a page of `len` bytes.
fn locate(damage: &PageError, len: usize) -> Option<(usize, u8)> {
    let PageFault::Checksum { stored, computed } = damage.fault else { return None };
    if len > MAX_CORRECTED_BYTES {
        return None;
    }
    let bit = flipped_bit(stored ^ computed, len)?;
    Some((bit / 8, 1 << (bit % 8)))
}

/// Returns the bit in `len` bytes of data whose flip changes their CRC-32C by `difference`.
pub fn flipped_bit(difference: u32, len: usize) -> Option<usize> {
    // Each earlier bit passes through one more step of the CRC's shift register.
    let mut change = 1_u32;
    (0..8 * len).rev().find(|_| {
        change = (change >> 1) ^ if change & 1 == 1 { POLYNOMIAL } else { 0 };
        change == difference
    })
}

/// Returns whether a corrected page shows no sign of other damage.
fn is_plausible(page: &Page<'_>, first_key: Option<&[u8]>) -> bool {
    let has_no_zero_run = |index| {
        page.leaf(index).is_ok_and(|element| !element.value.as_chunks().0.contains(&[0; ZERO_RUN_BYTES]))
    };
    first_key.is_none_or(|expected| page.count() > 0 && page.key(0).is_ok_and(|key| key == expected))
        && (!page.is_leaf() || (0..page.count()).all(has_no_zero_run))
}

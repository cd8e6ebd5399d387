//! Copies the database while it is in use.
//!
//! The copy starts with two meta pages: page 0 has the transaction's id, and page 1 is identical except that its id is
//! one lower. All other pages up to the high-water mark follow unchanged. The writer may concurrently overwrite pages
//! that are free in the copied state. Reading such pages through the memory map would be a data race, so the copy uses
//! file I/O instead. The contents of free pages do not matter.
//!
//! The bytes of each page with a checksum are verified as they pass through. After a mismatch every read fails, and the
//! end of the damaged page is never returned, so a copy that has its full length has no damage that a checksum reveals.
//!
//! Source: bbolt `tx.go` (`WriteTo`).

use std::io::{self, Read};
use std::sync::Arc;

use crate::error::Error;
use crate::format::{Link, Meta, PageError, SEALED_META_BYTES};
use crate::reach::checked_pages;
use crate::read::ReadTx;
use crate::snapshot::Snapshot;

pub(crate) const CHUNK_BYTES: usize = 1 << 20;

impl ReadTx {
    /// Passes a complete copy of the database, as this transaction sees it, to `write` in chunks. Returns the length of
    /// the copy, which is [`ReadTx::size_bytes`].
    pub fn copy_to(&self, write: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> Result<u64, Error> {
        let mut reader = self.copy_reader();
        let mut buffer = vec![0; CHUNK_BYTES.min(self.size_bytes() as usize)];
        loop {
            let count = reader.read_verified(&mut buffer)?;
            if count == 0 {
                return Ok(reader.position);
            }
            write(&buffer[..count]).map_err(Error::Copy)?;
        }
    }

    /// Returns a reader for a complete copy of the database, as this transaction sees it. Like a read transaction, the
    /// reader prevents its pages from being reused.
    pub fn copy_reader(&self) -> CopyReader {
        CopyReader { snapshot: self.snapshot.clone(), position: 0, check: None }
    }
}

/// Reads a copy of the database. See [`ReadTx::copy_reader`]. A damaged page causes an error of the kind
/// [`io::ErrorKind::InvalidData`].
pub struct CopyReader {
    snapshot: Arc<Snapshot>,
    position: u64,
    /// `None` before the first read, so that creating a reader does no I/O.
    check: Option<Result<CopyCheck, PageError>>,
}

/// Verifies the pages of a copy, whose bytes arrive in order and in pieces of any length.
struct CopyCheck {
    /// The pages with a checksum, in ascending order. Those before `next` have been verified.
    pages: Vec<Link>,
    next: usize,
    /// The CRC of the part of page `next` that has arrived.
    crc: u32,
}

impl CopyCheck {
    /// Processes the bytes at `offset` of the copy.
    fn add(&mut self, bytes: &[u8], offset: u64, page_size: u64) -> Result<(), PageError> {
        let end = offset + bytes.len() as u64;
        while let Some(Link { id, checksum: Some(checksum) }) = self.pages.get(self.next).copied()
            && id * page_size < end
        {
            let (first, last) = (id * page_size, (id + checksum.pages()) * page_size);
            let part = (first.max(offset) - offset) as usize..(last.min(end) - offset) as usize;
            self.crc = crc32c::crc32c_append(self.crc, &bytes[part]);
            if last > end {
                break;
            }
            checksum.verify_crc(std::mem::take(&mut self.crc), id)?;
            self.next += 1;
        }
        Ok(())
    }
}

impl CopyReader {
    /// Returns the total length of the copy in bytes.
    pub fn size_bytes(&self) -> u64 {
        self.snapshot.size_bytes()
    }
}

impl Read for CopyReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.read_verified(buffer).map_err(|error| match error {
            Error::Io { source, .. } => source,
            error => io::Error::new(io::ErrorKind::InvalidData, error.to_string()),
        })
    }
}

impl CopyReader {
    fn read_verified(&mut self, buffer: &mut [u8]) -> Result<usize, Error> {
        let count = self
            .read_unverified(buffer, self.position)
            .map_err(|source| Error::Io { action: "read the pages to copy", source })?;
        let snapshot = &self.snapshot;
        let check = self
            .check
            .take()
            .unwrap_or_else(|| checked_pages(snapshot).map(|pages| CopyCheck { pages, next: 0, crc: 0 }))
            .and_then(|mut check| {
                check.add(&buffer[..count], self.position, snapshot.page_size() as u64).map(|()| check)
            });
        if let Err(error) = self.check.insert(check) {
            return Err(snapshot.verified.report(error.clone()).into());
        }
        self.position += count as u64;
        Ok(count)
    }

    /// Reads the bytes of the copy at `position`, as they are in the file.
    pub(crate) fn read_unverified(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        let snapshot = &self.snapshot;
        let page_size = snapshot.page_size() as u64;
        let rest = snapshot.size_bytes() - position;
        let wanted = buffer.len().min(rest.min(usize::MAX as u64) as usize);
        if wanted == 0 {
            return Ok(0);
        }
        let count = if position < 2 * page_size {
            self.read_meta(&mut buffer[..wanted], position)
        } else {
            match &snapshot.file {
                // An unreadable page is either free, or fails its checksum.
                Some(file) if snapshot.root().is_complete() => {
                    env::read_errors::read_or_zeros(&**file, &mut buffer[..wanted], position)?
                }
                Some(file) => file.read_at(&mut buffer[..wanted], position)?,
                None => {
                    buffer[..wanted].copy_from_slice(snapshot.bytes(position as usize, wanted));
                    wanted
                }
            }
        };
        if count == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof));
        }
        Ok(count)
    }

    fn read_meta(&self, buffer: &mut [u8], position: u64) -> usize {
        let meta = self.snapshot.meta;
        let page_size = self.snapshot.page_size();
        let id = position as usize / page_size;
        let at = position as usize % page_size;
        let mut page = Meta { txid: meta.txid.wrapping_sub(id as u64), ..meta }.page(id as u64);
        self.snapshot.seal.write(&mut page);
        let count = buffer.len().min(page_size - at);
        buffer[..count].copy_from_slice(&page[at..at + count]);
        count
    }
}

const _: () = assert!(SEALED_META_BYTES <= crate::format::MIN_PAGE_SIZE);

//! Reads a file that may lie on a failing disk.
//!
//! The file is not memory-mapped, because a read error in a mapping kills the process. Unreadable blocks are returned as
//! zeros, so the parsers treat them like any other damage.

use std::cell::Cell;
use std::io;
use std::sync::Arc;

use backup::snapshot_file::{SnapshotFile, Verdict};
use env::File;

/// After a read error, the range is read again in blocks of this size.
const BLOCK_BYTES: usize = 4096;

/// An open file, and its length when it was opened.
pub struct Reader {
    file: Arc<dyn File>,
    pub len: u64,
    has_failed: Cell<bool>,
}

impl Reader {
    pub fn new(file: Arc<dyn File>) -> io::Result<Self> {
        Ok(Self { len: file.len()?, file, has_failed: Cell::new(false) })
    }

    /// Returns whether a block has been replaced with zeros.
    pub fn has_failed(&self) -> bool {
        self.has_failed.get()
    }

    /// Compares a snapshot file with its checksum. Returns `None` if it has none. An unreadable file does not match.
    pub fn matches_checksum(&self) -> Option<bool> {
        match SnapshotFile::new(self.file.clone()).and_then(|file| file.verify()) {
            Ok(Verdict::NoChecksum) => None,
            Ok(verdict) => Some(verdict == Verdict::Valid),
            Err(_) => {
                self.has_failed.set(true);
                Some(false)
            }
        }
    }

    /// Returns `len` bytes from `offset`, or fewer at the end of the file.
    pub fn read(&self, offset: u64, len: u64) -> Vec<u8> {
        let mut bytes = vec![0; len.min(self.len.saturating_sub(offset)) as usize];
        if !bytes.is_empty() && self.file.read_at(&mut bytes, offset).is_err() {
            for (number, block) in bytes.chunks_mut(BLOCK_BYTES).enumerate() {
                if self.file.read_at(block, offset + (number * BLOCK_BYTES) as u64).is_err() {
                    block.fill(0);
                    self.has_failed.set(true);
                }
            }
        }
        bytes
    }
}

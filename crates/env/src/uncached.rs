//! Reads a file from the disk instead of the page cache, to verify what a restart would find.

use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::{DIRECT_BLOCK_LEN, Disk, File, OpenMode};

/// A read-only file that uses direct I/O if the file system supports it. Reads need no alignment.
pub struct UncachedFile {
    file: Arc<dyn File>,
}

impl UncachedFile {
    /// Opens an existing file.
    pub fn open(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        let file = disk.open(path, OpenMode::Read)?;
        file.avoid_cache();
        Ok(Self { file })
    }

    /// Returns the current length in bytes.
    pub fn size_bytes(&self) -> io::Result<u64> {
        self.file.len()
    }

    /// Like [`File::read_at`].
    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let block_len = DIRECT_BLOCK_LEN as usize;
        let skipped = (offset % DIRECT_BLOCK_LEN) as usize;
        let len = (skipped + buffer.len()).next_multiple_of(block_len);
        let mut memory = vec![0; len + block_len];
        let start = memory.as_ptr().align_offset(block_len);
        let blocks = &mut memory[start..start + len];
        let count = self.file.read_at(blocks, offset - skipped as u64)?;
        let count = count.saturating_sub(skipped).min(buffer.len());
        buffer[..count].copy_from_slice(&blocks[skipped..skipped + count]);
        Ok(count)
    }
}

/// Returns whether a read failed because the disk or the file system cannot return the data (`EIO`). Other errors, such
/// as a lack of memory, say nothing about the file.
pub fn is_media_error(error: &io::Error) -> bool {
    error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::real::RealDisk;

    #[test]
    fn reads_need_no_alignment_and_stop_at_the_end_of_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let content: Vec<u8> = (0..10_000_u32).map(|number| (number % 251) as u8).collect();
        std::fs::write(&path, &content).unwrap();
        let file = UncachedFile::open(&RealDisk, &path).unwrap();
        for (offset, len) in [(0, 4096), (1, 5000), (4095, 2), (9000, 5000), (10_000, 1), (20_000, 1)] {
            let mut buffer = vec![0; len];
            let count = file.read_at(&mut buffer, offset as u64).unwrap();
            assert_eq!(buffer[..count], content[offset.min(10_000)..(offset + len).min(10_000)]);
        }
    }
}

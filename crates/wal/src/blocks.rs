//! Writes records in whole blocks, so that the WAL can use direct I/O.
//!
//! The WAL is written once and only read after a restart. Passing it through the page cache would cost memory bandwidth
//! and a page allocation per 4 KiB for no benefit. Direct I/O requires whole, aligned blocks, so each append rewrites
//! the block in which the previous record ends. Rewriting that block is safe in a crash: the old records in it are
//! written with the same bytes, and the padding overwrites zeros with zeros. A torn write can therefore only damage the
//! new records, as with an ordinary append.
//!
//! Invariant: if the WAL ends at `offset`, the first `offset % BLOCK_LEN` bytes of the buffer equal the bytes of the
//! file just before `offset`.

use std::io;

use env::{DIRECT_BLOCK_LEN as BLOCK_LEN, File};

/// The maximum size of one write.
const BUFFER_LEN: usize = 1 << 20;

/// A buffer whose start address is aligned to the block size.
pub(crate) struct AlignedBuffer {
    memory: Vec<u8>,
    start: usize,
    len: usize,
}

impl AlignedBuffer {
    /// Allocates a buffer of `len` zero bytes.
    pub(crate) fn zeroed(len: usize) -> Self {
        let memory = vec![0; len + BLOCK_LEN as usize];
        let start = memory.as_ptr().align_offset(BLOCK_LEN as usize);
        Self { memory, start, len }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.memory[self.start..self.start + self.len]
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..self.start + self.len]
    }
}

/// Appends bytes to a file in whole blocks.
pub(crate) struct BlockWriter {
    buffer: AlignedBuffer,
    /// The end of the records, whose last block is in `buffer`.
    end: u64,
}

/// Rounds `offset` up to a block boundary.
pub(crate) fn block_end(offset: u64) -> u64 {
    offset.next_multiple_of(BLOCK_LEN)
}

/// Writes zeros to all whole blocks in `from..to`. The writes are aligned, so they work with direct I/O.
pub(crate) fn write_zeros(file: &dyn File, from: u64, to: u64) -> io::Result<()> {
    let (mut from, to) = (block_end(from), to - to % BLOCK_LEN);
    if from >= to {
        return Ok(());
    }
    let zeros = AlignedBuffer::zeroed((to - from).min(BUFFER_LEN as u64) as usize);
    while from < to {
        let count = (to - from).min(zeros.len as u64);
        file.write_at(&zeros.bytes()[..count as usize], from)?;
        from += count;
    }
    Ok(())
}

/// Returns the position of `offset` within its block.
fn in_block(offset: u64) -> usize {
    (offset % BLOCK_LEN) as usize
}

impl BlockWriter {
    /// Creates a writer for a file whose records end at `offset`. This makes an unaligned read of the last block, so
    /// call it before enabling direct I/O.
    pub(crate) fn new(file: &dyn File, offset: u64) -> io::Result<Self> {
        let mut writer = Self { buffer: AlignedBuffer::zeroed(BUFFER_LEN), end: offset };
        let kept = in_block(offset);
        let block = &mut writer.buffer.bytes_mut()[..kept];
        if file.read_at(block, offset - kept as u64)? < kept {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(writer)
    }

    /// Writes `bytes` at `offset`, which must be the end of the records, and pads the last block with zeros.
    pub(crate) fn append(&mut self, file: &dyn File, mut bytes: &[u8], mut offset: u64) -> io::Result<()> {
        assert!(offset == self.end || offset == 0, "an append must continue the records or begin a new file");

        while !bytes.is_empty() {
            let kept = in_block(offset);
            let block_start = offset - kept as u64;
            let buffer = self.buffer.bytes_mut();
            let count = bytes.len().min(buffer.len() - kept);
            let end = kept + count;
            let padded_end = end.next_multiple_of(BLOCK_LEN as usize);
            buffer[kept..end].copy_from_slice(&bytes[..count]);
            buffer[end..padded_end].fill(0);
            file.write_at(&buffer[..padded_end], block_start)?;
            let last_block = end - end % BLOCK_LEN as usize;
            buffer.copy_within(last_block..end, 0);
            bytes = &bytes[count..];
            offset += count as u64;
        }
        self.end = offset;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use env::real::RealDisk;
    use env::{Disk, OpenMode};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        /// The file holds the concatenation of all appends, for any lengths, with or without reopening, and with or
        /// without direct I/O.
        #[test]
        fn appends_are_contiguous(
            lens in prop::collection::vec((0usize..10_000, any::<bool>()), 1..20),
            big in 0usize..3_000_000,
            direct in any::<bool>(),
        ) {
            let dir = tempfile::tempdir().unwrap();
            check(dir.path(), &lens, big, direct);
        }
    }

    fn check(dir: &Path, lens: &[(usize, bool)], big: usize, direct: bool) {
        let open = || RealDisk.open(&dir.join("log"), OpenMode::CreateIfMissing(0o600)).unwrap();
        let mut file = open();
        let mut expected: Vec<u8> = Vec::new();
        let mut writer = BlockWriter::new(&*file, 0).unwrap();
        for (number, (len, reopen)) in lens.iter().chain([&(big, true)]).enumerate() {
            if *reopen {
                file = open();
                writer = BlockWriter::new(&*file, expected.len() as u64).unwrap();
                if direct {
                    file.avoid_cache();
                }
            }
            let bytes: Vec<u8> = (0..*len).map(|at| (at + number) as u8 | 1).collect();
            writer.append(&*file, &bytes, expected.len() as u64).unwrap();
            expected.extend(bytes);
        }
        let mut found = std::fs::read(dir.join("log")).unwrap();
        assert_eq!(found.len() as u64, block_end(expected.len() as u64));
        assert!(found.split_off(expected.len()).iter().all(|byte| *byte == 0));
        assert!(found == expected);
    }
}

//! Classifies and verifies the file that `etcdctl snapshot save` writes: a database, followed by its SHA-256 checksum.
//!
//! As in etcd, the length shows whether the checksum is there, because a database consists of whole sectors.

use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::{io, thread};

use aws_lc_rs::digest::{Context, SHA256};
use env::real::RealDisk;
use env::{Disk as _, File, OpenMode};

pub const CHECKSUM_BYTES: u64 = 32;
const SECTOR_BYTES: u64 = 512;
const CHUNK_BYTES: usize = 1 << 20;
/// The number of chunks by which a copy may be ahead of its checksum.
const BUFFERS: usize = 8;
/// How much a thread reads at a time for its own use. A restore needs more CPU with larger pieces, and with smaller ones.
const PIECE_BYTES: usize = 64 << 10;

pub type Checksum = [u8; CHECKSUM_BYTES as usize];

/// What the length of a file says about its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    WithChecksum,
    /// Only a database, such as a copy of `member/snap/db`.
    WithoutChecksum,
    /// The file was cut short, or holds something else.
    Irregular,
}

impl Layout {
    pub fn of_len(len: u64) -> Self {
        match len % SECTOR_BYTES {
            CHECKSUM_BYTES => Self::WithChecksum,
            0 => Self::WithoutChecksum,
            _ => Self::Irregular,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Verdict {
    Valid,
    NoChecksum,
    Mismatch { stored: Checksum, computed: Checksum },
}

#[derive(Debug)]
pub enum CopyError {
    Read(io::Error),
    Write(io::Error),
}

/// An uncompressed snapshot file.
pub struct SnapshotFile {
    file: Arc<dyn File>,
    len: u64,
}

impl SnapshotFile {
    pub fn new(file: Arc<dyn File>) -> io::Result<Self> {
        Ok(Self { len: file.len()?, file })
    }

    pub fn open(path: &Path) -> io::Result<Self> {
        Self::new(RealDisk.open(path, OpenMode::Read)?)
    }

    pub fn layout(&self) -> Layout {
        Layout::of_len(self.len)
    }

    /// Returns the length without the checksum.
    pub fn database_len(&self) -> u64 {
        if self.layout() == Layout::WithChecksum { self.len - CHECKSUM_BYTES } else { self.len }
    }

    /// Compares the database with its checksum.
    pub fn verify(&self) -> io::Result<Verdict> {
        self.copy_and_verify(|_, _| Ok(()))
            .map_err(|(CopyError::Read(error) | CopyError::Write(error))| error)
    }

    /// Does [`Self::copy`] and [`Self::verify`] in one pass. It copies nothing from a file without a checksum.
    pub fn copy_and_verify(
        &self,
        write: impl FnMut(&[u8], u64) -> io::Result<()>,
    ) -> Result<Verdict, CopyError> {
        if self.layout() != Layout::WithChecksum {
            return Ok(Verdict::NoChecksum);
        }
        self.compare(self.copy_and_hash(write)?)
    }

    /// Compares a copy of the database with this file's checksum, while the copy is being written. `lengths` yields the
    /// lengths that the copy has reached. A failure to read the copy counts as [`CopyError::Write`].
    pub fn verify_copy(
        &self,
        copy: &dyn File,
        lengths: impl Iterator<Item = u64>,
    ) -> Result<Verdict, CopyError> {
        assert_eq!(self.layout(), Layout::WithChecksum);

        let mut hasher = Context::new(&SHA256);
        let mut piece = Vec::new();
        let mut offset = 0;
        for len in lengths {
            while offset < len {
                read_piece(copy, &mut piece, offset..len).map_err(CopyError::Write)?;
                hasher.update(&piece);
                offset += piece.len() as u64;
            }
        }

        self.compare(finish(hasher))
    }

    fn compare(&self, computed: Checksum) -> Result<Verdict, CopyError> {
        let mut stored = Checksum::default();
        self.read(&mut stored, self.database_len())?;

        Ok(if stored == computed { Verdict::Valid } else { Verdict::Mismatch { stored, computed } })
    }

    /// Hashing can take as long as the I/O, so another thread does it, on the same buffers that `write` was given.
    fn copy_and_hash(
        &self,
        mut write: impl FnMut(&[u8], u64) -> io::Result<()>,
    ) -> Result<Checksum, CopyError> {
        let (written_sender, written) = mpsc::channel::<Vec<u8>>();
        let (free_sender, free) = mpsc::channel();
        for _ in 0..BUFFERS {
            free_sender.send(Vec::new()).expect("the receiver is in scope");
        }

        let hash = move || {
            let mut hasher = Context::new(&SHA256);
            for chunk in written {
                hasher.update(&chunk);
                free_sender.send(chunk).expect("the receiver outlives this thread");
            }
            finish(hasher)
        };

        thread::scope(|scope| {
            let hashing = thread::Builder::new().spawn_scoped(scope, hash).map_err(CopyError::Read)?;
            for offset in (0..self.database_len()).step_by(CHUNK_BYTES) {
                let mut chunk = free.recv().expect("the hashing thread returns each buffer");
                self.read_chunk(&mut chunk, offset)?;
                write(&chunk, offset).map_err(CopyError::Write)?;
                written_sender.send(chunk).expect("the hashing thread waits for the last chunk");
            }

            drop(written_sender);
            Ok(hashing.join().expect("hashing does not panic"))
        })
    }

    /// Passes each piece of the database and its offset to `write`.
    pub fn copy(&self, mut write: impl FnMut(&[u8], u64) -> io::Result<()>) -> Result<(), CopyError> {
        let len = self.database_len();
        let mut piece = Vec::new();
        for offset in (0..len).step_by(PIECE_BYTES) {
            read_piece(&*self.file, &mut piece, offset..len).map_err(CopyError::Read)?;
            write(&piece, offset).map_err(CopyError::Write)?;
        }
        Ok(())
    }

    fn read_chunk(&self, chunk: &mut Vec<u8>, offset: u64) -> Result<(), CopyError> {
        chunk.resize((self.database_len() - offset).min(CHUNK_BYTES as u64) as usize, 0);
        self.read(chunk, offset)
    }

    fn read(&self, buffer: &mut [u8], offset: u64) -> Result<(), CopyError> {
        read_exactly(&*self.file, buffer, offset).map_err(CopyError::Read)
    }
}

/// Reads the start of `range`.
fn read_piece(file: &dyn File, piece: &mut Vec<u8>, range: Range<u64>) -> io::Result<()> {
    piece.resize((range.end - range.start).min(PIECE_BYTES as u64) as usize, 0);
    read_exactly(file, piece, range.start)
}

fn read_exactly(file: &dyn File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    if file.read_at(buffer, offset)? < buffer.len() {
        return Err(io::Error::other("the file was truncated while it was being read"));
    }
    Ok(())
}

fn finish(hasher: Context) -> Checksum {
    Checksum::try_from(hasher.finish().as_ref()).expect("a SHA-256 checksum has 32 bytes")
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::digest::digest;
    use env::sim::SimDisk;

    use super::*;

    fn file_with(bytes: &[u8]) -> SnapshotFile {
        let file = SimDisk::new().open(Path::new("snapshot"), OpenMode::CreateNew(0o600)).unwrap();
        file.write_at(bytes, 0).unwrap();
        SnapshotFile::new(file).unwrap()
    }

    #[test]
    fn only_a_whole_and_unchanged_snapshot_is_valid() {
        let database = vec![7; CHUNK_BYTES + 4096];
        let whole = [&database[..], digest(&SHA256, &database).as_ref()].concat();
        assert_eq!(file_with(&whole).verify().unwrap(), Verdict::Valid);

        for position in [0, CHUNK_BYTES, whole.len() - 1] {
            let mut changed = whole.clone();
            changed[position] ^= 1;
            assert!(matches!(file_with(&changed).verify().unwrap(), Verdict::Mismatch { .. }));
        }
        for (len, layout) in [(database.len(), Layout::WithoutChecksum), (1000, Layout::Irregular)] {
            let file = file_with(&whole[..len]);
            assert_eq!(file.layout(), layout);
            assert_eq!(file.verify().unwrap(), Verdict::NoChecksum);
        }
    }

    #[test]
    fn a_copy_with_more_chunks_than_buffers_is_whole_or_ends_at_the_first_failed_write() {
        let chunks = (0..BUFFERS as u8 + 2).map(|number| vec![number; CHUNK_BYTES]);
        let database = chunks.chain([vec![99; 512]]).collect::<Vec<_>>().concat();
        let snapshot = file_with(&[&database[..], digest(&SHA256, &database).as_ref()].concat());

        let mut copied = Vec::new();
        let verdict = snapshot.copy_and_verify(|chunk, offset| {
            assert_eq!(offset, copied.len() as u64);
            copied.extend_from_slice(chunk);
            Ok(())
        });
        assert_eq!(verdict.unwrap(), Verdict::Valid);
        assert!(copied == database);

        for failing_offset in [0, (BUFFERS * CHUNK_BYTES) as u64] {
            let result = snapshot.copy_and_verify(|_, offset| {
                assert!(offset <= failing_offset);
                if offset == failing_offset { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
            });
            assert!(matches!(result, Err(CopyError::Write(_))));
        }
    }

    #[test]
    fn a_copy_is_valid_only_if_it_is_whole_and_unchanged() {
        let database: Vec<u8> = (0..=250).cycle().take(3 * PIECE_BYTES + 512).collect();
        let snapshot = file_with(&[&database[..], digest(&SHA256, &database).as_ref()].concat());
        let len = database.len() as u64;
        let copy = file_with(&[]).file;
        snapshot.copy(|piece, offset| copy.write_at(piece, offset)).unwrap();
        let verify = |lengths: &[u64]| snapshot.verify_copy(&*copy, lengths.iter().copied());

        for lengths in [&[len][..], &[0, 1, 1, len - 1, len]] {
            assert_eq!(verify(lengths).unwrap(), Verdict::Valid);
        }
        assert!(matches!(verify(&[len - 1]), Ok(Verdict::Mismatch { .. })));
        assert!(matches!(verify(&[len + 1]), Err(CopyError::Write(_))));

        copy.write_at(&[255], len / 2).unwrap();
        assert!(matches!(verify(&[len]), Ok(Verdict::Mismatch { .. })));
    }

    #[test]
    fn a_file_that_shrinks_is_an_error() {
        let snapshot = file_with(&[0; 1024 + CHECKSUM_BYTES as usize]);
        snapshot.file.set_len(512).unwrap();
        assert!(snapshot.verify().unwrap_err().to_string().contains("truncated"));
        assert!(matches!(snapshot.copy(|_, _| Ok(())), Err(CopyError::Read(_))));
    }
}

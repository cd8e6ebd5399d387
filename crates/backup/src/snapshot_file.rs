//! Classifies and verifies the file that `etcdctl snapshot save` writes: a database, followed by its SHA-256 checksum.
//!
//! As in etcd, the length shows whether the checksum is there, because a database consists of whole sectors.

use std::io;
use std::path::Path;
use std::sync::Arc;

use aws_lc_rs::digest::{Context, SHA256};
use env::real::RealDisk;
use env::{Disk as _, File, OpenMode};

pub const CHECKSUM_BYTES: u64 = 32;
const SECTOR_BYTES: u64 = 512;
const CHUNK_BYTES: usize = 1 << 20;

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
        mut write: impl FnMut(&[u8], u64) -> io::Result<()>,
    ) -> Result<Verdict, CopyError> {
        if self.layout() != Layout::WithChecksum {
            return Ok(Verdict::NoChecksum);
        }
        let mut stored = Checksum::default();
        self.read(&mut stored, self.database_len())?;

        let mut hasher = Context::new(&SHA256);
        self.copy(|chunk, offset| {
            hasher.update(chunk);
            write(chunk, offset)
        })?;

        let mut computed = Checksum::default();
        computed.copy_from_slice(hasher.finish().as_ref());
        Ok(if stored == computed { Verdict::Valid } else { Verdict::Mismatch { stored, computed } })
    }

    /// Passes each chunk of the database and its offset to `write`.
    pub fn copy(&self, mut write: impl FnMut(&[u8], u64) -> io::Result<()>) -> Result<(), CopyError> {
        let len = self.database_len();
        let mut buffer = vec![0; CHUNK_BYTES];

        for offset in (0..len).step_by(CHUNK_BYTES) {
            let chunk = &mut buffer[..(len - offset).min(CHUNK_BYTES as u64) as usize];
            self.read(chunk, offset)?;
            write(chunk, offset).map_err(CopyError::Write)?;
        }
        Ok(())
    }

    fn read(&self, buffer: &mut [u8], offset: u64) -> Result<(), CopyError> {
        if self.file.read_at(buffer, offset).map_err(CopyError::Read)? < buffer.len() {
            return Err(CopyError::Read(io::Error::other("the file was truncated while it was being read")));
        }
        Ok(())
    }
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
    fn a_file_that_shrinks_is_an_error() {
        let snapshot = file_with(&[0; 1024 + CHECKSUM_BYTES as usize]);
        snapshot.file.set_len(512).unwrap();
        assert!(snapshot.verify().unwrap_err().to_string().contains("truncated"));
    }
}

//! Places the database of a snapshot file for `snapshot restore`, with etcd's error texts.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use backup::snapshot_file::{CHECKSUM_BYTES, CopyError, Layout, SnapshotFile, Verdict};
use env::{Disk, File, OpenMode};

use super::Material;
use crate::compressed::Compressed;
use crate::failure::Failure;
use crate::files::refused;
use crate::flushing_writer::FlushingWriter;
use crate::progress::Progress;

/// The file given to `snapshot restore`.
pub struct Source {
    path: PathBuf,
    content: Content,
    skip_hash_check: bool,
}

enum Content {
    Plain(SnapshotFile),
    Compressed(Compressed),
}

impl Source {
    pub fn open(disk: &dyn Disk, path: &Path, skip_hash_check: bool) -> Result<Self, Failure> {
        let file = disk.open(path, OpenMode::Read).map_err(refused("open", path))?;
        let content = match Compressed::detect(path, &file)? {
            Some(archive) => Content::Compressed(archive),
            None => Content::Plain(check_length(&file, path, skip_hash_check)?),
        };
        Ok(Self { path: path.to_owned(), content, skip_hash_check })
    }

    /// Passes each chunk of the database to `write`, then compares the checksum.
    fn copy(
        &self,
        snapshot: &SnapshotFile,
        db: &Path,
        mut write: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<(), Failure> {
        let mut progress = Progress::start("copying", snapshot.database_len());
        let write = |chunk: &[u8], _| write(chunk).map(|()| progress.advance(chunk.len() as u64));
        let failed = |error| match error {
            CopyError::Read(error) => refused("read", &self.path)(error),
            CopyError::Write(error) => refused("write", db)(error),
        };
        if self.skip_hash_check {
            return snapshot.copy(write).map_err(failed);
        }

        match snapshot.copy_and_verify(write).map_err(failed)? {
            Verdict::Valid => Ok(()),
            Verdict::NoChecksum => unreachable!("check_length refuses a file without a checksum"),
            Verdict::Mismatch { stored, computed } => Err(Failure::error(format!(
                "expected sha256 {}, got {}",
                go_bytes(&stored),
                go_bytes(&computed)
            ))),
        }
    }
}

impl Material for Source {
    fn place(&self, disk: &Arc<dyn Disk>, db: &Path) -> Result<(), Failure> {
        let target = disk.open(db, OpenMode::CreateNew(0o600)).map_err(refused("open", db))?;

        match &self.content {
            Content::Plain(snapshot) => {
                let mut writer = FlushingWriter::at(db, target.clone());
                self.copy(snapshot, db, |chunk| writer.append(chunk))?;
            }
            Content::Compressed(archive) => {
                archive.decompress(&*target, &disk.parent_of(db))?;
                let snapshot = check_length(&target, db, self.skip_hash_check)?;
                self.copy(&snapshot, db, |_| Ok(()))?;
                target.set_len(snapshot.database_len()).map_err(refused("truncate", db))?;
            }
        }
        target.sync_all().map_err(refused("sync", db))
    }
}

/// Refuses a file whose length shows that it cannot be restored.
fn check_length(file: &Arc<dyn File>, path: &Path, skip_hash_check: bool) -> Result<SnapshotFile, Failure> {
    let snapshot = SnapshotFile::new(file.clone()).map_err(refused("stat", path))?;
    if snapshot.layout() == Layout::WithChecksum {
        return Ok(snapshot);
    }
    if snapshot.database_len() < CHECKSUM_BYTES {
        return Err(Failure::error(format!("seek {}: invalid argument", path.display())));
    }
    if skip_hash_check {
        return Ok(snapshot);
    }

    let mut start = [0; 32];
    let hint = if file.read_at(&mut start, 0).is_ok() && start.starts_with(b"age-encryption.org/") {
        "the file is encrypted; decrypt it first: age -d -i key.txt FILE | zstd -d > copy.db"
    } else {
        "a copy of member/snap/db has no checksum: add --skip-hash-check"
    };
    Err(Failure::error(format!("snapshot missing hash but --skip-hash-check=false\nhint: {hint}")))
}

/// Formats bytes as Go's `%v` does.
fn go_bytes(bytes: &[u8]) -> String {
    let numbers: Vec<_> = bytes.iter().map(u8::to_string).collect();
    format!("[{}]", numbers.join(" "))
}

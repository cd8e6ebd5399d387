//! Places the database of a snapshot file for `snapshot restore`, with etcd's error texts.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, Sender};
use std::thread;

use backup::snapshot_file::{CHECKSUM_BYTES, CopyError, Layout, SnapshotFile, Verdict};
use bolt::format::{MIN_PAGE_SIZE, Meta};
use env::{Disk, File, OpenMode};

use super::Material;
use crate::compressed::Compressed;
use crate::failure::Failure;
use crate::files::refused;
use crate::progress::Progress;

/// The disk writes one step while the next is copied. That keeps its queue short for a member on the same disk.
const STEP_BYTES: u64 = 1 << 20;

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

/// The size of the writes to the copy.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Writes {
    /// Small writes need the least CPU.
    Pieces,
    /// For a volume on which each write waits for the disk.
    WholeSteps,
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

    /// Copies on another thread, which never waits for the checksum. If hashing is the slower, it therefore hides the
    /// fsync, but may have to read the copy from the disk.
    fn copy_and_verify(
        &self,
        snapshot: &SnapshotFile,
        target: &dyn File,
        db: &Path,
        writes: Writes,
    ) -> Result<(), Failure> {
        let (reached, lengths) = mpsc::channel();
        let copy_durably = move || {
            copy(snapshot, target, writes, &reached).map_err(|error| self.failure(error, db))?;
            target.sync_all().map_err(refused("sync", db))
        };

        thread::scope(|scope| {
            let copying =
                thread::Builder::new().spawn_scoped(scope, copy_durably).map_err(refused("write", db))?;
            let verified = self.verify(snapshot, target, db, lengths);

            // A failed copy causes a mismatch too, so its own error comes first.
            copying.join().expect("copying does not panic")?;
            verified
        })
    }

    /// Compares `target` with the checksum of `snapshot`, reading it up to each of `lengths` in turn.
    fn verify(
        &self,
        snapshot: &SnapshotFile,
        target: &dyn File,
        db: &Path,
        lengths: impl IntoIterator<Item = u64>,
    ) -> Result<(), Failure> {
        let total = snapshot.database_len();
        let mut progress = Progress::start("copying", total);
        let lengths = lengths.into_iter().inspect(|&len| progress.set(len, total));

        if self.skip_hash_check {
            // Only the progress bar needs them.
            lengths.for_each(drop);
            return Ok(());
        }

        match snapshot.verify_copy(target, lengths).map_err(|error| self.failure(error, db))? {
            Verdict::Valid => Ok(()),
            Verdict::NoChecksum => unreachable!("check_length refuses a file without a checksum"),
            Verdict::Mismatch { stored, computed } => Err(Failure::error(format!(
                "expected sha256 {}, got {}",
                go_bytes(&stored),
                go_bytes(&computed)
            ))),
        }
    }

    fn failure(&self, error: CopyError, db: &Path) -> Failure {
        match error {
            CopyError::Read(error) => refused("read", &self.path)(error),
            CopyError::Write(error) => refused("write", db)(error),
        }
    }
}

impl Material for Source {
    fn place(&self, disk: &Arc<dyn Disk>, db: &Path) -> Result<(), Failure> {
        let target = disk.open(db, OpenMode::CreateNew(0o600)).map_err(refused("open", db))?;

        match &self.content {
            Content::Plain(snapshot) => {
                let is_synchronous = env::platform::writes_synchronously(&disk.parent_of(db));
                let writes = if is_synchronous { Writes::WholeSteps } else { Writes::Pieces };
                self.copy_and_verify(snapshot, &*target, db, writes)
            }
            Content::Compressed(archive) => {
                archive.decompress(&*target, &disk.parent_of(db))?;

                let snapshot = check_length(&target, db, self.skip_hash_check)?;
                let len = snapshot.database_len();
                self.verify(&snapshot, &*target, db, (0..len).step_by(STEP_BYTES as usize).chain([len]))?;

                target.set_len(len).map_err(refused("truncate", db))?;
                target.sync_all().map_err(refused("sync", db))
            }
        }
    }
}

/// Writes the database to `target`, and reports the length that `target` has reached after each step.
fn copy(
    snapshot: &SnapshotFile,
    target: &dyn File,
    writes: Writes,
    reached: &Sender<u64>,
) -> Result<(), CopyError> {
    let mut step = Vec::new();
    let mut step_start = 0;

    snapshot.copy(|piece, offset| {
        match writes {
            Writes::Pieces => target.write_at(piece, offset)?,
            Writes::WholeSteps => step.extend_from_slice(piece),
        }

        let len = offset + piece.len() as u64;
        if len - step_start < STEP_BYTES && len < snapshot.database_len() {
            return Ok(());
        }

        if writes == Writes::WholeSteps {
            target.write_at(&step, step_start)?;
            step.clear();
        }
        target.start_write_out()?;
        step_start = len;

        // If the verification has stopped, it reports the reason itself.
        let _ = reached.send(len);
        Ok(())
    })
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

    let len = snapshot.database_len();
    let mut start = vec![0; len.min(MIN_PAGE_SIZE as u64) as usize];
    file.read_at(&mut start, 0).map_err(refused("read", path))?;
    let is_whole = Meta::parse(&start).is_ok_and(|meta| meta.high_water * u64::from(meta.page_size) <= len);

    let hint = if start.starts_with(b"age-encryption.org/") {
        "the file is encrypted; decrypt it first: age -d -i key.txt FILE | zstd -d > copy.db"
    } else if !is_whole || snapshot.layout() == Layout::Irregular {
        "the file is truncated, or is no snapshot: copy it again, or use another snapshot"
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

#[cfg(test)]
mod tests {
    use aws_lc_rs::digest::{SHA256, digest};
    use env::sim::{Fault, SimDisk, Survival};

    use super::*;

    /// Two whole steps and a short one.
    fn database() -> Vec<u8> {
        (0..=250).cycle().take(2 * STEP_BYTES as usize + 4096).collect()
    }

    fn database_of_another_program() -> Vec<u8> {
        let disk = SimDisk::new();
        let db = bolt::Db::open(Arc::new(disk.clone()), Path::new("db"), bolt::Options::default()).unwrap();
        let mut tx = db.write().unwrap();
        tx.create_bucket_if_missing(b"other").unwrap();
        tx.commit().unwrap();

        read_db(&disk)
    }

    fn read_db(disk: &SimDisk) -> Vec<u8> {
        let file = disk.open(Path::new("db"), OpenMode::Read).unwrap();
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_at(&mut bytes, 0).unwrap();
        bytes
    }

    fn disk_with_snapshot_of(database: &[u8]) -> SimDisk {
        let disk = SimDisk::new();
        let file = disk.open(Path::new("snapshot"), OpenMode::CreateNew(0o600)).unwrap();
        file.write_at(&[database, digest(&SHA256, database).as_ref()].concat(), 0).unwrap();
        disk
    }

    fn place(disk: &SimDisk, skip_hash_check: bool) -> Result<(), String> {
        let disk: Arc<dyn Disk> = Arc::new(disk.clone());
        Source::open(&*disk, Path::new("snapshot"), skip_hash_check)
            .and_then(|source| source.place(&disk, Path::new("db")))
            .map_err(|failure| failure.text.unwrap())
    }

    #[test]
    fn the_placed_database_is_whole_and_durable() {
        let database = database();
        for skip_hash_check in [false, true] {
            let disk = disk_with_snapshot_of(&database);
            place(&disk, skip_hash_check).unwrap();
            disk.sync_dir(&disk.parent_of(Path::new("db"))).unwrap();

            assert!(read_db(&disk.crash(Survival::Nothing)) == database);
        }
    }

    #[test]
    fn a_failure_of_the_disk_is_not_reported_as_a_wrong_checksum() {
        let database = database();
        let healthy = disk_with_snapshot_of(&database);
        let before = healthy.operations();
        place(&healthy, false).unwrap();

        for operation in before + 1..=healthy.operations() {
            let disk = disk_with_snapshot_of(&database);
            disk.fail_after(operation, Fault::OneError);

            let error = place(&disk, false).unwrap_err();
            assert!(
                ["open db: ", "write db: ", "sync db: "].iter().any(|start| error.starts_with(start)),
                "{error}"
            );
        }

        let disk = disk_with_snapshot_of(&database);
        disk.fail_reads(Path::new("snapshot"), STEP_BYTES + 1..STEP_BYTES + 2);
        assert!(place(&disk, false).unwrap_err().starts_with("read snapshot: "));
    }

    /// With the mount option `sync`, each write costs a journal commit.
    #[test]
    fn a_synchronous_volume_gets_one_write_for_each_step() {
        let disk = disk_with_snapshot_of(&database());
        let source = Source::open(&disk, Path::new("snapshot"), false).unwrap();
        let Content::Plain(snapshot) = &source.content else { panic!("the file is not compressed") };
        let target = disk.open(Path::new("db"), OpenMode::CreateNew(0o600)).unwrap();

        let before = disk.operations();
        source.copy_and_verify(snapshot, &*target, Path::new("db"), Writes::WholeSteps).unwrap();

        // Three writes with their write-outs, and the fsync.
        assert_eq!(disk.operations() - before, 3 * 2 + 1);
    }

    /// Regression test: each of these became an empty cluster.
    #[test]
    fn a_file_without_an_etcd_database_is_refused() {
        let zeros = [0, 512, 4096, 16384].map(|len| vec![0; len]);

        for content in zeros.into_iter().chain([database_of_another_program()]) {
            for words in [&["snapshot"][..], &["snapshot", "--skip-hash-check"]] {
                let disk = disk_with_snapshot_of(&content);

                let error = crate::restore(Arc::new(disk.clone()), words).unwrap_err();
                assert_eq!(error, "snapshot: not an etcd database: it has no bucket \"meta\"");
                assert!(!disk.exists(Path::new("default.etcd/member")).unwrap());
            }
        }
    }

    #[test]
    fn a_changed_byte_is_refused_unless_the_check_is_skipped() {
        let database = database();
        for offset in [0, STEP_BYTES, database.len() as u64 - 1] {
            let damaged = || {
                let disk = disk_with_snapshot_of(&database);
                disk.flip_bit(Path::new("snapshot"), offset, 0);
                disk
            };

            assert!(place(&damaged(), false).unwrap_err().starts_with("expected sha256 "));
            assert_eq!(place(&damaged(), true), Ok(()));
        }
    }
}

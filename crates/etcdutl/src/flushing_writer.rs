//! Writes a large file so that its final fsync has little to do.
//!
//! A [`PacedWriter`] cannot empty a disk's own write cache, or the page cache on overlayfs, so the final fsync could still
//! flush the whole file. With an fsync now and then, that happens while the rest of the file arrives.
//!
//! That pays only on a local disk. A mounted bucket, for example, stores the whole object again at each fsync.

use std::io;
use std::path::Path;
use std::sync::Arc;

use env::File;
use env::pacing::PacedWriter;

const FLUSH_STEP_BYTES: u64 = 16 << 20;

/// The `f_type` values of ext4, XFS, Btrfs, F2FS, ZFS and overlayfs on Linux. Their fsync writes only what has changed.
const LOCAL_FILE_SYSTEMS: [u32; 6] =
    [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010, 0x2fc1_2fc1, 0x794c_7630];

pub struct FlushingWriter {
    file: Arc<dyn File>,
    writer: PacedWriter,
    flushed_bytes: u64,
    flushes: bool,
}

impl FlushingWriter {
    /// Writes `file`, which is on a local disk, from its start. The caller still has to fsync it at the end.
    pub fn new(file: Arc<dyn File>) -> Self {
        Self { writer: PacedWriter::new(file.clone()), file, flushed_bytes: 0, flushes: true }
    }

    /// Like [`FlushingWriter::new`], but makes no fsync unless `path`, the file's name, is known to be on a local disk.
    pub fn at(path: &Path, file: Arc<dyn File>) -> Self {
        let file_system = rustix::fs::statfs(path).ok().map(|found| found.f_type as u32);
        Self::on(file_system, file)
    }

    fn on(file_system: Option<u32>, file: Arc<dyn File>) -> Self {
        let flushes = file_system.is_some_and(|kind| LOCAL_FILE_SYSTEMS.contains(&kind));
        Self { flushes, ..Self::new(file) }
    }

    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.writer.append(bytes)?;

        if self.flushes && self.writer.written_bytes() - self.flushed_bytes >= FLUSH_STEP_BYTES {
            self.file.sync_data()?;
            self.flushed_bytes = self.writer.written_bytes();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use env::sim::{Fault, SimDisk};
    use env::{Disk, OpenMode};

    use super::*;

    /// The kernel reports a failed fsync only once, so the final one would not notice.
    #[test]
    fn a_failure_of_the_fsync_in_between_is_returned() {
        let step = vec![1; FLUSH_STEP_BYTES as usize];
        let create = |disk: &SimDisk| disk.open(Path::new("file"), OpenMode::CreateNew(0o600)).unwrap();

        let paced = SimDisk::new();
        PacedWriter::new(create(&paced)).append(&step).unwrap();

        let disk = SimDisk::new();
        disk.fail_after(paced.operations() + 1, Fault::OneError);
        assert!(FlushingWriter::new(create(&disk)).append(&step).is_err());
    }

    /// Regression test: on s3fs, a snapshot of 166 MiB was stored 13 times.
    #[test]
    fn only_a_local_file_system_gets_an_fsync_in_between() {
        let step = vec![1; FLUSH_STEP_BYTES as usize];
        let flushes = |file_system| {
            let file = SimDisk::new().open(Path::new("file"), OpenMode::CreateNew(0o600)).unwrap();
            let mut writer = FlushingWriter::on(file_system, file);
            writer.append(&step).unwrap();
            writer.flushed_bytes > 0
        };

        for (name, file_system, expected) in [
            ("ext4", Some(0xef53), true),
            ("FUSE", Some(0x6573_5546), false),
            ("NFS", Some(0x6969), false),
            ("SMB2", Some(0xfe53_4d42), false),
            ("unknown", None, false),
        ] {
            assert_eq!(flushes(file_system), expected, "{name}");
        }
    }
}

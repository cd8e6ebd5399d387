//! Writes a large file so that its final fsync has little to do.
//!
//! A [`PacedWriter`] keeps the page cache clean, but a disk with a large write cache of its own would still flush the whole
//! file at the end. With an fsync now and then, it does that while the checksum is being computed.

use std::io;
use std::sync::Arc;

use env::File;
use env::pacing::PacedWriter;

const FLUSH_STEP_BYTES: u64 = 16 << 20;

pub struct FlushingWriter {
    file: Arc<dyn File>,
    writer: PacedWriter,
    flushed_bytes: u64,
}

impl FlushingWriter {
    /// Writes `file` from its start. The caller still has to fsync it at the end.
    pub fn new(file: Arc<dyn File>) -> Self {
        Self { writer: PacedWriter::new(file.clone()), file, flushed_bytes: 0 }
    }

    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.writer.append(bytes)?;

        if self.writer.written_bytes() - self.flushed_bytes >= FLUSH_STEP_BYTES {
            self.file.sync_data()?;
            self.flushed_bytes = self.writer.written_bytes();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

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
}

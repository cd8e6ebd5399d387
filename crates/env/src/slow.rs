//! A disk wrapper that delays every sync. The playground (`etcd play`) uses it to simulate a slow disk. Only the
//! playground and tests set the environment variable that enables the wrapper, [`SYNC_DELAY_FILE`].
//!
//! The delay is read from a file before and during each sync, so it can change while the member is running. The file
//! contains a decimal number of milliseconds. If the word `wal` follows, only the files of the WAL are delayed, as if it
//! had its own disk. If `db` follows, only the other files are. If the file is missing or contains anything else, there is
//! no delay.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::{DirEntry, Disk, File, LockKind, Mapping, OpenMode};

/// The environment variable that holds the path of the delay file.
pub const SYNC_DELAY_FILE: &str = "RETCD_PLAY_SYNC_DELAY_FILE";
/// The upper limit of the delay.
const MAX_DELAY: Duration = Duration::from_secs(60);
/// The interval at which a delayed sync reads the delay again.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Wraps a disk and delays its syncs. See the module documentation.
pub struct SlowDisk {
    disk: Arc<dyn Disk>,
    delay: Delay,
}

impl SlowDisk {
    /// Wraps `disk`, reading the sync delay from `file`.
    pub fn new(disk: Arc<dyn Disk>, file: PathBuf) -> Self {
        Self { disk, delay: Delay(file.into()) }
    }
}

#[derive(Clone)]
struct Delay(Arc<Path>);

impl Delay {
    fn wait(&self, is_wal: bool) {
        let started = Instant::now();
        while let Some(left) = self.read(is_wal).and_then(|delay| delay.checked_sub(started.elapsed())) {
            std::thread::sleep(left.min(POLL_INTERVAL));
        }
    }

    fn read(&self, is_wal: bool) -> Option<Duration> {
        let text = std::fs::read_to_string(&self.0).ok()?;
        let number = text.trim().strip_suffix(if is_wal { "wal" } else { "db" }).unwrap_or(&text);
        Some(Duration::from_millis(number.trim().parse().ok()?).min(MAX_DELAY))
    }
}

impl Disk for SlowDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let is_wal = path.parent().and_then(Path::file_stem).is_some_and(|directory| directory == "wal");
        Ok(Arc::new(SlowFile { file: self.disk.open(path, mode)?, delay: self.delay.clone(), is_wal }))
    }

    fn create_dir_all(&self, path: &Path, permissions: u32) -> io::Result<()> {
        self.disk.create_dir_all(path, permissions)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.disk.list(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.disk.exists(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.delay.wait(false);
        self.disk.sync_dir(path)
    }
}

struct SlowFile {
    file: Arc<dyn File>,
    delay: Delay,
    is_wal: bool,
}

impl File for SlowFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_at(bytes, offset)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.file.allocate(len)
    }

    fn write_out(&self) -> io::Result<()> {
        self.file.write_out()
    }

    fn sync_data(&self) -> io::Result<()> {
        self.delay.wait(self.is_wal);
        self.file.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.delay.wait(self.is_wal);
        self.file.sync_all()
    }

    fn avoid_cache(&self) {
        self.file.avoid_cache();
    }

    fn try_lock(&self, kind: LockKind) -> io::Result<bool> {
        self.file.try_lock(kind)
    }

    fn is_at(&self, path: &Path) -> io::Result<bool> {
        self.file.is_at(path)
    }

    fn has_name(&self) -> bool {
        self.file.has_name()
    }

    fn is_open_elsewhere(&self) -> Option<bool> {
        self.file.is_open_elsewhere()
    }

    fn map(&self, len: usize) -> io::Result<Arc<dyn Mapping>> {
        self.file.map(len)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::real::RealDisk;

    #[test]
    fn syncs_use_the_current_delay_from_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let setting = dir.path().join("delay");
        let disk = SlowDisk::new(Arc::new(RealDisk), setting.clone());
        let file = disk.open(&dir.path().join("data"), OpenMode::CreateNew(0o600)).unwrap();
        file.write_at(b"x", 0).unwrap();
        file.sync_data().unwrap();
        std::fs::write(&setting, "50\n").unwrap();
        let started = Instant::now();
        file.sync_data().unwrap();
        assert!(started.elapsed() >= Duration::from_millis(50));
    }
}

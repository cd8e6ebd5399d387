//! Keeps temporary files from filling or stalling a disk that a member may be using.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use env::disk_space::DiskSpace;
use env::real::RealDisk;
use env::{Disk as _, File, OpenMode};

use crate::{Error, refused};

/// The free space is checked, and the data is written out, after this many bytes.
const STEP_BYTES: usize = 1 << 20;
/// By default, a kubelet evicts pods below these shares of free space: for images, for the node, and in k3s.
const EVICTION_PERCENTS: [u64; 3] = [15, 10, 5];

/// A directory whose file system must keep some space free.
#[derive(Clone, Debug)]
pub struct Space {
    dir: PathBuf,
    reserve: u64,
}

impl Space {
    pub fn new(dir: &Path, reserve: u64) -> Self {
        Self { dir: dir.to_owned(), reserve }
    }

    /// Keeps `margin` bytes free, and stays above the level at which a kubelet would evict pods.
    pub fn above_eviction(dir: &Path, margin: u64) -> Result<Self, Error> {
        Ok(Self::new(dir, Usage::of(dir)?.map_or(margin, |usage| usage.reserve(margin))))
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Fails if the reserve is known not to remain after `needed` more bytes have been written.
    pub fn require(&self, needed: u64) -> Result<(), Error> {
        let Some(Usage { free, .. }) = Usage::of(&self.dir)? else { return Ok(()) };
        if free < needed.saturating_add(self.reserve) {
            return Err(Error::NoSpace {
                dir: RealDisk.parent_of(&self.dir),
                free,
                needed,
                reserve: self.reserve,
            });
        }
        Ok(())
    }

    /// Call this regularly while a file grows. It checks the reserve and writes out the file's dirty pages, so that the
    /// member's next fsync does not wait behind gigabytes of them.
    pub fn settle(&self, path: &Path) -> Result<(), Error> {
        self.require(0)?;
        RealDisk.open(path, OpenMode::Read).and_then(|file| file.write_out()).map_err(refused("write", path))
    }

    /// Creates or truncates a file.
    pub fn create(&self, path: &Path) -> Result<Writer<'_>, Error> {
        let file = RealDisk.open(path, OpenMode::Truncate(0o600)).map_err(refused("create", path))?;
        Ok(Writer { space: self, path: path.to_owned(), file, len: 0, unsettled: 0 })
    }

    /// Copies at most the first `limit` bytes of a file.
    pub fn copy(&self, source: &Path, target: &Path, limit: u64) -> Result<(), Error> {
        let file = RealDisk.open(source, OpenMode::Read).map_err(refused("open", source))?;
        self.copy_open(&*file, source, target, limit)
    }

    pub(crate) fn copy_open(
        &self,
        file: &dyn File,
        source: &Path,
        target: &Path,
        limit: u64,
    ) -> Result<(), Error> {
        let len = file.len().map_err(refused("stat", source))?.min(limit);
        self.require(len)?;

        let mut writer = self.create(target)?;
        let mut buffer = vec![0; STEP_BYTES];
        loop {
            let wanted = (len - writer.len).min(STEP_BYTES as u64) as usize;
            match file.read_at(&mut buffer[..wanted], writer.len).map_err(refused("read", source))? {
                0 => return Ok(()),
                count => writer.append(&buffer[..count])?,
            }
        }
    }
}

/// The bytes of a file system.
struct Usage {
    total: u64,
    free: u64,
}

impl Usage {
    /// Returns `None` if the system or the file system does not tell.
    fn of(dir: &Path) -> Result<Option<Self>, Error> {
        match DiskSpace::of(dir) {
            Ok(space) => Ok(space.known_free_bytes().map(|free| Self { total: space.total_bytes, free })),
            Err(error) if env::is_unavailable(&error) => Ok(None),
            Err(error) => Err(refused("stat", dir)(error)),
        }
    }

    /// Just above a level, half of the distance to it stays usable, so that small files still fit.
    fn reserve(&self, margin: u64) -> u64 {
        let level = self.eviction_level();
        (level + margin.min((self.free - level) / 2)).max(margin)
    }

    /// The kubelet's settings are unknown, so no level is ever crossed. A disk that is already below a level stays
    /// usable, because a refusal would prevent no eviction.
    fn eviction_level(&self) -> u64 {
        let levels = EVICTION_PERCENTS.map(|percent| self.total / 100 * percent);
        levels.into_iter().find(|level| *level <= self.free).unwrap_or(0)
    }
}

/// A new file in a [`Space`].
pub struct Writer<'a> {
    space: &'a Space,
    path: PathBuf,
    file: Arc<dyn File>,
    len: u64,
    unsettled: usize,
}

impl Writer<'_> {
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.file.write_at(bytes, self.len).map_err(refused("write", &self.path))?;
        self.len += bytes.len() as u64;
        self.unsettled += bytes.len();

        if self.unsettled >= STEP_BYTES {
            self.unsettled = 0;
            self.space.settle(&self.path)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_files_fit_just_above_an_eviction_level() {
        for (free, reserve) in [(900, 170), (160, 155), (104, 102), (52, 51), (30, 20), (10, 20)] {
            assert_eq!(Usage { total: 1000, free }.reserve(20), reserve);
        }
    }

    #[test]
    fn the_reserve_is_the_next_eviction_level() {
        for (free, level) in [(900, 150), (150, 150), (149, 100), (60, 50), (49, 0)] {
            let usage = Usage { total: 1000, free };
            assert_eq!(usage.eviction_level(), level);
        }
    }
}

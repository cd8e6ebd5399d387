//! The size and the free space of a real file system.

use std::io;
use std::path::Path;

/// The space on a file system. Some file systems report no size, and then both numbers are 0.
#[derive(Clone, Copy, Debug)]
pub struct DiskSpace {
    pub total_bytes: u64,
    /// Excludes the blocks that are reserved for root.
    pub free_bytes: u64,
}

impl DiskSpace {
    /// Measures the file system that holds `path`. A stalled disk can block this call.
    pub fn of(path: &Path) -> io::Result<Self> {
        let stats = rustix::fs::statvfs(path)?;
        Ok(Self {
            total_bytes: stats.f_blocks.saturating_mul(stats.f_frsize),
            free_bytes: stats.f_bavail.saturating_mul(stats.f_frsize),
        })
    }

    /// Returns the free space, or `None` if the file system reports no size.
    pub fn known_free_bytes(&self) -> Option<u64> {
        (self.total_bytes > 0).then_some(self.free_bytes)
    }
}

/// Returns the free space on the file system of `path`, or `None` if it cannot be measured or reports no size.
pub fn free_bytes(path: &Path) -> Option<u64> {
    DiskSpace::of(path).ok()?.known_free_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_path_has_no_known_free_space() {
        let dir = tempfile::tempdir().unwrap();
        assert!(free_bytes(dir.path()).is_some());

        let missing = dir.path().join("missing");
        assert_eq!(DiskSpace::of(&missing).unwrap_err().kind(), io::ErrorKind::NotFound);
        assert_eq!(free_bytes(&missing), None);
    }

    #[test]
    fn a_file_system_without_a_size_does_not_count_as_full() {
        assert_eq!(DiskSpace { total_bytes: 0, free_bytes: 0 }.known_free_bytes(), None);
        assert_eq!(DiskSpace { total_bytes: 4096, free_bytes: 0 }.known_free_bytes(), Some(0));
    }
}

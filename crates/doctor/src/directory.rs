//! Finds the type and the free space of a directory's file system.

use std::fs;
use std::path::Path;

use env::disk_space::DiskSpace;

use crate::observed::{DirectoryInfo, Seen};

/// Describes the file system that holds a directory.
pub fn directory_info(path: &Path) -> Seen<DirectoryInfo> {
    let inspect = || -> Result<DirectoryInfo, String> {
        let space = DiskSpace::of(path).map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(DirectoryInfo {
            path: path.display().to_string(),
            file_system: file_system(path).unwrap_or_default(),
            free_bytes: space.free_bytes,
            size_bytes: space.total_bytes,
        })
    };
    inspect().into()
}

/// Returns the file system type of the innermost mount that contains the path.
fn file_system(path: &Path) -> Option<String> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
    let mounts = mounts.lines().filter_map(|line| {
        let (mount, system) = line.split_once(" - ")?;
        let point = mount.split(' ').nth(4)?.replace("\\040", " ");
        path.starts_with(&point)
            .then(|| (point.len(), system.split(' ').next().unwrap_or_default().to_owned()))
    });
    // Of two mounts at the same point, the later one hides the earlier one.
    mounts.max_by_key(|(length, _)| *length).map(|(_, kind)| kind)
}

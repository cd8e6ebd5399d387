//! Reads and replaces the small files in which a member keeps state beside its database.

use std::io;
use std::path::Path;

use crate::{Disk, OpenMode};

/// Returns the text in the first `max_bytes` of a file, if it can be read.
pub fn read_text(disk: &dyn Disk, path: &Path, max_bytes: usize) -> Option<String> {
    let mut bytes = vec![0; max_bytes];
    let count = disk.open(path, OpenMode::Read).ok()?.read_at(&mut bytes, 0).ok()?;
    bytes.truncate(count);
    String::from_utf8(bytes).ok()
}

/// Replaces a file atomically and durably. Only its owner may read it.
pub fn replace(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_with_permissions(disk, path, bytes, 0o600)
}

/// Like [`replace`], with other permission bits.
pub fn replace_with_permissions(
    disk: &dyn Disk,
    path: &Path,
    bytes: &[u8],
    permissions: u32,
) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let file = disk.open(&temporary, OpenMode::Truncate(permissions))?;
    file.write_at(bytes, 0)?;
    file.sync_data()?;

    disk.rename(&temporary, path)?;
    disk.sync_dir(&disk.parent_of(path))
}

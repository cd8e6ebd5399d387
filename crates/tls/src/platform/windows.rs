//! File metadata and permissions on Windows. Its certificate store is not read.

use std::fs::{self, File, Metadata};
use std::io;
use std::path::Path;
use std::time::SystemTime;

// Unix paths must not be tried here, because any user can create `C:\etc`.
pub(crate) const SYSTEM_FILES: [&str; 0] = [];
pub(crate) const SYSTEM_DIRS: [&str; 0] = [];

/// File metadata that changes when the file is modified or replaced, unless its length and times are preserved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FileVersion {
    len: u64,
    created: Option<SystemTime>,
    modified: Option<SystemTime>,
}

impl FileVersion {
    pub(crate) fn of(meta: &Metadata) -> Self {
        Self { len: meta.len(), created: meta.created().ok(), modified: meta.modified().ok() }
    }
}

/// The directory inherits the permissions of its parent.
pub(crate) fn create_private_dir(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)
}

/// The file inherits the permissions of its directory.
pub(crate) fn create_file(path: &Path, _mode: u32) -> io::Result<File> {
    File::create(path)
}

pub(crate) fn explain_denial(_path: &str) -> String {
    "permission denied".to_owned()
}

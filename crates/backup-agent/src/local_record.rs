//! Reads the files that the backup keeps in the member's data directory.

use std::io;
use std::path::{Path, PathBuf};

use backup::records;
use env::{Disk, OpenMode};
use serde::de::DeserializeOwned;
use telemetry::log;

/// A record in the data directory that cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("cannot read {}: {}", path.display(), types::os_reason(source))]
pub struct UnreadableRecord {
    path: PathBuf,
    source: io::Error,
}

/// Reads a JSON record from the data directory. Returns `None` if it is missing or damaged.
pub fn read<T: DeserializeOwned>(disk: &dyn Disk, path: &Path) -> Result<Option<T>, UnreadableRecord> {
    let bytes = match read_file(disk, path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(UnreadableRecord { path: path.to_owned(), source }),
    };

    match records::read(&bytes) {
        Ok(record) => Ok(Some(record)),
        Err(error) => {
            log::warn!("ignoring an unreadable backup record in the data directory",
                "path" => path.display().to_string(), "error" => error.to_string());
            Ok(None)
        }
    }
}

pub fn read_file(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    let file = disk.open(path, OpenMode::Read)?;
    let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
    let count = file.read_at(&mut bytes, 0)?;
    bytes.truncate(count);
    Ok(bytes)
}

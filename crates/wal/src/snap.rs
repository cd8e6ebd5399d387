//! `.snap` files, which hold the metadata of Raft snapshots. The snapshot's data is in the backend database.
//!
//! ```text
//! <dir>/<term:016x>-<index:016x>.snap    snappb.Snapshot { crc = 1: CRC-32C of data, data = 2 }
//!                                        data = raftpb.Snapshot { data = 1: v2 store JSON,
//!                                                                 metadata = 2 }
//! <dir>/<index:016x>.snap.db             a database received from the leader and not yet installed
//! ```
//!
//! A `.snap` file is only valid if the WAL has a snapshot record with the same term and index. The record is written
//! after the file, so a crash between the two leaves a file that is never loaded.
//!
//! **Source**: etcd `server/etcdserver/api/snap/{snapshotter,db}.go`.

use std::io;
use std::path::{Path, PathBuf};

use env::{Disk, OpenMode};
use types::LogPosition;
use types::raft::Snapshot;

use crate::format::{
    DecodeError, decode_raft_snapshot, decode_snapshot_envelope, encode_raft_snapshot,
    encode_snapshot_envelope,
};
use crate::segment::parse_hex;

/// The reason why an operation on a snapshot file failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A system call failed.
    #[error("snap: cannot {action} {}: {source}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory that was accessed.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The snapshot has index 0, so it covers no entries.
    #[error("snap: a snapshot of index 0 cannot be saved")]
    Empty,
}

/// The reason why a snapshot file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Unusable {
    /// The file is empty.
    #[error("empty snapshot file")]
    EmptyFile,
    /// The checksum or the data field is missing.
    #[error("the checksum or the data is missing")]
    NoContent,
    /// The checksum does not match the data.
    #[error("checksum mismatch (stored {stored:08x}, computed {computed:08x})")]
    Checksum {
        /// The checksum stored in the file.
        stored: u32,
        /// The checksum computed from the data.
        computed: u32,
    },
    /// The file cannot be decoded as a snapshot.
    #[error("not a snapshot: {0}")]
    Decode(#[from] DecodeError),
}

/// The result of [`load_newest`]: the snapshot that was found, and the corrupt files that were skipped.
#[derive(Debug, Default)]
pub struct Loaded {
    /// The path and contents of the newest usable snapshot.
    pub found: Option<(PathBuf, Snapshot)>,
    /// Files that were renamed to `<file>.broken`, with the reason.
    pub broken: Vec<(PathBuf, Unusable)>,
}

fn at<T>(result: io::Result<T>, action: &'static str, path: &Path) -> Result<T, Error> {
    result.map_err(|source| Error::Io { action, path: path.to_owned(), source })
}

/// Returns the name of the `.snap` file for a snapshot at `position`.
pub fn file_name(position: LogPosition) -> String {
    format!("{:016x}-{:016x}.snap", position.term, position.index)
}

/// Parses the name of a `.snap` file. Returns `None` for any other name.
pub fn parse_file_name(name: &str) -> Option<LogPosition> {
    let (term, index) = name.strip_suffix(".snap")?.split_once('-')?;
    Some(LogPosition { index: parse_hex(index)?, term: parse_hex(term)? })
}

/// Returns the name of the `.snap.db` file for a received database.
pub fn db_file_name(index: u64) -> String {
    format!("{index:016x}.snap.db")
}

/// Parses the index from the name of a `.snap.db` file.
pub fn parse_db_file_name(name: &str) -> Option<u64> {
    name.strip_suffix(".snap.db").and_then(parse_hex)
}

/// Encodes the contents of a `.snap` file.
pub fn encode(snapshot: &Snapshot) -> Vec<u8> {
    encode_snapshot_envelope(&encode_raft_snapshot(snapshot))
}

/// Decodes the contents of a `.snap` file and verifies its checksum.
pub fn decode(file: &[u8]) -> Result<Snapshot, Unusable> {
    if file.is_empty() {
        return Err(Unusable::EmptyFile);
    }
    let (stored, data) = decode_snapshot_envelope(file)?;
    if stored == 0 || data.is_empty() {
        return Err(Unusable::NoContent);
    }
    let computed = crc32c::crc32c(data);
    if computed != stored {
        return Err(Unusable::Checksum { stored, computed });
    }
    Ok(decode_raft_snapshot(data)?)
}

/// Writes and fsyncs a `.snap` file. If writing fails, the file is removed.
pub fn save(disk: &dyn Disk, dir: &Path, snapshot: &Snapshot) -> Result<PathBuf, Error> {
    save_encoded(disk, dir, snapshot.position, &encode(snapshot))
}

/// Like [`save`], but takes a snapshot that [`encode`] has already encoded.
pub fn save_encoded(
    disk: &dyn Disk,
    dir: &Path,
    position: LogPosition,
    content: &[u8],
) -> Result<PathBuf, Error> {
    if position.index == 0 {
        return Err(Error::Empty);
    }
    let path = dir.join(file_name(position));
    let file = at(disk.open(&path, OpenMode::Truncate(0o666)), "create", &path)?;
    let written = file.write_at(content, 0).and_then(|()| file.sync_all());
    if let Err(source) = written {
        let _ = disk.remove_file(&path);
        return Err(Error::Io { action: "write", path, source });
    }
    at(disk.sync_dir(dir), "sync", dir)?;
    Ok(path)
}

/// Stores the database that was received with the snapshot at `index` as `<index>.snap.db`, and returns its path and
/// length. The data is written to a temporary file, fsynced and renamed. An existing file of that name is kept, because
/// it belongs to the same snapshot.
pub fn save_db(
    disk: &dyn Disk,
    dir: &Path,
    index: u64,
    content: &mut dyn std::io::Read,
) -> Result<(PathBuf, u64), Error> {
    let path = dir.join(db_file_name(index));
    let building = dir.join(format!("tmp{index:016x}"));
    let file = at(disk.open(&building, OpenMode::Truncate(0o600)), "create", &building)?;
    let mut len = 0;
    let written = (|| {
        let mut buffer = vec![0; 64 << 10];
        loop {
            match content.read(&mut buffer)? {
                0 => return file.sync_all(),
                count => {
                    file.write_at(&buffer[..count], len)?;
                    len += count as u64;
                }
            }
        }
    })();
    if let Err(source) = written {
        let _ = disk.remove_file(&building);
        return Err(Error::Io { action: "write", path: building, source });
    }
    if at(disk.exists(&path), "look up", &path)? {
        at(disk.remove_file(&building), "remove", &building)?;
    } else {
        at(disk.rename(&building, &path), "rename", &building)?;
    }
    at(disk.sync_dir(dir), "sync", dir)?;
    Ok((path, len))
}

/// Lists the snapshots in `dir`, newest first. Other files are ignored.
pub fn list(disk: &dyn Disk, dir: &Path) -> Result<Vec<LogPosition>, Error> {
    let entries = at(disk.list(dir), "list", dir)?;
    let mut found: Vec<_> = entries
        .iter()
        .filter(|entry| !entry.is_dir)
        .filter_map(|entry| parse_file_name(&entry.name))
        .collect();
    // Sort like the file names: by term, then by index.
    found.sort_by_key(|position| std::cmp::Reverse((position.term, position.index)));
    Ok(found)
}

/// Reads and decodes one `.snap` file. The outer error is an I/O failure, and the inner one means that the file is
/// corrupt.
pub fn load(disk: &dyn Disk, path: &Path) -> Result<Result<Snapshot, Unusable>, Error> {
    let file = at(disk.open(path, OpenMode::Read), "open", path)?;
    let mut content = vec![0; at(file.len(), "read", path)? as usize];
    let count = at(env::read_errors::read_or_zeros(&*file, &mut content, 0), "read", path)?;
    Ok(decode(&content[..count]))
}

/// Loads the newest snapshot whose position is in `valid`, the list of snapshot records in the WAL. Corrupt files found
/// during the search are renamed to `<file>.broken`.
pub fn load_newest(disk: &dyn Disk, dir: &Path, valid: &[LogPosition]) -> Result<Loaded, Error> {
    let mut loaded = Loaded::default();
    for position in list(disk, dir)? {
        let path = dir.join(file_name(position));
        match load(disk, &path)? {
            Ok(snapshot) if valid.contains(&snapshot.position) => {
                loaded.found = Some((path, snapshot));
                break;
            }
            Ok(_) => {}
            Err(reason) => {
                let mut target = path.as_os_str().to_owned();
                target.push(".broken");
                at(disk.rename(&path, Path::new(&target)), "rename", &path)?;
                loaded.broken.push((path, reason));
            }
        }
    }
    Ok(loaded)
}

/// Removes the temporary files `tmp*` and `db.tmp*` that an earlier process left behind. Call this only during startup.
pub fn remove_left_overs(disk: &dyn Disk, dir: &Path) -> Result<Vec<PathBuf>, Error> {
    let half_done = |name: &str| name.starts_with("tmp") || name.starts_with("db.tmp");
    remove_if(disk, dir, half_done)
}

/// Removes received databases older than `index`, whose snapshots have been applied or superseded.
pub fn remove_db_files_below(disk: &dyn Disk, dir: &Path, index: u64) -> Result<Vec<PathBuf>, Error> {
    remove_if(disk, dir, |name| parse_db_file_name(name).is_some_and(|of| of < index))
}

fn remove_if(disk: &dyn Disk, dir: &Path, chosen: impl Fn(&str) -> bool) -> Result<Vec<PathBuf>, Error> {
    let mut removed = Vec::new();
    for entry in at(disk.list(dir), "list", dir)? {
        if !entry.is_dir && chosen(&entry.name) {
            let path = dir.join(&entry.name);
            match disk.remove_file(&path) {
                // The file was removed concurrently.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
                other => at(other, "remove", &path)?,
            }
            removed.push(path);
        }
    }
    Ok(removed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use env::sim::{Fault, SimDisk, Survival};

    fn received(disk: &SimDisk) -> Option<Vec<u8>> {
        let file = disk.open(Path::new("00000000000000ff.snap.db"), OpenMode::Read).ok()?;
        let mut content = vec![0; file.len().unwrap() as usize];
        file.read_at(&mut content, 0).unwrap();
        Some(content)
    }

    #[test]
    fn a_received_database_is_saved_atomically() {
        let content: Vec<u8> = (0..200_000u32).map(|number| number as u8).collect();
        let clean = SimDisk::new();
        let (path, len) = save_db(&clean, Path::new("."), 255, &mut content.as_slice()).unwrap();
        assert_eq!((path.as_path(), len), (Path::new("./00000000000000ff.snap.db"), 200_000));
        for at in 1..=clean.operations() {
            let disk = SimDisk::new();
            disk.fail_after(at, Fault::PowerLoss);
            save_db(&disk, Path::new("."), 255, &mut content.as_slice()).unwrap_err();
            let after = received(&disk.crash(Survival::Random(at)));
            assert!(after.is_none_or(|after| after == content), "power loss at operation {at}");
        }
    }
}

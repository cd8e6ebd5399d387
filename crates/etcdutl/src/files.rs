//! Locates the files of a member, and opens them without disturbing a running member.
//!
//! ```text
//! <data-dir>/member/snap/db        database
//! <data-dir>/member/snap/*.snap    Raft snapshots
//! <data-dir>/member/wal/*.wal      WAL (or in --wal-dir)
//! ```
//!
//! A running server holds an exclusive lock on its database. Every command also takes the lock, shared for reading and
//! exclusive for writing, so it never reads files that are being changed. The exception is [`scratch::live_copy`].

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use backend::Backend;
use env::real::RealDisk;
use env::{Disk, OpenMode};

use crate::failure::Failure;

/// The initial size of a database's memory map. It matches upstream's default.
pub const DEFAULT_MAP_BYTES: u64 = 10 << 30;

/// How long a command waits for the lock of a database before it says so.
const SILENT_LOCK_WAIT: Duration = Duration::from_secs(1);

/// Returns the real file system.
pub fn disk() -> Arc<dyn Disk> {
    Arc::new(RealDisk)
}

/// The directories of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberFiles {
    pub data_dir: PathBuf,
    /// The WAL directory.
    pub wal_dir: PathBuf,
}

impl MemberFiles {
    /// Locates the files of a member. If `wal_dir` is empty, the WAL is in the data directory.
    pub fn new(data_dir: &str, wal_dir: &str) -> Self {
        let data_dir = PathBuf::from(data_dir);
        let wal_dir = match wal_dir {
            "" => data_dir.join("member").join("wal"),
            wal_dir => PathBuf::from(wal_dir),
        };
        Self { data_dir, wal_dir }
    }

    /// Returns the directory that contains the database and the Raft snapshots.
    pub fn snap_dir(&self) -> PathBuf {
        self.data_dir.join("member").join("snap")
    }

    pub fn db(&self) -> PathBuf {
        self.snap_dir().join("db")
    }
}

/// Returns the directory for temporary files: `$TMPDIR` or `/tmp`, or `fallback` in a container image that has neither.
pub fn temporary_dir(fallback: &Path) -> PathBuf {
    Some(std::env::temp_dir()).filter(|dir| dir.is_dir()).unwrap_or_else(|| fallback.to_owned())
}

/// Creates a directory for the databases that `backup verify` and `backup restore --dry-run` build.
pub fn scratch(parent: &str) -> Result<scratch::Scratch, Failure> {
    Ok(scratch::Scratch::new(disk(), Path::new(parent), "etcdutl-verify-")?)
}

/// Formats an I/O error as Go does, including errors from the simulated disk, which have no OS error code.
pub fn reason(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => "no such file or directory".to_owned(),
        io::ErrorKind::StorageFull => "no space left on device".to_owned(),
        _ => types::os_reason(error),
    }
}

/// Returns a function that converts an I/O error to a message such as `open nosuch.db: no such file or directory`.
pub fn refused<'a>(action: &'a str, path: &'a Path) -> impl FnOnce(io::Error) -> Failure + 'a {
    move |error| Failure::error(format!("{action} {}: {}", path.display(), reason(&error)))
}

/// Creates a file that only its owner can read, and syncs it.
pub fn create(disk: &dyn Disk, path: &Path, contents: &[u8]) -> Result<(), Failure> {
    let file = disk.open(path, OpenMode::CreateNew(0o600)).map_err(refused("open", path))?;
    file.write_at(contents, 0).map_err(refused("write", path))?;
    file.sync_all().map_err(refused("sync", path))
}

/// Fails unless the path exists.
pub fn must_exist(path: &Path) -> Result<(), Failure> {
    std::fs::metadata(path).map(drop).map_err(refused("stat", path))
}

/// Converts `--timeout` to a lock timeout. Zero means waiting forever.
pub fn lock_timeout(timeout: Duration) -> Option<Duration> {
    (!timeout.is_zero()).then_some(timeout)
}

/// Opens a database read-only, with a shared lock.
pub fn open_to_read(disk: Arc<dyn Disk>, path: &Path, timeout: Duration) -> Result<bolt::Db, Failure> {
    open_when_unlocked(path, timeout, |lock_timeout| {
        let options = bolt::Options {
            read_only: true,
            lock_timeout,
            on_lock_wait: Some(Box::new(say_waiting)),
            ..bolt::Options::default()
        };
        bolt::Db::open(disk.clone(), path, options).map_err(backend::Error::Open)
    })
}

/// Commits the current state once more. If the last commit is damaged, a member falls back to the one before it, and that
/// must not undo an offline change.
pub(crate) fn repeat_commit(db: &bolt::Db) -> Result<(), Failure> {
    let mut tx = db.write()?;
    let mut meta = tx.create_bucket_if_missing(backend::BucketId::Meta.name())?;
    // Rewriting a value gives this commit a root page of its own.
    if let Some((key, Some(value))) = meta.seek(b"")? {
        meta.put(&key, &value)?;
    }

    tx.commit()?;
    Ok(())
}

/// Opens a member's database as a backend.
pub fn open_backend(
    disk: Arc<dyn Disk>,
    path: &Path,
    timeout: Duration,
    read_only: bool,
) -> Result<Backend, Failure> {
    open_when_unlocked(path, timeout, |lock_timeout| {
        let options = backend::Options {
            read_only,
            // A read-only database does not grow, so it needs no extra address space.
            initial_map_bytes: if read_only { 0 } else { DEFAULT_MAP_BYTES },
            lock_timeout,
            on_lock_wait: Some(Arc::new(say_waiting)),
            ..backend::Options::default()
        };
        Backend::open(disk.clone(), path, options)
    })
}

/// Calls `open` with a lock timeout. If the wait for the lock gets long, tells the user what the command waits for.
fn open_when_unlocked<T>(
    path: &Path,
    timeout: Duration,
    open: impl Fn(Option<Duration>) -> Result<T, backend::Error>,
) -> Result<T, Failure> {
    let opened = match lock_timeout(timeout) {
        Some(short) if short <= SILENT_LOCK_WAIT => open(Some(short)),
        limit => match open(Some(SILENT_LOCK_WAIT)) {
            Err(backend::Error::Open(bolt::OpenError::LockTimeout { .. })) => {
                let how_long = limit.map(|limit| format!(" for up to {}", cli::text::duration(limit)));
                crate::progress::clear();
                eprintln!(
                    "hint: another process has locked {}, as a running member does. Waiting{}.",
                    path.display(),
                    how_long.unwrap_or_default()
                );
                open(limit.map(|limit| limit - SILENT_LOCK_WAIT))
            }
            opened => opened,
        },
    };

    opened.map_err(|error| match error {
        backend::Error::Open(error) => open_failure(error),
        error => error.into(),
    })
}

fn say_waiting() {
    crate::log::warn("db file is flocked by another process, or taking too long", &[]);
}

/// Converts an error from opening a database into a command failure. The message for an invalid file has no path, to
/// match upstream etcdutl.
pub fn open_failure(error: bolt::OpenError) -> Failure {
    match error {
        bolt::OpenError::Invalid { source, .. } => Failure::error(source),
        bolt::OpenError::LockTimeout { path } => Failure::error(format!(
            "{}: another process has the file open: stop the member first, then try again",
            path.display()
        )),
        bolt::OpenError::Io { path, action, source } => {
            Failure::error(format!("{}: cannot {action}: {}", path.display(), reason(&source)))
        }
        error => Failure::error(types::error_chain(&error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_may_lie_elsewhere() {
        assert_eq!(MemberFiles::new("d", "").wal_dir, Path::new("d/member/wal"));
        let files = MemberFiles::new("d", "w");
        assert_eq!(
            (files.wal_dir.as_path(), files.db()),
            (Path::new("w"), PathBuf::from("d/member/snap/db"))
        );
    }

    #[test]
    fn a_missing_file_is_named_as_go_names_it() {
        let failure = must_exist(Path::new("/nosuch/file")).unwrap_err();
        assert_eq!(failure, Failure::new(1, "stat /nosuch/file: no such file or directory"));
    }

    #[test]
    fn a_database_in_use_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        let running = bolt::Db::open(disk(), &path, bolt::Options::default()).unwrap();
        let text = |failure: Failure| failure.text.unwrap();
        let refused = open_to_read(disk(), &path, Duration::from_millis(60)).err().unwrap();
        assert!(text(refused).contains("another process has the file open"));
        drop(running);
        let reader = open_to_read(disk(), &path, Duration::from_millis(60)).unwrap();
        let second = open_to_read(disk(), &path, Duration::from_millis(60));
        assert!(second.is_ok(), "readers share");
        let refused = open_backend(disk(), &path, Duration::from_millis(60), false).err().unwrap();
        assert!(text(refused).contains("another process has the file open"));
        drop(reader);
    }
}

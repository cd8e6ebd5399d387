//! `defrag`: defragments the database of a stopped member.
//!
//! **Source**: etcd `etcdutl/etcdutl/defrag_command.go`.

use std::fs::Metadata;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use env::Disk;
use gotext::GoDuration;

use super::Invocation;
use crate::failure::Failure;
use crate::files::{self, MemberFiles};
use crate::log;
use crate::progress::Watched;

/// Runs the command.
pub fn run(invocation: &Invocation) -> Result<(), Failure> {
    data_directory(&invocation.flags.text("data-dir"), super::timeout(&invocation.flags))
}

/// Defragments the database in a data directory, waiting up to `timeout` for its lock.
pub fn data_directory(data_dir: &str, timeout: Duration) -> Result<(), Failure> {
    let db = MemberFiles::new(data_dir, "").db();
    let done = files::must_exist(&db).and_then(|()| defragment(files::disk(), &db, timeout));
    done.map_err(|failure| {
        let text = failure.text.unwrap_or_default();
        Failure::error(format!("Failed to defragment etcd data[{data_dir}] ({text})"))
    })
}

fn defragment(disk: Arc<dyn Disk>, db: &Path, timeout: Duration) -> Result<(), Failure> {
    let backend = files::open_backend(disk, db, timeout, false)?;
    let (size, in_use) = (backend.size_bytes(), backend.size_in_use_bytes());
    log::info(
        "defragmenting",
        &[
            ("path", db.into()),
            ("current-db-size-bytes", size.into()),
            ("current-db-size", gotext::size(size).into()),
            ("current-db-size-in-use-bytes", in_use.into()),
            ("current-db-size-in-use", gotext::size(in_use).into()),
        ],
    );
    let start = Instant::now();
    let progress = Watched::start("defragmenting", in_use, new_file_bytes(db));
    let original = std::fs::metadata(db);
    backend.defragment()?;
    drop(progress);
    if let Err(error) = original.and_then(|original| restore_owner(db, &original)) {
        log::warn(
            "failed to keep the owner of the database; run chown before you start the member",
            &[("path", db.into()), ("error", error.to_string().into())],
        );
    }
    let (new_size, new_in_use) = (backend.size_bytes(), backend.size_in_use_bytes());
    let difference = |new: u64, old: u64| i64::try_from(new).unwrap_or(0) - i64::try_from(old).unwrap_or(0);
    log::info(
        "finished defragmenting directory",
        &[
            ("path", db.into()),
            ("current-db-size-bytes-diff", difference(new_size, size).into()),
            ("current-db-size-bytes", new_size.into()),
            ("current-db-size", gotext::size(new_size).into()),
            ("current-db-size-in-use-bytes-diff", difference(new_in_use, in_use).into()),
            ("current-db-size-in-use-bytes", new_in_use.into()),
            ("current-db-size-in-use", gotext::size(new_in_use).into()),
            ("took", GoDuration::from(start.elapsed()).to_string().into()),
        ],
    );
    Ok(())
}

/// Gives the new database to the owner of the original. The member could not open a file that root has created.
fn restore_owner(db: &Path, original: &Metadata) -> std::io::Result<()> {
    if std::fs::metadata(db)?.uid() == original.uid() {
        return Ok(());
    }
    lchown(db, Some(original.uid()), Some(original.gid()))
}

/// Returns a function that reports the current size of the temporary file that the defragmentation writes.
fn new_file_bytes(db: &Path) -> impl Fn() -> u64 + Send + 'static {
    let path = db.with_file_name("db.tmp.0");
    move || std::fs::metadata(&path).map_or(0, |file| file.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_files::snapshot;

    #[test]
    fn defragmentation_keeps_the_content() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        std::fs::write(&path, &snapshot()[..122_880]).unwrap();
        let timeout = Duration::from_secs(1);
        let content = || {
            let backend = files::open_backend(files::disk(), &path, timeout, true).unwrap();
            (backend.hash().unwrap(), backend.consistent_position(), backend.check())
        };
        let before = content();
        defragment(files::disk(), &path, timeout).unwrap();
        assert_eq!(content(), before);
        assert!(std::fs::metadata(&path).unwrap().len() < 122_880 * 2);
        let names: Vec<_> =
            std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(names, ["db"], "nothing is left behind");
    }

    #[test]
    fn defragmentation_keeps_the_owner() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        std::fs::write(&path, &snapshot()[..122_880]).unwrap();
        if let Err(error) = lchown(&path, Some(1234), Some(5678)) {
            eprintln!("skipped, because only root can change a file's owner: {error}");
            return;
        }

        defragment(files::disk(), &path, Duration::from_secs(1)).unwrap();
        let file = std::fs::metadata(&path).unwrap();
        assert_eq!((file.uid(), file.gid()), (1234, 5678));
    }
}

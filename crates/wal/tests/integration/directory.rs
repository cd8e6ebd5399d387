//! Tests the kinds of directory that `--wal-dir` can name.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;
use std::sync::Arc;

use env::real::RealDisk;
use wal::{Options, Wal};

use crate::support::START;

fn create(dir: &Path) -> Wal {
    let options = Options { segment_bytes: 4096, no_sync: true };
    let log = Wal::create(Arc::new(RealDisk), dir, b"meta", options).unwrap();

    let found = wal::read(&RealDisk, dir, START).unwrap();
    assert_eq!((&found.metadata[..], found.torn), (&b"meta"[..], false));
    log
}

#[test]
fn any_spelling_of_a_new_directory_works() {
    for name in ["wal/", "wal//", "wal/.", "./wal"] {
        let root = tempfile::tempdir().unwrap();
        create(&root.path().join(name));
        assert!(wal::exists(&RealDisk, &root.path().join("wal")).unwrap(), "{name}");
    }
}

/// A mount point cannot be replaced, and Windows does not rename a directory that has an open file.
#[test]
fn an_existing_directory_and_a_link_to_it_are_not_replaced() {
    for name in ["disk", "link", "link/"] {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("disk");
        fs::create_dir(&dir).unwrap();
        symlink(&dir, root.path().join("link")).unwrap();
        let inode = dir.metadata().unwrap().ino();

        create(&root.path().join(name));
        assert!(wal::exists(&RealDisk, &dir).unwrap(), "{name}");
        assert_eq!(dir.metadata().unwrap().ino(), inode, "{name}");
    }
}

#[test]
fn other_files_survive_creation_and_purges() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("wal");
    let others = ["wal/member/snap/db", "wal/0.wal", "wal/other.wal", "wal.tmp/notes"]
        .map(|name| root.path().join(name));
    for path in &others {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "kept").unwrap();
    }

    create(&dir).start_segment().unwrap();
    assert_eq!(wal::purge(&RealDisk, &dir, ".wal", 1, None, &|| false).unwrap().len(), 1);
    assert!(others.iter().all(|path| path.exists()));
}

#[test]
fn the_file_of_an_interrupted_creation_is_reused() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("0000000000000000-0000000000000000.wal.tmp"), [7; 9000]).unwrap();

    create(dir.path());
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}

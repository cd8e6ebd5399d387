//! Reads a directory that has one file for each key.
//!
//! A symbolic link is followed if its target is in the directory and is not hidden. Any other link is refused, so that a
//! Git repository cannot copy the importing machine's files, such as a token in `.git/config`. Names that begin with two
//! dots are an exception, because a Kubernetes volume links `name` to `..data/name`.

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use bytes::Bytes;
use keyexport::Entry;
use walkdir::{DirEntry, WalkDir};

use super::{invalid, unreadable};
use crate::failure::Failure;

/// Returns the files that are not hidden. Each key is the file's path below the directory.
pub fn read(directory: &Path) -> Result<Vec<Entry>, Failure> {
    let root = directory.canonicalize().map_err(|error| unreadable(directory, &error))?;
    let walk = WalkDir::new(&root).min_depth(1).follow_links(true).into_iter();

    let mut entries = Vec::new();
    for found in walk.filter_entry(|found| !has_hidden_name(found.path())) {
        match found {
            Ok(found) => entries.extend(read_file(&root, &found)?),
            // A link is followed before the filter sees it, and the lock file of Emacs is a broken link.
            Err(error) if error.depth() > 0 && error.path().is_some_and(has_hidden_name) => {}
            Err(error) => return Err(invalid(error)),
        }
    }
    Ok(entries)
}

pub fn is_hidden(name: &[u8]) -> bool {
    name.starts_with(b".")
}

fn has_hidden_name(path: &Path) -> bool {
    path.file_name().is_some_and(|name| is_hidden(name.as_bytes()))
}

fn may_link_to(root: &Path, target: &Path) -> bool {
    let is_allowed = |name: &[u8]| !is_hidden(name) || name.starts_with(b"..");
    target.strip_prefix(root).is_ok_and(|names| names.iter().all(|name| is_allowed(name.as_bytes())))
}

/// Returns `None` for a directory.
fn read_file(root: &Path, found: &DirEntry) -> Result<Option<Entry>, Failure> {
    let path = found.path();
    if found.path_is_symlink()
        && !may_link_to(root, &path.canonicalize().map_err(|error| unreadable(path, &error))?)
    {
        return Err(invalid(format!(
            "{} is a link that leaves the directory or leads to a hidden file: remove it",
            path.display()
        )));
    }
    if found.file_type().is_dir() {
        return Ok(None);
    }
    if !found.file_type().is_file() {
        return Err(invalid(format!(
            "{} is not a regular file: move it out of the directory",
            path.display()
        )));
    }

    let name = path.strip_prefix(root).expect("the walk stays below its root");
    Ok(Some(Entry {
        key: Bytes::copy_from_slice(name.as_os_str().as_bytes()),
        value: std::fs::read(path).map_err(|error| unreadable(path, &error))?.into(),
        has_lease: false,
    }))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use history::escaped;

    use super::*;

    fn outline(directory: &Path) -> String {
        let entries = read(directory).unwrap();
        let mut lines = Vec::from_iter(
            entries.iter().map(|entry| format!("{}={}", escaped(&entry.key), escaped(&entry.value))),
        );
        lines.sort();
        lines.join(" ")
    }

    #[test]
    fn a_kubernetes_volume_has_each_key_once() {
        let volume = tempfile::Builder::new().prefix(".hidden").tempdir().unwrap();
        let path = |name: &str| volume.path().join(name);
        for name in ["..2026_01_01/a", "..2026_01_01/sub/b", "..2026_01_01/sub/.b.swp", ".git/HEAD"] {
            std::fs::create_dir_all(path(name).parent().unwrap()).unwrap();
            std::fs::write(path(name), "1").unwrap();
        }
        for (link, target) in
            [("..data", "..2026_01_01"), ("a", "..data/a"), ("sub", "..data/sub"), (".#a", "nowhere")]
        {
            symlink(target, path(link)).unwrap();
        }

        assert_eq!(outline(volume.path()), "a=1 sub/b=1");
        assert_eq!(outline(&path("sub")), "b=1");
    }

    #[test]
    fn a_link_that_is_broken_or_leaves_the_directory_is_refused() {
        let parent = tempfile::tempdir().unwrap();
        std::fs::write(parent.path().join("other"), "1").unwrap();

        for (target, expected) in
            [("../other", "leaves the directory"), ("nowhere", "No such file"), (".", "loop")]
        {
            let directory = tempfile::tempdir_in(parent.path()).unwrap();
            symlink(target, directory.path().join("link")).unwrap();

            let error = read(directory.path()).unwrap_err().text.unwrap();
            assert!(error.contains(expected), "{target}: {error}");
        }
    }

    #[test]
    fn a_link_to_a_hidden_file_is_refused() {
        for target in [".git", ".git/config"] {
            let directory = tempfile::tempdir().unwrap();
            std::fs::create_dir(directory.path().join(".git")).unwrap();
            std::fs::write(directory.path().join(".git/config"), "token").unwrap();
            symlink(target, directory.path().join("link")).unwrap();

            let error = read(directory.path()).unwrap_err().text.unwrap();
            assert!(error.contains("a hidden file"), "{target}: {error}");
        }
    }
}

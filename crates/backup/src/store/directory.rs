//! An archive in a directory: its folders, and its listing.
//!
//! Only the folders of the archive's layout are entered. The directory may be the root of a file system, with `lost+found` or
//! `.snapshot` in it, and those may be unreadable or huge.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use env::real::RealDisk;
use env::{Disk as _, OpenMode};

use super::list::{Listed, Selection};
use crate::Moment;
use crate::layout::{MANIFEST, Name};

/// The top-level folders of an archive, see [`layout`](crate::layout).
const FOLDERS: [&str; 5] = ["full", "lines", "log", "marks", "shipper"];

/// Creates the directories of a new archive. Only their owner can read them, because the archive holds all data of the
/// cluster. An existing archive is not changed.
pub(super) fn make(root: &Path) -> io::Result<()> {
    builder().create(root)?;
    if !root.join(MANIFEST).exists() {
        make_folders(root);
    }
    Ok(())
}

fn builder() -> DirBuilder {
    let mut builder = DirBuilder::new();
    builder.recursive(true).mode(0o700);
    builder
}

/// Creates the folders of a new archive, and ignores errors. If a folder is still missing at the first write, that
/// write creates it with the default permissions.
pub(super) fn make_folders(root: &Path) {
    FOLDERS.iter().for_each(|folder| drop(builder().create(root.join(folder))));
}

/// Whether a path within the archive is one of its folders.
fn is_folder(path: &str) -> bool {
    FOLDERS.contains(&path) || path.strip_prefix("log/").is_some_and(|level| level.parse::<u8>().is_ok())
}

/// Calls `visit` with the path of each selected entry in the archive's folders, in no particular order.
pub(super) fn walk(root: &Path, selection: &Selection, visit: &mut dyn FnMut(&str)) -> io::Result<()> {
    let mut folders = vec![String::new()];
    while let Some(folder) = folders.pop() {
        let full_path = root.join(&folder);
        let failed = |error: io::Error| {
            io::Error::new(error.kind(), format!("{}: {}", full_path.display(), types::os_reason(&error)))
        };
        let entries = match fs::read_dir(&full_path) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            Err(error) if error.kind() == ErrorKind::NotADirectory && !folder.is_empty() => continue,
            entries => entries.map_err(failed)?,
        };
        let mut path = folder.clone();
        for entry in entries {
            let name = entry.map_err(failed)?.file_name();
            let Some(name) = name.to_str() else { continue };
            path.truncate(folder.len());
            path.push_str(name);
            if is_folder(&path) {
                folders.extend(Some(format!("{path}/")).filter(|folder| may_contain(folder, selection)));
            } else if selection.contains(&path) {
                visit(&path);
            }
        }
    }
    Ok(())
}

fn may_contain(folder: &str, Selection { prefix, after }: &Selection) -> bool {
    (folder.starts_with(prefix.as_str()) || prefix.starts_with(folder))
        && (folder > after.as_str() || after.starts_with(folder))
}

/// If `path` is the temporary file of an unfinished upload, returns the name of the object being uploaded.
/// `object_store` writes to `NAME#1` and then renames that file to `NAME`.
pub(super) fn uploaded_name(path: &str) -> Option<&str> {
    path.rsplit_once('#').filter(|(_, number)| number.parse::<u32>().is_ok()).map(|(name, _)| name)
}

/// Passes the dirty pages of an unfinished upload to the disk. Errors are left to the upload's own fsync: the kernel reports
/// a failed writeback to each open handle.
pub(super) async fn write_out(root: &Path, name: &Name) {
    let path = root.join(format!("{name}#1"));
    let _ = tokio::task::spawn_blocking(move || RealDisk.open(&path, OpenMode::Read)?.write_out()).await;
}

pub(super) async fn list(
    root: PathBuf,
    selection: Selection,
    limit: usize,
) -> object_store::Result<Vec<Listed>> {
    let listed = tokio::task::spawn_blocking(move || list_files(&root, selection, limit)).await?;
    listed.map_err(|error| object_store::Error::Generic { store: "directory", source: Box::new(error) })
}

fn list_files(root: &Path, mut selection: Selection, limit: usize) -> io::Result<Vec<Listed>> {
    let mut listed = Vec::new();
    // Usually one iteration is enough. Another is needed if some of the selected paths turn out not to be files, so
    // that there are fewer than `limit` results.
    while listed.len() < limit {
        let wanted = limit - listed.len();
        let paths = first_paths(root, &selection, wanted)?;
        let is_complete = paths.len() < wanted;
        selection.after = paths.last().cloned().unwrap_or_default();
        for path in paths {
            match fs::metadata(root.join(&path)) {
                Ok(file) if file.is_file() => {
                    let age = file.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
                    listed.push(Listed { path, bytes: file.len(), written: Moment(age.as_millis() as u64) });
                }
                Err(error) if error.kind() != ErrorKind::NotFound && Name::parse(&path).is_some() => {
                    return Err(io::Error::new(
                        error.kind(),
                        format!("{path}: {}", types::os_reason(&error)),
                    ));
                }
                _ => {}
            }
        }
        if is_complete {
            break;
        }
    }
    Ok(listed)
}

/// Returns the first `limit` paths that match `selection`, in ascending order.
fn first_paths(root: &Path, selection: &Selection, limit: usize) -> io::Result<Vec<String>> {
    // Collect the paths in a set, because a directory that changes while it is read may return a name twice.
    let mut smallest = BTreeSet::<String>::new();
    walk(root, selection, &mut |path| {
        let fits = smallest.len() < limit || smallest.last().is_some_and(|largest| path < largest.as_str());
        if fits && uploaded_name(path).is_none() {
            smallest.insert(path.to_owned());
            if smallest.len() > limit {
                smallest.pop_last();
            }
        }
    })?;
    Ok(smallest.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn an_archive_is_for_its_owner_alone() {
        let root = tempfile::tempdir().unwrap();
        let mode = |path: &str| root.path().join(path).metadata().unwrap().permissions().mode() & 0o777;
        let make = |path: &str| make(&root.path().join(path)).unwrap();
        make("new/archive");
        assert_eq!((mode("new"), mode("new/archive")), (0o700, 0o700));
        std::fs::create_dir(root.path().join("old")).unwrap();
        std::fs::set_permissions(root.path().join("old"), PermissionsExt::from_mode(0o755)).unwrap();
        make("old");
        assert_eq!((mode("old"), mode("old/full"), mode("old/log")), (0o755, 0o700, 0o700));
        make("old");
        std::fs::create_dir(root.path().join("shared")).unwrap();
        std::fs::write(root.path().join("shared").join(MANIFEST), "").unwrap();
        make("shared");
        assert!(!root.path().join("shared/marks").exists(), "an existing archive is not changed");
    }
}

//! Owns the snapshots and WAL copies that searches keep. After a compaction, they may be the only copy of a value.
//!
//! Invariants:
//! - A file that another user could have written is read only if the user names it.
//! - An earlier file is never deleted. It is only replaced by one with all its history, under the same name, so that
//!   printed commands keep working.
//! - No search deletes a snapshot on which another one relies, or replaces one unseen: see [`super::shared_file`].
//!
//! | An earlier snapshot | The search |
//! |---|---|
//! | Has every revision of the new one | Uses it, and keeps no new file |
//! | Has no revision that the new one lacks | Replaces it, or keeps both while another search reads it |
//! | Has revisions that are compacted now | Uses and keeps both. Any revisions between them are a gap |
//! | Has other members, contradicts a record, or has a Raft position that cannot precede the new one | Ignores it |
//! | Shares no record with the cluster, and no value that was created again | Prints its `--snapshot` flag |
//! | Is damaged, or another user can write it | Does the same if the history is compacted |
//! | Belongs to another user, or is a symbolic link | Ignores it |

use std::collections::BTreeSet;
use std::fs::{DirBuilder, File, TryLockError};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use cli::text::shell_word;
use env::Random as _;
use env::real::OsRandom;
use etcdutl::offline::source_file::SourceFile;
use history::{Lineage, Scope, Snapshot};
use scratch::{OpenWal, Ownership, Space};

use super::saved_snapshot::{MIN_RESERVE_BYTES, NEW_SNAPSHOT};
use super::shared_file::{SharedFile, delete_unless_needed, mark_as_needed};
use crate::commands::revert::{failed, plugin};
use crate::failure::Failure;

const NAME_PREFIX: &str = "etcdctl-undo-";
const SNAPSHOT_EXTENSION: &str = "db";
const WAL_EXTENSION: &str = "wal";

#[derive(Default)]
pub struct Evidence {
    /// Canonical, like all paths here. Empty until a search begins.
    dir: PathBuf,
    /// The sources that the flags name.
    named: BTreeSet<PathBuf>,
    /// The snapshot that has the cluster's newest revision.
    pub newest: Option<PathBuf>,
    /// The modification time with which this command has saved `newest`. `None` if an earlier command relies on it.
    saved_at: Option<SystemTime>,
    /// The snapshots that add older revisions, apart from named ones.
    pub earlier: Vec<(PathBuf, Snapshot)>,
    pub wal: Option<PathBuf>,
    /// The files that may have compacted revisions, and why they are not used.
    pub problems: Vec<String>,
}

impl Evidence {
    /// Manages the files beside the scratch directory `scratch`.
    pub fn new(scratch: &Path, named: impl Iterator<Item = PathBuf>) -> Result<Self, Failure> {
        let named = BTreeSet::from_iter(named.filter_map(|path| path.canonicalize().ok()));
        for path in named.iter().filter(|path| is_saved(path)) {
            // A named file may be on a read-only file system.
            let _ = mark_as_needed(path);
        }

        Ok(Self { dir: scratch.join("..").canonicalize().map_err(failed)?, named, ..Self::default() })
    }

    pub fn has_snapshot_of(&self, member_id: u64) -> Result<bool, Failure> {
        Ok(self.files(&[SNAPSHOT_EXTENSION])?.iter().any(|path| {
            !is_private(path) || Snapshot::open(path, "").is_ok_and(|snapshot| snapshot.has_member(member_id))
        }))
    }

    /// Finds the earlier snapshots of the same history, and keeps the file `part` unless it adds nothing to them.
    pub fn add_snapshot(&mut self, part: &Path) -> Result<Snapshot, Failure> {
        let new = Snapshot::open(part, NEW_SNAPSHOT)?;
        let mut outdated = Vec::new();
        for path in self.files(&[SNAPSHOT_EXTENSION])? {
            let is_named = self.named.contains(&path);
            let compared = is_private(&path).then(|| SharedFile::open(&path).ok()).flatten();
            match compare(&path, &new) {
                Ok((Lineage::Superset, snapshot)) => {
                    self.newest = Some(path.clone());
                    self.earlier.extend(
                        (!is_named && snapshot.compacted < new.compacted).then_some((path, snapshot)),
                    );
                }
                _ if is_named => {}
                Ok((Lineage::Predecessor, snapshot)) => self.earlier.push((path, snapshot)),
                Ok((Lineage::Subset, _)) => outdated.extend(compared),
                Ok((Lineage::Unproven, _)) => {
                    self.pass_over(&path, "snapshot", "it shares no data with the cluster")
                }
                Err(reason) if new.compacted > 1 && path.exists() => {
                    self.pass_over(&path, "snapshot", &reason)
                }
                Ok((Lineage::Foreign, _)) | Err(_) => {}
            }
        }

        for path in self.used_snapshots() {
            eprintln!("Using the snapshot of an earlier search: {}", path.display());
        }
        if self.newest.is_some() {
            return Ok(new);
        }

        let replaced = outdated.into_iter().find(SharedFile::try_claim);
        let is_replacement = replaced.is_some();
        self.saved_at =
            if is_replacement { None } else { part.metadata().and_then(|file| file.modified()).ok() };
        let path = match &replaced {
            Some(claimed) => claimed.path.clone(),
            None => self.new_path(new.revision, SNAPSHOT_EXTENSION),
        };
        self.install(part, &path)?;
        eprintln!("Saved a snapshot of all data, including Secrets: {}", path.display());
        if is_replacement {
            eprintln!("It replaces the earlier snapshot of that name, and has all of its history.");
        }
        Ok(Snapshot::open(self.newest.insert(path), NEW_SNAPSHOT)?)
    }

    /// Copies the WAL, or adds its new entries to an earlier copy.
    pub fn add_wal(
        &mut self,
        source: &mut OpenWal,
        cluster_id: u64,
        revision: i64,
        scratch: &Path,
    ) -> Result<(), Failure> {
        source.open_new_segments().map_err(failed)?;
        let mut continued = None;
        for copy in self.files(&[WAL_EXTENSION])? {
            if !is_private(&copy) || !trial::wal_owner(&copy).is_ok_and(|owner| owner.cluster.0 == cluster_id)
            {
                continue;
            }
            if OpenWal::open(&copy).is_ok_and(|copy| source.continues(&copy)) {
                continued = Some(copy);
            } else {
                self.pass_over(&copy, "source-wal-dir", "the named WAL does not continue it");
            }
        }

        let space = Space::above_eviction(scratch, MIN_RESERVE_BYTES).map_err(failed)?;
        let path = match continued {
            Some(copy) => {
                // It may have segments that the member has purged.
                extend_wal(source, &copy, &space)
                    .inspect_err(|_| self.pass_over(&copy, "source-wal-dir", "it cannot be extended"))?;
                copy
            }
            None => {
                let part = scratch.join("wal.part");
                DirBuilder::new().mode(0o700).create(&part).map_err(failed)?;
                if let Err(error) = source.copy_to(&part, &space) {
                    // The search continues, and needs the space.
                    let _ = std::fs::remove_dir_all(&part);
                    return Err(failed(error));
                }

                let path = self.new_path(revision, WAL_EXTENSION);
                self.install(&part, &path)?;
                path
            }
        };

        eprintln!("Saved a copy of the WAL, including Secrets: {}", path.display());
        self.wal = Some(path);
        Ok(())
    }

    /// Returns the snapshots that the search reads without being told.
    pub fn used_snapshots(&self) -> BTreeSet<&PathBuf> {
        let all = self.earlier.iter().map(|(path, _)| path).chain(&self.newest);
        all.filter(|path| !self.named.contains(*path)).collect()
    }

    /// After a complete undo, deletes this command's snapshot, unless it has other values that may be wanted back.
    pub fn release_snapshot(&mut self, scope: &Scope, first_revision: i64) -> Result<(), history::Error> {
        let Some(path) = &self.newest else { return Ok(()) };
        let open = || Snapshot::open(path, NEW_SNAPSHOT);

        if open()?.has_deletions_outside(scope, first_revision)? {
            eprintln!("Keys outside the selection were deleted too. To see them, search with --all-keys.");
        } else if open()?.has_overwritten_values(scope, first_revision)? {
            eprintln!("The snapshot also has values that were overwritten, and may soon be their only copy.");
        } else if let Some(saved_at) = self.saved_at
            && delete_unless_needed(path, saved_at)?
        {
            self.newest = None;
            eprintln!("Deleted the snapshot.");
        }
        Ok(())
    }

    /// Lists the files that remain. Those that this command has not used may be the evidence of another accident.
    /// The plugin lists them itself, and says how to delete their volume.
    pub fn remaining(&self) -> String {
        let files = match self.files(&[SNAPSHOT_EXTENSION, WAL_EXTENSION]) {
            _ if self.dir.as_os_str().is_empty() || plugin::is_caller() => return String::new(),
            Ok(files) if files.is_empty() => return String::new(),
            Ok(files) => files,
            Err(failure) => return format!("Warning: {}\n", failure.text.unwrap_or_default()),
        };

        let mut text = "These files are kept. They hold all data, including Secrets.\n".to_owned();
        let mut used = self.used_snapshots();
        used.extend(self.named.iter().chain(&self.wal));
        for path in &files {
            let note = if used.contains(path) { "" } else { " (not used)" };
            text += &format!("  {:>8}  {}{note}\n", gotext::size(bytes_of(path)), path.display());
        }

        let removable = Vec::from_iter(files.iter().filter(|path| used.contains(path)));
        if !removable.is_empty() {
            let command = if removable.iter().any(|path| path.is_dir()) { "rm -r" } else { "rm" };
            let words = Vec::from_iter(removable.iter().map(|path| quoted(path))).join(" ");
            text += &format!("  When nothing is missing any more: {command} {words}\n");
        }
        text
    }

    /// Returns this user's files of these kinds.
    fn files(&self, extensions: &[&str]) -> Result<BTreeSet<PathBuf>, Failure> {
        let failure = |error| failed(format!("cannot list the files in {}: {error}", self.dir.display()));
        let listed = self.dir.read_dir().and_then(Iterator::collect::<Result<Vec<_>, _>>).map_err(failure)?;
        let has_kind = |path: &Path| extensions.iter().any(|one| path.extension() == Some(one.as_ref()));
        Ok(listed.iter().map(|entry| entry.path()).filter(|path| has_kind(path) && is_saved(path)).collect())
    }

    fn new_path(&self, revision: i64, extension: &str) -> PathBuf {
        self.dir.join(format!("{NAME_PREFIX}{revision}-{:08x}.{extension}", OsRandom.next_u64() as u32))
    }

    fn install(&self, part: &Path, path: &Path) -> Result<(), Failure> {
        std::fs::rename(part, path).and_then(|()| File::open(&self.dir)?.sync_all()).map_err(failed)
    }

    fn pass_over(&mut self, path: &Path, flag: &str, reason: &str) {
        self.problems.push(format!(
            "a file of an earlier search is not used: {reason}. If it is intact, and from this cluster since its last \
             restore, pass --{flag}={}",
            quoted(path)
        ));
    }
}

/// Also marks a related file as needed. The error says why the file cannot be compared.
fn compare(path: &Path, new: &Snapshot) -> Result<(Lineage, Snapshot), String> {
    if !is_private(path) {
        return Err("another user can write it, or a directory above it".to_owned());
    }

    let name = path.to_string_lossy();
    let verified = SourceFile::open(&name).and_then(|file| file.read(false));
    let mut snapshot = verified.map_err(|failure| failure.text.unwrap_or_default())?;
    snapshot.is_optional = true;

    let lineage = Lineage::of(&snapshot, new).map_err(|error| error.to_string())?;
    if lineage != Lineage::Foreign {
        mark_as_needed(path).map_err(|error| error.to_string())?;
    }
    Ok((lineage, snapshot))
}

/// Without the lock, a slower search could replace a complete segment with a shorter one.
fn extend_wal(source: &OpenWal, copy: &Path, space: &Space) -> Result<(), Failure> {
    let lock = File::open(copy).map_err(failed)?;
    let is_busy = matches!(lock.try_lock(), Err(TryLockError::WouldBlock));
    if is_busy || !source.continues(&OpenWal::open(copy).map_err(failed)?) {
        return Err(failed(format!("another search is extending {}", copy.display())));
    }

    source.copy_to(copy, space).map_err(failed)
}

/// Returns whether a search of this user has saved the file.
pub fn is_saved(path: &Path) -> bool {
    has_saved_name(path) && Ownership::of(path).is_ok_and(|ownership| ownership != Ownership::Foreign)
}

pub fn has_saved_name(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(NAME_PREFIX.as_bytes()))
}

fn is_private(path: &Path) -> bool {
    match Ownership::of(path) {
        Ok(Ownership::Private) => true,
        // Kubernetes makes the plugin's volume writable for the pod's group, which has no other user.
        Ok(Ownership::Exposed) => plugin::is_caller(),
        Ok(Ownership::Foreign) | Err(_) => false,
    }
}

fn bytes_of(path: &Path) -> u64 {
    match path.read_dir() {
        Ok(entries) => entries.flatten().map(|entry| bytes_of(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}

pub fn quoted(path: &Path) -> String {
    shell_word(path.as_os_str().as_encoded_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_listing_is_not_taken_for_an_empty_directory() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let evidence = Evidence { dir: file.path().to_owned(), ..Evidence::default() };
        assert!(evidence.has_snapshot_of(1).is_err());
        assert!(evidence.remaining().starts_with("Warning: cannot list the files in /"));
    }
}

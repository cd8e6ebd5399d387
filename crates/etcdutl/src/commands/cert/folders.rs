//! Finds, creates and replaces the files. Everything is written and synced under a temporary name before the first
//! rename, so a full disk changes nothing, and no reader sees a partial file.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{
    DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown,
};
use std::path::{Path, PathBuf};

use gotext::quote;
use tempfile::NamedTempFile;
use tls::ca::Issued;

use super::word;
use crate::failure::Failure;
use crate::files::{reason, refused};

pub const CA: &str = "ca";
pub const ADMIN: &str = "admin";

/// The limit of a common name in X.509.
const MAX_NAME_CHARACTERS: usize = 64;
const PUBLIC_MODE: u32 = 0o644;

/// A folder that has not been written yet.
pub struct Folder {
    name: String,
    files: Vec<NewFile>,
}

struct NewFile {
    name: String,
    content: Vec<u8>,
    mode: u32,
}

impl Folder {
    pub fn new(name: &str) -> Self {
        Self { name: name.to_owned(), files: Vec::new() }
    }

    pub fn add(&mut self, name: &str, content: impl Into<Vec<u8>>) {
        self.files.push(NewFile { name: name.to_owned(), content: content.into(), mode: PUBLIC_MODE });
    }

    pub fn add_pair(&mut self, stem: &str, pair: Issued) {
        self.add(&format!("{stem}.crt"), pair.cert);
        self.files.push(NewFile { name: format!("{stem}.key"), content: pair.key.into(), mode: 0o600 });
    }

    fn write(&self, parent: &Path) -> io::Result<()> {
        let dir = parent.join(&self.name);
        DirBuilder::new().mode(0o700).create(&dir)?;

        for NewFile { name, content, mode } in &self.files {
            let mut file = File::options().write(true).create_new(true).mode(*mode).open(dir.join(name))?;
            file.write_all(content)?;
            file.sync_all()?;
        }
        sync(&dir)
    }
}

/// Checks that the name of a member or client can be a folder's name and a common name.
pub fn check_name(name: &str) -> Result<(), Failure> {
    let problem = if [CA, ADMIN].contains(&name) {
        "is reserved for a folder that `etcdutl cert create` writes"
    } else if !(1..=MAX_NAME_CHARACTERS).contains(&name.chars().count()) {
        "must have 1 to 64 characters"
    } else if name.starts_with(['.', '-']) || name.trim() != name {
        "must not begin with a dot, a dash or a space, nor end with a space"
    } else if name.contains(['/', char::REPLACEMENT_CHARACTER]) || !name.chars().all(gotext::is_printable) {
        "must not contain a slash or an unprintable character"
    } else {
        return Ok(());
    };

    Err(Failure::arguments(format!("the name {} {problem}", quote(name))))
}

/// Creates all of `folders` in `dir`, or none.
pub fn create(dir: &Path, folders: &[Folder]) -> Result<(), Failure> {
    let mut targets = folders.iter().map(|folder| dir.join(&folder.name));
    if let Some(taken) = targets.find(|target| target.symlink_metadata().is_ok()) {
        return Err(Failure::error(format!(
            "{} already exists, and keys are never overwritten. Choose another name, or move that folder away. \
             `etcdutl cert renew` extends its certificates, and `etcdutl cert add-member` changes a member's address",
            word(&taken)
        )));
    }

    let missing: Vec<_> = dir.ancestors().take_while(|dir| !dir.exists()).collect();
    let result = stage_and_move(dir, folders).map_err(refused("write to", dir));
    if result.is_err() {
        for dir in missing {
            let _ = fs::remove_dir(dir);
        }
    }
    result
}

fn stage_and_move(dir: &Path, folders: &[Folder]) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let staging = tempfile::tempdir_in(dir)?;
    folders.iter().try_for_each(|folder| folder.write(staging.path()))?;

    for (position, folder) in folders.iter().enumerate() {
        // This fails if another process has meanwhile put files there.
        if let Err(error) = fs::rename(staging.path().join(&folder.name), dir.join(&folder.name)) {
            for moved in &folders[..position] {
                let _ = fs::remove_dir_all(dir.join(&moved.name));
            }
            return Err(error);
        }
    }
    sync(dir)
}

/// Returns the certificates of members and clients in the named folders, or in all folders if `names` is empty.
pub fn certificates(dir: &Path, names: &[String]) -> Result<BTreeSet<PathBuf>, Failure> {
    let nothing =
        |dir: &Path| Failure::error(format!("{} holds no certificate of a member or client", word(dir)));
    let mut found = BTreeSet::new();

    for folder in names.iter().map(|name| dir.join(name)) {
        let own = certificates_in(&folder);
        if own.is_empty() {
            return Err(nothing(&folder));
        }
        found.extend(own);
    }

    if names.is_empty() {
        for entry in fs::read_dir(dir).map_err(refused("open", dir))? {
            let entry = entry.map_err(refused("read", dir))?;
            if entry.path().is_dir() && entry.file_name() != "lost+found" {
                found.extend(certificates_in(&entry.path()));
            }
        }
    }

    if found.is_empty() { Err(nothing(dir)) } else { Ok(found) }
}

/// Includes a certificate that is unreadable, or of which only the key is left, so that it is not silently left to expire.
fn certificates_in(folder: &Path) -> Vec<PathBuf> {
    let may_exist = |path: &Path| path.try_exists().unwrap_or(true);
    let paths = ["client.crt", "member.crt", "peer.crt"].into_iter().map(|name| folder.join(name));
    paths.filter(|path| may_exist(path) || may_exist(&path.with_extension("key"))).collect()
}

/// Creates or replaces each file atomically. An existing one keeps its owner and mode, and a symbolic link keeps pointing
/// to it.
pub fn replace(files: &[(PathBuf, Vec<u8>)]) -> Result<(), Failure> {
    let mut staged = Vec::new();
    for (path, content) in files {
        let target = if path.is_symlink() {
            path.canonicalize().map_err(refused("resolve", path))?
        } else {
            path.clone()
        };
        staged
            .push((stage_beside(&target, content).map_err(refused("write", path))?.into_temp_path(), target));
    }

    for (count, (file, target)) in staged.into_iter().enumerate() {
        let replaced =
            file.persist(&target).map_err(io::Error::from).and_then(|()| sync(&target.with_file_name(".")));
        replaced.map_err(|error| {
            Failure::error(format!(
                "replace {}: {}. {count} of {} files were written. Old and new ones work together, so correct \
                 the cause and run the command again",
                word(&target),
                reason(&error),
                files.len()
            ))
        })?;
    }
    Ok(())
}

fn stage_beside(target: &Path, content: &[u8]) -> io::Result<NamedTempFile> {
    let mut file = NamedTempFile::new_in(target.with_file_name("."))?;
    file.as_file_mut().write_all(content)?;

    if target.try_exists()? {
        let old = target.metadata()?;
        fchown(&file, Some(old.uid()), Some(old.gid()))?;
        file.as_file().set_permissions(old.permissions())?;
    } else {
        file.as_file().set_permissions(fs::Permissions::from_mode(PUBLIC_MODE))?;
    }
    file.as_file().sync_all()?;
    Ok(file)
}

fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

//! Decides whether a file in a shared directory, such as `/var/tmp`, is this user's own.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

const WRITABLE_BY_OTHERS: u32 = 0o022;
const STICKY: u32 = 0o1000;
const ROOT: u32 = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ownership {
    /// Only this user and root can have written or replaced it.
    Private,
    /// It is this user's, but another user can write it, or replace it or a directory above it.
    Exposed,
    /// It belongs to another user, or is neither a regular file nor a directory.
    Foreign,
}

impl Ownership {
    /// A directory is private only if its entries are. Above `path`, a symbolic link makes it exposed.
    pub fn of(path: &Path) -> io::Result<Self> {
        Self::for_user(path, rustix::process::geteuid().as_raw())
    }

    fn for_user(path: &Path, user: u32) -> io::Result<Self> {
        let is_own = |file: &Metadata| file.uid() == user && (file.is_file() || file.is_dir());
        let is_protected = |file: &Metadata| file.mode() & WRITABLE_BY_OTHERS == 0;
        let metadata = path.symlink_metadata()?;
        if !is_own(&metadata) {
            return Ok(Self::Foreign);
        }

        let mut is_private = is_protected(&metadata);
        for above in path.ancestors().skip(1) {
            let dir = above.symlink_metadata()?;
            is_private &= dir.is_dir() && [user, ROOT].contains(&dir.uid());
            is_private &= is_protected(&dir) || dir.mode() & STICKY != 0;
        }

        if metadata.is_dir() {
            for entry in path.read_dir()? {
                let file = entry?.metadata()?;
                is_private &= is_own(&file) && is_protected(&file);
            }
        }
        Ok(if is_private { Self::Private } else { Self::Exposed })
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{Permissions, set_permissions};
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn a_file_is_private_only_if_no_other_user_can_change_it() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path().canonicalize().unwrap();
        let file = dir.join("file");
        std::fs::write(&file, "").unwrap();

        for (dir_mode, file_mode, expected) in [
            (0o755, 0o600, Ownership::Private),
            (0o1777, 0o644, Ownership::Private),
            (0o777, 0o600, Ownership::Exposed),
            (0o770, 0o600, Ownership::Exposed),
            (0o700, 0o620, Ownership::Exposed),
        ] {
            set_permissions(&dir, Permissions::from_mode(dir_mode)).unwrap();
            set_permissions(&file, Permissions::from_mode(file_mode)).unwrap();
            assert_eq!(Ownership::of(&file).unwrap(), expected, "{dir_mode:o}, {file_mode:o}");
        }
        assert_eq!(Ownership::of(&dir).unwrap(), Ownership::Exposed);

        let other_user = file.metadata().unwrap().uid() + 1;
        assert_eq!(Ownership::for_user(&file, other_user).unwrap(), Ownership::Foreign);

        symlink(&file, dir.join("link")).unwrap();
        assert_eq!(Ownership::of(&dir.join("link")).unwrap(), Ownership::Foreign);
    }
}

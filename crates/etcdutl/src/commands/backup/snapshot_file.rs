//! `backup restore --snapshot-file`: writes the restored database as `etcdctl snapshot save` would.
//!
//! A revision bump is made inside the file, because the tool that restores it may not offer one.

use std::fs::OpenOptions;
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{self, SHA256};
use cli::Flags;
use scratch::Scratch;

use super::output::{Refusal, Report};
use super::rebuild::rebuild;
use super::target::Choice;
use crate::commands::restore::{bump, cluster_version};
use crate::failure::Failure;
use crate::files::{self, refused};

/// The flags that describe a member, which a snapshot does not have.
const MEMBER_FLAGS: [&str; 7] = [
    "config-file",
    "data-dir",
    "wal-dir",
    "name",
    "initial-cluster",
    "initial-cluster-token",
    "initial-advertise-peer-urls",
];

/// The file appears complete, or not at all.
pub struct SnapshotFile {
    path: PathBuf,
    staging: Scratch,
}

impl SnapshotFile {
    /// Call this before any other thread is started.
    pub fn prepare(flags: &Flags) -> Result<Self, Failure> {
        if let Some(flag) = MEMBER_FLAGS.iter().find(|flag| flags.is_given(flag)) {
            return Err(Failure::arguments(format!(
                "--snapshot-file creates no member: pass --{flag} when you restore the file"
            )));
        }
        let path = PathBuf::from(flags.text("snapshot-file"));
        if path.file_name().is_none() {
            return Err(Failure::arguments("--snapshot-file expects the name of a new file"));
        }
        require_absent(&path)?;

        let disk = files::disk();
        let staging = Scratch::new(disk.clone(), &disk.parent_of(&path), "etcdutl-restore-")?;
        cli::signals::before_termination(staging.remover());
        Ok(Self { path, staging })
    }

    pub fn write(&self, choice: &Choice, raised_by: u64) -> Result<Report, Refusal> {
        let staged = self.staging.dir.join("db");
        let outcome = rebuild(choice, &self.staging.disk, &staged)?;
        let release = self.finish(&staged, outcome.restored.revision, raised_by)?;

        let mut report = outcome.report(false);
        report.text += &format!("Wrote {} for {release}.\n", self.path.display());
        report.json["snapshotFile"] = self.path.to_string_lossy().into();
        Ok(report)
    }

    /// Returns the etcd release that the file is for.
    fn finish(&self, staged: &Path, revision: i64, raised_by: u64) -> Result<String, Failure> {
        let disk = &self.staging.disk;
        let db =
            bolt::Db::open(disk.clone(), staged, bolt::Options::default()).map_err(files::open_failure)?;
        let version = cluster_version(&db.read())?;
        if raised_by > 0 {
            let mut tx = db.write()?;
            bump(&mut tx, revision, raised_by)?;
            tx.commit()?;
        }
        files::repeat_commit(&db)?;
        drop(db);

        append_checksum(staged).map_err(refused("write", staged))?;
        require_absent(&self.path)?;
        disk.rename(staged, &self.path).map_err(refused("rename to", &self.path))?;
        disk.sync_dir(&disk.parent_of(&self.path)).map_err(refused("sync", &self.path))?;
        Ok(version.map_or("etcd".to_owned(), |version| format!("etcd {}.{}", version.major, version.minor)))
    }
}

fn require_absent(path: &Path) -> Result<(), Failure> {
    match path.symlink_metadata() {
        Ok(_) => Err(Failure::error(format!("{} exists: choose another --snapshot-file", path.display()))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(refused("stat", path)(error)),
    }
}

fn append_checksum(path: &Path) -> io::Result<()> {
    let mut file = OpenOptions::new().read(true).write(true).open(path)?;
    let mut hasher = digest::Context::new(&SHA256);
    let mut buffer = vec![0; 1 << 20];
    while let count @ 1.. = file.read(&mut buffer)? {
        hasher.update(&buffer[..count]);
    }

    file.write_all(hasher.finish().as_ref())?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_lookup_does_not_pass_for_an_absent_file() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("loop", dir.path().join("loop")).unwrap();

        assert!(require_absent(&dir.path().join("db")).is_ok());
        assert!(require_absent(&dir.path().join("loop/db")).is_err());
    }
}

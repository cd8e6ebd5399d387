//! A trial on two snapshot files and a copy of the WAL.

use std::io::{self, Read as _};
use std::path::Path;

use sha2::{Digest as _, Sha256};

use crate::replay::{Database, Replay};
use crate::{Error, Report, Settings, wal_owner};

/// Replays the WAL from the snapshot `first` to the snapshot `second`. Neither file is modified.
pub fn run(settings: &Settings, first: &Path, second: &Path, skips_hash_check: bool) -> Report {
    Report::of(settings, |report| {
        let owner = wal_owner(&settings.wal_dir)?;
        report.set_owner(owner);
        report.assume_etcd();

        for path in [first, second].into_iter().filter(|_| !skips_hash_check) {
            require_valid_hash(path)?;
        }

        let sources = [first, second];
        let first = load(settings, first, "first.db")?;
        let second = load(settings, second, "second.db")?;
        require_same_cluster([&first, &second], sources, owner)?;
        if second.position().index < first.position().index {
            return Err(Error::Failed(
                "the second snapshot is older than the first: swap the arguments".to_owned(),
            ));
        }

        let compat = second.compat()?;
        report.set_version(&compat.to_string(), compat);

        let mut replay = Replay::start(settings, first, compat)?;
        replay.reach(second.position())?;
        replay.compare(&second, report)
    })
}

fn require_valid_hash(path: &Path) -> Result<(), Error> {
    match has_valid_hash(path).map_err(scratch::refused("read", path))? {
        true => Ok(()),
        false => Err(Error::Failed(format!(
            "{} does not match its SHA-256 checksum: copy it again, or pass --skip-hash-check",
            path.display()
        ))),
    }
}

/// A snapshot ends with the SHA-256 checksum of the database.
#[doc(hidden)]
pub fn has_valid_hash(path: &Path) -> io::Result<bool> {
    let mut file = std::fs::File::open(path)?;
    let mut stored = [0; 32];
    let Some(len) = file.metadata()?.len().checked_sub(stored.len() as u64) else { return Ok(false) };

    let mut hasher = Sha256::new();
    io::copy(&mut (&mut file).take(len), &mut hasher)?;
    file.read_exact(&mut stored)?;
    Ok(hasher.finalize()[..] == stored)
}

pub(crate) fn load(settings: &Settings, source: &Path, name: &str) -> Result<Database, Error> {
    let path = settings.space.dir().join(name);
    settings.space.copy(source, &path, u64::MAX)?;
    Database::open(&path).map_err(|error| Error::Failed(format!("{}: {error}", source.display())))
}

/// Compares the members, because a snapshot does not record its cluster ID. The owner of the WAL may have joined after the
/// older snapshot.
pub(crate) fn require_same_cluster(
    databases: [&Database; 2],
    sources: [&Path; 2],
    owner: wal::Metadata,
) -> Result<(), Error> {
    let [older, newer] = databases
        .map(|database| apply::restore::cluster(&database.backend.view(), owner.cluster, usize::MAX, &[]));
    let (older, newer) = (older?, newer?);

    let is_remembered = |id| id == owner.member || newer.member(id).is_some() || newer.is_removed(id);
    let foreign = if older.members().len() > 0 && !older.members().any(|member| is_remembered(member.id)) {
        sources[0]
    } else if newer.members().len() > 0 && newer.member(owner.member).is_none() {
        sources[1]
    } else {
        return Ok(());
    };
    Err(Error::Failed(format!(
        "the WAL is from another cluster than {}, which does not list its member {}",
        foreign.display(),
        owner.member
    )))
}

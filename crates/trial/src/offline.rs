//! A trial on two snapshot files and a copy of the WAL.

use std::path::Path;

use backup::snapshot_file::{Layout, SnapshotFile, Verdict};

use crate::replay::{Database, Replay};
use crate::{Error, Report, Settings, wal_owner};

/// Replays the WAL from the snapshot `first` to the snapshot `second`. Neither file is modified.
pub fn run(settings: &Settings, first: &Path, second: &Path, skips_hash_check: bool) -> Report {
    run_with(settings, [first, second], skips_hash_check, |source, copy| {
        Ok(settings.space.copy(source, copy, u64::MAX)?)
    })
}

/// Like [`run`], but `unpack` writes the scratch copy of each snapshot, so that it can decompress them.
pub fn run_with(
    settings: &Settings,
    sources: [&Path; 2],
    skips_hash_check: bool,
    unpack: impl Fn(&Path, &Path) -> Result<(), Error>,
) -> Report {
    let load = |source, name| {
        let copy = settings.space.dir().join(name);
        unpack(source, &copy)?;
        if !skips_hash_check {
            require_valid_hash(source, &copy)?;
        }
        open(source, &copy)
    };

    Report::of(settings, |report| {
        let owner = wal_owner(&settings.wal_dir)?;
        report.set_owner(owner);
        report.assume_etcd();

        let first = load(sources[0], "first.db")?;
        let second = load(sources[1], "second.db")?;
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

fn require_valid_hash(source: &Path, copy: &Path) -> Result<(), Error> {
    let file = SnapshotFile::open(copy).map_err(scratch::refused("open", copy))?;
    if file.verify().map_err(scratch::refused("read", copy))? == Verdict::Valid {
        return Ok(());
    }

    let problem = match file.layout() {
        Layout::WithoutChecksum => {
            "has no SHA-256 checksum: if it is a copy of member/snap/db, pass --skip-hash-check"
        }
        Layout::WithChecksum | Layout::Irregular => {
            "does not match its SHA-256 checksum: copy it again, or pass --skip-hash-check"
        }
    };
    Err(Error::Failed(format!("{} {problem}", source.display())))
}

pub(crate) fn load(settings: &Settings, source: &Path, name: &str) -> Result<Database, Error> {
    let path = settings.space.dir().join(name);
    settings.space.copy(source, &path, u64::MAX)?;
    open(source, &path)
}

fn open(source: &Path, copy: &Path) -> Result<Database, Error> {
    Database::open(copy).map_err(|error| Error::Failed(format!("{}: {error}", source.display())))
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

//! Opens and locks the files to salvage.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use env::{Disk, File, LockKind, OpenMode};
use types::LogPosition;
use wal::SegmentName;

use crate::Error;
use crate::database::{Database, RootSource};
use crate::log::{BROKEN_SUFFIX, Log};
use crate::reader::Reader;
use crate::report::{Code, Finding, Report};

/// The open files of a member, or a single database file. A member cannot start on them while they are open.
#[derive(Default)]
pub struct Source {
    database: Option<Reader>,
    /// The newest database that the leader has sent and the member has not installed.
    received: Option<Received>,
    /// The positions in the names of the `.snap` files.
    snapshots: Vec<LogPosition>,
    segments: Vec<(SegmentName, Reader)>,
    /// The copies that the member made before it truncated a segment.
    broken_copies: Vec<(SegmentName, Reader)>,
    /// The databases that a repair has replaced.
    kept: Vec<PathBuf>,
    pub(crate) offline_auth_revision: Option<u64>,
    locks: Vec<Arc<dyn File>>,
}

struct Received {
    path: PathBuf,
    /// The last applied entry, according to the file's name.
    index: u64,
    reader: Reader,
}

fn failed<'a>(action: &'static str, path: &'a Path) -> impl FnOnce(std::io::Error) -> Error + 'a {
    move |source| Error::Io { action, path: path.to_owned(), source }
}

/// Returns the names of the files in `dir`, in ascending order. A missing directory has none.
fn file_names(disk: &dyn Disk, dir: &Path) -> Result<Vec<String>, Error> {
    match disk.list(dir) {
        Ok(entries) => {
            Ok(entries.into_iter().filter(|entry| !entry.is_dir).map(|entry| entry.name).collect())
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(failed("list", dir)(error)),
    }
}

impl Source {
    /// Opens a database or snapshot file.
    ///
    /// # Errors
    /// The file cannot be opened, or a running member holds it.
    pub fn file(disk: &dyn Disk, path: &Path) -> Result<Self, Error> {
        let mut source = Self::default();
        source.database = Some(source.open_database(disk, path)?);
        Ok(source)
    }

    /// Opens the files of a member. Either directory, and any file in them, may be missing.
    ///
    /// # Errors
    /// A file exists but cannot be opened, or a running member holds it.
    pub fn member(disk: &dyn Disk, snap_dir: &Path, wal_dir: &Path) -> Result<Self, Error> {
        let mut source = Self::default();
        source.open_snap_dir(disk, snap_dir)?;
        source.open_wal_dir(disk, wal_dir)?;
        Ok(source)
    }

    fn open_snap_dir(&mut self, disk: &dyn Disk, snap_dir: &Path) -> Result<(), Error> {
        let names = file_names(disk, snap_dir)?;
        self.snapshots = names
            .iter()
            .filter_map(|name| wal::snap::parse_file_name(name.trim_end_matches(BROKEN_SUFFIX)))
            .collect();
        self.kept = names
            .iter()
            .filter(|name| name.starts_with("db.damaged."))
            .map(|name| snap_dir.join(name))
            .collect();
        self.offline_auth_revision =
            backend::offline::recorded_auth_revision(disk, &disk.parent_of(snap_dir));

        if names.iter().any(|name| name == "db") {
            self.database = Some(self.open_database(disk, &snap_dir.join("db"))?);
        }
        let mut received = names.iter().filter_map(|name| Some((name, wal::snap::parse_db_file_name(name)?)));
        if let Some((name, index)) = received.next_back() {
            let path = snap_dir.join(name);
            let reader = self.open_database(disk, &path)?;
            self.received = Some(Received { path, index, reader });
        }
        Ok(())
    }

    fn open_wal_dir(&mut self, disk: &dyn Disk, wal_dir: &Path) -> Result<(), Error> {
        for file_name in file_names(disk, wal_dir)? {
            let Some(name) = SegmentName::parse(file_name.trim_end_matches(BROKEN_SUFFIX)) else { continue };
            let path = wal_dir.join(&file_name);
            let file = disk.open(&path, OpenMode::Read).map_err(failed("open", &path))?;
            let reader = Reader::new(file).map_err(failed("stat", &path))?;
            if file_name.ends_with(BROKEN_SUFFIX) {
                self.broken_copies.push((name, reader));
            } else {
                self.segments.push((name, reader));
            }
        }

        // A member purges old segments, but not their copies.
        let oldest = self.segments.first().map_or(0, |(name, _)| name.sequence);
        self.broken_copies.retain(|(name, _)| name.sequence >= oldest);

        // A member whose database file was deleted keeps running, and still holds its last segment. That lock needs a
        // descriptor for writing, which a read-only file system refuses. Nothing is written through it.
        if let Some((name, _)) = self.segments.last() {
            let path = wal_dir.join(name.file_name());
            if let Ok(file) = disk.open(&path, OpenMode::ReadWrite) {
                self.lock(file, &path, LockKind::OfdExclusive)?;
            }
        }
        Ok(())
    }

    fn open_database(&mut self, disk: &dyn Disk, path: &Path) -> Result<Reader, Error> {
        let file = disk.open(path, OpenMode::Read).map_err(failed("open", path))?;
        self.lock(file.clone(), path, LockKind::FlockShared)?;
        Reader::new(file).map_err(failed("stat", path))
    }

    fn lock(&mut self, file: Arc<dyn File>, path: &Path, kind: LockKind) -> Result<(), Error> {
        if !file.try_lock(kind).map_err(failed("lock", path))? {
            return Err(Error::InUse(path.to_owned()));
        }
        self.locks.push(file);
        Ok(())
    }

    /// Reads all files. They stay locked until the third result is dropped.
    pub(crate) fn read(self, report: &mut Report) -> (Database, Log, Vec<Arc<dyn File>>) {
        let mut database = self.database.map_or_else(Database::missing, Database::read);
        if let Some(Received { path, index, reader }) = self.received {
            let received = Database::read(reader);
            // A database whose root is lost has no index, but its records may still be newer.
            if received.applied() > database.applied() && received.last_revision() >= database.last_revision()
            {
                let text =
                    format!("{} is newer than the member's database, and was used instead", path.display());
                report.add(Finding::note(Code::Rebuilt, text));
                database = received;
            } else if index > database.applied() {
                let text = format!(
                    "{} may be newer than the member's database, but was not used; if keys are missing, salvage that file too",
                    path.display()
                );
                report.add(Finding::doubt(Code::DatabaseDamaged, text));
            }
        }
        for path in &self.kept {
            let text = format!(
                "a repair has replaced {}, which was not read; if keys are missing, salvage that file too",
                path.display()
            );
            report.add(Finding::doubt(Code::DatabaseDamaged, text));
        }

        let mut log = Log::read(self.segments, report);
        for (name, reader) in self.broken_copies {
            log.add_broken_copy(name, reader, report);
        }

        let is_restored = was_written_by_restore(&database, &self.snapshots);
        if is_restored && database.root == RootSource::Search {
            let text = "the root that was found may be from before the restore of this member, so later changes to users, roles \
                        and leases may be missing";
            report.add(Finding::doubt(Code::FilesDisagree, text));
        }

        match wal_age(&log, &database, &self.snapshots) {
            WalAge::Current => {}
            WalAge::MayPrecedeRestore => {
                let text = "the WAL was applied, but it may be older than the restore that wrote the database. If the member has not \
                            run since that restore, restore again instead";
                report.add(Finding::doubt(Code::FilesDisagree, text));
            }
            WalAge::PrecedesRestore => {
                let text = "the WAL was ignored, because it appears to be older than the restore that wrote the database";
                report.add(Finding::doubt(Code::FilesDisagree, text));
                log = Log::read(Vec::new(), report);
            }
        }

        self.snapshots.into_iter().for_each(|position| log.add_snapshot_file(position));
        (database, log, self.locks)
    }
}

/// Whether the WAL is left over from before a restore. Replaying such a WAL would undo the restore.
enum WalAge {
    Current,
    MayPrecedeRestore,
    PrecedesRestore,
}

/// The first row that applies decides:
///
/// | Evidence | The WAL |
/// |---|---|
/// | The WAL does not begin with an empty database | Is taken as current |
/// | A restore wrote the database | Precedes the restore |
/// | A restore wrote a `.snap` file, and the database's newest meta page may be lost | May precede the restore |
/// | Otherwise | Is taken as current |
fn wal_age(log: &Log, database: &Database, snapshots: &[LogPosition]) -> WalAge {
    if !log.starts_empty() {
        WalAge::Current
    } else if was_written_by_restore(database, snapshots) {
        WalAge::PrecedesRestore
    } else if database.root == RootSource::OtherMeta && snapshots.iter().any(is_in_first_term) {
        WalAge::MayPrecedeRestore
    } else {
        WalAge::Current
    }
}

/// The first elected leader has term 2. Term 1 has no requests, so only a restore leaves keys or a `.snap` file in it.
fn is_in_first_term(position: &LogPosition) -> bool {
    position.term == 1
}

fn was_written_by_restore(database: &Database, snapshots: &[LogPosition]) -> bool {
    // A restored file also holds roots of the old cluster, so the restore's `.snap` file counts if no meta page leads to
    // a root.
    let newest_snapshot = match database.root {
        RootSource::Search | RootSource::Lost => snapshots.iter().max_by_key(|snapshot| snapshot.index),
        RootSource::NewestMeta | RootSource::OtherMeta => None,
    };
    let has_records = database.last_revision() > 1;
    has_records && database.position.iter().chain(newest_snapshot).any(is_in_first_term)
}

//! Applies the entries of a WAL to a snapshot, and compares the result with later snapshots.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use apply::replay::Replayer;
use apply::{FatalApplyError, RequestKind};
use backend::{Backend, schema};
use env::real::RealDisk;
use membership::EntryError;
use types::{CompatVersion, Entry, EntryKind, LogPosition};
use wal::CommittedReader;

use crate::report::Interval;
use crate::wal_replay::{WalReplay, open_temporary};
use crate::{Error, Report, Settings, compare, compat_of};

/// A snapshot in the scratch directory. Dropping it deletes the file.
pub struct Database {
    pub backend: Backend,
    path: PathBuf,
}

impl Database {
    pub fn open(path: &Path) -> Result<Self, Error> {
        let database = Self { backend: open_temporary(path)?, path: path.to_owned() };
        if database.position().term == 0 {
            return Err(Error::Failed("this is not a snapshot of etcd 3.5 or later".to_owned()));
        }
        Ok(database)
    }

    pub fn compat(&self) -> Result<CompatVersion, Error> {
        let version = schema::cluster_version(&self.backend.view())?;
        compat_of(&version.map_or("unknown".to_owned(), |version| version.to_string()))
    }

    pub fn position(&self) -> LogPosition {
        self.backend.consistent_position()
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        // The whole directory is removed at the end anyway.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Receives an applied entry, and the revision after it.
pub type Visitor<'a> = dyn FnMut(&Entry, i64) -> Result<(), Error> + 'a;

/// A replay without gaps.
pub struct Replay<'a> {
    settings: &'a Settings,
    database: Database,
    wal: WalReplay<'a>,
    /// The index and the revision of the last comparison, or of the first snapshot.
    compared_index: u64,
    compared_revision: i64,
    /// The entries since then, by request type.
    requests: BTreeMap<&'static str, u64>,
}

impl<'a> Replay<'a> {
    pub fn start(settings: &'a Settings, database: Database, compat: CompatVersion) -> Result<Self, Error> {
        let leases = lease::Options {
            minimum_ttl_seconds: settings.minimum_ttl_seconds,
            persist_checkpoints: settings.persist_checkpoints,
            ..lease::Options::default()
        };
        let rules = apply::replay::Settings { leases, ..apply::replay::Settings::offline(compat) };
        let machine = Replayer::open(database.backend.clone(), rules)?;
        let entries = CommittedReader::open(&RealDisk, &settings.wal_dir, database.position())?;

        Ok(Self {
            settings,
            compared_index: database.position().index,
            compared_revision: machine.revision(),
            requests: BTreeMap::new(),
            wal: WalReplay { machine, entries, file: database.path.clone(), space: &settings.space },
            database,
        })
    }

    pub fn index(&self) -> u64 {
        self.database.position().index
    }

    /// Returns the number of revisions since the last comparison.
    pub fn new_revisions(&self) -> u64 {
        self.wal.machine.revision().abs_diff(self.compared_revision)
    }

    /// Applies the new committed entries of one segment, but none after `to`. Returns whether more are waiting.
    pub fn advance(&mut self, to: Option<LogPosition>) -> Result<bool, Error> {
        self.advance_visiting(to, &mut |_, _| Ok(()))
    }

    /// Like [`Replay::advance`], and passes on each entry.
    pub fn advance_visiting(
        &mut self,
        to: Option<LogPosition>,
        visit: &mut Visitor<'_>,
    ) -> Result<bool, Error> {
        self.wal.advance(to, |entry, applied, machine| {
            *self.requests.entry(request_type(entry)?).or_default() += 1;
            applied.map_err(|error| match error {
                FatalApplyError::Store { .. } => Error::Failed(error.to_string()),
                _ => {
                    Error::Different(format!("entry {} holds a request that retcd cannot apply", entry.index))
                }
            })?;
            visit(entry, machine.revision())
        })
    }

    /// Replays up to `position`, which must be committed. Returns false if the WAL does not have that entry.
    pub fn reach(&mut self, position: LogPosition) -> Result<bool, Error> {
        while self.advance(Some(position))? {}
        Ok(self.wal.entries.has_reached(position))
    }

    pub fn revision(&self) -> i64 {
        self.wal.machine.revision()
    }

    /// Describes the first difference from a snapshot that the replay has reached.
    pub fn difference(&self, snapshot: &Database) -> Result<Option<String>, Error> {
        if !self.wal.entries.has_reached(snapshot.position()) {
            return Err(wal::HistoryError::Missing(snapshot.position()).into());
        }

        self.database.backend.commit()?;
        compare::finish_compaction(&snapshot.backend, &|| Ok(self.settings.space.settle(&snapshot.path)?))?;
        let difference = compare::first_difference(
            &snapshot.backend.view(),
            &self.database.backend.view(),
            self.settings,
        )?;
        self.database.backend.release_resident();
        Ok(difference)
    }

    /// Compares the result with a snapshot that [`Replay::reach`] has reached, and adds the interval to the report.
    pub fn compare(&mut self, snapshot: &Database, report: &mut Report) -> Result<(), Error> {
        let difference = self.difference(snapshot)?;
        let interval = Interval {
            from_index: self.compared_index,
            to_index: self.index(),
            from_revision: self.compared_revision,
            to_revision: self.wal.machine.revision(),
            new_records: compare::count_records(&snapshot.backend.view(), self.compared_revision)?,
            equal: difference.is_none(),
        };
        self.compared_index = interval.to_index;
        self.compared_revision = interval.to_revision;
        report.add(interval, std::mem::take(&mut self.requests));
        difference.map_or(Ok(()), |text| Err(Error::Different(text)))
    }
}

fn request_type(entry: &Entry) -> Result<&'static str, Error> {
    if entry.kind != EntryKind::Normal {
        return Ok("ConfChange");
    }

    match membership::decode_outline(&entry.data) {
        Ok(Some(request)) => Ok(RequestKind::of(&request).name()),
        Ok(None) => Ok("Empty"),
        // A snapshot has no v2 keys, so the comparison would not notice this.
        Err(EntryError::V2Request { path, .. }) => Err(Error::Different(format!(
            "entry {} writes {} through the v2 API, which retcd does not serve",
            entry.index,
            gotext::quote(path)
        ))),
        Err(_) => Ok(RequestKind::Unknown.name()),
    }
}

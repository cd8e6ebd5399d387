//! Collects what a damaged member's files still show about the data that it had. No file is changed.
//!
//! A *candidate* is a database that a repair proposes instead of the damaged one. A database file holds several *states*,
//! one for each recent transaction, of which the newest is the *last commit*. An *offline change* is one that a tool such
//! as `etcdutl auth` has made without a Raft entry.

use backend::StoredState;
use types::LogPosition;

use super::own_log::OwnLog;
use super::summary::Summary;
use super::{Marker, Need, Refusal, Repair, outvoted};
use crate::{bootstrap, old_wal};

/// A bbolt file begins with this number of meta pages.
const META_PAGES: u64 = 2;

/// What a candidate must agree with.
pub(super) struct Evidence {
    pub ids: wal::Metadata,
    pub file: DatabaseFile,
    /// The newest state of the database whose position can be read. Older states are not compared, because they may
    /// precede an offline change.
    pub database: Option<Summary>,
    /// The last entry that the member applied, if the database's last commit still shows it.
    pub applied: Option<LogPosition>,
    pub wal: WalState,
    /// What the WAL's records show, including those after damage.
    pub survey: wal::Survey,
    /// Whether [`Marker::LostEntries`] asks for a copy from the cluster.
    pub has_lost_entries: bool,
    /// The highest index in the name of a `.snap` file.
    pub newest_snap_file: u64,
    /// The auth revision that `etcdutl auth` has recorded after its last change.
    pub offline_auth_revision: Option<u64>,
    /// Whether the data directory holds a restore's WAL, on which the member has never started.
    pub has_unused_restore: bool,
    /// Whether the database differs from a quorum's, and no copy of it has been saved.
    pub is_only_copy: bool,
    /// Whether `--force-new-cluster` is set.
    pub is_forced: bool,
}

/// The condition of the database file as a whole.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DatabaseFile {
    Present,
    Missing,
    /// It is truncated or a meta page is unreadable, so its newest state may not be the last commit.
    Incomplete,
    /// It opens, but is older than the newest Raft snapshot.
    Outdated,
}

pub(super) enum WalState {
    /// The member is running, so it knows what it has acknowledged.
    InUse,
    Readable(Box<OwnLog>),
    /// It cannot be read, or is known to have lost entries.
    Damaged,
}

impl DatabaseFile {
    pub fn after(error: &bootstrap::Error) -> Self {
        match error {
            bootstrap::Error::BackendMissing { .. } => Self::Missing,
            bootstrap::Error::BackendBehind { .. } => Self::Outdated,
            bootstrap::Error::Backend(backend::Error::Open(bolt::OpenError::Truncated { .. })) => {
                Self::Incomplete
            }
            bootstrap::Error::Backend(error)
                if error.damaged_page().is_some_and(|damage| damage.page < META_PAGES) =>
            {
                Self::Incomplete
            }
            _ => Self::Present,
        }
    }
}

/// Returns the state that [`Evidence::database`] describes. A database that has never held anything shows nothing.
pub(super) fn newest_readable(states: &[StoredState]) -> Option<&StoredState> {
    let (state, position) = states.iter().find_map(|state| Some((state, state.position().ok()?)))?;
    let is_unused = position.index == 0 && matches!(state.revision(), Ok(1));
    if is_unused { None } else { Some(state) }
}

impl Evidence {
    /// Collects the evidence of a member that is starting. `states` are those of its database, newest first.
    pub fn at_start(repair: Repair<'_>, file: DatabaseFile, states: &[StoredState]) -> Result<Self, Refusal> {
        let disk = &**repair.disk;
        let wal_dir = repair.options.wal_dir();
        let member_dir = repair.options.member_dir();

        let metadata = wal::find_metadata(disk, &wal_dir)?;
        let ids = metadata.and_then(|metadata| wal::format::decode_metadata(&metadata).ok());
        let ids =
            ids.ok_or_else(|| Refusal::because("the WAL no longer shows which member it belongs to"))?;

        let has_lost_entries =
            !repair.is_overridden() && Marker::load(disk, &member_dir) == Some(Marker::LostEntries);
        let wal = match OwnLog::read(disk, repair.options)? {
            Some(log) if !has_lost_entries && !log.is_behind(states) => WalState::Readable(Box::new(log)),
            Some(_) | None => WalState::Damaged,
        };
        let applied = match (file, states.first()) {
            (DatabaseFile::Present, Some(last_commit)) => last_commit.position().ok(),
            _ => None,
        };
        let snap_files = wal::snap::list(disk, &repair.options.snap_dir())?;

        let has_unused_restore = match old_wal::has_unused_restore(disk, repair.options) {
            Ok(has_unused_restore) => has_unused_restore,
            // A readable last commit shows a restore itself, and a missing database has none that a repair could undo.
            Err(_) if applied.is_some() || file == DatabaseFile::Missing => false,
            Err(error) => return Err(error.into()),
        };

        Ok(Self {
            ids,
            file,
            database: newest_readable(states).map(Summary::read).transpose()?,
            applied,
            wal,
            survey: wal::survey(disk, &wal_dir)?,
            has_lost_entries,
            newest_snap_file: snap_files.iter().map(|position| position.index).max().unwrap_or(0),
            offline_auth_revision: backend::offline::recorded_auth_revision(disk, &member_dir),
            has_unused_restore,
            is_only_copy: !repair.is_overridden()
                && !states.is_empty()
                && outvoted::is_unpreserved(disk, &member_dir),
            is_forced: repair.options.force_new_cluster,
        })
    }

    /// Collects the evidence of a running member. `states` holds its last commit, if that is available.
    pub fn while_running(repair: Repair<'_>, need: &Need, states: &[StoredState]) -> Self {
        let database = newest_readable(states).and_then(|state| Summary::read(state).ok());
        Self {
            ids: need.ids,
            file: DatabaseFile::Present,
            applied: Some(database.as_ref().map_or(need.applied, |known| known.position)),
            database,
            wal: WalState::InUse,
            survey: wal::Survey::default(),
            has_lost_entries: false,
            newest_snap_file: 0,
            offline_auth_revision: backend::offline::recorded_auth_revision(
                &**repair.disk,
                &repair.options.member_dir(),
            ),
            has_unused_restore: false,
            is_only_copy: false,
            is_forced: false,
        }
    }

    pub fn log(&self) -> Option<&OwnLog> {
        match &self.wal {
            WalState::Readable(log) => Some(log),
            WalState::InUse | WalState::Damaged => None,
        }
    }

    /// Returns whether the WAL shows no sign of having lost records. On a disk that is known to be damaged, a torn write
    /// cannot be told from damage.
    pub fn has_clean_wal(&self) -> bool {
        self.log().is_some_and(|log| !log.is_torn) && !self.survey.has_gap
    }

    /// Returns whether etcd would start on these files. It needs no database until the first Raft snapshot.
    pub fn needs_no_database(&self) -> bool {
        self.file == DatabaseFile::Missing && self.log().is_some_and(|log| log.snapshot.position.index == 0)
    }

    /// Returns the position at which a candidate is compared with the database.
    pub fn checkpoint(&self) -> LogPosition {
        self.database.as_ref().map_or_else(|| self.target(), |known| known.position)
    }

    /// Returns the last entry that the member may have applied. A candidate must reach it.
    pub fn target(&self) -> LogPosition {
        let Some(log) = self.log() else { return self.applied.unwrap_or_default() };
        let known = self.database.as_ref().map_or(0, |known| known.position.index);
        match self.applied {
            Some(applied) if applied.index >= log.snapshot.position.index => applied,
            // The database does not show it, so every committed entry may have been applied.
            _ => log.position_at(log.hard_state.commit.max(known)),
        }
    }

    /// Returns the end of the WAL if it is after [`Evidence::target`], and the last commit is unreadable. The stored commit
    /// index lags, so the member may have applied and acknowledged those entries too.
    pub fn unconfirmed_end(&self) -> Option<LogPosition> {
        if self.applied.is_some() {
            return None;
        }

        let log = self.log()?;
        let end = log.position_at(log.last_index());
        (end.index > self.target().index).then_some(end)
    }

    /// Returns whether the member is known to have served clients, or its files are too damaged to tell.
    pub fn has_run(&self) -> bool {
        if let Some(known @ Summary { members: Some(_), .. }) = &self.database {
            if known.has_seen_running(self.ids.member) {
                return true;
            }
            // An earlier state may precede the member's first run, but the last commit does not.
            if self.applied.is_some() {
                return false;
            }
        }

        match &self.wal {
            WalState::InUse => false,
            WalState::Readable(log) => log.shows_published() || self.survey.commit > log.last_index(),
            WalState::Damaged => true,
        }
    }
}

//! Replays archived entries onto a full backup. It uses the member's state machine, so revisions, leases, users and
//! alarms come out exactly as they were.
//!
//! Invariants:
//! - However the replay ends, the database holds exactly the entries up to [`Replay::position`].
//! - Nothing is durable before [`Replay::finish`]. An unfinished file must be discarded.
//!
//! Membership is not restored. The caller writes the members of the new cluster.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use apply::replay::{Replayer, Settings};
use apply::restore;
use backend::Backend;
use env::{Disk, OpenMode};
use types::LogPosition;

use crate::Target;
use crate::chunk::{Provenance, Rules, Timed};
use crate::observer::{AppliedRevision, Observer};

/// Applies entries to a database.
pub struct Replay {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    rules: Rules,
    target: Target,
    /// The open database and its state machine. `None` once the replay has reached its target.
    machine: Option<Replayer>,
    position: LogPosition,
    revision: i64,
    /// See [`Replay::revision_after_batch`].
    revision_after_batch: Option<i64>,
    last_ambiguous: Option<u64>,
    /// The last doubtful entry that an equal revision cannot confirm.
    last_unconfirmable: Option<u64>,
}

/// The state of the replay after a batch of entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The target may include further entries.
    More,
    /// The target is reached.
    Reached,
}

/// Why entries cannot be applied.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    /// The database cannot be opened, read or written.
    #[error("cannot use the restored database: {0}")]
    Restore(#[from] restore::RestoreError),
    /// An entry cannot be applied.
    #[error(transparent)]
    Apply(#[from] apply::FatalApplyError),
    /// There is a gap before an entry.
    #[error("expected log entry {wanted}, but found entry {found}")]
    Hole {
        /// The expected index.
        wanted: u64,
        /// The actual index.
        found: u64,
    },
    /// The entries belong to another timeline.
    #[error(
        "entry {index} has term {found}, but the database expects term {wanted}: these entries belong to another timeline"
    )]
    OtherHistory {
        /// The index of the entry.
        index: u64,
        /// The entry's term according to the database.
        wanted: u64,
        /// The entry's term according to the log object.
        found: u64,
    },
    /// The replay did not reach the revision of the live member.
    #[error("cannot replay the archive into {}: {mismatch}", .path.display())]
    RevisionMismatch {
        /// The database file.
        path: PathBuf,
        /// Where the revisions began to differ.
        mismatch: crate::revision_check::Mismatch,
    },
    /// The file could not be made durable.
    #[error("cannot {action} {}: {}", .path.display(), types::os_reason(source))]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The error from the operating system.
        source: std::io::Error,
    },
}

impl ReplayError {
    pub(crate) fn stopped(file: &Path, source: std::io::Error) -> Self {
        Self::Io { action: "replay the archive into", path: file.to_owned(), source }
    }
}

macro_rules! from_errors {
    ($($error:ty),*) => {$(
        impl From<$error> for ReplayError {
            fn from(error: $error) -> Self {
                Self::Restore(error.into())
            }
        }
    )*};
}

from_errors!(backend::Error, mvcc::ReadError);

impl Replay {
    /// Opens the database at `path` for a replay up to `target`. `rules` are the member settings with which the first
    /// entries were originally applied.
    ///
    /// # Errors
    /// The database cannot be opened.
    pub fn open(disk: Arc<dyn Disk>, path: &Path, rules: Rules, target: Target) -> Result<Self, ReplayError> {
        let machine = open_machine(disk.clone(), path, rules)?;
        let (position, revision) = (machine.backend().consistent_position(), machine.revision());
        Ok(Self {
            disk,
            path: path.to_owned(),
            rules,
            target,
            machine: Some(machine),
            position,
            revision,
            revision_after_batch: None,
            last_ambiguous: None,
            last_unconfirmable: None,
        })
    }

    /// Returns the position of the last applied entry.
    pub fn position(&self) -> LogPosition {
        self.position
    }

    /// Returns the current revision.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns the revision after the last entry that was passed to [`Replay::apply`]. If the target precedes that
    /// entry, this is computed only if it is needed to confirm an ambiguous entry before the target.
    pub(crate) fn revision_after_batch(&self) -> Option<i64> {
        self.revision_after_batch
    }

    /// Returns the last ambiguous entry that an equal revision after entry `compared` does not confirm.
    pub(crate) fn last_unverified(&self, compared: u64) -> Option<u64> {
        self.last_ambiguous.filter(|index| *index > compared).or(self.last_unconfirmable)
    }

    /// Applies the entries up to the target, skipping those that are already applied.
    ///
    /// # Errors
    /// The entries do not continue the database, or cannot be applied.
    pub fn apply(&mut self, rules: Rules, entries: &[Timed]) -> Result<Progress, ReplayError> {
        self.apply_observed(rules, Provenance::Recorded, entries, &mut ())
    }

    pub(crate) fn apply_observed(
        &mut self,
        rules: Rules,
        provenance: Provenance,
        entries: &[Timed],
        observer: &mut dyn Observer,
    ) -> Result<Progress, ReplayError> {
        self.revision_after_batch = None;
        let Some(machine) = self.machine.take() else { return Ok(Progress::Reached) };
        let mut machine = match rules == self.rules {
            true => machine,
            false => self.reopen_with(machine, rules)?,
        };
        for timed @ Timed { time, entry } in entries {
            let (index, wanted) = (entry.index, self.position.index + 1);
            let refused = match index {
                _ if index > wanted => Some(ReplayError::Hole { wanted, found: index }),
                _ if index == self.position.index && entry.term != self.position.term => {
                    let (wanted, found) = (self.position.term, entry.term);
                    Some(ReplayError::OtherHistory { index, wanted, found })
                }
                _ if index < wanted => continue,
                _ => None,
            };
            if let Some(error) = refused {
                // Put the database back before failing, so that the caller can still finish the replay. The entries
                // applied so far are valid, and may be all that can be recovered.
                self.machine = Some(machine);
                return Err(error);
            }
            let is_past = match self.target {
                Target::Newest | Target::Revision(_) => false,
                Target::Time(last) => *time > last,
                Target::Index(last) => index > last,
            };
            // When the store is at the target revision, the next entry may create a revision beyond the target, and
            // that is known only after applying the entry. Commit before applying it. The uncommitted batch then holds
            // only this entry, which can be undone by dropping the batch.
            let may_pass = self.target == Target::Revision(self.revision);
            if is_past || may_pass {
                machine.backend().commit()?;
            }
            let events = if is_past { None } else { machine.apply_with_events(entry)? };
            let revision = machine.revision();
            if is_past || (may_pass && revision > self.revision) {
                if machine.last_ambiguous() >= Some(entries[0].entry.index) {
                    self.revision_after_batch = Some(preview(machine, entries)?);
                }
                return Ok(Progress::Reached);
            }

            if let Some(events) = &events {
                let applied = AppliedRevision { timed, provenance, events, store: machine.store() };
                observer.applied(&applied).map_err(|source| ReplayError::stopped(&self.path, source))?;
            }
            if provenance == (Provenance::Imported { is_verified: false }) {
                self.last_unconfirmable = Some(index);
            }
            (self.position, self.revision) = (LogPosition { index, term: entry.term }, revision);
            self.last_ambiguous = self.last_ambiguous.max(machine.last_ambiguous());
            self.last_unconfirmable = self.last_unconfirmable.max(machine.last_ambiguous_auth());
            machine.commit_if_full()?;
        }
        self.machine = Some(machine);
        self.revision_after_batch = Some(self.revision);
        Ok(Progress::More)
    }

    /// Reopens the database with other rules, because the uploading member or its settings changed.
    fn reopen_with(&mut self, machine: Replayer, rules: Rules) -> Result<Replayer, ReplayError> {
        machine.backend().commit()?;
        // Close the database first, because its file cannot be open twice.
        drop(machine);
        self.rules = rules;
        open_machine(self.disk.clone(), &self.path, rules)
    }

    /// Commits, closes and fsyncs the database.
    ///
    /// # Errors
    /// Writing to the disk failed.
    pub fn finish(self) -> Result<(), ReplayError> {
        if let Some(machine) = self.machine {
            machine.backend().commit()?;
        }
        let failed = |action| {
            let path = self.path.clone();
            move |source| ReplayError::Io { action, path, source }
        };
        let file = self.disk.open(&self.path, OpenMode::ReadWrite).map_err(failed("open"))?;
        file.sync_all().map_err(failed("sync"))
    }
}

fn open_machine(disk: Arc<dyn Disk>, path: &Path, rules: Rules) -> Result<Replayer, ReplayError> {
    // Skip the fsync on each commit. The file is either fsynced once when the replay finishes, or discarded.
    // Writing it out earlier would store every state of the pages that are reused after a compaction.
    let options = backend::Options { no_sync: true, ..backend::Options::default() };
    let settings = Settings {
        leases: lease::Options {
            minimum_ttl_seconds: rules.minimum_ttl_seconds.into(),
            persist_checkpoints: rules.persist_checkpoints,
            ..lease::Options::default()
        },
        ..Settings::offline(rules.compat)
    };
    Ok(Replayer::open(Backend::open(disk, path, options)?, settings)?)
}

/// Returns the revision after `entries`, without storing their changes.
fn preview(mut machine: Replayer, entries: &[Timed]) -> Result<i64, ReplayError> {
    let applied = machine.backend().consistent_position().index;
    for Timed { entry, .. } in entries.iter().filter(|timed| timed.entry.index > applied) {
        machine.preview(entry)?;
    }
    Ok(machine.revision())
}

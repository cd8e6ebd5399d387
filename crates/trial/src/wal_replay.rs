//! Applies the committed entries of a WAL to a temporary database. Trials, imports and searches all use this.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use apply::FatalApplyError;
use apply::replay::Replayer;
use backend::Backend;
use env::real::RealDisk;
use mvcc::RevisionEvents;
use scratch::Space;
use types::{Entry, LogPosition};
use wal::{CommittedReader, HistoryError};

pub struct WalReplay<'a> {
    pub machine: Replayer,
    /// Begins after the last entry that `machine` has applied.
    pub entries: CommittedReader,
    /// The database of `machine`.
    pub file: PathBuf,
    pub space: &'a Space,
}

/// The changes that an entry has made to keys.
pub type Applied = Result<Option<Arc<RevisionEvents>>, FatalApplyError>;

impl WalReplay<'_> {
    /// Applies the new entries of one segment, but none after `to`, and returns whether more are waiting.
    /// `visit` must fail for an entry that could not be applied.
    pub fn advance<E>(
        &mut self,
        to: Option<LogPosition>,
        mut visit: impl FnMut(&Entry, Applied, &Replayer) -> Result<(), E>,
    ) -> Result<bool, E>
    where
        E: From<HistoryError> + From<backend::Error> + From<scratch::Error>,
    {
        let Self { machine, entries, file, space } = self;
        space.require(0)?;

        entries.read_segment(&RealDisk, to, &mut |entry| {
            let applied = machine.apply_with_events(&entry);
            visit(&entry, applied, machine)?;

            machine.commit_if_full()?;
            if machine.backend().stored_consistent_position().index == entry.index {
                space.settle(file)?;
            }
            Ok(())
        })
    }
}

/// Opens or creates a database that need not survive a crash.
pub fn open_temporary(file: &Path) -> Result<Backend, backend::Error> {
    let options =
        backend::Options { no_sync: true, shrink_from_bytes: u64::MAX, ..backend::Options::default() };
    Backend::open(Arc::new(RealDisk), file, options)
}

//! Loads or creates a data directory and builds the parts of a member, before any thread starts.

use std::sync::Arc;

pub use datadir::bootstrap::{
    Error, Existing, Integrity, Options, Parts, check_initial_cluster, check_join, with_names,
};
use env::{Clock, Disk};

use crate::memory::Shares;
use crate::repair::{NoSources, Sources};

/// Builds the parts of a member from its data directory, creating the directory if necessary. Before a first start,
/// call [`check_initial_cluster`] for a new cluster, or [`check_join`] for an `existing` one.
///
/// # Errors
/// The member cannot start. The message says what to do.
pub fn bootstrap(
    disk: Arc<dyn Disk>,
    clock: &Arc<dyn Clock>,
    options: &Options,
    existing: Option<&Existing>,
    on_lock_wait: Arc<dyn Fn() + Send + Sync>,
) -> Result<Parts, Error> {
    let settings = Settings { options, integrity: Integrity::default(), sources: &NoSources, memory: None };
    bootstrap_with(disk, clock, settings, existing, on_lock_wait)
}

/// The settings of [`bootstrap_with`].
#[derive(Clone, Copy)]
pub struct Settings<'a> {
    /// The settings that [`bootstrap`] takes too.
    pub options: &'a Options,
    /// The settings for checksums and repair.
    pub integrity: Integrity,
    /// Where a repair may get a sound database.
    pub sources: &'a dyn Sources,
    /// The sizes of the buffers, if the member has a memory limit.
    pub memory: Option<Shares>,
}

/// Like [`bootstrap`], with more settings. If the member's files are damaged and a repair can be verified, the member
/// starts on the repaired files.
///
/// # Errors
/// The member cannot start. The message says what to do.
pub fn bootstrap_with(
    disk: Arc<dyn Disk>,
    clock: &Arc<dyn Clock>,
    settings: Settings<'_>,
    existing: Option<&Existing>,
    on_lock_wait: Arc<dyn Fn() + Send + Sync>,
) -> Result<Parts, Error> {
    let Settings { options, integrity, sources, memory } = settings;
    let settings = datadir::bootstrap::Settings {
        options,
        integrity,
        sources,
        memory: memory.map(Shares::raft),
        cores: api::cores::usable(),
    };
    datadir::bootstrap::open(disk, clock, settings, existing, on_lock_wait)
}

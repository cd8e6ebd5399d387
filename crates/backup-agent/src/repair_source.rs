//! Restores the member's own database from the archive, as a source for repairing it.
//!
//! An archive can hold several timelines, and a wrong `--backup-url` can name that of another cluster. A timeline is
//! therefore used only if its last entries are the same as those in the member's WAL.

use std::io;
use std::path::Path;
use std::sync::Arc;

use backup::chunk::{ChunkError, Chunks};
use backup::layout::Name;
use backup::redact::redacted;
use backup::restore::{Event, RestoreError, restore};
use backup::store::{Missing, OpenError, Store, StoreError};
use backup::{Catalog, PlanError, Target};
use env::Disk;
use types::{Entry, LogPosition};

use crate::Settings;

/// The number of archived entries that are compared with the WAL.
const COMPARED_ENTRIES: usize = 64;

/// Why the archive cannot be used.
#[derive(Debug, thiserror::Error)]
enum Unusable {
    #[error("it is encrypted, and a member has no private key")]
    Encrypted,
    #[error("the last entries of its timelines are not in this member's WAL")]
    OtherHistory,
    #[error("its data depends on whether etcdutl auth was run, which it does not show")]
    Unverified,
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Runtime(#[from] io::Error),
    #[error(transparent)]
    Wal(#[from] wal::Error),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Chunk(#[from] ChunkError),
    #[error(transparent)]
    Plan(#[from] PlanError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
}

impl Settings {
    /// Writes a database to `file` whose last entry is in the WAL, at or before `committed`. The archive is not changed.
    /// This blocks, so it must not be called in async code.
    ///
    /// # Errors
    /// Returns why the archive cannot be used.
    pub fn restore_for_repair(
        &self,
        disk: &Arc<dyn Disk>,
        wal_dir: &Path,
        committed: LogPosition,
        file: &Path,
    ) -> Result<(), String> {
        self.restore(disk, wal_dir, committed, file).map_err(|error| error.to_string())
    }

    fn restore(
        &self,
        disk: &Arc<dyn Disk>,
        wal_dir: &Path,
        committed: LogPosition,
        file: &Path,
    ) -> Result<(), Unusable> {
        if !self.recipients.is_empty() {
            return Err(Unusable::Encrypted);
        }
        let store = Store::open(&self.url, Missing::Refused, &|name| std::env::var(name).ok())?;

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let SharedEntry { mut catalog, line, index } =
                find_shared_entry(&store, &**disk, wal_dir, committed).await?;
            let plan = catalog.plan(Target::Index(index), Some(line))?;

            let mut is_verified = true;
            let mut notify = |event: Event<'_>| is_verified &= !matches!(event, Event::Unverified { .. });
            restore(&store, &mut catalog, plan, disk.clone(), file, &mut notify).await?;
            if is_verified { Ok(()) } else { Err(Unusable::Unverified) }
        })
    }
}

/// An entry that both a timeline and the member's WAL have.
struct SharedEntry {
    /// The objects around the entry.
    catalog: Catalog,
    line: u64,
    index: u64,
}

/// Finds the newest timeline whose last entries up to `committed` are in the WAL.
async fn find_shared_entry(
    store: &Store,
    disk: &dyn Disk,
    wal_dir: &Path,
    committed: LogPosition,
) -> Result<SharedEntry, Unusable> {
    let wal_start = wal::segments(disk, wal_dir)?.first().map_or(0, |name| name.first_index);
    let outline = store.outline().await?;

    for line in outline.restorable_lines().rev() {
        let mut catalog = store.survey_for(Target::Index(committed.index), Some(line)).await?;
        // The last archived entries may precede the newest full backup.
        if let Some(full) = outline.fulls(line).iter().rfind(|full| full.name.index <= committed.index) {
            store.extend_before(&mut catalog, &full.name).await?;
        }

        let mut archived = last_entries(store, &catalog, line, committed.index).await?;
        // A chunk may begin before the WAL does.
        archived.retain(|entry| entry.index > wal_start);
        if let Some(last) = archived.last()
            && are_in_wal(&archived, disk, wal_dir, committed)
        {
            return Ok(SharedEntry { catalog, line, index: last.index });
        }
    }
    Err(Unusable::OtherHistory)
}

/// Returns the last entries of a timeline up to index `up_to`, from the newest log object that has any.
async fn last_entries(
    store: &Store,
    catalog: &Catalog,
    line: u64,
    up_to: u64,
) -> Result<Vec<Entry>, Unusable> {
    let logs = catalog.logs(line).iter().filter(|log| log.name.first <= up_to);
    let Some(log) = logs.max_by_key(|log| (log.name.last.min(up_to), log.name.first)) else {
        return Ok(Vec::new());
    };
    let object = store.get(&Name::Log(log.name)).await?;
    let intact_chunks = Chunks::new(object).flatten();
    let Some(chunk) = intact_chunks.filter(|chunk| chunk.header.first() <= up_to).last() else {
        return Ok(Vec::new());
    };

    let mut entries: Vec<Entry> = chunk.entries(&[])?.into_iter().map(|timed| timed.entry).collect();
    entries.retain(|entry| entry.index <= up_to);
    Ok(entries.split_off(entries.len().saturating_sub(COMPARED_ENTRIES)))
}

/// Returns whether the WAL is readable there, and has the same entries.
fn are_in_wal(archived: &[Entry], disk: &dyn Disk, wal_dir: &Path, committed: LogPosition) -> bool {
    let (Some(first), Some(last)) = (archived.first(), archived.last()) else { return false };
    let Ok(own) = wal::read_committed_range(disk, wal_dir, first.index..=last.index, committed, usize::MAX)
    else {
        return false;
    };
    own.len() == archived.len()
        && own.iter().zip(archived).all(|(own, archived)| own == archived || *redacted(own) == *archived)
}

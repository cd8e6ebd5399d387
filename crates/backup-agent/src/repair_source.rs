//! Restores the member's own database from the archive, as a source for repairing it.
//!
//! An archive can hold several timelines, and a wrong `--backup-url` can name that of another cluster. A timeline is
//! therefore used only if its last entries are the same as those in the member's WAL.

use std::path::Path;
use std::sync::Arc;

use backup::chunk::Chunks;
use backup::layout::Name;
use backup::redact::redacted;
use backup::restore::{Event, restore};
use backup::store::{Missing, Store};
use backup::{Catalog, Target};
use env::Disk;
use types::{Entry, LogPosition};

use crate::Settings;

/// The number of archived entries that are compared with the WAL.
const COMPARED_ENTRIES: usize = 64;

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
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
        if !self.recipients.is_empty() {
            return Err("it is encrypted, and a member has no private key".to_owned());
        }
        let open =
            || Store::open(&self.url, Missing::Refused, &|name| std::env::var(name).ok()).map_err(text);
        let store = self.store.clone().map_or_else(open, Ok)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(text)?;
        // A chunk may begin before the WAL does.
        let wal_start =
            wal::segments(&**disk, wal_dir).map_err(text)?.first().map_or(0, |name| name.first_index);
        runtime.block_on(async {
            let outline = store.outline().await.map_err(text)?;
            for line in outline.restorable_lines().rev() {
                let mut catalog =
                    store.survey_for(Target::Index(committed.index), Some(line)).await.map_err(text)?;
                // The last archived entries may precede the newest full backup.
                if let Some(full) =
                    outline.fulls(line).iter().rfind(|full| full.name.index <= committed.index)
                {
                    store.extend_before(&mut catalog, &full.name).await.map_err(text)?;
                }

                let mut archived = last_entries(&store, &catalog, line, committed.index).await?;
                archived.retain(|entry| entry.index > wal_start);
                let Some(last) =
                    archived.last().filter(|_| are_in_wal(&archived, &**disk, wal_dir, committed))
                else {
                    continue;
                };
                let plan = catalog.plan(Target::Index(last.index), Some(line)).map_err(text)?;
                let mut is_verified = true;
                let mut notify = |event: Event<'_>| is_verified &= !matches!(event, Event::Unverified { .. });
                restore(&store, &mut catalog, plan, disk.clone(), file, &mut notify).await.map_err(text)?;
                if !is_verified {
                    return Err(
                        "its data depends on whether etcdutl auth was run, which it does not show".to_owned()
                    );
                }
                return Ok(());
            }
            Err("the last entries of its timelines are not in this member's WAL".to_owned())
        })
    }
}

/// Returns the last entries of a timeline up to index `up_to`, from the newest log object that has any.
async fn last_entries(store: &Store, catalog: &Catalog, line: u64, up_to: u64) -> Result<Vec<Entry>, String> {
    let logs = catalog.logs(line).iter().filter(|log| log.name.first <= up_to);
    let Some(log) = logs.max_by_key(|log| (log.name.last.min(up_to), log.name.first)) else {
        return Ok(Vec::new());
    };
    let object = store.get(&Name::Log(log.name)).await.map_err(text)?;
    let chunk = Chunks::new(object).flatten().filter(|chunk| chunk.header.first() <= up_to).last();
    let timed = chunk.map(|chunk| chunk.entries(&[])).transpose().map_err(text)?.unwrap_or_default();
    let mut entries: Vec<Entry> = timed.into_iter().map(|timed| timed.entry).collect();
    entries.retain(|entry| entry.index <= up_to);
    Ok(entries.split_off(entries.len().saturating_sub(COMPARED_ENTRIES)))
}

fn are_in_wal(archived: &[Entry], disk: &dyn Disk, wal_dir: &Path, committed: LogPosition) -> bool {
    let (Some(first), Some(last)) = (archived.first(), archived.last()) else { return false };
    let own = wal::read_committed_range(disk, wal_dir, first.index..=last.index, committed, usize::MAX)
        .unwrap_or_default();
    own.len() == archived.len()
        && own.iter().zip(archived).all(|(own, archived)| own == archived || *redacted(own) == *archived)
}

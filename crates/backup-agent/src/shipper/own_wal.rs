//! Reads entries from this member's WAL for the choice of a timeline, and tells missing entries from a failed read.
//!
//! | The WAL | Result |
//! |---|---|
//! | Has all the entries, and shows that they are committed | `Ok(Some(entries))` |
//! | Lacks one: it was purged, is damaged, or is not written or committed yet | `Ok(None)` |
//! | Cannot be listed, opened or read | `Err`, and the caller tries again |
//! | Has a segment whose reads fail with EIO, and did so [`BAD_BLOCK_TIMEOUT`] ago | `Ok(None)`, as for other damage |
//!
//! The last row keeps one bad block from ending the backups of a member whose disk is failing.

use std::io;
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use telemetry::log;
use types::{Entry, LogPosition};
use wal::format::ScanError;
use wal::{Damage, HistoryError};

use super::Shipping;

/// How long after its first EIO a segment that still fails counts as damaged.
pub(super) const BAD_BLOCK_TIMEOUT: Duration = Duration::from_secs(60);

impl Shipping {
    /// Reads all entries in `range`. `committed` is an entry at or after its end that is known to be committed.
    pub(super) fn read_own_entries(
        &self,
        range: RangeInclusive<u64>,
        committed: LogPosition,
    ) -> Result<Option<Vec<Entry>>, wal::Error> {
        let disk = &**self.host.disk();
        let mut entries = Vec::new();

        // A read that fails after its first entry returns the earlier ones. Reading the rest then shows the reason.
        loop {
            let rest = range.start() + entries.len() as u64..=*range.end();
            match wal::read_committed_range(disk, &self.wal_dir, rest, committed, usize::MAX) {
                Ok(more) if !more.is_empty() => entries.extend(more),
                Err(HistoryError::Wal(error)) if self.is_worth_retrying(&error) => return Err(error),
                Ok(_) | Err(_) => return Ok(None),
            }

            if entries.last().is_some_and(|last| last.index >= *range.end()) {
                return Ok(Some(entries));
            }
        }
    }

    /// Returns whether `error` is a failed system call, so that the entries may be readable at a later attempt.
    fn is_worth_retrying(&self, error: &wal::Error) -> bool {
        let Some((path, cause)) = failed_call(error) else { return false };
        if !env::is_media_error(cause) {
            return true;
        }

        let now = self.host.now();
        let first_failure = *self.first_media_errors.lock().entry(path.to_owned()).or_insert(now);
        if now < first_failure + BAD_BLOCK_TIMEOUT {
            return true;
        }

        log::warn!("a part of the WAL stays unreadable; the backup treats its entries as lost",
            "path" => path.display().to_string(), "error" => types::os_reason(cause));
        false
    }
}

/// Returns the path and the cause, if `error` comes from the operating system and not from the WAL's contents.
fn failed_call(error: &wal::Error) -> Option<(&Path, &io::Error)> {
    match error {
        wal::Error::Io { path, source, .. }
        | wal::Error::Damaged { path, source: Damage::Scan(ScanError::Read(source)), .. } => {
            Some((path, source))
        }
        _ => None,
    }
}

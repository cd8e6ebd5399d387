//! The scrub thread. It adds checksums to the pages that another writer left without them, reads the database and the
//! WAL from the disk periodically, and logs each damaged page, whichever thread found it.
//!
//! None of this is needed to serve requests, so no error here stops the member.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use backend::Backend;
use bolt::format::PageId;
use bolt::{Checksums, Scrub};
use crossbeam_channel::Receiver;

use super::Common;
use super::threads::Threads;
use crate::log;
use crate::start::Options;

/// The pause between two steps of work, and between two checks for work.
const STEP_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The number of bytes that get checksums in one commit. A member has just read them at startup, so they are normally
/// cached.
const SEAL_STEP_BYTES: u64 = 4 << 20;
/// A step of a scrub reads at least `MIN_STEP_BYTES`. It reads more, up to `MAX_STEP_BYTES`, if the database would
/// otherwise take longer than half of the interval.
const MIN_STEP_BYTES: u64 = 128 << 10;
const MAX_STEP_BYTES: u64 = 4 << 20;
/// The first scrub starts this long after the member, unless the interval is shorter. A member that restarts more often
/// than the interval is therefore scrubbed too.
const FIRST_SCRUB_DELAY: Duration = Duration::from_secs(3600);
/// The pause after an error that does not indicate damage.
const RETRY_DELAY: Duration = Duration::from_secs(600);

/// Starts the thread, which runs until `ending` is closed.
pub(crate) fn start(
    common: &Common,
    options: &Options,
    (backend, wal): (Backend, wal::Scrubber),
    ending: Receiver<()>,
    threads: &mut Threads,
) -> io::Result<()> {
    let interval = options.scrub_interval;
    let mut work = Work {
        common: common.clone(),
        backend,
        wal,
        checksums: options.integrity.checksums,
        interval,
        is_sealing: false,
        next_pass_at: interval.map(|interval| common.clock.now() + interval.min(FIRST_SCRUB_DELAY)),
        pass: None,
        paused_until: Duration::ZERO,
        logged: BTreeSet::new(),
    };
    let run = move || {
        let mut pause = STEP_INTERVAL;
        let mut pacer = env::pacing::Pacer::default();
        while ending.recv_timeout(pause).is_err_and(|error| error.is_timeout()) {
            pacer.pause();
            pause = if work.step() { STEP_INTERVAL } else { IDLE_INTERVAL };
            work.log_damage();
        }
        // A repair may stop the member before the loop has seen the damage.
        work.log_damage();
    };
    threads.start("scrub", run, || {})
}

struct Work {
    common: Common,
    backend: Backend,
    wal: wal::Scrubber,
    checksums: Checksums,
    interval: Option<Duration>,
    /// Whether the start of adding checksums has been logged, but not the end.
    is_sealing: bool,
    next_pass_at: Option<Duration>,
    pass: Option<Pass>,
    paused_until: Duration,
    /// The damaged pages of the current file that have been logged.
    logged: BTreeSet<PageId>,
}

/// One scrub of the database, and then of the WAL.
struct Pass {
    started: Duration,
    database: Scrub,
    damaged_segments: BTreeSet<PathBuf>,
    /// Whether a part of the WAL could not be read for a reason other than damage.
    has_skipped: bool,
}

impl Work {
    /// Does one step of work. Returns whether there is more to do.
    fn step(&mut self) -> bool {
        let now = self.common.clock.now();
        if now < self.paused_until {
            return false;
        }
        let stepped = self.add_checksums().and_then(|added| Ok(added || self.scrub(now)?));
        stepped.unwrap_or_else(|error| {
            log::warn!("failed to scrub the database or to add checksums to it; will retry",
                "error" => types::error_chain(&error), "retry-interval" => RETRY_DELAY);
            self.paused_until = now + RETRY_DELAY;
            false
        })
    }

    fn add_checksums(&mut self) -> Result<bool, backend::Error> {
        let is_needed = self.checksums == Checksums::On && !self.backend.has_all_checksums();
        match (std::mem::replace(&mut self.is_sealing, is_needed), is_needed) {
            (false, true) => log::info!(
                "adding checksums to database pages that have none; until then, damage to those pages is not detected"
            ),
            (true, false) => log::info!("all database pages have checksums"),
            _ => {}
        }
        Ok(is_needed && self.backend.add_checksums(SEAL_STEP_BYTES)?)
    }

    /// Continues the current scrub, or starts one if it is due. Returns whether one is in progress.
    fn scrub(&mut self, now: Duration) -> Result<bool, backend::Error> {
        let Some(interval) = self.interval else { return Ok(false) };
        if self.pass.is_none() && self.next_pass_at.is_some_and(|due| now >= due) {
            let (database, damaged_segments) = Default::default();
            self.pass = Some(Pass { started: now, database, damaged_segments, has_skipped: false });
        }
        let Some(pass) = &mut self.pass else { return Ok(false) };
        let bytes = step_bytes(self.backend.size_in_use_bytes(), interval);
        if !pass.database.is_finished() {
            self.backend.scrub(&mut pass.database, bytes)?;
            return Ok(true);
        }
        let metrics = &self.common.metrics;
        match self.wal.step(bytes) {
            Ok(false) => {}
            Ok(true) => {
                metrics.wal_damaged_segments.set_count(pass.damaged_segments.len() as u64);
                if !pass.has_skipped {
                    metrics.scrub_last_completed.set_count(self.common.clock.unix().as_secs());
                }
                log::info!(
                    "finished scrubbing the database and the WAL",
                    "database-pages" => pass.database.pages(),
                    "damaged-pages" => self.backend.damage().len() as u64,
                    "damaged-wal-segments" => pass.damaged_segments.len() as u64,
                    "took" => now.saturating_sub(pass.started)
                );
                self.next_pass_at = pass.started.checked_add(interval);
                self.pass = None;
            }
            Err(wal::Error::Damaged { path, offset, source }) => {
                log::error!(
                    "found damage in the WAL. The member keeps running, but may be unable to restart until the damaged \
                     file has been taken out of use. Check its disk",
                    "path" => path.display().to_string(),
                    "offset" => offset,
                    "error" => types::error_chain(&source)
                );
                self.common.progress.health.report_segment(&path);
                pass.damaged_segments.insert(path);
                let count = metrics.wal_damaged_segments.get().max(pass.damaged_segments.len() as i64);
                metrics.wal_damaged_segments.set(count);
            }
            Err(error) => {
                log::warn!("failed to scrub the WAL", "error" => error.to_string());
                pass.has_skipped = true;
                self.paused_until = now + RETRY_DELAY;
            }
        }
        Ok(self.pass.is_some())
    }

    fn log_damage(&mut self) {
        let damage = self.backend.damage();
        for error in damage.iter().filter(|error| !self.logged.contains(&error.page)) {
            log::error!(
                "found a damaged page in the database. Requests that need it fail, and so do snapshots and full backups \
                 of this member. Unless it repairs itself, it will not start again: read the manual page on damaged data \
                 before you restart it",
                "page" => error.page,
                "error" => error.fault.to_string()
            );
        }
        self.logged = damage.iter().map(|error| error.page).collect();
    }
}

/// Returns how many bytes one step of a scrub reads.
fn step_bytes(database_bytes: u64, interval: Duration) -> u64 {
    let steps = (interval / 2).as_millis() / STEP_INTERVAL.as_millis();
    (database_bytes / u64::try_from(steps).unwrap_or(u64::MAX).max(1)).clamp(MIN_STEP_BYTES, MAX_STEP_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scrub_is_only_as_fast_as_its_interval_needs() {
        let (day, hour) = (Duration::from_secs(24 * 3600), Duration::from_secs(3600));
        assert_eq!(step_bytes(8 << 30, day), MIN_STEP_BYTES);
        assert_eq!(step_bytes(8 << 30, hour), (8 << 30) / 18_000);
        assert_eq!(step_bytes(8 << 30, Duration::from_nanos(1)), MAX_STEP_BYTES);
    }
}

//! The scrub thread. It adds checksums to the pages that another writer left without them, reads the database and the
//! WAL from the disk periodically, and logs each damaged page, whichever thread found it.
//!
//! A read error may be temporary, so the thread reads damaged pages and segments again until they verify, whether or not
//! a scrub is due. A segment is reported only after its second failure, because the report starts a repair.
//!
//! None of this is needed to serve requests, so no error here stops the member.
//!
//! A scrub reads about 1.3 MB per second, or more if the interval requires it. Apart from the scrub, a page is
//! verified at startup, on its first use in each period of 30 seconds, and whenever it is rewritten, moved or
//! copied. A read error (`EIO`) counts as damage until the page can be read again.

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
use crate::options::Options;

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
/// The shortest pause before damaged pages or a damaged segment are read again.
const RECHECK_DELAY: Duration = Duration::from_secs(2);
/// That pause is also at least this many times as long as the last such read took.
const RECHECK_PAUSE_FACTOR: u32 = 10;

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
        recheck_pages_at: Duration::ZERO,
        suspects: Vec::new(),
    };
    let run = move || {
        let mut pause = STEP_INTERVAL;
        let mut pacer = env::pacing::Pacer::default();
        while ending.recv_timeout(pause).is_err_and(|error| error.is_timeout()) {
            pacer.pause();
            let is_scrubbing = work.step();
            work.log_damage();
            work.recheck_pages();
            let is_rechecking = work.recheck_segments();
            pause = if is_scrubbing || is_rechecking { STEP_INTERVAL } else { IDLE_INTERVAL };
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
    recheck_pages_at: Duration,
    suspects: Vec<Suspect>,
}

/// A WAL segment that did not verify when it was last read.
struct Suspect {
    path: PathBuf,
    scrubber: wal::Scrubber,
    recheck_at: Duration,
    is_reported: bool,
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
            self.next_pass_at = now.checked_add(interval);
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
                self.pass = None;
            }
            Err(wal::Error::Damaged { path, .. }) => {
                pass.damaged_segments.insert(path.clone());
                if self.suspects.iter().all(|suspect| suspect.path != path) {
                    let scrubber = self.wal.repeat_segment();
                    self.suspects.push(Suspect {
                        path,
                        scrubber,
                        recheck_at: now + RECHECK_DELAY,
                        is_reported: false,
                    });
                }
            }
            Err(error) => {
                log::warn!("failed to scrub the WAL", "error" => error.to_string());
                pass.has_skipped = true;
                self.paused_until = now + RETRY_DELAY;
            }
        }
        Ok(self.pass.is_some())
    }

    /// Reads the damaged pages again, if that is due.
    fn recheck_pages(&mut self) {
        let started = self.common.clock.now();
        if self.logged.is_empty() || started < self.recheck_pages_at {
            return;
        }

        // After an error the damage stays recorded, and it has been logged already.
        for error in self.backend.recheck_damage().unwrap_or_default() {
            log::warn!("a database page that was reported as damaged is now intact or no longer in use. Check the disk of this member",
                "page" => error.page, "earlier-error" => error.fault.to_string());
            self.logged.remove(&error.page);
            // The error may have hidden other damage: under this page, or beyond the limit of the list.
            self.next_pass_at = Some(started);
        }
        self.recheck_pages_at = next_recheck(started, self.common.clock.now());
    }

    /// Continues to read a suspect segment, if one is due. Returns whether one was.
    fn recheck_segments(&mut self) -> bool {
        if self.suspects.is_empty() {
            return false;
        }

        let now = self.common.clock.now();
        let due = self.suspects.iter().position(|suspect| now >= suspect.recheck_at);
        if let Some(position) = due
            && self.suspects[position].step(&self.common)
        {
            self.suspects.remove(position);
        }

        self.suspects.retain(|suspect| suspect.exists(&self.common));
        let reported = self.suspects.iter().filter(|suspect| suspect.is_reported).count();
        self.common.metrics.wal_damaged_segments.set_count(reported as u64);
        due.is_some()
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

impl Suspect {
    /// Returns false once a purge or a repair has taken the segment out of the WAL.
    fn exists(&self, common: &Common) -> bool {
        common.disk.exists(&self.path).unwrap_or(true)
    }

    /// Reads a part of the segment. Returns true if that completes a read without an error.
    fn step(&mut self, common: &Common) -> bool {
        let path = self.path.display().to_string();
        match self.scrubber.step(MAX_STEP_BYTES) {
            Ok(is_finished) => {
                if is_finished && self.exists(common) {
                    log::warn!("a WAL file that failed verification is now intact. Check the disk of this member", "path" => path);
                }
                return is_finished;
            }
            Err(wal::Error::Damaged { offset, source, .. }) if !self.is_reported => {
                log::error!(
                    "found damage in the WAL. The member keeps running, but may be unable to restart until the damaged \
                     file has been taken out of use. Check its disk",
                    "path" => path,
                    "offset" => offset,
                    "error" => types::error_chain(&source)
                );
                common.progress.health.report_segment(&self.path);
                self.is_reported = true;
            }
            Err(_) => {}
        }

        self.scrubber = self.scrubber.repeat_segment();
        self.recheck_at = next_recheck(self.recheck_at, common.clock.now());
        false
    }
}

fn next_recheck(started: Duration, ended: Duration) -> Duration {
    ended + (ended.saturating_sub(started) * RECHECK_PAUSE_FACTOR).clamp(RECHECK_DELAY, RETRY_DELAY)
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

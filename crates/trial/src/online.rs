//! A trial beside a running member.
//!
//! The replay pauses while a snapshot is downloaded, and then continues exactly to that snapshot's index. The member is
//! asked only for its status and for snapshots. It is never asked for a hash, which would block its writes.
//!
//! A gap occurs if the member purges a segment before the trial has read it, or receives a snapshot from the
//! leader. The trial then continues from a new snapshot, and ends at the third gap.
//!
//! The trial is inconclusive if the member is down for more than a minute. A write through the v2 API counts as a
//! difference.

use std::thread::sleep;
use std::time::{Duration, Instant};

use gotext::{GoDuration, size};
use proto::etcdserverpb::StatusResponse;
pub use scratch::Writer;

use crate::replay::{Database, Replay};
use crate::{Error, Report, Settings, compat_of, wal_owner};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);
/// How long the member may be down, or its WAL may lag behind its database.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(60);
/// Each gap and each failed download costs the member another snapshot, so both are limited.
const MAX_GAPS: usize = 3;
const MAX_DOWNLOAD_ATTEMPTS: usize = 3;

/// The member that writes the WAL. A call that may succeed later fails with [`Error::Unavailable`].
pub trait Member {
    /// Fails unless the member has these IDs.
    fn find(&mut self, member_id: u64, cluster_id: u64) -> Result<(), Error>;
    fn status(&mut self) -> Result<StatusResponse, Error>;
    /// Fails unless the member runs upstream etcd.
    fn snapshot(&mut self, file: &mut Writer<'_>) -> Result<(), Error>;
}

/// When to compare, and when to stop.
#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    pub duration: Duration,
    pub compare_every: Option<Duration>,
    /// The trial continues past `duration` until it has replayed this many revisions.
    pub min_revisions: u64,
}

impl Schedule {
    /// Says what the trial still waits for.
    fn countdown(&self, elapsed: Duration, revisions: u64) -> String {
        match self.duration.saturating_sub(Duration::from_secs(elapsed.as_secs())) {
            Duration::ZERO => format!("replayed {revisions} of at least {} revisions", self.min_revisions),
            left => format!("{} left, replayed {revisions} revisions", GoDuration::from(left)),
        }
    }
}

/// Runs a trial. `say` receives the lines for a log, and `show` the current step, which replaces the previous one.
pub fn run(
    settings: &Settings,
    schedule: Schedule,
    member: &mut dyn Member,
    say: &dyn Fn(&str),
    show: &dyn Fn(&str),
) -> Report {
    Report::of(settings, |report| {
        let owner = wal_owner(&settings.wal_dir)?;
        report.set_owner(owner);
        member.find(owner.member.0, owner.cluster.0)?;

        let mut trial = Trial { settings, schedule, member, say, show, report, started: None };
        loop {
            match trial.run_until_gap() {
                Err(Error::Gap(reason)) if !trial.is_over(0) && trial.report.gaps.len() + 1 < MAX_GAPS => {
                    say(&format!(
                        "Gap: {reason}. Continuing from a new snapshot, but the trial can no longer pass."
                    ));
                    trial.report.gaps.push(reason);
                }
                result => return result,
            }
        }
    })
}

struct Trial<'a> {
    settings: &'a Settings,
    schedule: Schedule,
    member: &'a mut dyn Member,
    say: &'a dyn Fn(&str),
    show: &'a dyn Fn(&str),
    report: &'a mut Report,
    /// When the first snapshot was loaded.
    started: Option<Instant>,
}

impl Trial<'_> {
    fn run_until_gap(&mut self) -> Result<(), Error> {
        let status = self.await_applied(0)?;
        let compat = compat_of(&status.version)?;
        self.report.set_version(&status.version, compat);

        let bytes = status.db_size.unsigned_abs();
        self.settings.space.require(bytes.saturating_mul(2))?;
        (self.say)(&format!(
            "Saving a snapshot of {} now, and one for each comparison. Each costs the member as much as a backup.",
            size(bytes)
        ));
        if status.header.is_some_and(|header| header.member_id == status.leader) {
            (self.say)("This member is the leader. A trial on a follower affects clients less.");
        }

        let first = self.download("replayed.db", 0)?;
        (self.show)("loading the snapshot");
        let mut replay = Replay::start(self.settings, first, compat)?;
        self.started.get_or_insert_with(Instant::now);
        (self.say)(&format!("Following the WAL from entry {}.", replay.index()));
        loop {
            let is_last = self.follow(&mut replay)?;

            (self.say)("Saving a snapshot to compare with.");
            let snapshot = self.download("snapshot.db", replay.index())?;
            (self.show)("comparing");
            poll(|| Ok(replay.reach(snapshot.position())?.then_some(())))?;
            if compat_of(&self.await_applied(0)?.version)? != compat {
                return Err(Error::Gap("the member now runs another minor version of etcd".to_owned()));
            }

            replay.compare(&snapshot, self.report)?;
            if is_last {
                return Ok(());
            }
            (self.say)(&format!("No difference at entry {}.", replay.index()));
        }
    }

    /// Replays until a comparison is due. Returns whether that is the last one.
    fn follow(&self, replay: &mut Replay<'_>) -> Result<bool, Error> {
        let begun = Instant::now();
        let mut reported = begun;
        loop {
            let is_behind = poll(|| replay.advance(None).map(Some))? == Some(true);
            let is_over = self.is_over(replay.new_revisions());
            if is_over || self.schedule.compare_every.is_some_and(|every| begun.elapsed() >= every) {
                return Ok(is_over);
            }

            let revisions = self.report.revisions + replay.new_revisions();
            if reported.elapsed() >= PROGRESS_INTERVAL {
                reported = Instant::now();
                (self.say)(&format!(
                    "{} of {}: replayed {} revisions, up to entry {}.",
                    GoDuration::from(Duration::from_secs(self.elapsed().as_secs())),
                    GoDuration::from(self.schedule.duration),
                    revisions,
                    replay.index()
                ));
            }
            (self.show)(&self.schedule.countdown(self.elapsed(), revisions));

            if !is_behind {
                sleep(POLL_INTERVAL);
            }
        }
    }

    fn elapsed(&self) -> Duration {
        self.started.map(|started| started.elapsed()).unwrap_or_default()
    }

    fn is_over(&self, new_revisions: u64) -> bool {
        self.elapsed() >= self.schedule.duration
            && self.report.revisions + new_revisions >= self.schedule.min_revisions
    }

    /// Downloads a snapshot that includes entry `index`.
    fn download(&mut self, name: &str, index: u64) -> Result<Database, Error> {
        let space = &self.settings.space;
        let path = space.dir().join(name);
        let mut reason = String::new();

        for _ in 0..MAX_DOWNLOAD_ATTEMPTS {
            // The replay can be ahead of the member's own state machine.
            space.require(self.await_applied(index)?.db_size.unsigned_abs())?;
            reason =
                match self.member.snapshot(&mut space.create(&path)?).and_then(|()| Database::open(&path)) {
                    Ok(database) if database.position().index >= index => return Ok(database),
                    Ok(_) => format!("it ends before entry {index}"),
                    Err(Error::Unavailable(reason)) => reason,
                    Err(error) => return Err(error),
                };
        }
        Err(Error::Failed(format!("cannot save a snapshot: {reason}")))
    }

    fn await_applied(&mut self, index: u64) -> Result<StatusResponse, Error> {
        let status =
            poll(|| Ok(Some(self.member.status()?).filter(|status| status.raft_applied_index >= index)))?;
        status.ok_or_else(|| {
            Error::Failed(format!("the member does not apply entry {index}: run `etcdctl doctor`"))
        })
    }
}

/// Repeats `attempt` until it has a result, for at most [`MEMBER_TIMEOUT`].
fn poll<T>(mut attempt: impl FnMut() -> Result<Option<T>, Error>) -> Result<Option<T>, Error> {
    let mut waiting_since = None;
    loop {
        match attempt() {
            Ok(None) | Err(Error::Unavailable(_))
                if waiting_since.get_or_insert_with(Instant::now).elapsed() < MEMBER_TIMEOUT =>
            {
                sleep(POLL_INTERVAL)
            }
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_countdown_shows_the_time_and_then_the_missing_revisions() {
        let schedule =
            Schedule { duration: Duration::from_secs(3600), compare_every: None, min_revisions: 50 };
        assert_eq!(schedule.countdown(Duration::from_millis(48_300), 7), "59m12s left, replayed 7 revisions");
        assert_eq!(schedule.countdown(Duration::from_secs(4000), 7), "replayed 7 of at least 50 revisions");
    }
}

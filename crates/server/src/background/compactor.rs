//! Schedules automatic compaction.
//!
//! [`Compactor`] is a state machine that is given the time. Every [`Compactor::interval`], the caller asks which
//! revision is [`Compactor::due`], calls [`Compactor::done`] if the compaction succeeded, and passes the current
//! revision to [`Compactor::note`].
//!
//! * Periodic mode samples the revision ten times per period, and at least every 6 minutes. The first compaction is due
//!   after a whole period. Later ones are due every period or every hour, whichever is shorter. The target is the
//!   oldest sample, which as in etcd is one period plus one sampling interval old. A failed compaction is retried at
//!   the next sample.
//! * Revision mode compacts all but the newest revisions every 5 minutes.
//!
//! A member that is not the leader keeps sampling revisions but does not compact. So does a quarantined member, whose
//! revision may be wrong. A wrong revision is repaired only by a restart, which discards the samples.
//!
//! **Source**: etcd `server/etcdserver/api/v3compactor`.

use std::collections::VecDeque;
use std::time::Duration;

pub use crate::options::Retention;

/// The interval between two compactions in revision mode.
const REVISION_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// The maximum interval between two periodic compactions. It applies if the retention period is longer than this.
const LONGEST_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// Samples per period.
const SAMPLES: u32 = 10;

/// Decides when to compact, and to which revision.
#[derive(Debug)]
pub struct Compactor {
    retention: Retention,
    /// The revisions sampled during the last period, oldest first. Used only in periodic mode.
    noted: VecDeque<i64>,
    last_success: Duration,
    last_revision: i64,
    first_period_over: bool,
}

impl Compactor {
    /// Creates a compactor whose first sample is `revision` at time `now`.
    pub fn new(retention: Retention, now: Duration, revision: i64) -> Self {
        Self {
            retention,
            noted: VecDeque::from([revision]),
            last_success: now,
            last_revision: 0,
            first_period_over: false,
        }
    }

    /// Returns the configured retention.
    pub fn retention(&self) -> Retention {
        self.retention
    }

    /// Returns how long the caller waits before each sample. The wait begins at startup, or when the previous sample
    /// and any compaction that it triggered have finished.
    pub fn interval(&self) -> Duration {
        match self.retention {
            Retention::Period(period) => period.min(LONGEST_INTERVAL) / SAMPLES,
            Retention::Revisions(_) => REVISION_INTERVAL,
        }
    }

    /// Returns the revision to compact to, if a compaction is due. Call [`Compactor::note`] afterwards, once any
    /// compaction has finished. `may_compact` means that this member is the leader and is not quarantined.
    pub fn due(&mut self, now: Duration, revision: i64, may_compact: bool) -> Option<i64> {
        if !may_compact {
            return None;
        }
        let target = match self.retention {
            Retention::Revisions(keep) => Some(revision - keep).filter(|target| *target > 0)?,
            Retention::Period(period) => {
                let wait = if self.first_period_over { period.min(LONGEST_INTERVAL) } else { period };
                if now.saturating_sub(self.last_success) < wait {
                    return None;
                }
                *self.noted.front()?
            }
        };
        if target == self.last_revision {
            return None;
        }
        self.first_period_over = true;
        Some(target)
    }

    /// Records a sample of the current revision.
    pub fn note(&mut self, revision: i64) {
        let Retention::Period(period) = self.retention else { return };
        let interval = self.interval().as_nanos().max(1);
        let keep = usize::try_from(period.as_nanos() / interval).unwrap_or(usize::MAX - 1) + 1;
        self.noted.push_back(revision);
        while self.noted.len() > keep {
            self.noted.pop_front();
        }
    }

    /// Records that the history is compacted up to `revision`, whether by this compactor or by another client.
    pub fn done(&mut self, now: Duration, revision: i64) {
        self.last_revision = revision;
        self.last_success = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Runs the compactor while the revision grows by one per minute. Returns the minute and the revision of each
    /// compaction.
    fn run(
        retention: Retention,
        minutes: u32,
        mut outcome: impl FnMut(u32) -> (bool, bool),
    ) -> Vec<(u32, i64)> {
        let mut compactor = Compactor::new(retention, Duration::ZERO, 1);
        let mut compacted = Vec::new();
        let step = compactor.interval();
        let mut now = step;
        while now <= MINUTE * minutes {
            let minute = (now.as_secs() / 60) as u32;
            let revision = 1 + i64::from(minute);
            let (leads, succeeds) = outcome(minute);
            if let Some(target) = compactor.due(now, revision, leads) {
                compacted.push((minute, target));
                if succeeds {
                    compactor.done(now, target);
                }
            }
            compactor.note(revision);
            now += step;
        }
        compacted
    }

    #[test]
    fn a_short_period_is_compacted_each_period() {
        let compacted = run(Retention::Period(10 * MINUTE), 31, |_| (true, true));
        assert_eq!(compacted, [(10, 1), (20, 10), (30, 20)]);
    }

    #[test]
    fn a_long_period_is_compacted_each_hour_after_the_first_whole_one() {
        let compacted = run(Retention::Period(180 * MINUTE), 301, |_| (true, true));
        assert_eq!(compacted, [(180, 1), (240, 55), (300, 115)]);
    }

    #[test]
    fn a_failed_compaction_is_tried_at_the_next_sample() {
        let compacted = run(Retention::Period(10 * MINUTE), 12, |minute| (true, minute > 10));
        assert_eq!(compacted, [(10, 1), (11, 1)]);
        let compacted = run(Retention::Period(60 * MINUTE), 67, |minute| (true, minute > 60));
        assert_eq!(compacted, [(60, 1), (66, 1)]);
    }

    #[test]
    fn a_follower_compacts_nothing() {
        assert_eq!(run(Retention::Period(10 * MINUTE), 60, |_| (false, true)), []);
        assert_eq!(run(Retention::Revisions(5), 60, |_| (false, true)), []);
    }

    #[test]
    fn a_number_of_revisions_is_kept() {
        let compacted = run(Retention::Revisions(8), 21, |_| (true, true));
        assert_eq!(compacted, [(10, 3), (15, 8), (20, 13)]);
    }

    #[test]
    fn an_idle_store_is_not_compacted_again() {
        let mut compactor = Compactor::new(Retention::Revisions(2), Duration::ZERO, 1);
        assert_eq!(compactor.due(5 * MINUTE, 10, true), Some(8));
        compactor.done(5 * MINUTE, 8);
        assert_eq!(compactor.due(10 * MINUTE, 10, true), None);
        let mut compactor = Compactor::new(Retention::Period(MINUTE), Duration::ZERO, 10);
        assert_eq!(compactor.due(MINUTE, 10, true), Some(10));
        compactor.done(MINUTE, 10);
        assert_eq!(compactor.due(2 * MINUTE, 10, true), None);
    }
}

//! Decides when the *shipper*, the member that uploads to the archive, takes a full backup.
//!
//! Besides the scheduled ones, a full backup is *owed* whenever the newest archived entries cannot be restored without it:
//!
//! | Reason | Recorded in | A stopping member waits for the backup |
//! |---|---|---|
//! | The timeline has no full backup to replay entries on | `timeline_has_one` | Yes |
//! | A tool has changed the database offline | `required_index`, and [`Shipping::has_offline_change`] | Yes |
//! | The archive has a *gap*: it lacks a range of entries | `required_index` | No: the next shipper finds the gap |
//! | This member has an encryption key that earlier uploads lack | `required_index` | No: the claim record tells the next shipper |

use std::time::Duration;

use backup::Moment;
use backup::layout::FullName;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::full_backup::FullBackupError;
use crate::shipper::Shipping;
use crate::status::Operation;

/// The delay after a failed full backup. It doubles with each failure, because every attempt may read and upload the
/// whole database.
const RETRY_DELAY: Duration = Duration::from_secs(10);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(3600);
/// A time that has always passed.
const AT_ONCE: Duration = Duration::ZERO;

/// The running full backup, and when the next one is due.
pub(super) struct FullBackups {
    /// Whether the timeline has a full backup, from any member.
    timeline_has_one: bool,
    /// The newest full backup that this member has taken, unless it may be lost.
    last: Option<FullName>,
    /// The highest index that was passed to [`require`](Self::require). It stays set after `last` has reached it.
    required_index: Option<u64>,
    running: Option<JoinHandle<Result<FullName, FullBackupError>>>,
    next_start: Duration,
    /// The number of consecutive failed full backups.
    failures: u32,
    stopping: watch::Receiver<bool>,
}

impl FullBackups {
    /// `last_full` is the time of the timeline's newest full backup.
    pub fn new(shipping: &Shipping, last_full: Option<Moment>) -> Self {
        Self {
            timeline_has_one: last_full.is_some(),
            last: None,
            required_index: None,
            running: None,
            next_start: shipping.host.now() + shipping.until_full_backup(last_full),
            failures: 0,
            stopping: shipping.stopping.clone(),
        }
    }

    pub fn timeline_has_one(&self) -> bool {
        self.timeline_has_one
    }

    /// Returns whether any row of the table applies.
    pub fn is_owed(&self) -> bool {
        let lacks = |required| self.last.is_none_or(|last| last.index < required);
        !self.timeline_has_one || self.required_index.is_some_and(lacks)
    }

    /// Returns the last column of the table.
    fn must_finish_before_stop(&self, shipping: &Shipping) -> bool {
        !self.timeline_has_one || shipping.has_offline_change()
    }

    /// Requests a full backup that includes the entry at `index`. It does not cut short the delay after a failure.
    pub fn require(&mut self, index: u64) {
        self.required_index = self.required_index.max(Some(index));
        if self.failures == 0 {
            self.next_start = AT_ONCE;
        }
    }

    /// Stops relying on the last full backup, so that the next one is taken even if the cluster is idle.
    pub fn forget_last(&mut self) {
        self.last = None;
    }

    /// Retries soon after an outage of the object storage, which has probably caused the failures.
    pub fn shorten_retry_delay(&mut self, now: Duration) {
        if self.failures > 0 {
            self.next_start = self.next_start.min(now + RETRY_DELAY);
        }
    }

    pub fn start_if_due(&mut self, shipping: &Shipping, timeline: u64, has_unlimited_retention: bool) {
        let now = shipping.host.now();
        let is_too_late = shipping.is_stopping() && !self.must_finish_before_stop(shipping);
        if self.running.is_some() || now < self.next_start || is_too_late {
            return;
        }

        // If nothing was applied since the last full backup, a new one would be identical. But with unlimited retention,
        // the bucket's lifecycle rules may delete objects by age, so even an idle cluster must replace its full backups.
        if let Some(last) = self.last
            && last.index == shipping.backend.consistent_position().index
            && !has_unlimited_retention
        {
            // A gap can be noticed after the full backup that follows it was stored.
            close_gap(shipping, &last);

            // Report the existing backup as current.
            let time = shipping.host.wall_clock();
            shipping.reporter.set_last_full(time);
            self.next_start = now + shipping.until_full_backup(Some(time));
            return;
        }

        let upload = shipping.full_uploader.clone().upload(shipping.tap.take_initial_snapshot(), timeline);
        self.running = Some(tokio::spawn(upload));
    }

    /// Handles the result of the running full backup, if it has finished.
    pub async fn collect(&mut self, shipping: &Shipping) {
        let Some(finished) = self.running.take_if(|running| running.is_finished()) else { return };
        match finished.await.unwrap_or_else(|panic| Err(panic.into())) {
            Ok(name) => self.record_success(shipping, name),
            Err(error) => self.record_failure(shipping, &error),
        }
    }

    /// Waits for the running full backup, if the table says so.
    pub async fn wait_before_stop(&mut self, shipping: &Shipping) {
        if !self.must_finish_before_stop(shipping) {
            return;
        }

        let Some(running) = self.running.take() else { return };
        if let Err(error) = running.await.unwrap_or_else(|panic| Err(panic.into())) {
            self.record_failure(shipping, &error);
        }
    }

    fn record_success(&mut self, shipping: &Shipping, name: FullName) {
        shipping.reporter.full_stored(&name);
        if !self.timeline_has_one {
            shipping.reporter.include_first_full(name.time);
        }
        self.timeline_has_one = true;
        self.last = Some(name);
        self.failures = 0;

        if self.is_owed() {
            // The snapshot is from before the newest gap.
            self.next_start = AT_ONCE;
        } else {
            self.next_start = shipping.host.now() + shipping.until_full_backup(Some(name.time));
            close_gap(shipping, &name);
        }
    }

    fn record_failure(&mut self, shipping: &Shipping, error: &FullBackupError) {
        shipping.reporter.report_error(Operation::Full, &error.to_string());
        self.next_start = shipping.host.now() + backoff(self.failures);
        self.failures = self.failures.saturating_add(1);
    }
}

/// If a gap is reported, clears that error and restarts the recovery window at `full`, which follows the gap.
fn close_gap(shipping: &Shipping, full: &FullName) {
    let had_gap = shipping.reporter.clear_error(Operation::Gap);
    if had_gap {
        shipping.reporter.set_window_start(Some(full.time));
    }
}

/// Returns the delay after a failed full backup, given the number of consecutive failures before it.
fn backoff(failures: u32) -> Duration {
    RETRY_DELAY.saturating_mul(2_u32.saturating_pow(failures)).min(MAX_RETRY_DELAY)
}

impl Drop for FullBackups {
    /// Cancels the running full backup when this member stops uploading. The member that takes over starts its own, and
    /// two concurrent ones would take twice as long.
    fn drop(&mut self) {
        let Some(running) = &self.running else { return };

        // No other member has the snapshot that a timeline's first full backup uploads.
        let is_first = !self.timeline_has_one;
        // In a stopping member the task cancels itself, and must keep running until it has aborted its multipart upload.
        let is_stopping = *self.stopping.borrow();
        if !is_first && !is_stopping {
            running.abort();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shipper::tests::Stalled;

    #[test]
    fn failed_full_backups_are_retried_less_and_less_often() {
        assert_eq!(
            [0, 1, 5, 9, u32::MAX].map(|failures| backoff(failures).as_secs()),
            [10, 20, 320, 3600, 3600]
        );
    }

    #[tokio::test]
    async fn an_existing_full_backup_closes_the_gap_of_an_idle_cluster() {
        let member = Stalled::new();
        let shipping = &member.shipping;
        let mut backups = FullBackups::new(shipping, Some(Moment(1000)));
        shipping.reporter.set_last_full(Moment(1000));
        let full = FullName { line: 1, index: 3, revision: 1, time: Moment(5000), encrypted: false };
        backups.record_success(shipping, full);

        shipping.reporter.report_gap(2, 3);
        backups.require(3);
        backups.start_if_due(shipping, 1, false);
        assert_eq!(shipping.reporter.error(Operation::Gap), None);
        assert_eq!(shipping.reporter.status().window_start, 5000);
    }
}

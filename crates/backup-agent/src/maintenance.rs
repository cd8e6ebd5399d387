//! Schedules the shipper's background tasks: full backups, maintenance passes that merge and prune objects, and
//! verification. At most one of each runs at a time.
//!
//! The *shipper* is the member that uploads to the archive. A *timeline* is one continuous history in it, of full backups
//! and of *log objects* with Raft entries. A *gap* is a range of entries that the archive lacks.
//!
//! | Task | Is due | Module |
//! |---|---|---|
//! | Full backup | By its schedule, and at once for a new timeline, a gap, or a change by an offline tool | `full_backups` |
//! | Pass that merges log objects, and looks for gaps | Every minute for a directory, and after 300 objects for a bucket | `passes` |
//! | Pass that also deletes expired objects | Every hour, unless the wall clock has jumped | `passes` |
//! | Verification by a test restore | By its schedule, once there is a full backup | This one |

mod full_backups;
mod passes;
mod window;

use std::time::Duration;

use backup::Moment;
use tokio::task::JoinHandle;

use crate::request_error::RequestError;
use crate::shipper::Shipping;
use crate::status::Operation;
use full_backups::FullBackups;
use passes::{Gap, Passes};

/// A pass or a verification that takes longer than this is reported as an error.
const TASK_TIMEOUT: Duration = Duration::from_secs(3 * 3600);

/// The running background tasks, and the times at which they are next due.
pub struct Maintenance {
    full_backups: FullBackups,
    passes: Passes,
    running_verification: Option<RunningVerification>,
    /// `None` if verification is disabled.
    next_verification: Option<Duration>,
}

struct RunningVerification {
    task: JoinHandle<Result<(), RequestError>>,
    started: Duration,
}

impl Maintenance {
    /// `last_full` is the time of the timeline's newest full backup.
    pub fn new(shipping: &Shipping, last_full: Option<Moment>) -> Self {
        let mut passes = Passes::new(shipping);
        if last_full.is_some() {
            // This member continues the uploads of another, which may have left a gap.
            passes.request_at_once();
        }

        Self {
            full_backups: FullBackups::new(shipping, last_full),
            passes,
            running_verification: None,
            next_verification: next_verification(shipping),
        }
    }

    /// Requests, as soon as possible, a full backup that includes the entry at `index`. A full backup that is already
    /// running counts only if its snapshot includes that entry.
    pub fn require_full_backup(&mut self, index: u64) {
        self.full_backups.require(index);
        self.passes.ignore_running_listing();
    }

    /// Returns whether a required full backup has not been stored yet.
    pub fn owes_full_backup(&self) -> bool {
        self.full_backups.is_owed()
    }

    /// Counts an uploaded log object.
    pub fn count_object(&mut self) {
        self.passes.count_object();
    }

    /// Called when the object storage is reachable again.
    pub fn recovered(&mut self, now: Duration) {
        self.full_backups.shorten_retry_delay(now);
    }

    /// Called when the member stops. Waits for a full backup that must not be left to the next shipper.
    pub async fn finish_needed_full_backup(&mut self, shipping: &Shipping, timeline: u64) {
        // The member may stop before `poll` has started the backup of an offline change.
        if self.full_backups.timeline_has_one() && shipping.has_offline_change() {
            self.poll_full_backup(shipping, timeline).await;
        }
        self.full_backups.wait_before_stop(shipping).await;
    }

    /// Handles the results of finished tasks, and starts those that are due. `stored` is the last archived index.
    pub async fn poll(&mut self, shipping: &Shipping, timeline: u64, stored: u64) {
        self.poll_full_backup(shipping, timeline).await;
        self.poll_pass(shipping, timeline, stored).await;

        self.collect_verification(shipping).await;
        self.start_verification_if_due(shipping, timeline);
    }

    async fn poll_full_backup(&mut self, shipping: &Shipping, timeline: u64) {
        self.full_backups.collect(shipping).await;
        self.full_backups.start_if_due(shipping, timeline, self.passes.has_unlimited_retention());
    }

    async fn poll_pass(&mut self, shipping: &Shipping, timeline: u64, stored: u64) {
        if let Some(Gap { first, last }) = self.passes.collect(shipping, timeline).await {
            shipping.reporter.report_gap(first, last);
            // The last full backup itself may be among the lost objects.
            self.full_backups.forget_last();
            self.require_full_backup(last);
        }

        // While a full backup is owed, the archive is known not to be restorable, so a pass has nothing to check.
        let is_restorable = stored > 0 && !self.full_backups.is_owed();
        let expected = if is_restorable { Some(stored) } else { None };
        self.passes.start_if_due(shipping, expected);
    }

    /// Reports the result of a verification that has finished, or that it takes too long.
    async fn collect_verification(&mut self, shipping: &Shipping) {
        let Some(running) = &mut self.running_verification else { return };
        if !running.task.is_finished() {
            return check_duration(shipping, Operation::Verify, "verification", running.started);
        }

        let reporter = &shipping.reporter;
        match (&mut running.task).await {
            Ok(Ok(())) => reporter.verified(shipping.host.wall_clock()),
            Ok(Err(error)) => reporter.report_error(Operation::Verify, &error.to_string()),
            Err(panic) => reporter.report_error(Operation::Verify, &format!("internal error: {panic}")),
        }
        self.running_verification = None;
        self.next_verification = next_verification(shipping);
    }

    fn start_verification_if_due(&mut self, shipping: &Shipping, timeline: u64) {
        let now = shipping.host.now();
        let is_due =
            self.running_verification.is_none() && self.next_verification.is_some_and(|next| now >= next);
        if !is_due || !self.full_backups.timeline_has_one() || shipping.is_stopping() {
            return;
        }

        let scratch_restore = shipping.scratch_restore.clone();
        let task = tokio::task::spawn_blocking(move || scratch_restore.verify(timeline));
        self.running_verification = Some(RunningVerification { task, started: now });
    }
}

fn next_verification(shipping: &Shipping) -> Option<Duration> {
    Some(shipping.host.now() + shipping.until_verification()?)
}

/// Reports an error if a task has exceeded `TASK_TIMEOUT`.
fn check_duration(shipping: &Shipping, operation: Operation, task: &str, started: Duration) {
    if shipping.host.now() > started + TASK_TIMEOUT && shipping.reporter.error(operation).is_none() {
        let hours = TASK_TIMEOUT.as_secs() / 3600;
        shipping
            .reporter
            .report_error(operation, &format!("{task} has been running for more than {hours} hours"));
    }
}

#[cfg(test)]
mod tests {
    use backup::layout::{FullName, Name};

    use super::*;
    use crate::shipper::tests::Stalled;

    #[tokio::test]
    async fn a_needed_full_backup_that_fails_during_the_stop_is_reported() {
        let member = Stalled::new();
        let shipping = &member.shipping;
        let mut maintenance = Maintenance::new(shipping, None);
        // This makes every upload fail.
        shipping.full_uploader.closing.send_replace(true);

        maintenance.poll(shipping, 1, 3).await;
        maintenance.finish_needed_full_backup(shipping, 1).await;
        assert!(shipping.reporter.error(Operation::Full).is_some());
    }

    #[tokio::test]
    async fn a_pass_from_before_a_gap_does_not_move_the_window_back() {
        for (has_gap, expected_start) in [(false, 1000), (true, 5000)] {
            let member = Stalled::new();
            let shipping = &member.shipping;
            let full = FullName { line: 1, index: 1, revision: 1, time: Moment(1000), encrypted: false };
            shipping.options.store.put(&Name::Full(full), "x".into()).await.unwrap();
            let mut maintenance = Maintenance::new(shipping, Some(full.time));
            maintenance.passes.start_if_due(shipping, Some(full.index));

            if has_gap {
                maintenance.require_full_backup(3);
            }
            shipping.reporter.set_window_start(Some(Moment(5000)));
            while maintenance.passes.is_running() {
                tokio::task::yield_now().await;
                maintenance.passes.collect(shipping, 1).await;
            }
            assert_eq!(shipping.reporter.status().window_start, expected_start);
        }
    }
}

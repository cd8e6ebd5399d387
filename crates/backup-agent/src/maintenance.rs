//! Schedules the shipper's background tasks: full backups, maintenance passes that merge and prune objects, and
//! verification. At most one of each runs at a time.
//!
//! The *shipper* is the member that uploads to the archive. A *timeline* is one continuous history in it, of full backups
//! and of *log objects* with Raft entries. A *gap* is a range of entries that the archive lacks.
//!
//! | Task | Is due |
//! |---|---|
//! | Full backup | By its schedule, and at once for a new timeline, a gap, or a change by an offline tool |
//! | Pass that merges log objects, and looks for gaps | Every minute for a directory, and after 300 objects for a bucket |
//! | Pass that also deletes expired objects | Every hour, unless the wall clock has jumped |
//! | Verification by a test restore | By its schedule, once there is a full backup |

use std::time::Duration;

use backup::layout::FullName;
use backup::maintenance::{Pass, maintain};
use backup::members::Combined;
use backup::store::StoreError;
use backup::{Catalog, Moment};
use telemetry::log;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::full_backup::FullBackupError;
use crate::request_error::RequestError;
use crate::shipper::Shipping;
use crate::status::Operation;

/// The delay after a failed full backup. It doubles with each failure, because every attempt may read and upload the
/// whole database.
const RETRY_DELAY: Duration = Duration::from_secs(10);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(3600);
/// The minimum interval between two maintenance passes.
const PASS_INTERVAL: Duration = Duration::from_secs(60);
/// If the archive is in a bucket, a maintenance pass waits for this many new log objects, because each pass costs
/// several list requests.
const OBJECTS_PER_PASS: u64 = 300;
/// The interval between two maintenance passes that also prune. Such passes run even if the cluster is idle.
const PRUNE_INTERVAL: Duration = Duration::from_secs(3600);
/// The delay before the next maintenance pass that also prunes. It applies in two cases: after this member has taken
/// over the uploads, and after pruning failed or did not finish.
const PRUNE_DELAY: Duration = Duration::from_secs(300);
/// A pass or a verification that takes longer than this is reported as an error.
const TASK_TIMEOUT: Duration = Duration::from_secs(3 * 3600);

/// A maintenance pass in progress.
struct RunningPass {
    task: JoinHandle<Result<(Pass, Combined), StoreError>>,
    started: Duration,
    /// The Raft index up to which the archive must be restorable. If the pass finds that it is not, a gap is reported.
    /// It is `None` while a required full backup is still pending.
    expected: Option<u64>,
    prunes: bool,
}

/// A verification in progress.
struct RunningVerification {
    task: JoinHandle<Result<(), RequestError>>,
    started: Duration,
}

/// The running background tasks, and the times at which they are next due.
pub struct Maintenance {
    /// Whether the timeline has a full backup. Without one, its log entries cannot be restored.
    has_full: bool,
    running_full: Option<JoinHandle<Result<FullName, FullBackupError>>>,
    next_full: Duration,
    /// The number of consecutive failed full backups.
    failures: u32,
    /// The last index in the newest full backup that this member took, or 0 if there is no usable one.
    last_full_index: u64,
    /// The last index of the newest gap in the archive. A full backup at or after this index is needed to make later
    /// changes restorable.
    required_index: u64,
    running_pass: Option<RunningPass>,
    /// The earliest time at which the next pass may start.
    next_pass: Duration,
    /// The number of log objects uploaded since the last pass started. Setting it to [`OBJECTS_PER_PASS`] forces a pass.
    new_objects: u64,
    next_prune: Duration,
    /// The error of the last pruning pass.
    prune_error: Option<String>,
    /// Whether any member had unlimited retention at the last maintenance pass. In that case the bucket's lifecycle
    /// rules may be deleting objects by age, so even an idle cluster must keep taking full backups to replace the
    /// deleted ones.
    keeps_everything: bool,
    /// The members that were last logged as having different settings.
    different: Vec<String>,
    running_verification: Option<RunningVerification>,
    /// `None` if verification is disabled.
    next_verification: Option<Duration>,
    stopping: watch::Receiver<bool>,
}

impl Maintenance {
    /// `last_full` is the time of the timeline's newest full backup.
    pub fn new(shipping: &Shipping, last_full: Option<Moment>) -> Self {
        let now = shipping.host.now();
        let is_steady = shipping.clock_check.is_steady(now, shipping.host.wall_clock());
        Self {
            has_full: last_full.is_some(),
            running_full: None,
            next_full: now + shipping.until_full_backup(last_full),
            failures: 0,
            last_full_index: 0,
            required_index: 0,
            running_pass: None,
            // After a takeover, run a pass immediately to check that the archive has no gap.
            next_pass: now + if last_full.is_some() { Duration::ZERO } else { PASS_INTERVAL },
            new_objects: if last_full.is_some() { OBJECTS_PER_PASS } else { 0 },
            next_prune: now + if is_steady { PRUNE_DELAY } else { PRUNE_INTERVAL },
            prune_error: None,
            keeps_everything: shipping.options.policy.window.is_none(),
            different: Vec::new(),
            running_verification: None,
            next_verification: shipping.until_verification().map(|wait| now + wait),
            stopping: shipping.stopping.clone(),
        }
    }

    /// Requests, as soon as possible, a full backup that includes the entry at `index`. A full backup that is already
    /// running counts only if its snapshot includes that entry.
    pub fn require_full_backup(&mut self, index: u64) {
        // A pass that began before the newest gap reports an older index.
        self.required_index = self.required_index.max(index);
        if self.failures == 0 {
            self.next_full = Duration::ZERO;
        }
    }

    /// Counts an uploaded log object.
    pub fn count_object(&mut self) {
        self.new_objects += 1;
    }

    /// Called when the object storage is reachable again. Shortens the retry delay of failed full backups, because the
    /// outage probably caused their failures.
    pub fn recovered(&mut self, now: Duration) {
        if self.failures > 0 {
            self.next_full = self.next_full.min(now + RETRY_DELAY);
        }
    }

    /// Waits for the full backup without which the archived entries cannot be restored, if there is such a backup.
    pub async fn finish_needed_full_backup(&mut self, shipping: &Shipping, timeline: u64) {
        if self.has_full && shipping.has_offline_change() {
            self.poll_full_backup(shipping, timeline).await;
        }

        if self.is_full_backup_needed(shipping)
            && let Some(running_full) = self.running_full.take()
        {
            let _ = running_full.await;
        }
    }

    /// Returns whether the archived entries cannot be restored without a new full backup of this member.
    fn is_full_backup_needed(&self, shipping: &Shipping) -> bool {
        !self.has_full || shipping.has_offline_change()
    }

    /// Handles the results of finished tasks, and starts those that are due. `stored` is the last archived index.
    pub async fn poll(&mut self, shipping: &Shipping, timeline: u64, stored: u64) {
        self.poll_full_backup(shipping, timeline).await;
        self.poll_pass(shipping, timeline, stored).await;
        self.poll_verification(shipping, timeline).await;
    }

    async fn poll_full_backup(&mut self, shipping: &Shipping, timeline: u64) {
        let now = shipping.host.now();
        if let Some(finished) = self.running_full.take_if(|running_full| running_full.is_finished()) {
            match finished.await.unwrap_or_else(|panic| Err(panic.into())) {
                Ok(name) => self.finish_full_backup(shipping, &name, now),
                Err(error) => {
                    shipping.reporter.report_error(Operation::Full, &error.to_string());
                    self.next_full = now + backoff(self.failures);
                    self.failures = self.failures.saturating_add(1);
                }
            }
        }

        let is_too_late = shipping.is_stopping() && !self.is_full_backup_needed(shipping);
        if self.running_full.is_some() || now < self.next_full || is_too_late {
            return;
        }

        if !self.keeps_everything && shipping.backend.consistent_position().index == self.last_full_index {
            // Nothing was applied since the last full backup, so a new one would be identical. Skip it, and report the
            // existing backup as current.
            let time = shipping.host.wall_clock();
            shipping.reporter.set_last_full(time);
            self.next_full = now + shipping.until_full_backup(Some(time));
            return;
        }

        let upload = shipping.full_uploader.clone().upload(shipping.tap.take_initial_snapshot(), timeline);
        self.running_full = Some(tokio::spawn(upload));
    }

    fn finish_full_backup(&mut self, shipping: &Shipping, name: &FullName, now: Duration) {
        let reporter = &shipping.reporter;
        reporter.full_stored(name);
        if !self.has_full {
            reporter.include_first_full(name.time);
        }
        self.has_full = true;
        self.last_full_index = name.index;
        self.failures = 0;

        if name.index < self.required_index {
            // The snapshot is from before the newest gap, so another one is needed.
            self.next_full = now;
            return;
        }

        self.next_full = now + shipping.until_full_backup(Some(name.time));
        let had_gap = reporter.clear_error(Operation::Gap);
        if had_gap {
            reporter.set_window_start(Some(name.time));
        }
    }

    /// Handles a finished maintenance pass, and starts the next one when it is due. A failed pass wastes space but
    /// loses no data.
    async fn poll_pass(&mut self, shipping: &Shipping, timeline: u64, stored: u64) {
        let now = shipping.host.now();
        if let Some(RunningPass { task, expected, prunes, .. }) =
            self.running_pass.take_if(|pass| pass.task.is_finished())
        {
            match task.await {
                Ok(Ok((pass, combined))) => {
                    self.compare_settings(shipping, combined);
                    self.finish_pass(shipping, &pass, prunes);
                    if let Some(catalog) = &pass.catalog
                        && let Some(expected) = expected
                    {
                        self.check_restorable(shipping, catalog, timeline, expected);
                    }
                }
                Ok(Err(error)) => self.fail_pass(shipping, error.to_string(), prunes),
                Err(panic) => self.fail_pass(shipping, format!("internal error: {panic}"), prunes),
            }
        }
        if let Some(pass) = &self.running_pass {
            return check_duration(shipping, Operation::Maintenance, "archive maintenance", pass.started);
        }

        // The clock is read in every round, so that no jump goes unnoticed.
        let time = shipping.host.wall_clock();
        let is_clock_steady = shipping.clock_check.is_steady(now, time);
        let is_prune_due = now >= self.next_prune;
        let is_merge_due = self.new_objects >= OBJECTS_PER_PASS || shipping.options.is_directory();
        if !(is_prune_due || is_merge_due) || now < self.next_pass || shipping.is_stopping() {
            return;
        }

        if is_prune_due {
            self.next_prune = now + PRUNE_INTERVAL;
        }
        self.start_pass(shipping, time, stored, is_prune_due && is_clock_steady);
    }

    /// Starts a pass at the wall-clock time `time`. It deletes expired objects only if it `prunes`.
    fn start_pass(&mut self, shipping: &Shipping, time: Moment, stored: u64, prunes: bool) {
        assert!(self.running_pass.is_none(), "two passes must not merge and delete the same objects");

        let now = shipping.host.now();
        let store = shipping.options.store.clone();
        let settings = shipping.settings();
        let own = shipping.member;
        let members = shipping.host.members();
        let removed = shipping.removed_members.clone();
        let task = tokio::spawn(async move {
            let combined = settings.combine(&store, own, &members, time).await?;
            let mut policy = combined.policy;
            if prunes {
                policy = removed.extend_policy(&store, policy, &members, now).await?;
            }
            Ok((maintain(&store, &policy, time, prunes).await?, combined))
        });

        let awaits_full_backup = !self.has_full || self.last_full_index < self.required_index;
        let expected = if awaits_full_backup || stored == 0 { None } else { Some(stored) };
        self.running_pass = Some(RunningPass { task, started: now, expected, prunes });
        self.new_objects = 0;
    }

    /// Reports a failed pass, and schedules another attempt.
    fn fail_pass(&mut self, shipping: &Shipping, error: String, was_pruning: bool) {
        let now = shipping.host.now();
        shipping.reporter.report_error(Operation::Maintenance, &error);
        self.next_pass = now + 2 * RETRY_DELAY;
        self.new_objects = OBJECTS_PER_PASS;
        if was_pruning {
            self.next_prune = now + PRUNE_DELAY;
            self.prune_error = Some(error);
        }
    }

    /// Reports the members whose settings differ from this member's.
    fn compare_settings(&mut self, shipping: &Shipping, combined: Combined) {
        self.keeps_everything = combined.policy.window.is_none();
        if !combined.different.is_empty() && combined.different != self.different {
            log::warn!("other members have a different --backup-retention, --backup-keep or --backup-interval; the longest retention applies",
                "url" => shipping.options.store.url(), "members" => combined.different.join(","));
        }
        self.different = combined.different;
        if combined.other_keys.is_empty() {
            shipping.reporter.clear_error(Operation::Keys);
            return;
        }
        let error = format!(
            "--backup-encrypt-to of member {} has no key in common with that of {}, so a single private key may not be enough to restore \
             the archive. Give all members the same keys, then run etcdctl backup now",
            shipping.name,
            combined.other_keys.join(", ")
        );
        shipping.reporter.report_error(Operation::Keys, &error);
        // Force another maintenance pass even if the cluster is idle. Each pass compares the keys again, so the error
        // clears soon after `--backup-encrypt-to` is corrected.
        self.new_objects = OBJECTS_PER_PASS;
    }

    /// Reports the result of a successful pass, and schedules the next one.
    fn finish_pass(&mut self, shipping: &Shipping, pass: &Pass, has_pruned: bool) {
        let now = shipping.host.now();
        self.next_pass = now + PASS_INTERVAL;
        if pass.has_more {
            self.new_objects = OBJECTS_PER_PASS;
        }

        if has_pruned {
            // Ignore failed deletions if retention is unlimited. Such a setup leaves deletion to the object storage, so
            // the member's credentials may not permit deleting.
            self.prune_error = match &pass.undeleted {
                Some(error) if shipping.options.policy.window.is_some() => Some(error.to_string()),
                Some(_) | None => None,
            };
            if pass.has_more {
                self.next_prune = now + PRUNE_DELAY;
            }
        }

        match &self.prune_error {
            Some(error) => shipping.reporter.report_error(Operation::Maintenance, error),
            None => _ = shipping.reporter.clear_error(Operation::Maintenance),
        }
        for object in &pass.damaged {
            log::warn!("a log object in the archive is damaged",
                "url" => shipping.options.store.url(), "object" => object.to_string());
        }
    }

    /// Updates the restorable period from a pass's listing, and requests a full backup unless it reaches `expected`.
    fn check_restorable(&mut self, shipping: &Shipping, catalog: &Catalog, timeline: u64, expected: u64) {
        if !catalog.lists_end_of(timeline) {
            return;
        }

        let reporter = &shipping.reporter;
        reporter.set_window_start(window_start(catalog, timeline, reporter.report().window_start));
        if let Some(full) = catalog.fulls(timeline).last() {
            reporter.set_last_full(full.name.time);
        }

        // If objects were deleted or damaged, the newest entries cannot be replayed on the last full backup, so a new
        // one is needed.
        let reached = catalog.runs(timeline).last().map_or(0, |run| run.to.index);
        if reached < expected {
            reporter.report_gap(reached + 1, expected);
            self.last_full_index = 0;
            self.require_full_backup(expected);
        }
    }

    async fn poll_verification(&mut self, shipping: &Shipping, timeline: u64) {
        let now = shipping.host.now();
        let reporter = &shipping.reporter;
        if let Some(finished) = self.running_verification.take_if(|running| running.task.is_finished()) {
            match finished.task.await {
                Ok(Ok(())) => reporter.verified(shipping.host.wall_clock()),
                Ok(Err(error)) => reporter.report_error(Operation::Verify, &error.to_string()),
                Err(panic) => reporter.report_error(Operation::Verify, &format!("internal error: {panic}")),
            }
            self.next_verification = shipping.until_verification().map(|wait| now + wait);
        }
        if let Some(running) = &self.running_verification {
            return check_duration(shipping, Operation::Verify, "verification", running.started);
        }

        let is_due = self.next_verification.is_some_and(|next| now >= next);
        if is_due && self.has_full && !shipping.is_stopping() {
            let scratch_restore = shipping.scratch_restore.clone();
            let task = tokio::task::spawn_blocking(move || scratch_restore.verify(timeline));
            self.running_verification = Some(RunningVerification { task, started: now });
        }
    }
}

/// Returns the time since which every point can be restored, or `None` if the timeline has no full backup.
///
/// `catalog` may list only the newest log objects. For the period before them, this relies on `previous`, the result of
/// earlier passes, which is 0 if there was none. A *run* is a full backup and the entries that follow it without a gap.
fn window_start(catalog: &Catalog, timeline: u64, previous: Moment) -> Option<Moment> {
    let runs = catalog.runs(timeline);
    let last_run_start = runs.last()?.from;

    // The last run may only seem to start here, if the log objects after the preceding full backup were not listed.
    let preceding_full = catalog.fulls(timeline).iter().rfind(|full| full.name.index < last_run_start.index);
    let is_true_start = preceding_full.is_none_or(|full| catalog.lists_logs_after(&full.name));
    if is_true_start || previous == Moment::default() {
        return Some(last_run_start.time);
    }

    // Pruning moves the start to the oldest full backup that log objects still follow.
    let first_entry = catalog.logs(timeline).first().map_or(last_run_start.index, |log| log.name.first);
    let oldest_followed =
        runs.iter().find(|run| run.from.index + 1 >= first_entry).map_or(last_run_start, |run| run.from);
    Some(previous.max(oldest_followed.time).min(last_run_start.time))
}

/// Returns the delay after a failed full backup, given the number of consecutive failures before it.
fn backoff(failures: u32) -> Duration {
    RETRY_DELAY.saturating_mul(2_u32.saturating_pow(failures)).min(MAX_RETRY_DELAY)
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

impl Drop for Maintenance {
    /// Cancels the running background tasks when this member stops uploading. The member that takes over starts its own
    /// tasks, and two concurrent full backups would take twice as long. A timeline's first full backup keeps running,
    /// because no other member has the snapshot that it uploads.
    fn drop(&mut self) {
        // Do not abort the full backup if the member is stopping. The backup task then cancels itself, and needs to
        // keep running until it has aborted its multipart upload.
        let is_stopping = *self.stopping.borrow();
        if let Some(running_full) = &self.running_full
            && self.has_full
            && !is_stopping
        {
            running_full.abort();
        }

        if let Some(pass) = &self.running_pass {
            pass.task.abort();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_full_backups_are_retried_less_and_less_often() {
        assert_eq!(
            [0, 1, 5, 9, u32::MAX].map(|failures| backoff(failures).as_secs()),
            [10, 20, 320, 3600, 3600]
        );
    }
}

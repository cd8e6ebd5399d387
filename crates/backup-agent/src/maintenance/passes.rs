//! Runs *passes* of archive maintenance. Each pass lists the archive and merges small log objects, and one pass an hour
//! also *prunes*: it deletes expired objects. A failed pass wastes space but loses no data.
//!
//! The listing has two more uses. It shows whether the newest entries can still be restored, and since when.

use std::time::Duration;

use backup::layout::FullName;
use backup::maintenance::{Pass, maintain_and_check};
use backup::members::Combined;
use backup::proof::{Evidence, prove};
use backup::store::StoreError;
use backup::{Catalog, Moment, Target};
use telemetry::log;
use tokio::task::JoinHandle;

use super::check_duration;
use super::window::window_start;
use crate::shipper::Shipping;
use crate::status::Operation;

/// The delay after a failed pass.
const RETRY_DELAY: Duration = Duration::from_secs(20);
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

/// The running pass, and when the next one is due.
pub(super) struct Passes {
    running: Option<RunningPass>,
    /// The earliest time at which the next pass may start.
    next_pass: Duration,
    /// The number of log objects uploaded since the last pass started.
    new_objects: u64,
    /// Whether the next pass is due even without new log objects.
    is_forced: bool,
    next_prune: Duration,
    /// The error of the last pruning pass.
    prune_error: Option<String>,
    /// Whether any member had unlimited retention at the last pass.
    has_unlimited_retention: bool,
    /// The members that were last logged as having different settings.
    different: Vec<String>,
    /// The newest full backup for which the reported window reflects a listing of the log objects that lead to it.
    checked: Option<FullName>,
}

struct RunningPass {
    task: JoinHandle<Result<(Pass, Combined), StoreError>>,
    started: Duration,
    /// The Raft index up to which the archive must be restorable. With `None`, the pass's listing is not checked.
    expected: Option<u64>,
    prunes: bool,
}

/// The indexes of entries that were uploaded but can no longer be restored, because objects were deleted or damaged.
pub(super) struct Gap {
    pub first: u64,
    pub last: u64,
}

impl Passes {
    pub fn new(shipping: &Shipping) -> Self {
        let now = shipping.host.now();
        let is_clock_steady = shipping.clock_check.is_steady(now, shipping.host.wall_clock());
        Self {
            running: None,
            next_pass: now + PASS_INTERVAL,
            new_objects: 0,
            is_forced: false,
            next_prune: now + if is_clock_steady { PRUNE_DELAY } else { PRUNE_INTERVAL },
            prune_error: None,
            has_unlimited_retention: shipping.options.policy.window.is_none(),
            different: Vec::new(),
            checked: None,
        }
    }

    pub fn request_at_once(&mut self) {
        self.next_pass = Duration::ZERO;
        self.is_forced = true;
    }

    pub fn count_object(&mut self) {
        self.new_objects += 1;
    }

    /// Called after a gap. A listing from before the gap would move the start of the recovery window back across it.
    pub fn ignore_running_listing(&mut self) {
        if let Some(running) = &mut self.running {
            running.expected = None;
        }
    }

    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub fn has_unlimited_retention(&self) -> bool {
        self.has_unlimited_retention
    }

    /// See [`RunningPass::expected`] for `expected`.
    pub fn start_if_due(&mut self, shipping: &Shipping, expected: Option<u64>) {
        // Two passes must not merge and delete the same objects.
        if self.is_running() {
            return;
        }

        // The clock is read even if no pass is due, so that no jump goes unnoticed.
        let now = shipping.host.now();
        let time = shipping.host.wall_clock();
        let is_clock_steady = shipping.clock_check.is_steady(now, time);

        let is_prune_due = now >= self.next_prune;
        let is_merge_due =
            self.is_forced || self.new_objects >= OBJECTS_PER_PASS || shipping.options.is_directory();
        let is_due = (is_prune_due || is_merge_due) && now >= self.next_pass;
        if !is_due || shipping.is_stopping() {
            return;
        }

        self.new_objects = 0;
        self.is_forced = false;
        if is_prune_due {
            self.next_prune = now + PRUNE_INTERVAL;
        }

        // After a jump of the wall clock, objects may only seem to have expired.
        let prunes = is_prune_due && is_clock_steady;
        self.running = Some(RunningPass {
            task: spawn_pass(shipping, time, prunes, self.checked),
            started: now,
            expected,
            prunes,
        });
    }

    /// Handles the result of the running pass, if it has finished. Returns the gap that it has found, if any.
    pub async fn collect(&mut self, shipping: &Shipping, timeline: u64) -> Option<Gap> {
        let running = self.running.as_ref()?;
        if !running.task.is_finished() {
            check_duration(shipping, Operation::Maintenance, "archive maintenance", running.started);
            return None;
        }

        let RunningPass { task, expected, prunes, .. } = self.running.take()?;
        match task.await {
            Ok(Ok((pass, combined))) => {
                self.compare_settings(shipping, combined);
                self.record_success(shipping, &pass, prunes);
                if let Some(catalog) = &pass.catalog
                    && let Some(expected) = expected
                    && catalog.lists_end_of(timeline)
                {
                    report_window(shipping, catalog, timeline);
                    self.checked = catalog.all_fulls().last().map(|full| full.name);
                    return find_gap(catalog.clone(), timeline, expected);
                }
            }
            Ok(Err(error)) => self.record_failure(shipping, error.to_string(), prunes),
            Err(panic) => self.record_failure(shipping, format!("internal error: {panic}"), prunes),
        }
        None
    }

    /// Reports the members whose settings differ from this member's.
    fn compare_settings(&mut self, shipping: &Shipping, combined: Combined) {
        self.has_unlimited_retention = combined.policy.window.is_none();
        if !combined.different.is_empty() && combined.different != self.different {
            log::warn!("other members have a different --backup-retention, --backup-keep or --backup-interval; the longest retention applies",
                "url" => shipping.options.store.url(), "members" => combined.different.join(","));
        }
        self.different = combined.different;
    }

    /// Reports the result of a successful pass, and schedules the next one.
    fn record_success(&mut self, shipping: &Shipping, pass: &Pass, has_pruned: bool) {
        let now = shipping.host.now();
        self.next_pass = now + PASS_INTERVAL;
        if pass.has_more {
            self.is_forced = true;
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

    /// Reports a failed pass, and schedules another attempt.
    fn record_failure(&mut self, shipping: &Shipping, error: String, was_pruning: bool) {
        let now = shipping.host.now();
        shipping.reporter.report_error(Operation::Maintenance, &error);
        self.next_pass = now + RETRY_DELAY;
        self.is_forced = true;
        if was_pruning {
            self.next_prune = now + PRUNE_DELAY;
            self.prune_error = Some(error);
        }
    }
}

impl Drop for Passes {
    /// Cancels the running pass when this member stops uploading. The member that takes over starts its own.
    fn drop(&mut self) {
        if let Some(pass) = &self.running {
            pass.task.abort();
        }
    }
}

/// Starts a pass at the wall-clock time `time`.
fn spawn_pass(
    shipping: &Shipping,
    time: Moment,
    prunes: bool,
    checked: Option<FullName>,
) -> JoinHandle<Result<(Pass, Combined), StoreError>> {
    let now = shipping.host.now();
    let store = shipping.options.store.clone();
    let settings = shipping.settings();
    let own = shipping.member;
    let members = shipping.host.members();
    let removed = shipping.removed_members.clone();
    tokio::spawn(async move {
        let combined = settings.combine(&store, own, &members, time).await?;
        let mut policy = combined.policy;
        if prunes {
            policy = removed.extend_policy(&store, policy, &members, now).await?;
        }
        Ok((maintain_and_check(&store, &policy, time, prunes, checked).await?, combined))
    })
}

/// Updates the recovery window and the last full backup in the status.
fn report_window(shipping: &Shipping, catalog: &Catalog, timeline: u64) {
    let reporter = &shipping.reporter;
    let reported = reporter.report().window_start;
    let previous = if reported == Moment::default() { None } else { Some(reported) };
    reporter
        .set_window_start(window_start(catalog, timeline, previous, |full| catalog.lists_logs_after(full)));

    if let Some(full) = catalog.fulls(timeline).last() {
        reporter.set_last_full(full.name.time);
    }
}

/// Returns the entries up to `expected` that cannot be replayed on the last full backup.
fn find_gap(mut catalog: Catalog, timeline: u64, expected: u64) -> Option<Gap> {
    catalog.expect_uploaded(timeline, expected);
    let reached = match catalog.plan(Target::Newest, Some(timeline)) {
        Ok(plan) => prove(&plan, Evidence::listed(&catalog)).err()?.reached.index,
        Err(_) => 0,
    };
    (reached < expected).then_some(Gap { first: reached + 1, last: expected })
}

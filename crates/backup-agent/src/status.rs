//! Reports the state of the backup: in the server log, in metrics, and in the response to `etcdctl backup status`.
//!
//! Invariant: a status with a full backup and without an error rests on a recent write to the archive, of a log object or
//! of the upload claim.

use std::sync::Arc;
use std::time::Duration;

use backup::Moment;
use backup::layout::FullName;
use backup::records::{Report, Shipper};
use parking_lot::Mutex;
use proto::retcdpb::BackupStatusResponse;
use telemetry::log;
use types::MemberId;

use crate::Host;

/// The interval at which a persistent error is logged again.
const LOG_REPEAT_INTERVAL: Duration = Duration::from_secs(3600);
/// A step of the worker that takes longer than this is reported as an error.
const STEP_TIMEOUT: Duration = Duration::from_secs(25);
/// Uploads that are later than this are reported as an error.
const MAX_LAG: Duration = Duration::from_secs(60);
/// How long a write to the archive shows that backups are stored. The claim is renewed at least twice as often.
pub const PROOF_LIFETIME: Duration = Duration::from_secs(60);

/// A part of the backup that fails and recovers independently. Each has at most one current error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// The worker thread as a whole.
    Progress,
    /// Uploading log entries, and acquiring the upload claim that makes this member the uploader.
    Log,
    /// Uploads succeed, but do not keep up with the writes.
    Lag,
    /// The check that the current timeline descends from the older data in the archive, or has been accepted.
    Timeline,
    /// The archive has a gap, and no full backup has been stored after it yet.
    Gap,
    /// Taking full backups.
    Full,
    /// Merging and pruning objects.
    Maintenance,
    /// Verifying the archive with a test restore.
    Verify,
    /// Flags that conflict.
    Settings,
    /// This member's encryption keys do not fit the archive.
    Keys,
    /// No other clock agrees with this member's.
    Clock,
    /// The errors that the uploading member reports, as shown on the other members.
    Remote,
}

impl Operation {
    const ALL: [Self; 12] = [
        Self::Progress,
        Self::Log,
        Self::Lag,
        Self::Timeline,
        Self::Gap,
        Self::Full,
        Self::Maintenance,
        Self::Verify,
        Self::Settings,
        Self::Keys,
        Self::Clock,
        Self::Remote,
    ];
    /// The operations that only the uploading member (the shipper) performs.
    const OF_SHIPPER: [Self; 5] = [Self::Lag, Self::Gap, Self::Full, Self::Maintenance, Self::Verify];

    fn metric_label(self) -> &'static str {
        self.texts().0
    }

    /// Returns the metric label, the log message for a failure, and the log message for the recovery.
    fn texts(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::Progress => (
                "progress",
                "the backup has stopped; the member keeps serving",
                "the backup is running again",
            ),
            Self::Log => {
                ("log", "backups are not stored; the member keeps serving", "backups are stored again")
            }
            Self::Lag => {
                ("lag", "the backup archive lags behind the cluster", "the backup archive has caught up")
            }
            Self::Timeline => (
                "timeline",
                "this cluster's data does not continue the history in its backup archive",
                "the backup timeline is accepted",
            ),
            Self::Gap => (
                "gap",
                "the latest changes cannot be restored until a full backup is stored",
                "the latest changes can be restored again",
            ),
            Self::Full => ("full", "failed to store a full backup", "full backups are stored again"),
            Self::Maintenance => (
                "upkeep",
                "failed to merge or prune objects in the backup archive; the archive keeps growing",
                "backup archive maintenance works again",
            ),
            Self::Verify => {
                ("verify", "failed to verify the backup archive", "backup archive verification works again")
            }
            Self::Settings => ("settings", "a backup flag is ignored", "the backup flags are in effect"),
            Self::Keys => (
                "keys",
                "this member uploads no backups because of its encryption keys; it keeps serving",
                "this member's encryption keys fit the backup archive",
            ),
            Self::Clock => (
                "clock",
                "the backup cannot confirm this member's clock",
                "the backup trusts this member's clock again",
            ),
            Self::Remote => (
                "remote",
                "the member that ships backups reports an error",
                "the member that ships backups reports no error",
            ),
        }
    }
}

/// Holds the backup status, updates the metrics, and logs changes without repeating itself. Clones share the state.
#[derive(Clone)]
pub struct Reporter {
    host: Arc<dyn Host>,
    url: String,
    state: Arc<Mutex<State>>,
}

struct State {
    /// The status without its errors, which are kept in `errors`.
    status: BackupStatusResponse,
    /// For each operation, the current error and when it was logged.
    errors: [Option<(String, Duration)>; Operation::ALL.len()],
    /// The shipper that was last logged, while this member stands by.
    waits_for: Option<MemberId>,
    /// The current step of the worker, and when it began.
    step: (&'static str, Duration),
    /// When the last known write to the archive stops showing that backups are stored.
    proof_expires: Duration,
}

impl Reporter {
    pub fn new(host: Arc<dyn Host>, url: &str) -> Self {
        // Create the series at zero, so that alerts notice the first increase.
        for operation in Operation::ALL {
            host.metrics().backup_errors.with([operation.metric_label()]);
        }
        host.metrics().backup_holes.with([]);
        host.metrics().backup_failing.with([]);
        // Create these timestamp metrics with the value zero (1970), so that alerts on their age also fire for a member
        // that never reaches the archive.
        host.metrics().backup_last_log.with([]);
        host.metrics().backup_last_full.with([]);
        let status = BackupStatusResponse { url: url.to_owned(), ..BackupStatusResponse::default() };
        let step = ("opening the archive", host.now());
        let state = State {
            status,
            errors: Default::default(),
            waits_for: None,
            step,
            proof_expires: Duration::ZERO,
        };
        Self { host, url: url.to_owned(), state: Arc::new(Mutex::new(state)) }
    }

    /// Returns the response to `etcdctl backup status`.
    pub fn status(&self) -> BackupStatusResponse {
        let state = self.state.lock();
        let mut errors = Vec::from_iter(state.errors.iter().flatten().map(|(text, _)| text.clone()));

        // This is not logged, because it holds for a moment at each start. A lasting cause becomes an error of its own.
        if errors.is_empty() && state.status.last_full > 0 && self.host.now() >= state.proof_expires {
            errors.push(format!(
                "this member has seen no write to the archive in the last {} seconds. If it has just started, ask again",
                PROOF_LIFETIME.as_secs()
            ));
        }
        BackupStatusResponse { errors, ..state.status.clone() }
    }

    /// Returns the part of the status that only the uploading member knows. That member publishes it in its claim
    /// record in the archive, where the other members read it.
    pub fn report(&self) -> Report {
        let BackupStatusResponse { last_full, window_start, .. } = self.state.lock().status;
        let errors = [Operation::Log, Operation::Clock]
            .iter()
            .chain(&Operation::OF_SHIPPER)
            .filter_map(|operation| self.error(*operation))
            .collect();
        Report {
            last_full: Moment(last_full),
            window_start: Moment(window_start),
            errors,
            ..Report::default()
        }
    }

    /// Returns the current error of an operation.
    pub fn error(&self, operation: Operation) -> Option<String> {
        self.state.lock().errors[operation as usize].as_ref().map(|(text, _)| text.clone())
    }

    /// Records an error. It is logged unless the same cause was logged recently.
    pub fn report_error(&self, operation: Operation, text: &str) {
        self.host.metrics().backup_errors.inc([operation.metric_label()]);

        let now = self.host.now();
        let was_logged_recently = match &self.state.lock().errors[operation as usize] {
            Some((logged, at)) => {
                root_cause(logged) == root_cause(text) && now.saturating_sub(*at) < LOG_REPEAT_INTERVAL
            }
            None => false,
        };
        if !was_logged_recently {
            let (_, message, _) = operation.texts();
            self.set_error(operation, Some((text.to_owned(), now)));
            log::error!(message, "url" => &self.url, "error" => text);
        }
    }

    /// Clears the error of an operation and logs the recovery. Returns whether there was an error.
    pub fn clear_error(&self, operation: Operation) -> bool {
        let has_failed = self.set_error(operation, None);
        if has_failed {
            let (_, _, message) = operation.texts();
            log::info!(message, "url" => &self.url);
        }
        has_failed
    }

    /// Replaces the error of an operation without logging. Returns whether there was an error before.
    fn set_error(&self, operation: Operation, error: Option<(String, Duration)>) -> bool {
        let mut state = self.state.lock();
        let before = std::mem::replace(&mut state.errors[operation as usize], error);
        self.host.metrics().backup_failing.with([]).set(state.errors.iter().any(Option::is_some).into());
        before.is_some()
    }

    /// Records that the worker starts a step. `step` completes the sentence "the backup has been ...".
    pub fn start_step(&self, step: &'static str) {
        self.state.lock().step = (step, self.host.now());
        self.clear_error(Operation::Progress);
    }

    /// Reports an error if the worker's current step has exceeded `STEP_TIMEOUT`.
    pub fn check_progress(&self) {
        let (step, since) = self.state.lock().step;
        if self.host.now() > since + STEP_TIMEOUT && self.error(Operation::Progress).is_none() {
            let seconds = STEP_TIMEOUT.as_secs();
            let text = format!("{}: the backup has been {step} for more than {seconds} seconds", self.url);
            self.report_error(Operation::Progress, &text);
        }
    }

    /// Records that the worker exited after a panic with this message.
    pub fn worker_panicked(&self, panic: &str) {
        self.detached();
        self.report_error(
            Operation::Progress,
            &format!("the backup stopped after an internal error; restart this member: {panic}"),
        );
    }

    /// Records that the member has no timeline that it may write to.
    pub fn detached(&self) {
        self.not_shipping();
        self.set_timeline(0);
    }

    /// Sets the cluster's timeline. A change resets the rest of the status.
    pub fn set_timeline(&self, timeline: u64) {
        let mut state = self.state.lock();
        if state.status.line != timeline {
            state.status = BackupStatusResponse {
                url: self.url.clone(),
                line: timeline,
                ..BackupStatusResponse::default()
            };
        }
    }

    /// Records that this member is not the one that uploads to the archive.
    pub fn not_shipping(&self) {
        self.host.metrics().backup_ships.with([]).set(0);
        for operation in Operation::OF_SHIPPER {
            self.set_error(operation, None);
        }
    }

    /// Records that the member `other` uploads to the archive, and shows its progress and errors in this member's
    /// status. `report` is `None` if that member runs an older release, which does not publish one.
    pub fn stands_by(&self, other: &Shipper, report: Option<&Report>) {
        self.not_shipping();
        self.set_archived(other.until, other.shipped, None);
        if let Some(report) = report {
            let has_full_backup = report.last_full > Moment::default();
            self.set_window_start(has_full_backup.then_some(report.window_start));
            self.set_last_full(report.last_full);
        }
        match report.filter(|report| !report.errors.is_empty()) {
            Some(report) => self.report_error(
                Operation::Remote,
                &format!("member {}: {}", other.name, report.errors.join("; ")),
            ),
            None => _ = self.clear_error(Operation::Remote),
        }

        let mut state = self.state.lock();
        state.status.shipper = other.member.0;
        state.status.shipper_name.clone_from(&other.name);
        if state.waits_for.replace(other.member) != Some(other.member) {
            drop(state);
            log::info!("another member ships backups; this member takes over if that member fails",
                "url" => &self.url, "remote-peer-id" => other.member, "remote-peer-name" => &other.name);
        }
    }

    /// Records that this member is now the one that uploads to the archive.
    pub fn became_shipper(&self, member: MemberId, name: &str, timeline: u64, stored_index: u64) {
        self.host.metrics().backup_ships.with([]).set(1);
        self.set_error(Operation::Remote, None);
        self.set_timeline(timeline);
        let mut state = self.state.lock();
        state.status.shipper = member.0;
        state.status.shipper_name = name.to_owned();
        state.status.stored_index = stored_index;
        state.waits_for = None;
        drop(state);
        log::info!("this member ships backups",
            "url" => &self.url, "line" => timeline, "last-stored-index" => stored_index);
    }

    /// Records that the archive has everything committed before `until`, up to entry `index` and, if known, `revision`.
    pub fn set_archived(&self, until: Moment, index: u64, revision: Option<i64>) {
        let metrics = self.host.metrics();
        let status = &mut self.state.lock().status;
        status.stored_until = until.0;
        status.stored_index = index;
        metrics.backup_last_log.with([]).set(seconds(until));
        if let Some(revision) = revision {
            metrics.backup_last_revision.with([]).set(revision);
        }
    }

    /// Records that some member wrote to the archive `age` ago.
    pub fn saw_write(&self, age: Duration) {
        self.state.lock().proof_expires = self.host.now() + PROOF_LIFETIME.saturating_sub(age);
    }

    /// Records how late the last uploaded entry was.
    pub fn set_lag(&self, lag: Duration) {
        if lag <= MAX_LAG {
            self.clear_error(Operation::Lag);
            return;
        }
        let text = format!(
            "uploads are more than {} seconds late, so the latest changes cannot be restored yet. Unless this follows an outage, \
             check the bandwidth to the archive and the CPU limit of the uploading member",
            MAX_LAG.as_secs()
        );
        self.report_error(Operation::Lag, &text);
    }

    /// Sets the number of write requests and read requests per hour.
    pub fn set_request_rate(&self, rate: (u64, u64)) {
        let status = &mut self.state.lock().status;
        (status.write_requests_per_hour, status.read_requests_per_hour) = rate;
    }

    /// Sets the number of bytes that wait for upload.
    pub fn set_pending(&self, bytes: usize) {
        self.host.metrics().backup_pending.with([]).set_count(bytes as u64);
    }

    /// Reports that the entries from `first` to `last` are missing from the archive and can no longer be uploaded.
    pub fn report_gap(&self, first: u64, last: u64) {
        self.host.metrics().backup_holes.with([]).inc();
        log::warn!("log entries are missing from the backup archive, so points in this range cannot be restored; taking a full backup",
            "url" => &self.url, "first-index" => first, "last-index" => last);
        self.report_error(
            Operation::Gap,
            &format!("log entries {first} to {last} are missing, and no full backup follows them yet"),
        );
    }

    /// Records that this member has uploaded a full backup.
    pub fn full_stored(&self, name: &FullName) {
        self.clear_error(Operation::Full);
        self.set_last_full(name.time);
        log::info!("stored a full copy of the database in the backup archive",
            "url" => &self.url, "object" => name.to_string(), "revision" => name.revision);
    }

    /// Records that the archive has a full backup taken at `time`.
    pub fn set_last_full(&self, time: Moment) {
        let status = &mut self.state.lock().status;
        status.last_full = status.last_full.max(time.0);
        if status.window_start == 0 {
            status.window_start = time.0;
        }
        self.update_range_metrics(status);
    }

    /// Lets the restorable period begin with the timeline's first automatic full backup. A later one, from
    /// `etcdctl backup now`, may have been recorded before it.
    pub fn include_first_full(&self, time: Moment) {
        let status = &mut self.state.lock().status;
        status.window_start = status.window_start.min(time.0);
        self.update_range_metrics(status);
    }

    /// Records a successful verification.
    pub fn verified(&self, now: Moment) {
        self.clear_error(Operation::Verify);
        self.host.metrics().backup_last_proof.with([]).set(seconds(now));
        log::info!("verified the backup archive with a test restore", "url" => &self.url);
    }

    /// Sets the start of the period in which every point can be restored. `None` means that the timeline has no full
    /// backup.
    pub fn set_window_start(&self, start: Option<Moment>) {
        let status = &mut self.state.lock().status;
        match start {
            Some(start) => status.window_start = start.0,
            None => {
                status.window_start = 0;
                status.last_full = 0;
            }
        }
        self.update_range_metrics(status);
    }

    fn update_range_metrics(&self, status: &BackupStatusResponse) {
        self.host.metrics().backup_last_full.with([]).set(seconds(Moment(status.last_full)));
        if status.window_start > 0 {
            self.host.metrics().backup_window_start.with([]).set(seconds(Moment(status.window_start)));
        }
    }
}

/// Returns the root cause in an error message, which is the part after the last colon. That part contains no object
/// name, so it is the same each time an error repeats.
fn root_cause(text: &str) -> &str {
    text.rsplit(": ").next().unwrap_or(text)
}

fn seconds(moment: Moment) -> i64 {
    moment.timestamp().as_second()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::host::tests::IsolatedHost;

    #[derive(Default)]
    pub struct TestClock(Mutex<Duration>);

    impl TestClock {
        pub fn advance(&self, time: Duration) {
            *self.0.lock() += time;
        }
    }

    impl env::Clock for TestClock {
        fn now(&self) -> Duration {
            *self.0.lock()
        }

        fn unix(&self) -> Duration {
            self.now()
        }
    }

    pub fn reporter() -> (Reporter, Arc<TestClock>) {
        let clock = Arc::new(TestClock::default());
        (Reporter::new(Arc::new(IsolatedHost::new(clock.clone())), "memory"), clock)
    }

    #[test]
    fn late_uploads_are_an_error_until_they_catch_up_or_another_member_takes_over() {
        let (shipper, _) = reporter();
        let errors_at = |seconds| {
            shipper.set_lag(Duration::from_secs(seconds));
            shipper.report().errors.len()
        };
        assert_eq!([60, 61, 0, 420].map(errors_at), [0, 1, 0, 1]);

        shipper.not_shipping();
        assert!(shipper.status().errors.is_empty());
    }

    #[test]
    fn the_range_begins_with_the_older_of_a_requested_and_the_first_automatic_full_backup() {
        for (requested, automatic) in [(7, 3), (3, 7)] {
            let (shipper, _) = reporter();
            shipper.set_last_full(Moment(requested));
            shipper.set_last_full(Moment(automatic));
            shipper.include_first_full(Moment(automatic));

            assert_eq!((shipper.status().window_start, shipper.status().last_full), (3, 7));
        }
    }

    #[test]
    fn a_waiting_member_shows_the_range_and_the_errors_of_the_shipper() {
        let (shipper, _) = reporter();
        let (standby, _) = reporter();
        let record = Shipper { name: "m1".to_owned(), until: Moment(9), ..Shipper::default() };
        let shown = || {
            standby.stands_by(&record, Some(&shipper.report()));
            let status = standby.status();
            (status.window_start, status.last_full, status.stored_until, status.errors)
        };
        standby.saw_write(Duration::ZERO);
        shipper.set_last_full(Moment(3));
        shipper.set_last_full(Moment(7));
        assert_eq!(shown(), (3, 7, 9, vec![]));
        shipper.set_window_start(None);
        shipper.report_error(Operation::Full, "no space");
        assert_eq!(shown(), (0, 0, 9, vec!["member m1: no space".to_owned()]));
    }

    #[test]
    fn a_status_without_errors_needs_a_recent_write() {
        let (member, clock) = reporter();
        let is_healthy_after = |seconds| {
            clock.advance(Duration::from_secs(seconds));
            member.status().errors.is_empty()
        };
        member.set_last_full(Moment(3));
        assert!(!is_healthy_after(0), "an old full backup shows no recent write");

        member.saw_write(Duration::from_secs(20));
        assert_eq!([39, 1].map(is_healthy_after), [true, false]);
        member.saw_write(Duration::ZERO);
        assert_eq!([59, 1].map(is_healthy_after), [true, false]);
    }
}

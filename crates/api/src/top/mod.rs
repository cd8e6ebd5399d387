//! The accounting behind `etcdctl top`: which prefix, user, client or call causes a member's load, and which prefix
//! takes its space.
//!
//! ```text
//! call ─ Tab ─▶ the worker's tables ─ once a second ─▶ History (5 minutes) ─▶ Top.Traffic ◀─ a sample of the watchers
//!                                           key index ─ a scan on request ─▶ Top.Space
//! ```
//!
//! - `prefix` decides which prefix a key belongs to.
//! - `table` keeps the heaviest rows in a fixed amount of memory.
//! - `meter` counts on the request path, without locks, allocations or clock reads.
//! - `history` holds the tables of past seconds, and `traffic` builds a response from them.
//! - `space` scans the index.
//!
//! Memory does not depend on the traffic: there is one set of tables per worker and one per interval of the history.
//! The only other state is a few bytes per connection, and the owner's name for each watch stream. Names come from
//! clients, so they never become metric labels.
//!
//! Reports and scans run on threads of their own, at most one of each at a time. On a worker's blocking threads they
//! would queue behind the large reads that they are meant to reveal.

mod history;
mod meter;
mod prefix;
mod space;
mod table;
#[cfg(test)]
mod tests;
mod traffic;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::time::{ClockId, DynamicClockId, clock_gettime_dynamic};
use tokio::time::Instant;

use crate::grpc::{Code, Status};

pub(crate) use meter::{
    Account, Labels, Tab, WatchOwner, keys_in_reply, keys_in_txn, note_cpu_time, note_events, note_exempt,
    note_key, note_login, note_received, note_sent, note_txn, note_user, note_visited, note_watch_request,
    note_watch_stream, note_write, renew_key,
};

/// How long after the end of a second the workers are expected to have flushed its counts.
const FLUSH_GRACE: Duration = Duration::from_millis(100);
/// How often, and for how long at most, [`Accounting::wait_for_flush`] checks on a worker that is late.
const LATE_WORKER_POLL: Duration = Duration::from_millis(20);
const LATE_WORKER_TIMEOUT: Duration = Duration::from_secs(2);

/// The accounting state of one member.
#[derive(Debug)]
pub struct Accounting {
    /// Seconds are numbered from this instant.
    started: Instant,
    history: Mutex<history::History>,
    /// For each worker, the first second whose counts are not in the history yet.
    open_seconds: Mutex<Vec<Arc<AtomicU64>>>,
    /// Locked while a traffic report is built, so that concurrent callers need no additional memory or threads.
    reporting: Arc<tokio::sync::Mutex<()>>,
    space: space::Scanner,
}

impl Default for Accounting {
    fn default() -> Self {
        let (history, open_seconds, reporting, space) = Default::default();
        Self { started: Instant::now(), history, open_seconds, reporting, space }
    }
}

impl Accounting {
    fn current_second(&self) -> u64 {
        self.started.elapsed().as_secs()
    }

    fn end_of(&self, second: u64) -> Instant {
        self.started + Duration::from_secs(second + 1)
    }

    /// Returns the number of seconds whose counts are expected to be in the history.
    fn completed_seconds(&self) -> u64 {
        self.started.elapsed().saturating_sub(FLUSH_GRACE).as_secs()
    }

    /// Waits until the history includes all calls that have finished by now.
    pub(crate) async fn wait_for_flush(&self) {
        let second = self.current_second();
        let due = self.end_of(second) + FLUSH_GRACE;
        tokio::time::sleep_until(due).await;
        let is_late = || self.open_seconds.lock().iter().any(|open| open.load(Ordering::Relaxed) <= second);
        while is_late() && due.elapsed() < LATE_WORKER_TIMEOUT {
            tokio::time::sleep(LATE_WORKER_POLL).await;
        }
    }
}

/// Runs a report or a scan on a new thread.
fn spawn_thread(work: impl FnOnce() + Send + 'static) -> Result<(), Status> {
    let spawned = std::thread::Builder::new().name("top".to_owned()).spawn(|| {
        env::scheduler::restore_default_slices();
        work();
    });
    spawned.map(drop).map_err(|error| Status::new(Code::Internal, format!("cannot start a thread: {error}")))
}

/// Returns zero if that clock is unavailable.
pub(crate) fn thread_cpu_time() -> Duration {
    let time = clock_gettime_dynamic(DynamicClockId::Known(ClockId::ThreadCPUTime)).unwrap_or_default();
    Duration::try_from(time).unwrap_or_default()
}

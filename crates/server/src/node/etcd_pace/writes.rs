//! Delays the responses to puts, deletions and transactions while an etcd leader lags in applying entries.
//!
//! While clients write, this member keeps making linearizable reads on the leader. A delayed response waits for the next
//! read to begin and end, so that each client has one unapplied write, as on etcd. The delay is limited and fails no
//! write. Nothing waits unless the leader is known to run etcd.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use apply::Reply;
use member::Leadership;
use membership::Member;
use parking_lot::Mutex;
use proto::etcdserverpb::TxnResponse;
use proto::etcdserverpb::response_op::Response;
use tokio::sync::{Notify, oneshot};
use tokio::time::{sleep, timeout};

use super::distance::Distance;
use super::{before_deadline, read_on_any, runs_retcd};
use crate::node::Node;

/// The leader lags if a read takes this much longer than the network needs.
const MAX_LAG: Duration = Duration::from_millis(300);
/// Roughly the number of keys that etcd changes in `MAX_LAG`. Without this limit, fast clients could queue many seconds of
/// work before a read turns out to be slow.
const MAX_UNCONFIRMED_COST: u64 = 10_000;
/// So many bytes cost as much as one more key.
const BYTES_PER_KEY: usize = 2048;
/// For how long responses keep waiting after one slow read, which may have been only a pause of the leader.
const FIRST_RECOVERY_TIME: Duration = Duration::from_secs(1);
/// For how long they keep waiting if the lag soon returns. Reads are fast then only because the clients wait.
const RECOVERY_TIME: Duration = Duration::from_secs(10);
/// The longest delay of a response. The request timeout is at least five seconds.
const MAX_DELAY: Duration = Duration::from_secs(1);
/// A client of the JSON API rarely says how long it waits.
const ASSUMED_CLIENT_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two reads while no response waits.
const READ_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(crate) struct WritePace {
    /// The last term whose leader is known to run retcd. In that term, a write takes no lock and wakes no task here.
    retcd_term: AtomicU64,
    /// `None` unless etcd leads.
    backlog: Mutex<Option<Backlog>>,
    written: Notify,
    delayed: Notify,
}

impl WritePace {
    /// Counts a write of `bytes` that this member has applied in `term`. Returns what its response must wait for.
    pub(crate) fn delay(
        &self,
        term: u64,
        reply: &Reply,
        bytes: usize,
        client_deadline: Option<Instant>,
    ) -> Option<impl Future<Output = ()> + use<>> {
        if term == self.retcd_term.load(Relaxed) {
            return None;
        }

        let now = Instant::now();
        let released = self.backlog.lock().as_mut().and_then(|backlog| backlog.add(cost(reply, bytes), now));
        self.written.notify_one();

        let released = timeout(longest_delay(client_deadline, now), released?);
        self.delayed.notify_one();
        Some(async move {
            // The write has succeeded, however the wait ends.
            let _ = released.await;
        })
    }
}

fn longest_delay(client_deadline: Option<Instant>, now: Instant) -> Duration {
    before_deadline(MAX_DELAY, client_deadline.unwrap_or(now + ASSUMED_CLIENT_TIMEOUT), now)
}

/// Estimates the work of applying a write, as a number of keys.
fn cost(reply: &Reply, bytes: usize) -> u64 {
    let keys = match reply {
        Reply::DeleteRange(response) => response.deleted.unsigned_abs(),
        Reply::Txn(response) => transaction_keys(response),
        _ => 1,
    };
    keys.max(1) + (bytes / BYTES_PER_KEY) as u64
}

fn transaction_keys(transaction: &TxnResponse) -> u64 {
    let keys = transaction.responses.iter().map(|operation| match &operation.response {
        Some(Response::ResponseDeleteRange(response)) => response.deleted.unsigned_abs(),
        Some(Response::ResponseTxn(nested)) => transaction_keys(nested),
        _ => 1,
    });
    keys.sum()
}

/// The writes of this member's clients that the leader may not have applied. Dropping it releases their responses.
#[derive(Debug, Default)]
struct Backlog {
    /// The start of the read in progress.
    read_begun: Option<Instant>,
    /// The part of a read that is not lag.
    network_time: Duration,
    before_read: Writes,
    after_read: Writes,
    recovers_until: Option<Instant>,
}

#[derive(Debug, Default)]
struct Writes {
    cost: u64,
    delayed: Vec<oneshot::Sender<()>>,
}

impl Backlog {
    /// Counts a write. If its response must wait, returns a channel that is closed when the wait is over.
    fn add(&mut self, cost: u64, now: Instant) -> Option<oneshot::Receiver<()>> {
        let must_wait = self.is_read_slow(now)
            || self.recovers_until.is_some_and(|end| now < end)
            || self.before_read.cost + self.after_read.cost >= MAX_UNCONFIRMED_COST;
        self.after_read.cost += cost;

        must_wait.then(|| {
            let (sender, receiver) = oneshot::channel();
            self.after_read.delayed.push(sender);
            receiver
        })
    }

    fn is_read_slow(&self, now: Instant) -> bool {
        self.read_begun.is_some_and(|begun| now >= begun + self.network_time + MAX_LAG)
    }

    fn begin_read(&mut self, now: Instant) {
        debug_assert!(self.read_begun.is_none(), "two reads overlap");
        self.read_begun = Some(now);
        self.before_read = std::mem::take(&mut self.after_read);
    }

    fn end_read(&mut self, now: Instant) {
        if self.is_read_slow(now) {
            let has_returned = self.recovers_until.is_some_and(|end| now < end + RECOVERY_TIME);
            self.recovers_until = Some(now + if has_returned { RECOVERY_TIME } else { FIRST_RECOVERY_TIME });
        }
        self.read_begun = None;
        self.before_read = Writes::default();
    }
}

/// Measures the lag of each leader that runs etcd. It does nothing while no client writes through this member.
pub(crate) async fn run(node: Node) {
    let pace = &node.parts().write_pace;
    loop {
        pace.written.notified().await;
        let leadership = node.progress().leadership();
        let Some(leader) = node.shared().cluster().member(leadership.leader).cloned() else {
            continue;
        };

        match runs_retcd(&node, &leader).await {
            Some(true) => pace.retcd_term.store(leadership.term, Relaxed),
            Some(false) => measure(&node, &leader, leadership).await,
            None => {}
        }

        *pace.backlog.lock() = None;
        sleep(READ_INTERVAL).await;
    }
}

/// Reads on `leader` after writes, until it is replaced or its lag cannot be measured.
async fn measure(node: &Node, leader: &Member, leadership: Leadership) {
    let pace = &node.parts().write_pace;
    let still_leads = || node.progress().leadership() == leadership;
    let mut distance = Distance::default();
    *pace.backlog.lock() = Some(Backlog::default());

    while still_leads() {
        distance.refresh(node, leader).await;
        pace.backlog.lock().get_or_insert_default().network_time = distance.network_time();

        let begun = Instant::now();
        pace.backlog.lock().get_or_insert_default().begin_read(begun);
        let has_read = read_on_any(node, std::slice::from_ref(leader)).await;
        pace.backlog.lock().get_or_insert_default().end_read(Instant::now());

        // A read that times out shows a lag too, provided that the leader answers other requests.
        let is_measurement = has_read
            || (begun.elapsed() >= MAX_LAG && still_leads() && runs_retcd(node, leader).await.is_some());
        if !is_measurement {
            return;
        }

        let _ = timeout(READ_INTERVAL, pace.delayed.notified()).await;
        pace.written.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb as pb;
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    fn transaction(response: Response, count: usize) -> TxnResponse {
        TxnResponse {
            responses: vec![pb::ResponseOp { response: Some(response) }; count],
            ..Default::default()
        }
    }

    #[test]
    fn after_a_slow_read_a_response_waits_for_a_read_that_begins_later() {
        let mut backlog = Backlog::default();
        let start = Instant::now();
        backlog.begin_read(start);
        assert!(backlog.add(1, start + MAX_LAG / 2).is_none());

        let late = start + MAX_LAG;
        let mut response = backlog.add(1, late).unwrap();
        backlog.end_read(late);
        backlog.begin_read(late);
        assert_eq!(response.try_recv(), Err(TryRecvError::Empty));

        backlog.end_read(late);
        assert_eq!(response.try_recv(), Err(TryRecvError::Closed));
    }

    #[test]
    fn only_a_lag_that_returns_makes_responses_wait_for_long() {
        let mut backlog = Backlog::default();
        let start = Instant::now();

        for (second, recovery) in
            [(0, FIRST_RECOVERY_TIME), (3, RECOVERY_TIME), (15, RECOVERY_TIME), (60, FIRST_RECOVERY_TIME)]
        {
            let begun = start + Duration::from_secs(second);
            let ended = begun + MAX_LAG;
            backlog.begin_read(begun);
            backlog.end_read(ended);

            assert!(backlog.add(1, ended + recovery / 2).is_some(), "after {second} s");
            assert!(backlog.add(1, ended + recovery).is_none(), "after {second} s");
        }
    }

    #[test]
    fn pacing_stays_off_for_a_distant_leader_until_it_lags() {
        for round_trip in [1, 80, 150, 250].map(Duration::from_millis) {
            let mut distance = Distance::default();
            distance.record(round_trip);
            let mut backlog = Backlog { network_time: distance.network_time(), ..Backlog::default() };
            let mut now = Instant::now();

            for _ in 0..100 {
                backlog.begin_read(now);
                now += 2 * round_trip + MAX_LAG / 2;
                assert!(backlog.add(1000, now).is_none(), "{round_trip:?}");
                backlog.end_read(now);
            }

            backlog.begin_read(now);
            assert!(backlog.add(1, now + 2 * round_trip + MAX_LAG).is_some(), "{round_trip:?}");
        }
    }

    #[test]
    fn a_burst_of_expensive_writes_waits_before_any_read_is_slow() {
        let deletion = pb::DeleteRangeResponse { deleted: 1000, ..Default::default() };
        let deletions = transaction(Response::ResponseDeleteRange(deletion.clone()), 2);

        for (reply, bytes, undelayed) in [
            (Reply::Txn(transaction(Response::ResponsePut(Default::default()), 100)), 2000, 100),
            (Reply::Put(Default::default()), 1 << 20, 20),
            (Reply::DeleteRange(deletion), 20, 10),
            (Reply::Txn(transaction(Response::ResponseTxn(deletions), 1)), 50, 5),
        ] {
            let mut backlog = Backlog::default();
            let now = Instant::now();
            let first_delayed = (0..1000).position(|_| backlog.add(cost(&reply, bytes), now).is_some());
            assert_eq!(first_delayed, Some(undelayed));

            backlog.begin_read(now);
            backlog.end_read(now);
            assert!(backlog.add(1, now).is_none(), "the leader has caught up");
        }
    }

    #[test]
    fn nothing_waits_without_a_measurement() {
        let pace = WritePace::default();
        assert!((0..100).all(|_| pace.delay(2, &Reply::Put(Default::default()), 1 << 20, None).is_none()));
    }

    #[test]
    fn a_delay_ends_well_before_the_deadline_of_the_client() {
        let now = Instant::now();
        let delays = [0, 400, 60_000].map(|left| longest_delay(Some(now + Duration::from_millis(left)), now));
        assert_eq!(delays, [Duration::ZERO, Duration::from_millis(200), MAX_DELAY]);
        assert_eq!(longest_delay(None, now), Duration::from_millis(500));
    }
}

//! The stream that carries the renewals of all leases with the same credentials.
//!
//! Its task repeats a renewal until a member answers it, or its caller stops waiting. It moves to the next member if
//! the stream fails, or if no response arrives for the shortest timeout among the pending renewals. That timeout
//! grows while it keeps expiring, so that on a slow cluster, short leases do not interrupt the renewals of long ones.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use proto::etcdserverpb as pb;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until};

use super::{LeaseTiming, PATH, RETRY_DELAY};
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::Error;
use crate::streams;

/// A member answers in order, so this is the most that an urgent renewal waits behind.
const MAX_UNANSWERED: usize = 512;
const MAX_TIMEOUT_FACTOR: u32 = 8;
const DELAYS: Backoff = Backoff::new(Duration::from_millis(10), RETRY_DELAY);

/// The handle of the stream's task, which exits when the handle is dropped.
pub(crate) struct LeaseStream {
    renewals: UnboundedSender<Renewal>,
    response_count: Arc<AtomicU64>,
}

pub(super) struct Renewed {
    pub requested_at: Instant,
    pub response: pb::LeaseKeepAliveResponse,
}

struct Renewal {
    id: i64,
    timing: LeaseTiming,
    reply: oneshot::Sender<Renewed>,
}

impl LeaseStream {
    pub(super) fn start(client: Client) -> Self {
        let (renewals, incoming) = mpsc::unbounded_channel();
        let response_count = Arc::<AtomicU64>::default();
        let task = Task {
            incoming,
            queued: BTreeMap::new(),
            sequence: 0,
            timeouts_in_a_row: 0,
            unanswered: VecDeque::new(),
            response_count: response_count.clone(),
        };

        client.runtime().spawn(task.run(client.clone()));
        Self { renewals, response_count }
    }

    /// Queues a renewal. The returned channel is closed if the user may not renew this lease.
    pub(super) fn renew(&self, id: i64, timing: LeaseTiming) -> oneshot::Receiver<Renewed> {
        let (reply, renewed) = oneshot::channel();
        let _ = self.renewals.send(Renewal { id, timing, reply });
        renewed
    }

    pub(super) fn response_count(&self) -> u64 {
        self.response_count.load(Ordering::Relaxed)
    }
}

/// The lease that is known to expire first is renewed first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Priority {
    is_ttl_unknown: bool,
    expires_at: Instant,
    sequence: u64,
}

struct Sent {
    renewal: Renewal,
    requested_at: Instant,
}

struct Task {
    incoming: UnboundedReceiver<Renewal>,
    queued: BTreeMap<Priority, Renewal>,
    sequence: u64,
    unanswered: VecDeque<Sent>,
    timeouts_in_a_row: u32,
    response_count: Arc<AtomicU64>,
}

impl Task {
    async fn run(mut self, client: Client) {
        let mut delays = DELAYS;
        let mut needs_login = true;

        loop {
            self.queued.retain(|_, renewal| !renewal.reply.is_closed());
            if self.queued.is_empty() {
                let Some(renewal) = self.incoming.recv().await else { return };
                self.enqueue(renewal);
            }

            let count_before = self.response_count.load(Ordering::Relaxed);
            let opener = if needs_login { client.clone() } else { client.with_current_token() };
            let Err(error) = self.run_stream(opener.clone()).await else { return };

            // A member refuses one lease by ending the stream. That lease must not block the others.
            let was_refused = error.is_server("permission denied") && self.unanswered.pop_front().is_some();
            while let Some(sent) = self.unanswered.pop_front() {
                self.enqueue(sent.renewal);
            }

            let has_progressed = was_refused || self.response_count.load(Ordering::Relaxed) > count_before;
            // A login is slow, so first try a token that has been fetched in the meantime.
            let has_newer_token = opener.token != client.with_current_token().token;
            needs_login = !has_newer_token && (!has_progressed || error.is_stale_token());
            if has_progressed {
                delays.reset();
            } else {
                sleep(delays.step()).await;
            }
        }
    }

    /// Runs one stream until it fails. Returns `Ok` if the handle has been dropped.
    async fn run_stream(&mut self, client: Client) -> Result<(), Error> {
        let (requests, mut responses) = streams::open(client, PATH);
        let timeouts = self.queued.values().map(|renewal| renewal.timing.renewal_timeout);
        let mut timeout = timeouts.min().expect("a stream is opened only for a renewal");
        let mut silent_since = Instant::now();

        loop {
            self.send_queued(&requests);
            let deadline = silent_since + timeout * self.timeouts_in_a_row.clamp(1, MAX_TIMEOUT_FACTOR);
            tokio::select! {
                biased;
                renewal = self.incoming.recv() => {
                    let Some(renewal) = renewal else { return Ok(()) };
                    if self.unanswered.is_empty() {
                        silent_since = Instant::now();
                        timeout = Duration::MAX;
                    }
                    timeout = timeout.min(renewal.timing.renewal_timeout);
                    self.enqueue(renewal);
                }
                response = responses.next() => {
                    self.complete(response?);
                    silent_since = Instant::now();
                }
                () = sleep_until(deadline), if !self.unanswered.is_empty() => {
                    self.timeouts_in_a_row += 1;
                    return Err(Error::DeadlineExceeded);
                }
            }
        }
    }

    fn enqueue(&mut self, renewal: Renewal) {
        let LeaseTiming { is_ttl_unknown, expires_at, .. } = renewal.timing;
        self.sequence += 1;
        self.queued.insert(Priority { is_ttl_unknown, expires_at, sequence: self.sequence }, renewal);
    }

    fn send_queued(&mut self, requests: &UnboundedSender<pb::LeaseKeepAliveRequest>) {
        while self.unanswered.len() < MAX_UNANSWERED
            && let Some((_, renewal)) = self.queued.pop_first()
        {
            if renewal.reply.is_closed() {
                continue;
            }

            let request = pb::LeaseKeepAliveRequest { id: renewal.id };
            self.unanswered.push_back(Sent { renewal, requested_at: Instant::now() });
            // A send fails only if the stream is broken, which the receiving half reports.
            let _ = requests.send(request);
        }
    }

    fn complete(&mut self, response: pb::LeaseKeepAliveResponse) {
        // A gRPC proxy can answer out of order.
        let position = self.unanswered.iter().position(|sent| sent.renewal.id == response.id);
        let Some(sent) = position.and_then(|position| self.unanswered.remove(position)) else { return };

        self.timeouts_in_a_row = 0;
        self.response_count.fetch_add(1, Ordering::Relaxed);
        let _ = sent.renewal.reply.send(Renewed { requested_at: sent.requested_at, response });
    }
}

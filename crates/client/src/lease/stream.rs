//! The stream that carries the renewals of all leases with the same credentials.
//!
//! Its task repeats a renewal until a member answers it, or its caller stops waiting. It opens another stream if the
//! current one fails.
//!
//! A silent stream may lead to a hung member or to a slow one, and behind a load balancer the next stream can reach the
//! same member. So the task keeps a silent stream, and opens *probes* beside it: further streams with one renewal each.
//! The first stream that is answered carries all renewals from then on.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use proto::etcdserverpb as pb;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{LeaseTiming, PATH, RETRY_DELAY};
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::Error;
use crate::streams::{self, Responses};

/// A member answers in order, so this is the most that an urgent renewal waits behind.
const MAX_UNANSWERED: usize = 512;
const DELAYS: Backoff = Backoff::new(Duration::from_millis(10), RETRY_DELAY);
/// How long all streams may be silent before the next probe.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// The same after a stream that logs in. It grows, because logins may be what overloads the cluster.
const LOGIN_INTERVALS: Backoff = Backoff::new(PROBE_INTERVAL, Duration::from_secs(4));
/// A probe lasts for this many of its intervals, which limits the number of streams.
const PROBE_LIFETIME_INTERVALS: u32 = 16;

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
            client: client.clone(),
            incoming,
            queued: BTreeMap::new(),
            sequence: 0,
            unanswered: VecDeque::new(),
            refused_token: None,
            login_intervals: LOGIN_INTERVALS,
            response_count: response_count.clone(),
        };

        client.runtime().spawn(task.run());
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

struct Stream {
    requests: UnboundedSender<pb::LeaseKeepAliveRequest>,
    responses: Responses<pb::LeaseKeepAliveResponse>,
    /// `None` if the stream logs in, or needs no token.
    token: Option<Arc<str>>,
    /// How long its first response may take before the next probe.
    probe_interval: Duration,
}

impl Stream {
    fn request(&self, id: i64) {
        // A send fails only if the stream is broken, which the receiving half reports.
        let _ = self.requests.send(pb::LeaseKeepAliveRequest { id });
    }
}

/// A probe that was answered, or has failed.
struct Probe {
    stream: Stream,
    /// The position of its renewal in [`Task::unanswered`]. All probes are dropped when an entry leaves that queue.
    position: usize,
    requested_at: Instant,
    result: Result<pb::LeaseKeepAliveResponse, Error>,
}

struct Task {
    client: Client,
    incoming: UnboundedReceiver<Renewal>,
    queued: BTreeMap<Priority, Renewal>,
    sequence: u64,
    unanswered: VecDeque<Sent>,
    /// While this is the client's token, a new stream logs in.
    refused_token: Option<Arc<str>>,
    login_intervals: Backoff,
    response_count: Arc<AtomicU64>,
}

impl Task {
    async fn run(mut self) {
        let mut delays = DELAYS;

        loop {
            self.queued.retain(|_, renewal| !renewal.reply.is_closed());
            if self.queued.is_empty() {
                let Some(renewal) = self.incoming.recv().await else { return };
                self.enqueue(renewal);
            }

            let count_before = self.response_count.load(Ordering::Relaxed);
            let mut stream = self.open();
            let Err(error) = self.run_stream(&mut stream).await else { return };
            tracing::debug!(%error, "the stream of lease renewals has failed; opening another");

            // A member refuses one lease by ending the stream. That lease must not block the others.
            let was_refused = is_refusal(&error) && self.unanswered.pop_front().is_some();
            self.enqueue_unanswered();

            let has_progressed = was_refused || self.response_count.load(Ordering::Relaxed) > count_before;
            if !has_progressed || error.is_stale_token() {
                self.refused_token = stream.token;
            }
            if has_progressed {
                delays.reset();
            } else {
                sleep(delays.step()).await;
            }
        }
    }

    fn open(&mut self) -> Stream {
        // A login is slow, so first try the token that the client has.
        let with_token = self.client.with_current_token();
        let opener = if with_token.token == self.refused_token { self.client.clone() } else { with_token };

        let token = opener.token.clone();
        let probe_interval = if opener.can_log_in() { self.login_intervals.step() } else { PROBE_INTERVAL };
        let (requests, responses) = streams::open(opener, PATH);
        Stream { requests, responses, token, probe_interval }
    }

    /// Runs a stream, and the probes that replace it, until it fails. Returns `Ok` if the handle has been dropped.
    async fn run_stream(&mut self, stream: &mut Stream) -> Result<(), Error> {
        let mut probes = JoinSet::new();
        let mut probe_at = Instant::now() + stream.probe_interval;

        loop {
            self.send_queued(stream);
            let result = tokio::select! {
                biased;
                renewal = self.incoming.recv() => {
                    let Some(renewal) = renewal else { return Ok(()) };
                    if self.unanswered.is_empty() {
                        probe_at = Instant::now() + PROBE_INTERVAL;
                    }
                    self.enqueue(renewal);
                    continue;
                }
                result = stream.responses.next() => result,
                Some(ended) = probes.join_next() => {
                    let Ok(Some(probe)) = ended else { continue };
                    let Some(result) = self.switch_to(probe, stream) else { continue };
                    result
                }
                () = sleep_until(probe_at), if !self.unanswered.is_empty() => {
                    probe_at = Instant::now() + self.start_probe(&mut probes)?;
                    continue;
                }
            };

            self.complete(result?);
            probe_at = Instant::now() + PROBE_INTERVAL;
            if !probes.is_empty() {
                probes = JoinSet::new();
            }
        }
    }

    /// Returns the time until the next probe. Fails if no caller waits for a response from the silent stream.
    fn start_probe(&mut self, probes: &mut JoinSet<Option<Probe>>) -> Result<Duration, Error> {
        self.queued.retain(|_, renewal| !renewal.reply.is_closed());
        let awaited = self.unanswered.iter().position(|sent| !sent.renewal.reply.is_closed());
        let position = awaited.ok_or(Error::DeadlineExceeded)?;

        let mut stream = self.open();
        let interval = stream.probe_interval;
        let requested_at = Instant::now();
        stream.request(self.unanswered[position].renewal.id);

        probes.spawn(async move {
            let result = timeout(interval * PROBE_LIFETIME_INTERVALS, stream.responses.next()).await.ok()?;
            Some(Probe { stream, position, requested_at, result })
        });
        Ok(interval)
    }

    /// If a member has decided on the probe's renewal, replaces `stream` with the probe, and returns that decision.
    fn switch_to(
        &mut self,
        probe: Probe,
        stream: &mut Stream,
    ) -> Option<Result<pb::LeaseKeepAliveResponse, Error>> {
        if let Err(error) = &probe.result
            && !is_refusal(error)
        {
            if error.is_stale_token() {
                self.refused_token = probe.stream.token;
            }
            return None;
        }

        let probed = self.unanswered.remove(probe.position).expect("a probe's renewal is unanswered");
        self.enqueue_unanswered();
        self.unanswered.push_back(Sent { renewal: probed.renewal, requested_at: probe.requested_at });
        *stream = probe.stream;
        Some(probe.result)
    }

    fn enqueue(&mut self, renewal: Renewal) {
        let LeaseTiming { is_ttl_unknown, expires_at, .. } = renewal.timing;
        self.sequence += 1;
        self.queued.insert(Priority { is_ttl_unknown, expires_at, sequence: self.sequence }, renewal);
    }

    fn enqueue_unanswered(&mut self) {
        while let Some(sent) = self.unanswered.pop_front() {
            self.enqueue(sent.renewal);
        }
    }

    fn send_queued(&mut self, stream: &Stream) {
        while self.unanswered.len() < MAX_UNANSWERED
            && let Some((_, renewal)) = self.queued.pop_first()
        {
            if renewal.reply.is_closed() {
                continue;
            }

            let id = renewal.id;
            self.unanswered.push_back(Sent { renewal, requested_at: Instant::now() });
            stream.request(id);
        }
    }

    fn complete(&mut self, response: pb::LeaseKeepAliveResponse) {
        // A gRPC proxy can answer out of order.
        let position = self.unanswered.iter().position(|sent| sent.renewal.id == response.id);
        let Some(sent) = position.and_then(|position| self.unanswered.remove(position)) else { return };

        self.login_intervals.reset();
        self.response_count.fetch_add(1, Ordering::Relaxed);
        let _ = sent.renewal.reply.send(Renewed { requested_at: sent.requested_at, response });
    }
}

/// Returns whether the user may not renew the oldest unanswered lease of the stream that has failed.
fn is_refusal(error: &Error) -> bool {
    error.is_server("permission denied")
}

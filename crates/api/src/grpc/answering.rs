//! Completes a unary call: sends the response, updates the metrics, and reports the call to the observer.
//!
//! A handler returns either its response or [`Eventually::Later`]. With `Later`, no task waits for the result.
//! Instead, the code that will receive the result holds an [`Answering`] and uses it to send the response.
//! `Answering` is kept small, because thousands of calls may be waiting at the same time, and each one must be loaded
//! into the CPU cache again when its result arrives.

use std::rc::Rc;

use bytes::Bytes;

use super::admission;
use super::budget::Permit;
use super::message::{Answer, PREFIX_LEN, Pieces, Rest};
use super::metrics::{MethodId, Shard};
use super::observe::{Notes, Observation, ObservedCall, Stages};
use super::pace::Pace;
use super::responses::{Responses, TURN_BYTES};
use super::shared::Shared;
use super::status::{Code, Status};
use super::stream::{Sink, send_headers_only};
use super::task::begin;
use crate::top::{Labels, Tab};

/// The return value of a unary handler.
pub trait Ending {
    /// Responds to the call, or hands it to code that will respond later.
    fn end(self, call: Answering);
}

impl<A: Answer> Ending for A {
    fn end(self, call: Answering) {
        call.finish(Ok(self), Notes::left());
    }
}

/// Either a response, or a function that takes over the call and responds later.
pub enum Eventually<A, F> {
    Now(A),
    Later(F),
}

impl<A: Answer, F: FnOnce(Answering)> Ending for Eventually<A, F> {
    fn end(self, call: Answering) {
        match self {
            Self::Now(answer) => answer.end(call),
            Self::Later(respond_later) => respond_later(call),
        }
    }
}

/// An [`Ending`] of any type.
pub(super) struct BoxedEnding(Box<dyn FnOnce(Answering)>);

impl BoxedEnding {
    pub(super) fn new(ending: impl Ending + 'static) -> Self {
        Self(Box::new(move |call| ending.end(call)))
    }
}

impl Ending for BoxedEnding {
    fn end(self, call: Answering) {
        (self.0)(call);
    }
}

/// A unary call that is waiting for its response. If it is dropped without one, it is counted as canceled.
pub struct Answering {
    pub(super) running: Running,
    pub(super) observed: Option<ObservedCall>,
    pub(super) respond: Sink,
    /// Covers the memory of a large request until its response starts.
    pub(super) _permit: Option<Permit>,
}

impl Answering {
    /// Swaps the stored request for an identical copy. The call keeps its request for the slow-call log and for
    /// tracing, which prevents the connection's receive buffer from being freed. `request` should be a copy that
    /// stays in memory anyway, such as the one in the request's Raft entry.
    pub(crate) fn keep_instead(&mut self, request: Bytes) {
        if let Some(observed) = &mut self.observed {
            observed.keep_instead(request);
        }
    }

    /// Sets the number of keys that the request has visited, which is counted with the response.
    pub(crate) fn set_keys_visited(&mut self, keys: u64) {
        self.running.keys_visited = u32::try_from(keys).unwrap_or(u32::MAX);
    }

    /// Sends the response. `stages` has the timings to report to the observer.
    pub fn answer(self, outcome: Result<impl Answer, Status>, stages: Stages) {
        self.finish(outcome, Notes { stages, found: None });
    }

    pub(super) fn finish(self, outcome: Result<impl Answer, Status>, notes: Notes) {
        match outcome {
            Ok(answer) => {
                let pace = answer.pace();
                let (pieces, rest) = answer.begin();
                self.send(pieces, rest, pace, notes);
            }
            Err(status) => self.refuse(&status, notes),
        }
    }

    fn send(self, mut pieces: Pieces, rest: Option<Rest>, mut pace: Option<Pace>, notes: Notes) {
        if pace.is_none() {
            match admission::charge_response(&self.running.shared, &mut pieces) {
                Ok(charged) => pace = charged,
                Err(status) => return self.refuse(&status, notes),
            }
        }

        let Self { running, observed, respond, .. } = self;
        if let Some(observed) = observed {
            observed.end_unary(running.observation(), Ok(&pieces), notes);
        }
        running.metrics().sent(running.method);
        let bytes = pieces.len() + rest.as_ref().map_or(0, |rest| rest.bytes);
        running.metrics().frames_sent(bytes, 1);
        if let Some(account) = &running.shared.account {
            let (bytes, keys) = (bytes.saturating_sub(PREFIX_LEN), running.keys_visited.into());
            account.count_response(running.method.0, running.labels, bytes, keys);
        }
        match pieces {
            // Send a small, complete response at once, without waiting for flow control. It is already in memory, so
            // letting the stream buffer it costs nothing extra.
            Pieces::Whole(frame) if frame.len() <= TURN_BYTES && rest.is_none() && pace.is_none() => {
                respond.send_all(&running.shared.heads, frame);
                running.end(Code::Ok);
            }
            pieces => begin(async move {
                let mut responses = Responses::new(respond, running.method, running.shared.clone());
                responses.set_pace(pace);
                running.end(responses.send_long(pieces, rest, bytes).await);
            }),
        }
    }

    /// Responds with only a status.
    pub(super) fn refuse(self, status: &Status, notes: Notes) {
        let Self { running, observed, respond, .. } = self;
        if let Some(observed) = observed {
            observed.end_unary(running.observation(), Err(status), notes);
        }
        // Count a sent message although only a status is sent. etcd's gRPC metrics count one for every unary call,
        // even a failed one.
        running.metrics().sent(running.method);
        send_headers_only(respond, 200, status);
        running.end(status.code);
    }

    /// Records that the client has canceled the call. Nothing is sent.
    pub(super) fn cancel(self) {
        if let Some(observed) = self.observed {
            observed.end_stream(self.running.observation(), Some(&Status::canceled()));
        }
        self.running.end(Code::Canceled);
    }
}

/// Tracks a running call in the metrics until it completes or is dropped.
pub(super) struct Running {
    pub(super) shared: Rc<Shared>,
    pub(super) method: MethodId,
    unary: bool,
    code: Code,
    /// The start time, if call durations are recorded.
    started: Option<std::time::Instant>,
    /// The rows of `etcdctl top` in which the response to a unary call is counted.
    labels: Labels,
    keys_visited: u32,
}

impl Running {
    pub(super) fn start(shared: Rc<Shared>, method: MethodId, unary: bool) -> Self {
        shared.metrics.started(method);
        if unary {
            shared.in_flight.set(shared.in_flight.get() + 1);
        }
        let started = shared.metrics.times_calls().then(std::time::Instant::now);
        Self { shared, method, unary, code: Code::Canceled, started, labels: Labels::NEW, keys_visited: 0 }
    }

    /// Counts what the handler has noted so far for `etcdctl top`.
    pub(super) fn settle(&mut self, tab: &mut Tab) {
        if let Some(account) = &self.shared.account {
            account.settle(self.method.0, tab);
            self.labels = tab.labels;
        }
    }

    pub(super) fn observation(&self) -> Option<&Observation> {
        self.shared.observation.as_ref()
    }

    pub(super) fn metrics(&self) -> &Shard {
        &self.shared.metrics
    }

    pub(super) fn end(mut self, code: Code) {
        self.code = code;
        if let Some(account) =
            self.shared.account.as_ref().filter(|_| !matches!(code, Code::Ok | Code::Canceled))
        {
            account.count_error(self.method.0, self.labels);
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.shared.metrics.handled(self.method, self.code);
        if let Some(started) = self.started {
            self.shared.metrics.took(self.method, started.elapsed());
        }
        if self.unary {
            self.shared.in_flight.set(self.shared.in_flight.get() - 1);
        }
    }
}

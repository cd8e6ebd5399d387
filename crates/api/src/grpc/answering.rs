//! The end of a unary call: the answer leaves, is counted, and is told to who looks on.
//!
//! A handler ends with its answer, or with [`Eventually::Later`]: then nothing is left of the call but an [`Answering`], for
//! whoever gets the answer one day. It is small, since thousands may wait at the same time, and each has left the
//! processor's cache when its answer comes.

use std::rc::Rc;

use bytes::Bytes;

use super::call::{Responses, TURN_BYTES, begin, send_headers_only};
use super::connection::Shared;
use super::inner::Sink;
use super::message::{Answer, Pieces};
use super::metrics::{MethodId, Shard};
use super::observe::{Notes, Observation, Stages, Watched};
use super::status::{Code, Status};

/// What a handler of a unary call ends with.
pub trait Ending {
    /// Answers the call, or sees to it that somebody will.
    fn end(self, call: Answering);
}

impl<A: Answer> Ending for A {
    fn end(self, call: Answering) {
        call.finish(Ok(self), Notes::left());
    }
}

/// An answer, or what to do with the call so that it gets one.
pub enum Eventually<A, F> {
    Now(A),
    Later(F),
}

impl<A: Answer, F: FnOnce(Answering)> Ending for Eventually<A, F> {
    fn end(self, call: Answering) {
        match self {
            Self::Now(answer) => answer.end(call),
            Self::Later(go_on) => go_on(call),
        }
    }
}

/// A unary call that waits for its answer. Dropped without one, it counts as canceled.
pub struct Answering {
    pub(super) running: Running,
    pub(super) watched: Option<Watched>,
    pub(super) respond: Sink,
}

impl Answering {
    /// Who looks on is to be shown this as the request: the same message, in memory that is held anyway.
    pub fn keep_instead(&mut self, request: Bytes) {
        if let Some(watched) = &mut self.watched {
            watched.keep_instead(request);
        }
    }

    /// Answers the call, which went through this.
    pub fn answer(self, outcome: Result<impl Answer, Status>, stages: Stages) {
        self.finish(outcome, Notes { stages, found: None });
    }

    pub(super) fn finish(self, outcome: Result<impl Answer, Status>, notes: Notes) {
        let (pieces, rest) = match outcome {
            Ok(answer) => answer.begin(),
            Err(status) => return self.refuse(&status, notes),
        };
        let Self { running, watched, respond } = self;
        if let Some(watched) = watched {
            watched.end_unary(running.observation(), Ok(&pieces), notes);
        }
        running.metrics().sent(running.method);
        let bytes = pieces.len() + rest.as_ref().map_or(0, |rest| rest.bytes);
        running.metrics().frames_sent(bytes, 1);
        match pieces {
            // The message waits in the stream for its window if it must: it is in memory anyway.
            Pieces::Whole(frame) if frame.len() <= TURN_BYTES && rest.is_none() => {
                respond.send_all(&running.shared.heads, frame);
                running.end(Code::Ok);
            }
            pieces => begin(async move {
                let responses = Responses::new(respond, running.method, running.shared.clone());
                running.end(responses.send_long(pieces, rest, bytes).await);
            }),
        }
    }

    /// Answers with a status and nothing else.
    pub(super) fn refuse(self, status: &Status, notes: Notes) {
        let Self { running, watched, respond } = self;
        if let Some(watched) = watched {
            watched.end_unary(running.observation(), Err(status), notes);
        }
        // The library counts an answer for every unary call, whatever it says.
        running.metrics().sent(running.method);
        send_headers_only(respond, 200, status);
        running.end(status.code);
    }

    /// The caller has taken the call back.
    pub(super) fn forget(self) {
        if let Some(watched) = self.watched {
            watched.end_stream(self.running.observation(), Some(&Status::canceled()));
        }
        self.running.end(Code::Canceled);
    }
}

/// Counts a call until it is answered, or dropped.
pub(super) struct Running {
    pub(super) shared: Rc<Shared>,
    pub(super) method: MethodId,
    unary: bool,
    code: Code,
    /// When it began, if its time is counted.
    started: Option<std::time::Instant>,
}

impl Running {
    pub(super) fn start(shared: Rc<Shared>, method: MethodId, unary: bool) -> Self {
        shared.metrics.started(method);
        if unary {
            shared.in_flight.set(shared.in_flight.get() + 1);
        }
        let started = shared.metrics.times_calls().then(std::time::Instant::now);
        Self { shared, method, unary, code: Code::Canceled, started }
    }

    pub(super) fn observation(&self) -> Option<&Observation> {
        self.shared.observation.as_ref()
    }

    pub(super) fn metrics(&self) -> &Shard {
        &self.shared.metrics
    }

    pub(super) fn end(mut self, code: Code) {
        self.code = code;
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

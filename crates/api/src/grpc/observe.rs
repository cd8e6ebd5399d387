//! Hooks for logging slow calls and for distributed tracing.
//!
//! On a listener without an [`Observation`], the hooks cost one branch per call. On a listener with an `Observation`,
//! each call costs two clock reads and a shared reference to its request. Any further work is done only if the call was
//! slow, is traced, or the observer wants all calls.
//!
//! For a slow call, the member stores the timings ([`Stages`]) in thread-local variables. A handler receives its result
//! and returns within a single poll, so no other call can overwrite the variables in between. Code that responds after
//! the handler has returned passes the timings along with the response instead.

use std::cell::{Cell, OnceCell};
use std::fmt::Debug;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use http2::Head;
use telemetry::otlp::Span;

use super::message::{PREFIX_LEN, Pieces};
use super::metadata::{CallContext, Peer};
use super::status::{Code, Status};

/// Calls that take longer than this are logged with the timings of their stages.
pub const TRACE_THRESHOLD: Duration = Duration::from_millis(100);

/// Receives reports about calls. Its methods run on the worker threads and must not block.
pub trait Observer: Debug + Send + Sync {
    /// Returns whether to report every unary call rather than only slow ones. It is checked at the end of each call.
    fn wants_all(&self) -> bool;

    /// Called when a call starts. Returns its span if the call is traced.
    fn begin(&self, context: &CallContext) -> Option<Box<Span>>;

    /// Called when a call ends, if it was slow or traced, or if all calls are wanted.
    fn ended(&self, call: Ended<'_>);
}

/// The observer of a listener, and the calls to report to it.
#[derive(Clone, Debug)]
pub struct Observation {
    pub observer: Arc<dyn Observer>,
    /// Unary calls that take longer than this are reported.
    pub slow: Duration,
    /// Whether calls may be traced.
    pub traced: bool,
}

/// The times at which a call reached each stage of its processing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stages {
    /// When the read index of a linearizable read was confirmed.
    pub agreed: Option<Instant>,
    /// When the request was proposed to Raft.
    pub proposed: Option<Instant>,
    /// When applying the request started and finished.
    pub applied: Option<(Instant, Instant)>,
}

const NO_STAGES: Stages = Stages { agreed: None, proposed: None, applied: None };

/// What a handler has recorded about its call for the server log: the timings of the call's stages and, for a range
/// request, a summary of the result.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Notes {
    pub stages: Stages,
    pub found: Option<Found>,
}

impl Notes {
    /// Clears the thread-local variables `STAGES` and `FOUND`, so that a call never sees the values of an earlier call.
    /// This runs before each poll of a handler, and also when a handler is skipped.
    pub fn forget() {
        STAGES.set(NO_STAGES);
        FOUND.set(None);
    }

    pub fn left() -> Self {
        Self { stages: STAGES.get(), found: FOUND.get() }
    }
}

/// A summary of a range response for the server log. The summary exists because the response itself may be far too
/// large to decode again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Found {
    /// The number of key-value pairs in the response.
    pub returned: usize,
    /// The number of keys in the range.
    pub total: i64,
    /// The revision of the response.
    pub revision: i64,
}

/// Whether any listener has tracing enabled.
static TRACED: AtomicBool = AtomicBool::new(false);

thread_local! {
    static STAGES: Cell<Stages> = const { Cell::new(NO_STAGES) };
    static FOUND: Cell<Option<Found>> = const { Cell::new(None) };
}

/// Returns whether the stage timings of a call that lasted `took` will be reported, which is the case if the call was
/// slow or tracing is enabled. If not, the caller can skip [`note_stages`].
pub fn wants_stages(took: Duration) -> bool {
    took > TRACE_THRESHOLD || TRACED.load(Ordering::Relaxed)
}

/// Stores the timings of the call that is currently being polled.
pub fn note_stages(stages: Stages) {
    STAGES.set(stages);
}

/// Stores the result summary of the range call that is currently being polled.
pub(crate) fn note_found(found: Found) {
    FOUND.set(Some(found));
}

/// The report about a finished call.
#[derive(Debug)]
pub struct Ended<'a> {
    /// The method's path, `/<package>.<Service>/<Method>`.
    pub path: &'a str,
    /// Whether the call is unary.
    pub unary: bool,
    pub peer: &'a Peer,
    /// When the handler started.
    pub started: Instant,
    /// The duration of the call.
    pub took: Duration,
    /// The encoded request. It is `None` for a streaming call, and for a unary call whose request never arrived.
    pub request: Option<&'a Bytes>,
    /// The response of a successful unary call.
    pub reply: Option<SentReply<'a>>,
    pub code: Code,
    /// The error message sent to the client, or an empty string on success.
    pub message: &'a str,
    /// The timings of the call's stages.
    pub stages: Stages,
    /// The result summary, if the call was a successful range.
    pub found: Option<Found>,
    /// The span, if the call is traced.
    pub span: Option<Box<Span>>,
}

/// The encoded response of a unary call.
#[derive(Clone, Copy, Debug)]
pub struct SentReply<'a>(&'a Pieces);

impl SentReply<'_> {
    /// Returns the length of the message.
    pub fn len(self) -> usize {
        let first = self.pieces().first().map_or(&[][..], |piece| piece);
        let prefix = first.get(1..PREFIX_LEN).and_then(|len| len.try_into().ok());
        prefix.map_or(0, |len| u32::from_be_bytes(len) as usize)
    }

    /// Returns whether the message is empty.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    fn pieces(&self) -> &[Bytes] {
        match self.0 {
            Pieces::Whole(frame) => std::slice::from_ref(frame),
            Pieces::Several(pieces) => pieces,
        }
    }

    /// Returns a reader over the encoded response, without copying it. A large range response is generated while it
    /// is sent, so for such a response the reader covers only the first part.
    pub fn buf(&self) -> impl Buf {
        let pieces = self.pieces();
        let mut buf = PiecesBuf { pieces, at: 0, left: pieces.iter().map(Bytes::len).sum() };
        buf.advance(PREFIX_LEN.min(buf.left));
        buf
    }
}

/// Reads a list of pieces as one buffer.
struct PiecesBuf<'a> {
    pieces: &'a [Bytes],
    /// The offset in the first piece.
    at: usize,
    /// The number of unread bytes in all pieces.
    left: usize,
}

impl Buf for PiecesBuf<'_> {
    fn remaining(&self) -> usize {
        self.left
    }

    fn chunk(&self) -> &[u8] {
        self.pieces.first().map_or(&[], |piece| &piece[self.at..])
    }

    fn advance(&mut self, count: usize) {
        assert!(count <= self.left, "cannot advance by {count} of {} bytes", self.left);
        self.left -= count;
        self.at += count;
        while let Some((first, rest)) = self.pieces.split_first()
            && self.at >= first.len()
        {
            self.at -= first.len();
            self.pieces = rest;
        }
    }
}

impl Observation {
    /// If this listener traces calls, enables the recording of stage timings for all calls.
    pub(crate) fn prepare(&self) {
        if self.traced {
            TRACED.store(true, Ordering::Relaxed);
        }
    }
}

/// The data that is collected during a call in order to report it to the observer, for the slow-call log or for
/// tracing. The methods that begin and end the call must be given the same [`Observation`].
pub(crate) struct ObservedCall {
    started: Instant,
    head: Rc<Head>,
    peer: Rc<Peer>,
    request: OnceCell<Bytes>,
    span: Option<Box<Span>>,
}

impl ObservedCall {
    pub(crate) fn begin(observation: Option<&Observation>, context: &CallContext) -> Option<Self> {
        let observation = observation?;
        Some(Self {
            started: Instant::now(),
            head: context.headers.clone(),
            peer: context.peer.clone(),
            request: OnceCell::new(),
            span: if observation.traced { observation.observer.begin(context) } else { None },
        })
    }

    /// Keeps a reference to the request for the report.
    pub(crate) fn keep(&self, message: &Bytes) {
        let _ = self.request.set(message.clone());
    }

    pub(crate) fn keep_instead(&mut self, message: Bytes) {
        // Replace the stored request only with a message of the same size, because the server log must report the size
        // of the original request.
        if let Some(request) = self.request.get_mut().filter(|request| request.len() == message.len()) {
            *request = message;
        }
    }

    pub(crate) fn end_unary(
        self,
        observation: Option<&Observation>,
        outcome: Result<&Pieces, &Status>,
        notes: Notes,
    ) {
        let Some(Observation { observer, slow, .. }) = observation else { return };
        let took = self.started.elapsed();
        if took <= *slow && self.span.is_none() && !observer.wants_all() {
            return;
        }
        let (reply, status) = (outcome.ok().map(SentReply), outcome.err());
        self.report(&**observer, took, reply, status, Some(notes));
    }

    pub(crate) fn end_stream(self, observation: Option<&Observation>, status: Option<&Status>) {
        if let Some(Observation { observer, .. }) = observation
            && self.span.is_some()
        {
            let took = self.started.elapsed();
            self.report(&**observer, took, None, status, None);
        }
    }

    /// Reports the call to the observer. `notes` is `Some` for a unary call and `None` for a streaming call.
    fn report(
        self,
        observer: &dyn Observer,
        took: Duration,
        reply: Option<SentReply<'_>>,
        status: Option<&Status>,
        notes: Option<Notes>,
    ) {
        let path = self.head.path();
        observer.ended(Ended {
            path: path.split_once('?').map_or(path, |(path, _)| path),
            unary: notes.is_some(),
            peer: &self.peer,
            started: self.started,
            took,
            request: self.request.get(),
            reply,
            code: status.map_or(Code::Ok, |status| status.code),
            message: status.map_or("", |status| &status.message),
            stages: notes.map_or(NO_STAGES, |notes| notes.stages),
            found: notes.and_then(|notes| notes.found),
            span: self.span,
        });
    }
}

//! A single gRPC call: header validation, and the three kinds of handlers.
//!
//! A dispatcher matches on [`Call::path`] and passes an async closure to [`Call::unary`], [`Call::server_stream`] or
//! [`Call::bidi`]. A unary call starts immediately in the connection's task, and is spawned as a task only if it has to
//! wait. It needs no task if its handler delegates the response (see [`Ending`]). A streaming call is always spawned.
//! Handlers are boxed, so that the code around them is compiled only once. The busiest methods are the exception.
//!
//! - A handler is not started after the client's deadline. A running handler is dropped when the deadline passes, and a
//!   cancelable one also when the client cancels. Work that must finish therefore cannot run in a handler.
//! - A streamed response waits for HTTP/2 flow control, so a client that does not read costs at most the stream's send
//!   buffer.
//!
//! **Source**: the order and messages of the header checks follow `internal/transport/http2_server.go` and `server.go`
//! in `google.golang.org/grpc`.

use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use gotext::quote;
use http2::Head;
use http2::server::Request;
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use tokio::time::{Instant, Sleep, sleep_until};

use super::admission;
use super::answering::{Answering, BoxedEnding, Ending, Running};
use super::bounds::{Hold, Kind};
use super::budget::{Permit, SMALL_DECODED_BYTES};
use super::half_closed::ClientEof;
use super::handle::ConnectionHandle;
use super::inner::InnerCall;
use super::message::{Accept, Answer, MessageReader, decode, unmarshalling_failed};
use super::metadata::{CallContext, parse_timeout};
use super::metrics::MethodId;
use super::observe::{Notes, ObservedCall};
use super::responses::Responses;
use super::shared::Shared;
use super::status::{Code, Status};
use super::stream::{Sink, Source, send_headers_only};
use super::task::begin;
use crate::top::{self, Tab};

/// How many copies of its request a long-running handler keeps.
const KEPT_COPIES: usize = 4;

type UnaryHandler =
    Box<dyn FnOnce(Bytes, CallContext) -> LocalBoxFuture<'static, Result<BoxedEnding, Status>>>;
type StreamHandler =
    Box<dyn FnOnce(RawRequests, CallContext, &mut Responses) -> LocalBoxFuture<'_, Result<(), Status>>>;

/// What happens to a unary handler when the client cancels the call.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnCancel {
    KeepRunning,
    Drop,
}

/// A call whose headers are valid and that has not been given to a handler yet.
pub struct Call {
    context: CallContext,
    body: Source,
    respond: Sink,
    gzip: bool,
    shared: Rc<Shared>,
    /// The permit for the request of an in-process call, which its caller has already read.
    permit: Option<Permit>,
}

impl Call {
    /// Validates the request headers. If they are invalid, sends the error response and returns `None`.
    pub(crate) fn accept(request: Request, shared: &Rc<Shared>) -> Option<Self> {
        let Request { head, body, respond } = request;
        let (body, respond) = (Source::Http2(body), Sink::Http2(respond));
        match check_head(&head) {
            Ok((deadline, gzip)) => Some(Self {
                context: CallContext { headers: head, deadline, peer: shared.peer.clone() },
                body,
                respond,
                gzip,
                shared: shared.clone(),
                permit: None,
            }),
            Err((http_status, status)) => {
                send_headers_only(respond, http_status, &status);
                None
            }
        }
    }

    /// Creates an in-process call.
    pub(crate) fn inner(context: CallContext, shared: &Rc<Shared>) -> (Self, InnerCall) {
        let (body, respond, inner) = InnerCall::open();
        (Self { context, body, respond, gzip: false, shared: shared.clone(), permit: None }, inner)
    }

    /// Makes an in-process call hold the permit for its request.
    pub(crate) fn with_permit(self, permit: Option<Permit>) -> Self {
        Self { permit, ..self }
    }

    /// Returns the method's path, `/<package>.<Service>/<Method>`.
    pub fn path(&self) -> &str {
        let path = self.context.headers.path();
        path.split_once('?').map_or(path, |(path, _)| path)
    }

    /// Returns the call's metadata, for dispatchers that route by it.
    pub fn context(&self) -> &CallContext {
        &self.context
    }

    /// Responds with only a status.
    pub fn refuse(self, status: &Status) {
        send_headers_only(self.respond, 200, status);
    }

    /// Asks the client to use a new connection for its next calls. Calls that have begun continue.
    pub(crate) fn release_connection(&self) {
        self.shared.is_released.set(true);
    }

    pub(crate) fn connection(&self) -> ConnectionHandle {
        ConnectionHandle(self.shared.clone())
    }

    /// Returns whether [`ConnectionHandle::release_when`] has been called for this call's connection.
    pub(crate) fn has_release_condition(&self) -> bool {
        self.shared.release_task.get().is_some()
    }

    /// Rejects a call to an unknown method. `known_service` says whether a service of the given name exists. The
    /// error then reports either an unknown method or an unknown service.
    pub fn refuse_unknown(self, known_service: impl FnOnce(&str) -> bool) {
        let path = self.path();
        let path = &path[..path.floor_char_boundary(MAX_ECHOED_BYTES)];
        let text = match path.strip_prefix('/').unwrap_or(path).rsplit_once('/') {
            None => format!("malformed method name: {}", quote(path)),
            Some((service, method)) if known_service(service) => {
                format!("unknown method {method} for service {service}")
            }
            Some((service, _)) => format!("unknown service {service}"),
        };
        self.refuse(&Status::new(Code::Unimplemented, text));
    }

    /// Runs a unary handler. The handler keeps running if the client cancels the call, which suits handlers that finish
    /// quickly.
    pub fn unary<Req, Res, H>(self, method: MethodId, handler: H)
    where
        Req: Message + Default + 'static,
        Res: Ending + 'static,
        H: AsyncFnOnce(Req, CallContext) -> Result<Res, Status> + 'static,
    {
        self.begin_boxed(method, OnCancel::KeepRunning, box_unary(handler));
    }

    /// Like [`Call::unary`], but saves three allocations per call. Each use compiles the call path again.
    ///
    /// `measure` may refuse the request before it is decoded. Otherwise it returns the memory that decoding will take.
    pub(crate) fn unary_unboxed<Req, Res, H>(self, method: MethodId, measure: impl Measure, handler: H)
    where
        Req: Message + Default + 'static,
        Res: Ending + 'static,
        H: AsyncFnOnce(Req, CallContext) -> Result<Res, Status> + 'static,
    {
        let start = move |message, context| Ok(handler(decode(message)?, context));
        begin(self.run_unary(method, OnCancel::KeepRunning, measure, start));
    }

    pub(crate) fn client_eof(&self) -> ClientEof {
        self.shared.client_eof.get().cloned().unwrap_or_default()
    }

    /// Like [`Call::unary`], but drops the handler if the client cancels the call.
    pub fn unary_cancelable<Req, Res, H>(self, method: MethodId, handler: H)
    where
        Req: Message + Default + 'static,
        Res: Answer + 'static,
        H: AsyncFnOnce(Req, CallContext) -> Result<Res, Status> + 'static,
    {
        self.begin_boxed(method, OnCancel::Drop, box_unary(handler));
    }

    fn begin_boxed(self, method: MethodId, on_cancel: OnCancel, handler: UnaryHandler) {
        begin(self.run_unary(method, on_cancel, measure_texts, move |message, context| {
            Ok(handler(message, context))
        }));
    }

    /// Reads the request, runs the future that `start` makes of it, and responds.
    async fn run_unary<Res, F>(
        self,
        method: MethodId,
        on_cancel: OnCancel,
        measure: impl Measure,
        start: impl FnOnce(Bytes, CallContext) -> Result<F, Status>,
    ) where
        Res: Ending,
        F: Future<Output = Result<Res, Status>>,
    {
        let Self { context, body, mut respond, gzip, shared, mut permit } = self;
        let accept = Accept { max_bytes: shared.max_receive_bytes, gzip };
        let mut running = Running::start(shared, method, true);
        let mut tab = Tab::NEW;
        let observed = ObservedCall::begin(running.observation(), &context);
        let mut timer = Timer::new(context.deadline);
        let outcome = if timer.has_expired() {
            Notes::forget();
            Some(Err(Status::deadline_exceeded()))
        } else {
            let mut work = pin!(async {
                if let Some(bounds) = &running.shared.bounds {
                    bounds.check(Kind::Call, running.shared.in_flight.get() - 1)?;
                }

                let reader = MessageReader::new(body, accept);
                let message = read_only_message(reader, &running.shared, &mut permit).await?;
                let _hold = if on_cancel == OnCancel::Drop {
                    // Such a call may wait for hours, for example for a lock.
                    permit = None;
                    Some(Hold::new(
                        running.shared.bounds.as_ref(),
                        Kind::Waiter,
                        KEPT_COPIES * message.len(),
                    )?)
                } else {
                    None
                };
                running.metrics().received(method);
                running.metrics().bytes_received(message.len());
                top::note_received(message.len());

                let decoded_bytes = measure(&message)?;
                if decoded_bytes > SMALL_DECODED_BYTES {
                    Box::pin(admission::admit_decoded(
                        &running.shared,
                        message.len(),
                        decoded_bytes,
                        &mut permit,
                    ))
                    .await?;
                }

                if let Some(observed) = &observed {
                    observed.keep(&message);
                }
                let handling = start(message, context)?;
                handling.await
            });
            poll_fn(|cx| {
                Notes::forget();
                if let Poll::Ready(outcome) = tab.during(|| work.as_mut().poll(cx)) {
                    return Poll::Ready(Some(outcome));
                }
                if timer.poll_expired(cx) {
                    return Poll::Ready(Some(Err(Status::deadline_exceeded())));
                }
                if on_cancel == OnCancel::Drop && respond.poll_gone(cx).is_ready() {
                    return Poll::Ready(None);
                }
                Poll::Pending
            })
            .await
        };
        running.settle(&mut tab);
        let call = Answering { running, observed, respond, _permit: permit };
        match outcome {
            Some(Ok(ending)) => ending.end(call),
            Some(Err(status)) => call.refuse(&status, Notes::left()),
            None => call.cancel(),
        }
    }

    /// Runs a handler that receives one request and sends a stream of responses.
    pub fn server_stream<Req, H>(self, method: MethodId, handler: H)
    where
        Req: Message + Default + 'static,
        H: AsyncFnOnce(Req, CallContext, &mut Responses) -> Result<(), Status> + 'static,
    {
        self.spawn_stream(method, async move |requests: RawRequests, context, responses: &mut Responses| {
            let RawRequests { reader, shared, mut buffer } = requests;
            let message = read_only_message(reader, &shared, &mut None).await?;
            buffer.resize_buffer(KEPT_COPIES * message.len())?;

            shared.metrics.received(method);
            shared.metrics.bytes_received(message.len());
            top::note_received(message.len());
            handler(decode(message)?, context, responses).await
        });
    }

    /// Runs a handler with independent streams of requests and responses.
    pub fn bidi<Req, H>(self, method: MethodId, handler: H)
    where
        Req: Message + Default + 'static,
        H: AsyncFnOnce(Requests<Req>, CallContext, &mut Responses) -> Result<(), Status> + 'static,
    {
        self.spawn_stream(method, async move |raw: RawRequests, context, responses: &mut Responses| {
            let requests = Requests { raw, method, message: std::marker::PhantomData };
            handler(requests, context, responses).await
        });
    }

    fn spawn_stream<H>(self, method: MethodId, handler: H)
    where
        H: AsyncFnOnce(RawRequests, CallContext, &mut Responses) -> Result<(), Status> + 'static,
    {
        self.spawn_boxed_stream(
            method,
            Box::new(move |requests, context, responses| Box::pin(handler(requests, context, responses))),
        );
    }

    fn spawn_boxed_stream(self, method: MethodId, handler: StreamHandler) {
        let kind = if self.path().ends_with("/LeaseKeepAlive") { Kind::RenewalStream } else { Kind::Stream };
        let hold = match Hold::new(self.shared.bounds.as_ref(), kind, 0) {
            Ok(hold) => hold,
            // Go's client ends its watches for good after `ResourceExhausted`, although another member may have room.
            Err(status) if self.context.repeats_refused_calls() => {
                return self.refuse(&Status { code: Code::Unavailable, ..status });
            }
            Err(status) => return self.refuse(&status),
        };

        let Self { context, body, respond, gzip, shared, .. } = self;
        tokio::task::spawn_local(async move {
            let _hold = hold;
            let mut running = Running::start(shared.clone(), method, false);
            let observed = ObservedCall::begin(running.observation(), &context);
            let accept = Accept { max_bytes: shared.max_receive_bytes, gzip };
            let requests = RawRequests {
                reader: MessageReader::new(body, accept),
                shared: shared.clone(),
                buffer: Hold::empty(shared.bounds.as_ref(), Kind::StreamBuffer),
            };
            let mut responses = Responses::new(respond, method, shared.clone());
            let mut timer = Timer::new(context.deadline);
            let outcome = if timer.has_expired() {
                Err(Status::deadline_exceeded())
            } else {
                let mut handler = handler(requests, context, &mut responses);
                let mut tab = Tab::NEW;
                poll_fn(|cx| {
                    let polled = tab.during(|| handler.as_mut().poll(cx));
                    running.settle(&mut tab);
                    match polled {
                        Poll::Pending if timer.poll_expired(cx) => {
                            Poll::Ready(Err(Status::deadline_exceeded()))
                        }
                        poll => poll,
                    }
                })
                .await
            };
            if let Some(observed) = observed {
                observed.end_stream(running.observation(), outcome.as_ref().err());
            }
            running.end(responses.finish(outcome));
        });
    }
}

/// Returns the memory that an encoded request will take once it is decoded, apart from its keys and values.
pub(crate) trait Measure: FnOnce(&[u8]) -> Result<usize, Status> + 'static {}

impl<F: FnOnce(&[u8]) -> Result<usize, Status> + 'static> Measure for F {}

/// The [`Measure`] of a request that takes no more memory than its size suggests.
pub(crate) fn unmeasured(_: &[u8]) -> Result<usize, Status> {
    Ok(0)
}

/// The [`Measure`] of a request that may have a list of texts, such as peer URLs. An empty one takes two bytes when encoded.
fn measure_texts(mut message: &[u8]) -> Result<usize, Status> {
    // The list may have twice the capacity that it needs, and the record in the server log has a copy.
    const BYTES_PER_FIELD: usize = 3 * size_of::<String>();

    let mut bytes = 0;
    while !message.is_empty() {
        let (number, wire_type) = decode_key(&mut message).map_err(unmarshalling_failed)?;
        skip_field(wire_type, number, &mut message, DecodeContext::default())
            .map_err(unmarshalling_failed)?;
        bytes += BYTES_PER_FIELD;
    }
    Ok(bytes)
}

fn box_unary<Req, Res, H>(handler: H) -> UnaryHandler
where
    Req: Message + Default + 'static,
    Res: Ending + 'static,
    H: AsyncFnOnce(Req, CallContext) -> Result<Res, Status> + 'static,
{
    Box::new(move |message, context| {
        Box::pin(async move { handler(decode(message)?, context).await.map(BoxedEnding::new) })
    })
}

/// The HTTP status and the gRPC status of a rejected call.
type Refusal = (u16, Status);

/// The maximum number of bytes of a request header that an error message quotes. Without this limit, a client could
/// make the server buffer a lot of data cheaply: with HPACK compression, a request of a few bytes can repeat a 4 KiB
/// header, and thousands of error responses that quote it could be waiting to be sent.
const MAX_ECHOED_BYTES: usize = 256;

fn echoed(value: &[u8]) -> &[u8] {
    &value[..value.len().min(MAX_ECHOED_BYTES)]
}

/// Validates the headers in the same order as gRPC-Go. Returns the deadline and whether requests may use gzip.
fn check_head(head: &Head) -> Result<(Option<Instant>, bool), Refusal> {
    let content_type = head.get("content-type").unwrap_or_default();
    if content_type != b"application/grpc" && !is_grpc_content_type(content_type) {
        let text = format!("invalid gRPC request content-type {}", quote(echoed(content_type)));
        return Err((415, Status::new(Code::InvalidArgument, text)));
    }
    let deadline = match head.get("grpc-timeout") {
        None => None,
        Some(value) => match parse_timeout(echoed(value)) {
            // A timeout that overflows the clock means no deadline.
            Ok(timeout) => Instant::now().checked_add(timeout),
            Err(reason) => {
                let text = format!("malformed grpc-timeout: {reason}");
                return Err((400, Status::new(Code::Internal, text)));
            }
        },
    };
    if head.method() != b"POST" {
        let method = quote(echoed(head.method()));
        let text = format!("Received a HEADERS frame with :method {method} which should be POST");
        return Err((405, Status::new(Code::Internal, text)));
    }
    let gzip = match head.get("grpc-encoding") {
        None | Some(b"identity" | b"") => false,
        Some(b"gzip") => true,
        Some(other) => {
            let text =
                format!("grpc: Decompressor is not installed for grpc-encoding {}", quote(echoed(other)));
            return Err((200, Status::new(Code::Unimplemented, text)));
        }
    };
    Ok((deadline, gzip))
}

fn is_grpc_content_type(content_type: &[u8]) -> bool {
    match content_type.strip_prefix(b"application/grpc") {
        Some(rest) => matches!(rest.first(), None | Some(b'+' | b';')),
        None => false,
    }
}

/// Reads the single request message of a unary call.
async fn read_only_message(
    mut reader: MessageReader,
    shared: &Shared,
    permit: &mut Option<Permit>,
) -> Result<Bytes, Status> {
    let budget = shared.budget.as_ref().filter(|_| !reader.is_inner());
    let message = match budget {
        None => reader.next().await,
        Some(budget) => admission::read(&mut reader, budget, permit).await,
    };
    match message {
        Some(message) => message,
        None => Err(Status::new(Code::Internal, "unexpected EOF")),
    }
}

/// The client's deadline. The timer is started only when the handler first has to wait.
struct Timer {
    deadline: Option<Instant>,
    sleep: Option<std::pin::Pin<Box<Sleep>>>,
}

impl Timer {
    fn new(deadline: Option<Instant>) -> Self {
        Self { deadline, sleep: None }
    }

    /// Returns whether the deadline has already passed, in which case the handler is not started.
    fn has_expired(&self) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= Instant::now())
    }

    fn poll_expired(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(deadline) = self.deadline else { return false };
        let sleep = self.sleep.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        sleep.as_mut().poll(cx).is_ready()
    }
}

struct RawRequests {
    reader: MessageReader,
    shared: Rc<Shared>,
    buffer: Hold,
}

/// The request stream of a call.
pub struct Requests<Req> {
    raw: RawRequests,
    method: MethodId,
    message: std::marker::PhantomData<fn() -> Req>,
}

impl<Req: Message + Default> Requests<Req> {
    /// Returns the next request, or `None` when the client has closed its side. Cancel-safe.
    pub async fn next(&mut self) -> Option<Result<Req, Status>> {
        poll_fn(|cx| self.poll_next(cx)).await
    }

    /// The polling form of [`Requests::next`], for handlers that wait for several events.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Req, Status>>> {
        let polled = self.raw.reader.poll_next(cx);
        self.raw.buffer.resize_buffer(self.raw.reader.partial_len())?;

        let message = ready!(polled);
        // Count a received message even if this read found the end of the stream, because etcd's metrics do so.
        self.raw.shared.metrics.received(self.method);
        if let Some(Ok(message)) = &message {
            self.raw.shared.metrics.bytes_received(message.len());
            top::note_received(message.len());
        }
        Poll::Ready(message.map(|message| decode(message?)))
    }
}

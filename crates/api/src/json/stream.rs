//! Streaming calls over HTTP. Each response is one line of a body of unknown length.
//!
//! The response headers are delayed until the first message, so that an early error still gets the right HTTP status.
//! After that, one local task copies lines from the call to the body. For methods with a request stream, a second task
//! copies values from the request body to the call. Both tasks end with the response body.
//!
//! When the member stops, a call that has an end is finished. Every other call gets a last line with `Unavailable`.

use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http::header::HeaderValue;
use http::{Response, StatusCode};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use json_api::answer::Generation;
use json_api::values::Values;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

use super::upload::Upload;
use super::{
    GRPC_CONTENT_TYPE, PendingCall, Target, first_message, http_status, max_json_bytes, next_response,
    refusal, send_only, typed,
};
use crate::error::Error;
use crate::grpc::{
    Caller, Code, Hold, HttpBody, InnerCall, InnerRequests, Pace, RequestBody, Status, guarded,
};
use crate::member::Member;
use crate::services::EtcdService;
use crate::services::methods::path;

/// The number of lines buffered for the connection. It is small, so that a slow client applies backpressure to the
/// handler.
const BUFFERED_LINES: usize = 4;

/// The rate at which a client must read a large line while other calls wait for memory.
const LINE_BYTES_PER_SECOND: u64 = 512 << 10;

/// The maximum number of body bytes that are drained after an invalid value.
const DISCARDED_BYTES: usize = 256 << 10;

/// How long a stopping member waits for the end of a request body, after which it no longer expects one.
const BODY_END_TIMEOUT: Duration = Duration::from_secs(1);

/// Aborts a task on drop.
pub(super) struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Serves a method that takes a stream of requests.
pub(super) async fn bidirectional<M: Member>(
    service: &Rc<EtcdService<M>>,
    pending: PendingCall,
    body: RequestBody,
    caller: Caller,
) -> Response<HttpBody> {
    let target = pending.target;
    let mut values = Values::default();
    let mut upload = Upload::stream(body, &caller);
    let first = match target.generation {
        // The gateway of etcd 3.5 waits for the first message before it starts the call.
        Generation::First => {
            let most = caller.max_receive_bytes();
            match first_message(target, &mut upload, &mut values, most, Code::Unknown).await {
                Ok(first) => first,
                Err(status) => return refusal(&status, target.generation),
            }
        }
        Generation::Second => None,
    };
    let (body, _) = upload.into_parts();
    let mut call = pending.call(service, &caller);
    let (gone, client) = client();
    let pump = call.requests().map(|requests| {
        let incoming = Incoming { target, body, first, values, buffer: caller.stream_buffer() };
        let carry = incoming.carry(requests, caller.clone(), gone);
        AbortOnDrop(tokio::task::spawn_local(carry).abort_handle())
    });
    answer(call, target, pump, client, caller).await
}

/// Serves a method that takes one request and returns a stream.
pub(super) async fn responses(
    mut call: InnerCall,
    target: Target,
    message: Vec<u8>,
    caller: Caller,
) -> Response<HttpBody> {
    send_only(&mut call, message).await;
    let (_, client) = client();
    answer(call, target, None, client, caller).await
}

/// Lets the task that reads the request body report that the client has disconnected, has sent more than the member
/// has memory for, or keeps the body open while the member stops. Dropping this value reports nothing.
struct Gone(oneshot::Sender<Status>);

/// Receives the report that the client has disconnected.
struct Client(oneshot::Receiver<Status>);

fn client() -> (Gone, Client) {
    let (sender, receiver) = oneshot::channel();
    (Gone(sender), Client(receiver))
}

impl Gone {
    fn report(self, status: Status) {
        // Sending fails only if the response has already ended.
        let _ = self.0.send(status);
    }
}

impl Client {
    /// Waits until the task that reads the request body reports that the client has disconnected. If that task ends
    /// without such a report, this future never completes.
    async fn gone(&mut self) -> Status {
        if !self.0.is_terminated()
            && let Ok(status) = (&mut self.0).await
        {
            return status;
        }
        std::future::pending().await
    }
}

/// The request stream from the client.
struct Incoming {
    target: Target,
    body: RequestBody,
    /// The first message, if it has already been read. The body data that followed that message is buffered in
    /// `values`.
    first: Option<Vec<u8>>,
    values: Values,
    buffer: Hold,
}

impl Incoming {
    /// Forwards the JSON values in the body as requests, until a value is invalid or the body ends. As in etcd, either
    /// event closes the request stream without an error. The rest of the body is then read and discarded, because on
    /// HTTP/1 that is the only way to notice a disconnect.
    async fn carry(mut self, requests: InnerRequests, caller: Caller, gone: Gone) {
        let is_too_late = async {
            caller.stopping().await;
            tokio::time::sleep(BODY_END_TIMEOUT).await;
        };
        let outcome = tokio::select! {
            biased;
            () = is_too_late => Err(Error::Stopped.status()),
            outcome = self.carry_values(requests, max_json_bytes(caller.max_receive_bytes())) => outcome,
        };

        self.values = Values::default();
        drop(self.buffer);
        if let Err(status) = outcome {
            return gone.report(status);
        }

        let mut left = DISCARDED_BYTES;
        loop {
            match self.body.frame().await {
                None => return,
                Some(Ok(frame)) if frame.data_ref().map_or(0, Bytes::len) <= left => {
                    left -= frame.data_ref().map_or(0, Bytes::len);
                }
                // Either reading failed, or the client keeps sending more data than the server is willing to discard.
                // Treat both as a disconnect.
                Some(Ok(_) | Err(_)) => return gone.report(Status::canceled()),
            }
        }
    }

    async fn carry_values(&mut self, mut requests: InnerRequests, max_bytes: usize) -> Result<(), Status> {
        if let Some(first) = self.first.take()
            && requests.send(&first).await.is_err()
        {
            return Ok(());
        }
        let mut has_ended = false;
        loop {
            self.buffer.resize_buffer(self.values.held())?;
            let next = if has_ended { self.values.finish() } else { self.values.next_value() };
            match next {
                Ok(Some(value)) => {
                    let Ok(message) = self.target.decode(&value) else { break };
                    if requests.send(&message).await.is_err() {
                        return Ok(());
                    }
                }
                Ok(None) if !has_ended && self.values.held() <= max_bytes => match self.body.frame().await {
                    Some(Ok(frame)) => {
                        self.values.push(frame.data_ref().map(Bytes::as_ref).unwrap_or_default());
                    }
                    Some(Err(_)) => return Ok(()),
                    None => has_ended = true,
                },
                Ok(None) | Err(_) => break,
            }
        }

        requests.close();
        Ok(())
    }
}

async fn answer(
    mut call: InnerCall,
    target: Target,
    pump: Option<AbortOnDrop>,
    mut client: Client,
    caller: Caller,
) -> Response<HttpBody> {
    let first = tokio::select! {
        biased;
        status = client.gone() => Some(Err(status)),
        first = next_line(&mut call, target, &caller) => first,
        status = interruption(target, &caller) => Some(Err(status)),
    };
    let (status, starts_ok) = match &first {
        Some(Err(status)) => (http_status(status, target.generation), false),
        Some(Ok(_)) | None => (StatusCode::OK, true),
    };
    let is_empty = first.is_none();
    // A line can have several megabytes, which a member with a memory limit must not hold several times per stream.
    let (lines, receiver) = mpsc::channel(if caller.budget().is_some() { 1 } else { BUFFERED_LINES });
    tokio::task::spawn_local(async move {
        let _pump = pump;
        carry_lines(call, target, first, lines, client, caller).await;
    });
    let frames = ReceiverStream::new(receiver).map(|line: Bytes| Ok::<_, Infallible>(Frame::data(line)));
    let body = StreamBody::new(frames).boxed_unsync();
    if is_empty && target.generation == Generation::Second {
        return Response::new(body);
    }
    let mut response = typed(status, body);
    if starts_ok && !is_empty {
        response.headers_mut().insert(GRPC_CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    }
    response
}

/// Completes when the member stops, if the call would never end by itself.
async fn interruption(target: Target, caller: &Caller) -> Status {
    match target.route.method.as_str() {
        path::WATCH | path::OBSERVE => caller.stopping().await,
        _ => std::future::pending().await,
    }
    Error::Stopped.status()
}

/// One response as JSON.
struct Line {
    text: Bytes,
    pace: Option<Pace>,
}

impl Line {
    /// Passes the line to the connection. Returns `None` if the client has gone or reads too slowly.
    async fn send(self, lines: &mpsc::Sender<Bytes>) -> Option<()> {
        let Some(mut pace) = self.pace else { return lines.send(self.text).await.ok() };

        // Some clients expect one HTTP chunk per line. The line is therefore not split, and only its end shows progress.
        let allowance = Duration::from_secs(self.text.len() as u64 / LINE_BYTES_PER_SECOND);
        let (guard, mut written) = oneshot::channel::<()>();
        pace.wait(lines.send(guarded(self.text, guard))).await.ok()?.ok()?;
        match tokio::time::timeout(allowance, &mut written).await {
            Ok(_) => Some(()),
            Err(_) => pace.wait(written).await.ok().map(drop),
        }
    }
}

/// Returns the next line or the call's error, or `None` if the call ended successfully.
async fn next_line(call: &mut InnerCall, target: Target, caller: &Caller) -> Option<Result<Line, Status>> {
    match next_response(call, caller.budget()).await {
        (Some(wire), pace) => Some(target.to_line(wire).await.map(|text| Line { text, pace })),
        (None, _) => call.outcome().err().map(Err),
    }
}

async fn carry_lines(
    mut call: InnerCall,
    target: Target,
    first: Option<Result<Line, Status>>,
    lines: mpsc::Sender<Bytes>,
    mut client: Client,
    caller: Caller,
) {
    let mut next = first;
    loop {
        match next {
            None => return,
            Some(Ok(line)) => {
                if line.send(&lines).await.is_none() {
                    if !lines.is_closed() {
                        caller.abort();
                    }
                    return;
                }
            }
            Some(Err(status)) => {
                let line = target.generation.error_line(status.code as u8, &status.message);
                // Sending fails only if the client has gone.
                let _ = lines.send(line.into()).await;
                return;
            }
        }
        let line = async {
            // Convert the next message only when the connection can take it.
            drop(lines.reserve().await.ok()?);
            next_line(&mut call, target, &caller).await
        };
        next = tokio::select! {
            biased;
            () = lines.closed() => return,
            status = client.gone() => (status.code != Code::Canceled).then_some(Err(status)),
            status = interruption(target, &caller) => Some(Err(status)),
            next = line => next,
        };
    }
}

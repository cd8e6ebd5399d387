//! Streaming calls over HTTP. Each response is one line of a body of unknown length.
//!
//! The response headers are delayed until the first message, so that an early error still gets the right HTTP status.
//! After that, one local task copies lines from the call to the body. For methods with a request stream, a second task
//! copies values from the request body to the call. Both tasks end with the response body.

use std::convert::Infallible;
use std::rc::Rc;

use bytes::Bytes;
use gateway::answer::Generation;
use gateway::values::Values;
use http::header::HeaderValue;
use http::{Response, StatusCode};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

use super::upload::Upload;
use super::{
    GRPC_CONTENT_TYPE, PendingCall, Target, first_message, http_status, max_json_bytes, refusal, send_only,
    typed,
};
use crate::grpc::{Caller, Code, HttpBody, InnerCall, InnerRequests, RequestBody, Status};
use crate::member::Member;
use crate::services::EtcdService;

/// The number of lines buffered for the connection. It is small, so that a slow client applies backpressure to the
/// handler.
const BUFFERED_LINES: usize = 4;

/// The maximum number of body bytes that are drained after an invalid value.
const DISCARDED_BYTES: usize = 256 << 10;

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
    let mut upload = Upload::stream(body);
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
        let incoming = Incoming { target, body, first, values };
        let carry = incoming.carry(requests, max_json_bytes(caller.max_receive_bytes()), gone);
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

/// Lets the task that reads the request body report that the client has disconnected. Only an explicit call of
/// `report` counts as a disconnect; dropping this value does not.
struct Gone(oneshot::Sender<()>);

/// Receives the report that the client has disconnected.
struct Client(oneshot::Receiver<()>);

fn client() -> (Gone, Client) {
    let (sender, receiver) = oneshot::channel();
    (Gone(sender), Client(receiver))
}

impl Gone {
    fn report(self) {
        // Sending fails only if the response has already ended.
        let _ = self.0.send(());
    }
}

impl Client {
    /// Waits until the task that reads the request body reports that the client has disconnected. If that task ends
    /// without such a report, this future never completes.
    async fn gone(&mut self) {
        if self.0.is_terminated() || (&mut self.0).await.is_err() {
            std::future::pending().await
        }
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
}

impl Incoming {
    /// Forwards the JSON values in the body as requests, until a value is invalid or the body ends. As in etcd, either
    /// event closes the request stream without an error. The rest of the body is then read and discarded, because on
    /// HTTP/1 that is the only way to notice a disconnect.
    async fn carry(mut self, requests: InnerRequests, max_bytes: usize, gone: Gone) {
        self.carry_values(requests, max_bytes).await;
        let mut left = DISCARDED_BYTES;
        loop {
            match self.body.frame().await {
                None => return,
                Some(Ok(frame)) if frame.data_ref().map_or(0, Bytes::len) <= left => {
                    left -= frame.data_ref().map_or(0, Bytes::len);
                }
                // Either reading failed, or the client keeps sending more data than the server is willing to discard.
                // Treat both as a disconnect.
                Some(Ok(_) | Err(_)) => return gone.report(),
            }
        }
    }

    async fn carry_values(&mut self, mut requests: InnerRequests, max_bytes: usize) {
        if let Some(first) = self.first.take()
            && requests.send(&first).await.is_err()
        {
            return;
        }
        let mut has_ended = false;
        loop {
            let next = if has_ended { self.values.finish() } else { self.values.next_value() };
            match next {
                Ok(Some(value)) => {
                    let Ok(message) = self.target.decode(&value) else { return requests.close() };
                    if requests.send(&message).await.is_err() {
                        return;
                    }
                }
                Ok(None) if !has_ended && self.values.held() <= max_bytes => match self.body.frame().await {
                    Some(Ok(frame)) => {
                        self.values.push(frame.data_ref().map(Bytes::as_ref).unwrap_or_default());
                    }
                    Some(Err(_)) => return,
                    None => has_ended = true,
                },
                Ok(None) | Err(_) => return requests.close(),
            }
        }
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
        first = next_line(&mut call, target) => first,
        () = client.gone() => Some(Err(Status::canceled())),
        () = caller.stopping() => Some(Err(Status::canceled())),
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

/// Returns the next line or the call's error, or `None` if the call ended successfully.
async fn next_line(call: &mut InnerCall, target: Target) -> Option<Result<Bytes, Status>> {
    match call.next().await {
        Some(wire) => Some(target.to_line(wire).await),
        None => call.outcome().err().map(Err),
    }
}

async fn carry_lines(
    mut call: InnerCall,
    target: Target,
    first: Option<Result<Bytes, Status>>,
    lines: mpsc::Sender<Bytes>,
    mut client: Client,
    caller: Caller,
) {
    let mut next = first;
    loop {
        match next {
            None => return,
            Some(Ok(line)) => {
                if lines.send(line).await.is_err() {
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
            next_line(&mut call, target).await
        };
        next = tokio::select! {
            biased;
            () = lines.closed() => return,
            () = client.gone() => return,
            next = line => next,
            () = caller.stopping() => return,
        };
    }
}

//! The JSON gateway over WebSocket. Each message from the client is a JSON value, and each response line is sent as one
//! message.
//!
//! The handshake is a GET, but the call is treated as a POST. Browsers cannot set headers on a WebSocket, so the auth
//! token is sent as the second subprotocol (`Bearer, <token>`) or in a cookie named `token`. The connection is closed
//! when the call ends.
//!
//! A method that takes one request is answered immediately. etcd waits for the client to close the connection first,
//! and therefore never responds.
//!
//! **Source**: `tmc/grpc-websocket-proxy` as etcd configures it; `gorilla/websocket` for handshake errors.

use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::header::{
    AUTHORIZATION, CONNECTION, COOKIE, HeaderName, HeaderValue, ORIGIN, REFERER, SEC_WEBSOCKET_ACCEPT,
    SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http2::Head;
use hyper_util::rt::TokioIo;
use json_api::answer::Generation;
use json_api::routes;
use json_api::values::Values;
use json_api::websocket::{self, CLOSE_NORMAL, CLOSE_TOO_BIG, Event, FrameError, Frames, derive_accept_key};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::{PendingCall, Target, generation, max_json_bytes, metadata, next_response};
use crate::grpc::{
    Budget, Caller, Code, Hold, HttpBody, InnerCall, InnerRequests, Pace, RequestBody, Status,
};
use crate::http::{body, error, unescape_path};
use crate::member::Member;
use crate::services::EtcdService;

/// The length of the base64-encoded `Sec-WebSocket-Key`.
const KEY_LEN: usize = 24;
/// The size of the read buffer.
const READ_BYTES: usize = 16 << 10;
/// The number of control frames that may be queued while a response is being written.
const QUEUED_CONTROL_FRAMES: usize = 4;
/// A client that reads nothing for this long, while data is waiting for it, is disconnected.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns whether a request asks for an upgrade to WebSocket.
pub(super) fn is_wanted<B>(request: &Request<B>) -> bool {
    lists(request.headers(), &CONNECTION, "upgrade") && lists(request.headers(), &UPGRADE, "websocket")
}

/// Returns whether a comma-separated header contains `word`, ignoring case.
fn lists(headers: &HeaderMap, name: &HeaderName, word: &str) -> bool {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|item| item.trim().eq_ignore_ascii_case(word))
}

/// Responds to the handshake, and arranges for the upgraded connection to serve the call.
pub(super) fn accept<M: Member>(
    service: &Rc<EtcdService<M>>,
    path: &str,
    mut request: Request<RequestBody>,
    caller: &Caller,
) -> Response<HttpBody> {
    let key = request.headers().get(SEC_WEBSOCKET_KEY).and_then(|key| key.to_str().ok());
    let status = match key {
        _ if request.method() != Method::GET => Err(StatusCode::METHOD_NOT_ALLOWED),
        _ if !lists(request.headers(), &SEC_WEBSOCKET_VERSION, "13") => Err(StatusCode::BAD_REQUEST),
        Some(key) if key.len() == KEY_LEN && key.ends_with("==") => Ok(derive_accept_key(key.as_bytes())),
        // The gateway of etcd 3.5 accepts any non-empty key.
        Some(key) if !key.is_empty() && generation(service) == Generation::First => {
            Ok(derive_accept_key(key.as_bytes()))
        }
        _ => Err(StatusCode::BAD_REQUEST),
    };
    let accepted = match status {
        Ok(accepted) => accepted,
        Err(status) => {
            let mut refusal = error(status, status.canonical_reason().unwrap_or_default());
            refusal.headers_mut().insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
            return refusal;
        }
    };
    let mut response = Response::new(body(""));
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.extend(HeaderValue::from_str(&accepted).ok().map(|value| (SEC_WEBSOCKET_ACCEPT, value)));
    if subprotocol(request.headers()).starts_with("Bearer") {
        headers.insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("Bearer"));
    }
    let route = routes::find(&unescape_path(path));
    let forwarded = forwarded(request.headers());
    let upgrade = hyper::upgrade::on(&mut request);
    let (service, call_maker) = (service.clone(), caller.clone());
    caller.take_over(async move {
        // The upgrade fails only if the connection was lost.
        if let Ok(upgraded) = upgrade.await {
            let io = TokioIo::new(upgraded);
            let generation = generation(&service);
            let Some(route) = route else { return refuse(io, generation).await };
            let target = Target { route, generation };
            let head = metadata::pairs(Head::request("POST", "http", "", &route.method), &forwarded);
            let call = PendingCall { target, head, deadline: None }.call(&service, &call_maker);
            let limits = Limits {
                max_bytes: max_json_bytes(call_maker.max_receive_bytes()),
                budget: call_maker.budget().cloned(),
                buffer: call_maker.stream_buffer(),
            };
            serve(io, target, call, limits).await;
        }
    });
    response
}

fn subprotocol(headers: &HeaderMap) -> &str {
    headers.get(SEC_WEBSOCKET_PROTOCOL).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Returns the headers that are passed on to the call.
fn forwarded(headers: &HeaderMap) -> HeaderMap {
    let mut forwarded = HeaderMap::new();
    for name in [ORIGIN, REFERER] {
        if let Some(value) = headers.get(&name) {
            forwarded.insert(name, value.clone());
        }
    }
    let from_protocol = subprotocol(headers).split_once("Bearer,").map(|(_, token)| token.trim_matches(' '));
    let cookies = headers.get_all(COOKIE).iter().filter_map(|value| value.to_str().ok());
    let from_cookie = cookies
        .flat_map(|cookies| cookies.split(';'))
        .find_map(|cookie| cookie.trim().strip_prefix("token="));
    if let Some(token) = from_cookie.or(from_protocol)
        && let Ok(value) = HeaderValue::from_str(&format!("Bearer {token}"))
    {
        forwarded.insert(AUTHORIZATION, value);
    }
    forwarded
}

/// Reports an unknown path and closes the connection.
async fn refuse(mut io: impl AsyncWrite + Unpin, generation: Generation) {
    let json = match generation {
        Generation::First => b"Not Found".to_vec(),
        Generation::Second => generation.error(Code::NotFound as u8, "Not Found"),
    };
    let bytes = [websocket::text(&json), websocket::close(CLOSE_NORMAL)].concat();
    let _ = write(&mut io, &bytes, None).await;
}

/// A control frame that the reading side asks the writing side to send.
enum Control {
    /// The reply to a ping.
    Frame(Vec<u8>),
    /// The close frame, which ends the connection.
    Last(Vec<u8>),
}

enum ReadingEnd {
    /// The client has disconnected.
    Gone,
    /// The close frame has been queued for the writing side.
    CloseQueued,
}

/// The limits on the memory of one connection.
struct Limits {
    /// The size limit of an incomplete JSON value.
    max_bytes: usize,
    budget: Option<Arc<Budget>>,
    buffer: Hold,
}

/// Forwards messages between the WebSocket and the gRPC call until either of them ends.
///
/// Reading and writing run concurrently. A single loop could deadlock: it could wait for the call to accept a
/// request, while the call waits for the loop to take a response. Memory use is bounded, because the only buffers are
/// the call's queues and up to [`QUEUED_CONTROL_FRAMES`] small frames.
async fn serve(io: impl AsyncRead + AsyncWrite, target: Target, mut call: InnerCall, limits: Limits) {
    let Limits { max_bytes, budget, buffer } = limits;
    let (reader, writer) = tokio::io::split(io);
    let (controls, queued) = mpsc::channel(QUEUED_CONTROL_FRAMES);
    let incoming = Incoming {
        target,
        values: Values::default(),
        requests: call.requests(),
        frames: Frames::new(max_bytes),
        max_bytes,
        buffer,
        unframed_bytes: 0,
    };
    let mut reading = pin!(read_all(reader, incoming, controls));
    let mut writing = pin!(write_all(writer, target, call, queued, budget));
    tokio::select! {
        end = &mut reading => if let ReadingEnd::CloseQueued = end {
            writing.await;
        },
        () = &mut writing => {}
    }
}

/// Reads from the client until it disconnects or the connection must be closed.
async fn read_all(
    mut reader: impl AsyncRead + Unpin,
    mut incoming: Incoming,
    controls: mpsc::Sender<Control>,
) -> ReadingEnd {
    let mut buffer = BytesMut::with_capacity(READ_BYTES);
    loop {
        match reader.read_buf(&mut buffer).await {
            Ok(0) | Err(_) => return ReadingEnd::Gone,
            Ok(_) => incoming.frames.push(&buffer),
        }
        incoming.unframed_bytes += buffer.len();
        buffer.clear();
        if let Err(last) = incoming.take(&controls).await {
            // Sending fails only if the writing side has already ended.
            let _ = controls.send(Control::Last(last)).await;
            return ReadingEnd::CloseQueued;
        }
    }
}

/// Writes the call's responses and the reading side's control frames until either source ends.
async fn write_all(
    mut writer: impl AsyncWrite + Unpin,
    target: Target,
    mut call: InnerCall,
    mut controls: mpsc::Receiver<Control>,
    budget: Option<Arc<Budget>>,
) {
    let last = loop {
        let (bytes, pace) = tokio::select! {
            biased;
            control = controls.recv() => match control {
                Some(Control::Frame(bytes)) => (bytes, None),
                Some(Control::Last(bytes)) => break bytes,
                // The future that reads from the client has ended and did not ask for a close frame, so there is
                // nothing more to write.
                None => return,
            },
            (wire, pace) = next_response(&mut call, budget.as_ref()) => match text_of(&call, target, wire).await {
                Some(Ok(text)) => (websocket::text(without_newline(&text)), pace),
                Some(Err(status)) => break [error_text(target, &status), websocket::close(CLOSE_NORMAL)].concat(),
                None => break websocket::close(CLOSE_NORMAL),
            },
        };
        if write(&mut writer, &bytes, pace).await.is_err() {
            return;
        }
    };
    // Ignore errors, because the client may already have gone.
    let _ = write(&mut writer, &last, None).await;
    let _ = timeout(WRITE_TIMEOUT, writer.shutdown()).await;
}

/// Writes all bytes. Fails if the client reads nothing for [`WRITE_TIMEOUT`].
async fn write(
    writer: &mut (impl AsyncWrite + Unpin),
    mut bytes: &[u8],
    mut pace: Option<Pace>,
) -> io::Result<()> {
    while !bytes.is_empty() {
        let writing = timeout(WRITE_TIMEOUT, writer.write(bytes));
        let written = match &mut pace {
            Some(pace) => pace.wait(writing).await.map_err(|_| io::ErrorKind::TimedOut)???,
            None => writing.await??,
        };
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }

        bytes = &bytes[written..];
        if let Some(pace) = &mut pace {
            pace.advance(written);
        }
    }
    timeout(WRITE_TIMEOUT, writer.flush()).await?
}

/// Returns the JSON of a response or the call's error, or `None` if the call ended successfully.
async fn text_of(call: &InnerCall, target: Target, wire: Option<Bytes>) -> Option<Result<Bytes, Status>> {
    match wire {
        Some(wire) if target.route.responses_stream => Some(target.to_line(wire).await),
        Some(wire) => Some(target.to_json(wire).await.map(Bytes::from)),
        None => call.outcome().err().map(Err),
    }
}

fn without_newline(line: &Bytes) -> &[u8] {
    line.strip_suffix(b"\n").unwrap_or(line)
}

fn error_text(target: Target, status: &Status) -> Vec<u8> {
    let (code, generation) = (status.code as u8, target.generation);
    match target.route.responses_stream {
        true => websocket::text(without_newline(&generation.error_line(code, &status.message).into())),
        false => websocket::text(&generation.error(code, &status.message)),
    }
}

/// The state of the reading side.
struct Incoming {
    target: Target,
    frames: Frames,
    values: Values,
    /// The size limit of an incomplete JSON value.
    max_bytes: usize,
    buffer: Hold,
    /// What has been received since the last complete message or control frame.
    unframed_bytes: usize,
    /// The request stream of the gRPC call, or `None` after it has been closed.
    requests: Option<InnerRequests>,
}

impl Incoming {
    /// Processes the received frames. If the connection must be closed, returns the close frame as the error.
    async fn take(&mut self, controls: &mpsc::Sender<Control>) -> Result<(), Vec<u8>> {
        loop {
            let event = self.frames.next_event().map_err(FrameError::close_code).map_err(websocket::close)?;
            if event.is_some() {
                self.unframed_bytes = 0;
            }
            self.buffer
                .resize_buffer(self.unframed_bytes + self.values.held())
                .map_err(|_| websocket::close(CLOSE_TOO_BIG))?;

            match event {
                None => return Ok(()),
                Some(Event::Ping(payload)) => {
                    let _ = controls.send(Control::Frame(websocket::pong(&payload))).await;
                }
                Some(Event::Close(code)) => return Err(websocket::close(code.unwrap_or(CLOSE_NORMAL))),
                // Messages after the last request are ignored.
                Some(Event::Message(_)) if self.requests.is_none() => {}
                Some(Event::Message(text)) => {
                    self.values.push(&text);
                    self.values.push(b"\n");
                    self.send().await;
                    if self.requests.is_none() {
                        self.values = Values::default();
                    }
                    if self.values.held() > self.max_bytes {
                        return Err(websocket::close(CLOSE_TOO_BIG));
                    }
                }
            }
        }
    }

    /// Forwards all complete values as requests. An invalid value closes the request stream, like the end of an HTTP
    /// body.
    async fn send(&mut self) {
        while let Some(requests) = &mut self.requests {
            let message = match self.values.next_value() {
                Ok(None) => return,
                Ok(Some(value)) => self.target.decode(&value).ok(),
                Err(_) => None,
            };
            let continues = match message {
                Some(message) => requests.send(&message).await.is_ok() && self.target.route.requests_stream,
                None => false,
            };
            if !continues && let Some(requests) = self.requests.take() {
                requests.close();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::{LocalSet, spawn_local};

    use super::*;
    use crate::grpc::loopback::answered_with;

    fn limits() -> Limits {
        Limits {
            max_bytes: 1 << 20,
            budget: None,
            buffer: Hold::empty(None, crate::grpc::Kind::StreamBuffer),
        }
    }

    /// Enough requests to overflow the call's queues and the pipe.
    const REQUESTS: usize = 10_000;
    const ANSWER_BYTES: usize = 1000;

    /// Returns a client frame that contains one request.
    fn request() -> Vec<u8> {
        let text = format!(r#"{{"create_request":{{"key":"{}"}}}}"#, "YWFh".repeat(20));
        let mut frame = vec![0x81, 0x80 | u8::try_from(text.len()).unwrap(), 0, 0, 0, 0];
        frame.extend_from_slice(text.as_bytes());
        frame
    }

    /// Returns a call that sends a large response to each request.
    fn call() -> InnerCall {
        let cancel_reason = "x".repeat(ANSWER_BYTES);
        answered_with(&proto::etcdserverpb::WatchResponse { cancel_reason, ..Default::default() })
    }

    fn watch() -> Target {
        Target { route: routes::find("/v3/watch").unwrap(), generation: Generation::Second }
    }

    /// Regression test for a deadlock: the reader waited for the call, the call waited for space for its responses, and
    /// the responses waited for the reader.
    #[tokio::test(start_paused = true)]
    async fn answers_leave_while_requests_come() {
        let work = async {
            let (client, server) = tokio::io::duplex(1 << 10);
            spawn_local(serve(server, watch(), call(), limits()));
            let (mut from, mut to) = tokio::io::split(client);
            spawn_local(async move {
                for _ in 0..REQUESTS {
                    to.write_all(&request()).await.unwrap();
                }
                to.write_all(&[0x88, 0x80, 0, 0, 0, 0]).await.unwrap();
                // Keep the connection open until the server closes it.
                std::future::pending::<()>().await;
            });
            let mut received = vec![0; 1 << 16];
            let mut bytes = 0;
            while let Ok(count @ 1..) = from.read(&mut received).await {
                bytes += count;
            }
            assert!(bytes > REQUESTS / 2 * ANSWER_BYTES, "{bytes}");
        };
        timeout(Duration::from_secs(30), LocalSet::new().run_until(work))
            .await
            .expect("the connection deadlocked");
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_reads_nothing_is_disconnected() {
        let work = async {
            let (client, server) = tokio::io::duplex(1 << 10);
            let serving = spawn_local(serve(server, watch(), call(), limits()));
            let (_unread, mut to) = tokio::io::split(client);
            while to.write_all(&request()).await.is_ok() {}
            serving.await.unwrap();
        };
        timeout(2 * WRITE_TIMEOUT, LocalSet::new().run_until(work))
            .await
            .expect("the server did not close the connection");
    }
}

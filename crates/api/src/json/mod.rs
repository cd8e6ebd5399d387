//! The JSON gateway, which serves the paths under `/v3/`.
//!
//! Each request becomes an in-process call ([`Caller::call`]), so it passes through the same checks, limits and metrics
//! as a gRPC call. The `json-api` crate does the transcoding. The server does not connect to itself, so its own
//! certificate cannot be mistaken for the client's.
//!
//! - For a method that takes one message, only the first JSON value of the body is used, and the rest is discarded.
//! - A body that is too large for any acceptable message is rejected without reading it to the end.
//! - Large bodies take turns with other calls ([`turn`]), and a large response is converted while it is sent
//!   ([`download`]).
//! - Streamed responses are chunked, with one line per message. They end when the client disconnects or the call
//!   ends. See [`stream`] for a shutdown.
//!
//! The gateway of etcd 3.5 formats errors differently (see [`json_api::answer`]), and rejects unknown paths and methods
//! with a plain-text response.
//!
//! **Source**: etcd `server/embed/serve.go` (`createMux`, `accessController`). Statuses, headers and the order of
//! checks follow the `runtime` package of `grpc-gateway/v2`, or of `grpc-gateway` 1.16 for etcd 3.5.

mod download;
mod metadata;
mod stream;
mod turn;
mod upload;
mod websocket;

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue, WWW_AUTHENTICATE};
use http::{Method, Request, Response, StatusCode};
use http2::Head;
use json_api::answer::Generation;
use json_api::routes::{self, Route};
use json_api::schema::MessageId;
use json_api::values::Values;
use json_api::{DecodeError, EncodeError};
use tokio::time::Instant;
use types::CompatVersion;

use self::upload::Upload;
use crate::grpc::{
    Budget, Caller, Code, HttpBody, InnerCall, Pace, Permit, RequestBody, SMALL_RESPONSE_BYTES, Service,
    Status, Transfer,
};
use crate::http::{body, error, unescape_path};
use crate::member::Member;
use crate::services::EtcdService;

const JSON: HeaderValue = HeaderValue::from_static("application/json");
const GRPC_CONTENT_TYPE: HeaderName = HeaderName::from_static("grpc-metadata-content-type");
const METHOD_OVERRIDE: HeaderName = HeaderName::from_static("x-http-method-override");
/// The maximum ratio between the size of a message's JSON and its protobuf size. Base64 makes the data a third larger,
/// and a client may write each base64 character as a six-byte `\uXXXX` escape.
const TEXT_FACTOR: usize = 8;
/// The size of the largest message that is converted in one piece on the connection's thread.
const TURN_BYTES: usize = 256 << 10;

/// The gRPC method that a JSON request calls, and the gateway behaviour to emulate for it. The gateway of etcd 3.5
/// behaves differently from that of later releases.
#[derive(Clone, Copy)]
struct Target {
    route: &'static Route,
    generation: Generation,
}

fn generation<M: Member>(service: &EtcdService<M>) -> Generation {
    match service.member().config().compat {
        CompatVersion::V3_5 => Generation::First,
        _ => Generation::Second,
    }
}

/// Handles a request for `path`, which starts with [`routes::PREFIX`].
pub(crate) async fn answer<M: Member>(
    service: &Rc<EtcdService<M>>,
    path: &str,
    request: Request<RequestBody>,
    caller: Caller,
) -> Response<HttpBody> {
    let access = &service.http_side().access;
    if let Some(refusal) = access.refuse(&request, caller.peer().secure) {
        return refusal;
    }
    if names_a_certificate(&**service.member(), &caller) {
        let text =
            "CommonName of client sending a request against gateway will be ignored and not used as expected";
        return error(StatusCode::BAD_REQUEST, text);
    }
    let origin = request.headers().clone();
    let mut response = match *request.method() {
        Method::OPTIONS => Response::new(body("")),
        _ if websocket::is_wanted(&request) && caller.can_upgrade() => {
            let response = websocket::accept(service, path, request, &caller);
            if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                return response;
            }
            response
        }
        _ => route(service, path, request, caller).await,
    };
    access.add_cors(&origin, response.headers_mut());
    response
}

/// Returns whether the client presented a certificate whose common name would authenticate it on a gRPC call. The
/// JSON gateway does not support certificate authentication, so it rejects such a client with an explicit error.
fn names_a_certificate<M: Member>(member: &M, caller: &Caller) -> bool {
    let peer = caller.peer();
    peer.secure
        && member.config().client_cert_auth
        && member.shared().auth().is_enabled()
        && peer.common_name.as_ref().is_some_and(|name| !name.is_empty())
}

async fn route<M: Member>(
    service: &Rc<EtcdService<M>>,
    path: &str,
    request: Request<RequestBody>,
    caller: Caller,
) -> Response<HttpBody> {
    let generation = generation(service);
    let refusal = |status: &Status| refusal(status, generation);
    let Some(route) = routes::find(&unescape_path(path)) else {
        return match generation {
            Generation::First => error(StatusCode::NOT_FOUND, "Not Found"),
            Generation::Second => refusal(&Status::new(Code::NotFound, "Not Found")),
        };
    };
    if request.method() != Method::POST || is_overridden(&request) {
        return match generation {
            Generation::First => error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed"),
            Generation::Second => refusal(&Status::new(Code::Unimplemented, "Method Not Allowed")),
        };
    }
    let target = Target { route, generation };
    let pending = match metadata::of_request(route, request.headers(), &request, &caller) {
        Ok((head, deadline)) => PendingCall { target, head, deadline },
        Err(status) => return refusal(&status),
    };
    if pending.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
        return refusal(&Status::deadline_exceeded());
    }
    let (head, body) = request.into_parts();
    if route.requests_stream {
        return stream::bidirectional(service, pending, body, caller).await;
    }
    let upload = Upload::single(&head.headers, body, &caller);
    let (message, permit) = match only_message(target, upload, caller.max_receive_bytes()).await {
        Ok(read) => read,
        Err(status) => return refusal(&status),
    };
    let call = pending.call_holding(permit, service, &caller);
    if route.responses_stream {
        return stream::responses(call, target, message, caller).await;
    }
    match only_answer(call, target, message, caller).await {
        Ok(body) => {
            let mut response = typed(StatusCode::OK, body);
            let kind = HeaderValue::from_static("application/grpc");
            response.headers_mut().insert(GRPC_CONTENT_TYPE, kind);
            response
        }
        Err(status) => refusal(&status),
    }
}

/// Returns whether the request is a form submission whose `X-HTTP-Method-Override` header names a method other than
/// POST. The gateway's routes accept only POST.
fn is_overridden<B>(request: &Request<B>) -> bool {
    let form = b"application/x-www-form-urlencoded";
    let is_form = request.headers().get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes() == form);
    let other = request.headers().get(METHOD_OVERRIDE).map(HeaderValue::as_bytes).unwrap_or_default();
    is_form && !other.is_empty() && !other.eq_ignore_ascii_case(b"POST")
}

/// A call whose headers have been converted, but that has not been dispatched yet.
struct PendingCall {
    target: Target,
    head: Head,
    deadline: Option<Instant>,
}

impl PendingCall {
    fn call<M: Member>(self, service: &Rc<EtcdService<M>>, caller: &Caller) -> InnerCall {
        self.call_holding(None, service, caller)
    }

    /// Dispatches a call that holds the permit for its request.
    fn call_holding<M: Member>(
        self,
        permit: Option<Permit>,
        service: &Rc<EtcdService<M>>,
        caller: &Caller,
    ) -> InnerCall {
        let (call, inner) = caller.call(self.head, self.deadline);
        service.grpc(call.with_permit(permit));
        inner
    }
}

/// Returns the size of the largest JSON text that could yield a message of `max_receive_bytes`.
fn max_json_bytes(max_receive_bytes: usize) -> usize {
    max_receive_bytes.saturating_mul(TEXT_FACTOR)
}

fn too_long(held: usize, max_receive_bytes: usize) -> Status {
    let text = format!("grpc: received message larger than max ({held} vs. {max_receive_bytes})");
    Status::new(Code::ResourceExhausted, text)
}

/// Converts the first JSON value of a body to a message. An empty body gives an empty message. Also returns the
/// permit for the message, if it needs one.
async fn only_message(
    target: Target,
    mut upload: Upload,
    max_receive_bytes: usize,
) -> Result<(Vec<u8>, Option<Permit>), Status> {
    let wrong = Code::InvalidArgument;
    let message =
        first_message(target, &mut upload, &mut Values::default(), max_receive_bytes, wrong).await?;
    let message = message.unwrap_or_default();
    // Drain the rest of the body, so that the connection can be reused.
    while let Ok(Some(_)) = upload.next(wrong).await {}
    let (_, mut permit) = upload.into_parts();
    if let Some(permit) = &mut permit {
        permit.resize_request(message.len());
    }
    Ok((message, permit))
}

/// Converts the next JSON value of a body to a message. Returns `None` if the body has no further value. `wrong` is the
/// gRPC status code to return for invalid input.
async fn first_message(
    target: Target,
    upload: &mut Upload,
    values: &mut Values,
    max_receive_bytes: usize,
    wrong: Code,
) -> Result<Option<Vec<u8>>, Status> {
    let refuse = |error: &dyn std::fmt::Display| Status::new(wrong, error.to_string());
    let value = loop {
        match upload.next(wrong).await? {
            Some(piece) => values.push(&piece),
            None => break values.finish().map_err(|error| refuse(&error))?,
        }
        if let Some(value) = values.next_value().map_err(|error| refuse(&error))? {
            break Some(value);
        }
        if values.held() > max_json_bytes(max_receive_bytes) {
            return Err(too_long(values.held(), max_receive_bytes));
        }
    };
    let Some(value) = value else { return Ok(None) };
    let message = convert(value.len(), move || target.decode(&value)).await?;
    message.map(Some).map_err(|error| refuse(&error))
}

/// Runs the conversion of a whole message of `len` bytes. A large one runs on a blocking thread, so that it does not
/// delay other calls.
async fn convert<T: Send + 'static>(
    len: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    if len > TURN_BYTES {
        // The task fails if the server is shutting down.
        return tokio::task::spawn_blocking(work).await.map_err(|_| crate::Error::Stopped.status());
    }
    if len > turn::FREE_BYTES {
        turn::wait().await;
    }
    Ok(work())
}

/// Sends the request of a unary call, and returns the body of its response.
async fn only_answer(
    mut call: InnerCall,
    target: Target,
    message: Vec<u8>,
    caller: Caller,
) -> Result<HttpBody, Status> {
    send_only(&mut call, message).await;
    let whole_bytes = if caller.budget().is_some() { SMALL_RESPONSE_BYTES } else { TURN_BYTES };
    if let Some(len) = call.next_len().await.filter(|len| *len > whole_bytes)
        && let Some(streaming) = target.generation.streaming(target.route.response, len)
    {
        return Ok(download::body(call.into_pieces(), streaming, caller));
    }
    let answer = call.next().await;
    match answer {
        Some(answer) => target.to_json(answer).await.map(body_of),
        None => Err(call.outcome().err().unwrap_or_else(Status::canceled)),
    }
}

/// Returns the next response of a stream. A large one first waits for the memory to convert it, which its pace holds.
async fn next_response(call: &mut InnerCall, budget: Option<&Arc<Budget>>) -> (Option<Bytes>, Option<Pace>) {
    let mut pace = None;
    if let Some(budget) = budget
        && let Some(len) = call.next_len().await.filter(|len| *len > SMALL_RESPONSE_BYTES)
    {
        call.lacks_memory.set(true);
        // The message, and its text, which is at least a third larger.
        pace = Some(budget.take(Transfer::Json, len / 3 * 7).await.pace(Transfer::Json));
        call.lacks_memory.set(false);
    }
    (call.next().await, pace)
}

/// Sends the single request message of a call and closes the request stream. Sending fails if the handler has already
/// ended. That failure is ignored here, because the handler's own error is reported as the result of the call.
async fn send_only(call: &mut InnerCall, message: Vec<u8>) {
    if let Some(mut requests) = call.requests()
        && requests.send(&message).await.is_ok()
    {
        requests.close();
    }
}

impl Target {
    fn decode(self, value: &[u8]) -> Result<Vec<u8>, DecodeError> {
        self.generation.decode(self.route.request, value)
    }

    async fn to_json(self, wire: Bytes) -> Result<Vec<u8>, Status> {
        self.encode(Generation::message, wire).await
    }

    async fn to_line(self, wire: Bytes) -> Result<Bytes, Status> {
        self.encode(Generation::line, wire).await.map(Bytes::from)
    }

    /// Converts a whole response to JSON.
    async fn encode(self, encoder: Encoder, wire: Bytes) -> Result<Vec<u8>, Status> {
        let encoded =
            convert(wire.len(), move || encoder(self.generation, self.route.response, &wire)).await?;
        encoded.map_err(|error| Status::new(Code::Internal, error.to_string()))
    }
}

/// A function that converts a response to JSON.
type Encoder = fn(Generation, MessageId, &[u8]) -> Result<Vec<u8>, EncodeError>;

/// Returns the HTTP response for an error that occurs before anything has been sent.
fn refusal(status: &Status, generation: Generation) -> Response<HttpBody> {
    let json = generation.error(status.code as u8, &status.message);
    let mut response = typed(http_status(status, generation), body_of(json));
    if generation == Generation::Second
        && status.code == Code::Unauthenticated
        && let Ok(message) = HeaderValue::from_str(&status.message)
    {
        response.headers_mut().insert(WWW_AUTHENTICATE, message);
    }
    response
}

fn http_status(status: &Status, generation: Generation) -> StatusCode {
    let number = generation.http_status(status.code as u8);
    StatusCode::from_u16(number).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

fn body_of(json: Vec<u8>) -> HttpBody {
    body(json)
}

fn typed(status: StatusCode, body: HttpBody) -> Response<HttpBody> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, JSON);
    response
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use prost::Message as _;
    use proto::{etcdserverpb as pb, mvccpb};

    use super::*;

    #[tokio::test]
    async fn others_get_their_turn_while_a_large_answer_becomes_text() {
        let check = async |value_bytes: usize, order: [&str; 2]| {
            let kv = mvccpb::KeyValue { value: vec![7; value_bytes].into(), ..Default::default() };
            let answer = pb::RangeResponse { kvs: vec![kv], ..Default::default() };
            let route = routes::find("/v3/kv/range").unwrap();
            let target = Target { route, generation: Generation::Second };
            let seen = RefCell::new(Vec::new());
            let encoding = async {
                let json = target.to_json(answer.encode_to_vec().into()).await.unwrap();
                seen.borrow_mut().push("text");
                json
            };
            let (json, ()) = tokio::join!(encoding, async { seen.borrow_mut().push("others") });
            assert!(json.starts_with(b"{\"kvs\":[{\"value\":\"BwcH") && json.len() > value_bytes);
            assert_eq!(*seen.borrow(), order);
        };
        check(1000, ["text", "others"]).await;
        check(4 << 20, ["others", "text"]).await;
    }
}

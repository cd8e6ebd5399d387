//! Serves plain HTTP requests over HTTP/2.
//!
//! On TLS ports, curl, browsers and Prometheus use HTTP/2 to request `/health` and `/metrics`.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;

use bytes::Bytes;
use http::{Request, Response, StatusCode, Version};
use http_body_util::BodyExt;
use http2::{Field, Head, Reason, Sender};
use hyper::body::Body;

use super::body::{HttpBody, RequestBody};
use super::caller::Caller;
use super::service::Service;
use super::shared::InFlight;

/// Returns whether a request is a gRPC call. Like etcd, it searches for `application/grpc` anywhere in the content
/// type.
pub(crate) fn is_grpc(head: &Head) -> bool {
    let content_type = head.get("content-type").unwrap_or_default();
    content_type.windows(GRPC.len()).any(|part| part == GRPC)
}

/// The maximum number of request bytes that are drained after the response.
const MAX_DRAIN_BYTES: usize = 64 << 10;

const GRPC: &[u8] = b"application/grpc";

/// Passes a request to the service and sends its response.
pub(crate) async fn answer<S: Service>(
    request: http2::server::Request,
    service: Rc<S>,
    caller: Caller,
    in_flight: InFlight,
) {
    let http2::server::Request { head, body, mut respond } = request;
    let without_body = head.method() == b"HEAD";
    let body = Rc::new(RefCell::new(body));
    let response = match read_head(&head) {
        Some(parts) => {
            let request = parts.map(|()| RequestBody::Http2(body.clone()));
            let canceled = poll_fn(|cx| respond.poll_reset(cx).map(drop));
            tokio::select! {
                biased;
                response = service.http(request, caller.clone()) => response,
                () = canceled => return,
            }
        }
        None => {
            let mut refusal = Response::new(HttpBody::default());
            *refusal.status_mut() = StatusCode::BAD_REQUEST;
            refusal
        }
    };
    let sent = tokio::select! {
        biased;
        () = poll_fn(|cx| caller.poll_aborted(cx)) => None,
        sent = send(&mut respond, response, without_body) => sent,
    };
    if sent.is_none() {
        respond.reset(Reason::INTERNAL_ERROR);
        return;
    }
    drop(in_flight);
    drain(&body).await;
}

/// Drains the rest of a request after its response has been sent. Some clients report an error if the stream is closed
/// while they are still sending. After [`MAX_DRAIN_BYTES`], the stream is closed anyway.
async fn drain(body: &RefCell<http2::Body>) {
    let mut left = MAX_DRAIN_BYTES;
    while left > 0 {
        match poll_fn(|cx| body.borrow_mut().poll_data(cx)).await {
            Some(Ok(data)) => left = left.saturating_sub(data.len()),
            _ => return,
        }
    }
}

/// Converts HTTP/2 headers to a request. Returns `None` if they are invalid.
fn read_head(head: &Head) -> Option<Request<()>> {
    let mut uri = http::Uri::builder().path_and_query(head.path());
    if let Some(authority) = head.authority() {
        uri = uri.scheme("https").authority(authority);
    }
    let mut request =
        Request::builder().version(Version::HTTP_2).method(head.method()).uri(uri.build().ok()?);
    for field in head.fields() {
        request = request.header(field.name(), field.value());
    }
    request.body(()).ok()
}

/// Sends a response. Returns `None` if the stream was aborted.
async fn send(respond: &mut Sender, response: Response<HttpBody>, without_body: bool) -> Option<()> {
    let (parts, mut body) = response.into_parts();
    let mut head = Head::response(parts.status.as_u16());
    for (name, value) in &parts.headers {
        head = head.with(Field::new(name.as_str(), value.as_bytes()));
    }
    if without_body || body.is_end_stream() {
        return respond.send_head(&Rc::new(head), true).ok();
    }
    respond.send_head(&Rc::new(head), false).ok()?;
    loop {
        // Also watch for a reset, so that an idle response stream ends when its client goes away.
        let frame = tokio::select! {
            biased;
            () = poll_fn(|cx| respond.poll_reset(cx).map(drop)) => return None,
            frame = body.frame() => frame,
        };
        let Some(frame) = frame else { break };
        let Ok(mut data) = frame.unwrap_or_else(|never| match never {}).into_data() else { continue };
        while !data.is_empty() {
            let room = poll_fn(|cx| respond.poll_room(cx)).await.ok()?;
            let part = data.split_to(room.min(data.len()));
            respond.send_data(part, false).ok()?;
        }
    }
    respond.send_data(Bytes::new(), true).ok()
}

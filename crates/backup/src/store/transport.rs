//! Sends HTTP requests with `hyper` and the project's own TLS, and counts them.
//!
//! Connections are kept for the next request. A request fails when the server stalls, however long the whole transfer takes.

use std::error::Error;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::HeaderValue;
use http::header::{PROXY_AUTHORIZATION, USER_AGENT};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper_util::client::legacy;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use object_store::client::{
    HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use tokio::time::{Instant, Sleep};

use super::dial::{Access, Dialer};
use super::requests::{Counters, RequestKind, completes_upload};
use super::sending::{PIECE_BYTES, TrackedBody};

/// The timeout for one page of a listing, if the previous page was slow or timed out. Pages can be slow in a versioned
/// bucket, where S3 may have to skip millions of delete markers. The first page uses the normal timeout, so that a dead
/// connection is noticed quickly.
const SLOW_LIST_TIMEOUT: Duration = Duration::from_secs(180);
/// The timeout for completing a multipart upload. The server may be silent while it joins the parts.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(300);
/// How often the timeout of large uploads may double. Their last bytes move unseen through socket buffers and proxies,
/// which takes long on a slow link.
const MAX_DOUBLINGS: u32 = 3;
/// How long an idle connection is kept open. This is shorter than the idle timeout of the servers.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum size of a listing or an error document. Azure's pages are the largest, with 5,000 objects.
const MAX_DOCUMENT_BYTES: usize = 16 << 20;
const AGENT: &str = concat!("retcd/", env!("CARGO_PKG_VERSION"));

pub(super) struct Transport {
    client: legacy::Client<Dialer, TrackedBody>,
    access: Arc<Access>,
    response_timeout: Duration,
    lists_are_slow: AtomicBool,
    /// The number of large uploads that have timed out since one was answered promptly.
    stalled_uploads: AtomicU32,
    counters: Arc<Counters>,
}

impl std::fmt::Debug for Transport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Transport")
    }
}

impl Transport {
    pub fn new(access: Access, response_timeout: Duration, counters: Arc<Counters>) -> Self {
        let access = Arc::new(access);
        let mut builder = legacy::Client::builder(TokioExecutor::new());
        builder.pool_idle_timeout(IDLE_TIMEOUT).pool_timer(TokioTimer::new());
        let client = builder.build(Dialer(access.clone()));
        Self {
            client,
            access,
            response_timeout,
            lists_are_slow: AtomicBool::new(false),
            stalled_uploads: AtomicU32::new(0),
            counters,
        }
    }
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        request.headers_mut().insert(USER_AGENT, HeaderValue::from_static(AGENT));
        let proxy_login = self.access.forwarding_proxy(request.uri()).and_then(types::Proxy::authorization);
        if let Some(login) = proxy_login.and_then(|login| HeaderValue::try_from(login).ok()) {
            request.headers_mut().insert(PROXY_AUTHORIZATION, login);
        }
        let kind = RequestKind::of(&request);
        let is_list = kind == RequestKind::List;
        let is_large = request.body().content_length() > PIECE_BYTES;
        let timeout = if completes_upload(&request) {
            COMPLETION_TIMEOUT
        } else if is_list && self.lists_are_slow.load(Relaxed) {
            SLOW_LIST_TIMEOUT
        } else if is_large {
            self.response_timeout * (1 << self.stalled_uploads.load(Relaxed).min(MAX_DOUBLINGS))
        } else {
            self.response_timeout
        };

        let request = request.map(TrackedBody::new);
        let movement = request.body().movement();
        let sent = std::time::Instant::now();
        let response = movement.unless_stalled(timeout, self.client.request(request)).await;

        let was_slow = movement.idle_time() > self.response_timeout / 2;
        if is_list {
            self.lists_are_slow.store(was_slow, Relaxed);
        } else if is_large && response.is_none() {
            self.stalled_uploads.fetch_add(1, Relaxed);
        } else if is_large && !was_slow {
            self.stalled_uploads.store(0, Relaxed);
        }

        let response = response.ok_or_else(timed_out)?.map_err(failed)?;
        self.counters.add(kind);
        self.counters.clock.observe(response.headers(), sent);
        // Allow more time for the body of a listing, because S3 may send the response headers long before the body.
        let timeout = if is_list { SLOW_LIST_TIMEOUT } else { timeout };
        let is_object = kind == RequestKind::Get && response.status().is_success();
        let limit = if is_object { usize::MAX } else { MAX_DOCUMENT_BYTES };
        let bounded = |body| Limited::new(TimedBody::new(body, timeout), limit).map_err(body_error);
        Ok(response.map(|body| HttpResponseBody::new(bounded(body))))
    }
}

fn body_error(error: Box<dyn Error + Send + Sync>) -> HttpError {
    match error.downcast() {
        Ok(error) => *error,
        Err(_) => http_error(HttpErrorKind::Interrupted, "the response is too large".to_owned()),
    }
}

fn timed_out() -> HttpError {
    http_error(HttpErrorKind::Timeout, "the object storage does not answer".to_owned())
}

pub(super) fn http_error(kind: HttpErrorKind, text: String) -> HttpError {
    HttpError::new_boxed(kind, text.into())
}

/// Converts a client error into an `HttpError`, whose kind determines whether the request may be retried.
fn failed(error: legacy::Error) -> HttpError {
    let kind = match error.is_connect() {
        true => HttpErrorKind::Connect,
        false => kind_of(&error),
    };
    http_error(kind, types::error_chain(&error))
}

fn kind_of(error: &(dyn Error + 'static)) -> HttpErrorKind {
    let causes = std::iter::successors(Some(error), |cause| (**cause).source());
    for cause in causes {
        if let Some(cause) = cause.downcast_ref::<hyper::Error>() {
            if cause.is_timeout() {
                return HttpErrorKind::Timeout;
            }
            if cause.is_closed() || cause.is_incomplete_message() || cause.is_body_write_aborted() {
                return HttpErrorKind::Request;
            }
        }
        if cause.is::<io::Error>() {
            return HttpErrorKind::Interrupted;
        }
    }
    HttpErrorKind::Unknown
}

/// A response body that fails when it stalls.
struct TimedBody {
    body: Incoming,
    timeout: Duration,
    deadline: Pin<Box<Sleep>>,
}

impl TimedBody {
    fn new(body: Incoming, timeout: Duration) -> Self {
        Self { body, timeout, deadline: Box::pin(tokio::time::sleep(timeout)) }
    }
}

impl Body for TimedBody {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) {
            let deadline = Instant::now() + self.timeout;
            self.deadline.as_mut().reset(deadline);
            let interrupted =
                |error: hyper::Error| http_error(HttpErrorKind::Interrupted, types::error_chain(&error));
            return Poll::Ready(frame.map(|frame| frame.map_err(interrupted)));
        }
        self.deadline.as_mut().poll(context).map(|()| Some(Err(timed_out())))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

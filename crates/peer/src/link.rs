//! An HTTP/1.1 client connection to one peer. It is reused between requests and re-established when necessary.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{Request, Response};
use http_body_util::BodyExt;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::Incoming;
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use crate::net::{Dialer, Timed};
use crate::url::PeerUrl;

/// A connection that has been idle for this long is not reused, because the peer closes it after 5 s.
const MAX_IDLE: Duration = Duration::from_millis(4500);

/// The most links that [`IdleLinks`] keeps. Each one that is closed blocks a local port for a minute.
const MAX_IDLE_LINKS: usize = 1024;

/// The body of a request.
pub(crate) type Body = UnsyncBoxBody<Bytes, io::Error>;

/// Creates a request body from bytes in memory.
pub(crate) fn full(bytes: impl Into<Bytes>) -> Body {
    http_body_util::Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

/// A transport-level failure of a request to a peer.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// The connection could not be established.
    #[error("{0}")]
    Dial(io::Error),
    /// The connection failed, or the peer did not send valid HTTP.
    #[error("{}", types::error_chain(.0))]
    Http(#[from] hyper::Error),
    /// The response did not arrive in time.
    #[error("request to {0} timed out")]
    Timeout(String),
    /// The response body exceeds the size limit.
    #[error("the response from {0} exceeds the size limit")]
    TooLong(String),
}

/// The timeouts of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkLimits {
    pub(crate) write: Duration,
    /// The maximum time from sending a request to receiving the response headers.
    pub(crate) response: Duration,
}

pub(crate) struct Link {
    dialer: Dialer,
    limits: LinkLimits,
    open: Option<OpenConnection>,
}

/// A request that received no response.
struct Failed {
    error: LinkError,
    /// Whether the peer may have received all or part of the request.
    maybe_sent: bool,
}

struct OpenConnection {
    url: PeerUrl,
    sender: SendRequest<Body>,
    used: Instant,
    /// Ends when the connection closes.
    task: JoinHandle<hyper::Result<()>>,
}

impl Link {
    pub(crate) fn new(dialer: Dialer, limits: LinkLimits) -> Self {
        Self { dialer, limits, open: None }
    }

    /// Sends a request and waits for the response headers.
    ///
    /// If a reused connection turns out to be dead, `make` is called again and the request is retried on a new
    /// connection, but only if it was never sent or is idempotent. Retrying a proposal whose response was lost would
    /// apply the write twice.
    pub(crate) async fn send(
        &mut self,
        url: &PeerUrl,
        make: impl Fn() -> Request<Body>,
    ) -> Result<Response<Incoming>, LinkError> {
        if let Some(response) = self.send_on_existing(url, &make).await {
            return response;
        }
        let mut open = self.dial(url).await?;
        let response = self.exchange(&mut open.sender, url, make()).await.map_err(|failed| failed.error);
        self.keep(open, &response);
        response
    }

    /// Sends a request on the existing connection. Returns `None` if there is no usable connection, or if it failed and
    /// the request is safe to retry.
    async fn send_on_existing(
        &mut self,
        url: &PeerUrl,
        make: &impl Fn() -> Request<Body>,
    ) -> Option<Result<Response<Incoming>, LinkError>> {
        let mut open = self.open.take().filter(|open| open.url == *url && open.used.elapsed() < MAX_IDLE)?;
        open.sender.ready().await.ok()?;
        let request = make();
        let is_repeatable = request.method().is_idempotent();
        let response = match self.exchange(&mut open.sender, url, request).await {
            Err(Failed { error: LinkError::Http(_), maybe_sent }) if !maybe_sent || is_repeatable => {
                return None;
            }
            response => response.map_err(|failed| failed.error),
        };
        self.keep(open, &response);
        Some(response)
    }

    fn keep(&mut self, mut open: OpenConnection, response: &Result<Response<Incoming>, LinkError>) {
        if response.is_ok() {
            open.used = Instant::now();
            self.open = Some(open);
        }
    }

    async fn exchange(
        &self,
        sender: &mut SendRequest<Body>,
        url: &PeerUrl,
        request: Request<Body>,
    ) -> Result<Response<Incoming>, Failed> {
        let request = self.dialer.address(url, request);
        match timeout(self.limits.response, sender.try_send_request(request)).await {
            Ok(Ok(response)) => Ok(response),
            // hyper returns the request if it was never sent.
            Ok(Err(mut failed)) => {
                let maybe_sent = failed.take_message().is_none();
                Err(Failed { error: failed.into_error().into(), maybe_sent })
            }
            Err(_) => Err(Failed { error: LinkError::Timeout(url.to_string()), maybe_sent: true }),
        }
    }

    async fn dial(&self, url: &PeerUrl) -> Result<OpenConnection, LinkError> {
        let io = self.dialer.dial(url).await.map_err(LinkError::Dial)?;
        let io = TokioIo::new(Timed::new(io, self.limits.write));
        let (sender, connection) = Builder::new().title_case_headers(true).handshake(io).await?;
        // This task drives the HTTP connection. It ends when the connection closes or
        // when `sender` and the last response have been dropped. Its result can be ignored, because the request in
        // progress gets the same error.
        let task = tokio::spawn(connection);
        Ok(OpenConnection { url: url.clone(), sender, used: Instant::now(), task })
    }

    /// Completes when there is no connection any more. It is cancel-safe.
    pub(crate) async fn closed(&mut self) {
        if let Some(open) = &mut self.open {
            let _ = (&mut open.task).await;
        }
        self.close();
    }

    /// Closes the connection, if there is one.
    pub(crate) fn close(&mut self) {
        self.open = None;
    }
}

/// Links whose last response was read completely. The most recently used one is reused first, so the others expire.
#[derive(Default)]
pub(crate) struct IdleLinks(Mutex<Vec<Link>>);

impl IdleLinks {
    /// Returns an idle link to `url`, or else a new one.
    pub(crate) fn take(&self, url: &PeerUrl, dialer: &Dialer, limits: LinkLimits) -> Link {
        let mut idle = self.0.lock();
        let found = idle.iter().rposition(|link| link.open.as_ref().is_some_and(|open| open.url == *url));
        Link { dialer: dialer.clone(), limits, open: found.and_then(|position| idle.remove(position).open) }
    }

    pub(crate) fn give_back(&self, link: Link) {
        let mut idle = self.0.lock();
        if idle.len() == MAX_IDLE_LINKS {
            idle.remove(0);
        }
        idle.push(link);
    }
}

impl std::fmt::Debug for IdleLinks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("IdleLinks").finish_non_exhaustive()
    }
}

/// Reads a whole response body of at most `limit` bytes. Each chunk must arrive within `read_timeout`.
pub(crate) async fn read_body(
    mut body: Incoming,
    limit: usize,
    read_timeout: Duration,
    url: &PeerUrl,
) -> Result<Bytes, LinkError> {
    let mut whole = BytesMut::new();
    loop {
        let frame =
            timeout(read_timeout, body.frame()).await.map_err(|_| LinkError::Timeout(url.to_string()))?;
        let Some(frame) = frame else { return Ok(whole.freeze()) };
        if let Ok(data) = frame?.into_data() {
            if whole.len() + data.len() > limit {
                return Err(LinkError::TooLong(url.to_string()));
            }
            whole.extend_from_slice(&data);
        }
    }
}

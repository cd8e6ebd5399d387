//! The connection pool: one connection per endpoint, maintained in the background and used round-robin.
//!
//! ```text
//! connect ──ok──▶ up (published) ──closed after a response or a second──▶ reconnect immediately
//!    └────fail──▶ wait 50 ms, doubled up to 1 s ◀──closed before that──┘
//! ```
//!
//! Each endpoint has its own task. All tasks run on the runtime on which the [`Pool`] was created, even for endpoints
//! that are added later from another runtime. Dropping the pool stops them. If no connection is up, a call waits for
//! one, like a gRPC "wait for ready" call. The caller is responsible for deadlines.
//!
//! Calls avoid a connection whose member cannot serve ([`health`]), and never use one to another cluster ([`identity`]).

mod batched;
mod first_cluster;
pub(crate) mod health;
mod identity;

use std::error::Error as _;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock, RwLockReadGuard};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Request, Response, Uri, header};
use http_body_util::BodyExt as _;
use http_body_util::combinators::{MapErr, MapFrame};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::task::AbortHandle;
use tokio::time::Instant;
use tonic::{Status, body};
use types::ProxyRules;

use self::batched::BatchedWrites;
use self::health::Health;
use self::identity::OwnCluster;
pub(crate) use self::identity::is_other_cluster;
use crate::backoff::Backoff;
use crate::client::PeerUrlHook;
use crate::endpoint::{Address, Endpoint};
use crate::error::NOT_SENT;
use crate::preface::PrefaceCheck;
use crate::{http_status, peer_url, platform};

const MIN_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// The HTTP/2 flow-control window of each stream. It is large enough to download a snapshot at full speed over a link
/// with some latency.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// The largest window that HTTP/2 allows. Unread data of a stream counts against it, and must not block the other streams.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;
/// The largest frame that a server may send. `h2` reads about one frame with each system call, and the default is 16 KiB.
const MAX_FRAME_BYTES: u32 = 64 << 10;
/// The minimum interval between HTTP/2 keepalive pings. Servers close connections that ping too often.
const MIN_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// The idle time before the first TCP keepalive probe, and the interval between probes. Go uses the same value.
const PROBE_INTERVAL: Duration = Duration::from_secs(15);
/// The interval between TCP keepalive probes on gRPC connections. It is shorter than [`PROBE_INTERVAL`], so that
/// waiting calls learn of a dead connection sooner.
const SHORT_PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The default `TCP_USER_TIMEOUT`: the time for which probes or sent data can remain unacknowledged. It is long enough
/// for a connection to survive a network outage of 30 s.
const DEFAULT_TCP_USER_TIMEOUT: Duration = Duration::from_secs(90);
/// The `TCP_USER_TIMEOUT` of a gRPC connection on which HTTP/2 keepalive pings are disabled.
const GRPC_TCP_USER_TIMEOUT: Duration = Duration::from_secs(30);

/// The settings for establishing connections.
#[derive(Clone)]
pub(crate) struct Dial {
    pub timeout: Duration,
    pub keepalive_time: Duration,
    pub keepalive_timeout: Duration,
    pub keepalive_while_idle: bool,
    pub tls: Option<tls::Connector>,
    /// Replaces a missing `tls`. It is created on first use, because loading the system's CAs is slow.
    pub default_tls: Arc<OnceLock<Result<tls::Connector, String>>>,
    pub on_peer_url: Option<PeerUrlHook>,
    /// Whether a peer URL leads to another host only with TLS.
    pub keeps_plaintext_on_host: bool,
    pub proxies: ProxyRules,
    /// Whether each new connection is asked for its cluster ID.
    pub asks_cluster_id: bool,
}

impl Dial {
    /// Returns the TLS connector for an endpoint, or `None` if the endpoint does not use TLS.
    pub fn connector_for(&self, endpoint: &Endpoint) -> Result<Option<tls::Connector>, String> {
        match (endpoint.is_encrypted(self.tls.is_some()), &self.tls) {
            (false, _) => Ok(None),
            (true, Some(connector)) => Ok(Some(connector.clone())),
            (true, None) => self.default_tls.get_or_init(default_connector).clone().map(Some),
        }
    }
}

/// Unreadable CAs are no error here. The connector tries to load them again for each handshake.
fn default_connector() -> Result<tls::Connector, String> {
    tls::Connector::new(&tls::Settings::default(), &["h2"], Arc::new(|_| {}))
        .map_err(|error| error.to_string())
}

type Body = body::Body;

/// An established HTTP/2 connection. Cloning is cheap, and many calls can share it.
#[derive(Clone)]
pub(crate) struct Connection {
    send: http2::SendRequest<Body>,
    is_encrypted: bool,
    authority: Arc<str>,
    peer: Arc<str>,
    has_responded: Arc<AtomicBool>,
    pub health: Arc<Health>,
    cluster_id: u64,
}

impl Connection {
    /// Returns the remote address, for log records.
    pub fn peer(&self) -> &Arc<str> {
        &self.peer
    }
}

pub(crate) type ResponseBody =
    MapErr<MapFrame<Incoming, fn(Frame<Bytes>) -> Frame<Bytes>>, fn(hyper::Error) -> Status>;

impl tower::Service<Request<Body>> for Connection {
    type Response = Response<ResponseBody>;
    type Error = Status;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Status>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        self.send.poll_ready(context).map_err(|_| Status::unavailable(NOT_SENT))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let path = request.uri().path_and_query().cloned();
        let uri = Uri::builder()
            .scheme(if self.is_encrypted { "https" } else { "http" })
            .authority(&*self.authority);
        match uri.path_and_query(path.map_or_else(String::new, |path| path.to_string())).build() {
            Ok(uri) => *request.uri_mut() = uri,
            Err(error) => {
                let status = Status::unavailable(format!("endpoint {}: {error}", self.authority));
                return Box::pin(async move { Err(status) });
            }
        }
        let agent = HeaderValue::from_static(concat!("retcd/", env!("CARGO_PKG_VERSION")));
        request.headers_mut().insert(header::USER_AGENT, agent);
        let response = self.send.try_send_request(request);
        let has_responded = self.has_responded.clone();
        Box::pin(async move {
            match response.await {
                Ok(mut response) => {
                    has_responded.store(true, Ordering::Relaxed);
                    http_status::check(&response)?;

                    response.headers_mut().remove(Status::GRPC_STATUS_DETAILS);
                    Ok(response.map(|body| {
                        body.map_frame(without_details as fn(_) -> _).map_err(body_error as fn(_) -> _)
                    }))
                }
                Err(mut error) => Err(match error.take_message() {
                    Some(_) => Status::unavailable(NOT_SENT),
                    None => call_error(error.into_error()),
                }),
            }
        })
    }
}

/// etcd sends no details with a status, and tonic 0.14 panics if those of another server are not base64.
fn without_details(mut frame: Frame<Bytes>) -> Frame<Bytes> {
    if let Some(trailers) = frame.trailers_mut() {
        trailers.remove(Status::GRPC_STATUS_DETAILS);
    }
    frame
}

/// Converts a transport error into a status. A request counts as not sent only if a GOAWAY excludes it.
///
/// REFUSED_STREAM is no such proof. HAProxy sends it after it has forwarded the request, if the member then fails.
fn call_error(error: hyper::Error) -> Status {
    let cause = error.source().and_then(|cause| cause.downcast_ref::<h2::Error>());
    // `h2` reports a server's GOAWAY as a stream's error only if the server had not accepted that stream.
    let is_unprocessed = cause.is_some_and(|cause| cause.is_remote() && cause.is_go_away());
    if is_unprocessed { Status::unavailable(NOT_SENT) } else { body_error(error) }
}

fn body_error(error: hyper::Error) -> Status {
    Status::unavailable(format!("error reading from server: {}", root_cause(&error)))
}

fn root_cause(error: &hyper::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(inner) = source {
        text = inner.to_string();
        source = inner.source();
    }
    text
}

#[derive(Default)]
struct State {
    connection: Option<Connection>,
    last_failure: Option<String>,
}

/// An endpoint and the task that maintains its connection. The task is stopped when the slot is removed.
struct Slot {
    endpoint: Endpoint,
    state: Mutex<State>,
    task: OnceLock<AbortHandle>,
}

impl Slot {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn end(&self) {
        if let Some(task) = self.task.get() {
            task.abort();
        }
        self.state().connection = None;
    }

    fn live(&self) -> Option<Connection> {
        self.state().connection.as_ref().filter(|connection| !connection.send.is_closed()).cloned()
    }
}

/// The connections of one client.
pub(crate) struct Pool {
    slots: RwLock<Vec<Arc<Slot>>>,
    next_index: AtomicUsize,
    changed: watch::Receiver<()>,
    changing: Arc<watch::Sender<()>>,
    dial: Dial,
    own_cluster: Arc<OwnCluster>,
    runtime: Handle,
}

impl Pool {
    /// Starts connecting to all `endpoints` on the current runtime.
    pub fn start(endpoints: Vec<Endpoint>, dial: Dial) -> Self {
        let (changing, changed) = watch::channel(());
        let pool = Self {
            slots: RwLock::default(),
            next_index: AtomicUsize::new(0),
            changed,
            changing: Arc::new(changing),
            dial,
            own_cluster: Arc::default(),
            runtime: Handle::current(),
        };
        pool.replace(endpoints);
        pool
    }

    /// Replaces the endpoints. An endpoint that remains in the list keeps its connection.
    pub fn replace(&self, endpoints: Vec<Endpoint>) {
        let mut slots = self.slots.write().unwrap_or_else(PoisonError::into_inner);
        let mut old = std::mem::take(&mut *slots);
        for endpoint in endpoints {
            let has_tls = self.dial.tls.is_some();
            let known = old.iter().position(|slot| slot.endpoint.is_same(&endpoint, has_tls));
            slots.push(match known {
                Some(index) => old.swap_remove(index),
                None => self.open(endpoint),
            });
        }
        for slot in old {
            slot.end();
        }
        drop(slots);
        self.changing.send_replace(());
    }

    fn open(&self, endpoint: Endpoint) -> Arc<Slot> {
        let slot = Arc::new(Slot { endpoint, state: Mutex::default(), task: OnceLock::new() });
        let task = SlotTask {
            slot: slot.clone(),
            dial: self.dial.clone(),
            own_cluster: self.own_cluster.clone(),
            changing: self.changing.clone(),
        };
        let task = self.runtime.spawn(task.run());
        // `set` cannot fail, because the slot is new and has no task yet.
        let _ = slot.task.set(task.abort_handle());
        slot
    }

    fn slots(&self) -> RwLockReadGuard<'_, Vec<Arc<Slot>>> {
        self.slots.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the next live connection in round-robin order, waiting until there is one.
    pub async fn ready(&self) -> Connection {
        self.ready_in(&self.next_index).await
    }

    /// Returns a round-robin position for [`Pool::ready_in`] that other calls do not advance.
    pub fn new_rotation(&self) -> AtomicUsize {
        AtomicUsize::new(self.next_index.fetch_add(1, Ordering::Relaxed))
    }

    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }

    pub async fn ready_in(&self, rotation: &AtomicUsize) -> Connection {
        let mut changed = self.changed.clone();
        loop {
            changed.mark_unchanged();
            if let Some(connection) = self.pick(rotation) {
                return connection;
            }

            let change = async { changed.changed().await.expect("the pool holds the sender") };
            match self.own_cluster.reconsider(&self.told_cluster_ids(), self.endpoint_count()) {
                Some(time) => _ = Box::pin(tokio::time::timeout_at(time, change)).await,
                None => change.await,
            }
        }
    }

    /// Waits until the pool has changed to a cluster other than `cluster_id`, and returns that one.
    pub async fn wait_for_other_cluster(&self, cluster_id: u64) -> u64 {
        self.own_cluster.wait_for_change(cluster_id).await
    }

    /// Returns the cluster ID of each open connection that has told it.
    fn told_cluster_ids(&self) -> Vec<u64> {
        let slots = self.slots();
        let ids = slots.iter().filter_map(|slot| Some(slot.live()?.cluster_id));
        ids.filter(|id| *id != identity::UNKNOWN).collect()
    }

    fn pick(&self, rotation: &AtomicUsize) -> Option<Connection> {
        let start = rotation.fetch_add(1, Ordering::Relaxed);
        let slots = self.slots();
        let count = slots.len();
        let open = (0..count).filter_map(|step| slots[start.wrapping_add(step) % count].live());

        let mut last_resort = None;
        for connection in open.filter(|connection| self.own_cluster.admits(connection.cluster_id)) {
            if !connection.health.should_be_avoided() {
                return Some(connection);
            }
            last_resort.get_or_insert(connection);
        }
        last_resort
    }

    /// Returns how many endpoints form a majority. A call pauses its retries after this many consecutive failures.
    pub fn quorum(&self) -> usize {
        types::quorum::size(self.slots().len())
    }

    pub fn endpoint_count(&self) -> usize {
        self.slots().len()
    }

    /// If no endpoint is connected, returns one of the endpoints (as the user wrote it) and its last connection error.
    pub fn last_failure(&self) -> Option<(String, String)> {
        let slots = self.slots();
        if slots.iter().any(|slot| slot.live().is_some()) {
            return None;
        }
        let failure =
            |slot: &Arc<Slot>| Some((slot.endpoint.text.clone(), slot.state().last_failure.clone()?));
        slots.iter().find_map(failure)
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.slots().iter().for_each(|slot| slot.end());
    }
}

/// The task that keeps one endpoint connected.
struct SlotTask {
    slot: Arc<Slot>,
    dial: Dial,
    own_cluster: Arc<OwnCluster>,
    changing: Arc<watch::Sender<()>>,
}

impl SlotTask {
    async fn run(self) {
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        loop {
            let failure = match connect(&self.slot.endpoint, &self.dial).await {
                Ok((connection, driver)) => {
                    let start = Instant::now();
                    let has_responded = self.keep_connected(connection, driver).await;
                    tracing::info!(endpoint = self.slot.endpoint.authority, "the connection has closed");

                    // Load balancers retire a working connection after a number of requests.
                    if has_responded || start.elapsed() >= MAX_BACKOFF {
                        backoff.reset();
                        continue;
                    }
                    "error reading from server: EOF".to_owned()
                }
                Err(text) => text,
            };

            if self.slot.state().last_failure.replace(failure.clone()).as_ref() != Some(&failure) {
                tracing::warn!(endpoint = self.slot.endpoint.authority, error = failure, "cannot connect");
                self.changing.send_replace(());
            }
            tokio::time::sleep(backoff.step()).await;
        }
    }

    /// Offers a connection and its replacements to calls, until the latest one closes or has lost its cluster. Returns
    /// whether it closed after a response.
    async fn keep_connected(&self, mut connection: Connection, mut driver: Driver) -> bool {
        loop {
            self.publish(&connection);
            let ask = || identity::ask_cluster_id(connection.clone());
            let replacement = tokio::select! {
                () = &mut driver => {
                    self.withdraw();
                    return connection.has_responded.load(Ordering::Relaxed);
                }
                () = self.own_cluster.find_neighbours(connection.cluster_id, ask) => None,
                replacement = self.replacement_for(&connection) => Some(replacement),
            };

            // The old connection serves its open calls, and closes after the last.
            tokio::spawn(driver);
            let Some(replacement) = replacement else {
                self.withdraw();
                return false;
            };
            (connection, driver) = replacement;
        }
    }

    fn withdraw(&self) {
        self.slot.state().connection = None;
        // A connection to another cluster may be all that is left.
        self.changing.send_replace(());
    }

    fn publish(&self, connection: &Connection) {
        let endpoint = &self.slot.endpoint.authority;
        let cluster_id = connection.cluster_id;
        self.own_cluster.note_connection(cluster_id);
        if self.own_cluster.admits(cluster_id) {
            tracing::info!(endpoint, address = &*connection.peer, "connected");
        } else {
            tracing::warn!(endpoint, cluster_id, "the endpoint belongs to another cluster");
        }

        *self.slot.state() = State { connection: Some(connection.clone()), last_failure: None };
        self.changing.send_replace(());
    }

    /// Waits until `old` should be replaced, and a new connection is open. While none opens, `old` stays in use, because a
    /// load balancer has no healthy member in a cluster without a quorum.
    async fn replacement_for(&self, old: &Connection) -> (Connection, Driver) {
        loop {
            old.health.replacement_wanted().await;
            tracing::info!(endpoint = self.slot.endpoint.authority, "the member cannot serve; dialing again");
            if let Ok(replacement) = connect(&self.slot.endpoint, &self.dial).await {
                return replacement;
            }
            tokio::time::sleep(MAX_BACKOFF).await;
        }
    }
}

type Driver = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Connects to an endpoint within the dial timeout. After a timeout, the error says whether the socket was open.
async fn connect(endpoint: &Endpoint, dial: &Dial) -> Result<(Connection, Driver), String> {
    let is_open = AtomicBool::new(false);
    let connected = async {
        let (mut connection, mut driver) = connect_to_member(endpoint, dial, &is_open).await?;
        if dial.asks_cluster_id {
            connection.cluster_id = tokio::select! {
                biased;
                () = &mut driver => return Err("error reading from server: EOF".to_owned()),
                id = identity::ask_cluster_id(connection.clone()) => id.map_err(|error| error.to_string())?,
            };
        }
        Ok((connection, driver))
    };

    match tokio::time::timeout(dial.timeout, connected).await {
        Ok(result) => result,
        Err(_) if is_open.load(Ordering::Relaxed) => {
            Err("transport: the port accepts connections but does not respond: i/o timeout".to_owned())
        }
        Err(_) => Err(format!("transport: Error while dialing: dial tcp {}: i/o timeout", endpoint.address)),
    }
}

/// If the endpoint is a peer URL and `on_peer_url` is set, connects to that member's client URL instead.
async fn connect_to_member(
    endpoint: &Endpoint,
    dial: &Dial,
    is_open: &AtomicBool,
) -> Result<(Connection, Driver), String> {
    let (failure, notify) = match (connect_directly(endpoint, dial, is_open).await, &dial.on_peer_url) {
        (Err(failure), Some(notify)) if peer_url::may_explain(&failure) => (failure, notify),
        (result, _) => return result,
    };
    let Some(client_url) = peer_url::find_client_url(endpoint, dial).await? else { return Err(failure) };
    notify(&endpoint.text, &client_url.text);

    is_open.store(false, Ordering::Relaxed);
    connect_directly(&client_url, dial, is_open).await
}

/// Sets `is_open` between opening the socket and the handshakes.
async fn connect_directly(
    endpoint: &Endpoint,
    dial: &Dial,
    is_open: &AtomicBool,
) -> Result<(Connection, Driver), String> {
    match &endpoint.address {
        Address::Tcp(host) => {
            let stream = dial_through(host, &dial.proxies).await?;
            is_open.store(true, Ordering::Relaxed);

            shorten_tcp_timeouts(&stream, dial);
            let peer = stream.peer_addr().map_err(|error| dial_error("tcp", host, &error))?.to_string();
            secure(stream, endpoint, peer, dial).await
        }
        Address::Unix(path) => {
            let shown = path.display().to_string();
            let stream =
                platform::connect_unix(path).await.map_err(|error| dial_error("unix", &shown, &error))?;
            is_open.store(true, Ordering::Relaxed);

            secure(stream, endpoint, shown, dial).await
        }
    }
}

fn dial_error(network: &str, address: &str, error: &std::io::Error) -> String {
    format!("transport: Error while dialing: dial {network} {address}: connect: {}", tls::explain(error))
}

/// Opens a TCP connection to `host:port` in the same way as a [`Client`](crate::Client), using the proxy from the
/// `HTTPS_PROXY` environment variable if it applies to the host.
///
/// # Errors
/// Returns a description of the failure if the host or the proxy cannot be reached.
pub async fn dial(host: &str) -> Result<TcpStream, String> {
    dial_through(host, &ProxyRules::from_variables(|name| std::env::var(name).ok())).await
}

pub(crate) async fn dial_through(host: &str, proxies: &ProxyRules) -> Result<TcpStream, String> {
    // As in gRPC-Go, `HTTPS_PROXY` selects the proxy regardless of the endpoint's scheme.
    let proxy = proxies.proxy_for(true, host);
    let first = proxy.map_or(host, |proxy| &proxy.authority[..]);
    let proxy_failed = |text: String| format!("transport: Error while dialing: proxy {first}: {text}");
    let failed = |error| match proxy {
        Some(_) => proxy_failed(tls::explain(&error)),
        None => dial_error("tcp", host, &error),
    };

    let mut stream = dns::dial::connect(first).await.map_err(failed)?;
    let _ = stream.set_nodelay(true);
    detect_death(&stream);
    if let Some(proxy) = proxy {
        dns::tunnel::open(&mut stream, proxy, host).await.map_err(failed)?.map_err(proxy_failed)?;
    }
    Ok(stream)
}

/// Enables TCP keepalive on a socket, so that the kernel detects a remote end that disappears without closing the
/// connection.
///
/// An idle connection is probed every 15 s. The connection is closed when probes or sent data remain unacknowledged for
/// 90 s. Options that cannot be set keep their previous values.
pub fn detect_death(socket: &TcpStream) {
    platform::set_tcp_user_timeout(socket, DEFAULT_TCP_USER_TIMEOUT);
    enable_tcp_keepalive(socket, PROBE_INTERVAL);
}

fn enable_tcp_keepalive(socket: &TcpStream, interval: Duration) {
    // Windows cannot change one of the two times without the other.
    let keepalive = TcpKeepalive::new().with_time(PROBE_INTERVAL).with_interval(interval);
    let _ = SockRef::from(socket).set_tcp_keepalive(&keepalive);
}

/// Shortens the TCP timeouts that [`detect_death`] has set. gRPC connections need shorter timeouts, because calls are
/// waiting on them and reconnecting is cheap. As in gRPC-Go, sent data must be acknowledged within the HTTP/2 keepalive
/// timeout.
pub(crate) fn shorten_tcp_timeouts(socket: &TcpStream, dial: &Dial) {
    let user_timeout =
        if dial.keepalive_time.is_zero() { GRPC_TCP_USER_TIMEOUT } else { dial.keepalive_timeout };
    // With `TCP_USER_TIMEOUT` set, the kernel gives up after that time, however few keepalive probes it has sent. Probe
    // often, so that several probes fit into the timeout when HTTP/2 pings are disabled.
    enable_tcp_keepalive(socket, SHORT_PROBE_INTERVAL);
    platform::set_tcp_user_timeout(socket, user_timeout);
}

/// Performs the TLS handshake if the endpoint uses TLS, and then starts HTTP/2.
async fn secure<S>(
    stream: S,
    endpoint: &Endpoint,
    peer: String,
    dial: &Dial,
) -> Result<(Connection, Driver), String>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let Some(connector) = dial.connector_for(endpoint)? else {
        return start_http2(stream, endpoint, peer, dial).await;
    };
    let stream = connector.connect(stream, &endpoint.server_name).await;
    let stream = stream.map_err(|error| format!("transport: authentication handshake failed: {error}"))?;
    start_http2(stream, endpoint, peer, dial).await
}

/// Starts HTTP/2 and waits for the server's preface. With TLS 1.3, the server's rejection of the client certificate
/// arrives only after the handshake, so the handshake alone does not show that the connection works.
async fn start_http2<S>(
    stream: S,
    endpoint: &Endpoint,
    peer: String,
    dial: &Dial,
) -> Result<(Connection, Driver), String>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let (preface_sender, mut first_bytes) = oneshot::channel();
    let (connection, driver) =
        handshake(PrefaceCheck::new(stream, preface_sender), endpoint, peer, dial).await?;
    let mut driver = Box::pin(driver);
    let ended = tokio::select! {
        biased;
        Ok(preface) = &mut first_bytes => Err(preface),
        ended = &mut driver => Ok(ended),
    };
    let reason = match ended {
        Err(Ok(())) => return Ok((connection, Box::pin(async move { drop(driver.await) }))),
        Err(Err(other)) => other,
        // The connection has already ended. If the server sent data that is not HTTP/2, report that as the reason.
        Ok(ended) => match (first_bytes.try_recv(), ended) {
            (Ok(Err(other)), _) => other,
            (_, Err(error)) => root_cause(&error),
            (_, Ok(())) => "EOF".to_owned(),
        },
    };
    Err(format!("error reading server preface: {reason}"))
}

async fn handshake<S>(
    stream: S,
    endpoint: &Endpoint,
    peer: String,
    dial: &Dial,
) -> Result<(Connection, impl Future<Output = Result<(), hyper::Error>> + Send + use<S>), String>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .max_frame_size(MAX_FRAME_BYTES)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    if !dial.keepalive_time.is_zero() {
        builder
            .keep_alive_interval(dial.keepalive_time.max(MIN_KEEPALIVE_INTERVAL))
            .keep_alive_timeout(dial.keepalive_timeout)
            .keep_alive_while_idle(dial.keepalive_while_idle);
    }
    let stream = TokioIo::new(BatchedWrites::new(stream));
    let (send, driver) = builder.handshake(stream).await.map_err(|error| error.to_string())?;
    let connection = Connection {
        send,
        is_encrypted: endpoint.is_encrypted(dial.tls.is_some()),
        authority: endpoint.authority.as_str().into(),
        peer: peer.into(),
        has_responded: Arc::default(),
        health: Arc::default(),
        cluster_id: identity::UNKNOWN,
    };
    // The caller uses `driver` only to detect that the connection has closed. Connection errors reach the affected
    // calls directly.
    Ok((connection, driver))
}

#[cfg(test)]
impl Pool {
    /// Creates a pool over in-memory streams. It never reconnects.
    pub async fn over(streams: Vec<tokio::io::DuplexStream>) -> Self {
        let endpoint = Endpoint::parse("m");
        let pool = Self::start(Vec::new(), tests::plaintext_dial(&[]));
        for stream in streams {
            let (connection, driver) =
                handshake(stream, &endpoint, "memory".to_owned(), &pool.dial).await.unwrap();
            tokio::spawn(driver);
            let state = Mutex::new(State { connection: Some(connection), last_failure: None });
            let slot = Slot { endpoint: endpoint.clone(), state, task: OnceLock::new() };
            pool.slots.write().unwrap().push(Arc::new(slot));
        }
        pool
    }
}

#[cfg(test)]
mod flow_tests;

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::{Client, Options};

    use proto::etcdserverpb as pb;
    use std::sync::mpsc;

    const TEST_TIMEOUT: Duration = Duration::from_secs(20);

    /// Starts a TCP server that passes each accepted connection to the returned channel.
    fn server() -> (String, mpsc::Receiver<std::net::TcpStream>) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (sender, accepted) = mpsc::channel();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if sender.send(stream).is_err() {
                    return;
                }
            }
        });
        (address, accepted)
    }

    /// Regression test: each worker of the gRPC proxy has its own client, and the first worker updates the endpoints of
    /// all of them. New connections ran on that worker's runtime, so the other workers had to wait for it.
    #[test]
    fn connections_stay_on_the_runtime_of_their_client() {
        let (first, _first) = server();
        let (second, second_accepted) = server();
        let home =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let client = home.block_on(Client::connect(Options::new([first.clone()]))).unwrap();
        let guest = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        guest.block_on(async { client.set_endpoints(&[first, second]) });
        drop(guest);
        second_accepted.recv_timeout(TEST_TIMEOUT).expect("the client should connect to the new endpoint");
    }

    /// Regression test: `--dial-timeout=0s` gave the handshake one millisecond, so it succeeded only by luck.
    #[test]
    fn a_zero_dial_timeout_selects_the_grpc_default() {
        let mut options = Options::new(["127.0.0.1:1"]);
        assert_eq!(options.effective_dial_timeout(), Duration::from_secs(2));
        options.dial_timeout = Duration::ZERO;
        assert_eq!(options.effective_dial_timeout(), crate::client::GRPC_DIAL_TIMEOUT);
    }

    #[test]
    fn an_endpoint_written_differently_keeps_its_connection() {
        let (address, _accepted) = server();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let client = runtime.block_on(Client::connect(Options::new([address.clone()]))).unwrap();
        let slot = client.shared.pool.slots()[0].clone();
        client.set_endpoints(&["127.0.0.1:1".to_owned(), format!("http://{address}")]);
        let slots = client.shared.pool.slots();
        assert!(slots.len() == 2 && Arc::ptr_eq(&slot, &slots[1]));
    }

    const SETTINGS: &[u8] = &[0, 0, 0, 4, 0, 0, 0, 0, 0];

    pub(crate) fn plaintext_dial(variables: &'static [(&str, String)]) -> Dial {
        let find = |name: &str| variables.iter().find(|(known, _)| *known == name);
        Dial {
            timeout: TEST_TIMEOUT,
            keepalive_time: Duration::ZERO,
            keepalive_timeout: Duration::ZERO,
            keepalive_while_idle: false,
            tls: None,
            default_tls: Arc::default(),
            on_peer_url: None,
            keeps_plaintext_on_host: false,
            asks_cluster_id: false,
            proxies: ProxyRules::from_variables(|name| find(name).map(|(_, value)| value.clone())),
        }
    }

    fn connect_to(endpoint: &str, dial: &Dial) -> Result<(), String> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(connect(&Endpoint::parse(endpoint), dial)).map(drop)
    }

    #[test]
    fn the_system_cas_are_loaded_for_the_first_tls_endpoint_and_shared() {
        let dial = plaintext_dial(&[]);
        let of_other_task = dial.clone();

        assert!(dial.connector_for(&Endpoint::parse("http://m:1")).unwrap().is_none());
        assert!(of_other_task.default_tls.get().is_none());

        assert!(dial.connector_for(&Endpoint::parse("https://m:1")).unwrap().is_some());
        assert!(of_other_task.default_tls.get().is_some());
    }

    #[test]
    fn an_open_but_silent_port_is_not_reported_as_a_failed_dial() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let dial = Dial { timeout: Duration::from_secs(1), ..plaintext_dial(&[]) };

        let failure = connect_to(&listener.local_addr().unwrap().to_string(), &dial).unwrap_err();
        assert!(failure.contains("accepts connections but does not respond"), "{failure}");
    }

    /// HAProxy refuses a stream whose member has failed, and one put was applied four times.
    #[tokio::test]
    async fn only_a_read_is_repeated_after_a_refused_stream() {
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        let calls = AtomicUsize::new(0);
        let service = hyper::service::service_fn(move |_| {
            let is_refused = calls.fetch_add(1, Ordering::Relaxed) < 4;
            let response = Response::builder()
                .header("content-type", "application/grpc")
                .header("grpc-status", "5")
                .body(http_body_util::Empty::<bytes::Bytes>::new())
                .unwrap();
            async move { if is_refused { Err(h2::Error::from(h2::Reason::REFUSED_STREAM)) } else { Ok(response) } }
        });
        let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        tokio::spawn(server.serve_connection(TokioIo::new(theirs), service));
        let options = Options { max_send_bytes: 1 << 20, ..Options::new(["m"]) };
        let client = Client::new(options, Pool::over(vec![ours]).await);

        let put = client.call(pb::PutRequest::default()).await.unwrap_err();
        let delete = client.call(pb::DeleteRangeRequest::default()).await.unwrap_err();
        let txn = client.call(pb::TxnRequest::default()).await.unwrap_err();
        for error in [put, delete, txn] {
            assert!(error.code() == Some(tonic::Code::Unavailable) && !error.is_not_sent(), "{error}");
        }
        assert_eq!(client.kv().get("k").await.unwrap_err().code(), Some(tonic::Code::NotFound));
    }

    /// Replies with `response` to the first bytes received on each connection.
    fn respond_with(accepted: mpsc::Receiver<std::net::TcpStream>, response: &'static [u8]) {
        use std::io::{Read as _, Write as _};
        std::thread::spawn(move || {
            let mut open = Vec::new();
            for mut stream in accepted {
                let mut bytes = [0; 1024];
                let _ = stream.read(&mut bytes).and_then(|_| stream.write_all(response));
                // An empty response means that the server closes the connection.
                open.extend((!response.is_empty()).then_some(stream));
            }
        });
    }

    /// Regression test: a connection to a port that does not speak HTTP/2 was considered up. Each call on it failed 100
    /// times in a row, and the server logged every failure.
    #[test]
    fn a_port_that_does_not_speak_http2_is_not_up() {
        let cases: [(&[u8], Result<(), &str>); 4] = [
            (SETTINGS, Ok(())),
            (b"HTTP/1.1 400 Bad Request\r\n\r\n", Err("looked like an HTTP/1.1 header")),
            (&[21, 3, 3, 0, 2, 2, 50], Err("looked like TLS")),
            (b"", Err("error reading server preface: ")),
        ];
        for (response, expected) in cases {
            let (address, accepted) = server();
            respond_with(accepted, response);
            match (connect_to(&address, &plaintext_dial(&[])), expected) {
                (Ok(()), Ok(())) => {}
                (Err(text), Err(expected)) => assert!(text.contains(expected), "{text}"),
                (result, _) => panic!("{response:?}: {result:?}"),
            }
        }
    }

    #[test]
    fn remote_hosts_are_reached_through_the_proxy() {
        use std::io::{BufRead as _, Write as _};
        let (address, accepted) = server();
        let asked = std::thread::spawn(move || {
            let stream = accepted.recv_timeout(TEST_TIMEOUT).unwrap();
            let mut lines = std::io::BufReader::new(stream.try_clone().unwrap()).lines();
            let request: Vec<_> =
                lines.by_ref().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
            (&stream).write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
            (&stream).write_all(SETTINGS).unwrap();
            (request, stream)
        });
        let variables = Vec::leak(vec![("HTTPS_PROXY", format!("http://{address}"))]);
        connect_to("http://m1.invalid:2379", &plaintext_dial(variables)).unwrap();
        let (request, _stream) = asked.join().unwrap();
        let (address, accepted) = server();
        respond_with(accepted, b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n");
        let variables = Vec::leak(vec![("https_proxy", address)]);
        let refused = connect_to("m1.invalid:2379", &plaintext_dial(variables)).unwrap_err();
        assert!(refused.ends_with(": 407 Proxy Authentication Required"), "{refused}");
        assert_eq!(request[..2], ["CONNECT m1.invalid:2379 HTTP/1.1", "Host: m1.invalid:2379"]);
    }
}

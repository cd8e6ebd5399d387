//! The client handle, its options, and the management of auth tokens.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use proto::etcdserverpb as pb;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tonic::metadata::{Ascii, MetadataValue};
use types::ProxyRules;

use crate::advertised::CREDENTIALS_WITHHELD;
use crate::connection::{Connection, Dial, Pool};
use crate::encoded::{EncodedRequest, decode};
use crate::endpoint::Endpoint;
use crate::error::{Code, Error};
use crate::lease::LeaseStream;
use crate::namespace::Namespace;
use crate::streams::SharedStreams;
use crate::watch::WatchTask;

const DEFAULT_SEND_BYTES: usize = 2 << 20;
const DEFAULT_RECEIVE_BYTES: usize = i32::MAX as usize;
/// How long a call waits for the login of another call, which may have gone to an unresponsive member.
const SHARED_LOGIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The credentials with which a client authenticates.
#[derive(Clone, Default, PartialEq, Eq)]
pub enum Credentials {
    /// No user name or token. The server may still identify the client by its TLS certificate.
    #[default]
    None,
    /// A user name and password. The client exchanges them for an auth token and renews the token when it expires.
    Password {
        /// The user name.
        name: String,
        /// The user's password.
        password: String,
    },
    /// An existing auth token. It is sent unchanged and is never renewed.
    Token(String),
}

/// A description of one failed attempt of a call, passed to [`Options::on_failure`].
pub struct FailedAttempt<'a> {
    /// The gRPC method path, `/package.Service/Method`.
    pub method: &'static str,
    /// The number of the attempt, starting at 0.
    pub attempt: usize,
    /// The address to which the request was sent, if it was sent.
    pub peer: Option<&'a str>,
    /// The error of this attempt.
    pub error: &'a Error,
    /// Set only if no endpoint is connected. Holds one of the endpoints and the error of the last attempt to connect to
    /// it.
    pub unreachable: Option<(&'a str, &'a str)>,
}

type FailureHook = Arc<dyn Fn(&FailedAttempt<'_>) + Send + Sync>;

/// A callback for an endpoint that turned out to be a peer URL. Its arguments are that endpoint and the client URL that
/// is used instead.
pub type PeerUrlHook = Arc<dyn Fn(&str, &str) + Send + Sync>;

/// The timeout for a connection attempt if [`Options::dial_timeout`] is zero. It is gRPC's default.
pub(crate) const GRPC_DIAL_TIMEOUT: Duration = Duration::from_secs(20);

/// The connection settings of a [`Client`]. Most programs need only [`Client::builder`]. For the other settings, start
/// with [`Options::new`], and convert the result into a [`ClientBuilder`](crate::ClientBuilder).
#[derive(Clone)]
pub struct Options {
    /// The endpoints of the cluster. Each has one of the forms `host:port`, `http://host:port`, `https://host:port`,
    /// `unix:///path` or `unixs:///path`.
    pub endpoints: Vec<String>,
    /// The timeout for each connection attempt, and for fetching the first auth token. The default is 2 s. If it is
    /// zero, a connection attempt times out after 20 s and fetching the token has no timeout.
    pub dial_timeout: Duration,
    /// The interval between HTTP/2 keepalive pings on a quiet connection that has open calls. The default and the
    /// minimum are 10 s. Zero disables the pings.
    pub keepalive_time: Duration,
    /// The time to wait for the reply to a keepalive ping before closing the connection. The default is 6 s.
    pub keepalive_timeout: Duration,
    /// Whether to also send keepalive pings on connections without open calls. The default is `false`.
    pub keepalive_while_idle: bool,
    /// The size limit for a request, in bytes. The default, 0, means 2 MiB.
    pub max_send_bytes: usize,
    /// The size limit for a response, in bytes. The default, 0, means 2^31 - 1 bytes.
    pub max_receive_bytes: usize,
    /// The TLS settings. If they are set, endpoints without a scheme and `unix` endpoints use TLS. `https` and `unixs`
    /// endpoints always use TLS, and are verified against the system's CAs if this is `None`.
    pub tls: Option<tls::Connector>,
    /// The name for which every server's certificate must be valid. If it is empty (the default), the host name of each
    /// endpoint is used.
    pub server_name: String,
    /// The credentials with which to authenticate. The default is [`Credentials::None`].
    pub credentials: Credentials,
    /// A callback for every failed attempt of a unary call, for example to log it.
    pub on_failure: Option<FailureHook>,
    /// If this callback is set and an endpoint turns out to be a member's peer URL, the client connects to that
    /// member's client URL instead and calls the callback.
    pub on_peer_url: Option<PeerUrlHook>,
    /// If this is set, the credentials are sent without TLS only to these endpoints, whatever `endpoints` later become.
    #[doc(hidden)]
    pub plaintext_endpoints: Option<Vec<String>>,
}

impl Options {
    /// Returns the default options for these endpoints.
    pub fn new<I: IntoIterator<Item = S>, S: Into<String>>(endpoints: I) -> Self {
        Self {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            dial_timeout: Duration::from_secs(2),
            keepalive_time: Duration::from_secs(10),
            keepalive_timeout: Duration::from_secs(6),
            keepalive_while_idle: false,
            max_send_bytes: 0,
            max_receive_bytes: 0,
            tls: None,
            server_name: String::new(),
            credentials: Credentials::None,
            on_failure: None,
            on_peer_url: None,
            plaintext_endpoints: None,
        }
    }

    /// Returns the effective timeout for one connection attempt.
    pub(crate) fn effective_dial_timeout(&self) -> Duration {
        if self.dial_timeout.is_zero() { GRPC_DIAL_TIMEOUT } else { self.dial_timeout }
    }
}

/// Whether a client uses only the endpoints of one cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClusterCheck {
    On,
    Off,
}

pub(crate) struct Shared {
    pub options: Options,
    pub pool: Pool,
    pub lease_streams: SharedStreams<LeaseStream>,
    pub watch_streams: SharedStreams<WatchTask>,
    token: RwLock<Option<MetadataValue<Ascii>>>,
    /// Whether a member has refused the token, and no login has replaced it yet.
    needs_login: AtomicBool,
    /// Lets the calls that find the token expired share one login.
    login_lock: tokio::sync::Mutex<()>,
}

impl Shared {
    pub fn token(&self) -> Option<MetadataValue<Ascii>> {
        self.token.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set_token(&self, text: &str) -> Result<(), Error> {
        let token = if text.is_empty() { None } else { Some(parse_token(text)?) };
        *self.token.write().unwrap_or_else(PoisonError::into_inner) = token;
        self.needs_login.store(false, Ordering::Relaxed);
        Ok(())
    }
}

/// A token that cannot be sent is an error. Without it, the call would run as another user.
pub(crate) fn parse_token(text: &str) -> Result<MetadataValue<Ascii>, Error> {
    text.parse().map_err(|_| Error::Rpc {
        code: Code::Unauthenticated,
        message: "the auth token contains a line break or another control character; remove it".to_owned(),
    })
}

/// A client for an etcd or retcd cluster.
///
/// Cloning is cheap, and clones share their connections and auth token. See the [crate documentation](crate) for
/// examples.
#[derive(Clone)]
pub struct Client {
    pub(crate) shared: Arc<Shared>,
    pub(crate) deadline: Option<Instant>,
    /// An auth token that overrides the client's own, for calls on behalf of another user.
    pub(crate) token: Option<Arc<str>>,
    /// The limit for each call while there is no deadline.
    pub(crate) call_timeout: Option<Duration>,
    /// It is equal in all handles that use keys, because they share their watch streams.
    pub(crate) namespace: Namespace,
    /// Whether a timeout names the connection error. Callers of [`Client::connect`] expect [`Error::DeadlineExceeded`].
    pub(crate) explains_timeouts: bool,
    /// Whether [`Options::on_failure`] is called.
    pub(crate) reports_failures: bool,
    /// Whether a member without a leader must refuse the calls.
    pub(crate) requires_leader: bool,
    /// Whether calls look for a member that has a leader. Callers of [`Client::connect`] expect etcd's attempts and errors.
    pub(crate) seeks_leader: bool,
    /// The handle's own round-robin position, with which each retry reaches another endpoint.
    pub(crate) rotation: Option<Arc<AtomicUsize>>,
}

impl Client {
    /// Creates a client and starts connecting to the endpoints in the background. Prefer [`Client::builder`].
    ///
    /// It does not wait for a connection, so success does not mean that the cluster is reachable. The exception is
    /// [`Credentials::Password`]: the client then logs in first, waiting up to the dial timeout.
    ///
    /// # Errors
    /// Fails if there are no endpoints, if `max_send_bytes` exceeds a non-zero `max_receive_bytes`, or if the login
    /// fails.
    #[doc(hidden)]
    pub async fn connect(options: Options) -> Result<Self, Error> {
        let timeout = options.dial_timeout;
        let client = Self::start(options, ClusterCheck::Off)?;

        let first = if timeout.is_zero() { client.without_timeout() } else { client.with_timeout(timeout) };
        first.login(None).await?;
        Ok(client)
    }

    pub(crate) fn start(mut options: Options, cluster_check: ClusterCheck) -> Result<Self, Error> {
        if options.endpoints.is_empty() {
            return Err(Error::NoEndpoints);
        }
        options.endpoints = options.without_withheld(&options.endpoints);
        if options.endpoints.is_empty() {
            return Err(Error::Rpc {
                code: Code::FailedPrecondition,
                message: CREDENTIALS_WITHHELD.to_owned(),
            });
        }

        let send = options.max_send_bytes;
        let receive = options.max_receive_bytes;
        if receive > 0 && send > receive {
            return Err(Error::Limits { receive, send });
        }
        if send == 0 {
            options.max_send_bytes = DEFAULT_SEND_BYTES;
        }
        if receive == 0 {
            options.max_receive_bytes = DEFAULT_RECEIVE_BYTES;
        }
        let endpoints = parse_endpoints(&options.endpoints, &options.server_name);
        let dial = Dial {
            timeout: options.effective_dial_timeout(),
            keepalive_time: options.keepalive_time,
            keepalive_timeout: options.keepalive_timeout,
            keepalive_while_idle: options.keepalive_while_idle,
            tls: options.tls.clone(),
            default_tls: Arc::default(),
            on_peer_url: options.on_peer_url.clone(),
            keeps_plaintext_on_host: options.credentials != Credentials::None
                && options.plaintext_endpoints.is_some(),
            proxies: ProxyRules::from_variables(|name| std::env::var(name).ok()),
            asks_cluster_id: cluster_check == ClusterCheck::On,
        };
        Ok(Self::new(options, Pool::start(endpoints, dial)))
    }

    pub(crate) fn new(options: Options, pool: Pool) -> Self {
        Self::from_shared(Arc::new(Shared {
            options,
            pool,
            lease_streams: SharedStreams::new(),
            watch_streams: SharedStreams::new(),
            token: RwLock::default(),
            needs_login: AtomicBool::new(false),
            login_lock: tokio::sync::Mutex::default(),
        }))
    }

    pub(crate) fn from_shared(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            deadline: None,
            token: None,
            call_timeout: None,
            namespace: Namespace::default(),
            explains_timeouts: false,
            reports_failures: true,
            requires_leader: false,
            seeks_leader: false,
            rotation: None,
        }
    }

    /// Returns a handle for work that has no timeout, and tries the endpoints in turn.
    pub(crate) fn for_background(&self, requires_leader: bool) -> Self {
        let rotation = Some(Arc::new(self.shared.pool.new_rotation()));
        Self { requires_leader, rotation, ..self.without_timeout() }
    }

    /// Returns the runtime of the connections. Background tasks run there, because callers on other runtimes share them.
    pub(crate) fn runtime(&self) -> &Handle {
        self.shared.pool.runtime()
    }

    pub(crate) async fn connection(&self) -> Connection {
        match &self.rotation {
            Some(rotation) => self.shared.pool.ready_in(rotation).await,
            None => self.shared.pool.ready().await,
        }
    }

    /// Returns the endpoints exactly as they were given in the options.
    pub fn endpoints(&self) -> &[String] {
        &self.shared.options.endpoints
    }

    /// If no endpoint is connected, returns one of the endpoints and the error of the last attempt to connect to it.
    pub fn unreachable(&self) -> Option<(String, String)> {
        self.shared.pool.last_failure()
    }

    /// Returns a handle whose calls must complete within `limit` from now.
    ///
    /// The deadline is fixed when this method is called and is shared by all calls on the handle, so create a new
    /// handle for each operation. Watches, lease keepalives and sessions ignore the deadline.
    pub fn with_timeout(&self, limit: Duration) -> Self {
        self.with_deadline(Instant::now().checked_add(limit))
    }

    /// Returns a handle whose calls must complete by `deadline`. `None` removes the deadline.
    pub fn with_deadline(&self, deadline: Option<Instant>) -> Self {
        Self { deadline, call_timeout: None, ..self.clone() }
    }

    /// Returns a handle that sends `token` instead of the client's own auth token, to make calls on behalf of another
    /// user. The client never renews this token. If it contains a line break, every call fails.
    pub fn with_token(&self, token: &str) -> Self {
        Self { token: Some(token.into()), ..self.clone() }
    }

    /// Returns a handle whose calls have no deadline.
    pub fn without_timeout(&self) -> Self {
        self.with_deadline(None)
    }

    /// Replaces the endpoints of this client and all its clones. An empty list is ignored.
    ///
    /// An endpoint that remains in the list keeps its connection, even if it is now written differently. Removed
    /// endpoints receive no new calls. New connections run on the runtime on which the client was created.
    /// [`Client::endpoints`] continues to return the original list.
    pub fn set_endpoints(&self, endpoints: &[String]) {
        let endpoints = self.shared.options.without_withheld(endpoints);
        if !endpoints.is_empty() {
            self.shared.pool.replace(parse_endpoints(&endpoints, &self.shared.options.server_name));
        }
    }

    /// Fetches an auth token over `connection`, or over the next available connection if it is `None`.
    pub(crate) async fn login(&self, connection: Option<&Connection>) -> Result<(), Error> {
        match &self.shared.options.credentials {
            Credentials::None => Ok(()),
            Credentials::Token(token) => self.shared.set_token(token),
            Credentials::Password { name, password } => {
                let request = pb::AuthenticateRequest { name: name.clone(), password: password.clone() };
                let answer = match connection {
                    Some(connection) => {
                        let request = EncodedRequest::new(&request);
                        self.attempt(connection.clone(), &request, self.first_attempt())
                            .await
                            .and_then(decode)
                    }
                    None => self.call(request).await,
                };
                match answer {
                    Ok(response) => self.shared.set_token(&response.token)?,
                    Err(error) if error.is_server("authentication is not enabled") => {
                        // Keep a token that no member has refused. Without one, the client certificate would name the
                        // user once authentication is enabled again.
                        if connection.is_none() {
                            self.shared.set_token("")?;
                        }
                    }
                    Err(error) => return Err(error),
                }
                Ok(())
            }
        }
    }

    /// Fetches a new auth token if `error` shows that `used` is no longer valid. Returns whether to retry the call.
    pub(crate) async fn renew_token(
        &self,
        path: &'static str,
        used: Option<MetadataValue<Ascii>>,
        error: &Error,
    ) -> Result<bool, Error> {
        let with_password = matches!(self.shared.options.credentials, Credentials::Password { .. });
        let with_token = matches!(self.shared.options.credentials, Credentials::Token(_));
        let stale = match error {
            _ if with_token || self.token.is_some() || path == "/etcdserverpb.Auth/Authenticate" => false,
            error if error.is_server("user name is empty") => with_password,
            error if error.is_server("invalid auth token") => with_password,
            // This error is retried even without a password. Such a client is identified by its TLS certificate, so it
            // needs no new token.
            error => error.is_server("revision of auth store is old"),
        };
        if stale && with_password {
            self.replace_token(used).await?;
        }
        Ok(stale)
    }

    /// Logs in if an earlier call has not finished its login. Otherwise a load balancer that alternates between two members
    /// could send each refused token to the working one, and each login to the other.
    pub(crate) async fn resume_login(&self) -> Result<(), Error> {
        if self.can_log_in() && self.shared.needs_login.load(Ordering::Relaxed) {
            self.replace_token(self.shared.token()).await?;
        }
        Ok(())
    }

    async fn replace_token(&self, refused: Option<MetadataValue<Ascii>>) -> Result<(), Error> {
        let _lock = tokio::time::timeout(SHARED_LOGIN_TIMEOUT, self.shared.login_lock.lock()).await;
        if self.shared.token() == refused {
            tracing::debug!("the auth token is no longer valid; logging in again");
            self.shared.needs_login.store(true, Ordering::Relaxed);
            self.login(None).await?;
        }
        Ok(())
    }

    /// Fetches a fresh auth token before a stream is opened, because an open stream cannot change its token. The login
    /// uses the stream's own connection, because other members may be unresponsive.
    pub(crate) async fn refresh_for_stream(&self, connection: &Connection) -> Result<(), Error> {
        if self.can_log_in() { self.login(Some(connection)).await } else { Ok(()) }
    }

    pub(crate) fn can_log_in(&self) -> bool {
        self.token.is_none() && matches!(self.shared.options.credentials, Credentials::Password { .. })
    }

    /// Returns a handle that opens streams without a new login, if the client has a token.
    pub(crate) fn with_current_token(&self) -> Self {
        let token = self.token.clone().or_else(|| Some(self.shared.token()?.to_str().ok()?.into()));
        Self { token, ..self.clone() }
    }
}

fn parse_endpoints(texts: &[String], server_name: &str) -> Vec<Endpoint> {
    let mut endpoints: Vec<_> = texts.iter().map(|text| Endpoint::parse(text)).collect();
    for endpoint in &mut endpoints {
        if !server_name.is_empty() {
            endpoint.server_name = server_name.to_owned();
        }
    }
    endpoints
}

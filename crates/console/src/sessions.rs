//! Browser sessions and their connections to the cluster.
//!
//! After a login, a session uses that user's credentials. Before that, it uses the command line's credentials, unless
//! other machines can reach the page. Passwords stay in this process's memory, because tokens expire and must be
//! renewed. After a logout, it has no credentials at all. The printed URL would open a new session, so the first
//! logout also ends the use of the command line's credentials in every session.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use client::proto::etcdserverpb as pb;
use client::{Client, Code, Credentials, Options, Rpc};
use tokio::sync::{OnceCell, watch};
use web::{Caller, Refusal};

use crate::Settings;
use crate::calls::authentication;
use crate::endpoints::Endpoints;
use crate::errors::{refusal, unreached};

/// The default limit for a response. Scans retry with smaller pages if it is exceeded.
pub const MAX_RESPONSE_BYTES: usize = 16 << 20;
/// If a request has had no response for this long, the console checks whether any endpoint is connected. If none is,
/// the request fails at once instead of waiting for its timeout.
const CONNECTION_CHECK_DELAY: Duration = Duration::from_millis(1_500);
/// The short timeout for requests whose result the page needs before it can show anything.
const BRIEF_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the result "authentication is enabled" is cached.
const AUTH_STATUS_TTL: Duration = Duration::from_secs(1);

/// One user's connection to the cluster.
#[derive(Clone)]
pub struct Connection {
    pub settings: Arc<Settings>,
    pub client: Client,
    /// The client options, including the password.
    pub options: Options,
    /// The user's connections to individual members, opened on demand. Each logs in separately.
    members: Arc<Mutex<HashMap<String, Connection>>>,
    pub endpoints: Arc<Endpoints>,
    route: Arc<Mutex<Route>>,
}

/// What changes when the console switches to other endpoints.
struct Route {
    endpoints: Vec<String>,
    /// The user's connections for the view "Top", opened on demand.
    top: Arc<top::Cluster>,
}

impl Route {
    fn new(options: Options, settings: &Settings) -> Self {
        Self {
            endpoints: options.endpoints.clone(),
            top: Arc::new(top::Cluster::new(options, settings.patience)),
        }
    }
}

pub struct Sessions {
    pub endpoints: Arc<Endpoints>,
    settings: Arc<Settings>,
    /// The connection with the command line's credentials. It is opened on first use, because the cluster may be down
    /// at startup.
    default_connection: OnceCell<Connection>,
    known: Mutex<HashMap<u64, Session>>,
    /// Whether a logout has ended the use of `default_connection`.
    is_default_ended: AtomicBool,
    /// When the authentication status was last checked.
    asked: Mutex<Option<Instant>>,
}

/// What all tabs of a browser share. A login or a logout replaces it.
#[derive(Default)]
struct Session {
    identity: Identity,
    /// Nothing is sent. Its receivers wait until it is dropped.
    lifetime: watch::Sender<()>,
}

#[derive(Clone, Default)]
enum Identity {
    #[default]
    NotLoggedIn,
    LoggedIn(Box<Connection>),
    LoggedOut,
}

pub struct SessionEnd(watch::Receiver<()>);

impl SessionEnd {
    pub async fn wait(mut self) {
        let _ = self.0.changed().await;
    }
}

impl Sessions {
    pub fn new(settings: Arc<Settings>) -> Self {
        Self {
            endpoints: Arc::new(Endpoints::new(settings.access.clone())),
            settings,
            default_connection: OnceCell::new(),
            known: Mutex::default(),
            is_default_ended: AtomicBool::new(false),
            asked: Mutex::default(),
        }
    }

    /// Returns the caller's connection.
    pub async fn connection(&self, caller: &Caller) -> Result<Connection, Refusal> {
        if let Identity::LoggedIn(connection) = self.identity(caller) {
            connection.follow_endpoints().await;
            if !self.requires_login() || self.is_auth_enabled(&connection).await {
                return Ok(*connection);
            }
        }
        if !self.uses_command_line(caller) {
            return Err(Refusal::new("login", "Log in with your etcd user name and password."));
        }
        let Options { credentials, dial_timeout, .. } = self.settings.access.options.clone();
        let connection =
            self.default_connection.get_or_try_init(|| self.connect(credentials, dial_timeout)).await?;
        connection.follow_endpoints().await;
        Ok(connection.clone())
    }

    /// Returns whether only a password that the cluster has checked gives access. Every connection has the command
    /// line's client certificate, which is all that a cluster without authentication asks for.
    fn requires_login(&self) -> bool {
        self.settings.asks_who || self.is_default_ended.load(Ordering::SeqCst)
    }

    /// Returns whether the cluster still has authentication enabled. If not, logs out all browser sessions, because
    /// they would now have access to all keys. If the status cannot be read, for example without a leader,
    /// authentication is assumed to be still enabled.
    async fn is_auth_enabled(&self, connection: &Connection) -> bool {
        {
            let mut asked = self.asked.lock().unwrap_or_else(PoisonError::into_inner);
            if asked.is_some_and(|asked| asked.elapsed() < AUTH_STATUS_TTL) {
                return true;
            }
            *asked = Some(Instant::now());
        }
        let is_off = matches!(authentication(connection).await, Ok(false));
        if is_off {
            self.known().clear();
        }
        !is_off
    }

    /// Logs the caller's session in as this user.
    pub async fn login(&self, caller: &Caller, name: String, password: String) -> Result<(), Refusal> {
        let credentials = Credentials::Password { name, password };
        // The dial timeout also limits the login. Hashing the password is slow and may take longer on a busy member, so
        // allow at least the request timeout.
        let dial_timeout = match self.settings.access.options.dial_timeout {
            Duration::ZERO => Duration::ZERO,
            limit => limit.max(self.settings.patience),
        };
        let connection = self.connect(credentials, dial_timeout).await?;
        // If the console requires a login but the cluster has authentication disabled, refuse the login. Otherwise any
        // name and password would be accepted.
        if self.requires_login() && !authentication(&connection).await? {
            let alternative = if self.settings.asks_who {
                "make the console listen on 127.0.0.1, where it needs no login"
            } else {
                "restart the console"
            };
            return Err(Refusal::new(
                "failed",
                format!(
                    "Login is not possible because authentication is disabled in this cluster. Enable \
                     authentication, or {alternative}."
                ),
            ));
        }
        self.replace(caller, Identity::LoggedIn(Box::new(connection)));
        Ok(())
    }

    /// Logs out the caller's session, and all that use the command line's credentials. That ends their watches.
    pub fn logout(&self, caller: &Caller) {
        if !self.settings.asks_who {
            self.is_default_ended.store(true, Ordering::SeqCst);
            self.known().retain(|_, session| !matches!(session.identity, Identity::NotLoggedIn));
        }
        self.replace(caller, Identity::LoggedOut);
    }

    /// Returns whether the caller acts with the command line's credentials.
    pub fn uses_command_line(&self, caller: &Caller) -> bool {
        !self.settings.asks_who && matches!(self.identity(caller), Identity::NotLoggedIn)
    }

    /// Returns the text for the login form of a caller who has logged out.
    pub fn logout_notice(&self, caller: &Caller) -> Option<&'static str> {
        let access = &self.settings.access;
        let has_credentials =
            !matches!(access.options.credentials, Credentials::None) || !access.tls.cert_file.is_empty();
        match self.identity(caller) {
            Identity::LoggedOut if has_credentials && !self.settings.asks_who => Some(
                "You have logged out. To use the credentials of its command line again, restart the console.",
            ),
            Identity::LoggedOut => Some("You have logged out."),
            Identity::NotLoggedIn | Identity::LoggedIn(_) => None,
        }
    }

    pub fn end_of(&self, caller: &Caller) -> SessionEnd {
        SessionEnd(self.known().entry(caller.visitor).or_default().lifetime.subscribe())
    }

    fn identity(&self, caller: &Caller) -> Identity {
        match self.known().get(&caller.visitor).map(|session| session.identity.clone()).unwrap_or_default() {
            Identity::NotLoggedIn if self.is_default_ended.load(Ordering::SeqCst) => Identity::LoggedOut,
            identity => identity,
        }
    }

    fn replace(&self, caller: &Caller, identity: Identity) {
        let mut known = self.known();
        // The web server keeps only the newest `MOST_VISITORS` browser sessions. Drop the connections of older
        // sessions, and with them their passwords.
        known.retain(|visitor, _| visitor + web::MOST_VISITORS as u64 > caller.visitor);
        known.insert(caller.visitor, Session { identity, ..Session::default() });
    }

    fn known(&self) -> std::sync::MutexGuard<'_, HashMap<u64, Session>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn connect(&self, credentials: Credentials, dial_timeout: Duration) -> Result<Connection, Refusal> {
        if self.endpoints.has_spares() {
            Box::pin(self.endpoints.observe(&credentials)).await;
        }

        let given = self.settings.access.options.clone();
        let max_receive_bytes =
            if given.max_receive_bytes == 0 { MAX_RESPONSE_BYTES } else { given.max_receive_bytes };
        let options = Options {
            endpoints: self.endpoints.active(),
            credentials,
            dial_timeout,
            max_receive_bytes,
            ..given
        };
        Connection::open(&self.settings, &self.endpoints, options).await
    }
}

impl Connection {
    async fn open(
        settings: &Arc<Settings>,
        endpoints: &Arc<Endpoints>,
        options: Options,
    ) -> Result<Self, Refusal> {
        let connection = |client, options: Options| Self {
            settings: settings.clone(),
            client,
            route: Arc::new(Mutex::new(Route::new(options.clone(), settings))),
            options,
            members: Arc::default(),
            endpoints: endpoints.clone(),
        };
        let failed = |error: client::Error| Refusal::new("failed", error.to_string());
        match Client::connect(options.clone()).await {
            Ok(client) => Ok(connection(client, options)),
            // The login failed, and its error does not show whether the cluster was reachable. Connect again without
            // credentials and request the status, to give a more precise error.
            Err(error) => {
                let without_login = Options { credentials: Credentials::None, ..options };
                let anonymous = Client::connect(without_login.clone()).await.map_err(failed)?;
                let anonymous = connection(anonymous, without_login);
                match anonymous.ask(pb::StatusRequest::default()).await {
                    Err(unseen) if unseen.code == "unreachable" => Err(unseen),
                    Ok(status) if status.leader != 0 && error.code() == Some(Code::DeadlineExceeded) => {
                        Err(Refusal::new(
                            "failed",
                            "The member timed out while checking the password. Try again.",
                        ))
                    }
                    _ => Err(refusal(settings, &anonymous.client, &error)),
                }
            }
        }
    }

    /// Looks at all members with this user's credentials.
    pub async fn observe(&self) -> doctor::Observed {
        Box::pin(self.endpoints.observe(&self.options.credentials)).await
    }

    /// Returns the URLs of all members that can be asked.
    pub async fn member_endpoints(&self) -> Vec<String> {
        if !self.endpoints.knows_members() {
            self.observe().await;
        }
        self.endpoints.of_members()
    }

    /// Switches to the active endpoints. If none is connected, it first looks for others.
    async fn follow_endpoints(&self) {
        if self.client.unreachable().is_some() && self.endpoints.has_spares() {
            self.observe().await;
        }

        let endpoints = self.endpoints.active();
        let mut route = self.route.lock().unwrap_or_else(PoisonError::into_inner);
        if route.endpoints != endpoints {
            self.client.set_endpoints(&endpoints);
            *route = Route::new(Options { endpoints, ..self.options.clone() }, &self.settings);
        }
    }

    pub fn top(&self) -> Arc<top::Cluster> {
        self.route.lock().unwrap_or_else(PoisonError::into_inner).top.clone()
    }

    /// Returns the user name from the login or from the client certificate.
    pub fn user(&self) -> Option<String> {
        match &self.options.credentials {
            Credentials::Password { name, .. } => Some(name.clone()),
            Credentials::Token(_) => None,
            Credentials::None => {
                let file = &self.settings.access.tls.cert_file;
                client::tls::common_name(file).ok().filter(|name| !file.is_empty() && !name.is_empty())
            }
        }
    }

    pub async fn ask<R: Rpc>(&self, request: R) -> Result<R::Response, Refusal> {
        self.ask_within(self.settings.patience, request).await
    }

    /// Sends a request with a short timeout. Use it for data that the page waits for before it renders.
    pub async fn ask_briefly<R: Rpc>(&self, request: R) -> Result<R::Response, Refusal> {
        self.ask_within(self.settings.patience.min(BRIEF_REQUEST_TIMEOUT), request).await
    }

    async fn ask_within<R: Rpc>(&self, limit: Duration, request: R) -> Result<R::Response, Refusal> {
        let client = self.client.with_timeout(limit);
        let call = client.call(request);
        tokio::pin!(call);
        let answer = tokio::select! {
            answer = &mut call => answer,
            () = tokio::time::sleep(CONNECTION_CHECK_DELAY) => match self.client.unreachable() {
                Some(unreachable) => return Err(unreached(&self.settings, &unreachable)),
                None => call.await,
            },
        };
        answer.map_err(|error| refusal(&self.settings, &self.client, &error))
    }

    /// Reads keys. A read at a fixed revision is serializable, so it works without a leader. If the member has not
    /// reached that revision yet, the read is retried as linearizable.
    pub async fn read(&self, mut request: pb::RangeRequest) -> Result<pb::RangeResponse, Refusal> {
        request.serializable = request.revision > 0;
        match self.ask(request.clone()).await {
            Err(refusal) if refusal.code == "future" => {
                request.serializable = false;
                self.ask(request).await
            }
            answer => answer,
        }
    }

    /// Returns the same user's connection to one endpoint.
    pub async fn to_endpoint(&self, endpoint: &str) -> Result<Self, Refusal> {
        if !self.endpoints.of_members().iter().any(|known| known == endpoint) {
            return Err(Refusal::new("failed", format!("{endpoint} is not the URL of a member")));
        }
        let members = || self.members.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(member) = members().get(endpoint).cloned() {
            return Ok(member);
        }
        let dial_timeout = self.settings.access.options.dial_timeout;
        let options = Options { endpoints: vec![endpoint.to_owned()], dial_timeout, ..self.options.clone() };
        let member = Self::open(&self.settings, &self.endpoints, options).await?;
        members().insert(endpoint.to_owned(), member.clone());
        Ok(member)
    }
}

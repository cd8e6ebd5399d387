//! Configures and connects a [`Client`].

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use proto::etcdserverpb as pb;
use tls::source::{CaSource, IdentitySource};

use crate::client::ClusterCheck;
use crate::endpoint::{Encryption, Endpoint};
use crate::namespace::Namespace;
use crate::{Client, Code, Credentials, Error, Options, Rpc as _, endpoint_sync};

/// The settings of a [`Client`]. Create it with [`Client::builder`], or from [`Options`] for rarely needed settings.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let client = client::Client::builder(["https://etcd.example.com:2379"])
///     .ca_file("ca.crt")
///     .password("app", std::env::var("ETCD_PASSWORD")?)
///     .call_timeout(std::time::Duration::from_secs(5))
///     .connect()
///     .await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use]
#[non_exhaustive]
pub struct ClientBuilder {
    pub(crate) options: Options,
    ca: Option<CaSource>,
    identity: Option<IdentitySource>,
    call_timeout: Option<Duration>,
    namespace: Namespace,
    sync_interval: Duration,
}

impl Client {
    /// Begins to configure a client. Each endpoint is `host:port`, or an `http`, `https`, `unix` or `unixs` URL.
    pub fn builder(endpoints: impl IntoIterator<Item = impl Into<String>>) -> ClientBuilder {
        Options::new(endpoints).into()
    }
}

impl From<Options> for ClientBuilder {
    fn from(options: Options) -> Self {
        Self {
            options,
            ca: None,
            identity: None,
            call_timeout: None,
            namespace: Namespace::default(),
            sync_interval: Duration::ZERO,
        }
    }
}

impl ClientBuilder {
    /// Logs in as this user. The client renews its auth token automatically.
    pub fn password(mut self, user: impl Into<String>, password: impl Into<String>) -> Self {
        self.options.credentials = Credentials::Password { name: user.into(), password: password.into() };
        self
    }

    /// Sends an existing auth token, which the client never renews.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.options.credentials = Credentials::Token(token.into());
        self
    }

    /// Uses TLS, and trusts the CAs in this PEM text instead of the system's.
    pub fn ca_pem(mut self, certificates: impl AsRef<[u8]>) -> Self {
        self.ca = Some(CaSource::Pem(certificates.as_ref().to_vec()));
        self
    }

    /// Like [`ClientBuilder::ca_pem`], but new connections also trust the CAs that are later added to the file. A removed
    /// CA stays trusted until the program creates another client.
    pub fn ca_file(mut self, path: impl AsRef<Path>) -> Self {
        self.ca = Some(CaSource::File(path.as_ref().display().to_string()));
        self
    }

    /// Uses TLS, and presents this client certificate. Both arguments are PEM text.
    pub fn identity_pem(mut self, certificate: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Self {
        self.identity = Some(IdentitySource::Pem {
            certificate: certificate.as_ref().to_vec(),
            key: key.as_ref().to_vec(),
        });
        self
    }

    /// Like [`ClientBuilder::identity_pem`], but follows renewals: each new connection presents what the files contain at
    /// that time. While they are missing or do not match, it presents the previous certificate.
    pub fn identity_files(mut self, certificate: impl AsRef<Path>, key: impl AsRef<Path>) -> Self {
        self.identity = Some(IdentitySource::Files {
            certificate: certificate.as_ref().display().to_string(),
            key: key.as_ref().display().to_string(),
        });
        self
    }

    /// Limits each connection attempt. The default is 2 s.
    pub fn dial_timeout(mut self, timeout: Duration) -> Self {
        self.options.dial_timeout = timeout;
        self
    }

    /// Limits each call, including its retries. By default, or with zero, a call waits until a member is reachable.
    ///
    /// It does not limit the wait for a lock, an election or an event. [`Client::with_timeout`] overrides it.
    pub fn call_timeout(mut self, timeout: Duration) -> Self {
        self.call_timeout = Some(timeout).filter(|timeout| !timeout.is_zero());
        self
    }

    /// Adds `prefix` to the keys of reads, writes, transactions, watches, and the locks and elections of a
    /// [`Session`](crate::concurrency::Session). Responses have the keys without it.
    ///
    /// It does not apply to the permissions of roles, or to raw calls of the server's Lock and Election services.
    pub fn namespace(mut self, prefix: impl AsRef<[u8]>) -> Self {
        self.namespace = Namespace::new(prefix);
        self
    }

    /// Reads the member list at this interval, and uses the voting members' client URLs in addition to the given
    /// endpoints. A client with TLS adds no URL without it. By default, or with zero, the endpoints stay as given.
    pub fn sync_endpoints(mut self, interval: Duration) -> Self {
        self.sync_interval = interval;
        self
    }

    /// Connects to at least one endpoint, and logs in if a password is set. Dropping the future closes the connections.
    ///
    /// # Errors
    /// Fails if a setting is invalid, if the login is refused, or after three dial timeouts. The error then says why
    /// the connection failed.
    pub async fn connect(mut self) -> Result<Client, Error> {
        self.load_certificates()?;
        let timeout = self.options.effective_dial_timeout().saturating_mul(3);
        let has_one_endpoint = self.options.endpoints.len() == 1 && self.sync_interval.is_zero();
        let cluster_check = if has_one_endpoint { ClusterCheck::Off } else { ClusterCheck::On };
        let client = Client {
            call_timeout: self.call_timeout,
            namespace: self.namespace,
            explains_timeouts: true,
            seeks_leader: true,
            ..Client::start(self.options, cluster_check)?
        };

        client.log_in_within(timeout).await?;

        if !self.sync_interval.is_zero() {
            endpoint_sync::start(&client, self.sync_interval);
        }
        Ok(client)
    }

    fn load_certificates(&mut self) -> Result<(), Error> {
        if self.ca.is_none() && self.identity.is_none() {
            return Ok(());
        }

        let invalid = |message| Error::Rpc { code: Code::InvalidArgument, message };
        if self.options.tls.is_some() {
            return Err(invalid("set either Options::tls, or the builder's CAs and identity".to_owned()));
        }
        let mut endpoints = self.options.endpoints.iter().map(|text| Endpoint::parse(text));
        if let Some(plain) = endpoints.find(|endpoint| endpoint.encryption == Encryption::Never) {
            return Err(invalid(format!(
                "TLS is configured, but {:?} would not use it; write https://",
                plain.text
            )));
        }

        let report =
            Arc::new(|warning: &tls::Warning| tracing::warn!(details = ?warning.fields, "{}", warning.text));
        let connector = tls::Connector::from_sources(self.ca.take(), self.identity.take(), &["h2"], report);
        self.options.tls = Some(connector.map_err(|error| invalid(error.to_string()))?);
        Ok(())
    }
}

impl Client {
    /// Waits for a connection, chooses the cluster, and logs in. A timeout says whether a connection was open.
    pub(crate) async fn log_in_within(&self, timeout: Duration) -> Result<(), Error> {
        let first = self.for_background(true);
        let mut is_connected = false;
        let steps = async {
            first.connection().await;
            is_connected = true;
            self.shared.pool.choose_cluster().await;
            first.login(None).await
        };

        match self.with_timeout(timeout).within_deadline(pb::AuthenticateRequest::PATH, steps).await {
            Err(Error::DeadlineExceeded) if is_connected => Err(Error::Rpc {
                code: Code::DeadlineExceeded,
                message: format!(
                    "connected, but the login did not finish within {timeout:?}: the cluster may be overloaded or have \
                     no quorum; dial_timeout sets a third of this limit"
                ),
            }),
            result => result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ErrorKind;
    use crate::fake::{self, Reply};

    #[tokio::test(start_paused = true)]
    async fn a_timeout_of_the_login_names_the_login() {
        let client = fake::client(1, |_| Reply::Silence).await;

        let error = client.log_in_within(Duration::from_secs(6)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Timeout);
        assert!(error.to_string().contains("the login did not finish within 6s"), "{error}");
    }
}

//! Builds a member's TLS acceptors and connectors from its flags, and logs the same records as etcd.
//!
//! Both the peer and the client TLS files are read before any address is bound, so that a member that cannot serve
//! clients does not join its cluster. (etcd reads the client files only when it starts serving.)
//!
//! **Source**: etcd `server/embed/{etcd,config,config_logging}.go`.

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::{fmt, io};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use peer::net::BoxIo;
use tls::{Acceptor, CipherSuites, Connector, Rejected, Settings};

use crate::config::url::Url;
use crate::config::{Config, TlsFiles};
use crate::{log, tls_settings};

/// The ALPN protocols that are offered to peers and clients.
const PEER_PROTOCOLS: [&str; 1] = ["http/1.1"];
const BOTH_PROTOCOLS: [&str; 2] = ["h2", "http/1.1"];
const GRPC_PROTOCOLS: [&str; 1] = ["h2"];

/// Why a member's TLS cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum SecurityError {
    /// A cipher suite is unknown or unsupported.
    #[error(transparent)]
    Suite(#[from] tls::SuiteError),
    /// A client URL uses TLS, but no certificate is configured.
    #[error("TLS key/cert (--cert-file, --key-file) must be provided for client url {0} with HTTPS scheme")]
    ClientUrl(String),
    /// A metrics URL uses TLS, but no certificate is configured.
    #[error("client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url")]
    MetricsUrl,
    /// A peer URL uses TLS, but no certificate is configured.
    #[error("cannot listen on TLS for {0}: KeyFile and CertFile are not presented")]
    PeerUrl(String),
    /// The peer TLS files cannot be used.
    #[error(transparent)]
    Peer(tls::SetupError),
    /// The client TLS files cannot be used.
    #[error("{0}")]
    Client(tls::SetupError),
    /// Client certificates are required, but there is no usable CA to verify them with.
    #[error("tls: no client certificate can be verified: {0}")]
    NobodyBelieved(String),
    /// Generating a self-signed certificate failed.
    #[error("{error}")]
    SelfSigned {
        /// `client` or `peer`.
        side: &'static str,
        /// The cause.
        error: tls::GenerateError,
    },
}

impl SecurityError {
    /// Returns the message of the log record that reports this error.
    pub fn record(&self) -> &'static str {
        match self {
            Self::Client(_) | Self::NobodyBelieved(_) => "listener failed",
            Self::SelfSigned { side: "peer", .. } => "failed to get peer self-signed certs",
            Self::SelfSigned { .. } => "failed to get client self-signed certs",
            _ => "discovery failed",
        }
    }
}

/// The TLS configuration of one member.
pub struct Security {
    client: Option<Settings>,
    peer: Settings,
    peer_acceptor: Option<Acceptor>,
    /// The name that every peer's certificate must contain. If empty, the host of each peer URL is used.
    peer_server_name: String,
}

impl Security {
    /// Validates the flags, generates self-signed certificates if requested, and reads all files.
    ///
    /// # Errors
    /// The flags or the files are invalid.
    pub fn new(config: &Config) -> Result<Self, SecurityError> {
        let suites = CipherSuites::from_names(&config.cipher_suites)?;
        let settings = |files| tls_settings::new(config, files, &suites);
        let peer = match with_generated(config, "peer", &config.peer_tls, &[&config.listen_peer_urls])? {
            // Members with self-signed certificates do not verify each other.
            Some(files) => Settings { insecure_skip_verify: true, ..settings(files) },
            None => settings(config.peer_tls.clone()),
        };
        for url in config.listen_peer_urls.iter().filter(|url| url.is_tls()) {
            if peer.is_empty() {
                return Err(SecurityError::PeerUrl(url.host().to_owned()));
            }
        }
        let mut peer_acceptor = None;
        if !peer.is_empty() {
            log::info!(
                "starting with peer TLS",
                "tls-info" => peer.to_string(),
                "cipher-suites" => &config.cipher_suites
            );
            peer_acceptor =
                Some(Acceptor::new(&peer, &PEER_PROTOCOLS, log::tls_report()).map_err(SecurityError::Peer)?);
        }
        for url in config.listen_peer_urls.iter().filter(|url| !url.is_tls()) {
            if !peer.is_empty() {
                let text = "scheme is HTTP while key and cert files are present; ignoring key and cert files";
                log::warn!(text, "peer-url" => url);
            }
            if peer.client_cert_auth {
                let text = "scheme is HTTP while --peer-client-cert-auth is enabled; ignoring client cert auth for this URL";
                log::warn!(text, "peer-url" => url);
            }
        }
        let lists = [&config.listen_client_urls, &config.listen_client_http_urls];
        let client = match with_generated(config, "client", &config.client_tls, &lists)? {
            Some(files) => settings(files),
            None => settings(config.client_tls.clone()),
        };
        check_client_urls(config, &client)?;
        let is_used = tls_settings::uses_client_files(config);
        let security = Self {
            client: Some(client).filter(|client| is_used && !client.is_empty()),
            peer,
            peer_acceptor,
            peer_server_name: config.peer_server_name.clone(),
        };
        if let Some(acceptor) = security.client_acceptor(true)? {
            let mut urls = lists.into_iter().flatten();
            // With an unusable CA file, etcd would start and then reject every TLS client. retcd refuses to start,
            // unless a listener serves plaintext clients, which need no certificate.
            if let Some(problem) = acceptor.ca_file_problem() {
                let error = SecurityError::NobodyBelieved(problem);
                if urls.all(Url::is_tls) {
                    return Err(error);
                }
                log::warn!("the CA file for client certificates is unusable; only clients that connect without TLS \
                            can be served", "error" => error.to_string());
            }
        }
        security.announce_notices();
        Ok(security)
    }

    /// Logs the client TLS settings.
    pub(crate) fn announce_client(&self, config: &Config) {
        if let Some(client) = &self.client {
            log::info!(
                "starting with client TLS",
                "tls-info" => client.to_string(),
                "cipher-suites" => &config.cipher_suites
            );
        }
    }

    /// Returns the settings with which this member checks the health of the others at their client URLs.
    ///
    /// It does not verify them, because `--trusted-ca-file` names the CA of clients, which need not be that of servers.
    /// A check sends no secret, and a forged answer only makes clients reconnect.
    pub(crate) fn for_health_checks(&self) -> Settings {
        Settings {
            insecure_skip_verify: true,
            trusted_ca_file: String::new(),
            allowed_cns: Vec::new(),
            allowed_hostnames: Vec::new(),
            ..self.client.clone().unwrap_or_default()
        }
    }

    /// Logs warnings about the TLS files. Each is logged once, even if peers and clients use the same files.
    fn announce_notices(&self) {
        let peer = self.peer_acceptor.as_ref().map(|_| &self.peer);
        let mut notices: Vec<tls::Warning> = Vec::new();
        for notice in peer.into_iter().chain(&self.client).flat_map(Settings::notices) {
            if !notices.contains(&notice) {
                log::tls_report()(&notice);
                notices.push(notice);
            }
        }
    }

    fn client_acceptor(&self, with_http: bool) -> Result<Option<Acceptor>, SecurityError> {
        let Some(client) = &self.client else { return Ok(None) };
        // Do not check a client's IP address against the names in its certificate. Only peer and metrics listeners do
        // that.
        let client = Settings { check_client_address: false, ..client.clone() };
        let protocols = if with_http { &BOTH_PROTOCOLS[..] } else { &GRPC_PROTOCOLS[..] };
        Acceptor::new(&client, protocols, log::tls_report()).map(Some).map_err(SecurityError::Client)
    }

    /// Returns the TLS settings of a client listener.
    ///
    /// # Errors
    /// The files have become unusable since startup.
    pub(crate) fn of_clients(
        &self,
        with_http: bool,
        plain_too: bool,
    ) -> Result<Option<api::grpc::Security>, SecurityError> {
        let acceptor = self.client_acceptor(with_http)?;
        Ok(acceptor.map(|acceptor| encryption(acceptor, plain_too)))
    }

    /// Returns the TLS settings of a metrics listener.
    ///
    /// # Errors
    /// The files have become unusable since startup.
    pub(crate) fn of_metrics(&self) -> Result<Option<api::grpc::Security>, SecurityError> {
        let Some(client) = &self.client else { return Ok(None) };
        let acceptor =
            Acceptor::new(client, &BOTH_PROTOCOLS, log::tls_report()).map_err(SecurityError::Client)?;
        Ok(Some(encryption(acceptor, false)))
    }

    /// Returns the TLS settings of a [`crate::listeners::Standby`]. It rejects gRPC clients on purpose, and does not log that.
    pub(crate) fn of_standby(&self, plain_too: bool) -> Result<Option<api::grpc::Security>, SecurityError> {
        let Some(client) = &self.client else { return Ok(None) };
        let acceptor =
            Acceptor::new(client, &["http/1.1"], log::tls_report()).map_err(SecurityError::Client)?;
        Ok(Some(api::grpc::Security { acceptor, plain_too, on_rejected: Arc::new(|_, _| {}) }))
    }

    /// Returns the TLS layer for incoming and outgoing peer connections.
    ///
    /// # Errors
    /// The certificate that is presented to peers cannot be used.
    pub(crate) fn of_peers(&self) -> Result<Arc<dyn peer::net::Security>, SecurityError> {
        let peers = Peers {
            acceptor: self.peer_acceptor.clone(),
            settings: self.peer.clone(),
            server_name: self.peer_server_name.clone(),
            connector: OnceLock::new(),
        };
        if self.peer != Settings::default() && !(self.peer.is_empty() && self.peer.trusted_ca_file.is_empty())
        {
            peers
                .connector
                .get_or_init(|| peers.new_connector())
                .as_ref()
                .map_err(|error| SecurityError::Peer(error.clone()))?;
        }
        Ok(Arc::new(peers))
    }
}

fn encryption(acceptor: Acceptor, plain_too: bool) -> api::grpc::Security {
    let on_rejected = Arc::new(|remote: &str, rejected: &Rejected| {
        log_rejected("rejected connection on client endpoint", remote, rejected)
    });
    api::grpc::Security { acceptor, plain_too, on_rejected }
}

/// Regenerates expired self-signed certificates. They take effect at the next handshake, which reads the files again.
///
/// # Errors
/// The files cannot be written.
pub(crate) fn renew_generated(config: &Config) -> Result<(), SecurityError> {
    for (side, files, urls) in [
        ("peer", &config.peer_tls, &[&config.listen_peer_urls][..]),
        ("client", &config.client_tls, &[&config.listen_client_urls, &config.listen_client_http_urls][..]),
    ] {
        if files.cert_file.is_empty() && files.key_file.is_empty() {
            with_generated(config, side, files, urls)?;
        }
    }
    Ok(())
}

/// If auto TLS applies, returns the paths of the self-signed certificate and its key, and generates them if necessary.
/// The result replaces all other TLS file settings.
fn with_generated(
    config: &Config,
    side: &'static str,
    files: &TlsFiles,
    urls: &[&Vec<Url>],
) -> Result<Option<TlsFiles>, SecurityError> {
    if !files.auto_tls {
        return Ok(None);
    }
    if !(files.cert_file.is_empty() && files.key_file.is_empty()) {
        match side {
            "peer" => log::warn!("ignoring peer auto TLS since certs given"),
            _ => log::warn!("ignoring client auto TLS since certs given"),
        }
        return Ok(None);
    }
    let dir = Path::new(&config.data_dir).join("fixtures").join(side);
    let hosts: Vec<&str> = urls.iter().flat_map(|urls| urls.iter()).map(Url::host).collect();
    let made = tls::self_signed(&dir, &hosts, config.self_signed_cert_validity_years)
        .map_err(|error| SecurityError::SelfSigned { side, error })?;
    if let Some(reason) = made.moved_aside {
        log::warn!("renamed the previous self-signed certificate and generated a new one", "path" => &made.cert_file, "reason" => reason);
    }
    if made.is_new {
        let years = config.self_signed_cert_validity_years;
        log::warn!("automatically generate certificates", "validity-years" => years);
        log::info!("created cert file", "path" => &made.cert_file);
        log::info!("created key file", "path" => &made.key_file);
    }
    Ok(Some(TlsFiles {
        cert_file: made.cert_file.clone(),
        key_file: made.key_file.clone(),
        client_cert_file: made.cert_file,
        client_key_file: made.key_file,
        ..TlsFiles::default()
    }))
}

fn check_client_urls(config: &Config, client: &Settings) -> Result<(), SecurityError> {
    for url in config.listen_client_urls.iter().chain(&config.listen_client_http_urls) {
        match (url.is_tls(), client.is_empty()) {
            (true, true) => return Err(SecurityError::ClientUrl(url.to_string())),
            (false, false) => {
                let text = "scheme is http or unix while key and cert files are present; ignoring key and cert files";
                log::warn!(text, "client-url" => url);
            }
            _ => {}
        }
        if !url.is_tls() && client.client_cert_auth {
            let text = "scheme is http or unix while --client-cert-auth is enabled; ignoring client cert auth for this URL";
            log::warn!(text, "client-url" => url);
        }
    }
    match config.listen_metrics_urls.iter().any(Url::is_tls) && client.is_empty() {
        true => Err(SecurityError::MetricsUrl),
        false => Ok(()),
    }
}

fn log_rejected(text: &str, remote: &str, rejected: &Rejected) {
    let mut fields: Vec<log::Field<'_>> =
        vec![("remote-addr", remote.into()), ("server-name", (&rejected.server_name).into())];
    if let Some((addresses, names)) = &rejected.names {
        fields.push(("ip-addresses", addresses.into()));
        fields.push(("dns-names", names.into()));
    }
    fields.push(("error", (&rejected.reason).into()));
    if rejected.reason.starts_with("remote error: tls: ") && rejected.reason.contains("certificate") {
        // The TLS alert does not say which side's certificate was rejected, so explain it.
        let meaning = "the remote side rejected this member's certificate; see the remote side's log for the \
                       reason. Usually the remote side does not trust the CA that signed the certificate, or \
                       connected to a host name that is not in the certificate";
        fields.push(("meaning", meaning.into()));
    }
    // Load balancer health checks connect and send nothing, which is not worth a warning.
    let level = if rejected.is_silent { log::Level::Debug } else { log::Level::Warn };
    log::log(level, text, &fields);
}

/// The TLS layer of peer connections.
struct Peers {
    acceptor: Option<Acceptor>,
    settings: Settings,
    server_name: String,
    /// Created on first use, because without a configured CA file it has to load the system's CAs.
    connector: OnceLock<Result<Connector, tls::SetupError>>,
}

impl Peers {
    fn new_connector(&self) -> Result<Connector, tls::SetupError> {
        Connector::new(&self.settings, &PEER_PROTOCOLS, log::tls_report())
    }
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Peers")
    }
}

impl peer::net::Security for Peers {
    fn accept(&self, io: BoxIo, remote: String) -> BoxFuture<'static, Option<BoxIo>> {
        let acceptor = self.acceptor.clone();
        async move {
            // `Security::new` ensures that a TLS listener has a certificate.
            let acceptor = acceptor?;
            match acceptor.accept(io, remote.parse().ok()).await {
                Ok((stream, _)) => Some(Box::new(stream) as BoxIo),
                Err(rejected) => {
                    log_rejected("rejected connection on peer endpoint", &remote, &rejected);
                    None
                }
            }
        }
        .boxed()
    }

    fn connect(&self, io: BoxIo, host: String) -> BoxFuture<'static, io::Result<BoxIo>> {
        let connector = self.connector.get_or_init(|| self.new_connector()).clone();
        let host = if self.server_name.is_empty() { host } else { self.server_name.clone() };
        async move {
            let connector = connector.map_err(io::Error::other)?;
            Ok(Box::new(connector.connect(io, &host).await?) as BoxIo)
        }
        .boxed()
    }
}

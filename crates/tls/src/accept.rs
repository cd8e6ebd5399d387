//! The server side of TLS handshakes.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme,
};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::ServerStream;
use crate::address;
use crate::certificate::Certificate;
use crate::crypto;
use crate::negotiation;
use crate::pair::KeyPair;
use crate::revocable::{Revocable, Revoker};
use crate::settings::{Report, Settings, SetupError, Versions};
use crate::text;
use crate::trust::{CaSet, Trust};
use crate::verify::{Purpose, VerifyError, verify};

/// The time limit of one handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Limits on how long, and how much, the server keeps reading from a rejected connection before it closes the socket.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
const DRAIN_BYTES: usize = 64 << 10;

/// Performs server handshakes with the settings of one listener. Clones share all state.
#[derive(Clone)]
pub struct Acceptor(Arc<Inner>);

struct Inner {
    provider: Arc<CryptoProvider>,
    versions: Versions,
    protocols: Vec<Vec<u8>>,
    pair: KeyPair,
    rules: Option<Arc<Rules>>,
    check_address: bool,
}

impl std::fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Acceptor").finish_non_exhaustive()
    }
}

/// The requirements for client certificates.
pub(crate) struct Rules {
    pub(crate) trust: Trust,
    pub(crate) allowed: Allowed,
    pub(crate) revoker: Option<Arc<Revoker>>,
}

/// The allowed common names and host names. A certificate must match at least one of them. If both lists are empty,
/// every certificate is allowed.
#[derive(Default)]
pub(crate) struct Allowed {
    cns: Vec<String>,
    hostnames: Vec<String>,
}

impl Allowed {
    pub(crate) fn new(settings: &Settings) -> Self {
        Self { cns: settings.allowed_cns.clone(), hostnames: settings.allowed_hostnames.clone() }
    }

    pub(crate) fn is_restricted(&self) -> bool {
        !self.cns.is_empty() || !self.hostnames.is_empty()
    }

    pub(crate) fn check(&self, leaf: &Certificate) -> Result<(), VerifyError> {
        let named = self.cns.contains(&leaf.common_name)
            || self.hostnames.iter().any(|host| leaf.check_host(host).is_ok());
        if named || !self.is_restricted() { Ok(()) } else { Err(VerifyError::NotAllowed) }
    }
}

/// The identity that a client proved in the handshake.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientIdentity {
    /// Whether the client presented a certificate. If so, the certificate was verified.
    pub certificate: bool,
    /// The common name of the certificate.
    pub common_name: String,
}

/// The reason why a handshake failed, and what is known about the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejected {
    /// The error text, worded as in Go.
    pub reason: String,
    /// Whether the client simply closed the connection. No warning should be logged in that case.
    pub is_silent: bool,
    /// The server name that the client requested (SNI).
    pub server_name: String,
    /// The IP addresses and DNS names in the client's certificate, if it presented one.
    pub names: Option<(Vec<String>, Vec<String>)>,
}

impl Acceptor {
    /// Loads all files named in `settings`. `protocols` lists the ALPN protocols in order of preference, such as `h2`
    /// and `http/1.1`. Clients that do not use ALPN are accepted too.
    ///
    /// # Errors
    /// Fails if the settings are inconsistent or a file cannot be used.
    pub fn new(settings: &Settings, protocols: &[&str], report: Report) -> Result<Self, SetupError> {
        settings.check()?;
        let provider = negotiation::provider(&settings.suites);
        let pair = KeyPair::open(&settings.cert_file, &settings.key_file, &provider, "peer", &report)?;
        if !settings.client_cert_file.is_empty() {
            KeyPair::open(
                &settings.client_cert_file,
                &settings.client_key_file,
                &provider,
                "client",
                &report,
            )?;
        }
        let trust = match settings.trusted_ca_file.as_str() {
            "" if settings.client_cert_auth => Some(Trust::of_system()),
            "" => None,
            file => Some(Trust::of_file(file, &report)?),
        };
        let revoker = match settings.crl_file.as_str() {
            "" => None,
            file => Some(Arc::new(Revoker::new(file, report.clone()))),
        };
        let rules = trust.map(|trust| Arc::new(Rules { trust, allowed: Allowed::new(settings), revoker }));
        let inner = Inner {
            provider,
            versions: settings.versions,
            protocols: protocols.iter().map(|name| name.as_bytes().to_vec()).collect(),
            pair,
            rules,
            check_address: settings.check_client_address,
        };
        inner
            .config(inner.provider.clone(), None, Arc::default())
            .map_err(|error| SetupError::NothingLeft(error.to_string()))?;
        Ok(Self(Arc::new(inner)))
    }

    /// Returns a description of the problem if the CA file contains no certificate. In that case every client will be
    /// rejected.
    pub fn ca_file_problem(&self) -> Option<String> {
        self.0.rules.as_ref()?.trust.current().problem.clone()
    }

    /// Performs the handshake with a client at `remote`, which is `None` for a Unix socket.
    ///
    /// # Errors
    /// Fails if the client is rejected or the handshake does not finish within ten seconds.
    pub async fn accept<IO>(
        &self,
        io: IO,
        remote: Option<SocketAddr>,
    ) -> Result<(ServerStream<IO>, ClientIdentity), Rejected>
    where
        IO: AsyncRead + AsyncWrite + Unpin,
    {
        let record = Arc::new(HandshakeRecord::default());
        match tokio::time::timeout(HANDSHAKE_TIMEOUT, self.handshake(io, remote, &record)).await {
            Ok(Ok(stream)) => Ok((stream, record.identity())),
            Ok(Err((reason, is_silent))) => Err(record.rejected(reason, is_silent)),
            Err(_) => Err(record.rejected("i/o timeout".to_owned(), false)),
        }
    }

    async fn handshake<IO>(
        &self,
        io: IO,
        remote: Option<SocketAddr>,
        record: &Arc<HandshakeRecord>,
    ) -> Result<ServerStream<IO>, (String, bool)>
    where
        IO: AsyncRead + AsyncWrite + Unpin,
    {
        let inner = &self.0;
        // The box keeps the handshake's state out of the task of an established connection.
        let mut stream = match Box::pin(inner.negotiate(Revocable::new(io), record)).await {
            Ok(stream) => stream,
            Err((error, io)) => {
                let is_silent = error.kind() == io::ErrorKind::UnexpectedEof;
                if !is_silent && let Some(io) = io {
                    drain_and_close(io).await;
                }
                return Err(match record.reason() {
                    Some(reason) => (reason, false),
                    None => (text::explain(&error), is_silent),
                });
            }
        };
        if let (true, Some(remote), Some(leaf)) = (inner.check_address, remote, record.leaf()) {
            address::check(&leaf, remote.ip()).await.map_err(|reason| (reason, false))?;
        }

        if let Some(revoker) = inner.rules.as_ref().and_then(|rules| rules.revoker.as_ref()) {
            revoker.watch(stream.get_mut().0, record.with(|details| std::mem::take(&mut details.serials)));
        }
        Ok(stream)
    }
}

/// Drains incoming data before the socket is closed. Otherwise the kernel would reset the connection, and the rejected
/// client might never see the TLS alert with the reason.
async fn drain_and_close<IO: AsyncRead + AsyncWrite + Unpin>(mut io: IO) {
    let drain = async {
        let mut left = DRAIN_BYTES;
        let mut bytes = [0; 1024];
        io.shutdown().await?;
        while left > 0 {
            match io.read(&mut bytes).await? {
                0 => break,
                count => left = left.saturating_sub(count),
            }
        }
        Ok::<(), io::Error>(())
    };
    // Ignore errors, because the connection is being closed anyway.
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, drain).await;
}

impl Inner {
    /// Reads the client's offer, and completes the handshake. An error returns the connection, so that it can be drained.
    async fn negotiate<IO>(
        &self,
        io: Revocable<IO>,
        record: &Arc<HandshakeRecord>,
    ) -> Result<ServerStream<IO>, (io::Error, Option<Revocable<IO>>)>
    where
        IO: AsyncRead + AsyncWrite + Unpin,
    {
        let mut reading = tokio_rustls::LazyConfigAcceptor::new(rustls::server::Acceptor::default(), io);
        let start = (&mut reading).await.map_err(|error| (error, reading.take_io()))?;

        let provider = negotiation::for_client(&self.provider, &start.client_hello());
        let verifier = self.rules.as_ref().map(|rules| Verifier {
            cas: rules.trust.current(),
            rules: rules.clone(),
            record: record.clone(),
        });
        let config = self
            .config(provider, verifier, record.clone())
            .map_err(|error| (io::Error::other(error), None))?;

        start.into_stream(Arc::new(config)).into_fallible().await.map_err(|(error, io)| (error, Some(io)))
    }

    /// Builds a rustls configuration for one connection. Each connection gets its own, so that the verifier and the
    /// certificate resolver can hold per-connection state. Building it only copies a few pointers.
    fn config(
        &self,
        provider: Arc<CryptoProvider>,
        verifier: Option<Verifier>,
        record: Arc<HandshakeRecord>,
    ) -> Result<ServerConfig, Error> {
        let builder = ServerConfig::builder_with_provider(provider);
        let builder = builder.with_protocol_versions(self.versions.list())?;
        let builder = match verifier {
            None => builder.with_no_client_auth(),
            Some(verifier) => builder.with_client_cert_verifier(Arc::new(verifier)),
        };
        let mut config = builder.with_cert_resolver(Arc::new(Resolver { key: self.pair.current(), record }));
        config.alpn_protocols = self.protocols.clone();
        config.ignore_client_order = true;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(config)
    }
}

/// Details that the rustls callbacks record during a handshake.
#[derive(Default)]
struct HandshakeRecord(Mutex<HandshakeDetails>);

#[derive(Default)]
struct HandshakeDetails {
    reason: Option<String>,
    server_name: String,
    leaf: Option<Arc<Certificate>>,
    /// The serial numbers of the presented certificates, if the listener has a revocation list.
    serials: Vec<Vec<u8>>,
}

impl std::fmt::Debug for HandshakeRecord {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("HandshakeRecord")
    }
}

impl HandshakeRecord {
    fn with<R>(&self, action: impl FnOnce(&mut HandshakeDetails) -> R) -> R {
        action(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn reason(&self) -> Option<String> {
        self.with(|details| details.reason.clone())
    }

    fn leaf(&self) -> Option<Arc<Certificate>> {
        self.with(|details| details.leaf.clone())
    }

    fn identity(&self) -> ClientIdentity {
        match self.leaf() {
            None => ClientIdentity::default(),
            Some(leaf) => ClientIdentity { certificate: true, common_name: leaf.common_name.clone() },
        }
    }

    fn rejected(&self, reason: String, is_silent: bool) -> Rejected {
        let names = self.leaf().map(|leaf| {
            let addresses = leaf.ip_addresses.iter().map(|address| address.to_string()).collect();
            (addresses, leaf.dns_names.clone())
        });
        Rejected { reason, is_silent, server_name: self.with(|details| details.server_name.clone()), names }
    }
}

#[derive(Debug)]
struct Resolver {
    key: Arc<CertifiedKey>,
    record: Arc<HandshakeRecord>,
}

impl ResolvesServerCert for Resolver {
    /// Returns the only certificate, regardless of the requested server name.
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().unwrap_or_default().to_owned();
        self.record.with(|details| details.server_name = name);
        Some(self.key.clone())
    }
}

struct Verifier {
    cas: Arc<CaSet>,
    rules: Arc<Rules>,
    record: Arc<HandshakeRecord>,
}

impl std::fmt::Debug for Verifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Verifier")
    }
}

impl Verifier {
    fn verify_chain(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: i64,
    ) -> Result<(), VerifyError> {
        let leaf = Arc::new(Certificate::parse(leaf)?);
        self.record.with(|details| details.leaf = Some(leaf.clone()));
        let others = others.iter().map(|other| Certificate::parse(other)).collect::<Result<Vec<_>, _>>()?;
        verify(&leaf, &others, &self.cas.roots, Purpose::Client, now)?;
        self.rules.allowed.check(&leaf)?;
        match &self.rules.revoker {
            None => Ok(()),
            Some(revoker) => {
                let presented: Vec<&Certificate> = std::iter::once(&*leaf).chain(&others).collect();
                let serials = presented.iter().map(|certificate| certificate.serial.clone()).collect();
                self.record.with(|details| details.serials = serials);
                revoker.list.check(&presented)
            }
        }
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.cas.names
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match self.verify_chain(leaf, others, i64::try_from(now.as_secs()).unwrap_or(i64::MAX)) {
            Ok(()) => Ok(ClientCertVerified::assertion()),
            Err(error) => {
                let reason = self.cas.reason(&error);
                self.record.with(|details| details.reason = Some(reason));
                Err(Error::InvalidCertificate(alert(&error)))
            }
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_handshake(message, certificate, signed, false)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_handshake(message, certificate, signed, true)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        crypto::schemes()
    }
}

/// Converts a verification error to the rustls error that selects the TLS alert for the client. The alerts are the same
/// as Go's, except that a revoked certificate gets the alert `certificate_revoked`.
fn alert(error: &VerifyError) -> CertificateError {
    match error {
        VerifyError::Expired(_) => CertificateError::Expired,
        VerifyError::UnknownAuthority(_) => CertificateError::UnknownIssuer,
        VerifyError::Revoked(_) => CertificateError::Revoked,
        _ => CertificateError::BadEncoding,
    }
}

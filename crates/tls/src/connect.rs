//! The client side of TLS handshakes.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, IpAddr, Ipv4Addr, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::ClientStream;
use crate::accept::Allowed;
use crate::certificate::Certificate;
use crate::crypto;
use crate::negotiation;
use crate::pair::KeyPair;
use crate::settings::{Report, Settings, SetupError, Versions};
use crate::source::{CaSource, IdentitySource};
use crate::text;
use crate::trust::{CaSet, Trust};
use crate::verify::{VerifyError, verify_server};

/// Performs client handshakes with one set of settings. Clones share all state.
#[derive(Clone)]
pub struct Connector(Arc<Inner>);

struct Inner {
    provider: Arc<CryptoProvider>,
    versions: Versions,
    protocols: Vec<Vec<u8>>,
    pair: Option<KeyPair>,
    rules: Arc<Rules>,
}

struct Rules {
    /// `None` if the server's certificate is not verified.
    trust: Option<Trust>,
    allowed: Allowed,
}

impl std::fmt::Debug for Connector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connector").finish_non_exhaustive()
    }
}

impl Connector {
    /// Loads all files named in `settings`. The client certificate is optional. Without a CA file, the system's CAs are
    /// trusted.
    ///
    /// # Errors
    /// Fails if the settings are inconsistent or a file cannot be used.
    pub fn new(settings: &Settings, protocols: &[&str], report: Report) -> Result<Self, SetupError> {
        let provider = negotiation::provider(&settings.suites);
        let pair = match settings.is_empty() {
            true => None,
            false => {
                settings.check()?;
                let own = (&settings.cert_file, &settings.key_file);
                let (cert, key) = match settings.client_cert_file.as_str() {
                    "" => own,
                    _ => (&settings.client_cert_file, &settings.client_key_file),
                };
                Some(KeyPair::open(cert, key, &provider, "client", &report)?)
            }
        };
        let trust = match (settings.insecure_skip_verify, settings.trusted_ca_file.as_str()) {
            (true, "") => None,
            (true, file) => {
                // Verification is disabled, so the CA file is not used. Load it anyway to report any error in it.
                CaSet::of_file(file)?;
                None
            }
            (false, "") => Some(Trust::of_system()),
            (false, file) => Some(Trust::of_file(file, &report)?),
        };
        Self::assemble(settings, protocols, provider, pair, trust)
    }

    /// Uses PEM text instead of files. `identity` is a certificate chain and its key. Without `ca`, the system's CAs are
    /// trusted.
    ///
    /// # Errors
    /// Fails if `ca` contains no certificate, or if `identity` cannot be used.
    #[doc(hidden)]
    pub fn from_pem(
        ca: Option<&[u8]>,
        identity: Option<(&[u8], &[u8])>,
        protocols: &[&str],
    ) -> Result<Self, SetupError> {
        let ca = ca.map(|text| CaSource::Pem(text.to_vec()));
        let identity = identity
            .map(|(chain, key)| IdentitySource::Pem { certificate: chain.to_vec(), key: key.to_vec() });

        Self::from_sources(ca, identity, protocols, Arc::new(|_| {}))
    }

    /// Like [`Connector::from_pem`], but each part can also be a file. `report` learns of failed reloads.
    ///
    /// # Errors
    /// Fails if `ca` or `identity` cannot be used.
    #[doc(hidden)]
    pub fn from_sources(
        ca: Option<CaSource>,
        identity: Option<IdentitySource>,
        protocols: &[&str],
        report: Report,
    ) -> Result<Self, SetupError> {
        let settings = Settings::default();
        let provider = negotiation::provider(&settings.suites);

        let pair = match identity {
            None => None,
            Some(IdentitySource::Pem { certificate, key }) => {
                Some(KeyPair::of_pem(&certificate, &key, &provider)?)
            }
            Some(IdentitySource::Files { certificate, key }) => {
                Some(KeyPair::open(&certificate, &key, &provider, "client", &report)?)
            }
        };
        let trust = match ca {
            None => Trust::of_system(),
            Some(CaSource::Pem(text)) => Trust::of_pem(&text)?,
            Some(CaSource::File(path)) => Trust::of_file(&path, &report)?,
        };

        Self::assemble(&settings, protocols, provider, pair, Some(trust))
    }

    fn assemble(
        settings: &Settings,
        protocols: &[&str],
        provider: Arc<CryptoProvider>,
        pair: Option<KeyPair>,
        trust: Option<Trust>,
    ) -> Result<Self, SetupError> {
        let inner = Inner {
            provider,
            versions: settings.versions,
            protocols: protocols.iter().map(|name| name.as_bytes().to_vec()).collect(),
            pair,
            rules: Arc::new(Rules { trust, allowed: Allowed::new(settings) }),
        };
        let verifier = Verifier { rules: inner.rules.clone(), host: String::new(), reason: Arc::default() };
        inner.config(verifier).map_err(|error| SetupError::NothingLeft(error.to_string()))?;
        Ok(Self(Arc::new(inner)))
    }

    /// Performs the handshake with `host`, which is a DNS name or an IP address without a port.
    ///
    /// # Errors
    /// Returns the reason why the handshake failed, worded as in Go.
    pub async fn connect<IO>(&self, io: IO, host: &str) -> io::Result<ClientStream<IO>>
    where
        IO: AsyncRead + AsyncWrite + Unpin,
    {
        self.connect_offering(io, host, self.0.protocols.clone()).await
    }

    /// Like [`Connector::connect`], but offers these ALPN protocols instead of the connector's own.
    ///
    /// # Errors
    /// Returns the reason why the handshake failed, worded as in Go.
    pub async fn connect_offering<IO>(
        &self,
        io: IO,
        host: &str,
        protocols: Vec<Vec<u8>>,
    ) -> io::Result<ClientStream<IO>>
    where
        IO: AsyncRead + AsyncWrite + Unpin,
    {
        let reason = Arc::new(Mutex::new(None));
        let verifier =
            Verifier { rules: self.0.rules.clone(), host: host.to_owned(), reason: reason.clone() };
        let mut config = self.0.config(verifier).map_err(io::Error::other)?;
        config.alpn_protocols = protocols;
        // rustls needs a server name, but uses it only for SNI. The certificate is verified against the original
        // `host`, so a placeholder is fine if `host` is not a valid server name.
        let bare = host.trim_start_matches('[').trim_end_matches(']');
        let name = ServerName::try_from(bare.to_owned())
            .unwrap_or(ServerName::IpAddress(IpAddr::V4(Ipv4Addr::from([0, 0, 0, 0]))));
        let handshake = tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, io);
        handshake.await.map_err(|error| {
            let reason = reason.lock().unwrap_or_else(PoisonError::into_inner).take();
            io::Error::new(error.kind(), reason.unwrap_or_else(|| text::explain(&error)))
        })
    }
}

impl Inner {
    fn config(&self, verifier: Verifier) -> Result<ClientConfig, Error> {
        let builder = ClientConfig::builder_with_provider(self.provider.clone());
        let builder = builder.with_protocol_versions(self.versions.list())?;
        let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match &self.pair {
            None => builder.with_no_client_auth(),
            Some(pair) => builder.with_client_cert_resolver(Arc::new(Resolver(pair.current()))),
        };
        config.alpn_protocols = self.protocols.clone();
        config.resumption = Resumption::disabled();
        Ok(config)
    }
}

#[derive(Debug)]
struct Resolver(Arc<CertifiedKey>);

impl ResolvesClientCert for Resolver {
    /// Returns the only client certificate, regardless of the CAs that the server lists. If the server does not trust
    /// the certificate, the server reports the error.
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.0.clone())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

struct Verifier {
    rules: Arc<Rules>,
    host: String,
    reason: Arc<Mutex<Option<String>>>,
}

impl std::fmt::Debug for Verifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Verifier")
    }
}

impl Verifier {
    fn verify_chain(
        &self,
        cas: Option<&CaSet>,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: i64,
    ) -> Result<(), VerifyError> {
        let Some(cas) = cas else {
            // Verification is disabled, so the names in the certificate cannot be trusted. If the settings allow only
            // certain names, that restriction cannot be enforced, so reject the server.
            return if self.rules.allowed.is_restricted() { Err(VerifyError::NotAllowed) } else { Ok(()) };
        };
        let leaf = Certificate::parse(leaf)?;
        let others = others.iter().map(|other| Certificate::parse(other)).collect::<Result<Vec<_>, _>>()?;
        verify_server(&leaf, &others, &cas.roots, &self.host, now)?;
        self.rules.allowed.check(&leaf)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let cas = self.rules.trust.as_ref().map(Trust::current);
        match self.verify_chain(
            cas.as_deref(),
            leaf,
            others,
            i64::try_from(now.as_secs()).unwrap_or(i64::MAX),
        ) {
            Ok(()) => Ok(ServerCertVerified::assertion()),
            Err(error) => {
                let reason = cas.map_or_else(|| error.reason(), |cas| cas.reason(&error));
                *self.reason.lock().unwrap_or_else(PoisonError::into_inner) = Some(reason);
                // Like Go, send the server only a generic TLS alert: "expired" or "bad certificate". The detailed
                // reason stays local.
                Err(Error::InvalidCertificate(match error {
                    VerifyError::Expired(_) => CertificateError::Expired,
                    _ => CertificateError::BadEncoding,
                }))
            }
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.rules.trust {
            None => Ok(HandshakeSignatureValid::assertion()),
            Some(_) => crypto::verify_handshake(message, certificate, signed, false),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.rules.trust {
            None => Ok(HandshakeSignatureValid::assertion()),
            Some(_) => crypto::verify_handshake(message, certificate, signed, true),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        crypto::schemes()
    }
}

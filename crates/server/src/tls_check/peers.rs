//! Tries the files of the next start on a peer, which may run etcd or any release of retcd.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all, ready};
use membership::Member;
use peer::PeerUrl;
use peer::net::{BoxIo, Dialer, Security};
use tls::{Connector, Settings, SetupError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout_at};

const UNKNOWN_CA_ALERT: &str = "unknown certificate authority";

pub(super) struct Probe {
    settings: Settings,
    connector: Connector,
    /// Gets the verdict of a peer that this member cannot verify. It sends nothing secret.
    unverified: Connector,
    /// Presents a separate server certificate as a client would. The peer's alert shows whether it knows that CA.
    as_server: Option<Connector>,
}

/// The variants are ordered from best to worst.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Works,
    Unchecked(String),
    Fails(String),
}

enum Outcome {
    Accepted,
    /// The peer has sent this alert.
    Rejected(String),
    /// The peer's certificate has failed verification for this reason.
    Untrusted(String),
    /// The peer has completed the handshake, and closed the connection without a response.
    Closed,
    Unknown,
}

impl Probe {
    pub(super) fn new(settings: Settings, doubts_server_certificate: bool) -> Result<Self, SetupError> {
        let connector = |settings: &Settings| Connector::new(settings, &["http/1.1"], Arc::new(|_| {}));
        let server =
            Settings { client_cert_file: String::new(), client_key_file: String::new(), ..settings.clone() };
        let unverified = Settings {
            insecure_skip_verify: true,
            allowed_cns: Vec::new(),
            allowed_hostnames: Vec::new(),
            ..settings.clone()
        };

        Ok(Self {
            connector: connector(&settings)?,
            unverified: connector(&unverified)?,
            as_server: doubts_server_certificate.then(|| connector(&server)).transpose()?,
            settings,
        })
    }

    /// Returns the best verdict among the peer's URLs, because one working URL is enough.
    pub(super) async fn check(&self, peer: &Member, dialer: &Dialer, deadline: Instant) -> Verdict {
        let urls = PeerUrl::parse_all(&peer.peer_urls).unwrap_or_default();
        if !urls.iter().all(|url| url.scheme().is_secure()) {
            return Verdict::Works;
        }

        let attempts = urls.iter().map(|url| self.check_url(&peer.attributes.name, url, dialer, deadline));
        join_all(attempts).await.into_iter().min().unwrap_or(Verdict::Works)
    }

    async fn check_url(&self, name: &str, url: &PeerUrl, dialer: &Dialer, deadline: Instant) -> Verdict {
        let Settings { cert_file, client_cert_file, trusted_ca_file, .. } = &self.settings;
        let presented = if client_cert_file.is_empty() { cert_file } else { client_cert_file };
        let cas = if trusted_ca_file.is_empty() { "the system's CAs" } else { trusted_ca_file };
        let name = if name.is_empty() { url.as_str() } else { name };

        let mut outcome = attempt(&self.connector, url, dialer, deadline).await;
        // A peer that is stopping closes a connection too, but does not complete another handshake.
        if matches!(outcome, Outcome::Closed) {
            outcome = attempt(&self.connector, url, dialer, deadline).await;
        }

        // If all members were renewed with the wrong CA, the file to correct is the certificate, and not the CA file.
        if matches!(outcome, Outcome::Untrusted(_))
            && let rejected @ Outcome::Rejected(_) = attempt(&self.unverified, url, dialer, deadline).await
        {
            outcome = rejected;
        }

        let unchecked =
            || Verdict::Unchecked(format!("its TLS connection to {name}, which did not complete"));
        match (outcome, &self.as_server) {
            (Outcome::Unknown, _) => unchecked(),
            (Outcome::Rejected(alert), _) => {
                Verdict::Fails(format!("{name} rejects its peer certificate {presented}: {alert}"))
            }
            (Outcome::Untrusted(reason), _) => Verdict::Fails(format!(
                "it cannot verify the peer certificate of {name} with {cas}: {reason}"
            )),
            (Outcome::Closed, _) => Verdict::Fails(format!(
                "{name} closes connections that present its peer certificate {presented}, as it does if that is revoked or \
                 lacks this member's source address"
            )),
            (Outcome::Accepted, None) => Verdict::Works,
            (Outcome::Accepted, Some(as_server)) => match attempt(as_server, url, dialer, deadline).await {
                Outcome::Rejected(alert) if alert.ends_with(UNKNOWN_CA_ALERT) => {
                    Verdict::Fails(format!("{name} rejects its peer certificate {cert_file}: {alert}"))
                }
                Outcome::Unknown => unchecked(),
                _ => Verdict::Works,
            },
        }
    }
}

async fn attempt(connector: &Connector, url: &PeerUrl, dialer: &Dialer, deadline: Instant) -> Outcome {
    timeout_at(deadline, exchange(connector, url, dialer)).await.unwrap_or(Outcome::Unknown)
}

async fn exchange(connector: &Connector, url: &PeerUrl, dialer: &Dialer) -> Outcome {
    let Ok(io) = dialer.dial(url).await else { return Outcome::Unknown };
    let mut stream = match connector.connect(io, url.host()).await {
        Ok(stream) => stream,
        Err(error) => return classify(error.to_string()),
    };

    // In TLS 1.3, a client learns of a rejection only when it reads. The alert can be read even if the write fails.
    let request = b"GET /version HTTP/1.0\r\n\r\n";
    let _ = stream.write_all(request).await.and(stream.flush().await);

    match stream.read_u8().await {
        Ok(_) => Outcome::Accepted,
        Err(error) if matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) => {
            Outcome::Closed
        }
        Err(error) => classify(tls::explain(&error)),
    }
}

fn classify(reason: String) -> Outcome {
    match reason.strip_prefix("remote error: tls: ") {
        // etcd sends this while its own certificate and key are being replaced.
        Some("internal error") => Outcome::Unknown,
        Some(_) => Outcome::Rejected(reason),
        None if reason.contains("certificate") => Outcome::Untrusted(reason),
        None => Outcome::Unknown,
    }
}

/// Makes a dialer return the bare connection.
pub(super) struct NoHandshake;

impl Security for NoHandshake {
    fn accept(&self, _: BoxIo, _: String) -> BoxFuture<'static, Option<BoxIo>> {
        ready(None).boxed()
    }

    fn connect(&self, io: BoxIo, _: String) -> BoxFuture<'static, io::Result<BoxIo>> {
        ready(Ok(io)).boxed()
    }
}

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

    /// Returns a problem if TLS fails at every URL of the peer.
    pub(super) async fn problem_with(
        &self,
        peer: &Member,
        dialer: &Dialer,
        deadline: Instant,
    ) -> Option<String> {
        let urls = PeerUrl::parse_all(&peer.peer_urls).ok()?;
        if !urls.iter().all(|url| url.scheme().is_secure()) {
            return None;
        }

        let problems =
            join_all(urls.iter().map(|url| self.problem_at(&peer.attributes.name, url, dialer, deadline)))
                .await;
        problems.into_iter().collect::<Option<Vec<_>>>()?.pop()
    }

    async fn problem_at(
        &self,
        name: &str,
        url: &PeerUrl,
        dialer: &Dialer,
        deadline: Instant,
    ) -> Option<String> {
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

        match outcome {
            Outcome::Unknown => None,
            Outcome::Rejected(alert) => {
                Some(format!("{name} rejects its peer certificate {presented}: {alert}"))
            }
            Outcome::Untrusted(reason) => {
                Some(format!("it cannot verify the peer certificate of {name} with {cas}: {reason}"))
            }
            Outcome::Closed => Some(format!(
                "{name} closes connections that present its peer certificate {presented}, as it does if that is revoked or \
                 lacks this member's source address"
            )),
            Outcome::Accepted => match attempt(self.as_server.as_ref()?, url, dialer, deadline).await {
                Outcome::Rejected(alert) if alert.ends_with(UNKNOWN_CA_ALERT) => {
                    Some(format!("{name} rejects its peer certificate {cert_file}: {alert}"))
                }
                _ => None,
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

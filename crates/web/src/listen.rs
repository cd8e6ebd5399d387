//! Binds the listening socket, and enforces the rules for addresses that other machines can reach.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use tokio::net::TcpListener;

use crate::guard::Guard;

/// The number of further ports to try if the first is in use.
const NEXT_PORTS: u16 = 20;

/// The server's certificate and key, as PEM files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Encryption {
    pub cert_file: String,
    pub key_file: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listen {
    /// The listen address, as `host:port`.
    pub address: String,
    /// Whether to try the following ports if this one is in use. Set it when the user did not choose the port.
    pub or_next: bool,
    pub encryption: Option<Encryption>,
    /// Whether the page can make users log in. Listening on a non-loopback address is refused unless this is true. On
    /// such an address (see [`Listener::is_local`]), the page must require the login before it shows or does anything.
    pub can_ask: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// The address is not a valid `host:port`.
    #[error("cannot listen on {address:?}: {source}; use an address such as 127.0.0.1:2400")]
    Address {
        /// The address as it was given.
        address: String,
        /// The reason why it is invalid.
        source: io::Error,
    },
    /// The address is not loopback, and TLS is not configured.
    #[error(
        "{0} is reachable from other machines, so it needs a certificate and key for TLS; without them, listen on 127.0.0.1 or localhost"
    )]
    Plain(String),
    /// The address is not loopback, and the page cannot require a login.
    #[error("{0} is reachable from other machines, but this page has no login: listen on 127.0.0.1")]
    Open(String),
    /// The port is in use.
    #[error(
        "{0} is already in use, perhaps by another instance: choose another port, or 0 for any free port"
    )]
    Taken(SocketAddr),
    /// Binding failed for another reason.
    #[error("cannot listen on {address}: {source}")]
    System {
        address: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    #[error("{0}")]
    Encryption(String),
}

/// A bound socket with its access token.
pub struct Listener {
    pub(crate) socket: TcpListener,
    pub(crate) acceptor: Option<tls::Acceptor>,
    pub(crate) guard: Guard,
    url: String,
    is_local: bool,
}

impl Listener {
    /// Binds the address.
    ///
    /// # Errors
    /// See [`ListenError`].
    pub async fn bind(listen: &Listen) -> Result<Self, ListenError> {
        let address = resolve(&listen.address).await?;
        let is_local = address.ip().is_loopback();
        if !is_local && listen.encryption.is_none() {
            return Err(ListenError::Plain(listen.address.clone()));
        }
        if !is_local && !listen.can_ask {
            return Err(ListenError::Open(listen.address.clone()));
        }
        let acceptor = listen.encryption.as_ref().map(acceptor).transpose()?;
        let socket = bind(address, listen.or_next).await?;
        let failed = |source| ListenError::System { address, source };
        let bound = socket.local_addr().map_err(failed)?;
        let hosts = hosts(listen, bound.ip());
        let scheme = if acceptor.is_some() { "https" } else { "http" };
        let host = hosts
            .iter()
            .find(|host| !host.starts_with('*'))
            .expect("the list includes a name that is not a wildcard")
            .clone();
        let guard = Guard::new(hosts, acceptor.is_some()).map_err(failed)?;
        let url = format!("{scheme}://{host}:{}/", bound.port());
        Ok(Self { socket, acceptor, guard, url, is_local })
    }

    /// Returns the URL with the access token. Anyone who knows it can open the page.
    pub fn url(&self) -> String {
        format!("{}?token={}", self.url, self.guard.token())
    }

    /// Returns whether the socket is bound to a loopback address.
    pub fn is_local(&self) -> bool {
        self.is_local
    }
}

async fn resolve(text: &str) -> Result<SocketAddr, ListenError> {
    // As in etcd, an empty host means all addresses.
    let whole = if text.starts_with(':') { format!("0.0.0.0{text}") } else { text.to_owned() };
    let failed = |source| ListenError::Address { address: text.to_owned(), source };
    let mistake = match whole.rsplit_once(':') {
        Some((_, port)) if port.parse::<u16>().is_ok() => None,
        Some((_, port)) if !port.is_empty() && !port.ends_with(']') => {
            Some("the port must be a number up to 65535")
        }
        None if text.parse::<u32>().is_ok() => Some("the host is missing"),
        _ => Some("the port is missing"),
    };
    if let Some(mistake) = mistake {
        return Err(failed(io::Error::other(mistake)));
    }

    let mut found = tokio::net::lookup_host(&whole).await.map_err(failed)?;
    found.next().ok_or_else(|| failed(io::Error::other("no such host")))
}

async fn bind(mut address: SocketAddr, or_next: bool) -> Result<TcpListener, ListenError> {
    let first = address;
    loop {
        match TcpListener::bind(address).await {
            Ok(socket) => return Ok(socket),
            Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
                return Err(ListenError::System { address, source: error });
            }
            Err(_) if or_next && address.port() < first.port().saturating_add(NEXT_PORTS) => {
                address.set_port(address.port() + 1);
            }
            Err(_) => return Err(ListenError::Taken(first)),
        }
    }
}

/// Returns the accepted values of the `Host` header. The printed URL uses the first value that is not a wildcard.
fn hosts(listen: &Listen, bound: IpAddr) -> Vec<String> {
    let given = listen.address.rsplit_once(':').map_or("", |(host, _)| host).to_ascii_lowercase();
    let mut hosts = Vec::new();
    if !bound.is_unspecified() {
        hosts.push(if given.is_empty() { shown(bound) } else { given });
        hosts.push(shown(bound));
    }
    if bound.is_loopback() {
        hosts.extend(["127.0.0.1", "localhost", "[::1]"].map(str::to_owned));
    }
    let certificate =
        listen.encryption.as_ref().and_then(|files| tls::CertificateInfo::of_file(&files.cert_file).ok());
    let named = certificate.into_iter().flat_map(|certificate| certificate.names);
    hosts.extend(named.map(|name| name.parse().map_or(name.to_ascii_lowercase(), shown)));
    if hosts.iter().all(|host| host.starts_with('*')) {
        hosts.push(own_name(hosts.first()));
    }
    hosts
}

/// Returns this machine's host name. If the certificate has a wildcard name such as `*.example.com`, passed as `star`,
/// returns the short host name in that domain.
fn own_name(star: Option<&String>) -> String {
    let name = env::platform::host_name().to_ascii_lowercase();
    let first = name.split('.').next().filter(|first| !first.is_empty()).unwrap_or("localhost");
    match star.and_then(|star| star.strip_prefix('*')) {
        Some(domain) => format!("{first}{domain}"),
        None if name.is_empty() => first.to_owned(),
        None => name,
    }
}

/// Formats an IP address for a URL.
fn shown(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => format!("[{address}]"),
    }
}

fn acceptor(files: &Encryption) -> Result<tls::Acceptor, ListenError> {
    let settings = tls::Settings {
        cert_file: files.cert_file.clone(),
        key_file: files.key_file.clone(),
        ..tls::Settings::default()
    };
    tls::Acceptor::new(&settings, &["http/1.1"], Arc::new(|_| {}))
        .map_err(|error| ListenError::Encryption(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_printed_host_is_never_a_wildcard() {
        let dir = tempfile::tempdir().unwrap();
        let check = |certified: &[&str], expected: fn(&str) -> bool| {
            let dir = dir.path().join(certified.concat());
            let made = tls::self_signed(&dir, certified, 1).unwrap();
            let encryption = Some(Encryption { cert_file: made.cert_file, key_file: made.key_file });
            let listen = Listen { address: ":2400".to_owned(), encryption, ..Listen::default() };
            let hosts = hosts(&listen, std::net::Ipv4Addr::UNSPECIFIED.into());
            let whole = hosts.iter().find(|host| !host.starts_with('*')).unwrap();
            assert!(expected(whole), "{hosts:?}");
        };
        check(&["*.a.example:1", "b.example:1"], |host| host == "b.example");
        check(&["*.a.example:1"], |host| {
            host.strip_suffix(".a.example").is_some_and(|name| !name.is_empty())
        });
    }

    #[tokio::test]
    async fn the_error_names_the_wrong_part_of_an_address() {
        for (address, expected) in [
            ("8080", "the host is missing"),
            ("localhost", "the port is missing"),
            ("[::1]", "the port is missing"),
            ("localhost:80800", "up to 65535"),
        ] {
            let error = resolve(address).await.unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}

//! Endpoint parsing. The accepted forms are `host:port`, `http://host:port`, `unix:///path` and `unix:path`, and the
//! TLS variants with the schemes `https` and `unixs`.

use std::fmt;
use std::path::PathBuf;

/// Whether connections to an endpoint use TLS, as determined by its scheme.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encryption {
    /// The scheme is `https` or `unixs`.
    Always,
    /// The scheme is `http`.
    Never,
    /// The scheme is `unix` or missing. TLS is used if [`Options::tls`](crate::Options::tls) is set.
    IfAsked,
}

/// The network address of an endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    /// A TCP address, `host:port`. A host name is resolved again for each connection attempt.
    Tcp(String),
    /// The path of a Unix socket.
    Unix(PathBuf),
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(text) => f.write_str(text),
            Self::Unix(path) => write!(f, "{}", path.display()),
        }
    }
}

/// A parsed endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The endpoint as the user wrote it, but without a `user:password@` part.
    pub text: String,
    /// The address to connect to.
    pub address: Address,
    /// The value of the `:authority` pseudo-header in requests.
    pub authority: String,
    /// The name for which the server's certificate must be valid.
    pub server_name: String,
    /// Whether to use TLS.
    pub encryption: Encryption,
}

impl Endpoint {
    /// Parses an endpoint. This never fails. An unusable address, such as a host name that does not resolve yet, causes
    /// an error only when the client connects.
    pub fn parse(text: &str) -> Self {
        let tcp = |rest: &str, encryption| {
            let host = rest.split(['/', '?']).next().unwrap_or_default();
            // As in Go, user information is ignored. It may contain a password, so it must not appear in errors.
            let (user, host) = host.split_at(host.rfind('@').map_or(0, |at| at + 1));
            // As in Go, a port without a host refers to the local machine. Use the IP address, so that this does not
            // depend on /etc/hosts.
            let (address, host) = match host.strip_prefix(':').filter(|port| !port.contains(':')) {
                Some(port) => (format!("127.0.0.1:{port}"), format!("localhost:{port}")),
                None => (host.to_owned(), host.to_owned()),
            };
            Self {
                text: text.replacen(user, "", 1),
                address: Address::Tcp(address),
                server_name: without_port(&host).to_owned(),
                authority: host,
                encryption,
            }
        };
        let unix = |rest: &str, encryption| {
            let path = rest.strip_prefix("//").unwrap_or(rest);
            let file = path.rsplit('/').next().unwrap_or_default();
            Self {
                text: text.to_owned(),
                address: Address::Unix(PathBuf::from(path)),
                server_name: without_port(file).to_owned(),
                authority: "localhost".to_owned(),
                encryption,
            }
        };
        // URL schemes are case-insensitive.
        let (scheme, rest) = text.split_once(':').unwrap_or_default();
        match &scheme.to_lowercase()[..] {
            "http" if rest.starts_with("//") => tcp(&rest[2..], Encryption::Never),
            "https" if rest.starts_with("//") => tcp(&rest[2..], Encryption::Always),
            "unixs" => unix(rest, Encryption::Always),
            "unix" => unix(rest, Encryption::IfAsked),
            _ => tcp(text, Encryption::IfAsked),
        }
    }
}

impl Endpoint {
    /// Returns whether connections use TLS. `has_tls` says whether the client has TLS settings.
    pub(crate) fn is_encrypted(&self, has_tls: bool) -> bool {
        match self.encryption {
            Encryption::Always => true,
            Encryption::Never => false,
            Encryption::IfAsked => has_tls,
        }
    }

    /// Returns whether both endpoints reach the same server in the same way, even if they are written differently.
    pub(crate) fn is_same(&self, other: &Self, has_tls: bool) -> bool {
        self.address == other.address
            && self.authority == other.authority
            && self.server_name == other.server_name
            && self.is_encrypted(has_tls) == other.is_encrypted(has_tls)
    }
}

pub(crate) fn without_port(host: &str) -> &str {
    let host = match host.rsplit_once(':') {
        Some((name, _)) if !name.contains(':') || name.ends_with(']') => name,
        _ => host,
    };
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forms() {
        let check = |text: &str, address: Address, name: &str, encryption| {
            let endpoint = Endpoint::parse(text);
            assert_eq!(endpoint.address, address, "{text}");
            assert_eq!((endpoint.server_name.as_str(), endpoint.encryption), (name, encryption), "{text}");
        };
        let tcp = |text: &str| Address::Tcp(text.to_owned());
        let unix = |text: &str| Address::Unix(text.into());
        check("127.0.0.1:2379", tcp("127.0.0.1:2379"), "127.0.0.1", Encryption::IfAsked);
        check("http://[::1]:2379/", tcp("[::1]:2379"), "::1", Encryption::Never);
        check("https://a.example:1", tcp("a.example:1"), "a.example", Encryption::Always);
        check("HTTP://127.0.0.1:2379", tcp("127.0.0.1:2379"), "127.0.0.1", Encryption::Never);
        check("Https://a.example:1/", tcp("a.example:1"), "a.example", Encryption::Always);
        check(":2379", tcp("127.0.0.1:2379"), "localhost", Encryption::IfAsked);
        check("http://:2379/", tcp("127.0.0.1:2379"), "localhost", Encryption::Never);
        check("https://:2379", tcp("127.0.0.1:2379"), "localhost", Encryption::Always);
        check("UNIX:///run/Etcd.sock", unix("/run/Etcd.sock"), "Etcd.sock", Encryption::IfAsked);
        check("unix:///run/etcd.sock", unix("/run/etcd.sock"), "etcd.sock", Encryption::IfAsked);
        check("unix://localhost:m0", unix("localhost:m0"), "localhost", Encryption::IfAsked);
        check("unix:etcd.sock", unix("etcd.sock"), "etcd.sock", Encryption::IfAsked);
        check("unixs:///run/me:1", unix("/run/me:1"), "me", Encryption::Always);
    }

    #[test]
    fn user_information_is_ignored() {
        for (given, plain) in [
            ("http://app:secret@127.0.0.1:2379", "http://127.0.0.1:2379"),
            ("https://app@[::1]:2379/a@b", "https://[::1]:2379/a@b"),
            ("https://app:p@ss@a.example:1", "https://a.example:1"),
        ] {
            let endpoint = Endpoint::parse(given);
            assert_eq!(endpoint, Endpoint::parse(plain));
            assert_eq!(endpoint.text, plain);
        }
    }

    #[test]
    fn equivalent_endpoints_are_recognized() {
        let check = |one: &str, other: &str, has_tls: bool, same: bool| {
            let one = Endpoint::parse(one);
            let other = Endpoint::parse(other);
            assert_eq!(one.is_same(&other, has_tls), same, "{one:?} and {other:?}");
        };
        check("a:1", "http://a:1", false, true);
        check("a:1", "http://a:1/", true, false);
        check("a:1", "https://a:1", true, true);
        check("http://a:1", "https://a:1", false, false);
        check("a:1", "a:2", false, false);
        check("unix:///run/m", "unix:/run/m", false, true);
        let named = Endpoint { server_name: "m".to_owned(), ..Endpoint::parse("https://a:1") };
        assert!(!named.is_same(&Endpoint::parse("https://a:1"), true));
    }
}

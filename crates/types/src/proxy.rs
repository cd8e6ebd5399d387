//! Selects the proxy for an address from `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`, and builds `CONNECT` requests.
//!
//! This module opens no sockets and does not read the environment. The caller does both.
//!
//! - Upper-case variable names take precedence. The lower-case name is used if the upper-case one is unset or empty.
//! - Connections to `localhost` and to loopback addresses never use a proxy.
//!
//! **Source**: the behaviour of Go's `http.ProxyFromEnvironment` (`golang.org/x/net/http/httpproxy`).

use std::net::IpAddr;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use percent_encoding::percent_decode_str;

/// The proxy configuration of a process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProxyRules {
    http: Option<Proxy>,
    https: Option<Proxy>,
    exceptions: Vec<Exception>,
}

/// The address and credentials of a proxy server.
#[derive(Clone, PartialEq, Eq)]
pub struct Proxy {
    /// The URL scheme, such as `http`, `https` or `socks5`.
    pub scheme: String,
    /// The proxy's address as `host:port`.
    pub authority: String,
    /// The percent-decoded `user:password` from the proxy URL.
    credentials: Option<String>,
}

/// Omits the credentials, so that a password cannot end up in a log.
impl std::fmt::Debug for Proxy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}://{}", self.scheme, self.authority)
    }
}

/// One entry of `NO_PROXY`.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Exception {
    Everything,
    Network(IpAddr, u8),
    Address(IpAddr, Option<String>),
    /// Matches host names that end in `suffix`, which has a leading dot. If `itself` is set, the bare domain matches
    /// too.
    Domain {
        suffix: String,
        itself: bool,
        port: Option<String>,
    },
}

impl ProxyRules {
    /// Builds the rules from environment variables. `variable` returns the value of the named variable.
    pub fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Self {
        let either = |name: &str| {
            let names = [name.to_owned(), name.to_ascii_lowercase()];
            names.iter().find_map(|name| variable(name).filter(|value| !value.is_empty()))
        };
        let exceptions = either("NO_PROXY").unwrap_or_default();
        Self {
            http: either("HTTP_PROXY").and_then(|text| Proxy::parse(&text)),
            https: either("HTTPS_PROXY").and_then(|text| Proxy::parse(&text)),
            exceptions: exceptions.split(',').filter_map(Exception::parse).collect(),
        }
    }

    /// Returns the proxy to use for a connection to `authority` (`host:port`), or `None` to connect directly.
    /// `encrypted` selects `HTTPS_PROXY` instead of `HTTP_PROXY`.
    pub fn proxy_for(&self, encrypted: bool, authority: &str) -> Option<&Proxy> {
        let proxy = if encrypted { &self.https } else { &self.http }.as_ref()?;
        let (host, port) = split_port(authority)?;
        let host = host.to_ascii_lowercase();
        let address = host.parse::<IpAddr>().ok().map(|address| address.to_canonical());
        let is_local = host == "localhost" || address.is_some_and(|address| address.is_loopback());
        let is_excepted = || self.exceptions.iter().any(|exception| exception.matches(&host, address, port));
        (!is_local && !is_excepted()).then_some(proxy)
    }
}

impl Proxy {
    /// Parses `http://user:password@host:port`. Only the host is required.
    fn parse(text: &str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
        let rest = rest.split(['/', '?', '#']).next().unwrap_or_default();
        let (credentials, host_port) = match rest.rsplit_once('@') {
            Some((credentials, host_port)) => {
                (Some(percent_decode_str(credentials).decode_utf8_lossy().into_owned()), host_port)
            }
            None => (None, rest),
        };
        let scheme = scheme.to_ascii_lowercase();
        let port = match scheme.as_str() {
            "https" => "443",
            "socks5" | "socks5h" => "1080",
            _ => "80",
        };
        let authority = match split_port(host_port) {
            Some((_, "")) => format!("{host_port}{port}"),
            Some(_) => host_port.to_owned(),
            None => format!("{host_port}:{port}"),
        };
        (!host_port.is_empty()).then_some(Self { scheme, authority, credentials })
    }

    /// Returns the value of the `Proxy-Authorization` header, if the proxy URL contains credentials.
    pub fn authorization(&self) -> Option<String> {
        let credentials = self.credentials.as_ref()?;
        let whole = if credentials.contains(':') { credentials.clone() } else { format!("{credentials}:") };
        Some(format!("Basic {}", BASE64_STANDARD.encode(whole)))
    }

    /// Builds a `CONNECT` request for a tunnel to `authority` (`host:port`). Read the response up to the first empty
    /// line and pass it to [`Proxy::check_tunnel`]. All later bytes come from the target server.
    pub fn tunnel_request(&self, authority: &str) -> String {
        let authorization = self.authorization().map(|value| format!("Proxy-Authorization: {value}\r\n"));
        let authorization = authorization.unwrap_or_default();
        format!("CONNECT {authority} HTTP/1.1\r\nHost: {authority}\r\n{authorization}\r\n")
    }

    /// Checks whether the proxy's response head accepts the tunnel.
    ///
    /// # Errors
    /// Returns the proxy's status text unless the response is HTTP/1 with a 2xx status.
    pub fn check_tunnel(head: &str) -> Result<(), String> {
        let line = head.lines().next().unwrap_or_default();
        let status = line.split_once(' ').map_or(line, |(_, status)| status);
        if line.starts_with("HTTP/1.") && status.starts_with('2') { Ok(()) } else { Err(status.to_owned()) }
    }
}

impl Exception {
    fn parse(text: &str) -> Option<Self> {
        let text = text.trim().to_ascii_lowercase();
        if text == "*" {
            return Some(Self::Everything);
        }
        if let Some((address, bits)) = text.split_once('/')
            && let (Ok(address), Ok(bits)) = (address.parse::<IpAddr>(), bits.parse::<u8>())
        {
            let max_bits = if address.is_ipv4() { 32 } else { 128 };
            return (bits <= max_bits).then_some(Self::Network(address, bits));
        }
        let (host, port) = match split_port(&text) {
            Some((host, port)) => (host, Some(port).filter(|port| !port.is_empty()).map(str::to_owned)),
            None => (text.as_str(), None),
        };
        if let Ok(address) = host.parse::<IpAddr>() {
            return Some(Self::Address(address.to_canonical(), port));
        }
        let host = host.strip_prefix('*').filter(|rest| rest.starts_with('.')).unwrap_or(host);
        let itself = !host.starts_with('.');
        let suffix = if itself { format!(".{host}") } else { host.to_owned() };
        (!host.is_empty()).then_some(Self::Domain { suffix, itself, port })
    }

    fn matches(&self, host: &str, address: Option<IpAddr>, port: &str) -> bool {
        let is_port = |wanted: &Option<String>| wanted.as_ref().is_none_or(|wanted| wanted == port);
        match self {
            Self::Everything => true,
            Self::Network(network, bits) => {
                address.is_some_and(|address| is_within(address, *network, *bits))
            }
            Self::Address(excepted, wanted) => address == Some(*excepted) && is_port(wanted),
            Self::Domain { suffix, itself, port: wanted } => {
                let is_named = host.ends_with(suffix.as_str()) || (*itself && host == &suffix[1..]);
                address.is_none() && is_named && is_port(wanted)
            }
        }
    }
}

fn is_within(address: IpAddr, network: IpAddr, bits: u8) -> bool {
    let start = |address: IpAddr| match address {
        IpAddr::V4(address) => u32::from(address).checked_shr(32 - u32::from(bits)).map(u128::from),
        IpAddr::V6(address) => u128::from(address).checked_shr(128 - u32::from(bits)),
    };
    address.is_ipv4() == network.is_ipv4() && start(address) == start(network)
}

/// Splits `host:port` and removes the brackets around an IPv6 address. Returns `None` if there is no port.
fn split_port(text: &str) -> Option<(&str, &str)> {
    let (host, port) = text.rsplit_once(':')?;
    match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(host) => Some((host, port)),
        None => (!host.contains(':')).then_some((host, port)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(variables: &[(&str, &str)]) -> ProxyRules {
        ProxyRules::from_variables(|wanted| {
            let found = variables.iter().find(|(name, _)| *name == wanted);
            found.map(|(_, value)| (*value).to_owned())
        })
    }

    fn proxy(rules: &ProxyRules, encrypted: bool, authority: &str) -> Option<String> {
        rules.proxy_for(encrypted, authority).map(|proxy| format!("{proxy:?}"))
    }

    #[test]
    fn variables_name_a_proxy() {
        let check = |variables: &[(&str, &str)], encrypted: bool, expected: Option<&str>| {
            let found = proxy(&rules(variables), encrypted, "m1.example.org:2380");
            assert_eq!(found.as_deref(), expected, "{variables:?}");
        };
        check(&[], true, None);
        check(&[("HTTPS_PROXY", "http://p:3128")], true, Some("http://p:3128"));
        check(&[("HTTPS_PROXY", "http://p:3128")], false, None);
        check(&[("http_proxy", "p:3128")], false, Some("http://p:3128"));
        check(&[("HTTP_PROXY", ""), ("http_proxy", "p")], false, Some("http://p:80"));
        check(&[("HTTP_PROXY", "q"), ("http_proxy", "p")], false, Some("http://q:80"));
        check(&[("HTTPS_PROXY", "HTTPS://u:x@[::1]/")], true, Some("https://[::1]:443"));
        check(&[("HTTPS_PROXY", "socks5://p")], true, Some("socks5://p:1080"));
        check(&[("HTTPS_PROXY", "http://")], true, None);
    }

    #[test]
    fn exceptions_are_reached_directly() {
        let check = |exceptions: &str, direct: &[&str], proxied: &[&str]| {
            let rules = rules(&[("HTTPS_PROXY", "p"), ("NO_PROXY", exceptions)]);
            for authority in direct {
                assert_eq!(proxy(&rules, true, authority), None, "{authority} with {exceptions:?}");
            }
            for authority in proxied {
                assert!(proxy(&rules, true, authority).is_some(), "{authority} with {exceptions:?}");
            }
        };
        let local = ["localhost:1", "127.0.0.1:1", "127.9.9.9:1", "[::1]:1", "[::ffff:127.0.0.1]:1"];
        check("", &local, &["a:1", "10.0.0.1:1", "[fe80::1]:1", "localhost.a:1"]);
        check("*", &["a:1", "10.0.0.1:1"], &[]);
        check("a.b", &["a.b:1", "x.a.b:1", "X.A.B:1"], &["xa.b:1", "a.b.c:1"]);
        check(" .a.b , c", &["x.a.b:1", "c:1"], &["a.b:1"]);
        check("*.a.b:2", &["x.a.b:2"], &["x.a.b:1", "a.b:2"]);
        check("10.0.0.0/8,fe80::/10", &["10.9.9.9:1", "[fe80::1]:1"], &["11.0.0.1:1", "[fec0::1]:1"]);
        check("0.0.0.0/0", &["10.9.9.9:1"], &["[fe80::1]:1", "a:1"]);
        check(
            "10.0.0.1:2,[fe80::1]:3,fe80::2",
            &["10.0.0.1:2", "[fe80::1]:3", "[fe80::2]:9"],
            &["10.0.0.1:1"],
        );
        check(",:5,10.0.0.0/99,.", &[], &["a:5", "10.0.0.1:5"]);
    }

    #[test]
    fn connect_requests_and_responses() {
        let request = |proxy: &str| Proxy::parse(proxy).unwrap().tunnel_request("m:2380");
        assert_eq!(request("p"), "CONNECT m:2380 HTTP/1.1\r\nHost: m:2380\r\n\r\n");
        let named = request("http://user:p%40ss@p");
        assert!(named.ends_with("\r\nProxy-Authorization: Basic dXNlcjpwQHNz\r\n\r\n"), "{named}");
        for (user, sent) in
            [("a", "YTo="), ("a:b", "YTpi"), ("ab:", "YWI6"), ("ab:c", "YWI6Yw=="), ("a:%+5", "YTolKzU=")]
        {
            let proxy = Proxy::parse(&format!("http://{user}@p")).unwrap();
            assert_eq!(proxy.authorization(), Some(format!("Basic {sent}")));
        }
        assert_eq!(Proxy::check_tunnel("HTTP/1.1 200 Connection established\r\n\r\n"), Ok(()));
        let refused = Proxy::check_tunnel("HTTP/1.0 407 Proxy Authentication Required\r\n\r\n");
        assert_eq!(refused, Err("407 Proxy Authentication Required".to_owned()));
        assert!(Proxy::check_tunnel("SSH-2.0-x").is_err());
    }
}

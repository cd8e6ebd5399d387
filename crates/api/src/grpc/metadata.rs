//! The metadata of a call: its headers, its deadline and the client's address.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use gotext::quote;
use http2::Head;
use tokio::time::Instant;
use types::Version;

/// Information about the client of a connection.
#[derive(Clone, Debug, Default)]
pub struct Peer {
    /// The client's address, or `None` on a Unix socket.
    pub address: Option<SocketAddr>,
    /// The server's address, or `None` on a Unix socket.
    pub own: Option<SocketAddr>,
    /// Whether the client is on this machine: it uses a Unix socket, or both ends of the connection have loopback
    /// addresses.
    pub is_local: bool,
    /// The common name of the verified client certificate.
    pub common_name: Option<String>,
    /// For a call through the JSON gateway, the common name of the HTTP client's certificate. It identifies no user, and is
    /// only logged.
    pub gateway_common_name: Option<String>,
    /// Whether the connection is encrypted.
    pub secure: bool,
}

impl Peer {
    /// Describes a TCP client. `own` is the server's address.
    pub fn tcp(address: SocketAddr, own: Option<SocketAddr>) -> Self {
        let is_loopback = |address: SocketAddr| address.ip().to_canonical().is_loopback();
        let is_local = is_loopback(address) && own.is_some_and(is_loopback);
        Self { address: Some(address), own, is_local, ..Self::default() }
    }
}

/// Everything about a call except its messages.
#[derive(Clone, Debug)]
pub struct CallContext {
    /// The request headers, including reserved ones.
    pub headers: Rc<Head>,
    /// The deadline set by the client.
    pub deadline: Option<Instant>,
    pub peer: Rc<Peer>,
}

impl CallContext {
    /// Returns a context without metadata, for calls that the server makes itself.
    pub fn local() -> Self {
        Self { headers: Rc::default(), deadline: None, peer: Rc::default() }
    }

    /// Returns the first value of a metadata key.
    pub fn metadata(&self, key: &str) -> Option<&[u8]> {
        self.headers.get(key)
    }

    /// Returns whether the client wants the call to fail while the cluster has no leader.
    pub fn requires_leader(&self) -> bool {
        self.metadata("hasleader") == Some(b"true")
    }

    /// Returns whether the client is etcd's Go client of 3.4 or later, or retcd's. Both repeat a call that was not
    /// processed on their next endpoint, and resume a watch after its last event or progress notification.
    pub(crate) fn repeats_refused_calls(&self) -> bool {
        let text = |key| self.metadata(key).and_then(|value| std::str::from_utf8(value).ok()).unwrap_or("");
        let is_known = |product: &str| product.starts_with("grpc-go/") || product.starts_with("retcd/");

        // Other Go programs that use gRPC do not send this version.
        let version = Version::parse_lenient(text("client-api-version"));
        version.is_some_and(|version| version.major == 3 && version.minor >= 4)
            && text("user-agent").split(' ').any(is_known)
    }

    /// Returns the auth token from `token`, or else from `authorization`, without a `Bearer ` prefix.
    ///
    /// A value that is not UTF-8 is returned as an empty string, which is never a valid token.
    pub fn token(&self) -> Option<&str> {
        let value = self.metadata("token").or_else(|| self.metadata("authorization"))?;
        let value = std::str::from_utf8(value).unwrap_or_default();
        Some(value.strip_prefix("Bearer ").unwrap_or(value))
    }
}

/// Parses a `grpc-timeout` header. The error is the text that follows `malformed grpc-timeout: `.
pub(crate) fn parse_timeout(value: &[u8]) -> Result<Duration, String> {
    if value.len() < 2 {
        return Err(format!("transport: timeout string is too short: {}", quote(value)));
    }
    if value.len() > 9 {
        return Err(format!("transport: timeout string is too long: {}", quote(value)));
    }
    let (digits, unit) = value.split_at(value.len() - 1);
    let nanos_per_unit = nanos_in(unit)
        .ok_or_else(|| format!("transport: timeout unit is not recognized: {}", quote(value)))?;
    if !digits.iter().all(u8::is_ascii_digit) {
        return Err(format!("strconv.ParseUint: parsing {}: invalid syntax", quote(digits)));
    }
    let number = digits.iter().fold(0_u64, |number, digit| number * 10 + u64::from(digit - b'0'));
    Ok(Duration::from_nanos(number.saturating_mul(nanos_per_unit).min(i64::MAX as u64)))
}

/// Returns the number of nanoseconds in a `grpc-timeout` unit.
pub(crate) fn nanos_in(unit: &[u8]) -> Option<u64> {
    Some(match unit {
        b"H" => 3_600_000_000_000,
        b"M" => 60_000_000_000,
        b"S" => 1_000_000_000,
        b"m" => 1_000_000,
        b"u" => 1_000,
        b"n" => 1,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_ends_of_a_local_connection_are_loopback() {
        let is_local =
            |address: &str, own: &str| Peer::tcp(address.parse().unwrap(), own.parse().ok()).is_local;
        assert!(is_local("127.0.0.1:1", "127.0.0.1:2379") && is_local("[::1]:1", "[::1]:2379"));
        assert!(is_local("[::ffff:127.0.0.2]:1", "127.0.0.1:2379"));
        assert!(!is_local("192.0.2.1:1", "127.0.0.1:2379") && !is_local("127.0.0.1:1", "192.0.2.1:2379"));
        assert!(!is_local("127.0.0.1:1", "gone"));
    }

    #[test]
    fn only_the_clients_of_etcd_and_retcd_are_known_to_repeat_calls() {
        for (agent, version, expected) in [
            ("grpc-go/1.83.2", "3.7", true),
            ("my-controller/2 grpc-go/1.26.0", "3.4.13", true),
            ("retcd/0.7.0", "3.7", true),
            ("grpc-go/1.7.5", "3.3", false),
            ("grpc-go/1.83.2", "", false),
            ("grpc-node-js/1.12.0", "3.5", false),
        ] {
            let fields = [("user-agent", agent), ("client-api-version", version)];
            let add = |head: Head, (name, value)| head.with(http2::Field::new(name, value));
            let headers = Rc::new(fields.into_iter().fold(Head::trailers(), add));
            let context = CallContext { headers, ..CallContext::local() };
            assert_eq!(context.repeats_refused_calls(), expected, "{agent} {version}");
        }
    }

    #[test]
    fn timeouts() {
        assert_eq!(parse_timeout(b"5S"), Ok(Duration::from_secs(5)));
        assert_eq!(parse_timeout(b"4999999u"), Ok(Duration::from_micros(4_999_999)));
        assert_eq!(parse_timeout(b"99999999H"), Ok(Duration::from_nanos(i64::MAX as u64)));
        for junk in [&b""[..], b"S", b"5", b"5X", b"-1S", b"+1S", b"123456789S", b"\xff\xffS"] {
            assert!(parse_timeout(junk).is_err(), "{junk:?}");
        }
    }

    #[test]
    fn tokens_lose_the_bearer_prefix() {
        let mut context = CallContext::local();
        assert_eq!(context.token(), None);
        let bearer = http2::Field::new("authorization", "Bearer abc.1");
        context.headers = Rc::new(Head::trailers().with(bearer.clone()));
        assert_eq!(context.token(), Some("abc.1"));
        context.headers = Rc::new(Head::trailers().with(bearer).with(http2::Field::new("token", "bearer x")));
        assert_eq!(context.token(), Some("bearer x"));
    }
}

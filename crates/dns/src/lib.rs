//! A minimal DNS client for SRV (service) and PTR (reverse) lookups. Host names are resolved by the system resolver,
//! and [`dial`] chooses among their addresses. The module `tunnel` continues a connection through an HTTP proxy.
//!
//! No resolver library is used. `hickory-resolver` pulls in about sixty crates, which every program that uses `client` would
//! build for two kinds of query that are rarely made. Even its parser adds 36 crates to such a program.
//!
//! A query is sent to each server in `/etc/resolv.conf` in turn. It uses UDP, and is repeated over TCP if the response
//! is truncated. SRV lookups also try the search domains in that file.
//!
//! **Source**: RFC 1035, RFC 2782, and `resolv.conf(5)` as Go's resolver interprets it.

#![forbid(unsafe_code)]

use std::fs;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

pub mod dial;
pub mod message;
mod resolve;
mod settings;
pub mod tunnel;

pub use message::Srv;
use message::{Answer, Malformed, PTR, Records, SRV, question, read};
use settings::Settings;

/// The size of the UDP receive buffer. No response can be larger, because a server only sends large responses if the
/// query announces support for them (EDNS), and this client does not.
const DATAGRAM_BYTES: usize = 4096;

/// The reason why a lookup failed.
#[derive(Debug, thiserror::Error)]
pub enum DnsError {
    /// The name does not exist, or has no records of the requested type.
    #[error("lookup {name}: no such host")]
    NoSuchHost {
        /// The name that was looked up.
        name: String,
    },
    /// No server returned a usable response. The error describes the last attempt.
    #[error("lookup {name} on {server}: {reason}")]
    Failed {
        /// The name that was looked up.
        name: String,
        /// The last server that was queried.
        server: SocketAddr,
        reason: String,
    },
    /// The name is not a valid domain name.
    #[error("lookup {name}: not a domain name")]
    NotAName { name: String },
}

impl DnsError {
    /// Replaces the name in the error, so that it shows the caller's name without an appended search domain.
    fn with_name(self, name: &str) -> Self {
        let name = name.to_owned();
        match self {
            Self::NoSuchHost { .. } => Self::NoSuchHost { name },
            Self::Failed { server, reason, .. } => Self::Failed { name, server, reason },
            Self::NotAName { .. } => Self::NotAName { name },
        }
    }
}

/// Looks up the SRV records of `_service._proto.domain`, and returns them in the order of the response.
///
/// # Errors
/// If there are no such records, or no server returns a usable response.
pub async fn srv(name: &str) -> Result<Vec<Srv>, DnsError> {
    Resolver::of_system().srv(name).await
}

/// Returns the host names of an address from `/etc/hosts`, or from DNS if that file has none.
///
/// # Errors
/// If the address has no names, or no server returns a usable response.
pub async fn reverse(address: IpAddr) -> Result<Vec<String>, DnsError> {
    let listed = in_hosts(&fs::read_to_string("/etc/hosts").unwrap_or_default(), address);
    if !listed.is_empty() {
        return Ok(listed);
    }
    Resolver::of_system().reverse(address).await
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolver {
    settings: Settings,
}

impl Resolver {
    /// Creates a resolver that queries the given servers.
    ///
    /// # Panics
    /// If `servers` is empty.
    pub fn new(servers: Vec<SocketAddr>) -> Self {
        assert!(!servers.is_empty(), "a resolver needs at least one name server");
        Self { settings: Settings { servers, ..Settings::default() } }
    }

    /// Sets the search domains, which are appended to names that are not fully qualified.
    #[must_use]
    #[cfg(test)]
    fn with_search(mut self, domains: &[&str]) -> Self {
        self.settings.search = domains.iter().map(|domain| (*domain).to_owned()).collect();
        self
    }

    /// Creates a resolver from `/etc/resolv.conf`. If the file lists no name server, the resolver uses localhost.
    pub fn of_system() -> Self {
        let text = fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
        // The host name only supplies a default search domain, which other systems than Linux do without.
        let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        Self { settings: Settings::parse(&text, host.trim()) }
    }

    /// Like [`srv`], but uses this resolver's servers.
    ///
    /// # Errors
    /// If there are no such records, or no server returns a usable response.
    pub async fn srv(&self, name: &str) -> Result<Vec<Srv>, DnsError> {
        let mut error = DnsError::NoSuchHost { name: name.to_owned() };
        for full_name in self.settings.full_names(name) {
            match self.lookup(&full_name, SRV).await {
                Ok(Records { srv, .. }) if !srv.is_empty() => return Ok(srv),
                Ok(_) => error = DnsError::NoSuchHost { name: name.to_owned() },
                Err(other) => error = other.with_name(name),
            }
        }
        Err(error)
    }

    /// Like [`reverse`], but uses this resolver's servers and ignores `/etc/hosts`.
    ///
    /// # Errors
    /// If the address has no names, or no server returns a usable response.
    pub async fn reverse(&self, address: IpAddr) -> Result<Vec<String>, DnsError> {
        let name = reverse_name(address);
        let ask = |server: SocketAddr| {
            let name = &name;
            let resolver = Self { settings: Settings { servers: vec![server], ..self.settings.clone() } };
            async move {
                match resolver.pointers(name).await {
                    // A later server may not know a private zone, so only the first one's denial ends the search.
                    denial @ Err(DnsError::NoSuchHost { .. }) if server == self.settings.servers[0] => {
                        Ok(denial)
                    }
                    result => result.map(Ok),
                }
            }
        };

        // A peer's connection waits for this lookup, and would time out before a silent server does.
        let attempts: Vec<_> = self.settings.servers.iter().copied().map(ask).collect();
        dial::first_success(attempts)
            .await
            .map_err(|mut errors| errors.pop().expect("at least one server was queried"))?
    }

    async fn pointers(&self, name: &str) -> Result<Vec<String>, DnsError> {
        match self.lookup(name, PTR).await?.ptr {
            found if found.is_empty() => Err(DnsError::NoSuchHost { name: name.to_owned() }),
            found => Ok(found),
        }
    }

    async fn lookup(&self, name: &str, kind: u16) -> Result<Records, DnsError> {
        let mut last = None;
        for _ in 0..self.settings.attempts {
            for &server in &self.settings.servers {
                let id = RandomState::new().build_hasher().finish() as u16;
                let Some(query) = question(id, name, kind) else {
                    return Err(DnsError::NotAName { name: name.to_owned() });
                };
                let asked = timeout(self.settings.query_timeout, query_server(server, &query)).await;
                match asked.unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "i/o timeout"))) {
                    Ok(Answer::Records(records)) => return Ok(records),
                    Ok(Answer::NoSuchName) => return Err(DnsError::NoSuchHost { name: name.to_owned() }),
                    Ok(Answer::Refused(code)) => {
                        last = Some((server, format!("server misbehaving (code {code})")));
                    }
                    Ok(Answer::Truncated) => last = Some((server, "server misbehaving".to_owned())),
                    Err(error) => last = Some((server, error.to_string())),
                }
            }
        }
        let (server, reason) = last.expect("at least one server was queried");
        Err(DnsError::Failed { name: name.to_owned(), server, reason })
    }
}

async fn query_server(server: SocketAddr, query: &[u8]) -> io::Result<Answer> {
    let any: SocketAddr = match server {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (std::net::Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(any).await?;
    // A connected UDP socket receives datagrams only from this server.
    socket.connect(server).await?;
    socket.send(query).await?;
    let mut bytes = vec![0; DATAGRAM_BYTES];
    loop {
        let count = socket.recv(&mut bytes).await?;
        match read(&bytes[..count], query) {
            Ok(Answer::Truncated) => return query_over_tcp(server, query).await,
            Ok(answer) => return Ok(answer),
            // The datagram is unrelated or forged. Keep waiting for the real response.
            Err(Malformed) => {}
        }
    }
}

async fn query_over_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Answer> {
    let mut stream = TcpStream::connect(server).await?;
    let len = u16::try_from(query.len()).map_err(io::Error::other)?;
    stream.write_all(&[&len.to_be_bytes(), query].concat()).await?;
    let len = stream.read_u16().await?;
    let mut bytes = vec![0; usize::from(len)];
    stream.read_exact(&mut bytes).await?;
    read(&bytes, query).map_err(|Malformed| io::Error::other("cannot unmarshal DNS message"))
}

fn in_hosts(text: &str, address: IpAddr) -> Vec<String> {
    let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().split_whitespace());
    let mut names = Vec::new();
    for mut words in lines {
        if words.next().and_then(|word| word.parse::<IpAddr>().ok()) == Some(address) {
            names.extend(words.map(str::to_owned));
        }
    }
    names
}

fn reverse_name(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => {
            let [a, b, c, d] = address.octets();
            format!("{d}.{c}.{b}.{a}.in-addr.arpa")
        }
        IpAddr::V6(address) => {
            let nibbles =
                address.octets().into_iter().rev().map(|byte| format!("{:x}.{:x}.", byte & 15, byte >> 4));
            nibbles.collect::<String>() + "ip6.arpa"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hosts_file_is_parsed() {
        let text = "127.0.0.1 localhost me # this\n::1 ip6\n10.0.0.1 a.b\n";
        assert_eq!(in_hosts(text, "127.0.0.1".parse().unwrap()), ["localhost", "me"]);
        assert!(in_hosts(text, "10.0.0.2".parse().unwrap()).is_empty());
    }

    #[test]
    fn reverse_lookup_names() {
        assert_eq!(reverse_name("10.1.2.3".parse().unwrap()), "3.2.1.10.in-addr.arpa");
        let name = reverse_name("2001:db8::1".parse().unwrap());
        assert!(name.starts_with("1.0.0.0.") && name.ends_with("8.b.d.0.1.0.0.2.ip6.arpa"), "{name}");
    }

    /// Builds a response to `query` from header flags and `count` encoded answer records.
    fn answer(query: &[u8], flags: [u8; 2], count: u8, records: &[u8]) -> Vec<u8> {
        let mut bytes = query.to_vec();
        bytes[2..4].copy_from_slice(&flags);
        bytes[7] = count;
        bytes.extend_from_slice(records);
        bytes
    }

    #[tokio::test]
    async fn a_truncated_response_is_retried_over_tcp() {
        let tcp = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = tcp.local_addr().unwrap();
        let udp = UdpSocket::bind(address).await.unwrap();
        let server = async move {
            let mut bytes = [0; 512];
            let (count, from) = udp.recv_from(&mut bytes).await.unwrap();
            // First send a response with the wrong id, which must be ignored.
            let mut noise = answer(&bytes[..count], [0x81, 0x80], 0, &[]);
            noise[0] ^= 1;
            udp.send_to(&noise, from).await.unwrap();
            udp.send_to(&answer(&bytes[..count], [0x83, 0x80], 0, &[]), from).await.unwrap();
            let (mut stream, _) = tcp.accept().await.unwrap();
            let len = stream.read_u16().await.unwrap();
            let mut query = vec![0; usize::from(len)];
            stream.read_exact(&mut query).await.unwrap();
            // One record, whose owner name and target both use compression.
            let record = [&[
                0xc0, 12, 0, 33, 0, 1, 0, 0, 0, 9, 0, 11, 0, 1, 0, 2, 0x09, 0x4b, 2, b'm', b'1', 0xc0, 30,
            ][..]]
            .concat();
            let whole = answer(&query, [0x81, 0x80], 1, &record);
            stream.write_all(&(whole.len() as u16).to_be_bytes()).await.unwrap();
            stream.write_all(&whole).await.unwrap();
        };
        let resolver = Resolver::new(vec![address]);
        let ((), found) = tokio::join!(server, resolver.srv("_etcd-client._tcp.example.org"));
        let target = "m1.example.org.".to_owned();
        assert_eq!(found.unwrap(), [Srv { priority: 1, weight: 2, port: 2379, target }]);
    }

    /// Looks up `name` on a server that has records only for `known`. Returns the queried names and the result.
    async fn lookup_with_search(name: &str, known: &str) -> (Vec<String>, Result<Vec<Srv>, DnsError>) {
        let udp = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let resolver = Resolver::new(vec![udp.local_addr().unwrap()]).with_search(&["a.org", "b.org"]);
        let mut asked = Vec::new();
        let server = async {
            loop {
                let mut bytes = [0; 512];
                let (count, from) = udp.recv_from(&mut bytes).await.unwrap();
                let query = &bytes[..count];
                let is_known = question(0, known, SRV).unwrap()[12..] == query[12..];
                let labels =
                    query[13..count - 5].iter().map(|byte| if *byte < 32 { '.' } else { char::from(*byte) });
                asked.push(labels.collect::<String>());
                let record = [0xc0, 12, 0, 33, 0, 1, 0, 0, 0, 9, 0, 8, 0, 1, 0, 2, 0x09, 0x4b, 0xc0, 12];
                let reply = match is_known {
                    true => answer(query, [0x81, 0x80], 1, &record),
                    // Respond with NXDOMAIN to the first query, and with no records to later ones.
                    false if asked.len() == 1 => answer(query, [0x81, 0x83], 0, &[]),
                    false => answer(query, [0x81, 0x80], 0, &[]),
                };
                udp.send_to(&reply, from).await.unwrap();
            }
        };
        let found = tokio::select! {
            found = resolver.srv(name) => found,
            () = server => unreachable!("the server loop never ends"),
        };
        (asked, found)
    }

    #[tokio::test]
    async fn services_are_looked_for_in_the_search_domains() {
        let check = async |name: &str, known: &str, expected: &[&str]| {
            let (asked, found) = lookup_with_search(name, known).await;
            assert_eq!(asked, expected, "{name}");
            match expected.last() {
                Some(last) if *last == known => assert_eq!(found.unwrap()[0].port, 2379),
                _ => assert_eq!(found.unwrap_err().to_string(), format!("lookup {name}: no such host")),
            }
        };
        check("_x._tcp.c", "_x._tcp.c", &["_x._tcp.c"]).await;
        check("_x._tcp.c", "_x._tcp.c.b.org", &["_x._tcp.c", "_x._tcp.c.a.org", "_x._tcp.c.b.org"]).await;
        check("_x._tcp.c", "d", &["_x._tcp.c", "_x._tcp.c.a.org", "_x._tcp.c.b.org"]).await;
        check("_x._tcp.c.", "d", &["_x._tcp.c"]).await;
        check("x", "x.a.org", &["x.a.org"]).await;
    }

    #[tokio::test]
    async fn a_reverse_lookup_does_not_wait_for_a_silent_server() {
        let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let udp = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let mut resolver = Resolver::new(vec![silent.local_addr().unwrap(), udp.local_addr().unwrap()]);
        resolver.settings.query_timeout = std::time::Duration::MAX;

        let server = async move {
            let mut bytes = [0; 512];
            let (count, from) = udp.recv_from(&mut bytes).await.unwrap();
            let record = [0xc0, 12, 0, 12, 0, 1, 0, 0, 0, 9, 0, 4, 2, b'm', b'1', 0];
            udp.send_to(&answer(&bytes[..count], [0x81, 0x80], 1, &record), from).await.unwrap();
        };
        let ((), found) = tokio::join!(server, resolver.reverse("10.0.0.9".parse().unwrap()));
        assert_eq!(found.unwrap(), ["m1"]);
    }

    #[tokio::test]
    async fn a_name_that_does_not_exist() {
        let udp = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let resolver = Resolver::new(vec![udp.local_addr().unwrap()]);
        let server = async move {
            let mut bytes = [0; 512];
            let (count, from) = udp.recv_from(&mut bytes).await.unwrap();
            udp.send_to(&answer(&bytes[..count], [0x81, 0x83], 0, &[]), from).await.unwrap();
        };
        let ((), found) = tokio::join!(server, resolver.reverse("10.0.0.9".parse().unwrap()));
        assert_eq!(found.unwrap_err().to_string(), "lookup 9.0.0.10.in-addr.arpa: no such host");
        assert!(matches!(resolver.srv("a..b").await, Err(DnsError::NotAName { .. })));
    }
}

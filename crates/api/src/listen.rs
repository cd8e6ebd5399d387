//! Binds one socket for a listen address, choosing the address as Go does.
//!
//! A host name resolves to its first IPv4 address, or else to its first address. `localhost` therefore means
//! `127.0.0.1`, even if the resolver prefers IPv6. An empty host, `0.0.0.0` and `[::]` all mean every IPv4 and IPv6
//! address: a dual-stack socket is used, or an IPv4 socket if the system has no IPv6.
//!
//! **Source**: the behaviour of Go's `net.Listen`.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs};
use std::os::unix::net::UnixListener;
use std::path::Path;

use socket2::{Domain, SockAddr, Socket, Type};

/// The maximum number of connections waiting to be accepted.
const BACKLOG: i32 = 4096;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// Whether several processes may listen on the same address (`SO_REUSEPORT`).
    pub reuse_port: bool,
}

/// Listens on `host:port`.
///
/// # Errors
/// Fails if the address cannot be parsed, resolved or bound.
pub fn tcp(text: &str, options: Options) -> io::Result<TcpListener> {
    let address = address_of(text)?;
    if !address.ip().is_unspecified() {
        return open(address, options);
    }
    match open((Ipv6Addr::UNSPECIFIED, address.port()).into(), options) {
        Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
            open((Ipv4Addr::UNSPECIFIED, address.port()).into(), options)
        }
        opened => opened,
    }
}

/// Listens on a Unix socket, and replaces a file that an earlier process has left there.
///
/// # Errors
/// Fails if the path cannot be bound, or if it has a listener and [`Options::reuse_port`] is not set.
pub fn unix(path: &Path, options: Options) -> io::Result<UnixListener> {
    if options.reuse_port || !has_listener(path)? {
        match std::fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    UnixListener::bind(path)
}

fn has_listener(path: &Path) -> io::Result<bool> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    // A blocking call would wait for as long as the listener's queue is full.
    socket.set_nonblocking(true)?;

    let connected = socket.connect(&SockAddr::unix(path)?);
    Ok(connected.err().is_none_or(|error| error.kind() == io::ErrorKind::WouldBlock))
}

/// Resolves `host:port`, and tries to bind it without listening. Returns the address, and whether a listener has it.
///
/// # Errors
/// [`tcp`] would fail even if the port were free.
pub fn probe(text: &str) -> io::Result<(SocketAddr, bool)> {
    let mut address = address_of(text)?;
    if address.ip().is_unspecified() {
        address.set_ip(Ipv4Addr::UNSPECIFIED.into());
    }

    match bind(address, Options::default()) {
        Err(error) if error.kind() != io::ErrorKind::AddrInUse => Err(error),
        bound => Ok((address, bound.is_err())),
    }
}

fn address_of(text: &str) -> io::Result<SocketAddr> {
    if let Some(port) = text.strip_prefix(':') {
        let invalid = |_| io::Error::new(io::ErrorKind::InvalidInput, "invalid port value");
        return Ok((Ipv6Addr::UNSPECIFIED, port.parse::<u16>().map_err(invalid)?).into());
    }
    choose(text.to_socket_addrs()?).ok_or_else(|| io::Error::other("the host has no address"))
}

/// Chooses among the addresses of a host name: the first IPv4 address, or else the first address.
pub fn choose(mut addresses: impl Iterator<Item = SocketAddr>) -> Option<SocketAddr> {
    let first = addresses.next()?;
    if first.is_ipv4() { Some(first) } else { addresses.find(SocketAddr::is_ipv4).or(Some(first)) }
}

fn open(address: SocketAddr, options: Options) -> io::Result<TcpListener> {
    let socket = bind(address, options)?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

fn bind(address: SocketAddr, options: Options) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    if address.is_ipv6() {
        let _ = socket.set_only_v6(false);
    }
    // Go sets `SO_REUSEADDR` on every listener, so the flag `--socket-reuse-address` makes no difference, in etcd or
    // here.
    socket.set_reuse_address(true)?;
    if options.reuse_port {
        socket.set_reuse_port(true)?;
    }
    socket.bind(&address.into())?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    fn listen(text: &str) -> TcpListener {
        tcp(text, Options::default()).unwrap()
    }

    #[test]
    fn version_four_goes_first() {
        let check = |addresses: &[&str], chosen: Option<&str>| {
            let addresses = addresses.iter().map(|text| text.parse().unwrap());
            assert_eq!(choose(addresses), chosen.map(|text| text.parse().unwrap()));
        };
        check(&["[::1]:1", "127.0.0.1:1"], Some("127.0.0.1:1"));
        check(&["127.0.0.2:1", "127.0.0.1:1"], Some("127.0.0.2:1"));
        check(&["[::1]:1", "[::2]:1"], Some("[::1]:1"));
        check(&[], None);
    }

    #[test]
    fn a_name_is_one_address() {
        assert_eq!(listen("localhost:0").local_addr().unwrap().ip(), Ipv4Addr::LOCALHOST);
        assert_eq!(address_of("[::1]:7").unwrap(), "[::1]:7".parse().unwrap());
        for text in ["", ":", "localhost", ":x", ":65536"] {
            assert!(tcp(text, Options::default()).is_err(), "{text:?}");
        }
    }

    /// Regression test: the proxies used to bind `0.0.0.0` for IPv4 only.
    #[test]
    fn every_address_means_both_versions() {
        for text in [":0", "0.0.0.0:0", "[::]:0"] {
            let listener = listen(text);
            let port = listener.local_addr().unwrap().port();
            TcpStream::connect(("127.0.0.1", port)).unwrap();
            // Test IPv6 only if the machine supports it.
            if TcpListener::bind("[::1]:0").is_ok() {
                TcpStream::connect(("::1", port)).unwrap();
            }
        }
    }

    #[test]
    fn a_port_is_shared_only_where_that_was_asked_for() {
        let shared = Options { reuse_port: true };
        let first = tcp("127.0.0.1:0", shared).unwrap();
        let address = first.local_addr().unwrap().to_string();
        assert!(tcp(&address, shared).is_ok());
        let refused = tcp(&address, Options::default()).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::AddrInUse);
        // The wildcard address conflicts too, and the IPv4 fallback must not hide that.
        let all = format!("0.0.0.0:{}", first.local_addr().unwrap().port());
        assert!(tcp(&all, Options::default()).is_err());
    }
}

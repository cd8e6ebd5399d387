//! Finds out whether a peer URL leads to this process.

use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};

use peer::PeerUrl;
use peer::net::{Listener, Socket};

/// Returns whether a connection to the peer URL `url` would reach one of this member's `listeners`. Comparing `url`
/// with `--initial-advertise-peer-urls` is not enough: etcd ignores that flag on a restart, so it may be missing or
/// outdated.
pub(super) fn listens_at(listeners: &[Listener], url: &str) -> bool {
    let addresses = PeerUrl::parse(url).ok().and_then(|url| url.authority().to_socket_addrs().ok());
    let addresses: Vec<SocketAddr> = addresses.into_iter().flatten().collect();
    let reaches = |bound: SocketAddr, address: &SocketAddr| {
        let covers_host = || bound.ip().is_unspecified() && is_local(address);
        address.port() == bound.port() && (address.ip() == bound.ip() || covers_host())
    };
    listeners.iter().any(|listener| match &listener.socket {
        Socket::Tcp(socket) => {
            socket.local_addr().is_ok_and(|bound| addresses.iter().any(|address| reaches(bound, address)))
        }
        Socket::Unix(_) => listener.name == url,
    })
}

/// Returns whether the address belongs to this host. If it does, the kernel chooses that same address as the source of
/// a connection to it. Connecting a UDP socket reveals the source without sending a packet. Trying to bind the address
/// would not work as a test, because `ip_nonlocal_bind` allows binding any address.
fn is_local(address: &SocketAddr) -> bool {
    let any = if address.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let source =
        UdpSocket::bind(any).and_then(|socket| socket.connect(address).and_then(|()| socket.local_addr()));
    address.ip().is_loopback() || source.is_ok_and(|source| source.ip() == address.ip())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    const IN_NAMESPACE: &str = "RETCD_TEST_IN_NAMESPACE";

    /// Regression test: with `ip_nonlocal_bind`, as on hosts with keepalived, every peer on the same port was mistaken
    /// for this member, so no quorum was found. The test runs itself again in its own network namespace, which has no
    /// route out.
    #[test]
    fn an_address_that_can_be_bound_is_not_always_local() {
        if std::env::var_os(IN_NAMESPACE).is_some() {
            let remote = SocketAddr::from(([192, 0, 2, 1], 2380));
            assert!(UdpSocket::bind(remote).is_ok(), "ip_nonlocal_bind is not in effect");
            assert!(!is_local(&remote));
            assert!(is_local(&SocketAddr::from(([127, 0, 0, 2], 2380))));
            return;
        }
        let in_namespace = || {
            let script = r#"echo 1 >/proc/sys/net/ipv4/ip_nonlocal_bind && exec "$@""#;
            let mut command = Command::new("unshare");
            command.args(["--map-root-user", "--net", "sh", "-c", script, "sh"]).env(IN_NAMESPACE, "1");
            command
        };
        if !in_namespace().arg("true").output().is_ok_and(|output| output.status.success()) {
            assert!(std::env::var_os("CI").is_none(), "network namespaces are not available");
            eprintln!("skipped: network namespaces are not available");
            return;
        }
        let name = "admission::local_address::tests::an_address_that_can_be_bound_is_not_always_local";
        let output = in_namespace().arg(std::env::current_exe().unwrap()).arg(name).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
    }
}

//! What differs between Linux, macOS and Windows. `tools/check-portable` type-checks it.

use std::io;
use std::path::Path;
use std::time::Duration;

use tokio::net::TcpStream;

/// Whether `/etc/resolv.conf` lists the name servers. On Windows, any user could create a file with that path.
pub(crate) const HAS_RESOLV_CONF: bool = cfg!(unix);

/// Closes the connection when sent data or keepalive probes remain unacknowledged for `limit`.
#[cfg(target_os = "linux")]
pub(crate) fn set_tcp_user_timeout(socket: &TcpStream, limit: Duration) {
    let _ = socket2::SockRef::from(socket).set_tcp_user_timeout(Some(limit));
}

/// Does nothing: keepalive probes, pings and the system's retransmission limit detect a dead peer.
#[cfg(not(target_os = "linux"))]
pub(crate) fn set_tcp_user_timeout(_socket: &TcpStream, _limit: Duration) {}

#[cfg(unix)]
pub(crate) async fn connect_unix(path: &Path) -> io::Result<tokio::net::UnixStream> {
    tokio::net::UnixStream::connect(path).await
}

/// Always fails.
#[cfg(not(unix))]
pub(crate) async fn connect_unix(_path: &Path) -> io::Result<TcpStream> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "Unix sockets are not supported on this system"))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use crate::connection::tests::plaintext_dial;
    use crate::connection::{detect_death, shorten_tcp_timeouts};

    #[tokio::test]
    async fn tcp_keepalive_is_configured() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let socket = socket2::SockRef::from(&stream);
        // The idle time, the interval between probes, and `TCP_USER_TIMEOUT`.
        let seconds = || {
            let user_timeout = socket.tcp_user_timeout().map(Option::unwrap);
            [socket.tcp_keepalive_time(), socket.tcp_keepalive_interval(), user_timeout]
                .map(|time| time.unwrap().as_secs())
        };
        assert!(!socket.keepalive().unwrap());

        detect_death(&stream);
        assert!(socket.keepalive().unwrap());
        // `TCP_USER_TIMEOUT` overrides the probe count, so it must cover several probes.
        assert_eq!(seconds(), [15, 15, 90]);

        let mut dial = plaintext_dial(&[]);
        shorten_tcp_timeouts(&stream, &dial);
        assert_eq!(seconds(), [15, 5, 30]);

        dial.keepalive_time = Duration::from_secs(10);
        dial.keepalive_timeout = Duration::from_secs(6);
        shorten_tcp_timeouts(&stream, &dial);
        assert_eq!(seconds(), [15, 5, 6]);
    }
}

//! Opens TCP connections to hosts that have several addresses.
//!
//! Some firewalls silently drop packets, for example all IPv6 traffic. An attempt to connect to such an address would
//! use up the caller's whole timeout. As in Go's dialer, the next address is therefore tried in parallel after a short
//! delay, and the first connection to succeed is used.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::time::timeout;

pub use crate::resolve::resolve;

/// How long to wait for one attempt before also trying the next.
const FALLBACK_DELAY: Duration = Duration::from_millis(300);

/// Connects to `host:port`.
///
/// # Errors
/// If the host cannot be resolved, or none of its addresses accepts a connection.
pub async fn connect(host: &str) -> io::Result<TcpStream> {
    connect_with(resolve(host).await?, TcpStream::connect).await
}

/// Like [`connect`], but takes resolved addresses and a function that connects to one of them.
///
/// # Errors
/// If all attempts fail, returns the error of the one that failed last.
pub async fn connect_with<T, F>(
    addresses: impl IntoIterator<Item = SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<T>
where
    F: Future<Output = io::Result<T>>,
{
    let attempts: Vec<F> = addresses.into_iter().map(connect).collect();
    first_success(attempts)
        .await
        .map_err(|mut errors| errors.pop().unwrap_or_else(|| io::Error::other("the host has no address")))
}

/// Starts each attempt when an earlier one has failed or is slow, and returns the first success.
///
/// # Errors
/// If all attempts fail, returns their errors in the order in which they occurred.
pub async fn first_success<T, E>(attempts: Vec<impl Future<Output = Result<T, E>>>) -> Result<T, Vec<E>> {
    let mut in_flight = FuturesUnordered::new();
    let mut errors = Vec::new();
    for attempt in attempts {
        in_flight.push(attempt);
        match timeout(FALLBACK_DELAY, in_flight.next()).await {
            Ok(Some(Ok(value))) => return Ok(value),
            Ok(Some(Err(error))) => errors.push(error),
            Ok(None) | Err(_) => {}
        }
    }

    while let Some(result) = in_flight.next().await {
        match result {
            Ok(value) => return Ok(value),
            Err(error) => errors.push(error),
        }
    }
    Err(errors)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A mock dialer: port 1 accepts connections, port 2 refuses them, and port 3 never responds.
    async fn answer(address: SocketAddr) -> io::Result<SocketAddr> {
        match address.port() {
            1 => Ok(address),
            2 => Err(io::ErrorKind::ConnectionRefused.into()),
            _ => std::future::pending().await,
        }
    }

    fn try_ports(ports: &[u16]) -> io::Result<u16> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        let addresses = ports.iter().map(|port| SocketAddr::from(([127, 0, 0, 1], *port)));
        runtime.block_on(connect_with(addresses, answer)).map(|address| address.port())
    }

    #[test]
    fn an_unresponsive_address_does_not_block_the_next() {
        assert_eq!(try_ports(&[3, 2, 1]).unwrap(), 1);
        assert_eq!(try_ports(&[1, 3]).unwrap(), 1);
        assert_eq!(try_ports(&[2, 2]).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        assert!(try_ports(&[]).unwrap_err().to_string().contains("no address"));
    }
}

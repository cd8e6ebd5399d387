//! Compares two lists of URLs by the addresses that their hosts resolve to.
//!
//! A name that does not resolve is retried every second for up to [`RESOLVE_TIMEOUT`], because the members of a new cluster
//! often start before their DNS records exist.
//!
//! **Source**: etcd `pkg/netutil/netutil.go`.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::{Duration, Instant};

use membership::UrlsDiffer;

use crate::log;

/// The total time allowed for resolving all names in one comparison.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between two lookups of the same name.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Checks that both lists resolve to the same addresses.
///
/// # Errors
/// The addresses differ, or a name does not resolve.
pub fn same_urls(one: &[String], other: &[String]) -> Result<(), UrlsDiffer> {
    let deadline = Instant::now() + RESOLVE_TIMEOUT;
    membership::same_addresses(one, other, |url, host_port| {
        let address = look_up_until(host_port, deadline)?;
        let host = host_port.rsplit_once(':').map_or(host_port, |(host, _)| host);
        log::info!("resolved URL Host",
            "url" => url, "host" => host, "resolved-addr" => address.to_string());
        Ok(address)
    })
}

fn look_up_until(host_port: &str, deadline: Instant) -> io::Result<SocketAddr> {
    loop {
        let answer = host_port.to_socket_addrs().and_then(|mut addresses| {
            addresses.next().ok_or_else(|| io::Error::other("the name has no address"))
        });
        let Err(error) = answer else { return answer };
        log::warn!("failed to resolve URL Host",
            "host" => host_port, "retry-interval" => RETRY_INTERVAL, "error" => error.to_string());
        if Instant::now() + RETRY_INTERVAL > deadline {
            return Err(error);
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
}

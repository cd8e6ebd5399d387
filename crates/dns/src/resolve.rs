//! Resolves host names so that a slow name server delays a connection, and does not prevent it.
//!
//! If the first name server is down, every lookup takes five seconds, which is longer than most callers wait. The result of
//! a slow lookup is therefore kept until the next one ends. Other results are not, because a restarted pod changes its address.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

const SLOW_AFTER: Duration = Duration::from_secs(1);
const KEPT_FOR: Duration = Duration::from_secs(30);

/// Returns the addresses of `host:port`.
///
/// # Errors
/// If the host cannot be resolved.
pub async fn resolve(host: &str) -> io::Result<Vec<SocketAddr>> {
    static SLOW: Mutex<SlowResults> = Mutex::new(SlowResults(BTreeMap::new()));
    let slow = || SLOW.lock().unwrap_or_else(PoisonError::into_inner);

    if let Ok(address) = host.parse() {
        return Ok(vec![address]);
    }

    // This continues if the caller gives up.
    let look_up = |host: String| {
        tokio::task::spawn_blocking(move || {
            let started = Instant::now();
            let addresses: Vec<SocketAddr> =
                host.to_socket_addrs().inspect_err(|_| drop(slow().0.remove(&host)))?.collect();
            slow().record(host, &addresses, started, Instant::now());
            Ok(addresses)
        })
    };

    let kept = slow().get(host, Instant::now());
    let Some(kept) = kept else { return look_up(host.to_owned()).await? };
    if !kept.was_used {
        drop(look_up(host.to_owned()));
    }
    Ok(kept.addresses)
}

#[derive(Clone)]
struct SlowResult {
    addresses: Vec<SocketAddr>,
    found_at: Instant,
    /// The first use starts the lookup that replaces this result.
    was_used: bool,
}

struct SlowResults(BTreeMap<String, SlowResult>);

impl SlowResults {
    fn get(&mut self, host: &str, now: Instant) -> Option<SlowResult> {
        self.0.retain(|_, result| now - result.found_at < KEPT_FOR);
        let result = self.0.get_mut(host)?;
        let before = result.clone();
        result.was_used = true;
        Some(before)
    }

    fn record(&mut self, host: String, addresses: &[SocketAddr], started: Instant, now: Instant) {
        match now - started >= SLOW_AFTER {
            true => self
                .0
                .insert(host, SlowResult { addresses: addresses.to_vec(), found_at: now, was_used: false }),
            false => self.0.remove(&host),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_result_of_a_slow_lookup_is_kept_and_only_for_a_while() {
        let addresses = vec![SocketAddr::from(([127, 0, 0, 1], 1))];
        let start = Instant::now();
        let end = start + SLOW_AFTER;

        let mut results = SlowResults(BTreeMap::new());
        results.record("slow:1".to_owned(), &addresses, start, end);
        results.record("fast:1".to_owned(), &addresses, start, end);
        results.record("fast:1".to_owned(), &addresses, end, end);
        assert!(results.get("fast:1", end).is_none());

        for was_used in [false, true] {
            let kept = results.get("slow:1", end + KEPT_FOR / 2).unwrap();
            assert_eq!((&kept.addresses, kept.was_used), (&addresses, was_used));
        }
        assert!(results.get("slow:1", end + KEPT_FOR).is_none());
    }
}

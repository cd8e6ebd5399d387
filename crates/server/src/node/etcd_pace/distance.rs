//! Estimates how much of a linearizable read on the leader is spent in the network.
//!
//! The estimate comes from pings, not from the fastest read, so that a lasting lag is not taken for distance.
//!
//! Network round trips of up to 250 ms do not count as lag.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use membership::Member;

use crate::node::Node;

/// This is shorter than an idle connection lasts, so a read that follows [`Distance::refresh`] needs no handshake.
const PING_INTERVAL: Duration = Duration::from_secs(2);
/// The fastest of so many pings is used. The others may include a handshake, or a wait for the CPU.
const KEPT_PINGS: usize = 8;
/// With a higher estimate, a lag that fails lease renewals could go unnoticed.
const MAX_NETWORK_TIME: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct Distance {
    round_trips: VecDeque<Duration>,
    pinged_at: Option<Instant>,
}

impl Distance {
    /// Pings `leader`, unless that was done recently.
    pub(super) async fn refresh(&mut self, node: &Node, leader: &Member) {
        if self.pinged_at.is_some_and(|time| time.elapsed() < PING_INTERVAL) {
            return;
        }

        let parts = node.parts();
        for url in &leader.peer_urls {
            let begun = Instant::now();
            if parts.client.ping(url, parts.api.election_timeout).await.is_ok() {
                self.record(begun.elapsed());
                break;
            }
        }
        self.pinged_at = Some(Instant::now());
    }

    pub(super) fn record(&mut self, round_trip: Duration) {
        self.round_trips.push_front(round_trip);
        self.round_trips.truncate(KEPT_PINGS);
    }

    /// A read takes one round trip to the leader, and one from there to its quorum.
    pub(super) fn network_time(&self) -> Duration {
        let round_trip = self.round_trips.iter().min().copied().unwrap_or_default();
        (2 * round_trip).min(MAX_NETWORK_TIME)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_ignores_slow_pings_but_follows_a_longer_route() {
        let mut distance = Distance::default();
        for (pings, round_trip_ms, expected_ms) in [(1, 900, 500), (1, 10, 20), (7, 100, 20), (1, 100, 200)] {
            (0..pings).for_each(|_| distance.record(Duration::from_millis(round_trip_ms)));
            assert_eq!(distance.network_time(), Duration::from_millis(expected_ms));
        }
    }
}

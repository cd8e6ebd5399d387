//! The rate of requests to the object storage, for `etcdctl backup status`.

use std::collections::VecDeque;
use std::time::Duration;

use backup::store::Requests;

/// The period over which the rate is averaged.
const WINDOW: Duration = Duration::from_secs(600);
/// The rate is averaged over at least this period, so that the burst of requests at startup does not inflate it.
const MIN_WINDOW: Duration = Duration::from_secs(60);

/// Recent values of the request counters.
#[derive(Default)]
pub(crate) struct Rate {
    samples: VecDeque<(Duration, Requests)>,
}

impl Rate {
    /// Adds a sample of the request counters. Returns the writes (including list requests) and the reads per hour.
    pub fn sample(&mut self, now: Duration, totals: Requests) -> (u64, u64) {
        self.samples.push_back((now, totals));
        while self.samples.front().is_some_and(|(time, _)| now.saturating_sub(*time) > WINDOW) {
            self.samples.pop_front();
        }
        let (since, before) = self.samples[0];
        let millis = now.saturating_sub(since).max(MIN_WINDOW).as_millis() as u64;
        let per_hour = |count: u64| count * 3_600_000 / millis;
        (per_hour(totals.put + totals.list - before.put - before.list), per_hour(totals.get - before.get))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_covers_the_last_ten_minutes() {
        let mut rate = Rate::default();
        let mut at = |second: u64| {
            let busy = second.min(1000);
            rate.sample(
                Duration::from_secs(second),
                Requests { put: busy, list: busy, get: 3 * busy, delete: 9 },
            )
        };
        let rates: Vec<_> = (0..=1600).map(&mut at).collect();
        assert_eq!(
            [rates[30], rates[900], rates[1300], rates[1600]],
            [(3600, 5400), (7200, 10_800), (3600, 5400), (0, 0)]
        );
    }
}

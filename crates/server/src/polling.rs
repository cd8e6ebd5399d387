//! Timers for checks that repeat for as long as the member runs.
//!
//! They all count from the same instant, so an idle member wakes up once for all checks that are due.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use tokio::time::{Interval, MissedTickBehavior};

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Sleeps until the next multiple of `period`, which may be very near.
pub(crate) async fn pause(period: Duration) {
    tokio::time::sleep(time_to_next(ORIGIN.elapsed(), period)).await;
}

/// Returns a timer that fires at each later multiple of `period`.
pub(crate) fn ticks(period: Duration) -> Interval {
    let first = tokio::time::Instant::now() + time_to_next(ORIGIN.elapsed(), period);
    let mut ticks = tokio::time::interval_at(first, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

fn time_to_next(elapsed: Duration, period: Duration) -> Duration {
    period - Duration::from_nanos_u128(elapsed.as_nanos() % period.as_nanos())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_end_at_multiples_of_their_period() {
        for case in [[0, 500, 500], [1, 500, 499], [1700, 500, 300], [1700, 2000, 300]] {
            let [elapsed, period, pause] = case.map(Duration::from_millis);
            assert_eq!(time_to_next(elapsed, period), pause);
        }
    }
}

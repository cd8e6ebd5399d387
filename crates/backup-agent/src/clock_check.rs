//! Detects jumps of the wall clock, so that pruning can wait until the clock is trustworthy.
//!
//! If the clock is a year ahead for only two minutes, every object appears expired. A directory archive has no
//! independent clock to compare with.

use std::cell::Cell;
use std::time::Duration;

use backup::Moment;

/// This duration has two uses. A change of the wall clock by at least this much counts as a jump. The clock is trusted
/// after it has run for this long without a jump.
const STEADY_PERIOD: Duration = Duration::from_secs(3600);

/// Remembers the last jump of the wall clock.
#[derive(Default)]
pub struct ClockCheck {
    /// The first reading counts as a jump too.
    last_jump: Cell<Option<Jump>>,
}

#[derive(Clone, Copy)]
struct Jump {
    /// The monotonic time.
    at: Duration,
    /// How far the wall clock was ahead of the monotonic clock afterwards.
    offset_ms: i128,
}

impl ClockCheck {
    /// Takes a reading of the monotonic clock and the wall clock. Returns whether the wall clock has not jumped for an
    /// hour.
    pub fn is_steady(&self, now: Duration, time: Moment) -> bool {
        let offset_ms = i128::from(time.0) - now.as_millis() as i128;
        match self.last_jump.get() {
            Some(jump) if jump.offset_ms.abs_diff(offset_ms) < STEADY_PERIOD.as_millis() => {
                now.saturating_sub(jump.at) >= STEADY_PERIOD
            }
            Some(_) | None => {
                self.last_jump.set(Some(Jump { at: now, offset_ms }));
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A clock jumps when a machine resumes from suspension, or when an operator mistypes the date.
    #[test]
    fn a_clock_that_jumps_ahead_deletes_nothing() {
        const HOUR: u64 = 3600;
        const YEAR: u64 = 365 * 24 * HOUR;
        let clock_check = ClockCheck::default();
        let check = |second: u64, ahead: u64| {
            clock_check
                .is_steady(Duration::from_secs(second), Moment((1_800_000_000 + second + ahead) * 1000))
        };
        assert!(!check(7, 0) && !check(HOUR, 0), "the clock may be wrong at startup");
        assert!(check(HOUR + 7, 0) && check(9 * HOUR, 20), "a small correction is not a jump");
        assert!(!check(9 * HOUR + 60, YEAR) && !check(9 * HOUR + 120, YEAR));
        assert!(!check(9 * HOUR + 180, 0) && check(10 * HOUR + 180, 0));
        // A clock that started in 1970 is corrected.
        assert!(!check(11 * HOUR, YEAR) && check(12 * HOUR, YEAR));
    }
}

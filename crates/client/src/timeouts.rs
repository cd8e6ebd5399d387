//! The timeouts of successive attempts, when it is unknown whether the member hangs or the cluster is slow.
//!
//! Behind a load balancer, any attempt can reach the hung member again, so a timeout that only grows makes bad luck very
//! expensive. These timeouts keep returning to the shortest one: 1, 1, 2, 1, 1, 2, 4, 1, and so on.
//!
//! **Source**: the restart sequence of Luby, Sinclair and Zuckerman.

use std::time::Duration;

pub(crate) struct Timeouts {
    shortest: Duration,
    /// Each round doubles the factor, up to the largest power of two that divides the round's number.
    round: u32,
    factor: u32,
}

impl Timeouts {
    pub const fn new(shortest: Duration) -> Self {
        Self { shortest, round: 1, factor: 1 }
    }

    pub fn current(&self) -> Duration {
        self.shortest * self.factor
    }

    pub fn advance(&mut self) {
        if self.round.is_multiple_of(2 * self.factor) {
            self.factor *= 2;
        } else {
            self.round += 1;
            self.factor = 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_timeouts_alternate_with_short_ones() {
        let mut timeouts = Timeouts::new(Duration::from_secs(1));
        for seconds in [1, 1, 2, 1, 1, 2, 4, 1, 1, 2, 1, 1, 2, 4, 8, 1] {
            assert_eq!(timeouts.current().as_secs(), seconds);
            timeouts.advance();
        }
    }
}

//! Helpers for drawing random values from the seed.

use env::Random;

/// Convenience methods for any [`Random`].
pub(crate) trait Draw: Random {
    /// Returns a number in `low..=high`.
    fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high - low + 1)
    }

    /// Returns true in `percent` out of 100 cases.
    fn percent(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// Returns true in `count` out of 1,000,000 cases.
    fn per_million(&mut self, count: u64) -> bool {
        self.below(1_000_000) < count
    }

    /// Returns one of the choices, each with the same probability.
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }

    /// Returns an index into `weights`, with a probability proportional to the weight.
    fn weighted(&mut self, weights: &[u64]) -> usize {
        let mut left = self.below(weights.iter().sum::<u64>().max(1));
        for (index, weight) in weights.iter().enumerate() {
            if left < *weight {
                return index;
            }
            left -= weight;
        }
        weights.len() - 1
    }
}

impl<R: Random> Draw for R {}

//! Compares searches with a naive history, which keeps every state.

mod filters;
mod journal;
mod member;
mod parity;
mod wal_only;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

fn config() -> ProptestConfig {
    ProptestConfig {
        cases: 48,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

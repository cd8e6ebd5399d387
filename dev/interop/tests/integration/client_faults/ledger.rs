//! Counts how often each write was applied.
//!
//! Each write is unconditional and has a key of its own, so the key's version is that count.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use client::KeyValue;

pub const WRITES: &str = "/writes/";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Acknowledged,
    Failed,
    TimedOut,
}

/// The finished calls of one application, by their keys.
#[derive(Clone, Default)]
pub struct Ledger(BTreeMap<String, Outcome>);

impl Ledger {
    pub fn next_key(&self, route: &str) -> String {
        format!("{WRITES}{route}/{}", self.0.len())
    }

    pub fn record(&mut self, key: String, outcome: Outcome) {
        self.0.insert(key, outcome);
    }

    pub fn acknowledged(&self) -> usize {
        self.0.values().filter(|outcome| **outcome == Outcome::Acknowledged).count()
    }

    /// Checks the calls against `stored`, which was read after them, in the order of the keys. Returns how many writes were
    /// applied although their call has failed.
    pub fn check(&self, stored: &[KeyValue]) -> Result<usize> {
        let mut lost_responses = 0;
        for (key, outcome) in &self.0 {
            let position = stored.binary_search_by(|kv| kv.key[..].cmp(key.as_bytes()));
            let applied = position.map_or(0, |index| stored[index].version);

            ensure!(applied <= 1, "the write of {key} was applied {applied} times ({outcome:?})");
            match outcome {
                Outcome::Acknowledged => {
                    ensure!(applied == 1, "the acknowledged write of {key} is not in the cluster")
                }
                Outcome::Failed => lost_responses += usize::from(applied == 1),
                Outcome::TimedOut => {}
            }
        }
        Ok(lost_responses)
    }
}

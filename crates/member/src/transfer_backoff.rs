//! Spaces out automatic leadership transfers to a member that fails to take over.
//!
//! A target that loses its election, for example because its disk stalls, leaves the cluster without a leader for a few
//! election timeouts. It also starts a new term, so this state must outlive terms.

use std::collections::BTreeMap;

// The following durations are in election timeouts.

/// The pause after the first attempt. It quadruples with each further attempt, up to `LONGEST_PAUSE`.
const FIRST_PAUSE: usize = 10;
const LONGEST_PAUSE: usize = 600;
/// How long a member must lead before the attempts to transfer leadership to it are forgotten.
const SUCCESS_AFTER: usize = 60;

/// The wait before the next attempt, in ticks.
#[derive(Clone, Copy, Debug)]
struct Pause {
    length: usize,
    remaining: usize,
}

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct TransferBackoff {
    election_ticks: usize,
    /// The pause for each target that has not led for [`SUCCESS_AFTER`] election timeouts since this member tried to
    /// transfer leadership to it.
    pauses: BTreeMap<u64, Pause>,
    /// The current leader, or 0, and for how many ticks it has led.
    leader: u64,
    leader_ticks: usize,
}

impl TransferBackoff {
    pub(crate) fn new(election_ticks: usize) -> Self {
        Self { election_ticks, pauses: BTreeMap::new(), leader: 0, leader_ticks: 0 }
    }

    /// Counts one tick. `leader` is 0 if there is none.
    pub(crate) fn tick(&mut self, leader: u64) {
        self.pauses.values_mut().for_each(|pause| pause.remaining = pause.remaining.saturating_sub(1));

        self.leader_ticks = if self.leader == leader { self.leader_ticks + 1 } else { 0 };
        self.leader = leader;
        if self.leader_ticks >= SUCCESS_AFTER * self.election_ticks {
            self.pauses.remove(&leader);
        }
    }

    /// Records the start of a transfer to `target`. An attempt during a pause does not extend it.
    pub(crate) fn attempted(&mut self, target: u64) {
        let length = match self.pauses.get(&target) {
            Some(last) if last.remaining > 0 => return,
            Some(last) => (last.length * 4).min(LONGEST_PAUSE * self.election_ticks),
            None => FIRST_PAUSE * self.election_ticks,
        };
        self.pauses.insert(target, Pause { length, remaining: length });
    }

    /// Returns whether the pause for `target`, if there was one, is over.
    pub(crate) fn allows(&self, target: u64) -> bool {
        self.pauses.get(&target).is_none_or(|pause| pause.remaining == 0)
    }
}

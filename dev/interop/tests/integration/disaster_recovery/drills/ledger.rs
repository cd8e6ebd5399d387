//! Records every write, and whether the operator's steps allow it to be lost.
//!
//! A write is recorded before it is sent, so a step also covers the writes whose responses are still in transit.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use super::client::Keys;
use super::procedure::NODES;

struct Write {
    member: usize,
    sent: Instant,
    acknowledged: Option<Instant>,
    is_required: bool,
}

#[derive(Default)]
struct State {
    writes: Vec<Write>,
    is_expendable: [bool; NODES],
}

/// Clones share the records.
#[derive(Clone, Default)]
pub struct Ledger(Arc<Mutex<State>>);

pub fn key(write: usize) -> String {
    format!("w{write}")
}

impl Ledger {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("a writer has panicked")
    }

    /// Records a write that is about to be sent to `member`, and returns its number.
    pub fn begin(&self, member: usize) -> usize {
        let mut state = self.state();
        let is_required = !state.is_expendable[member];
        state.writes.push(Write { member, sent: Instant::now(), acknowledged: None, is_required });
        state.writes.len() - 1
    }

    pub fn acknowledge(&self, write: usize) {
        self.state().writes[write].acknowledged = Some(Instant::now());
    }

    /// Sets whether the writes that `member` acknowledges from now on may be lost.
    pub fn set_expendable(&self, member: usize, is_expendable: bool) {
        let mut state = self.state();
        state.is_expendable[member] = is_expendable;

        for write in state.writes.iter_mut().filter(|write| write.member == member) {
            write.is_required &= !is_expendable || write.acknowledged.is_some();
        }
    }

    /// Allows the loss of the writes so far, except for those that were acknowledged before `time`.
    pub fn discard_since(&self, time: Instant) {
        for write in &mut self.state().writes {
            write.is_required &= write.acknowledged.is_some_and(|acknowledged| acknowledged < time);
        }
    }

    /// Returns when the last two writes that `member` has acknowledged were sent, latest first.
    pub fn successes(&self, member: usize) -> Vec<Instant> {
        let state = self.state();
        let own = state.writes.iter().rev().filter(|write| write.member == member);
        own.filter(|write| write.acknowledged.is_some()).map(|write| write.sent).take(2).collect()
    }

    /// Returns the required writes that were acknowledged before `read_at` and are not in `served`.
    pub fn lost(&self, served: &Keys, read_at: Instant) -> Vec<String> {
        let state = self.state();
        let is_due =
            |write: &Write| write.is_required && write.acknowledged.is_some_and(|time| time < read_at);
        let due = state.writes.iter().enumerate().filter(|(_, write)| is_due(write));
        due.filter(|(number, _)| !served.contains_key(&key(*number)))
            .map(|(number, write)| format!("{} through n{}", key(number), write.member))
            .collect()
    }

    /// Returns the number of acknowledged writes that must survive.
    pub fn required(&self) -> usize {
        self.state().writes.iter().filter(|write| write.is_required && write.acknowledged.is_some()).count()
    }
}

//! Shares a [`Confirmation`] of leadership between threads.

use std::time::Duration;

use member::confirmation::Confirmation;
use parking_lot::Mutex;

#[derive(Debug, Default)]
pub(crate) struct LatestConfirmation(Mutex<Option<Confirmation>>);

impl LatestConfirmation {
    pub(crate) fn record(&self, confirmation: Confirmation) {
        let mut latest = self.0.lock();
        *latest = (*latest).max(Some(confirmation));
    }

    pub(super) fn covers(&self, renewal: Confirmation, election_timeout: Duration) -> bool {
        self.0.lock().is_some_and(|latest| latest.covers(renewal, election_timeout))
    }
}

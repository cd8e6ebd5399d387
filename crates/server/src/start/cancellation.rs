//! Cancels a start at the points where it can wait indefinitely: for a file lock, for discovery, for the cluster to
//! accept the member, for a peer's copy during a repair, and for a quorum. All other steps run to their end.

use std::fs::{File, TryLockError};
use std::path::Path;
use std::time::Duration;

use super::StartError;
use super::lock_holder::warn_of_holder;
use crate::cancellation::Cancellation;

const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Cancellation {
    /// Like [`Cancellation::unless_cancelled`], but fails the start.
    pub(crate) async fn run<T>(&self, work: impl Future<Output = T>) -> Result<T, StartError> {
        self.unless_cancelled(work).await.ok_or(StartError::Cancelled)
    }

    /// Blocks while another member has locked `database`. Opening it would wait too, but could not be cancelled.
    pub(crate) fn await_unlocked(&self, database: &Path) -> Result<(), StartError> {
        warn_of_holder(database);
        while is_locked(database) {
            if self.is_cancelled() {
                return Err(StartError::Cancelled);
            }
            std::thread::sleep(LOCK_POLL_INTERVAL);
        }
        Ok(())
    }
}

fn is_locked(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
}

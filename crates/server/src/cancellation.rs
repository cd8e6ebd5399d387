//! The signal that cancels a start.

use tokio::sync::watch;

/// Lets another thread cancel a start. Clones share the state.
#[derive(Clone, Default)]
pub struct Cancellation {
    is_cancelled: watch::Sender<bool>,
}

impl Cancellation {
    /// Makes the start fail at its current or next wait. A member that has started is not affected.
    pub fn cancel(&self) {
        self.is_cancelled.send_replace(true);
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        *self.is_cancelled.borrow()
    }

    /// Runs `work` until it finishes or the start is cancelled.
    pub(crate) async fn unless_cancelled<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut is_cancelled = self.is_cancelled.subscribe();
        tokio::select! {
            biased;
            _ = is_cancelled.wait_for(|is_cancelled| *is_cancelled) => None,
            output = work => Some(output),
        }
    }
}

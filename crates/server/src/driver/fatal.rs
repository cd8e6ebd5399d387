//! Reports the fatal error that stops a member.

use std::error::Error;
use std::io;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

/// The reason with which a removed member stops. The text is etcd's.
pub const REMOVED: &str = "the member has been permanently removed from the cluster";

/// Signals that the member must stop, and why. Only the first reason is kept. Clones share the state.
#[derive(Clone, Default)]
pub struct Fatal {
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    reason: Mutex<Option<String>>,
    code: OnceLock<&'static str>,
    notify: tokio::sync::Notify,
}

impl Fatal {
    /// Stops the member. May be called from any thread, any number of times.
    pub fn stop(&self, reason: String) {
        self.state.reason.lock().get_or_insert(reason);
        self.state.notify.notify_waiters();
        self.state.notify.notify_one();
    }

    /// Stops the member because of an unrecoverable error. The reason includes the error's causes.
    pub fn fail(&self, error: &(dyn Error + 'static)) {
        let full = std::iter::successors(Some(error), |cause| (**cause).source())
            .filter_map(|cause| cause.downcast_ref::<io::Error>())
            .any(|cause| cause.kind() == io::ErrorKind::StorageFull);
        let advice = if full {
            ". Free some disk space and restart the member; no acknowledged write is lost"
        } else {
            ""
        };
        if full {
            self.set_code("disk-full");
        }
        self.stop(types::error_chain(error) + advice);
    }

    /// Sets the `reason-code` of the stop that follows.
    pub(crate) fn set_code(&self, code: &'static str) {
        self.state.code.get_or_init(|| code);
    }

    pub(crate) fn code(&self) -> Option<&'static str> {
        self.state.code.get().copied()
    }

    /// Returns the reason why the member must stop, if there is one.
    pub fn reason(&self) -> Option<String> {
        self.state.reason.lock().clone()
    }

    /// Waits until the member has to stop.
    pub async fn stopped(&self) -> String {
        loop {
            if let Some(reason) = self.reason() {
                return reason;
            }
            self.state.notify.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("cannot copy it")]
    struct Failed(#[source] io::Error);

    #[test]
    fn a_full_disk_is_reported_with_advice() {
        let stopped_by = |code| {
            let fatal = Fatal::default();
            fatal.fail(&Failed(io::Error::from_raw_os_error(code)));
            fatal.reason().expect("it stops")
        };
        assert!(stopped_by(28).contains("no space left on device. Free some disk space"));
        assert_eq!(stopped_by(5), "cannot copy it: input/output error");
    }
}

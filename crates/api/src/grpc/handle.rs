//! What a handler may do with the connection of its call: release it, and take part in its shutdown.

use std::rc::Rc;

use super::shared::{InFlight, Shared};

/// A handle to the connection of a call.
pub(crate) struct ConnectionHandle(pub(super) Rc<Shared>);

impl ConnectionHandle {
    /// Asks the client to reconnect when `condition` completes. A connection keeps only its first condition.
    ///
    /// If a call [keeps](Self::keep) the connection at that moment, the condition is awaited again.
    pub(crate) fn release_when(&self, condition: impl AsyncFn() + 'static) {
        self.0.release_task.get_or_init(|| {
            let shared = Rc::downgrade(&self.0);
            let task = tokio::task::spawn_local(async move {
                loop {
                    condition().await;
                    let Some(shared) = shared.upgrade() else { return };

                    if shared.keeping_calls.get() == 0 {
                        shared.is_released.set(true);
                        return shared.wake();
                    }
                }
            });
            task.abort_handle()
        });
    }

    /// Prevents [`Self::release_when`] from releasing the connection, until the result is dropped.
    pub(crate) fn keep(&self) -> KeptConnection {
        self.0.keeping_calls.set(self.0.keeping_calls.get() + 1);
        KeptConnection(self.0.clone())
    }

    /// Waits until the connection starts to shut down.
    pub(crate) async fn stopping(&self) {
        self.0.stopping.begun().await;
    }

    /// Makes a shutdown wait for a stream as for a unary call, until the result is dropped.
    pub(crate) fn finish_before_stop(&self) -> InFlight {
        InFlight::begin(&self.0)
    }

    /// Makes a shutdown wait briefly for a stream that ends itself after [`Self::stopping`].
    pub(crate) fn end_before_stop(&self) -> EndingStream {
        self.0.ending_streams.set(self.0.ending_streams.get() + 1);
        EndingStream(self.0.clone())
    }
}

/// See [`ConnectionHandle::keep`].
pub(crate) struct KeptConnection(Rc<Shared>);

impl Drop for KeptConnection {
    fn drop(&mut self) {
        self.0.keeping_calls.set(self.0.keeping_calls.get() - 1);
    }
}

/// See [`ConnectionHandle::end_before_stop`].
pub(crate) struct EndingStream(Rc<Shared>);

impl Drop for EndingStream {
    fn drop(&mut self) {
        self.0.ending_streams.set(self.0.ending_streams.get() - 1);
        self.0.wake();
    }
}

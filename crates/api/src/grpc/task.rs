//! Starts a call without spawning a task for it unless it has to wait.

use std::task::{Context, Waker};

use futures_util::future::LocalBoxFuture;

/// Polls a call once, while its request is still in the CPU cache, and spawns it as a task only if it has to wait. Many
/// calls complete in this first poll.
pub(super) fn begin(call: impl Future<Output = ()> + 'static) {
    begin_boxed(Box::pin(call));
}

/// This function is not generic, so that Tokio's task code is compiled once instead of once for each method.
fn begin_boxed(mut call: LocalBoxFuture<'static, ()>) {
    // A no-op waker is enough for this first poll. If the call has to wait, it is spawned, and the new task polls it
    // again with a real waker.
    if call.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
        tokio::task::spawn_local(call);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;

    use tokio::sync::oneshot;
    use tokio::task::LocalSet;

    use super::*;

    #[test]
    fn a_call_that_does_not_wait_is_not_spawned() {
        let done = Rc::new(Cell::new(false));
        let call = done.clone();
        // There is no runtime: a spawn would panic.
        begin(async move { call.set(true) });
        assert!(done.get());
    }

    #[tokio::test]
    async fn a_call_that_waits_resumes_as_a_task() {
        let work = async {
            let ((go, wait), (reply, replied)) = (oneshot::channel::<u8>(), oneshot::channel::<u8>());
            let begun = Rc::new(Cell::new(0));
            let call = begun.clone();
            begin(async move {
                call.set(call.get() + 1);
                let number = wait.await.expect("the test sends a number");
                reply.send(number).expect("the test awaits the reply");
            });
            assert_eq!(begun.get(), 1, "the call starts immediately");
            go.send(7).expect("the call is waiting");
            assert_eq!(replied.await, Ok(7));
            assert_eq!(begun.get(), 1, "the call is not restarted");
        };
        LocalSet::new().run_until(work).await;
    }
}

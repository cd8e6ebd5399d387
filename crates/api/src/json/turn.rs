//! Shares a worker thread fairly between the conversion of large JSON bodies and all other calls.
//!
//! Converting JSON takes far more CPU time per byte than sending protobuf. So all large conversions of a worker together
//! get one turn per round of its scheduler, in order of arrival. However many there are, they delay a small request by
//! one piece per round.

use std::cell::RefCell;
use std::sync::Arc;

use env::scheduler::YieldTimer;
use tokio::sync::Semaphore;

/// A body of at most this size is converted without waiting for a turn.
pub(super) const FREE_BYTES: usize = 16 << 10;

thread_local! {
    static QUEUE: Arc<Semaphore> = Arc::new(Semaphore::new(1));
    static CPU_YIELD: RefCell<YieldTimer> = RefCell::default();
}

/// Waits until the caller may convert one piece.
pub(super) async fn wait() {
    let _first = QUEUE.with(Arc::clone).acquire_owned().await;
    // Let the Raft and WAL threads run if they share this core, and then this worker's other tasks.
    CPU_YIELD.with_borrow_mut(YieldTimer::yield_if_due);
    tokio::task::yield_now().await;
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use tokio::task::{LocalSet, spawn_local, yield_now};

    use super::*;

    #[tokio::test]
    async fn other_tasks_run_between_any_two_turns() {
        let seen = Rc::new(RefCell::new(String::new()));
        let convert = |name, seen: Rc<RefCell<String>>| async move {
            for _ in 0..2 {
                wait().await;
                seen.borrow_mut().push(name);
            }
        };
        let work = async {
            let tasks = ['a', 'b', 'c'].map(|name| spawn_local(convert(name, seen.clone())));
            while !tasks.iter().all(|task| task.is_finished()) {
                seen.borrow_mut().push('.');
                yield_now().await;
            }
        };
        LocalSet::new().run_until(work).await;
        let seen = seen.borrow();
        assert_eq!(seen.replace('.', ""), "abcabc");
        assert!(seen.split('.').all(|turns| turns.len() <= 1), "{seen}");
    }
}

//! Provides the threads on which the store rebuilds its key index. They exist only during a rebuild.

use std::thread;

/// The most threads that a rebuild uses. Each holds a few megabytes of records while it sorts them.
const MAX_THREADS: usize = 16;

/// One thread per usable core, including the calling thread.
#[derive(Debug)]
pub(crate) struct IndexThreads {
    pub cores: usize,
}

impl mvcc::Threads for IndexThreads {
    fn count(&self) -> usize {
        self.cores.min(MAX_THREADS)
    }

    fn run(&self, count: usize, work: &(dyn Fn() + Sync)) {
        thread::scope(|scope| {
            for _ in 1..count {
                // If a thread cannot be started, the other threads do its share of the work.
                let _ = thread::Builder::new().name("index".into()).spawn_scoped(scope, || {
                    env::scheduler::restore_default_slices();
                    work();
                });
            }
            work();
        });
    }
}

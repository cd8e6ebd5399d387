//! Starts the threads of a member and stops them in order.

use std::io;
use std::thread::JoinHandle;

/// The steps that stop a member's threads, in order. A thread is stopped only after the threads that send it work, so
/// that no work is left in its queue.
#[derive(Default)]
pub struct Threads(Vec<Box<dyn FnOnce() + Send>>);

impl Threads {
    /// Starts a thread. At shutdown, `end` is called to make it exit.
    pub fn start(
        &mut self,
        name: &str,
        run: impl FnOnce() + Send + 'static,
        end: impl FnOnce() + Send + 'static,
    ) -> io::Result<()> {
        let thread = spawn(name, run)?;
        self.then(move || {
            end();
            join(thread);
        });
        Ok(())
    }

    /// Like [`Threads::start`], for a thread that clients wait for. It asks the scheduler for short time slices.
    pub fn start_low_latency(
        &mut self,
        name: &str,
        run: impl FnOnce() + Send + 'static,
        end: impl FnOnce() + Send + 'static,
    ) -> io::Result<()> {
        let run = move || {
            env::scheduler::request_short_slices();
            run();
        };
        self.start(name, run, end)
    }

    /// Adds a step at this position in the shutdown order.
    pub fn then(&mut self, end: impl FnOnce() + Send + 'static) {
        self.0.push(Box::new(end));
    }

    /// Runs all shutdown steps in order.
    pub fn stop(self) {
        self.0.into_iter().for_each(|end| end());
    }
}

/// Starts a named thread.
pub fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    std::thread::Builder::new().name(name.to_owned()).spawn(run)
}

/// Waits for a thread to exit. A panic is ignored here, because the panic hook has already reported it.
pub fn join(thread: JoinHandle<()>) {
    let _ = thread.join();
}

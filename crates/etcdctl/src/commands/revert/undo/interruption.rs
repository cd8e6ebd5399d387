//! Ends a search or an undo at SIGINT or SIGTERM, and says how to resume it.
//!
//! A search computes for long without awaiting, so another thread waits for the signal. Only the writing handles the
//! signal itself, because it has to count what the cluster has confirmed.

use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use crate::commands::revert::failed;
use crate::commands::signals::Signals;
use crate::failure::{Failure, INTERRUPTED};

pub struct Interruption {
    /// What to print.
    pub text: String,
    pub remove_scratch: Option<Box<dyn FnOnce() + Send>>,
    /// Whether the command is writing or ending, which the other thread must not cut short.
    pub is_left_to_command: bool,
}

static INTERRUPTION: Mutex<Interruption> =
    Mutex::new(Interruption { text: String::new(), remove_scratch: None, is_left_to_command: false });

static SIGNAL_FOR_COMMAND: Notify = Notify::const_new();

/// Never returns after a signal has begun to end the process.
pub fn interruption() -> MutexGuard<'static, Interruption> {
    INTERRUPTION.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Starts the thread that waits for a signal.
pub fn watch() -> Result<(), Failure> {
    // The handlers are installed before this returns. The thread's own runtime delivers their signals.
    let mut signals = Signals::catch()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().map_err(failed)?;
    std::thread::spawn(move || {
        loop {
            runtime.block_on(signals.any());
            let mut state = interruption();
            if !state.is_left_to_command {
                cli::progress::clear();
                eprint!("\n{}", state.text);
                state.remove_scratch.take().into_iter().for_each(|remove| remove());
                crate::end(interrupted());
            }
            SIGNAL_FOR_COMMAND.notify_one();
        }
    });
    Ok(())
}

/// Drops `work` at a signal. Later signals are ignored until [`Interruption::is_left_to_command`] is reset.
pub async fn unless_interrupted(work: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    interruption().is_left_to_command = true;
    tokio::select! {
        biased;
        result = work => result,
        () = SIGNAL_FOR_COMMAND.notified() => {
            cli::progress::clear();
            cli::stderr::write(format_args!("\n"));
            Err(interrupted())
        }
    }
}

fn interrupted() -> Failure {
    Failure::new(INTERRUPTED, "interrupted")
}

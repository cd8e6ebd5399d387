//! Ends a search or an undo at SIGINT or SIGTERM, so that it can say what it has done.

use crate::commands::signals::Signals;
use crate::failure::{Failure, INTERRUPTED};

/// Drops `work` at a signal. If calls are nested, the innermost one returns first.
pub async fn unless_interrupted<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let mut signals = Signals::catch()?;
    tokio::select! {
        biased;
        result = work => result,
        () = signals.any() => {
            cli::progress::clear();
            cli::stderr::write(format_args!("\n"));
            Err(Failure::new(INTERRUPTED, "interrupted"))
        }
    }
}

pub fn is_interrupted<T>(result: &Result<T, Failure>) -> bool {
    result.as_ref().is_err_and(|failure| failure.code == INTERRUPTED)
}

pub fn print_resumption(command: &str) {
    eprintln!("To resume, run:\n  {command}");
}

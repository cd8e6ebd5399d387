//! Progress bars for long operations. A bar is one line on stderr that is redrawn in place, and appears only on a
//! terminal.
//!
//! `indicatif` 0.18 has no initial delay and cannot erase a bar without its handle, so it would save no code. It also
//! shows no progress where `TERM` is unset.

use std::io::{IsTerminal as _, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use gotext::size;

/// No bar is shown for an operation that finishes within this time.
const INITIAL_DELAY: Duration = Duration::from_millis(500);
const INTERVAL: Duration = Duration::from_millis(100);
const WIDTH: usize = 40;

/// Whether a bar is currently drawn on the cursor's line.
static DRAWN: AtomicBool = AtomicBool::new(false);

/// The progress bar of an operation that reports the bytes it has processed.
#[derive(Debug)]
pub struct Progress {
    what: &'static str,
    total: u64,
    done: u64,
    shown: bool,
    next: Instant,
}

impl Progress {
    /// Starts tracking an operation of `total` bytes.
    pub fn start(what: &'static str, total: u64) -> Self {
        let shown = std::io::stderr().is_terminal();
        Self { what, total, done: 0, shown, next: Instant::now() + INITIAL_DELAY }
    }

    /// Moves the bar, for an operation that has several steps or an estimated size.
    pub fn set(&mut self, done: u64, total: u64) {
        (self.done, self.total) = (0, total);
        self.advance(done);
    }

    /// Records that `bytes` more bytes have been processed.
    pub fn advance(&mut self, bytes: u64) {
        self.done += bytes;
        if self.shown && Instant::now() >= self.next {
            self.next = Instant::now() + INTERVAL;
            show(&bar(self.what, self.done, self.total));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        clear();
    }
}

/// The progress bar of an operation that does not report its progress. A background thread polls and draws it.
#[derive(Debug)]
pub struct Watched {
    /// Dropped to stop the thread when the operation has finished.
    running: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Watched {
    /// Starts the thread. `position` returns how many of `total` bytes are done. If `total` is 0, `position` is not
    /// called and the elapsed seconds are shown instead.
    pub fn start(what: &'static str, total: u64, position: impl Fn() -> u64 + Send + 'static) -> Self {
        if !std::io::stderr().is_terminal() {
            return Self { running: None, thread: None };
        }
        let (running, ended) = channel::<()>();
        let start = Instant::now();
        let thread = std::thread::spawn(move || {
            let mut wait = INITIAL_DELAY;
            while ended.recv_timeout(wait) == Err(RecvTimeoutError::Timeout) {
                wait = INTERVAL;
                match total {
                    0 => show(&format!("{what}: {} s", start.elapsed().as_secs())),
                    total => show(&bar(what, position(), total)),
                }
            }
        });
        Self { running: Some(running), thread: Some(thread) }
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        drop(self.running.take());
        if let Some(thread) = self.thread.take() {
            // The thread only draws, and a panic in it has already been printed.
            let _ = thread.join();
        }
        clear();
    }
}

/// Draws one line in place of the progress bar, if stderr is a terminal. It stays until [`clear`] or the next bar.
pub fn show(line: &str) {
    if std::io::stderr().is_terminal() {
        DRAWN.store(true, Ordering::Relaxed);
        redraw(line);
    }
}

/// Erases the progress bar, if one is drawn.
pub fn clear() {
    if DRAWN.swap(false, Ordering::Relaxed) {
        redraw("");
    }
}

fn redraw(line: &str) {
    // The terminal may be gone, and the operation must continue without it.
    let _ = std::io::stderr().write_all(format!("\r{line}\x1b[K").as_bytes());
}

fn bar(what: &str, done: u64, total: u64) -> String {
    let done = done.min(total);
    let per_mille = (u128::from(done) * 1000).checked_div(u128::from(total)).unwrap_or(1000) as usize;
    let filled = per_mille * WIDTH / 1000;
    format!(
        "{what} [{}{}] {}% of {}",
        "=".repeat(filled),
        " ".repeat(WIDTH - filled),
        per_mille / 10,
        size(total)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars() {
        assert_eq!(bar("copying", 0, 0), format!("copying [{}] 100% of 0 B", "=".repeat(WIDTH)));
        assert!(bar("copying", 250, 1000).starts_with("copying [==========   "));
        assert!(bar("copying", 250, 1000).ends_with(" ] 25% of 1.0 kB"));
        assert!(bar("copying", 2000, 1000).contains("100%"), "progress is capped at 100%");
    }
}

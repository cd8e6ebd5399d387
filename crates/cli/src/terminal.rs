//! Password prompts, full-screen output, and the size of the terminal.

use std::io::Write as _;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::process::getpgrp;
use rustix::stdio::{stdin, stdout};
use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, Winsize, tcgetattr, tcgetpgrp, tcgetwinsize,
    tcsetattr,
};

use crate::signals::HandlerGuard;

/// Returns the width of the terminal on stdout. Returns `None` if stdout is not a terminal or its size is unknown.
pub fn columns() -> Option<usize> {
    known(tcgetwinsize(std::io::stdout()).ok()?)
}

/// Returns the height of the terminal on stdout. Returns `None` if stdout is not a terminal or its size is unknown.
pub fn rows() -> Option<usize> {
    Some(tcgetwinsize(std::io::stdout()).ok()?.ws_row.into()).filter(|rows| *rows > 0)
}

/// Returns the number of columns, or `None` if it is 0. A terminal whose size was never set reports 0 columns.
fn known(size: Winsize) -> Option<usize> {
    (size.ws_col > 0).then_some(size.ws_col.into())
}

/// Prints a prompt and reads a line, with echo disabled on a terminal. Surrounding whitespace is removed.
pub fn ask(prompt: &str) -> std::io::Result<String> {
    let guard = EchoGuard::begin(|_| {})?;
    print!("{prompt}");
    std::io::stdout().flush()?;
    let read = crate::password::read_line(std::io::stdin().lock());
    drop(guard);
    println!();
    // End of input is treated as an empty answer.
    read.map(|line| line.trim().to_owned())
}

/// Returns whether a line confirms a question that ends in `[y/N]`.
pub fn is_yes(line: &str) -> bool {
    ["y", "yes"].iter().any(|word| line.trim().eq_ignore_ascii_case(word))
}

/// The terminal settings from before the first prompt.
static ORIGINAL_SETTINGS: OnceLock<Termios> = OnceLock::new();
static IS_ECHO_DISABLED: AtomicBool = AtomicBool::new(false);

/// Disables terminal echo until it is dropped or a signal terminates the process.
struct EchoGuard {
    _handlers: HandlerGuard,
}

impl EchoGuard {
    /// Returns `None` if stdin is not a terminal. `adjust` may change further settings, which are restored too.
    fn begin(adjust: impl FnOnce(&mut Termios)) -> std::io::Result<Option<Self>> {
        let Ok(now) = tcgetattr(stdin()) else { return Ok(None) };
        let guard = Self { _handlers: HandlerGuard::all() };
        let mut silent = ORIGINAL_SETTINGS.get_or_init(|| now).clone();
        silent.local_modes.remove(LocalModes::ECHO);
        adjust(&mut silent);
        IS_ECHO_DISABLED.store(true, Ordering::SeqCst);
        tcsetattr(stdin(), OptionalActions::Flush, &silent)?;
        Ok(Some(guard))
    }
}

impl Drop for EchoGuard {
    fn drop(&mut self) {
        restore_echo();
    }
}

static IS_FULL_SCREEN: AtomicBool = AtomicBool::new(false);

/// Keeps the terminal on stdout in full-screen mode, until it is dropped or a signal terminates the process.
///
/// If stdin is a terminal, each key can be read as soon as it is pressed. That includes Ctrl-C and Ctrl-Z, which then
/// send no signal.
pub struct FullScreen {
    // Guards must be dropped in the reverse order of their creation, because each restores the handlers that it found.
    _keys: Option<EchoGuard>,
    _handlers: HandlerGuard,
}

impl FullScreen {
    /// Switches to the alternate screen, hides the cursor, and turns line wrapping off.
    pub fn enter() -> std::io::Result<Self> {
        let _handlers = HandlerGuard::all();
        let _keys = EchoGuard::begin(|settings| {
            settings.local_modes.remove(LocalModes::ICANON | LocalModes::ISIG);
            settings.special_codes[SpecialCodeIndex::VMIN] = 1;
            settings.special_codes[SpecialCodeIndex::VTIME] = 0;
        })?;
        let screen = Self { _keys, _handlers };
        IS_FULL_SCREEN.store(true, Ordering::SeqCst);
        rustix::io::write(stdout(), b"\x1b[?1049h\x1b[?25l\x1b[?7l")?;
        Ok(screen)
    }
}

impl Drop for FullScreen {
    fn drop(&mut self) {
        leave_full_screen();
    }
}

/// Returns to the normal screen. Signal handlers call this, so it must not allocate or wait for a lock.
pub(crate) fn leave_full_screen() {
    if IS_FULL_SCREEN.swap(false, Ordering::SeqCst) {
        // An error means that the terminal is gone, so there is nothing to restore.
        let _ = rustix::io::write(stdout(), b"\x1b[m\x1b[?7h\x1b[?25h\x1b[?1049l");
    }
}

/// Restores terminal echo. Signal handlers call this, so it must not allocate or wait for a lock.
pub(crate) fn restore_echo() {
    // If this process is in the background, leave the terminal settings alone: changing them would make the kernel stop
    // the process (SIGTTOU). The shell has already restored them in that case.
    let is_background = tcgetpgrp(stdin()).is_ok_and(|front| front != getpgrp());
    if IS_ECHO_DISABLED.swap(false, Ordering::SeqCst)
        && !is_background
        && let Some(before) = ORIGINAL_SETTINGS.get()
    {
        // An error means that the terminal is gone, so there is nothing to restore.
        let _ = tcsetattr(stdin(), OptionalActions::Flush, before);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_y_and_yes_confirm() {
        for line in ["y\n", "Y\n", " Yes \r\n"] {
            assert!(is_yes(line), "{line:?}");
        }
        for line in ["", "\n", "n\n", "ye\n", "yes no\n"] {
            assert!(!is_yes(line), "{line:?}");
        }
    }

    #[test]
    fn a_window_is_as_wide_as_it_is() {
        for (ws_col, expected) in [(0, None), (80, Some(80)), (250, Some(250))] {
            assert_eq!(known(Winsize { ws_row: 24, ws_col, ws_xpixel: 0, ws_ypixel: 0 }), expected);
        }
    }
}

//! Signal handling for the cases in which the default action is not enough.
//!
//! There are two such cases. First, a binary runs as PID 1 in a container without an init process, and the kernel
//! delivers a signal to PID 1 only if a handler is installed. Second, if a process is killed during a password prompt
//! or in full-screen mode, the terminal keeps those settings.
//!
//! The handler restores the terminal and then lets the signal terminate the process. Child processes do not inherit it.

use libc::{SIG_DFL, SIG_IGN, SIGHUP, SIGINT, SIGQUIT, SIGTERM, c_int};

use crate::terminal;

/// The usual signals whose default action terminates the process.
const TERMINATION_SIGNALS: [c_int; 4] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM];

/// Makes termination signals work even if this process is PID 1. It then exits with 128 plus the signal number, which
/// is what a shell reports for a killed process. Call this at the start of `main`.
pub fn end_first_process() {
    if is_first_process() {
        std::mem::forget(HandlerGuard::all());
    }
}

/// Keeps the process running on the signals that Go programs ignore, such as SIGUSR1 from a log rotation. It installs an
/// empty handler instead of `SIG_IGN`, which child processes would inherit.
pub fn ignore_as_go_does() {
    use libc::{SIGALRM, SIGIO, SIGPROF, SIGUSR1, SIGUSR2, SIGVTALRM, SIGXCPU, SIGXFSZ};
    extern "C" fn nothing(_: c_int) {}
    // SAFETY: an all-zero `sigaction` is valid: it is the default action, with no flags and an empty mask.
    let mut action: libc::sigaction = unsafe { std::mem::zeroed() };
    action.sa_sigaction = nothing as extern "C" fn(c_int) as usize;
    action.sa_flags = libc::SA_RESTART;
    let named = [SIGUSR1, SIGUSR2, SIGALRM, SIGVTALRM, SIGPROF, SIGIO, SIGXCPU, SIGXFSZ];
    for signal in named.into_iter().chain(env::platform::extra_signals()) {
        change(signal, &action);
    }
}

/// Terminates the process with SIGPIPE, as a Go program does when it writes its output to a closed pipe.
pub fn end_by_broken_pipe() -> ! {
    end(libc::SIGPIPE);
    // Only reached if the signal is blocked.
    std::process::exit(128 + libc::SIGPIPE)
}

/// Removes the handler that [`end_first_process`] installed for `signal`. Call this before installing your own handler.
/// Some signal libraries also call the previously installed handler, and the handler from `end_first_process` would
/// terminate the process.
pub fn leave_to_others(signal: c_int) {
    if is_first_process() {
        // SAFETY: the default action is valid for every signal.
        unsafe { libc::signal(signal, SIG_DFL) };
    }
}

/// Runs `clean_up` before a termination signal ends the process. Call this before any other thread is started, so that
/// all threads inherit the signal mask.
pub fn before_termination(clean_up: impl FnOnce() + Send + 'static) {
    // SAFETY: all-zero values of these structures are valid, and they outlive the calls.
    let signals = unsafe {
        let mut signals = std::mem::zeroed();
        libc::sigemptyset(&raw mut signals);
        for signal in TERMINATION_SIGNALS {
            let mut action: libc::sigaction = std::mem::zeroed();
            libc::sigaction(signal, std::ptr::null(), &raw mut action);
            if action.sa_sigaction != SIG_IGN {
                libc::sigaddset(&raw mut signals, signal);
            }
        }
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const signals, std::ptr::null_mut());
        signals
    };

    std::thread::spawn(move || {
        let mut signal = SIGTERM;
        // SAFETY: both values outlive the call.
        unsafe { libc::sigwait(&raw const signals, &raw mut signal) };
        clean_up();

        // SAFETY: the set outlives the call.
        unsafe { libc::pthread_sigmask(libc::SIG_UNBLOCK, &raw const signals, std::ptr::null_mut()) };
        end(signal);
    });
}

fn is_first_process() -> bool {
    std::process::id() == 1
}

/// A guard that keeps this module's handler installed for the termination signals. It stores the previous signal
/// actions and restores them when it is dropped.
pub(crate) struct HandlerGuard([libc::sigaction; TERMINATION_SIGNALS.len()]);

impl HandlerGuard {
    pub(crate) fn all() -> Self {
        // SAFETY: an all-zero `sigaction` is valid: it is the default action, with no flags and an empty mask.
        let mut ours: libc::sigaction = unsafe { std::mem::zeroed() };
        ours.sa_sigaction = end as extern "C" fn(c_int) as usize;
        Self(TERMINATION_SIGNALS.map(|signal| {
            let before = change(signal, &ours);
            // Keep ignoring a signal that was already ignored, as under `nohup`.
            if before.sa_sigaction == SIG_IGN {
                change(signal, &before);
            }
            before
        }))
    }
}

impl Drop for HandlerGuard {
    fn drop(&mut self) {
        for (signal, before) in TERMINATION_SIGNALS.into_iter().zip(&self.0) {
            change(signal, before);
        }
    }
}

/// Installs an action for a signal and returns the previous one.
fn change(signal: c_int, action: &libc::sigaction) -> libc::sigaction {
    // SAFETY: both structures outlive the call, and our handlers are async-signal-safe; see `end`.
    unsafe {
        let mut before = std::mem::zeroed();
        libc::sigaction(signal, action, &raw mut before);
        before
    }
}

/// The signal handler. It must not allocate or take a lock.
extern "C" fn end(signal: c_int) {
    terminal::leave_full_screen();
    terminal::restore_echo();
    // SAFETY: all of these functions are async-signal-safe.
    unsafe {
        if libc::getpid() == 1 {
            libc::_exit(128 + signal);
        }
        // Restore the default action and raise the signal again. It is delivered, and terminates the process, when this
        // handler returns.
        libc::signal(signal, SIG_DFL);
        libc::raise(signal);
    }
}

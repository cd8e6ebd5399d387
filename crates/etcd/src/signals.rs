//! The server's signal handling: SIGINT and SIGTERM stop it, and the signals that Go ignores are ignored.
//!
//! SIGINT and SIGTERM are blocked in every thread, and a dedicated thread waits for them, so there is no signal
//! handler. Until the member serves clients, a signal terminates the process immediately. After that, it is sent to the
//! main thread as an event.
//!
//! After a graceful shutdown the process re-raises the signal, because service managers and shells check how it exited.
//! PID 1 cannot be killed that way, so it exits with status 0.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;

use crate::Event;

/// Signals that kill a process by default, but have no effect on a Go program such as etcd. Rust already ignores SIGPIPE.
const IGNORED_BY_GO: [libc::c_int; 8] = [
    libc::SIGUSR1,
    libc::SIGUSR2,
    libc::SIGALRM,
    libc::SIGVTALRM,
    libc::SIGPROF,
    libc::SIGXCPU,
    libc::SIGXFSZ,
    libc::SIGIO,
];

/// Ignores the signals that etcd ignores, real-time signals included. The CPU profiler installs its own handler for SIGPROF
/// when it needs one.
pub fn ignore_like_go() {
    for signal in IGNORED_BY_GO.into_iter().chain(env::platform::extra_signals()) {
        // SAFETY: ignoring is a valid action for each of these signals, and no handler is involved.
        unsafe { libc::signal(signal, libc::SIG_IGN) };
    }
}

/// A signal that stops the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// SIGINT.
    Interrupt,
    /// SIGTERM.
    Terminated,
}

impl Signal {
    const ALL: [Self; 2] = [Self::Interrupt, Self::Terminated];

    /// Returns Go's name for the signal.
    pub fn name(self) -> &'static str {
        match self {
            Self::Interrupt => "interrupt",
            Self::Terminated => "terminated",
        }
    }

    fn number(self) -> libc::c_int {
        match self {
            Self::Interrupt => libc::SIGINT,
            Self::Terminated => libc::SIGTERM,
        }
    }
}

/// The handle of the thread that waits for signals.
pub struct Signals {
    serving: Arc<AtomicBool>,
}

impl Signals {
    /// Blocks SIGINT and SIGTERM in this thread and all threads that it starts later, and starts waiting for them. Must
    /// be called before any other thread is started.
    pub fn catch(events: Sender<Event>) -> Self {
        let serving = Arc::new(AtomicBool::new(false));
        change_mask(libc::SIG_BLOCK, &Signal::ALL.map(Signal::number));
        let wait = {
            let serving = serving.clone();
            move || {
                loop {
                    let Some(signal) = next() else { continue };
                    if !serving.load(Ordering::SeqCst) {
                        end_by(signal);
                    }
                    // The main thread stops reading events once the shutdown has begun, so a second signal has no
                    // effect.
                    let _ = events.send(Event::Signal(signal));
                }
            }
        };
        if let Err(error) = std::thread::Builder::new().name("signals".to_owned()).spawn(wait) {
            eprintln!("cannot start the thread that waits for signals: {error}");
            std::process::exit(1);
        }
        Self { serving }
    }

    /// Makes later signals trigger a graceful shutdown instead of an immediate exit.
    pub fn member_serves(&self) {
        self.serving.store(true, Ordering::SeqCst);
    }

    /// Makes later signals end the process immediately again, because a restart may block.
    pub fn member_starts(&self) {
        self.serving.store(false, Ordering::SeqCst);
    }

    /// Terminates the process as the signal's default action would.
    pub fn end_by(&self, signal: Signal) -> ! {
        end_by(signal)
    }
}

fn end_by(signal: Signal) -> ! {
    // Exit handlers do not run when a signal kills the process, so flush the log now.
    server::log::flush();
    if std::process::id() == 1 {
        std::process::exit(0);
    }
    change_mask(libc::SIG_UNBLOCK, &Signal::ALL.map(Signal::number));
    // SAFETY: `raise` takes no pointers. The signal has its default action, which terminates the process.
    unsafe { libc::raise(signal.number()) };
    // This line is reached only if the signal is ignored, a setting that this process can inherit from its parent.
    std::process::exit(128 + signal.number());
}

fn set(signals: &[libc::c_int]) -> libc::sigset_t {
    // SAFETY: an all-zero sigset_t is a valid argument for sigemptyset, which initialises it; both
    // calls write only to the set on our stack.
    unsafe {
        let mut set: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&mut set);
        for signal in signals {
            libc::sigaddset(&mut set, *signal);
        }
        set
    }
}

/// Blocks or unblocks signals in this thread.
pub fn change_mask(how: libc::c_int, signals: &[libc::c_int]) {
    let set = set(signals);
    // SAFETY: the set is initialised and outlives the call, and the pointer for the old mask may be null.
    let status = unsafe { libc::pthread_sigmask(how, &set, std::ptr::null_mut()) };
    assert_eq!(status, 0, "the signal mask of a thread can always be changed");
}

/// Waits for SIGINT or SIGTERM. Returns `None` if the wait failed.
fn next() -> Option<Signal> {
    let number = wait_for(&Signal::ALL.map(Signal::number))?;
    Signal::ALL.into_iter().find(|signal| signal.number() == number)
}

/// Waits for one of `signals`, which must be blocked in all threads. Returns `None` if the wait failed.
pub fn wait_for(signals: &[libc::c_int]) -> Option<libc::c_int> {
    let set = set(signals);
    let mut number: libc::c_int = 0;
    // SAFETY: the set is initialised, and `number` is a valid local.
    let status = unsafe { libc::sigwait(&set, &mut number) };
    (status == 0).then_some(number)
}

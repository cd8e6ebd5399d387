//! On SIGQUIT, describes the process on standard error and exits with status 2, as a Go program does.
//!
//! Any other thread may hang while it holds a lock. So the report has its own thread, and bypasses the server log and the
//! standard library's lock on standard error. The parts that are most likely to succeed come first, and a timer ends the
//! process if one of them blocks.
//!
//! The report has each thread's state and wait channel, then the member's Raft state, and then the stacks of the
//! threads that respond. Threads and stacks exist only on Linux. A thread in a disk call has no stack, and no thread
//! has one while a CPU profile runs.

use std::fs::{self, File};
use std::io::Write as _;
use std::mem::ManuallyDrop;
use std::os::fd::FromRawFd as _;
use std::path::Path;

use crate::signals::{change_mask, wait_for};

const EXIT_STATUS: libc::c_int = 2;
const REPORT_TIMEOUT: libc::timeval = libc::timeval { tv_sec: 1, tv_usec: 800_000 };

/// Keeps SIGQUIT pending for [`listen`]. Must be called before any other thread is started.
pub fn block() {
    change_mask(libc::SIG_BLOCK, &[libc::SIGQUIT]);
}

/// Starts the thread that waits for SIGQUIT. It inherits the caller's signal mask.
pub fn listen() {
    let started = std::thread::Builder::new().name("quit".to_owned()).spawn(|| {
        while wait_for(&[libc::SIGQUIT]).is_none() {}
        start_exit_timer();
        report();
        exit_now(libc::SIGQUIT);
    });

    if let Err(error) = started {
        eprintln!("cannot start the thread that waits for SIGQUIT: {error}");
        std::process::exit(1);
    }
}

fn report() {
    write_line("SIGQUIT: quit");
    // Sampling the stacks wakes the threads, so read their states first.
    for task in fs::read_dir("/proc/self/task").into_iter().flatten().flatten() {
        write_line(&describe_thread(&task.path()));
    }

    write_line(&server::node::state_dump::describe());
    write_line(&server::profile::thread_stacks());
}

fn describe_thread(task: &Path) -> String {
    let read = |file| fs::read_to_string(task.join(file)).unwrap_or_else(|_| "?".to_owned());
    let status = read("status");
    let field = |name| status.lines().find_map(|line| line.strip_prefix(name)).map_or("?", str::trim);

    format!(
        "thread {} [{}]: state={} wchan={}",
        field("Pid:"),
        field("Name:"),
        field("State:"),
        read("wchan")
    )
}

fn write_line(text: &str) {
    // SAFETY: standard error is open for the life of the process, and this handle never closes it.
    let mut stderr = ManuallyDrop::new(unsafe { File::from_raw_fd(libc::STDERR_FILENO) });
    // A failure cannot be reported anywhere.
    let _ = stderr.write_all(format!("{text}\n").as_bytes());
}

fn start_exit_timer() {
    let timer =
        libc::itimerval { it_value: REPORT_TIMEOUT, it_interval: libc::timeval { tv_sec: 0, tv_usec: 0 } };
    change_mask(libc::SIG_UNBLOCK, &[libc::SIGALRM]);

    // SAFETY: the handler is async-signal-safe, `timer` outlives the call, and the pointer for the old timer may be null.
    unsafe {
        libc::signal(libc::SIGALRM, exit_now as extern "C" fn(libc::c_int) as libc::sighandler_t);
        libc::setitimer(libc::ITIMER_REAL, &timer, std::ptr::null_mut());
    }
}

/// Skips the exit handlers, because flushing the server log can block.
extern "C" fn exit_now(_signal: libc::c_int) {
    // SAFETY: `_exit` has no preconditions, and is async-signal-safe.
    unsafe { libc::_exit(EXIT_STATUS) }
}

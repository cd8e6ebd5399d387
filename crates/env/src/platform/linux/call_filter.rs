//! Adapts the process to a seccomp filter that was written for etcd.
//!
//! A unit that was hardened for etcd kills the process at any call that it does not expect, and a process cannot read its own
//! filter. So under a filter, a child process tries each optional call first.
//!
//! **Source**: seccomp(2), clone(2).

use std::ffi::{c_long, c_ulong};
use std::sync::LazyLock;

/// The calls that etcd does not make, and without which retcd is only slower, or has no call stacks in profiles.
const OPTIONAL: [(&str, c_long); 4] = [
    ("mincore", libc::SYS_mincore),
    ("process_vm_readv", libc::SYS_process_vm_readv),
    ("sched_setattr", libc::SYS_sched_setattr),
    ("setpriority", libc::SYS_setpriority),
];

/// Returns the names of the optional system calls that this process must not make. The first call may start child processes,
/// which is cheapest while the process is small. Later calls are safe in a signal handler.
pub fn forbidden_calls() -> &'static [&'static str] {
    static FORBIDDEN: LazyLock<Vec<&str>> = LazyLock::new(|| {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        if status.lines().any(|line| line.split_whitespace().eq(["Seccomp:", "0"])) {
            return Vec::new();
        }
        OPTIONAL.iter().filter(|(_, number)| !works_in_child(*number)).map(|(name, _)| *name).collect()
    });
    &FORBIDDEN
}

/// Returns whether this process may make an optional system call.
pub(crate) fn may_call(name: &str) -> bool {
    debug_assert!(OPTIONAL.iter().any(|(optional, _)| *optional == name), "{name} is never tried");
    !forbidden_calls().contains(&name)
}

/// Lets the process start threads under a filter that forbids `clone3`, as those of older container runtimes do. Call it
/// before the first thread is started.
///
/// glibc falls back to `clone`, which etcd uses, only after `ENOSYS`. So this adds a filter that returns that error: of
/// several filters that fail a call, the newest chooses the number.
pub fn avoid_forbidden_clone3() {
    match std::thread::Builder::new().spawn(|| {}) {
        Ok(probe) => drop(probe.join()),
        Err(error) if crate::is_unavailable(&error) => report_as_missing(libc::SYS_clone3),
        Err(_) => {}
    }
}

fn report_as_missing(number: c_long) {
    let statement = |code: u32, k, jf| libc::sock_filter { code: code as u16, jt: 0, jf, k };
    let mut statements = [
        statement(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
        statement(libc::BPF_JMP | libc::BPF_JEQ, number as u32, 1),
        statement(libc::BPF_RET, libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32, 0),
        statement(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0),
    ];
    let program = libc::sock_fprog { len: statements.len() as u16, filter: statements.as_mut_ptr() };

    // If either step is refused, starting the next thread reports the original error.
    let _ = rustix::thread::set_no_new_privs(true);
    // SAFETY: `program` and its statements are valid during the call, and the kernel copies them.
    unsafe { libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER as c_ulong, &raw const program) };
}

/// Returns whether a call with invalid arguments reaches the kernel. Any doubt counts as a refusal.
fn works_in_child(number: c_long) -> bool {
    const NONE: c_long = 0;
    const INVALID: c_long = -1;

    // SAFETY: without flags, `clone` is a `fork` that runs no handlers and sends no SIGCHLD, so a host program notices nothing.
    let child = unsafe { libc::syscall(libc::SYS_clone, NONE, NONE, NONE, NONE, NONE) } as libc::pid_t;
    if child == 0 {
        // SAFETY: the child takes no lock and allocates nothing. The kernel rejects the call before it uses any pointer.
        unsafe {
            // A child that the filter kills must leave no core dump.
            libc::prctl(libc::PR_SET_DUMPABLE, NONE);
            libc::syscall(number, INVALID, NONE, NONE, NONE, NONE, INVALID);
            libc::_exit(*libc::__errno_location());
        }
    }
    if child < 0 {
        return false;
    }

    let mut status = 0;
    // SAFETY: `status` is valid during the call.
    while unsafe { libc::waitpid(child, &raw mut status, libc::__WALL) } < 0 {
        if std::io::Error::last_os_error().kind() != std::io::ErrorKind::Interrupted {
            return false;
        }
    }
    libc::WIFEXITED(status) && libc::WEXITSTATUS(status) == libc::EINVAL
}

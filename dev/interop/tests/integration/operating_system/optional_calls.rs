//! The system calls and flags that retcd or its libraries use, and without which a member still serves, backs up and
//! restores. `system_calls.txt` lists the calls that it needs.

use libc::{IPPROTO_TCP, SOL_SOCKET};

use super::filter::{Argument, Call};

macro_rules! call {
    ($constant:ident $(, $argument:expr)*) => {
        Call { name: stringify!($constant).split_at("SYS_".len()).1, number: libc::$constant, arguments: &[$($argument),*] }
    };
}

macro_rules! socket_option {
    ($level:expr, $name:ident) => {
        call!(SYS_setsockopt, Argument::is(1, $level), Argument::is(2, libc::$name))
    };
}

/// A process survives even a filter that kills it for one of these, because it tries them in a child first.
pub const PROBED: [Call; 4] =
    [call!(SYS_mincore), call!(SYS_process_vm_readv), call!(SYS_sched_setattr), call!(SYS_setpriority)];

/// Only `ENOSYS` is tolerated, as in etcd. Linux before 3.17 answers that.
pub const GETRANDOM: Call = call!(SYS_getrandom);

/// The flag that gVisor refuses.
pub const WAIT_BEFORE: Call =
    call!(SYS_sync_file_range, Argument::has(3, libc::SYNC_FILE_RANGE_WAIT_BEFORE as i32));

/// The calls of a group are refused together.
pub const GROUPS: [&[Call]; 2] = [FIRST, SECOND];

const FIRST: &[Call] = &[
    call!(SYS_clone3),
    call!(SYS_copy_file_range),
    call!(SYS_fallocate),
    call!(SYS_getcpu),
    call!(SYS_getpriority),
    call!(SYS_getrusage),
    call!(SYS_linkat),
    call!(SYS_madvise),
    call!(SYS_mincore),
    call!(SYS_mremap),
    call!(SYS_msync),
    call!(SYS_prlimit64),
    call!(SYS_process_vm_readv),
    call!(SYS_rseq),
    call!(SYS_sched_getaffinity),
    call!(SYS_sched_getattr),
    call!(SYS_sched_yield),
    call!(SYS_set_robust_list),
    call!(SYS_setitimer),
    call!(SYS_statfs),
    call!(SYS_statx),
    call!(SYS_sync_file_range),
    call!(SYS_sysinfo),
    call!(SYS_timer_create),
    call!(SYS_clock_gettime, Argument::is(0, libc::CLOCK_THREAD_CPUTIME_ID)),
    call!(SYS_fcntl, Argument::is(1, libc::F_OFD_SETLK)),
    call!(SYS_fcntl, Argument::is(1, libc::F_SETFL), Argument::has(2, libc::O_DIRECT)),
    call!(SYS_fcntl, Argument::is(1, libc::F_SETLEASE)),
    call!(SYS_ioctl, Argument::is(1, libc::FS_IOC_GETFLAGS as i32)),
    call!(SYS_openat, Argument::has(2, libc::O_TMPFILE)),
    socket_option!(SOL_SOCKET, SO_KEEPALIVE),
    socket_option!(SOL_SOCKET, SO_REUSEPORT),
    socket_option!(IPPROTO_TCP, TCP_KEEPIDLE),
    socket_option!(IPPROTO_TCP, TCP_KEEPINTVL),
    socket_option!(IPPROTO_TCP, TCP_NODELAY),
    socket_option!(IPPROTO_TCP, TCP_NOTSENT_LOWAT),
    socket_option!(IPPROTO_TCP, TCP_USER_TIMEOUT),
];

/// Each of these is reached only if a call of the first group works, or replaces one.
const SECOND: &[Call] = &[
    WAIT_BEFORE,
    call!(SYS_fstatfs),
    call!(SYS_prctl),
    call!(SYS_sched_setattr),
    call!(SYS_setpriority),
    call!(SYS_timer_delete),
    call!(SYS_timer_settime),
    call!(SYS_fcntl, Argument::is(1, F_SETSIG)),
];

const F_SETSIG: i32 = 10;

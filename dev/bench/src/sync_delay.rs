//! Delays the `fsync` and `fdatasync` calls of a server that this process starts.
//!
//! etcd makes system calls without the C library, so a preloaded library cannot intercept them, and a tracer would slow
//! down all other calls too. A seccomp filter instead suspends only these two calls and notifies a thread of this
//! process, which lets each call continue when it is due. The filter is installed on a short-lived thread, and only the
//! server that this thread starts inherits it. This needs Linux 5.8 or later, but no privileges.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};

/// Controls the delay of one server's syncs. There is no delay at first.
pub struct SyncDelay(Arc<Mutex<Setting>>);

#[derive(Clone, Copy)]
struct Setting {
    delay: Duration,
    /// The delay applies to the files whose paths end with this.
    suffix: &'static str,
    stalled_until: Instant,
}

impl SyncDelay {
    /// Calls `start`, and takes control of the syncs of the processes that it starts. `start` itself must not sync.
    pub fn control<T: Send>(start: impl FnOnce() -> anyhow::Result<T> + Send) -> anyhow::Result<(T, Self)> {
        let filtered = || {
            let listener = install_filter().context("cannot intercept fsync with a seccomp filter")?;
            anyhow::Ok((start()?, listener))
        };
        let joined = std::thread::scope(|scope| scope.spawn(filtered).join());
        let (started, listener) =
            joined.map_err(|_| anyhow!("the thread that starts the server panicked"))??;
        let setting = Arc::new(Mutex::new(Setting {
            delay: Duration::ZERO,
            suffix: "",
            stalled_until: Instant::now(),
        }));
        let shared = setting.clone();
        std::thread::spawn(move || supervise(&listener, &shared));
        Ok((started, Self(setting)))
    }

    /// Makes every later sync take `delay` longer.
    pub fn slow_down(&self, delay: Duration) {
        self.slow_down_only("", delay);
    }

    /// Makes later syncs take `delay` longer if the file's path ends with `suffix`, and ends the delay of all others.
    pub fn slow_down_only(&self, suffix: &'static str, delay: Duration) {
        let mut setting = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        setting.suffix = suffix;
        setting.delay = delay;
    }

    /// Holds back all syncs that start within `length` from now until that time has passed.
    pub fn stall(&self, length: Duration) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).stalled_until = Instant::now() + length;
    }
}

/// Installs the filter on the calling thread, and returns the descriptor that receives the suspended calls.
fn install_filter() -> io::Result<OwnedFd> {
    let statement = |code: u32, k: u32, jt| libc::sock_filter { code: code as u16, jt, jf: 0, k };
    let jump_if =
        |call: libc::c_long, by| statement(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, call as u32, by);
    let mut statements = [
        // Load the number of the system call.
        statement(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
        jump_if(libc::SYS_fsync, 2),
        jump_if(libc::SYS_fdatasync, 1),
        statement(libc::BPF_RET | libc::BPF_K, libc::SECCOMP_RET_ALLOW, 0),
        statement(libc::BPF_RET | libc::BPF_K, libc::SECCOMP_RET_USER_NOTIF, 0),
    ];
    let program = libc::sock_fprog { len: statements.len() as u16, filter: statements.as_mut_ptr() };
    rustix::thread::set_no_new_privs(true)?;
    // Without `SPEC_ALLOW`, older kernels enable speculation mitigations that would slow the server down.
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    // SAFETY: `program` and its statements are valid during the call, and the kernel copies them.
    match unsafe {
        libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program)
    } {
        -1 => Err(io::Error::last_os_error()),
        // SAFETY: the call returned a new descriptor, which has no other owner.
        listener => Ok(unsafe { OwnedFd::from_raw_fd(listener as i32) }),
    }
}

/// Lets each suspended call continue when it is due. Returns when no process uses the filter any more.
fn supervise(listener: &OwnedFd, setting: &Mutex<Setting>) {
    let fd = listener.as_raw_fd();
    let mut suspended: Vec<(Instant, u64)> = Vec::new();
    loop {
        let now = Instant::now();
        for (_, id) in suspended.extract_if(.., |(due, _)| *due <= now) {
            let flags = libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32;
            let mut response = libc::seccomp_notif_resp { id, val: 0, error: 0, flags };
            // SAFETY: `response` has the type that this request reads. The request fails only if the call was
            // interrupted, and a restarted call is reported again.
            unsafe { libc::ioctl(fd, libc::SECCOMP_IOCTL_NOTIF_SEND, &raw mut response) };
        }
        let next = suspended.iter().map(|(due, _)| *due - now).min();
        let timeout_ms = next.map_or(-1, |wait| i32::try_from(wait.as_millis() + 1).unwrap_or(i32::MAX));
        let mut polled = libc::pollfd { fd, events: libc::POLLIN, revents: 0 };
        // SAFETY: `polled` is one valid `pollfd`.
        unsafe { libc::poll(&raw mut polled, 1, timeout_ms) };
        if polled.revents & libc::POLLIN != 0 {
            // SAFETY: the structure consists of integers. The kernel requires it to be zeroed.
            let mut call: libc::seccomp_notif = unsafe { std::mem::zeroed() };
            // SAFETY: `call` has the type that this request writes.
            if unsafe { libc::ioctl(fd, libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut call) } == 0 {
                let Setting { delay, suffix, stalled_until } =
                    *setting.lock().unwrap_or_else(PoisonError::into_inner);
                let delay = if has_suffix(&call, suffix) { delay } else { Duration::ZERO };
                suspended.push((stalled_until.max(Instant::now() + delay), call.id));
            }
        } else if polled.revents != 0 {
            return;
        }
    }
}

/// Returns whether the path of the file that `call` syncs ends with `suffix`.
fn has_suffix(call: &libc::seccomp_notif, suffix: &str) -> bool {
    suffix.is_empty()
        || std::fs::read_link(format!("/proc/{}/fd/{}", call.pid, call.data.args[0]))
            .is_ok_and(|path| path.to_string_lossy().ends_with(suffix))
}

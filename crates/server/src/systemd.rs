//! Notifies systemd that the member is ready, or needs more time to start.
//!
//! Sends one datagram, `READY=1`, to `$NOTIFY_SOCKET`. That is a path or, with a leading `@`, a name in the abstract
//! namespace. No stopping, watchdog or status messages are sent. If the environment variable is not set, nothing is
//! sent, but both log records are still written. A long start also sends `EXTEND_TIMEOUT_USEC`.
//!
//! The timeout is extended for up to an hour while the member reads or writes over 3.2 MiB per second, and during a
//! repair until that is done. This works in any unit of `Type=notify`.
//!
//! Source: behaviour of etcd 3.7 `server/etcdmain/main.go`; sd_notify(3).

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;

use crate::log;

const READY: &[u8] = b"READY=1\n";
/// Asks for five minutes from now. The last such message must also cover the rest of the start.
const EXTEND_TIMEOUT: &[u8] = b"EXTEND_TIMEOUT_USEC=300000000\n";
/// The interval between two extensions of the start timeout.
const EXTEND_INTERVAL: Duration = Duration::from_secs(10);
/// A start is making progress if it reads or writes this much in one interval. Waiting for a quorum needs far less.
const BUSY_BYTES: u64 = 32 << 20;
/// Disk activity counts for an hour, because a transfer that fails repeatedly moves data too.
const MAX_BUSY_INTERVALS: u32 = 360;

/// Keeps extending the service's start timeout until it is dropped.
#[must_use]
pub(crate) struct TimeoutExtension {
    /// Dropping this ends the thread that sends the messages.
    _stop: Sender<()>,
}

impl TimeoutExtension {
    /// Returns `None` if there is no service manager to notify.
    pub(crate) fn start() -> Option<Self> {
        socket_name().map(|socket| Self::start_on(socket, EXTEND_INTERVAL, || true))
    }

    fn start_on(
        socket: OsString,
        interval: Duration,
        mut is_due: impl FnMut() -> bool + Send + 'static,
    ) -> Self {
        let (stop, stopped) = mpsc::channel::<()>();
        let extend = move || {
            loop {
                if is_due()
                    && let Err(error) = send(&socket, EXTEND_TIMEOUT)
                {
                    warn_not_extended(&error);
                }
                if stopped.recv_timeout(interval) != Err(RecvTimeoutError::Timeout) {
                    break;
                }
            }
        };
        if let Err(error) = std::thread::Builder::new().name("systemd".to_owned()).spawn(extend) {
            warn_not_extended(&error);
        }
        Self { _stop: stop }
    }
}

/// Runs `start`, and extends the start timeout while the process moves much data. Receiving, defragmenting or loading a large
/// database can exceed any fixed timeout, and would begin again after each restart.
pub fn extending_timeout<T>(start: impl FnOnce() -> T) -> T {
    let mut activity = DiskActivity::default();
    let is_busy = move || activity.is_busy(&std::fs::read_to_string("/proc/self/io").unwrap_or_default());
    let _extension = socket_name().map(|socket| TimeoutExtension::start_on(socket, EXTEND_INTERVAL, is_busy));
    start()
}

#[derive(Default)]
struct DiskActivity {
    last_total: Option<u64>,
    intervals: u32,
}

impl DiskActivity {
    /// Compares the text of `/proc/self/io` with that of the previous call.
    fn is_busy(&mut self, counters: &str) -> bool {
        let values = counters
            .lines()
            .filter_map(|line| line.strip_prefix("read_bytes: ").or(line.strip_prefix("write_bytes: ")));
        let total = values.filter_map(|value| value.parse::<u64>().ok()).sum();

        self.intervals += 1;
        self.intervals <= MAX_BUSY_INTERVALS
            && self.last_total.replace(total).is_some_and(|last| total >= last + BUSY_BYTES)
    }
}

fn warn_not_extended(error: &io::Error) {
    log::warn("failed to extend systemd's start timeout", &[("error", error.to_string().into())]);
}

/// Sends the readiness notification. Call it once, when the member serves clients.
pub fn notify_ready() {
    notify(socket_name());
}

fn socket_name() -> Option<OsString> {
    std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty())
}

fn notify(socket: Option<OsString>) {
    log::info("notifying init daemon", &[]);
    match socket.map_or(Ok(()), |name| send(&name, READY)) {
        Ok(()) => log::info("successfully notified init daemon", &[]),
        Err(error) => {
            log::error("failed to notify systemd for readiness", &[("error", error.to_string().into())]);
        }
    }
}

fn send(name: &OsStr, message: &[u8]) -> io::Result<()> {
    UnixDatagram::unbound()?.send_to_addr(message, &address(name)?).map(drop)
}

fn address(name: &OsStr) -> io::Result<SocketAddr> {
    match name.as_bytes().strip_prefix(b"@") {
        Some(name) => env::platform::abstract_address(name),
        None => SocketAddr::from_pathname(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_records_are_written_without_a_socket() {
        let capture = log::Capture::start();
        notify(None);
        let messages: Vec<String> = capture.own_records().into_iter().map(|record| record.msg).collect();
        assert_eq!(messages, ["notifying init daemon", "successfully notified init daemon"]);
    }

    #[test]
    fn the_start_timeout_is_extended_at_once_and_then_repeatedly() {
        for (interval, messages) in [(Duration::from_secs(1000), 1), (Duration::from_millis(1), 3)] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("notify");
            let manager = UnixDatagram::bind(&path).unwrap();
            manager.set_read_timeout(Some(Duration::from_secs(30))).unwrap();

            let _extension = TimeoutExtension::start_on(path.into_os_string(), interval, || true);
            for _ in 0..messages {
                let mut buffer = [0; 64];
                let length = manager.recv(&mut buffer).unwrap();
                assert_eq!(&buffer[..length], b"EXTEND_TIMEOUT_USEC=300000000\n");
            }
        }
    }

    #[test]
    fn only_a_start_that_moves_much_data_is_busy() {
        let mut activity = DiskActivity::default();
        for (read_mb, written_mb, is_busy) in
            [(90, 0, false), (190, 0, true), (191, 1, false), (191, 80, true)]
        {
            let counters =
                format!("rchar: 7\nread_bytes: {read_mb}000000\nwrite_bytes: {written_mb}000000\n");
            assert_eq!(activity.is_busy(&counters), is_busy, "{counters}");
        }
        assert!(!activity.is_busy(""));

        let extensions =
            (1..1000).filter(|gb| activity.is_busy(&format!("write_bytes: {gb}000000000"))).count();
        assert_eq!(extensions, 355, "the extensions end after an hour");
    }

    env::linux_only! {
        #[test]
        fn a_socket_may_have_a_path_or_a_name() {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("notify").into_os_string();
            let mut name = OsString::from("@");
            name.push(&path);
            for socket in [path, name] {
                let manager = UnixDatagram::bind_addr(&address(&socket).unwrap()).unwrap();
                send(&socket, READY).unwrap();
                let mut buffer = [0; 64];
                let length = manager.recv(&mut buffer).unwrap();
                assert_eq!(&buffer[..length], b"READY=1\n", "{socket:?}");
            }
            assert!(send(OsStr::new("/nowhere/notify"), READY).is_err());
        }
    }
}

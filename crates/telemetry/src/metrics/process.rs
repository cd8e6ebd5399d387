//! Process metrics, read from `/proc` at each scrape.
//!
//! As in Go's client library, a value that cannot be read is omitted.

use std::fs;

use procfs_core::FromRead as _;
use procfs_core::net::InterfaceDeviceStatus;
use procfs_core::process::{Limit, LimitValue, Limits, Stat};

use super::text::{Exposition, Kind};

/// The number of ticks per second for the times in `/proc/self/stat`. It is a constant on Linux.
const CLOCK_TICKS: f64 = 100.0;

/// Adds the `process_*` families.
pub(super) fn collect(out: &mut Exposition) {
    let mut gauge = |name, help, value: Option<f64>| {
        if let Some(value) = value {
            out.value(name, Kind::Gauge, help, &[], value);
        }
    };
    let stat = Stat::from_file("/proc/self/stat").ok();
    gauge("process_resident_memory_bytes", "Resident memory of the process in bytes.", resident_bytes());
    gauge(
        "process_virtual_memory_bytes",
        "Virtual memory of the process in bytes.",
        stat.as_ref().map(|stat| stat.vsize as f64),
    );
    gauge(
        "process_start_time_seconds",
        "Unix time in seconds at which the process started.",
        stat.as_ref().and_then(|stat| Some(boot_time_seconds()? + stat.starttime as f64 / CLOCK_TICKS)),
    );
    gauge(
        "process_open_fds",
        "Number of file descriptors that the process has open.",
        open_descriptors().map(|count| count as f64),
    );
    gauge(
        "process_max_fds",
        "Limit on the number of file descriptors that the process can open.",
        descriptor_limit().map(|limit| limit as f64),
    );
    gauge(
        "process_virtual_memory_max_bytes",
        "Limit on the virtual memory of the process in bytes.",
        soft_limit(|limits| limits.max_address_space).map(|limit| limit as f64),
    );
    gauge(
        "go_threads",
        "Number of operating system threads in the process.",
        stat.as_ref().map(|stat| stat.num_threads as f64),
    );
    let mut counter = |name, help, value: Option<f64>| {
        if let Some(value) = value {
            out.value(name, Kind::Counter, help, &[], value);
        }
    };
    counter(
        "process_cpu_seconds_total",
        "User and system CPU time that the process has used, in seconds.",
        stat.map(|stat| (stat.utime + stat.stime) as f64 / CLOCK_TICKS),
    );
    let network = network_bytes();
    counter(
        "process_network_receive_bytes_total",
        "Bytes received in the network namespace of the process.",
        network.map(|(received, _)| received),
    );
    counter(
        "process_network_transmit_bytes_total",
        "Bytes sent in the network namespace of the process.",
        network.map(|(_, sent)| sent),
    );
}

/// Returns the number of open file descriptors.
pub fn open_descriptors() -> Option<u64> {
    // Reading the directory uses one descriptor, which is subtracted.
    let count = fs::read_dir("/proc/self/fd").ok()?.count() as u64;
    Some(count.saturating_sub(1))
}

/// Returns the soft limit on open file descriptors.
pub fn descriptor_limit() -> Option<u64> {
    soft_limit(|limits| limits.max_open_files)
}

/// Reads a soft resource limit. "unlimited" is returned as `u64::MAX`.
fn soft_limit(select: fn(Limits) -> Limit) -> Option<u64> {
    match select(Limits::from_file("/proc/self/limits").ok()?).soft_limit {
        LimitValue::Unlimited => Some(u64::MAX),
        LimitValue::Value(limit) => Some(limit),
    }
}

fn resident_bytes() -> Option<f64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?.trim().strip_suffix(" kB")?;
    Some(kib.parse::<f64>().ok()? * 1024.0)
}

fn boot_time_seconds() -> Option<f64> {
    let stat = fs::read_to_string("/proc/stat").ok()?;
    stat.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()
}

/// Returns the total bytes received and sent on all network interfaces.
fn network_bytes() -> Option<(f64, f64)> {
    let devices = InterfaceDeviceStatus::from_file("/proc/self/net/dev").ok()?.0;
    let received = devices.values().map(|device| device.recv_bytes as f64).sum();
    let sent = devices.values().map(|device| device.sent_bytes as f64).sum();
    Some((received, sent))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_running_process_has_descriptors() {
        assert!(open_descriptors().unwrap() >= 3);
        assert!(descriptor_limit().unwrap() >= open_descriptors().unwrap());
    }
}

//! The kernel's table of TCP sockets, from `/proc`. It is empty where it cannot be read.
//!
//! Each network namespace has its own table. An argument `namespace` is the directory of a process in that namespace, such as
//! `/proc/self`.

use std::collections::BTreeSet;
use std::fs;

use procfs_core::net::{TcpNetEntries, TcpNetEntry, TcpState};
use procfs_core::process::FDTarget;
use procfs_core::{ExplicitSystemInfo, FromReadSI as _};

/// The parser of the table uses only the byte order.
const SYSTEM: ExplicitSystemInfo = ExplicitSystemInfo {
    is_little_endian: cfg!(target_endian = "little"),
    boot_time_secs: 0,
    ticks_per_second: 0,
    page_size: 0,
};

/// Returns the IPv4 sockets, and then the IPv6 sockets.
pub fn sockets(namespace: &str) -> impl Iterator<Item = TcpNetEntry> {
    let read = move |name| TcpNetEntries::from_file(format!("{namespace}/net/{name}"), &SYSTEM).ok();
    ["tcp", "tcp6"].into_iter().filter_map(read).flat_map(|table| table.0)
}

/// Returns the ports on which a process listens in a namespace, or `None` if the process cannot be inspected.
pub fn listening_ports(pid: u64, namespace: &str) -> Option<BTreeSet<u16>> {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten();
    let links = descriptors.filter_map(|entry| fs::read_link(entry.path()).ok());
    let open: Vec<FDTarget> = links.filter_map(|link| link.to_str()?.parse().ok()).collect();
    if open.is_empty() {
        return None;
    }

    let listeners = sockets(namespace).filter(|socket| socket.state == TcpState::Listen);
    let own = listeners.filter(|socket| open.contains(&FDTarget::Socket(socket.inode)));
    Some(own.map(|socket| socket.local_address.port()).collect())
}

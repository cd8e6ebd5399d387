//! Checks that the machine has enough memory and disk space for the members.

use std::path::Path;

use anyhow::ensure;
use env::disk_space::DiskSpace;

/// The memory needed by a mostly idle member.
const MEMORY_BYTES: u64 = 64 << 20;
/// The disk space needed by a member, mostly for two preallocated WAL segments.
const DISK_BYTES: u64 = 160 << 20;

/// Fails if `size` members would exhaust the memory or the disk. `data_bytes` is the size of each member's initial
/// data.
pub fn check(size: usize, data_bytes: u64, dir: &Path) -> anyhow::Result<()> {
    if let Some(available) = memory_available() {
        judge("memory", size, MEMORY_BYTES, available)?;
    }
    match DiskSpace::of(dir) {
        Ok(disk) => judge("disk", size, DISK_BYTES + data_bytes, disk.free_bytes),
        Err(_) => Ok(()),
    }
}

fn judge(of_what: &str, size: usize, each: u64, available: u64) -> anyhow::Result<()> {
    let needed = each * size as u64;
    ensure!(
        needed <= available,
        "{size} members need {} MiB of {of_what} but only {} MiB are free: try a smaller --size",
        needed >> 20,
        available >> 20
    );
    Ok(())
}

/// Returns the available memory of the machine, or of this container if that is less.
fn memory_available() -> Option<u64> {
    let read = |path: &str| std::fs::read_to_string(path).ok();
    let table = read("/proc/meminfo")?;
    let line = table.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
    let machine = line.trim().strip_suffix(" kB")?.parse::<u64>().ok()? << 10;
    let number = |path: &str| read(path)?.trim().parse::<u64>().ok();
    let limit = number("/sys/fs/cgroup/memory.max").zip(number("/sys/fs/cgroup/memory.current"));
    Some(limit.map_or(machine, |(limit, used)| machine.min(limit.saturating_sub(used))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_does_not_fit_is_refused_with_both_figures() {
        let error = judge("memory", 7, 64 << 20, 200 << 20).unwrap_err().to_string();
        assert_eq!(error, "7 members need 448 MiB of memory but only 200 MiB are free: try a smaller --size");
        judge("memory", 3, 64 << 20, 200 << 20).unwrap();
        assert!(memory_available().unwrap() > 0);
    }
}

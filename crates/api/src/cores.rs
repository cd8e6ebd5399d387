//! The number of cores that the process uses for its thread pools.
//!
//! Deployments limit etcd's CPU use with Go's environment variable `GOMAXPROCS`, so retcd reads it too.

use std::sync::LazyLock;

/// Returns the number of cores that the CPU affinity and the cgroup's CPU limit allow, or `GOMAXPROCS` if that is lower.
pub fn usable() -> usize {
    static USABLE: LazyLock<usize> = LazyLock::new(|| {
        let available = std::thread::available_parallelism().map_or(1, usize::from);
        limited(available, &std::env::var("GOMAXPROCS").unwrap_or_default())
    });
    *USABLE
}

/// Returns whether the cgroup's CPU limit is lower than the number of cores on which the process may run. A higher limit
/// cannot throttle the process.
pub(crate) fn has_quota() -> bool {
    static HAS_QUOTA: LazyLock<bool> = LazyLock::new(|| {
        let available = std::thread::available_parallelism().map_or(1, usize::from);
        let status = std::fs::read("/proc/thread-self/status").unwrap_or_default();
        allowed_cores(&String::from_utf8_lossy(&status)).is_some_and(|allowed| available < allowed)
    });
    *HAS_QUOTA
}

/// Counts the cores in the affinity mask of a `status` file.
fn allowed_cores(status: &str) -> Option<usize> {
    let mask = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed:"))?;
    Some(mask.chars().filter_map(|digit| digit.to_digit(16)).map(|bits| bits.count_ones() as usize).sum())
}

/// As in Go, a value that is not a positive integer is ignored.
fn limited(available: usize, gomaxprocs: &str) -> usize {
    match gomaxprocs.trim().parse() {
        Ok(limit @ 1..) => available.min(limit),
        _ => available,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_affinity_mask_is_counted() {
        assert_eq!(allowed_cores("Name:\tetcd\nCpus_allowed:\t3\nCpus_allowed_list:\t0-1\n"), Some(2));
        assert_eq!(allowed_cores("Cpus_allowed:\t0f,ffff0001\n"), Some(21));
        assert_eq!(allowed_cores(""), None);
    }

    #[test]
    fn gomaxprocs_only_lowers_the_number_of_cores() {
        for (text, expected) in [("2", 2), ("1\r\n", 1), ("64", 8), ("", 8), ("0", 8), ("-1", 8), ("1.5", 8)]
        {
            assert_eq!(limited(8, text), expected, "{text:?}");
        }
    }
}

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
    fn gomaxprocs_only_lowers_the_number_of_cores() {
        for (text, expected) in [("2", 2), ("1\r\n", 1), ("64", 8), ("", 8), ("0", 8), ("-1", 8), ("1.5", 8)]
        {
            assert_eq!(limited(8, text), expected, "{text:?}");
        }
    }
}

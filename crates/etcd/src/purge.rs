//! Returns freed memory to the kernel, on a background thread.
//!
//! Batches, log entries and responses are allocated and freed constantly, so returning their memory soon only causes page
//! faults. The thread does it every ten seconds. By default the allocator would do it after one second, all at once, on
//! whichever thread happens to notice. After large reads that takes 10 to 15 ms, which would delay puts.
//!
//! Freed memory counts against a memory limit until it is returned. With a limit, the thread therefore also returns it
//! while the process uses more than half of the limit: every second, and whenever it has grown noticeably.

use std::time::{Duration, Instant};

use libmimalloc_sys::{
    mi_option_allow_thp, mi_option_arena_purge_immediate_size, mi_option_purge_delay,
    mi_option_remap_threshold,
};
use server::memory::Shares;

/// A purge delay of twenty days. It is so long that mimalloc in practice never returns memory to the kernel on its own,
/// which leaves that work to the background thread.
const NEVER_MILLIS: std::ffi::c_long = 20 * 24 * 3600 * 1000;
/// mimalloc returns a block of this size as soon as it is freed, whatever the delay. No block reaches this tebibyte.
const NEVER_KIB: std::ffi::c_long = 1 << 30;
/// The value of `mi_option_remap_threshold` that keeps a growing block in the arena. In a mapping of its own, the block would
/// be returned as soon as it is freed.
const NO_REMAPPING: std::ffi::c_long = 0;
/// The value of `mi_option_allow_thp` that lets a purge split a huge page.
const MAY_SPLIT: std::ffi::c_long = 1;
const PURGE_INTERVAL: Duration = Duration::from_secs(10);
/// The interval while the process uses more than half of its limit.
const PRESSURE_INTERVAL: Duration = Duration::from_secs(1);
/// How often a process with a memory limit checks its size.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// A process has grown noticeably if it has grown by its limit divided by this number.
const GROWTH_DIVISOR: u64 = 32;
/// Added to the nice value of the thread, unless there is a memory limit. With one, the thread must keep up under load.
const NICENESS: i32 = 10;

/// Lets the allocator return ranges that are smaller than a huge page. By default it keeps them on a host that offers huge
/// pages, even if this process uses none.
pub fn split_huge_pages() {
    // SAFETY: options may be set at any time.
    unsafe { libmimalloc_sys::mi_option_set_default(mi_option_allow_thp, MAY_SPLIT) }
}

/// Starts the thread, unless the user has configured the allocator's own purging.
pub fn start(limit: Option<Shares>) {
    if std::env::var_os("MIMALLOC_PURGE_DELAY").is_some() {
        return;
    }
    if std::thread::Builder::new().name("memory".to_owned()).spawn(move || run(limit)).is_ok() {
        // SAFETY: options may be set at any time.
        unsafe {
            libmimalloc_sys::mi_option_set_default(mi_option_purge_delay, NEVER_MILLIS);
            libmimalloc_sys::mi_option_set_default(mi_option_arena_purge_immediate_size, NEVER_KIB);
            libmimalloc_sys::mi_option_set_default(mi_option_remap_threshold, NO_REMAPPING);
        }
        server::eager_purge::set_switch(|is_eager| {
            // SAFETY: as above.
            unsafe {
                libmimalloc_sys::mi_option_set(mi_option_purge_delay, if is_eager { 0 } else { NEVER_MILLIS })
            }
        });
    }
}

fn run(limit: Option<Shares>) {
    if limit.is_none() {
        env::platform::lower_thread_priority(NICENESS);
    }
    // SAFETY: `mi_thread_init` may be called at any time. The call is needed because `mi_collect` does nothing on a
    // thread that has never allocated.
    unsafe { libmimalloc_sys::mi_thread_init() }
    loop {
        match limit {
            None => std::thread::sleep(PURGE_INTERVAL),
            Some(limit) => wait_for_growth(limit.refreshed().limit_bytes()),
        }
        // SAFETY: this may be called at any time, from any thread.
        unsafe { libmimalloc_sys::mi_collect(true) }
    }
}

/// Sleeps for [`PURGE_INTERVAL`], or until the process uses too much.
fn wait_for_growth(limit_bytes: u64) {
    let begun = Instant::now();
    let threshold = (anonymous_bytes() + limit_bytes / GROWTH_DIVISOR).max(limit_bytes / 2);
    while begun.elapsed() < PURGE_INTERVAL {
        std::thread::sleep(CHECK_INTERVAL);
        let used = anonymous_bytes();
        if used > threshold || (used > limit_bytes / 2 && begun.elapsed() >= PRESSURE_INTERVAL) {
            return;
        }
    }
}

/// Returns the resident memory that no file backs, or 0 if the system does not report it.
fn anonymous_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let value = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next());
    value.and_then(|kib| kib.parse::<u64>().ok()).unwrap_or(0) << 10
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::hint::black_box;

    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn freed_memory_is_returned_by_a_purge_and_not_before() {
        crate::disable_huge_pages();
        start(None);
        let idle = anonymous_bytes();

        // Each huge page keeps a few live allocations.
        let mut small: Vec<_> = (0..100_000).map(|index| (index, vec![1_u8; 1000])).collect();
        let large = black_box(vec![1_u8; 64 * MIB as usize]);
        let mut grown = black_box(vec![1_u8; MIB as usize]);
        grown.resize(64 * MIB as usize, 1);

        small.retain(|(index, _)| index % 1000 == 0);
        drop(large);
        drop(black_box(grown));
        assert!(anonymous_bytes() > idle + 210 * MIB);

        // SAFETY: this may be called at any time, from any thread.
        unsafe { libmimalloc_sys::mi_collect(true) }
        assert!(anonymous_bytes() < idle + 50 * MIB);
        black_box(small);
    }
}

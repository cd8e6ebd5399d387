//! Scheduling and accounting of single threads.

use std::mem::{size_of, zeroed};
use std::num::NonZeroU64;
use std::time::Duration;

use libc::sched_attr;

use super::may_call;

const SIZE: u32 = size_of::<sched_attr>() as u32;

/// Adds `niceness` to the nice value of this thread. If the kernel refuses, the priority is unchanged.
pub fn lower_thread_priority(niceness: i32) {
    if may_call("setpriority") {
        let _ = rustix::process::nice(niceness);
    }
}

/// Makes this thread's sleeps precise. With the default timer slack, the kernel extends a sleep by up to 50 microseconds.
pub(crate) fn minimise_timer_slack() {
    let _ = rustix::thread::set_current_timer_slack(NonZeroU64::new(1));
}

/// Returns the number of major page faults of this thread, that is, memory accesses that had to wait for a disk read.
pub fn major_page_faults() -> u64 {
    // SAFETY: `rusage` contains only integers, so all zeros is a valid value.
    let mut usage: libc::rusage = unsafe { zeroed() };
    // SAFETY: the pointer is valid for one `rusage`, and the kernel writes nothing else.
    let _ = unsafe { libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage) };
    usage.ru_majflt as u64
}

/// Sets the time slice of this thread and of the threads that it starts. Zero restores the default.
pub(crate) fn set_time_slice(slice: Duration) {
    if !may_call("sched_setattr") {
        return;
    }

    let Some(mut attrs) = attributes() else { return };
    // The operator chose another scheduling policy for the process. Leave that choice alone.
    if attrs.sched_policy != libc::SCHED_OTHER as u32 {
        return;
    }
    attrs.sched_runtime = slice.as_nanos() as u64;
    // SAFETY: the kernel reads the structure, which contains its own size, only during the call.
    let _ = unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attrs, 0) };
}

/// Returns the scheduling attributes of this thread.
fn attributes() -> Option<sched_attr> {
    // SAFETY: `sched_attr` contains only integers, so all zeros is a valid value.
    let mut attrs: sched_attr = unsafe { zeroed() };
    // SAFETY: the kernel writes at most `SIZE` bytes, which is the size of the structure.
    let result = unsafe { libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attrs, SIZE, 0) };
    (result == 0).then_some(attrs)
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::scheduler::{request_short_slices, restore_default_slices, yield_cpu};

    #[test]
    fn only_the_time_slice_changes() {
        let before = attributes().unwrap();
        request_short_slices();
        let after = attributes().unwrap();
        assert_eq!((after.sched_policy, after.sched_nice), (before.sched_policy, before.sched_nice));
        // Kernels before 6.12 do not report a slice, and threads with other policies are not changed.
        let reports_slice = before.sched_runtime > 0 && before.sched_policy == libc::SCHED_OTHER as u32;
        assert_eq!(after.sched_runtime, if reports_slice { 100_000 } else { before.sched_runtime });
        let child = std::thread::spawn(|| {
            let inherited = attributes().unwrap().sched_runtime;
            restore_default_slices();
            (inherited, attributes().unwrap().sched_runtime)
        });
        assert_eq!(child.join().unwrap(), (after.sched_runtime, before.sched_runtime));
    }

    #[test]
    fn yielding_causes_a_voluntary_context_switch() {
        let context_switches = || {
            let status = std::fs::read_to_string("/proc/thread-self/status").unwrap();
            let line = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")).unwrap();
            line.trim().parse::<u64>().unwrap()
        };
        let thread = std::thread::spawn(move || {
            let before = context_switches();
            let started = Instant::now();
            // The sleep in `yield_cpu` is so short that it may end before a context switch happens, so keep trying.
            while context_switches() == before && started.elapsed() < Duration::from_secs(30) {
                yield_cpu();
            }
            context_switches() - before
        });
        assert!(thread.join().unwrap() > 0);
    }
}

//! Short turns for the threads that everybody waits for, and long work that gives way.
//!
//! A thread that wakes up beside a busy one waits until that one has had its slice, three or four
//! milliseconds on Linux, however much nicer that is, and a put passes three threads, one of them twice. Who
//! asks for short slices goes first and gives up nothing but the length of its turns: its share of the core
//! is the same.
//!
//! **Source**: sched_setattr(2): since Linux 6.12 `sched_runtime` is the slice of an ordinary thread. Older
//! kernels ignore it there.

use std::cell::Cell;
use std::mem::{size_of, zeroed};
use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use libc::sched_attr;

/// The shortest that the kernel takes.
const SLICE: Duration = Duration::from_micros(100);
const SIZE: u32 = size_of::<sched_attr>() as u32;
/// The kernel's own threads may have to wait for as long.
const PAUSE_EVERY: Duration = Duration::from_millis(1);
/// What long work may take of a core before it lets others have it.
const BREATHE_AFTER: Duration = Duration::from_micros(200);
/// Of less the kernel makes no pause at all: the time is up before the thread has left the core.
const PAUSE: Duration = Duration::from_micros(10);

/// Asks the kernel for short turns of this thread, and of those that it starts. If it refuses, everything
/// goes on as before.
pub fn shorten() {
    ask(SLICE);
}

/// Takes that back: for a thread with long work that one with short turns has started.
pub fn lengthen() {
    ask(Duration::ZERO);
}

/// Lets others have the core who wait for it. For work that takes milliseconds, every now and then.
///
/// sched_yield(2) is cheap, but passes the core on within a group of threads only, and those of the kernel
/// stand in another: what completes a sync of the disk would wait for the next tick of the clock, up to four
/// milliseconds. Who sleeps lets everybody go first; so this thread does, once a millisecond at most.
pub fn give_way() {
    thread_local!(static PAUSED: Cell<Option<Instant>> = const { Cell::new(None) });
    match PAUSED.get() {
        Some(last) if last.elapsed() < PAUSE_EVERY => std::thread::yield_now(),
        last => {
            if last.is_none() {
                // By itself the kernel adds up to 50 microseconds.
                let _ = rustix::thread::set_current_timer_slack(NonZeroU64::new(1));
            }
            std::thread::sleep(PAUSE);
            PAUSED.set(Some(Instant::now()));
        }
    }
}

/// Gives way now and then in long work of many short steps. Not before a while has passed since the beginning, or since the
/// last time: a turn of others may be long where the machine is busy, and what is short should not wait for many.
#[derive(Debug)]
pub struct Breath {
    last: Instant,
}

impl Default for Breath {
    fn default() -> Self {
        Self { last: Instant::now() }
    }
}

impl Breath {
    /// To be called behind each step.
    pub fn take(&mut self) {
        if self.last.elapsed() >= BREATHE_AFTER {
            give_way();
            self.last = Instant::now();
        }
    }
}

/// How often this thread has touched memory that had to be read from a disk first.
pub fn disk_waits() -> u64 {
    // SAFETY: a structure of numbers, of which all may be zero.
    let mut usage: libc::rusage = unsafe { zeroed() };
    // SAFETY: the kernel writes that structure, or nothing.
    let _ = unsafe { libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage) };
    usage.ru_majflt as u64
}

fn ask(slice: Duration) {
    let Some(mut own) = attributes() else { return };
    // Somebody chose a class for the whole process: that says more than we know.
    if own.sched_policy != libc::SCHED_OTHER as u32 {
        return;
    }
    own.sched_runtime = slice.as_nanos() as u64;
    // SAFETY: the kernel reads the structure, whose size it holds, during the call and keeps nothing.
    let _ = unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const own, 0) };
}

/// How this thread is scheduled.
fn attributes() -> Option<sched_attr> {
    // SAFETY: a structure of numbers, of which all may be zero.
    let mut own: sched_attr = unsafe { zeroed() };
    // SAFETY: the kernel writes at most `SIZE` bytes, which is the size of what it is given.
    let got = unsafe { libc::syscall(libc::SYS_sched_getattr, 0, &raw mut own, SIZE, 0) };
    (got == 0).then_some(own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_turns_change() {
        let before = attributes().unwrap();
        shorten();
        let after = attributes().unwrap();
        assert_eq!((after.sched_policy, after.sched_nice), (before.sched_policy, before.sched_nice));
        // Kernels before 6.12 have no slices to tell, and other classes are left alone.
        let is_told = before.sched_runtime > 0 && before.sched_policy == libc::SCHED_OTHER as u32;
        assert_eq!(after.sched_runtime, if is_told { 100_000 } else { before.sched_runtime });
        let of_child = std::thread::spawn(|| {
            let inherited = attributes().unwrap().sched_runtime;
            lengthen();
            (inherited, attributes().unwrap().sched_runtime)
        });
        assert_eq!(of_child.join().unwrap(), (after.sched_runtime, before.sched_runtime));
    }

    #[test]
    fn giving_way_is_to_stop_for_a_moment() {
        let stops = || {
            let status = std::fs::read_to_string("/proc/thread-self/status").unwrap();
            let line = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")).unwrap();
            line.trim().parse::<u64>().unwrap()
        };
        let of_its_own = std::thread::spawn(move || {
            let before = stops();
            let begun = Instant::now();
            // A pause this short may be over before the thread has left the core.
            while stops() == before && begun.elapsed() < Duration::from_secs(30) {
                give_way();
            }
            stops() - before
        });
        assert!(of_its_own.join().unwrap() > 0);
    }
}

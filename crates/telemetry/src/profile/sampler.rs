//! Samples thread stacks, either every 10 ms of each thread's CPU time or once for all threads.
//!
//! ```text
//!  per-thread timer ── SIGPROF ──▶ handler on that thread: copies registers and stack into a free slot
//!                                       collector: slot ──▶ unwind ──▶ count the stack, free the slot
//! ```
//!
//! - The handler is async-signal-safe. It uses atomics, and copies the stack with a system call that fails instead of
//!   faulting on unmapped memory. It never locks or allocates: the slots are allocated before it is installed and are
//!   never freed.
//! - While no profile is running there are no timers or signals, so there is no overhead. The handler is never
//!   uninstalled, because a late signal would then terminate the process.
//! - Only one profile can run at a time.
//!
//! Threads that start during a profile are picked up within 100 ms.
//!
//! **Source**: `timer_create(2)`, `process_vm_readv(2)`. The sampling rate is the same as Go's.

use std::cell::UnsafeCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{c_int, c_void};
use std::io;
use std::mem::MaybeUninit;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use env::platform::{self, STACK_BYTES, ThreadTimer};
use gimli::UnwindContext;
use parking_lot::{Mutex, MutexGuard};

use super::modules::{self, Module};
use super::unwind::{REGISTERS, STACK_POINTER, ThreadState, unwind};

/// The CPU time between two samples of a thread.
pub const PERIOD: Duration = Duration::from_millis(10);
/// The number of samples that can wait to be unwound. They are collected every `COLLECT_INTERVAL`, which is often
/// enough for hundreds of busy threads.
const SLOTS: usize = 64;
const COLLECT_INTERVAL: Duration = Duration::from_millis(10);
const THREADS_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum time that a thread dump waits for the threads to respond.
const DUMP_TIMEOUT: Duration = Duration::from_secs(1);

const FREE: u8 = 0;
const FILLING: u8 = 1;
const READY: u8 = 2;

struct Slot {
    state: AtomicU8,
    sample: UnsafeCell<RawSample>,
}

/// A raw sample, as written by the signal handler.
struct RawSample {
    thread: i32,
    address: u64,
    registers: [u64; REGISTERS],
    length: usize,
    stack: [u8; STACK_BYTES],
}

// SAFETY: access to `sample` is exclusive. It belongs to the handler that changed `state` from `FREE` to `FILLING`, and
// then to the single collector once `state` is `READY`.
unsafe impl Sync for Slot {}

static SLOT_TABLE: OnceLock<Box<[Slot]>> = OnceLock::new();
/// Whether the handler should record samples.
static SAMPLING: AtomicBool = AtomicBool::new(false);
static NEXT: AtomicUsize = AtomicUsize::new(0);
static LOST: AtomicU64 = AtomicU64::new(0);
static PROCESS: AtomicU32 = AtomicU32::new(0);
static BUSY: Mutex<()> = Mutex::new(());

/// An error taking a profile.
#[derive(Debug, thiserror::Error)]
pub enum ProfileError {
    /// Another profile is already running.
    #[error("Could not enable CPU profiling: cpu profiling already in use")]
    InUse,
    /// A system call failed, or the platform is not supported.
    #[error("Could not enable CPU profiling: {0}")]
    System(#[from] io::Error),
}

/// The sampled stacks and their counts.
#[derive(Debug, Default)]
pub struct StackCounts {
    /// The number of samples for each stack (innermost address first). In a thread dump, the key includes the thread
    /// ID.
    pub stacks: BTreeMap<(Option<i32>, Vec<u64>), u64>,
    /// The number of samples that were dropped because the sample buffer was full.
    pub lost: u64,
    /// The modules that the addresses belong to.
    pub modules: Vec<Module>,
}

extern "C" fn on_signal(_: c_int, _: *mut libc::siginfo_t, context: *mut c_void) {
    if !SAMPLING.load(Ordering::Acquire) {
        return;
    }
    let Some(slots) = SLOT_TABLE.get() else { return };
    let first = NEXT.fetch_add(1, Ordering::Relaxed);
    let mut turns = (0..slots.len()).map(|turn| &slots[first.wrapping_add(turn) % slots.len()]);
    let free = turns.find(|slot| {
        slot.state.compare_exchange(FREE, FILLING, Ordering::Acquire, Ordering::Relaxed).is_ok()
    });
    let Some(slot) = free else {
        LOST.fetch_add(1, Ordering::Relaxed);
        return;
    };
    // SAFETY: this handler owns the slot until it sets the state to `READY`, and `context` comes from the kernel. All
    // calls are async-signal-safe.
    platform::preserving_errno(|| unsafe {
        let sample = &mut *slot.sample.get();
        sample.thread = platform::thread_id();
        (sample.address, sample.registers) = platform::interrupted_registers(context);
        let process = PROCESS.load(Ordering::Relaxed);
        sample.length = platform::copy_stack(process, sample.registers[STACK_POINTER], &mut sample.stack);
    });
    slot.state.store(READY, Ordering::Release);
}

/// Allocates the slots and installs the signal handler. Both stay in place for the life of the process.
fn install() -> io::Result<&'static [Slot]> {
    if !platform::CAN_PROFILE {
        return Err(io::Error::new(io::ErrorKind::Unsupported, "profiling needs Linux on amd64 or arm64"));
    }
    // The signal handler must not be the first to ask.
    platform::forbidden_calls();

    let slots = SLOT_TABLE.get_or_init(|| {
        PROCESS.store(std::process::id(), Ordering::Relaxed);
        let slot = || Slot {
            state: AtomicU8::new(FREE),
            sample: UnsafeCell::new(RawSample {
                thread: 0,
                address: 0,
                registers: [0; REGISTERS],
                length: 0,
                stack: [0; STACK_BYTES],
            }),
        };
        std::iter::repeat_with(slot).take(SLOTS).collect()
    });
    // SAFETY: an all-zero `sigaction` is valid and has no flags and an empty mask. The handler has the three-argument
    // signature that `SA_SIGINFO` requires.
    let set = unsafe {
        let mut action: libc::sigaction = MaybeUninit::zeroed().assume_init();
        let handler: extern "C" fn(c_int, *mut libc::siginfo_t, *mut c_void) = on_signal;
        action.sa_sigaction = handler as usize;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_RESTART;
        libc::sigaction(libc::SIGPROF, &action, std::ptr::null_mut())
    };
    if set != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(slots)
}

/// Returns the IDs of this process's threads.
fn threads() -> BTreeSet<i32> {
    let entries = std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

/// A profiling session. The handler records samples while it exists.
struct Session {
    slots: &'static [Slot],
    counts: StackCounts,
    context: UnwindContext<usize>,
    _busy: MutexGuard<'static, ()>,
}

impl Session {
    fn begin() -> Result<Self, ProfileError> {
        let busy = BUSY.try_lock().ok_or(ProfileError::InUse)?;
        let slots = install()?;
        let counts = StackCounts { modules: modules::loaded(), ..StackCounts::default() };
        LOST.store(0, Ordering::Relaxed);
        SAMPLING.store(true, Ordering::Release);
        Ok(Self { slots, counts, context: UnwindContext::new(), _busy: busy })
    }

    /// Unwinds and counts the samples that are ready, and returns their number.
    fn collect(&mut self, by_thread: bool) -> usize {
        let mut samples = 0;
        for slot in self.slots {
            if slot.state.load(Ordering::Acquire) != READY {
                continue;
            }
            // SAFETY: a `READY` slot belongs to the collector, and this session is the only collector.
            let sample = unsafe { &*slot.sample.get() };
            let thread_state = ThreadState {
                address: sample.address,
                registers: sample.registers,
                stack: &sample.stack[..sample.length],
            };
            let stack = unwind(&thread_state, &self.counts.modules, &mut self.context);
            let thread = by_thread.then_some(sample.thread);
            slot.state.store(FREE, Ordering::Release);
            *self.counts.stacks.entry((thread, stack)).or_default() += 1;
            samples += 1;
        }
        samples
    }

    fn end(mut self, by_thread: bool) -> StackCounts {
        SAMPLING.store(false, Ordering::Release);
        self.collect(by_thread);
        self.counts.lost = LOST.load(Ordering::Relaxed);
        std::mem::take(&mut self.counts)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        SAMPLING.store(false, Ordering::Release);
    }
}

/// Takes a CPU profile for the duration `length`, or until `cancelled` is set.
///
/// # Errors
/// Fails if another profile is running or a system call fails.
pub fn profile(length: Duration, cancelled: &AtomicBool) -> Result<StackCounts, ProfileError> {
    let mut session = Session::begin()?;
    let begun = Instant::now();
    let mut timers: BTreeMap<i32, ThreadTimer> = BTreeMap::new();
    let mut next_threads = begun;
    while begun.elapsed() < length && !cancelled.load(Ordering::Relaxed) {
        if Instant::now() >= next_threads {
            next_threads = Instant::now() + THREADS_INTERVAL;
            let threads = threads();
            timers.retain(|thread, _| threads.contains(thread));
            for thread in threads {
                if timers.contains_key(&thread) {
                    continue;
                }
                match ThreadTimer::start(thread, PERIOD) {
                    Ok(timer) => _ = timers.insert(thread, timer),
                    // Starting a timer fails if its thread has just exited. Report the failure only if no other timer
                    // is running.
                    Err(error) if timers.is_empty() => return Err(error.into()),
                    Err(_) => {}
                }
            }
        }
        std::thread::sleep(COLLECT_INTERVAL.min(length.saturating_sub(begun.elapsed())));
        session.collect(false);
    }
    drop(timers);
    Ok(session.end(false))
}

/// Samples the current stack of every other thread.
///
/// # Errors
/// Fails if another profile is running or a system call fails.
pub fn dump() -> Result<StackCounts, ProfileError> {
    let mut session = Session::begin()?;
    let mut signaled = 0;
    let mut sampled = 0;
    let begun = Instant::now();
    let own = platform::thread_id();
    // Limit the number of outstanding signals, so that the slots do not run out.
    for thread in threads().into_iter().filter(|thread| *thread != own) {
        signaled += usize::from(platform::interrupt_thread(thread));
        while signaled - sampled >= SLOTS / 2 && begun.elapsed() < DUMP_TIMEOUT {
            std::thread::sleep(Duration::from_millis(1));
            sampled += session.collect(true);
        }
    }
    while sampled < signaled && begun.elapsed() < DUMP_TIMEOUT {
        std::thread::sleep(Duration::from_millis(1));
        sampled += session.collect(true);
    }
    Ok(session.end(true))
}

#[cfg(test)]
env::linux_only! {
    pub(super) mod tests;
}

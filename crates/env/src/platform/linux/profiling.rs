//! What the CPU profiler needs: timers and signals for single threads, registers, stacks and the loaded ELF objects.
//!
//! [`thread_id`], [`interrupted_registers`], [`copy_stack`] and [`preserving_errno`] are async-signal-safe.
//!
//! **Source**: `timer_create(2)`, `process_vm_readv(2)`, `dl_iterate_phdr(3)`.

use std::ffi::{CStr, c_int, c_void};
use std::io;
use std::mem::MaybeUninit;
use std::time::Duration;

use crate::platform::{LoadedObject, ProgramHeader, REGISTERS, STACK_BYTES};

/// Whether the profiler works on this system and architecture.
pub const CAN_PROFILE: bool = cfg!(any(target_arch = "x86_64", target_arch = "aarch64"));

/// The smallest page size. Larger pages are multiples of it.
const PAGE: u64 = 4096;

/// Returns the kernel's ID of this thread.
pub fn thread_id() -> i32 {
    rustix::thread::gettid().as_raw_nonzero().get()
}

/// Sends `SIGPROF` to a thread of this process, which must have a handler for it. Returns whether the thread exists.
pub fn interrupt_thread(thread: i32) -> bool {
    // SAFETY: the call takes only integers. If the thread has exited, it returns an error.
    unsafe { libc::syscall(libc::SYS_tgkill, std::process::id() as libc::pid_t, thread, libc::SIGPROF) == 0 }
}

/// Runs `work` and restores `errno`, as a signal handler must for the code that it interrupted.
pub fn preserving_errno(work: impl FnOnce()) {
    // SAFETY: the location belongs to this thread and is valid while the thread runs.
    let errno = unsafe { *libc::__errno_location() };
    work();
    // SAFETY: the same as above.
    unsafe { *libc::__errno_location() = errno };
}

/// Returns the program counter and the registers at the time of a signal, in the order of their DWARF numbers.
///
/// # Safety
/// `context` must be the pointer that the kernel passed to the signal handler.
#[cfg(target_arch = "x86_64")]
pub unsafe fn interrupted_registers(context: *const c_void) -> (u64, [u64; REGISTERS]) {
    use libc::*;
    // The registers in the order of their DWARF numbers.
    const ORDER: [c_int; 17] = [
        REG_RAX, REG_RDX, REG_RCX, REG_RBX, REG_RSI, REG_RDI, REG_RBP, REG_RSP, REG_R8, REG_R9, REG_R10,
        REG_R11, REG_R12, REG_R13, REG_R14, REG_R15, REG_RIP,
    ];
    // SAFETY: the caller guarantees that `context` is valid.
    let saved = unsafe { &(*context.cast::<libc::ucontext_t>()).uc_mcontext.gregs };
    let mut all = [0; REGISTERS];
    for (register, index) in all.iter_mut().zip(ORDER) {
        *register = saved[index as usize] as u64;
    }
    (saved[REG_RIP as usize] as u64, all)
}

/// Returns the program counter and the registers at the time of a signal, in the order of their DWARF numbers.
///
/// # Safety
/// `context` must be the pointer that the kernel passed to the signal handler.
#[cfg(target_arch = "aarch64")]
pub unsafe fn interrupted_registers(context: *const c_void) -> (u64, [u64; REGISTERS]) {
    // SAFETY: the caller guarantees that `context` is valid.
    let saved = unsafe { &(*context.cast::<libc::ucontext_t>()).uc_mcontext };
    let mut all = [0; REGISTERS];
    all[..31].copy_from_slice(&saved.regs);
    all[31] = saved.sp;
    (saved.pc, all)
}

/// A placeholder for unsupported architectures. It is never called, because [`CAN_PROFILE`] is false.
///
/// # Safety
/// There are no requirements, because the argument is not used.
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
pub unsafe fn interrupted_registers(_: *const c_void) -> (u64, [u64; REGISTERS]) {
    (0, [0; REGISTERS])
}

/// Copies the stack of this process, whose ID is `process`, from `start`, page by page, until the buffer is full or a
/// page is unmapped. Returns the number of bytes copied.
///
/// Any address is allowed, because the kernel performs the read and reports unmapped memory as an error.
pub fn copy_stack(process: u32, start: u64, stack: &mut [u8; STACK_BYTES]) -> usize {
    const PARTS: usize = STACK_BYTES / PAGE as usize + 1;
    if !super::may_call("process_vm_readv") {
        return 0;
    }

    let local = libc::iovec { iov_base: stack.as_mut_ptr().cast(), iov_len: STACK_BYTES };
    let mut remote = [libc::iovec { iov_base: std::ptr::null_mut(), iov_len: 0 }; PARTS];
    let (mut at, mut left) = (start, STACK_BYTES as u64);
    for part in &mut remote {
        let length = (PAGE - at % PAGE).min(left);
        *part = libc::iovec { iov_base: at as *mut c_void, iov_len: length as usize };
        (at, left) = (at.wrapping_add(length), left - length);
    }
    let process = process as libc::pid_t;
    // SAFETY: `local` describes the exclusively borrowed `stack` buffer. The `remote` ranges are only read, and the
    // kernel validates them.
    let copied =
        unsafe { libc::process_vm_readv(process, &local, 1, remote.as_ptr(), PARTS as libc::c_ulong, 0) };
    usize::try_from(copied).unwrap_or(0)
}

/// A timer that measures the CPU time of one thread and sends it `SIGPROF` periodically.
pub struct ThreadTimer(libc::timer_t);

impl ThreadTimer {
    /// Starts a timer that fires after each `period`, which must be shorter than a second.
    pub fn start(thread: i32, period: Duration) -> io::Result<Self> {
        // This is the kernel's encoding of the clock ID for a thread's CPU time.
        let clock = (!thread << 3) | 6;
        let period = libc::timespec { tv_sec: 0, tv_nsec: period.as_nanos() as libc::c_long };
        let times = libc::itimerspec { it_interval: period, it_value: period };
        // SAFETY: an all-zero `sigevent` is valid. The pointers refer to values that outlive the calls, and the timer
        // is used only after it has been created successfully.
        unsafe {
            let mut event: libc::sigevent = MaybeUninit::zeroed().assume_init();
            event.sigev_notify = libc::SIGEV_THREAD_ID;
            event.sigev_signo = libc::SIGPROF;
            event.sigev_notify_thread_id = thread;
            let mut timer = MaybeUninit::<libc::timer_t>::zeroed();
            if libc::timer_create(clock, &mut event, timer.as_mut_ptr()) != 0 {
                return Err(io::Error::last_os_error());
            }
            let timer = Self(timer.assume_init());
            match libc::timer_settime(timer.0, 0, &times, std::ptr::null_mut()) {
                0 => Ok(timer),
                _ => Err(io::Error::last_os_error()),
            }
        }
    }
}

impl Drop for ThreadTimer {
    fn drop(&mut self) {
        // SAFETY: the timer was created successfully and is deleted only here.
        unsafe { libc::timer_delete(self.0) };
    }
}

/// Returns the binary and the shared libraries of this process.
pub fn loaded_objects() -> Vec<LoadedObject> {
    unsafe extern "C" fn add(info: *mut libc::dl_phdr_info, _: libc::size_t, objects: *mut c_void) -> c_int {
        // SAFETY: the loader guarantees that `info` is valid during this callback, and `objects` is the pointer to the
        // vector that is passed to `dl_iterate_phdr` below.
        let (info, objects) = unsafe { (&*info, &mut *objects.cast::<Vec<LoadedObject>>()) };
        objects.push(describe(info));
        0
    }
    let mut objects: Vec<LoadedObject> = Vec::new();
    // SAFETY: `add` has the required callback signature, and `objects` outlives the call.
    unsafe { libc::dl_iterate_phdr(Some(add), (&raw mut objects).cast()) };
    objects
}

fn describe(info: &libc::dl_phdr_info) -> LoadedObject {
    // SAFETY: the loader guarantees that `dlpi_phdr` points to `dlpi_phnum` program headers.
    let headers = unsafe { std::slice::from_raw_parts(info.dlpi_phdr, usize::from(info.dlpi_phnum)) };
    let headers = headers.iter().map(|header| ProgramHeader {
        kind: header.p_type,
        flags: header.p_flags,
        offset: header.p_offset,
        address: header.p_vaddr,
        len: header.p_memsz,
    });
    let name = match info.dlpi_name.is_null() {
        true => String::new(),
        // SAFETY: a non-null `dlpi_name` is a NUL-terminated string.
        false => unsafe { CStr::from_ptr(info.dlpi_name) }.to_string_lossy().into_owned(),
    };
    LoadedObject { name, bias: info.dlpi_addr, headers: headers.collect() }
}

//! A seccomp filter for the processes that a test starts.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use libc::{BPF_ABS, BPF_ALU, BPF_AND, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, BPF_W, sock_filter};

/// A system call, or only its uses with certain arguments.
#[derive(Clone, Copy)]
pub struct Call {
    pub name: &'static str,
    pub number: libc::c_long,
    pub arguments: &'static [Argument],
}

/// A condition on the lower 32 bits of an argument.
#[derive(Clone, Copy)]
pub struct Argument {
    index: u32,
    mask: u32,
    value: u32,
}

impl Argument {
    pub const fn is(index: u32, value: i32) -> Self {
        Self { index, mask: u32::MAX, value: value as u32 }
    }

    pub const fn has(index: u32, bits: i32) -> Self {
        Self { index, mask: bits as u32, value: bits as u32 }
    }

    /// Returns the position in `seccomp_data`.
    fn offset(self) -> u32 {
        16 + 8 * self.index + if cfg!(target_endian = "big") { 4 } else { 0 }
    }
}

#[derive(Clone)]
pub struct Filter(Vec<sock_filter>);

impl Filter {
    pub fn failing(calls: &[Call], errno: i32) -> Self {
        Self::new(calls, libc::SECCOMP_RET_ERRNO | errno as u32)
    }

    pub fn new(calls: &[Call], action: u32) -> Self {
        let statement = |code: u32, k, jf| sock_filter { code: code as u16, jt: 0, jf, k };
        let load = |offset| statement(BPF_LD | BPF_W | BPF_ABS, offset, 0);
        let skip_unless = |value, count: usize| statement(BPF_JMP | BPF_JEQ, value, count as u8);

        let mut statements = Vec::new();
        for call in calls {
            let mut remaining = 3 * call.arguments.len() + 1;
            statements.extend([load(0), skip_unless(call.number as u32, remaining)]);

            for argument in call.arguments {
                remaining -= 3;
                let mask = statement(BPF_ALU | BPF_AND, argument.mask, 0);
                statements.extend([load(argument.offset()), mask, skip_unless(argument.value, remaining)]);
            }
            statements.push(statement(BPF_RET, action, 0));
        }

        statements.push(statement(BPF_RET, libc::SECCOMP_RET_ALLOW, 0));
        Self(statements)
    }

    pub fn apply_to(&self, command: &mut Command) {
        let filter = self.clone();
        // SAFETY: `install` only makes system calls.
        unsafe { command.pre_exec(move || filter.install()) };
    }

    fn install(&self) -> io::Result<()> {
        let program = libc::sock_fprog { len: self.0.len() as u16, filter: self.0.as_ptr().cast_mut() };

        rustix::thread::set_no_new_privs(true)?;
        // SAFETY: `program` and its statements are valid during the call, and the kernel only reads them.
        match unsafe {
            libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, 0, &raw const program)
        } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }
}

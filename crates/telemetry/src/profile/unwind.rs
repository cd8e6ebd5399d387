//! Stack unwinding: derives the addresses of a thread's callers from its registers and stack.
//!
//! It works on a copy of the stack, so an incorrect unwind rule only ends the trace early and cannot cause a crash.
//!
//! **Source**: DWARF 5, section 6.4; the register numbers of the x86-64 and AArch64 ABIs.

use gimli::{CfaRule, RegisterRule, UnwindContext, UnwindSection};

use super::modules::Module;

pub use env::platform::REGISTERS;

#[cfg(target_arch = "x86_64")]
pub const STACK_POINTER: usize = 7;
#[cfg(target_arch = "aarch64")]
pub(crate) const STACK_POINTER: usize = 31;
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
pub(crate) const STACK_POINTER: usize = 0;

/// The maximum number of frames. Deeper stacks are truncated.
const MAX_FRAMES: usize = 256;

/// The state of a thread at the time of a sample.
#[derive(Clone, Copy, Debug)]
pub struct ThreadState<'a> {
    /// The program counter.
    pub address: u64,
    /// The registers, indexed by their DWARF numbers.
    pub registers: [u64; REGISTERS],
    /// A copy of the stack, starting at the stack pointer.
    pub stack: &'a [u8],
}

/// Returns the addresses on a thread's call stack, innermost first. All but the first are return addresses.
pub fn unwind(
    thread_state: &ThreadState<'_>,
    modules: &[Module],
    context: &mut UnwindContext<usize>,
) -> Vec<u64> {
    let mut found = vec![thread_state.address];
    let mut frame = Frame { address: thread_state.address, registers: thread_state.registers.map(Some) };
    let stack_start = thread_state.registers[STACK_POINTER];
    let read = |address: u64| {
        let at = usize::try_from(address.checked_sub(stack_start)?).ok()?;
        Some(u64::from_le_bytes(thread_state.stack.get(at..at.checked_add(8)?)?.try_into().ok()?))
    };
    while found.len() < MAX_FRAMES {
        // For a caller's frame, look up the address before the return address, which is inside the call instruction. If
        // the call never returns, it can be the function's last instruction, and the return address would then belong
        // to the next function.
        let instruction = if found.len() == 1 { frame.address } else { frame.address - 1 };
        let Some(module) = modules.iter().find(|module| module.has_code_at(instruction)) else { break };
        match frame.caller(instruction, module, context, &read) {
            Some(next) if next.address > 1 => {
                found.push(next.address);
                frame = next;
            }
            _ => break,
        }
    }
    found
}

struct Frame {
    address: u64,
    registers: [Option<u64>; REGISTERS],
}

impl Frame {
    fn caller(
        &self,
        instruction: u64,
        module: &Module,
        context: &mut UnwindContext<usize>,
        read: &impl Fn(u64) -> Option<u64>,
    ) -> Option<Self> {
        let tables = module.tables()?;
        let table = tables.header.table()?;
        let find = |frames: &gimli::EhFrame<_>, bases: &gimli::BaseAddresses, offset| {
            frames.cie_from_offset(bases, offset)
        };
        let rules = table.fde_for_address(&tables.frames, &tables.bases, instruction, find).ok()?;
        let row = rules.unwind_info_for_address(&tables.frames, &tables.bases, context, instruction).ok()?;
        let before = |register: gimli::Register| *self.registers.get(usize::from(register.0))?;
        let top = match row.cfa() {
            CfaRule::RegisterAndOffset { register, offset } => {
                before(*register)?.wrapping_add_signed(*offset)
            }
            // Stop unwinding, because DWARF expressions are not supported. They are only used by the stubs for calls
            // between libraries (the PLT).
            CfaRule::Expression(_) => return None,
        };
        let mut registers = self.registers;
        registers[STACK_POINTER] = Some(top);
        let return_register = usize::from(rules.cie().return_address_register().0);
        for (register, rule) in row.registers() {
            let value = match rule {
                RegisterRule::SameValue => continue,
                RegisterRule::Offset(offset) => read(top.wrapping_add_signed(*offset)),
                RegisterRule::ValOffset(offset) => Some(top.wrapping_add_signed(*offset)),
                RegisterRule::Register(other) => before(*other),
                _ => None,
            };
            *registers.get_mut(usize::from(register.0))? = value;
        }
        // Mask off the upper bits, which hold the signature if pointer authentication is used.
        let address = registers.get(return_register).copied().flatten()? & 0x0000_ffff_ffff_ffff;
        Some(Self { address, registers })
    }
}

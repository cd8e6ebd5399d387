//! The calls that only Linux offers, each with a fallback for other Unix systems such as macOS.
//!
//! `linux/` and `portable.rs` export the same names. The fallback is compiled on every other system, and on Linux with
//! the Cargo feature `env/portable`, which exists to test it (`tools/check-portable`). The fallback gives up speed and
//! diagnostics, but not durability: that rests on the standard library's `sync_data` and `sync_all`, which use
//! `F_FULLFSYNC` on macOS.
//!
//! Code that only reads optional statistics from `/proc` or `/sys` is not here. It compiles everywhere, and reports
//! nothing where those files are missing. It parses them with `procfs-core`, except where that crate loses information:
//! it rejects gVisor's `status` and `io`, takes a process that waits in `locks` for the holder, and does not unescape the paths
//! in `mountinfo`.

#[cfg(all(target_os = "linux", not(feature = "portable")))]
#[path = "linux/mod.rs"]
mod selected;
#[cfg(not(all(target_os = "linux", not(feature = "portable"))))]
#[path = "portable.rs"]
mod selected;

pub use selected::*;

/// The size of the array that [`interrupted_registers`] returns. x86-64 needs 16 registers plus the return address, and
/// AArch64 needs 31 registers plus the stack pointer.
pub const REGISTERS: usize = 33;
/// The number of bytes that [`copy_stack`] copies at most.
pub const STACK_BYTES: usize = 32 << 10;

/// The binary or a shared library, as the loader mapped it.
#[derive(Debug)]
pub struct LoadedObject {
    /// The path of the file. It is empty for the binary.
    pub name: String,
    /// The load bias, which is added to an address in the file to get the address in memory.
    pub bias: u64,
    /// The ELF program headers.
    pub headers: Vec<ProgramHeader>,
}

/// An ELF program header.
#[derive(Clone, Copy, Debug)]
pub struct ProgramHeader {
    /// `p_type`.
    pub kind: u32,
    /// `p_flags`.
    pub flags: u32,
    /// The offset of the segment in the file.
    pub offset: u64,
    /// The address of the segment, without the load bias.
    pub address: u64,
    /// The size of the segment in memory, in bytes.
    pub len: u64,
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn random_bytes_fill_a_long_buffer() {
        let mut bytes = [0; 1024];
        fill_random(&mut bytes).unwrap();
        assert!(bytes.chunks(32).all(|chunk| chunk != [0; 32]));
    }

    #[test]
    fn the_host_name_is_the_one_that_uname_prints() {
        let printed = std::process::Command::new("uname").arg("-n").output().unwrap().stdout;
        assert_eq!(host_name(), String::from_utf8(printed).unwrap().trim_end());
    }

    #[test]
    fn an_unnamed_file_can_be_opened_by_its_descriptor() {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(b"abc").unwrap();
        let reopened = std::fs::File::open(descriptor_path(&file)).unwrap();
        allocate(&file, 4096).unwrap();
        assert_eq!(reopened.metadata().unwrap().len(), 4096);
    }
}

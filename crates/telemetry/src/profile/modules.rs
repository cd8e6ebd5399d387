//! The binary and the shared libraries that are loaded in this process, with their unwind tables and symbols.
//!
//! Unwind tables are read from the memory where the loader mapped them, so unwinding opens no files. Function names
//! come from the symbol tables in the files. A stripped file provides only its exported names.
//!
//! **Source**: ELF-64, `dl_iterate_phdr(3)`, and the unwind tables of the Linux Standard Base (`.eh_frame_hdr`).

use std::fs::File;
use std::os::unix::fs::FileExt;

use env::platform::{self, LoadedObject};
use gimli::{BaseAddresses, EhFrame, EhFrameHdr, LittleEndian};

// ELF's segment types, and its flag for executable segments.
const PT_LOAD: u32 = 1;
const PT_NOTE: u32 = 4;
const PT_GNU_EH_FRAME: u32 = 0x6474_e550;
const PF_X: u32 = 1;

/// A loaded segment of a module.
#[derive(Clone, Copy, Debug)]
pub struct Segment {
    /// The start address.
    pub start: u64,
    /// The end address (exclusive).
    pub end: u64,
    /// The offset of the segment in the file.
    pub offset: u64,
    is_code: bool,
}

/// The main binary or a shared library.
#[derive(Debug)]
pub struct Module {
    /// The path of the file.
    pub path: String,
    /// The load bias, which is added to an address in the file to get the address in memory.
    bias: u64,
    segments: Vec<Segment>,
    /// The build ID in hexadecimal.
    pub build_id: String,
    tables: Option<Tables>,
    symbols: Symbols,
}

/// The unwind tables of a module.
#[derive(Debug)]
pub struct Tables {
    /// The `.eh_frame` section, which contains the unwind rules.
    pub frames: EhFrame<gimli::EndianSlice<'static, LittleEndian>>,
    /// The `.eh_frame_hdr` section, which indexes the rules by address.
    pub header: gimli::ParsedEhFrameHdr<gimli::EndianSlice<'static, LittleEndian>>,
    /// The addresses of both sections.
    pub bases: BaseAddresses,
}

impl Module {
    /// Returns whether `address` is in an executable segment of this module.
    pub fn has_code_at(&self, address: u64) -> bool {
        self.segments.iter().any(|segment| segment.is_code && (segment.start..segment.end).contains(&address))
    }

    /// Returns the module's unwind tables, if it has any.
    pub fn tables(&self) -> Option<&Tables> {
        self.tables.as_ref()
    }

    /// Returns the module's first executable segment.
    pub fn code(&self) -> Option<Segment> {
        self.segments.iter().find(|segment| segment.is_code).copied()
    }

    /// Returns the name of the function that contains `address`.
    pub fn function(&self, address: u64) -> Option<String> {
        self.symbols.find(address.wrapping_sub(self.bias))
    }
}

/// Returns all currently loaded modules.
pub fn loaded() -> Vec<Module> {
    platform::loaded_objects().into_iter().map(describe).collect()
}

fn describe(LoadedObject { name, bias, headers }: LoadedObject) -> Module {
    let of_kind = |kind| headers.iter().filter(move |header| header.kind == kind);
    let segments: Vec<Segment> = of_kind(PT_LOAD)
        .map(|header| Segment {
            start: bias + header.address,
            end: bias + header.address + header.len,
            offset: header.offset,
            is_code: header.flags & PF_X != 0,
        })
        .collect();
    // The main binary has an empty name.
    let (path, file) = match name.as_str() {
        "" => {
            let path = std::fs::read_link("/proc/self/exe").unwrap_or_default();
            (path.to_string_lossy().into_owned(), "/proc/self/exe".to_owned())
        }
        name => (name.to_owned(), name.to_owned()),
    };
    let build_id = of_kind(PT_NOTE)
        .find_map(|header| build_id(memory(&segments, bias + header.address, header.len)?))
        .unwrap_or_default();
    let tables = of_kind(PT_GNU_EH_FRAME)
        .next()
        .and_then(|header| tables(&segments, bias + header.address, header.len));
    Module { path, bias, segments, build_id, tables, symbols: Symbols::read(&file).unwrap_or_default() }
}

/// Returns a range of memory, if it lies entirely within one loaded segment.
fn memory(segments: &[Segment], start: u64, length: u64) -> Option<&'static [u8]> {
    let end = start.checked_add(length)?;
    segments.iter().find(|segment| segment.start <= start && end <= segment.end)?;
    // SAFETY: the loader mapped this range as readable, and it stays mapped because this process never unloads a
    // library. The parts read here (unwind tables and notes) are never written.
    Some(unsafe { std::slice::from_raw_parts(start as *const u8, usize::try_from(length).ok()?) })
}

fn tables(segments: &[Segment], start: u64, length: u64) -> Option<Tables> {
    let bases = BaseAddresses::default().set_eh_frame_hdr(start);
    let bytes = memory(segments, start, length)?;
    let header = EhFrameHdr::new(bytes, LittleEndian).parse(&bases, 8).ok()?;
    let gimli::Pointer::Direct(frames) = header.eh_frame_ptr() else { return None };
    // The header does not give the length of `.eh_frame`, so use everything up to the end of its segment. The parser
    // does not read too far, because the section ends with an empty entry.
    let segment = segments.iter().find(|segment| (segment.start..segment.end).contains(&frames))?;
    let rules = memory(segments, frames, segment.end - frames)?;
    Some(Tables { frames: EhFrame::new(rules, LittleEndian), header, bases: bases.set_eh_frame(frames) })
}

/// Finds the GNU build ID in a note segment and returns it in hexadecimal.
fn build_id(notes: &[u8]) -> Option<String> {
    const KIND: u32 = 3;
    let mut rest = notes;
    loop {
        let (head, after) = rest.split_at_checked(12)?;
        let word = |at: usize| u32::from_le_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]);
        let (name_len, desc_len) = (word(0) as usize, word(4) as usize);
        let (name, after) = after.split_at_checked(name_len.next_multiple_of(4))?;
        let (desc, after) = after.split_at_checked(desc_len.next_multiple_of(4))?;
        if word(8) == KIND && name.starts_with(b"GNU\0") {
            return Some(gotext::hex(&desc[..desc_len]));
        }
        rest = after;
    }
}

/// The function symbols of a file, sorted by address.
#[derive(Debug, Default)]
struct Symbols {
    /// The address, the length, and the offset into `names` of each function.
    functions: Vec<(u64, u64, usize)>,
    names: Vec<u8>,
}

impl Symbols {
    /// Reads the file's full symbol table, or its dynamic symbol table if it has been stripped.
    fn read(path: &str) -> Option<Self> {
        let file = File::open(path).ok()?;
        let head = read_at(&file, 0, 64)?;
        if head.get(..6)? != b"\x7fELF\x02\x01" {
            return None;
        }
        let (offset, size, count) = (u64_at(&head, 40)?, u16_at(&head, 58)?, u16_at(&head, 60)?);
        let headers = read_at(&file, offset, usize::from(size) * usize::from(count))?;
        let sections: Vec<&[u8]> = headers.chunks_exact(usize::from(size).max(64)).collect();
        let of_kind = |kind: u32| sections.iter().find(|section| u32_at(section, 4) == Some(kind));
        const SYMTAB: u32 = 2;
        const DYNSYM: u32 = 11;
        let table = of_kind(SYMTAB).or_else(|| of_kind(DYNSYM))?;
        let names = sections.get(u32_at(table, 40)? as usize)?;
        let content = |section: &[u8]| {
            read_at(&file, u64_at(section, 24)?, usize::try_from(u64_at(section, 32)?).ok()?)
        };
        let (symbols, names) = (content(table)?, content(names)?);
        let (symbols, _) = symbols.as_chunks::<24>();
        let mut functions: Vec<(u64, u64, usize)> = symbols
            .iter()
            .filter(|symbol| symbol[4] & 0xf == 2)
            .filter_map(|symbol| Some((u64_at(symbol, 8)?, u64_at(symbol, 16)?, u32_at(symbol, 0)? as usize)))
            .filter(|(address, ..)| *address != 0)
            .collect();
        functions.sort_unstable();
        Some(Self { functions, names })
    }

    fn find(&self, address: u64) -> Option<String> {
        let after = self.functions.partition_point(|(start, ..)| *start <= address);
        let (start, length, name) = *self.functions.get(after.checked_sub(1)?)?;
        if address - start >= length.max(1) {
            return None;
        }
        let name = self.names.get(name..)?.split(|byte| *byte == 0).next()?;
        let name = std::str::from_utf8(name).ok()?;
        Some(format!("{:#}", rustc_demangle::demangle(name)))
    }
}

/// A sanity limit for the size of a table read from an ELF file.
const MAX_TABLE_BYTES: usize = 256 << 20;

fn read_at(file: &File, offset: u64, length: usize) -> Option<Vec<u8>> {
    if length > MAX_TABLE_BYTES {
        return None;
    }
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, offset).ok()?;
    Some(bytes)
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_le_bytes(bytes.get(at..at + 2)?.try_into().ok()?))
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(bytes.get(at..at + 4)?.try_into().ok()?))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(bytes.get(at..at + 8)?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    env::linux_only! {
        #[test]
        fn the_program_finds_itself() {
            let modules = loaded();
            let address = tables as *const () as u64;
            let own = modules
                .iter()
                .find(|module| module.has_code_at(address))
                .expect("the test binary should contain this function");
            assert_eq!(own.function(address).as_deref(), Some("telemetry::profile::modules::tables"));
            assert!(own.tables().is_some());
            assert!(modules.iter().any(|module| module.path.contains("libc")));
        }
    }

    #[test]
    fn notes_are_read() {
        let note = b"\x04\0\0\0\x03\0\0\0\x03\0\0\0GNU\0\xab\xcd\xef\0";
        assert_eq!(build_id(note).as_deref(), Some("abcdef"));
        assert_eq!(build_id(&note[..18]), None);
        assert_eq!(build_id(b""), None);
    }
}

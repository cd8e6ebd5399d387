//! The binary and the shared libraries that are loaded in this process, with their unwind tables and symbols.
//!
//! Unwind tables are read from the memory where the loader mapped them, so unwinding opens no files. Function names
//! come from the symbol tables in the files. A stripped file provides only its exported names.
//!
//! **Source**: ELF-64, `dl_iterate_phdr(3)`, and the unwind tables of the Linux Standard Base (`.eh_frame_hdr`).

use std::fs::File;

use env::platform::{self, LoadedObject};
use gimli::{BaseAddresses, EhFrame, EhFrameHdr, LittleEndian};
use object::elf::{self, PF_X, PT_GNU_EH_FRAME, PT_LOAD, PT_NOTE, ProgramType};
use object::read::elf::{FileHeader as _, NoteIterator, SectionHeader as _, Sym as _};
use object::{NativeEndian, ReadCache};

type Elf = elf::FileHeader64<NativeEndian>;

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
    let of_kind = |kind: ProgramType| headers.iter().filter(move |header| header.kind == kind.0);
    let segments: Vec<Segment> = of_kind(PT_LOAD)
        .map(|header| Segment {
            start: bias + header.address,
            end: bias + header.address + header.len,
            offset: header.offset,
            is_code: header.flags & PF_X.0 != 0,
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
    let mut notes = NoteIterator::<Elf>::new(NativeEndian, 4, notes).ok()?.map_while(Result::ok);
    let id = notes
        .find(|note| note.name() == elf::ELF_NOTE_GNU && note.n_type(NativeEndian) == elf::NT_GNU_BUILD_ID)?;
    Some(gotext::hex(id.desc()))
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
        let file = &ReadCache::new(File::open(path).ok()?);
        let header = Elf::parse(file).ok()?;
        let endian = header.endian().ok()?;
        let sections = header.sections(endian, file).ok()?;

        let table_of = |kind| sections.symbols(endian, file, kind).ok().filter(|table| !table.is_empty());
        let table = table_of(elf::SHT_SYMTAB).or_else(|| table_of(elf::SHT_DYNSYM))?;
        let names = sections.section(table.string_section()).ok()?.data(endian, file).ok()?.to_vec();

        let mut functions: Vec<(u64, u64, usize)> = table
            .iter()
            .filter(|symbol| symbol.st_type() == elf::STT_FUNC && symbol.st_value(endian) != 0)
            .map(|symbol| (symbol.st_value(endian), symbol.st_size(endian), symbol.st_name(endian) as usize))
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

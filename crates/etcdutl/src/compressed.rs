//! Snapshots that were compressed with gzip, zip or zstd, as k3s, RKE and many cron jobs store them.
//!
//! The format is recognized by content, not by file name. The first page of a database declares its size, so an archive
//! that holds something else, expands far beyond that size, or does not fit on the disk is refused before it fills the disk.

use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use backup::full::max_file_bytes;
use bolt::format::Meta;
use env::{File, OpenMode};
use gotext::size;
use zip::ZipArchive;

use crate::failure::Failure;
use crate::files::{self, refused};
use crate::progress::Progress;

const CHUNK_BYTES: usize = 1 << 20;
const ZIP_BUFFER_BYTES: usize = 4 << 10;
/// The number of bytes needed to recognize a database or a tar archive.
const HEAD_BYTES: u64 = 512;
const TAR_MAGIC_OFFSET: usize = 257;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    Gzip,
    Zip,
    Zstd,
}

impl Format {
    fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Zip => "zip",
            Self::Zstd => "zstd",
        }
    }
}

/// Receives consecutive chunks, each with its offset.
type Sink<'a> = &'a mut dyn FnMut(&[u8], u64) -> Result<(), Failure>;

/// A compressed snapshot file.
pub(crate) struct Compressed {
    path: PathBuf,
    file: Arc<dyn File>,
    format: Format,
}

impl Compressed {
    /// Returns `None` if the file is not compressed, and an error if its format is known but not supported.
    pub fn detect(path: &Path, file: &Arc<dyn File>) -> Result<Option<Self>, Failure> {
        let head = head(&mut Reader::new(file)).map_err(refused("read", path))?;
        let unsupported = |what: &str, command: &str| {
            Err(Failure::error(format!("{0} is {what}: run `{command} {0}` first", path.display())))
        };
        let format = match &head[..] {
            [0x1f, 0x8b, ..] => Format::Gzip,
            [b'P', b'K', 3, 4, ..] | [b'P', b'K', 5, 6, ..] => Format::Zip,
            // The second pattern is a zstd "skippable frame", with which files written by `pzstd` begin.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Format::Zstd,
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => return unsupported("compressed with xz", "xz -dk"),
            [b'B', b'Z', b'h', ..] => return unsupported("compressed with bzip2", "bzip2 -dk"),
            [0x04, 0x22, 0x4d, 0x18, ..] => return unsupported("compressed with lz4", "lz4 -d"),
            head if is_tar(head) => return unsupported("a tar archive", "tar -xf"),
            _ => return Ok(None),
        };
        Ok(Some(Self { path: path.to_owned(), file: file.clone(), format }))
    }

    /// Writes the snapshot to `target`, an empty file in the directory `dir`.
    pub fn decompress(&self, target: &dyn File, dir: &Path) -> Result<(), Failure> {
        self.decompress_with(dir, &mut |chunk, offset| {
            target.write_at(chunk, offset).map_err(refused("write to", dir))
        })
    }

    /// Passes the snapshot to `target`, which writes it to the directory `dir`.
    pub fn decompress_with(&self, dir: &Path, target: Sink<'_>) -> Result<(), Failure> {
        // A zip archive seeks to each entry, and each seek refills the buffer.
        let buffer_bytes = if self.format == Format::Zip { ZIP_BUFFER_BYTES } else { CHUNK_BYTES };
        let input = BufReader::with_capacity(buffer_bytes, Reader::new(&self.file));
        match self.format {
            Format::Gzip => self.write(flate2::bufread::MultiGzDecoder::new(input), target, dir),
            Format::Zstd => {
                let content = zstd::Decoder::with_buffer(input).map_err(|error| self.damaged(error))?;
                self.write(content, target, dir)
            }
            Format::Zip => {
                let mut archive = ZipArchive::new(input).map_err(|error| self.damaged(error))?;
                let index = self.only_database(&mut archive)?;
                self.write(archive.by_index(index).map_err(|error| self.damaged(error))?, target, dir)
            }
        }
    }

    /// Finds the snapshot in a zip archive. RKE stores the cluster's state file beside it.
    fn only_database(&self, archive: &mut ZipArchive<impl Read + Seek>) -> Result<usize, Failure> {
        let mut found = Vec::new();
        for index in 0..archive.len() {
            let mut entry = archive.by_index(index).map_err(|error| self.damaged(error))?;
            if Meta::parse(&head(&mut entry).map_err(|error| self.damaged(error))?).is_ok() {
                found.push(index);
            }
        }
        match found[..] {
            [index] => Ok(index),
            [] => Err(self.refuse("does not contain an etcd snapshot")),
            _ => Err(self.refuse(&format!("contains {} snapshots: extract the one to use", found.len()))),
        }
    }

    fn write(&self, mut content: impl Read, target: Sink<'_>, dir: &Path) -> Result<(), Failure> {
        let head = head(&mut content).map_err(|error| self.damaged(error))?;
        let declared = match Meta::parse(&head) {
            Ok(meta) => meta.high_water * u64::from(meta.page_size),
            Err(_) if is_tar(&head) => {
                return Err(self.refuse("contains a tar archive: extract the snapshot with `tar -xf` first"));
            }
            Err(_) => return Err(self.refuse("does not contain an etcd snapshot")),
        };
        if let Some(free) = free_bytes(dir).filter(|free| *free < declared) {
            let (needed, dir, free) = (size(declared), dir.display(), size(free));
            return Err(self.refuse(&format!("expands to {needed}, but {dir} has only {free} free")));
        }
        let limit = max_file_bytes(declared);
        let mut content = head.chain(content);
        let mut progress = Progress::start("decompressing", declared);
        let (mut buffer, mut offset) = (vec![0; CHUNK_BYTES], 0);
        loop {
            let count = content.read(&mut buffer).map_err(|error| self.damaged(error))?;
            if count == 0 {
                return Ok(());
            }
            if offset + count as u64 > limit {
                let (limit, declared) = (size(limit), size(declared));
                return Err(self.refuse(&format!(
                    "expands to more than {limit}, but the database in it declares a size of only {declared}: use another backup"
                )));
            }
            target(&buffer[..count], offset)?;
            offset += count as u64;
            progress.advance(count as u64);
        }
    }

    fn damaged(&self, error: impl std::fmt::Display) -> Failure {
        self.refuse(&format!("cannot be decompressed ({error}): it may be damaged or incomplete"))
    }

    fn refuse(&self, problem: &str) -> Failure {
        Failure::error(format!("{}: the {} file {problem}", self.path.display(), self.format.name()))
    }
}

/// A database to read: the given file or, if that is compressed, a temporary copy.
pub(crate) struct Decompressed {
    pub path: PathBuf,
    /// The copy is an unnamed file, so it disappears even if the process is killed.
    _copy: Option<std::fs::File>,
}

impl Decompressed {
    pub fn open(path: &Path) -> Result<Self, Failure> {
        let disk = files::disk();
        // Ignore errors here: opening the database reports them later with etcd's messages.
        let file = disk.open(path, OpenMode::Read).ok().filter(|_| path.is_file());
        let Some(compressed) = file.map_or(Ok(None), |file| Compressed::detect(path, &file))? else {
            return Ok(Self { path: path.to_owned(), _copy: None });
        };
        let dir = files::temporary_dir(&disk.parent_of(path));
        // The name is removed at once. `tempfile_in` would fail where `O_TMPFILE` is forbidden.
        let named =
            tempfile::NamedTempFile::new_in(&dir).map_err(refused("create a temporary file in", &dir))?;
        let copy = named.into_file();
        let path = env::platform::descriptor_path(&copy);
        let target = disk.open(&path, OpenMode::ReadWrite).map_err(refused("open", &path))?;
        compressed.decompress(&*target, &dir)?;
        Ok(Self { path, _copy: Some(copy) })
    }
}

fn head(content: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    content.take(HEAD_BYTES).read_to_end(&mut head)?;
    Ok(head)
}

fn is_tar(head: &[u8]) -> bool {
    head.get(TAR_MAGIC_OFFSET..).is_some_and(|rest| rest.starts_with(b"ustar"))
}

/// Returns the free space including the blocks reserved for root, or `None` if the file system does not report it.
fn free_bytes(dir: &Path) -> Option<u64> {
    let stats = rustix::fs::statvfs(dir).ok().filter(|stats| stats.f_blocks > 0)?;
    Some(stats.f_bfree.saturating_mul(stats.f_frsize))
}

/// Reads a [`File`] as a stream.
struct Reader<'a> {
    file: &'a dyn File,
    position: u64,
}

impl<'a> Reader<'a> {
    fn new(file: &'a Arc<dyn File>) -> Self {
        Self { file: &**file, position: 0 }
    }
}

impl Read for Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.position)?;
        self.position += count as u64;
        Ok(count)
    }
}

impl Seek for Reader<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::Current(distance) => self.position.checked_add_signed(distance),
            SeekFrom::End(distance) => self.file.len()?.checked_add_signed(distance),
        };
        let valid = position.filter(|position| i64::try_from(*position).is_ok());
        self.position = valid.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::test_files::{gzip, snapshot, zip};

    fn decompress(bytes: &[u8]) -> Result<Vec<u8>, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("packed");
        std::fs::write(&path, bytes).unwrap();
        let opened = Decompressed::open(&path).map_err(|failure| failure.text.unwrap())?;
        Ok(std::fs::read(&opened.path).unwrap())
    }

    #[test]
    fn supported_formats_give_the_snapshot() {
        let whole = snapshot();
        let (first, second) = whole.split_at(5000);
        for bytes in [
            whole.clone(),
            gzip(&whole),
            [gzip(first), gzip(second)].concat(),
            zip(&[("etc/kubernetes/state.rkestate", b"{}"), ("backup/snapshot", &whole)]),
            zstd::encode_all(&whole[..], 1).unwrap(),
        ] {
            assert!(decompress(&bytes).unwrap() == whole);
        }
    }

    #[test]
    fn unusable_archives_are_explained() {
        let whole = snapshot();
        let tar = [&[b'x'; TAR_MAGIC_OFFSET][..], b"ustar", &[0; 1000]].concat();
        let mut huge = Meta::parse(&whole).unwrap();
        huge.high_water = 1 << 48;
        let zeros = zstd::encode_all(io::repeat(0).take(max_file_bytes(0) + (1 << 20)), 1).unwrap();
        for (bytes, expected) in [
            (gzip(&whole)[..3000].to_vec(), "the gzip file cannot be decompressed"),
            (zip(&[("a", &whole)])[..3000].to_vec(), "the zip file cannot be decompressed"),
            (gzip(b"text"), "does not contain an etcd snapshot"),
            (zip(&[]), "does not contain an etcd snapshot"),
            (zip(&[("a", &whole), ("b", &whole)]), "contains 2 snapshots"),
            (gzip(&tar), "contains a tar archive"),
            (tar, "is a tar archive"),
            (b"\xfd7zXZ\0".to_vec(), "xz -dk"),
            (gzip(&huge.page(0)), "has only"),
            ([zstd::encode_all(&whole[..], 1).unwrap(), zeros].concat(), "expands to more than"),
        ] {
            let error = decompress(&bytes).map(|bytes| bytes.len()).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_zip_file_with_many_entries_is_not_read_again_for_each() {
        let bytes_read = || {
            let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
            counters.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap()
        };
        let names: Vec<_> = (0..4000).map(|number| number.to_string()).collect();
        let archive = zip(&names.iter().map(|name| (name.as_str(), &b""[..])).collect::<Vec<_>>());

        let before = bytes_read();
        assert!(decompress(&archive).unwrap_err().contains("does not contain an etcd snapshot"));
        assert!(bytes_read() - before < names.len() as u64 * (32 << 10));
    }

    #[test]
    fn a_damaged_archive_never_gives_other_data() {
        let whole = snapshot();
        let archives = [gzip(&whole), zip(&[("snapshot", &whole)])];
        let config = ProptestConfig {
            cases: 64,
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        };
        // Corrupt a byte near either end, where the headers are. The magic number stays intact.
        proptest!(config, |(kind in 0..2_usize, distance in 4..120_usize, from_end: bool, mask in 1..=255_u8)| {
            let mut bytes = archives[kind].clone();
            let position = if from_end { bytes.len() + 3 - distance } else { distance };
            bytes[position] ^= mask;
            prop_assert!(decompress(&bytes).ok().is_none_or(|found| found == whole));
        });
    }
}

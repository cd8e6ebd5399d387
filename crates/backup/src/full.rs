//! The format of a full backup: a compressed snapshot file, as `etcdctl snapshot save` writes it.
//!
//! ```text
//! zstd( database ‖ sha256 of the database ), optionally encrypted with `age`
//! ```
//! `age -d` and `zstd -d` therefore yield a file for `etcdutl snapshot restore`, both retcd's and upstream's.
//!
//! A few bytes of zstd can expand to fill any disk, so packing and unpacking both enforce a [`SizeLimit`].

use std::io::{self, BufReader, Read, Write};

use aws_lc_rs::digest::{self, SHA256};
use bolt::format::{MIN_PAGE_SIZE, Meta};

use crate::age::AgeError;
use crate::background_writer::BackgroundWriter;

const DIGEST_LEN: usize = 32;
/// Bytes read from the database at once.
const READ_LEN: usize = 1 << 20;
/// The zstd level of full backups. It is slightly slower than the fastest level, and its output is about 10% smaller.
const COMPRESSION_LEVEL: i32 = 3;

/// The allowance for preallocated space in a copy of `member/snap/db`.
const PREALLOCATED_BYTES: u64 = 128 << 20;
/// The start of a database that holds both meta pages, for the page size of any common platform.
const HEAD_LEN: usize = 128 << 10;

/// Returns the maximum size of a database file whose meta page declares `declared` bytes.
pub fn max_file_bytes(declared: u64) -> u64 {
    declared.saturating_mul(2).saturating_add(PREALLOCATED_BYTES)
}

/// Compares the length of a database with the size that its meta pages declare.
#[derive(Default)]
struct SizeLimit {
    head: Vec<u8>,
    len: u64,
    declared: u64,
}

impl SizeLimit {
    /// Counts the next bytes of the database, and fails if they exceed the limit.
    fn admit(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.head.len() < HEAD_LEN {
            self.head.extend_from_slice(&bytes[..bytes.len().min(HEAD_LEN - self.head.len())]);
            self.declared = declared_bytes(&self.head);
        }

        self.len += bytes.len() as u64;
        if self.len > max_file_bytes(self.declared) {
            let text =
                format!("the database is far larger than the {} bytes that it declares", self.declared);
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        Ok(())
    }
}

/// Returns the larger size that the meta pages declare. In a copied file, either of them may be outdated or torn.
fn declared_bytes(head: &[u8]) -> u64 {
    let page_sizes = (MIN_PAGE_SIZE.ilog2()..HEAD_LEN.ilog2()).map(|exponent| 1_usize << exponent);
    let metas = page_sizes.chain([0]).filter_map(|offset| Meta::parse(head.get(offset..)?).ok());
    metas.map(|meta| meta.high_water * u64::from(meta.page_size)).max().unwrap_or_default()
}

/// A reader that turns a database into a full backup as it is read.
pub struct Packed<R: Read>(zstd::stream::read::Encoder<'static, BufReader<WithChecksum<R>>>);

impl<R: Read> Packed<R> {
    /// Wraps a reader of the database file.
    ///
    /// # Errors
    /// The compressor cannot be allocated.
    pub fn new(database: R) -> io::Result<Self> {
        let hasher = Some(digest::Context::new(&SHA256));
        let signed = WithChecksum { database, limit: SizeLimit::default(), hasher, digest: Vec::new() };
        let mut encoder = zstd::stream::read::Encoder::with_buffer(
            BufReader::with_capacity(READ_LEN, signed),
            COMPRESSION_LEVEL,
        )?;
        // Lets a restore detect corruption during decompression, before the final SHA-256 check.
        encoder.include_checksum(true)?;
        Ok(Self(encoder))
    }
}

impl<R: Read> Read for Packed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

/// A reader that appends the SHA-256 of its input.
struct WithChecksum<R> {
    database: R,
    limit: SizeLimit,
    /// `None` after the end of the database.
    hasher: Option<digest::Context>,
    /// The bytes of the checksum that have not been read yet.
    digest: Vec<u8>,
}

impl<R: Read> Read for WithChecksum<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Some(hasher) = &mut self.hasher {
            let count = self.database.read(buffer)?;
            if count > 0 || buffer.is_empty() {
                self.limit.admit(&buffer[..count])?;
                hasher.update(&buffer[..count]);
                return Ok(count);
            }
            self.digest =
                self.hasher.take().map_or_else(Vec::new, |hasher| hasher.finish().as_ref().to_vec());
        }
        let count = self.digest.len().min(buffer.len());
        buffer[..count].copy_from_slice(&self.digest[..count]);
        self.digest.drain(..count);
        Ok(count)
    }
}

/// Why a full backup cannot be unpacked.
#[derive(Debug, thiserror::Error)]
pub enum UnpackError {
    /// Decompression failed, or the database cannot be written.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The backup cannot be decrypted.
    #[error(transparent)]
    Age(#[from] AgeError),
    /// The backup was truncated or modified.
    #[error("the full backup is damaged: its sha256 checksum does not match")]
    Damaged,
}

/// Decompresses a full backup as its bytes arrive, and writes the database.
pub struct Unpack<W: Write>(zstd::stream::write::Decoder<'static, Verified<W>>);

impl<W: Write> Unpack<W> {
    /// Creates an unpacker that writes to `database`.
    ///
    /// # Errors
    /// The decompressor or the thread that computes the checksum cannot be created.
    pub fn new(database: W) -> io::Result<Self> {
        let hasher = BackgroundWriter::start("restore-hash", Hasher(digest::Context::new(&SHA256)))?;
        let verified = Verified { database, limit: SizeLimit::default(), hasher, held: Vec::new() };
        Ok(Self(zstd::stream::write::Decoder::new(verified)?))
    }

    /// Adds the next bytes of the backup.
    ///
    /// # Errors
    /// The bytes are damaged, or the database cannot be written.
    pub fn push(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all(bytes)
    }

    /// Returns the underlying writer.
    pub fn get_ref(&self) -> &W {
        &self.0.get_ref().database
    }

    /// Verifies the checksum, and returns the underlying writer.
    ///
    /// # Errors
    /// The backup is incomplete or damaged.
    pub fn finish(mut self) -> Result<W, UnpackError> {
        self.0.flush()?;
        let Verified { database, hasher, held, .. } = self.0.into_inner();
        match held == hasher.finish()?.0.finish().as_ref() {
            true => Ok(database),
            false => Err(UnpackError::Damaged),
        }
    }
}

/// A writer that hashes and forwards its input, except for the trailing checksum, which it holds back.
struct Verified<W> {
    database: W,
    limit: SizeLimit,
    hasher: BackgroundWriter<Hasher>,
    held: Vec<u8>,
}

impl<W: Write> Verified<W> {
    fn pass(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.limit.admit(bytes)?;
        self.hasher.write_all(bytes)?;
        self.database.write_all(bytes)
    }
}

impl<W: Write> Write for Verified<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let known = (self.held.len() + bytes.len()).saturating_sub(DIGEST_LEN);
        let from_held = known.min(self.held.len());
        let held: Vec<u8> = self.held.drain(..from_held).collect();
        self.pass(&held)?;
        let (passed, kept) = bytes.split_at(known - from_held);
        self.pass(passed)?;
        self.held.extend_from_slice(kept);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.database.flush()
    }
}

struct Hasher(digest::Context);

impl Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn pack(database: &[u8]) -> Vec<u8> {
        let mut packed = Vec::new();
        Packed::new(database).unwrap().read_to_end(&mut packed).unwrap();
        packed
    }

    fn unpack(packed: &[u8], piece: usize) -> Result<Vec<u8>, UnpackError> {
        let mut unpack = Unpack::new(Vec::new())?;
        for piece in packed.chunks(piece) {
            unpack.push(piece)?;
        }
        unpack.finish()
    }

    proptest! {
        #[test]
        fn a_full_backup_round_trips_and_damage_is_detected(
            database in prop::collection::vec(any::<u8>(), 0..5000), piece in 1..700_usize,
            position in any::<prop::sample::Index>(), change in 1..=255_u8
        ) {
            let mut packed = pack(&database);
            prop_assert_eq!(&unpack(&packed, piece).unwrap(), &database);
            let position = position.index(packed.len());
            // Some bits of a zstd frame header do not affect the output.
            let is_noticed = |packed: &[u8]| unpack(packed, piece).map_or(true, |found| found == database);
            prop_assert!(is_noticed(&packed[..position]), "cut at {}", position);
            packed[position] ^= change;
            prop_assert!(is_noticed(&packed), "byte {}", position);
        }
    }

    #[test]
    fn a_database_may_not_grow_far_beyond_its_declared_size() {
        let meta = |pages| {
            Meta { page_size: 4096, root: 2, root_sequence: 0, freelist: 3, high_water: pages, txid: 1 }
                .page(0)
        };
        let zeros = vec![0; 1 << 20];
        let admitted_mib = |head: &[u8]| {
            let mut limit = SizeLimit::default();
            head.chunks(1000).for_each(|piece| limit.admit(piece).unwrap());
            (0..).take_while(|_| limit.admit(&zeros).is_ok()).count()
        };

        assert_eq!(admitted_mib(b"no database"), 127);
        assert_eq!(admitted_mib(&[meta(256), meta(256)].concat()), 129);
        assert_eq!(admitted_mib(&[meta(256), meta(25_600)].concat()), 327);
        assert_eq!(admitted_mib(&[vec![0; 4096], meta(25_600)].concat()), 327);
    }

    #[test]
    fn neither_packing_nor_unpacking_passes_the_limit() {
        let endless = Packed::new(io::repeat(0)).unwrap().read_to_end(&mut Vec::new());
        assert!(endless.unwrap_err().to_string().contains("far larger"));

        let bomb = zstd::encode_all(&vec![0; 1 << 20][..], 1).unwrap().repeat(100_000);
        let unpacked = Unpack::new(io::sink()).unwrap().push(&bomb);
        assert!(unpacked.unwrap_err().to_string().contains("far larger"));
    }

    #[test]
    fn unpacked_it_is_a_snapshot_file() {
        let unpacked = zstd::stream::decode_all(&pack(b"database")[..]).unwrap();
        let digest = digest::digest(&SHA256, b"database").as_ref().to_vec();
        assert_eq!(unpacked, [&b"database"[..], &digest[..]].concat());
    }
}

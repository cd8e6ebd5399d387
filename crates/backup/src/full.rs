//! The format of a full backup: a compressed snapshot file, as `etcdctl snapshot save` writes it.
//!
//! ```text
//! zstd( database ‖ sha256 of the database ), optionally encrypted with `age`
//! ```
//! `age -d` and `zstd -d` therefore yield a file for `etcdutl snapshot restore`, both retcd's and upstream's.

use std::io::{self, BufReader, Read, Write};

use aws_lc_rs::digest::{self, SHA256};

use crate::age::AgeError;
use crate::background_writer::BackgroundWriter;

const DIGEST_LEN: usize = 32;
/// Bytes read from the database at once.
const READ_LEN: usize = 1 << 20;
/// The zstd level of full backups. It is slightly slower than the fastest level, and its output is about 10% smaller.
const COMPRESSION_LEVEL: i32 = 3;

/// A reader that turns a database into a full backup as it is read.
pub struct Packed<R: Read>(zstd::stream::read::Encoder<'static, BufReader<WithChecksum<R>>>);

impl<R: Read> Packed<R> {
    /// Wraps a reader of the database file.
    ///
    /// # Errors
    /// The compressor cannot be allocated.
    pub fn new(database: R) -> io::Result<Self> {
        let signed =
            WithChecksum { database, hasher: Some(digest::Context::new(&SHA256)), digest: Vec::new() };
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
        let verified = Verified { database, hasher, held: Vec::new() };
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
    hasher: BackgroundWriter<Hasher>,
    held: Vec<u8>,
}

impl<W: Write> Verified<W> {
    fn pass(&mut self, bytes: &[u8]) -> io::Result<()> {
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
    fn unpacked_it_is_a_snapshot_file() {
        let unpacked = zstd::stream::decode_all(&pack(b"database")[..]).unwrap();
        let digest = digest::digest(&SHA256, b"database").as_ref().to_vec();
        assert_eq!(unpacked, [&b"database"[..], &digest[..]].concat());
    }
}

//! The CRC-32C of many short pieces, such as all keys and values of a database.
//!
//! The `crc32c` crate reaches its full speed only from 768 bytes, and most records are shorter.

use crc_fast::{CrcAlgorithm, Digest};

/// Computes the CRC-32C of the concatenation of all pieces that it is given.
#[derive(Clone, Debug)]
pub struct RecordCrc(Box<Digest>);

impl Default for RecordCrc {
    fn default() -> Self {
        Self(Box::new(Digest::new(CrcAlgorithm::Crc32Iscsi)))
    }
}

impl RecordCrc {
    /// Appends a piece.
    #[inline]
    pub fn update(&mut self, piece: &[u8]) {
        self.0.update(piece);
    }

    /// Returns the CRC of all pieces so far.
    pub fn finish(&self) -> u32 {
        self.0.finalize() as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_of_the_pieces_does_not_matter() {
        let bytes: Vec<u8> = (0..20_000).map(|index| (index % 251) as u8).collect();

        for size in [1, 17, 255, 256, 257, 500, 9000] {
            let mut crc = RecordCrc::default();
            let mut expected = 0;
            for piece in bytes.chunks(size) {
                crc.update(piece);
                crc.update(&[]);
                expected = crc32c::crc32c_append(expected, piece);
                assert_eq!(crc.finish(), expected, "pieces of {size} bytes");
            }
        }
    }
}

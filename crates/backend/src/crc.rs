//! The CRC-32C of many short pieces, such as all keys and values of a database.
//!
//! The processor's CRC instruction reaches its full speed only on three independent parts of the input at once. The
//! `crc32c` crate splits its input that way in units of 768 bytes, and most records are shorter. Copying them into a
//! block first costs less than computing their CRC one by one.

/// A multiple of the `crc32c` crate's unit that stays in the first-level cache.
const BLOCK_BYTES: usize = 4 * 768;

/// Computes the CRC-32C of the concatenation of all pieces that it is given.
#[derive(Clone, Debug, Default)]
pub struct BufferedCrc {
    /// The CRC of the bytes before `pending`.
    crc: u32,
    /// The start of the next block.
    pending: Vec<u8>,
}

impl BufferedCrc {
    /// Appends a piece.
    #[inline]
    pub fn update(&mut self, piece: &[u8]) {
        let Some((head, rest)) = piece.split_at_checked(BLOCK_BYTES - self.pending.len()) else {
            self.pending.extend_from_slice(piece);
            return;
        };
        let (blocks, tail) = rest.split_at(rest.len() - rest.len() % BLOCK_BYTES);

        self.pending.extend_from_slice(head);
        self.crc = crc32c::crc32c_append(self.finish(), blocks);

        self.pending.clear();
        self.pending.extend_from_slice(tail);
    }

    /// Returns the CRC of all pieces so far.
    pub fn finish(&self) -> u32 {
        crc32c::crc32c_append(self.crc, &self.pending)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_of_the_pieces_does_not_matter() {
        let bytes: Vec<u8> = (0..7 * BLOCK_BYTES).map(|index| (index % 251) as u8).collect();

        for size in [1, 17, 500, BLOCK_BYTES - 1, BLOCK_BYTES, BLOCK_BYTES + 1, 3 * BLOCK_BYTES + 5] {
            let mut crc = BufferedCrc::default();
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

//! Reads the records of a damaged WAL segment. Where `wal` stops at the first bad record, this module continues after it.
//!
//! The checksum is rolling, but every record stores its value. A record can therefore be verified as long as the header
//! of the record before it is readable. After a destroyed region, the first well-formed frame only provides that value,
//! and reading resumes with the second. No record is returned unless its checksum matches.
//!
//! A single flipped bit is corrected: in the header by trying each bit, and in the data by locating it with the checksum.

use std::ops::Range;

use types::{HardState, varint};
use wal::WalSnapshot;
use wal::format::{
    FRAME_HEADER_LEN, RecordKind, decode_entry, decode_hard_state, decode_wal_snapshot, is_torn,
    length_field, parse_length_field,
};

/// The length field and the longest possible type, checksum and data length of a record.
const MAX_HEADER_BYTES: usize = FRAME_HEADER_LEN + 14;
/// Longer records are not corrected. At this length, one in 2048 records with arbitrary damage would look as if one bit
/// had flipped. The chance falls in proportion to the length.
const MAX_CORRECTED_BYTES: usize = 256 << 10;
/// Up to this length, that chance is below one in 100,000, and a correction is not reported as a doubt.
const MAX_CERTAIN_BYTES: usize = 4096;
/// The number of records per segment for which a correction is tried. It bounds the work.
const MAX_CORRECTIONS: usize = 64;
/// The end of the CRC record that starts a segment, and so the offset of the metadata record.
const METADATA_OFFSET: usize = 16;

/// What a segment holds at some position.
pub enum Found {
    /// An entry, the place of its encoded form, and the checksum of only those bytes.
    Entry {
        entry: types::Entry,
        data: Range<usize>,
        crc: u32,
        is_corrected: bool,
    },
    State(HardState),
    Snapshot(WalSnapshot),
    /// A bit was corrected in the frame at this offset. The frame's record follows.
    Corrected {
        offset: usize,
        is_certain: bool,
    },
    /// These bytes could not be read.
    Damage(Range<usize>),
}

/// A frame whose length field agrees with the lengths in its record.
struct Frame {
    kind: RecordKind,
    crc: u32,
    data: Range<usize>,
    end: usize,
}

impl Frame {
    /// Parses a frame in constant time. `wal`'s decoder skips unknown fields, so that garbage could keep it busy for the
    /// whole claimed length at every offset. No release of etcd writes such fields.
    fn parse(segment: &[u8], offset: usize) -> Option<Self> {
        let (field, rest) = segment.get(offset..)?.split_first_chunk::<FRAME_HEADER_LEN>()?;
        let len = usize::try_from(parse_length_field(i64::from_le_bytes(*field)).0).ok()?;
        let (expected, padding) = length_field(len);
        let mut record =
            rest.get(..len + padding).filter(|_| expected.to_le_bytes() == *field)?.get(..len)?;
        let mut number = |tag: u8| match record.split_first() {
            Some((found, rest)) if *found == tag => {
                let (number, rest) = varint::decode(rest).ok()?;
                record = rest;
                Some(number)
            }
            _ => Some(0),
        };
        let (kind, crc, data_len) = (number(0x08)?, number(0x10)?, number(0x1a)?);
        let data_end = offset + FRAME_HEADER_LEN + len;
        (data_len == record.len() as u64).then_some(Self {
            kind: RecordKind::from_number(kind)?,
            crc: crc.try_into().ok()?,
            data: data_end - record.len()..data_end,
            end: data_end + padding,
        })
    }
}

/// Returns the frame at `offset` and its content, if it is valid after a record with the checksum `crc`. The checksum
/// does not cover the record type, so the content must also fit the type.
fn verify(segment: &[u8], offset: usize, crc: u32) -> Option<(Frame, Option<Found>)> {
    let frame = Frame::parse(segment, offset)?;
    let data = &segment[frame.data.clone()];
    let found = match frame.kind {
        RecordKind::Crc => return (offset == 0 && data.is_empty()).then_some((frame, None)),
        _ if data.is_empty() || crc32c::crc32c_append(crc, data) != frame.crc => return None,
        RecordKind::Metadata => return (offset <= METADATA_OFFSET).then_some((frame, None)),
        _ if offset == METADATA_OFFSET => return None,
        RecordKind::Entry => Found::Entry {
            entry: decode_entry(data).ok()?,
            data: frame.data.clone(),
            crc: crc32c::crc32c(data),
            is_corrected: false,
        },
        RecordKind::State => Found::State(decode_hard_state(data).ok()?),
        RecordKind::Snapshot => Found::Snapshot(decode_wal_snapshot(data).ok()?),
    };
    Some((frame, Some(found)))
}

/// Flips the one bit that makes the frame at `offset` valid, if there is one.
fn correct(segment: &mut [u8], offset: usize, crc: u32) -> Option<(Frame, Option<Found>)> {
    let in_data = Frame::parse(segment, offset).and_then(|frame| {
        let data = &segment[frame.data.clone()];
        // A zeroed sector is not a flipped bit. Short pieces of zeros at either end of the data are common, however.
        let is_zeroed = data.len() > 1024 && is_torn(&data[512..data.len() - 512], frame.data.start as u64);
        if data.len() > MAX_CORRECTED_BYTES || is_zeroed {
            return None;
        }
        Some(
            8 * frame.data.start
                + bolt::flipped_bit(crc32c::crc32c_append(crc, data) ^ frame.crc, data.len())?,
        )
    });
    let in_header = 8 * offset..8 * (offset + MAX_HEADER_BYTES).min(segment.len());
    in_header.chain(in_data).find_map(|bit| {
        segment[bit / 8] ^= 1 << (bit % 8);
        let verified = verify(segment, offset, crc);
        if verified.is_none() {
            segment[bit / 8] ^= 1 << (bit % 8);
        }
        verified
    })
}

/// Returns the length of a segment without the zeros at its end, which are often most of its 64 MB.
fn end_of_data(segment: &[u8]) -> usize {
    const ZEROS: [u8; 4096] = [0; 4096];
    let blocks = segment.rchunks_exact(ZEROS.len()).take_while(|block| *block == ZEROS).count();
    let rest = &segment[..segment.len() - blocks * ZEROS.len()];
    rest.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

/// Passes the contents of a segment to `visit`, and returns the offset at which they end. Corrections change `segment`.
pub fn scan(segment: &mut [u8], mut visit: impl FnMut(Found)) -> usize {
    let end = end_of_data(segment);
    let (mut offset, mut crc, mut corrections) = (0, 0, 0);
    let mut damaged_from = None;
    while offset < end {
        let mut verified = verify(segment, offset, crc);
        if verified.is_none() && damaged_from.is_none() && corrections < MAX_CORRECTIONS {
            corrections += 1;
            verified = correct(segment, offset, crc);
            if let Some((frame, found)) = &mut verified {
                visit(Found::Corrected { offset, is_certain: frame.data.len() <= MAX_CERTAIN_BYTES });
                if let Some(Found::Entry { is_corrected, .. }) = found {
                    *is_corrected = true;
                }
            }
        }
        match verified {
            Some((frame, found)) => {
                let damage = damaged_from.take().map(|start| Found::Damage(start..offset));
                damage.into_iter().chain(found).for_each(&mut visit);
                (offset, crc) = (frame.end, frame.crc);
            }
            None => {
                damaged_from.get_or_insert(offset);
                let frame = Frame::parse(segment, offset);
                (offset, crc) =
                    frame.map_or((offset + FRAME_HEADER_LEN, crc), |frame| (frame.end, frame.crc));
            }
        }
    }
    if let Some(start) = damaged_from {
        visit(Found::Damage(start..end));
    }
    offset
}

#[cfg(test)]
mod tests {
    use types::{Entry, EntryKind};
    use wal::format::Encoder;

    use super::*;

    fn segment(entries: u64, data_len: usize) -> Vec<u8> {
        let mut encoder = Encoder::new(0);
        encoder.crc_record();
        encoder.metadata(b"\x08\x01\x10\x02");
        for index in 1..=entries {
            let data = vec![index as u8; data_len].into();
            encoder.entry(&Entry { index, term: 2, kind: EntryKind::Normal, data });
            encoder.state(&HardState { term: 2, vote: 7, commit: index });
        }
        encoder.bytes().to_vec()
    }

    /// Returns the entries, and the number of damaged regions.
    fn read(mut segment: Vec<u8>) -> (Vec<Entry>, usize) {
        let (mut entries, mut regions) = (Vec::new(), 0);
        scan(&mut segment, |found| match found {
            Found::Entry { entry, .. } => entries.push(entry),
            Found::Damage(_) => regions += 1,
            _ => {}
        });
        (entries, regions)
    }

    #[test]
    fn no_single_flipped_bit_loses_or_changes_an_entry() {
        let sound = segment(4, 21);
        let (expected, regions) = read(sound.clone());
        assert_eq!((expected.len(), regions), (4, 0));
        for bit in 0..8 * sound.len() {
            let mut damaged = sound.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(read(damaged).0, expected, "bit {bit}");
        }
    }

    #[test]
    fn reading_resumes_after_a_zeroed_sector() {
        let sound = segment(40, 200);
        let (all, _) = read(sound.clone());
        for sector in 0..sound.len() / 512 {
            let mut damaged = sound.clone();
            damaged[512 * sector..][..512].fill(0);
            let (entries, regions) = read(damaged);
            assert!(entries.iter().all(|entry| all.contains(entry)), "sector {sector}");
            assert!(entries.len() >= 36 && regions == 1, "sector {sector}: {} entries", entries.len());
        }
    }
}

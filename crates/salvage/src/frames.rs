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

/// The protobuf tags of a record's type, checksum and data.
const TYPE_TAG: u8 = 0x08;
const CRC_TAG: u8 = 0x10;
const DATA_TAG: u8 = 0x1a;
const SECTOR_BYTES: usize = 512;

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
        if expected.to_le_bytes() != *field || rest.len() < len + padding {
            return None;
        }

        let mut record = &rest[..len];
        let kind = RecordKind::from_number(take_field(&mut record, TYPE_TAG)?)?;
        let crc = take_field(&mut record, CRC_TAG)?.try_into().ok()?;
        if take_field(&mut record, DATA_TAG)? != record.len() as u64 {
            return None;
        }

        let data_end = offset + FRAME_HEADER_LEN + len;
        Some(Self { kind, crc, data: data_end - record.len()..data_end, end: data_end + padding })
    }
}

/// Removes a tag and its varint from the front of `record`. As in protobuf, an absent field is 0.
fn take_field(record: &mut &[u8], tag: u8) -> Option<u64> {
    let Some(rest) = record.strip_prefix(&[tag]) else { return Some(0) };
    let (number, rest) = varint::decode(rest).ok()?;
    *record = rest;
    Some(number)
}

/// A frame whose checksum matches.
struct Verified {
    frame: Frame,
    /// `None` for the two records that start a segment.
    content: Option<Found>,
}

/// Returns the frame at `offset` and its content, if it is valid after a record with the checksum `crc`. The checksum
/// does not cover the record type, so the content must also fit the type.
fn verify(segment: &[u8], offset: usize, crc: u32) -> Option<Verified> {
    let frame = Frame::parse(segment, offset)?;
    let data = &segment[frame.data.clone()];

    let matches_checksum = || !data.is_empty() && crc32c::crc32c_append(crc, data) == frame.crc;
    let is_valid = match frame.kind {
        RecordKind::Crc => offset == 0 && data.is_empty(),
        RecordKind::Metadata => offset <= METADATA_OFFSET && matches_checksum(),
        RecordKind::Entry | RecordKind::State | RecordKind::Snapshot => {
            offset != METADATA_OFFSET && matches_checksum()
        }
    };
    if !is_valid {
        return None;
    }

    let content = match frame.kind {
        RecordKind::Crc | RecordKind::Metadata => None,
        RecordKind::Entry => Some(Found::Entry {
            entry: decode_entry(data).ok()?,
            data: frame.data.clone(),
            crc: crc32c::crc32c(data),
            is_corrected: false,
        }),
        RecordKind::State => Some(Found::State(decode_hard_state(data).ok()?)),
        RecordKind::Snapshot => Some(Found::Snapshot(decode_wal_snapshot(data).ok()?)),
    };
    Some(Verified { frame, content })
}

/// Flips the one bit that makes the frame at `offset` valid, if there is one.
fn correct(segment: &mut [u8], offset: usize, crc: u32) -> Option<Verified> {
    let flip = |segment: &mut [u8], bit: usize| segment[bit / 8] ^= 1 << (bit % 8);
    let in_header = 8 * offset..8 * (offset + MAX_HEADER_BYTES).min(segment.len());

    for bit in in_header.chain(flipped_data_bit(segment, offset, crc)) {
        flip(segment, bit);
        if let Some(mut verified) = verify(segment, offset, crc) {
            if let Some(Found::Entry { is_corrected, .. }) = &mut verified.content {
                *is_corrected = true;
            }
            return Some(verified);
        }
        flip(segment, bit);
    }
    None
}

/// Returns the position in the segment of the data bit that explains the wrong checksum of the frame at `offset`.
fn flipped_data_bit(segment: &[u8], offset: usize, crc: u32) -> Option<usize> {
    let frame = Frame::parse(segment, offset)?;
    let data = &segment[frame.data.clone()];

    // A zeroed sector is not a flipped bit. Short pieces of zeros at either end of the data are common, however.
    let is_zeroed = data.len() > 2 * SECTOR_BYTES
        && is_torn(&data[SECTOR_BYTES..data.len() - SECTOR_BYTES], frame.data.start as u64);
    if data.len() > MAX_CORRECTED_BYTES || is_zeroed {
        return None;
    }

    let bit = bolt::flipped_bit(crc32c::crc32c_append(crc, data) ^ frame.crc, data.len())?;
    Some(8 * frame.data.start + bit)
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
    let mut offset = 0;
    let mut crc = 0;
    let mut corrections = 0;
    let mut damaged_from = None;

    while offset < end {
        let mut verified = verify(segment, offset, crc);
        if verified.is_none() && damaged_from.is_none() && corrections < MAX_CORRECTIONS {
            corrections += 1;
            verified = correct(segment, offset, crc);
            if let Some(Verified { frame, .. }) = &verified {
                visit(Found::Corrected { offset, is_certain: frame.data.len() <= MAX_CERTAIN_BYTES });
            }
        }

        let frame = match verified {
            Some(Verified { frame, content }) => {
                if let Some(start) = damaged_from.take() {
                    visit(Found::Damage(start..offset));
                }
                if let Some(content) = content {
                    visit(content);
                }
                Some(frame)
            }
            None => {
                damaged_from.get_or_insert(offset);
                // A frame that is merely well-formed still provides the checksum for the next one.
                Frame::parse(segment, offset)
            }
        };

        match frame {
            Some(frame) => {
                assert!(frame.end > offset, "the scan must advance");
                offset = frame.end;
                crc = frame.crc;
            }
            None => offset += FRAME_HEADER_LEN,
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
        let mut entries = Vec::new();
        let mut regions = 0;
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

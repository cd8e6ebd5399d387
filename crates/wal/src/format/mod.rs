//! The WAL's binary format: frames, records and the rolling checksum. This module can be used without a WAL directory.
//!
//! ```text
//! frame:   length field  i64le   low 56 bits: length of the record without padding
//!                                top byte:    0, or 0x80 | padding (1..=7)
//!          record        walpb.Record
//!          padding       zeros up to a multiple of 8
//!
//! Record { type = 1: i64, crc = 2: u32, data = 3: bytes }        data is absent in crc records
//!
//! type 1  metadata    etcdserverpb.Metadata, kept as bytes
//!      2  entry       raftpb.Entry
//!      3  state       raftpb.HardState
//!      4  crc         the rolling checksum at the end of the previous segment
//!      5  snapshot    walpb.Snapshot
//! ```
//!
//! - Frames are 8-byte aligned, so a length field never straddles a 512-byte sector.
//! - A segment starts with one CRC record and one metadata record, and contains no others of these types. The checksum
//!   does not cover the record type, so readers check that each record's position and fields fit its type.
//! - A length field of zero marks the end of the records, because preallocated space is zero.
//! - The checksum is a rolling CRC-32C over the `data` of all records. Each record stores the value that includes its
//!   own data. The CRC record at the start of a segment stores the value so far, so that a reader can start there.
//! - All scalars are written even if they are zero, as in etcd 3.5 and 3.6. Readers also accept absent scalars.
//!
//! **Source**: etcd `server/storage/wal/{encoder,decoder,wal}.go`, `raft/raftpb`.

mod decode;
mod encode;
mod scan;

pub use decode::{
    DecodeError, decode_entry, decode_hard_state, decode_metadata, decode_record, decode_wal_snapshot,
    entry_index,
};
pub(crate) use decode::{decode_raft_snapshot, decode_snapshot_envelope};
pub use encode::{
    Encoder, encode_conf_state, encode_entry, encode_hard_state, encode_metadata, encode_raft_snapshot,
    encode_snapshot_envelope, encode_wal_snapshot,
};
pub(crate) use scan::Bookmark;
pub use scan::{End, Records, Scan, ScanError, Source, read_records};

use types::LogPosition;
use types::raft::ConfState;

/// The size of a frame's length field.
pub const FRAME_HEADER_LEN: usize = 8;
/// The sector size, which is the granularity at which a write can be torn.
pub(crate) const SECTOR_LEN: u64 = 512;

/// Type of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RecordKind {
    /// The cluster and member id. Every segment starts with the same metadata.
    Metadata,
    /// A Raft log entry.
    Entry,
    /// The hard state: term, vote and commit index. The last such record takes effect.
    State,
    /// The initial value of the rolling checksum for this segment.
    Crc,
    /// Marks that a snapshot was taken or received at a given index.
    Snapshot,
}

impl RecordKind {
    /// Returns the type number that is stored on disk.
    pub const fn number(self) -> u8 {
        match self {
            Self::Metadata => 1,
            Self::Entry => 2,
            Self::State => 3,
            Self::Crc => 4,
            Self::Snapshot => 5,
        }
    }

    /// Converts a stored type number. Returns `None` if it is unknown.
    pub const fn from_number(number: u64) -> Option<Self> {
        Some(match number {
            1 => Self::Metadata,
            2 => Self::Entry,
            3 => Self::State,
            4 => Self::Crc,
            5 => Self::Snapshot,
            _ => return None,
        })
    }
}

/// A decoded record whose data is borrowed from the read buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// Type of the record.
    pub kind: RecordKind,
    /// The rolling checksum stored in the record.
    pub crc: u32,
    /// The payload, which is empty for CRC records.
    pub data: &'a [u8],
}

/// A snapshot record, which marks a position from which the WAL can be replayed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WalSnapshot {
    /// The last entry that the snapshot covers. Index 0 is the start of the WAL.
    pub position: LogPosition,
    /// The cluster configuration at that entry. It is absent at index 0 and in WALs written by etcd 3.4.
    pub conf_state: Option<ConfState>,
}

/// The payload of a metadata record, which identifies the owner of the WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// The id of the member that owns the WAL.
    pub member: types::MemberId,
    /// The id of the member's cluster.
    pub cluster: types::ClusterId,
}

/// Splits a length field into record length and padding, as upstream's reader does.
pub const fn parse_length_field(field: i64) -> (u64, u64) {
    let record_len = field as u64 & !(0xff << 56);
    let padding = if field < 0 { (field as u64 >> 56) & 7 } else { 0 };
    (record_len, padding)
}

/// Returns the length field and the padding length for a record of `record_len` bytes.
pub const fn length_field(record_len: usize) -> (u64, usize) {
    let padding = (8 - record_len % 8) % 8;
    let mark = if padding == 0 { 0 } else { 0x80 | padding as u64 };
    (record_len as u64 | mark << 56, padding)
}

/// Returns whether an invalid record looks like a torn write rather than other corruption. The record is split at the
/// file's sector boundaries, and counts as torn if at least one piece is all zeros. `body` is the record with its
/// padding, and `offset` is its position in the file.
pub fn is_torn(body: &[u8], offset: u64) -> bool {
    let first = ((SECTOR_LEN - offset % SECTOR_LEN) as usize).min(body.len());
    let (head, rest) = body.split_at(first);
    let zero = |piece: &[u8]| !piece.is_empty() && piece.iter().all(|byte| *byte == 0);
    zero(head) || rest.chunks(SECTOR_LEN as usize).any(zero)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn length_fields_carry_the_padding_in_the_top_byte() {
        assert_eq!(length_field(4).0.to_le_bytes(), [4, 0, 0, 0, 0, 0, 0, 0x84]);
        assert_eq!(length_field(8), (8, 0));
        for len in 1..40 {
            let (field, padding) = length_field(len);
            assert_eq!(parse_length_field(field as i64), (len as u64, padding as u64));
        }
    }

    #[test]
    fn a_piece_of_zeros_between_sector_boundaries_is_a_torn_write() {
        let mut body = vec![1; 1200];
        assert!(!is_torn(&body, 8));
        body[504..1016].fill(0);
        assert!(is_torn(&body, 8), "a whole sector");
        assert!(!is_torn(&body, 16), "zeros across a boundary, but no whole piece");
        let mut body = vec![0; 600];
        body[592..].fill(1);
        assert!(is_torn(&body, 8), "the first piece");
        assert!(!is_torn(&[], 8));
    }
}

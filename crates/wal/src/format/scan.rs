//! Reads the records of one segment in order, validating the frames and the rolling checksum.

use std::io;

use super::decode::own_record_len;
use super::{
    DecodeError, FRAME_HEADER_LEN, Record, RecordKind, SECTOR_LEN, decode_record, is_torn, parse_length_field,
};

/// The maximum length of the fields that precede the data of a record.
const MAX_RECORD_HEAD_LEN: usize = 24;

/// A source of bytes with positioned reads, such as a file or a slice.
pub trait Source {
    /// Returns the length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Whether there are no bytes.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Fills `buffer` from `offset` and returns the number of bytes read. A short read happens only at the end.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
}

impl Source for &[u8] {
    fn len(&self) -> io::Result<u64> {
        Ok(<[u8]>::len(self) as u64)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let rest = usize::try_from(offset).ok().and_then(|offset| self.get(offset..)).unwrap_or_default();
        let count = rest.len().min(buffer.len());
        buffer[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    }
}

impl Source for &dyn env::File {
    fn len(&self) -> io::Result<u64> {
        env::File::len(*self)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        env::File::read_at(*self, buffer, offset)
    }
}

impl Source for env::UncachedFile {
    fn len(&self) -> io::Result<u64> {
        self.size_bytes()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        Self::read_at(self, buffer, offset)
    }
}

/// The reason why the next record of a segment cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ScanError {
    /// The bytes could not be read.
    #[error("cannot be read")]
    Read(#[from] io::Error),
    /// An incomplete write: the frame extends past the end of the file, or the record contains a sector of zeros. This
    /// is only acceptable at the end of the last segment.
    #[error("the record is incomplete (torn write)")]
    Torn,
    /// The stored checksum does not match the data, and the record does not look torn.
    #[error("checksum mismatch (stored {stored:08x}, computed {computed:08x})")]
    Checksum {
        /// The checksum stored in the record.
        stored: u32,
        /// The checksum computed from the data.
        computed: u32,
    },
    /// The frame does not contain a valid `walpb.Record`.
    #[error("invalid WAL record: {0}")]
    Record(#[from] DecodeError),
    /// The record's type does not fit its position or contents. The checksum does not cover the type, so a corrupt type
    /// is detected by these rules:
    /// - A segment starts with a CRC record and a metadata record, and has no other records of these types.
    /// - Every record except the CRC record has data.
    #[error("the record type {found:?} does not fit the record's contents or its position in the segment")]
    Misplaced {
        /// The type stored in the record.
        found: RecordKind,
    },
}

/// The point at which a [`Scan`] stopped.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Bookmark {
    offset: u64,
    crc: u32,
    count: u64,
}

impl Bookmark {
    /// Returns the start of the next segment.
    pub(crate) fn next_segment(self) -> Self {
        Self { crc: self.crc, ..Self::default() }
    }
}

/// A reader of the records of one segment.
pub struct Scan<S> {
    source: S,
    source_len: u64,
    /// The offset of `buffer[0]` in the source.
    buffer_offset: u64,
    buffer: Vec<u8>,
    /// The number of valid bytes in `buffer`.
    filled: usize,
    /// The offset of the next frame in the source.
    offset: u64,
    crc: u32,
    /// The number of valid records read so far.
    count: u64,
}

impl<S: Source> Scan<S> {
    const READ_LEN: usize = 1 << 20;

    /// Creates a reader at the start of `source`. `crc` is the rolling checksum at the end of the previous segment, or
    /// 0 to accept any initial value.
    pub fn new(source: S, crc: u32) -> io::Result<Self> {
        let source_len = source.len()?;
        Ok(Self {
            source,
            source_len,
            buffer_offset: 0,
            buffer: Vec::new(),
            filled: 0,
            offset: 0,
            crc,
            count: 0,
        })
    }

    /// Continues an earlier scan of a segment that may have grown since.
    pub(crate) fn from_bookmark(source: S, Bookmark { offset, crc, count }: Bookmark) -> io::Result<Self> {
        Ok(Self { buffer_offset: offset, offset, count, ..Self::new(source, crc)? })
    }

    pub(crate) fn bookmark(&self) -> Bookmark {
        Bookmark { offset: self.offset, crc: self.crc, count: self.count }
    }

    /// Returns the offset of the next frame, which is the end of the last valid record.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the rolling checksum after the last valid record.
    pub fn crc(&self) -> u32 {
        self.crc
    }

    /// Returns the number of valid records read so far.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Returns the next record, or `None` at the end of the records. After an error, the reader is still positioned at
    /// the invalid record.
    pub fn next_record(&mut self) -> Result<Option<Record<'_>>, ScanError> {
        let rest = self.source_len.saturating_sub(self.offset);
        if rest == 0 {
            return Ok(None);
        }
        if rest < FRAME_HEADER_LEN as u64 || !self.fill(FRAME_HEADER_LEN)? {
            return Err(ScanError::Torn);
        }
        let start = (self.offset - self.buffer_offset) as usize;
        let mut field = [0; FRAME_HEADER_LEN];
        field.copy_from_slice(&self.buffer[start..start + FRAME_HEADER_LEN]);
        let field = i64::from_le_bytes(field);
        if field == 0 {
            return self.check_length(field).map(|()| None);
        }
        let (record_len, padding) = parse_length_field(field);
        let frame_len = FRAME_HEADER_LEN as u64 + record_len + padding;
        if frame_len > rest || !self.fill(frame_len as usize)? {
            return self.check_length(field).and(Err(ScanError::Torn));
        }
        let start = (self.offset - self.buffer_offset) as usize;
        let body = &self.buffer[start + FRAME_HEADER_LEN..start + frame_len as usize];
        let torn = || is_torn(body, self.offset + FRAME_HEADER_LEN as u64);
        let record = match decode_record(&body[..record_len as usize]) {
            Ok(record) => record,
            Err(_) if torn() => return self.check_length(field).and(Err(ScanError::Torn)),
            Err(error) => return Err(error.into()),
        };
        let computed = match record.kind {
            // The checksum at the end of the previous segment is unknown, so accept the value in this segment's CRC
            // record as the start of the rolling checksum.
            RecordKind::Crc if self.crc == 0 => record.crc,
            RecordKind::Crc => self.crc,
            _ => crc32c::crc32c_append(self.crc, record.data),
        };
        if record.crc != computed {
            if record.kind != RecordKind::Crc && torn() {
                return self.check_length(field).and(Err(ScanError::Torn));
            }
            return Err(ScanError::Checksum { stored: record.crc, computed });
        }
        let belongs = match record.kind {
            RecordKind::Crc => self.count == 0 && record.data.is_empty(),
            RecordKind::Metadata => self.count == 1,
            _ => self.count > 1 && !record.data.is_empty(),
        };
        if !belongs {
            return Err(ScanError::Misplaced { found: record.kind });
        }
        self.count += 1;
        self.crc = computed;
        self.offset += frame_len;
        Ok(Some(record))
    }

    /// Fails if the length field of the next frame, which was read as `field`, is damaged.
    ///
    /// A wrong length can look like a torn write or like the end of the records, and all later records would be dropped.
    /// It is recognised by a record of another length that has the right checksum and is followed by a frame.
    #[cold]
    fn check_length(&self, field: i64) -> Result<(), ScanError> {
        let start = self.offset + FRAME_HEADER_LEN as u64;
        // A crash can lose the sector of the length field, and keep the next one.
        if field == 0 && start.is_multiple_of(SECTOR_LEN) {
            return Ok(());
        }
        let mut head = [0; MAX_RECORD_HEAD_LEN];
        let count = self.source.read_at(&mut head, start)?;
        let with_next_header = |len: u64| len.next_multiple_of(8) + FRAME_HEADER_LEN as u64;
        let fits = |len: &u64| *len < self.source_len && start + with_next_header(*len) <= self.source_len;
        let differs = |len: &u64| *len != parse_length_field(field).0;
        let Some(len) = own_record_len(&head[..count]).filter(differs).filter(fits) else { return Ok(()) };
        let mut bytes = vec![0; with_next_header(len) as usize];
        self.source.read_at(&mut bytes, start)?;
        let is_sound = decode_record(&bytes[..len as usize]).is_ok_and(|record| {
            record.kind == RecordKind::Crc || record.crc == crc32c::crc32c_append(self.crc, record.data)
        });
        let has_next = bytes.last_chunk() != Some(&[0; FRAME_HEADER_LEN]);
        // The field has changed if a running member has appended these records since it was read.
        let mut again = [0; FRAME_HEADER_LEN];
        self.source.read_at(&mut again, self.offset)?;
        match is_sound && has_next && i64::from_le_bytes(again) == field {
            true => Err(DecodeError::Malformed.into()),
            false => Ok(()),
        }
    }

    /// Returns whether the 64 KiB after the last record contain non-zero bytes. This happens if the first sector of a
    /// write was lost but later sectors were not.
    pub(crate) fn has_residue(&mut self) -> io::Result<bool> {
        let wanted = self.source_len.saturating_sub(self.offset).min(64 << 10) as usize;
        self.fill(wanted)?;
        let start = (self.offset - self.buffer_offset) as usize;
        let end = (start + wanted).min(self.filled);
        Ok(self.buffer[start.min(end)..end].iter().any(|byte| *byte != 0))
    }

    /// Moves past the next well-formed frame, and returns whether there is one. That frame cannot be verified, but it
    /// stores the rolling checksum with which the records after it can.
    pub(crate) fn skip_damage(&mut self) -> io::Result<bool> {
        const ZEROS: [u8; 4096] = [0; 4096];

        while self.fill(2 * FRAME_HEADER_LEN)? {
            // Near the end of the source, fewer bytes are enough.
            self.fill(FRAME_HEADER_LEN + MAX_RECORD_HEAD_LEN)?;
            if self.buffered().starts_with(&ZEROS) {
                self.offset += ZEROS.len() as u64;
            } else if self.skip_frame()? {
                return Ok(true);
            } else {
                // Frames are aligned to the length of their header.
                self.offset += FRAME_HEADER_LEN as u64;
            }
        }
        Ok(false)
    }

    /// Moves past the frame at the current offset if its length field agrees with its record.
    fn skip_frame(&mut self) -> io::Result<bool> {
        let Some((field, rest)) = self.buffered().split_first_chunk() else { return Ok(false) };
        let (record_len, padding) = parse_length_field(i64::from_le_bytes(*field));
        let frame_len = FRAME_HEADER_LEN as u64 + record_len + padding;
        let is_plausible = frame_len.is_multiple_of(FRAME_HEADER_LEN as u64)
            && frame_len <= self.source_len - self.offset
            && own_record_len(&rest[..rest.len().min(MAX_RECORD_HEAD_LEN)]) == Some(record_len);
        if !is_plausible || !self.fill(frame_len as usize)? {
            return Ok(false);
        }

        let body = &self.buffered()[FRAME_HEADER_LEN..][..record_len as usize];
        let Ok(record) = decode_record(body) else { return Ok(false) };
        self.crc = record.crc;
        self.offset += frame_len;
        // The CRC record and the metadata record are no longer expected.
        self.count = self.count.max(2);
        Ok(true)
    }

    /// Returns the bytes in the buffer from the current offset onwards.
    fn buffered(&self) -> &[u8] {
        &self.buffer[(self.offset - self.buffer_offset) as usize..self.filled]
    }

    /// Ensures that the buffer holds `wanted` bytes starting at `offset`. Returns `false` if the source has been
    /// truncated.
    fn fill(&mut self, wanted: usize) -> io::Result<bool> {
        let start = (self.offset - self.buffer_offset) as usize;
        if start + wanted <= self.filled {
            return Ok(true);
        }
        let kept = self.filled.saturating_sub(start);
        self.buffer.copy_within(start.min(self.filled)..self.filled, 0);
        (self.buffer_offset, self.filled) = (self.offset, kept);
        let rest = (self.source_len - self.offset).min(usize::MAX as u64) as usize;
        let target = wanted.max(Self::READ_LEN).min(rest);
        if self.buffer.len() < target {
            self.buffer.resize(target, 0);
        }
        let read_at = self.buffer_offset + kept as u64;
        self.filled += self.source.read_at(&mut self.buffer[kept..target], read_at)?;
        Ok(self.filled >= wanted)
    }
}

/// The position at which reading a segment stopped, and the reason.
#[derive(Debug)]
pub struct End {
    /// The end of the last valid record.
    pub offset: u64,
    /// The rolling checksum at that offset.
    pub crc: u32,
    /// The error that stopped the scan, or `None` if it reached the normal end.
    pub error: Option<ScanError>,
}

/// Owned copies of the records of a segment.
#[derive(Debug)]
pub struct Records {
    /// The type and data of each valid record.
    pub records: Vec<(RecordKind, Vec<u8>)>,
    /// Where and why reading stopped.
    pub end: End,
}

/// Reads all records of an in-memory segment.
pub fn read_records(segment: &[u8]) -> Records {
    let mut records = Vec::new();
    let error = match Scan::new(segment, 0) {
        Err(error) => return Records { records, end: End { offset: 0, crc: 0, error: Some(error.into()) } },
        Ok(mut scan) => {
            let error = loop {
                match scan.next_record() {
                    Ok(Some(record)) => records.push((record.kind, record.data.to_vec())),
                    Ok(None) => break None,
                    Err(error) => break Some(error),
                }
            };
            (scan.offset(), scan.crc(), error)
        }
    };
    let (offset, crc, error) = error;
    Records { records, end: End { offset, crc, error } }
}

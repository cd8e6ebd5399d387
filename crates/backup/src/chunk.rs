//! The archive format of Raft log entries.
//!
//! An object under `log/` is a sequence of chunks. Objects with consecutive entries are merged by concatenating their
//! bytes, which needs no decryption key.
//!
//! ```text
//! header      magic "RETCDLOG"          8 bytes; all numbers are big-endian
//! (never      format number             u16
//! encrypted)  length of the header      u16, including its checksum; readers skip unknown fields
//!             packing                   u8 flags; 1: the body is compressed with zstd, 2: then encrypted with age
//!             rules                     u8 u8 u8 u32: emulated etcd release (major, minor), 1 if lease checkpoints
//!                                       were persisted regardless of the cluster version, minimum TTL in seconds
//!             fingerprint               u32, crc32c of the entries, see below
//!             cluster, member           u64 u64: the IDs of the cluster and of the uploading member
//!             line                      u64, the timeline that the entries belong to
//!             term before               u64, of the entry before the first one; 0 if it was not known
//!             first index, last index   u64 u64
//!             last term                 u64
//!             revision                  u64 after the last entry; 0 if it was not known
//!             first time, last time     u64 u64, ms since 1970
//!             length of the content     u64, before compression and encryption
//!             length of the body        u64
//!             sha256 of the body        32 bytes
//!             provenance (optional)     u8 u64; 1: the times are upper bounds, and the number is the lower bound;
//!                                       2: imported; 3: imported and not verified. 2 and 3 have format number 3;
//!                                       4: a second clock confirms the times
//!             checksum of the header    u32, crc32c of all preceding bytes
//! body        records                   kind u8, length u32, content
//! ```
//! | kind | content |
//! |---|---|
//! | 1 | u64: the time at which the following entries were applied |
//! | 2 | u64: the term of the following entries |
//! | 16, 17, 18 | the data of an entry of kind `Normal`, `ConfChange` or `ConfChangeV2` |
//! | 128 and above | optional: readers skip kinds that they do not know |
//!
//! Invariants:
//! - Entries are consecutive, so an entry's position in the chunk determines its index.
//! - Times never decrease within a chunk. If the clock is set back, a new chunk begins.
//! - The fingerprint covers the term (u64), kind (u8) and data of each entry, so it does not depend on times.

use std::io::Read as _;

use aws_lc_rs::digest::{self, SHA256};
use bytes::{Buf as _, BufMut as _, Bytes};
use types::{ClusterId, CompatVersion, Entry, EntryKind, LogPosition, MemberId};

use crate::age::{self, AgeError, Identity, Recipient};
use crate::layout::LogName;
use crate::{FORMAT, IMPORT_FORMAT, Moment};

const MAGIC: [u8; 8] = *b"RETCDLOG";
/// Length of the header without its optional fields.
pub const HEADER_LEN: usize = 156;
const PROVENANCE_LEN: usize = 9;
const CHECKSUM_LEN: usize = 4;
/// The length of the kind and length fields that precede each record.
const FRAME_LEN: usize = 5;

const COMPRESSED: u8 = 1;
const ENCRYPTED: u8 = 2;

const TIME: u8 = 1;
const TERM: u8 = 2;
const FIRST_ENTRY: u8 = 16;
const OPTIONAL: u8 = 128;

/// The zstd level of chunks. It is a fast one, because the member's CPU time matters more than the cost of storage.
const COMPRESSION_LEVEL: i32 = 1;

/// The member settings that affect how an entry is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// The etcd release that the member emulates.
    pub compat: CompatVersion,
    /// Whether lease checkpoints are persisted regardless of the cluster version.
    pub persist_checkpoints: bool,
    /// The minimum TTL of a lease.
    pub minimum_ttl_seconds: u32,
}

/// How the entries of a chunk and their times were obtained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provenance {
    /// A member noted the times while it applied the entries, shortly after they were committed.
    Recorded,
    /// Like [`Recorded`](Self::Recorded), and two independent clocks agreed on the time.
    Confirmed,
    /// Each entry was committed between `earliest` and its stated time.
    Bounded { earliest: Moment },
    /// The entries are from a copied WAL, and have the time of the import. They are verified if their replay has matched
    /// a later snapshot.
    Imported { is_verified: bool },
}

impl Provenance {
    /// Returns the earliest time at which an entry with the stated `time` may have been applied.
    pub fn earliest(self, time: Moment) -> Moment {
        match self {
            Self::Recorded | Self::Confirmed => time,
            Self::Bounded { earliest } => earliest,
            Self::Imported { .. } => Moment::default(),
        }
    }

    fn read(mut fields: &[u8]) -> Self {
        match (fields.len() >= PROVENANCE_LEN).then(|| fields.get_u8()) {
            Some(1) => Self::Bounded { earliest: Moment(fields.get_u64()) },
            Some(2) => Self::Imported { is_verified: true },
            Some(3) => Self::Imported { is_verified: false },
            Some(4) => Self::Confirmed,
            _ => Self::Recorded,
        }
    }

    fn write(self, out: &mut Vec<u8>) {
        let (kind, number) = match self {
            Self::Recorded => return,
            Self::Bounded { earliest } => (1, earliest.0),
            Self::Imported { is_verified: true } => (2, 0),
            Self::Imported { is_verified: false } => (3, 0),
            Self::Confirmed => (4, 0),
        };
        out.put_u8(kind);
        out.put_u64(number);
    }
}

/// The metadata of a chunk, which can be read without decrypting it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The settings with which the entries were applied.
    pub rules: Rules,
    /// A checksum that distinguishes entries with the same indexes in different timelines.
    pub fingerprint: u32,
    /// The ID of the cluster.
    pub cluster: ClusterId,
    /// The member that uploaded the chunk.
    pub member: MemberId,
    /// The timeline.
    pub line: u64,
    /// The position of the entry that precedes the chunk's first entry.
    pub before: LogPosition,
    /// The last entry.
    pub last: LogPosition,
    /// The revision after the last entry, if it was known.
    pub revision: Option<i64>,
    /// When the first entry was applied.
    pub first_time: Moment,
    /// When the last entry was applied.
    pub last_time: Moment,
    pub provenance: Provenance,
    packing: u8,
    content_len: u64,
    body_len: u64,
    sha256: [u8; 32],
}

/// A Raft entry with the time at which it was applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timed {
    /// When the entry's batch was applied.
    pub time: Moment,
    /// The entry.
    pub entry: Entry,
}

/// Why a chunk cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChunkError {
    /// The data does not start with the chunk magic.
    #[error("there is no chunk of log entries at byte {at}")]
    Foreign {
        /// The byte offset in the object.
        at: usize,
    },
    /// A later version of retcd wrote the chunk.
    #[error(
        "format {found} is newer than format {IMPORT_FORMAT}, which this version supports: use a newer retcd"
    )]
    Newer {
        /// The chunk's format number.
        found: u16,
    },
    /// The header has a wrong checksum or invalid fields.
    #[error("the header at byte {at} is damaged")]
    Header {
        /// The byte offset in the object.
        at: usize,
    },
    /// The chunk is truncated.
    #[error("the chunk at byte {at} is truncated: it has {have} of {needed} bytes")]
    Cut {
        /// The byte offset in the object.
        at: usize,
        /// The expected length in bytes.
        needed: u64,
        /// The actual length in bytes.
        have: u64,
    },
    /// The SHA-256 of the body does not match the header.
    #[error("entries {first} to {last} are damaged: their sha256 checksum does not match")]
    Body {
        /// The index of the first entry.
        first: u64,
        /// The index of the last entry.
        last: u64,
    },
    /// The body cannot be decrypted.
    #[error(transparent)]
    Age(#[from] AgeError),
    /// The content does not match the header.
    #[error("the content of entries {first} to {last} does not match its header: {what}")]
    Content {
        /// The index of the first entry.
        first: u64,
        /// The index of the last entry.
        last: u64,
        /// A description of the mismatch.
        what: &'static str,
    },
}

/// Collects entries into a chunk.
#[derive(Debug)]
pub struct Builder {
    header: Header,
    content: Vec<u8>,
    term: u64,
}

impl Builder {
    /// Starts an empty chunk for the entries after `before`.
    pub fn new(rules: Rules, cluster: ClusterId, member: MemberId, line: u64, before: LogPosition) -> Self {
        let header = Header {
            rules,
            fingerprint: 0,
            cluster,
            member,
            line,
            before,
            last: before,
            revision: None,
            first_time: Moment::default(),
            last_time: Moment::default(),
            provenance: Provenance::Recorded,
            packing: 0,
            content_len: 0,
            body_len: 0,
            sha256: [0; 32],
        };
        Self { header, content: Vec::new(), term: before.term }
    }

    #[must_use]
    pub fn with_provenance(mut self, provenance: Provenance) -> Self {
        self.header.provenance = provenance;
        self
    }

    /// Whether an entry with this time can be added. It cannot if the clock was set back.
    pub fn takes(&self, time: Moment) -> bool {
        self.is_empty() || time >= self.header.last_time
    }

    /// Adds the next entry.
    ///
    /// # Panics
    /// If the entry does not directly follow the last one, or [`takes`](Self::takes) rejects its time.
    pub fn push(&mut self, time: Moment, entry: &Entry) {
        assert_eq!(entry.index, self.header.last.index + 1, "entries must be consecutive");
        assert!(self.takes(time), "time must not decrease within a chunk");
        if self.is_empty() {
            self.header.first_time = time;
            self.term = entry.term;
            self.number(TERM, entry.term);
            self.number(TIME, time.0);
        } else {
            if time != self.header.last_time {
                self.number(TIME, time.0);
            }
            if entry.term != self.term {
                self.term = entry.term;
                self.number(TERM, entry.term);
            }
        }
        self.frame(kind_of(entry.kind), entry.data.len());
        self.content.extend_from_slice(&entry.data);
        self.header.fingerprint = fingerprint(self.header.fingerprint, entry);
        self.header.last = LogPosition { index: entry.index, term: entry.term };
        self.header.last_time = time;
    }

    /// Whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.header.last.index == self.header.before.index
    }

    /// Returns the uncompressed size of the content so far.
    pub fn len(&self) -> usize {
        self.content.len()
    }

    /// Returns the position of the last entry, or `before` if the chunk is empty.
    pub fn last(&self) -> LogPosition {
        self.header.last
    }

    /// Encodes the chunk, and encrypts it if there are `recipients`. `revision` is the revision after the last entry.
    ///
    /// # Errors
    /// Encryption failed.
    ///
    /// # Panics
    /// If there are no entries.
    pub fn finish(
        mut self,
        revision: Option<i64>,
        recipients: &[Recipient],
    ) -> Result<(Header, Bytes), AgeError> {
        assert!(!self.is_empty(), "a chunk must have entries");
        self.header.revision = revision;
        self.header.content_len = self.content.len() as u64;
        let compressed = zstd::bulk::compress(&self.content, COMPRESSION_LEVEL);
        let mut body = match compressed {
            Ok(compressed) if compressed.len() < self.content.len() => {
                self.header.packing |= COMPRESSED;
                compressed
            }
            _ => self.content,
        };
        if !recipients.is_empty() {
            self.header.packing |= ENCRYPTED;
            body = age::seal(recipients, &body)?;
        }
        self.header.body_len = body.len() as u64;
        self.header.sha256.copy_from_slice(digest::digest(&SHA256, &body).as_ref());
        let mut out = Vec::with_capacity(HEADER_LEN + PROVENANCE_LEN + body.len());
        self.header.write(&mut out);
        out.extend_from_slice(&body);
        Ok((self.header, out.into()))
    }

    fn frame(&mut self, kind: u8, len: usize) {
        self.content.put_u8(kind);
        self.content.put_u32(u32::try_from(len).expect("an entry is smaller than 4 GiB"));
    }

    fn number(&mut self, kind: u8, number: u64) {
        self.frame(kind, 8);
        self.content.put_u64(number);
    }
}

/// Extends the fingerprint `before` with one more entry.
pub fn fingerprint(before: u32, entry: &Entry) -> u32 {
    let mut head = [0; 9];
    head[..8].copy_from_slice(&entry.term.to_be_bytes());
    head[8] = kind_of(entry.kind);
    crc32c::crc32c_append(crc32c::crc32c_append(before, &head), &entry.data)
}

fn kind_of(kind: EntryKind) -> u8 {
    FIRST_ENTRY
        + match kind {
            EntryKind::Normal => 0,
            EntryKind::ConfChange => 1,
            EntryKind::ConfChangeV2 => 2,
        }
}

impl Header {
    /// Index of the first entry.
    pub fn first(&self) -> u64 {
        self.before.index + 1
    }

    /// Returns the name of an unmerged object that holds only this chunk.
    pub fn object_name(&self) -> LogName {
        LogName {
            level: 0,
            line: self.line,
            first: self.first(),
            last: self.last.index,
            revision: self.revision,
            time: self.last_time,
        }
    }

    /// Whether reading the entries requires a private key.
    pub fn is_encrypted(&self) -> bool {
        self.packing & ENCRYPTED != 0
    }

    fn write(&self, out: &mut Vec<u8>) {
        let start = out.len();
        let release = self.rules.compat.cluster_version();
        let (format, len) = match self.provenance {
            Provenance::Recorded => (FORMAT, HEADER_LEN),
            Provenance::Confirmed | Provenance::Bounded { .. } => (FORMAT, HEADER_LEN + PROVENANCE_LEN),
            Provenance::Imported { .. } => (IMPORT_FORMAT, HEADER_LEN + PROVENANCE_LEN),
        };

        out.put_slice(&MAGIC);
        out.put_u16(format);
        out.put_u16(len as u16);
        out.put_u8(self.packing);
        out.put_u8(release.major as u8);
        out.put_u8(release.minor as u8);
        out.put_u8(self.rules.persist_checkpoints.into());
        out.put_u32(self.rules.minimum_ttl_seconds);
        out.put_u32(self.fingerprint);
        out.put_u64(self.cluster.0);
        out.put_u64(self.member.0);
        out.put_u64(self.line);
        out.put_u64(self.before.term);
        out.put_u64(self.first());
        out.put_u64(self.last.index);
        out.put_u64(self.last.term);
        out.put_u64(self.revision.map_or(0, |revision| revision as u64));
        out.put_u64(self.first_time.0);
        out.put_u64(self.last_time.0);
        out.put_u64(self.content_len);
        out.put_u64(self.body_len);
        out.put_slice(&self.sha256);
        self.provenance.write(out);
        out.put_u32(crc32c::crc32c(&out[start..]));
        assert_eq!(out.len() - start, len, "the header must have its declared length");
    }

    /// Parses the header at the start of `bytes`, and returns it with its length. `at` is the offset in the object, for
    /// errors.
    fn read(bytes: &[u8], at: usize) -> Result<(Self, usize), ChunkError> {
        let cut = |needed: usize| ChunkError::Cut { at, needed: needed as u64, have: bytes.len() as u64 };
        let known = bytes.len().min(MAGIC.len());
        if bytes[..known] != MAGIC[..known] {
            return Err(ChunkError::Foreign { at });
        }
        let mut fields = bytes.get(MAGIC.len()..MAGIC.len() + 4).ok_or_else(|| cut(HEADER_LEN))?;
        let (format, len) = (fields.get_u16(), usize::from(fields.get_u16()));
        if format > IMPORT_FORMAT {
            return Err(ChunkError::Newer { found: format });
        }
        if format < FORMAT || len < HEADER_LEN {
            return Err(ChunkError::Header { at });
        }
        let (checked, mut checksum) = bytes.get(..len).ok_or_else(|| cut(len))?.split_at(len - CHECKSUM_LEN);
        if checksum.get_u32() != crc32c::crc32c(checked) {
            return Err(ChunkError::Header { at });
        }
        let mut fields = &checked[MAGIC.len() + 4..];
        let packing = fields.get_u8();
        let compat = release(fields.get_u8(), fields.get_u8());
        let rules = Rules {
            compat,
            persist_checkpoints: fields.get_u8() & 1 != 0,
            minimum_ttl_seconds: fields.get_u32(),
        };
        let fingerprint = fields.get_u32();
        let (cluster, member) = (ClusterId(fields.get_u64()), MemberId(fields.get_u64()));
        let (line, before_term) = (fields.get_u64(), fields.get_u64());
        let (first, last, last_term) = (fields.get_u64(), fields.get_u64(), fields.get_u64());
        let revision = i64::try_from(fields.get_u64()).ok().filter(|revision| *revision > 0);
        let (first_time, last_time) = (Moment(fields.get_u64()), Moment(fields.get_u64()));
        let (content_len, body_len) = (fields.get_u64(), fields.get_u64());
        let mut sha256 = [0; 32];
        fields.copy_to_slice(&mut sha256);
        if first == 0 || last < first || packing & !(COMPRESSED | ENCRYPTED) != 0 {
            return Err(ChunkError::Header { at });
        }
        let before = LogPosition { index: first - 1, term: before_term };
        let last = LogPosition { index: last, term: last_term };
        Ok((
            Self {
                rules,
                fingerprint,
                cluster,
                member,
                line,
                before,
                last,
                revision,
                first_time,
                last_time,
                provenance: Provenance::read(fields),
                packing,
                content_len,
                body_len,
                sha256,
            },
            len,
        ))
    }
}

/// Maps a version number to a known etcd release. An unknown newer release is treated as the newest known one. That is
/// safe, because the replay fails on any request type that this version does not know.
fn release(major: u8, minor: u8) -> CompatVersion {
    match (major, minor) {
        (..=2, _) | (3, ..=5) => CompatVersion::V3_5,
        (3, 6) => CompatVersion::V3_6,
        _ => CompatVersion::V3_7,
    }
}

/// A stored chunk whose checksums have been verified.
#[derive(Clone, Debug)]
pub struct Chunk {
    /// The chunk's header.
    pub header: Header,
    /// The stored bytes, including the header.
    pub stored: Bytes,
    body: Bytes,
}

impl Chunk {
    /// Decodes the entries, and decrypts them with these keys if necessary.
    ///
    /// # Errors
    /// No key matches, or the entries do not match the header.
    pub fn entries(&self, identities: &[Identity]) -> Result<Vec<Timed>, ChunkError> {
        let header = &self.header;
        let body: Bytes = match header.is_encrypted() {
            true => age::open(identities, &self.body)?.into(),
            false => self.body.clone(),
        };
        let wrong = |what| ChunkError::Content { first: header.first(), last: header.last.index, what };
        let content = match header.packing & COMPRESSED != 0 {
            true => decompress(&body, header.content_len).ok_or_else(|| wrong("decompression failed"))?,
            false => body,
        };
        if content.len() as u64 != header.content_len {
            return Err(wrong("the length differs"));
        }
        let entries = read_records(content, header.first()).map_err(wrong)?;
        let last = entries.last().ok_or_else(|| wrong("it is empty"))?;
        let is_last = (last.entry.index, last.entry.term) == (header.last.index, header.last.term);
        if !is_last || last.time != header.last_time || entries[0].time != header.first_time {
            return Err(wrong("the indexes, terms or times differ"));
        }
        if entries.iter().fold(0, |before, timed| fingerprint(before, &timed.entry)) != header.fingerprint {
            return Err(wrong("the fingerprint differs"));
        }
        Ok(entries)
    }
}

/// Decompresses a body that should yield `len` bytes. Memory grows with the actual output, because `len` may be wrong.
fn decompress(body: &[u8], len: u64) -> Option<Bytes> {
    let mut content = Vec::new();
    let decoder = zstd::stream::read::Decoder::with_buffer(body).ok()?;
    decoder.take(len.saturating_add(1)).read_to_end(&mut content).ok()?;
    Some(content.into())
}

fn read_records(mut content: Bytes, first: u64) -> Result<Vec<Timed>, &'static str> {
    const CUT: &str = "a record is truncated";
    let (mut time, mut term, mut entries) = (None, None, Vec::new());
    while !content.is_empty() {
        if content.len() < FRAME_LEN {
            return Err(CUT);
        }
        let (kind, len) = (content.get_u8(), content.get_u32() as usize);
        if content.len() < len {
            return Err(CUT);
        }
        let data = content.split_to(len);
        let number = || {
            <[u8; 8]>::try_from(&data[..])
                .map(u64::from_be_bytes)
                .map_err(|_| "a time or term record is not 8 bytes long")
        };
        let kind = match kind {
            TIME => {
                time = Some(Moment(number()?));
                continue;
            }
            TERM => {
                term = Some(number()?);
                continue;
            }
            16 => EntryKind::Normal,
            17 => EntryKind::ConfChange,
            18 => EntryKind::ConfChangeV2,
            OPTIONAL.. => continue,
            _ => return Err("a record has a kind that this version does not support"),
        };
        let (Some(time), Some(term)) = (time, term) else { return Err("an entry has no time or no term") };
        let index = first + entries.len() as u64;
        entries.push(Timed { time, entry: Entry { index, term, kind, data } });
    }
    Ok(entries)
}

/// Iterates over the chunks of an object. After a damaged chunk it resumes at the next intact header, because a restore
/// from a newer full backup does not need the earlier chunks.
#[derive(Clone, Debug)]
pub struct Chunks {
    object: Bytes,
    at: usize,
}

impl Chunks {
    /// Starts at the first chunk of `object`.
    pub fn new(object: Bytes) -> Self {
        Self { object, at: 0 }
    }
}

/// Reads the chunk at the start of `rest`. `at` is the offset in the object, for errors.
fn read_chunk(rest: &Bytes, at: usize) -> Result<Chunk, ChunkError> {
    let (header, header_len) = Header::read(rest, at)?;
    let needed = (header_len as u64).saturating_add(header.body_len);
    let have = rest.len() as u64;
    if have < needed {
        return Err(ChunkError::Cut { at, needed, have });
    }
    let stored = rest.slice(..needed as usize);
    let body = stored.slice(header_len..);
    if header.sha256 != digest::digest(&SHA256, &body).as_ref() {
        return Err(ChunkError::Body { first: header.first(), last: header.last.index });
    }
    Ok(Chunk { header, stored, body })
}

/// Returns the stored length of the chunk at the start of `bytes`, if its header is intact.
pub(crate) fn declared_len(bytes: &[u8]) -> Option<u64> {
    let (header, header_len) = Header::read(bytes, 0).ok()?;
    Some((header_len as u64).saturating_add(header.body_len))
}

/// Returns whether `object` consists of whole chunks that begin and end where `name` says. Only headers are read.
pub(crate) fn headers_match(name: &LogName, mut object: &[u8]) -> bool {
    let mut first = None;
    while let Ok((header, header_len)) = Header::read(object, 0) {
        let first = *first.get_or_insert(header.first());
        match object[header_len..].get(header.body_len as usize..) {
            Some([]) => return (header.line, first, header.last.index) == (name.line, name.first, name.last),
            Some(rest) => object = rest,
            None => break,
        }
    }
    false
}

/// Finds the start of the chunk after a damaged one. The damaged chunk may be truncated, so its declared length is
/// ignored.
fn next_chunk(rest: &[u8]) -> usize {
    let is_header = |position: &usize| {
        rest[*position..].starts_with(&MAGIC) && Header::read(&rest[*position..], 0).is_ok()
    };
    (1..rest.len()).find(is_header).unwrap_or(rest.len())
}

impl Iterator for Chunks {
    type Item = Result<Chunk, ChunkError>;

    fn next(&mut self) -> Option<Self::Item> {
        let rest = self.object.slice(self.at..);
        if rest.is_empty() {
            return None;
        }
        let chunk = read_chunk(&rest, self.at);
        self.at += match &chunk {
            Ok(chunk) => chunk.stored.len(),
            Err(_) => next_chunk(&rest),
        };
        Some(chunk)
    }
}

//! The records of the `key` bucket, and the gaps between their revisions.

use std::hash::{DefaultHasher, Hash, Hasher as _};

use bolt::format::LeafElement;
use bytes::Bytes;
use types::{RecordKey, Revision};

use crate::pages::{Leaf, crosses_block};

/// Greater revisions are damage. The limit leaves room for raising the revision.
pub const MAX_REVISION: i64 = i64::MAX / 8;
/// The `last` of a [`Gap`] whose end is unknown.
pub const OPEN_END: i64 = i64::MAX;
/// The position before the first record, which has revision 2.
pub const START: Revision = Revision::new(1, 0);
/// The position after all records.
pub const END: Revision = Revision::new(OPEN_END, 0);

/// Returns the hash by which a stored put is matched with the request that wrote it.
pub fn fingerprint(key: &[u8], value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    (key, value).hash(&mut hasher);
    hasher.finish()
}

/// Where the bytes of a value are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// In the encoded record at this position of the database file.
    Record { offset: u64, len: u32 },
    /// In a put of the WAL entry with this index.
    Entry(u64),
}

/// What a put has stored. The value itself stays on disk.
#[derive(Clone, Copy, Debug)]
pub struct Put {
    pub place: Place,
    pub fingerprint: u64,
    pub value_len: usize,
    pub create_revision: i64,
    pub version: i64,
    pub lease: i64,
}

/// A record of the `key` bucket.
#[derive(Clone, Debug)]
pub struct Record {
    pub revision: Revision,
    /// Empty in the record by which a restore raises the revision.
    pub key: Bytes,
    /// `None` for a deletion.
    pub put: Option<Put>,
    /// The value has a zeroed block or ends in a damaged one, or two pages hold different values for this revision.
    pub may_be_damaged: bool,
    /// The record's page does not match its checksum. The damage may be in another record of that page.
    pub fails_checksum: bool,
    /// The record may come from a free page, and a compaction may have removed it because its key was deleted.
    pub may_be_compacted: bool,
}

impl Record {
    pub fn has_same_content(&self, other: &Self) -> bool {
        self.key == other.key && self.put.map(|put| put.fingerprint) == other.put.map(|put| put.fingerprint)
    }

    fn parse(leaf: &Leaf<'_>, element: &LeafElement<'_>) -> Option<Self> {
        let RecordKey { revision, tombstone } = RecordKey::decode(element.key).ok()?;
        let fields = mvcc::record::parse(element.value).ok()?;
        let is_put = !tombstone && !element.value.is_empty();
        let is_consistent = match is_put {
            true => {
                fields.mod_revision == revision.main
                    && (1..=revision.main).contains(&fields.create_revision)
                    && (1..=MAX_REVISION).contains(&fields.version)
            }
            false => fields.version == 0,
        };
        let is_valid = is_consistent
            && !element.is_bucket
            && fields.key.is_empty() == (!is_put && !tombstone)
            && (2..=MAX_REVISION).contains(&revision.main)
            && (0..1 << 30).contains(&revision.sub);
        is_valid.then(|| Self {
            revision,
            key: Bytes::copy_from_slice(fields.key),
            put: is_put.then(|| Put {
                place: Place::Record { offset: leaf.value_offset(element), len: element.value.len() as u32 },
                fingerprint: fingerprint(fields.key, fields.value),
                value_len: fields.value.len(),
                create_revision: fields.create_revision,
                version: fields.version,
                lease: fields.lease,
            }),
            may_be_damaged: leaf.has_zeroed_block(element),
            fails_checksum: false,
            may_be_compacted: false,
        })
    }
}

pub fn parse_all<'a>(leaf: &'a Leaf<'_>) -> impl Iterator<Item = Option<Record>> + 'a {
    let parse = |element: &Option<LeafElement<'_>>| Record::parse(leaf, element.as_ref()?);
    let mut records = leaf.elements.iter().map(parse).peekable();

    leaf.elements.iter().map(move |element| {
        let mut record = records.next()??;
        // An outdated overflow page has no header. It shows in the first key on it, after the end of this value.
        let precedes_damage = records.peek().is_some_and(Option::is_none);
        record.may_be_damaged |= precedes_damage && record.put.is_some() && crosses_block(element.as_ref()?);
        Some(record)
    })
}

/// Revisions of which records may be missing, from `first` to `last` inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Gap {
    pub first: i64,
    pub last: i64,
}

impl Gap {
    /// Returns the gap between two records. It includes the revision of the first, whose transaction may have had more
    /// records, and that of the second if the start of its transaction is missing.
    pub fn between(before: Revision, after: Revision) -> Self {
        let last = if after.sub > 0 || after == END { after.main } else { after.main - 1 };
        Self { first: before.main.max(2).min(last), last }
    }
}

/// Sorts gaps, and joins those that overlap or touch.
pub fn merge(mut gaps: Vec<Gap>) -> Vec<Gap> {
    gaps.sort_unstable();
    gaps.dedup_by(|next, kept| {
        let touches = next.first - 1 <= kept.last;
        if touches {
            kept.last = kept.last.max(next.last);
        }
        touches
    });
    gaps
}

pub fn follows(before: Revision, after: Revision) -> bool {
    after == Revision::new(before.main, before.sub + 1) || after == Revision::new(before.main + 1, 0)
}

//! The records of the `key` bucket, and the gaps between their revisions.

use std::hash::{DefaultHasher, Hash, Hasher as _};

use bolt::format::LeafElement;
use bytes::Bytes;
use types::{RecordKey, Revision};

use crate::pages::{Leaf, crosses_block};

/// The revision of the first record. An empty store is at revision 1.
pub const FIRST_REVISION: i64 = 2;
/// Greater revisions are damage. The limit leaves room for raising the revision.
pub const MAX_REVISION: i64 = i64::MAX / 8;
/// No transaction has this many changes.
const SUB_REVISION_LIMIT: i64 = 1 << 30;
/// The `last` of a [`Gap`] whose end is unknown.
pub const OPEN_END: i64 = i64::MAX;
/// The position before the first record.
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

    /// Returns `None` if the element is not a well-formed record.
    fn parse(leaf: &Leaf<'_>, element: &LeafElement<'_>) -> Option<Self> {
        let RecordKey { revision, tombstone } = RecordKey::decode(element.key).ok()?;
        let fields = mvcc::record::parse(element.value).ok()?;
        let is_in_range = (FIRST_REVISION..=MAX_REVISION).contains(&revision.main)
            && (0..SUB_REVISION_LIMIT).contains(&revision.sub);
        if element.is_bucket || !is_in_range {
            return None;
        }

        let is_put = !tombstone && !element.value.is_empty();
        let is_consistent = if is_put {
            !fields.key.is_empty()
                && fields.mod_revision == revision.main
                && (1..=revision.main).contains(&fields.create_revision)
                && (1..=MAX_REVISION).contains(&fields.version)
        } else if tombstone {
            !fields.key.is_empty() && fields.version == 0
        } else {
            // A restore raises the revision with an empty record.
            fields.key.is_empty() && fields.version == 0
        };
        if !is_consistent {
            return None;
        }

        let put = is_put.then(|| Put {
            place: Place::Record { offset: leaf.value_offset(element), len: element.value.len() as u32 },
            fingerprint: fingerprint(fields.key, fields.value),
            value_len: fields.value.len(),
            create_revision: fields.create_revision,
            version: fields.version,
            lease: fields.lease,
        });
        Some(Self {
            revision,
            key: Bytes::copy_from_slice(fields.key),
            put,
            may_be_damaged: leaf.has_zeroed_block(element),
            fails_checksum: false,
            may_be_compacted: false,
        })
    }
}

/// Returns the records of a leaf in key order, with `None` for each damaged element.
pub fn parse_all<'a>(leaf: &'a Leaf<'_>) -> impl Iterator<Item = Option<Record>> + 'a {
    let parse = |element: &Option<LeafElement<'_>>| Record::parse(leaf, element.as_ref()?);
    let mut records = leaf.elements.iter().map(parse).peekable();

    leaf.elements.iter().map(move |element| {
        let mut record = records.next().expect("each element is parsed once")?;
        // An outdated overflow page has no header. It shows in the first key on it, after the end of this value.
        let precedes_damage = matches!(records.peek(), Some(None));
        if precedes_damage && record.put.is_some() && element.as_ref().is_some_and(crosses_block) {
            record.may_be_damaged = true;
        }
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
        Self { first: before.main.max(FIRST_REVISION).min(last), last }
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

/// Returns whether the gaps are in ascending order and do not overlap.
pub fn are_disjoint(gaps: &[Gap]) -> bool {
    gaps.is_sorted_by(|earlier, later| earlier.last < later.first)
}

/// Returns whether `after` is the next change of the same transaction, or the first change of the next one.
pub fn follows(before: Revision, after: Revision) -> bool {
    after == Revision::new(before.main, before.sub + 1) || after == Revision::new(before.main + 1, 0)
}

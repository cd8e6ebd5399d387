//! Reads one version of the `key` bucket's tree, and looks for signs that it is incomplete.
//!
//! A lost page write leaves a well-formed page with earlier contents. Without checksums, only the records reveal it.
//!
//! A *record* is one put or deletion, stored under its revision. A *compaction* up to the revision `compacted` removes
//! all records up to it, except the newest put of each key that still exists. So these are signs of a fault:
//!
//! | Sign | Found by |
//! |---|---|
//! | A page or record is unreadable or out of order, or a page fails its checksum | [`KeyTree::read`] |
//! | A revision after `compacted` is skipped | [`KeyTree::read`] |
//! | A key is updated or deleted after `compacted`, but has no earlier record | [`lacks_earlier_version`] |
//! | A record up to `compacted` is there, although the previous transaction had already removed it | [`KeyTree::compare`] |
//! | A key's newest record in the previous transaction is gone, and no compaction explains that | [`KeyTree::compare`] |

use std::collections::{BTreeSet, HashMap, HashSet};

use bolt::format::PageId;
use bytes::Bytes;
use types::Revision;

use crate::pages::{Pages, Tree};
use crate::records::{END, Record, START, follows, parse_all};

/// The records that a root leads to.
#[derive(Default)]
pub struct KeyTree {
    /// The records in revision order.
    pub records: Vec<Record>,
    /// The neighbouring revisions between which records may be missing.
    pub holes: BTreeSet<(Revision, Revision)>,
    /// The leaves of which every record is readable.
    pub complete_pages: BTreeSet<PageId>,
    pub damaged_pages: BTreeSet<PageId>,
    /// Whether the tree is known to lack records, or to contain an outdated page.
    pub is_faulty: bool,
}

impl KeyTree {
    /// Returns a tree of which nothing is readable.
    pub fn lost() -> Self {
        Self { holes: [(START, END)].into(), is_faulty: true, ..Self::default() }
    }

    /// Reads a tree whose revisions must be consecutive above `compacted`.
    pub fn read(
        pages: &Pages<'_>,
        root: &Tree,
        compacted: i64,
        failing_checksums: &BTreeSet<PageId>,
    ) -> Self {
        let mut tree = Self::default();
        // Whether something was unreadable since the last sound record.
        let mut is_in_hole = false;

        pages.walk(root, |leaf| {
            let first_of_leaf = tree.records.len();
            for record in parse_all(leaf) {
                let last = tree.last();
                let Some(record) = record.filter(|record| record.revision > last) else {
                    is_in_hole = true;
                    tree.damaged_pages.insert(leaf.id);
                    continue;
                };

                // The first record after the compaction must follow the compaction's revision.
                let predecessor = last.max(Revision::new(compacted, 0));
                let skips_revisions =
                    record.revision.main > compacted && !follows(predecessor, record.revision);
                if is_in_hole || skips_revisions {
                    tree.holes.insert((last, record.revision));
                }
                is_in_hole = false;
                tree.records.push(Record { fails_checksum: failing_checksums.contains(&leaf.id), ..record });
            }

            let is_damaged = tree.damaged_pages.contains(&leaf.id);
            if is_damaged || leaf.is_under_damaged_branch {
                // The page may be from before a compaction.
                for record in &mut tree.records[first_of_leaf..] {
                    record.may_be_compacted = record.revision.main <= compacted;
                }
            }
            if !is_damaged {
                tree.complete_pages.insert(leaf.id);
            }
        });

        if is_in_hole {
            tree.holes.insert((tree.last(), END));
        }
        tree.is_faulty = !tree.holes.is_empty()
            || !failing_checksums.is_empty()
            || lacks_earlier_version(&tree.records, compacted);
        tree
    }

    pub fn last(&self) -> Revision {
        self.records.last().map_or(START, |record| record.revision)
    }

    pub fn ends_in_hole(&self) -> bool {
        self.holes.contains(&(self.last(), END))
    }

    pub fn get(&self, revision: Revision) -> Option<&Record> {
        let position = self.records.binary_search_by_key(&revision, |record| record.revision).ok()?;
        Some(&self.records[position])
    }

    /// Returns the revisions of the records before and after a revision that the tree does not hold.
    pub fn neighbours(&self, revision: Revision) -> (Revision, Revision) {
        let (before, after) =
            self.records.split_at(self.records.partition_point(|record| record.revision < revision));
        (
            before.last().map_or(START, |record| record.revision),
            after.first().map_or(END, |record| record.revision),
        )
    }

    /// Marks the differences from the previous transaction's tree that neither a write nor a compaction explains.
    pub fn compare(&mut self, previous: &Self, compacted: i64) {
        assert!(!previous.is_faulty, "a faulty tree is no reference");

        for record in self.records.iter_mut().take_while(|record| record.revision <= previous.last()) {
            match previous.get(record.revision) {
                // Records never change, so one of the two copies is damaged.
                Some(earlier) if !earlier.may_be_damaged && !earlier.has_same_content(record) => {
                    record.may_be_damaged = true;
                }
                // A compaction had already removed the record, so its page is outdated.
                None if record.revision.main <= compacted => {
                    record.may_be_compacted = true;
                    self.is_faulty = true;
                }
                Some(_) | None => {}
            }
        }

        if self.has_lost_newest_record(previous, compacted) {
            self.is_faulty = true;
        }
    }

    /// Returns whether a key's newest record in `previous` is gone, although no compaction may remove it.
    fn has_lost_newest_record(&self, previous: &Self, compacted: i64) -> bool {
        // One transaction can delete a key and compact the deletion, which leaves no trace of the key.
        let may_hide_deletions = compacted > previous.last().main;
        let newest = newest_by_key(&self.records);

        newest_by_key(&previous.records).into_iter().any(|(key, earlier)| match newest.get(key) {
            Some(record) => record.revision < earlier.revision,
            // No compaction has reached the record.
            None if earlier.revision.main > compacted => true,
            // A compaction removes a deletion, but keeps the last put of a key that exists.
            None => earlier.put.is_some() && !may_hide_deletions,
        })
    }
}

/// Returns the record with the highest revision of each key.
pub fn newest_by_key<'a>(records: impl IntoIterator<Item = &'a Record>) -> HashMap<&'a Bytes, &'a Record> {
    let mut newest = HashMap::new();
    for record in records {
        let known = newest.entry(&record.key).or_insert(record);
        if record.revision > known.revision {
            *known = record;
        }
    }
    newest
}

/// Returns whether a key is updated or deleted after the last compaction, although no earlier record holds it. A
/// compaction keeps one record of every key that exists.
pub fn lacks_earlier_version(records: &[Record], compacted: i64) -> bool {
    let mut seen = HashSet::new();
    for record in records.iter().filter(|record| !record.key.is_empty()) {
        let is_first = seen.insert(&record.key);
        let needs_existing_key = record.put.is_none_or(|put| put.version > 1);
        if is_first && record.revision.main > compacted && needs_existing_key {
            return true;
        }
    }
    false
}

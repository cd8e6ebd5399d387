//! Collects the records of the `key` bucket, and finds the revisions that are missing.
//!
//! The bucket's tree is read first. Its holes are then filled from the tree of the previous transaction, and from
//! *orphans*: leaf pages that no readable branch points to. An orphan is either the child of a lost branch, or a free
//! page with an earlier copy of a leaf. Records never change, so both hold true history. The danger of an earlier copy
//! is that a compaction has since removed one of its puts together with the later deletion of that key. Therefore:
//!
//! - A put is dropped if another page spans its revision without holding it, which shows that it was compacted.
//! - Any other put from an orphan is marked as [`Record::may_be_compacted`], if a compaction has reached its revision.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher as _};

use bolt::format::{LeafElement, PageId};
use bytes::Bytes;
use types::{RecordKey, Revision};

use crate::pages::{Leaf, Pages, Tree};

/// Greater revisions are damage. The limit leaves room for raising the revision.
pub const MAX_REVISION: i64 = i64::MAX / 8;
/// The `last` of a [`Gap`] whose end is unknown.
pub const OPEN_END: i64 = i64::MAX;
/// The position before the first record, which has revision 2.
const START: Revision = Revision::new(1, 0);
/// The position after all records.
const END: Revision = Revision::new(OPEN_END, 0);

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
    /// The value has a zeroed block, or two pages hold different values for this revision.
    pub may_be_damaged: bool,
    /// The record's page does not match its checksum. The damage may be in another record of that page.
    pub fails_checksum: bool,
    /// The record may come from a free page, and a compaction may have removed it because its key was deleted.
    pub may_be_compacted: bool,
}

impl Record {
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

fn parse_all<'a>(leaf: &'a Leaf<'_>) -> impl Iterator<Item = Option<Record>> + 'a {
    leaf.elements.iter().map(|element| Record::parse(leaf, element.as_ref()?))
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
    fn between(before: Revision, after: Revision) -> Self {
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

fn follows(before: Revision, after: Revision) -> bool {
    after == Revision::new(before.main, before.sub + 1) || after == Revision::new(before.main + 1, 0)
}

/// The readable part of the `key` bucket.
#[derive(Debug, Default)]
pub struct History {
    /// The records in revision order.
    pub records: Vec<Record>,
    /// The gaps in ascending order.
    pub gaps: Vec<Gap>,
    /// The revision of the store in the tree that was read, if its last record was readable.
    pub revision: Option<i64>,
    /// The number of records that were found outside the tree.
    pub reattached: usize,
}

/// The trees to read.
#[derive(Default)]
pub struct Trees {
    pub current: Option<Tree>,
    /// The tree of the transaction before, if no compaction ran in between.
    pub previous: Option<Tree>,
    /// Whether `current` is known to belong to the last transaction.
    pub is_newest: bool,
    /// The revision of the last compaction that was started. Above it, revisions are consecutive.
    pub compacted: i64,
    /// The pages of `current` that do not match their checksums.
    pub failing_checksums: BTreeSet<PageId>,
}

impl History {
    /// Reads the bucket, and adds the pages that are damaged to `damaged`.
    pub fn read(pages: &Pages<'_>, trees: &Trees, damaged: &mut BTreeSet<PageId>) -> Self {
        let mut history = Self::default();
        // Each hole lies between two records of the tree.
        let mut holes: Vec<(Revision, Revision)> = Vec::new();
        let mut complete_pages = HashSet::new();
        let (mut last, mut is_in_hole) = (START, trees.current.is_none());
        let mut visit = |leaf: &Leaf<'_>| {
            let mut is_complete = true;
            for record in parse_all(leaf) {
                let Some(mut record) = record.filter(|record| record.revision > last) else {
                    (is_in_hole, is_complete) = (true, false);
                    continue;
                };
                record.fails_checksum = trees.failing_checksums.contains(&leaf.id);
                let consecutive_from = last.max(Revision::new(trees.compacted, 0));
                if std::mem::take(&mut is_in_hole) {
                    holes.push((last, record.revision));
                } else if record.revision.main > trees.compacted
                    && !follows(consecutive_from, record.revision)
                {
                    holes.push((consecutive_from, record.revision));
                }
                last = record.revision;
                history.records.push(record);
            }
            match is_complete {
                true => complete_pages.insert(leaf.id),
                false => damaged.insert(leaf.id),
            };
        };
        if let Some(tree) = &trees.current {
            pages.walk(tree, &mut visit);
        }
        // Compacted revisions are not consecutive, so an outdated root page that leads only to them shows no hole.
        if !is_in_hole && last.main < trees.compacted && has_put_after(pages, trees.compacted) {
            damaged.extend(complete_pages.drain());
            (history.records, holes, last, is_in_hole) = (Vec::new(), Vec::new(), START, true);
        }
        history.revision = (!is_in_hole).then_some(last.main.max(trees.compacted));
        if is_in_hole || !trees.is_newest {
            holes.push((last, END));
        }
        if !holes.is_empty() {
            let mut filler = Filler { holes, ..Filler::default() };
            if let Some(tree) = &trees.previous {
                filler.add_tree(pages, tree);
            }
            for id in pages.all().filter(|id| !complete_pages.contains(id)) {
                pages.visit_leaf(id, |leaf| filler.add_orphan(leaf));
            }
            filler.finish(&mut history, trees);
        }
        history
    }
}

/// Returns whether any leaf, inside the tree or not, holds a put with a higher revision.
fn has_put_after(pages: &Pages<'_>, revision: i64) -> bool {
    pages.all().any(|id| {
        let mut is_found = false;
        pages.visit_leaf(id, |leaf| {
            is_found = parse_all(leaf)
                .flatten()
                .any(|record| record.put.is_some() && record.revision.main > revision);
        });
        is_found
    })
}

/// A record that was found outside the tree.
struct Candidate {
    record: Record,
    /// The number of runs that hold the record.
    copies: usize,
    is_in_previous_tree: bool,
}

/// Fills the holes of a tree from *runs*: sequences of records that were neighbours in some version of the tree.
#[derive(Default)]
struct Filler {
    holes: Vec<(Revision, Revision)>,
    candidates: BTreeMap<Revision, Candidate>,
    /// The first and last put of each run. Only a put repeats its revision in its value, so only a put can be trusted to
    /// say how far a run reaches.
    runs: Vec<(Revision, Revision)>,
    open_run: Option<(Revision, Revision)>,
    previous: Option<Revision>,
    /// The highest revision that a run skips, which a compaction must have reached.
    highest_skipped: i64,
}

impl Filler {
    fn add_tree(&mut self, pages: &Pages<'_>, tree: &Tree) {
        self.open_run = Some((START, START));
        pages.walk(tree, |leaf| parse_all(leaf).for_each(|record| self.add(record, true)));
        self.end_run();
    }

    fn add_orphan(&mut self, leaf: &Leaf<'_>) {
        parse_all(leaf).for_each(|record| self.add(record, false));
        self.end_run();
    }

    fn end_run(&mut self) {
        self.runs.extend(self.open_run.take());
        self.previous = None;
    }

    fn add(&mut self, record: Option<Record>, is_in_previous_tree: bool) {
        let Some(record) = record.filter(|record| Some(record.revision) > self.previous) else {
            return self.end_run();
        };
        let revision = record.revision;
        if self.previous.replace(revision).is_some_and(|previous| !follows(previous, revision)) {
            self.highest_skipped = self.highest_skipped.max(revision.main);
        }
        if record.put.is_some() {
            self.open_run.get_or_insert((revision, revision)).1 = revision;
        }
        let hole = self.holes.get(self.holes.partition_point(|(_, after)| *after <= revision));
        if hole.is_none_or(|(before, _)| *before >= revision) {
            return;
        }
        let first = || Candidate { record: record.clone(), copies: 0, is_in_previous_tree };
        let known = self.candidates.entry(revision).or_insert_with(first);
        known.copies += 1;
        let content = |record: &Record| (record.key.clone(), record.put.map(|put| put.fingerprint));
        if content(&known.record) != content(&record) && !record.may_be_damaged {
            match known.record.may_be_damaged {
                true => known.record = Record { may_be_damaged: known.copies > 2, ..record },
                false => known.record.may_be_damaged = true,
            }
        }
    }

    fn finish(mut self, history: &mut History, trees: &Trees) {
        let compacted = trees.compacted.max(if trees.is_newest { 0 } else { self.highest_skipped });
        if compacted > trees.compacted {
            // The tree is from before a compaction.
            for record in &mut history.records {
                record.may_be_compacted = record.revision.main <= compacted;
            }
        }
        let spans = Spans::new(std::mem::take(&mut self.runs));
        self.candidates.retain(|revision, candidate| {
            let may_be_compacted = candidate.record.put.is_some() && revision.main <= compacted;
            candidate.record.may_be_compacted = may_be_compacted && !candidate.is_in_previous_tree;
            !may_be_compacted || spans.count_at(*revision) <= candidate.copies
        });
        let mut gaps = Vec::new();
        for (start, end) in self.holes {
            let found = self.candidates.range(start..end).map(|(revision, _)| *revision);
            let mut before = start;
            for after in found.chain([end]) {
                // Between two consecutive revisions, the rest of the first one's transaction may be missing.
                let is_adjacent = follows(before, after) && (after.sub > 0 || before == START);
                if !is_adjacent && !spans.one_covers(before, after) {
                    gaps.push(Gap::between(before, after));
                }
                before = after;
            }
        }
        history.gaps = merge(gaps);
        history.reattached = self.candidates.len();
        history.records.extend(self.candidates.into_values().map(|candidate| candidate.record));
        history.records.sort_by_key(|record| record.revision);
    }
}

/// The revisions that the runs span.
struct Spans {
    /// The start of each run in ascending order, with the highest end of any run up to that one.
    starts: Vec<(Revision, Revision)>,
    ends: Vec<Revision>,
}

impl Spans {
    fn new(mut starts: Vec<(Revision, Revision)>) -> Self {
        let mut ends: Vec<_> = starts.iter().map(|(_, end)| *end).collect();
        ends.sort_unstable();
        starts.sort_unstable();
        let mut highest = START;
        for (_, end) in &mut starts {
            highest = highest.max(*end);
            *end = highest;
        }
        Self { starts, ends }
    }

    fn started_by(&self, revision: Revision) -> usize {
        self.starts.partition_point(|(start, _)| *start <= revision)
    }

    fn count_at(&self, revision: Revision) -> usize {
        self.started_by(revision).saturating_sub(self.ends.partition_point(|end| *end < revision))
    }

    fn one_covers(&self, first: Revision, last: Revision) -> bool {
        self.starts[..self.started_by(first)].last().is_some_and(|(_, end)| *end >= last)
    }
}

//! Searches the whole database file for records that the tree lacks.
//!
//! They come from the tree of the previous transaction, and from *orphans*: leaf pages that no readable branch points
//! to. An orphan is either the child of a lost branch, or a free page with an earlier copy of a leaf. Records never
//! change, so both hold true history. The danger of an earlier copy is that a compaction has since removed one of its
//! puts together with the later deletion of that key. Therefore:
//!
//! - A put is dropped if another page spans its revision without holding it, which shows that it was compacted.
//! - A deletion on any page takes effect.
//! - Any other put from an orphan is marked as [`Record::may_be_compacted`], if a compaction has reached its revision.

use std::collections::BTreeMap;

use types::Revision;

use crate::history::{History, Trees, Trust};
use crate::key_tree::{KeyTree, newest_by_key};
use crate::pages::Pages;
use crate::records::{Gap, Record, START, follows, merge, parse_all};

/// A record that was found outside the tree.
struct Candidate {
    record: Record,
    /// The number of runs that hold the record.
    copies: usize,
    /// Whether a later deletion of the key cannot have vanished in a compaction.
    is_trusted: bool,
}

impl Candidate {
    /// Counts another copy of the record, and keeps the one that is more likely to be intact.
    fn add_copy(&mut self, copy: Record) {
        self.copies += 1;
        if copy.may_be_damaged || self.record.has_same_content(&copy) {
            return;
        }

        if self.record.may_be_damaged {
            // With more than two copies, the earlier doubt may have come from a difference that is still unexplained.
            self.record = Record { may_be_damaged: self.copies > 2, ..copy };
        } else {
            self.record.may_be_damaged = true;
        }
    }

    fn may_be_compacted(&self, compacted: i64) -> bool {
        self.record.put.is_some() && self.record.revision.main <= compacted
    }

    /// Returns whether some run spans the record's revision without holding the record.
    fn is_compacted(&self, compacted: i64, spans: &Spans) -> bool {
        self.may_be_compacted(compacted) && spans.count_at(self.record.revision) > self.copies
    }
}

/// Fills the holes of a tree from *runs*: sequences of records that were neighbours in some version of the tree.
#[derive(Default)]
pub struct Search {
    candidates: BTreeMap<Revision, Candidate>,
    /// The first and last put of each run. Only a put repeats its revision in its value, so only a put can be trusted to
    /// say how far a run reaches.
    runs: Vec<(Revision, Revision)>,
    /// The first and last put of the run that is being read.
    open_run: Option<(Revision, Revision)>,
    /// The last record of that run.
    previous: Option<Revision>,
    /// The highest revision that a run skips, which a compaction must have reached.
    highest_skipped: i64,
}

impl Search {
    /// Adds the records of the previous transaction's tree. `is_trusted` becomes [`Candidate::is_trusted`].
    pub fn add_previous_tree(&mut self, tree: &KeyTree, previous: KeyTree, is_trusted: bool) {
        // An outdated root does not lead to the first record. If it holds a leaf, it may show no fault.
        if !previous.is_faulty && previous.complete_pages.len() > 1 {
            self.open_run = Some((START, START));
        }

        for record in previous.records {
            if self.previous.is_some_and(|before| previous.holes.contains(&(before, record.revision))) {
                self.end_run();
            }
            self.add(tree, Some(record), is_trusted);
        }
        self.end_run();
    }

    /// Adds each leaf of the file as a run of its own.
    pub fn add_all_leaves(&mut self, tree: &KeyTree, pages: &Pages<'_>) {
        for id in pages.all() {
            pages.visit_leaf(id, |leaf| parse_all(leaf).for_each(|record| self.add(tree, record, false)));
            self.end_run();
        }
    }

    fn end_run(&mut self) {
        self.runs.extend(self.open_run.take());
        self.previous = None;
    }

    /// Continues the open run with `record`. A damaged or misplaced record ends the run.
    fn add(&mut self, tree: &KeyTree, record: Option<Record>, is_trusted: bool) {
        let record = match record {
            Some(record) if self.previous.is_none_or(|previous| previous < record.revision) => record,
            Some(_) | None => return self.end_run(),
        };

        let revision = record.revision;
        if let Some(previous) = self.previous.replace(revision)
            && !follows(previous, revision)
        {
            self.highest_skipped = self.highest_skipped.max(Gap::between(previous, revision).last);
        }
        if record.put.is_some() {
            let first = self.open_run.map_or(revision, |(first, _)| first);
            self.open_run = Some((first, revision));
        }
        if tree.get(revision).is_some() {
            return;
        }

        let first = || Candidate { record: record.clone(), copies: 0, is_trusted };
        self.candidates.entry(revision).or_insert_with(first).add_copy(record);
    }

    /// Returns the highest revision that a compaction is known to have reached.
    fn compacted(&self, trees: &Trees) -> i64 {
        match trees.trust {
            Trust::Verified | Trust::Newest => trees.compacted,
            Trust::MayBeOlder => trees.compacted.max(self.highest_skipped),
        }
    }

    /// Adds a hole to the tree wherever it lacks a record that it should have. An outdated page can hide such holes.
    pub fn add_hidden_holes(&self, tree: &mut KeyTree, trees: &Trees) {
        let compacted = self.compacted(trees);
        let spans = Spans::new(self.runs.clone());
        let found = self.candidates.values().map(|candidate| &candidate.record);
        let newest = newest_by_key(tree.records.iter().chain(found));

        for (revision, candidate) in &self.candidates {
            let record = &candidate.record;
            let is_missing = if revision.main > compacted {
                // Nothing confirms the revision of a deletion on an orphan.
                record.put.is_some() || candidate.is_trusted
            } else {
                // A compaction keeps only the newest put of each key.
                record.put.is_some()
                    && newest[&record.key].revision == *revision
                    && !candidate.is_compacted(compacted, &spans)
            };
            if is_missing {
                tree.holes.insert(tree.neighbours(*revision));
            }
        }
    }

    /// Returns the records of the tree together with those that were found for its holes.
    pub fn fill(self, mut tree: KeyTree, trees: &Trees) -> History {
        let compacted = self.compacted(trees);
        if compacted > trees.compacted {
            // The tree is from before a compaction.
            for record in &mut tree.records {
                record.may_be_compacted = record.revision.main <= compacted;
            }
        }

        let spans = Spans::new(self.runs);
        let mut found = BTreeMap::new();
        let mut deletions = Vec::new();
        for (revision, candidate) in self.candidates {
            assert!(tree.get(revision).is_none(), "a candidate must not replace a record of the tree");
            let is_in_hole = tree.holes.contains(&tree.neighbours(revision));
            if is_in_hole && !candidate.is_compacted(compacted, &spans) {
                let may_lack_deletion = candidate.may_be_compacted(compacted) && !candidate.is_trusted;
                let may_be_compacted = candidate.record.may_be_compacted || may_lack_deletion;
                found.insert(revision, Record { may_be_compacted, ..candidate.record });
            } else if tree.is_faulty && candidate.record.put.is_none() && revision.main <= compacted {
                deletions.push(candidate.record);
            }
        }
        let gaps = remaining_gaps(&tree, &found, &spans);

        // A compacted deletion matters only if it follows a put that should have been compacted with it.
        let newest = newest_by_key(tree.records.iter().chain(found.values()));
        deletions.retain(|deletion| {
            newest
                .get(&deletion.key)
                .is_some_and(|last| last.put.is_some() && last.revision < deletion.revision)
        });

        let reattached = found.len() + deletions.len();
        let mut records = tree.records;
        records.extend(found.into_values().chain(deletions));
        records.sort_by_key(|record| record.revision);
        History { records, gaps, revision: None, reattached }
    }
}

/// Returns the parts of the tree's holes that no run covers.
fn remaining_gaps(tree: &KeyTree, found: &BTreeMap<Revision, Record>, spans: &Spans) -> Vec<Gap> {
    let mut gaps = Vec::new();
    for &(start, end) in &tree.holes {
        let mut before = start;
        for after in found.range(start..end).map(|(revision, _)| *revision).chain([end]) {
            // Between two consecutive revisions, the rest of the first one's transaction may be missing.
            let is_adjacent = follows(before, after) && (after.sub > 0 || before == START);
            if !is_adjacent && !spans.one_covers(before, after) {
                gaps.push(Gap::between(before, after));
            }
            before = after;
        }
    }
    merge(gaps)
}

/// The revisions that the runs span.
struct Spans {
    /// The start of each run in ascending order, with the highest end of any run up to that one.
    starts: Vec<(Revision, Revision)>,
    /// The end of each run, in ascending order.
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

    /// Returns the number of runs that start at or before `revision`.
    fn started_by(&self, revision: Revision) -> usize {
        self.starts.partition_point(|(start, _)| *start <= revision)
    }

    /// Returns the number of runs that span `revision`.
    fn count_at(&self, revision: Revision) -> usize {
        self.started_by(revision).saturating_sub(self.ends.partition_point(|end| *end < revision))
    }

    /// Returns whether a single run spans both revisions.
    fn one_covers(&self, first: Revision, last: Revision) -> bool {
        self.starts[..self.started_by(first)].last().is_some_and(|(_, end)| *end >= last)
    }
}

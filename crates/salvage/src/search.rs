//! Searches the whole database file for the records that the tree of the `key` bucket has lost.
//!
//! - A *record* is one put or deletion, stored under its revision.
//! - A *hole* is a pair of neighbouring revisions in the tree, between which records may be missing.
//! - A *candidate* is a record that the tree lacks. It comes from the previous transaction's tree, or from an *orphan*: a
//!   leaf page that is the child of a lost branch, or a free page with an earlier copy of a leaf.
//! - A *run* is a sequence of records that were once neighbours, such as one leaf.
//!
//! Records never change, so every candidate is true history. The danger is that a compaction has since removed a put
//! together with the later deletion of its key, so that the put would bring the key back. Therefore:
//!
//! | Candidate | In a hole | Outside the holes |
//! |---|---|---|
//! | A put after the last compaction | Taken | Dropped |
//! | An older put, which some run spans without holding it | Dropped, because it was compacted | Dropped |
//! | Any other older put | Taken, and marked [`Record::may_be_compacted`] if it is from an orphan | Dropped |
//! | A deletion | Taken | Taken if it was compacted, and a faulty tree would otherwise keep its key |
//!
//! An outdated page can hide a hole. So before that, a hole is added around each candidate that the tree should have:
//!
//! | Candidate | After the last compaction | Older |
//! |---|---|---|
//! | A put | Belongs in the tree | Belongs there if it is its key's newest record, and no run spans it without holding it |
//! | A deletion | Belongs there if it is from a [trusted tree](Place::TrustedTree) | Does not |

use std::collections::BTreeMap;

use types::Revision;

use crate::history::{History, Trees, Trust};
use crate::key_tree::{KeyTree, newest_by_key};
use crate::pages::Pages;
use crate::records::{Gap, Record, START, follows, merge, parse_all};
use crate::runs::{Runs, Spans};

/// Where a candidate was first found.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    /// In the previous transaction's tree, and no compaction since then can have removed a deletion that it lacks.
    TrustedTree,
    /// In an orphan, or in a tree that is no better.
    Elsewhere,
}

struct Candidate {
    record: Record,
    /// The number of runs that hold the record.
    copies: usize,
    place: Place,
}

impl Candidate {
    /// Counts another copy of the record, and keeps the one that is more likely to be intact.
    fn add_copy(&mut self, copy: Record) {
        let earlier_copies = self.copies;
        self.copies += 1;

        let contradicts_record = !copy.may_be_damaged && !self.record.has_same_content(&copy);
        if !contradicts_record {
            return;
        }

        // Both look intact, so either may be the damaged one.
        if !self.record.may_be_damaged {
            self.record.may_be_damaged = true;
            return;
        }

        // A single earlier copy is suspect because of its own bytes, which explains the difference. Several may be suspect
        // because they contradict each other, and the new copy does not settle that.
        let is_still_in_doubt = earlier_copies > 1;
        self.record = Record { may_be_damaged: is_still_in_doubt, ..copy };
    }

    /// Returns whether this is a put that the compaction up to the revision `compacted` has reached.
    fn is_old_put(&self, compacted: i64) -> bool {
        self.record.put.is_some() && self.record.revision.main <= compacted
    }

    /// Returns whether this is an old put that some run spans without holding it.
    fn was_compacted(&self, compacted: i64, spans: &Spans) -> bool {
        self.is_old_put(compacted) && spans.count_at(self.record.revision) > self.copies
    }
}

/// Collects candidates with the `add_*` methods, and then [fills](Search::fill) the holes of a tree.
#[derive(Default)]
pub struct Search {
    candidates: BTreeMap<Revision, Candidate>,
    runs: Runs,
}

impl Search {
    /// Adds the records of the previous transaction's tree. `has_all_deletions` says that no compaction since then can
    /// have removed a deletion that `previous` lacks.
    pub fn add_previous_tree(&mut self, tree: &KeyTree, previous: KeyTree, has_all_deletions: bool) {
        let place = if has_all_deletions { Place::TrustedTree } else { Place::Elsewhere };

        // A sound tree begins with the first record. A single leaf may be an outdated root, which shows no fault.
        if !previous.is_faulty && previous.complete_pages.len() > 1 {
            self.runs.begin_at_start();
        }

        for record in previous.records {
            let follows_hole =
                self.runs.previous.is_some_and(|before| previous.holes.contains(&(before, record.revision)));
            if follows_hole {
                self.runs.end_run();
            }
            self.add(tree, record, place);
        }
        self.runs.end_run();
    }

    /// Adds each leaf of the file as a run of its own.
    pub fn add_all_leaves(&mut self, tree: &KeyTree, pages: &Pages<'_>) {
        for id in pages.all() {
            pages.visit_leaf(id, |leaf| {
                for parsed in parse_all(leaf) {
                    match parsed {
                        Some(record) => self.add(tree, record, Place::Elsewhere),
                        // The damaged element may have been any number of records.
                        None => self.runs.end_run(),
                    }
                }
            });
            self.runs.end_run();
        }
    }

    /// Continues the open run with `record`, which becomes a candidate if `tree` lacks it.
    fn add(&mut self, tree: &KeyTree, record: Record, place: Place) {
        // A misplaced record is damage.
        if !self.runs.is_in_order(&record) {
            return self.runs.end_run();
        }
        self.runs.extend(&record);

        if tree.get(record.revision).is_none() {
            let new_candidate = || Candidate { record: record.clone(), copies: 0, place };
            self.candidates.entry(record.revision).or_insert_with(new_candidate).add_copy(record);
        }
    }

    /// Returns the highest revision that a compaction is known to have reached.
    fn compacted(&self, trees: &Trees) -> i64 {
        match trees.trust {
            Trust::Verified | Trust::Newest => trees.compacted,
            // The tree may precede a compaction, which then shows in the revisions that other pages skip.
            Trust::MayBeOlder => trees.compacted.max(self.runs.highest_skipped),
        }
    }

    /// Adds a hole to the tree wherever it lacks a candidate that it should have. See the second table of this file.
    pub fn add_hidden_holes(&self, tree: &mut KeyTree, trees: &Trees) {
        let compacted = self.compacted(trees);
        let spans = self.runs.spans();
        let candidate_records = self.candidates.values().map(|candidate| &candidate.record);
        let newest = newest_by_key(tree.records.iter().chain(candidate_records));

        for (revision, candidate) in &self.candidates {
            let record = &candidate.record;
            let belongs_in_tree = if revision.main > compacted {
                // Nothing confirms the revision of a deletion on an orphan.
                record.put.is_some() || candidate.place == Place::TrustedTree
            } else {
                // A compaction keeps only the newest put of each key.
                let is_newest_put = record.put.is_some() && newest[&record.key].revision == *revision;
                is_newest_put && !candidate.was_compacted(compacted, &spans)
            };
            if belongs_in_tree {
                tree.holes.insert(tree.neighbours(*revision));
            }
        }
    }

    /// Returns the records of the tree together with the candidates that the first table of this file takes.
    pub fn fill(self, mut tree: KeyTree, trees: &Trees) -> History {
        let compacted = self.compacted(trees);
        let spans = self.runs.spans();

        // If the tree is from before a compaction, its own old records are as doubtful as those of an orphan.
        if compacted > trees.compacted {
            for record in &mut tree.records {
                record.may_be_compacted = record.revision.main <= compacted;
            }
        }

        let mut in_holes = BTreeMap::new();
        let mut compacted_deletions = Vec::new();
        for (revision, candidate) in self.candidates {
            assert!(tree.get(revision).is_none(), "a candidate must not replace a record of the tree");
            let is_in_hole = tree.holes.contains(&tree.neighbours(revision));

            if is_in_hole && !candidate.was_compacted(compacted, &spans) {
                let may_lack_deletion =
                    candidate.is_old_put(compacted) && candidate.place == Place::Elsewhere;
                let may_be_compacted = candidate.record.may_be_compacted || may_lack_deletion;
                in_holes.insert(revision, Record { may_be_compacted, ..candidate.record });
            } else if tree.is_faulty && candidate.record.put.is_none() && revision.main <= compacted {
                compacted_deletions.push(candidate.record);
            }
        }
        let gaps = remaining_gaps(&tree, &in_holes, &spans);

        // A compacted deletion matters only if it follows a put that should have been compacted with it.
        let newest = newest_by_key(tree.records.iter().chain(in_holes.values()));
        compacted_deletions.retain(|deletion| match newest.get(&deletion.key) {
            Some(last) => last.put.is_some() && last.revision < deletion.revision,
            None => false,
        });

        let reattached = in_holes.len() + compacted_deletions.len();
        let mut records = tree.records;
        records.extend(in_holes.into_values().chain(compacted_deletions));
        records.sort_by_key(|record| record.revision);
        History { records, gaps, revision: None, reattached }
    }
}

/// Returns the revisions at which records may still be missing, after those in `found` have been put into the holes.
fn remaining_gaps(tree: &KeyTree, found: &BTreeMap<Revision, Record>, spans: &Spans) -> Vec<Gap> {
    let mut gaps = Vec::new();
    for &(hole_start, hole_end) in &tree.holes {
        // Check each pair of records that are now neighbours.
        let found_in_hole = found.range(hole_start..hole_end).map(|(revision, _)| *revision);
        let mut before = hole_start;
        for after in found_in_hole.chain([hole_end]) {
            let were_neighbours = spans.one_covers(before, after);
            if has_room_between(before, after) && !were_neighbours {
                gaps.push(Gap::between(before, after));
            }
            before = after;
        }
    }
    merge(gaps)
}

/// Returns whether a record can have had a revision between these two.
fn has_room_between(before: Revision, after: Revision) -> bool {
    // A transaction numbers its records with `sub`, from 0, and nothing shows which is its last. So 7.1 directly follows
    // 7.0, but 8.0 may follow a lost 7.1.
    let may_lack_end_of_transaction = after.sub == 0 && before != START;
    !follows(before, after) || may_lack_end_of_transaction
}

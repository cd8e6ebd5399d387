//! Collects the records of the `key` bucket, and finds the revisions that are missing.
//!
//! A *record* is one put or deletion, stored under its revision. bbolt keeps the trees of its last two transactions. A
//! page is *outdated* if a write to it was lost, so that it is well-formed but has earlier contents.
//!
//! The bucket's tree is read first, and compared with the tree of the previous transaction. Where else records are
//! looked for (the [`Scope`]) depends on the [`Trust`] in the tree's root, and on whether the tree shows a fault:
//!
//! | Trust | No fault | A fault |
//! |---|---|---|
//! | `Verified` | `Trees` | `AllLeaves` |
//! | `Newest` | `Trees` | `HiddenHoles` |
//! | `MayBeOlder` | `AllLeaves` | `HiddenHoles` |
//!
//! A *hole* is a place in the tree where records may be missing. What the search cannot fill of it becomes a [`Gap`].
//!
//! Invariants, whatever the file holds:
//! - Each revision and sub-revision has at most one record, and the records are in ascending order.
//! - The gaps are in ascending order, and do not overlap.

use std::collections::BTreeSet;

use bolt::format::PageId;

use crate::key_tree::{KeyTree, lacks_earlier_version};
use crate::pages::{Pages, Tree};
use crate::records::{END, FIRST_REVISION, Gap, Record, are_disjoint, parse_all};
use crate::search::Search;

/// The readable part of the `key` bucket.
#[derive(Debug, Default)]
pub struct History {
    pub records: Vec<Record>,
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
    pub previous: Option<PreviousTree>,
    pub trust: Trust,
    /// The revision of the last compaction that was started. Above it, revisions are consecutive.
    pub compacted: i64,
    /// The pages of `current` that do not match their checksums.
    pub failing_checksums: BTreeSet<PageId>,
}

/// The tree of the transaction before the last.
pub struct PreviousTree {
    pub root: Tree,
    pub compacted: i64,
    /// Whether the last transaction may have been part of a compaction.
    pub precedes_compaction: bool,
}

/// What is known about the age of the current tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Trust {
    /// It belongs to the last transaction, and checksums show that none of its readable pages is outdated.
    Verified,
    /// It belongs to the last transaction, but a lost write may have left an outdated page in it.
    Newest,
    /// Later transactions may have followed it.
    #[default]
    MayBeOlder,
}

/// Where records are looked for.
#[derive(Debug, PartialEq, Eq)]
enum Scope {
    /// In the current and the previous tree.
    Trees,
    /// Also in every other leaf of the file, to fill the holes that the tree shows.
    AllLeaves,
    /// In the same leaves, which also reveal the holes that an outdated page hides.
    HiddenHoles,
}

impl Scope {
    fn of(trust: Trust, tree: &KeyTree) -> Self {
        match (trust, tree.is_faulty) {
            (Trust::Verified | Trust::Newest, false) => Self::Trees,
            (Trust::Verified, true) | (Trust::MayBeOlder, false) => Self::AllLeaves,
            (Trust::Newest | Trust::MayBeOlder, true) => Self::HiddenHoles,
        }
    }
}

impl History {
    /// Reads the bucket, and adds the pages that are damaged to `damaged`.
    pub fn read(pages: &Pages<'_>, trees: &Trees, damaged: &mut BTreeSet<PageId>) -> Self {
        let mut tree = read_current(pages, trees, damaged);
        let mut search = Search::default();
        if let Some(previous) = &trees.previous {
            assert_ne!(trees.trust, Trust::MayBeOlder, "only the last transaction has a known predecessor");
            consult_previous(pages, trees, previous, &mut tree, &mut search);
        }

        match Scope::of(trees.trust, &tree) {
            Scope::Trees => {}
            Scope::AllLeaves => search.add_all_leaves(&tree, pages),
            Scope::HiddenHoles => {
                search.add_all_leaves(&tree, pages);
                search.add_hidden_holes(&mut tree, trees);
            }
        }

        let revision = if tree.ends_in_hole() { None } else { Some(tree.last().main.max(trees.compacted)) };
        if trees.trust == Trust::MayBeOlder {
            // Later transactions may have appended records.
            tree.holes.insert((tree.last(), END));
        }

        let mut history = Self { revision, ..search.fill(tree, trees) };
        if history.has_unlocated_loss(trees) {
            history.gaps.push(Gap { first: FIRST_REVISION, last: trees.compacted.max(FIRST_REVISION) });
        }

        assert!(history.records.is_sorted_by(|a, b| a.revision < b.revision), "records must be in order");
        assert!(are_disjoint(&history.gaps), "gaps must be in order");
        history
    }

    /// Returns whether a record is missing that no gap accounts for. It must be among the compacted revisions, because
    /// only those are not consecutive.
    fn has_unlocated_loss(&self, trees: &Trees) -> bool {
        self.gaps.is_empty()
            && trees.trust != Trust::Verified
            && lacks_earlier_version(&self.records, trees.compacted)
    }
}

/// Reads the current tree, and checks for the two kinds of outdated root page that show no hole.
fn read_current(pages: &Pages<'_>, trees: &Trees, damaged: &mut BTreeSet<PageId>) -> KeyTree {
    let Some(root) = &trees.current else { return KeyTree::lost() };
    let mut tree = KeyTree::read(pages, root, trees.compacted, &trees.failing_checksums);
    damaged.extend(&tree.damaged_pages);

    // The root may lead only to compacted revisions, which are not consecutive.
    let last = tree.last().main;
    let ends_before_compaction = !tree.ends_in_hole() && last < trees.compacted;
    if ends_before_compaction && has_put_after(pages, trees.compacted) {
        damaged.extend(tree.complete_pages);
        return KeyTree::lost();
    }

    // The root's page may still hold an earlier leaf, which includes the compaction's revision.
    let is_single_leaf = tree.complete_pages.len() == 1;
    if is_single_leaf && has_put_after(pages, last.max(trees.compacted)) {
        tree.is_faulty = true;
    }
    tree
}

/// Checks `tree` against the previous transaction's tree, and offers that tree's records to `search`.
fn consult_previous(
    pages: &Pages<'_>,
    trees: &Trees,
    previous: &PreviousTree,
    tree: &mut KeyTree,
    search: &mut Search,
) {
    let mut earlier = KeyTree::read(pages, &previous.root, previous.compacted, &BTreeSet::new());
    let is_same_tree = trees.current.as_ref() == Some(&previous.root);
    if is_same_tree && tree.is_faulty {
        earlier.is_faulty = true;
    }

    // A comparison needs a sound reference, and adds nothing to checksums.
    if !earlier.is_faulty && trees.trust != Trust::Verified {
        tree.compare(&earlier, trees.compacted);
    }

    // A compaction can remove a deletion, and a put from the earlier tree would then bring its key back.
    let covers_compaction = !earlier.is_faulty && trees.compacted <= earlier.last().main;
    let has_all_deletions = !previous.precedes_compaction || covers_compaction;
    search.add_previous_tree(tree, earlier, has_all_deletions);
}

/// Returns whether any leaf, inside the tree or not, holds a put with a higher revision.
fn has_put_after(pages: &Pages<'_>, revision: i64) -> bool {
    let is_later_put = |record: Record| record.put.is_some() && record.revision.main > revision;
    pages.all().any(|id| {
        let mut is_found = false;
        pages.visit_leaf(id, |leaf| is_found = parse_all(leaf).flatten().any(is_later_put));
        is_found
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scope_follows_the_table() {
        for (trust, without_fault, with_fault) in [
            (Trust::Verified, Scope::Trees, Scope::AllLeaves),
            (Trust::Newest, Scope::Trees, Scope::HiddenHoles),
            (Trust::MayBeOlder, Scope::AllLeaves, Scope::HiddenHoles),
        ] {
            assert_eq!(Scope::of(trust, &KeyTree::default()), without_fault);
            assert_eq!(Scope::of(trust, &KeyTree::lost()), with_fault);
        }
    }
}

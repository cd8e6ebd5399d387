//! Collects the records of the `key` bucket, and finds the revisions that are missing.
//!
//! The bucket's tree is read first, and compared with the tree of the previous transaction. If it shows any fault, the
//! whole file is searched for records.

use std::collections::BTreeSet;

use bolt::format::PageId;

use crate::key_tree::{KeyTree, lacks_earlier_version};
use crate::pages::{Pages, Tree};
use crate::records::{END, Gap, Record, parse_all};
use crate::search::Search;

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
    pub previous: Option<PreviousTree>,
    /// Whether `current` is known to belong to the last transaction.
    pub is_newest: bool,
    /// Whether checksums show that no readable page of `current` is outdated.
    pub is_verified: bool,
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

impl History {
    /// Reads the bucket, and adds the pages that are damaged to `damaged`.
    pub fn read(pages: &Pages<'_>, trees: &Trees, damaged: &mut BTreeSet<PageId>) -> Self {
        let mut tree = read_current(pages, trees, damaged);
        let mut search = Search::default();

        if let Some(PreviousTree { root, compacted, precedes_compaction }) = &trees.previous {
            let mut previous = KeyTree::read(pages, root, *compacted, &BTreeSet::new());
            previous.is_faulty |= tree.is_faulty && trees.current.as_ref() == Some(root);
            if !previous.is_faulty && !trees.is_verified {
                tree.compare(&previous, trees.compacted);
            }

            let has_all_deletions =
                !precedes_compaction || !previous.is_faulty && trees.compacted <= previous.last().main;
            search.add_previous_tree(&tree, previous, has_all_deletions);
        }

        if tree.is_faulty || !trees.is_newest {
            search.add_all_leaves(&tree, pages);
        }
        if tree.is_faulty && !trees.is_verified {
            search.add_hidden_holes(&mut tree, trees);
        }

        let revision = (!tree.ends_in_hole()).then_some(tree.last().main.max(trees.compacted));
        if !trees.is_newest {
            tree.holes.insert((tree.last(), END));
        }

        let mut history = Self { revision, ..search.fill(tree, trees) };
        if history.gaps.is_empty()
            && !trees.is_verified
            && lacks_earlier_version(&history.records, trees.compacted)
        {
            history.gaps.push(Gap { first: 2, last: trees.compacted.max(2) });
        }
        history
    }
}

fn read_current(pages: &Pages<'_>, trees: &Trees, damaged: &mut BTreeSet<PageId>) -> KeyTree {
    let Some(root) = &trees.current else { return KeyTree::lost() };
    let mut tree = KeyTree::read(pages, root, trees.compacted, &trees.failing_checksums);
    damaged.extend(&tree.damaged_pages);

    // Compacted revisions are not consecutive, so an outdated root page that leads only to them shows no hole.
    let last = tree.last().main;
    if !tree.ends_in_hole() && last < trees.compacted && has_put_after(pages, trees.compacted) {
        damaged.extend(tree.complete_pages);
        return KeyTree::lost();
    }

    // Neither does an outdated root page that holds the leaf with the compaction's revision.
    tree.is_faulty |= tree.complete_pages.len() == 1 && has_put_after(pages, last.max(trees.compacted));
    tree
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

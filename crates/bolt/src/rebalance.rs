//! Merges underfull nodes before a commit writes them.
//!
//! Source: bbolt `node.go` (`rebalance`). There are three differences:
//! - A node that is still underfull after a merge is merged again, so that deleting many keys does not leave a chain of
//!   nearly empty pages.
//! - Adjacent leaves are joined if that saves a page ([`Trees::pack`]). A compaction deletes a few records from most
//!   pages. Without joining, these pages would stay a third empty until the next defragmentation.
//! - A long, unmodified sibling is left alone. A merge saves at most one page, and would rewrite all of the sibling's.

use crate::commit::page_count;
use crate::error::Error;
use crate::format::{PageError, PageFault};
use crate::node::{Body, BranchEntry, NodeId};
use crate::write::{BucketIndex, Trees};

/// When modified leaves are joined to save a page, their unmodified right sibling may be joined too. Loading that
/// sibling is only worthwhile if the modified leaves have at least `1 / MIN_SLACK_DIVISOR` of a page unused in total.
const MIN_SLACK_DIVISOR: usize = 4;
/// An unmodified sibling is rewritten to save space only if it has at most this many pages.
const MAX_SIBLING_PAGES: u64 = 8;

impl BranchEntry {
    fn is_costly_to_rewrite(&self) -> bool {
        self.node.is_none()
            && self.child.checksum.is_some_and(|checksum| checksum.pages() > MAX_SIBLING_PAGES)
    }
}

impl Trees {
    /// Merges the underfull nodes of a bucket.
    pub(crate) fn rebalance(&mut self, bucket: BucketIndex) -> Result<(), Error> {
        self.buckets[bucket].hint = None;
        if self.buckets[bucket].deleted {
            return Ok(());
        }
        let Some(root) = self.buckets[bucket].root else { return Ok(()) };
        let page_size = self.nodes.base.page_size() as f64;
        let filled = (page_size * f64::from(self.buckets[bucket].fill_percent)) as usize;
        self.rebalance_below(root, filled)?;
        let root = self.collapse(root)?;
        self.buckets[bucket].root = Some(root);
        Ok(())
    }

    /// Replaces a root branch that has a single child with that child, and a root branch without children with an empty
    /// leaf.
    fn collapse(&mut self, mut root: NodeId) -> Result<NodeId, PageError> {
        loop {
            match &self.nodes[root].body {
                Body::Branch(entries) if entries.is_empty() => {
                    self.nodes[root].body = Body::Leaf(Vec::new());
                    return Ok(root);
                }
                Body::Branch(entries) if entries.len() == 1 => {
                    let child = self.child_node(root, 0)?;
                    self.free_origin(root);
                    root = child;
                }
                _ => return Ok(root),
            }
        }
    }

    /// Merges the underfull descendants of `node`, deepest first. `filled` is the target size of a page: the page size
    /// times the fill factor. The recursion is bounded by the depth of the loaded nodes.
    fn rebalance_below(&mut self, node: NodeId, filled: usize) -> Result<(), PageError> {
        let Body::Branch(entries) = &self.nodes[node].body else { return Ok(()) };
        let children: Vec<NodeId> = entries.iter().filter_map(|entry| entry.node).collect();
        for child in children {
            self.rebalance_below(child, filled)?;
        }
        self.pack(node, filled);
        self.rebalance_children(node, filled / 2)
    }

    /// Joins adjacent leaves of `parent` if the result needs fewer pages. This causes no extra writes, because the
    /// commit has to write the modified leaves anyway.
    fn pack(&mut self, parent: NodeId, filled: usize) {
        let mut first = 0;
        while let Body::Branch(entries) = &self.nodes[parent].body
            && first < entries.len()
        {
            let run: Vec<NodeId> = entries[first..].iter().map_while(|entry| entry.node).collect();
            let following = entries.get(first + run.len()).copied();
            let has_deletions = run.iter().any(|leaf| self.nodes[*leaf].unbalanced);
            let joined = if has_deletions { self.join(&run, following, filled) } else { None };
            first += if joined.is_some() { 1 } else { run.len().max(1) };
            let Some((joined, following)) = joined else { continue };
            for leaf in run[1..].iter().copied().chain(following) {
                self.free_origin(leaf);
                self.remove_entry(parent, first);
            }
            let first_leaf = &mut self.nodes[run[0]];
            (first_leaf.body, first_leaf.unbalanced) = (joined, true);
            self.nodes[parent].unbalanced = true;
        }
    }

    /// Concatenates the entries of the adjacent leaves in `run`. Returns `None` if the result would not need fewer
    /// pages.
    ///
    /// If joining only `run` saves no page, the function also tries to include `following`, the next sibling. If that
    /// attempt saves a page, the second result is the sibling's node.
    fn join(
        &mut self,
        run: &[NodeId],
        following: Option<BranchEntry>,
        filled: usize,
    ) -> Option<(Body, Option<NodeId>)> {
        let page_size = self.nodes.base.page_size();
        let (mut joined, mut pages) = (Vec::new(), 0);
        for leaf in run {
            let body = &self.nodes[*leaf].body;
            let Body::Leaf(entries) = body else { return None };
            joined.extend_from_slice(entries);
            pages += page_count(body, page_size, filled);
        }
        let mut joined = Body::Leaf(joined);
        if page_count(&joined, page_size, filled) < pages {
            return Some((joined, None));
        }
        if joined.size() + filled / MIN_SLACK_DIVISOR > pages * filled {
            return None;
        }
        // If the sibling is corrupt, skip it. The error is reported when an operation needs that page.
        let BranchEntry { location, key_len, child, .. } =
            following.filter(|entry| !entry.is_costly_to_rewrite())?;
        let following = self.nodes.load(child).ok()?;
        let (Body::Leaf(entries), Body::Leaf(more)) = (&mut joined, &self.nodes[following].body) else {
            return None;
        };
        // Do not join a sibling whose first key is below the lower bound stored in its parent. Such a page is corrupt,
        // for example because of a lost write.
        let first = more.first()?;
        if self.nodes.key((first.location, first.key_len)) < self.nodes.key((location, key_len)) {
            return None;
        }
        entries.extend_from_slice(more);
        let saves = page_count(&joined, page_size, filled) <= pages;
        saves.then_some((joined, Some(following)))
    }

    /// Merges the underfull direct children of `node`.
    fn rebalance_children(&mut self, node: NodeId, threshold: usize) -> Result<(), PageError> {
        let mut index = 0;
        while matches!(self.nodes[node].body, Body::Branch(_)) && index < self.nodes[node].body.len() {
            index = self.rebalance_child(node, index, threshold)?;
        }
        Ok(())
    }

    /// Merges or removes child `index` if it is underfull. Returns the index of the next child to examine.
    fn rebalance_child(
        &mut self,
        parent: NodeId,
        index: usize,
        threshold: usize,
    ) -> Result<usize, PageError> {
        let Body::Branch(entries) = &self.nodes[parent].body else { return Ok(usize::MAX) };
        let siblings = entries.len();
        let left = index.saturating_sub(1);
        let is_costly = entries[left..].iter().take(2).any(BranchEntry::is_costly_to_rewrite);
        let Some(child) = entries[index].node.filter(|child| self.nodes[*child].unbalanced) else {
            return Ok(index + 1);
        };
        let body = &self.nodes[child].body;
        let min_entries = if matches!(body, Body::Leaf(_)) { 1 } else { 2 };
        if body.len() > min_entries && body.size() > threshold {
            self.nodes[child].unbalanced = false;
            return Ok(index + 1);
        }
        let (is_empty, is_valid) = (body.len() == 0, body.len() >= min_entries);
        self.nodes[parent].unbalanced = true;
        if is_empty {
            self.free_origin(child);
            self.remove_entry(parent, index);
            return Ok(index);
        }
        if siblings == 1 {
            // The child is underfull, but it has no sibling to merge with. It stays marked as unbalanced, and is merged
            // later if its parent is merged and so gains more children.
            return Ok(index + 1);
        }
        if is_valid && is_costly {
            return Ok(index + 1);
        }

        let (into, from) = match (self.child_node(parent, left), self.child_node(parent, left + 1)) {
            // Merging only saves space, so a damaged sibling need not fail the commit.
            (Err(_), _) | (_, Err(_)) if is_valid => return Ok(index + 1),
            (into, from) => (into?, from?),
        };
        self.merge(into, from)?;
        self.remove_entry(parent, left + 1);
        self.rebalance_children(into, threshold)?;
        // The merged node may still be too small.
        self.nodes[into].unbalanced = true;
        Ok(left)
    }

    fn remove_entry(&mut self, parent: NodeId, index: usize) {
        if let Body::Branch(entries) = &mut self.nodes[parent].body {
            entries.remove(index);
        }
    }

    /// Appends the entries of `from` to those of `into`.
    fn merge(&mut self, into: NodeId, from: NodeId) -> Result<(), PageError> {
        self.free_origin(from);
        let moved = std::mem::replace(&mut self.nodes[from].body, Body::Leaf(Vec::new()));
        match (&mut self.nodes[into].body, moved) {
            (Body::Leaf(entries), Body::Leaf(moved)) => entries.extend(moved),
            (Body::Branch(entries), Body::Branch(moved)) => entries.extend(moved),
            _ => {
                let page = self.nodes[into].origin.map_or(0, |(id, _)| id);
                return Err(PageFault::MixedSiblings.on(page));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use env::sim::SimDisk;

    use crate::{Db, Options};

    #[test]
    fn a_deletion_does_not_rewrite_large_values_in_other_leaves() {
        const VALUE_PAGES: u64 = 10;
        let db = Db::open(Arc::new(SimDisk::new()), "db".as_ref(), Options::default()).unwrap();
        let mut tx = db.write().unwrap();
        let mut bucket = tx.create_bucket_if_missing(b"b").unwrap();
        (0..20).for_each(|key| bucket.put(&[key], &[key; 37_000]).unwrap());
        tx.commit().unwrap();

        // Each leaf has two values. A commit also writes a branch, the root and the freelist.
        for (key, rewritten) in [(0, VALUE_PAGES), (8, VALUE_PAGES), (10, VALUE_PAGES), (9, 0)] {
            let mut tx = db.write().unwrap();
            tx.create_bucket_if_missing(b"b").unwrap().delete(&[key]).unwrap();
            assert!(tx.commit().unwrap().pages <= rewritten + 3, "key {key}");
        }
        assert!(db.read().check().is_empty());
        assert_eq!(db.read().bucket(b"b").unwrap().unwrap().iter().count(), 16);
    }
}

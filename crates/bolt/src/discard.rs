//! Deletes the keys of a damaged leaf without reading it. The branches above it give its key range and its length.

use std::ops::{ControlFlow, Range};

use crate::error::Error;
use crate::format::{Link, MAX_DEPTH, PageError, PageFault, PageId};
use crate::node::Body;
use crate::read::Bucket;
use crate::write::{BucketIndex, BucketMut, Trees};

/// A leaf that fails its checksum.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct DamagedLeaf {
    pub page: PageId,
    /// A range that contains all keys of this leaf, and none of another one.
    pub keys: Range<Vec<u8>>,
}

impl Bucket<'_> {
    /// Returns the first damaged page that a scan from `from` meets. Returns `None` if there is none, or if that page
    /// cannot be discarded: it is a branch, has no checksum, or is the last leaf.
    pub fn next_damaged_leaf(&self, from: &[u8]) -> Option<DamagedLeaf> {
        let mut from = from.to_vec();
        loop {
            let (link, keys) = self.bounded_leaf(&from)?;
            if self.snapshot().verify(link).is_err() {
                return Some(DamagedLeaf { page: link.id, keys });
            }
            from = Some(keys.end).filter(|next| *next > from)?;
        }
    }

    /// Returns the link to the leaf that covers `key`, and its key range. The leaf is not read.
    fn bounded_leaf(&self, key: &[u8]) -> Option<(Link, Range<Vec<u8>>)> {
        let mut page = self.first_page().ok()?;
        let mut end = None;
        for _ in 0..MAX_DEPTH {
            if page.is_leaf() {
                return None;
            }

            let index = page.child_index(key).ok()?;
            if index + 1 < page.count() {
                end = Some(page.key(index + 1).ok()?.to_vec());
            }
            let link = page.link(index).ok()?;
            if link.is_plain_leaf() {
                return Some((link, page.key(index).ok()?.to_vec()..end?));
            }
            page = self.snapshot().page(link).ok()?;
        }
        None
    }
}

impl BucketMut<'_> {
    /// Deletes all keys in the range of `leaf`.
    pub fn discard(&mut self, leaf: &DamagedLeaf) -> Result<(), Error> {
        if self.trees.replace_with_empty_leaf(self.index, leaf)? {
            return Ok(());
        }

        // The leaf is already gone, or can be read again.
        let mut keys = Vec::new();
        // The scan also reads the neighbouring leaves, whose damage must not fail the commit.
        let _ = self.scan(&leaf.keys.start, &mut |key, _| {
            if key >= &leaf.keys.end[..] {
                return ControlFlow::Break(());
            }
            keys.push(key.to_vec());
            ControlFlow::Continue(())
        });
        keys.iter().try_for_each(|key| self.delete(key).map(drop))
    }
}

impl Trees {
    /// Returns `false` if the tree no longer has this damaged leaf. The commit removes the empty leaf, and frees its page.
    fn replace_with_empty_leaf(
        &mut self,
        bucket: BucketIndex,
        leaf: &DamagedLeaf,
    ) -> Result<bool, PageError> {
        let mut parent = self.root_node(bucket)?;
        for _ in 0..MAX_DEPTH {
            let Body::Branch(entries) = &self.nodes[parent].body else { return Ok(false) };
            let index = self.nodes.child_index(parent, &leaf.keys.start);
            let link = entries[index].child;
            if entries[index].node.is_some() || !link.is_plain_leaf() {
                parent = self.child_node(parent, index)?;
                continue;
            }

            let is_same = link.id == leaf.page && self.nodes.key_of(parent, index) == leaf.keys.start;
            if !is_same || self.nodes.base.verify(link).is_ok() {
                return Ok(false);
            }

            let pages = self.nodes.base.span(link)?;
            let empty = self.nodes.add(Body::Leaf(Vec::new()), Some((link.id, pages)));
            self.nodes[empty].unbalanced = true;
            if let Body::Branch(entries) = &mut self.nodes[parent].body {
                entries[index].node = Some(empty);
            }
            self.discarded.push(link.id);
            return Ok(true);
        }
        Err(PageFault::TooDeep.on(leaf.page))
    }
}

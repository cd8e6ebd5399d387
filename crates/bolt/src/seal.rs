//! Adds checksums to the pages that another writer left without them, a few pages per commit.
//!
//! The checksum of a page is stored in its parent, so a leaf is only read. Only pages that need a table of checksums are
//! rewritten: branches and leaves that contain buckets, about 1 % of a large file. Each step is an ordinary commit, and
//! is as safe as a put.
//!
//! A step needs no saved position. Each checksum says whether all pages under it have checksums, so the step descends
//! directly to the first pages that have none. A page that cannot be parsed is reported as damaged, and stays unchecked.

use crate::compact::COMPACT_FILL_PERCENT;
use crate::db::{Checksums, Db};
use crate::error::Error;
use crate::format::{Checksum, Link, MAX_DEPTH, Page, PageError, PageFault, Table};
use crate::node::{Body, NodeId};
use crate::snapshot::Snapshot;
use crate::write::{BucketIndex, ROOT, Trees};

impl Db {
    /// Adds checksums to about `pages` unchecked pages in one commit. Returns the number of pages that got one. If that
    /// is 0, nothing was written: either all pages have checksums, or the remaining ones are damaged.
    ///
    /// # Errors
    /// If the commit fails.
    pub fn add_checksums(&self, pages: u64) -> Result<u64, Error> {
        if self.shared.checksums == Checksums::Off || self.read().has_all_checksums() {
            return Ok(0);
        }
        let mut tx = self.write()?;
        let mut step = Step { trees: &mut tx.trees, wanted: pages, added: 0, buckets: vec![ROOT] };
        while step.added < step.wanted
            && let Some(bucket) = step.buckets.pop()
        {
            let sealed = step.bucket(bucket);
            step.report(sealed);
        }
        let added = step.added;
        if added > 0 {
            tx.commit()?;
        }
        Ok(added)
    }
}

/// The state of one call of [`Db::add_checksums`].
struct Step<'a> {
    trees: &'a mut Trees,
    wanted: u64,
    added: u64,
    /// The buckets that have unchecked pages and have yet to be visited.
    buckets: Vec<BucketIndex>,
}

impl Step<'_> {
    fn report(&self, result: Result<(), PageError>) {
        if let Err(error) = result {
            self.trees.nodes.base.verified.report(error);
        }
    }

    fn bucket(&mut self, bucket: BucketIndex) -> Result<(), PageError> {
        // A full branch has no space for its table and is split. Keep as much as possible in its first page.
        self.trees.buckets[bucket].fill_percent = COMPACT_FILL_PERCENT;
        let root = self.trees.root_node(bucket)?;
        self.added += u64::from(self.trees.buckets[bucket].root_link().checksum.is_none());
        self.node(bucket, root, 0)
    }

    /// Visits the pages under a node that the commit will rewrite.
    fn node(&mut self, bucket: BucketIndex, node: NodeId, depth: usize) -> Result<(), PageError> {
        let Body::Branch(entries) = &self.trees.nodes[node].body else {
            return self.nested_buckets(bucket, node);
        };
        let children = entries.iter().map(|entry| entry.child).enumerate();
        let incomplete: Vec<_> = children.filter(|(_, child)| !child.is_complete()).collect();
        self.trees.nodes.base.will_need(incomplete.iter().map(|(_, child)| *child));
        for (index, child) in incomplete {
            if self.added >= self.wanted {
                break;
            }
            let sealed = match depth < MAX_DEPTH {
                true => self.child(bucket, (node, index), child, depth + 1),
                false => Err(PageFault::TooDeep.on(child.id)),
            };
            self.report(sealed);
        }
        Ok(())
    }

    fn child(
        &mut self,
        bucket: BucketIndex,
        (parent, index): (NodeId, usize),
        child: Link,
        depth: usize,
    ) -> Result<(), PageError> {
        if child.checksum.is_none()
            && let Some(checksum) = plain_leaf_checksum(&self.trees.nodes.base, child)?
        {
            if let Body::Branch(entries) = &mut self.trees.nodes[parent].body {
                entries[index].child.checksum = Some(checksum);
            }
            self.added += checksum.pages();
            return Ok(());
        }
        let node = self.trees.child_node(parent, index)?;
        self.added += u64::from(child.checksum.is_none());
        self.node(bucket, node, depth)
    }

    /// Queues the buckets in a leaf that have unchecked pages.
    fn nested_buckets(&mut self, bucket: BucketIndex, leaf: NodeId) -> Result<(), PageError> {
        let nodes = &self.trees.nodes;
        let Body::Leaf(entries) = &nodes[leaf].body else { return Ok(()) };
        let buckets = entries.iter().filter(|entry| entry.is_bucket);
        let names: Vec<_> =
            buckets.map(|entry| nodes.key((entry.location, entry.key_len)).to_vec()).collect();
        for name in names {
            let Some(nested) = self.trees.open_bucket(bucket, &name)? else { continue };
            let root = self.trees.buckets[nested].root_link();
            if root.id != 0 && !root.is_complete() {
                self.buckets.push(nested);
            }
        }
        Ok(())
    }
}

/// Computes the checksum of an unchecked page as it is. Returns `None` if the page needs a table.
fn plain_leaf_checksum(snapshot: &Snapshot, link: Link) -> Result<Option<Checksum>, PageError> {
    let (header, bytes) = snapshot.unchecked(link.id)?;
    let page = Page::of(bytes, header, link)?;
    if !page.is_leaf() {
        return Ok(None);
    }
    for index in 0..page.count() {
        if page.leaf(index)?.is_bucket {
            return Ok(None);
        }
    }
    snapshot.will_read(link.id, u64::from(header.overflow) + 1);
    Ok(Some(Checksum::of(bytes, snapshot.page_size(), Table::None)))
}

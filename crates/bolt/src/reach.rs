//! Finds the pages that are reachable from a root. This is used to rebuild the freelist on open, to delete buckets and
//! to check consistency.
//!
//! The traversal uses an explicit stack instead of recursion, and makes no more visits than the file has pages, so it
//! terminates on any input. It does not read a leaf whose checksum shows that it contains no buckets, so in a file with
//! checksums it reads little more than the branch pages.

use crate::format::{Link, Page, PageError, PageFault, PageId};
use crate::read::Bucket;
use crate::snapshot::Snapshot;

/// A bit set of the page ids that are less than `bound`.
pub(crate) struct PageSet {
    words: Vec<u64>,
    bound: PageId,
}

impl PageSet {
    pub(crate) fn new(bound: PageId) -> Self {
        Self { words: vec![0; bound.div_ceil(64) as usize], bound }
    }

    /// Adds `id`. Returns `false` if it was already in the set.
    ///
    /// # Panics
    /// If `id` is not less than the bound.
    pub(crate) fn insert(&mut self, id: PageId) -> bool {
        assert!(id < self.bound, "the page id must be below the high-water mark");
        let word = &mut self.words[(id / 64) as usize];
        let bit = 1 << (id % 64);
        let added = *word & bit == 0;
        *word |= bit;
        added
    }

    pub(crate) fn remove(&mut self, id: PageId) {
        self.words[(id / 64) as usize] &= !(1 << (id % 64));
    }

    /// Returns a copy whose bound is at least `bound`.
    pub(crate) fn extended_to(&self, bound: PageId) -> Self {
        let mut copy = Self::new(bound.max(self.bound));
        copy.words[..self.words.len()].copy_from_slice(&self.words);
        copy
    }

    pub(crate) fn contains(&self, id: PageId) -> bool {
        id < self.bound && self.words[(id / 64) as usize] & (1 << (id % 64)) != 0
    }

    /// Returns the maximal runs of ids that are not in the set, as (first id, count), in ascending order.
    pub(crate) fn gaps(&self) -> impl Iterator<Item = (PageId, u64)> {
        let mut next = 0;
        std::iter::from_fn(move || {
            let start = self.find(next, false)?;
            let end = self.find(start, true).unwrap_or(self.bound);
            next = end;
            Some((start, end - start))
        })
    }

    /// Returns the first id at or after `from` for which "is in the set" equals `member`.
    fn find(&self, from: PageId, member: bool) -> Option<PageId> {
        let mut id = from;
        while id < self.bound {
            let word = self.words[(id / 64) as usize];
            let wanted = if member { word } else { !word } >> (id % 64);
            if wanted != 0 {
                return Some(id + u64::from(wanted.trailing_zeros())).filter(|id| *id < self.bound);
            }
            id = (id / 64 + 1) * 64;
        }
        None
    }
}

/// Calls `visit` with the link and page count of each page in the tree at `root`, including nested buckets. If
/// `visit` returns `false`, the page's children are skipped. Fails if there are more visits than the database has
/// pages.
pub(crate) fn for_each_span(
    snapshot: &Snapshot,
    root: Link,
    mut visit: impl FnMut(Link, u64) -> Result<bool, PageError>,
) -> Result<(), PageError> {
    let mut waiting = vec![root];
    let mut visits = 0;
    while let Some(link) = waiting.pop() {
        visits += 1;
        if visits > snapshot.meta.high_water {
            return Err(PageFault::MultipleReferences.on(link.id));
        }
        if !visit(link, snapshot.span(link)?)? || link.is_plain_leaf() {
            continue;
        }
        let page = snapshot.page(link)?;
        if page.is_leaf() {
            for index in 0..page.count() {
                if page.leaf(index)?.is_bucket {
                    waiting.extend(nested_root(snapshot, &page, index)?);
                }
            }
        } else {
            // Push in reverse, so that the children are popped in key order and the file is read forwards.
            for index in (0..page.count()).rev() {
                waiting.push(page.link(index)?);
            }
            // Without readahead, a file that is not in the page cache would be read one page at a time.
            let children = waiting.iter().rev().take(page.count()).copied();
            snapshot.will_need(children.filter(|child| !child.is_plain_leaf()));
        }
    }
    Ok(())
}

/// Returns the root page of the bucket in element `index` of `leaf`, or `None` if the bucket is inline.
fn nested_root(snapshot: &Snapshot, leaf: &Page<'_>, index: usize) -> Result<Option<Link>, PageError> {
    let bucket = Bucket::parse(snapshot, leaf, index)?;
    if bucket.root_page() != 0 {
        return Ok(Some(bucket.root_link()));
    }
    let page = bucket.first_page()?;
    for index in 0..page.count() {
        if page.leaf(index)?.is_bucket {
            return Err(PageFault::BucketInInline.on(leaf.id()));
        }
    }
    Ok(None)
}

/// Returns all pages in use: the meta pages, the persisted freelist and every page reachable from the root. Fails if a
/// page is referenced twice.
pub(crate) fn pages_in_use(snapshot: &Snapshot) -> Result<PageSet, PageError> {
    let mut used = PageSet::new(snapshot.meta.high_water);
    used.insert(0);
    used.insert(1);
    let mut mark = |link: Link, count: u64| {
        for page in link.id..link.id + count {
            if !used.insert(page) {
                return Err(PageFault::MultipleReferences.on(page));
            }
        }
        Ok(true)
    };
    if let Some(freelist) = snapshot.freelist() {
        mark(freelist, snapshot.span(freelist)?)?;
    }
    for_each_span(snapshot, snapshot.root(), mark)?;
    Ok(used)
}

/// Returns the links to all pages that have a checksum, in ascending order. Fails if two of them overlap.
pub(crate) fn checked_pages(snapshot: &Snapshot) -> Result<Vec<Link>, PageError> {
    let mut links: Vec<Link> =
        snapshot.freelist().filter(|link| link.checksum.is_some()).into_iter().collect();
    if snapshot.root().checksum.is_some() {
        // No page under an unchecked page has a checksum.
        for_each_span(snapshot, snapshot.root(), |link, _| {
            links.extend(link.checksum.map(|_| link));
            Ok(link.checksum.is_some())
        })?;
    }
    links.sort_unstable_by_key(|link| link.id);
    let mut end = 0;
    for link in &links {
        if link.id < end {
            return Err(PageFault::MultipleReferences.on(link.id));
        }
        end = link.id + snapshot.span(*link)?;
    }
    Ok(links)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_are_the_complement() {
        let mut set = PageSet::new(200);
        let members = [0, 1, 5, 63, 64, 65, 127, 130, 199];
        for id in members {
            assert!(set.insert(id));
            assert!(!set.insert(id));
        }
        let missing: Vec<PageId> = set.gaps().flat_map(|(start, count)| start..start + count).collect();
        let expected: Vec<PageId> = (0..200).filter(|id| !members.contains(id)).collect();
        assert_eq!(missing, expected);
        assert_eq!(PageSet::new(0).gaps().count(), 0);
    }
}

//! The consistency check: every page must be either used once or free once, keys must be in order, and
//! checksums must match.
//!
//! The check visits each page once and continues after a fault, so that one call reports all faults.
//!
//! Source: bbolt `tx_check.go`.

use thiserror::Error;

use crate::format::{Link, Page, PageError, PageFault, PageId, PageKind, parse_freelist};
use crate::freelist::Freelist;
use crate::reach::PageSet;
use crate::read::{Bucket, ReadTx};
use crate::snapshot::Snapshot;

/// An inconsistency that the check found.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Fault {
    #[error(transparent)]
    Page(#[from] PageError),
    #[error("page {page}: already freed")]
    FreedTwice { page: PageId },
    #[error("page {page}: reachable freed")]
    ReachableFreed { page: PageId },
    #[error("page {page}: unreachable unfreed")]
    UnreachableUnfreed { page: PageId },
    #[error("page {page}: the first key is less than the key of the page in its parent page {parent}")]
    BelowParentKey { page: PageId, parent: PageId },
    #[error("page {page}: key {index} is not less than the next key of an ancestor")]
    BeyondParentKey { page: PageId, index: usize },
    #[error("page {page}: key {index} is empty")]
    EmptyKey { page: PageId, index: usize },
}

impl ReadTx {
    /// Checks this state of the database and returns all faults. Reads every page in use once.
    pub fn check(&self) -> Vec<Fault> {
        let mut check = Check::new(&self.snapshot);
        check.run();
        check.faults
    }
}

/// A page that has yet to be checked, with the key range and page kind that its position in the tree requires.
struct Visit<'a> {
    link: Link,
    parent: PageId,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    kind: Option<PageKind>,
}

impl Visit<'_> {
    /// Creates the `Visit` for the root page of a tree. A root has no parent page that limits its keys, so the lower
    /// and upper bounds are unset.
    fn of_root(link: Link) -> Self {
        Self { link, parent: link.id, lower: None, upper: None, kind: None }
    }
}

struct Check<'a> {
    snapshot: &'a Snapshot,
    used: PageSet,
    free: Option<PageSet>,
    faults: Vec<Fault>,
    waiting: Vec<Visit<'a>>,
    /// Whether to also reject tree shapes that are readable but that a commit must never produce. See [`Check::shape`].
    strict: bool,
}

impl<'a> Check<'a> {
    fn new(snapshot: &'a Snapshot) -> Self {
        let used = PageSet::new(snapshot.meta.high_water);
        Self { snapshot, used, free: None, faults: Vec::new(), waiting: Vec::new(), strict: false }
    }

    fn run(&mut self) {
        self.used.insert(0);
        self.used.insert(1);
        self.read_freelist();
        self.waiting.push(Visit::of_root(self.snapshot.root()));
        while let Some(visit) = self.waiting.pop() {
            if let Err(error) = self.visit(visit) {
                self.faults.push(error.into());
            }
        }
        // Report pages that are neither in use nor in the freelist. This check needs a persisted freelist, because
        // without one every unused page counts as free.
        if let Some(free) = self.free.take() {
            for page in (0..self.snapshot.meta.high_water).filter(|page| !self.used.contains(*page)) {
                if !free.contains(page) {
                    self.faults.push(Fault::UnreachableUnfreed { page });
                }
            }
        }
    }

    fn read_freelist(&mut self) {
        let Some(link) = self.snapshot.freelist() else { return };
        let id = self.verify(link).id;
        let listed = self.snapshot.unchecked(id).and_then(|(header, bytes)| {
            let ids = parse_freelist(bytes, id)?;
            Ok((u64::from(header.overflow) + 1, ids))
        });
        let high_water = self.snapshot.meta.high_water;
        let mut free = PageSet::new(high_water);
        match listed {
            Err(error) => self.faults.push(error.into()),
            Ok((pages, ids)) => {
                for page in ids {
                    if page < 2 || page >= high_water {
                        self.faults.push(PageFault::FreeId { id: page }.on(id).into());
                    } else if !free.insert(page) {
                        self.faults.push(Fault::FreedTwice { page });
                    }
                }
                self.free = Some(free);
                self.mark(id, pages);
            }
        }
    }

    /// Verifies a page's checksum. After a mismatch, returns the link without it, so that the check can still describe
    /// what is wrong with the page.
    fn verify(&mut self, link: Link) -> Link {
        let Err(error) = self.snapshot.verify(link) else { return link };
        // The other faults are reported when the page is parsed.
        if link.checksum.is_some() && error.fault != PageFault::Unreadable {
            self.faults.push(error.into());
        }
        Link::unchecked(link.id)
    }

    /// Marks pages as used. Returns `false` if any of them was already marked.
    fn mark(&mut self, id: PageId, pages: u64) -> bool {
        let mut first_time = true;
        for page in id..id + pages {
            if !self.used.insert(page) {
                self.faults.push(PageFault::MultipleReferences.on(page).into());
                first_time = false;
            }
            if self.free.as_ref().is_some_and(|free| free.contains(page)) {
                self.faults.push(Fault::ReachableFreed { page });
            }
        }
        first_time
    }

    fn visit(&mut self, visit: Visit<'a>) -> Result<(), PageError> {
        let (link, id) = (self.verify(visit.link), visit.link.id);
        let (header, bytes) = self.snapshot.unchecked(id)?;
        if !self.mark(id, u64::from(header.overflow) + 1) {
            return Ok(());
        }
        let page = Page::of(bytes, header, link)?;
        if visit.kind.is_some_and(|kind| kind != page.kind()) {
            self.faults.push(PageFault::MixedSiblings.on(id).into());
        }
        let is_root = id == visit.parent;
        if page.count() == 0 && !(is_root && page.is_leaf()) {
            return Err(PageFault::Empty.on(id));
        }
        if self.strict && !is_root {
            self.shape(&page);
        }
        self.keys(&page, &visit)?;
        if page.is_leaf() { self.buckets(&page) } else { self.children(&page, &visit) }
    }

    /// Asserts that a non-root branch has at least two children. Otherwise bbolt panics when it rebalances the branch.
    fn shape(&self, page: &Page<'_>) {
        assert!(page.is_leaf() || page.count() >= 2, "page {} has only one child", page.id());
    }

    fn keys(&mut self, page: &Page<'a>, visit: &Visit<'a>) -> Result<(), PageError> {
        let id = page.id();
        let mut before: Option<&[u8]> = None;
        for index in 0..page.count() {
            let key = page.key(index)?;
            if key.is_empty() {
                self.faults.push(Fault::EmptyKey { page: id, index });
            }
            if before.is_some_and(|before| key <= before) {
                self.faults.push(PageFault::KeyOrder { index }.on(id).into());
            }
            if index == 0 && visit.lower.is_some_and(|lower| key < lower) {
                self.faults.push(Fault::BelowParentKey { page: id, parent: visit.parent });
            }
            if visit.upper.is_some_and(|upper| key >= upper) {
                self.faults.push(Fault::BeyondParentKey { page: id, index });
            }
            before = Some(key);
        }
        Ok(())
    }

    fn children(&mut self, page: &Page<'a>, visit: &Visit<'a>) -> Result<(), PageError> {
        let first = self.snapshot.page(Link::unchecked(page.branch(0)?.child)).ok();
        let kind = first.map(|page| page.kind());
        for index in (0..page.count()).rev() {
            let element = page.branch(index)?;
            let upper = if index + 1 < page.count() { Some(page.key(index + 1)?) } else { visit.upper };
            let visit =
                Visit { link: page.link(index)?, parent: page.id(), lower: Some(element.key), upper, kind };
            self.waiting.push(visit);
        }
        Ok(())
    }

    fn buckets(&mut self, page: &Page<'a>) -> Result<(), PageError> {
        for index in 0..page.count() {
            if !page.leaf(index)?.is_bucket {
                continue;
            }
            let root = page.bucket_link(index)?;
            if root.id != 0 {
                self.waiting.push(Visit::of_root(root));
                continue;
            }
            let inline = Bucket::parse(self.snapshot, page, index)?.first_page()?;
            // bbolt's check skips the pages of inline buckets. Unlike bbolt, verify the order of their keys too.
            self.keys(&inline, &Visit::of_root(Link::unchecked(page.id())))?;
            for index in 0..inline.count() {
                if inline.leaf(index)?.is_bucket {
                    return Err(PageFault::BucketInInline.on(page.id()));
                }
            }
        }
        Ok(())
    }
}

/// Panics unless `snapshot` passes the check and each page is exactly one of used, free or pending.
pub(crate) fn assert_consistent(snapshot: &Snapshot, freelist: &Freelist) {
    let mut check = Check::new(snapshot);
    check.strict = true;
    check.run();
    assert!(check.faults.is_empty(), "after transaction {}: {:#?}", snapshot.meta.txid, check.faults);
    let mut pages = check.used;
    let mut waiting = freelist.all_ids(&[]);
    waiting.retain(|page| *page < snapshot.meta.high_water);
    assert_eq!(
        waiting.len() as u64,
        freelist.free_count() + freelist.pending_count(),
        "the page counts do not match the freelist"
    );
    for page in waiting {
        assert!(pages.insert(page), "page {page} is used and free, or free twice");
    }
    let lost: Vec<_> = pages.gaps().collect();
    assert!(lost.is_empty(), "pages neither used nor free: {lost:?}");
}

//! Shrinks the file while it is in use, by moving pages away from its end and then truncating it.
//!
//! A [`Sweep`] traverses all trees once in key order, advancing a little with each commit. It marks every page in the
//! region to be emptied as modified. The commit then writes these pages to new positions like any other modified page,
//! and prefers free space before the region. A move is therefore as safe as a put, both for readers and in a crash. The
//! commit also lowers the high-water mark past the free pages at the end, and [`Db::cut`] then truncates the file.
//!
//! The search reads only branch pages. Two kinds of page are not moved, and so prevent truncation: pages of nested
//! buckets (etcd has none), and pages for which no earlier free run is long enough.
//!
//! Invariant: the file extends to the high-water mark of the current state, of every state that has a reader, and of
//! both meta pages. No reader can therefore access a mapped page past the end of the file, and if the newer meta page
//! is corrupt, the file still opens at the older one.

use std::ops::ControlFlow;
use std::sync::atomic::Ordering;

use crate::commit::{GROWTH_BYTES, poison};
use crate::cursor::Value;
use crate::db::Db;
use crate::error::Error;
use crate::format::{Link, MAX_DEPTH, Page, PageError, PageFault, PageId};
use crate::freelist::Freelist;
use crate::read::Bucket;
use crate::snapshot::Snapshot;
use crate::write::{ROOT, WriteTx};

/// The maximum number of pages that one call to `WriteTx::sweep` examines without moving them. The limit exists because
/// each page may need a disk read.
const MAX_EXAMINED_PAGES: u64 = 128;
/// The maximum number of bytes to truncate at once, because file systems delay the fsyncs of other files during a
/// truncation.
const MAX_TRUNCATE_BYTES: u64 = 64 << 20;

/// The progress of one pass over all trees that empties the end of the file. See [`WriteTx::sweep`].
#[derive(Clone, Debug)]
pub struct Sweep {
    from: PageId,
    /// The bucket name and key at which to resume. An empty name denotes the root bucket, and `None` means finished.
    resume_at: Option<(Vec<u8>, Vec<u8>)>,
    left_behind: u64,
}

impl Sweep {
    /// Creates a sweep that moves all pages with an id of at least `from` to earlier positions in the file.
    pub fn new(from: PageId) -> Self {
        Self { from, resume_at: Some(Default::default()), left_behind: 0 }
    }

    /// Returns the first page of the region being emptied.
    pub fn from(&self) -> PageId {
        self.from
    }

    /// Returns the number of pages that were not moved because there were not enough contiguous free pages for them. A
    /// later sweep that empties a larger region can create such space.
    pub fn left_behind(&self) -> u64 {
        self.left_behind
    }

    /// Returns whether the sweep has traversed all trees.
    pub fn is_finished(&self) -> bool {
        self.resume_at.is_none()
    }
}

impl WriteTx<'_> {
    /// Makes the commit move about `pages` pages from the end of the file into earlier free space, and drop the free
    /// pages at the end. Call this after all other changes in the transaction.
    ///
    /// # Errors
    /// If a page is corrupt. The sweep then counts as finished, but the transaction can still be committed.
    pub fn sweep(&mut self, sweep: &mut Sweep, pages: u64) -> Result<(), Error> {
        while self.writer.freelist.give_up_recovery_point() {}
        self.writer.freelist.empty_from(Some(sweep.from));
        let base = self.trees.nodes.base.clone();
        let (mut pages, mut examine_budget, mut moves) = (pages, MAX_EXAMINED_PAGES, 0);
        while pages > 0 && examine_budget > 0 {
            let Some((name, key)) = sweep.resume_at.take() else { break };
            let freelist = &self.writer.freelist;
            let mut search = Search {
                base: &base,
                freelist,
                from: sweep.from,
                pages,
                examine_budget,
                moves,
                found: Vec::new(),
                left_behind: 0,
                too_long: u64::MAX,
            };
            let rest = match root_page(&base, &name)? {
                Some(root) => search.tree(root, &key)?,
                None => ControlFlow::Continue(()),
            };
            (pages, examine_budget, moves) = (search.pages, search.examine_budget, search.moves);
            sweep.left_behind += search.left_behind;
            for key in search.found {
                // The search ran on the last committed state, so the bucket may have been deleted by this transaction.
                let bucket =
                    if name.is_empty() { Some(ROOT) } else { self.trees.open_bucket(ROOT, &name)? };
                if let Some(bucket) = bucket {
                    self.trees.leaf_for(bucket, &key)?;
                }
            }
            sweep.resume_at = match rest {
                ControlFlow::Break(key) => Some((name, key)),
                ControlFlow::Continue(()) => next_bucket(&base, &name)?.map(|name| (name, Vec::new())),
            };
        }
        Ok(())
    }
}

/// Returns the root page of the top-level bucket `name`, or of the root bucket if `name` is empty. Returns `None` if
/// the bucket is inline or does not exist.
fn root_page(base: &Snapshot, name: &[u8]) -> Result<Option<Link>, Error> {
    if name.is_empty() {
        return Ok(Some(base.root()));
    }
    let bucket = Bucket::root_of(base).bucket(name)?;
    Ok(bucket.map(|bucket| bucket.root_link()).filter(|root| root.id != 0))
}

/// Returns the name of the first top-level bucket after `name`.
fn next_bucket(base: &Snapshot, name: &[u8]) -> Result<Option<Vec<u8>>, Error> {
    let mut cursor = Bucket::root_of(base).cursor();
    let mut item = cursor.seek(&[name, &[0]].concat())?;
    while let Some((name, value)) = item {
        if matches!(value, Value::Bucket(_)) {
            return Ok(Some(name.to_vec()));
        }
        item = cursor.next()?;
    }
    Ok(None)
}

/// A search for pages that must be moved out of the region at the end of the file.
struct Search<'a> {
    base: &'a Snapshot,
    freelist: &'a Freelist,
    from: PageId,
    /// `pages` is how many more pages the search may select for moving. `examine_budget` is how many more pages it may
    /// examine without selecting them.
    pages: u64,
    examine_budget: u64,
    /// The number of leaf pages that this transaction moves. Branch pages are not counted, because every commit
    /// rewrites them anyway.
    moves: u64,
    /// For each page to move, a key whose lookup passes through that page.
    found: Vec<Vec<u8>>,
    left_behind: u64,
    /// The smallest allocation, in contiguous pages, for which no free space was found. The search does not look for
    /// space for allocations of this size or larger.
    too_long: u64,
}

impl<'a> Search<'a> {
    /// Searches a tree for pages to move, starting at `key`. If the budget for moving or examining pages runs out,
    /// returns `Break` with the key at which to resume.
    fn tree(&mut self, root: Link, key: &[u8]) -> Result<ControlFlow<Vec<u8>>, PageError> {
        if self.consider(root, key, false)?.is_break() {
            return Ok(ControlFlow::Break(key.to_vec()));
        }
        let height = self.height(root)?;
        if height == 0 {
            return Ok(ControlFlow::Continue(()));
        }
        self.below(self.base.page(root)?, key, height)
    }

    /// Returns the number of branch levels in the tree. All leaves are at the same depth.
    fn height(&self, root: Link) -> Result<usize, PageError> {
        let mut page = self.base.page(root)?;
        for height in 0..MAX_DEPTH {
            if page.is_leaf() {
                return Ok(height);
            }
            let child = page.link(0)?;
            if child.is_plain_leaf() {
                return Ok(height + 1);
            }
            page = self.base.page(child)?;
        }
        Err(PageFault::TooDeep.on(root.id))
    }

    /// Searches the subtree of a branch page. `height` is the number of branch levels, including this page.
    fn below(
        &mut self,
        page: Page<'a>,
        key: &[u8],
        height: usize,
    ) -> Result<ControlFlow<Vec<u8>>, PageError> {
        self.examine_budget = self.examine_budget.saturating_sub(1);
        let first = page.child_index(key)?;
        let is_last_branch = height == 1;
        for index in first..page.count() {
            let (element, child) = (page.branch(index)?, page.link(index)?);
            if index > first && (self.pages == 0 || self.examine_budget == 0) {
                return Ok(ControlFlow::Break(element.key.to_vec()));
            }
            if self.consider(child, element.key, is_last_branch)?.is_break() {
                return Ok(ControlFlow::Break(element.key.to_vec()));
            }
            if !is_last_branch {
                let rest = self.below(self.base.page(child)?, key, height - 1)?;
                if rest.is_break() {
                    return Ok(rest);
                }
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Selects a page for moving if it is in the region being emptied and there is free space for it earlier in the
    /// file. Returns `Break` if no space is left after the moves that this transaction has already selected. The next
    /// transaction then considers this page again.
    fn consider(&mut self, link: Link, key: &[u8], is_leaf: bool) -> Result<ControlFlow<()>, PageError> {
        if link.id < self.from {
            return Ok(ControlFlow::Continue(()));
        }
        let pages = self.base.span(link)?;
        if pages < self.too_long && self.freelist.has_space_before_end(pages, self.moves.div_ceil(pages)) {
            self.found.push(key.to_vec());
            self.moves += if is_leaf { pages } else { 0 };
            self.pages = self.pages.saturating_sub(pages);
        } else if pages < self.too_long && self.moves > 0 {
            self.pages = 0;
            return Ok(ControlFlow::Break(()));
        } else {
            self.too_long = self.too_long.min(pages);
            self.left_behind += pages;
            self.examine_budget = self.examine_budget.saturating_sub(1);
        }
        Ok(ControlFlow::Continue(()))
    }
}

impl Db {
    /// Truncates the unused space at the end of the file, and returns the number of bytes removed. Pages that an open
    /// reader still needs are kept.
    ///
    /// Returns 0 if the gain would be less than one growth step, so that the file does not alternate between growing
    /// and shrinking. Also returns 0 while another process has the file open, because that process may be copying it.
    ///
    /// # Errors
    /// If an I/O operation fails. The database then rejects all further writes.
    pub fn cut(&self) -> Result<u64, Error> {
        if self.is_read_only() {
            return Ok(0);
        }
        let mut writer = self.shared.writer.lock();
        if self.shared.poisoned.load(Ordering::Acquire) {
            return Err(Error::Poisoned);
        }
        // `needed` cannot grow before the file is truncated: only a commit can increase it, and this thread holds the
        // writer lock.
        let (needed, map_bytes) = self.shared.versions.lock().extent();
        // Leave spare space after the data, so that the file does not have to grow again at once. The amount equals one
        // growth step: `GROWTH_BYTES` for a large file, or the data size for a small file, which grows by doubling.
        let spare = if map_bytes <= GROWTH_BYTES { needed } else { GROWTH_BYTES };
        if writer.file_len < needed + 2 * spare || self.is_open_elsewhere() == Some(true) {
            return Ok(0);
        }
        let len = (needed + spare).max(writer.file_len.saturating_sub(MAX_TRUNCATE_BYTES));
        if writer.older_bytes > len {
            drop(writer);
            self.write()?.commit_even_if_empty()?;
            return self.cut();
        }
        let cut = self.shared.file.set_len(len);
        // Shrinking is optional, so ignore a failure that left the file unchanged. Such a failure can happen on a
        // copy-on-write file system that has no free space.
        if cut.is_err() && self.shared.file.len().is_ok_and(|now| now == writer.file_len) {
            return Ok(0);
        }
        poison(self, cut.map_err(|source| Error::Io { action: "truncate the file", source }))?;
        Ok(std::mem::replace(&mut writer.file_len, len) - len)
    }
}

//! Iterates over a bucket in key order, without copying keys or values.
//!
//! While descending, the cursor checks that the keys of each page are within the range that its parent assigns to it.
//! If a corrupt file references a page twice, the page fails this check for one of the two references. An iteration
//! therefore never visits more pages than the file has.

use crate::error::Error;
use crate::format::{Link, MAX_DEPTH, Page, PageError, PageFault, PageId};
use crate::read::Bucket;

/// The item stored under a key.
#[derive(Clone, Copy)]
pub enum Value<'tx> {
    /// A plain value.
    Data(&'tx [u8]),
    /// A nested bucket.
    Bucket(Bucket<'tx>),
}

impl<'tx> Value<'tx> {
    /// Returns the value's bytes, or `None` for a nested bucket.
    pub fn data(self) -> Option<&'tx [u8]> {
        match self {
            Self::Data(bytes) => Some(bytes),
            Self::Bucket(_) => None,
        }
    }
}

/// A position in a bucket. During a long forward scan, the cursor asks the kernel to read pages ahead.
///
/// A new cursor is positioned before the first key. `next` after the last key and `prev` before the first key return
/// `None` and leave the cursor past that end. From there, `prev` returns to the last key and `next` returns to the
/// first key, respectively.
pub struct Cursor<'tx> {
    bucket: Bucket<'tx>,
    /// The path from the root to the current leaf, with the index of the current element in each page.
    stack: Vec<Frame<'tx>>,
    position: Position,
    /// The number of times that a forward scan has moved to another page.
    walked: usize,
    /// Where the last readahead request ended: the id of the branch page, and the index of the first child that the
    /// request did not cover.
    read_ahead_end: (PageId, usize),
}

/// Readahead starts after a scan has visited this many pages.
const READ_AHEAD_AFTER_PAGES: usize = 4;
/// The size of the readahead window, in pages.
const PAGES_AHEAD: usize = 64;

#[derive(Clone, Copy)]
struct Frame<'tx> {
    page: Page<'tx>,
    index: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    BeforeFirst,
    OnKey,
    AfterLast,
}

/// A key and its value, or `None` if the cursor is past either end.
pub type Item<'tx> = Option<(&'tx [u8], Value<'tx>)>;

impl<'tx> Cursor<'tx> {
    pub(crate) fn new(bucket: Bucket<'tx>) -> Self {
        Self { bucket, stack: Vec::new(), position: Position::BeforeFirst, walked: 0, read_ahead_end: (0, 0) }
    }

    /// Moves to the first key.
    pub fn first(&mut self) -> Result<Item<'tx>, Error> {
        self.restart()?;
        self.descend(|_| Ok(0))?;
        self.settle(Position::AfterLast)
    }

    /// Moves to the last key.
    pub fn last(&mut self) -> Result<Item<'tx>, Error> {
        self.restart()?;
        self.descend(|page| Ok(page.count().saturating_sub(1)))?;
        self.settle(Position::BeforeFirst)
    }

    /// Moves to `key`, or to the next greater key if it does not exist.
    pub fn seek(&mut self, key: &[u8]) -> Result<Item<'tx>, Error> {
        self.restart()?;
        self.descend(|page| match page.is_leaf() {
            true => Ok(page.search(key)?.unwrap_or_else(|index| index)),
            false => page.child_index(key),
        })?;
        match self.stack.last() {
            Some(frame) if frame.index >= frame.page.count() => self.forward(),
            _ => self.settle(Position::AfterLast),
        }
    }

    /// Moves to the next key.
    #[allow(
        clippy::should_implement_trait,
        reason = "unlike an iterator, a cursor moves in both directions and can fail"
    )]
    #[inline]
    pub fn next(&mut self) -> Result<Item<'tx>, Error> {
        match self.position {
            Position::BeforeFirst => self.first(),
            Position::AfterLast => Ok(None),
            Position::OnKey => {
                if let Some(frame) = self.stack.last_mut() {
                    frame.index += 1;
                    if frame.index < frame.page.count() {
                        return self.current();
                    }
                }
                self.forward()
            }
        }
    }

    /// Moves to the previous key.
    pub fn prev(&mut self) -> Result<Item<'tx>, Error> {
        match self.position {
            Position::BeforeFirst => Ok(None),
            Position::AfterLast => self.last(),
            Position::OnKey => self.backward(),
        }
    }

    fn restart(&mut self) -> Result<(), PageError> {
        self.stack.clear();
        self.position = Position::BeforeFirst;
        self.stack.push(Frame { page: self.bucket.first_page()?, index: 0 });
        Ok(())
    }

    /// Descends from the page at the top of the cursor's stack to a leaf. `choose` selects the element to follow in
    /// each page, including the starting page.
    fn descend(&mut self, choose: impl Fn(&Page<'tx>) -> Result<usize, PageError>) -> Result<(), PageError> {
        loop {
            let depth = self.stack.len();
            let Some(frame) = self.stack.last_mut() else { return Ok(()) };
            frame.index = choose(&frame.page)?;
            if frame.page.is_leaf() {
                return Ok(());
            }
            if depth >= MAX_DEPTH {
                return Err(PageFault::TooDeep.on(frame.page.id()));
            }
            let child = frame.page.link(frame.index)?;
            let page = self.enter(child)?;
            self.stack.push(Frame { page, index: 0 });
        }
    }

    /// Loads a child of the page at the top of the stack, and checks that its keys are within the range set by its
    /// ancestors.
    fn enter(&self, child: Link) -> Result<Page<'tx>, PageError> {
        let page = self.bucket.snapshot().page(child)?;
        if page.count() == 0 {
            return Err(PageFault::Empty.on(child.id));
        }
        let Some(parent) = self.stack.last() else { return Ok(page) };
        let above = self.stack.iter().rev().find(|frame| frame.index + 1 < frame.page.count());
        let upper = above.map(|frame| frame.page.key(frame.index + 1)).transpose()?;
        let starts_in_range = page.key(0)? >= parent.page.key(parent.index)?;
        let ends_in_range = match upper {
            Some(upper) => page.key(page.count() - 1)? < upper,
            None => true,
        };
        if starts_in_range && ends_in_range {
            Ok(page)
        } else {
            Err(PageFault::OutOfParentRange.on(child.id))
        }
    }

    /// Moves from the end of the current leaf to the first key of the next leaf.
    fn forward(&mut self) -> Result<Item<'tx>, Error> {
        let leaf_depth = self.stack.len();
        while let Some(frame) = self.stack.last_mut() {
            if frame.index + 1 < frame.page.count() {
                let page = frame.page;
                let next = frame.index + 1;
                frame.index = next;
                let child = page.link(next)?;
                if self.stack.len() + 1 == leaf_depth {
                    self.read_ahead(page, next);
                    self.prefetch_leaf(page, next + 1);
                } else {
                    self.read_branch_ahead(page, next + 1);
                }

                let page = self.enter(child)?;
                self.push(page)?;
                self.descend(|_| Ok(0))?;
                return self.settle(Position::AfterLast);
            }
            self.stack.pop();
        }
        self.position = Position::AfterLast;
        Ok(None)
    }

    /// Asks the kernel to read ahead the children of `branch` from `index` onwards.
    fn read_ahead(&mut self, branch: Page<'tx>, index: usize) {
        self.walked += 1;
        let read_ahead_end = if self.read_ahead_end.0 == branch.id() { self.read_ahead_end.1 } else { index };
        if self.walked < READ_AHEAD_AFTER_PAGES
            || index + PAGES_AHEAD / 2 < read_ahead_end
            || read_ahead_end >= branch.count()
        {
            return;
        }
        let end = (index + PAGES_AHEAD).min(branch.count());
        let children = (read_ahead_end..end).map_while(|index| branch.link(index).ok());
        self.bucket.snapshot().will_need(children);
        self.read_ahead_end = (branch.id(), end);
    }

    /// Prefetches the leaf at `index` in `branch` into the CPU cache. The hardware prefetcher stops at the end of each
    /// page, so a long scan would otherwise wait for memory whenever it enters a leaf.
    fn prefetch_leaf(&self, branch: Page<'tx>, index: usize) {
        if self.walked >= READ_AHEAD_AFTER_PAGES
            && index < branch.count()
            && let Ok(leaf) = branch.link(index)
        {
            self.bucket.snapshot().prefetch_whole(leaf.id);
        }
    }

    /// Asks the kernel for the first children of the branch at `index` in `parent`, and for the branch after it. A scan
    /// would otherwise wait for the disk at the start of every branch.
    fn read_branch_ahead(&self, parent: Page<'tx>, index: usize) {
        if self.walked < READ_AHEAD_AFTER_PAGES {
            return;
        }
        let snapshot = self.bucket.snapshot();
        let links =
            |page: Page<'tx>, first| (first..page.count()).map_while(move |index| page.link(index).ok());

        // The scan meets any error again when it gets there.
        let branch = links(parent, index).next().and_then(|link| snapshot.page(link).ok());
        if let Some(branch) = branch.filter(|branch| !branch.is_leaf()) {
            snapshot.will_need(links(branch, 0).take(PAGES_AHEAD).chain(links(parent, index + 1).take(1)));
        }
    }

    fn backward(&mut self) -> Result<Item<'tx>, Error> {
        while let Some(frame) = self.stack.last_mut() {
            if frame.index > 0 {
                frame.index -= 1;
                if !frame.page.is_leaf() {
                    let child = frame.page.link(frame.index)?;
                    let page = self.enter(child)?;
                    self.push(page)?;
                    self.descend(|page| Ok(page.count().saturating_sub(1)))?;
                }
                return self.settle(Position::BeforeFirst);
            }
            self.stack.pop();
        }
        self.position = Position::BeforeFirst;
        Ok(None)
    }

    fn push(&mut self, page: Page<'tx>) -> Result<(), PageError> {
        if self.stack.len() >= MAX_DEPTH {
            return Err(PageFault::TooDeep.on(page.id()));
        }
        self.stack.push(Frame { page, index: 0 });
        Ok(())
    }

    /// Returns the key and value that the cursor's stack points to. If the bucket is empty, sets the cursor's position
    /// to `otherwise` and returns `None`.
    fn settle(&mut self, otherwise: Position) -> Result<Item<'tx>, Error> {
        match self.stack.last() {
            Some(frame) if frame.index < frame.page.count() => {
                self.position = Position::OnKey;
                self.current()
            }
            _ => {
                self.position = otherwise;
                Ok(None)
            }
        }
    }

    #[inline]
    fn current(&self) -> Result<Item<'tx>, Error> {
        let Some(frame) = self.stack.last() else { return Ok(None) };
        let element = frame.page.leaf(frame.index)?;
        let value = match element.is_bucket {
            false => Value::Data(element.value),
            true => Value::Bucket(Bucket::parse(self.bucket.snapshot(), &frame.page, frame.index)?),
        };
        Ok(Some((element.key, value)))
    }
}

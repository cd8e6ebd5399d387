//! Reads every page in use from the disk, past the page cache, to find damage before a request does.
//!
//! A [`Scrub`] traverses all trees once in key order, a few pages per step. Each step uses the newest committed state
//! and saves only a key, so a scrub that takes hours keeps no pages from being reused. The traversal follows the branch
//! pages in the memory map; the bytes that it verifies come from the disk. It continues after a damaged page, and skips
//! the pages under a branch that cannot be read.
//!
//! A read error may be temporary, so [`Db::recheck_damage`] reads the pages that were recorded as damaged again.

use std::ops::ControlFlow;

use env::UncachedFile;

use crate::db::Db;
use crate::error::Error;
use crate::format::{Link, MAX_DEPTH, PageError, PageFault, parse_page};
use crate::open::{MetaReadError, choose_meta};
use crate::read::Bucket;
use crate::snapshot::Snapshot;

/// The names of a bucket's ancestors and its own name. The path of the root bucket is empty.
type BucketPath = Vec<Vec<u8>>;

/// The progress of one pass over all pages. See [`Db::scrub`].
#[derive(Clone, Debug)]
pub struct Scrub {
    /// The buckets that are not finished. The last one is in progress.
    buckets: Vec<BucketPath>,
    /// The key at which to resume in that bucket. It is empty at the start of a bucket.
    resume_at: Vec<u8>,
    /// The value of `pages` at which that bucket counts as finished. Without this limit, the pass would never leave a
    /// bucket that grows faster than it is read.
    give_up_at: u64,
    pages: u64,
}

impl Default for Scrub {
    fn default() -> Self {
        Self { buckets: vec![BucketPath::new()], resume_at: Vec::new(), give_up_at: 0, pages: 0 }
    }
}

impl Scrub {
    /// Returns whether the pass has traversed all trees.
    pub fn is_finished(&self) -> bool {
        self.buckets.is_empty()
    }

    /// Returns the number of pages that the pass has read.
    pub fn pages(&self) -> u64 {
        self.pages
    }
}

impl Db {
    /// Continues a scrub by about `pages` pages. `file` must be this database's file. Damaged pages are added to
    /// [`Db::damage`]. Unchecked pages are read too, but only their headers can be verified.
    ///
    /// # Errors
    /// If a read fails for a reason that does not indicate damage. The step can then be repeated.
    pub fn scrub(&self, scrub: &mut Scrub, file: &UncachedFile, pages: u64) -> Result<(), Error> {
        let tx = self.read();
        let mut next = scrub.clone();
        let mut step = Step {
            snapshot: &tx.snapshot,
            pages: scrub.pages,
            until: scrub.pages + pages.max(1),
            found: Vec::new(),
            nested: Vec::new(),
            only: None,
            has_skipped: false,
        };
        if scrub.pages == 0 {
            if self.check_meta(file)?.is_err()
                && let Err(error) = self.check_meta(file)?
            {
                tx.snapshot.verified.report(error);
            }
            step.found.extend(tx.snapshot.freelist().filter(|link| link.checksum.is_some()));
        }
        while step.pages < step.until
            && let Some(path) = next.buckets.pop()
        {
            let from = std::mem::take(&mut next.resume_at);
            if from.is_empty() {
                next.give_up_at = next.pages + 2 * tx.meta().high_water;
            }
            let rest = step.bucket(&path, &from);
            next.pages = step.pages;
            if path.len() < MAX_DEPTH {
                next.buckets.extend(step.nested.drain(..).map(|name| [&path[..], &[name]].concat()));
            }
            if let ControlFlow::Break(key) = rest
                && next.pages < next.give_up_at
            {
                next.buckets.push(path);
                next.resume_at = key;
            }
        }
        for link in step.found {
            // A single failed read must not quarantine the member.
            if read_page(&tx.snapshot, file, link)?.is_err()
                && let Err(error) = read_page(&tx.snapshot, file, link)?
            {
                tx.snapshot.verified.report(error);
            }
        }
        *scrub = next;
        Ok(())
    }

    /// Reads the pages in [`Db::damage`] again, and forgets those that verify or are no longer in use. Returns the forgotten
    /// errors. `file` must be this database's file. Finding the pages takes a traversal of all branch pages.
    ///
    /// # Errors
    /// If a read fails for a reason that does not indicate damage.
    pub fn recheck_damage(&self, file: &UncachedFile) -> Result<Vec<PageError>, Error> {
        // Reading a page cannot disprove the other faults, which concern the structure of a tree.
        let mut suspects = self.damage();
        suspects.retain(|error| {
            matches!(
                error.fault,
                PageFault::Unreadable | PageFault::Checksum { .. } | PageFault::MetaLost { .. }
            )
        });
        if suspects.is_empty() {
            return Ok(suspects);
        }

        let tx = self.read();
        let search = Step::search(&tx.snapshot, &suspects);
        let mut sound = Vec::new();
        for error in &suspects {
            let is_sound = match search.found.iter().find(|link| link.id == error.page) {
                _ if error.page < 2 => self.check_meta(file)?.is_ok(),
                // Requests read the cached page, which may differ from the one on the disk.
                Some(link) => {
                    read_page(&tx.snapshot, file, *link)?.is_ok() && tx.snapshot.verify(*link).is_ok()
                }
                None => !search.has_skipped,
            };
            if is_sound {
                sound.push(error.clone());
            }
        }

        self.read().snapshot.verified.forget(&sound);
        Ok(sound)
    }

    /// Verifies that a restart would open the newest committed state. The inner result is the verdict.
    fn check_meta(&self, file: &UncachedFile) -> Result<Result<(), PageError>, Error> {
        // Exclude commits, which overwrite the meta pages in place.
        let _writer = self.shared.writer.lock();
        let snapshot = self.read().snapshot;
        let fault = match choose_meta(&mut |buffer, offset| file.read_at(buffer, offset)) {
            Ok((meta, _)) if meta == snapshot.meta => return Ok(Ok(())),
            Ok(_) | Err(MetaReadError::Meta(_)) => PageFault::MetaLost { txid: snapshot.meta.txid },
            Err(MetaReadError::Io(error)) if env::is_media_error(&error) => PageFault::Unreadable,
            Err(MetaReadError::Io(source)) => {
                return Err(Error::Io { action: "read the meta pages", source });
            }
        };
        Ok(Err(fault.on(snapshot.meta.txid % 2)))
    }
}

/// Selects the pages that one step reads.
struct Step<'a> {
    snapshot: &'a Snapshot,
    /// The number of pages that the pass has selected so far. The step ends when it reaches `until`.
    pages: u64,
    until: u64,
    found: Vec<Link>,
    /// The names of the buckets that were found in the current bucket, and that have pages of their own.
    nested: Vec<Vec<u8>>,
    /// If set, only the pages of these errors are selected.
    only: Option<&'a [PageError]>,
    /// Whether damage has hidden a part of a tree.
    has_skipped: bool,
}

impl<'a> Step<'a> {
    /// Traverses all trees, and selects the pages of `errors`.
    fn search(snapshot: &'a Snapshot, errors: &'a [PageError]) -> Self {
        let found = snapshot.freelist().into_iter().collect();
        let mut step = Self {
            snapshot,
            pages: 0,
            until: 2 * snapshot.meta.high_water,
            found,
            nested: Vec::new(),
            only: Some(errors),
            has_skipped: false,
        };

        let mut buckets = vec![BucketPath::new()];
        while let Some(path) = buckets.pop() {
            // Only a cycle in a damaged file exceeds the depth or fills the step.
            if path.len() > MAX_DEPTH || step.bucket(&path, &[]).is_break() {
                step.has_skipped = true;
                break;
            }
            buckets.extend(step.nested.drain(..).map(|name| [&path[..], &[name]].concat()));
        }
        step
    }

    /// Selects the pages of a bucket from the key `from` onwards. If the step is full, returns `Break` with the key at
    /// which to resume.
    fn bucket(&mut self, path: &BucketPath, from: &[u8]) -> ControlFlow<Vec<u8>> {
        let mut bucket = Bucket::root_of(self.snapshot);
        for name in path {
            // The bucket may have been deleted since it was found. Damage on the way to it was reported then.
            let Ok(Some(nested)) = bucket.bucket(name) else {
                self.has_skipped = true;
                return ControlFlow::Continue(());
            };
            bucket = nested;
        }
        match bucket.root_link() {
            root if root.id == 0 => ControlFlow::Continue(()),
            root => self.tree(root, from, from.is_empty(), 0),
        }
    }

    /// Selects a page and the pages under it. `is_new` is false for a branch that an earlier step has selected.
    fn tree(&mut self, link: Link, from: &[u8], is_new: bool, depth: usize) -> ControlFlow<Vec<u8>> {
        self.try_tree(link, from, is_new, depth).unwrap_or_else(|error| {
            self.snapshot.verified.report(error);
            self.has_skipped = true;
            self.pages += 1;
            ControlFlow::Continue(())
        })
    }

    fn try_tree(
        &mut self,
        link: Link,
        from: &[u8],
        is_new: bool,
        depth: usize,
    ) -> Result<ControlFlow<Vec<u8>>, PageError> {
        if depth >= MAX_DEPTH {
            return Err(PageFault::TooDeep.on(link.id));
        }
        let page = if link.is_plain_leaf() { None } else { Some(self.snapshot.page(link)?) };
        if is_new || page.is_none_or(|page| page.is_leaf()) {
            self.pages += self.snapshot.span(link)?;
            if self.only.is_none_or(|errors| errors.iter().any(|error| error.page == link.id)) {
                self.found.push(link);
            }
        }
        let Some(page) = page else { return Ok(ControlFlow::Continue(())) };
        if page.is_leaf() {
            for index in 0..page.count() {
                let element = page.leaf(index)?;
                if element.is_bucket && page.bucket_link(index)?.id != 0 {
                    self.nested.push(element.key.to_vec());
                }
            }
            return Ok(ControlFlow::Continue(()));
        }
        let first = page.child_index(from)?;
        for index in first..page.count() {
            let key = page.key(index)?;
            if index > first && self.pages >= self.until {
                return Ok(ControlFlow::Break(key.to_vec()));
            }
            let rest = self.tree(page.link(index)?, from, key >= from, depth + 1);
            if rest.is_break() {
                return Ok(rest);
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}

/// Reads a page from the disk and verifies it. The inner result is the verdict on the page.
fn read_page(snapshot: &Snapshot, file: &UncachedFile, link: Link) -> Result<Result<(), PageError>, Error> {
    let pages = match snapshot.span(link) {
        Ok(pages) => pages,
        Err(error) => return Ok(Err(error)),
    };
    let mut bytes = vec![0; pages as usize * snapshot.page_size()];
    let is_read = match file.read_at(&mut bytes, link.id * snapshot.page_size() as u64) {
        Ok(count) => count == bytes.len(),
        Err(error) if env::is_media_error(&error) => false,
        Err(source) => return Err(Error::Io { action: "read the pages to scrub", source }),
    };
    Ok(match link.checksum {
        _ if !is_read => Err(PageFault::Unreadable.on(link.id)),
        Some(checksum) => checksum.verify(&bytes, link.id),
        None => parse_page(&bytes, link.id).map(drop),
    })
}

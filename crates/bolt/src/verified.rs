//! Remembers which pages have been verified, and which were found damaged.
//!
//! Verifying a page on every read would cost more than the read. A page is therefore verified on its first use, and one
//! bit records the result. The bit is cleared when the page is written, and all bits are cleared when the process
//! releases its resident pages ([`crate::Db::release_resident`]), because the kernel may then read them from the disk
//! again. A commit, a copy and a scrub ignore the bits and always verify.
//!
//! A second bit records that a page was in the page cache, and so can be accessed through the map without `SIGBUS`. These
//! bits are cleared together with the others.
//!
//! Every fault of a page with a checksum is recorded here, also if the operation that met it continues without that
//! page. The owner of the database learns of all damage from [`crate::Db::damage`], whichever thread found it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use parking_lot::Mutex;

use crate::format::{PageError, PageId};

/// The maximum number of damaged pages that are remembered.
pub(crate) const MAX_DAMAGED_PAGES: usize = 100;

/// The results of verifying the pages of one file. Clones share them.
///
/// Relaxed ordering is enough for the bits. A reader sets only bits of pages that cannot be written while it is open,
/// and the writer clears the bits of new pages before it publishes them under a lock.
#[derive(Clone)]
pub(crate) struct Verified {
    bits: Arc<[AtomicU64]>,
    cached: Arc<[AtomicU64]>,
    has_missed_cache: Arc<AtomicBool>,
    damage: Arc<Mutex<Vec<PageError>>>,
}

impl Verified {
    /// Creates the state for a file of `pages` pages, none of which has been verified.
    pub(crate) fn new(pages: u64) -> Self {
        Self {
            bits: cleared_bits(pages),
            cached: cleared_bits(pages),
            has_missed_cache: Arc::default(),
            damage: Arc::default(),
        }
    }

    /// Returns the state for the next commit, which has `pages` pages. If the file has outgrown the bits, the new state
    /// starts with a larger, empty set.
    pub(crate) fn covering(&self, pages: u64) -> Self {
        match pages <= 64 * self.bits.len() as u64 {
            true => self.clone(),
            false => Self { bits: cleared_bits(pages), cached: cleared_bits(pages), ..self.clone() },
        }
    }

    /// Forgets the damage of `pages`, which the next commit no longer uses. The list is copied, because readers of
    /// earlier states may report those pages again.
    pub(crate) fn without_damage_of(self, pages: &[PageId]) -> Self {
        if pages.is_empty() {
            return self;
        }

        let mut damage = self.damage();
        damage.retain(|error| !pages.contains(&error.page));
        Self { damage: Arc::new(Mutex::new(damage)), ..self }
    }

    /// Returns whether page `id` was recently in the page cache. If that is not known, `look_up` is asked for the bits of
    /// the 64 pages that start at its argument.
    #[inline]
    pub(crate) fn is_cached(&self, id: PageId, look_up: impl FnOnce(PageId) -> u64) -> bool {
        let Some(word) = self.cached.get((id / 64) as usize) else { return false };
        let bit = 1 << (id % 64);
        if word.load(Relaxed) & bit != 0 {
            return true;
        }

        let bits = look_up(id - id % 64);
        word.store(bits, Relaxed);
        if bits & bit == 0 {
            self.has_missed_cache.store(true, Relaxed);
        }
        bits & bit != 0
    }

    /// Returns whether a page was missing from the page cache since the bits were cleared.
    pub(crate) fn has_missed_cache(&self) -> bool {
        self.has_missed_cache.load(Relaxed)
    }

    #[inline(always)]
    pub(crate) fn contains(&self, id: PageId) -> bool {
        self.bits.get((id / 64) as usize).is_some_and(|word| word.load(Relaxed) & (1 << (id % 64)) != 0)
    }

    pub(crate) fn insert(&self, id: PageId) {
        if let Some(word) = self.bits.get((id / 64) as usize) {
            word.fetch_or(1 << (id % 64), Relaxed);
        }
    }

    pub(crate) fn remove(&self, id: PageId) {
        if self.contains(id) {
            self.bits[(id / 64) as usize].fetch_and(!(1 << (id % 64)), Relaxed);
        }
    }

    pub(crate) fn clear(&self) {
        self.bits.iter().chain(&*self.cached).for_each(|word| word.store(0, Relaxed));
        self.has_missed_cache.store(false, Relaxed);
    }

    /// Records a damaged page, and returns the error. Each later use of the page verifies it again.
    #[cold]
    pub(crate) fn report(&self, error: PageError) -> PageError {
        self.remove(error.page);
        let mut damage = self.damage.lock();
        if damage.len() < MAX_DAMAGED_PAGES && damage.iter().all(|known| known.page != error.page) {
            damage.push(error.clone());
        }
        error
    }

    /// Removes damage that a later read has not confirmed.
    pub(crate) fn forget(&self, errors: &[PageError]) {
        self.damage.lock().retain(|known| !errors.contains(known));
    }

    pub(crate) fn damage(&self) -> Vec<PageError> {
        self.damage.lock().clone()
    }
}

/// Allocates bits for twice as many pages, so that a growing file rarely needs a new set.
fn cleared_bits(pages: u64) -> Arc<[AtomicU64]> {
    (0..(2 * pages).div_ceil(64)).map(|_| AtomicU64::new(0)).collect()
}

//! In debug builds, asserts that a commit writes no page that an open state can reach. The memory safety of
//! [`crate::snapshot`] rests on that.
//!
//! The check keeps its own set of pages for each state, so it does not depend on the freelist's rules for releasing pages.

use std::collections::BTreeMap;

use crate::format::{PageId, TxId};
use crate::freelist::Span;
use crate::reach::PageSet;

/// The pages of the current state, and of the earlier states that may still have readers.
pub(crate) struct WriteCheck {
    txid: TxId,
    current: PageSet,
    earlier: BTreeMap<TxId, PageSet>,
}

impl WriteCheck {
    /// Returns `None` in a build without debug assertions.
    pub(crate) fn new(txid: TxId, used: PageSet) -> Option<Self> {
        cfg!(debug_assertions).then(|| Self { txid, current: used, earlier: BTreeMap::new() })
    }

    /// Forgets the earlier states that are not in `readers`.
    pub(crate) fn keep_only(&mut self, readers: &[TxId]) {
        self.earlier.retain(|txid, _| readers.contains(txid));
    }

    pub(crate) fn assert_unreachable(&self, written: Span) {
        for (txid, used) in self.earlier.iter().chain([(&self.txid, &self.current)]) {
            for page in pages(&[written]) {
                assert!(!used.contains(page), "page {page} is written while state {txid} can reach it");
            }
        }
    }

    /// Records a new current state.
    pub(crate) fn commit(&mut self, txid: TxId, high_water: PageId, allocated: &[Span], freed: &[Span]) {
        let mut used = self.current.extended_to(high_water);
        pages(allocated).for_each(|page| _ = used.insert(page));
        pages(freed).for_each(|page| used.remove(page));

        self.earlier.insert(self.txid, std::mem::replace(&mut self.current, used));
        self.txid = txid;
    }
}

fn pages(spans: &[Span]) -> impl Iterator<Item = PageId> {
    spans.iter().flat_map(|&(first, count)| first..first + count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_may_be_written_only_after_its_last_reader_has_ended() {
        let mut check = WriteCheck { txid: 1, current: PageSet::new(2), earlier: BTreeMap::new() };
        check.commit(2, 100, &[(70, 3)], &[]);
        check.commit(3, 100, &[(80, 1)], &[(70, 3)]);
        let allows =
            |check: &WriteCheck, span| std::panic::catch_unwind(|| check.assert_unreachable(span)).is_ok();

        check.keep_only(&[2]);
        assert!(allows(&check, (73, 7)));
        assert!(!allows(&check, (72, 1)));

        check.keep_only(&[]);
        assert!(allows(&check, (70, 3)));
        assert!(!allows(&check, (79, 2)));
    }
}

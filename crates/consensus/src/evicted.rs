//! Describes the part of a leader's Raft log that a follower still needs, but that is only in the WAL.
//!
//! Entries are evicted from memory in batches, and are read back and sent batch by batch. The WAL also holds entries that
//! were overwritten, so each batch has a checksum. Only entries that match it can be sent.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use types::LogPosition;
use types::raft::Entry;

/// The approximate size of an entry in the WAL or in memory, excluding its payload.
const ENTRY_OVERHEAD_BYTES: u64 = 64;

/// Consecutive evicted entries of one term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EvictedBatch {
    /// The entry before the batch.
    previous: LogPosition,
    last: LogPosition,
    bytes: u64,
    checksum: u32,
}

/// Entries that are known to be those of an [`EvictedBatch`].
#[derive(Debug)]
pub struct LoadedBatch(pub(crate) Vec<Entry>);

impl EvictedBatch {
    /// Describes the first of `entries`, until the term changes or `max_bytes` is reached.
    pub(crate) fn of<'a>(
        previous: LogPosition,
        entries: impl Iterator<Item = &'a Entry>,
        max_bytes: u64,
    ) -> Self {
        let mut batch = Self { previous, last: previous, bytes: 0, checksum: 0 };
        for entry in entries {
            if batch.bytes > 0 && (entry.term != batch.last.term || batch.bytes >= max_bytes) {
                break;
            }

            batch.last = LogPosition { index: entry.index, term: entry.term };
            batch.bytes += entry.data.len() as u64 + ENTRY_OVERHEAD_BYTES;
            for part in [&entry.index.to_le_bytes()[..], &[entry.kind as u8], &entry.data] {
                batch.checksum = crc32c::crc32c_append(batch.checksum, part);
            }
        }
        batch
    }

    pub fn indexes(&self) -> RangeInclusive<u64> {
        self.previous.index + 1..=self.last.index
    }

    pub fn term(&self) -> u64 {
        self.last.term
    }

    /// Returns `entries` if they are exactly the evicted ones.
    pub fn verify(&self, entries: Vec<Entry>) -> Option<LoadedBatch> {
        let is_same = entries.len() == self.indexes().count()
            && Self::of(self.previous, entries.iter(), u64::MAX) == *self;
        is_same.then_some(LoadedBatch(entries))
    }
}

/// All evicted entries, which directly precede those in memory.
#[derive(Debug, Default)]
pub(crate) struct Evicted {
    batches: VecDeque<EvictedBatch>,
    bytes: u64,
}

impl Evicted {
    pub(crate) fn push(&mut self, batch: EvictedBatch) {
        assert!(
            self.batches.back().is_none_or(|before| before.last == batch.previous),
            "a gap before {batch:?}"
        );
        self.bytes += batch.bytes;
        self.batches.push_back(batch);
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the position before the first evicted entry.
    pub(crate) fn start(&self) -> Option<LogPosition> {
        self.batches.front().map(|batch| batch.previous)
    }

    /// Returns the number of batches that end before `index`.
    pub(crate) fn batches_before(&self, index: u64) -> usize {
        self.batches.partition_point(|batch| batch.last.index < index)
    }

    pub(crate) fn batch_of(&self, index: u64) -> Option<&EvictedBatch> {
        self.batches.get(self.batches_before(index)).filter(|batch| batch.previous.index < index)
    }

    /// Returns the term of an evicted entry, or of the entry before the first.
    pub(crate) fn term(&self, index: u64) -> Option<u64> {
        let start = self.start()?;
        if index == start.index { Some(start.term) } else { self.batch_of(index).map(EvictedBatch::term) }
    }

    /// Forgets the batches that end at or before `index`, and further ones until at most `max_bytes` are left.
    pub(crate) fn discard(&mut self, index: u64, max_bytes: u64) {
        while let Some(batch) =
            self.batches.pop_front_if(|batch| batch.last.index <= index || self.bytes > max_bytes)
        {
            self.bytes -= batch.bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use types::EntryKind;

    use super::*;

    #[test]
    fn only_the_evicted_entries_pass_verification() {
        let entry = |index, term| Entry { index, term, data: "value".into(), ..Entry::default() };
        let log = [entry(5, 2), entry(6, 2), entry(7, 3)];
        let batch = EvictedBatch::of(LogPosition { index: 4, term: 1 }, log.iter(), u64::MAX);
        assert!(batch.verify(log[..2].to_vec()).is_some());

        for wrong in [
            Vec::new(),
            log[..1].to_vec(),
            log.to_vec(),
            vec![entry(5, 1), entry(6, 2)],
            vec![entry(4, 2), entry(6, 2)],
            vec![Entry { data: "other".into(), ..entry(5, 2) }, entry(6, 2)],
            vec![Entry { kind: EntryKind::ConfChange, ..entry(5, 2) }, entry(6, 2)],
        ] {
            assert!(batch.verify(wrong.clone()).is_none(), "{wrong:?}");
        }
    }
}

//! Bounds the memory that replaying the WAL takes at startup.
//!
//! The WAL can hold hundreds of megabytes of entries since the last Raft snapshot, although the database already contains
//! most of them. Those entries would only serve slow followers. So while the WAL is read, the payloads of the oldest
//! applied puts and transactions are discarded. All other entries are kept, because the checks at startup read them.
//!
//! An entry without its payload must never be applied or sent. [`Trimmer::finish`] therefore removes all entries up to the
//! last such one, exactly as if the Raft log had been compacted there.

use member::LogState;
use types::{Entry, EntryKind, LogPosition};

/// Discards payloads during one replay. The default value discards nothing.
#[derive(Debug, Default)]
pub(crate) struct Trimmer {
    /// The index from which Raft will continue to apply. Later entries are always kept.
    applied: u64,
    max_bytes: usize,
    /// The size of the payloads that were read and kept. It still includes entries that a new leader has overwritten.
    bytes: usize,
    /// The position of the first entry that has not been examined.
    next: usize,
    /// The highest index of an entry whose payload was discarded.
    trimmed: u64,
}

impl Trimmer {
    pub(crate) fn new(applied: u64, max_bytes: usize) -> Self {
        Self { applied, max_bytes, ..Self::default() }
    }

    /// Call this after each entry is read, with all entries so far.
    pub(crate) fn visit(&mut self, entries: &mut [Entry]) {
        let Some(last) = entries.last() else { return };
        self.bytes += last.data.len();
        self.next = self.next.min(entries.len() - 1);
        while self.bytes > self.max_bytes
            && let Some(entry) = entries.get_mut(self.next).filter(|entry| entry.index <= self.applied)
        {
            if is_write(entry) {
                self.bytes -= std::mem::take(&mut entry.data).len();
                self.trimmed = self.trimmed.max(entry.index);
            }
            self.next += 1;
        }
    }

    /// Treats all entries up to `index` as discarded. They must have been applied.
    pub(crate) fn discard_through(&mut self, index: u64) {
        self.trimmed = self.trimmed.max(index);
    }

    /// Makes the Raft log start after the last entry whose payload was discarded.
    pub(crate) fn finish(self, state: &mut LogState) {
        let count = state.entries.partition_point(|entry| entry.index <= self.trimmed);
        if let Some(last) = state.entries.drain(..count).next_back() {
            state.snapshot = LogPosition { index: last.index, term: last.term };
        }
    }
}

/// Discards the payload of the last entry if it is a put or a transaction. This is the visitor for code that reads the
/// WAL only for its positions and its membership, and applies nothing.
pub(crate) fn discard_write(entries: &mut [Entry]) {
    if let Some(entry) = entries.last_mut().filter(|entry| is_write(entry)) {
        entry.data = Default::default();
    }
}

fn is_write(entry: &Entry) -> bool {
    entry.kind == EntryKind::Normal && apply::write_of(&entry.data).is_some()
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use proto::etcdserverpb as pb;

    use super::*;

    fn put(index: u64, term: u64) -> Entry {
        let put = pb::PutRequest { key: "k".into(), value: vec![7; 980].into(), ..Default::default() };
        let data = pb::InternalRaftRequest { put: Some(put), ..Default::default() }.encode_to_vec().into();
        Entry { index, term, kind: EntryKind::Normal, data }
    }

    /// Replays records as the WAL does, and returns the resulting Raft log.
    fn replay(mut trimmer: Trimmer, records: impl IntoIterator<Item = Entry>) -> LogState {
        let mut state = LogState::default();
        for entry in records {
            state.entries.truncate(entry.index as usize - 1);
            state.entries.push(entry);
            trimmer.visit(&mut state.entries);
        }
        trimmer.finish(&mut state);
        assert!(state.entries.iter().all(|entry| !entry.data.is_empty()));
        assert_eq!(state.entries[0].index, state.snapshot.index + 1);
        state
    }

    #[test]
    fn only_the_oldest_applied_entries_are_removed() {
        let first = |trimmer| replay(trimmer, (1..=100).map(|index| put(index, 2))).entries[0].index;
        assert_eq!(first(Trimmer::new(100, 10_000)), 91);
        assert_eq!(first(Trimmer::new(40, 10_000)), 41);
        assert_eq!(first(Trimmer::new(100, 1 << 20)), 1);
        assert_eq!(first(Trimmer::default()), 1);
    }

    #[test]
    fn the_log_starts_with_the_term_of_the_entry_that_was_not_overwritten() {
        let records = (1..=20).map(|index| put(index, 2)).chain((5..=12).map(|index| put(index, 3)));
        assert_eq!(replay(Trimmer::new(10, 0), records).snapshot, LogPosition { index: 10, term: 3 });
    }

    #[test]
    fn other_entries_keep_their_payloads_for_the_checks_at_startup() {
        let v2 =
            pb::legacy::Request { method: Some("PUT".into()), val: Some("v".into()), ..Default::default() };
        let mut entries = [
            Entry { kind: EntryKind::ConfChange, ..put(1, 1) },
            Entry { data: v2.encode_to_vec().into(), ..put(2, 1) },
            put(3, 1),
        ];
        let mut trimmer = Trimmer::new(3, 0);
        let mut copy = entries.clone();
        (1..=3).for_each(|len| trimmer.visit(&mut entries[..len]));
        (1..=3).for_each(|len| discard_write(&mut copy[..len]));
        assert_eq!(copy, entries);
        assert_eq!(
            entries.iter().map(|entry| entry.data.is_empty()).collect::<Vec<_>>(),
            [false, false, true]
        );
    }
}

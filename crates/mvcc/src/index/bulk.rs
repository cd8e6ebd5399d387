//! Builds the index from many records at once, with a merge sort.
//!
//! Records are stored in revision order, which is unrelated to key order. Inserting them one by one costs several cache
//! misses each once the tree is larger than the CPU cache, so the time per key grows with the tree. Here, a [`Batch`]
//! that fits in the cache is sorted into a [`Run`], and runs are merged. Both steps access memory sequentially.
//!
//! A run consists of finished tree leaves. A merge frees each leaf as soon as it has read it, so it needs little memory
//! beyond its input. A leaf that no other run overlaps is moved instead of copied.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::ops::Range;

use types::{LeaseId, Revision};

use super::Index;
use super::entry::{Entry, History, Stamp};
use super::keys::{PackedKeys, common_prefix};
use super::tree::{LEAF_KEYS, Leaf, Tree};
use crate::record::RecordFields;

/// The number of keys that [`partition`] samples for each part.
const SAMPLES_PER_PART: usize = 32;

/// Consecutive records in revision order, without their values.
///
/// Reuse a batch. Freed memory goes back to the kernel at once during a rebuild, so each new batch would cost hundreds
/// of page faults.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    keys: Vec<u8>,
    records: Vec<Record>,
    /// The buffer for sorting: the [`head_of`] each key without the shared prefix, and the position of its record.
    order: Vec<(u128, usize)>,
}

#[derive(Debug)]
struct Record {
    /// The position of the key in `Batch::keys`.
    key: Range<usize>,
    stamp: Stamp,
    created: i64,
    version: i64,
    lease: LeaseId,
}

impl Batch {
    pub(crate) fn len(&self) -> usize {
        self.records.len()
    }

    pub(crate) fn key_bytes(&self) -> usize {
        self.keys.len()
    }

    pub(crate) fn push(&mut self, stamp: Stamp, fields: &RecordFields<'_>) {
        let key = self.keys.len()..self.keys.len() + fields.key.len();
        self.keys.extend_from_slice(fields.key);
        let (created, version, lease) = (fields.create_revision, fields.version, LeaseId(fields.lease));
        self.records.push(Record { key, stamp, created, version, lease });
    }

    /// Sorts the records into a run, and empties the batch. Calls `leased` for each key whose newest record in this
    /// batch has a lease.
    pub(crate) fn sort(&mut self, mut leased: impl FnMut(&[u8], LeaseId, Revision)) -> Run {
        let Self { keys, records, order } = self;
        let key = |at: usize| &keys[records[at].key.clone()];
        let shared = shared_len((0..records.len()).map(key));
        order.extend((0..records.len()).map(|at| (head_of(&key(at)[shared..]), at)));
        // The positions keep the records of one key in revision order. A stable sort would allocate memory.
        order.sort_unstable_by(|&(head, at), &(other_head, other)| {
            head.cmp(&other_head).then_with(|| (key(at), at).cmp(&(key(other), other)))
        });
        let mut writer = RunWriter::default();
        for (position, &(_, at)) in order.iter().enumerate() {
            let record = &records[at];
            writer.push(key(at), Entry::restored(record.stamp, record.created, record.version));
            if record.stamp.is_leased()
                && order.get(position + 1).is_none_or(|&(_, next)| key(next) != key(at))
            {
                leased(key(at), record.lease, record.stamp.revision());
            }
        }
        keys.clear();
        records.clear();
        order.clear();
        writer.finish()
    }
}

/// The index entries for some consecutive records, in key order. No leaf is empty.
#[derive(Debug, Default)]
pub(crate) struct Run {
    leaves: Vec<Leaf>,
}

impl Run {
    /// Merges runs, which must be ordered from the oldest records to the newest.
    pub(crate) fn merge(runs: Vec<Run>) -> Run {
        let ends: Vec<Vec<u8>> = runs.iter().filter_map(Run::ends).flatten().collect();
        let shared = shared_len(ends.iter().map(Vec::as_slice));
        let readers = runs.into_iter().enumerate().filter_map(|(age, run)| RunReader::new(run, age, shared));
        let mut waiting: BinaryHeap<Box<RunReader>> = readers.map(Box::new).collect();
        let mut writer = RunWriter::default();
        while let Some(mut reader) = waiting.pop() {
            while reader.write_next(&mut writer, waiting.peek().map(|next| &next.key[..])) {
                if let Some(mut next) = waiting.peek_mut()
                    && *next > reader
                {
                    std::mem::swap(&mut *next, &mut reader);
                }
            }
        }
        writer.finish()
    }

    /// Joins runs that cover ascending, disjoint key ranges.
    pub(crate) fn concat(runs: Vec<Run>) -> Run {
        let mut leaves = Vec::with_capacity(runs.iter().map(|run| run.leaves.len()).sum());
        runs.into_iter().for_each(|run| leaves.extend(run.leaves));
        Run { leaves }
    }

    /// Returns the memory that the leaves use.
    pub(crate) fn leaf_bytes(&self) -> usize {
        self.leaves.iter().map(Leaf::memory).sum()
    }

    /// Returns the memory that keys with several records use outside the leaves, without their lists of revisions.
    pub(crate) fn history_bytes(&self) -> usize {
        let entries = self.leaves.iter().flat_map(|leaf| &leaf.entries);
        entries.filter(|entry| matches!(entry, Entry::Many(_))).count() * size_of::<History>()
    }

    pub(crate) fn into_index(self) -> Index {
        Index { tree: Tree::from_leaves(self.leaves) }
    }

    /// Returns the first and the last key.
    fn ends(&self) -> Option<[Vec<u8>; 2]> {
        Some([self.leaves.first()?.keys.key(0), self.leaves.last()?.keys.last().to_vec()])
    }

    /// Removes the keys from `key` on, and returns them.
    fn split_off(&mut self, key: &[u8]) -> Run {
        let position = self.leaves.partition_point(|leaf| leaf.keys.last().is_less_than(key));
        let mut leaves = self.leaves.split_off(position);
        if let Some(leaf) = leaves.first_mut()
            && let Ok(cut @ 1..) | Err(cut @ 1..) = leaf.keys.search(key)
        {
            let right = leaf.split_off(cut);
            self.leaves.push(std::mem::replace(leaf, right));
        }
        Run { leaves }
    }
}

/// Divides the key space into at most `count` ascending ranges of similar size, which can be merged independently.
/// Returns, for each range, its part of every run.
pub(crate) fn partition(mut runs: Vec<Run>, count: usize) -> Vec<Vec<Run>> {
    let leaves = runs.iter().flat_map(|run| &run.leaves);
    let step = leaves.clone().count().div_ceil(count * SAMPLES_PER_PART).max(1);
    let mut samples: Vec<Vec<u8>> = leaves.step_by(step).map(|leaf| leaf.keys.key(0)).collect();
    samples.sort_unstable();
    let bounds = samples.iter().step_by(samples.len().div_ceil(count).max(1)).skip(1);
    let mut parts: Vec<Vec<Run>> =
        bounds.rev().map(|bound| runs.iter_mut().map(|run| run.split_off(bound)).collect()).collect();
    parts.push(runs);
    parts.reverse();
    parts
}

/// Packs entries that arrive in key order into leaves.
#[derive(Default)]
struct RunWriter {
    leaves: Vec<Leaf>,
    /// The keys of the unfinished leaf, their positions in `bytes`, and their entries.
    bytes: Vec<u8>,
    keys: Vec<Range<usize>>,
    entries: Vec<Entry>,
}

impl RunWriter {
    fn ends_with(&self, key: &[u8]) -> bool {
        self.keys.last().is_some_and(|last| self.bytes[last.clone()] == *key)
    }

    /// Adds an entry. If the previous entry has the same key, `entry` must hold newer records, which extend it.
    #[inline]
    fn push(&mut self, key: &[u8], entry: Entry) {
        if self.ends_with(key)
            && let Some(older) = self.entries.last_mut()
        {
            return older.append(&entry);
        }
        if self.entries.len() == LEAF_KEYS {
            self.finish_leaf();
        }
        self.keys.push(self.bytes.len()..self.bytes.len() + key.len());
        self.bytes.extend_from_slice(key);
        self.entries.push(entry);
    }

    fn finish_leaf(&mut self) {
        if self.entries.is_empty() {
            return;
        }
        let keys = PackedKeys::from_sorted(self.keys.iter().map(|key| &self.bytes[key.clone()]));
        let mut entries = Vec::with_capacity(self.entries.len());
        entries.append(&mut self.entries);
        self.leaves.push(Leaf::new(keys, entries));
        self.bytes.clear();
        self.keys.clear();
    }

    fn finish(mut self) -> Run {
        self.finish_leaf();
        Run { leaves: self.leaves }
    }
}

/// A position in a run that is being merged. The greatest reader is the one whose entry must be written next.
struct RunReader {
    /// The current key, and the [`head_of`] what follows its first `shared` bytes.
    key: Vec<u8>,
    head: u128,
    /// The number of leading bytes that all keys of the merge share.
    shared: usize,
    /// The position of the run among those being merged. The run with the oldest records has position 0.
    age: usize,
    /// The keys of the current leaf, and its unread entries.
    keys: PackedKeys,
    entries: std::vec::IntoIter<Entry>,
    leaves: std::vec::IntoIter<Leaf>,
}

impl RunReader {
    /// Returns `None` if the run is empty.
    fn new(run: Run, age: usize, shared: usize) -> Option<Self> {
        let (keys, entries, leaves) = (PackedKeys::default(), Default::default(), run.leaves.into_iter());
        let mut reader = Self { key: Vec::new(), head: 0, shared, age, keys, entries, leaves };
        reader.advance().then_some(reader)
    }

    /// Writes the current entry, or the whole leaf if it ends before `others`, the smallest key of all other readers.
    /// Returns whether the run has more entries.
    #[inline]
    fn write_next(&mut self, writer: &mut RunWriter, others: Option<&[u8]>) -> bool {
        if self.entries.len() == self.keys.len()
            && others.is_none_or(|others| self.keys.last().is_less_than(others))
            && !writer.ends_with(&self.key)
        {
            writer.finish_leaf();
            let entries = std::mem::take(&mut self.entries).collect();
            writer.leaves.push(Leaf::new(std::mem::take(&mut self.keys), entries));
        } else if let Some(entry) = self.entries.next() {
            writer.push(&self.key, entry);
        }
        self.advance()
    }

    /// Loads the key of the first unread entry. Returns `false` if there is none.
    #[inline]
    fn advance(&mut self) -> bool {
        if self.entries.len() == 0 {
            let Some(leaf) = self.leaves.next() else { return false };
            (self.keys, self.entries) = (leaf.keys, leaf.entries.into_iter());
            self.key.clear();
            self.key.extend_from_slice(self.keys.prefix());
        }
        self.key.truncate(self.keys.prefix().len());
        self.key.extend_from_slice(self.keys.rest(self.keys.len() - self.entries.len()));
        self.head = head_of(&self.key[self.shared..]);
        true
    }
}

impl Ord for RunReader {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        other.head.cmp(&self.head).then_with(|| other.key.cmp(&self.key).then(other.age.cmp(&self.age)))
    }
}

impl PartialOrd for RunReader {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for RunReader {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for RunReader {}

/// Returns the first 16 bytes as a number, padded with zeros. If two such numbers differ, they are ordered like their
/// strings, and much cheaper to compare.
#[inline]
fn head_of(bytes: &[u8]) -> u128 {
    let mut head = [0; 16];
    match bytes.first_chunk() {
        Some(chunk) => head = *chunk,
        None => head[..bytes.len()].copy_from_slice(bytes),
    }
    u128::from_be_bytes(head)
}

/// Returns the number of leading bytes that all keys share.
fn shared_len<'a>(keys: impl Iterator<Item = &'a [u8]>) -> usize {
    let shorten = |prefix: &'a [u8], key: &'a [u8]| match key.starts_with(prefix) {
        true => prefix,
        false => &prefix[..common_prefix(prefix, key)],
    };
    keys.reduce(shorten).map_or(0, <[u8]>::len)
}

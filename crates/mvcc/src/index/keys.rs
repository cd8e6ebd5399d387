//! A sorted list of byte strings, packed with prefix compression.
//!
//! ```text
//! bytes: common prefix | suffix of key 0 | suffix of key 1 | ...
//! slots: one u64 per key
//!        upper half: the first four bytes of the suffix, big-endian, padded with zeros
//!        lower half: the end offset of the suffix in `bytes`
//! ```
//!
//! The prefix that all keys share is stored once. A search scans the slots, eight per cache line, and compares bytes
//! only where the upper halves are equal. The prefix is chosen when a list is split or merged, and is shortened when a
//! new key does not start with it.

use std::ops::Range;

/// The number of keys, and of bytes, by which a full list grows. The steps are small because the index has many lists,
/// and their unused capacity adds up.
const GROW_KEYS: usize = 16;
const GROW_BYTES: usize = 256;

/// The sorted keys of one tree node. See the module documentation.
#[derive(Clone, Debug, Default)]
pub(super) struct PackedKeys {
    slots: Vec<u64>,
    bytes: Vec<u8>,
    prefix_len: usize,
}

/// A borrowed key, split into prefix and suffix. The parts are not joined, because most callers never need the key as
/// one contiguous slice.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Key<'a> {
    prefix: &'a [u8],
    rest: &'a [u8],
}

impl<'a> Key<'a> {
    pub(super) fn whole(key: &'a [u8]) -> Self {
        Self { prefix: key, rest: &[] }
    }

    pub(crate) fn to_vec(self) -> Vec<u8> {
        [self.prefix, self.rest].concat()
    }

    /// Replaces the contents of `buffer` with this key.
    pub(crate) fn overwrite(self, buffer: &mut Vec<u8>) {
        buffer.clear();
        buffer.extend_from_slice(self.prefix);
        buffer.extend_from_slice(self.rest);
    }

    pub(crate) fn len(self) -> usize {
        self.prefix.len() + self.rest.len()
    }

    /// Appends the first `most` bytes of this key to `buffer`.
    pub(crate) fn append_head(self, most: usize, buffer: &mut Vec<u8>) {
        let of_prefix = self.prefix.len().min(most);
        buffer.extend_from_slice(&self.prefix[..of_prefix]);
        buffer.extend_from_slice(&self.rest[..self.rest.len().min(most - of_prefix)]);
    }

    pub(crate) fn is_less_than(self, other: &[u8]) -> bool {
        match other.strip_prefix(self.prefix) {
            Some(rest) => self.rest < rest,
            None => self.prefix < other,
        }
    }

    /// Returns the smallest key that is greater than this one.
    pub(crate) fn successor(self) -> Vec<u8> {
        [self.prefix, self.rest, b"\0"].concat()
    }
}

impl PackedKeys {
    /// Packs keys that are in ascending order, without spare capacity.
    pub(super) fn from_sorted<'a>(
        keys: impl DoubleEndedIterator<Item = &'a [u8]> + ExactSizeIterator + Clone,
    ) -> Self {
        let (Some(first), Some(last)) = (keys.clone().next(), keys.clone().next_back()) else {
            return Self::default();
        };
        let prefix_len = common_prefix(first, last);
        let total = prefix_len + keys.clone().map(|key| key.len() - prefix_len).sum::<usize>();
        assert!(total <= u32::MAX as usize, "the keys of one node must stay below 4 GiB");
        let (mut slots, mut bytes) = (Vec::with_capacity(keys.len()), Vec::with_capacity(total));
        bytes.extend_from_slice(&first[..prefix_len]);
        for key in keys {
            bytes.extend_from_slice(&key[prefix_len..]);
            slots.push(slot(head_of(&key[prefix_len..]), bytes.len()));
        }
        Self { slots, bytes, prefix_len }
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Prefetches the slots and bytes into the CPU cache.
    pub(super) fn prefetch(&self) {
        env::cpu_cache::prefetch(&self.slots[..]);
        env::cpu_cache::prefetch(&self.bytes[..]);
    }

    pub(super) fn prefix(&self) -> &[u8] {
        &self.bytes[..self.prefix_len]
    }

    /// Returns the key at `position` without the common prefix.
    pub(super) fn rest(&self, position: usize) -> &[u8] {
        &self.bytes[self.start(position)..end_of(self.slots[position])]
    }

    pub(super) fn key(&self, position: usize) -> Vec<u8> {
        self.at(position).to_vec()
    }

    pub(super) fn at(&self, position: usize) -> Key<'_> {
        Key { prefix: self.prefix(), rest: self.rest(position) }
    }

    /// Returns the greatest key. The list must not be empty.
    pub(super) fn last(&self) -> Key<'_> {
        self.at(self.len() - 1)
    }

    fn start(&self, position: usize) -> usize {
        match position {
            0 => self.prefix_len,
            _ => end_of(self.slots[position - 1]),
        }
    }

    /// Returns the position of `key`, or `Err` with the position at which it would be inserted.
    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let prefix = self.prefix();
        if !key.starts_with(prefix) {
            return Err(if key < prefix { 0 } else { self.len() });
        }
        let rest = &key[prefix.len()..];
        let (first, last) = (slot(head_of(rest), 0), slot(head_of(rest), u32::MAX as usize));
        // Use a linear scan instead of a binary search. The slots are rarely in the CPU cache. A linear scan lets the
        // CPU load them in parallel, whereas a binary search must wait for each load before it can start the next.
        let mut low = self.slots.iter().map(|slot| usize::from(*slot < first)).sum();
        let mut high = low;
        while high < self.len() && self.slots[high] <= last {
            high += 1;
        }
        while low < high {
            let middle = low + (high - low) / 2;
            match self.rest(middle).cmp(rest) {
                std::cmp::Ordering::Equal => return Ok(middle),
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    pub(super) fn insert(&mut self, position: usize, key: &[u8]) {
        let shared = common_prefix(self.prefix(), key);
        if shared < self.prefix_len {
            *self = self.with_prefix(0..self.len(), shared);
        }
        let rest = &key[self.prefix_len..];
        let (at, old_len) = (self.start(position), self.bytes.len());
        reserve(&mut self.bytes, rest.len(), GROW_BYTES);
        self.bytes.resize(old_len + rest.len(), 0);
        self.bytes.copy_within(at..old_len, at + rest.len());
        self.bytes[at..at + rest.len()].copy_from_slice(rest);
        assert!(self.bytes.len() <= u32::MAX as usize, "the keys of one node must stay below 4 GiB");
        reserve(&mut self.slots, 1, GROW_KEYS);
        self.slots.insert(position, slot(head_of(rest), at));
        // The following keys have moved by `rest.len()` bytes, so adjust their end offsets. An offset is the lower 32
        // bits of its slot and stays below 2^32, so the addition never changes the upper 32 bits.
        self.slots[position..].iter_mut().for_each(|slot| *slot += rest.len() as u64);
    }

    pub(super) fn remove(&mut self, position: usize) {
        let (from, to) = (self.start(position), end_of(self.slots[position]));
        self.bytes.drain(from..to);
        self.slots.remove(position);
        self.slots[position..].iter_mut().for_each(|slot| *slot -= (to - from) as u64);
    }

    /// Removes the keys from `position` on and returns them as a new list. The common prefix of both lists is
    /// recomputed to be as long as possible.
    pub(super) fn split_off(&mut self, position: usize) -> PackedKeys {
        assert!(0 < position && position < self.len());
        // If the new list has only one key, its common prefix would be that whole key, and the next insert would have
        // to shorten it. Use the prefix that the key shares with the preceding key instead, because future keys are
        // more likely to start with it.
        let last = self.len() - 1;
        let first = if position == last { position - 1 } else { position };
        let right = self.with_prefix(position..self.len(), self.shared(first, last));
        *self = self.with_prefix(0..position, self.shared(0, position - 1));
        right
    }

    /// Appends the keys of `other`, which must all be greater than those in this list.
    pub(super) fn append(&mut self, other: &PackedKeys) {
        if self.len() == 0 {
            *self = other.clone();
            return;
        }
        if other.len() == 0 {
            return;
        }
        let shared = common_prefix(self.prefix(), other.prefix());
        let mut joined = self.with_prefix(0..self.len(), shared);
        let moved = other.with_prefix(0..other.len(), shared);
        let shift = (joined.bytes.len() - shared) as u64;
        joined.bytes.extend_from_slice(&moved.bytes[shared..]);
        joined.slots.extend(moved.slots.iter().map(|slot| slot + shift));
        *self = joined;
    }

    /// Returns the length of the common prefix of the keys at two positions, including the list's prefix.
    fn shared(&self, first: usize, last: usize) -> usize {
        if first == last {
            return self.prefix_len;
        }
        self.prefix_len + common_prefix(self.rest(first), self.rest(last))
    }

    /// Copies the keys in `range` into a list with a prefix of `prefix_len` bytes, which they must all share.
    fn with_prefix(&self, range: Range<usize>, prefix_len: usize) -> PackedKeys {
        let mut copy = PackedKeys { prefix_len, ..PackedKeys::default() };
        let Some(first) = range.clone().next() else {
            copy.bytes.extend_from_slice(&self.bytes[..prefix_len]);
            return copy;
        };
        let rest_bytes = end_of(self.slots[range.end - 1]) - self.start(first);
        let total = prefix_len + rest_bytes + range.len() * self.prefix_len - range.len() * prefix_len;
        copy.bytes.reserve_exact(total + GROW_BYTES);
        copy.slots.reserve_exact(range.len() + GROW_KEYS);
        // If the new prefix is longer than the old one, the extra bytes are taken from the first key. If it is shorter,
        // the removed bytes are prepended to every suffix.
        let taken = prefix_len.saturating_sub(self.prefix_len);
        let given = &self.bytes[prefix_len.min(self.prefix_len)..self.prefix_len];
        copy.bytes.extend_from_slice(&self.bytes[..prefix_len.min(self.prefix_len)]);
        copy.bytes.extend_from_slice(&self.rest(first)[..taken]);
        for position in range {
            let begin = copy.bytes.len();
            copy.bytes.extend_from_slice(given);
            copy.bytes.extend_from_slice(&self.rest(position)[taken..]);
            copy.slots.push(slot(head_of(&copy.bytes[begin..]), copy.bytes.len()));
        }
        copy
    }

    /// Returns the allocated memory in bytes.
    pub(super) fn memory(&self) -> usize {
        self.bytes.capacity() + 8 * self.slots.capacity()
    }
}

fn reserve<T>(vector: &mut Vec<T>, needed: usize, grow: usize) {
    if vector.capacity() - vector.len() < needed {
        vector.reserve_exact(needed.max(grow));
    }
}

fn slot(head: u32, end: usize) -> u64 {
    u64::from(head) << 32 | end as u64
}

fn end_of(slot: u64) -> usize {
    slot as u32 as usize
}

fn head_of(rest: &[u8]) -> u32 {
    match rest.first_chunk() {
        Some(head) => u32::from_be_bytes(*head),
        None => rest.iter().enumerate().fold(0, |head, (at, byte)| head | u32::from(*byte) << (24 - 8 * at)),
    }
}

/// Returns the number of leading bytes that two strings share.
pub(super) fn common_prefix(left: &[u8], right: &[u8]) -> usize {
    left.iter().zip(right).take_while(|(left, right)| left == right).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn all(keys: &PackedKeys) -> Vec<Vec<u8>> {
        (0..keys.len()).map(|position| keys.key(position)).collect()
    }

    proptest! {
        #[test]
        fn behaves_like_a_sorted_vec(
            operations in prop::collection::vec((0u8..10, "[ab\\x00]{0,7}", any::<prop::sample::Index>()), 1..60),
        ) {
            let mut model: Vec<Vec<u8>> = Vec::new();
            let mut keys = PackedKeys::default();
            for (kind, key, index) in operations {
                let key = key.into_bytes();
                prop_assert_eq!(keys.search(&key), model.binary_search(&key));
                match (kind, model.binary_search(&key)) {
                    (0..6, Err(position)) => {
                        keys.insert(position, &key);
                        model.insert(position, key);
                    }
                    (6..8, Ok(position)) => {
                        keys.remove(position);
                        model.remove(position);
                    }
                    (8, _) if model.len() > 1 => {
                        let cut = 1 + index.index(model.len() - 1);
                        let right = keys.split_off(cut);
                        prop_assert_eq!(all(&right), &model[cut..]);
                        prop_assert_eq!(all(&keys), &model[..cut]);
                        keys.append(&right);
                    }
                    (9, _) if model.len() > 1 => {
                        let cut = 1 + index.index(model.len() - 1);
                        let right = keys.split_off(cut);
                        (keys, model) = if index.index(2) == 0 { (right, model.split_off(cut)) } else {
                            model.truncate(cut);
                            (keys, model)
                        };
                    }
                    _ => {}
                }
                prop_assert_eq!(all(&keys), &model[..]);
            }
        }
    }
}

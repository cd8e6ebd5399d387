//! The counts of one rule: its total, and for a per-child rule those of its children.
//!
//! Existing keys are counted from the index in steps, in key order. A cursor divides the work: events below it change
//! the counts, and events at or above it are ignored, because a later step will see their result. Each step reads at the
//! revision of the last counted event. The counts are therefore always exact for the keys below the cursor.
//!
//! A child is *tracked* if its counts are in memory. When there are too many, the ledger evicts the smallest. An
//! untracked child is measured in the index when it is needed, which is quick because of this invariant: its weight is
//! at most `untracked_weight`. A child that outgrows that weight is tracked again.

use std::collections::BTreeMap;

use bytes::Bytes;
use mvcc::{Event, EventKind, KeySize, Store};
use prefix_quota::{Rule, child_is_prefix, child_of, is_rule_key};
use types::KeyRange;

/// The number of index entries that [`visit_all`] visits per acquisition of the store's lock.
const CHUNK_KEYS: usize = 256;
/// The number of bytes that add as much to a child's weight as one key does.
const BYTES_PER_WEIGHT: u64 = 1024;

/// A number of live keys, and the total size of their records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub keys: u64,
    pub bytes: u64,
}

impl Usage {
    fn of_key(record_len: u64) -> Self {
        Self { keys: 1, bytes: record_len }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.keys = self.keys.saturating_add(other.keys);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }

    pub(super) fn subtract(&mut self, other: Self) {
        self.keys = self.keys.saturating_sub(other.keys);
        self.bytes = self.bytes.saturating_sub(other.bytes);
    }

    fn weight(self) -> u64 {
        self.keys.saturating_add(self.bytes / BYTES_PER_WEIGHT)
    }
}

/// The counts to which a rule's limits apply.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tally {
    pub(super) usage: Usage,
    /// The part of the bytes above the limit that updates of existing keys have added.
    pub(super) slack_used: u64,
}

impl Tally {
    fn count(&mut self, rule: &Rule, event: &Event) {
        let after = match event.kind {
            EventKind::Put => Usage::of_key(event.record.len() as u64),
            EventKind::Delete => Usage::default(),
        };
        self.usage.add(after);
        if !event.created {
            let before = u64::from(event.previous_len);
            self.usage.subtract(Usage::of_key(before));
            let excess = self.usage.bytes.saturating_sub(rule.max_bytes.unwrap_or(u64::MAX));
            self.slack_used = self.slack_used.saturating_add(after.bytes).saturating_sub(before).min(excess);
        }
    }
}

#[derive(Debug)]
pub(super) struct Counts {
    pub(super) total: Tally,
    /// The tracked children, by the part of their prefix that follows the rule's prefix.
    pub(super) children: BTreeMap<Box<[u8]>, Tally>,
    /// The first key that has not been counted, or `None` if all have been.
    cursor: Option<Vec<u8>>,
    /// The maximum weight of an untracked child. While it is 0, every child with a counted key is tracked.
    untracked_weight: u64,
}

impl Counts {
    pub(super) fn new(rule: &Rule) -> Self {
        let cursor = Some(rule.prefix.clone());
        Self { total: Tally::default(), children: BTreeMap::new(), cursor, untracked_weight: 0 }
    }

    pub(super) fn is_counting(&self) -> bool {
        self.cursor.is_some()
    }

    /// Makes the whole slack available again, after the rule has changed.
    pub(super) fn renew_slack(&mut self) {
        self.total.slack_used = 0;
        self.children.values_mut().for_each(|tally| tally.slack_used = 0);
    }

    /// Counts an event under the rule's prefix. Returns `true` if an untracked child may have grown. The caller must
    /// then call [`Counts::measure_child`] after the last event of the revision.
    pub(super) fn count_event(&mut self, rule: &Rule, event: &Event) -> bool {
        if self.cursor.as_ref().is_some_and(|cursor| event.key[..] >= cursor[..]) {
            return false;
        }
        self.total.count(rule, event);
        if !rule.each_child {
            return false;
        }
        let name = name_of(rule, &event.key);
        match self.children.get_mut(name) {
            Some(tally) => {
                tally.count(rule, event);
                if tally.usage.keys == 0 {
                    self.children.remove(name);
                }
            }
            None if event.kind == EventKind::Delete => {}
            None if self.untracked_weight > 0 => return true,
            None => self.track(name, Usage::of_key(event.record.len() as u64)),
        }
        false
    }

    /// Counts the next keys until `budget` is used up. `has_room` says whether small children may be tracked too.
    pub(super) fn count_step(&mut self, rule: &Rule, at: At<'_>, budget: &mut usize, has_room: bool) {
        let Some(from) = self.cursor.take() else { return };
        let mut found: Vec<(Vec<u8>, Usage)> = Vec::new();
        let range = range_of(&rule.prefix, None);
        self.cursor = at.store.visit_key_sizes(&range, Some(&from), at.revision, budget, |key, size| {
            if is_rule_key(key) {
                return;
            }
            let usage = Usage::of_key(size.record_len);
            self.total.usage.add(usage);
            if rule.each_child {
                let child = child_of(rule.prefix.len(), key);
                match found.last_mut() {
                    Some((last, sum)) if last[..] == *child => sum.add(usage),
                    _ => found.push((child.to_vec(), usage)),
                }
            }
        });
        // The keys of a child are adjacent, so only the first child can have keys that earlier steps have counted.
        for (position, (child, usage)) in found.into_iter().enumerate() {
            let name = &child[rule.prefix.len()..];
            if let Some(tally) = self.children.get_mut(name) {
                tally.usage.add(usage);
            } else if position == 0 && self.untracked_weight > 0 {
                self.measure_child(rule, at, &child, has_room);
            } else if has_room || usage.weight() > self.untracked_weight {
                self.track(name, usage);
            }
        }
    }

    /// Measures the child that contains `key` if it is untracked, and tracks it if it is large or `has_room` is set.
    pub(super) fn measure_child(&mut self, rule: &Rule, at: At<'_>, key: &[u8], has_room: bool) {
        let name = name_of(rule, key);
        if self.children.contains_key(name) {
            return;
        }
        let (usage, visited) = self.measure(rule, at, key);
        // Deleted keys stay in the index until a compaction, and make a measurement as slow as live keys do.
        if usage.keys > 0 && (has_room || usage.weight().max(visited) > self.untracked_weight) {
            self.track(name, usage);
        }
    }

    /// Returns the counts that limit `key`: those of its child for a per-child rule, otherwise the total.
    pub(super) fn tally(&self, rule: &Rule, at: At<'_>, key: &[u8]) -> Tally {
        if !rule.each_child {
            return self.total;
        }
        match self.children.get(name_of(rule, key)) {
            Some(tally) => *tally,
            None if self.untracked_weight == 0 => Tally::default(),
            None => Tally { usage: self.measure(rule, at, key).0, slack_used: 0 },
        }
    }

    /// Stops tracking up to `most` children whose weight is at most `weight`. Returns how many were evicted.
    pub(super) fn evict(&mut self, weight: u64, most: usize) -> usize {
        let mut evicted = 0;
        self.children.retain(|_, tally| {
            let is_evicted = evicted < most && tally.usage.weight() <= weight;
            evicted += usize::from(is_evicted);
            !is_evicted
        });
        if evicted > 0 {
            self.untracked_weight = self.untracked_weight.max(weight);
        }
        evicted
    }

    fn track(&mut self, name: &[u8], usage: Usage) {
        self.children.insert(name.into(), Tally { usage, slack_used: 0 });
    }

    /// Sums the keys below the cursor in the child that contains `key`. Also returns the number of index entries visited.
    fn measure(&self, rule: &Rule, at: At<'_>, key: &[u8]) -> (Usage, u64) {
        let (child, cursor) = (child_of(rule.prefix.len(), key), self.cursor.as_deref());
        let mut usage = Usage::default();
        let range = match child_is_prefix(rule.prefix.len(), child) {
            true => range_of(child, cursor),
            false if cursor.is_some_and(|cursor| child >= cursor) => return (usage, 0),
            false => KeyRange::Single(Bytes::copy_from_slice(child)),
        };
        let visited = visit_all(at.store, &range, at.revision, |key, size| {
            if !is_rule_key(key) {
                usage.add(Usage::of_key(size.record_len));
            }
            true
        });
        (usage, visited)
    }
}

/// The store, and the revision that the counts describe. A compaction cannot pass that revision, because a compaction
/// is itself an entry, and is applied only after all earlier revisions have been counted.
#[derive(Clone, Copy)]
pub(super) struct At<'a> {
    pub(super) store: &'a Store,
    pub(super) revision: i64,
}

/// Returns the name under which the child that contains `key` is tracked.
pub(super) fn name_of<'k>(rule: &Rule, key: &'k [u8]) -> &'k [u8] {
    &child_of(rule.prefix.len(), key)[rule.prefix.len()..]
}

/// Returns the range of the keys that start with `prefix` and, if `below` is given, are smaller than it.
fn range_of(prefix: &[u8], below: Option<&[u8]>) -> KeyRange {
    let end = prefix.iter().rposition(|byte| *byte != 0xff).map(|last| {
        let mut end = prefix[..=last].to_vec();
        end[last] += 1;
        end
    });
    let start = Bytes::copy_from_slice(prefix);
    match end.as_deref().into_iter().chain(below).min() {
        Some(end) => KeyRange::Span(start, Bytes::copy_from_slice(end)),
        None => KeyRange::From(start),
    }
}

/// Visits the keys in `range` until `visit` returns `false`. Returns the number of index entries visited.
pub(super) fn visit_all(
    store: &Store,
    range: &KeyRange,
    revision: i64,
    mut visit: impl FnMut(&[u8], KeySize) -> bool,
) -> u64 {
    let (mut from, mut visited, mut wants_more) = (None, 0, true);
    loop {
        let mut budget = CHUNK_KEYS;
        from = store.visit_key_sizes(range, from.as_deref(), revision, &mut budget, |key, size| {
            wants_more = wants_more && visit(key, size);
        });
        visited += (CHUNK_KEYS - budget) as u64;
        if from.is_none() || !wants_more {
            return visited;
        }
    }
}

//! A B+tree from keys to index entries, designed to use little memory per key.
//!
//! A leaf holds up to [`LEAF_KEYS`] packed keys and a parallel list of entries. An inner node holds separators, packed
//! in the same way. A separator is greater than every key in the child to its left, and less than or equal to every key
//! in the child to its right. It need not be a key in the tree.
//!
//! A walk can resume from any key, so the caller can release its lock between chunks. Inserting keys in ascending order
//! produces full leaves. A node that deletions have left mostly empty is merged with a neighbour.

use std::ops::{ControlFlow, Range};

use super::entry::Entry;
use super::keys::{Key, PackedKeys, common_prefix};

pub(super) const LEAF_KEYS: usize = 64;
const INNER_KEYS: usize = 64;
/// A node with fewer keys than this is merged with a neighbour if both together fit in three quarters of a node.
const SMALL: usize = 16;
/// The capacity added when a leaf grows.
const GROW_ENTRIES: usize = 16;

/// Leaves are stored inline in their parent's list of children, which saves one cache miss per lookup.
#[derive(Debug)]
enum Node {
    Leaf(Leaf),
    Inner(Box<Inner>),
}

#[derive(Debug, Default)]
pub(super) struct Leaf {
    pub(super) keys: PackedKeys,
    pub(super) entries: Vec<Entry>,
    /// The number of entries whose key currently exists.
    live: u32,
}

#[derive(Debug, Default)]
struct Inner {
    separators: PackedKeys,
    /// There is always one more child than there are separators.
    children: Vec<Node>,
    /// The number of keys in this subtree that currently exist, that is, are not deleted.
    live: usize,
}

/// The result of splitting a node, to be inserted into its parent.
struct Split {
    separator: Vec<u8>,
    right: Node,
}

/// The outcome of [`Node::upsert`]. It holds the callback's result, whether a key was added, and the change in the
/// number of keys that currently exist. If the node had to be split, it also holds the new node.
struct Upserted<R> {
    result: R,
    grown: bool,
    live: isize,
    split: Option<Split>,
}

/// Counts the entries that [`Tree::retain_leaf`] removed.
#[derive(Clone, Copy, Debug, Default)]
struct Dropped {
    keys: usize,
    live: usize,
}

#[derive(Debug)]
pub(super) struct Tree {
    root: Node,
    len: usize,
}

impl Default for Tree {
    fn default() -> Self {
        Self { root: Node::Leaf(Leaf::default()), len: 0 }
    }
}

impl Tree {
    /// Builds a tree from leaves that are in key order. No leaf may be empty.
    pub(super) fn from_leaves(leaves: Vec<Leaf>) -> Self {
        let len = leaves.iter().map(|leaf| leaf.entries.len()).sum();
        // `separators[n]` lies between `nodes[n]` and `nodes[n + 1]`.
        let mut separators: Vec<Vec<u8>> =
            leaves.windows(2).map(|pair| pair[0].separator(&pair[1])).collect();
        let mut nodes: Vec<Node> = leaves.into_iter().map(Node::Leaf).collect();
        while nodes.len() > 1 {
            let mut below = std::mem::take(&mut nodes).into_iter();
            let mut between = std::mem::take(&mut separators).into_iter();
            while below.len() > 0 {
                let children: Vec<Node> = below.by_ref().take(INNER_KEYS).collect();
                let own: Vec<Vec<u8>> = between.by_ref().take(children.len() - 1).collect();
                let own = PackedKeys::from_sorted(own.iter().map(Vec::as_slice));
                let live = children.iter().map(Node::live).sum();
                nodes.push(Node::Inner(Box::new(Inner { separators: own, children, live })));
                separators.extend(between.next());
            }
        }
        nodes.pop().map_or_else(Self::default, |root| Self { root, len })
    }

    /// Returns the number of keys, including deleted ones.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns the number of keys that currently exist, that is, are not deleted.
    pub(super) fn live(&self) -> usize {
        self.root.live()
    }

    /// Returns the number of keys in `from..end` that currently exist, in logarithmic time.
    pub(super) fn count_live(&self, from: &[u8], end: Option<&[u8]>) -> usize {
        if end.is_some_and(|end| end <= from) {
            return 0;
        }
        self.root.count_live(Some(from), end)
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Entry> {
        self.leaf_of(key).get(key)
    }

    fn leaf_of(&self, key: &[u8]) -> &Leaf {
        let mut node = &self.root;
        loop {
            match node {
                Node::Leaf(leaf) => return leaf,
                Node::Inner(inner) => node = &inner.children[inner.child_of(key)],
            }
        }
    }

    /// Prefetches the index data that writes to these keys will need into the CPU cache. This takes several stages,
    /// because each stage follows pointers in the data that the previous stage fetched. Each stage runs for all keys
    /// before the next one starts, so that their cache misses overlap.
    pub(super) fn prefetch(&self, keys: &[&[u8]]) {
        let leaves: Vec<&Leaf> =
            keys.iter().map(|key| self.leaf_of(key)).inspect(|leaf| leaf.keys.prefetch()).collect();
        let mut entries = Vec::with_capacity(keys.len());
        let found = leaves.iter().zip(keys).filter_map(|(leaf, key)| leaf.get(key));
        entries.extend(found.inspect(|entry| env::cpu_cache::prefetch(*entry)));
        entries.iter().for_each(|entry| entry.prefetch());
        entries.iter().for_each(|entry| entry.prefetch_end());
    }

    /// Calls `update` with the entry of `key`. If there is no entry, inserts the one that `update` returns.
    pub(super) fn upsert<R>(
        &mut self,
        key: &[u8],
        update: impl FnOnce(Option<&mut Entry>) -> (R, Option<Entry>),
    ) -> R {
        let Upserted { result, grown, split, .. } = self.root.upsert(key, update);
        self.len += usize::from(grown);
        if let Some(Split { separator, right }) = split {
            let left = std::mem::replace(&mut self.root, Node::Leaf(Leaf::default()));
            let live = left.live() + right.live();
            let mut root = Inner { children: vec![left, right], live, ..Inner::default() };
            root.separators.insert(0, &separator);
            self.root = Node::Inner(Box::new(root));
        }
        result
    }

    /// Calls `update` with the entry of `key` if there is one. Removes the key if `update` returns [`Keep::No`].
    pub(super) fn update<R>(
        &mut self,
        key: &[u8],
        update: impl FnOnce(&mut Entry) -> (R, Keep),
    ) -> Option<R> {
        let (result, kept, _) = self.root.update(key, update)?;
        if kept == Keep::No {
            self.len -= 1;
            self.collapse();
        }
        Some(result)
    }

    /// Visits the keys in `from..end` in ascending order, until `visit` breaks.
    pub(super) fn walk<B>(
        &self,
        from: &[u8],
        end: Option<&[u8]>,
        mut visit: impl FnMut(Key<'_>, &Entry) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        if end.is_some_and(|end| end <= from) {
            return ControlFlow::Continue(());
        }
        self.root.walk(Some(from), end, &mut visit)
    }

    /// Visits the entries of one leaf, starting at key `from`, and removes those for which `visit` returns
    /// [`Keep::No`]. Returns the key at which the next leaf starts, or `None` after the last leaf.
    pub(super) fn retain_leaf(
        &mut self,
        from: &[u8],
        mut visit: impl FnMut(&mut Entry) -> Keep,
    ) -> Option<Vec<u8>> {
        let mut dropped = Dropped::default();
        let next = self.root.retain_leaf(from, &mut visit, &mut dropped);
        self.len -= dropped.keys;
        if dropped.keys > 0 {
            self.collapse();
        }
        next
    }

    fn collapse(&mut self) {
        loop {
            match &mut self.root {
                Node::Inner(inner) if inner.children.len() == 1 => {
                    if let Some(child) = inner.children.pop() {
                        self.root = child;
                    }
                }
                Node::Inner(inner) if inner.children.is_empty() => self.root = Node::Leaf(Leaf::default()),
                _ => return,
            }
        }
    }

    /// Returns the memory used by the tree's nodes in bytes. It excludes allocator overhead, and the separately
    /// allocated revision lists of keys with several records.
    pub(super) fn memory(&self) -> usize {
        self.root.memory()
    }
}

/// Whether an entry stays in the tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Keep {
    Yes,
    No,
}

impl Inner {
    fn child_of(&self, key: &[u8]) -> usize {
        match self.separators.search(key) {
            Ok(position) => position + 1,
            Err(position) => position,
        }
    }

    /// Returns the positions of the first and last child that may contain keys in `from..end`.
    fn children_between(&self, from: Option<&[u8]>, end: Option<&[u8]>) -> (usize, usize) {
        let first = from.map_or(0, |from| self.child_of(from));
        (first, end.map_or(self.children.len() - 1, |end| self.child_of(end)))
    }

    fn split(&mut self) -> Split {
        let middle = self.separators.len() / 2;
        let separator = self.separators.key(middle);
        let mut right = Inner { separators: self.separators.split_off(middle + 1), ..Inner::default() };
        self.separators.remove(middle);
        right.children = self.children.split_off(middle + 1);
        right.live = right.children.iter().map(Node::live).sum();
        self.live -= right.live;
        self.children.shrink_to_fit();
        Split { separator, right: Node::Inner(Box::new(right)) }
    }

    /// Rebalances after the child at `position` lost keys: removes the child if it is empty, or merges it if it is
    /// small.
    fn rebalance(&mut self, position: usize) {
        let count = self.children[position].count();
        if count == 0 {
            self.children.remove(position);
            if self.separators.len() > 0 {
                self.separators.remove(position.saturating_sub(1));
            }
        } else if count < SMALL && self.children.len() > 1 {
            let left = position.saturating_sub(1);
            let limit = LEAF_KEYS * 3 / 4;
            if self.children[left].count() + self.children[left + 1].count() <= limit {
                let right = self.children.remove(left + 1);
                let separator = self.separators.key(left);
                self.separators.remove(left);
                self.children[left].join(&separator, right);
            }
        }
    }
}

impl Node {
    /// Returns the number of keys in a leaf, or the number of children of an inner node.
    fn count(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.entries.len(),
            Self::Inner(inner) => inner.children.len(),
        }
    }

    fn live(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.live as usize,
            Self::Inner(inner) => inner.live,
        }
    }

    /// Counts the keys in `from..end` that currently exist. A bound of `None` means that the range is unbounded on that
    /// side.
    fn count_live(&self, from: Option<&[u8]>, end: Option<&[u8]>) -> usize {
        match self {
            node if from.is_none() && end.is_none() => node.live(),
            Self::Leaf(leaf) => {
                leaf.entries[leaf.positions(from, end)].iter().filter(|entry| entry.is_live()).count()
            }
            Self::Inner(inner) => {
                let (first, last) = inner.children_between(from, end);
                let bounded = |position: usize| {
                    let from = from.filter(|_| position == first);
                    inner.children[position].count_live(from, end.filter(|_| position == last))
                };
                (first..=last).map(bounded).sum()
            }
        }
    }

    fn upsert<R>(
        &mut self,
        key: &[u8],
        update: impl FnOnce(Option<&mut Entry>) -> (R, Option<Entry>),
    ) -> Upserted<R> {
        match self {
            Self::Leaf(leaf) => match leaf.keys.search(key) {
                Ok(position) => {
                    let (result, live) = leaf.change(position, |entry| update(Some(entry)).0);
                    Upserted { result, grown: false, live, split: None }
                }
                Err(position) => match update(None) {
                    (result, None) => Upserted { result, grown: false, live: 0, split: None },
                    (result, Some(entry)) => {
                        let live = isize::from(entry.is_live());
                        Upserted { result, grown: true, live, split: leaf.insert(position, key, entry) }
                    }
                },
            },
            Self::Inner(inner) => {
                let position = inner.child_of(key);
                let Upserted { result, grown, live, split } = inner.children[position].upsert(key, update);
                inner.live = inner.live.strict_add_signed(live);
                let split = split.and_then(|Split { separator, right }| {
                    inner.separators.insert(position, &separator);
                    inner.children.insert(position + 1, right);
                    (inner.separators.len() > INNER_KEYS).then(|| inner.split())
                });
                Upserted { result, grown, live, split }
            }
        }
    }

    /// Calls `update` with the entry of `key`, if there is one. Returns the two values that `update` returned, followed
    /// by the change in the number of keys that currently exist.
    fn update<R>(
        &mut self,
        key: &[u8],
        update: impl FnOnce(&mut Entry) -> (R, Keep),
    ) -> Option<(R, Keep, isize)> {
        match self {
            Self::Leaf(leaf) => {
                let position = leaf.keys.search(key).ok()?;
                let ((result, keep), live) = leaf.change(position, update);
                let removed = if keep == Keep::No { leaf.remove(position) } else { 0 };
                Some((result, keep, live - removed))
            }
            Self::Inner(inner) => {
                let position = inner.child_of(key);
                let (result, keep, live) = inner.children[position].update(key, update)?;
                inner.live = inner.live.strict_add_signed(live);
                if keep == Keep::No {
                    inner.rebalance(position);
                }
                Some((result, keep, live))
            }
        }
    }

    /// Visits the keys in `from..end` in ascending order. A bound of `None` means that the range is unbounded on that
    /// side.
    fn walk<B>(
        &self,
        from: Option<&[u8]>,
        end: Option<&[u8]>,
        visit: &mut impl FnMut(Key<'_>, &Entry) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        match self {
            Self::Leaf(leaf) => {
                let positions = leaf.positions(from, end);
                leaf.entries[positions.clone()].iter().for_each(Entry::prefetch);
                for position in positions {
                    visit(leaf.keys.at(position), &leaf.entries[position])?;
                }
            }
            Self::Inner(inner) => {
                let (first, last) = inner.children_between(from, end);
                for position in first..=last {
                    if let Some(Self::Leaf(next)) = inner.children[..=last].get(position + 1) {
                        next.prefetch();
                    }
                    let (from, end) = (from.filter(|_| position == first), end.filter(|_| position == last));
                    inner.children[position].walk(from, end, visit)?;
                }
            }
        }
        ControlFlow::Continue(())
    }

    fn retain_leaf(
        &mut self,
        from: &[u8],
        visit: &mut impl FnMut(&mut Entry) -> Keep,
        dropped: &mut Dropped,
    ) -> Option<Vec<u8>> {
        match self {
            Self::Leaf(leaf) => {
                let mut position = leaf.keys.search(from).unwrap_or_else(|position| position);
                while position < leaf.entries.len() {
                    match visit(&mut leaf.entries[position]) {
                        Keep::Yes => position += 1,
                        Keep::No => {
                            dropped.live += leaf.remove(position) as usize;
                            dropped.keys += 1;
                        }
                    }
                }
                None
            }
            Self::Inner(inner) => {
                let position = inner.child_of(from);
                let before = *dropped;
                let next = inner.children[position].retain_leaf(from, visit, dropped);
                inner.live -= dropped.live - before.live;
                let next = next
                    .or_else(|| (position < inner.separators.len()).then(|| inner.separators.key(position)));
                if dropped.keys > before.keys {
                    inner.rebalance(position);
                }
                next
            }
        }
    }

    /// Merges the right neighbour into this node.
    fn join(&mut self, separator: &[u8], right: Node) {
        match (self, right) {
            (Self::Leaf(left), Node::Leaf(mut right)) => {
                left.live += right.live;
                left.keys.append(&right.keys);
                left.entries.append(&mut right.entries);
            }
            (Self::Inner(left), Node::Inner(mut right)) => {
                left.live += right.live;
                let end = left.separators.len();
                left.separators.insert(end, separator);
                left.separators.append(&right.separators);
                left.children.append(&mut right.children);
            }
            _ => unreachable!("sibling nodes have the same height"),
        }
    }

    fn memory(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.keys.memory() + leaf.entries.capacity() * size_of::<Entry>(),
            Self::Inner(inner) => {
                let own = size_of::<Inner>() + inner.separators.memory();
                own + inner.children.iter().map(|child| size_of::<Node>() + child.memory()).sum::<usize>()
            }
        }
    }
}

impl Leaf {
    pub(super) fn new(keys: PackedKeys, entries: Vec<Entry>) -> Self {
        let live = entries.iter().filter(|entry| entry.is_live()).count() as u32;
        Self { keys, entries, live }
    }

    /// Removes the keys from `position` on, and returns them. Both leaves must have at least one key afterwards.
    pub(super) fn split_off(&mut self, position: usize) -> Leaf {
        let right = Self::new(self.keys.split_off(position), self.entries.split_off(position));
        self.live -= right.live;
        self.entries.shrink_to(self.entries.len() + GROW_ENTRIES / 2);
        right
    }

    /// Returns the shortest string that is greater than this leaf's keys, and not greater than those of `right`.
    fn separator(&self, right: &Leaf) -> Vec<u8> {
        let mut first = right.keys.key(0);
        first.truncate(common_prefix(&self.keys.last().to_vec(), &first) + 1);
        first
    }

    fn get(&self, key: &[u8]) -> Option<&Entry> {
        self.keys.search(key).ok().map(|position| &self.entries[position])
    }

    /// Returns the positions of the keys in `from..end`.
    fn positions(&self, from: Option<&[u8]>, end: Option<&[u8]>) -> Range<usize> {
        let position = |key| self.keys.search(key).unwrap_or_else(|position| position);
        from.map_or(0, position)..end.map_or(self.entries.len(), position)
    }

    /// Prefetches the keys and entries into the CPU cache.
    fn prefetch(&self) {
        self.keys.prefetch();
        env::cpu_cache::prefetch(&self.entries[..]);
    }

    /// Calls `change` with the entry at `position`. Returns the result of `change`, and the change in the number of
    /// keys that currently exist: 1, 0 or -1.
    fn change<R>(&mut self, position: usize, change: impl FnOnce(&mut Entry) -> R) -> (R, isize) {
        let entry = &mut self.entries[position];
        let was_live = entry.is_live();
        let result = change(entry);
        let live = i32::from(entry.is_live()) - i32::from(was_live);
        self.live = self.live.strict_add_signed(live);
        (result, live as isize)
    }

    /// Removes the entry at `position`. Returns 1 if its key currently existed, and 0 if the key was deleted.
    fn remove(&mut self, position: usize) -> isize {
        self.keys.remove(position);
        let live = u32::from(self.entries.remove(position).is_live());
        self.live -= live;
        live as isize
    }

    fn insert(&mut self, position: usize, key: &[u8], entry: Entry) -> Option<Split> {
        let appended = position == self.entries.len();
        self.live += u32::from(entry.is_live());
        self.keys.insert(position, key);
        if self.entries.len() == self.entries.capacity() {
            self.entries.reserve_exact(GROW_ENTRIES);
        }
        self.entries.insert(position, entry);
        if self.entries.len() <= LEAF_KEYS {
            return None;
        }
        // If the new key is the last one in the leaf, move only that key to the new leaf. Inserting keys in ascending
        // order then produces full leaves instead of half-full ones.
        let cut = if appended { self.entries.len() - 1 } else { self.entries.len() / 2 };
        let right = self.split_off(cut);
        Some(Split { separator: self.separator(&right), right: Node::Leaf(right) })
    }
}

#[cfg(test)]
mod tests {
    use super::super::entry::Stamp;
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;
    use types::Revision;

    fn entry(main: i64) -> Entry {
        Entry::created(Stamp::put(Revision::new(main, 0), false))
    }

    fn insert(tree: &mut Tree, key: &[u8], main: i64) -> bool {
        tree.upsert(key, |old| match old {
            Some(old) => {
                *old = entry(main);
                (false, None)
            }
            None => (true, Some(entry(main))),
        })
    }

    fn content(tree: &Tree, from: &[u8]) -> Vec<(Vec<u8>, i64)> {
        let mut all = Vec::new();
        let end: ControlFlow<()> = tree.walk(from, None, |key, entry| {
            all.push((key.to_vec(), entry.last().revision().main));
            ControlFlow::Continue(())
        });
        assert!(end.is_continue());
        all
    }

    fn model_content(model: &BTreeMap<Vec<u8>, i64>, from: &[u8]) -> Vec<(Vec<u8>, i64)> {
        model.range(from.to_vec()..).map(|(key, main)| (key.clone(), *main)).collect()
    }

    fn key_of(number: u32, shape: u8) -> Vec<u8> {
        match shape % 3 {
            0 => format!("/registry/pods/ns{}/pod-{number:06}", number % 7).into_bytes(),
            1 => number.to_be_bytes().to_vec(),
            _ => vec![b'a'; (number % 300) as usize],
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]
        #[test]
        fn behaves_like_a_btree_map(
            operations in prop::collection::vec((0u8..12, 0u32..2000, 0u8..3), 1..3000),
            ascending in 0u32..3000,
        ) {
            let mut tree = Tree::default();
            let mut model = BTreeMap::new();
            for number in 0..ascending {
                let key = format!("seq/{number:05}").into_bytes();
                prop_assert!(insert(&mut tree, &key, 1));
                model.insert(key, 1);
            }
            for (main, (kind, number, shape)) in (1..).zip(operations) {
                let key = key_of(number, shape);
                match kind {
                    0..6 => prop_assert_eq!(insert(&mut tree, &key, main), model.insert(key, main).is_none()),
                    6..9 => {
                        let removed = tree.update(&key, |entry| (entry.last().revision().main, Keep::No));
                        prop_assert_eq!(removed, model.remove(&key));
                    }
                    9 => prop_assert_eq!(tree.get(&key).map(|entry| entry.last().revision().main), model.get(&key).copied()),
                    10 => {
                        // Starting at `key`, remove the entries whose main revision is divisible by 3, leaf by leaf.
                        let mut from = Some(key.clone());
                        while let Some(at) = from {
                            from = tree.retain_leaf(&at, |entry| {
                                if entry.last().revision().main % 3 == 0 { Keep::No } else { Keep::Yes }
                            });
                        }
                        model.retain(|other, main| *other < key || *main % 3 != 0);
                    }
                    _ if number % 50 == 0 => prop_assert_eq!(content(&tree, &key), model_content(&model, &key)),
                    _ => {}
                }
                prop_assert_eq!(tree.len(), model.len());
                prop_assert_eq!(tree.live(), model.len());
                if kind == 11 {
                    let (from, end) = (key_of(number / 2, shape), key_of(number, shape.wrapping_add(number as u8)));
                    let within = |key: &&Vec<u8>| from <= **key && **key < end;
                    prop_assert_eq!(tree.count_live(&from, Some(&end)), model.keys().filter(within).count());
                    prop_assert_eq!(tree.count_live(&end, None), model.keys().filter(|key| **key >= end).count());
                }
            }
            prop_assert_eq!(content(&tree, b""), model_content(&model, b""));
            for key in model.keys() {
                prop_assert!(tree.update(key, |_| ((), Keep::No)).is_some());
            }
            prop_assert_eq!(tree.len(), 0);
            prop_assert_eq!(content(&tree, b""), Vec::new());
        }
    }
}

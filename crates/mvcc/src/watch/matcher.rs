//! Finds the watchers of a key.
//!
//! The data structure depends on what is watched:
//! - Single keys are in a hash map.
//! - Prefixes of a commonly used length are in one hash map per length, called a *class*. Each class costs one lookup
//!   per event, so there are at most [`CLASSES`] of them.
//! - All other ranges, including prefixes of other lengths, are in the interval tree.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use types::KeyRange;

use super::interval::IntervalSet;

/// The maximum number of prefix lengths that have their own hash map.
const CLASSES: usize = 4;
/// Once this many watchers watch prefixes of the same length, those prefixes move from the interval tree into a hash
/// map for that length.
const CLASS_FROM: usize = 256;

/// The indexes of the watchers of one key or range. Most have only one.
#[derive(Debug)]
pub(crate) enum WatcherList {
    One(u32),
    Many(BTreeSet<u32>),
}

impl WatcherList {
    pub(crate) fn push(&mut self, watcher: u32) {
        match self {
            Self::One(only) => *self = Self::Many(BTreeSet::from([*only, watcher])),
            Self::Many(all) => _ = all.insert(watcher),
        }
    }

    /// Removes a watcher, and returns whether none are left.
    pub(crate) fn remove(&mut self, watcher: u32) -> bool {
        match self {
            Self::One(only) => *only == watcher,
            Self::Many(all) => {
                all.remove(&watcher);
                all.is_empty()
            }
        }
    }

    pub(crate) fn append_to(&self, found: &mut Vec<u32>) {
        match self {
            Self::One(only) => found.push(*only),
            Self::Many(all) => found.extend(all),
        }
    }
}

/// All watched keys and ranges, with the indexes of their watchers.
#[derive(Debug, Default)]
pub(crate) struct Matcher {
    keys: Table,
    classes: Vec<(usize, Table)>,
    ranges: IntervalSet,
    /// For each prefix length, the number of watchers that watch a prefix of that length and are stored in the interval
    /// tree `ranges`.
    prefixes: HashMap<usize, usize>,
}

/// Maps a key or prefix to its watchers.
#[derive(Debug, Default)]
struct Table(HashMap<Bytes, WatcherList>);

impl Table {
    fn insert(&mut self, key: &Bytes, watcher: u32) {
        match self.0.get_mut(key) {
            Some(watchers) => watchers.push(watcher),
            None => drop(self.0.insert(key.clone(), WatcherList::One(watcher))),
        }
    }

    fn remove(&mut self, key: &Bytes, watcher: u32) {
        if self.0.get_mut(key).is_some_and(|watchers| watchers.remove(watcher)) {
            self.0.remove(key);
        }
    }

    fn find(&self, key: &[u8], found: &mut Vec<u32>) {
        if let Some(watchers) = self.0.get(key) {
            watchers.append_to(found);
        }
    }
}

impl Matcher {
    pub(crate) fn insert(&mut self, range: &KeyRange, watcher: u32) {
        let (start, end) = match range {
            KeyRange::Single(key) => return self.keys.insert(key, watcher),
            KeyRange::Span(start, end) => (start, Some(end)),
            KeyRange::From(start) => (start, None),
        };
        if is_prefix(start, end.map(|end| &end[..])) {
            if let Some(class) = self.class(start.len()) {
                return class.insert(start, watcher);
            }
            let count = self.prefixes.entry(start.len()).or_default();
            *count += 1;
            if *count >= CLASS_FROM && self.classes.len() < CLASSES {
                self.open_class(start.len());
                return self.insert(range, watcher);
            }
        }
        self.ranges.insert(start, end, watcher);
    }

    pub(crate) fn remove(&mut self, range: &KeyRange, watcher: u32) {
        let (start, end) = match range {
            KeyRange::Single(key) => return self.keys.remove(key, watcher),
            KeyRange::Span(start, end) => (start, Some(end)),
            KeyRange::From(start) => (start, None),
        };
        if is_prefix(start, end.map(|end| &end[..])) {
            if let Some(class) = self.class(start.len()) {
                class.remove(start, watcher);
                self.classes.retain(|(_, class)| !class.0.is_empty());
                return;
            }
            if let Some(count) = self.prefixes.get_mut(&start.len()) {
                *count -= 1;
                if *count == 0 {
                    self.prefixes.remove(&start.len());
                }
            }
        }
        self.ranges.remove(start, end, watcher);
    }

    /// Replaces the contents of `found` with the watchers of `key`, without duplicates.
    pub(crate) fn find(&self, key: &[u8], found: &mut Vec<u32>) {
        found.clear();
        self.keys.find(key, found);
        for (len, class) in &self.classes {
            if let Some(prefix) = key.get(..*len) {
                class.find(prefix, found);
            }
        }
        self.ranges.stab(key, found);
    }

    fn class(&mut self, len: usize) -> Option<&mut Table> {
        self.classes.iter_mut().find(|(of, _)| *of == len).map(|(_, class)| class)
    }

    /// Moves all prefixes of length `len` from the interval tree into a new hash map.
    fn open_class(&mut self, len: usize) {
        let moved = self.ranges.extract(|start, end| start.len() == len && is_prefix(start, end));
        let class = moved.into_iter().map(|(start, _, watchers)| (start, watchers)).collect();
        self.classes.push((len, Table(class)));
        self.prefixes.remove(&len);
    }
}

/// Returns whether a range covers exactly the keys with the prefix `start`. That is the case if `end` equals `start`
/// with its last byte incremented.
fn is_prefix(start: &[u8], end: Option<&[u8]>) -> bool {
    match (start.split_last(), end.and_then(<[u8]>::split_last)) {
        (Some((last, head)), Some((end_last, end_head))) => {
            head == end_head && last.checked_add(1) == Some(*end_last)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prefix(number: usize) -> KeyRange {
        let start = format!("ns-{number:04}/");
        let end = format!("ns-{number:04}0");
        KeyRange::Span(start.into(), end.into())
    }

    #[test]
    fn prefixes_are_told_from_ranges() {
        assert!(is_prefix(b"a/", Some(b"a0")));
        assert!(!is_prefix(b"a/", Some(b"a1")));
        assert!(!is_prefix(b"a/", Some(b"a/0")));
        assert!(!is_prefix(b"\xff", Some(b"")));
        assert!(!is_prefix(b"", None));
    }

    /// A removal that searched a list would make this take minutes.
    #[test]
    fn very_many_watchers_of_one_key_or_range_can_leave() {
        const WATCHERS: u32 = 300_000;
        let key = "ns-0001/pod";

        for range in [KeyRange::Single(key.into()), prefix(1), KeyRange::From("ns".into())] {
            let mut matcher = Matcher::default();
            (0..WATCHERS).for_each(|watcher| matcher.insert(&range, watcher));
            (1..WATCHERS).rev().for_each(|watcher| matcher.remove(&range, watcher));

            let mut found = Vec::new();
            matcher.find(key.as_bytes(), &mut found);
            assert_eq!(found, [0]);
        }
    }

    /// Each watcher is found exactly once, whether its prefix is in the interval tree or has moved to the hash map for
    /// its length.
    #[test]
    fn classes_come_and_go() {
        let mut matcher = Matcher::default();
        let watched = 3 * CLASS_FROM;
        let found = |matcher: &Matcher, number: usize| {
            let mut found = vec![99];
            matcher.find(format!("ns-{number:04}/pod").as_bytes(), &mut found);
            found.sort_unstable();
            found
        };
        matcher.insert(&KeyRange::Span("ns".into(), "nu".into()), 5_000);
        for number in 0..watched {
            matcher.insert(&prefix(number / 2), number as u32);
            let mut expected = vec![number as u32, 5_000];
            expected.splice(..0, (number % 2 == 1).then(|| number as u32 - 1));
            assert_eq!(found(&matcher, number / 2), expected);
        }
        assert_eq!(matcher.classes.len(), 1);
        for number in 0..watched {
            matcher.remove(&prefix(number / 2), number as u32);
            let mut expected = vec![5_000];
            expected.splice(..0, (number % 2 == 0).then_some(number as u32 + 1));
            assert_eq!(found(&matcher, number / 2), expected);
        }
        assert!(matcher.classes.is_empty() && matcher.prefixes.is_empty());
        matcher.remove(&KeyRange::Span("ns".into(), "nu".into()), 5_000);
        assert_eq!(found(&matcher, 0), []);
    }

    /// Once the maximum number of per-length hash maps exists, prefixes of other lengths stay in the interval tree.
    #[test]
    fn there_are_few_classes() {
        let mut matcher = Matcher::default();
        for len in 1..10 {
            for number in 0..CLASS_FROM + 10 {
                let start = format!("{number:05}{}/", "x".repeat(len));
                let end = format!("{number:05}{}0", "x".repeat(len));
                matcher.insert(&KeyRange::Span(start.into(), end.into()), (len * 1000 + number) as u32);
            }
        }
        assert_eq!(matcher.classes.len(), CLASSES);
        for len in 1..10 {
            let mut found = Vec::new();
            matcher.find(format!("00007{}/k", "x".repeat(len)).as_bytes(), &mut found);
            assert_eq!(found, [len as u32 * 1000 + 7]);
        }
    }
}

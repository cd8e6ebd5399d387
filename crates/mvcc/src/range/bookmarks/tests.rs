//! Counts the keys that paginated lists visit. `tests/integration/pages.rs` compares their results with a model.

use std::sync::Arc;

use backend::{Backend, WriteSet};
use env::sim::SimDisk;
use types::LeaseId;

use super::*;
use crate::range::select_all;
use crate::{Portion, Store};

/// The number of keys that a list returns. They have even numbers, so that keys can be created between them.
const KEYS: usize = 3000;

fn key(number: usize) -> Bytes {
    format!("k{number:05}").into()
}

fn from(start: Bytes) -> KeyRange {
    KeyRange::Span(start, "l".into())
}

fn put(store: &Store, numbers: impl IntoIterator<Item = usize>) {
    let mut txn = store.write();
    for number in numbers {
        txn.put(key(number), "value".into(), LeaseId(0)).unwrap();
    }
    txn.commit(WriteSet::default());
}

fn filled() -> Store {
    let backend = Backend::open(Arc::new(SimDisk::new()), "db".as_ref(), backend::Options::default());
    let store = Store::open(backend.unwrap()).unwrap().0;
    put(&store, (0..KEYS).map(|number| 2 * number));
    store
}

/// Overwrites, creates and deletes one key each, at places that depend on `round`.
fn churn(store: &Store, round: usize) {
    let listed = 2 * (round * 997 % KEYS);
    put(store, [listed, listed + 1]);

    let mut txn = store.write();
    txn.delete_range(&KeyRange::Single(key(2 * (round * 613 % KEYS)))).unwrap();
    txn.commit(WriteSet::default());
}

/// A client that lists the keys of [`filled`].
struct List {
    query: RangeQuery,
    listed: usize,
    visited: usize,
}

impl List {
    fn new(store: &Store, limit: i64) -> Self {
        let revision = store.current_revision();
        let query = RangeQuery { revision, limit, keys_only: true, ..RangeQuery::new(from(key(0))) };
        Self { query, listed: 0, visited: 0 }
    }

    fn is_done(&self) -> bool {
        self.listed == KEYS
    }

    /// Reads a page, and continues after at most `used` of its keys.
    fn read_page(&mut self, store: &Store, used: usize) {
        let selection = select_all(&store.state.read(), &self.query, self.query.revision);
        assert_eq!(selection.count, KEYS - self.listed);
        self.visited += selection.visited;

        let used = used.min(self.query.limit()).min(selection.records.len());
        self.listed += used;
        self.query.range = from([&selection.records[used - 1].key[..], &b"\0"[..]].concat().into());
    }
}

fn bookmarks(store: &Store) -> VecDeque<Bookmark> {
    store.state.read().bookmarks.0.lock().clone()
}

#[test]
fn a_list_visits_each_key_twice() {
    for min_mod_revision in [0, 1] {
        let store = filled();
        let mut list = List::new(&store, 10);
        list.query.min_mod_revision = min_mod_revision;
        put(&store, [0]);

        while !list.is_done() {
            list.read_page(&store, usize::MAX);
        }

        // The first page visits all keys. Each other page visits its own, and all but the last one look at one more.
        let pages = KEYS / 10;
        assert_eq!(list.visited, KEYS + (KEYS - 10) + (pages - 2));
        assert!(bookmarks(&store).is_empty());
    }
}

#[test]
fn a_list_may_raise_its_limit_and_continue_from_the_middle_of_a_page() {
    let store = filled();
    let mut list = List::new(&store, 1);

    let mut round = 0;
    while !list.is_done() {
        churn(&store, round);
        list.query.limit = 5 << (round % 4);
        list.read_page(&store, 25);
        round += 1;
    }

    assert!(list.visited < 3 * store.indexed_keys(), "{} keys were visited", list.visited);
}

#[test]
fn twenty_lists_at_different_speeds_are_linear() {
    for revisions in [1, 4, 20] {
        let store = filled();
        let mut lists = Vec::new();
        for number in 0..20 {
            if number % (20 / revisions) == 0 {
                put(&store, [0]);
            }
            lists.push(List::new(&store, 20 + 10 * (number % 3)));
        }

        let mut round = 0;
        while !lists.iter().all(List::is_done) {
            churn(&store, round);
            for (number, list) in lists.iter_mut().enumerate() {
                if !list.is_done() && round >= number && round % (1 + number % 4) == 0 {
                    list.read_page(&store, usize::MAX);
                }
            }
            round += 1;
        }

        let visited: usize = lists.iter().map(|list| list.visited).sum();
        assert!(visited < 20 * 3 * store.indexed_keys(), "{visited} keys at {revisions} revisions");
    }
}

#[test]
fn a_page_with_a_bookmark_is_cheap_enough_for_a_worker() {
    let store = Arc::new(filled());
    let page = |first| RangeQuery { revision: 2, limit: 100, ..RangeQuery::new(from(key(first))) };
    let portion = Portion { records: 100, bytes: 1 << 20, lone_bytes: 1 << 20 };
    let count = |first| {
        let begun = store.begin_range_within(&page(first), 1024, portion).unwrap();
        begun.map(|(result, _)| result.count as usize)
    };
    put(&store, [0]);

    assert_eq!(count(0), None);
    store.range(&page(0)).unwrap();
    assert_eq!(count(200), Some(KEYS - 100));
    assert_eq!(store.range_within(&page(400), 128).unwrap().unwrap().count as usize, KEYS - 200);
}

#[test]
fn the_oldest_bookmarks_are_dropped_at_either_limit() {
    let revisions_left = |added: usize, key_bytes: usize| {
        let bookmarks = Bookmarks::default();
        let key = Bytes::from(vec![b'k'; key_bytes]);
        for revision in 0..added as i64 {
            let bookmark = Bookmark { revision, start: key.clone(), end: Some(key.clone()), count: 0 };
            bookmarks.replace(None, Some(bookmark));
        }
        bookmarks.0.into_inner().iter().map(|bookmark| bookmark.revision as usize).collect::<Vec<_>>()
    };

    assert_eq!(revisions_left(MAX_BOOKMARKS + 2, 1), (2..MAX_BOOKMARKS + 2).collect::<Vec<_>>());
    assert_eq!(revisions_left(6, MAX_BYTES / 8), [2, 3, 4, 5]);
    assert!(revisions_left(1, MAX_BYTES).is_empty());
}

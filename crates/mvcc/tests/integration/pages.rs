//! Compares the pages of concurrent lists with a model that keeps a copy of all keys for each revision. Transactions,
//! rollbacks, compactions and snapshots are interleaved.

use std::collections::BTreeMap;
use std::sync::Arc;

use backend::WriteSet;
use bytes::Bytes;
use env::sim::SimDisk;
use env::{Random, SeededRandom};
use mvcc::{RangeQuery, RangeResult, ReadError, Store, WriteTxn};
use types::{KeyRange, LeaseId};

use crate::common::{open, receive_snapshot};

/// More than a read visits per lock acquisition.
const KEYS: u64 = 700;

/// The keys at one revision, with their mod revisions.
type Keys = BTreeMap<Bytes, i64>;

fn key(number: u64) -> Bytes {
    format!("k{number:03}").into()
}

fn with_start(range: &KeyRange, start: Bytes) -> KeyRange {
    match range {
        KeyRange::Span(_, end) => KeyRange::Span(start, end.clone()),
        _ => KeyRange::From(start),
    }
}

struct Machine {
    random: SeededRandom,
    disk: SimDisk,
    store: Arc<Store>,
    /// The keys at each revision, including that of an open transaction.
    history: BTreeMap<i64, Keys>,
    compacted: i64,
    /// The query for the next page of each list.
    lists: Vec<RangeQuery>,
}

impl Machine {
    fn new(seed: u64) -> Self {
        let disk = SimDisk::new();
        let store = Arc::new(open(&disk).0);
        let history = BTreeMap::from([(1, Keys::new())]);
        let mut machine =
            Self { random: SeededRandom::new(seed), disk, store, history, compacted: -1, lists: Vec::new() };

        for changes in [1000, 5, 5, 5] {
            let store = machine.store.clone();
            let mut txn = store.write();
            machine.change(&mut txn, changes);
            txn.commit(WriteSet::default());
        }
        machine
    }

    fn newest(&self) -> i64 {
        *self.history.keys().next_back().unwrap()
    }

    /// Makes random changes in a new transaction, and adds its revision to the model.
    fn change(&mut self, txn: &mut WriteTxn<'_>, changes: usize) {
        let revision = self.newest() + 1;
        let mut keys = self.history[&(revision - 1)].clone();
        for change in 0..changes {
            let key = key(self.random.below(KEYS));
            if change % 3 == 2 {
                keys.remove(&key);
                txn.delete_range(&KeyRange::Single(key)).unwrap();
            } else {
                keys.insert(key.clone(), revision);
                txn.put(key, "value".into(), LeaseId(0)).unwrap();
            }
        }
        self.history.insert(revision, keys);
    }

    /// Reads pages inside and beside a transaction, and then commits it or rolls it back.
    fn txn(&mut self) {
        let store = self.store.clone();
        let mut txn = store.write();
        self.change(&mut txn, 20);

        for _ in 0..3 {
            self.page(txn.revision(), |query| txn.range(query));
            self.page(store.current_revision(), |query| store.range(query));
        }

        if self.random.below(2) == 0 {
            txn.commit(WriteSet::default());
        } else {
            self.history.pop_last();
        }
    }

    /// Starts a compaction, and leaves it unfinished half of the time.
    fn compact(&mut self) {
        let revision = self.newest() - self.random.below(4) as i64;
        if revision > self.compacted {
            let mut job = self.store.compact(revision).unwrap().job;
            self.compacted = revision;
            if self.random.below(2) == 0 {
                while !self.store.compaction_step(&mut job).unwrap().finished {}
            }
        }
    }

    /// Installs a database that has other keys at the same revisions. The lists continue.
    fn replace(&mut self) {
        let sender = Self::new(self.random.next_u64());
        self.store.replace(receive_snapshot(&self.disk, &sender.store)).unwrap();
        self.history = sender.history;
        self.compacted = sender.compacted;
    }

    fn new_list(&mut self, newest: i64) -> RangeQuery {
        let start = key(self.random.below(KEYS / 2));
        let range = match self.random.below(3) {
            0 => KeyRange::From(start),
            end => KeyRange::Span(start, key(KEYS - 100 * end)),
        };
        RangeQuery {
            revision: newest - self.random.below(4) as i64,
            min_mod_revision: if self.random.below(5) == 0 { 3 } else { 0 },
            ..RangeQuery::new(range)
        }
    }

    /// Checks the next page of a random list, which may be a new one. `read` can see revisions up to `newest`.
    fn page(&mut self, newest: i64, read: impl FnOnce(&RangeQuery) -> Result<RangeResult, ReadError>) {
        let list = self.random.below(6) as usize;
        let mut query = if list < self.lists.len() { self.lists.remove(list) } else { self.new_list(newest) };
        let limit = 1_usize << self.random.below(9);
        query.limit = limit as i64;

        let result = read(&query);
        if query.revision > newest {
            return assert!(matches!(result, Err(ReadError::FutureRevision { .. })));
        }
        if query.revision < self.compacted {
            return assert!(matches!(result, Err(ReadError::Compacted)));
        }

        let mut expected = self.history[&query.revision].clone();
        expected.retain(|key, _| query.range.contains(key));
        let count = expected.len();
        expected.retain(|_, modified| *modified >= query.min_mod_revision);

        let result = result.unwrap();
        assert_eq!((result.count as usize, result.more), (count, expected.len() > limit), "{query:?}");
        let kvs = result.kvs.decode().unwrap();
        let found: Vec<_> = kvs.iter().map(|kv| (kv.key.clone(), kv.mod_revision)).collect();
        assert_eq!(found, expected.into_iter().take(limit).collect::<Vec<_>>(), "{query:?}");

        if result.more {
            let last =
                if self.random.below(3) == 0 { self.random.below(limit as u64) as usize } else { limit - 1 };
            let start = [&kvs[last].key[..], &b"\0"[..]].concat();
            self.lists.push(RangeQuery { range: with_start(&query.range, start.into()), ..query });
        }
    }

    fn step(&mut self) {
        let store = self.store.clone();
        let newest = self.newest();
        match self.random.below(50) {
            0 => self.replace(),
            1 => self.compact(),
            2..8 => self.txn(),
            8..22 => self.page(newest, |query| store.range(query)),
            22..36 => self.page(newest, |query| Ok(store.begin_range(query)?.0)),
            _ => self.page(newest, |query| match store.range_within(query, 128)? {
                Some(result) => Ok(result),
                None => store.range(query),
            }),
        }
    }
}

#[test]
fn pages_match_the_model() {
    for seed in 0..12 {
        println!("seed {seed}");
        let mut machine = Machine::new(seed);
        for _ in 0..300 {
            machine.step();
        }
    }
}

//! Quotas for key prefixes: counts the live keys and bytes under each rule, and decides whether a write may be
//! proposed. The crate `prefix_quota` defines the rules and the keys that store them.
//!
//! Nothing here is replicated state, and nothing here changes what an entry does. The counts are derived from the store
//! and its events, and writes are refused only before they are proposed. etcd members therefore keep identical data.
//! No function here returns an error to the applier: a rule that cannot be read is reported and ignored.
//!
//! - `loading` reads the rule keys at startup, after a snapshot, and after each revision that changes one of them.
//! - `ledger` holds the rules in force, finds those that cover a key (`trie`), and bounds the memory for children.
//! - `counts` keeps one rule's counts exact while existing keys are counted in steps and new events arrive.
//! - `admission` compares the cost of a request with the counts, and reserves space until the request is answered.
//! - `rates` limits how fast the admitted writes add to the history.
//! - [`protection`] restricts changes of rule keys to root.
//! - `report` provides the data for the `Quota.List` RPC, the metrics and the server log.
//!
//! Without rules, a request costs two atomic loads, and an event costs one comparison of its key.
//!
//! Locks are taken in the order `writer`, `ledger`, store; admission may try `writer` later, but never waits for it. The
//! ledger is held for one request, one chunk of events or one step of counting, and never during disk I/O.

mod admission;
mod counts;
mod deletion_mark;
mod ledger;
mod loading;
pub mod protection;
mod rates;
mod report;
mod trie;

use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};

use mvcc::{RevisionEvents, Store};
use parking_lot::{Mutex, MutexGuard};
use prefix_quota::is_rule_key;

pub use admission::{Refusal, Reservation, Verdict};
pub use counts::Usage;
use ledger::Ledger;
pub use loading::Ignored;
use loading::Loader;
pub use rates::Pace;
pub use report::{Report, RuleReport, Summary};

/// The number of events that are counted per acquisition of the ledger's lock.
const CHUNK_EVENTS: usize = 1024;

/// The bounds on memory and on uninterrupted work. Tests lower them, so that a few keys reach them.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// The number of children whose counts are kept in memory, over all rules.
    pub children: usize,
    /// The number of index entries that one step of counting visits. At least 1.
    pub step_keys: usize,
    /// The number of steps that run as soon as rules are loaded. A rule over few keys is thus fully enforced when its
    /// put is answered.
    pub immediate_steps: usize,
}

impl Default for Bounds {
    fn default() -> Self {
        Self { children: 16_384, step_keys: 1024, immediate_steps: 32 }
    }
}

/// The rules of one member, with their counts and reservations.
#[derive(Default)]
pub struct PrefixQuotas {
    has_rules: AtomicBool,
    has_rates: AtomicBool,
    /// Held while a revision is counted in chunks, so that a step of counting never runs between two of them.
    writer: Mutex<Loader>,
    ledger: Mutex<Ledger>,
    on_change: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl PrefixQuotas {
    /// Returns whether any valid rule exists.
    pub fn has_rules(&self) -> bool {
        self.has_rules.load(Acquire)
    }

    fn has_rates(&self) -> bool {
        self.has_rates.load(Acquire)
    }

    /// Replaces the default bounds.
    pub fn set_bounds(&self, bounds: Bounds) {
        self.ledger.lock().bounds = bounds;
    }

    /// Registers the function that the applier calls after it has loaded the rules again. It must not block, and should
    /// wake the task that calls [`PrefixQuotas::count_step`]. Only the first registration takes effect.
    pub fn on_change(&self, notify: impl Fn() + Send + Sync + 'static) {
        let _ = self.on_change.set(Box::new(notify));
    }

    /// Discards all counts and reads the rules, at startup or after a snapshot has replaced the store.
    pub(crate) fn reset(&self, store: &Store) {
        let mut loader = self.writer.lock();
        *loader = Loader::default();
        self.ledger.lock().discard_counts();
        self.load(&mut loader, store);
    }

    /// Counts the events of a revision. The applier calls this for every revision, before it applies the next entry.
    pub fn observe(&self, store: &Store, revision: &RevisionEvents) {
        let changes_rules = revision.events.iter().any(|event| is_rule_key(&event.key));
        if !changes_rules && !self.has_rules() {
            return;
        }
        let mut untracked = Vec::new();
        // Most revisions have one event. It is counted under one acquisition of the ledger, so `writer` is not needed.
        if !changes_rules && let [event] = &revision.events[..] {
            let mut ledger = self.ledger.lock();
            ledger.revision = revision.main;
            ledger.count_event(event, &mut untracked);
            untracked.into_iter().for_each(|(rule, key)| ledger.measure_child(store, rule, key));
            return;
        }
        let mut loader = self.writer.lock();
        for (number, events) in revision.events.chunks(CHUNK_EVENTS).enumerate() {
            let mut ledger = self.ledger.lock();
            ledger.revision = revision.main;
            events.iter().for_each(|event| ledger.count_event(event, &mut untracked));
            if number > 0 {
                MutexGuard::unlock_fair(ledger);
            }
        }
        // A measurement includes all events of the revision, so it must come after they have been counted.
        for (rule, key) in untracked {
            self.ledger.lock().measure_child(store, rule, key);
        }
        if changes_rules {
            self.load(&mut loader, store);
        }
    }

    /// Counts some of the keys that existed before their rule was loaded. Returns `false` if nothing was left to count.
    pub fn count_step(&self, store: &Store) -> bool {
        // The applier holds `writer` for a whole revision, which may delete millions of keys. Do not wait needlessly.
        if !self.ledger.lock().is_counting() {
            return false;
        }
        let writer = self.writer.lock();
        let has_counted = self.step(store);
        MutexGuard::unlock_fair(writer);
        has_counted
    }

    /// The caller must hold `writer`.
    fn step(&self, store: &Store) -> bool {
        let mut ledger = self.ledger.lock();
        let has_counted = ledger.count_step(store);
        MutexGuard::unlock_fair(ledger);
        has_counted
    }

    fn load(&self, loader: &mut Loader, store: &Store) {
        let revision = store.current_revision();
        let (rules, ignored) = loader.load(store, revision);
        let has_rules = !rules.is_empty();
        let has_rates = rules.iter().any(|rule| rule.write_rate.is_some());
        let mut ledger = self.ledger.lock();
        ledger.revision = revision;
        ledger.ignored = ignored;
        ledger.set_rules(rules);
        let steps = ledger.bounds.immediate_steps;
        drop(ledger);
        self.has_rates.store(has_rates, Release);
        self.has_rules.store(has_rules, Release);
        for _ in 0..steps {
            if !self.step(store) {
                break;
            }
        }
        if let Some(notify) = self.on_change.get() {
            notify();
        }
    }
}

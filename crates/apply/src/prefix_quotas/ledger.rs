//! The rules in force, with their counts, and the reservations of the writes in flight.
//!
//! Rules are sorted by prefix, and each knows the rule with the next shorter prefix that contains it. One search in the
//! trie and a walk along those links find all rules that cover a key.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, Hasher, RandomState};

use mvcc::{Event, Store};
use prefix_quota::{MAX_RULES, Rule, is_rule_key};

use super::Bounds;
use super::counts::{At, Counts, Tally, Usage, name_of};
use super::loading::Ignored;
use super::rates::Buckets;
use super::report::Summary;
use super::trie::Trie;

/// A rule in force.
pub(super) struct Account {
    pub(super) rule: Rule,
    pub(super) counts: Counts,
    /// The position of the innermost other rule whose prefix contains this one.
    parent: Option<usize>,
    /// Identifies the rule's reservations, also after its position or its limits have changed.
    id: u64,
    pub(super) refused: u64,
    pub(super) warned: u64,
    /// The refusals and the warnings that the server log has not reported yet.
    pub(super) unlogged: Box<[Option<Summary>; 2]>,
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) bounds: Bounds,
    /// The revision that the counts describe. It is not updated while there are no rules.
    pub(super) revision: i64,
    pub(super) accounts: Vec<Account>,
    trie: Trie,
    pub(super) ignored: Ignored,
    /// The space that this member's unanswered writes may still take, by [`Ledger::scope`].
    pub(super) reserved: HashMap<u64, Usage, BuildHasherDefault<ScopeHasher>>,
    pub(super) buckets: Buckets,
    /// The number of tracked children of all rules.
    tracked: usize,
    /// The position at which the next step of counting starts. It rotates, so that a large rule does not delay others.
    next_to_count: usize,
    hasher: RandomState,
}

/// Uses a scope's ID as its hash, because the ID is a hash already.
#[derive(Default)]
pub(super) struct ScopeHasher(u64);

impl Hasher for ScopeHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.iter().fold(self.0, |hash, byte| hash.rotate_left(8) ^ u64::from(*byte));
    }

    fn write_u64(&mut self, id: u64) {
        self.0 = id;
    }
}

impl Ledger {
    /// Replaces the rules, which must be sorted by prefix. A prefix that stays keeps its counts.
    pub(super) fn set_rules(&mut self, rules: Vec<Rule>) {
        let mut old = std::mem::take(&mut self.accounts).into_iter().peekable();
        for rule in rules {
            while old.next_if(|account| account.rule.prefix < rule.prefix).is_some() {}
            let parent = self.enclosing(self.accounts.len().checked_sub(1), &rule.prefix);
            let account = match old.next_if(|account| account.rule.prefix == rule.prefix) {
                Some(mut account) => {
                    if account.rule.each_child != rule.each_child {
                        account.counts = Counts::new(&rule);
                    } else if account.rule != rule {
                        account.counts.renew_slack();
                    }
                    Account { rule, parent, ..account }
                }
                None => {
                    let (counts, id) = (Counts::new(&rule), self.hasher.hash_one(&rule.prefix));
                    Account { rule, counts, parent, id, refused: 0, warned: 0, unlogged: Box::default() }
                }
            };
            self.accounts.push(account);
        }
        let prefixes: Vec<_> = self.accounts.iter().map(|account| &account.rule.prefix[..]).collect();
        self.trie = Trie::new(&prefixes);
        self.tracked = self.accounts.iter().map(|account| account.counts.children.len()).sum();
    }

    pub(super) fn discard_counts(&mut self) {
        self.accounts.iter_mut().for_each(|account| account.counts = Counts::new(&account.rule));
        self.tracked = 0;
    }

    /// Returns the position of the rule for exactly this prefix.
    pub(super) fn position(&self, prefix: &[u8]) -> Option<usize> {
        self.accounts.binary_search_by(|account| account.rule.prefix[..].cmp(prefix)).ok()
    }

    /// Returns the positions of the rules that cover `key`, innermost first.
    pub(super) fn covering(&self, key: &[u8]) -> impl Iterator<Item = usize> {
        std::iter::successors(self.innermost(key), |position| self.accounts[*position].parent)
    }

    fn innermost(&self, key: &[u8]) -> Option<usize> {
        if is_rule_key(key) {
            return None;
        }
        self.enclosing(self.trie.candidate(key), key)
    }

    /// Returns the first rule that covers `key`, among the one at `inner` and those that contain it.
    fn enclosing(&self, inner: Option<usize>, key: &[u8]) -> Option<usize> {
        std::iter::successors(inner, |position| self.accounts[*position].parent)
            .find(|position| key.starts_with(&self.accounts[*position].rule.prefix))
    }

    /// Returns the ID of what a rule limits for `key`: the rule itself, or the key's child. It is a keyed 64-bit hash.
    pub(super) fn scope(&self, position: usize, key: &[u8]) -> u64 {
        let Account { rule, id, .. } = &self.accounts[position];
        if rule.each_child { self.hasher.hash_one((id, name_of(rule, key))) } else { *id }
    }

    /// Counts an event. Adds to `untracked` the rules and keys for which [`Ledger::measure_child`] must be called.
    pub(super) fn count_event<'e>(&mut self, event: &'e Event, untracked: &mut Vec<(usize, &'e [u8])>) {
        let mut next = self.innermost(&event.key);
        while let Some(position) = next {
            if self.change(position, |counts, rule, _| counts.count_event(rule, event)) {
                untracked.push((position, &event.key));
            }
            next = self.accounts[position].parent;
        }
    }

    pub(super) fn measure_child(&mut self, store: &Store, position: usize, key: &[u8]) {
        let at = At { store, revision: self.revision };
        self.change(position, |counts, rule, has_room| counts.measure_child(rule, at, key, has_room));
    }

    /// Tracks the child that contains `key`, unless it is tracked already. `tally` must be its current measurement.
    pub(super) fn track_child(&mut self, position: usize, key: &[u8], tally: Tally) {
        self.change(position, |counts, rule, _| {
            counts.children.entry(name_of(rule, key).into()).or_insert(tally);
        });
    }

    pub(super) fn is_counting(&self) -> bool {
        self.accounts.iter().any(|account| account.counts.is_counting())
    }

    /// Runs one step of counting. Returns `false` if all rules are counted.
    pub(super) fn count_step(&mut self, store: &Store) -> bool {
        let (at, count) = (At { store, revision: self.revision }, self.accounts.len());
        let (mut budget, mut has_counted) = (self.bounds.step_keys, false);
        for position in (self.next_to_count..self.next_to_count + count).map(|turn| turn % count) {
            if self.accounts[position].counts.is_counting() {
                has_counted = true;
                self.change(position, |counts, rule, has_room| {
                    counts.count_step(rule, at, &mut budget, has_room);
                });
                if budget == 0 {
                    self.next_to_count = position + 1;
                    break;
                }
            }
        }
        has_counted
    }

    /// Changes a rule's counts, and then restores the bound on tracked children. The last argument of `change` says
    /// whether there is room for small children.
    fn change<T>(&mut self, position: usize, change: impl FnOnce(&mut Counts, &Rule, bool) -> T) -> T {
        let Account { rule, counts, .. } = &mut self.accounts[position];
        let others = self.tracked - counts.children.len();
        let result = change(counts, rule, self.tracked < self.bounds.children / 2);
        self.tracked = others + counts.children.len();
        if self.tracked > self.bounds.children {
            self.evict();
        }
        result
    }

    /// Evicts the smallest children until a quarter of the bound is free. Rules with few children keep them all.
    fn evict(&mut self) {
        let (target, few) = (self.bounds.children / 4 * 3, self.bounds.children / (2 * MAX_RULES));
        for weight in (0..u64::BITS).map(|bit| 1 << bit) {
            for account in self.accounts.iter_mut().filter(|account| account.counts.children.len() > few) {
                self.tracked -= account.counts.evict(weight, self.tracked - target);
                if self.tracked == target {
                    return;
                }
            }
        }
    }
}

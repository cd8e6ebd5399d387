//! Copies of the ledger's state for the `Quota.List` RPC, the metrics and the server log.

use mvcc::Store;
use prefix_quota::{Mode, Rule};

use super::counts::{At, Usage};
use super::ledger::Account;
use super::{Ignored, PrefixQuotas, Refusal};

/// All rules and their use.
#[derive(Clone, Debug)]
pub struct Report {
    /// The revision that the counts describe.
    pub revision: i64,
    /// The valid rules, ordered by prefix.
    pub rules: Vec<RuleReport>,
    pub ignored: Ignored,
}

/// One rule and its use.
#[derive(Clone, Debug)]
pub struct RuleReport {
    pub rule: Rule,
    /// The use under the whole prefix.
    pub total: Usage,
    /// The use to compare with the limits: the total, or the highest counts of any tracked child.
    pub highest: Usage,
    /// Whether existing keys are still being counted, so that the counts are lower bounds.
    pub is_counting: bool,
    /// The full prefixes of the children that use the largest share of a limit, largest first.
    pub children: Vec<(Vec<u8>, Usage)>,
    /// The number of writes that this member has refused.
    pub refused: u64,
    /// The number of writes that this member has admitted only because of warn mode.
    pub warned: u64,
}

/// The writes that exceeded one rule since the previous summary.
#[derive(Clone, Debug)]
pub struct Summary {
    pub mode: Mode,
    pub count: u64,
    pub last: Refusal,
}

impl PrefixQuotas {
    /// Returns all rules, each with up to `max_children` children.
    pub fn report(&self, store: &Store, max_children: usize) -> Report {
        let ledger = self.ledger.lock();
        Report {
            revision: if ledger.accounts.is_empty() { store.current_revision() } else { ledger.revision },
            rules: ledger.accounts.iter().map(|account| account.report(max_children)).collect(),
            ignored: ledger.ignored.clone(),
        }
    }

    /// Returns the rule keys that have no effect.
    pub fn ignored(&self) -> Ignored {
        self.ledger.lock().ignored.clone()
    }

    /// Returns the prefix of each rule that covers `key`, innermost first, with the use that a write of `key` would be
    /// added to.
    pub fn usage_for(&self, store: &Store, key: &[u8]) -> Vec<(Vec<u8>, Usage)> {
        let ledger = self.ledger.lock();
        let at = At { store, revision: ledger.revision };
        let accounts = ledger.covering(key).map(|position| &ledger.accounts[position]);
        accounts
            .map(|Account { rule, counts, .. }| (rule.prefix.clone(), counts.tally(rule, at, key).usage))
            .collect()
    }

    /// Returns the summaries that have accumulated since the last call.
    pub fn take_summaries(&self) -> Vec<Summary> {
        let mut ledger = self.ledger.lock();
        ledger
            .accounts
            .iter_mut()
            .flat_map(|account| account.unlogged.iter_mut())
            .filter_map(Option::take)
            .collect()
    }
}

impl Account {
    fn report(&self, max_children: usize) -> RuleReport {
        let Self { rule, counts, refused, warned, .. } = self;
        let share = |used: u64, max: Option<u64>| max.map_or(0.0, |max| used as f64 / max.max(1) as f64);
        let mut highest = if rule.each_child { Usage::default() } else { counts.total.usage };
        let mut largest: Vec<(f64, &[u8], Usage)> = Vec::new();
        for (name, tally) in &counts.children {
            let usage = tally.usage;
            highest = Usage { keys: highest.keys.max(usage.keys), bytes: highest.bytes.max(usage.bytes) };
            let share = share(usage.keys, rule.max_keys).max(share(usage.bytes, rule.max_bytes));
            let position = largest.partition_point(|(other, ..)| *other >= share);
            if position < max_children {
                largest.insert(position, (share, name, usage));
                largest.truncate(max_children);
            }
        }
        RuleReport {
            rule: rule.clone(),
            total: counts.total.usage,
            highest,
            is_counting: counts.is_counting(),
            children: largest
                .into_iter()
                .map(|(_, name, usage)| ([&rule.prefix, name].concat(), usage))
                .collect(),
            refused: *refused,
            warned: *warned,
        }
    }
}

//! The workload and the check for prefix quotas.
//!
//! In some runs, clients also set, change and delete rules, and write keys in several directories. After every batch of
//! entries and every snapshot, the member's rules and counts are compared with a full scan of its records. The bounds
//! are so low that counting takes many steps and children are evicted. No write is refused, because admission does not
//! change any state that is replicated.

use std::collections::BTreeMap;

use apply::prefix_quotas::{Bounds, PrefixQuotas, Usage};
use apply::{Applied, RequestKind};
use bytes::Bytes;
use env::{Random, SeededRandom};
use mvcc::{RangeQuery, Store};
use prefix_quota::{Mode, Rule, child_of, is_rule_key, rule_key};
use prost::Message;
use types::KeyRange;

use crate::context::Context;
use crate::oracle::CheckResult;
use crate::random::Draw;

pub(crate) const BOUNDS: Bounds = Bounds { children: 8, step_keys: 3, immediate_steps: 1 };
/// The prefixes of the rules. They are nested, and cover the ordinary, the leased and the directory keys.
const PREFIXES: [&str; 7] = ["", "k", "k0", "l", "t", "t/", "t/1/"];

/// Returns whether the run with this seed uses prefix quotas. This draws no random number, so that the other seeds
/// keep reproducing the runs that they are known for.
pub(crate) fn is_enabled(seed: u64) -> bool {
    seed % 4 == 3
}

/// Returns a key in one of a few directories.
pub(crate) fn draw_key(random: &mut SeededRandom) -> Bytes {
    format!("t/{}/{}", random.below(5), random.below(4)).into()
}

/// Returns the key of a rule.
pub(crate) fn draw_rule_key(random: &mut SeededRandom) -> Bytes {
    rule_key(random.pick(&PREFIXES).as_bytes()).into()
}

/// Returns the value of a rule. The oracle needs values that are never written twice, so `unique` becomes a limit.
pub(crate) fn draw_rule_value(random: &mut SeededRandom, unique: u64) -> Bytes {
    let (max_keys, each_child) = (Some(random.below(10)), random.percent(60));
    let mode = random.pick(&[Mode::Enforce, Mode::Warn]);
    Rule { max_keys, max_bytes: Some(unique), each_child, mode, ..Rule::default() }.value().into()
}

/// Counts an entry that changed keys under a rule, so that a test can require that the runs reach each kind of change.
pub(crate) fn record_coverage(quotas: &PrefixQuotas, store: &Store, applied: &Applied, ctx: &mut Context) {
    let Some(revision) = applied.events.as_ref().filter(|_| quotas.has_rules()) else { return };
    if revision.events.iter().all(|event| quotas.usage_for(store, &event.key).is_empty()) {
        return;
    }
    let is_expiry = applied.request.is_some_and(|id| ctx.oracle.expiries.contains(&id.0));
    match applied.kind {
        Some(RequestKind::Txn) => ctx.stats.quota_txns += 1,
        Some(RequestKind::DeleteRange) if revision.events.len() > 1 => ctx.stats.quota_range_deletes += 1,
        Some(RequestKind::LeaseRevoke) if is_expiry => ctx.stats.quota_expiries += 1,
        _ => {}
    }
}

/// Compares a member's rules and counts with its records. Returns the number of rules that were fully counted.
pub(crate) fn check(quotas: &PrefixQuotas, store: &Store) -> Result<u64, String> {
    let all = store.range(&RangeQuery::new(KeyRange::From(Bytes::new())));
    let all = all.and_then(|all| Ok(all.kvs.decode()?)).map_err(|error| error.to_string())?;
    let report = quotas.report(store, usize::MAX);
    let stored: Vec<Rule> = all.iter().filter_map(|kv| Rule::decode(&kv.key, &kv.value).ok()).collect();
    if !report.rules.iter().map(|counted| &counted.rule).eq(&stored) {
        return Err(format!("the rules in force are {:?}, but the keys hold {stored:?}", report.rules));
    }
    let mut checked = 0;
    for counted in report.rules.iter().filter(|counted| !counted.is_counting) {
        let (prefix, mut total) = (&counted.rule.prefix, Usage::default());
        let mut children: BTreeMap<&[u8], Usage> = BTreeMap::new();
        for kv in all.iter().filter(|kv| kv.key.starts_with(prefix) && !is_rule_key(&kv.key)) {
            for usage in [&mut total, children.entry(child_of(prefix.len(), &kv.key)).or_default()] {
                usage.keys += 1;
                usage.bytes += kv.encoded_len() as u64;
            }
        }
        compare(prefix, Some(total), Some(counted.total))?;
        for (child, usage) in &counted.children {
            compare(child, children.get(&child[..]).copied(), Some(*usage))?;
        }
        for (child, usage) in children.into_iter().filter(|_| counted.rule.each_child) {
            let found = quotas.usage_for(store, child).into_iter().find(|(rule, _)| rule == prefix);
            compare(child, Some(usage), found.map(|(_, usage)| usage))?;
        }
        checked += 1;
    }
    Ok(checked)
}

fn compare(prefix: &[u8], scanned: Option<Usage>, counted: Option<Usage>) -> CheckResult {
    match scanned == counted {
        true => Ok(()),
        false => Err(format!(
            "a prefix quota counts {counted:?} under \"{}\", but a scan finds {scanned:?}",
            prefix.escape_ascii()
        )),
    }
}

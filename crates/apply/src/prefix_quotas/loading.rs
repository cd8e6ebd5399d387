//! Reads the rules from their keys. A rule whose key has not changed since the last load is not read again.

use std::collections::BTreeMap;

use bytes::Bytes;
use mvcc::{KeySize, RangeQuery, Store};
use prefix_quota::{
    MAX_PREFIX_BYTES, MAX_RULES, MAX_VALUE_BYTES, RULE_PREFIX, RULE_RANGE_END, Rule, RuleError, combine,
    limited_prefix, truncated,
};
use types::KeyRange;

use super::counts::visit_all;

/// An upper bound on the bytes that a record has in addition to its key and value.
const MAX_RECORD_OVERHEAD: usize = 64;

/// The rule keys that have no effect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ignored {
    /// The keys that cannot be read, each with a printable reason. An overlong key is truncated.
    pub unreadable: Vec<(Vec<u8>, String)>,
    /// The number of keys after the first [`MAX_RULES`].
    pub excess: u64,
}

/// The results of the last load, by key and mod revision.
#[derive(Default)]
pub(super) struct Loader(BTreeMap<(Vec<u8>, i64), Result<Rule, String>>);

impl Loader {
    /// Returns the valid rules in the order of their prefixes. `revision` must be the store's current revision.
    pub(super) fn load(&mut self, store: &Store, revision: i64) -> (Vec<Rule>, Ignored) {
        let range = KeyRange::Span(Bytes::from_static(RULE_PREFIX), Bytes::from_static(RULE_RANGE_END));
        let mut keys = Vec::new();
        visit_all(store, &range, revision, |key, size| {
            keys.push((truncated(key).to_vec(), size));
            keys.len() <= MAX_RULES
        });
        let (mut rules, mut ignored) = (Vec::new(), Ignored::default());
        if keys.len() > MAX_RULES {
            keys.truncate(MAX_RULES);
            let all = store.range(&RangeQuery { count_only: true, ..RangeQuery::new(range) });
            ignored.excess = all.map_or(1, |all| all.count.unsigned_abs().saturating_sub(MAX_RULES as u64));
        }
        let mut known = std::mem::take(&mut self.0);
        for (key, size) in keys {
            let id = (key, size.meta.mod_revision);
            let result = known.remove(&id).unwrap_or_else(|| read(store, &id.0, size));
            match &result {
                Ok(rule) => rules.push(rule.clone()),
                Err(reason) => ignored.unreadable.push((id.0.clone(), reason.clone())),
            }
            self.0.insert(id, result);
        }
        (combine(rules), ignored)
    }
}

fn read(store: &Store, key: &[u8], size: KeySize) -> Result<Rule, String> {
    if limited_prefix(key).is_some_and(|prefix| prefix.len() > MAX_PREFIX_BYTES) {
        return Err(RuleError::PrefixTooLong.to_string());
    }
    if size.record_len > (key.len() + MAX_VALUE_BYTES + MAX_RECORD_OVERHEAD) as u64 {
        return Err(RuleError::ValueTooLong.to_string());
    }
    // Users other than root could remove such a rule by revoking its lease.
    if size.leased {
        return Err("the key has a lease; write the rule again without one".to_owned());
    }
    let query = RangeQuery::new(KeyRange::Single(Bytes::copy_from_slice(key)));
    let found = store.range(&query).map_err(|error| error.to_string())?;
    let found = found.kvs.decode().map_err(|error| error.to_string())?;
    let value = found.first().map_or(&[][..], |stored| &stored.value[..]);
    Rule::decode(key, value).map_err(|error| error.to_string())
}

//! Decides whether a write may be proposed, and reserves its space until it is answered.
//!
//! A request is charged to every *scope* that it may enlarge: a rule, or one child of a per-child rule. It is first
//! priced as if every put created its key, which needs no index lookup. Only if that takes a scope above half of a limit
//! are the keys looked up, to tell creations from updates.
//!
//! A request is refused only because of keys that exist. If it fits those but not the reservations of other requests,
//! the caller waits, because those requests may fail, may cost less than was reserved, or may be counted already.
//!
//! Members do not know each other's reservations, so each may fill the same free space. With M members that each have
//! at most W in flight, a limit is exceeded by at most (M - 1) * min(W, limit). Three cases are outside this bound: a
//! write that commits after its client has stopped waiting, an update whose key is deleted or shrunk while it is in
//! flight, and a write that is admitted before the member has loaded the rule and counted the existing keys.
//!
//! A transaction is charged for its more expensive branch, and its deletions make no space for its puts. Updates may
//! exceed a limit on bytes by the *slack*. Deleting or shrinking keys gives slack back, and a changed rule or a
//! restart renews it. Rule keys are never counted or refused, so no rule can prevent a change of the rules.

use std::collections::hash_map::Entry;
use std::fmt;
use std::sync::Arc;

use gotext::{quote, size};
use mvcc::Store;
use mvcc::record::{self, RecordFields};
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::request_op::Request;
use prefix_quota::{Mode, RATE_REFUSAL, REFUSAL, Rule, child_of};
use proto::etcdserverpb as pb;
use smallvec::SmallVec;

use super::PrefixQuotas;
use super::counts::{At, Tally, Usage};
use super::deletion_mark::may_be_marked;
use super::ledger::Ledger;
use super::rates::{Debit, Metered, Pace};
use super::report::Summary;

/// Updates may exceed a limit on bytes by this fraction of it, and by at least [`MIN_SLACK_BYTES`].
const SLACK_DIVISOR: u64 = 10;
const MIN_SLACK_BYTES: u64 = 16 << 10;
/// Only requests that add at most this much may use the second half of the slack.
const SMALL_GROWTH_BYTES: u64 = 1 << 10;
/// The further slack for each key, which only objects that Kubernetes is deleting may use.
const DELETION_BYTES_PER_KEY: u64 = 4 << 10;
/// Stands for a lease whose ID is not known. No ID has a longer encoding.
const LONGEST_LEASE_ID: i64 = -1;
/// A refusal quotes at most this much of a prefix. Its text is sent as gRPC metadata, which many clients limit to 8 KiB.
const MAX_QUOTED_BYTES: usize = 400;

/// The decision about a write.
#[must_use]
pub enum Verdict {
    /// Propose the write, and keep the reservation until it is answered or abandoned.
    Admitted(Reservation),
    /// The write fits unless other writes in flight take the space. Ask again soon.
    Contended,
    /// The write exceeds a rule in enforce mode. Call [`PrefixQuotas::record_refusal`] if the client is told so.
    Refused(Refusal),
}

/// The limit that a write exceeds. Its text is the error message for the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    prefix: Vec<u8>,
    child: Option<Vec<u8>>,
    limit: Limit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    Keys(u64),
    Bytes(u64),
    WriteRate(u64),
}

impl Refusal {
    pub(super) fn new(rule: &Rule, key: &[u8], limit: Limit) -> Self {
        let child = rule.each_child.then(|| child_of(rule.prefix.len(), key).to_vec());
        Self { prefix: rule.prefix.clone(), child, limit }
    }

    /// Returns the prefix of the rule.
    pub fn prefix(&self) -> &[u8] {
        &self.prefix
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (each, within) = match &self.child {
            Some(child) => ("each child of ", format!(" in {}", quote_start(child))),
            None => ("", String::new()),
        };
        let prefix = quote_start(&self.prefix);

        let (count, unit) = match self.limit {
            Limit::Keys(count) => (count, "key"),
            Limit::Bytes(count) => (count, "byte"),
            Limit::WriteRate(rate) => {
                return write!(
                    f,
                    "{RATE_REFUSAL}: the rule for {each}{prefix} allows at most {}/s{within}; \
                     wait and retry, or raise the limit with etcdctl quota set",
                    size(rate)
                );
            }
        };
        let plural = if count == 1 { "" } else { "s" };
        write!(
            f,
            "{REFUSAL}: the rule for {each}{prefix} allows at most {count} {unit}{plural}{within}; \
             delete keys or raise the limit with etcdctl quota set"
        )
    }
}

fn quote_start(prefix: &[u8]) -> String {
    match prefix.len() > MAX_QUOTED_BYTES {
        true => quote(&prefix[..MAX_QUOTED_BYTES]) + "...",
        false => quote(prefix),
    }
}

/// The space that an admitted write may take. Dropping this value releases it.
#[derive(Default)]
#[must_use]
pub struct Reservation {
    held: Option<Held>,
}

impl Reservation {
    /// Releases the space. If the write was charged to a write rate and `wrote_nothing`, the charge is undone.
    #[inline]
    pub fn settle(self, wrote_nothing: impl FnOnce() -> bool) {
        if let Some(held) = &self.held
            && !held.debits.is_empty()
            && wrote_nothing()
        {
            held.quotas.ledger.lock().buckets.refund(&held.debits);
        }
    }
}

struct Held {
    quotas: Arc<PrefixQuotas>,
    scopes: SmallVec<(u64, Usage), 1>,
    debits: Vec<Debit>,
}

impl Drop for Held {
    fn drop(&mut self) {
        let mut ledger = self.quotas.ledger.lock();
        for (scope, usage) in &self.scopes {
            if let Entry::Occupied(mut reserved) = ledger.reserved.entry(*scope) {
                reserved.get_mut().subtract(*usage);
                if *reserved.get() == Usage::default() {
                    reserved.remove();
                }
            }
        }
    }
}

/// What a request may add to one scope.
pub(super) struct Charge<'r> {
    pub(super) scope: u64,
    /// The position of the rule.
    pub(super) rule: usize,
    /// One of the request's keys in the scope.
    pub(super) key: &'r [u8],
    /// The number of keys that it creates, and their size plus the growth of existing keys. For a write rate, the bytes
    /// that it adds to the history.
    pub(super) cost: Usage,
    /// Whether it only updates objects that Kubernetes may be deleting.
    pub(super) is_deletion: bool,
    /// For a write rate: whether all its puts have a lease.
    pub(super) is_leased: bool,
    /// For a write rate: whether one of its puts has `ignore_value`.
    pub(super) keeps_value: bool,
}

impl<'r> Charge<'r> {
    pub(super) fn new(ledger: &Ledger, rule: usize, key: &'r [u8], cost: Usage) -> Self {
        let scope = ledger.scope(rule, key);
        Self { scope, rule, key, cost, is_deletion: false, is_leased: false, keeps_value: false }
    }
}

/// The charges of a request. Most requests have one or two, which need no allocation.
pub(super) type Charges<'r> = SmallVec<Charge<'r>, 2>;

impl PrefixQuotas {
    /// Returns whether [`PrefixQuotas::admit`] would charge `request` to a write rate. The caller must then check its
    /// permissions first.
    #[inline]
    pub fn limits_rate_of(&self, store: &Store, request: &pb::InternalRaftRequest) -> bool {
        if !self.has_rates() {
            return false;
        }

        let ledger = self.ledger.lock();
        let at = At { store, revision: ledger.revision };
        !Pricing { ledger: &ledger, at, basis: Basis::History }.request(request).is_empty()
    }

    /// Decides whether `request` may be proposed. `pace` is called only if a write rate covers the request.
    #[inline]
    pub fn admit(
        self: &Arc<Self>,
        store: &Store,
        request: &pb::InternalRaftRequest,
        pace: &dyn Fn() -> Pace,
    ) -> Verdict {
        if !self.has_rules() {
            return Verdict::Admitted(Reservation::default());
        }
        self.admit_under_rules(store, request, pace)
    }

    fn admit_under_rules(
        self: &Arc<Self>,
        store: &Store,
        request: &pb::InternalRaftRequest,
        pace: &dyn Fn() -> Pace,
    ) -> Verdict {
        let mut ledger = self.ledger.lock();
        let at = At { store, revision: ledger.revision };
        let mut charges = Pricing { ledger: &ledger, at, basis: Basis::Creation }.request(request);
        let mut is_near_limit = false;
        for charge in &charges {
            let usage = self.usage_of(&mut ledger, at, charge);
            is_near_limit |= ledger.is_near_limit(usage, charge);
        }

        let mut warnings = Vec::new();
        if is_near_limit {
            charges = Pricing { ledger: &ledger, at, basis: Basis::Growth }.request(request);
            match ledger.judge(at, &charges) {
                Ok(exceeded) => warnings = exceeded,
                Err(verdict) => return verdict,
            }
        }

        // The rates come last, so that a write that another limit refuses is not charged.
        let mut metered = Metered::default();
        if self.has_rates() {
            let history = Pricing { ledger: &ledger, at, basis: Basis::History }.request(request);
            if !history.is_empty() {
                match ledger.meter(&history, pace()) {
                    Ok(charged) => metered = charged,
                    Err(verdict) => return verdict,
                }
                warnings.append(&mut metered.warnings);
                warnings.sort_by(|one, other| one.prefix.cmp(&other.prefix));
                warnings.dedup_by(|one, other| one.prefix == other.prefix);
            }
        }
        warnings.into_iter().for_each(|warning| ledger.record(warning, Mode::Warn));

        let Metered { debits, turns, .. } = metered;
        let mut scopes = SmallVec::new();
        for (scope, cost) in charges.iter().map(|charge| (charge.scope, charge.cost)).chain(turns) {
            ledger.reserved.entry(scope).or_default().add(cost);
            scopes.push((scope, cost));
        }
        drop(ledger);

        let holds_any = !scopes.is_empty() || !debits.is_empty();
        let held = holds_any.then(|| Held { quotas: self.clone(), scopes, debits });
        Verdict::Admitted(Reservation { held })
    }

    /// Returns the current use of a charge's scope. A child that is slow to measure is tracked here, because a refused
    /// write never reaches the applier, and each retry would repeat the measurement.
    fn usage_of(&self, ledger: &mut Ledger, at: At<'_>, charge: &Charge<'_>) -> Usage {
        let account = &ledger.accounts[charge.rule];
        let tally = account.counts.tally(&account.rule, at, charge.key);
        // While the applier holds `writer`, the measurement may include events that it has yet to count.
        if tally.is_slow_to_measure
            && let Some(_writer) = self.writer.try_lock()
        {
            ledger.track_child(charge.rule, charge.key, tally);
        }
        tally.usage
    }

    /// Counts a refusal for the metrics and the server log.
    pub fn record_refusal(&self, refusal: Refusal) {
        self.ledger.lock().record(refusal, Mode::Enforce);
    }
}

impl Ledger {
    fn reserved_in(&self, scope: u64) -> Usage {
        self.reserved.get(&scope).copied().unwrap_or_default()
    }

    /// Returns whether `usage`, the reservations and the charge together exceed half of a limit.
    fn is_near_limit(&self, mut usage: Usage, charge: &Charge<'_>) -> bool {
        let rule = &self.accounts[charge.rule].rule;
        usage.add(self.reserved_in(charge.scope));
        usage.add(charge.cost);
        rule.max_keys.is_some_and(|max| usage.keys > max / 2)
            || rule.max_bytes.is_some_and(|max| usage.bytes > max / 2)
    }

    /// Returns the limits in warn mode that the charges exceed, or the reason why they are not admitted. If several
    /// rules refuse, the innermost one is named.
    fn judge(&self, at: At<'_>, charges: &[Charge<'_>]) -> Result<Vec<Refusal>, Verdict> {
        let (mut exceeded, mut is_contended) = (Vec::new(), false);
        for charge in charges {
            let (rule, counts) = (&self.accounts[charge.rule].rule, &self.accounts[charge.rule].counts);
            let tally = counts.tally(rule, at, charge.key);
            if let Some(limit) = exceeded_limit(rule, tally, Usage::default(), charge) {
                exceeded.push((rule, charge.key, limit));
            } else if rule.mode == Mode::Enforce {
                let reserved = self.reserved_in(charge.scope);
                is_contended |= exceeded_limit(rule, tally, reserved, charge).is_some();
            }
        }
        exceeded.sort_by(|(one, ..), (other, ..)| other.prefix.cmp(&one.prefix));
        exceeded.dedup_by(|(one, ..), (other, ..)| one.prefix == other.prefix);
        let refusal = |(rule, key, limit): &(&Rule, &[u8], Limit)| Refusal::new(rule, key, *limit);
        match exceeded.iter().find(|(rule, ..)| rule.mode == Mode::Enforce) {
            Some(enforced) => Err(Verdict::Refused(refusal(enforced))),
            None if is_contended => Err(Verdict::Contended),
            None => Ok(exceeded.iter().map(refusal).collect()),
        }
    }

    fn record(&mut self, refusal: Refusal, mode: Mode) {
        let Some(position) = self.position(&refusal.prefix) else { return };
        let account = &mut self.accounts[position];
        match mode {
            Mode::Enforce => account.refused += 1,
            Mode::Warn => account.warned += 1,
        }
        let unlogged = &mut account.unlogged[usize::from(mode == Mode::Warn)];
        let count = unlogged.as_ref().map_or(1, |summary| summary.count + 1);
        *unlogged = Some(Summary { mode, count, last: refusal });
    }
}

/// Returns the limit that `charge` exceeds when it is added to the counts and to `reserved`.
fn exceeded_limit(rule: &Rule, tally: Tally, reserved: Usage, charge: &Charge<'_>) -> Option<Limit> {
    let cost = charge.cost;
    let Tally { usage, slack_used, .. } = tally;
    if let Some(max) = rule.max_keys
        && cost.keys > 0
        && reserved.keys.saturating_add(cost.keys) > max.saturating_sub(usage.keys)
    {
        return Some(Limit::Keys(max));
    }
    let max = rule.max_bytes?;
    // A rule is often set below the current use. The slack is then based on that use, and is added to it.
    let slack = (max.max(usage.bytes.saturating_sub(slack_used)) / SLACK_DIVISOR).max(MIN_SLACK_BYTES);
    let slack = match cost {
        Usage { keys: 1.., .. } => 0,
        _ if charge.is_deletion => slack.saturating_add(usage.keys.saturating_mul(DELETION_BYTES_PER_KEY)),
        Usage { bytes: ..=SMALL_GROWTH_BYTES, .. } => slack,
        _ => slack / 2,
    };
    let room = max.saturating_sub(usage.bytes).saturating_add(slack.saturating_sub(slack_used));
    (reserved.bytes.saturating_add(cost.bytes) > room).then_some(Limit::Bytes(max))
}

/// Computes the charges of a request. It has at most one charge per scope, and none that costs nothing.
struct Pricing<'a> {
    ledger: &'a Ledger,
    at: At<'a>,
    basis: Basis,
}

/// What a put is charged for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Basis {
    /// A new key, which needs no lookup in the index.
    Creation,
    /// What it adds to the live keys.
    Growth,
    /// What it adds to the history. Only rules with a write rate are charged.
    History,
}

impl Pricing<'_> {
    fn looks_up(&self) -> bool {
        self.basis == Basis::Growth
    }

    fn request<'r>(&self, request: &'r pb::InternalRaftRequest) -> Charges<'r> {
        let mut charges = Charges::new();
        if let Some(put) = &request.put {
            self.put(put, &mut charges);
        } else if let Some(txn) = &request.txn {
            charges = self.txn(txn);
        }
        charges
    }

    /// Charges each scope for the more expensive branch, because the compares may change before the entry is applied.
    fn txn<'r>(&self, txn: &'r pb::TxnRequest) -> Charges<'r> {
        let mut charges = match self.looks_up() && txn.compare.iter().any(|compare| self.is_outdated(compare))
        {
            true => Charges::new(),
            false => self.branch(&txn.success),
        };
        charges.append(&mut self.branch(&txn.failure));
        merge(&mut charges, u64::max);
        charges
    }

    fn branch<'r>(&self, ops: &'r [pb::RequestOp]) -> Charges<'r> {
        let mut charges = Charges::new();
        for op in ops {
            match &op.request {
                Some(Request::RequestPut(put)) => self.put(put, &mut charges),
                Some(Request::RequestTxn(nested)) => charges.append(&mut self.txn(nested)),
                _ => {}
            }
        }
        merge(&mut charges, u64::saturating_add);
        charges
    }

    /// Returns whether a compare requires a past mod revision that its key no longer has. It can never be true again.
    fn is_outdated(&self, compare: &pb::Compare) -> bool {
        let At { store, revision } = self.at;
        let Some(TargetUnion::ModRevision(expected)) = compare.target_union else { return false };
        compare.target == CompareTarget::Mod as i32
            && compare.result == CompareResult::Equal as i32
            && compare.range_end.is_empty()
            && (1..=revision).contains(&expected)
            && store.meta(&compare.key, revision).is_none_or(|meta| meta.mod_revision != expected)
    }

    fn put<'r>(&self, put: &'r pb::PutRequest, charges: &mut Charges<'r>) {
        if self.basis == Basis::History {
            return self.ledger.history_charges(self.at, put, charges);
        }

        let mut rules = self.ledger.covering(&put.key).peekable();
        if rules.peek().is_none() {
            return;
        }
        let (key, cost) = (&put.key[..], self.cost(put));
        if cost != Usage::default() {
            let is_deletion = cost.keys == 0 && may_be_marked(&put.value, cost.bytes);
            for rule in rules {
                charges.push(Charge { is_deletion, ..Charge::new(self.ledger, rule, key, cost) });
            }
        }
    }

    fn cost(&self, put: &pb::PutRequest) -> Usage {
        let At { store, revision } = self.at;
        // Such a put keeps the value, and fails if the key does not exist.
        if put.ignore_value {
            return Usage::default();
        }
        let record_len = |create_revision, mod_revision, version, lease| {
            let (key, value) = (&put.key[..], &put.value[..]);
            record::encoded_len(&RecordFields { key, create_revision, mod_revision, version, value, lease })
                as u64
        };
        match self.looks_up().then(|| store.key_size(&put.key, revision)).flatten() {
            // Use the old revisions and version, so that only a longer value or a new lease counts as growth.
            Some(old) => {
                let lease = if put.ignore_lease && old.leased { LONGEST_LEASE_ID } else { put.lease };
                let len =
                    record_len(old.meta.create_revision, old.meta.mod_revision, old.meta.version, lease);
                Usage { keys: 0, bytes: len.saturating_sub(old.record_len) }
            }
            None if self.looks_up() && put.ignore_lease => Usage::default(),
            None => {
                let next = revision.saturating_add(1);
                Usage { keys: 1, bytes: record_len(next, next, 1, put.lease) }
            }
        }
    }
}

/// Combines the charges for the same scope.
fn merge(charges: &mut Charges<'_>, combine: fn(u64, u64) -> u64) {
    charges.sort_unstable_by_key(|charge| charge.scope);
    charges.dedup_by(|next, kept| {
        let is_same = next.scope == kept.scope;
        if is_same {
            kept.cost.keys = combine(kept.cost.keys, next.cost.keys);
            kept.cost.bytes = combine(kept.cost.bytes, next.cost.bytes);
            kept.is_deletion &= next.is_deletion;
            kept.is_leased &= next.is_leased;
            kept.keeps_value |= next.keeps_value;
        }
        is_same
    });
}

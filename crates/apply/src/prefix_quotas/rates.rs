//! Limits the rate at which the writes through this member add to the history.
//!
//! Each scope has a token bucket, which is kept as the time at which it is full again. Only admitted writes change it,
//! and one that turns out to have written nothing is refunded.
//!
//! The *burst* is `--max-request-bytes`, or one second at the rate if that is more. A write is admitted while the bytes
//! that are missing from the bucket are at most the burst plus the write's own cost, of which at most one burst counts.
//! So a full bucket admits any request, and a larger write is admitted sooner than a smaller one, which therefore cannot
//! starve it. In any period, a scope adds at most the rate times that period, plus two bursts, one request and
//! the burst for leases.
//!
//! A small write with a lease that finds the bucket empty may use a second bucket, which fills at half of the rate. It is
//! charged to both, so that it delays the other writes instead of raising the total. In this bucket, a smaller write is
//! admitted sooner than a larger one, because locks are the smallest writes.
//!
//! Deletions cost nothing, because each put pays for a tombstone. A put with `ignore_value` costs the stored value, which
//! may still grow before the put is applied. Each scope therefore has only one such request in flight: whoever pays for
//! a larger value gets at most one copy of it through each member for free, unless it abandons its requests.

use std::collections::HashMap;
use std::time::Duration;

use prefix_quota::Mode;
use proto::etcdserverpb as pb;

use super::admission::{Charge, Charges, Limit, Refusal, Verdict};
use super::counts::{At, Usage};
use super::ledger::Ledger;

/// Covers the revision numbers and page entries of a put's record and of its tombstone.
const PUT_OVERHEAD_BYTES: u64 = 256;
/// The highest cost of a request that may use the bucket for leases.
const SMALL_LEASED_BYTES: u64 = 4 << 10;
const LEASED_BURST_BYTES: u64 = 64 << 10;
/// The bucket for leases admits a write only while it holds this multiple of the cost. The rest is left to smaller ones.
const LEASED_RESERVE_FACTOR: u64 = 8;
const LEASED_RATE_DIVISOR: u64 = 2;
/// Full buckets are not removed from a smaller table.
const MIN_SWEPT_BUCKETS: usize = 64;

/// What the member contributes to a decision about a write rate.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    /// The time on a monotonic clock.
    pub now: Duration,
    pub max_request_bytes: u64,
}

/// Identifies a bucket. A changed rate thus starts with a full one.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Allowance {
    scope: u64,
    bytes_per_second: u64,
    is_for_leases: bool,
}

impl Allowance {
    fn time_to_earn(self, bytes: u64) -> Duration {
        Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64)
    }
}

/// What a write takes from one bucket.
pub(super) struct Debit {
    allowance: Allowance,
    bytes: u64,
    /// The write is admitted if at most this much is missing from the bucket.
    tolerated_bytes: u64,
}

#[derive(Default)]
pub(super) struct Buckets {
    /// A full bucket needs no entry.
    full_at: HashMap<Allowance, Duration>,
    /// The number of entries after the last removal of full buckets.
    kept: usize,
}

impl Buckets {
    fn admits(&self, debit: &Debit, now: Duration) -> bool {
        let Debit { allowance, tolerated_bytes, .. } = *debit;
        self.full_at
            .get(&allowance)
            .is_none_or(|full_at| full_at.saturating_sub(now) <= allowance.time_to_earn(tolerated_bytes))
    }

    fn take(&mut self, debits: &[Debit], now: Duration) {
        if self.full_at.len() > MIN_SWEPT_BUCKETS.max(2 * self.kept) {
            self.full_at.retain(|_, full_at| *full_at > now);
            self.full_at.shrink_to_fit();
            self.kept = self.full_at.len();
        }

        for Debit { allowance, bytes, .. } in debits {
            let full_at = self.full_at.entry(*allowance).or_default();
            *full_at = now.max(*full_at).saturating_add(allowance.time_to_earn(*bytes));
        }
    }

    pub(super) fn refund(&mut self, debits: &[Debit]) {
        for Debit { allowance, bytes, .. } in debits {
            if let Some(full_at) = self.full_at.get_mut(allowance) {
                *full_at = full_at.saturating_sub(allowance.time_to_earn(*bytes));
            }
        }
    }
}

/// The result of charging a write to its rates.
#[derive(Default)]
pub(super) struct Metered {
    pub(super) debits: Vec<Debit>,
    /// The entries for [`Ledger::reserved`] that keep a second request with `ignore_value` waiting.
    pub(super) turns: Vec<(u64, Usage)>,
    /// The rates in warn mode that the write exceeds. They are not charged.
    pub(super) warnings: Vec<Refusal>,
}

impl Ledger {
    /// Takes all charges from their buckets, or none.
    pub(super) fn meter(&mut self, charges: &[Charge<'_>], pace: Pace) -> Result<Metered, Verdict> {
        let mut metered = Metered::default();
        for charge in charges {
            let rule = &self.accounts[charge.rule].rule;
            let rate = rule.write_rate.expect("only rules with a write rate are charged for history");
            let bytes = charge.cost.bytes;
            let burst_bytes = pace.max_request_bytes.max(rate);
            let common = Debit {
                allowance: Allowance { scope: charge.scope, bytes_per_second: rate, is_for_leases: false },
                bytes,
                tolerated_bytes: burst_bytes.saturating_add(bytes.min(burst_bytes)),
            };
            let leased = Debit {
                allowance: Allowance {
                    scope: charge.scope,
                    bytes_per_second: rate / LEASED_RATE_DIVISOR,
                    is_for_leases: true,
                },
                bytes,
                tolerated_bytes: LEASED_BURST_BYTES
                    .saturating_sub(bytes.saturating_mul(LEASED_RESERVE_FACTOR)),
            };
            let may_be_lock = charge.is_leased && bytes <= SMALL_LEASED_BYTES;

            if self.buckets.admits(&common, pace.now) {
                metered.debits.push(common);
            } else if may_be_lock && self.buckets.admits(&leased, pace.now) {
                metered.debits.extend([common, leased]);
            } else {
                let refusal = Refusal::new(rule, charge.key, Limit::WriteRate(rate));
                match rule.mode {
                    Mode::Enforce => return Err(Verdict::Refused(refusal)),
                    Mode::Warn => metered.warnings.push(refusal),
                }
            }

            if charge.keeps_value && rule.mode == Mode::Enforce {
                // A scope's ID is a keyed hash, so its complement is no other scope's.
                metered.turns.push((!charge.scope, Usage { keys: 1, bytes: 0 }));
            }
        }

        if metered.turns.iter().any(|(turn, _)| self.reserved.contains_key(turn)) {
            return Err(Verdict::Contended);
        }
        self.buckets.take(&metered.debits, pace.now);
        Ok(metered)
    }

    /// Charges each write rate that covers a put with what the put and a later deletion add to the history.
    pub(super) fn history_charges<'r>(&self, at: At<'_>, put: &'r pb::PutRequest, charges: &mut Charges<'r>) {
        let key = &put.key[..];
        let mut rules =
            self.covering(key).filter(|rule| self.accounts[*rule].rule.write_rate.is_some()).peekable();
        if rules.peek().is_none() {
            return;
        }

        let old =
            if put.ignore_value || put.ignore_lease { at.store.key_size(key, at.revision) } else { None };
        let record_bytes = match old {
            Some(old) if put.ignore_value => old.record_len,
            _ => (key.len() + put.value.len()) as u64,
        };
        let cost = Usage { keys: 0, bytes: PUT_OVERHEAD_BYTES + record_bytes + key.len() as u64 };
        let is_leased = put.lease != 0 || (put.ignore_lease && old.is_some_and(|old| old.leased));

        charges.extend(rules.map(|rule| Charge {
            is_leased,
            keeps_value: put.ignore_value,
            ..Charge::new(self, rule, key, cost)
        }));
    }
}

//! The state machine that tracks the keys this proxy has claimed and their cached values. It performs no I/O.
//!
//! Each key that is claimed or has an operation in progress has a slot. A cached value can be served only while the
//! claim is valid and no operation in progress could change the value. These rules ensure that:
//! - `cached` is set only while the key is claimed and no write through this proxy to the key is in progress.
//! - Anything that could change the value increments `changes`, so a read that started earlier is recognized as stale
//!   and is not cached.
//! - A claim is accepted only if it is newer than every event that ended a claim on that key, because the watch event
//!   that ends a claim can arrive before the response that granted it.
//! - A write with an unknown outcome permanently ends the claim under which it was made. The cluster can still apply
//!   the write at any later time, but only while no newer claim exists (see the guards in [`super::requests`]).

use std::collections::HashMap;
#[cfg(test)]
use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb as pb;
use tokio::time::Instant;

use super::requests::{Effect, Effects, Writes, lease_key};
use super::values::{self, KeyState};
use crate::grpc::cache::Span;

/// After another proxy has held or requested a key, this proxy waits this long before it tries to claim the key (take
/// exclusive ownership in order to cache it).
const BACKOFF: Duration = Duration::from_secs(2);
/// The maximum number of keys that this proxy claims, that is, owns exclusively in order to cache them.
const MAX_CLAIMS: usize = 65_536;
/// The maximum total size of the claims and their cached values.
const MAX_BYTES: usize = 64 << 20;

#[derive(Debug, Default)]
struct Slot {
    /// The create revision of the claim key (`<leasing prefix><key>`), which records that this proxy owns the key. 0 if
    /// this proxy does not own it.
    claim: i64,
    /// The number of bytes that the claim counts towards the size limit, not including its cached value.
    cost: usize,
    cached: Option<KeyState>,
    changes: u64,
    /// The number of reads in progress that are trying to claim this key for the proxy, so that its value can be
    /// cached.
    acquiring: u32,
    /// The number of writes in progress through this proxy.
    writers: u32,
    /// The number of claims on this key that are being released.
    releases: u32,
    /// Any claim on this key that was created at or before this revision is no longer valid. A late response that
    /// grants such a claim is ignored.
    ended_up_to: i64,
}

#[derive(Debug, Default)]
struct Totals {
    claims: usize,
    bytes: usize,
}

impl Slot {
    fn is_idle(&self) -> bool {
        self.claim == 0 && self.acquiring == 0 && self.writers == 0 && self.releases == 0
    }

    fn claim(&mut self, claim: i64, cost: usize, totals: &mut Totals) {
        totals.claims += usize::from(claim != 0);
        totals.claims -= usize::from(self.claim != 0);
        totals.bytes += cost;
        totals.bytes -= self.cost;
        (self.claim, self.cost) = (claim, cost);
    }

    fn set_cached(&mut self, cached: Option<KeyState>, totals: &mut Totals) {
        let cached = cached.map(values::detach);
        let bytes = |cached: &Option<KeyState>| cached.as_ref().map_or(0, values::bytes);
        totals.bytes += bytes(&cached);
        totals.bytes -= bytes(&self.cached);
        self.cached = cached;
    }

    /// Discards the cached value because an operation may change it.
    fn invalidate(&mut self, totals: &mut Totals) {
        self.changes += 1;
        self.set_cached(None, totals);
    }

    /// Gives up this proxy's claim on the key if the claim was created at or before revision `upto`. Also remembers
    /// `upto`, so that a late response cannot reinstate such a claim.
    fn end(&mut self, upto: i64, totals: &mut Totals) {
        self.ended_up_to = self.ended_up_to.max(upto);
        if self.claim <= self.ended_up_to {
            self.claim(0, 0, totals);
        }
        self.invalidate(totals);
    }
}

/// A request to give up this proxy's ownership of `key`. The claim key that records the ownership is deleted from the
/// cluster, but only if it was created before the revision `created_before`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Release {
    /// The lease of the session that owns the claim.
    pub(super) lease: i64,
    pub(super) key: Bytes,
    pub(super) created_before: i64,
}

/// The way in which a read is served.
#[derive(Debug)]
pub(super) enum Read {
    /// The response was built from the cached value.
    Cached(pb::RangeResponse),
    /// The value is not cached. The caller should read the key from the cluster and try to claim it, and must then pass
    /// the ticket and the outcome to [`Claims::acquired`].
    Claim(Ticket),
    /// The read must be forwarded to the cluster.
    Forward,
}

/// Identifies a read that is trying to claim its key, so that this proxy owns the key and can cache its value.
#[derive(Debug)]
pub(super) struct Ticket {
    pub(super) key: Bytes,
    pub(super) lease: i64,
    changes: u64,
}

/// The outcome of a read's attempt to claim a key (take exclusive ownership of it for caching).
#[derive(Debug)]
pub(super) enum Acquired {
    /// This proxy holds the claim. Contains the create revision of the claim key, the value of the claimed key, and the
    /// response header.
    Claimed(i64, KeyState, Option<pb::ResponseHeader>),
    /// The key could not be claimed. Contains the revision at which the attempt was made.
    Taken(i64),
    /// The request failed, for example because the database is full or permission was denied.
    Failed,
    /// The request's outcome is unknown, so the claim key may or may not exist in the cluster.
    Unknown,
}

/// The keys and ranges of a write in progress.
#[derive(Debug)]
pub(super) struct PendingWrite {
    keys: Vec<PendingKey>,
    ranges: Vec<(u64, Span)>,
}

#[derive(Debug)]
struct PendingKey {
    key: Bytes,
    claim: i64,
    changes: u64,
    before: Option<KeyState>,
}

impl PendingWrite {
    /// Returns the keys that the write changes. Each comes with the create revision of the claim that this proxy held
    /// on the key when the write began, or 0 if it held none.
    pub(super) fn claims(&self) -> impl Iterator<Item = (&Bytes, i64)> {
        self.keys.iter().map(|written| (&written.key, written.claim))
    }
}

/// The outcome of a write.
#[derive(Debug)]
pub(super) enum WriteOutcome {
    /// The write was applied. Contains the response header and the effects on single keys.
    Applied(Option<pb::ResponseHeader>, Effects),
    /// The write was not applied and never will be. Either another owner's claim on one of its keys blocked it, or the
    /// cluster rejected the request.
    Refused,
    /// The outcome is unknown, and the write may still be applied.
    Unknown,
}

/// All claims of this proxy, with their cached values.
#[derive(Debug)]
pub(super) struct Claims {
    prefix: Bytes,
    own: Span,
    slots: HashMap<Bytes, Slot>,
    totals: Totals,
    limits: Totals,
    /// The ranges with a write in progress.
    ranges: Vec<(u64, Span)>,
    next_range: u64,
    /// The keys that this proxy does not try to claim for now. Each maps to the start of its waiting time, which lasts
    /// [`BACKOFF`].
    backoff_since: HashMap<Bytes, Instant>,
    /// The lease to which all claims are attached, or 0 if there is no session.
    lease: i64,
    /// The earliest time at which the session's lease can expire.
    until: Option<Instant>,
    /// The response header with the highest revision seen so far.
    header: pb::ResponseHeader,
}

impl Claims {
    pub(super) fn new(prefix: &Bytes) -> Self {
        let (key, range_end) = client::internal::with_prefix(prefix.clone());
        Self {
            prefix: prefix.clone(),
            own: Span::new(&key, &range_end),
            slots: HashMap::new(),
            totals: Totals::default(),
            limits: Totals { claims: MAX_CLAIMS, bytes: MAX_BYTES },
            ranges: Vec::new(),
            next_range: 0,
            backoff_since: HashMap::new(),
            lease: 0,
            until: None,
            header: pb::ResponseHeader::default(),
        }
    }

    /// Starts a session with a new lease.
    pub(super) fn open(&mut self, lease: i64, until: Instant) {
        self.close();
        (self.lease, self.until) = (lease, Some(until));
    }

    /// Records that `lease` was renewed and is now valid until `until`. Does nothing if `lease` is no longer the lease
    /// of the current session.
    pub(super) fn extend(&mut self, lease: i64, until: Instant) {
        if lease != 0 && lease == self.lease {
            self.until = Some(until);
        }
    }

    /// Ends the session and all its claims.
    pub(super) fn close(&mut self) {
        (self.lease, self.until) = (0, None);
        let totals = &mut self.totals;
        self.slots.retain(|_, slot| {
            slot.end(slot.claim, totals);
            // Reset the state that guards against stale claims. Any claim keys left in the cluster are attached to the
            // old lease, so the next session cannot mistake them for its own.
            (slot.releases, slot.ended_up_to) = (0, 0);
            !slot.is_idle()
        });
    }

    /// Returns the session's lease, or 0 if there is no session.
    pub(super) fn lease(&self) -> i64 {
        self.lease
    }

    pub(super) fn until(&self) -> Option<Instant> {
        self.until
    }

    /// Returns the create revision of the claim on `key`, or 0 if there is no claim.
    pub(super) fn claim(&self, key: &[u8]) -> i64 {
        self.slots.get(key).map_or(0, |slot| slot.claim)
    }

    /// Removes expired backoff entries.
    pub(super) fn sweep(&mut self, now: Instant) {
        self.backoff_since.retain(|_, since| now < *since + BACKOFF);
    }

    fn is_live(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| now < until)
    }

    /// Returns whether a write to the range `span` affects `key`, or the claim key (`<leasing prefix><key>`) that
    /// records who owns `key`.
    fn touches(&self, span: &Span, key: &[u8]) -> bool {
        span.covers(key) || (span.overlaps(&self.own) && span.covers(&lease_key(&self.prefix, key)))
    }

    /// Decides how to serve a read.
    pub(super) fn read(&mut self, request: &pb::RangeRequest, now: Instant) -> Read {
        let key = &request.key;
        if !self.is_live(now) || !values::is_plain(request) || self.own.covers(key) {
            return Read::Forward;
        }
        if let Some(cached) = self.slots.get(key).and_then(|slot| slot.cached.as_ref()) {
            return Read::Cached(values::answer(cached, request, self.header));
        }
        let backs_off = self.backoff_since.get(key).is_some_and(|since| now < *since + BACKOFF);
        if request.serializable || backs_off || self.ranges.iter().any(|(_, span)| self.touches(span, key)) {
            return Read::Forward;
        }
        let slot = self.slots.entry(key.clone()).or_default();
        if slot.writers > 0 || slot.releases > 0 {
            return Read::Forward;
        }
        slot.acquiring += 1;
        Read::Claim(Ticket { key: key.clone(), lease: self.lease, changes: slot.changes })
    }

    /// Records the outcome of the attempt to claim the ticket's key. Returns the claims that must now be released, for
    /// example to stay within the limits on their number and size.
    pub(super) fn acquired(&mut self, ticket: &Ticket, outcome: Acquired, now: Instant) -> Vec<Release> {
        let key = &ticket.key;
        let covered = self.ranges.iter().any(|(_, span)| self.touches(span, key));
        let Some(slot) = self.slots.get_mut(key) else { return Vec::new() };
        let mut releases = Vec::new();
        slot.acquiring -= 1;
        match outcome {
            Acquired::Claimed(claim, cached, header) => {
                if ticket.lease == self.lease && claim > slot.ended_up_to && claim >= slot.claim {
                    slot.claim(claim, key.len() + size_of::<Slot>(), &mut self.totals);
                    let is_current = slot.changes == ticket.changes && slot.writers == 0 && !covered;
                    let is_of_use = values::is_cacheable(&cached);
                    if is_current && is_of_use {
                        slot.set_cached(Some(cached), &mut self.totals);
                    }
                    self.record_header(header);
                    if !is_of_use {
                        // This proxy now owns the key but cannot cache its value, so it releases the key and waits
                        // before claiming it again. Without the wait, every read would claim the key, and each claim is
                        // a write to the cluster.
                        self.backoff_since.insert(key.clone(), now);
                        releases.extend(self.release(key));
                    }
                }
            }
            Acquired::Taken(revision) => {
                slot.end(revision, &mut self.totals);
                self.backoff_since.insert(key.clone(), now);
            }
            Acquired::Failed => drop(self.backoff_since.insert(key.clone(), now)),
            Acquired::Unknown => {}
        }
        releases.extend(self.evict(key));
        self.remove_if_idle(key);
        releases
    }

    /// Gives up claimed keys, in arbitrary order, until their number and total size are within the limits. `newest`,
    /// the key that was just claimed, is given up last. Returns the claims to release in the cluster.
    fn evict(&mut self, newest: &Bytes) -> Vec<Release> {
        let mut releases = Vec::new();
        while self.totals.claims > self.limits.claims || self.totals.bytes > self.limits.bytes {
            let is_other = |(key, slot): &(&Bytes, &Slot)| slot.claim > 0 && *key != newest;
            let victim = self.slots.iter().find(is_other).map_or(newest, |(key, _)| key).clone();
            match self.release(&victim) {
                Some(released) => releases.push(released),
                None => break,
            }
        }
        releases
    }

    fn release(&mut self, key: &Bytes) -> Option<Release> {
        let slot = self.slots.get_mut(key).filter(|slot| slot.claim > 0)?;
        let claim = slot.claim;
        slot.end(claim, &mut self.totals);
        slot.releases += 1;
        Some(Release { lease: self.lease, key: key.clone(), created_before: claim + 1 })
    }

    /// Registers a write that is about to start. The result must be passed to [`Claims::end`].
    pub(super) fn begin(&mut self, writes: &Writes) -> PendingWrite {
        let mut written = PendingWrite { keys: Vec::new(), ranges: Vec::new() };
        for key in &writes.keys {
            let slot = self.slots.entry(key.clone()).or_default();
            slot.writers += 1;
            let before = slot.cached.clone();
            slot.invalidate(&mut self.totals);
            let (claim, changes) = (slot.claim, slot.changes);
            written.keys.push(PendingKey { key: key.clone(), claim, changes, before });
        }
        for span in &writes.ranges {
            self.next_range += 1;
            written.ranges.push((self.next_range, span.clone()));
            self.ranges.push((self.next_range, span.clone()));
            for key in self.touched(span) {
                self.slots.entry(key).and_modify(|slot| slot.invalidate(&mut self.totals));
            }
        }
        written
    }

    fn touched(&self, span: &Span) -> Vec<Bytes> {
        self.slots.keys().filter(|key| self.touches(span, key)).cloned().collect()
    }

    /// Records the outcome of a write. Returns the claims that must be released as a result.
    pub(super) fn end(&mut self, written: PendingWrite, mut ended: WriteOutcome) -> Vec<Release> {
        let mut releases = Vec::new();
        if let WriteOutcome::Applied(header, _) = &ended {
            self.record_header(*header);
        }
        let revision = match &ended {
            WriteOutcome::Applied(Some(header), _) => header.revision,
            _ => 0,
        };
        for PendingKey { key, claim, changes, before } in written.keys {
            let Some(slot) = self.slots.get_mut(&key) else { continue };
            slot.writers -= 1;
            match &mut ended {
                WriteOutcome::Applied(_, effects) => {
                    let effect = effects.remove(&key).unwrap_or(Effect::None);
                    if claim != 0 && slot.claim == claim && slot.changes == changes && slot.writers == 0 {
                        let cached = before.and_then(|before| effect.on(before, revision));
                        slot.set_cached(cached, &mut self.totals);
                        releases.extend(self.evict(&key));
                    }
                }
                WriteOutcome::Refused => {}
                WriteOutcome::Unknown => releases.extend(self.release(&key)),
            }
            self.remove_if_idle(&key);
        }
        for (number, span) in written.ranges {
            self.ranges.retain(|(other, _)| *other != number);
            for key in self.touched(&span) {
                let Some(slot) = self.slots.get_mut(&key) else { continue };
                slot.invalidate(&mut self.totals);
                let of_claim = lease_key(&self.prefix, &key);
                match &ended {
                    // The write deleted a range that includes the claim key, so this proxy no longer owns the key.
                    WriteOutcome::Applied(..) if span.covers(&of_claim) => {
                        slot.end(revision - 1, &mut self.totals)
                    }
                    WriteOutcome::Applied(..) | WriteOutcome::Refused => {}
                    WriteOutcome::Unknown => releases.extend(self.release(&key)),
                }
                self.remove_if_idle(&key);
            }
        }
        releases
    }

    /// Handles another proxy's request, made at `revision`, that this proxy give up its ownership of `key`. Returns the
    /// `Release` that deletes the claim key in the cluster. Returns `None` if this proxy's claim is newer than the
    /// request.
    pub(super) fn revoked(&mut self, key: &Bytes, revision: i64, now: Instant) -> Option<Release> {
        self.backoff_since.insert(key.clone(), now);
        let slot = self.slots.entry(key.clone()).or_default();
        if slot.claim > revision {
            return None;
        }
        slot.end(revision, &mut self.totals);
        slot.releases += 1;
        Some(Release { lease: self.lease, key: key.clone(), created_before: revision })
    }

    /// Records that this proxy no longer owns `key`, because the claim key that recorded the ownership was deleted or
    /// overwritten at `revision`.
    pub(super) fn lost(&mut self, key: &Bytes, revision: i64) {
        if let Some(slot) = self.slots.get_mut(key) {
            slot.end(revision - 1, &mut self.totals);
            self.remove_if_idle(key);
        }
    }

    /// Records that a claim has been released in the cluster.
    pub(super) fn released(&mut self, key: &Bytes) {
        if let Some(slot) = self.slots.get_mut(key) {
            slot.releases = slot.releases.saturating_sub(1);
            self.remove_if_idle(key);
        }
    }

    /// Evaluates a transaction locally, if all keys that it needs are cached and the selected branch is read-only.
    pub(super) fn evaluate(&self, txn: &pb::TxnRequest, now: Instant) -> Option<pb::TxnResponse> {
        if !self.is_live(now) {
            return None;
        }
        let cached = |key: &Bytes| self.slots.get(key)?.cached.as_ref();
        values::evaluate(txn, self.header, cached)
    }

    fn record_header(&mut self, header: Option<pb::ResponseHeader>) {
        if let Some(header) = header.filter(|header| header.revision > self.header.revision) {
            self.header = header;
        }
    }

    fn remove_if_idle(&mut self, key: &Bytes) {
        if self.slots.get(key).is_some_and(Slot::is_idle) {
            self.slots.remove(key);
        }
    }

    /// Returns the claimed keys.
    #[cfg(test)]
    pub(super) fn held(&self) -> HashSet<Bytes> {
        let claimed = self.slots.iter().filter(|(_, slot)| slot.claim > 0);
        claimed.map(|(key, _)| key.clone()).collect()
    }
}

#[cfg(test)]
#[path = "claims_tests.rs"]
mod tests;

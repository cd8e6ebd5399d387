//! The oracle, which records the history of a run and checks these invariants as events happen:
//!
//! - Raft: each term has at most one leader, and each member votes at most once per term, even across crashes. All logs
//!   agree on the content and the predecessor of each (index, term). A new leader has every entry that was ever
//!   applied. All members apply the same entry at an index, with the same outcome.
//! - Key-value store: the history consists of the events produced by the first member to apply each entry. These events
//!   must match a naive model of revisions and versions, and every other member must produce the same events.
//! - Requests: each request ID is applied at most once, and every response to a client agrees with the history.
//! - Leases: no lease expires early.
//! - Space recovery (automatic compaction near the quota) compacts only if the settings of every member allow it, and
//!   only what the retention of every member has released.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mvcc::{EventKind, RevisionEvents};
use prost::Message;
use proto::{etcdserverpb as pb, mvccpb, raftpb};
use server::compactor::Retention;
use server::space::{Recovery, Settings};
use types::{Entry, EntryKind, KeyRange};

use crate::profile::{MAX_DRIFT, SECOND};
use crate::trace::{digest, mix};

/// The result of a check. The error describes the violation.
pub(crate) type CheckResult = Result<(), String>;

/// A change of one key in the history.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Change {
    pub(crate) key: Bytes,
    /// The new state of the key, or `None` if it was deleted.
    pub(crate) value: Option<mvccpb::KeyValue>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct AppliedEntry {
    term: u64,
    content: u64,
    outcome: u64,
    /// The term of the member that applied the entry first. The entry was committed in this term or earlier.
    committed_by: u64,
    /// The current and the compacted revision after the entry was applied.
    revision: i64,
    compacted: i64,
}

/// The state of the store after an entry was applied.
#[derive(Clone, Debug)]
pub(crate) struct StoreState {
    pub(crate) revision: i64,
    compacted: i64,
    /// The ID and TTL of each lease.
    leases: Vec<(i64, u64)>,
}

/// What the oracle knows about a lease, from the responses to its client and from the applied entries.
#[derive(Debug, Default)]
struct Lease {
    ttl: u64,
    /// The index of the entry that granted the lease.
    granted_index: u64,
    /// The time at which the client sent the latest grant or renewal that was acknowledged.
    confirmed: u64,
    /// The time at which the lease was revoked because it had expired.
    expired_at: Option<u64>,
    /// The index of the entry that revoked the lease.
    revoked_index: Option<u64>,
}

/// The history of a run, against which everything is checked.
#[derive(Debug, Default)]
pub(crate) struct Oracle {
    /// After a restore, the index that precedes the first new entry of the Raft log.
    base: u64,
    entries: BTreeMap<u64, AppliedEntry>,
    leaders: BTreeMap<u64, u64>,
    /// When the leader of each term committed its first entry. It starts the lease timers no earlier.
    pub(crate) takeovers: BTreeMap<u64, u64>,
    votes: BTreeMap<(u64, u64), u64>,
    log: BTreeMap<(u64, u64), (u64, u64)>,
    requests: BTreeSet<u64>,
    /// The requests that were withdrawn before their member had a leader.
    pub(crate) withdrawn: BTreeSet<u64>,
    written: BTreeMap<(Bytes, Bytes), i64>,
    history: BTreeMap<i64, Vec<Change>>,
    keys: BTreeMap<Bytes, Vec<(i64, Option<mvccpb::KeyValue>)>>,
    pub(crate) current: i64,
    /// The latest compacted revision.
    pub(crate) compacted: i64,
    /// The highest revision that any client or watcher has observed.
    pub(crate) observed: i64,
    hashes: BTreeMap<(i64, i64), (u32, usize)>,
    leases: BTreeMap<i64, Lease>,
    /// The request IDs of revocations that a lessor proposed for expired leases.
    pub(crate) expiries: BTreeSet<u64>,
    /// For each removed member, the index of the entry that removed it.
    pub(crate) removals: BTreeMap<u64, u64>,
    /// The index of the last membership change.
    pub(crate) last_membership_change: u64,
    /// The index of the last entry that set the cluster version.
    pub(crate) last_version_change: u64,
    /// The time and the size of each forward clock jump.
    pub(crate) jumps: Vec<(u64, u64)>,
    /// The time at which each revision was first applied.
    revision_times: BTreeMap<i64, u64>,
}

impl Oracle {
    pub(crate) fn new() -> Self {
        Self { current: 1, compacted: -1, observed: 1, ..Self::default() }
    }

    /// Returns the highest index that any member has applied.
    pub(crate) fn last_applied(&self) -> u64 {
        self.entries.last_key_value().map_or(self.base, |(index, _)| *index)
    }

    // Backups

    /// Returns the state that a backup taken after this entry must contain, or `None` if no member has applied the
    /// entry.
    pub(crate) fn state_after(&self, index: u64) -> Option<StoreState> {
        let entry = self.entries.get(&index)?;
        let lived = |lease: &Lease| {
            lease.granted_index <= index
                && lease.revoked_index.is_none_or(|revoked_index| revoked_index > index)
        };
        let leases = self.leases.iter().filter(|(_, lease)| lived(lease));
        Some(StoreState {
            revision: entry.revision,
            compacted: entry.compacted,
            leases: leases.map(|(id, lease)| (*id, lease.ttl)).collect(),
        })
    }

    /// Rolls the history back to a backup that was restored into a cluster of `members` members. If `bump` is positive,
    /// the revision is raised by that much and all older revisions are compacted. Writes made after the backup are
    /// forgotten.
    pub(crate) fn restored(&mut self, state: &StoreState, members: u64, bump: i64) {
        let StoreState { revision: kept, compacted, leases } = state;
        self.keys.values_mut().for_each(|versions| versions.retain(|(revision, _)| revision <= kept));
        self.takeovers.clear();
        self.history.split_off(&(kept + 1));
        self.revision_times.split_off(&(kept + 1));
        self.written.retain(|_, revision| *revision <= *kept);
        self.leases = leases.iter().map(|(id, ttl)| (*id, Lease { ttl: *ttl, ..Lease::default() })).collect();
        // If the backup has no keys, etcdutl adds the bump to revision 0, although an empty store is at revision 1.
        // Upstream's etcdutl does the same.
        let is_empty = *kept == 1 && bump > 0;
        self.current = kept + bump - i64::from(is_empty);
        self.compacted = if bump > 0 { self.current } else { *compacted };
        self.observed = self.observed.min(self.current);
        self.base = members;
        self.entries.clear();
        self.log.clear();
        self.leaders.clear();
        self.votes.clear();
        self.removals.clear();
        (self.last_membership_change, self.last_version_change) = (0, 0);
        self.hashes.clear();
    }

    // Raft

    /// Checks a member that has just become the leader.
    pub(crate) fn leads(
        &mut self,
        id: u64,
        term: u64,
        last: u64,
        term_of: impl Fn(u64) -> Option<u64>,
    ) -> CheckResult {
        let leader = *self.leaders.entry(term).or_insert(id);
        if leader != id {
            return Err(format!("two leaders in term {term}: {leader:x} and {id:x}"));
        }
        let newest = self.last_applied();
        // The leader must have every entry that was committed before its term. Entries from later terms are exempt,
        // because delayed votes can elect a leader for a term that is already outdated.
        for (index, entry) in self.entries.iter().rev().filter(|(_, entry)| entry.committed_by < term) {
            if last < *index {
                return Err(format!(
                    "leader {id:x} of term {term} has a log that ends at {last}, but entry {newest} was applied"
                ));
            }
            match term_of(*index) {
                Some(held) if held != entry.term => {
                    return Err(format!(
                        "leader {id:x} of term {term} has term {held} at index {index}, but term {} was applied",
                        entry.term
                    ));
                }
                Some(_) => {}
                None => break,
            }
        }
        Ok(())
    }

    /// Records a vote, and checks that the member has not voted for another candidate in this term.
    pub(crate) fn votes(&mut self, id: u64, term: u64, candidate: u64) -> CheckResult {
        let given = *self.votes.entry((id, term)).or_insert(candidate);
        if given == candidate {
            return Ok(());
        }
        Err(format!("{id:x} voted twice in term {term}: for {given:x} and {candidate:x}"))
    }

    /// Forgets a member's votes in the terms after `term`, because its WAL was replaced. None of those candidates can
    /// still win, which [`Oracle::leads`] checks.
    pub(crate) fn forget_votes(&mut self, id: u64, term: u64) {
        self.votes.retain(|(voter, voted_in), _| *voter != id || *voted_in <= term);
    }

    /// Checks an entry that a member has made durable. `previous` is the term of the preceding entry.
    pub(crate) fn logged(&mut self, entry: &Entry, previous: u64) -> CheckResult {
        let fingerprint = (mix(digest(&entry.data), entry.kind as u64), previous);
        let known = *self.log.entry((entry.index, entry.term)).or_insert(fingerprint);
        if known == fingerprint {
            return Ok(());
        }
        Err(format!(
            "Raft logs differ at index {} term {}: the content hashes are {:x} and {:x}, and the preceding terms are {} and {}",
            entry.index, entry.term, known.0, fingerprint.0, known.1, fingerprint.1
        ))
    }

    /// Checks an entry that a member has applied. `replayed` means that the member skipped the entry, because its
    /// database already contained the result.
    pub(crate) fn applied(
        &mut self,
        entry: &Entry,
        ok: bool,
        revision: i64,
        events: Option<&RevisionEvents>,
        replayed: bool,
        (now, member_term): (u64, u64),
    ) -> CheckResult {
        let mut outcome = mix(mix(u64::from(ok), revision as u64), 7);
        for event in events.iter().flat_map(|events| &events.events) {
            let at = mix(event.revision.main as u64, event.revision.sub as u64);
            outcome = mix(mix(outcome, at), mix(digest(&event.key), digest(&event.record)));
        }
        let applied = AppliedEntry {
            term: entry.term,
            content: mix(digest(&entry.data), entry.kind as u64),
            outcome,
            committed_by: member_term,
            revision,
            compacted: 0,
        };
        if let Some(known) = self.entries.get(&entry.index) {
            if (known.term, known.content) != (applied.term, applied.content) {
                return Err(format!(
                    "different entries were applied at index {}: term {} and term {}",
                    entry.index, known.term, applied.term
                ));
            }
            if known.outcome != outcome && !replayed {
                return Err(format!(
                    "entry {} had different outcomes on two members (revision {revision} on the second)",
                    entry.index
                ));
            }
            return Ok(());
        }
        let newest = self.last_applied();
        if entry.index != newest + 1 {
            return Err(format!("index {} was applied out of order, directly after {newest}", entry.index));
        }
        if replayed {
            return Err(format!(
                "index {} was skipped as already applied, but no member applied it",
                entry.index
            ));
        }
        self.entries.insert(entry.index, applied);
        if let Some(events) = events {
            self.record(events)?;
            self.revision_times.insert(events.main, now);
        }
        if revision != self.current {
            return Err(format!("index {}: revision {revision}, expected {}", entry.index, self.current));
        }
        if entry.kind == EntryKind::ConfChange && ok {
            self.last_membership_change = entry.index;
            let change = raftpb::ConfChange::decode(entry.data.clone())
                .map_err(|error| format!("index {}: {error}", entry.index))?;
            if change.r#type() == raftpb::ConfChangeType::ConfChangeRemoveNode {
                self.removals.insert(change.node_id(), entry.index);
            }
        }
        if entry.kind == EntryKind::Normal && !entry.data.is_empty() {
            self.follow_request(entry, ok, now)?;
        }
        if let Some(applied) = self.entries.get_mut(&entry.index) {
            applied.compacted = self.compacted;
        }
        Ok(())
    }

    /// Checks the events of a revision against a naive model, and adds them to the history.
    fn record(&mut self, revision: &RevisionEvents) -> CheckResult {
        let main = revision.main;
        if main != self.current + 1 {
            return Err(format!("revision {main} follows {}", self.current));
        }
        self.current = main;
        let mut changes = Vec::new();
        for event in &revision.events {
            let versions = self.keys.entry(event.key.clone()).or_default();
            let before = versions.last().and_then(|(_, value)| value.as_ref());
            let value = match event.kind {
                EventKind::Delete if before.is_none() => {
                    return Err(format!("revision {main} deletes {:?}, which did not exist", event.key));
                }
                EventKind::Delete => None,
                EventKind::Put => {
                    let value = mvccpb::KeyValue::decode(event.record.clone())
                        .map_err(|error| format!("event of revision {main}: {error}"))?;
                    let created = before.map_or(main, |before| before.create_revision);
                    let version = before.map_or(1, |before| before.version + 1);
                    let stamp = (value.create_revision, value.version, value.mod_revision);
                    if value.key != event.key || stamp != (created, version, main) {
                        return Err(format!(
                            "revision {main} has a wrong record for {:?}: {value:?}",
                            event.key
                        ));
                    }
                    let written = (value.key.clone(), value.value.clone());
                    if let Some(first) = self.written.insert(written, main) {
                        return Err(format!("{:?} was written twice: at {first} and {main}", value.value));
                    }
                    Some(value)
                }
            };
            versions.push((main, value.clone()));
            changes.push(Change { key: event.key.clone(), value });
        }
        self.history.insert(main, changes);
        Ok(())
    }

    fn follow_request(&mut self, entry: &Entry, ok: bool, now: u64) -> CheckResult {
        let request = pb::InternalRaftRequest::decode(entry.data.clone())
            .map_err(|error| format!("index {}: {error}", entry.index))?;
        if request.cluster_version_set.is_some() {
            self.last_version_change = entry.index;
        }
        let id = request.header.as_ref().map_or(0, |header| header.id);
        if !self.requests.insert(id) {
            return Err(format!(
                "request {id:x} was applied twice, the second time at index {}",
                entry.index
            ));
        }
        if self.withdrawn.contains(&id) {
            return Err(format!(
                "request {id:x} was withdrawn in time, but applied at index {}",
                entry.index
            ));
        }
        if !ok {
            return Ok(());
        }
        if let Some(compaction) = &request.compaction {
            self.compacted = self.compacted.max(compaction.revision);
        }
        if let Some(grant) = &request.lease_grant {
            let lease = Lease { ttl: grant.ttl as u64, granted_index: entry.index, ..Lease::default() };
            self.leases.insert(grant.id, lease);
        }
        if let Some(revoke) = &request.lease_revoke {
            let expired = self.expiries.contains(&id);
            let Some(lease) = self.leases.get_mut(&revoke.id) else {
                return Err(format!("lease {} was revoked but never granted", revoke.id));
            };
            lease.revoked_index = Some(entry.index);
            let holds = |kv: &mvccpb::KeyValue| kv.lease == revoke.id;
            let left =
                self.keys.values().filter_map(|versions| versions.last()?.1.as_ref()).find(|kv| holds(kv));
            if let Some(kv) = left {
                return Err(format!(
                    "lease {} was revoked, but its key {:?} still exists",
                    revoke.id, kv.key
                ));
            }
            lease.expired_at = expired.then_some(now);
            return self.check_lease_expiry(revoke.id);
        }
        Ok(())
    }

    // Leases

    /// Records that a grant or renewal, which the client sent at time `sent_at`, was acknowledged.
    pub(crate) fn lease_confirmed(&mut self, id: i64, sent_at: u64) -> CheckResult {
        let Some(lease) = self.leases.get_mut(&id) else {
            return Err(format!("lease {id} was acknowledged but never granted"));
        };
        lease.confirmed = lease.confirmed.max(sent_at);
        self.check_lease_expiry(id)
    }

    fn check_lease_expiry(&self, id: i64) -> CheckResult {
        let Some(lease) = self.leases.get(&id) else { return Ok(()) };
        let Some(end) = lease.expired_at else { return Ok(()) };
        let within = |time: &u64| (lease.confirmed..=end).contains(time);
        let jumped: u64 = self.jumps.iter().filter(|(time, _)| within(time)).map(|(_, by)| by).sum();
        // On a node whose clock runs fast, the lease may expire slightly earlier.
        let ttl = lease.ttl * (SECOND - MAX_DRIFT);
        if lease.confirmed > 0 && end + jumped < lease.confirmed + ttl {
            return Err(format!(
                "lease {id} expired early: its TTL is {} s, it was renewed at {} ms and expired at {} ms",
                lease.ttl,
                lease.confirmed / 1000,
                end / 1000
            ));
        }
        Ok(())
    }

    /// Returns when the first successor of the leader of `term` took over the leases.
    pub(crate) fn takeover_after(&self, term: u64) -> Option<u64> {
        self.takeovers.range(term + 1..).map(|(_, time)| *time).min()
    }

    pub(crate) fn was_revoked_by_client(&self, id: i64) -> bool {
        self.leases.get(&id).is_some_and(|lease| lease.revoked_index.is_some() && lease.expired_at.is_none())
    }

    pub(crate) fn live_leases(&self) -> Vec<i64> {
        self.leases.iter().filter(|(_, lease)| lease.revoked_index.is_none()).map(|(id, _)| *id).collect()
    }

    // Space recovery

    /// Checks that one member's `settings` allow a compaction to `revision`, which space recovery has proposed.
    pub(crate) fn recovers_space(&self, revision: i64, settings: Settings, now: u64) -> CheckResult {
        if settings.recovery == Recovery::Off {
            return Err(format!("that member has {settings:?}"));
        }
        let is_kept = match settings.retention {
            None => false,
            Some(Retention::Revisions(count)) => self.current - revision >= count,
            Some(Retention::Period(period)) => self.revision_times.get(&revision).is_none_or(|written| {
                let jumped: u64 =
                    self.jumps.iter().filter(|(time, _)| time >= written).map(|(_, by)| by).sum();
                now - written + jumped >= period.as_secs() * (SECOND - MAX_DRIFT)
            }),
        };
        match is_kept {
            true => Ok(()),
            false => Err(format!(
                "that member retains {:?}, and the current revision is {}",
                settings.retention, self.current
            )),
        }
    }

    // Queries for clients and watchers

    /// Records that a client or watcher has observed this revision, which must exist.
    pub(crate) fn saw(&mut self, revision: i64) -> CheckResult {
        if revision > self.current {
            return Err(format!("a client saw revision {revision}, but the latest is {}", self.current));
        }
        self.observed = self.observed.max(revision);
        Ok(())
    }

    /// Returns the changes made by a revision.
    pub(crate) fn changes(&self, revision: i64) -> &[Change] {
        self.history.get(&revision).map_or(&[], Vec::as_slice)
    }

    /// Returns the changes to a key range in the revisions `from..=to`.
    pub(crate) fn changes_in<'a>(
        &'a self,
        range: &'a KeyRange,
        from: i64,
        to: i64,
    ) -> impl Iterator<Item = (i64, &'a Change)> {
        self.history
            .range(from..)
            .take_while(move |(revision, _)| **revision <= to)
            .flat_map(|(revision, changes)| changes.iter().map(move |change| (*revision, change)))
            .filter(|(_, change)| range.contains(&change.key))
    }

    /// Returns the keys in a range at a revision.
    pub(crate) fn state_at(&self, range: &KeyRange, revision: i64) -> Vec<&mvccpb::KeyValue> {
        let at = |versions: &'_ Vec<(i64, Option<mvccpb::KeyValue>)>| {
            let after = versions.partition_point(|(changed, _)| *changed <= revision);
            after.checked_sub(1)
        };
        self.keys
            .iter()
            .filter(|(key, _)| range.contains(key))
            .filter_map(|(_, versions)| versions[at(versions)?].1.as_ref())
            .collect()
    }

    /// Returns the state of a key at a revision.
    pub(crate) fn key_at(&self, key: &Bytes, revision: i64) -> Option<&mvccpb::KeyValue> {
        self.state_at(&KeyRange::Single(key.clone()), revision).first().copied()
    }

    /// Returns the revision at which this value was written to this key.
    pub(crate) fn written_at(&self, key: &Bytes, value: &Bytes) -> Option<i64> {
        self.written.get(&(key.clone(), value.clone())).copied()
    }

    // Hashes

    /// Checks a member's KV hash against the hashes that other members reported for the same revisions.
    pub(crate) fn hashed(&mut self, slot: usize, hash: mvcc::HashKv) -> CheckResult {
        let at = (hash.hash_revision, hash.compact_revision);
        let (known, by) = *self.hashes.entry(at).or_insert((hash.hash, slot));
        if known == hash.hash {
            return Ok(());
        }
        Err(format!(
            "hashes differ at revision {} compacted at {}: {known:08x} on n{by}, {:08x} on n{slot}",
            at.0, at.1, hash.hash
        ))
    }
}

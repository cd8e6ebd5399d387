//! Simulated clients, which send requests and check each response against the history.
//!
//! The revision in a response header places the request in the total order of writes, and the checks rely on it:
//! - A write must be in the history at that revision, after every revision that was observed before the request was
//!   sent.
//! - A read must return the state at its revision.
//! - A linearizable read must not be older than any revision that was observed before the request was sent.
//!
//! Because all members share one history, these checks amount to linearizability. A request that gets no response may
//! have taken effect once, or not at all.

use std::collections::BTreeMap;

use apply::Reply;
use bytes::Bytes;
use env::Random;
use proto::etcdserverpb as pb;
use proto::mvccpb::KeyValue;
use types::{KeyRange, LeaseId};

use crate::context::{Context, Event};
use crate::node::{Answer, Body, Request};
use crate::oracle::CheckResult;
use crate::prefix_quotas;
use crate::profile::{MS, SECOND};
use crate::random::Draw;

/// Returns the workload's key with this number.
pub(crate) fn key(number: u64) -> Bytes {
    format!("k{number:02}").into()
}

/// Extra time to keep sending requests, for a client that has had no response since the faults stopped. The cluster may
/// lack a quorum until the last crashed member has restarted.
const GRACE_PERIOD: u64 = 5 * SECOND;

/// A client with at most one request in flight.
pub(crate) struct Client {
    number: usize,
    /// Whether this client grants leases and attaches keys to them.
    leases: bool,
    node: usize,
    ops: u64,
    pending: Option<Pending>,
    /// The latest modification revision that this client has seen for each key.
    seen: BTreeMap<Bytes, i64>,
    lease: Option<HeldLease>,
    /// A lease whose revocation was just acknowledged. The next request tries to renew it.
    revoked: Option<i64>,
    granted: i64,
    /// The keys and values of rejected writes.
    refused: Vec<(Bytes, Bytes)>,
    /// The number of responses since the faults stopped.
    pub(crate) answers_after_faults: u64,
}

#[derive(Clone, Copy, Debug)]
struct HeldLease {
    id: i64,
    ttl: u64,
    /// Whether the client stops renewing the lease and lets it expire.
    abandoned: bool,
}

struct Pending {
    op: u64,
    sent_at: u64,
    /// The highest revision that any client had observed when the request was sent.
    observed_at_send: i64,
    operation: Op,
}

enum Op {
    Put { key: Bytes, value: Bytes, lease: i64 },
    Delete { range: KeyRange },
    Swap { key: Bytes, value: Bytes, expected: i64 },
    MultiPut { puts: Vec<(Bytes, Bytes)>, deleted_key: Bytes },
    Range { range: KeyRange, revision: i64, serializable: bool },
    Compact { revision: i64 },
    Grant { id: i64, ttl: u64 },
    Revoke { id: i64 },
    KeepAlive { id: i64 },
    KeepAliveRevoked { id: i64 },
}

impl Client {
    pub(crate) fn new(number: usize, leases: bool) -> Self {
        Self {
            number,
            leases,
            node: number,
            ops: 0,
            pending: None,
            seen: BTreeMap::new(),
            lease: None,
            revoked: None,
            granted: 0,
            refused: Vec::new(),
            answers_after_faults: 0,
        }
    }

    /// Forgets what this client has seen, because the restored cluster may no longer have that data.
    pub(crate) fn reset_after_restore(&mut self, ctx: &mut Context) {
        self.seen.clear();
        self.lease = None;
        if self.pending.take().is_some() {
            self.schedule_next(ctx, 0);
        }
    }

    /// Sends the next request to one of the members.
    pub(crate) fn act(&mut self, ctx: &mut Context, endpoints: &[usize]) {
        let grace = if self.answers_after_faults == 0 { GRACE_PERIOD } else { 0 };
        if self.pending.is_some() || ctx.now >= ctx.profile.clients_until + grace || endpoints.is_empty() {
            return;
        }
        self.ops += 1;
        if ctx.random.percent(3) {
            self.node = ctx.random.below(endpoints.len() as u64) as usize;
        }
        let operation = if self.leases { self.draw_lease_op(ctx) } else { self.draw_op(ctx) };
        let body = body(&operation);
        // Renewals keep a client on the leader. Another member can acknowledge a revocation before the leader applies it.
        let detour = usize::from(ctx.profile.early_renewals && matches!(operation, Op::Revoke { .. }));
        let (op, slot) = (self.ops, endpoints[self.node.wrapping_add(detour) % endpoints.len()]);
        ctx.note("ask", &[self.number as u64, op, slot as u64], || {
            format!("c{} #{op} n{slot} {body:?}", self.number)
        });
        self.pending =
            Some(Pending { op, sent_at: ctx.now, observed_at_send: ctx.oracle.observed, operation });
        let client = self.number;
        let delay = ctx.draw(ctx.profile.latency);
        let timeout = ctx.random.between(SECOND, 3 * SECOND);
        let deadline = ctx.now + timeout;
        ctx.after(delay, Event::Request { slot, request: Request { client, op, deadline, body } });
        ctx.after(timeout, Event::Timeout { client, op });
    }

    fn value(&self) -> Bytes {
        format!("c{}-{}", self.number, self.ops).into()
    }

    fn draw_op(&mut self, ctx: &mut Context) -> Op {
        if ctx.profile.prefix_quotas && ctx.random.percent(30) {
            return self.draw_quota_op(ctx);
        }
        let keys = ctx.profile.keys;
        let some_key = key(ctx.random.below(keys));
        let observed = ctx.oracle.observed;
        match ctx.random.weighted(&[35, 15, 8, 18, 8, 4, 5, 7, ctx.profile.compaction_weight]) {
            0 => Op::Put { key: some_key, value: self.value(), lease: 0 },
            1 => {
                let expected = self.seen.get(&some_key).copied().unwrap_or(0);
                Op::Swap { key: some_key, value: self.value(), expected }
            }
            2 => {
                let other = key(ctx.random.below(keys));
                let puts = match other == some_key {
                    true => vec![(some_key, self.value())],
                    false => vec![(some_key, self.value()), (other, self.value())],
                };
                Op::MultiPut { puts, deleted_key: "g".into() }
            }
            3 => Op::Range { range: KeyRange::Single(some_key), revision: 0, serializable: false },
            4 => Op::Range { range: everything(), revision: 0, serializable: ctx.random.percent(40) },
            5 => {
                let revision = (observed - ctx.random.below(20) as i64).max(1);
                Op::Range { range: everything(), revision, serializable: ctx.random.percent(50) }
            }
            6 => Op::Put { key: "g".into(), value: self.value(), lease: 0 },
            7 => {
                let range = match ctx.random.percent(70) {
                    true => KeyRange::Single(some_key),
                    false => KeyRange::Span(some_key, key(keys)),
                };
                Op::Delete { range }
            }
            _ => Op::Compact { revision: (observed - ctx.random.below(30) as i64).max(1) },
        }
    }

    /// Changes a prefix quota rule, or keys that per-child rules group.
    fn draw_quota_op(&self, ctx: &mut Context) -> Op {
        let random = &mut ctx.random;
        let (key, other) = (prefix_quotas::draw_key(random), prefix_quotas::draw_key(random));
        match random.weighted(&[6, 1, 2, 1, 20, 6, 4]) {
            0 => {
                let value = prefix_quotas::draw_rule_value(random, self.ops * 100 + self.number as u64);
                Op::Put { key: prefix_quotas::draw_rule_key(random), value, lease: 0 }
            }
            1 => Op::Put { key: prefix_quotas::draw_rule_key(random), value: self.value(), lease: 0 },
            2 => Op::Delete { range: KeyRange::Single(prefix_quotas::draw_rule_key(random)) },
            3 => Op::Delete { range: KeyRange::Span(prefix_quotas::draw_rule_key(random), "k01".into()) },
            5 if key != other => Op::MultiPut { puts: vec![(key, self.value())], deleted_key: other },
            6 => Op::Delete { range: KeyRange::Span(key.clone().min(other.clone()), key.max(other)) },
            _ => {
                let padding = vec![b' '; random.below(200) as usize];
                Op::Put { key, value: [&self.value()[..], &padding].concat().into(), lease: 0 }
            }
        }
    }

    fn draw_lease_op(&mut self, ctx: &mut Context) -> Op {
        if let Some(id) = self.revoked.take() {
            return Op::KeepAliveRevoked { id };
        }
        if self.lease.is_some_and(|held| held.abandoned) {
            self.lease = None;
        }
        let Some(held) = &mut self.lease else {
            self.granted += 1;
            let id = (self.number as i64 + 1) * 1000 + self.granted;
            return Op::Grant { id, ttl: ctx.random.between(2, 6) * ctx.profile.time_scale };
        };
        let id = held.id;
        match ctx.random.below(20) {
            0 => Op::Revoke { id },
            1 => {
                held.abandoned = true;
                Op::KeepAlive { id }
            }
            2..8 => Op::Put { key: format!("l{}", self.number).into(), value: self.value(), lease: id },
            _ => Op::KeepAlive { id },
        }
    }

    pub(crate) fn on_answer(&mut self, ctx: &mut Context, op: u64, answer: Answer) {
        if self.pending.as_ref().is_none_or(|pending| pending.op != op) {
            return;
        }
        let Some(pending) = self.pending.take() else { return };
        ctx.note("answer", &[self.number as u64, op], || format!("c{} #{op} {answer:?}", self.number));
        ctx.stats.answers += 1;
        if let Answer::Refused(reason) = &answer {
            let result = self.check_refusal(ctx, &pending, reason);
            self.report(ctx, op, result);
            // Usually the client retries soon on another member. Sometimes it takes its normal pause instead.
            if ctx.random.percent(if self.lease.is_some() { 5 } else { 20 }) {
                return self.schedule_next(ctx, 100);
            }
            let pause = ctx.random.between(MS, 100 * MS);
            return ctx.after(pause, Event::Client(self.number));
        } else {
            self.answers_after_faults += u64::from(!ctx.in_fault_phase());
            let result = self.check(ctx, &pending, answer);
            self.report(ctx, op, result);
        }
        self.schedule_next(ctx, 15);
    }

    fn report(&self, ctx: &mut Context, op: u64, result: CheckResult) {
        ctx.check(result.map_err(|finding| format!("client {} request {op}: {finding}", self.number)));
    }

    pub(crate) fn time_out(&mut self, ctx: &mut Context, op: u64) {
        if self.pending.as_ref().is_some_and(|pending| pending.op == op) {
            self.pending = None;
            self.node = self.node.wrapping_add(1);
            ctx.note("timeout", &[self.number as u64, op], || format!("c{} #{op}", self.number));
            self.schedule_next(ctx, 50);
        }
    }

    /// Schedules the next request after a random pause. In a quiet run (one that simulates hours of light load),
    /// `percent` percent of the pauses are much longer.
    fn schedule_next(&mut self, ctx: &mut Context, percent: u64) {
        if self.revoked.is_some() {
            return ctx.after(1, Event::Client(self.number));
        }
        let time_scale = ctx.profile.time_scale;
        let most = match (self.leases, self.lease) {
            (true, Some(held)) => held.ttl * SECOND / 3,
            _ if time_scale > 1 && ctx.random.percent(percent) => 4 * SECOND * time_scale,
            _ => ctx.profile.think,
        };
        // Limit a long pause so that it ends soon after fault injection stops. The final checks require every client to
        // get a response after that point.
        let left = ctx.profile.faults_until.saturating_sub(ctx.now) + ctx.random.below(SECOND);
        let pause = ctx.random.between(MS, most.max(2 * MS));
        ctx.after(if pause > 5 * SECOND { pause.min(left) } else { pause }, Event::Client(self.number));
    }

    fn check_refusal(&mut self, ctx: &mut Context, pending: &Pending, reason: &str) -> CheckResult {
        match &pending.operation {
            Op::Put { key, value, .. } | Op::Swap { key, value, .. } => {
                self.refused.push((key.clone(), value.clone()));
            }
            Op::Range { revision, serializable, .. } => {
                if reason.contains("compacted") && *revision >= ctx.oracle.compacted {
                    return Err(format!(
                        "revision {revision} was reported as compacted, but the compacted revision is {}",
                        ctx.oracle.compacted
                    ));
                }
                if reason.contains("future") && !serializable {
                    return Err(format!(
                        "revision {revision} was observed earlier, but reported as a future revision"
                    ));
                }
            }
            _ => {}
        }
        self.node = self.node.wrapping_add(1);
        if reason.contains("lease") {
            self.lease = None;
        }
        Ok(())
    }

    /// Checks that no rejected write took effect.
    pub(crate) fn check_refused(&self, ctx: &Context) -> CheckResult {
        for (key, value) in &self.refused {
            if let Some(revision) = ctx.oracle.written_at(key, value) {
                return Err(format!(
                    "client {}: {value:?} was rejected, but written at revision {revision}",
                    self.number
                ));
            }
        }
        Ok(())
    }

    fn check(&mut self, ctx: &mut Context, pending: &Pending, answer: Answer) -> CheckResult {
        match (&pending.operation, answer) {
            (Op::Put { key, value, .. }, Answer::Done(Reply::Put(response))) => {
                let revision = write_revision(ctx, pending, response.header)?;
                check_written(ctx, key, value, revision)?;
                self.seen.insert(key.clone(), revision);
                ctx.oracle.saw(revision)
            }
            (Op::Delete { range }, Answer::Done(Reply::DeleteRange(response))) => {
                let wrote = response.deleted > 0;
                let revision = match wrote {
                    true => write_revision(ctx, pending, response.header)?,
                    false => read_revision(pending, response.header)?,
                };
                let before = ctx.oracle.state_at(range, revision - i64::from(wrote)).len();
                if before as i64 != response.deleted || !ctx.oracle.state_at(range, revision).is_empty() {
                    return Err(format!(
                        "deleted {} keys at revision {revision}, but {before} existed",
                        response.deleted
                    ));
                }
                ctx.oracle.saw(revision)
            }
            (Op::Swap { key, value, expected }, Answer::Done(Reply::Txn(response))) => {
                self.check_swap(ctx, pending, key, value, *expected, response)
            }
            (Op::MultiPut { puts, deleted_key }, Answer::Done(Reply::Txn(response))) => {
                let revision = write_revision(ctx, pending, response.header)?;
                for (key, value) in puts {
                    check_written(ctx, key, value, revision)?;
                }
                if ctx.oracle.key_at(deleted_key, revision).is_some() {
                    return Err(format!(
                        "{deleted_key:?} still exists at revision {revision}, which deleted it"
                    ));
                }
                ctx.oracle.saw(revision)
            }
            (Op::Range { range, revision, serializable }, Answer::Range(response)) => {
                let header = response.header.as_ref().map_or(0, |header| header.revision);
                if !serializable {
                    read_revision(pending, response.header)?;
                }
                let at = if *revision > 0 { *revision } else { header };
                check_state(ctx, range, at, &response.kvs)?;
                if *revision == 0 {
                    for kv in response.kvs {
                        self.seen.insert(kv.key, kv.mod_revision);
                    }
                }
                ctx.oracle.saw(header)
            }
            (Op::Compact { revision }, Answer::Done(Reply::Compaction(response))) => {
                read_revision(pending, response.header)?;
                match *revision <= ctx.oracle.compacted {
                    true => Ok(()),
                    false => Err(format!("compaction to {revision} was acknowledged but not applied")),
                }
            }
            (Op::Grant { id, ttl }, Answer::Done(Reply::LeaseGrant(response))) => {
                if response.id != *id || response.ttl != *ttl as i64 {
                    return Err(format!("lease {id} with a TTL of {ttl} s got the response {response:?}"));
                }
                self.lease = Some(HeldLease { id: *id, ttl: *ttl, abandoned: false });
                ctx.oracle.lease_confirmed(*id, pending.sent_at)
            }
            (Op::Revoke { id }, Answer::Done(Reply::LeaseRevoke(_))) => {
                self.lease = None;
                self.revoked = ctx.profile.early_renewals.then_some(*id);
                match ctx.oracle.live_leases().contains(id) {
                    true => Err(format!("lease {id} still exists after its revocation")),
                    false => Ok(()),
                }
            }
            (Op::KeepAlive { id }, Answer::Alive(0)) => {
                self.lease = None;
                match ctx.oracle.live_leases().contains(id) {
                    true => Err(format!("lease {id} exists, but was reported as not found")),
                    false => Ok(()),
                }
            }
            (Op::KeepAlive { id }, Answer::Alive(_)) => ctx.oracle.lease_confirmed(*id, pending.sent_at),
            (Op::KeepAliveRevoked { id }, Answer::Alive(ttl)) => {
                // A restore from a backup can bring the lease back.
                match ttl == 0 || ctx.oracle.live_leases().contains(id) {
                    true => Ok(()),
                    false => Err(format!("lease {id} was renewed after its revocation was acknowledged")),
                }
            }
            (_, answer) => Err(format!("unexpected response type: {answer:?}")),
        }
    }

    fn check_swap(
        &mut self,
        ctx: &mut Context,
        pending: &Pending,
        key: &Bytes,
        value: &Bytes,
        expected: i64,
        response: pb::TxnResponse,
    ) -> CheckResult {
        let held = |revision| ctx.oracle.key_at(key, revision).map_or(0, |kv| kv.mod_revision);
        if response.succeeded {
            let revision = write_revision(ctx, pending, response.header)?;
            if held(revision - 1) != expected {
                return Err(format!(
                    "compare-and-swap succeeded at revision {revision}, but the key's mod revision was {}, not {expected}",
                    held(revision - 1)
                ));
            }
            check_written(ctx, key, value, revision)?;
            self.seen.insert(key.clone(), revision);
            return ctx.oracle.saw(revision);
        }
        let revision = read_revision(pending, response.header)?;
        if held(revision) == expected {
            return Err(format!(
                "compare-and-swap failed at revision {revision}, although the key had the expected mod revision {expected}"
            ));
        }
        let range = response.responses.into_iter().next().and_then(|response| response.response);
        if let Some(pb::response_op::Response::ResponseRange(range)) = range {
            check_state(ctx, &KeyRange::Single(key.clone()), revision, &range.kvs)?;
        }
        self.seen.insert(key.clone(), held(revision));
        ctx.oracle.saw(revision)
    }
}

fn everything() -> KeyRange {
    KeyRange::From(Bytes::new())
}

fn body_of_range(range: &KeyRange) -> (Bytes, Bytes) {
    match range {
        KeyRange::Single(key) => (key.clone(), Bytes::new()),
        KeyRange::Span(start, end) => (start.clone(), end.clone()),
        KeyRange::From(_) => (Bytes::from_static(b"\0"), Bytes::from_static(b"\0")),
    }
}

fn body(operation: &Op) -> Body {
    use pb::request_op::Request as Inner;
    let write = |request: pb::InternalRaftRequest| Body::Write(Box::new(request));
    let put = |key: &Bytes, value: &Bytes| pb::PutRequest {
        key: key.clone(),
        value: value.clone(),
        ..Default::default()
    };
    let op = |request| pb::RequestOp { request: Some(request) };
    let none = pb::InternalRaftRequest::default;
    match operation {
        Op::Put { key, value, lease } => {
            let put = pb::PutRequest { lease: *lease, ..put(key, value) };
            write(pb::InternalRaftRequest { put: Some(put), ..none() })
        }
        Op::Delete { range } => {
            let (key, range_end) = body_of_range(range);
            let delete_range = Some(pb::DeleteRangeRequest { key, range_end, prev_kv: false });
            write(pb::InternalRaftRequest { delete_range, ..none() })
        }
        Op::Swap { key, value, expected } => {
            let compare = pb::Compare {
                result: pb::compare::CompareResult::Equal.into(),
                target: pb::compare::CompareTarget::Mod.into(),
                key: key.clone(),
                target_union: Some(pb::compare::TargetUnion::ModRevision(*expected)),
                ..Default::default()
            };
            let range = pb::RangeRequest { key: key.clone(), ..Default::default() };
            let txn = pb::TxnRequest {
                compare: vec![compare],
                success: vec![op(Inner::RequestPut(put(key, value)))],
                failure: vec![op(Inner::RequestRange(range))],
            };
            write(pb::InternalRaftRequest { txn: Some(txn), ..none() })
        }
        Op::MultiPut { puts, deleted_key } => {
            let mut success: Vec<_> =
                puts.iter().map(|(key, value)| op(Inner::RequestPut(put(key, value)))).collect();
            let delete = pb::DeleteRangeRequest { key: deleted_key.clone(), ..Default::default() };
            success.push(op(Inner::RequestDeleteRange(delete)));
            let txn = pb::TxnRequest { success, ..Default::default() };
            write(pb::InternalRaftRequest { txn: Some(txn), ..none() })
        }
        Op::Range { range, revision, serializable } => {
            let (key, range_end) = body_of_range(range);
            let (revision, serializable) = (*revision, *serializable);
            Body::Range(pb::RangeRequest { key, range_end, revision, serializable, ..Default::default() })
        }
        Op::Compact { revision } => {
            let compaction = Some(pb::CompactionRequest { revision: *revision, physical: false }.into());
            write(pb::InternalRaftRequest { compaction, ..none() })
        }
        Op::Grant { id, ttl } => {
            let lease_grant = Some(pb::LeaseGrantRequest { id: *id, ttl: *ttl as i64 });
            write(pb::InternalRaftRequest { lease_grant, ..none() })
        }
        Op::Revoke { id } => {
            let lease_revoke = Some(pb::LeaseRevokeRequest { id: *id });
            write(pb::InternalRaftRequest { lease_revoke, ..none() })
        }
        Op::KeepAlive { id } | Op::KeepAliveRevoked { id } => Body::KeepAlive(LeaseId(*id)),
    }
}

/// Returns the revision of a response to a request that changed nothing. It must not be lower than any revision that
/// was observed before the request was sent.
fn read_revision(pending: &Pending, header: Option<pb::ResponseHeader>) -> Result<i64, String> {
    let revision = header.map_or(0, |header| header.revision);
    match revision >= pending.observed_at_send {
        true => Ok(revision),
        false => Err(format!(
            "stale response: revision {revision}, but {} was observed earlier",
            pending.observed_at_send
        )),
    }
}

/// Returns the revision of a response to a write. It must be higher than every revision that was observed before the
/// request was sent.
fn write_revision(
    ctx: &Context,
    pending: &Pending,
    header: Option<pb::ResponseHeader>,
) -> Result<i64, String> {
    let revision = read_revision(pending, header)?;
    match revision > pending.observed_at_send && !ctx.oracle.changes(revision).is_empty() {
        true => Ok(revision),
        false => Err(format!(
            "a write did not create a new revision: it returned revision {revision}, and revision {} was observed before it was sent",
            pending.observed_at_send
        )),
    }
}

fn check_written(ctx: &Context, key: &Bytes, value: &Bytes, revision: i64) -> CheckResult {
    match ctx.oracle.written_at(key, value) {
        Some(at) if at == revision => Ok(()),
        at => Err(format!(
            "{value:?} was acknowledged at revision {revision}, but the history has it at {at:?}"
        )),
    }
}

fn check_state(ctx: &Context, range: &KeyRange, revision: i64, kvs: &[KeyValue]) -> CheckResult {
    let expected = ctx.oracle.state_at(range, revision);
    match expected.iter().copied().eq(kvs) {
        true => Ok(()),
        false => {
            Err(format!("read at revision {revision} returned {kvs:?}, but the history has {expected:?}"))
        }
    }
}

//! Clients that hold leases, and the check that they do not lose them.
//!
//! A holder starts to renew its lease after a third of the TTL or just in time, and retries until it succeeds. The lease must
//! survive if the leader could reach a sound quorum from shortly before the expiry onward. The state of the leader's own
//! WAL is no excuse: the leader must renew the lease, extend it, or give way to a successor that extends it.

use proto::etcdserverpb as pb;
use types::LeaseId;

use super::{HOLDER_CLIENT, REQUEST_TIMEOUT, quorum};
use crate::context::{Context, Event};
use crate::node::{Answer, Body, Node, Request};
use crate::profile::{MS, SECOND};
use crate::random::Draw;

/// The TTL of each holder's leases, in seconds. Two seconds is the server's minimum.
const TTLS: [u64; 4] = [2, 2, 2, 10];
/// The holders' lease IDs follow this one, which is above those of all other clients.
const FIRST_LEASE: i64 = 1_000_000;
/// The time that a renewal may take. A lost ReadIndex request is sent again after 500 ms.
const RENEWAL_TIME: u64 = 700 * MS;
/// The number of slow fsyncs that a renewal may have to wait for: two in each of two ReadIndex rounds, and one to spare.
const FSYNCS_PER_RENEWAL: u64 = 5;

#[derive(Default)]
struct Holder {
    ttl: u64,
    lease: i64,
    is_granted: bool,
    /// The time at which the latest acknowledged renewal was sent.
    renewed_at: Option<u64>,
    /// The holder sends requests from this time on.
    due_at: u64,
}

struct Sent {
    lease: i64,
    at: u64,
}

/// The lease holders of a run.
pub(super) struct Holders {
    holders: [Holder; TTLS.len()],
    /// The requests, by operation number.
    sent: Vec<Sent>,
    /// The last time at which a leader was unable to renew leases for a reason that also applies to upstream etcd.
    excused_at: u64,
    /// The longest fsync delay that the quorum has had recently, and the time until which it can affect a renewal.
    fsync_delay: u64,
    slow_until: u64,
}

impl Holders {
    pub(super) fn new() -> Self {
        let holder =
            |number| Holder { ttl: TTLS[number], lease: FIRST_LEASE + number as i64, ..Holder::default() };
        Self {
            holders: std::array::from_fn(holder),
            sent: Vec::new(),
            excused_at: 0,
            fsync_delay: 0,
            slow_until: 0,
        }
    }

    /// Returns the time at which the latest acknowledged renewal was sent.
    pub(super) fn last_renewal(&self) -> u64 {
        self.holders.iter().filter_map(|holder| holder.renewed_at).max().unwrap_or(0)
    }

    /// Checks the leases, and sends the requests that are due.
    pub(super) fn step(&mut self, ctx: &mut Context, nodes: &[Node]) {
        self.observe(ctx, nodes);

        let live = ctx.oracle.live_leases();
        for number in 0..self.holders.len() {
            let holder = &mut self.holders[number];
            if live.contains(&holder.lease) {
                holder.is_granted = true;
            } else if holder.is_granted {
                let next =
                    Holder { ttl: holder.ttl, lease: holder.lease + TTLS.len() as i64, ..Holder::default() };
                let lost = std::mem::replace(holder, next);
                self.check_loss(ctx, &lost);
            }

            if self.holders[number].due_at <= ctx.now {
                self.send(ctx, nodes, number);
            }
        }
    }

    /// Records whether the leaders can renew leases now, and how fast.
    fn observe(&mut self, ctx: &Context, nodes: &[Node]) {
        // Exemption: a leader that is paused or partitioned for too short a time to be replaced expires leases afterwards.
        let reaches_leaders = |node: &Node| {
            let mut leaders = nodes.iter().filter(|node| node.is_leader());
            leaders
                .all(|leader| leader.paused_until <= ctx.now && ctx.network.connects(leader.slot, node.slot))
        };
        let quorum = quorum::find(ctx, nodes, reaches_leaders);
        if quorum.is_none() || quorum::has_leader_that_cannot_apply(nodes) {
            self.excused_at = ctx.now;
        }

        let slowest = || nodes.iter().map(|node| node.fsync_delay(ctx)).max().unwrap_or(0);
        let fsync_delay = quorum.map_or_else(slowest, |quorum| quorum.fsync_delay);
        if fsync_delay > 0 {
            self.fsync_delay = self.fsync_delay.max(fsync_delay);
            self.slow_until = ctx.now + FSYNCS_PER_RENEWAL * self.fsync_delay;
        }
    }

    fn check_loss(&self, ctx: &mut Context, holder: &Holder) {
        let Some(renewed_at) = holder.renewed_at else { return };
        let expiry = renewed_at + holder.ttl * SECOND;

        let possible_from = holder.due_at.max(self.excused_at);
        let fsync_delay = if possible_from < self.slow_until { self.fsync_delay } else { 0 };
        if possible_from + RENEWAL_TIME + FSYNCS_PER_RENEWAL * fsync_delay < expiry {
            ctx.fail(format!(
                "lease {} was lost despite a sound quorum: it was valid until {} ms, and its holder kept renewing from {} ms",
                holder.lease,
                expiry / MS,
                possible_from / MS
            ));
        }
    }

    /// Sends a holder's request to every member that considers itself the leader, as followers would forward it.
    fn send(&mut self, ctx: &mut Context, nodes: &[Node], number: usize) {
        let holder = &mut self.holders[number];
        let body = if holder.is_granted {
            Body::KeepAliveAtLeader(LeaseId(holder.lease))
        } else {
            holder.due_at = ctx.now + 500 * MS;
            let lease_grant = Some(pb::LeaseGrantRequest { id: holder.lease, ttl: holder.ttl as i64 });
            Body::Write(Box::new(pb::InternalRaftRequest { lease_grant, ..Default::default() }))
        };

        let op = self.sent.len() as u64;
        self.sent.push(Sent { lease: holder.lease, at: ctx.now });
        for leader in nodes.iter().filter(|node| node.is_leader()) {
            let request = Request {
                client: HOLDER_CLIENT,
                op,
                deadline: ctx.now + REQUEST_TIMEOUT,
                body: body.clone(),
            };
            ctx.after(1, Event::Request { slot: leader.slot, request });
        }
    }

    pub(super) fn on_answer(&mut self, ctx: &mut Context, op: u64, answer: &Answer) {
        let Sent { lease, at } = self.sent[op as usize];
        ctx.note("holder", &[op], || format!("lease {lease}, sent at {} ms: {answer:?}", at / MS));
        if !matches!(answer, Answer::Alive(1..)) {
            return;
        }

        let result = ctx.oracle.lease_confirmed(lease, at);
        ctx.check(result);

        let is_news = |holder: &&mut Holder| holder.lease == lease && holder.renewed_at < Some(at);
        if let Some(holder) = self.holders.iter_mut().find(is_news) {
            holder.renewed_at = Some(at);
            let ttl = holder.ttl * SECOND;
            let latest = ttl - RENEWAL_TIME - 10 * MS;
            holder.due_at = at + ctx.random.pick(&[ttl / 3, latest, latest]);
        }
    }
}

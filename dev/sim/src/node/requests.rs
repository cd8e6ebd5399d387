//! The proposed requests that wait for their results on a node. [`member::requests`] decides when they fail.
//!
//! Checks:
//! - A request that its client gave up before the member had a leader is never applied.
//! - A request that a lost leader has committed gets its result, unless it arrives in a snapshot.

use std::collections::BTreeMap;
use std::time::Duration;

use member::Leadership;
use member::durable_commit::DurableChange;
use member::machine::Event as Input;
use member::requests::{GracePeriod, LeaderHistory, RequestTimeout};
use types::{Entry, RequestId};

use super::leases::LeaseProposal;
use super::{Action, Node, Running, StopReason};
use crate::context::Context;
use crate::oracle::CheckResult;
use crate::profile::SECOND;

/// The server's request timeout.
pub(super) const REQUEST_TIMEOUT: u64 = 7 * SECOND;

/// The party that waits for a proposal to be applied.
#[derive(Debug)]
pub(super) enum Waiting {
    Client {
        client: usize,
        op: u64,
        deadline: u64,
        change: Option<DurableChange>,
    },
    Leases(LeaseProposal),
    /// The compactor, which requested a compaction to this revision.
    Compactor(i64),
}

struct Pending {
    waiting: Waiting,
    started: u64,
    timeout: RequestTimeout,
}

pub(super) struct Requests {
    pending: BTreeMap<u64, Pending>,
    pub(super) history: LeaderHistory,
    /// The last index that was queued for the applier.
    pub(super) handed_out: u64,
    /// The latest grace period, and the member's term at its start.
    grace: Option<GracePeriod>,
    grace_term: u64,
    /// The requests that failed because their leader was lost, each with `grace_term` at that time.
    lost: BTreeMap<u64, u64>,
    leaderless_since: Option<u64>,
}

impl Requests {
    pub(super) fn new(ctx: &Context) -> Self {
        Self {
            pending: BTreeMap::new(),
            history: LeaderHistory::new(ctx.rule_bug()),
            handed_out: 0,
            grace: None,
            grace_term: 0,
            lost: BTreeMap::new(),
            leaderless_since: Some(ctx.now),
        }
    }

    pub(super) fn add(&mut self, ctx: &Context, id: u64, waiting: Waiting) {
        let timeout = RequestTimeout::new(ctx.instant(ctx.now + REQUEST_TIMEOUT));
        self.pending.insert(id, Pending { waiting, started: ctx.now, timeout });
    }

    pub(super) fn contains(&self, id: RequestId) -> bool {
        self.pending.contains_key(&id.0)
    }

    pub(super) fn remove(&mut self, id: u64) -> Option<Waiting> {
        self.pending.remove(&id).map(|pending| pending.waiting)
    }

    pub(super) fn follow(&mut self, node: &Node, ctx: &mut Context, leadership: Leadership) {
        self.leaderless_since = (leadership.leader.0 == 0).then(|| self.leaderless_since.unwrap_or(ctx.now));
        self.history.follow(leadership, ctx.instant(ctx.now));
        self.set_grace_timer(node, ctx);
    }

    pub(super) fn term_began(&mut self, node: &Node, ctx: &mut Context, leadership: Leadership) {
        let grace = Duration::from_micros(ctx.profile.election_timeout());
        self.history.term_began(leadership, grace, ctx.instant(ctx.now));
        self.set_grace_timer(node, ctx);
    }

    fn set_grace_timer(&mut self, node: &Node, ctx: &mut Context) {
        let Some(grace) = self.history.grace_period().filter(|grace| self.grace != Some(*grace)) else {
            return;
        };
        self.grace = Some(grace);
        self.grace_term = self.history.current().term;

        let length = grace.end - ctx.instant(ctx.now);
        node.after(ctx, length.as_micros() as u64, Action::FailRequests);
    }

    pub(super) fn check_applied(&self, entry: &Entry, request: Option<RequestId>) -> CheckResult {
        match request.and_then(|id| self.lost.get(&id.0)) {
            Some(term) if entry.term < *term => Err(format!(
                "a request failed with its leader, although that leader had appended it as entry {}",
                entry.index
            )),
            _ => Ok(()),
        }
    }
}

impl Node {
    /// Ends the requests that have timed out, lost their leader or been given up, and withdraws their proposals. Their
    /// outcome is unknown, so clients get no response.
    pub(super) fn fail_requests(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
    ) -> Result<(), StopReason> {
        let now = ctx.instant(ctx.now);
        let applied = running.applied();
        let requests = &mut running.requests;
        let lost_before = requests.history.lost_before(now);
        let leaderless_since = requests.leaderless_since.filter(|_| !running.log.blocks_raft());

        let mut failed = Vec::new();
        for (id, pending) in &mut requests.pending {
            let is_given_up =
                matches!(pending.waiting, Waiting::Client { deadline, .. } if deadline <= ctx.now);
            let is_lost = lost_before.is_some_and(|lost| ctx.instant(pending.started) < lost);
            if is_given_up || is_lost || pending.timeout.is_over(now, requests.handed_out, applied) {
                failed.push(*id);
            }

            if is_lost {
                requests.lost.insert(*id, requests.grace_term);
            }
            if is_given_up && leaderless_since.is_some_and(|since| since < pending.started) {
                ctx.oracle.withdrawn.insert(*id);
            }
        }

        if failed.is_empty() {
            return Ok(());
        }
        for id in &failed {
            if let Some(Waiting::Leases(proposal)) = running.requests.remove(*id) {
                running.leases.fail_renewal_that_awaits(RequestId(*id));
                self.lease_proposal_ended(running, ctx, proposal);
            }
        }
        self.inputs(running, ctx, failed.into_iter().map(|id| Input::Withdraw(RequestId(id))).collect())
    }
}

//! Performs the steps of [`member::leases`] on a node, and checks what renewals promise.

use std::time::{Duration, Instant};

use apply::Shared;
use member::confirmation::Confirmation;
use member::leases::expiry::{self, Checkpoint, Expiry, Pace};
use member::leases::host::{Host, LeaseState, Settings};
use member::leases::renewal::{self, Ended, Outcome, Renewal, Round, Step, Wait};
use member::machine::Event as Input;
use member::{Leadership, RaftStatus, leases};
use proto::etcdserverpb as pb;
use server::reads::{Confirmed, Until};
use types::{LeaseId, RequestId};

use super::apply::encode;
use super::requests::{REQUEST_TIMEOUT, Waiting};
use super::serve::reply;
use super::{Action, Answer, Node, Running, StopReason};
use crate::bugs::Bug;
use crate::context::Context;
use crate::coverage::Situation;
use crate::profile::MS;

/// Polls end at multiples of this time, so that many renewals share one event.
const POLL_RESOLUTION: u64 = 10 * MS;

pub(super) struct Leases {
    pub(super) state: LeaseState,
    expiry: Expiry,
    /// Whether the member expires leases as if its quorum needed etcd.
    is_paced: bool,
    renewals: Vec<PendingRenewal>,
    /// The time of the last scheduled [`Action::Renewals`].
    polls_at: u64,
    /// Inputs for the Raft loop. They are passed on last, because their effects can resume renewals.
    inputs: Vec<Input>,
}

impl Leases {
    pub(super) fn new(bug: Option<Bug>, seed: u64) -> Self {
        let mut expiry = Expiry::default();
        if let Some(Bug::Member(bug)) = bug {
            expiry.plant(bug);
        }

        Self {
            state: LeaseState::default(),
            expiry,
            is_paced: seed.is_multiple_of(2),
            renewals: Vec::new(),
            polls_at: 0,
            inputs: Vec::new(),
        }
    }

    pub(super) fn fail_renewal_that_awaits(&mut self, id: RequestId) {
        self.renewals.retain(|pending| pending.awaited != Awaited::Result(id));
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum LeaseProposal {
    Checkpoint,
    ClearedCheckpoint,
    Revocation { ends_batch: bool },
}

struct PendingRenewal {
    client: usize,
    op: u64,
    lease: LeaseId,
    arrived: u64,
    deadline: u64,
    renewal: Renewal,
    round: Option<Confirmed>,
    awaited: Awaited,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Awaited {
    Time(u64),
    Applied(u64),
    Result(RequestId),
}

impl PendingRenewal {
    fn ended(&mut self, running: &Running, ctx: &Context) -> Option<Ended> {
        let has_waited = match self.awaited {
            Awaited::Time(time) => ctx.now >= time,
            Awaited::Applied(index) => running.applied() >= index,
            Awaited::Result(id) => !running.requests.contains(id),
        };
        if has_waited {
            return Some(Ended::Wait);
        }
        self.round.as_mut()?.try_recv().ok().map(|()| Ended::Round)
    }
}

impl Node {
    pub(super) fn begin_renewal(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
        (client, op, deadline): (usize, u64, u64),
        lease: LeaseId,
    ) -> Result<(), StopReason> {
        if !running.leadership.is_leader {
            reply(ctx, client, op, Answer::Refused("not the leader".to_owned()));
            return Ok(());
        }
        ctx.stats.coverage.count_if(Situation::RenewalAtBlockedLeader, running.member.is_blocked_by_wal());

        let (renewal, step) = Renewal::begin(lease, &View { node: self, running, ctx });
        let awaited = Awaited::Time(ctx.now);
        let pending =
            PendingRenewal { client, op, lease, arrived: ctx.now, deadline, renewal, round: None, awaited };
        self.perform(running, ctx, pending, step);
        self.pass_lease_inputs(running, ctx)
    }

    pub(super) fn resume_renewals(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
    ) -> Result<(), StopReason> {
        for pending in std::mem::take(&mut running.leases.renewals) {
            if pending.deadline > ctx.now {
                self.resume(running, ctx, pending);
            }
        }
        self.pass_lease_inputs(running, ctx)
    }

    fn resume(&self, running: &mut Running, ctx: &mut Context, mut pending: PendingRenewal) {
        let Some(ended) = pending.ended(running, ctx) else { return running.leases.renewals.push(pending) };
        let step = pending.renewal.resume(ended, &View { node: self, running, ctx });
        self.perform(running, ctx, pending, step);
    }

    fn perform(&self, running: &mut Running, ctx: &mut Context, mut pending: PendingRenewal, step: Step) {
        let (round, wait) = match step {
            Step::Done(outcome) => return answer(running, ctx, &pending, outcome),
            Step::Pending { round, wait } => (round, wait),
        };

        let mut join = |until| {
            let (confirmed, begun) = running.serving.points.join_until(until);
            running.leases.inputs.extend(begun.map(Input::ReadIndex));
            Some(confirmed)
        };
        match round {
            Round::Same => {}
            Round::None => pending.round = None,
            Round::UntilApplied => pending.round = join(Until::Applied),
            Round::UntilRevocationApplied => pending.round = join(Until::RevocationApplied(pending.lease)),
        }

        pending.awaited = match wait {
            Wait::Poll => {
                let end =
                    (ctx.now + renewal::POLL_INTERVAL.as_micros() as u64).next_multiple_of(POLL_RESOLUTION);
                if std::mem::replace(&mut running.leases.polls_at, end) != end {
                    self.after(ctx, end - ctx.now, Action::Renewals);
                }
                Awaited::Time(end)
            }
            Wait::Applied(index) => Awaited::Applied(index),
            Wait::ClearCheckpoint { term } => {
                let request = leases::checkpoint([(pending.lease, 0)]);
                Awaited::Result(propose(running, ctx, LeaseProposal::ClearedCheckpoint, term, request))
            }
        };
        self.resume(running, ctx, pending);
    }

    pub(super) fn expire_leases(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
    ) -> Result<(), StopReason> {
        if let Some(Checkpoint { term, request }) =
            self.with_expiry(running, ctx, |expiry, host| expiry.tick(host))
        {
            propose(running, ctx, LeaseProposal::Checkpoint, term, request);
        }
        self.revoke_leases(running, ctx)
    }

    pub(super) fn revoke_leases(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
    ) -> Result<(), StopReason> {
        let fsync = Duration::from_micros(ctx.profile.sync_latency.1 + self.fsync_delay(ctx));
        let is_paced = running.leases.is_paced;
        let pace = if is_paced { Pace::Etcd { database_fsync: fsync } } else { Pace::Retcd };

        loop {
            match self.with_expiry(running, ctx, |expiry, host| expiry.step(host, pace)) {
                expiry::Step::Revoke { term, leases: batch } => {
                    for lease in &batch {
                        let proposal = LeaseProposal::Revocation { ends_batch: batch.last() == Some(lease) };
                        let id = propose(running, ctx, proposal, term, leases::revocation(*lease));
                        ctx.note("expired", &[self.slot as u64, lease.0 as u64], || {
                            format!("{} {lease}", self.name)
                        });
                        ctx.stats.expiries += 1;
                        ctx.oracle.expiries.insert(id.0);
                    }
                }
                expiry::Step::Pause(time) => {
                    ctx.stats.coverage.count_if(Situation::PacedExpiry, is_paced);
                    self.after(ctx, time.as_micros() as u64, Action::Revoke);
                    break;
                }
                expiry::Step::Idle => break,
            }
        }
        self.pass_lease_inputs(running, ctx)
    }

    /// Handles the result or the failure of a proposal.
    pub(super) fn lease_proposal_ended(
        &self,
        running: &mut Running,
        ctx: &mut Context,
        proposal: LeaseProposal,
    ) {
        match proposal {
            LeaseProposal::ClearedCheckpoint => return,
            LeaseProposal::Checkpoint => {
                self.with_expiry(running, ctx, |expiry, host| expiry.checkpoint_ended(host))
            }
            LeaseProposal::Revocation { ends_batch: true } => running.leases.expiry.batch_ended(),
            LeaseProposal::Revocation { ends_batch: false } => {}
        }
        self.after(ctx, 0, Action::Revoke);
    }

    fn with_expiry<T>(
        &self,
        running: &mut Running,
        ctx: &Context,
        run: impl FnOnce(&mut Expiry, &View<'_>) -> T,
    ) -> T {
        let mut expiry = std::mem::take(&mut running.leases.expiry);
        let result = run(&mut expiry, &View { node: self, running, ctx });
        running.leases.expiry = expiry;
        result
    }

    fn pass_lease_inputs(&mut self, running: &mut Running, ctx: &mut Context) -> Result<(), StopReason> {
        let inputs = std::mem::take(&mut running.leases.inputs);
        if inputs.is_empty() { Ok(()) } else { self.inputs(running, ctx, inputs) }
    }
}

fn propose(
    running: &mut Running,
    ctx: &Context,
    proposal: LeaseProposal,
    term: u64,
    request: pb::InternalRaftRequest,
) -> RequestId {
    let id = running.serving.next_id();
    running.requests.add(ctx, id, Waiting::Leases(proposal));
    running.leases.inputs.push(Input::ProposeLeading { term, payloads: vec![encode(id, request)] });
    RequestId(id)
}

fn answer(running: &Running, ctx: &mut Context, pending: &PendingRenewal, outcome: Outcome) {
    let arrival = Confirmation { term: running.leadership.term, at: ctx.instant(pending.arrived) };
    let is_deposed = ctx.oracle.takeover_after(arrival.term).is_some();
    let last_round = running.serving.points.confirmed_since();

    if let Outcome::Renewed { .. } = outcome {
        check_promise(ctx, arrival);

        let timeout = Duration::from_micros(ctx.profile.election_timeout());
        let by_heartbeats =
            running.member.has_peers() && last_round.is_none_or(|at| at + timeout < arrival.at);
        ctx.stats.coverage.count_if(Situation::RenewalByHeartbeatResponses, by_heartbeats);
        ctx.stats.coverage.count_if(Situation::RenewalAtDeposedLeader, is_deposed);
        ctx.stats.early_renewals += u64::from(running.applied() < running.member.progress().commit);
    }

    // Exemption: as in etcd, a deposed leader does not know what clients have granted or revoked at its successor.
    let is_exempt = is_deposed && last_round < Some(arrival.at);
    let answer = match outcome {
        Outcome::Renewed { .. } if is_exempt && ctx.oracle.was_revoked_by_client(pending.lease.0) => {
            Answer::Alive(0)
        }
        Outcome::Renewed { ttl_seconds } => Answer::Alive(ttl_seconds),
        Outcome::NotFound if !is_exempt => Answer::Alive(0),
        Outcome::NotFound | Outcome::NotLeader | Outcome::TimedOut => Answer::Refused(format!("{outcome:?}")),
    };
    reply(ctx, pending.client, pending.op, answer);
}

/// Checks that no successor can expire a lease early if it is renewed at this time. Clients rarely let a lease expire
/// directly after such a renewal, so waiting for the expiry would miss most faults.
pub(super) fn check_promise(ctx: &mut Context, renewal: Confirmation) {
    let Some(takeover) = ctx.oracle.takeover_after(renewal.term) else { return };

    let excess = renewal.at.saturating_duration_since(ctx.instant(takeover + ctx.profile.election_timeout()));
    if !excess.is_zero() {
        ctx.fail(format!(
            "the leader of term {} renews leases that its successor can expire {excess:?} early",
            renewal.term
        ));
    }
}

/// A node as the lease rules see it.
pub(super) struct View<'a> {
    pub(super) node: &'a Node,
    pub(super) running: &'a Running,
    pub(super) ctx: &'a Context,
}

impl Host for View<'_> {
    fn settings(&self) -> Settings {
        let profile = &self.ctx.profile;
        // A confirmation lasts for a part of this time.
        let election_timeout = if profile.shared_confirmations { profile.election_timeout() } else { 0 };

        Settings {
            election_timeout: Duration::from_micros(election_timeout),
            request_timeout: Duration::from_micros(REQUEST_TIMEOUT),
            fast_keep_alive: profile.early_renewals,
            planted: self.ctx.rule_bug(),
        }
    }

    fn shared(&self) -> &Shared {
        &self.running.shared
    }

    fn status(&self) -> &RaftStatus {
        &self.running.standing
    }

    fn lease_state(&self) -> &LeaseState {
        &self.running.leases.state
    }

    fn leadership(&self) -> Leadership {
        self.running.leadership
    }

    fn commit_index(&self) -> u64 {
        self.running.member.progress().commit
    }

    fn is_blocked_by_wal(&self) -> bool {
        self.running.member.is_blocked_by_wal()
    }

    fn may_revoke(&self, lease: LeaseId, index: u64) -> bool {
        self.running.serving.points.may_revoke(lease, index)
    }

    fn confirmed_since(&self) -> Option<Instant> {
        self.running.serving.points.confirmed_since()
    }

    fn raft_time(&self) -> Instant {
        self.ctx.instant(self.ctx.now)
    }

    fn lease_time(&self) -> Duration {
        self.node.clock(self.ctx)
    }
}

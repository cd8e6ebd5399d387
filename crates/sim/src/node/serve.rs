//! Handles client requests on a node, in the same way as the server's API services.

use std::sync::atomic::Ordering::Acquire;
use std::time::Duration;

use apply::{ApplyError, Reply};
use member::confirmation::Confirmation;
use member::health::State;
use member::machine::Event as Input;
use member::{Proposal, ReadState, leases};
use membership::ConfChange;
use prost::Message;
use proto::etcdserverpb as pb;
use server::reads::{Confirmed, Reads, Until};
use types::{Entry, LeaseId, MemberId, RequestId};

use super::apply::encode;
use super::requests::{REQUEST_TIMEOUT, Waiting};
use super::{Node, Running, StopReason};
use crate::bugs::Bug;
use crate::context::{Context, Event};
use crate::coverage::Situation;
use crate::profile::SECOND;
use crate::random::Draw;

/// A client request.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) client: usize,
    pub(crate) op: u64,
    /// The time at which the client stops waiting.
    pub(crate) deadline: u64,
    pub(crate) body: Body,
}

/// The operation in a request.
#[derive(Clone, Debug)]
pub(crate) enum Body {
    Write(Box<pb::InternalRaftRequest>),
    Range(pb::RangeRequest),
    KeepAlive(LeaseId),
    Members(ConfChange),
}

/// The response to a request.
#[derive(Debug)]
pub(crate) enum Answer {
    Done(Reply),
    Range(pb::RangeResponse),
    /// The lease's remaining TTL in seconds, or 0 if the lease does not exist.
    Alive(i64),
    /// The request was rejected and had no effect.
    Refused(String),
}

/// The requests in progress on a node.
pub(super) struct Serving {
    base: u64,
    count: u64,
    /// The ReadIndex rounds that linearizable reads wait for.
    pub(super) points: Reads,
    reads: Vec<Read>,
    /// The latest confirmations of leadership: by a ReadIndex round, and by heartbeat responses.
    confirmation: Option<Confirmation>,
    pub(super) quorum_heard: Option<Confirmation>,
}

#[derive(Debug)]
struct Read {
    client: usize,
    op: u64,
    body: Body,
    /// The channel that signals when the read may proceed, and the client's deadline. `None` if the read can
    /// be served immediately.
    point: Option<(Confirmed, u64)>,
    /// The condition that `point` waits for.
    until: Until,
    /// For an early renewal, the term and the time of its arrival.
    arrival: Option<Confirmation>,
}

impl Serving {
    /// Creates the state for a member that is starting.
    pub(super) fn new(id: MemberId, slot: usize, epoch: u64, now: Duration) -> Self {
        let base = (id.0 & 0xffff) << 48 | (slot as u64 & 0xff) << 40 | (epoch & 0xffff) << 24;
        let points = Reads::new(id, now.as_millis() as u64);
        Self { base, count: 0, points, reads: Vec::new(), confirmation: None, quorum_heard: None }
    }

    /// Returns a request ID that is unique across all members and restarts.
    pub(super) fn next_id(&mut self) -> u64 {
        self.count += 1;
        self.base | self.count
    }

    /// Queues a read or renewal. Returns the context ID of the ReadIndex request that the caller must send, if any.
    fn await_read_index(
        &mut self,
        (client, op, deadline): (usize, u64, u64),
        body: Body,
        until: Until,
        arrival: Option<Confirmation>,
    ) -> Option<u64> {
        let (confirmed, begun) = self.points.join_until(until);
        self.reads.push(Read { client, op, body, point: Some((confirmed, deadline)), until, arrival });
        begun
    }

    /// Returns the context ID for resending the unanswered ReadIndex request, or `None` if no read waits for one.
    pub(super) fn unanswered(&mut self, ctx: &Context) -> Option<u64> {
        self.reads.retain(|read| read.point.as_ref().is_none_or(|(_, deadline)| *deadline > ctx.now));
        let context = self.points.unanswered()?;
        if ctx.has(Bug::Member(member::Bug::RepeatReadContext)) {
            return self.points.first_context();
        }
        Some(context)
    }
}

impl Node {
    /// Handles a client request.
    pub(crate) fn serve(&mut self, ctx: &mut Context, request: Request) {
        self.with(ctx, |node, running, ctx| node.try_serve(running, ctx, request));
    }

    fn try_serve(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
        request: Request,
    ) -> Result<(), StopReason> {
        let Request { client, op, deadline, body } = request;
        match body {
            _ if running.health.state == State::Quarantined => {
                reply(ctx, client, op, Answer::Refused("quarantined".to_owned()));
                Ok(())
            }
            Body::KeepAlive(_) if ctx.profile.early_renewals && running.member.is_blocked_by_wal() => {
                ctx.stats.coverage.count_if(Situation::RenewalAtBlockedLeader, running.leadership.is_leader);
                reply(ctx, client, op, Answer::Refused("the disk is stalled".to_owned()));
                Ok(())
            }
            Body::Write(_) if running.member.is_blocked_by_wal() => {
                ctx.stats.stall_refusals += 1;
                reply(ctx, client, op, Answer::Refused("the disk is stalled".to_owned()));
                Ok(())
            }
            Body::Write(request) => self.propose(running, ctx, (client, op, deadline), *request),
            Body::Range(range) if range.serializable => {
                let answer = read(running, &range);
                reply(ctx, client, op, answer);
                Ok(())
            }
            Body::Range(range) if ctx.has(Bug::ReadWithoutReadIndex) => {
                let answer = read(running, &range);
                reply(ctx, client, op, answer);
                Ok(())
            }
            Body::KeepAlive(_) if !running.leadership.is_leader => {
                reply(ctx, client, op, Answer::Refused("not the leader".to_owned()));
                Ok(())
            }
            body @ (Body::Range(_) | Body::KeepAlive(_)) if running.standing.reads_locally() => {
                running.serving.reads.push(Read {
                    client,
                    op,
                    body,
                    point: None,
                    until: Until::Applied,
                    arrival: None,
                });
                self.answer_reads(running, ctx)
            }
            // Lease renewals wait for a ReadIndex like linearizable reads do. Otherwise a leader that does not yet know
            // that it was replaced could renew leases.
            body @ (Body::Range(_) | Body::KeepAlive(_)) => {
                let (until, arrival) = match body {
                    Body::KeepAlive(lease) if ctx.profile.early_renewals => {
                        let arrival =
                            Confirmation { term: running.leadership.term, at: ctx.instant(ctx.now) };
                        if is_covered(running, ctx, lease, arrival) {
                            return self.renew_before_applying(running, ctx, (client, op, deadline), lease);
                        }
                        (Until::RevocationApplied(lease), Some(arrival))
                    }
                    _ => (Until::Applied, None),
                };
                match running.serving.await_read_index((client, op, deadline), body, until, arrival) {
                    Some(round) => self.input(running, ctx, Input::ReadIndex(round)),
                    None => Ok(()),
                }
            }
            Body::Members(change) => {
                let id = running.serving.next_id();
                running.requests.add(ctx, id, Waiting::Client { client, op, deadline });
                let payload = change.encode(id).encode_to_vec().into();
                let change = Proposal { id: RequestId(id), payload, deadline: ctx.instant(deadline) };
                self.input(running, ctx, Input::ProposeConfChange(change))
            }
        }
    }

    fn propose(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
        (client, op, deadline): (usize, u64, u64),
        request: pb::InternalRaftRequest,
    ) -> Result<(), StopReason> {
        let id = running.serving.next_id();
        running.requests.add(ctx, id, Waiting::Client { client, op, deadline });
        let (payload, deadline) = (encode(id, request), ctx.instant(ctx.now + REQUEST_TIMEOUT));
        let mut proposals = vec![Proposal { id: RequestId(id), payload, deadline }];
        if ctx.has(Bug::ProposeTwice) && ctx.random.percent(5) {
            proposals.extend_from_within(..);
        }
        self.input(running, ctx, Input::Propose(proposals))
    }

    /// Proposes enough writes at once to have the Raft log compacted. No client waits for their responses.
    pub(super) fn propose_burst(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
    ) -> Result<(), StopReason> {
        let deadline = ctx.instant(ctx.now + SECOND);
        let ids = (0..2 * ctx.profile.catch_up_entries).map(|_| running.serving.next_id());
        let proposals = ids
            .map(|id| Proposal { id: RequestId(id), payload: encode(id, empty_write()), deadline })
            .collect();
        self.input(running, ctx, Input::Propose(proposals))
    }

    pub(super) fn read_ready(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
        state: ReadState,
    ) -> Result<(), StopReason> {
        let index = if ctx.has(Bug::ReadBeforeApply) { 0 } else { state.index };
        let next = running.serving.points.answered(ReadState { index, ..state }, &running.standing);
        if let Some(round) = next {
            running.member.step(ctx.instant(ctx.now), Input::ReadIndex(round))?;
        }
        self.answer_reads(running, ctx)
    }

    /// Serves the waiting reads and renewals that are ready.
    pub(super) fn answer_reads(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
    ) -> Result<(), StopReason> {
        for mut waiting in std::mem::take(&mut running.serving.reads) {
            let mut is_ready =
                waiting.point.as_mut().is_none_or(|(confirmed, _)| confirmed.try_recv().is_ok());
            if is_ready {
                running.serving.confirmation = running.serving.confirmation.max(waiting.arrival);
            } else if let (Until::RevocationApplied(lease), Some(arrival)) = (waiting.until, waiting.arrival)
            {
                is_ready = is_covered(running, ctx, lease, arrival);
            }

            if !is_ready {
                running.serving.reads.push(waiting);
                continue;
            }
            if let (Until::RevocationApplied(lease), Some((_, deadline))) = (waiting.until, &waiting.point) {
                self.renew_before_applying(running, ctx, (waiting.client, waiting.op, *deadline), lease)?;
                continue;
            }
            match &waiting.body {
                Body::Range(range) => {
                    let answer = read(running, range);
                    reply(ctx, waiting.client, waiting.op, answer);
                }
                Body::KeepAlive(lease) => self.renew(running, ctx, waiting.client, waiting.op, *lease)?,
                Body::Write(_) | Body::Members(_) => {}
            }
        }
        Ok(())
    }

    /// Renews a lease if the result cannot depend on unapplied entries. Otherwise waits until they are applied.
    fn renew_before_applying(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
        (client, op, deadline): (usize, u64, u64),
        lease: LeaseId,
    ) -> Result<(), StopReason> {
        let (status, term, now) = (&running.standing, running.leadership.term, self.clock(ctx));
        let renew = || leases::renew_in_term(&mut running.shared.lessor.lock(), status, term, lease, now);
        if let Some(ttl) = running.leadership.is_leader.then(renew).flatten() {
            ctx.stats.early_renewals += u64::from(running.applied() < running.member.progress().commit);
            let is_deposed = ctx.oracle.takeover_after(term).is_some();
            ctx.stats.coverage.count_if(Situation::RenewalAtDeposedLeader, is_deposed);

            // Exemption: as in etcd, a deposed leader does not know that a client has revoked the lease at its successor.
            let is_exempt =
                is_deposed && ctx.profile.shared_confirmations && ctx.oracle.was_revoked_by_client(lease.0);
            reply(ctx, client, op, Answer::Alive(if is_exempt { 0 } else { ttl }));
            return Ok(());
        }
        match running.serving.await_read_index(
            (client, op, deadline),
            Body::KeepAlive(lease),
            Until::Applied,
            None,
        ) {
            Some(round) => self.input(running, ctx, Input::ReadIndex(round)),
            None => Ok(()),
        }
    }

    fn renew(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
        client: usize,
        op: u64,
        lease: LeaseId,
    ) -> Result<(), StopReason> {
        use lease::RenewOutcome as Outcome;
        let leadership = running.leadership;
        let owns_leases =
            leadership.is_leader && running.standing.primary_term.load(Acquire) == leadership.term;
        let outcome = if owns_leases {
            running.shared.lessor.lock().renew(lease, self.clock(ctx))
        } else {
            Outcome::NotPrimary
        };

        match outcome {
            Outcome::Renewed(ttl) => reply(ctx, client, op, Answer::Alive(ttl)),
            Outcome::NotFound => reply(ctx, client, op, Answer::Alive(0)),
            Outcome::ExpiredPending => reply(ctx, client, op, Answer::Refused("expired".to_owned())),
            Outcome::NotPrimary => reply(ctx, client, op, Answer::Refused("not the primary".to_owned())),
            Outcome::ClearCheckpointFirst => {
                let id = running.serving.next_id();
                running.requests.add(ctx, id, Waiting::Renewal { client, op, lease });
                let term = running.standing.primary_term.load(Acquire);
                let payloads = vec![encode(id, leases::checkpoint([(lease, 0)]))];
                return self.input(running, ctx, Input::ProposeLeading { term, payloads });
            }
        }
        Ok(())
    }

    pub(super) fn answer_proposal(
        &self,
        running: &mut Running,
        ctx: &mut Context,
        id: RequestId,
        result: Result<Reply, ApplyError>,
    ) {
        let Some(waiting) = running.requests.remove(id.0) else { return };
        match waiting {
            Waiting::Client { client, op, .. } => {
                let answer = match result {
                    Ok(reply) => Answer::Done(reply),
                    Err(error) => Answer::Refused(error.to_string()),
                };
                reply(ctx, client, op, answer);
            }
            Waiting::Renewal { client, op, lease } => {
                let body = Body::KeepAlive(lease);
                running.serving.reads.push(Read {
                    client,
                    op,
                    body,
                    point: None,
                    until: Until::Applied,
                    arrival: None,
                });
            }
            Waiting::Compactor(revision) => self.compacted(running, ctx, revision, &result),
        }
    }
}

/// Returns whether a renewal needs no ReadIndex round of its own.
fn is_covered(running: &Running, ctx: &mut Context, lease: LeaseId, arrival: Confirmation) -> bool {
    let serving = &running.serving;
    if !ctx.profile.shared_confirmations || serving.points.may_revoke(lease, running.member.progress().commit)
    {
        return false;
    }

    let factor = if ctx.has(Bug::RenewOnOldConfirmation) { 20 } else { 1 };
    let election_timeout = Duration::from_micros(factor * ctx.profile.election_timeout());
    let [by_round, by_heartbeats] = [serving.confirmation, serving.quorum_heard]
        .map(|latest| latest.is_some_and(|latest| latest.covers(arrival, election_timeout)));
    ctx.stats.coverage.count_if(Situation::RenewalByHeartbeatResponses, by_heartbeats && !by_round);
    if by_round || by_heartbeats {
        check_promise(ctx, arrival);
    }
    by_round || by_heartbeats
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

/// Returns a request that goes through the Raft log and changes nothing.
pub(crate) fn empty_write() -> pb::InternalRaftRequest {
    let delete_range = Some(pb::DeleteRangeRequest { key: "absent".into(), ..Default::default() });
    pb::InternalRaftRequest { delete_range, ..Default::default() }
}

/// Shows the waiting renewals the entries that this member has committed as the leader.
pub(super) fn note_revocations(running: &Running, ctx: &Context, entries: &[Entry]) {
    let emptied = |entry: &Entry| Entry { index: entry.index, ..Entry::default() };
    let hidden: Option<Vec<Entry>> =
        ctx.has(Bug::RenewRevokedLease).then(|| entries.iter().map(emptied).collect());
    running.serving.points.committed(hidden.as_deref().unwrap_or(entries), &running.standing);
}

fn read(running: &Running, request: &pb::RangeRequest) -> Answer {
    let query = apply::range::query(request, running.release);
    match running.store.range(&query).and_then(|result| apply::range::response(&result)) {
        Ok(response) => Answer::Range(response),
        Err(error) => Answer::Refused(error.to_string()),
    }
}

fn reply(ctx: &mut Context, client: usize, op: u64, answer: Answer) {
    let delay = ctx.draw(ctx.profile.latency);
    ctx.after(delay, Event::Answer { client, op, answer });
}

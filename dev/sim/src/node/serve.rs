//! Handles client requests on a node, in the same way as the server's API services.

use std::time::Duration;

use apply::{ApplyError, Reply};
use member::durable_commit::{DurableChange, Wait};
use member::health::State;
use member::machine::Event as Input;
use member::{Proposal, ReadState, RuleBug};
use membership::ConfChange;
use prost::Message;
use proto::etcdserverpb as pb;
use server::reads::{Confirmed, Reads};
use types::{LeaseId, MemberId, RequestId};

use super::apply::encode;
use super::log::HeldResponse;
use super::requests::{REQUEST_TIMEOUT, Waiting};
use super::{Action, Node, Running, StopReason};
use crate::bugs::Bug;
use crate::context::{Context, Event};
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
    /// A renewal from another member, which is not forwarded again.
    KeepAliveAtLeader(LeaseId),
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
}

#[derive(Debug)]
struct Read {
    client: usize,
    op: u64,
    range: pb::RangeRequest,
    /// Signals when the read may proceed.
    confirmed: Confirmed,
    deadline: u64,
}

impl Serving {
    /// Creates the state for a member that is starting.
    pub(super) fn new(id: MemberId, slot: usize, epoch: u64, now: Duration) -> Self {
        let base = (id.0 & 0xffff) << 48 | (slot as u64 & 0xff) << 40 | (epoch & 0xffff) << 24;
        let points = Reads::new(id, now.as_millis() as u64);
        Self { base, count: 0, points, reads: Vec::new() }
    }

    /// Returns a request ID that is unique across all members and restarts.
    pub(super) fn next_id(&mut self) -> u64 {
        self.count += 1;
        self.base | self.count
    }

    /// Returns the context ID for resending the unanswered ReadIndex request, or `None` if no read waits for one.
    pub(super) fn unanswered(&mut self, ctx: &Context) -> Option<u64> {
        self.reads.retain(|read| read.deadline > ctx.now);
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
            Body::KeepAliveAtLeader(lease) => self.begin_renewal(running, ctx, (client, op, deadline), lease),
            _ if running.health.state == State::Quarantined => {
                reply(ctx, client, op, Answer::Refused("quarantined".to_owned()));
                Ok(())
            }
            Body::KeepAlive(lease) if ctx.profile.forwarding => {
                self.route_renewal(running, ctx, (client, op, deadline), lease)
            }
            Body::KeepAlive(lease) => self.begin_renewal(running, ctx, (client, op, deadline), lease),
            Body::Write(_) if running.member.is_blocked_by_wal() => {
                ctx.stats.stall_refusals += 1;
                reply(ctx, client, op, Answer::Refused("the disk is stalled".to_owned()));
                Ok(())
            }
            Body::Write(request) => self.propose(running, ctx, (client, op, deadline), *request),
            Body::Range(range) if range.serializable || running.standing.reads_locally() => {
                let answer = read(running, &range);
                reply(ctx, client, op, answer);
                Ok(())
            }
            Body::Range(range) if ctx.has(Bug::ReadWithoutReadIndex) => {
                let answer = read(running, &range);
                reply(ctx, client, op, answer);
                Ok(())
            }
            Body::Range(range) => {
                let (confirmed, begun) = running.serving.points.join();
                running.serving.reads.push(Read { client, op, range, confirmed, deadline });
                match begun {
                    Some(round) => self.input(running, ctx, Input::ReadIndex(round)),
                    None => Ok(()),
                }
            }
            Body::Members(change) => {
                let id = running.serving.next_id();
                running.requests.add(ctx, id, Waiting::Client { client, op, deadline, change: None });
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
        let change = DurableChange::of(&request, &running.standing).filter(|_| ctx.profile.durable_changes);
        running.requests.add(ctx, id, Waiting::Client { client, op, deadline, change });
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
            if waiting.confirmed.try_recv().is_ok() {
                reply(ctx, waiting.client, waiting.op, read(running, &waiting.range));
            } else {
                running.serving.reads.push(waiting);
            }
        }
        self.resume_renewals(running, ctx)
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
            Waiting::Client { client, op, change, .. } => {
                let answer = match result {
                    Ok(reply) => Answer::Done(reply),
                    Err(error) => Answer::Refused(error.to_string()),
                };
                match change.map_or(Wait::Nothing, |change| change.wait(&running.standing)) {
                    Wait::DatabaseCommit(index) if ctx.has(Bug::Rule(RuleBug::AnswerBeforeDurableCommit)) => {
                        // With this bug, the WAL's writer releases the response at once.
                        self.hold_response(running, ctx, HeldResponse { index, client, op, answer });
                    }
                    Wait::DatabaseCommit(index) => {
                        self.after(
                            ctx,
                            0,
                            Action::CommitFor(Box::new(HeldResponse { index, client, op, answer })),
                        );
                    }
                    Wait::CommitIndex(index) => {
                        self.hold_response(running, ctx, HeldResponse { index, client, op, answer })
                    }
                    Wait::Nothing => reply(ctx, client, op, answer),
                }
            }
            Waiting::Leases(proposal) => self.lease_proposal_ended(running, ctx, proposal),
            Waiting::Compactor(revision) => self.compacted(running, ctx, revision, &result),
        }
    }
}

/// Returns a request that goes through the Raft log and changes nothing.
pub(crate) fn empty_write() -> pb::InternalRaftRequest {
    let delete_range = Some(pb::DeleteRangeRequest { key: "absent".into(), ..Default::default() });
    pb::InternalRaftRequest { delete_range, ..Default::default() }
}

fn read(running: &Running, request: &pb::RangeRequest) -> Answer {
    let query = apply::range::query(request, running.release);
    match running.store.range(&query).and_then(|result| apply::range::response(&result)) {
        Ok(response) => Answer::Range(response),
        Err(error) => Answer::Refused(error.to_string()),
    }
}

pub(super) fn reply(ctx: &mut Context, client: usize, op: u64, answer: Answer) {
    let delay = ctx.draw(ctx.profile.latency);
    ctx.after(delay, Event::Answer { client, op, answer });
}

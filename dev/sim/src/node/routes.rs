//! Performs the steps of [`member::leases::route`] for the renewals of a node's clients.
//!
//! Check: no renewal keeps waiting for one member while its node knows that another one leads.

use member::leases::route::{self, Route, Step};
use types::{LeaseId, MemberId};

use super::leases::View;
use super::serve::reply;
use super::{Action, Answer, Body, Node, Request, Running, StopReason};
use crate::context::{Context, Event};
use crate::coverage::Situation;

/// The client number under which a member asks the leader, which may be the member itself.
pub(crate) const ROUTING_CLIENT: usize = usize::MAX - 4;

const POLL_INTERVAL: u64 = route::POLL_INTERVAL.as_micros() as u64;

/// A client's renewal.
#[derive(Debug)]
pub(crate) struct Routed {
    client: usize,
    op: u64,
    /// The time at which the client stops waiting.
    deadline: u64,
    lease: LeaseId,
    route: Route,
}

/// A renewal that waits for the answer to its current step.
pub(super) struct Attempt {
    op: u64,
    renewal: Routed,
    step: Step,
    asked: MemberId,
    timeout_at: u64,
}

impl Node {
    pub(super) fn route_renewal(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
        (client, op, deadline): (usize, u64, u64),
        lease: LeaseId,
    ) -> Result<(), StopReason> {
        let route = Route::new(&View { node: self, running, ctx });
        self.next_attempt(running, ctx, Routed { client, op, deadline, lease, route })
    }

    pub(super) fn next_attempt(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
        mut renewal: Routed,
    ) -> Result<(), StopReason> {
        if renewal.deadline <= ctx.now {
            return Ok(());
        }

        let step = renewal.route.next(&View { node: self, running, ctx });
        let (asked, timeout_at) = match step {
            Step::Serve => (running.id, renewal.deadline),
            Step::AskLeader { leader, timeout } => {
                (leader, renewal.deadline.min(ctx.now + timeout.as_micros() as u64))
            }
            Step::Pause => {
                self.after(ctx, POLL_INTERVAL, Action::NextAttempt(renewal));
                return Ok(());
            }
            Step::GiveUp { .. } => {
                reply(ctx, renewal.client, renewal.op, Answer::Refused(format!("{step:?}")));
                return Ok(());
            }
        };

        self.attempts += 1;
        let op = (self.slot as u64) << 32 | self.attempts;
        let lease = renewal.lease;
        running.attempts.push(Attempt { op, renewal, step, asked, timeout_at });
        self.after(ctx, POLL_INTERVAL, Action::PollAttempt(op));

        if step == Step::Serve {
            return self.begin_renewal(running, ctx, (ROUTING_CLIENT, op, timeout_at), lease);
        }

        // A request across a partition gets no answer.
        if let Some(slot) =
            ctx.slots.get(&asked.0).copied().filter(|slot| ctx.network.connects(self.slot, *slot))
        {
            let request = Request {
                client: ROUTING_CLIENT,
                op,
                deadline: timeout_at,
                body: Body::KeepAliveAtLeader(lease),
            };
            let delay = ctx.draw(ctx.profile.latency);
            ctx.after(delay, Event::Request { slot, request });
        }
        Ok(())
    }

    /// Passes the answer to an attempt to the node that made it.
    pub(crate) fn deliver_to_attempt(nodes: &[Self], ctx: &mut Context, op: u64, answer: Answer) {
        nodes[(op >> 32) as usize].after(ctx, 0, Action::AttemptAnswered { op, answer });
    }

    pub(super) fn attempt_answered(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
        op: u64,
        answer: Answer,
    ) -> Result<(), StopReason> {
        let Some(Attempt { renewal, asked, .. }) = take_attempt(running, op) else { return Ok(()) };
        if let Answer::Refused(_) = answer {
            return self.next_attempt(running, ctx, renewal);
        }

        ctx.stats.coverage.count_if(Situation::ForwardedRenewal, asked != running.id);
        reply(ctx, renewal.client, renewal.op, answer);
        Ok(())
    }

    pub(super) fn poll_attempt(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
        op: u64,
    ) -> Result<(), StopReason> {
        let Some(attempt) = take_attempt(running, op) else { return Ok(()) };

        let is_obsolete = attempt.step.is_obsolete(&View { node: self, running, ctx });
        if is_obsolete || attempt.timeout_at <= ctx.now {
            ctx.stats.coverage.count_if(Situation::RenewalLeftReplacedLeader, is_obsolete);
            return self.next_attempt(running, ctx, attempt.renewal);
        }

        let leader = running.leadership.leader;
        if leader.0 != 0 && leader != attempt.asked {
            ctx.fail(format!(
                "a renewal on {} waits for {}, although {leader} leads",
                self.name, attempt.asked
            ));
        }
        running.attempts.push(attempt);
        self.after(ctx, POLL_INTERVAL, Action::PollAttempt(op));
        Ok(())
    }
}

fn take_attempt(running: &mut Running, op: u64) -> Option<Attempt> {
    let index = running.attempts.iter().position(|attempt| attempt.op == op)?;
    Some(running.attempts.swap_remove(index))
}

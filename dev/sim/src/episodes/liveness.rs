//! Checks that a sound quorum commits a write and renews a lease within a time limit, while the other faults last.

use super::quorum::{self, Quorum};
use super::{PROBE_CLIENT, REQUEST_TIMEOUT};
use crate::context::{Context, Event};
use crate::coverage::Situation;
use crate::node::{Answer, Body, Node, Request, Stage, empty_write};
use crate::random::Draw;

/// The time limit, in election timeouts. It allows for several split votes in a row.
const LIMIT: u64 = 30;
/// The time limit while a disk is slow. A vote then takes so long that most elections are split.
const LIMIT_WITH_SLOW_DISK: u64 = 200;

pub(super) enum Verdict {
    /// There is no sound quorum, so the cluster need not serve.
    NoQuorum,
    Pending,
    Live,
}

/// The liveness check at the end of one episode.
#[derive(Default)]
pub(super) struct LivenessCheck {
    /// The time since which a sound quorum has existed.
    since: Option<u64>,
    /// The time at which the latest acknowledged write was sent.
    last_write: u64,
}

impl LivenessCheck {
    /// Sends a write, unless one has succeeded. `last_renewal` is the time at which the latest acknowledged lease renewal
    /// was sent.
    pub(super) fn step(&mut self, ctx: &mut Context, nodes: &[Node], last_renewal: u64) -> Verdict {
        let Some(quorum) = quorum::find(ctx, nodes, |_| true) else {
            self.since = None;
            return Verdict::NoQuorum;
        };
        if self.since.is_none() {
            record_start(ctx, nodes, &quorum);
        }
        let since = *self.since.get_or_insert(ctx.now);

        let failure = if self.last_write < since {
            send_write(ctx, &quorum);
            "committed no write"
        } else if last_renewal < since && !quorum::has_leader_that_cannot_apply(nodes) {
            "renewed no lease"
        } else {
            return Verdict::Live;
        };

        let limit = if quorum.fsync_delay > 0 { LIMIT_WITH_SLOW_DISK } else { LIMIT };
        if ctx.now - since > limit * ctx.profile.election_timeout() {
            ctx.fail(format!("a sound quorum {failure} for {limit} election timeouts: {quorum:?}"));
        }
        Verdict::Pending
    }

    /// Handles the response to a write, whose operation number is the time at which it was sent.
    pub(super) fn on_answer(&mut self, sent_at: u64, answer: &Answer) {
        if matches!(answer, Answer::Done(_)) {
            self.last_write = self.last_write.max(sent_at);
        }
    }
}

fn send_write(ctx: &mut Context, quorum: &Quorum) {
    let body = Body::Write(Box::new(empty_write()));
    let request = Request { client: PROBE_CLIENT, op: ctx.now, deadline: ctx.now + REQUEST_TIMEOUT, body };
    let slot = ctx.random.pick(&quorum.slots);
    ctx.after(1, Event::Request { slot, request });
}

fn record_start(ctx: &mut Context, nodes: &[Node], quorum: &Quorum) {
    ctx.note("liveness", &[], || format!("{quorum:?}"));

    let blocked = &ctx.network.blocked;
    let has_one_way_link = blocked.iter().any(|(from, to)| !blocked.contains(&(*to, *from)));
    let has_stalled_leader = nodes.iter().any(|node| node.is_leader() && node.stalled.contains(&Stage::Wal));

    let coverage = &mut ctx.stats.coverage;
    coverage.count_if(Situation::LivenessWithOneWayLink, has_one_way_link);
    coverage.count_if(Situation::LivenessWithStalledLeader, has_stalled_leader);
    coverage.count_if(Situation::LivenessWithoutLeader, !nodes.iter().any(Node::is_leader));
    coverage.count_if(Situation::LivenessOnSlowDisks, quorum.fsync_delay > 0);
}

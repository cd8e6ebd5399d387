//! The simulated operator, which adds, promotes and removes members while the cluster is under load.
//!
//! A change is proposed only if it passes the checks that the server runs before proposing one. The operator starts
//! members that were added, and eventually stops members that were removed.

use datadir::bootstrap::Existing;
use env::Random;
use membership::{Cluster, ConfChange, Link, Member};
use std::sync::Arc;
use types::MemberId;

use crate::context::{Context, Event};
use crate::node::{Body, Node, Request, name, url};
use crate::profile::SECOND;
use crate::random::Draw;

/// The client number of the operator.
pub(crate) const OPERATOR: usize = usize::MAX;
/// The operation number of the operator's membership requests.
pub(crate) const MEMBERSHIP: u64 = 0;

/// The timeout of the operator's requests.
const REQUEST_TIMEOUT: u64 = 7 * SECOND;
/// The maximum number of nodes that one run creates.
const MAX_SLOTS: usize = 24;
const MAX_VOTERS: usize = 5;

/// Schedules the operator's next action.
pub(crate) fn schedule(ctx: &mut Context) {
    let every = match ctx.profile.reconfigure_every {
        0 => return,
        every if ctx.in_fault_phase() => every,
        _ => SECOND * ctx.profile.time_scale,
    };
    let delay = ctx.random.between(every / 2, every * 3 / 2);
    ctx.after(delay, Event::Operator);
}

/// Requests a random membership change.
pub(crate) fn act(ctx: &mut Context, nodes: &mut Vec<Node>) {
    schedule(ctx);
    sync_nodes(ctx, nodes);
    let up: Vec<usize> = nodes.iter().filter(|node| node.running.is_some()).map(|node| node.slot).collect();
    if !ctx.in_fault_phase() || up.is_empty() {
        return;
    }
    let asked = up[ctx.random.below(up.len() as u64) as usize];
    let draws = [ctx.random.next_u64(), ctx.random.next_u64()];
    // Episodes prefer learners, so that several changes in a row concern the same member.
    let weights = if ctx.profile.episodes { [6, 1, 4, 4, 1] } else { [3, 3, 4, 3, 1] };
    let kind = ctx.random.weighted(&weights);
    let Some((asked, change)) = choose(ctx, nodes, asked, kind, draws) else { return };
    if let ConfChange::Add(member) = &change
        && member.peer_urls == [url(nodes.len())]
    {
        let slot = nodes.len();
        nodes.push(Node::new(slot, String::new(), nodes[asked].release));
    }
    if let ConfChange::Remove(id) = change {
        ctx.leaving.insert(id);
    }
    ctx.note("operator", &[asked as u64, change.member_id().0], || format!("n{asked} {change:?}"));
    let deadline = ctx.now + REQUEST_TIMEOUT;
    let request = Request { client: OPERATOR, op: MEMBERSHIP, deadline, body: Body::Members(change) };
    ctx.after(1, Event::Request { slot: asked, request });
    // The cluster may have no quorum until a newly added voter runs, so the operator starts it soon.
    for delay in [SECOND, REQUEST_TIMEOUT + SECOND] {
        ctx.after(delay, Event::SyncNodes);
    }
}

/// Chooses a change that passes the checks of the member in slot `asked`. Returns the slot to send it to, and the
/// change.
fn choose(
    ctx: &Context,
    nodes: &[Node],
    asked: usize,
    kind: usize,
    draws: [u64; 2],
) -> Option<(usize, ConfChange)> {
    let cluster = cluster_of(&nodes[asked])?;
    let link = |id: MemberId| link(ctx, nodes, asked, id);
    let voters: Vec<MemberId> = cluster.voters().map(|member| member.id).collect();
    let learners: Vec<MemberId> = cluster.learners().map(|member| member.id).collect();
    let all: Vec<MemberId> = voters.iter().chain(&learners).copied().collect();
    let pick = |list: &[MemberId]| list.get(draws[0] as usize % list.len().max(1)).copied();
    match kind {
        0 | 1 => {
            let learner = kind == 0;
            let slot = slot_to_add(ctx, nodes, &cluster);
            let has_room = slot < MAX_SLOTS && voters.len() + learners.len() < MAX_VOTERS + 1;
            if !has_room || cluster.may_add(learner, link).is_err() {
                return None;
            }
            let id = new_member_id(ctx, slot);
            let member = Member { is_learner: learner, ..Member::new(id, vec![url(slot)]) };
            Some((asked, ConfChange::Add(member)))
        }
        2 => {
            let learner = pick(&learners)?;
            let leader = nodes.iter().find(|node| is_ready(node, learner))?;
            cluster.may_promote().ok()?;
            Some((leader.slot, ConfChange::Promote(learner)))
        }
        3 => {
            let prefers_learner = ctx.profile.episodes && !draws[1].is_multiple_of(3);
            let id = pick(&learners).filter(|_| prefers_learner).or(pick(&all))?;
            // Shrink from two voters to one only in runs without faults, because a crash can leave the cluster without
            // a leader (seed 123):
            // 1. The remaining voter sends an entry to the other one.
            // 2. It crashes and loses that entry before it learns that the removal is committed.
            // 3. It now needs the vote of the removed member, which is no longer a voter and has the longer log.
            //
            // Upstream etcd has the same limitation.
            let staying = voters.iter().filter(|voter| **voter != id && !ctx.leaving.contains(voter)).count();
            let is_calm = ctx.profile.fault_every == 0 && !ctx.profile.episodes;
            let is_safe = if is_calm { voters.len() > 1 } else { staying >= 2 };
            let leaves_some = is_safe || learners.contains(&id);
            (leaves_some && cluster.may_remove(id, link).is_ok()).then_some((asked, ConfChange::Remove(id)))
        }
        // Invalid requests, which the state machine must reject.
        _ if draws[1].is_multiple_of(2) => Some((asked, ConfChange::Promote(pick(&voters)?))),
        _ => Some((asked, ConfChange::Add(cluster.member(pick(&all)?)?.clone()))),
    }
}

/// Returns the slot for a new member. Many additions fail during episodes, and are repeated so that slots do not run out.
fn slot_to_add(ctx: &Context, nodes: &[Node], cluster: &Cluster) -> usize {
    let last = nodes.len() - 1;
    let id = new_member_id(ctx, last);
    let has_failed = nodes[last].never_started() && cluster.member(id).is_none() && !cluster.is_removed(id);
    if ctx.profile.episodes && has_failed { last } else { nodes.len() }
}

/// Returns the ID for a new member. A repeated addition has the same ID, so at most one attempt takes effect.
fn new_member_id(ctx: &Context, slot: usize) -> MemberId {
    let seconds = if ctx.profile.episodes { 0 } else { ctx.now / SECOND };
    membership::member_id(&[url(slot)], "sim", Some(1_700_000_000 + seconds))
}

/// Returns a node that has applied every entry that any member has applied. A lagging member may not know the current
/// membership.
pub(crate) fn newest<'n>(ctx: &Context, nodes: &'n [Node]) -> Option<&'n Node> {
    let applied = |node: &&Node| node.running.as_ref().map(|running| running.applied());
    nodes.iter().find(|node| applied(node) == Some(ctx.oracle.last_applied()))
}

/// Returns a node that knows the current membership. Once the faults have stopped, that need not be a [`newest`] node: a
/// voter that lost its commit index in a crash cannot catch up until a newly added voter runs.
fn informed<'n>(ctx: &Context, nodes: &'n [Node]) -> Option<&'n Node> {
    let change = ctx.oracle.last_membership_change;
    let knows = |node: &&Node| node.running.as_ref().is_some_and(|running| running.applied() >= change);
    newest(ctx, nodes).or_else(|| nodes.iter().find(knows).filter(|_| !ctx.in_fault_phase() && change > 0))
}

/// Starts members that were added and stops members that were removed, whether or not they know of the change.
pub(crate) fn sync_nodes(ctx: &mut Context, nodes: &mut [Node]) {
    let Some(informed) = informed(ctx, nodes) else { return };
    let release = informed.release;
    let Some(cluster) = cluster_of(informed) else { return };
    let initial: Vec<String> =
        cluster.members().map(|member| format!("{}={}", name_of(member), member.peer_urls[0])).collect();
    // A removed member may be stopped once a quorum of the remaining voters has the removal on disk. Until then, a
    // voter that crashes can fall back to the old membership, and may then need the removed member's vote.
    let saved: Vec<u64> = cluster
        .voters()
        .filter_map(|voter| nodes[*ctx.slots.get(&voter.id.0)?].running.as_ref())
        .map(|running| running.backend.stored_consistent_position().index)
        .collect();
    let quorum = types::quorum::size(cluster.voters().count());
    let may_stop = |id: MemberId| {
        let removal = ctx.oracle.removals.get(&id.0);
        removal.is_some_and(|index| saved.iter().filter(|saved| *saved >= index).count() >= quorum)
    };
    let stopped: Vec<usize> = nodes
        .iter()
        .filter(|node| !node.removed && node.member_id.is_some_and(may_stop))
        .map(|node| node.slot)
        .collect();
    for slot in stopped {
        nodes[slot].retire(ctx);
    }
    for node in nodes {
        let member = cluster.members().find(|member| member.peer_urls == [node.url.clone()]);
        if let Some(member) = member.filter(|_| node.never_started()) {
            ctx.slots.insert(member.id.0, node.slot);
            let members = cluster.members().cloned().collect();
            node.join(initial.join(","), release, Existing { cluster_id: cluster.id(), members });
            ctx.after(SECOND / 10, Event::Start(node.slot));
        }
    }
}

fn name_of(member: &Member) -> String {
    let slot = member.peer_urls[0].trim_start_matches("http://n").trim_end_matches(":2380");
    name(slot.parse().unwrap_or_default())
}

fn cluster_of(node: &Node) -> Option<Arc<Cluster>> {
    node.running.as_ref().map(|running| running.shared.cluster())
}

/// Returns the state of the connection between member `id` and the node in slot `asked`.
fn link(ctx: &Context, nodes: &[Node], asked: usize, id: MemberId) -> Link {
    let Some(other) = ctx.slots.get(&id.0).copied() else { return Link::Down };
    let reached = ctx.network.connects(asked, other);
    let lives = nodes[other].running.is_some() && nodes[other].paused_until <= ctx.now;
    if lives && (reached || other == asked) { Link::Lasting } else { Link::Down }
}

/// Returns whether this node is the leader and the learner has replicated at least 90% of its log.
fn is_ready(node: &Node, learner: MemberId) -> bool {
    let Some(running) = node.running.as_ref().filter(|running| running.leadership.is_leader) else {
        return false;
    };
    let status = running.member.status();
    let matched = |id: u64| status.progress.iter().find(|peer| peer.id == id).map(|peer| peer.matched);
    match (matched(running.id.0), matched(learner.0)) {
        (Some(own), Some(its)) => its * 10 >= own * 9,
        _ => false,
    }
}

//! Finds a sound quorum: voters that run, have no stalled stage, and reach each other in both directions.
//!
//! Such a quorum must serve clients whatever happens to the other members. The exemptions below are the cases in which
//! upstream etcd cannot serve either.

use crate::context::Context;
use crate::node::{Node, Stage};

/// A sound quorum.
#[derive(Debug)]
pub(super) struct Quorum {
    pub(super) slots: Vec<usize>,
    /// The extra time that an fsync takes on its slowest disk, in microseconds.
    pub(super) fsync_delay: u64,
}

/// Returns the sound quorum with the fastest disks among the nodes that are `eligible`.
pub(super) fn find(ctx: &Context, nodes: &[Node], eligible: impl Fn(&Node) -> bool) -> Option<Quorum> {
    let sound: Vec<&Node> =
        nodes.iter().filter(|node| is_sound(ctx, nodes, node) && eligible(node)).collect();

    // Exemption: a member counts votes by the membership that it has applied. The quorum must therefore be one for each
    // of its members, for each leader, and for the most advanced member.
    let voters: Vec<u32> = nodes.iter().map(|node| voter_slots(ctx, node)).collect();
    let newest = nodes.iter().max_by_key(|node| node.running.as_ref().map(|running| running.applied()))?;
    let is_quorum = |group: &[&Node]| {
        let slots: u32 = group.iter().map(|node| 1 << node.slot).sum();
        let leaders = nodes.iter().filter(|node| node.is_leader());
        let mut views = group.iter().copied().chain(leaders).chain([newest]).map(|node| voters[node.slot]);
        views.all(|view| view & slots == slots && 2 * slots.count_ones() > view.count_ones())
    };
    let is_connected = |group: &[&Node]| {
        group.iter().all(|one| group.iter().all(|other| ctx.network.connects(one.slot, other.slot)))
    };

    let mut best: Option<Quorum> = None;
    let mut group = Vec::new();
    for subset in (1..1_u32 << sound.len()).rev() {
        group.clear();
        group.extend((0..sound.len()).filter(|bit| subset >> bit & 1 == 1).map(|bit| sound[bit]));

        let fsync_delay = group.iter().map(|node| node.fsync_delay(ctx)).max().unwrap_or(0);
        let is_faster = best.as_ref().is_none_or(|best| fsync_delay < best.fsync_delay);
        if is_faster && is_quorum(&group) && is_connected(&group) {
            best = Some(Quorum { slots: group.iter().map(|node| node.slot).collect(), fsync_delay });
            if fsync_delay == 0 {
                break;
            }
        }
    }
    best
}

/// Returns a mask in which bit n is set if this node's stored membership has a voter in slot n. Voters that have no node
/// yet get the highest bits.
fn voter_slots(ctx: &Context, node: &Node) -> u32 {
    let Some(running) = &node.running else { return 0 };
    let cluster = running.shared.cluster();

    let mut unused = (0..u32::BITS as usize).rev();
    let slots =
        cluster.voters().filter_map(|voter| ctx.slots.get(&voter.id.0).copied().or_else(|| unused.next()));
    slots.fold(0, |mask, slot| mask | 1 << slot)
}

fn is_sound(ctx: &Context, nodes: &[Node], node: &Node) -> bool {
    if node.running.is_none() || !node.stalled.is_empty() || node.paused_until > ctx.now {
        return false;
    }

    // Exemption: a leader with a working WAL stays the leader, even if it cannot deliver a snapshot that a follower needs.
    // That follower answers heartbeats, so the members that are cut off from the leader cannot replace it either.
    let is_held_up_by = |leader: &Node| {
        let is_linked =
            ctx.network.connects(leader.slot, node.slot) && ctx.network.connects(node.slot, leader.slot);
        withholds_snapshot(leader, node)
            || (!is_linked && nodes.iter().any(|follower| withholds_snapshot(leader, follower)))
    };
    !nodes.iter().filter(|node| node.is_leader()).any(is_held_up_by)
}

fn withholds_snapshot(leader: &Node, follower: &Node) -> bool {
    let is_stuck = !leader.stalled.is_empty() && !leader.stalled.contains(&Stage::Wal);
    is_stuck && follower.running.as_ref().is_some_and(|running| leader.owes_snapshot_to(running.id))
}

/// Exemption: a leader that cannot apply entries stays the leader, although it may be unable to renew leases. Each of
/// these stages can block the apply thread.
pub(super) fn has_leader_that_cannot_apply(nodes: &[Node]) -> bool {
    let blocks_apply = |stage: &Stage| matches!(stage, Stage::Apply | Stage::Backend | Stage::SnapshotBuild);
    nodes.iter().any(|node| node.is_leader() && node.stalled.iter().any(blocks_apply))
}

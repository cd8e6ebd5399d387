//! Upgrades and downgrades: the simulated operator restarts members with another `--compat-version`.
//!
//! The operator follows docs/start/migration.md. A member can be upgraded at any time. It can be rolled back directly as long
//! as another member still runs the older version, which keeps the cluster version from rising. To go below the cluster
//! version, the operator enables a downgrade, waits until all members are ready, and restarts them one at a time.

use backend::schema::detect_version;
use env::Random;
use membership::{allowed_downgrade_target, is_server_too_old};
use proto::{etcdserverpb as pb, membershippb};
use types::{CompatVersion, Version};

use crate::context::{Context, Event};
use crate::node::{Body, Node, Request};
use crate::operator::{OPERATOR, newest};
use crate::profile::{MS, SECOND};
use crate::random::Draw;

pub(crate) const ALL: [CompatVersion; 3] = [CompatVersion::V3_5, CompatVersion::V3_6, CompatVersion::V3_7];

/// The timeout of the operator's requests.
const REQUEST_TIMEOUT: u64 = 7 * SECOND;

/// Schedules the next version change.
pub(crate) fn schedule(ctx: &mut Context) {
    let every = ctx.profile.release_every;
    if every > 0 && ctx.in_fault_phase() {
        let delay = ctx.random.between(every / 2, every * 3 / 2);
        ctx.after(delay, Event::Release);
    }
}

/// Restarts a member with another version, or enables or cancels a downgrade.
pub(crate) fn act(ctx: &mut Context, nodes: &mut [Node]) {
    schedule(ctx);
    if !ctx.in_fault_phase() {
        return;
    }
    let draws = [ctx.random.next_u64(), ctx.random.next_u64()];
    let Some(running) = newest(ctx, nodes).and_then(|node| node.running.as_ref()) else { return };
    let cluster = running.shared.cluster();
    let Some(version) = cluster.version() else { return };
    let members: Vec<&Node> = nodes
        .iter()
        .filter(|node| !node.removed && node.member_id.is_some_and(|id| cluster.member(id).is_some()))
        .collect();
    let Some(node) = members.get(draws[0] as usize % members.len().max(1)) else { return };
    if node.is_restored_by_mistake() {
        return;
    }
    let (slot, now) = (node.slot, node.release);
    if let Some(target) = cluster.downgrade().target() {
        let is_ready = |node: &&Node| is_at(ctx, node, target);
        match ALL.into_iter().find(|release| release.cluster_version() == target) {
            Some(release) if version == target && members.iter().all(is_ready) && now > release => {
                restart(ctx, &mut nodes[slot], release);
            }
            // Sometimes the operator cancels the downgrade.
            _ if draws[1].is_multiple_of(8) => set_downgrade(ctx, slot, None),
            _ => {}
        }
        return;
    }
    let all_at_cluster_version = members.iter().all(|node| node.release.cluster_version() == version);
    if all_at_cluster_version && draws[1].is_multiple_of(2) {
        let lowest = CompatVersion::V3_5.cluster_version();
        let target = allowed_downgrade_target(version).filter(|target| *target >= lowest);
        return target.into_iter().for_each(|target| set_downgrade(ctx, slot, Some(target)));
    }
    let release = ALL[(draws[1] >> 8) as usize % ALL.len()];
    let is_held_down = members.iter().any(|other| other.slot != slot && other.release <= release);
    let may_go = !is_server_too_old(release.server_version(), Some(version));
    if release > now || (release < now && may_go && is_held_down) {
        restart(ctx, &mut nodes[slot], release);
    }
}

/// Returns whether the node is ready to downgrade: it runs, it has stored this cluster version, and its storage schema
/// is at or below it. The schema alone is not enough, because a member that lags may never have raised it.
fn is_at(ctx: &Context, node: &Node, target: Version) -> bool {
    let Some(running) = node.running.as_ref().filter(|_| !node.is_restored_by_mistake()) else {
        return false;
    };
    running.shared.cluster().version() == Some(target)
        && running.backend.stored_consistent_position().index >= ctx.oracle.last_version_change
        && detect_version(&running.backend.view()).is_ok_and(|stored| stored <= target)
}

fn restart(ctx: &mut Context, node: &mut Node, release: CompatVersion) {
    ctx.note("release", &[node.slot as u64, release as u64], || {
        format!("{} from {} to {release}", node.name, node.release)
    });
    ctx.stats.releases += 1;
    node.stop(ctx);
    node.release = release;
    let delay = ctx.random.between(10 * MS, SECOND);
    ctx.after(delay, Event::Start(node.slot));
}

/// Enables a downgrade to `target`, or cancels the downgrade if `target` is `None`.
fn set_downgrade(ctx: &mut Context, slot: usize, target: Option<Version>) {
    ctx.note("downgrade", &[slot as u64], || format!("n{slot} {target:?}"));
    let set = membershippb::DowngradeInfoSetRequest {
        enabled: target.is_some(),
        ver: target.map(|target| target.to_string()).unwrap_or_default(),
    };
    let request = pb::InternalRaftRequest { downgrade_info_set: Some(Box::new(set)), ..Default::default() };
    let (body, deadline) = (Body::Write(Box::new(request)), ctx.now + REQUEST_TIMEOUT);
    ctx.after(1, Event::Request { slot, request: Request { client: OPERATOR, op: 1, deadline, body } });
}

//! Backups and restores by the simulated operator.
//!
//! The operator either restores the whole cluster, which then starts from the backup's data, or restores a single
//! member by mistake while its cluster keeps running. The cluster must not admit such a member.

use std::io::Read;

use env::Random;
use membership::InitialCluster;
use types::CompatVersion;

use crate::client::Client;
use crate::context::{Context, Event};
use crate::node::{Node, StopReason, name, url};
use crate::oracle::StoreState;
use crate::profile::{MS, SECOND};
use crate::random::Draw;
use crate::watcher::Watcher;

/// A backup: the snapshot file, and the state that it must contain.
pub(crate) struct Backup {
    pub(crate) file: Vec<u8>,
    /// The compatibility version of the member that wrote the file.
    pub(crate) release: CompatVersion,
    /// The store state that the file must contain, according to the oracle (the simulator's record of all applied
    /// entries).
    state: StoreState,
}

/// Schedules the operator's next backup or restore.
pub(crate) fn schedule(ctx: &mut Context) {
    let every = ctx.profile.backup_every;
    if every > 0 && ctx.in_fault_phase() {
        let delay = ctx.random.between(every / 2, every * 3 / 2);
        ctx.after(delay, Event::Backup);
    }
}

/// Takes a backup, or restores the latest one.
pub(crate) fn act(
    ctx: &mut Context,
    last: &mut Option<Backup>,
    nodes: &mut [Node],
    clients: &mut [Client],
    watchers: &mut [Watcher],
) {
    schedule(ctx);
    if !ctx.in_fault_phase() {
        return;
    }
    let action = ctx.random.below(3);
    let result = match last {
        Some(backup) if action == 0 => restore_all(ctx, backup, nodes, clients, watchers),
        Some(backup) if action == 1 => restore_one(ctx, backup, nodes),
        _ => {
            let victim = ctx.random.below(nodes.len() as u64) as usize;
            *last = take(ctx, &nodes[victim]).or_else(|| last.take());
            Ok(())
        }
    };
    if let Err(reason) = result {
        ctx.fail(format!("cannot restore a backup: {reason}"));
    }
}

/// Takes a snapshot of a member's database, as `etcdctl snapshot save` does.
fn take(ctx: &mut Context, node: &Node) -> Option<Backup> {
    let running = node.running.as_ref().filter(|_| !node.is_restored_by_mistake())?;
    // A disk error can be ignored here, because it will soon stop the member.
    let mut image = running.backend.snapshot().ok()?;
    let index = image.position().index;
    let state = ctx.oracle.state_after(index)?;
    let mut file = Vec::with_capacity(image.size() as usize);
    image.read_to_end(&mut file).ok()?;
    ctx.note("backup", &[node.slot as u64, index], || format!("{} at index {index}, {state:?}", node.name));
    Some(Backup { file, release: node.release, state })
}

/// Returns the value of `--initial-cluster` for the nodes in these slots. A slot is an index into the list of nodes.
fn initial_cluster(slots: &[usize]) -> String {
    let entries: Vec<_> = slots.iter().map(|slot| format!("{}={}", name(*slot), url(*slot))).collect();
    entries.join(",")
}

fn member_slots(nodes: &[Node]) -> Vec<usize> {
    let known = nodes.iter().filter(|node| !node.removed && !node.never_started());
    known.map(|node| node.slot).collect()
}

/// Stops all members, restores them from the backup and schedules their restart.
fn restore_all(
    ctx: &mut Context,
    backup: &Backup,
    nodes: &mut [Node],
    clients: &mut [Client],
    watchers: &mut [Watcher],
) -> Result<(), StopReason> {
    let slots = member_slots(nodes);
    let cluster = initial_cluster(&slots);
    // Either raise the revision above every revision that was ever used, or keep the backup's revision.
    let lost = ctx.oracle.current - backup.state.revision;
    let bump = if ctx.random.percent(50) { lost + ctx.random.between(2, 1000) as i64 } else { 0 };
    ctx.note("restore", &[slots.len() as u64, bump as u64], || {
        format!("{cluster} from {:?}, revision raised by {bump}", backup.state)
    });
    for node in nodes.iter_mut().filter(|node| !node.removed) {
        if slots.contains(&node.slot) {
            node.restore(ctx, backup, &cluster, bump)?;
            let delay = ctx.random.between(MS, 2 * SECOND);
            ctx.after(delay, Event::Start(node.slot));
        } else {
            node.retire(ctx);
        }
    }
    ctx.close_connections();
    ctx.oracle.restored(&backup.state, slots.len() as u64, bump);
    clients.iter_mut().for_each(|client| client.reset_after_restore(ctx));
    // If the revision was raised, the watchers are not reset. They resume at their old revision and must get a
    // compaction error.
    for watcher in watchers.iter_mut().filter(|_| bump == 0) {
        watcher.reset_after_restore();
    }
    ctx.stats.restores += 1;
    Ok(())
}

/// Restores one member from the backup by mistake, while the other members keep running.
fn restore_one(ctx: &mut Context, backup: &Backup, nodes: &mut [Node]) -> Result<(), StopReason> {
    let slots = member_slots(nodes);
    let cluster = initial_cluster(&slots);
    let victim = slots[ctx.random.below(slots.len() as u64) as usize];
    // Skip the restore if it would yield a different cluster ID, because the peers reject such a member anyway. That
    // happens after members were added, because their IDs also depend on the time at which they were added.
    let ids = InitialCluster::parse(&cluster)?.members("sim")?;
    let id = membership::cluster_id(ids.iter().map(|member| member.id));
    // Restore a member by mistake only if the other members can detect the mistake:
    // - No other member is in that state, because two restored members out of three would outvote the third.
    // - All members have rejoined since the last restore of the whole cluster.
    // - The other members form a quorum.
    let is_first = !nodes.iter().any(Node::is_restored_by_mistake);
    // A peer recognises the mistake because it has the member's published client URLs in its database. Without them,
    // the peer cannot distinguish the mistake from a restore of the whole cluster. This is a documented limit (see
    // `server::restored`).
    let is_known_to_all = nodes[victim].member_id.is_some_and(|id| {
        slots.iter().all(|slot| *slot == victim || nodes[*slot].stored_publications.contains(&id))
    });
    let node = &mut nodes[victim];
    let Some(running) = &node.running else { return Ok(()) };
    let own = running.shared.cluster();
    let have_all_published = own.members().all(|member| !member.attributes.client_urls.is_empty());
    if !is_first
        || !is_known_to_all
        || own.voters().count() < 3
        || own.id() != id
        || !have_all_published
        || node.release != backup.release
    {
        return Ok(());
    }
    ctx.note("mistake", &[victim as u64], || format!("{} is restored from {:?}", node.name, backup.state));
    node.restore_by_mistake(ctx, backup, &cluster)?;
    let delay = ctx.random.between(MS, 2 * SECOND);
    ctx.after(delay, Event::Start(victim));
    Ok(())
}

//! Skips the time in which the cluster is idle.
//!
//! Idle members only count ticks, exchange heartbeats and check whether they have anything to write. This pattern
//! repeats every second: a follower's timers restart with each heartbeat, and a leader's timers restart with each
//! election timeout. Both intervals divide a second evenly.
//!
//! When nothing has changed for a while, the simulator can therefore skip whole seconds. It postpones all periodic
//! events by the same amount, so every timer ends up in the same state as without the skip.
//!
//! Events that are not periodic are never postponed, and a skip stops before the first of them. These are the events of
//! clients, the operator, faults, leases and compactors, and the delivery of any message other than a heartbeat.

use crate::context::{Context, Event};
use crate::node::Node;
use crate::profile::{MS, SECOND};
use crate::trace::mix;

/// The interval between two checks for idleness.
const CHECK_INTERVAL: u64 = 500 * MS;
/// How long the cluster must be unchanged to count as idle. If all members follow one leader, this is long enough for
/// every timer of every member to fire.
const IDLE_AFTER: u64 = 3 * SECOND;
/// Replaces [`IDLE_AFTER`] while a member is down, partitioned or without a leader. The wait is longer because the
/// other members may retain Raft log entries for the absent member for up to a minute.
const IDLE_AFTER_WITH_ABSENT_MEMBER: u64 = 65 * SECOND;

/// A hash of some state, and the time at which it last changed.
#[derive(Debug, Default)]
struct Tracked {
    hash: u64,
    since: u64,
}

impl Tracked {
    fn update(&mut self, hash: u64, now: u64) {
        if hash != self.hash {
            *self = Self { hash, since: now };
        }
    }
}

/// Detects that the cluster is idle.
#[derive(Debug, Default)]
pub(crate) struct IdleDetector {
    /// Which members are running, which one is the leader, and how many links are blocked.
    topology: Tracked,
    /// The members' last, committed and applied indexes.
    work: Tracked,
}

impl IdleDetector {
    /// Checks whether the cluster is idle and, if so, skips time.
    pub(crate) fn check(&mut self, ctx: &mut Context, nodes: &[Node]) {
        let blocked = ctx.network.blocked.len() as u64;
        let (mut topology, mut work, mut all_follow) = (blocked, 0, blocked == 0);
        for node in nodes.iter().filter(|node| !node.removed) {
            topology = mix(topology, node.epoch);
            let Some(running) = &node.running else {
                all_follow = false;
                continue;
            };
            let (progress, leadership) = (running.member.progress(), running.leadership);
            topology = mix(mix(topology, leadership.term), leadership.leader.0);
            work = mix(mix(mix(work, progress.commit), progress.log.1), running.applied());
            all_follow &= leadership.leader.0 != 0;
        }
        self.topology.update(topology, ctx.now);
        self.work.update(work, ctx.now);
        let is_disturbed = ctx.network.is_bursting() || nodes.iter().any(|node| node.paused_until > ctx.now);
        if is_disturbed {
            self.work.since = ctx.now;
        }
        let topology_wait = if all_follow { IDLE_AFTER } else { IDLE_AFTER_WITH_ABSENT_MEMBER };
        let is_idle =
            ctx.now - self.work.since >= IDLE_AFTER && ctx.now - self.topology.since >= topology_wait;
        let next_check = if is_idle { Self::skip_time(ctx, nodes) } else { CHECK_INTERVAL };
        ctx.after(next_check, Event::IdleCheck);
    }

    /// Skips whole seconds up to the next event that is not periodic. Returns the delay until the next check, which
    /// comes just after that event.
    fn skip_time(ctx: &mut Context, nodes: &[Node]) -> u64 {
        let leases = nodes.iter().filter_map(|node| node.next_lease_event(ctx));
        let until = leases.fold(ctx.next_one_off_event(), u64::min).max(ctx.now);
        ctx.skip_time((until - ctx.now) / SECOND * SECOND);
        (until - ctx.now + MS).max(10 * MS)
    }
}

//! The faults of an episode. They overlap freely, and each one ends independently of the others.

use std::collections::BTreeSet;

use env::Random;
use env::sim::Survival;

use crate::context::Context;
use crate::node::{Node, Stage};
use crate::profile::{MS, SECOND};
use crate::random::Draw;

#[derive(Clone, Copy, Debug)]
enum Kind {
    Stall(Stage),
    SlowDisk,
    AllDisksSlow,
    Crash,
    Isolation,
    /// One link fails, in one direction or in both.
    Link,
    Pause,
    Transfer,
}

/// The kinds of faults, and their weights.
const KINDS: [(Kind, u64); 12] = [
    (Kind::Stall(Stage::Wal), 12),
    (Kind::Stall(Stage::Apply), 8),
    (Kind::Stall(Stage::Backend), 3),
    (Kind::Stall(Stage::SnapshotBuild), 1),
    (Kind::Stall(Stage::SnapshotSend), 1),
    (Kind::SlowDisk, 2),
    (Kind::AllDisksSlow, 1),
    (Kind::Crash, 3),
    (Kind::Isolation, 3),
    (Kind::Link, 8),
    (Kind::Pause, 1),
    (Kind::Transfer, 1),
];

#[derive(Clone, Copy, Debug)]
enum Fault {
    Stall {
        slot: usize,
        stage: Stage,
    },
    /// Each fsync takes `delay` microseconds longer, on one node or on all nodes.
    SlowDisk {
        only: Option<usize>,
        delay: u64,
    },
    Down {
        slot: usize,
    },
    Isolation {
        slot: usize,
    },
    Link {
        from: usize,
        to: usize,
        is_one_way: bool,
    },
}

struct Active {
    fault: Fault,
    /// The time at which the fault ends, unless the liveness check has begun by then.
    until: u64,
}

/// The active faults, and the distribution of further ones.
#[derive(Default)]
pub(super) struct Faults {
    active: Vec<Active>,
    weights: [u64; KINDS.len()],
    last_victim: Option<usize>,
    /// The probability that a fault hits the same node as the previous one.
    same_victim_percent: u64,
    /// The probability that any other fault hits the leader.
    leader_percent: u64,
    /// Whether the network of the latest victim fails again and again.
    is_flapping: bool,
}

impl Faults {
    /// Draws the distribution for an episode. It omits some kinds of faults, so that the others coincide more often.
    pub(super) fn draw(ctx: &mut Context) -> Self {
        Self {
            weights: KINDS.map(|(_, weight)| if ctx.random.percent(50) { weight } else { 0 }),
            same_victim_percent: ctx.random.pick(&[0, 50, 100]),
            leader_percent: ctx.random.pick(&[0, 30, 80]),
            is_flapping: ctx.random.percent(50),
            ..Self::default()
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.active.is_empty()
    }

    /// Injects one random fault.
    pub(super) fn inject(&mut self, ctx: &mut Context, nodes: &mut [Node]) {
        let up: Vec<usize> =
            nodes.iter().filter(|node| node.running.is_some()).map(|node| node.slot).collect();
        if up.is_empty() {
            return;
        }
        let timeout = ctx.profile.election_timeout();

        let (kind, _) = KINDS[ctx.random.weighted(&self.weights)];
        let slot = self.draw_victim(ctx, nodes, &up, kind);
        let fault = match kind {
            Kind::Stall(stage) => Fault::Stall { slot, stage },
            Kind::SlowDisk => {
                Fault::SlowDisk { only: Some(slot), delay: ctx.draw((timeout / 5, timeout * 6 / 5)) }
            }
            Kind::AllDisksSlow => {
                Fault::SlowDisk { only: None, delay: ctx.draw((timeout * 4 / 5, timeout * 6 / 5)) }
            }
            Kind::Crash => {
                crash(ctx, &mut nodes[slot]);
                Fault::Down { slot }
            }
            Kind::Isolation => Fault::Isolation { slot },
            Kind::Link if up.len() == 1 => return,
            Kind::Link => draw_link(ctx, slot, &up),
            Kind::Pause => {
                let duration = ctx.draw((200 * MS, 2 * timeout));
                return nodes[slot].pause(ctx, duration);
            }
            Kind::Transfer => return crate::faults::change_leader(ctx, nodes, slot),
        };

        let longest = match kind {
            // The members' timers react to a stalled WAL, but not to other stalls, which matter only if they are long.
            Kind::Stall(stage) if stage != Stage::Wal => 20 * SECOND,
            _ => ctx.random.pick(&[2 * timeout, 4 * timeout, 20 * SECOND]),
        };
        self.add(ctx, fault, longest);
        self.enforce(ctx, nodes);
    }

    /// Injects three faults of any kinds at once, mostly on the leader, which gets no time to react to the first one.
    pub(super) fn inject_several(&mut self, ctx: &mut Context, nodes: &mut [Node]) {
        self.weights = KINDS.map(|(_, weight)| weight);
        self.same_victim_percent = 0;
        self.leader_percent = 80;

        for _ in 0..3 {
            self.inject(ctx, nodes);
        }
    }

    /// Sometimes isolates the latest victim briefly, if the network flaps in this episode.
    pub(super) fn flap(&mut self, ctx: &mut Context, nodes: &mut [Node]) {
        let Some(slot) = self.last_victim.filter(|_| self.is_flapping) else { return };
        let is_isolated = self.active.iter().any(|active| matches!(active.fault, Fault::Isolation { .. }));

        if !is_isolated && ctx.random.percent(12) {
            self.add(ctx, Fault::Isolation { slot }, 3 * SECOND);
            self.enforce(ctx, nodes);
        }
    }

    fn draw_victim(&mut self, ctx: &mut Context, nodes: &[Node], up: &[usize], kind: Kind) -> usize {
        let hits_same = ctx.random.percent(self.same_victim_percent);
        // While the leader does not apply entries, neither membership changes nor snapshots occur.
        let is_apply_stall = matches!(kind, Kind::Stall(Stage::Apply | Stage::Backend));
        let hits_leader = !is_apply_stall && ctx.random.percent(self.leader_percent);

        let same = self.last_victim.filter(|slot| hits_same && up.contains(slot));
        let leader = nodes.iter().position(|node| hits_leader && node.is_leader());
        *self.last_victim.insert(same.or(leader).unwrap_or_else(|| ctx.random.pick(up)))
    }

    /// Crashes a node, and restarts it within a second.
    pub(super) fn crash_briefly(&mut self, ctx: &mut Context, node: &mut Node) {
        if node.running.is_some() {
            crash(ctx, node);
            self.add(ctx, Fault::Down { slot: node.slot }, SECOND);
        }
    }

    fn add(&mut self, ctx: &mut Context, fault: Fault, longest: u64) {
        let until = ctx.now + ctx.draw((longest / 4, longest));
        ctx.note("fault", &[until], || format!("{fault:?}"));
        self.active.push(Active { fault, until });
    }

    pub(super) fn end_due(&mut self, ctx: &mut Context, nodes: &mut [Node]) {
        while let Some(due) = self.active.iter().position(|active| active.until <= ctx.now) {
            self.end(ctx, nodes, due);
        }
    }

    /// Ends a random fault. There must be one.
    pub(super) fn end_one(&mut self, ctx: &mut Context, nodes: &mut [Node]) {
        let position = ctx.random.below(self.active.len() as u64) as usize;
        self.end(ctx, nodes, position);
    }

    pub(super) fn end_all(&mut self, ctx: &mut Context, nodes: &mut [Node]) {
        while !self.is_empty() {
            self.end_one(ctx, nodes);
        }
    }

    fn end(&mut self, ctx: &mut Context, nodes: &mut [Node], position: usize) {
        let Active { fault, until } = self.active.remove(position);
        ctx.note("fault-end", &[until], || format!("{fault:?}"));

        self.enforce(ctx, nodes);
        if let Fault::Down { slot } = fault {
            nodes[slot].start(ctx);
        }
    }

    /// Derives the state of the network, the disks and the stages from the active faults.
    fn enforce(&self, ctx: &mut Context, nodes: &mut [Node]) {
        ctx.network.blocked = self.blocked_links(nodes.len());

        for node in nodes {
            let mut stalled = BTreeSet::new();
            let mut fsync_delay = 0;
            for active in &self.active {
                match active.fault {
                    Fault::Stall { slot, stage } if slot == node.slot => _ = stalled.insert(stage),
                    Fault::SlowDisk { only, delay } if only.is_none_or(|slot| slot == node.slot) => {
                        fsync_delay = fsync_delay.max(delay);
                    }
                    _ => {}
                }
            }

            node.slow_disk = (u64::MAX, fsync_delay);
            node.set_stalled(ctx, stalled);
        }
    }

    fn blocked_links(&self, nodes: usize) -> BTreeSet<(usize, usize)> {
        let mut blocked = BTreeSet::new();
        for active in &self.active {
            match active.fault {
                Fault::Isolation { slot } => {
                    let others = (0..nodes).filter(|other| *other != slot);
                    blocked.extend(others.flat_map(|other| [(slot, other), (other, slot)]));
                }
                Fault::Link { from, to, is_one_way: true } => blocked.extend([(from, to)]),
                Fault::Link { from, to, is_one_way: false } => blocked.extend([(from, to), (to, from)]),
                _ => {}
            }
        }
        blocked
    }
}

fn draw_link(ctx: &mut Context, slot: usize, up: &[usize]) -> Fault {
    let others: Vec<usize> = up.iter().copied().filter(|other| *other != slot).collect();
    let other = ctx.random.pick(&others);

    ctx.random.pick(&[
        Fault::Link { from: slot, to: other, is_one_way: false },
        Fault::Link { from: slot, to: other, is_one_way: true },
        Fault::Link { from: other, to: slot, is_one_way: true },
    ])
}

/// Kills the process, or cuts the power.
fn crash(ctx: &mut Context, node: &mut Node) {
    match ctx.random.below(4) {
        0 => node.crash(ctx, Survival::Nothing),
        1 => {
            let seed = ctx.random.next_u64();
            node.crash(ctx, Survival::Random(seed));
        }
        _ => node.kill(ctx),
    }
}

//! Fault injection. Faults are drawn from the seed until the fault phase of the run ends.

use env::Random;
use env::sim::{Fault, Survival};
use member::machine::Event as Input;

use crate::context::{Context, Event};
use crate::node::{Action, Node};
use crate::profile::{MS, SECOND};
use crate::random::Draw;

/// The number of variants of [`Kind`].
pub(crate) const KINDS: usize = 17;

/// A kind of fault. The variant names, in kebab case, are the values of `--without`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    /// A node loses power now.
    Crash,
    /// The leader loses power now.
    CrashLeader,
    /// All nodes lose power now.
    CrashAll,
    /// A node loses power in the middle of one of its next disk operations.
    PowerLoss,
    /// One write or fsync fails.
    DiskError,
    /// The disk fills up.
    DiskFull,
    SlowDisk,
    /// The network is split into two partitions.
    Partition,
    /// Links drop all messages in one direction.
    OneWay,
    Loss,
    /// Messages are delayed and reordered.
    Delay,
    /// A process is paused.
    Pause,
    /// A clock jumps forward.
    ClockJump,
    /// The leader transfers leadership or, if there is no leader, a member is told to campaign.
    Politics,
    /// The leader loses power, and all other members campaign at the same time.
    ElectionStorm,
    /// A member defragments its backend.
    Defragment,
    /// The leader is paused while it handles a follower's ReadIndex request.
    PauseInRead,
}

/// The maximum length of a burst of message loss or delay. The cluster is never idle during a burst, so a long one is
/// expensive to simulate.
const LONGEST_BURST: u64 = 60 * SECOND;

pub(crate) const ALL: [Kind; KINDS] = [
    Kind::Crash,
    Kind::CrashLeader,
    Kind::CrashAll,
    Kind::PowerLoss,
    Kind::DiskError,
    Kind::DiskFull,
    Kind::SlowDisk,
    Kind::Partition,
    Kind::OneWay,
    Kind::Loss,
    Kind::Delay,
    Kind::Pause,
    Kind::ClockJump,
    Kind::Politics,
    Kind::ElectionStorm,
    Kind::Defragment,
    Kind::PauseInRead,
];

/// The kind of network fault to repair.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Repair {
    Links,
    Loss,
    Delay,
}

/// Schedules the next fault.
pub(crate) fn schedule(ctx: &mut Context) {
    let every = ctx.profile.fault_every;
    if every > 0 && ctx.in_fault_phase() {
        let delay = ctx.random.between(every / 4, every * 2);
        ctx.after(delay, Event::Fault);
    }
}

/// Injects a random fault and schedules the next one.
pub(crate) fn inject(ctx: &mut Context, nodes: &mut [Node]) {
    schedule(ctx);
    if !ctx.in_fault_phase() {
        return;
    }
    let weights = ctx.profile.fault_weights;
    let kind = ALL[ctx.random.weighted(&weights)];
    if weights.iter().sum::<u64>() == 0 {
        return;
    }
    let up: Vec<usize> = nodes.iter().filter(|node| node.running.is_some()).map(|node| node.slot).collect();
    if up.is_empty() {
        return;
    }
    let victim = up[ctx.random.below(up.len() as u64) as usize];
    let leads =
        |slot: &&usize| nodes[**slot].running.as_ref().is_some_and(|running| running.leadership.is_leader);
    let leader = up.iter().find(leads).copied().unwrap_or(victim);
    ctx.note("fault", &[kind as u64, victim as u64], || format!("{kind:?} (n{victim})"));
    match kind {
        Kind::Crash => crash(ctx, &mut nodes[victim]),
        Kind::CrashLeader => crash(ctx, &mut nodes[leader]),
        Kind::CrashAll => {
            for slot in up {
                crash(ctx, &mut nodes[slot]);
            }
        }
        Kind::PowerLoss => disk_fault(ctx, &mut nodes[victim], Fault::PowerLoss, 60),
        Kind::DiskError => disk_fault(ctx, &mut nodes[victim], Fault::OneError, 200),
        Kind::DiskFull => disk_fault(ctx, &mut nodes[victim], Fault::DiskFull, 200),
        Kind::SlowDisk => {
            let until = ctx.now + ctx.random.between(500 * MS, 6 * SECOND) * ctx.profile.time_scale;
            let by = ctx.random.pick(&[20 * MS, 200 * MS, 2 * SECOND]);
            nodes[victim].slow_disk = (until, by);
        }
        Kind::Partition => partition(ctx, nodes.len(), victim),
        Kind::OneWay => one_way(ctx, nodes.len(), victim),
        Kind::Loss => {
            ctx.network.burst_loss = ctx.random.pick(&[20_000, 100_000, 400_000]);
            repair_later(ctx, Repair::Loss, LONGEST_BURST);
        }
        Kind::Delay => {
            ctx.network.burst_delay = ctx.random.pick(&[50 * MS, 300 * MS, 2 * SECOND]);
            repair_later(ctx, Repair::Delay, LONGEST_BURST);
        }
        Kind::Pause => {
            let pause = ctx.random.pick(&[300 * MS, 2 * SECOND, 4 * SECOND]);
            nodes[victim].pause(ctx, pause);
        }
        Kind::PauseInRead => nodes[leader].pauses_in_read = true,
        Kind::ClockJump => {
            let by = ctx.random.between(200 * MS, 8 * SECOND) * ctx.profile.time_scale;
            nodes[victim].clock_ahead += by;
            let jump = (ctx.now, by);
            ctx.oracle.jumps.push(jump);
        }
        Kind::Politics => change_leader(ctx, nodes, victim),
        Kind::ElectionStorm => storm(ctx, nodes),
        Kind::Defragment => nodes[victim].after(ctx, 0, Action::Defragment),
    }
}

pub(crate) fn repair(ctx: &mut Context, repair: Repair) {
    match repair {
        Repair::Links => ctx.network.blocked.clear(),
        Repair::Loss => ctx.network.burst_loss = 0,
        Repair::Delay => ctx.network.burst_delay = 0,
    }
}

pub(crate) fn clear_all(ctx: &mut Context, nodes: &mut [Node]) {
    for end in [Repair::Links, Repair::Loss, Repair::Delay] {
        repair(ctx, end);
    }
    for node in nodes {
        node.slow_disk = (0, 0);
        node.paused_until = node.paused_until.min(ctx.now);
        if std::mem::take(&mut node.disk_fault) {
            node.disk.clear_fault();
            // A background task may have met the fault. The member would then stop at its next commit, when the checks no
            // longer expect that.
            if node.running.as_ref().is_some_and(|running| running.backend.has_failed()) {
                node.crash(ctx, Survival::Everything);
                ctx.after(10 * MS, Event::Start(node.slot));
            }
        }
    }
}

fn repair_later(ctx: &mut Context, repair: Repair, longest: u64) {
    let delay = ctx.random.between(300 * MS, 6 * SECOND) * ctx.profile.time_scale;
    ctx.after(delay.min(longest), Event::Repair(repair));
}

fn crash(ctx: &mut Context, node: &mut Node) {
    let seed = ctx.random.next_u64();
    let survival = match ctx.random.below(4) {
        0 => Survival::Nothing,
        // When only the process is killed, all of its writes survive.
        1 => Survival::Everything,
        _ => Survival::Random(seed),
    };
    node.crash(ctx, survival);
    let most = ctx.random.pick(&[200 * MS, 2 * SECOND, 6 * SECOND]);
    // Every node must be back in time for the checks that follow the fault phase.
    let latest = ctx.profile.faults_until.saturating_sub(ctx.now).max(6 * SECOND);
    let delay = ctx.random.between(10 * MS, most) * ctx.profile.time_scale;
    ctx.after(delay.min(latest), Event::Start(node.slot));
}

fn disk_fault(ctx: &mut Context, node: &mut Node, fault: Fault, within: u64) {
    let at = node.disk.operations() + ctx.random.between(1, within);
    node.disk.fail_after(at, fault);
    node.disk_fault = true;
}

fn partition(ctx: &mut Context, nodes: usize, victim: usize) {
    let alone = ctx.random.percent(50);
    let bits = ctx.random.next_u64();
    let side = |slot: usize| if alone { slot == victim } else { bits >> (slot % 64) & 1 == 1 };
    for from in 0..nodes {
        for to in 0..nodes {
            if side(from) != side(to) {
                ctx.network.blocked.insert((from, to));
            }
        }
    }
    repair_later(ctx, Repair::Links, u64::MAX);
}

fn one_way(ctx: &mut Context, nodes: usize, victim: usize) {
    let shape = ctx.random.below(3);
    for other in (0..nodes).filter(|other| *other != victim) {
        match shape {
            // The victim can only receive, can only send, or loses one random direction of each link.
            0 => drop(ctx.network.blocked.insert((victim, other))),
            1 => drop(ctx.network.blocked.insert((other, victim))),
            _ if ctx.random.percent(50) => drop(ctx.network.blocked.insert((victim, other))),
            _ => drop(ctx.network.blocked.insert((other, victim))),
        }
    }
    repair_later(ctx, Repair::Links, u64::MAX);
}

fn storm(ctx: &mut Context, nodes: &mut [Node]) {
    let leads = |node: &Node| node.running.as_ref().is_some_and(|running| running.leadership.is_leader);
    let timeout = ctx.profile.election_timeout();
    let at = ctx.random.between(timeout, timeout * 3 / 2);
    for node in nodes {
        if leads(node) {
            crash(ctx, node);
        } else if node.running.is_some() {
            let delay = at + ctx.random.below(10 * MS);
            node.after(ctx, delay, Action::Inputs(vec![Input::Campaign]));
        }
    }
}

pub(crate) fn change_leader(ctx: &mut Context, nodes: &mut [Node], victim: usize) {
    let others: Vec<_> = nodes.iter().filter_map(|node| node.running.as_ref()).map(|r| r.id).collect();
    let to = others[ctx.random.below(others.len() as u64) as usize];
    for node in nodes.iter() {
        let Some(running) = &node.running else { continue };
        if running.leadership.is_leader {
            node.after(ctx, 0, Action::Inputs(vec![Input::TransferLeader(to)]));
            return;
        }
    }
    nodes[victim].after(ctx, 0, Action::Inputs(vec![Input::Campaign]));
}

#[cfg(test)]
mod tests {
    use types::LogPosition;

    use super::*;
    use crate::node::{name, url};
    use crate::run::Options;
    use crate::trace::Trace;

    /// Such a member stops at its next commit, as it must. After the faults have ended, that would be a finding.
    #[test]
    fn a_member_whose_database_has_failed_is_restarted_when_the_faults_end() {
        server::log::set_level(server::log::Level::Fatal);
        let mut ctx = Context::new(0, Trace::new(false, 0), Options::default());
        let mut nodes = [Node::new(0, format!("{}={}", name(0), url(0)), ctx.profile.release)];
        nodes[0].start(&mut ctx);
        disk_fault(&mut ctx, &mut nodes[0], Fault::OneError, 1);
        let backend = &nodes[0].running.as_ref().unwrap().backend;
        let applied = Some(LogPosition { index: 1, term: 1 });
        backend.append(backend::WriteSet { applied, ..backend::WriteSet::default() });
        assert!(backend.commit().is_err() && backend.has_failed());
        clear_all(&mut ctx, &mut nodes);
        assert!(nodes[0].running.is_none());
        assert!(std::iter::from_fn(|| ctx.next()).any(|event| matches!(event, Event::Start(0))));
    }
}

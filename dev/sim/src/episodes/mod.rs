//! Runs that consist of episodes of overlapping, long faults, and that check liveness while these faults last.
//!
//! An episode draws a workload and then has three phases:
//! 1. Random faults accumulate ([`faults`]). Some end after a few seconds, and the others last.
//! 2. Random faults end, one at a time, until a sound quorum exists ([`quorum`]).
//! 3. The remaining faults last until the cluster has committed a write and renewed a lease ([`liveness`]).
//!
//! A working cluster ends the third phase quickly, so a generous time limit costs nothing. Throughout the run, clients
//! renew leases that must not be lost ([`holders`]).

mod faults;
mod holders;
mod liveness;
mod quorum;

use env::Random;

use crate::context::{Context, Event};
use crate::node::{Action, Answer, Node};
use crate::operator;
use crate::profile::{MS, Profile, SECOND};
use crate::random::Draw;
use faults::Faults;
use holders::Holders;
use liveness::{LivenessCheck, Verdict};

/// The client number of the writes of the liveness check.
pub(crate) const PROBE_CLIENT: usize = usize::MAX - 2;
/// The client number of the lease holders.
pub(crate) const HOLDER_CLIENT: usize = usize::MAX - 3;

/// The range of the interval between two steps. Every fault lasts for at least one step, so the checks see it.
const STEP_INTERVAL: (u64, u64) = (50 * MS, 150 * MS);
/// The timeout of the requests of both clients, which is the server's default.
const REQUEST_TIMEOUT: u64 = 7 * SECOND;
/// No episode begins after this time.
const LAST_EPISODE: u64 = 70 * SECOND;

/// Turns a share of the busy runs into episodic runs. This draws no random number, so it does not change other runs.
pub(crate) fn enable(profile: &mut Profile, seed: u64) {
    // These runs provide about half of all restores.
    let restores_often = profile.backup_every == SECOND;
    if !matches!(seed % 16, 0 | 2 | 4 | 7 | 10 | 11)
        || profile.time_scale > 1
        || profile.damage
        || restores_often
    {
        return;
    }
    profile.episodes = true;
    profile.extend_faults_to(LAST_EPISODE);

    // The liveness check must know every fault, so the episodes are their only source.
    profile.fault_every = 0;
    profile.cuts_after_votes = 0;
    profile.loss = 0;
    profile.reconfigure_every = 0;
    profile.backup_every = 0;
    profile.release_every = 0;

    // These are the server's defaults. Under light load, it commits the backend once a second.
    profile.pre_vote = true;
    profile.checkpoints = false;
    profile.commit_interval = SECOND;

    // A light workload keeps these long runs cheap, and a short Raft log makes snapshots frequent.
    profile.clients = 2;
    profile.watchers = profile.watchers.min(1);
    profile.think = 600 * MS;
    profile.catch_up_entries = 5;
    profile.snapshot_count = profile.snapshot_count.max(150);
}

/// What happens in the first phase of an episode. The probabilities are per step, unless stated otherwise.
#[derive(Clone, Copy, Debug, Default)]
struct Workload {
    /// Whether the clients leave seconds between their requests.
    is_quiet: bool,
    fault_percent: u64,
    membership_percent: u64,
    burst_percent: u64,
    /// The probability that a member crashes shortly after it has acknowledged a write.
    crash_percent: u64,
}

impl Workload {
    fn draw(random: &mut impl Random) -> Self {
        let is_quiet = random.percent(20);
        Self {
            is_quiet,
            fault_percent: if is_quiet { 3 } else { random.pick(&[2, 8, 20]) },
            membership_percent: random.pick(&[0, 0, 25, 60, 60]),
            burst_percent: if is_quiet { 0 } else { random.pick(&[0, 10, 20]) },
            crash_percent: if is_quiet { 50 } else { 0 },
        }
    }
}

enum Phase {
    /// There are no faults before this time.
    Recovering {
        until: u64,
    },
    Injecting {
        until: u64,
    },
    Checking(LivenessCheck),
}

/// The state of an episodic run.
pub(crate) struct Episodes {
    phase: Phase,
    workload: Workload,
    faults: Faults,
    holders: Holders,
}

impl Episodes {
    pub(crate) fn new(ctx: &mut Context) -> Self {
        if ctx.profile.episodes {
            ctx.after(SECOND, Event::Episode);
        }
        Self {
            phase: Phase::Recovering { until: 2 * SECOND },
            workload: Workload::default(),
            faults: Faults::default(),
            holders: Holders::new(),
        }
    }

    /// Advances the current episode, and schedules the next step.
    pub(crate) fn step(&mut self, ctx: &mut Context, nodes: &mut Vec<Node>) {
        self.holders.step(ctx, nodes);

        match &mut self.phase {
            Phase::Recovering { .. } if ctx.now >= LAST_EPISODE => {
                // A membership change may take effect long after its request.
                return ctx.after(REQUEST_TIMEOUT, Event::SyncNodes);
            }
            Phase::Recovering { until } if ctx.now < *until => {}
            Phase::Recovering { .. } => self.begin(ctx, nodes),
            Phase::Injecting { until } if ctx.now < *until => self.inject(ctx, nodes),
            Phase::Injecting { .. } => {
                if ctx.random.percent(50) {
                    self.faults.inject_several(ctx, nodes);
                }
                self.workload = Workload::default();
                self.phase = Phase::Checking(LivenessCheck::default());
            }
            Phase::Checking(check) => match check.step(ctx, nodes, self.holders.last_renewal()) {
                Verdict::Pending => {}
                Verdict::NoQuorum if !self.faults.is_empty() => self.faults.end_one(ctx, nodes),
                Verdict::NoQuorum | Verdict::Live => {
                    self.faults.end_all(ctx, nodes);
                    self.phase = Phase::Recovering { until: ctx.now + ctx.random.below(2 * SECOND) };
                }
            },
        }

        ctx.profile.extend_faults_to(ctx.now + SECOND);
        let delay = ctx.draw(STEP_INTERVAL);
        ctx.after(delay, Event::Episode);
    }

    fn begin(&mut self, ctx: &mut Context, nodes: &mut [Node]) {
        operator::sync_nodes(ctx, nodes);
        self.workload = Workload::draw(&mut ctx.random);
        self.faults = Faults::draw(ctx);
        self.phase = Phase::Injecting { until: ctx.now + ctx.random.between(SECOND, 9 * SECOND) };
        ctx.note("episode", &[], || format!("{:?}", self.workload));
    }

    fn inject(&mut self, ctx: &mut Context, nodes: &mut Vec<Node>) {
        if ctx.random.percent(self.workload.membership_percent) {
            operator::act(ctx, nodes);
        }
        if ctx.random.percent(self.workload.burst_percent) {
            for leader in nodes.iter().filter(|node| node.is_leader()) {
                leader.after(ctx, 0, Action::Burst);
            }
        }

        self.faults.end_due(ctx, nodes);
        self.faults.flap(ctx, nodes);
        if self.faults.is_empty() && !self.workload.is_quiet
            || ctx.random.percent(self.workload.fault_percent)
        {
            self.faults.inject(ctx, nodes);
        }
    }

    /// Returns whether the ordinary clients should send few requests.
    pub(crate) fn is_quiet(&self) -> bool {
        self.workload.is_quiet
    }

    /// Sometimes crashes a node that acknowledged a write a moment ago.
    pub(crate) fn after_acknowledgement(&mut self, ctx: &mut Context, node: &mut Node) {
        if ctx.random.percent(self.workload.crash_percent) {
            self.faults.crash_briefly(ctx, node);
        }
    }

    /// Handles a response to [`PROBE_CLIENT`] or [`HOLDER_CLIENT`].
    pub(crate) fn on_answer(&mut self, ctx: &mut Context, client: usize, op: u64, answer: &Answer) {
        if client == HOLDER_CLIENT {
            self.holders.on_answer(ctx, op, answer);
        } else if let Phase::Checking(check) = &mut self.phase {
            check.on_answer(op, answer);
        }
    }
}

//! One run: simulates a cluster, its clients and its faults from a seed, and reports the outcome.

use std::panic::{AssertUnwindSafe, catch_unwind};

use env::{Random, SeededRandom};
use types::KeyRange;

use crate::backup::{self, Backup};
use crate::bugs::Bug;
use crate::client::Client;
use crate::context::{Context, Event, Stats};
use crate::damage;
use crate::episodes::{Episodes, HOLDER_CLIENT, PROBE_CLIENT};
use crate::failover;
use crate::faults;
use crate::idle::IdleDetector;
use crate::node::{Answer, BARRIER_CLIENT, Node, ROUTING_CLIENT, name, url};
use crate::operator::{self, MEMBERSHIP, OPERATOR};
use crate::oracle::CheckResult;
use crate::profile::{MS, SECOND};
use crate::random::Draw;
use crate::releases;
use crate::shrink::Without;
use crate::stalls;
use crate::trace::{Trace, mix};
use crate::watcher::Watcher;

/// The time that a process takes after a pause to read all of its connections.
const RESUME_MICROS: u64 = 100;

#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    pub trace: bool,
    /// The virtual time at which printing starts, in milliseconds.
    pub trace_from_ms: u64,
    /// A bug to inject.
    pub bug: Option<Bug>,
    /// Whether to change the membership continuously.
    pub reconfigure: bool,
    /// Whether to damage files in every busy run.
    pub damage: bool,
    /// The parts of the run to disable.
    pub without: Without,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    pub seed: u64,
    /// A hash of every event in the run.
    pub trace: u64,
    /// The first failed check, if any.
    pub finding: Option<String>,
    /// Virtual time that passed, in microseconds.
    pub virtual_micros: u64,
    /// The part of `virtual_micros` that was skipped because the cluster was idle.
    pub rest_micros: u64,
    /// Whether this was a quiet run, with long intervals between requests, operator actions and faults.
    pub is_quiet: bool,
    /// Counters of what happened.
    pub stats: Stats,
}

/// Simulates the cluster for one seed, until the run ends or a check fails.
pub fn run(seed: u64, options: Options) -> Outcome {
    let trace = Trace::new(options.trace, options.trace_from_ms * 1000);
    let mut ctx = Context::new(seed, trace, options);
    let panicked = catch_unwind(AssertUnwindSafe(|| World::new(&mut ctx).run(&mut ctx))).err();
    if let Some(panic) = panicked {
        let text = panic
            .downcast_ref::<String>()
            .map(String::as_str)
            .or_else(|| panic.downcast_ref::<&str>().copied())
            .unwrap_or("no message");
        ctx.fail(format!("panic: {text}"));
    }
    Outcome {
        seed,
        trace: ctx.trace.hash(),
        finding: ctx.failure.clone(),
        virtual_micros: ctx.now,
        rest_micros: ctx.skipped_micros,
        is_quiet: ctx.profile.time_scale > 1,
        stats: ctx.stats,
    }
}

struct World {
    nodes: Vec<Node>,
    clients: Vec<Client>,
    watchers: Vec<Watcher>,
    /// The operator's latest backup.
    backup: Option<Backup>,
    idle: IdleDetector,
    episodes: Episodes,
    /// Each member's epoch, revision, compacted revision and number of compaction jobs at the last hash comparison.
    compared: Vec<[i64; 4]>,
}

impl World {
    fn new(ctx: &mut Context) -> Self {
        let profile = ctx.profile.clone();
        ctx.note("profile", &[profile.nodes as u64], || format!("{profile:?}"));
        let names: Vec<String> =
            (0..profile.nodes).map(|slot| format!("{}={}", name(slot), url(slot))).collect();
        let mut nodes: Vec<_> =
            (0..profile.nodes).map(|slot| Node::new(slot, names.join(","), profile.release)).collect();
        nodes.iter_mut().for_each(|node| node.drift(ctx));
        let clients = (0..profile.clients + profile.lease_clients)
            .map(|number| Client::new(number, number >= profile.clients))
            .collect::<Vec<_>>();
        let watchers = (0..profile.watchers).map(|number| Watcher::new(number, ctx)).collect::<Vec<_>>();
        for slot in 0..profile.nodes {
            let delay = ctx.random.below(300 * MS);
            ctx.after(delay, Event::Start(slot));
        }
        for number in 0..clients.len() {
            let delay = ctx.random.between(500 * MS, SECOND);
            ctx.after(delay, Event::Client(number));
        }
        for number in 0..watchers.len() {
            let delay = ctx.random.between(400 * MS, 2 * SECOND);
            ctx.after(delay, Event::Watcher(number));
        }
        // Checks start after one second, which leaves time for the first election.
        let until = profile.faults_until;
        ctx.after(until, Event::FaultsEnd);
        ctx.after(SECOND, Event::Compare);
        ctx.after(SECOND, Event::IdleCheck);
        faults::schedule(ctx);
        failover::schedule(ctx);
        damage::schedule(ctx);
        stalls::schedule(ctx);
        operator::schedule(ctx);
        backup::schedule(ctx);
        releases::schedule(ctx);
        Self {
            nodes,
            clients,
            watchers,
            backup: None,
            idle: IdleDetector::default(),
            episodes: Episodes::new(ctx),
            compared: Vec::new(),
        }
    }

    fn run(&mut self, ctx: &mut Context) {
        while let Some(event) = ctx.next() {
            if ctx.failure.is_some() || self.is_finished(ctx) {
                break;
            }
            ctx.stats.events += 1;
            self.handle(ctx, event);
        }
        if ctx.failure.is_none() {
            let result = self.check_end(ctx);
            ctx.check(result);
        }
    }

    /// Returns whether the run has ended. If some members have not yet applied the last entry, the run continues for up
    /// to one more second.
    fn is_finished(&self, ctx: &Context) -> bool {
        let end = ctx.profile.end;
        let has_all = |node: &Node| {
            node.running.as_ref().is_none_or(|running| running.applied() == ctx.oracle.last_applied())
        };
        ctx.now >= end && (ctx.now >= end + SECOND || self.nodes.iter().all(has_all))
    }

    fn handle(&mut self, ctx: &mut Context, event: Event) {
        if let Some(delay) = self.time_until_resumed(ctx, &event) {
            return ctx.after(delay, event);
        }
        match event {
            Event::Node { slot, epoch, action } => {
                let node = &mut self.nodes[slot];
                if node.epoch == epoch {
                    node.act(ctx, action);
                }
            }
            Event::Deliver { from, to, packet } => self.nodes[to].receive(ctx, from, packet),
            Event::Request { slot, request } => {
                let node = &mut self.nodes[slot];
                if node.running.is_some() {
                    node.serve(ctx, request);
                } else {
                    let (client, op) = (request.client, request.op);
                    let answer = Answer::Refused("unavailable".to_owned());
                    ctx.after(10 * MS, Event::Answer { client, op, answer });
                }
            }
            Event::Answer { client: OPERATOR, op, answer } => {
                ctx.note("operator", &[1], || format!("{answer:?}"));
                let is_change = op == MEMBERSHIP && matches!(answer, Answer::Done(_));
                ctx.stats.reconfigurations += u64::from(is_change);
            }
            Event::Answer { client: BARRIER_CLIENT, op, answer } => {
                if matches!(answer, Answer::Done(_)) {
                    Node::barrier_applied(&mut self.nodes, ctx, op);
                }
            }
            Event::Answer { client: ROUTING_CLIENT, op, answer } => {
                Node::deliver_to_attempt(&self.nodes, ctx, op, answer)
            }
            Event::Answer { client: client @ (PROBE_CLIENT | HOLDER_CLIENT), op, answer } => {
                self.episodes.on_answer(ctx, client, op, &answer);
            }
            Event::Answer { client, op, answer } => self.clients[client].on_answer(ctx, op, answer),
            Event::Client(number) => {
                if self.episodes.is_quiet() && ctx.random.percent(60) {
                    return ctx.after(SECOND, Event::Client(number));
                }

                // Prefer a paused node that is about to resume. A leader that has just resumed is the most likely to
                // return a stale response.
                let resumes_soon =
                    |node: &&Node| (ctx.now + 1..ctx.now + 300 * MS).contains(&node.paused_until);
                let resuming = self.nodes.iter().find(resumes_soon).filter(|_| ctx.random.percent(50));
                let endpoints = resuming.map_or_else(|| self.endpoints(), |node| vec![node.slot]);
                self.clients[number].act(ctx, &endpoints);
            }
            Event::Timeout { client, op } => self.clients[client].time_out(ctx, op),
            Event::Watcher(number) => {
                let endpoints = self.endpoints();
                self.watchers[number].act(ctx, &mut self.nodes, &endpoints);
            }
            Event::Operator => operator::act(ctx, &mut self.nodes),
            Event::SyncNodes => operator::sync_nodes(ctx, &mut self.nodes),
            Event::Backup => {
                let Self { nodes, clients, watchers, backup, .. } = self;
                backup::act(ctx, backup, nodes, clients, watchers);
            }
            Event::Release => releases::act(ctx, &mut self.nodes),
            Event::IdleCheck => self.idle.check(ctx, &self.nodes),
            Event::Start(slot) => self.nodes[slot].start(ctx),
            Event::Fault => faults::inject(ctx, &mut self.nodes),
            Event::Damage => damage::inject(ctx, &mut self.nodes),
            Event::Repair(repair) => faults::repair(ctx, repair),
            Event::PeerDown { slot, peer } => failover::deliver(ctx, &mut self.nodes[slot], peer),
            Event::FalseReports => failover::report_falsely(ctx, &self.nodes),
            Event::Stall if ctx.in_fault_phase() => stalls::inject(ctx, &mut self.nodes),
            Event::Stall => {}
            Event::Compare => {
                ctx.after(2 * SECOND, Event::Compare);
                let result = self.compare(ctx);
                ctx.check(result);
            }
            Event::Episode => self.episodes.step(ctx, &mut self.nodes),
            Event::Acknowledged(slot) => self.episodes.after_acknowledgement(ctx, &mut self.nodes[slot]),
            // An episode has extended the fault phase.
            Event::FaultsEnd if ctx.in_fault_phase() => {
                ctx.after(ctx.profile.faults_until - ctx.now, Event::FaultsEnd)
            }
            Event::FaultsEnd => {
                ctx.note("calm", &[], String::new);
                faults::clear_all(ctx, &mut self.nodes);
            }
        }
    }

    /// Returns how long an event has to wait because its node is paused. After the pause, the node reads its
    /// connections in random order. Messages on the same connection keep their order.
    fn time_until_resumed(&self, ctx: &Context, event: &Event) -> Option<u64> {
        let (slot, connection) = match event {
            Event::Node { slot, .. } | Event::PeerDown { slot, .. } => (slot, None),
            Event::Deliver { from, to, .. } => (to, Some(2 * from)),
            Event::Request { slot, request } => (slot, Some(request.client.wrapping_mul(2) + 1)),
            _ => return None,
        };
        let node = &self.nodes[*slot];
        let pause = node.paused_until.checked_sub(ctx.now).filter(|pause| *pause > 0)?;
        let turn =
            |connection| SeededRandom::new(mix(node.resume_order, connection as u64)).below(RESUME_MICROS);
        Some(pause + connection.map_or(0, turn))
    }

    /// Returns the slots that clients know as endpoints: all members that have been started and not removed.
    fn endpoints(&self) -> Vec<usize> {
        let known = |node: &&Node| !node.removed && !node.never_started();
        self.nodes.iter().filter(known).map(|node| node.slot).collect()
    }

    /// Compares the KV hashes of all running members at the latest revision that all of them have.
    fn compare(&mut self, ctx: &mut Context) -> CheckResult {
        let running = || self.nodes.iter().filter_map(|node| Some((node.slot, node.running.as_ref()?)));
        let running = || running().filter(|(_, running)| running.health.outvoted_by.is_none());
        let held = running().map(|(slot, running)| {
            let (store, jobs) = (&running.store, running.compactions.len() as i64);
            [self.nodes[slot].epoch as i64, store.current_revision(), store.compacted_revision(), jobs]
        });
        let held: Vec<_> = held.collect();
        if held == self.compared && held.iter().all(|[.., jobs]| *jobs == 0) {
            return Ok(());
        }
        let newest = running().map(|(_, running)| running.store.current_revision()).min();
        let Some(revision) = newest else { return Ok(()) };
        for (slot, running) in running() {
            match running.store.hash_kv(revision) {
                Ok(hash) => {
                    let jobs = running.compactions.len();
                    // Skip stores without keys. As in upstream etcd, their hash depends on how far a compaction has
                    // progressed, and on whether the hash was computed as part of a compaction.
                    let everything = KeyRange::From(bytes::Bytes::new());
                    if ctx.oracle.state_at(&everything, revision).is_empty() {
                        continue;
                    }
                    ctx.note("hash", &[slot as u64, u64::from(hash.hash)], || {
                        format!(
                            "n{slot} {hash:?}, {jobs} compactions in progress, {} keys",
                            running.store.live_keys()
                        )
                    });
                    ctx.oracle.hashed(slot, hash)?;
                }
                Err(mvcc::ReadError::Compacted) => {}
                Err(_) if self.nodes[slot].is_victim(ctx) && running.knows_damage() => {}
                Err(error) => return Err(format!("n{slot}: {error}")),
            }
        }
        self.compared = held;
        Ok(())
    }

    /// Runs the final checks. The faults stopped long ago, so the cluster must have made progress and converged.
    fn check_end(&mut self, ctx: &mut Context) -> CheckResult {
        for (number, client) in self.clients.iter().enumerate() {
            if client.answers_after_faults == 0 {
                return Err(format!("no progress: client {number} got no response after the faults stopped"));
            }
            client.check_refused(ctx)?;
        }
        for watcher in &self.watchers {
            watcher.check_complete(ctx)?;
        }
        let leases = ctx.oracle.live_leases();
        if !leases.is_empty() {
            return Err(format!("leases never expired: {leases:?}"));
        }
        let newest = ctx.oracle.last_applied();
        let everything = KeyRange::From(bytes::Bytes::new());
        let mut first: Option<(usize, types::ConfState, Vec<types::MemberId>)> = None;
        for node in self.nodes.iter().filter(|node| !node.removed && !node.never_started()) {
            let (slot, Some(running)) = (node.slot, &node.running) else {
                return Err(format!("n{} is not running at the end", node.slot));
            };
            if running.health.state != member::health::State::Sound {
                return Err(format!("n{slot} is still {:?} at the end", running.health.state));
            }
            if running.applied() != newest {
                return Err(format!("n{slot} has applied only {} of {newest} entries", running.applied()));
            }
            let range = mvcc::RangeQuery::new(everything.clone());
            let state = running.store.range(&range).and_then(|result| Ok(result.kvs.decode()?));
            let state = state.map_err(|error| format!("n{slot}: {error}"))?;
            let expected = ctx.oracle.state_at(&everything, ctx.oracle.current);
            if !expected.iter().copied().eq(&state) {
                return Err(format!("n{slot} holds {state:?}, but the history has {expected:?}"));
            }
            running.try_commit().map_err(|error| format!("n{slot}: {error}"))?;
            let faults = running.backend.check();
            if !faults.is_empty() {
                return Err(format!("the database of n{slot} is damaged: {faults:?}"));
            }
            let conf_state = running.member.conf_state().sorted();
            let members: Vec<_> = running.shared.cluster().members().map(|member| member.id).collect();
            match &first {
                None => first = Some((slot, conf_state, members)),
                Some((other, conf, list)) => {
                    if *conf != conf_state || *list != members {
                        return Err(format!(
                            "n{slot} and n{other} disagree about the membership: {conf_state:?}, {conf:?}"
                        ));
                    }
                }
            }
        }
        self.compared.clear();
        self.compare(ctx)
    }
}

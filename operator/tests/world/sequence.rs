//! Runs a seeded sequence of user actions and faults, with one step of the operator in each turn.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use doctor::state::Health;
use operator::plan::report::{self, Finding};
use operator::plan::{Failures, Next, Source, Timers, World, kstatus, restore_text};

use super::cases::Cases;
use super::invariants::Invariants;
use super::{Random, Sim, describe};

pub(super) const TURN: Duration = Duration::from_secs(5);
const ACTIONS: usize = 8;
/// How often the user reads the status at the end, and the number of turns between two readings.
const READINGS: usize = 25;
const READING_TURNS: usize = 30;
/// The number of turns in which a change must reach seven members.
const CHANGE_TURNS: usize = 160;

/// The faults that a sequence draws from.
#[derive(Clone, Copy, Debug)]
pub enum Faults {
    /// A member either serves or is down.
    Outages,
    /// Members also vote without being ready, learners have stalled disks, and the cluster loses its status.
    All,
    /// Besides outages, the API server rejects objects, and other tools edit, prune and move them.
    Neighbours,
    /// Besides all that the neighbours do, nodes lack room for new settings, and copies have visible originals.
    Crowding,
    /// Besides outages, the operator is down during restores, which bring back removed accounts, and are applied again.
    Losses,
}

/// What the user can see.
#[derive(Debug)]
pub struct Status {
    conditions: Vec<Finding>,
    /// `Reconciling` or `Stalled`.
    change: Option<Finding>,
    /// The message of the open EtcdRestore.
    pub restore: Option<String>,
}

impl Status {
    pub fn condition(&self, kind: &str) -> &Finding {
        self.conditions.iter().find(|finding| finding.kind == kind).expect("it is always there")
    }

    /// Returns the reason of `Stalled`, if that condition is present.
    pub fn stalled(&self) -> Option<&'static str> {
        self.change.as_ref().filter(|finding| finding.kind == "Stalled").map(|finding| finding.reason)
    }

    pub fn says(&self, words: &str) -> bool {
        let messages = self.conditions.iter().chain(&self.change).map(|finding| &finding.message);
        messages.chain(&self.restore).any(|message| message.contains(words))
    }
}

pub struct Sequence {
    pub sim: Sim,
    now: Instant,
    timers: Timers,
    /// `notServingSince` of each member, which outlasts the operator.
    absent_since: BTreeMap<String, Instant>,
    /// The last reason of `Degraded`.
    degraded: &'static str,
    pub(super) invariants: Invariants,
    pub(super) reached: Cases,
    /// The actions and steps so far.
    log: Vec<String>,
}

impl Sequence {
    pub fn new(sim: Sim) -> Self {
        Self {
            sim,
            now: Instant::now(),
            timers: Timers::default(),
            absent_since: BTreeMap::new(),
            degraded: "",
            invariants: Invariants::default(),
            reached: Cases::new(),
            log: Vec::new(),
        }
    }

    pub fn run(seed: u64, faults: Faults) -> Cases {
        let mut random = Random(seed);
        let mut sim = Sim::new([1, 3, 3, 5][random.below(4)]);
        sim.seed = seed;
        sim.nodes = (0..4).map(|_| format!("node{}", random.below(4))).collect();
        sim.nodes.push("spare".to_owned());

        let kinds;
        (kinds, sim.probe_turns) = match faults {
            Faults::Outages | Faults::Neighbours | Faults::Crowding | Faults::Losses => (14, 0),
            Faults::All => (20, 5),
        };
        let interferences = match faults {
            Faults::Outages | Faults::All | Faults::Losses => 0,
            Faults::Neighbours => 13,
            Faults::Crowding => 25,
        };

        let risks_losses = matches!(faults, Faults::Losses);
        if risks_losses {
            sim.has_auth = true;
            sim.has_backup = true;
            sim.lacks_restore_target = random.below(2) == 0;
        }

        let mut sequence = Self::new(sim);
        while !sequence.sim.is_as_wanted() {
            sequence.turn();
        }

        for _ in 0..ACTIONS {
            if interferences > 0 && random.below(3) > 0 {
                sequence.log.push(sequence.sim.interfere(&mut random, interferences));
            } else if risks_losses && random.below(2) == 0 {
                sequence.log.push(sequence.sim.risk_loss(&mut random));
            } else {
                sequence.act(&mut random, kinds);
            }
            sequence.invariants.user_acted();

            let longest = [3, 12, 40][random.below(3)];
            for _ in 0..random.below(longest) {
                sequence.turn();
                if random.below(20) == 0 {
                    sequence.restart_operator();
                }
                if risks_losses && sequence.sim.is_switching() && random.below(3) == 0 {
                    let action = sequence.sim.miss_turns(&mut random);
                    sequence.record(action);
                }
            }
        }
        sequence.recover()
    }

    /// Notes what the user has done.
    pub(super) fn record(&mut self, action: String) {
        self.log.push(action);
        self.invariants.user_acted();
    }

    pub fn restart_operator(&mut self) {
        self.timers = Timers::default();
        self.invariants.operator_restarted();
    }

    /// Runs `count` turns, and returns the last status.
    pub fn turns(&mut self, count: usize) -> Status {
        for _ in 1..count {
            self.turn();
        }
        self.turn()
    }

    /// Runs until the cluster matches its spec and no change is in progress, which must need no help.
    pub fn converge(&mut self) {
        for turn in 1.. {
            let status = self.turn();
            if self.sim.is_as_wanted() && status.change.is_none() {
                return;
            }
            if turn == CHANGE_TURNS {
                self.fail("the change does not complete", &status);
            }
        }
    }

    fn turn(&mut self) -> Status {
        self.now += TURN;
        self.sim.tick();
        self.sim.allowed_stops.retain(|pod| self.sim.pods.contains_key(pod));
        self.reached.extend(self.sim.cases());

        // As in one reconcile, a step that the API server rejects is set aside, and another is planned.
        let mut failures = Failures::default();
        loop {
            let mut world = self.observe();
            let (next, constraints) = self.sim.decide(&mut world, &failures, self.degraded);
            let conditions = report::conditions(&world, &next, false, &constraints.problems(&world));
            let change = kstatus::of_cluster(&world, &conditions);
            let status =
                Status { conditions, change, restore: world.order.is_some().then(|| restore_text(&world)) };

            if let Next::Do(step, _) = &next
                && let Err(problem) = self.sim.submit(step, &world, &constraints)
            {
                assert!(failures.set_aside(step, &problem), "seed {}: {step:?} is repeated", self.sim.seed);
                continue;
            }

            let mut result = self.invariants.check_status(&self.sim, &status);
            if let Next::Do(step, _) = &next {
                self.log.push(format!("  {}: {}", self.sim.turns, describe(step)));
                result = result.and(self.invariants.take(&mut self.sim, step));
            }
            if let Err(violation) = self.invariants.check_restart(&world).and(result) {
                self.fail(violation, &status);
            }
            self.degraded = status.condition("Degraded").reason;
            self.sim.apply_accounts();
            return status;
        }
    }

    fn observe(&mut self) -> World {
        let mut world = self.sim.world();
        for member in &mut world.members {
            member.absence = self.absent_since.get(&member.name).map(|since| self.now - *since);
            if let Some((pod, process)) = member.pod.as_mut().zip(self.sim.pods.get(&member.name)) {
                pod.age = TURN * u32::try_from(self.sim.turns - process.created).expect("it is small");
                pod.ready_for = TURN * process.ready_turns;
            }
        }
        self.timers.update(&mut world, self.now);
        let absent =
            world.members.iter().filter_map(|member| Some((member.name.clone(), self.now - member.absence?)));
        self.absent_since = absent.collect();
        world
    }

    fn act(&mut self, random: &mut Random, kinds: usize) {
        let sim = &mut self.sim;
        let names: Vec<_> = sim.volumes.keys().cloned().collect();
        let name = names.get(random.below(names.len().max(1))).cloned();
        let node = format!("node{}", random.below(4));

        let action = match (random.below(kinds), name) {
            (0, _) => {
                sim.make_again();
                (sim.restore, sim.target) = (true, Some(random.below(2)));
                format!("re-create the cluster as a copy at {:?}", sim.target)
            }
            (1 | 2, _) => {
                sim.order(Source::Archive);
                "restore".to_owned()
            }
            (3, Some(name)) => {
                sim.order_member(&name);
                format!("promote {name}")
            }
            (4, Some(name)) => {
                sim.fenced.push(name.clone());
                format!("fence {name}")
            }
            (5, Some(name)) => {
                let chosen = if random.below(2) == 0 { names } else { vec![name] };
                chosen.iter().for_each(|name| sim.delete_claim(name));
                format!("delete the PVCs {chosen:?}")
            }
            (6 | 7, _) if sim.dead_nodes.contains(&node) => {
                sim.power_on(&node);
                format!("power on {node}")
            }
            (6 | 7, _) => {
                sim.power_off(&node);
                format!("power off {node}")
            }
            (8, _) => {
                let cluster = sim.serving().map(|cluster| &sim.clusters[cluster]);
                let followers = cluster
                    .iter()
                    .flat_map(|cluster| cluster.peers.keys().filter(|id| **id != cluster.leader));
                sim.cut_link = followers.copied().take(2).collect::<Vec<_>>().try_into().ok();
                format!("cut the link {:?}", sim.cut_link)
            }
            (9, _) => {
                sim.is_filtered = random.below(2) == 0;
                format!("filter the operator's packets: {}", sim.is_filtered)
            }
            (10, _) => {
                sim.template += 1;
                "restart the members".to_owned()
            }
            (14..=17, Some(name)) => {
                let name = sim.leader().filter(|_| random.below(2) == 0).unwrap_or(name);
                sim.fail_probe(&name, 40);
                format!("fail the readiness probe of {name}")
            }
            (18, _) => {
                sim.learner_fault = Some(Health { wal_pending_seconds: 5.0, ..Health::default() });
                "stall the disk of the next learner".to_owned()
            }
            (19, _) => {
                sim.lose_status();
                "re-create the cluster around its running members".to_owned()
            }
            _ => {
                sim.size = [0, 0, 1, 2, 3, 3, 5][random.below(7)];
                format!("scale to {}", sim.size)
            }
        };
        self.log.push(action);
    }

    /// Does only what the status advises, until all members serve. Dead nodes stay dead.
    pub(super) fn recover(mut self) -> Cases {
        for reading in 1.. {
            let status = self.turns(READING_TURNS);
            if self.sim.size > 0 && self.sim.is_as_wanted() && !status.condition("Degraded").holds {
                break;
            }
            if reading == READINGS {
                self.fail("the advice does not lead to a serving cluster", &status);
            }

            self.log.push("follow the advice".to_owned());
            self.sim.follow(&status);
            self.invariants.user_acted();
        }
        self.reached
    }

    pub(super) fn fail(&self, violation: &str, status: &Status) -> ! {
        panic!("seed {}: {violation}\n{}\n{status:?}", self.sim.seed, self.log.join("\n"))
    }
}

//! Runs a seeded sequence of edits and crashes on a cluster, and on StatefulSets beside it.

use super::flaws::{Flaw, Stage};
use super::sequence::{Sequence, Status};
use super::stateful_set::StatefulSet;
use super::{Random, Sim};

const ACTIONS: usize = 8;
/// The number of turns in which the cluster must regain a quorum that the StatefulSets have.
const RECOVERY_TURNS: usize = 50;

pub struct Edits {
    cluster: Sequence,
    voters: Vec<String>,
    oracles: Vec<StatefulSet>,
    /// For how many turns only the StatefulSets have had a quorum.
    turns_behind: usize,
}

impl Edits {
    pub fn run(seed: u64) {
        let mut random = Random(seed);
        let mut edits = Self::new(seed, [1, 3, 3, 3, 5][random.below(5)]);

        for _ in 0..ACTIONS {
            let action = edits.act(&mut random);
            edits.cluster.record(action);

            let longest = [3, 12, 60][random.below(3)];
            edits.turns(random.below(longest) + 1);
            if random.below(8) == 0 {
                edits.cluster.restart_operator();
            }
        }
        edits.turns(RECOVERY_TURNS + 10);
        edits.correct();
    }

    fn new(seed: u64, size: usize) -> Self {
        let mut cluster = Sequence::new(Sim { seed, ..Sim::new(size) });
        while !cluster.sim.is_as_wanted() {
            cluster.turns(1);
        }
        cluster.turns(5);

        let voters = Vec::from_iter(cluster.sim.records.keys().cloned());
        let oracles = StatefulSet::in_each_order(&voters, cluster.sim.template);
        Self { cluster, voters, oracles, turns_behind: 0 }
    }

    /// Does one thing, and describes it.
    fn act(&mut self, random: &mut Random) -> String {
        let sim = &mut self.cluster.sim;
        let name = self.voters[random.below(self.voters.len())].clone();
        let member = if random.below(3) == 0 { Some(name.clone()) } else { None };

        match random.below(12) {
            0..=2 => {
                sim.edit();
                sim.flaws.push(Flaw { settings: sim.template, stage: Stage::draw(random), member });
                format!("edit: {:?}", sim.flaws.last())
            }
            3 => {
                sim.edit();
                format!("edit: {}", sim.template)
            }
            4 => {
                sim.template = sim.template.saturating_sub(1);
                format!("revert to {}", sim.template)
            }
            5 => {
                let settings = sim.settings_of(&name).unwrap_or(sim.template);
                sim.flaws.push(Flaw { settings, stage: Stage::ServesFor(0), member });
                format!("settings stop working: {:?}", sim.flaws.last())
            }
            6 if sim.size >= 3 => {
                sim.class = "none".to_owned();
                sim.size = self.voters.len() + 2;
                "add members that get no volume".to_owned()
            }
            // A StatefulSet would give a deleted pod the spec. It gets a crash instead, which is milder.
            7 => {
                sim.lose_pod(&name);
                self.oracles.iter_mut().for_each(|oracle| oracle.crash(&name, 2));
                format!("delete the pod {name}")
            }
            _ => {
                let turns = [2, 6, 16][random.below(3)];
                sim.crash_for(&name, turns);
                self.oracles.iter_mut().for_each(|oracle| oracle.crash(&name, turns));
                format!("crash {name} for {turns} turns")
            }
        }
    }

    fn turns(&mut self, count: usize) -> Status {
        for _ in 1..count {
            self.turn();
        }
        self.turn()
    }

    fn turn(&mut self) -> Status {
        let status = self.cluster.turns(1);
        let sim = &self.cluster.sim;
        self.oracles.iter_mut().for_each(|oracle| oracle.turn(sim.template, &sim.flaws));

        let is_behind = !sim.has_quorum() && self.oracles.iter().all(|oracle| oracle.has_quorum(&sim.flaws));
        self.turns_behind = if is_behind { self.turns_behind + 1 } else { 0 };
        if self.turns_behind > RECOVERY_TURNS {
            self.cluster.fail("a StatefulSet has a quorum, and the cluster does not regain one", &status);
        }
        status
    }

    /// Settings that work must reach every voter without further help, whatever has happened before.
    fn correct(&mut self) {
        self.cluster.sim.edit();
        self.cluster.record("correct the spec".to_owned());

        for turn in 1.. {
            let status = self.turn();
            let sim = &self.cluster.sim;
            if self
                .voters
                .iter()
                .all(|name| sim.settings_of(name) == Some(sim.template) && sim.live(name).is_some())
            {
                return;
            }

            if turn == 3 * RECOVERY_TURNS {
                let is_failing = |name: &String| sim.live(name).is_none();
                let violation = if self.voters.iter().any(is_failing) {
                    "correct settings do not reach a failing voter"
                } else {
                    "correct settings do not reach a serving voter"
                };
                self.cluster.fail(violation, &status);
            }
        }
    }
}

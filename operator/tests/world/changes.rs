//! Runs a seeded sequence of changes on a cluster with local volumes, with restores and absent members in between.

use super::cases::Cases;
use super::flaws::{Flaw, Stage};
use super::sequence::Sequence;
use super::{Random, Sim};

const ACTIONS: usize = 6;
/// The number of turns in which correct settings must reach a failing voter, unless another one is trying them.
const REPAIR_TURNS: usize = 20;

pub struct Changes {
    cluster: Sequence,
    /// For how many turns a repair has been due.
    turns_unrepaired: usize,
}

impl Changes {
    pub fn run(seed: u64) -> Cases {
        let mut random = Random(seed);
        let mut cluster = Sequence::new(Sim { seed, ..Sim::new([3, 3, 3, 5][random.below(4)]) });
        cluster.converge();
        let mut changes = Self { cluster, turns_unrepaired: 0 };

        for _ in 0..ACTIONS {
            let action = act(&mut changes.cluster.sim, &mut random);
            changes.cluster.record(action);
            changes.turns_unrepaired = 0;

            let longest = [3, 20, 60][random.below(3)];
            (0..=random.below(longest)).for_each(|_| changes.turn());
            if random.below(8) == 0 {
                changes.cluster.restart_operator();
            }
        }

        let Self { mut cluster, .. } = changes;
        for name in std::mem::take(&mut cluster.sim.away) {
            cluster.sim.lose_pod(&name);
        }
        cluster.sim.edit();
        cluster.record("bring the nodes back, and correct the spec".to_owned());
        cluster.recover()
    }

    fn turn(&mut self) {
        let status = self.cluster.turns(1);

        let is_due = self.awaits_repair() && !self.cluster.invariants.is_trying_settings();
        self.turns_unrepaired = if is_due { self.turns_unrepaired + 1 } else { 0 };
        if self.turns_unrepaired > REPAIR_TURNS {
            self.cluster.fail("an older failure keeps the spec from a failing voter", &status);
        }
    }

    /// Returns whether a voter is down because of other settings than the spec.
    fn awaits_repair(&self) -> bool {
        let sim = &self.cluster.sim;

        sim.current_voters().any(|name| {
            sim.stage(name) == Some(Stage::ServesFor(0)) && sim.settings_of(name) != Some(sim.template)
        })
    }
}

/// Does one thing, and describes it.
fn act(sim: &mut Sim, random: &mut Random) -> String {
    let voters = Vec::from_iter(sim.current_voters().cloned());
    let name = voters.get(random.below(voters.len().max(1))).cloned();

    match (random.below(10), name) {
        (0, _) => {
            sim.move_to_new_pool();
            format!("select other nodes: {}", sim.template)
        }
        (1, _) => {
            sim.edit_badly(Stage::draw(random));
            format!("edit: {:?}", sim.flaws.last())
        }
        (2, _) => {
            sim.edit_badly(Stage::IsKilledOnce([1, 5, 10, 20][random.below(4)]));
            format!("edit: {:?}", sim.flaws.last())
        }
        (3 | 4, _) if sim.orders.is_empty() => {
            sim.order(operator::plan::Source::Archive);
            "restore".to_owned()
        }
        (5 | 6, Some(name)) if sim.away.is_empty() => {
            sim.lose_pod(&name);
            sim.away.push(name.clone());
            format!("drain the node of {name}")
        }
        (7 | 8, Some(name)) => {
            let settings = sim.settings_of(&name).unwrap_or(sim.template);
            sim.flaws.push(Flaw { settings, stage: Stage::ServesFor(0), member: Some(name) });
            format!("settings stop working: {:?}", sim.flaws.last())
        }
        _ => {
            sim.edit();
            format!("edit: {}", sim.template)
        }
    }
}

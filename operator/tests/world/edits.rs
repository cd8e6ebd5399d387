//! Runs a seeded sequence of edits and crashes on a cluster, and on StatefulSets beside it.

use std::collections::BTreeMap;

use operator::plan::PodFailureKind;

use super::admission::has_settings;
use super::cases::Cases;
use super::flaws::{Flaw, Stage};
use super::invariants::TRIAL_TURNS;
use super::sequence::{Sequence, Status};
use super::stateful_set::StatefulSet;
use super::{Random, Sim, template_of};

const ACTIONS: usize = 8;
/// The number of turns in which the cluster must regain a quorum that the StatefulSets have.
const RECOVERY_TURNS: usize = 50;

/// What a sequence draws from.
#[derive(Clone, Copy)]
pub enum Accidents {
    /// Pods fail at any stage, and single members crash.
    Plain,
    /// Besides that, settings make pods blame their data or the network, and all members crash together.
    Misleading,
}

pub struct Edits {
    cluster: Sequence,
    voters: Vec<String>,
    oracles: Vec<StatefulSet>,
    /// The UIDs of the voters' PVCs. No action damages one.
    volumes: Vec<u64>,
    /// For how many turns only the StatefulSets have had a quorum.
    turns_behind: usize,
    /// Each edit restarts the time after which the status is `Stalled`.
    turns_since_edit: usize,
    /// The image of each spec so far, by the number of its settings.
    images: BTreeMap<u32, String>,
}

impl Edits {
    pub fn run(seed: u64, accidents: Accidents) -> Cases {
        let mut random = Random(seed);
        let mut random_images = Random(!seed);
        let mut edits = Self::new(seed, [1, 3, 3, 3, 5][random.below(5)]);

        for _ in 0..ACTIONS {
            let spec = edits.cluster.sim.template;
            let action = match accidents {
                Accidents::Misleading if random.below(2) == 0 => edits.mislead(&mut random),
                _ => edits.act(&mut random),
            };
            let image = edits.choose_image(&mut random_images);
            edits.cluster.record(format!("{action}, image {image}"));
            if edits.cluster.sim.template != spec {
                edits.turns_since_edit = 0;
            }

            let longest = [3, 12, 60][random.below(3)];
            edits.turns(random.below(longest) + 1);
            if random.below(8) == 0 {
                edits.cluster.restart_operator();
            }
        }
        edits.turns(RECOVERY_TURNS + 10);
        edits.correct();
        edits.cluster.reached
    }

    fn new(seed: u64, size: usize) -> Self {
        let mut cluster = Sequence::new(Sim { seed, ..Sim::new(size) });
        while !cluster.sim.is_as_wanted() {
            cluster.turns(1);
        }
        cluster.turns(5);

        let voters = Vec::from_iter(cluster.sim.records.keys().cloned());
        let oracles = StatefulSet::in_each_order(&voters, cluster.sim.template);
        let volumes = cluster.sim.volumes.values().map(|disk| disk.uid).collect();
        let images = BTreeMap::from([(cluster.sim.template, cluster.sim.wanted.image.clone())]);
        Self { cluster, voters, oracles, volumes, turns_behind: 0, turns_since_edit: 0, images }
    }

    /// Makes half of the edits change the image too. A revert returns to the image of that spec.
    fn choose_image(&mut self, random: &mut Random) -> String {
        let sim = &mut self.cluster.sim;
        let image = self.images.entry(sim.template).or_insert_with(|| match random.below(2) {
            0 => sim.wanted.image.clone(),
            _ => format!("retcd:{}", sim.template),
        });

        sim.set_image(image);
        image.clone()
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

    /// Does one thing that hides the cause of a failure, and describes it.
    fn mislead(&mut self, random: &mut Random) -> String {
        let sim = &mut self.cluster.sim;

        match random.below(6) {
            0..=2 => {
                sim.edit_badly(Stage::draw_misleading(random));
                format!("edit: {:?}", sim.flaws.last())
            }
            // A larger cluster would replace such a member, because it cannot tell that from real damage.
            3 if sim.size == 1 => {
                let settings = sim.settings_of(&self.voters[0]).unwrap_or(sim.template);
                sim.flaws.push(Flaw { settings, stage: Stage::Fails(PodFailureKind::Data), member: None });
                format!("settings stop working: {:?}", sim.flaws.last())
            }
            _ => {
                let turns = [16, 30][random.below(2)];
                for name in &self.voters {
                    sim.crash_for(name, turns);
                    self.oracles.iter_mut().for_each(|oracle| oracle.crash(name, turns));
                }
                format!("crash all members for {turns} turns")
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
        self.turns_since_edit += 1;

        let sim = &self.cluster.sim;
        self.oracles.iter_mut().for_each(|oracle| oracle.turn(sim.template, &sim.flaws));

        if !self.volumes.iter().all(|uid| sim.volumes.values().any(|disk| disk.uid == *uid)) {
            self.cluster.fail("an edit costs a sound volume", &status);
        }

        let is_behind = !sim.has_quorum()
            && self.oracles.iter().all(|oracle| oracle.has_quorum(&sim.flaws))
            && !self.needs_revert(&status)
            && !self.have_served_with_different_bad_settings()
            && !self.have_proved_settings_failed();
        self.turns_behind = if is_behind { self.turns_behind + 1 } else { 0 };
        if self.turns_behind > RECOVERY_TURNS {
            self.cluster.fail("a StatefulSet has a quorum, and the cluster does not regain one", &status);
        }
        status
    }

    /// Returns whether a bad edit has reached a voter that was already failing, and the status says what to do. The
    /// operator does not guess why such a member stays down, so the edit can reach further failing ones.
    fn needs_revert(&self, status: &Status) -> bool {
        let sim = &self.cluster.sim;
        let has_bad_repair = self.cluster.invariants.repaired.iter().any(|name| sim.stage(name).is_some());
        let advises_revert = status.stalled().is_some()
            && (status.says("revert the change") || status.says("correct spec.image"));

        has_bad_repair && (advises_revert || self.turns_since_edit <= RECOVERY_TURNS)
    }

    /// Returns whether the quorum needs voters that have served with different settings, all of which fail later. A failing
    /// member moves first, so it can get an edit while another still serves with the one before. A StatefulSet gives both
    /// to one pod. No member then has settings that work, and the manual states this limit.
    fn have_served_with_different_bad_settings(&self) -> bool {
        let sim = &self.cluster.sim;
        let late_flaw = |name: &String| {
            let own = template_of(sim.records[name].last_settings.as_ref()?);
            let flaw =
                sim.flaws.iter().find(|flaw| flaw.affects(name) && has_settings(&own, flaw.settings))?;
            matches!(flaw.stage, Stage::ServesFor(1..)).then_some(flaw.settings)
        };
        let bad = Vec::from_iter(self.voters.iter().filter_map(late_flaw));

        2 * bad.len() >= self.voters.len() && bad.iter().any(|settings| *settings != bad[0])
    }

    /// Returns whether a voter is down with settings that have outlasted a trial, and only the user can change that: they
    /// are still the spec, or another voter's trial holds the voter. How many pods have such settings when they
    /// fail depends only on the pace of the changes.
    fn have_proved_settings_failed(&self) -> bool {
        let sim = &self.cluster.sim;
        let fails_late = |name: &str| match sim.stage(name) {
            Some(Stage::ServesFor(turns)) => turns == 0 || turns > TRIAL_TURNS.into(),
            _ => false,
        };
        let needs_user = |name: &str| {
            sim.settings_of(name) == Some(sim.template) || self.cluster.invariants.is_held_by_trial(name)
        };

        let mut down = self.voters.iter().filter(|name| sim.live(name).is_none());
        down.any(|name| sim.has_own_settings(name) && fails_late(name) && needs_user(name))
    }

    /// The quorum may need the vote of a quarantined member. Only the user can then decide to stop it.
    fn release_quarantined_voters(&mut self) {
        let sim = &mut self.cluster.sim;
        let quarantined = self.voters.iter().filter(|name| sim.stage(name) == Some(Stage::IsQuarantined));
        sim.allowed_stops = quarantined.cloned().collect();
    }

    /// Without a quorum, the member on trial cannot become ready. Only the user can then release the other failing voters.
    fn release_held_voters(&mut self, status: &Status) {
        let sim = &mut self.cluster.sim;
        let held =
            self.voters.iter().filter(|name| status.says(&format!("{name} keeps its earlier settings")));

        if !sim.has_quorum() {
            sim.allowed_stops.extend(held.cloned());
        }
    }

    /// Settings that work must reach every voter, whatever has happened before. Only two cases need the user's help.
    fn correct(&mut self) {
        self.cluster.sim.edit();
        self.turns_since_edit = 0;
        self.cluster.record("correct the spec".to_owned());

        for turn in 1.. {
            if turn == RECOVERY_TURNS / 2 && self.voters.len() > 1 {
                self.release_quarantined_voters();
            }

            let status = self.turn();
            if turn >= RECOVERY_TURNS / 2 {
                self.release_held_voters(&status);
            }

            let sim = &self.cluster.sim;
            if self
                .voters
                .iter()
                .all(|name| sim.settings_of(name) == Some(sim.template) && sim.live(name).is_some())
            {
                return;
            }

            if turn == 4 * RECOVERY_TURNS {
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

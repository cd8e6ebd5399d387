//! Settings that are bad for no reason that the planner could know.

use doctor::state::{Health, Quarantine};
use operator::plan::{PodFailure, PodFailureKind, PodState};

use super::admission::has_settings;
use super::{Random, Sim};

/// A pod that has not started for this many turns is reported as failing.
const SLOW_TURNS: u64 = 36;

#[derive(Clone, Debug)]
pub struct Flaw {
    pub settings: u32,
    pub stage: Stage,
    /// The only member that is affected. `None` stands for all.
    pub member: Option<String>,
}

/// How far a pod with bad settings gets.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Stage {
    /// It waits, and Kubernetes reports no cause.
    Waits,
    Fails(PodFailureKind),
    /// It ends, and the kubelet does not restart it.
    Ends,
    /// It runs, and answers no request.
    Hangs,
    /// It runs and answers the operator, but not its peers.
    IsIsolated,
    /// It serves until it is this many turns old, and fails from then on.
    ServesFor(u64),
    /// It is OOM-killed when it has been ready for this many turns, and serves again after the kubelet has restarted it.
    IsKilledOnce(u32),
    /// It runs and votes, but serves no clients, because it takes its sound database for damaged.
    IsQuarantined,
}

impl Stage {
    pub(super) fn draw(random: &mut Random) -> Self {
        use PodFailureKind::{Config, Crash, DiskFull, Image, Memory, Schedule};

        match random.below(8) {
            0 => Self::Waits,
            1 => Self::Ends,
            2 => Self::Hangs,
            3 => Self::IsIsolated,
            4 => Self::ServesFor([2, 30][random.below(2)]),
            _ => Self::Fails([Config, Crash, DiskFull, Image, Memory, Schedule][random.below(6)]),
        }
    }

    /// Draws a failure that blames the data or the network.
    pub(super) fn draw_misleading(random: &mut Random) -> Self {
        use PodFailureKind::{Data, Refused};

        let stages = [
            Self::IsIsolated,
            Self::IsIsolated,
            Self::IsQuarantined,
            Self::Fails(Data),
            Self::Fails(Refused),
        ];
        stages[random.below(stages.len())]
    }
}

impl Flaw {
    pub(super) fn affects(&self, name: &str) -> bool {
        self.member.as_ref().is_none_or(|member| member == name)
    }
}

impl Sim {
    /// Returns how far the member's pod gets, if its settings are bad.
    pub(super) fn stage(&self, name: &str) -> Option<Stage> {
        let pod = self.pods.get(name).filter(|pod| !pod.run.is_job())?;
        let mut flaws = self.flaws.iter().filter(|flaw| flaw.affects(name));

        match flaws.find(|flaw| has_settings(&pod.template, flaw.settings)) {
            Some(flaw) => Some(flaw.stage),
            None => self.bad_images.get(&pod.release.image).copied(),
        }
    }

    /// Returns the state of a pod that its settings keep from running.
    pub(super) fn flawed_state(&self, name: &str) -> Option<PodState> {
        let age = self.turns - self.pods[name].created;
        let failure = |kind| Some(PodFailure { kind, text: "the pod's own message".to_owned() });

        match self.stage(name)? {
            Stage::Waits if age <= SLOW_TURNS => Some(PodState::Down(None)),
            Stage::Waits => Some(PodState::Down(failure(PodFailureKind::Schedule))),
            Stage::Fails(kind) => Some(PodState::Down(failure(kind))),
            Stage::Ends => {
                Some(PodState::Ended { trouble: failure(PodFailureKind::Schedule), rested: age > 3 })
            }
            Stage::ServesFor(turns) if age > turns => Some(PodState::Down(failure(PodFailureKind::Memory))),
            Stage::ServesFor(_)
            | Stage::IsKilledOnce(_)
            | Stage::Hangs
            | Stage::IsIsolated
            | Stage::IsQuarantined => None,
        }
    }

    pub(super) fn exceed_memory_limit(&mut self, name: &str) {
        let pod = &self.pods[name];

        match self.stage(name) {
            Some(Stage::IsKilledOnce(turns)) if pod.ready_turns == turns && !pod.was_oom_killed => {
                self.kill_for_memory(name, 2);
            }
            Some(Stage::ServesFor(turns)) if self.turns - pod.created > turns => {
                self.kill_for_memory(name, 0)
            }
            _ => {}
        }
    }

    /// The kubelet restarts the container after `turns`.
    pub fn kill_for_memory(&mut self, name: &str, turns: u64) {
        self.crash_for(name, turns);
        self.fail(name, PodFailureKind::Memory);
        self.pods.get_mut(name).expect("it exists").was_oom_killed = true;
    }

    /// Returns what a running member reports about its data.
    pub(super) fn health(&self, cluster: usize, id: u64) -> Health {
        match self.stage(&self.clusters[cluster].peers[&id].name) {
            Some(Stage::IsQuarantined) => Health {
                quarantine: Quarantine::Damage.into(),
                restart_obstacle: "its database is damaged".to_owned(),
                ..Health::default()
            },
            _ => self.faults.get(&id).cloned().unwrap_or_default(),
        }
    }

    /// Returns whether a member reports damage with the settings that have served, so that nothing shows them to be bad.
    pub(super) fn feigns_damage(&self, name: &str) -> bool {
        self.stage(name) == Some(Stage::Fails(PodFailureKind::Data))
            && self.pods[name].settings == self.records[name].last_settings
    }

    /// Returns the number of the settings that a member's pod has.
    pub fn settings_of(&self, name: &str) -> Option<u32> {
        self.pods.get(name)?.template.split(' ').next()?.parse().ok()
    }

    /// Changes the spec to settings that have never been used. They select the same nodes.
    pub fn edit(&mut self) {
        self.newest_template = self.newest_template.max(self.template) + 1;
        self.pools.extend(self.pools.get(&self.template).map(|pool| (self.newest_template, *pool)));
        self.template = self.newest_template;
    }

    /// Changes the spec to settings that are bad for all members.
    pub fn edit_badly(&mut self, stage: Stage) {
        self.edit();
        self.flaws.push(Flaw { settings: self.template, stage, member: None });
    }
}

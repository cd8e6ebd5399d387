//! What keeps the planner from starting or stopping a member, apart from the members' health.

use std::collections::{BTreeMap, BTreeSet};

use super::origins::Origins;
use super::report::Problem;
use super::settings::KnownSettings;
use super::step::{Note, Step};
use super::world::{Member, Pod, PodFailure, PodFailureKind, PodState, Run, Volume, World};
use super::{admission, copies, scheduling};

/// The planner's second input. Each collection is indexed by the member's name.
#[derive(Clone, Debug, Default)]
pub struct Constraints {
    pub failures: Failures,
    /// The replacement pods that have failed their dry run.
    pub failed_dry_runs: BTreeMap<String, Problem>,
    /// The members that run with earlier settings, and why the current ones were rejected.
    pub recorded_rejections: BTreeMap<String, String>,
    /// The members that have earlier settings to fall back on.
    pub fallbacks: BTreeSet<String>,
    /// The members whose data belongs to another namespace, and that namespace.
    pub origins: BTreeMap<String, String>,
}

/// The steps that have failed in this reconcile. The next reconcile tries them again.
#[derive(Clone, Debug, Default)]
pub struct Failures {
    pub(super) release: Option<Problem>,
    pub(super) pods: BTreeMap<String, Problem>,
    fallback_pods: BTreeSet<String>,
    volumes: BTreeMap<String, Problem>,
}

impl Failures {
    /// Records a failed step so that planning continues without it. Returns false if it was already recorded or cannot
    /// be skipped.
    pub fn set_aside(&mut self, step: &Step, problem: &Problem) -> bool {
        match step {
            Step::Note(Note::Release(_)) => self.release.replace(problem.clone()).is_none(),
            Step::CreatePod { name, .. } if self.pods.contains_key(name) => {
                self.fallback_pods.insert(name.clone())
            }
            Step::CreatePod { name, .. } => self.pods.insert(name.clone(), problem.clone()).is_none(),
            Step::CreateVolume { name } => self.volumes.insert(name.clone(), problem.clone()).is_none(),
            _ => false,
        }
    }
}

impl Constraints {
    /// Returns the constraints that follow from the cluster's objects, before any step or dry run has failed.
    pub fn new(world: &World, settings: &KnownSettings, origins: &Origins) -> Self {
        let with_fallback = world.current().filter(|member| settings.fallback(member).is_some());

        Self {
            recorded_rejections: settings.current_rejections(world),
            fallbacks: with_fallback.map(|member| member.name.clone()).collect(),
            origins: origins.foreign(world),
            ..Self::default()
        }
    }

    /// If the member's next pod is to have the member's last working settings, returns the rejection that causes this.
    pub(super) fn fallback_cause(&self, member: &Member) -> Option<&Problem> {
        let problem = self.failures.pods.get(&member.name)?;
        let is_possible = member.run() == Run::Member
            && self.fallbacks.contains(&member.name)
            && !self.failures.fallback_pods.contains(&member.name);

        (is_possible && admission::is_rejection(problem.reason)).then_some(problem)
    }

    /// Modifies `world` so that the planner does not choose the failed steps again. A blocked version change is no
    /// longer wanted, and a pod or a PVC that could not be created gets a placeholder.
    pub fn apply(&self, world: &mut World) {
        if let (Some(_), Some(now)) = (&self.failures.release, &world.noted.release) {
            world.wanted.release = now.clone();
        }
        if world.wanted.size == 0 {
            return;
        }

        for member in &mut world.members {
            if let Some(problem) = self.failures.pods.get(&member.name)
                && member.pod.is_none()
                && self.fallback_cause(member).is_none()
            {
                let template = match member.run() {
                    Run::Restore => world.wanted.filler.clone(),
                    _ => world.wanted.template.clone().unwrap_or_default(),
                };
                member.pod = Some(placeholder(member.run(), template, problem));
            }
            if self.failures.volumes.contains_key(&member.name)
                && member.volume == Volume::None
                && !member.leaving
            {
                member.volume = Volume::Leaving { uid: String::new() };
            }
        }
    }

    /// Returns the problems for the `Degraded` condition.
    pub fn problems(&self, world: &World) -> Vec<Problem> {
        let Failures { release, pods, volumes, .. } = &self.failures;

        let mut problems = Vec::from_iter(copies::problem(world, self));
        problems.extend(release.iter().chain(pods.values()).chain(volumes.values()).cloned());
        if pods.is_empty() {
            problems.extend(admission::problem(world, self));
        }
        problems.extend(scheduling::problem(world));
        problems
    }
}

fn placeholder(run: Run, template: String, problem: &Problem) -> Pod {
    let failure = PodFailure { kind: PodFailureKind::Schedule, text: problem.message.clone() };
    let state = PodState::Down(Some(failure));

    Pod { uid: String::new(), run, template, voter: false, state, is_cut_off: false, node: None }
}

//! What keeps the planner from starting or stopping a member, apart from the members' health.
//!
//! A step that fails is recorded in [`Failures`], and the planner runs again. A step that fails again ends the
//! reconcile. A member that has no pod passes through these stages:
//!
//! 1. Its pod is created with the settings that are due: the spec if the member is being moved, and otherwise its own.
//! 2. If the API server rejects the spec, the pod is created with the member's own settings.
//! 3. If that fails too, the member gets a placeholder: a pod that exists only in the [`World`], and is down.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::origins::Origins;
use super::report::Problem;
use super::settings::{self, Rejection};
use super::step::{Note, Step};
use super::world::{Member, NO_OBJECT, Pod, PodFailure, PodFailureKind, PodState, Run, Volume, World};
use super::{admission, copies};

/// The planner's second input. Each collection is indexed by the member's name.
#[derive(Clone, Debug, Default)]
pub struct Constraints {
    pub failures: Failures,
    /// The replacement pods that have failed their dry run.
    pub failed_dry_runs: BTreeMap<String, Problem>,
    /// The members whose data belongs to another namespace, and that namespace.
    pub origins: BTreeMap<String, String>,
    /// Set if the EtcdRestore that is being downloaded cannot be read. The download then neither completes nor is discarded.
    pub unreadable_restore: Option<Problem>,
}

/// The steps that have failed in this reconcile. The next reconcile tries them again.
#[derive(Clone, Debug, Default)]
pub struct Failures {
    pub(super) release: Option<Problem>,
    pub(super) pods: BTreeMap<String, Problem>,
    /// The member and the settings of each failed [`Step::CreatePod`].
    pod_attempts: BTreeSet<(String, Attempt)>,
    volumes: BTreeMap<String, Problem>,
    /// The failure of any other step. After it, the planner only replaces missing and failed pods.
    other: Option<Problem>,
}

/// The settings with which the operator tries to create a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Attempt {
    Spec,
    OwnSettings,
}

impl Failures {
    /// Records a failed step so that planning continues without it. Returns false if it was already recorded.
    pub fn set_aside(&mut self, step: &Step, problem: &Problem) -> bool {
        match step {
            Step::Note(Note::Release(_)) => self.release.replace(problem.clone()).is_none(),
            Step::CreatePod { name, as_before, .. } => {
                self.pods.entry(name.clone()).or_insert_with(|| problem.clone());

                let attempt = if *as_before { Attempt::OwnSettings } else { Attempt::Spec };
                self.pod_attempts.insert((name.clone(), attempt))
            }
            Step::CreateVolume { name } | Step::DeleteVolume { name, .. } => {
                self.volumes.insert(name.clone(), problem.clone()).is_none()
            }
            _ => self.other.replace(problem.clone()).is_none(),
        }
    }

    /// Returns whether a step has failed that the planner cannot work around.
    pub(crate) fn has_stopped_planning(&self) -> bool {
        self.other.is_some()
    }

    fn has_attempted(&self, member: &Member, attempt: Attempt) -> bool {
        self.pod_attempts.contains(&(member.name.clone(), attempt))
    }
}

impl Constraints {
    /// Returns the constraints that follow from the cluster's objects, before any step or dry run has failed.
    pub fn new(world: &World, origins: &Origins) -> Self {
        Self { origins: origins.foreign(world), ..Self::default() }
    }

    /// Returns the rejection to record if a member's pod is now to be tried with the member's own settings (stage 2).
    pub fn fallback_cause(&self, world: &World, member: &Member) -> Option<Rejection> {
        let problem = self.failures.pods.get(&member.name)?;
        let has_other_settings =
            member.run() == Run::Member && settings::fallback(world, member) != world.wanted.settings;
        let has_tried_them = self.failures.has_attempted(member, Attempt::OwnSettings);
        if !admission::is_rejection(problem.reason) || !has_other_settings || has_tried_them {
            return None;
        }

        Some(Rejection { template: world.wanted.template.clone()?, message: problem.message.clone() })
    }

    /// Modifies `world` so that the planner does not choose the failed steps again.
    pub fn apply(&self, world: &mut World) {
        // A version change that is blocked is no longer wanted.
        if let (Some(_), Some(current)) = (&self.failures.release, &world.noted.release) {
            world.wanted.release = current.clone();
        }

        self.block_volumes(world);

        // A cluster of size 0 creates no pods, and would try to stop a placeholder.
        if world.wanted.size > 0 {
            self.add_placeholders(world);
        }
    }

    /// Makes a PVC that could not be created or deleted count as terminating, so that only its own member waits for it.
    fn block_volumes(&self, world: &mut World) {
        for member in &mut world.members {
            let has_pvc = member.volume != Volume::None;
            let awaits_creation = !has_pvc && !member.leaving;
            // The PVC of a member that has never started is deleted if it must be re-created.
            let awaits_deletion = has_pvc && (member.leaving || !member.begun);

            if (awaits_creation || awaits_deletion) && self.failures.volumes.contains_key(&member.name) {
                member.volume = Volume::Leaving { uid: NO_OBJECT.to_owned() };
            }
        }
    }

    fn add_placeholders(&self, world: &mut World) {
        for index in 0..world.members.len() {
            if world.members[index].pod.is_none() {
                world.members[index].pod = self.placeholder(world, &world.members[index]);
            }
        }
    }

    /// Returns what stands for a pod that could not be created (stage 3), unless other settings are still to be tried.
    fn placeholder(&self, world: &World, member: &Member) -> Option<Pod> {
        let problem = self.failures.pods.get(&member.name)?;
        let due = if settings::keeps_own(world, member) { Attempt::OwnSettings } else { Attempt::Spec };
        if !self.failures.has_attempted(member, due) || self.fallback_cause(world, member).is_some() {
            return None;
        }

        let settings = match due {
            Attempt::Spec => world.wanted.settings.clone(),
            Attempt::OwnSettings => settings::fallback(world, member),
        };
        // Only the fingerprints of the desired pods are known. Any other value makes the pod outdated, as it would be.
        let template = match member.run() {
            Run::Restore => world.wanted.filler.clone(),
            _ if settings == world.wanted.settings => world.wanted.template.clone().unwrap_or_default(),
            _ => String::new(),
        };
        let failure = PodFailure { kind: PodFailureKind::Schedule, text: problem.message.clone() };

        Some(Pod {
            uid: NO_OBJECT.to_owned(),
            run: member.run(),
            template,
            voter: false,
            state: PodState::Down(Some(failure)),
            is_cut_off: false,
            node: None,
            age: Duration::ZERO,
            ready_for: Duration::ZERO,
            was_oom_killed: false,
            settings: Some(settings),
            rejection: None,
        })
    }

    /// Returns the problems for the `Degraded` condition.
    pub fn problems(&self, world: &World) -> Vec<Problem> {
        let Failures { release, pods, volumes, other, .. } = &self.failures;

        let mut problems = Vec::from_iter(copies::problem(world, self));
        problems.extend(self.unreadable_restore.clone());
        problems.extend(release.iter().chain(pods.values()).chain(volumes.values()).chain(other).cloned());

        // A pod that has just been rejected says more than a dry run or an earlier rejection.
        if pods.is_empty() {
            problems.extend(admission::problem(world, self));
        }
        problems
    }
}

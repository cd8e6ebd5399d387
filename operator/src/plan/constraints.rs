//! What keeps the planner from starting or stopping a member, apart from the members' health.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::origins::Origins;
use super::report::Problem;
use super::settings::{self, Rejection};
use super::step::{Note, Step};
use super::world::{Member, Pod, PodFailure, PodFailureKind, PodState, Run, Volume, World};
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
    /// The name and `as_before` of each failed [`Step::CreatePod`].
    pod_attempts: BTreeSet<(String, bool)>,
    volumes: BTreeMap<String, Problem>,
}

impl Failures {
    /// Records a failed step so that planning continues without it. Returns false if it was already recorded or cannot
    /// be skipped.
    pub fn set_aside(&mut self, step: &Step, problem: &Problem) -> bool {
        match step {
            Step::Note(Note::Release(_)) => self.release.replace(problem.clone()).is_none(),
            Step::CreatePod { name, as_before, .. } => {
                self.pods.entry(name.clone()).or_insert_with(|| problem.clone());
                self.pod_attempts.insert((name.clone(), *as_before))
            }
            Step::CreateVolume { name } | Step::DeleteVolume { name, .. } => {
                self.volumes.insert(name.clone(), problem.clone()).is_none()
            }
            _ => false,
        }
    }

    fn has_attempted(&self, member: &Member, as_before: bool) -> bool {
        self.pod_attempts.contains(&(member.name.clone(), as_before))
    }
}

impl Constraints {
    /// Returns the constraints that follow from the cluster's objects, before any step or dry run has failed.
    pub fn new(world: &World, origins: &Origins) -> Self {
        Self { origins: origins.foreign(world), ..Self::default() }
    }

    /// If a moved member returns to its own settings, because the spec was rejected, returns the rejection to record.
    pub fn fallback_cause(&self, world: &World, member: &Member) -> Option<Rejection> {
        let problem = self.failures.pods.get(&member.name)?;
        let is_possible = member.run() == Run::Member
            && !self.failures.has_attempted(member, true)
            && settings::for_pod(world, member, true) != world.wanted.settings;
        if !is_possible || !admission::is_rejection(problem.reason) {
            return None;
        }

        Some(Rejection { template: world.wanted.template.clone()?, message: problem.message.clone() })
    }

    /// Modifies `world` so that the planner does not choose the failed steps again. A blocked version change is no
    /// longer wanted, and a pod that could not be created gets a placeholder. A PVC that could not be created or deleted
    /// counts as terminating, so that only its own member waits for it.
    pub fn apply(&self, world: &mut World) {
        if let (Some(_), Some(now)) = (&self.failures.release, &world.noted.release) {
            world.wanted.release = now.clone();
        }

        for member in &mut world.members {
            let awaits_step = match member.volume {
                Volume::None => !member.leaving,
                _ => member.leaving || !member.begun,
            };
            if awaits_step && self.failures.volumes.contains_key(&member.name) {
                member.volume = Volume::Leaving { uid: String::new() };
            }
        }
        if world.wanted.size == 0 {
            return;
        }

        for index in 0..world.members.len() {
            let placeholder = self.placeholder(world, &world.members[index]);
            let member = &mut world.members[index];

            member.pod = member.pod.take().or(placeholder);
        }
    }

    /// Returns the problems for the `Degraded` condition.
    pub fn problems(&self, world: &World) -> Vec<Problem> {
        let Failures { release, pods, volumes, .. } = &self.failures;

        let mut problems = Vec::from_iter(copies::problem(world, self));
        problems.extend(self.unreadable_restore.clone());
        problems.extend(release.iter().chain(pods.values()).chain(volumes.values()).cloned());
        if pods.is_empty() {
            problems.extend(admission::problem(world, self));
        }
        problems
    }

    /// Returns what stands for a pod that could not be created, unless other settings are still to be tried.
    fn placeholder(&self, world: &World, member: &Member) -> Option<Pod> {
        let problem = self.failures.pods.get(&member.name)?;
        let as_before = settings::keeps_own(world, member);
        if !self.failures.has_attempted(member, as_before) || self.fallback_cause(world, member).is_some() {
            return None;
        }

        let settings = settings::for_pod(world, member, as_before);
        let template = match member.run() {
            Run::Restore => world.wanted.filler.clone(),
            _ if settings == world.wanted.settings => world.wanted.template.clone().unwrap_or_default(),
            _ => String::new(),
        };
        let failure = PodFailure { kind: PodFailureKind::Schedule, text: problem.message.clone() };

        Some(Pod {
            uid: String::new(),
            run: member.run(),
            template,
            voter: false,
            state: PodState::Down(Some(failure)),
            is_cut_off: false,
            node: None,
            age: Duration::ZERO,
            settings: Some(settings),
            rejection: None,
        })
    }
}

//! The simulated ResourceQuota and admission policies.

use operator::plan::admission::{DryRun, Replacement, rejection};
use operator::plan::report::Problem;
use operator::plan::{Constraints, Run, Step, World};

use super::Sim;

#[derive(Debug, Default)]
pub struct Admission {
    /// The room for pods. A pod takes 2, or 3 if its settings are among the `large` ones.
    pub quota: Option<usize>,
    pub large: Vec<u32>,
    pub policy: Option<Policy>,
}

/// What a policy forbids.
#[derive(Clone, Copy, Debug)]
pub enum Policy {
    Settings(u32),
    /// The same, but dry runs pass.
    SettingsUnlessDryRun(u32),
    Pods,
    Volumes,
}

fn has_settings(template: &str, settings: u32) -> bool {
    template.starts_with(&format!("{settings} "))
}

impl Sim {
    fn cost(&self, template: &str) -> usize {
        2 + usize::from(self.admission.large.iter().any(|large| has_settings(template, *large)))
    }

    pub fn quota_used(&self, without: &[String]) -> usize {
        self.pods
            .iter()
            .filter(|(name, _)| !without.contains(name))
            .map(|(_, pod)| self.cost(&pod.template))
            .sum()
    }

    fn admit(&self, template: &str, without: &[String], is_dry_run: bool) -> Result<(), Problem> {
        let is_forbidden = match self.admission.policy {
            Some(Policy::Settings(settings)) => has_settings(template, settings),
            Some(Policy::SettingsUnlessDryRun(settings)) => has_settings(template, settings) && !is_dry_run,
            Some(Policy::Pods) => true,
            Some(Policy::Volumes) | None => false,
        };

        if is_forbidden {
            return Err(rejection("a pod", "denied by a policy"));
        }
        if self.admission.quota.is_some_and(|quota| self.quota_used(without) + self.cost(template) > quota) {
            return Err(rejection("a pod", "exceeded quota"));
        }
        Ok(())
    }

    fn template_for(&self, as_before: bool) -> String {
        self.noted.template.clone().filter(|_| as_before).unwrap_or_else(|| self.wanted_template())
    }

    pub(super) fn fallback(&self, name: &str) -> Option<String> {
        let earlier = self.records[name].last_template.clone().or(self.noted.template.clone());
        earlier.filter(|earlier| *earlier != self.wanted_template())
    }

    pub(super) fn dry_run(&self, pod: &Replacement) -> DryRun {
        let template = self.template_for(pod.as_before);

        match self.admit(&template, &pod.stopped, true) {
            Err(problem) => DryRun::Failed(problem),
            Ok(()) if self.admit(&template, &[], true).is_ok() => DryRun::Accepted,
            Ok(()) => DryRun::FitsAfterStop { has_quota_changed: false },
        }
    }

    /// Passes a step through admission. A pod with its member's last working settings is created here.
    pub(super) fn submit(
        &mut self,
        step: &Step,
        world: &World,
        constraints: &Constraints,
    ) -> Result<(), Problem> {
        if matches!((step, self.admission.policy), (Step::CreateVolume { .. }, Some(Policy::Volumes))) {
            return Err(rejection("a PVC", "denied by a policy"));
        }
        let Step::CreatePod { name, as_before, voter, .. } = step else { return Ok(()) };
        let Some(cause) = constraints.fallback_cause(world.member(name).expect("it exists")) else {
            return self.admit(&self.template_for(*as_before), &[], false);
        };

        let template = self.fallback(name).expect("the planner knows of it");
        self.admit(&template, &[], false)?;
        self.take(&Step::CreatePod { name: name.clone(), run: Run::Member, voter: *voter, as_before: false });

        let rejected = (self.wanted_template(), cause.message.clone());
        let pod = self.pods.get_mut(name).expect("it was created");
        pod.template = template;
        pod.rejected = Some(rejected);
        Ok(())
    }
}

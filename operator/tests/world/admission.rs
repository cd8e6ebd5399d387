//! The simulated ResourceQuota and admission policies.

use operator::plan::admission::rejection;
use operator::plan::report::Problem;
use operator::plan::settings::for_pod;
use operator::plan::{Constraints, Run, Step, World};

use super::{Sim, template_of};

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
    VolumeDeletions,
    MemberDeletions,
    PodDeletions,
}

pub(super) fn has_settings(template: &str, settings: u32) -> bool {
    template.starts_with(&format!("{settings} "))
}

impl Sim {
    fn cost(&self, template: &str) -> usize {
        2 + usize::from(self.admission.large.iter().any(|large| has_settings(template, *large)))
    }

    pub fn quota_used(&self) -> usize {
        self.pods.values().map(|pod| self.cost(&pod.template)).sum()
    }

    /// Returns the thousandths of the quota that these pods hold.
    pub(super) fn quota_held(&self, names: &[String]) -> i128 {
        let pods = names.iter().filter_map(|name| self.pods.get(name));
        pods.map(|pod| 1000 * self.cost(&pod.template) as i128).sum()
    }

    fn admit(&self, template: &str, is_dry_run: bool) -> Result<(), Problem> {
        let is_forbidden = match self.admission.policy {
            Some(Policy::Settings(settings)) => has_settings(template, settings),
            Some(Policy::SettingsUnlessDryRun(settings)) => has_settings(template, settings) && !is_dry_run,
            Some(Policy::Pods) => true,
            _ => false,
        };

        if is_forbidden {
            return Err(rejection("a pod", "denied by a policy"));
        }

        let used = self.quota_used();
        let requested = self.cost(template);
        let Some(quota) = self.admission.quota.filter(|quota| used + requested > *quota) else {
            return Ok(());
        };

        let error =
            format!("exceeded quota: q, requested: cpu={requested}, used: cpu={used}, limited: cpu={quota}");
        Err(rejection("a pod", &error))
    }

    pub(super) fn dry_run(&self) -> Result<(), Problem> {
        self.admit(&self.wanted_template(), true)
    }

    /// Passes a step through admission. A pod with its member's last working settings is created here.
    pub(super) fn submit(
        &mut self,
        step: &Step,
        world: &World,
        constraints: &Constraints,
    ) -> Result<(), Problem> {
        if matches!(
            (step, self.admission.policy),
            (Step::CreateVolume { .. }, Some(Policy::Volumes))
                | (Step::DeleteVolume { .. }, Some(Policy::VolumeDeletions))
                | (Step::DeleteMember { .. }, Some(Policy::MemberDeletions))
                | (Step::DeletePod { .. }, Some(Policy::PodDeletions))
        ) {
            return Err(rejection("a request", "denied by a policy"));
        }
        let Step::CreatePod { name, as_before, voter, .. } = step else { return Ok(()) };
        let member = world.member(name).expect("it exists");
        let settings = for_pod(world, member, *as_before);
        self.admit(&template_of(&settings), false)?;

        if let Some(rejection) = constraints.fallback_cause(world, member) {
            self.create_pod(name, Run::Member, *voter, &settings, Some(rejection));
        }
        Ok(())
    }
}

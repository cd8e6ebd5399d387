//! Chooses the settings of a member's next pod, and the settings to remember for it.

use std::collections::BTreeMap;

use super::Constraints;
use super::world::{Member, World};
use crate::api::Settings;

/// The settings that the cluster's objects hold.
#[derive(Clone, Debug)]
pub struct KnownSettings {
    /// The spec, with the release that members run now.
    pub current: Settings,
    /// `status.lastSettings`.
    pub served: Option<Settings>,
    /// The last working settings of each member. `served` cannot take their place, because it changes as soon as one
    /// member has new settings, and a quota may have room for only one.
    pub own: BTreeMap<String, Settings>,
    /// The rejections that the members' pods record.
    pub rejections: BTreeMap<String, Rejection>,
}

/// Why a pod has earlier settings.
#[derive(Clone, Debug)]
pub struct Rejection {
    /// The fingerprint of the rejected pod template.
    pub template: String,
    pub message: String,
}

impl KnownSettings {
    /// Returns the settings for a member that has not been rejected. `as_before` is that of the step.
    pub fn requested(&self, as_before: bool) -> &Settings {
        self.served.as_ref().filter(|_| as_before).unwrap_or(&self.current)
    }

    /// If the member's next pod is to have its last working settings, returns them and the rejection to record.
    pub fn after_rejection(
        &self,
        world: &World,
        constraints: &Constraints,
        member: &Member,
    ) -> Option<(Settings, Rejection)> {
        let message = constraints.fallback_cause(member)?.message.clone();
        let template = world.wanted.template.clone().unwrap_or_default();

        Some((self.fallback(member)?, Rejection { template, message }))
    }

    /// Returns the member's last working settings, unless they are the current ones. The release is the one that last
    /// ran on its volume, because an earlier one might no longer open the data.
    pub(super) fn fallback(&self, member: &Member) -> Option<Settings> {
        let settings = Settings { release: member.release.clone()?, ..self.last_working(member)?.clone() };
        (settings != self.current).then_some(settings)
    }

    fn last_working(&self, member: &Member) -> Option<&Settings> {
        self.own.get(&member.name).or(self.served.as_ref())
    }

    /// Returns the recorded rejections that concern the current settings.
    pub(super) fn current_rejections(&self, world: &World) -> BTreeMap<String, String> {
        self.rejections
            .iter()
            .filter(|(_, rejection)| Some(&rejection.template) == world.wanted.template.as_ref())
            .map(|(name, rejection)| (name.clone(), rejection.message.clone()))
            .collect()
    }

    /// Returns the settings to record as the last working ones, and the members to record them for. Until a re-created
    /// cluster has `served`, settings that the API server has accepted are better than none.
    pub fn to_record<'a>(&self, world: &'a World) -> (&Settings, Vec<&'a Member>) {
        let (settings, template) = match &self.served {
            Some(served) => (served, &world.noted.template),
            None => (&self.current, &world.wanted.template),
        };

        let is_due = |member: &&Member| {
            let has_them = member.created_pod().is_some_and(|pod| Some(&pod.template) == template.as_ref());
            has_them && self.own.get(&member.name).is_none_or(|own| own != settings && world.serves(member))
        };
        (settings, world.members.iter().filter(is_due).collect())
    }
}

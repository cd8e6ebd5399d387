//! Makes the dry runs that [`crate::plan::admission`] asks for, and stores what a member needs after a rejection.

use k8s_openapi::api::core::v1::Pod;
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Api, ResourceExt as _};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::Failed;
use super::act::StepContext;
use super::context::Operator;
use super::observe::Objects;
use crate::api::{EtcdCluster, EtcdMember, Settings, names};
use crate::objects::resource_quota::Excess;
use crate::plan::admission::{DryRun, Replacement, rejection};
use crate::plan::report::Problem;
use crate::plan::{Constraints, Member, World};

/// The version of both annotations. One with another version is ignored.
const FORMAT: u32 = 1;

/// The annotation [`names::LAST_SETTINGS`]. `status.lastSettings` cannot take its place, because that changes as soon as
/// one member has new settings, and a quota may have room for only one.
#[derive(Serialize, Deserialize)]
struct LastSettings {
    version: u32,
    settings: Settings,
}

/// The annotation [`names::REJECTED`].
#[derive(Serialize, Deserialize)]
struct Rejected {
    version: u32,
    template: String,
    message: String,
}

/// Describes a failure to create `object`.
pub fn problem(object: &str, failed: &Failed) -> Problem {
    if failed.is_rejection() {
        return rejection(object, &failed.to_string());
    }
    Problem { reason: "StepFailed", message: format!("Creating {object} failed: {failed}") }
}

/// Returns a member's last working settings. The release is the one that last ran on its volume, because an earlier one
/// might no longer open the data.
pub fn fallback(cluster: &EtcdCluster, objects: &Objects, member: &Member) -> Option<Settings> {
    let record = objects.members.iter().find(|record| record.name_any() == member.name)?;
    let stored = record.annotations().get(names::LAST_SETTINGS);
    let own = stored
        .and_then(|text| serde_json::from_str::<LastSettings>(text).ok())
        .filter(|own| own.version == FORMAT);

    let settings = own.map(|own| own.settings).or_else(|| Settings::noted(cluster))?;
    Some(Settings { release: member.release.clone()?, ..settings })
}

/// Copies `status.lastSettings` to the members that serve with them. Until a re-created cluster has that field, settings
/// that the API server has accepted are better than none.
pub async fn record_settings(
    operator: &Operator,
    cluster: &EtcdCluster,
    objects: &Objects,
    world: &World,
) -> Result<(), Failed> {
    let served = Settings::noted(cluster);
    let template = if served.is_some() { &world.noted.template } else { &world.wanted.template };
    let current = || Some(Settings::of(&cluster.spec, world.noted.release.clone()?));
    let Some(settings) = served.clone().or_else(current) else { return Ok(()) };

    let text = json!(LastSettings { version: FORMAT, settings }).to_string();
    let records: Api<EtcdMember> = operator.api(cluster);

    for record in &objects.members {
        let Some(member) = world.member(&record.name_any()) else { continue };
        let stored = record.annotations().get(names::LAST_SETTINGS);
        let has_them = member.created_pod().is_some_and(|pod| Some(&pod.template) == template.as_ref());

        if has_them && stored.is_none_or(|stored| *stored != text && world.serves(member)) {
            let patch = Patch::Merge(json!({"metadata": {"annotations": {names::LAST_SETTINGS: text}}}));
            match records.patch(&member.name, &PatchParams::default(), &patch).await {
                // The EtcdMember has just been deleted.
                Err(kube::Error::Api(status)) if status.code == 404 => {}
                patched => drop(patched?),
            }
        }
    }
    Ok(())
}

/// Notes on a pod with earlier settings why it does not have the current ones.
pub fn record_rejection(pod: &mut Pod, world: &World, cause: &Problem) {
    let template = world.wanted.template.clone().unwrap_or_default();
    let rejected = Rejected { version: FORMAT, template, message: cause.message.clone() };
    pod.annotations_mut().insert(names::REJECTED.to_owned(), json!(rejected).to_string());
}

/// Returns the pod's record of a rejection, if it concerns the current settings.
pub fn recorded_rejection(pod: &Pod, world: &World) -> Option<String> {
    let rejected: Rejected = serde_json::from_str(pod.annotations().get(names::REJECTED)?).ok()?;
    (rejected.version == FORMAT && Some(rejected.template) == world.wanted.template)
        .then_some(rejected.message)
}

impl StepContext<'_> {
    /// Returns the observed constraints, with the results of the dry runs.
    pub async fn check_replacements(&self, replacements: &[Replacement]) -> Constraints {
        let mut constraints = self.seen.constraints.clone();

        for replacement in replacements {
            let name = &replacement.name;
            let result = self.check_replacement(replacement).await;

            if constraints.add_dry_run(name, result) {
                // If this fails, the next reconcile finds the record again.
                let _ = self
                    .patch::<Pod>(name, json!({"metadata": {"annotations": {names::REJECTED: null}}}))
                    .await;
            }
        }
        constraints
    }

    async fn check_replacement(&self, replacement: &Replacement) -> DryRun {
        let Replacement { name, as_before, stopped } = replacement;
        let attempt = async { self.dry_run(&self.replacement_pod(name, *as_before).await?).await };
        let Err(failed) = attempt.await else { return DryRun::Accepted };

        let error = failed.to_string();
        let pods = self.objects.pods.iter().map(|pod| &**pod);
        let stopped = Vec::from_iter(pods.filter(|pod| stopped.contains(&pod.name_any())));
        let Some(excess) = Excess::parse(&error).filter(|excess| excess.fits_without(&stopped)) else {
            return DryRun::Failed(problem(&format!("a new pod for {name}"), &failed));
        };

        let earlier =
            self.seen.constraints.recorded_rejections.get(name).and_then(|message| Excess::parse(message));
        DryRun::FitsAfterStop {
            has_quota_changed: earlier.is_some_and(|earlier| excess.has_changed_since(&earlier)),
        }
    }

    pub(super) async fn dry_run(&self, pod: &Pod) -> Result<(), Failed> {
        let parameters = PostParams { dry_run: true, ..PostParams::default() };

        match self.api::<Pod>().create(&parameters, pod).await {
            // The API server looks for a pod with the same name only after validation and admission.
            Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" => Ok(()),
            created => Ok(created.map(drop)?),
        }
    }
}

//! Makes the dry runs that [`crate::plan::admission`] asks for, and stores what a member needs after a rejection.

use k8s_openapi::api::core::v1::Pod;
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Api, ResourceExt as _};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::Failed;
use super::act::StepContext;
use super::context::Operator;
use super::observe::{Objects, Seen};
use crate::api::{EtcdCluster, EtcdMember, Settings, names};
use crate::objects::resource_quota::total_usage;
use crate::plan::admission::{Replacement, rejection};
use crate::plan::report::Problem;
use crate::plan::settings::{KnownSettings, Rejection};
use crate::plan::{Constraints, World};

/// The version of both annotations. One with another version is ignored.
const FORMAT: u32 = 1;

/// The annotation [`names::LAST_SETTINGS`].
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

/// Reads the settings from the spec, the status and the annotations.
pub fn known_settings(cluster: &EtcdCluster, objects: &Objects, world: &World) -> KnownSettings {
    let release = world.noted.release.as_ref().unwrap_or(&world.wanted.release);
    let own = objects.members.iter().filter_map(|record| Some((record.name_any(), last_settings(record)?)));
    let rejections = objects.pods.iter().filter_map(|pod| Some((pod.name_any(), recorded_rejection(pod)?)));

    KnownSettings {
        current: Settings::of(&cluster.spec, release.clone()),
        served: Settings::noted(cluster),
        own: own.collect(),
        rejections: rejections.collect(),
    }
}

fn last_settings(record: &EtcdMember) -> Option<Settings> {
    let stored: LastSettings = serde_json::from_str(record.annotations().get(names::LAST_SETTINGS)?).ok()?;
    (stored.version == FORMAT).then_some(stored.settings)
}

fn recorded_rejection(pod: &Pod) -> Option<Rejection> {
    let Rejected { version, template, message } =
        serde_json::from_str(pod.annotations().get(names::REJECTED)?).ok()?;
    (version == FORMAT).then_some(Rejection { template, message })
}

/// Stores the members' last working settings in their EtcdMembers.
pub async fn record_settings(operator: &Operator, cluster: &EtcdCluster, seen: &Seen) -> Result<(), Failed> {
    let (settings, members) = seen.settings.to_record(&seen.world);
    let text = json!(LastSettings { version: FORMAT, settings: settings.clone() }).to_string();
    let patch = Patch::Merge(json!({"metadata": {"annotations": {names::LAST_SETTINGS: text}}}));
    let records: Api<EtcdMember> = operator.api(cluster);

    for member in members {
        match records.patch(&member.name, &PatchParams::default(), &patch).await {
            // The EtcdMember has just been deleted.
            Err(kube::Error::Api(status)) if status.code == 404 => {}
            patched => drop(patched?),
        }
    }
    Ok(())
}

/// Notes on a pod with earlier settings why it does not have the current ones.
pub fn record_rejection(pod: &mut Pod, rejection: Rejection) {
    let rejected = Rejected { version: FORMAT, template: rejection.template, message: rejection.message };
    pod.annotations_mut().insert(names::REJECTED.to_owned(), json!(rejected).to_string());
}

impl StepContext<'_> {
    /// Returns the observed constraints, with the results of the dry runs.
    pub async fn check_replacements(&self, replacements: &[Replacement]) -> Constraints {
        let mut constraints = self.seen.constraints.clone();

        for Replacement { name, as_before, stopped } in replacements {
            let attempt = async { self.dry_run(&self.replacement_pod(name, *as_before).await?).await };
            let result = attempt.await.map_err(|failed| problem(&format!("a new pod for {name}"), &failed));

            let pods = self.objects.pods.iter().map(|pod| &**pod);
            let stopped = Vec::from_iter(pods.filter(|pod| stopped.contains(&pod.name_any())));

            if constraints.add_dry_run(name, result, |resource| total_usage(&stopped, resource)) {
                // If this fails, the next reconcile finds the record again.
                let _ = self
                    .patch::<Pod>(name, json!({"metadata": {"annotations": {names::REJECTED: null}}}))
                    .await;
            }
        }
        constraints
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

//! Makes the dry runs that [`crate::plan::admission`] asks for.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::api::PostParams;
use serde_json::json;

use super::Failed;
use super::act::StepContext;
use crate::api::names;
use crate::objects::resource_quota::total_usage;
use crate::plan::Constraints;
use crate::plan::admission::{Replacement, ends_rejection, rejection};
use crate::plan::report::Problem;

/// Describes a failure to create `object`.
pub fn problem(object: &str, failed: &Failed) -> Problem {
    if failed.is_certainly_not_created() {
        return rejection(object, &failed.to_string());
    }
    Problem { reason: "StepFailed", message: format!("Creating {object} failed: {failed}") }
}

impl StepContext<'_> {
    /// Returns the observed constraints, with the results of the dry runs.
    pub async fn check_replacements(&self, replacements: &[Replacement]) -> Constraints {
        let mut constraints = self.seen.constraints.clone();

        for Replacement { name, stopped } in replacements {
            let attempt = async { self.dry_run(&self.replacement_pod(name).await?).await };
            let result = attempt.await.map_err(|failed| problem(&format!("a new pod for {name}"), &failed));

            if result.is_ok() && ends_rejection(&self.seen.world, name) {
                // If this fails, the next reconcile finds the record again.
                let _ = self
                    .patch::<Pod>(name, json!({"metadata": {"annotations": {names::REJECTED: null}}}))
                    .await;
            }

            let pods = self.objects.pods.iter().map(|pod| &**pod);
            // Their share of a quota is free by the time the new pod is created.
            let stopped_pods = Vec::from_iter(pods.filter(|pod| stopped.contains(&pod.name_any())));
            constraints.add_dry_run(name, result, |resource| total_usage(&stopped_pods, resource));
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

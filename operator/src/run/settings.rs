//! Reads and writes the annotations that hold the settings of members and pods.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::act::StepContext;
use crate::api::{EtcdMember, Settings, names};
use crate::plan::settings::Rejection;

/// The version of these annotations. One with another version is ignored.
const FORMAT: u32 = 1;

/// The annotations [`names::LAST_SETTINGS`] and [`names::SETTINGS`].
#[derive(Serialize, Deserialize)]
struct StoredSettings {
    version: u32,
    settings: Settings,
}

/// The annotation [`names::REJECTED`].
#[derive(Serialize, Deserialize)]
struct StoredRejection {
    version: u32,
    template: String,
    message: String,
}

pub fn encode(settings: &Settings) -> String {
    json!(StoredSettings { version: FORMAT, settings: settings.clone() }).to_string()
}

fn decode(text: &str) -> Option<Arc<Settings>> {
    let stored: StoredSettings = serde_json::from_str(text).ok()?;
    (stored.version == FORMAT).then(|| Arc::new(stored.settings))
}

pub fn of_member(record: &EtcdMember) -> Option<Arc<Settings>> {
    decode(record.annotations().get(names::LAST_SETTINGS)?)
}

pub fn of_pod(pod: &Pod) -> Option<Arc<Settings>> {
    decode(pod.annotations().get(names::SETTINGS)?)
}

impl StepContext<'_> {
    /// Annotates the pods of operators up to 0.7.0 with their settings. A fingerprint identifies those only until the
    /// spec or the trusted CAs change.
    pub async fn record_pod_settings(&self) {
        for pod in self.objects.pods.iter().filter(|pod| !pod.annotations().contains_key(names::SETTINGS)) {
            let name = pod.name_any();
            let observed = self.seen.world.member(&name).and_then(|member| member.pod.as_ref());
            let Some(settings) = observed.and_then(|pod| pod.settings.as_ref()) else { continue };

            let annotations = json!({names::SETTINGS: encode(settings)});
            let metadata = json!({"resourceVersion": pod.resource_version(), "annotations": annotations});
            // If this fails, the next reconcile tries again.
            let _ = self.patch::<Pod>(&name, json!({"metadata": metadata})).await;
        }
    }
}

pub fn rejection(pod: &Pod) -> Option<Rejection> {
    let StoredRejection { version, template, message } =
        serde_json::from_str(pod.annotations().get(names::REJECTED)?).ok()?;
    (version == FORMAT).then_some(Rejection { template, message })
}

/// Notes on a pod with earlier settings why it does not have the current ones.
pub fn record_rejection(pod: &mut Pod, rejection: Rejection) {
    let stored =
        StoredRejection { version: FORMAT, template: rejection.template, message: rejection.message };
    pod.annotations_mut().insert(names::REJECTED.to_owned(), json!(stored).to_string());
}

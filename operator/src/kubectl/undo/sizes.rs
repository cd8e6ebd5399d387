//! Fits the temporary pod and its PVC into what the members leave of a ResourceQuota.
//!
//! A search of the live history needs little memory, but the replay of an archive may need as much as a member. So the
//! pod requests little, and gets the highest limits that the API server accepts.

use std::collections::BTreeMap;
use std::fmt::Debug;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::Api;
use kube::api::PostParams;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::objects::resource_quota::amount;

const DIVISORS: [i128; 7] = [1, 2, 4, 8, 16, 32, 64];
/// One MiB as an [`amount`].
const MIB: i128 = 1000 << 20;

/// Returns the variants of a pod with a member's resources, the preferred one first.
pub fn pods(pod: &Pod) -> Vec<Pod> {
    let variant = |request_divisor, limit_divisor| {
        let mut pod = pod.clone();
        let containers = pod.spec.iter_mut().flat_map(|spec| &mut spec.containers);
        for resources in containers.filter_map(|container| container.resources.as_mut()) {
            divide(&mut resources.requests, request_divisor);
            divide(&mut resources.limits, limit_divisor);
        }
        pod
    };

    // A LimitRange may demand a larger request, or one in proportion to the limit.
    DIVISORS
        .into_iter()
        .flat_map(|divisor| [variant(i128::MAX, divisor), variant(divisor, divisor)])
        .collect()
}

/// Returns the variants of a PVC with a member's size, the largest first.
pub fn volumes(volume: &PersistentVolumeClaim) -> Vec<PersistentVolumeClaim> {
    let variant = |divisor| {
        let mut volume = volume.clone();
        if let Some(resources) = volume.spec.as_mut().and_then(|spec| spec.resources.as_mut()) {
            divide(&mut resources.requests, divisor);
        }
        volume
    };
    DIVISORS.map(variant).into()
}

/// Lowers each amount, but not below the least that is useful.
fn divide(amounts: &mut Option<BTreeMap<String, Quantity>>, divisor: i128) {
    for (resource, quantity) in amounts.iter_mut().flatten() {
        let (least, unit, suffix) = match resource.as_str() {
            "cpu" => (50, 1, "m"),
            "memory" | "ephemeral-storage" => (128, MIB, "Mi"),
            "storage" => (1, 1024 * MIB, "Gi"),
            _ => continue,
        };

        if let Some(given) = amount(&quantity.0).filter(|given| divisor > 1 && *given > least * unit) {
            quantity.0 = format!("{}{suffix}", (given / divisor / unit).max(least));
        }
    }
}

/// Creates the first variant that the API server does not forbid.
pub async fn create<K>(api: &Api<K>, what: &str, mut variants: Vec<K>) -> anyhow::Result<K>
where
    K: Clone + Debug + PartialEq + Serialize + DeserializeOwned,
{
    variants.dedup();
    let mut refusal = String::new();
    let mut excess = None;

    for variant in &variants {
        match api.create(&PostParams::default(), variant).await {
            Err(kube::Error::Api(status)) if status.message.contains("exceeded quota") => {
                excess = Some(status.message)
            }
            Err(kube::Error::Api(status)) if status.code == 403 => refusal = status.message,
            created => {
                if created.is_ok() && excess.is_some() {
                    eprintln!(
                        "The {what} is smaller than a member's, to fit the ResourceQuota. If it is too small, raise the quota."
                    );
                }
                return Ok(created?);
            }
        }
    }

    match excess {
        Some(error) => anyhow::bail!("not even a small {what} fits ({error}): raise the ResourceQuota"),
        None => anyhow::bail!(refusal),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use super::*;
    use crate::api::EtcdCluster;
    use crate::objects::undo;
    use crate::run::mock::Server;

    fn cluster() -> EtcdCluster {
        let resources = json!({"requests": {"cpu": "500m", "memory": "3Gi"}, "limits": {"memory": "3Gi"}});
        let spec = json!({"pod": {"resources": resources}, "storage": {"size": "16Gi"}});
        EtcdCluster::new("demo", serde_json::from_value(spec).unwrap())
    }

    /// Returns a client whose quota has this much left for the quantity at `pointer`.
    fn client(pointer: String, left: &'static str) -> kube::Client {
        let server = Arc::new(Server::default());
        server.admit(move |object, _| {
            let requested = object.pointer(&pointer).and_then(Value::as_str)?;
            (amount(requested) > amount(left)).then(|| "exceeded quota: team".to_owned())
        });
        server.client()
    }

    #[tokio::test]
    async fn the_pod_gets_the_highest_limit_that_fits() {
        let pod = undo::pod(&cluster(), "retcd:1", &[], &undo::Secrets::default());

        for (resource, left, limit) in [
            ("requests/memory", "1Gi", Some("3Gi")),
            ("requests/cpu", "100m", Some("3Gi")),
            ("limits/memory", "1Gi", Some("768Mi")),
            ("limits/memory", "100Mi", None),
        ] {
            let api =
                Api::namespaced(client(format!("/spec/containers/0/resources/{resource}"), left), "shop");
            let created = json!(create(&api, "pod", pods(&pod)).await.ok());
            assert_eq!(created["spec"]["containers"][0]["resources"]["limits"]["memory"].as_str(), limit);
        }
    }

    #[tokio::test]
    async fn the_volume_shrinks_to_fit() {
        let api = Api::namespaced(client("/spec/resources/requests/storage".to_owned(), "2Gi"), "shop");
        let created = json!(create(&api, "PVC", volumes(&undo::volume(&cluster()))).await.unwrap());

        assert_eq!(created["spec"]["resources"]["requests"]["storage"], "2Gi");
    }
}

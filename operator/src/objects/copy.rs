//! The EtcdCluster that `kubectl etcd restore --into` creates. It takes no node, client or archive from its original.

use k8s_openapi::api::core::v1::Affinity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::ResourceExt as _;
use kube::core::{Selector, SelectorExt as _};

use super::pod::pod_metadata;
use crate::api::{EtcdCluster, PodSettings, Restore, names};

/// The pod label without which AKS provides no credentials for the archive.
const WORKLOAD_IDENTITY: &str = "azure.workload.identity/use";

/// Returns a cluster with the settings of `original`, except those by which other objects or clients find the original.
pub(crate) fn copy(original: &EtcdCluster, name: &str, point: Restore) -> anyhow::Result<EtcdCluster> {
    let mut spec = original.spec.clone();
    let Some(backup) = spec.backup.take() else { anyhow::bail!("{} has no backup", original.name_any()) };
    spec.restore = Some(Restore { url: Some(backup.url), secret: backup.secret, ..point });
    spec.adopt = None;
    spec.paused = false;
    spec.size = spec.size.max(1);

    spec.services = None;
    spec.storage.labels.clear();
    spec.storage.annotations.clear();
    spec.pod = spec.pod.map(without_selectors);
    if let Some(tls) = &mut spec.tls {
        anyhow::ensure!(
            tls.secret.is_none(),
            "{name} needs its own certificate: create an EtcdCluster with spec.restore and spec.tls.secret"
        );
        tls.extra_names.clear();
    }

    let copy = EtcdCluster::new(name, spec);
    anyhow::ensure!(
        !would_displace(original, &copy),
        "the anti-affinity or a topology spread constraint of {0} also selects the pods of {name}, which could take its \
         nodes: add the label {1}: {0} to those selectors, or restore into another namespace with spec.restore",
        original.name_any(),
        names::CLUSTER
    );
    Ok(copy)
}

fn without_selectors(mut pod: PodSettings) -> PodSettings {
    // The user's Services, budgets and placement rules may select these labels.
    pod.labels.retain(|key, _| key == WORKLOAD_IDENTITY);
    pod.topology_spread_constraints.clear();

    let nodes = pod.affinity.and_then(|affinity| affinity.node_affinity);
    pod.affinity = nodes.map(|nodes| Affinity { node_affinity: Some(nodes), ..Affinity::default() });
    pod
}

/// Returns whether a placement rule that the members of `original` must satisfy counts the pods of `copy`.
fn would_displace(original: &EtcdCluster, copy: &EtcdCluster) -> bool {
    let selects = |selector: Option<LabelSelector>, same_keys: Option<Vec<String>>| {
        let Some(Ok(selector)) = selector.map(Selector::try_from) else { return false };
        let matches = |role| selector.matches(&pod_metadata(copy, "", role).labels.unwrap_or_default());
        let is_per_cluster = same_keys.into_iter().flatten().any(|key| key == names::CLUSTER);

        !is_per_cluster && ["voter", "learner"].into_iter().any(matches)
    };

    let pod = original.spec.pod.clone().unwrap_or_default();
    let terms = pod
        .affinity
        .and_then(|affinity| affinity.pod_anti_affinity?.required_during_scheduling_ignored_during_execution);
    let mut constraints =
        pod.topology_spread_constraints.into_iter().filter(|rule| rule.when_unsatisfiable == "DoNotSchedule");

    terms.into_iter().flatten().any(|term| selects(term.label_selector, term.match_label_keys))
        || constraints.any(|rule| selects(rule.label_selector, rule.match_label_keys))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn copy_of(mut spec: Value) -> anyhow::Result<Value> {
        spec["backup"] = json!({"url": "s3://b/p"});
        let original = EtcdCluster::new("demo", serde_json::from_value(spec)?);
        Ok(json!(copy(&original, "copy", Restore::default())?.spec))
    }

    #[test]
    fn a_copy_is_refused_unless_the_placement_rules_of_the_original_ignore_it() {
        for (selector, keys, is_refused) in [
            (json!({"matchLabels": {names::CLUSTER: "demo"}}), None, false),
            (json!({"matchLabels": {"app": "store"}}), None, false),
            (json!({}), Some([names::CLUSTER]), false),
            (json!({"matchLabels": {names::ROLE: "voter"}}), None, true),
            (json!({"matchExpressions": [{"key": names::CLUSTER, "operator": "Exists"}]}), None, true),
        ] {
            let rule = json!({"topologyKey": "zone", "labelSelector": selector, "matchLabelKeys": keys,
                "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"});
            let affinity =
                json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [rule]}});

            for mut pod in [json!({"affinity": affinity}), json!({"topologySpreadConstraints": [rule]})] {
                pod["labels"] = json!({"app": "store"});
                let copied = copy_of(json!({"pod": pod})).ok().map(|spec| spec["pod"].clone());
                assert_eq!(copied, (!is_refused).then(|| json!({})), "{pod}");
            }
        }
    }

    #[test]
    fn a_copy_has_no_name_label_or_archive_of_the_original() {
        let extra = json!({"labels": {"app": "shared"}, "annotations": {"host": "shared"}});
        let pod = json!({"labels": {WORKLOAD_IDENTITY: "true"}, "affinity": {"nodeAffinity": {}}});
        let spec = json!({"services": {"client": extra}, "storage": extra, "tls": {"extraNames": ["shared"]}, "pod": pod});

        let copied = copy_of(spec).unwrap();
        assert!(!copied.to_string().contains("shared") && copied["backup"].is_null(), "{copied}");
        assert_eq!(copied["pod"], pod);
    }
}

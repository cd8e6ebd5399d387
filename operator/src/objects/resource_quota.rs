//! Arithmetic on the resources of pods, and on the API server's error for an exceeded ResourceQuota.
//!
//! Amounts are in thousandths of their unit.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

/// The figures in `exceeded quota: NAME, requested: LIST, used: LIST, limited: LIST`. The error is their only source that
/// includes what LimitRanges and webhooks add to a pod.
#[derive(Debug)]
pub struct Excess<'a> {
    requested: BTreeMap<&'a str, i128>,
    used: BTreeMap<&'a str, i128>,
    limited: BTreeMap<&'a str, i128>,
}

impl<'a> Excess<'a> {
    pub fn parse(message: &'a str) -> Option<Self> {
        let (_, figures) = message.split_once("exceeded quota: ")?;
        let word =
            |label: &str| Some(figures.split_once(label)?.1.split(' ').next()?.trim_end_matches([',', '.']));
        let list = |label: &str| -> Option<BTreeMap<&'a str, i128>> {
            let entries = word(label)?.split(',').map(|entry| entry.split_once('='));
            entries.map(|entry| entry.and_then(|(resource, text)| Some((resource, amount(text)?)))).collect()
        };

        Some(Self { requested: list("requested: ")?, used: list("used: ")?, limited: list("limited: ")? })
    }

    /// Returns whether the request fits once the given amount of each resource is free.
    pub fn fits_after(&self, freed: impl Fn(&str) -> i128) -> bool {
        self.requested.iter().all(|(resource, requested)| {
            let Some((used, limit)) = self.used.get(resource).zip(self.limited.get(resource)) else {
                return false;
            };
            let freed = freed(resource);

            // A quota with a scope may not count these pods.
            freed <= *used && used - freed + requested <= *limit
        })
    }
}

/// Returns how much of a quota's resource these pods take.
pub fn total_usage(pods: &[&Pod], resource: &str) -> i128 {
    pods.iter().map(|pod| usage(pod, resource)).sum()
}

fn usage(pod: &Pod, resource: &str) -> i128 {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    let has_ended = matches!(phase, Some("Succeeded" | "Failed"));
    if resource == "count/pods" || (resource == "pods" && !has_ended) {
        return 1000;
    }
    let Some(spec) = pod.spec.as_ref().filter(|_| !has_ended) else { return 0 };

    let name = resource.trim_start_matches("requests.").trim_start_matches("limits.");
    let find = |amounts: &Option<BTreeMap<String, Quantity>>| amount(&amounts.as_ref()?.get(name)?.0);
    let of = |container: &Container| {
        let resources = container.resources.as_ref()?;
        find(if resource.starts_with("limits.") { &resources.limits } else { &resources.requests })
    };

    // An init container runs beside the sidecars that precede it.
    let mut sidecars = 0;
    let mut init_peak = 0;
    for container in spec.init_containers.iter().flatten() {
        let own = of(container).unwrap_or(0);
        init_peak = init_peak.max(sidecars + own);
        if container.restart_policy.as_deref() == Some("Always") {
            sidecars += own;
        }
    }

    let running = sidecars + spec.containers.iter().filter_map(of).sum::<i128>();
    running.max(init_peak) + find(&spec.overhead).unwrap_or(0)
}

/// Reads a Kubernetes quantity, such as `500m`, `1.5Gi` or `1e9`.
pub fn amount(quantity: &str) -> Option<i128> {
    let number = quantity.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let power = |units: &[&str]| {
        (0..).zip(units).find(|(_, unit)| **unit == &quantity[number.len()..]).map(|(power, _)| power)
    };

    let decimal = power(&["m", "", "k", "M", "G", "T", "P"]).map(|power| 1000_i128.pow(power));
    let factor =
        decimal.or_else(|| Some(1000 * 1024_i128.pow(power(&["", "Ki", "Mi", "Gi", "Ti", "Pi"])?)))?;

    let value = number.parse::<f64>().ok()? * factor as f64;
    (0.0..1e22).contains(&value).then(|| value.round() as i128)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn error(resource: &str, [requested, used, limit]: [&str; 3]) -> String {
        format!(
            "pods \"demo-1\" is forbidden: exceeded quota: team, requested: count/pods=1,{resource}={requested}, used: \
             count/pods=3,{resource}={used}, limited: count/pods=3,{resource}={limit}"
        )
    }

    fn pod() -> Pod {
        let member = json!({"requests": {"cpu": "0.5", "memory": "256Mi"}, "limits": {"memory": "1.5Gi"}});
        let sidecar =
            json!({"name": "mesh", "restartPolicy": "Always", "resources": {"requests": {"cpu": "100m"}}});
        let spec =
            json!({"containers": [{"name": "etcd", "resources": member}], "initContainers": [sidecar]});
        serde_json::from_value(json!({"spec": spec})).unwrap()
    }

    #[test]
    fn only_the_share_of_the_stopped_pod_is_freed() {
        for (resource, figures, fits) in [
            ("pods", ["1", "3", "3"], true),
            ("pods", ["1", "3", "2"], false),
            ("requests.memory", ["512Mi", "768Mi", "1Gi"], true),
            ("requests.memory", ["513Mi", "768Mi", "1Gi"], false),
            ("limits.memory", ["1536Mi", "4608Mi", "5G"], true),
            ("cpu", ["800m", "1800m", "2"], true),
            ("cpu", ["801m", "1800m", "2"], false),
            ("memory", ["256Mi", "0", "1e8"], false),
        ] {
            let message = error(resource, figures);
            assert_eq!(
                Excess::parse(&message).unwrap().fits_after(|name| usage(&pod(), name)),
                fits,
                "{message}"
            );
        }
    }

    #[test]
    fn no_mutation_of_an_error_causes_a_panic_or_fits_into_an_empty_quota() {
        let message = "exceeded quota: q, requested: cpu=2,pods=1, used: cpu=1,pods=1, limited: cpu=0,pods=0";
        let pod = pod();

        for position in 0..message.len() {
            for inserted in ["é", ",", "=", "-", "e999", "Pi", "NaN", "99999999999999999999"] {
                let mutated = format!("{}{inserted}{}", &message[..position], &message[position + 1..]);
                assert!(
                    !Excess::parse(&mutated)
                        .is_some_and(|excess| excess.fits_after(|name| usage(&pod, name))),
                    "{mutated}"
                );
            }
        }
    }
}

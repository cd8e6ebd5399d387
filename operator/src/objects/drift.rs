//! Compares the Services and the PodDisruptionBudget with what other tools have made of them.

use k8s_openapi::api::core::v1::{Service, ServicePort};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use serde_json::{Map, Value, json};

/// An object in its desired state.
pub trait Desired {
    /// Returns a merge patch for the spec that takes back changes to the operator's fields. Server-side apply alone would
    /// keep a renumbered port or `maxUnavailable` beside those fields, which is invalid.
    fn repair(&self, actual: &Self) -> Option<Value>;

    /// Describes what keeps `actual` from doing its job although the desired state was just applied.
    fn defect(&self, actual: &Self) -> Option<&'static str>;
}

impl Desired for Service {
    fn repair(&self, actual: &Self) -> Option<Value> {
        let (wanted, actual) = self.spec.as_ref().zip(actual.spec.as_ref())?;
        let mut patch = Map::new();

        if wanted.selector != actual.selector {
            let removed = actual.selector.iter().flatten().map(|(key, _)| (key.clone(), Value::Null));
            let set = wanted.selector.iter().flatten().map(|(key, value)| (key.clone(), json!(value)));
            patch.insert("selector".to_owned(), removed.chain(set).collect());
        }

        let route = |port: &ServicePort| (port.port, port.target_port.clone(), port.protocol.clone());
        let mut ports = actual.ports.clone().unwrap_or_default();
        for own in wanted.ports.iter().flatten() {
            if !ports.iter().any(|port| route(port) == route(own)) {
                ports.retain(|port| port.name.is_some() && port.name != own.name && port.port != own.port);
                ports.push(own.clone());
                patch.insert("ports".to_owned(), json!(ports));
            }
        }

        (!patch.is_empty()).then(|| patch.into())
    }

    fn defect(&self, actual: &Self) -> Option<&'static str> {
        let spec = actual.spec.as_ref()?;
        let is_for_clients = self.spec.as_ref()?.cluster_ip.is_none();

        if spec.type_.as_deref() == Some("ExternalName") {
            Some("`type: ExternalName`, so it does not lead to the members")
        } else if is_for_clients && spec.internal_traffic_policy.as_deref() == Some("Local") {
            Some("`internalTrafficPolicy: Local`, so clients on a node without a ready member cannot connect")
        } else if is_for_clients && spec.publish_not_ready_addresses == Some(true) {
            Some("`publishNotReadyAddresses: true`, so clients reach members that do not serve")
        } else {
            self.repair(actual).map(|_| "a selector or ports that an admission policy keeps changing")
        }
    }
}

impl Desired for PodDisruptionBudget {
    fn repair(&self, actual: &Self) -> Option<Value> {
        actual.spec.as_ref()?.max_unavailable.as_ref()?;
        Some(json!({"maxUnavailable": null, "minAvailable": self.spec.as_ref()?.min_available}))
    }

    fn defect(&self, actual: &Self) -> Option<&'static str> {
        let (wanted, actual) = self.spec.as_ref().zip(actual.spec.as_ref())?;
        (wanted.min_available != actual.min_available)
            .then_some("a `minAvailable` that an admission policy keeps changing")
    }
}

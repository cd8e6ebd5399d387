//! The two Services and the PodDisruptionBudget of a cluster.

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt as _;

use super::{extended, metadata, permitted};
use crate::api::{EtcdCluster, ExtraMetadata, names};

/// Returns the headless Service. It publishes members before they are ready, because they need each other to become
/// ready.
pub fn peers(cluster: &EtcdCluster) -> Service {
    let name = cluster.name_any();
    let spec = ServiceSpec {
        cluster_ip: Some("None".to_owned()),
        publish_not_ready_addresses: Some(true),
        selector: Some([(names::CLUSTER.to_owned(), name.clone())].into()),
        ports: Some(vec![
            port("client", names::CLIENT_PORT),
            port("peer", names::PEER_PORT),
            port("metrics", names::METRICS_PORT),
        ]),
        ..ServiceSpec::default()
    };
    let extra = cluster.spec.services.clone().and_then(|services| services.peers);
    service(cluster, &names::peers(&name), extra, spec)
}

/// Returns the client Service, which selects ready voters.
pub fn clients(cluster: &EtcdCluster) -> Service {
    let name = cluster.name_any();
    let selector = [(names::CLUSTER.to_owned(), name.clone()), (names::ROLE.to_owned(), "voter".to_owned())];
    let spec = ServiceSpec {
        selector: Some(selector.into()),
        ports: Some(vec![port("client", names::CLIENT_PORT)]),
        ..ServiceSpec::default()
    };
    let extra = cluster.spec.services.clone().and_then(|services| services.client);
    service(cluster, &name, extra, spec)
}

fn service(cluster: &EtcdCluster, name: &str, extra: Option<ExtraMetadata>, spec: ServiceSpec) -> Service {
    let metadata = extended(metadata(cluster, name), permitted(cluster, extra.unwrap_or_default()));
    Service { metadata, spec: Some(spec), status: None }
}

fn port(name: &str, port: i32) -> ServicePort {
    ServicePort {
        name: Some(name.to_owned()),
        port,
        target_port: Some(IntOrString::Int(port)),
        protocol: Some("TCP".to_owned()),
        ..ServicePort::default()
    }
}

/// Returns the budget that protects a quorum of voters from eviction. Clusters of one or two members get none, because
/// it would block every node drain.
pub fn budget(cluster: &EtcdCluster, voters: usize) -> Option<PodDisruptionBudget> {
    let wanted = usize::try_from(cluster.spec.size).unwrap_or(0);
    let members = voters.max(wanted);
    (members > 2 && wanted > 0).then(|| keeping(cluster, types::quorum::size(members)))
}

/// Returns a budget that allows no ready voter to be evicted, except the pod `exempt`.
pub fn closed_budget(
    cluster: &EtcdCluster,
    voters: usize,
    reason: &str,
    exempt: Option<&String>,
) -> PodDisruptionBudget {
    let mut budget = keeping(cluster, voters);
    budget.annotations_mut().insert(names::BLOCKED_BY.to_owned(), reason.to_owned());

    let spec = budget.spec.get_or_insert_default();
    spec.unhealthy_pod_eviction_policy = Some("AlwaysAllow".to_owned());
    spec.selector.get_or_insert_default().match_expressions = exempt.map(|pod| {
        vec![LabelSelectorRequirement {
            key: names::POD_NAME.to_owned(),
            operator: "NotIn".to_owned(),
            values: Some(vec![pod.clone()]),
        }]
    });
    budget
}

fn keeping(cluster: &EtcdCluster, voters: usize) -> PodDisruptionBudget {
    let name = cluster.name_any();
    let labels = [(names::CLUSTER.to_owned(), name.clone()), (names::ROLE.to_owned(), "voter".to_owned())];
    let spec = PodDisruptionBudgetSpec {
        min_available: Some(IntOrString::Int(i32::try_from(voters).unwrap_or(i32::MAX))),
        selector: Some(LabelSelector { match_labels: Some(labels.into()), ..LabelSelector::default() }),
        ..PodDisruptionBudgetSpec::default()
    };
    PodDisruptionBudget { metadata: metadata(cluster, &name), spec: Some(spec), status: None }
}

//! Observes the StatefulSet that a cluster adopts: its pods, its settings and its clients' Services.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Container, Pod, Service};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};

use super::Failed;
use super::context::Operator;
use super::observe::Objects;
use crate::api::{Adopt, EtcdCluster, names};
use crate::objects::pod::pod_metadata;
use crate::plan::Adoption;
use crate::plan::report::Problem;

/// The settings on which clients, the size of the database, security or the timing of Raft depend.
const KEPT_SETTINGS: [&str; 28] = [
    "auth-token",
    "auth-token-ttl",
    "auto-compaction-mode",
    "auto-compaction-retention",
    "bcrypt-cost",
    "cipher-suites",
    "client-cert-allowed-hostname",
    "client-crl-file",
    "cors",
    "corrupt-check-time",
    "election-timeout",
    "enable-lease-checkpoint",
    "feature-gates",
    "grpc-keepalive-interval",
    "grpc-keepalive-min-time",
    "grpc-keepalive-timeout",
    "heartbeat-interval",
    "host-whitelist",
    "max-concurrent-streams",
    "max-request-bytes",
    "max-txn-ops",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "peer-crl-file",
    "quota-backend-bytes",
    "tls-max-version",
    "tls-min-version",
    "watch-progress-notify-interval",
];

/// Returns `spec.adopt` while the adoption is incomplete.
pub fn adoption(cluster: &EtcdCluster) -> Option<&Adopt> {
    let is_finished = cluster.status.as_ref().is_some_and(|status| status.adopted);
    cluster.spec.adopt.as_ref().filter(|_| !is_finished)
}

/// The StatefulSet that is being adopted.
#[derive(Default)]
pub struct Adopted {
    pub replicas: Option<i32>,
    pub pods: Vec<Pod>,
    pub comparison: Adoption,
    pub problem: Option<Problem>,
}

impl Adopted {
    pub async fn find(operator: &Operator, cluster: &EtcdCluster, objects: &Objects) -> Result<Self, Failed> {
        let Some(adopt) = adoption(cluster) else { return Ok(Self::default()) };
        let namespace = cluster.namespace().unwrap_or_default();
        let sets: Api<StatefulSet> = Api::namespaced(operator.client.clone(), &namespace);
        let Some(set) = sets.get_opt(&adopt.stateful_set).await? else { return Ok(Self::default()) };

        // Without pods to join, the adoption does not begin. Once it has begun, the old members must stay visible, or
        // they would look dead and pass all checks. The step that scales the StatefulSet down is refused instead.
        let problem = retention_problem(&set);
        if problem.is_some() && objects.members.is_empty() {
            return Ok(Self { problem, ..Self::default() });
        }

        let spec = set.spec;
        let labels: BTreeMap<_, _> = spec.selector.match_labels.unwrap_or_default();
        let selector =
            labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",");
        let pods: Api<Pod> = Api::namespaced(operator.client.clone(), &namespace);
        let pods = pods.list(&ListParams::default().labels(&selector)).await?.items;
        let is_its = |pod: &Pod| {
            pod.owner_references()
                .iter()
                .any(|owner| owner.kind == "StatefulSet" && owner.name == adopt.stateful_set)
        };
        let pods: Vec<_> = pods.into_iter().filter(is_its).collect();

        let services: Api<Service> = Api::namespaced(operator.client.clone(), &namespace);
        let comparison = compare(cluster, &pods, &services.list(&ListParams::default()).await?.items);
        Ok(Self { replicas: spec.replicas, pods, comparison, problem })
    }
}

/// Reports a StatefulSet that must not be scaled down, because that would delete its PVCs.
pub(super) fn retention_problem(set: &StatefulSet) -> Option<Problem> {
    let retention = set.spec.persistent_volume_claim_retention_policy.as_ref()?;
    if retention.when_scaled.as_deref() != Some("Delete") {
        return None;
    }

    let message = format!(
        "The StatefulSet {} deletes volumes when it is scaled down. Next: set its \
         persistentVolumeClaimRetentionPolicy.whenScaled to Retain",
        set.name_any()
    );
    Some(Problem { reason: "StepFailed", message })
}

fn compare(cluster: &EtcdCluster, pods: &[Pod], services: &[Service]) -> Adoption {
    let containers = || pods.iter().flat_map(|pod| &pod.spec).flat_map(|spec| &spec.containers);
    let settings: BTreeMap<_, _> = containers().flat_map(settings).collect();

    let is_missing = |name: &str| {
        let name = name.trim_start_matches("experimental-");
        KEPT_SETTINGS.contains(&name)
            && !cluster.spec.flags.keys().any(|flag| flag.trim_start_matches("experimental-") == name)
    };
    let missing = settings.iter().filter(|(name, _)| is_missing(name));

    let new_labels = pod_metadata(cluster, "", "voter").labels.unwrap_or_default();
    let peer_urls = settings.get("initial-advertise-peer-urls").map_or("", String::as_str);
    let has_pod_names = services
        .iter()
        .any(|service| is_headless(service) && peer_urls.contains(&format!(".{}", service.name_any())));

    let mut client_services = Vec::new();
    let mut member_services = Vec::new();
    for service in services {
        let has = |number| containers().any(|container| has_port(service, container, number));
        if !has(names::CLIENT_PORT) || !reaches_only_old_members(service, pods, &new_labels) {
            continue;
        }

        // Unless the peer URLs are known to be under a headless Service, any Service with the peer port may be in them.
        let may_be_in_peer_urls = !has_pod_names && has(names::PEER_PORT);
        if is_for_peers(service, peer_urls) || may_be_in_peer_urls {
            member_services.push(service.name_any());
        } else {
            client_services.push(service.name_any());
        }
    }

    Adoption {
        missing_flags: missing.map(|(name, value)| format!("{name}: {value:?}")).collect(),
        has_hidden_settings: settings.contains_key("config-file")
            || containers()
                .any(|container| container.env_from.as_ref().is_some_and(|sources| !sources.is_empty())),
        services: client_services,
        member_services,
    }
}

/// Returns whether the Service's clients would have no member left after the adoption.
fn reaches_only_old_members(
    service: &Service,
    old_pods: &[Pod],
    new_labels: &BTreeMap<String, String>,
) -> bool {
    if !sends_clients_to(service, new_labels) {
        return old_pods.iter().any(|pod| sends_clients_to(service, pod.labels()));
    }

    // The selector matches the new members, but the port may not.
    let mut old_containers = old_pods.iter().flat_map(|pod| &pod.spec).flat_map(|spec| &spec.containers);
    old_containers.any(|container| needs_port_name_of(service, container))
}

/// Returns the flags and `ETCD_*` variables of a container, including those in a shell command.
fn settings(container: &Container) -> BTreeMap<String, String> {
    let flag_of = |variable: &str| Some(variable.strip_prefix("ETCD_")?.to_lowercase().replace('_', "-"));
    let variables = container.env.iter().flatten().filter_map(|variable| {
        let value = variable
            .value
            .clone()
            .or(variable.value_from.as_ref().map(|_| format!("$({})", variable.name)))?;
        Some((flag_of(&variable.name)?, value))
    });
    let mut found: BTreeMap<_, _> = variables.collect();

    let lines = container.command.iter().chain(&container.args).flatten();
    let mut words = lines
        .flat_map(|line| line.split_whitespace())
        .map(|word| word.replace(['"', '\'', ';'], ""))
        .peekable();
    while let Some(word) = words.next() {
        let (name, value) = word.split_once('=').unwrap_or((&word, words.peek().map_or("", String::as_str)));
        let flag = name.starts_with('-').then(|| name.trim_start_matches('-').to_owned());
        found.extend(flag.or_else(|| flag_of(name)).map(|flag| (flag, value.to_owned())));
    }
    found
}

/// Returns whether the Service may be the address of one old member. Another selector would cut that member off.
fn is_for_peers(service: &Service, peer_urls: &str) -> bool {
    let mut selected = service.spec.iter().flat_map(|spec| &spec.selector).flat_map(BTreeMap::keys);
    selected
        .any(|label| label == "statefulset.kubernetes.io/pod-name" || label == "apps.kubernetes.io/pod-index")
        || ['.', ':'].iter().any(|end| peer_urls.contains(&format!("://{}{end}", service.name_any())))
}

fn is_headless(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| spec.cluster_ip.as_deref() == Some("None"))
}

fn port_name(old: &Container, number: i32) -> Option<String> {
    old.ports.iter().flatten().find(|port| port.container_port == number)?.name.clone()
}

fn has_port(service: &Service, old: &Container, number: i32) -> bool {
    service.spec.iter().flat_map(|spec| &spec.ports).flatten().any(|port| match &port.target_port {
        Some(IntOrString::String(name)) => port_name(old, number).as_ref() == Some(name),
        Some(IntOrString::Int(target)) => *target == number,
        None => port.port == number,
    })
}

/// Returns whether the Service refers to the old client port by a name that the new members do not use.
fn needs_port_name_of(service: &Service, old: &Container) -> bool {
    let name = port_name(old, names::CLIENT_PORT).filter(|name| name != "client").map(IntOrString::String);
    name.is_some()
        && service.spec.iter().flat_map(|spec| &spec.ports).flatten().any(|port| port.target_port == name)
}

/// A headless Service does not count, because the old members need it for their own names.
fn sends_clients_to(service: &Service, labels: &BTreeMap<String, String>) -> bool {
    if is_headless(service) {
        return false;
    }
    let selector =
        service.spec.as_ref().and_then(|spec| spec.selector.as_ref()).filter(|selector| !selector.is_empty());
    selector.is_some_and(|selector| selector.iter().all(|(key, value)| labels.get(key) == Some(value)))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn compared(mut container: Value, flags: Value, mut service: Value) -> Adoption {
        service.as_object_mut().unwrap().entry("ports").or_insert(json!([{"port": 2379}]));
        container["name"] = json!("etcd");
        let labels = json!({"app": "old", "app.kubernetes.io/name": "etcd"});
        let pod =
            from_value(json!({"metadata": {"labels": labels}, "spec": {"containers": [container]}})).unwrap();
        let service = from_value(json!({"metadata": {"name": "clients"}, "spec": service})).unwrap();
        let headless =
            from_value(json!({"metadata": {"name": "peers"}, "spec": {"clusterIP": "None"}})).unwrap();

        compare(
            &EtcdCluster::new("demo", from_value(json!({"flags": flags})).unwrap()),
            &[pod],
            &[service, headless],
        )
    }

    #[test]
    fn a_setting_is_found_however_it_is_passed() {
        for container in [
            json!({"args": ["--name=a", "--max-txn-ops=500"]}),
            json!({"command": ["etcd", "-max-txn-ops", "500"]}),
            json!({"command": ["sh", "-c", "exec etcd \\\n --max-txn-ops '500' --name a"]}),
            json!({"command": ["sh", "-c", "export ETCD_MAX_TXN_OPS=500; etcd"]}),
            json!({"env": [{"name": "ETCD_MAX_TXN_OPS", "value": "500"}]}),
        ] {
            assert_eq!(
                compared(container.clone(), json!({}), json!({})).missing_flags,
                [r#"max-txn-ops: "500""#]
            );
            assert!(compared(container, json!({"max-txn-ops": "900"}), json!({})).missing_flags.is_empty());
        }

        for container in
            [json!({"args": ["--config-file=/c"]}), json!({"envFrom": [{"configMapRef": {"name": "c"}}]})]
        {
            assert!(compared(container, json!({}), json!({})).has_hidden_settings);
        }
    }

    #[test]
    fn only_a_client_service_without_new_members_is_stranded() {
        for (service, stranded) in [
            (json!({"selector": {"app": "old"}}), 1),
            (json!({"selector": {"app": "old"}, "clusterIP": "None"}), 0),
            (json!({"selector": {"app.kubernetes.io/name": "etcd"}}), 0),
            (json!({"selector": {"app": "other"}}), 0),
            (json!({"selector": {"app": "old"}, "ports": [{"port": 2381}]}), 0),
            (
                json!({"selector": {"retcd.io/cluster": "demo"}, "ports": [{"port": 2379, "targetPort": "grpc"}]}),
                1,
            ),
        ] {
            let container = json!({"ports": [{"name": "grpc", "containerPort": 2379}]});
            assert_eq!(compared(container, json!({}), service).services.len(), stranded);
        }
    }

    #[test]
    fn a_service_with_the_peer_port_gets_a_new_selector_only_if_peers_do_not_need_it() {
        for (flag, expected) in [
            ("--initial-advertise-peer-urls=http://$(NAME).peers:2380", (1, 0)),
            ("--initial-advertise-peer-urls=http://$(NAME):2380", (0, 1)),
            ("--config-file=/c", (0, 1)),
        ] {
            let service = json!({"selector": {"app": "old"}, "ports": [{"port": 2379}, {"port": 2380}]});
            let found = compared(json!({"args": [flag]}), json!({}), service);

            assert_eq!((found.services.len(), found.member_services.len()), expected, "{flag}");
        }
    }

    #[test]
    fn a_service_in_a_peer_url_counts_only_while_it_has_the_client_port() {
        for (port, stranded) in [
            (json!({"port": 2379}), 1),
            (json!({"port": 80, "targetPort": 2379}), 1),
            (json!({"port": 80, "targetPort": "grpc"}), 1),
            (json!({"port": 2380}), 0),
        ] {
            let container = json!({
                "args": ["--initial-advertise-peer-urls=http://clients:2380"],
                "ports": [{"name": "grpc", "containerPort": 2379}],
            });
            let found = compared(container, json!({}), json!({"selector": {"app": "old"}, "ports": [port]}));

            assert_eq!((found.services.len(), found.member_services.len()), (0, stranded));
        }
    }
}

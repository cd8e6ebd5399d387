//! The pod of a member.
//!
//! No shell interprets the container's command, and `$` in user-supplied values is escaped.
//!
//! Take care when you change the generated pod. Any difference changes [`Common::template`], so upgrading the operator
//! would cause a rolling restart of every cluster.

use k8s_openapi::api::core::v1::{
    Affinity, Capabilities, Container, ContainerPort, EnvVar, HTTPGetAction, HostAlias, KeyToPath,
    PersistentVolumeClaimVolumeSource, Pod, PodAffinityTerm, PodAntiAffinity, PodSecurityContext, PodSpec,
    Probe, ResourceRequirements, SeccompProfile, SecretVolumeSource, SecurityContext, Volume, VolumeMount,
    WeightedPodAffinityTerm,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement, ObjectMeta};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt as _;

use super::job::{Tools, password};
use super::{credentials, extras, fingerprint, metadata};
use crate::api::{EtcdCluster, Program, Release, names};
use crate::plan::Run;
use crate::plan::versions::minor;

/// The mount path of a member's volume.
pub const VOLUME_DIR: &str = "/var/lib/etcd";
/// The default data directory on that volume. It contains nothing but the member's data.
pub const DATA_DIR: &str = "data";
pub(super) const TLS_DIR: &str = "/etc/etcd/tls";
/// The default user and group ID of members.
const USER: i64 = 65532;

/// The inputs that all member pods of a cluster share.
#[derive(Clone, Copy)]
pub struct Common<'a> {
    pub cluster: &'a EtcdCluster,
    pub release: &'a Release,
    /// The name of the certificate Secret, and the fingerprint of the trusted CAs.
    pub tls: Option<(&'a str, &'a str)>,
}

/// The inputs that are specific to one member.
#[derive(Clone, Copy)]
pub struct Own<'a> {
    pub name: &'a str,
    /// Whether the member bootstraps the cluster, so that an empty volume is expected.
    pub begins: bool,
    /// The value of `--initial-cluster`. If it lists only this member, a member that has lost its data fails to start
    /// instead of starting empty. The exception is the member that bootstraps the cluster.
    pub initial_cluster: &'a str,
    /// The data directory, relative to the volume.
    pub directory: &'a str,
    pub run: Run,
    pub voter: bool,
    /// Whether the member's data may contain etcd users that the operator created from `spec.auth`.
    pub had_users: bool,
}

impl<'a> Own<'a> {
    /// Returns the inputs for an ordinary voter with data in the default directory.
    fn voter(name: &'a str) -> Self {
        Self {
            name,
            begins: false,
            initial_cluster: "",
            directory: DATA_DIR,
            run: Run::Member,
            voter: true,
            had_users: false,
        }
    }
}

impl Common<'_> {
    /// Returns a fingerprint of all settings whose change requires a restart.
    pub fn template(&self) -> String {
        let own = Own::voter("member");
        let spec =
            serde_json::to_vec(&(self.spec(&own), pod_metadata(self.cluster, "", ""))).unwrap_or_default();
        fingerprint(&[&spec, self.tls.map_or("", |(_, trust)| trust).as_bytes()])
    }

    pub fn pod(&self, own: &Own<'_>) -> Pod {
        let role = if own.voter { "voter" } else { "learner" };
        let mut metadata = pod_metadata(self.cluster, own.name, role);
        metadata.annotations.get_or_insert_default().extend([
            (names::TEMPLATE.to_owned(), self.template()),
            (names::RUN.to_owned(), run_name(own.run).to_owned()),
        ]);

        // These are not part of the template, because they are not worth a restart.
        let mut spec = self.spec(own);
        tolerate_jobs(&mut spec);
        spec.host_aliases = Some(vec![self.own_name(own)]);
        Pod { metadata, spec: Some(spec), status: None }
    }

    /// Resolves the member's name inside its own pod. A joining member and etcdctl would otherwise wait until DNS caches
    /// have forgotten that the name had no address, or another one.
    fn own_name(&self, own: &Own<'_>) -> HostAlias {
        let host =
            names::host(&self.cluster.name_any(), &self.cluster.namespace().unwrap_or_default(), own.name);
        HostAlias { ip: "127.0.0.1".to_owned(), hostnames: Some(vec![host]) }
    }

    fn spec(&self, own: &Own<'_>) -> PodSpec {
        let spec = &self.cluster.spec;
        let mut volumes = vec![claim(own.name)];
        let mut mounts = vec![mount("data", VOLUME_DIR)];
        if let Some((secret, _)) = self.tls {
            volumes.push(secret_volume("tls", secret, &["tls.crt", "tls.key", "ca.crt"]));
            mounts.push(VolumeMount { read_only: Some(true), ..mount("tls", TLS_DIR) });
        }
        let archive = spec.backup.as_ref().filter(|_| self.release.program == Program::Retcd);
        let secret = archive.and_then(|backup| backup.secret.as_deref());
        volumes.extend(extras::volumes(self.cluster));
        let container = Container {
            name: "etcd".to_owned(),
            image: Some(self.release.image.clone()),
            command: Some(vec!["/usr/local/bin/etcd".to_owned()]),
            args: Some(self.args(own)),
            env: Some([credentials::variables(secret), self.client_variables(own)].concat())
                .filter(|all| !all.is_empty()),
            ports: Some(ports()),
            resources: resources(self.cluster),
            volume_mounts: Some(mounts),
            // The startup probe allows one hour, because a new member may first have to download gigabytes of data.
            startup_probe: Some(Probe {
                period_seconds: Some(1),
                failure_threshold: Some(3600),
                ..probe("/livez")
            }),
            liveness_probe: Some(Probe {
                period_seconds: Some(10),
                failure_threshold: Some(6),
                ..probe("/livez")
            }),
            readiness_probe: Some(Probe {
                period_seconds: Some(3),
                failure_threshold: Some(2),
                ..probe("/readyz")
            }),
            ..container()
        };
        // A member that restarts as a single-member cluster may have data from a time when `spec.auth` was set. If the
        // spec has no `auth` now, that data would still require a login and lock all clients out, so an init container
        // disables authentication. The container uses the member's own image, so that recovery does not depend on a
        // second image.
        let has_to_forget = own.had_users
            && own.run == Run::Alone
            && spec.auth.is_none()
            && self.release.program == Program::Retcd;
        let directory = format!("{VOLUME_DIR}/{}", own.directory);
        let tools = Tools { image: &self.release.image, are_old: false };
        let before = has_to_forget.then(|| vec![password(self.cluster, &directory, tools)]);
        PodSpec {
            init_containers: before,
            containers: vec![extras::extend(self.cluster, container)],
            volumes: Some(volumes),
            hostname: Some(own.name.to_owned()),
            subdomain: Some(names::peers(&self.cluster.name_any())),
            // The kubelet may restart only ordinary member pods. The other kinds of start are safe only once:
            // bootstrapping or joining accepts an empty volume, and `--force-new-cluster` would remove members that
            // have joined since.
            restart_policy: Some(if own.run == Run::Member { "Always" } else { "Never" }.to_owned()),
            termination_grace_period_seconds: Some(30),
            ..pod_spec(self.cluster)
        }
    }

    /// Returns the variables that point etcdctl in the container to its member. Upstream's etcdctl gets none, because
    /// it exits when a flag and a variable set the same option.
    fn client_variables(&self, own: &Own<'_>) -> Vec<EnvVar> {
        if self.release.program == Program::Etcd {
            return Vec::new();
        }
        let (name, namespace) = (self.cluster.name_any(), self.cluster.namespace().unwrap_or_default());
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let host = names::host(&name, &namespace, own.name);
        let mut variables = vec![("ENDPOINTS", format!("{scheme}://{host}:{}", names::CLIENT_PORT))];
        if self.tls.is_some() {
            let files = [("CACERT", "ca.crt"), ("CERT", "tls.crt"), ("KEY", "tls.key")];
            variables.extend(files.map(|(variable, file)| (variable, format!("{TLS_DIR}/{file}"))));
        }
        let variable =
            |(name, value)| EnvVar { name: format!("ETCDCTL_{name}"), value: Some(value), value_from: None };
        variables.into_iter().map(variable).collect()
    }

    fn args(&self, own: &Own<'_>) -> Vec<String> {
        let (cluster, spec) = (self.cluster, &self.cluster.spec);
        let (name, namespace) = (cluster.name_any(), cluster.namespace().unwrap_or_default());
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let host = names::host(&name, &namespace, own.name);
        let peer_url = names::peer_url(&name, &namespace, own.name, self.tls.is_some());
        let state = if own.begins { "new" } else { "existing" };
        let mut flags = vec![
            ("name", own.name.to_owned()),
            ("data-dir", format!("{VOLUME_DIR}/{}", own.directory)),
            ("listen-peer-urls", format!("{scheme}://0.0.0.0:{}", names::PEER_PORT)),
            ("listen-client-urls", format!("{scheme}://0.0.0.0:{}", names::CLIENT_PORT)),
            ("listen-metrics-urls", format!("http://0.0.0.0:{}", names::METRICS_PORT)),
            ("advertise-client-urls", format!("{scheme}://{host}:{}", names::CLIENT_PORT)),
            ("initial-advertise-peer-urls", peer_url),
            ("initial-cluster", own.initial_cluster.to_owned()),
            ("initial-cluster-state", state.to_owned()),
            ("initial-cluster-token", cluster.uid().unwrap_or_default()),
        ];
        if self.tls.is_some() {
            let file = |name: &str| format!("{TLS_DIR}/{name}");
            flags.extend([
                ("cert-file", file("tls.crt")),
                ("key-file", file("tls.key")),
                ("trusted-ca-file", file("ca.crt")),
                ("client-cert-auth", "true".to_owned()),
                ("peer-cert-file", file("tls.crt")),
                ("peer-key-file", file("tls.key")),
                ("peer-trusted-ca-file", file("ca.crt")),
                ("peer-client-cert-auth", "true".to_owned()),
            ]);
            // Accept a peer's certificate only if it is valid for a member's host name. The same CA also signs client
            // certificates, and clients must not be able to connect as peers. Omit this check if the user supplies the
            // certificate, because it may be shared with members outside this EtcdCluster.
            if spec.tls.as_ref().is_some_and(|tls| tls.secret.is_none()) {
                flags.push(("peer-cert-allowed-hostname", names::host(&name, &namespace, "member")));
            }
            // Skip the SAN check of connecting peers. It needs reverse DNS, which few Kubernetes clusters provide.
            let is_old = self.release.program == Program::Etcd && minor(&self.release.version) == Some(5);
            let skip = match is_old {
                true => "experimental-peer-skip-client-san-verification",
                false => "peer-skip-client-san-verification",
            };
            flags.push((skip, "true".to_owned()));
        }
        if self.release.program == Program::Retcd {
            flags.extend(minor(&self.release.version).map(|minor| ("compat-version", format!("3.{minor}"))));
            if let Some(backup) = &spec.backup {
                flags.push(("backup-url", verbatim(&backup.url)));
                flags.extend(backup.retention.clone().map(|retention| ("backup-retention", retention)));
            }
        }
        if own.run == Run::Alone {
            flags.push(("force-new-cluster", "true".to_owned()));
        }
        let given =
            spec.flags.iter().map(|(name, value)| format!("--{}={}", verbatim(name), verbatim(value)));
        flags.into_iter().map(|(name, value)| format!("--{name}={value}")).chain(given).collect()
    }
}

/// Exempts jobs from a member's required anti-affinity, which also keeps matching pods off the member's node.
fn tolerate_jobs(spec: &mut PodSpec) {
    let rules = spec.affinity.as_mut().and_then(|affinity| affinity.pod_anti_affinity.as_mut());
    let terms = rules.and_then(|rules| rules.required_during_scheduling_ignored_during_execution.as_mut());

    for selector in terms.into_iter().flatten().filter_map(|term| term.label_selector.as_mut()) {
        selector.match_expressions.get_or_insert_default().push(LabelSelectorRequirement {
            key: names::ROLE.to_owned(),
            operator: "NotIn".to_owned(),
            values: Some(vec!["job".to_owned()]),
        });
    }
}

/// Escapes `$` as `$$`, so that Kubernetes does not expand `$(NAME)`.
pub fn verbatim(text: &str) -> String {
    text.replace('$', "$$")
}

fn run_name(run: Run) -> &'static str {
    match run {
        Run::Member => "member",
        Run::First => "first",
        Run::Alone => "alone",
        Run::Restore => "restore",
        Run::Raise => "raise",
    }
}

/// Parses the value of the [`names::RUN`] annotation.
pub fn run_of(name: &str) -> Run {
    match name {
        "first" => Run::First,
        "alone" => Run::Alone,
        "restore" => Run::Restore,
        "raise" => Run::Raise,
        _ => Run::Member,
    }
}

/// Returns the configured resources or default requests. Pods without requests are evicted first.
pub(super) fn resources(cluster: &EtcdCluster) -> Option<ResourceRequirements> {
    let given = cluster.spec.pod.as_ref().and_then(|pod| pod.resources.clone());
    let requests = [("cpu", "100m"), ("memory", "256Mi")];
    let requests = requests.map(|(name, amount)| (name.to_owned(), Quantity(amount.to_owned())));
    Some(given.unwrap_or(ResourceRequirements {
        requests: Some(requests.into()),
        ..ResourceRequirements::default()
    }))
}

/// Returns pod metadata with the user's labels and annotations. The operator's labels take precedence.
pub(crate) fn pod_metadata(cluster: &EtcdCluster, name: &str, role: &str) -> ObjectMeta {
    let pod = cluster.spec.pod.clone().unwrap_or_default();
    let mut metadata = metadata(cluster, name);
    let operator_labels = metadata.labels.take().unwrap_or_default().into_iter();
    let role = (names::ROLE.to_owned(), role.to_owned());
    metadata.labels = Some(pod.labels.into_iter().chain(operator_labels).chain([role]).collect());
    metadata.annotations = Some(pod.annotations);
    metadata
}

/// Returns the part of the pod spec that members and jobs share.
pub(super) fn pod_spec(cluster: &EtcdCluster) -> PodSpec {
    let pod = cluster.spec.pod.clone().unwrap_or_default();
    // Add the default anti-affinity unless the user has configured how members are spread. A node affinity or a pod
    // affinity does not count as such a configuration. An empty `affinity: {}` turns the default off.
    let is_decided = |given: &Affinity| given.pod_anti_affinity.is_some() || *given == Affinity::default();
    let spreads =
        pod.affinity.as_ref().is_some_and(is_decided) || !pod.topology_spread_constraints.is_empty();
    let mut affinity = pod.affinity;
    if !spreads {
        affinity.get_or_insert_default().pod_anti_affinity = Some(apart(&cluster.name_any()));
    }
    PodSpec {
        affinity,
        topology_spread_constraints: some(pod.topology_spread_constraints),
        node_selector: Some(pod.node_selector).filter(|selector| !selector.is_empty()),
        tolerations: some(pod.tolerations),
        priority_class_name: pod.priority_class_name,
        image_pull_secrets: some(pod.image_pull_secrets),
        security_context: Some(restricted(pod.security_context)),
        // Mount no API token unless the user has configured a ServiceAccount. If there is one, its own
        // `automountServiceAccountToken` setting decides.
        automount_service_account_token: pod.service_account_name.is_none().then_some(false),
        service_account_name: pod.service_account_name,
        // Disable service links. For a Service named `etcd`, Kubernetes would inject `ETCD_*` environment variables,
        // which members would read as flags.
        enable_service_links: Some(false),
        ..PodSpec::default()
    }
}

/// Fills in the defaults that the `restricted` Pod Security Standard requires. With `{}`, no user is set.
fn restricted(given: Option<PodSecurityContext>) -> PodSecurityContext {
    let is_empty = given.as_ref() == Some(&PodSecurityContext::default());
    let given = given.unwrap_or_default();
    let profile = SeccompProfile { type_: "RuntimeDefault".to_owned(), ..SeccompProfile::default() };
    let context =
        PodSecurityContext { seccomp_profile: given.seccomp_profile.clone().or(Some(profile)), ..given };
    if is_empty {
        return context;
    }
    let user = context.run_as_user.or(Some(USER));
    PodSecurityContext {
        run_as_non_root: context.run_as_non_root.or(Some(user != Some(0))),
        run_as_user: user,
        run_as_group: context.run_as_group.or(Some(USER)),
        fs_group: context.fs_group.or(Some(USER)),
        // Avoids changing the ownership of every file at each start.
        fs_group_change_policy: context.fs_group_change_policy.clone().or(Some("OnRootMismatch".to_owned())),
        ..context
    }
}

fn some<T>(list: Vec<T>) -> Option<Vec<T>> {
    Some(list).filter(|list| !list.is_empty())
}

/// Returns an anti-affinity that prefers different nodes and, with less weight, different zones.
fn apart(cluster: &str) -> PodAntiAffinity {
    let term = |weight, key: &str| WeightedPodAffinityTerm {
        weight,
        pod_affinity_term: PodAffinityTerm {
            topology_key: key.to_owned(),
            label_selector: Some(LabelSelector {
                match_labels: Some([(names::CLUSTER.to_owned(), cluster.to_owned())].into()),
                ..LabelSelector::default()
            }),
            ..PodAffinityTerm::default()
        },
    };
    let preferred = vec![term(100, "kubernetes.io/hostname"), term(50, "topology.kubernetes.io/zone")];
    PodAntiAffinity {
        preferred_during_scheduling_ignored_during_execution: Some(preferred),
        ..PodAntiAffinity::default()
    }
}

pub(super) fn container() -> Container {
    Container {
        // Have Kubernetes copy the end of the log into the pod status when the container fails. The operator reads it
        // there to report why the member exited.
        termination_message_policy: Some("FallbackToLogsOnError".to_owned()),
        security_context: Some(SecurityContext {
            allow_privilege_escalation: Some(false),
            capabilities: Some(Capabilities {
                drop: Some(vec!["ALL".to_owned()]),
                ..Capabilities::default()
            }),
            ..SecurityContext::default()
        }),
        ..Container::default()
    }
}

fn ports() -> Vec<ContainerPort> {
    let port = |name: &str, port| ContainerPort {
        name: Some(name.to_owned()),
        container_port: port,
        ..ContainerPort::default()
    };
    vec![
        port("client", names::CLIENT_PORT),
        port("peer", names::PEER_PORT),
        port("metrics", names::METRICS_PORT),
    ]
}

fn probe(path: &str) -> Probe {
    Probe {
        http_get: Some(HTTPGetAction {
            path: Some(path.to_owned()),
            port: IntOrString::Int(names::METRICS_PORT),
            ..HTTPGetAction::default()
        }),
        timeout_seconds: Some(5),
        ..Probe::default()
    }
}

pub(super) fn claim(name: &str) -> Volume {
    Volume {
        name: "data".to_owned(),
        persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
            claim_name: name.to_owned(),
            read_only: None,
        }),
        ..Volume::default()
    }
}

pub(super) fn mount(name: &str, path: &str) -> VolumeMount {
    VolumeMount { name: name.to_owned(), mount_path: path.to_owned(), ..VolumeMount::default() }
}

/// Returns a volume with the given keys of a Secret as files.
pub(super) fn secret_volume(name: &str, secret: &str, keys: &[&str]) -> Volume {
    let item =
        |key: &&str| KeyToPath { key: (*key).to_owned(), path: (*key).to_owned(), ..KeyToPath::default() };
    Volume {
        name: name.to_owned(),
        secret: Some(SecretVolumeSource {
            secret_name: Some(secret.to_owned()),
            items: Some(keys.iter().map(item).collect()),
            ..SecretVolumeSource::default()
        }),
        ..Volume::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{EtcdClusterSpec, EtcdClusterStatus, Settings, Tls};

    fn cluster(spec: serde_json::Value) -> EtcdCluster {
        let spec: EtcdClusterSpec = serde_json::from_value(spec).expect("a spec");
        let mut cluster = EtcdCluster::new("demo", spec);
        cluster.metadata.namespace = Some("shop".to_owned());
        cluster
    }

    fn args(cluster: &EtcdCluster, program: Program) -> Vec<String> {
        let release = Release { program, version: "3.6.2".to_owned(), image: "i".to_owned() };
        let tls = cluster.spec.tls.is_some().then_some(("demo-member", "trust"));
        let own = Own::voter("demo-2");
        Common { cluster, release: &release, tls }.args(&own)
    }

    #[test]
    fn upstream_members_get_no_retcd_flags() {
        let cluster = cluster(serde_json::json!({"backup": {"url": "s3://b/p"}}));
        let is_retcd_only = |arg: &String| arg.starts_with("--compat") || arg.starts_with("--backup");
        assert_eq!(args(&cluster, Program::Retcd).iter().filter(|arg| is_retcd_only(arg)).count(), 2);
        assert_eq!(args(&cluster, Program::Etcd).iter().filter(|arg| is_retcd_only(arg)).count(), 0);
    }

    #[test]
    fn user_flags_stay_one_argument_and_are_not_expanded() {
        let cluster = cluster(serde_json::json!({"flags": {"log-level": "$(HOME); rm -rf / #"}}));
        assert!(args(&cluster, Program::Etcd).contains(&"--log-level=$$(HOME); rm -rf / #".to_owned()));
    }

    /// Settings read back from the status must give the same pod template. Otherwise the operator would rewrite
    /// `status.lastSettings` at every reconcile.
    #[test]
    fn persisted_settings_give_the_same_template() {
        let release = Release { program: Program::Retcd, version: "3.7".to_owned(), image: "i".to_owned() };
        let wanted = cluster(serde_json::json!({
            "flags": {"log-level": "debug"},
            "backup": {"url": "s3://b/p"},
            "pod": {"labels": {"a": "b"}, "resources": {"limits": {"memory": "1Gi"}}, "tolerations": [{}],
                "affinity": {"nodeAffinity": {}}, "securityContext": {}},
        }));
        let text = Settings::of(&wanted.spec, release.clone()).text();
        let mut other = cluster(serde_json::json!({}));
        other.status = Some(EtcdClusterStatus { last_settings: Some(text), ..EtcdClusterStatus::default() });
        let noted = Settings::noted(&other).expect("they can be read");
        let template =
            |cluster: &EtcdCluster, release: &Release| Common { cluster, release, tls: None }.template();
        assert_eq!(template(&noted.applied(&other), &noted.release), template(&wanted, &release));
    }

    /// Data from a time with authentication would lock clients out of a cluster that no longer has it.
    #[test]
    fn a_promoted_member_follows_the_current_auth_setting() {
        let release = Release { program: Program::Retcd, version: "3.7".to_owned(), image: "i".to_owned() };
        let pod = |spec, run, had_users| {
            let own = Own { run, had_users, ..Own::voter("demo-2") };
            Common { cluster: &cluster(spec), release: &release, tls: None }.pod(&own).spec.expect("a pod")
        };
        let before =
            pod(serde_json::json!({}), Run::Alone, true).init_containers.expect("something comes first");
        assert_eq!(before[0].args.as_ref().expect("a command")[..2], ["auth", "disable"]);
        assert!(pod(serde_json::json!({"auth": {}}), Run::Alone, true).init_containers.is_none());
        assert!(pod(serde_json::json!({}), Run::Member, true).init_containers.is_none());
        // Users that were created with etcdctl are kept.
        assert!(pod(serde_json::json!({}), Run::Alone, false).init_containers.is_none());
    }

    fn member_pod(spec: serde_json::Value) -> serde_json::Value {
        let release = Release { program: Program::Retcd, version: "3.7".to_owned(), image: "i".to_owned() };
        let own = Own::voter("demo-2");
        serde_json::json!(Common { cluster: &cluster(spec), release: &release, tls: None }.pod(&own))
    }

    #[test]
    fn members_stay_spread_unless_the_user_says_how_to_spread_them() {
        use serde_json::json;
        for (pod, is_default) in [
            (json!({}), true),
            (json!({"affinity": {"nodeAffinity": {}}}), true),
            (json!({"affinity": {"podAffinity": {}}}), true),
            (json!({"affinity": {"podAntiAffinity": {}}}), false),
            (json!({"affinity": {}}), false),
        ] {
            let affinity = member_pod(json!({"pod": pod}))["spec"]["affinity"].clone();
            assert_eq!(affinity.to_string().contains("kubernetes.io/hostname"), is_default, "{pod}");
            assert_eq!(affinity["nodeAffinity"], pod["affinity"]["nodeAffinity"]);
        }
    }

    #[test]
    fn added_variables_and_volumes_do_not_keep_a_member_from_starting() {
        use serde_json::json;
        let from_secret = json!({"secretKeyRef": {"name": "gone", "key": "k"}});
        let pod = member_pod(json!({"backup": {"url": "s3://b/p", "secret": "keys"}, "pod": {
            "env": [{"name": "AWS_REGION", "value": "eu-west-1"}, {"name": "HTTPS_PROXY", "valueFrom": from_secret}],
            "volumes": [
                {"name": "one", "secret": {"secretName": "gone"}},
                {"name": "two", "projected": {"sources": [{"configMap": {"name": "gone"}}]}},
                {"name": "three", "configMap": {"name": "needed", "optional": false}},
            ],
            "volumeMounts": [{"name": "one", "mountPath": "/etc/one", "readOnly": true}],
        }}));
        let (container, volumes) = (&pod["spec"]["containers"][0], &pod["spec"]["volumes"]);
        let named = |name: &str| {
            let env = container["env"].as_array().expect("variables").iter();
            env.filter(|variable| variable["name"] == name).cloned().collect::<Vec<_>>()
        };
        assert_eq!(named("AWS_REGION"), [json!({"name": "AWS_REGION", "value": "eu-west-1"})]);
        assert_eq!(named("HTTPS_PROXY")[0]["valueFrom"]["secretKeyRef"]["optional"], true);
        assert_eq!(volumes[1]["secret"]["optional"], true);
        assert_eq!(volumes[2]["projected"]["sources"][0]["configMap"]["optional"], true);
        assert_eq!(volumes[3]["configMap"]["optional"], false);
        assert_eq!(container["volumeMounts"][1]["mountPath"], "/etc/one");
    }

    #[test]
    fn the_template_changes_only_with_settings_that_need_a_restart() {
        let release = Release { program: Program::Retcd, version: "3.7".to_owned(), image: "i".to_owned() };
        let mut cluster = cluster(serde_json::json!({}));
        let template = |cluster: &EtcdCluster, trust| {
            let tls = cluster.spec.tls.is_some().then_some(("s", trust));
            Common { cluster, release: &release, tls }.template()
        };
        let before = template(&cluster, "");
        cluster.spec.size = 5;
        assert_eq!(template(&cluster, ""), before);
        cluster.spec.flags.insert("log-level".to_owned(), "debug".to_owned());
        let flagged = template(&cluster, "");
        assert_ne!(flagged, before);
        cluster.spec.tls = Some(Tls::default());
        assert_ne!(template(&cluster, "one"), template(&cluster, "two"));
    }
}

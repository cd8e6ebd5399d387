//! The temporary pod in which `kubectl etcd history` and `kubectl etcd undo` run etcdctl, and the PVC for their snapshots.
//!
//! Neither has an owner or the cluster's labels. So the operator ignores them, no Service or budget of the cluster selects the
//! pod, and the snapshots outlive both the pod and the cluster.

use k8s_openapi::api::core::v1::{
    Container, EnvVar, EnvVarSource, PersistentVolumeClaim, Pod, PodSpec, SecretKeySelector, VolumeMount,
};
use kube::ResourceExt as _;
use kube::api::ObjectMeta;

use super::credentials::IDENTITY;
use super::extended;
use super::job::{IDENTITY_DIR, SCRATCH_DIR, job_spec};
use super::pod::{TLS_DIR, claim, container, mount, resources, secret_volume};
use super::volume::{claim_spec, extra_metadata};
use crate::api::{EtcdCluster, names};

pub const CONTAINER: &str = "etcdctl";
/// Ends a pod that a killed plugin has left behind.
const LIFETIME_SECONDS: i64 = 6 * 3600;
/// The image has no `sleep`. Nothing is ever written to the container's stdin.
const IDLE: &str = "trap exit TERM; read -r line";

/// The names of the Secrets that etcdctl needs.
#[derive(Debug, Default, PartialEq)]
pub struct Secrets {
    pub certificate: Option<String>,
    pub root_password: Option<String>,
    /// The private key of an encrypted archive. Members pass the archive on, so its other credentials are not needed.
    pub identity: Option<String>,
}

impl Secrets {
    /// Returns the flag for the one setting that etcdctl does not read from the environment.
    pub fn identity_flag(&self) -> Option<String> {
        self.identity.as_ref().map(|_| format!("--identity={IDENTITY_DIR}/{IDENTITY}"))
    }
}

pub fn volume(cluster: &EtcdCluster) -> PersistentVolumeClaim {
    PersistentVolumeClaim {
        metadata: extended(metadata(cluster), extra_metadata(cluster)),
        spec: Some(claim_spec(&cluster.spec.storage)),
        status: None,
    }
}

/// Returns a pod that only waits. etcdctl runs through `kubectl exec`, so that no key or value reaches the pod's log.
pub fn pod(cluster: &EtcdCluster, image: &str, members: &[String], secrets: &Secrets) -> Pod {
    let mut volumes = vec![claim(&names::undo(&cluster.name_any()))];
    let mut mounts = vec![mount("data", SCRATCH_DIR)];
    for (name, secret, keys, path) in [
        ("tls", &secrets.certificate, &["tls.crt", "tls.key", "ca.crt"][..], TLS_DIR),
        (IDENTITY, &secrets.identity, &[IDENTITY], IDENTITY_DIR),
    ] {
        let Some(secret) = secret else { continue };
        volumes.push(secret_volume(name, secret, keys));
        mounts.push(VolumeMount { read_only: Some(true), ..mount(name, path) });
    }

    let container = Container {
        name: CONTAINER.to_owned(),
        image: Some(image.to_owned()),
        command: Some(["/bin/sh", "-c", IDLE].map(str::to_owned).into()),
        stdin: Some(true),
        env: Some(variables(cluster, members, secrets)),
        resources: resources(cluster),
        volume_mounts: Some(mounts),
        ..container()
    };
    let spec = PodSpec {
        containers: vec![container],
        volumes: Some(volumes),
        restart_policy: Some("Never".to_owned()),
        active_deadline_seconds: Some(LIFETIME_SECONDS),
        termination_grace_period_seconds: Some(2),
        automount_service_account_token: Some(false),
        ..job_spec(cluster)
    };

    let mut pod = Pod { metadata: metadata(cluster), spec: Some(spec), status: None };
    // The members' required anti-affinity exempts this role.
    pod.labels_mut().insert(names::ROLE.to_owned(), "job".to_owned());
    pod.metadata.annotations = cluster.spec.pod.as_ref().map(|settings| settings.annotations.clone());
    pod
}

fn metadata(cluster: &EtcdCluster) -> ObjectMeta {
    ObjectMeta {
        name: Some(names::undo(&cluster.name_any())),
        namespace: cluster.namespace(),
        labels: Some([(names::UNDO.to_owned(), cluster.name_any())].into()),
        ..ObjectMeta::default()
    }
}

fn variables(cluster: &EtcdCluster, members: &[String], secrets: &Secrets) -> Vec<EnvVar> {
    let plain =
        |name: &str, value: String| EnvVar { name: name.to_owned(), value: Some(value), value_from: None };

    let scheme = if secrets.certificate.is_some() { "https" } else { "http" };
    let (name, namespace) = (cluster.name_any(), cluster.namespace().unwrap_or_default());
    let url = |member: &String| {
        format!("{scheme}://{}:{}", names::host(&name, &namespace, member), names::CLIENT_PORT)
    };
    let mut variables = vec![
        plain("TMPDIR", SCRATCH_DIR.to_owned()),
        plain("ETCDCTL_ENDPOINTS", Vec::from_iter(members.iter().map(url)).join(",")),
    ];

    if secrets.certificate.is_some() {
        let files = [("ETCDCTL_CACERT", "ca.crt"), ("ETCDCTL_CERT", "tls.crt"), ("ETCDCTL_KEY", "tls.key")];
        variables.extend(files.map(|(name, file)| plain(name, format!("{TLS_DIR}/{file}"))));
    }
    if let Some(secret) = &secrets.root_password {
        let key = SecretKeySelector { name: secret.clone(), key: "password".to_owned(), optional: None };
        let source = EnvVarSource { secret_key_ref: Some(key), ..EnvVarSource::default() };
        variables.push(plain("ETCDCTL_USER", "root".to_owned()));
        variables.push(EnvVar { name: "ETCDCTL_PASSWORD".to_owned(), value: None, value_from: Some(source) });
    }
    variables
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn cluster() -> EtcdCluster {
        let apart = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": []}});
        let pod = json!({"labels": {"app": "etcd"}, "affinity": apart, "tolerations": [{"key": "etcd"}]});
        let metadata = json!({"name": "demo", "namespace": "shop", "uid": "1"});
        serde_json::from_value(json!({"metadata": metadata, "spec": {"pod": pod}})).unwrap()
    }

    #[test]
    fn nothing_that_selects_or_owns_members_applies() {
        let pod = json!(pod(&cluster(), "retcd:1", &[], &Secrets::default()));
        let volume = json!(volume(&cluster()));

        assert_eq!(pod["metadata"]["labels"], json!({"retcd.io/undo": "demo", "retcd.io/role": "job"}));
        assert_eq!(volume["metadata"]["labels"], json!({"retcd.io/undo": "demo"}));
        assert!([&pod, &volume].iter().all(|object| object["metadata"]["ownerReferences"].is_null()));
        assert_eq!(pod["spec"]["affinity"], json!({}));
        assert_eq!(pod["spec"]["tolerations"], json!([{"key": "etcd"}]));
    }

    #[test]
    fn the_archives_secret_contributes_only_its_private_key() {
        let secrets = Secrets { identity: Some("bucket-keys".to_owned()), ..Secrets::default() };
        let spec = json!(pod(&cluster(), "retcd:1", &[], &secrets).spec);

        assert_eq!(spec.to_string().matches("bucket-keys").count(), 1);
        assert_eq!(spec["volumes"][1]["secret"]["items"], json!([{"key": "identity", "path": "identity"}]));

        let directory = spec["containers"][0]["volumeMounts"][1]["mountPath"].as_str().unwrap();
        assert_eq!(secrets.identity_flag(), Some(format!("--identity={directory}/identity")));
    }
}

//! Pods that run to completion: one restores an archive onto a volume, the other verifies an archive.

use k8s_openapi::api::core::v1::{
    Container, EnvVar, EnvVarSource, EphemeralVolumeSource, PersistentVolumeClaimTemplate, Pod, PodSpec,
    SecretKeySelector, Volume, VolumeMount,
};
use kube::ResourceExt as _;
use kube::api::ObjectMeta;
use serde::Serialize;

use super::credentials::{self, IDENTITY};
use super::pod::{
    DATA_DIR, VOLUME_DIR, claim, container, mount, pod_metadata, pod_spec, resources, secret_volume, verbatim,
};
use super::volume::{claim_spec, extra_metadata};
use super::{extended, extras, fingerprint};
use crate::api::{EtcdCluster, EtcdMember, Program, Restore, names};
use crate::plan::BIRTH;
use crate::plan::versions::Images;

pub(super) const SCRATCH_DIR: &str = "/scratch";
pub(super) const IDENTITY_DIR: &str = "/etc/etcd/identity";
/// The environment variable that makes a restore fail if the archive has a gap. Without it, the restore would return an
/// older state than the requested one.
const REFUSE_GAPS: &str = "ETCDUTL_REFUSE_GAPS";
/// Covers the revisions that a cluster has created while the operator could not observe it.
const UNSEEN_REVISIONS: i64 = 1_000_000_000;

/// An archive URL and the Secret with its credentials.
#[derive(Clone, Copy)]
pub struct Archive<'a> {
    pub url: &'a str,
    pub secret: Option<&'a str>,
    /// Whether the Secret has a key for decrypting the archive.
    pub has_identity: bool,
}

impl<'a> Archive<'a> {
    /// The archive of a restore; `None` if neither the restore nor the backup names one.
    pub fn of(cluster: &'a EtcdCluster, restore: Option<&'a Restore>) -> Option<Self> {
        let backup = cluster.spec.backup.as_ref();
        let url =
            restore.and_then(|restore| restore.url.as_deref()).or(backup.map(|backup| backup.url.as_str()))?;
        let secret = restore
            .and_then(|restore| restore.secret.as_deref())
            .or(backup.and_then(|backup| backup.secret.as_deref()));
        Some(Self { url, secret, has_identity: false })
    }
}

/// Returns whether a restore reads the cluster's own archive, by default or by its URL.
pub(crate) fn is_own_archive(cluster: &EtcdCluster, restore: &Restore) -> bool {
    restore.url.is_none() || restore.url.as_ref() == cluster.spec.backup.as_ref().map(|backup| &backup.url)
}

/// Returns whether a restore asks for the newest state of the cluster's own archive.
pub(crate) fn is_own_newest_state(cluster: &EtcdCluster, restore: &Restore) -> bool {
    let has_target = restore.line.is_some()
        || restore.to_revision.is_some()
        || restore.to_time.is_some()
        || restore.to_mark.is_some();
    is_own_archive(cluster, restore) && !has_target
}

/// The container image that provides `etcdutl`. This struct is serialized into the fingerprint of the restore pod, so
/// renaming a field changes that fingerprint.
#[derive(Clone, Copy, Serialize)]
pub struct Tools<'a> {
    pub image: &'a str,
    /// Whether `etcdutl` is an older release that accepts a new password only as an argument.
    pub are_old: bool,
}

impl<'a> Tools<'a> {
    pub fn of(cluster: &'a EtcdCluster, images: &'a Images, are_old: bool) -> Self {
        let own = cluster.spec.image.as_deref().filter(|_| cluster.spec.program == Program::Retcd);
        Self { image: own.unwrap_or(&images.retcd), are_old }
    }
}

/// Returns a fingerprint of all settings that can affect whether a restore succeeds.
pub fn template(cluster: &EtcdCluster, restore: &Restore, tools: Tools<'_>) -> String {
    let archive = Archive::of(cluster, Some(restore)).map(|archive| (archive.url, archive.secret));
    let parts = (restore, archive, tools, &cluster.spec.pod, &cluster.spec.auth);
    fingerprint(&[&serde_json::to_vec(&parts).unwrap_or_default()])
}

/// Returns the pod that restores the data directory of a single-member cluster. `had_users` says whether the user has
/// disabled authentication by removing `spec.auth`, so that the restored data must not enable it again.
pub fn restore(
    cluster: &EtcdCluster,
    member: &EtcdMember,
    restore: &Restore,
    archive: Archive<'_>,
    tools: Tools<'_>,
    had_users: bool,
) -> Pod {
    let (name, namespace) = (cluster.name_any(), cluster.namespace().unwrap_or_default());
    let (member, record) = (member.name_any(), &member.spec);
    let directory = format!("{VOLUME_DIR}/{}", record.directory.as_deref().unwrap_or(DATA_DIR));
    let url = names::peer_url(&name, &namespace, &member, cluster.spec.tls.is_some());
    let mut args = vec![
        format!("--data-dir={directory}"),
        format!("--name={member}"),
        format!("--initial-cluster={member}={url}"),
        format!("--initial-advertise-peer-urls={url}"),
        // Gives the restored cluster a cluster ID that differs from all earlier ones.
        format!("--initial-cluster-token={}-{}", cluster.uid().unwrap_or_default(), record.epoch),
        // With JSON output, a failed restore reports whether the error is permanent, and whether the archive is empty.
        "--write-out=json".to_owned(),
    ];
    args.extend(revision_flags(cluster, restore));
    args.extend(restore.line.map(|line| format!("--line={line}")));
    args.extend(restore.to_revision.map(|revision| format!("--to-revision={revision}")));
    args.extend(restore.to_time.as_ref().map(|time| format!("--to-time={}", verbatim(time))));
    args.extend(restore.to_mark.as_ref().map(|mark| format!("--to-mark={}", verbatim(mark))));
    let volume = (claim(&member), VOLUME_DIR);
    let mut pod = job(cluster, &member, archive, tools.image, ("restore", args), volume);
    let annotations = pod.metadata.annotations.get_or_insert_default();
    annotations.insert(names::RUN.to_owned(), "restore".to_owned());
    annotations.insert(names::TEMPLATE.to_owned(), template(cluster, restore, tools));
    let spec = pod.spec.get_or_insert_default();
    // Make the restore fail at a gap in the archive, because a warning in the pod's log would go unnoticed. The option
    // is passed as an environment variable because older images would reject an unknown flag.
    let refuse_gaps =
        EnvVar { name: REFUSE_GAPS.to_owned(), value: Some("true".to_owned()), value_from: None };
    for container in &mut spec.containers {
        container.env.get_or_insert_default().push(refuse_gaps.clone());
    }

    let mut last = password(cluster, &directory, tools);
    if cluster.spec.auth.is_none() && !had_users {
        // Authentication stays as it is in the data, but a pod needs a container after its init container.
        last.args = Some(vec!["version".to_owned()]);
    }
    spec.init_containers = Some(std::mem::replace(&mut spec.containers, vec![last]));

    // When restoring an existing cluster, the kubelet must not restart a failed restore. If a later attempt succeeded,
    // it would roll back the writes that the cluster has acknowledged in the meantime. The operator's planner decides
    // whether to retry.
    if record.restore.as_deref() != Some(BIRTH) {
        spec.restart_policy = Some("Never".to_owned());
    }
    spec.hostname = Some(member);
    spec.subdomain = Some(names::peers(&name));
    pod
}

/// Returns the flags that raise the revision and mark older ones as compacted, so that clients re-list.
fn revision_flags(cluster: &EtcdCluster, restore: &Restore) -> Vec<String> {
    let status = cluster.status.clone().unwrap_or_default();
    let is_backed_up =
        status.conditions.iter().any(|condition| condition.type_ == "BackedUp" && condition.status == "True");

    // `--kubernetes` raises the revision above those in the archive. That is enough if the archive is the cluster's own
    // and up to date, and it is all that can be done if the operator has recorded no revision.
    let archive_has_all_revisions = is_backed_up && restore.url.is_none();
    if archive_has_all_revisions || status.revision_ceiling.is_none() {
        return vec!["--kubernetes".to_owned()];
    }
    vec![format!("--bump-revision={}", revision_bump(cluster)), "--mark-compacted".to_owned()]
}

/// Returns the amount that raises any revision above all that the cluster's clients have seen.
pub(super) fn revision_bump(cluster: &EtcdCluster) -> i64 {
    let ceiling = cluster.status.as_ref().and_then(|status| status.revision_ceiling);
    ceiling.unwrap_or(0).saturating_add(UNSEEN_REVISIONS)
}

/// Returns a fingerprint of the archive and target that a pod restores, or `None` if it has no restore container.
pub fn order(pod: &Pod) -> Option<String> {
    let before =
        pod.spec.as_ref()?.init_containers.iter().flatten().find(|before| before.name == "restore")?;
    Some(fingerprint(&[&serde_json::to_vec(&before.args).unwrap_or_default()]))
}

/// Returns the container that resets the password of root, or disables authentication. Restored data contains the
/// passwords from the time of the backup, which may no longer be known. Editing them offline is safe, because only one
/// member has this data.
pub(super) fn password(cluster: &EtcdCluster, directory: &str, tools: Tools<'_>) -> Container {
    let mut words = vec!["auth", "disable", "--on-every-member"];
    let mut variables = Vec::new();
    if let Some(auth) = &cluster.spec.auth {
        words = vec!["auth", "reset-root"];
        words.extend(tools.are_old.then_some("--new-password=$(ETCDUTL_NEW_PASSWORD)"));
        let name = auth.root_secret.clone().unwrap_or_else(|| names::root_secret(&cluster.name_any()));
        let key = SecretKeySelector { name, key: "password".to_owned(), optional: None };
        let source = EnvVarSource { secret_key_ref: Some(key), ..EnvVarSource::default() };
        let name = "ETCDUTL_NEW_PASSWORD".to_owned();
        variables.push(EnvVar { name, value: None, value_from: Some(source) });
    }
    let words = words.into_iter().map(str::to_owned);
    Container {
        name: "password".to_owned(),
        image: Some(tools.image.to_owned()),
        command: Some(vec!["/usr/local/bin/etcdutl".to_owned()]),
        args: Some(words.chain([format!("--data-dir={directory}")]).collect()),
        env: Some(variables),
        resources: resources(cluster),
        volume_mounts: Some(vec![mount("data", VOLUME_DIR)]),
        ..container()
    }
}

/// Returns the pod that verifies an archive by restoring it onto a temporary volume.
pub fn proof(cluster: &EtcdCluster, name: &str, archive: Archive<'_>, image: &str) -> Pod {
    // Restore onto a temporary PVC of the same size as a member's volume, so that the verification does not fill the
    // node's ephemeral storage.
    let claim = PersistentVolumeClaimTemplate {
        metadata: Some(extended(ObjectMeta::default(), extra_metadata(cluster))),
        spec: claim_spec(&cluster.spec.storage),
    };
    let scratch = Volume {
        name: "data".to_owned(),
        ephemeral: Some(EphemeralVolumeSource { volume_claim_template: Some(claim) }),
        ..Volume::default()
    };
    let args = vec![format!("--scratch-dir={SCRATCH_DIR}")];
    job(cluster, name, archive, image, ("verify", args), (scratch, SCRATCH_DIR))
}

fn job(
    cluster: &EtcdCluster,
    name: &str,
    archive: Archive<'_>,
    image: &str,
    (command, args): (&str, Vec<String>),
    (volume, path): (Volume, &str),
) -> Pod {
    let mut words = vec!["backup".to_owned(), command.to_owned(), verbatim(archive.url)];
    words.extend(args);
    let (mut volumes, mut mounts) = (vec![volume], vec![mount("data", path)]);
    if let Some(secret) = archive.secret.filter(|_| archive.has_identity) {
        words.push(format!("--identity={IDENTITY_DIR}/{IDENTITY}"));
        volumes.push(secret_volume(IDENTITY, secret, &[IDENTITY]));
        mounts.push(VolumeMount { read_only: Some(true), ..mount(IDENTITY, IDENTITY_DIR) });
    }
    volumes.extend(extras::volumes(cluster));
    let container = Container {
        name: command.to_owned(),
        image: Some(image.to_owned()),
        command: Some(vec!["/usr/local/bin/etcdutl".to_owned()]),
        args: Some(words),
        env: Some(credentials::variables(archive.secret)),
        resources: resources(cluster),
        volume_mounts: Some(mounts),
        ..container()
    };
    let metadata = pod_metadata(cluster, name, "job");
    let spec = PodSpec {
        containers: vec![extras::extend(cluster, container)],
        volumes: Some(volumes),
        restart_policy: Some("OnFailure".to_owned()),
        ..job_spec(cluster)
    };
    Pod { metadata, spec: Some(spec), status: None }
}

/// Returns the members' pod settings without the rules that spread them. A job must also run if each node has a member.
pub(super) fn job_spec(cluster: &EtcdCluster) -> PodSpec {
    let mut spec = PodSpec { topology_spread_constraints: None, ..pod_spec(cluster) };
    if let Some(affinity) = &mut spec.affinity {
        affinity.pod_anti_affinity = None;
    }
    spec
}

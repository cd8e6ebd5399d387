//! Checks the Secrets that hold a cluster's archive credentials, and finds the pods that must be re-created because
//! such a Secret changed.
//!
//! A container reads its environment only at startup, so new credentials need a restart. The planner is told that a pod
//! with outdated credentials has an outdated template. The pod is then replaced in a normal rolling restart.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;

use super::context::Operator;
use super::observe::{Objects, has_backups};
use super::{Failed, restore, secrets, status};
use crate::api::{EtcdCluster, Program, names};
use crate::objects::credentials::ArchiveSecret;
use crate::objects::job::Archive;
use crate::plan::report::Problem;
use crate::plan::{self, PodState, Run};

/// The smallest cluster that keeps its quorum while a member restarts.
const SMALLEST_TOLERANT_SIZE: i32 = 3;

/// The archive Secrets of a cluster, as read during one reconcile.
pub struct Credentials {
    /// Used by the members, for `spec.backup`.
    pub backup: Option<ArchiveSecret>,
    /// Used by the pod of the current restore.
    pub restore: Option<ArchiveSecret>,
}

impl Credentials {
    pub async fn read(
        operator: &Operator,
        cluster: &EtcdCluster,
        objects: &Objects,
        epoch: i32,
    ) -> Result<Self, Failed> {
        // Read the backup credentials only if the members run retcd. Upstream etcd has no continuous backup and does
        // not need them.
        let release = cluster.status.as_ref().and_then(|status| status.release.as_ref());
        let is_retcd = release.is_none_or(|release| release.program == Program::Retcd);
        let backup = Archive::of(cluster, None).filter(|_| has_backups(cluster) && is_retcd);
        let point = restore::point(cluster, objects, epoch);
        let restore = point.as_ref().and_then(|point| Archive::of(cluster, Some(point)));
        Ok(Self {
            backup: read(operator, cluster, backup, false).await?,
            restore: read(operator, cluster, restore, true).await?,
        })
    }

    pub fn problems(&self) -> Vec<Problem> {
        let mut problems: Vec<_> = self.backup.iter().chain(&self.restore).filter_map(problem).collect();
        problems.dedup();
        problems
    }

    /// Whether `pod` should be re-created to get the Secret's current contents. `seen` describes the same pod.
    pub fn are_outdated_in(&self, cluster: &EtcdCluster, pod: &Pod, seen: &plan::Pod) -> bool {
        let secret = if seen.run == Run::Restore { &self.restore } else { &self.backup };
        let Some(secret) = secret.as_ref().filter(|_| seen.run != Run::Raise) else { return false };
        // A restore that has succeeded needs no credentials any more.
        if seen.run == Run::Restore && matches!(seen.state, PodState::Ended { trouble: None, .. }) {
            return false;
        }

        let made_with = pod.annotations().get(names::CREDENTIALS);
        if made_with == Some(&secret.fingerprint) {
            return false;
        }
        if matches!(seen.state, PodState::Down(Some(_))) {
            return true;
        }
        // Do not restart the pod if the Secret is missing or invalid. The running member may still have working
        // credentials, which it would lose in a restart.
        if problem(secret).is_some() {
            return false;
        }
        // A failing backup always justifies the restart. Otherwise skip the restart in two cases. The first is a
        // cluster of one or two members, which a restart makes unavailable. The second is a pod from an older operator:
        // it has no fingerprint of its credentials, so they may well be current.
        let is_failing = status::reason(cluster, "BackedUp") == Some("Failing");
        is_failing || (made_with.is_some() && cluster.spec.size >= SMALLEST_TOLERANT_SIZE)
    }
}

/// Reads the Secret of an archive. Returns `None` if no Secret is configured. `decrypts` says whether the pod needs the
/// key for decrypting the archive.
pub async fn read(
    operator: &Operator,
    cluster: &EtcdCluster,
    archive: Option<Archive<'_>>,
    decrypts: bool,
) -> Result<Option<ArchiveSecret>, Failed> {
    let Some(name) = archive.and_then(|archive| archive.secret) else { return Ok(None) };
    Ok(Some(match secrets::read_with_uid(operator, cluster, name).await? {
        Some((uid, contents)) => ArchiveSecret::new(name, &uid, &contents, decrypts),
        None => ArchiveSecret::missing(name),
    }))
}

pub fn problem(secret: &ArchiveSecret) -> Option<Problem> {
    let name = &secret.name;
    if !secret.exists {
        let message = format!(
            "The Secret {name} with the object storage credentials does not exist. Restores fail, and members stop uploading \
             backups when they restart. Next: create the Secret, or correct its name"
        );
        return Some(Problem { reason: "SecretMissing", message });
    }
    let message = format!(
        "{} in the Secret {name} cannot be an environment variable: it is not UTF-8 text, or is too long. Next: correct the value",
        secret.unusable.first()?
    );
    Some(Problem { reason: "SecretInvalid", message })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::tests::{condition, reconcile_once, secret, server};
    use super::*;
    use crate::plan::{PodFailure, PodFailureKind};

    fn keys(uid: &str, contents: &[(&str, &str)]) -> ArchiveSecret {
        let contents = contents.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        ArchiveSecret::new("keys", uid, &contents.collect(), false)
    }

    #[test]
    fn a_changed_secret_restarts_members_only_where_that_is_safe_or_needed() {
        let old = keys("1", &[("AWS_SECRET_ACCESS_KEY", "old")]);
        let restarts = |now: &ArchiveSecret, size: i32, backup: &str, state: &PodState| {
            let condition = json!({"type": "BackedUp", "status": "False", "reason": backup, "message": "",
                "lastTransitionTime": "2026-12-20T10:00:00Z"});
            let cluster =
                json!({"metadata": {}, "spec": {"size": size}, "status": {"conditions": [condition]}});
            let mut pod = Pod::default();
            old.apply(&mut pod, "s3://b/p");
            let (uid, template, state) = (String::new(), String::new(), state.clone());
            let seen = plan::Pod {
                uid,
                run: Run::Member,
                template,
                voter: true,
                state,
                is_cut_off: false,
                node: None,
                age: std::time::Duration::ZERO,
                ready_for: std::time::Duration::ZERO,
                was_oom_killed: false,
                settings: None,
                rejection: None,
            };
            let credentials = Credentials { backup: Some(now.clone()), restore: None };
            credentials.are_outdated_in(&serde_json::from_value(cluster).expect("a cluster"), &pod, &seen)
        };
        let running = PodState::Running { ready: true };
        let down = PodState::Down(Some(PodFailure { kind: PodFailureKind::Crash, text: String::new() }));
        for changed in [
            keys("1", &[("AWS_SECRET_ACCESS_KEY", "new")]),
            keys("1", &[("AWS_SECRET_ACCESS_KEY", "old"), ("ca.crt", "ca")]),
            keys("2", &[("AWS_SECRET_ACCESS_KEY", "old")]),
        ] {
            assert!(restarts(&changed, 3, "Continuous", &running));
            assert!(
                !restarts(&changed, 1, "Continuous", &running) && !restarts(&changed, 2, "Unknown", &running)
            );
            assert!(restarts(&changed, 1, "Failing", &running));
        }
        let unrelated = keys("1", &[("AWS_SECRET_ACCESS_KEY", "old"), ("identity", "i"), ("note", "n")]);
        assert!(!restarts(&unrelated, 3, "Failing", &running) && !restarts(&unrelated, 3, "Failing", &down));
        for useless in [ArchiveSecret::missing("keys"), keys("1", &[("AWS_SECRET_ACCESS_KEY", "k\0e\0y\0")])]
        {
            assert!(!restarts(&useless, 3, "Failing", &running));
            assert!(restarts(&useless, 3, "Failing", &down));
        }
    }

    /// The places where a pod refers to the Secret `keys`.
    fn references(value: &Value) -> Vec<&Value> {
        match value {
            Value::Object(_) if value["name"] == "keys" || value["secretName"] == "keys" => vec![value],
            Value::Object(fields) => fields.values().flat_map(references).collect(),
            Value::Array(items) => items.iter().flat_map(references).collect(),
            _ => Vec::new(),
        }
    }

    #[tokio::test]
    async fn a_missing_secret_is_reported_and_keeps_no_member_from_starting() {
        for url in ["s3://b/p", "gs://b/p", "az://c/p"] {
            let server = server(json!({"backup": {"url": url, "secret": "keys"}}));
            assert!(reconcile_once(&server).await);
            for kind in ["Degraded", "BackedUp"] {
                let (reason, message) = condition(&server, kind);
                assert!(reason == "SecretMissing" && message.contains("Secret keys"), "{reason}: {message}");
            }
            let all = [("GOOGLE_APPLICATION_CREDENTIALS", "{}"), ("ca.crt", "ca"), ("AZURE_CLIENT_ID", "id")];
            server.put("secrets", secret("keys", &all));
            server.remove("pods", "demo-1");
            assert!(reconcile_once(&server).await);
            assert_eq!(condition(&server, "Degraded").0, "Healthy");
            let pod = &server.all("pods")["demo-1"];
            assert_eq!(references(pod).len(), 9, "{pod}");
            assert!(references(pod).iter().all(|reference| reference["optional"] == true), "{pod}");
        }
    }

    #[tokio::test]
    async fn a_value_that_no_container_can_start_with_is_reported_and_left_out() {
        for value in ["k\0e\0y\0".to_owned(), "\u{fffd}key".to_owned(), "k".repeat(200_000)] {
            let server = server(json!({"backup": {"url": "s3://b/p", "secret": "keys"}}));
            server.put("secrets", secret("keys", &[("AWS_ACCESS_KEY_ID", &value)]));
            assert!(reconcile_once(&server).await);
            assert_eq!(condition(&server, "Degraded").0, "SecretInvalid");
            assert!(!server.all("pods")["demo-1"].to_string().contains("AWS_ACCESS_KEY_ID"));
        }
    }

    #[tokio::test]
    async fn members_and_restores_trust_the_ca_of_the_secret() {
        for (url, expected) in [
            ("s3://b/p", "s3://b/p?ca-file=/etc/etcd/archive/ca.crt\""),
            ("az://c/p?endpoint=https://h", "az://c/p?endpoint=https://h&ca-file=/etc/etcd/archive/ca.crt\""),
            ("s3://b/p?ca-file=/own.crt", "s3://b/p?ca-file=/own.crt\""),
        ] {
            for restore in [Value::Null, json!({})] {
                let server = server(json!({"backup": {"url": url, "secret": "keys"}, "restore": restore}));
                server.put("secrets", secret("keys", &[("ca.crt", "ca"), ("identity", "private")]));
                assert!(reconcile_once(&server).await);
                let pod = server.all("pods")["demo-1"].to_string();
                assert!(
                    pod.contains(expected) && pod.contains(r#""mountPath":"/etc/etcd/archive""#),
                    "{pod}"
                );
                assert_eq!(pod.contains("identity"), !restore.is_null(), "{pod}");
                // Workload identity is used only if no key file is named.
                assert!(!pod.contains("GOOGLE"), "{pod}");
            }
        }
    }
}

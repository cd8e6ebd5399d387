//! Creates and deletes the temporary pod and its PVC.
//!
//! Invariants:
//! - The pod has a fixed name and is never shared, so it is the lock for the PVC.
//! - The PVC is deleted only if it is known to hold no snapshot. A snapshot may be the only copy of deleted keys.

use std::time::Duration;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::api::{DeleteParams, Preconditions};
use kube::{Api, Resource, ResourceExt as _};
use tokio::time::{Instant, sleep, timeout};

use super::sizes;
use crate::api::names;
use crate::kubectl::Session;

const START_TIMEOUT: Duration = Duration::from_secs(300);
const DELETION_TIMEOUT: Duration = Duration::from_secs(60);
/// Every pod briefly waits for its volume, so the reason for a wait is shown only after this long.
const QUIET: Duration = Duration::from_secs(15);
const INTERVAL: Duration = Duration::from_millis(250);

pub struct Workspace<'a> {
    session: &'a Session,
    pod: Pod,
    volume: Option<PersistentVolumeClaim>,
    /// The snapshots in the PVC, or `None` if they are unknown.
    pub snapshots: Option<Vec<String>>,
}

/// Removes the pod of an earlier command if it has ended. Fails if it may be in use.
pub async fn wait_for_turn(session: &Session, cluster: &str) -> anyhow::Result<()> {
    let name = names::undo(cluster);
    let Some(pod) = pods(session).get_opt(&name).await? else { return Ok(()) };
    require_created_by_undo(&pod)?;

    anyhow::ensure!(
        has_ended(&pod) || pod.metadata.deletion_timestamp.is_some(),
        "another history or undo of {cluster} is running, or was killed. To end it, run `kubectl delete pod {name} {}`. \
         Its snapshots are kept",
        session.shell_flags()
    );
    delete_pod(session, &pod).await
}

impl<'a> Workspace<'a> {
    /// Creates the pod. The caller must [`close`](Self::close) the result.
    pub async fn create(session: &'a Session, pod: &Pod) -> anyhow::Result<Self> {
        let pod = sizes::create(&pods(session), "temporary pod", sizes::pods(pod)).await?;
        Ok(Self { session, pod, volume: None, snapshots: None })
    }

    /// Provides the PVC, and waits until the pod runs.
    pub async fn start(&mut self, volume: &PersistentVolumeClaim) -> anyhow::Result<()> {
        let name = self.pod.name_any();
        eprintln!("Starting the temporary pod {name}.");

        let started = async {
            self.provide(volume).await?;
            self.wait_until_running().await
        };
        timeout(START_TIMEOUT, started).await.unwrap_or_else(|_| {
            anyhow::bail!(
                "the pod {name} has not started: see `kubectl get events --field-selector involvedObject.name={name} {}`",
                self.session.shell_flags()
            )
        })
    }

    async fn provide(&mut self, wanted: &PersistentVolumeClaim) -> anyhow::Result<()> {
        let volumes = volumes(self.session);

        while let Some(earlier) = volumes.get_opt(&wanted.name_any()).await? {
            require_created_by_undo(&earlier)?;
            if earlier.metadata.deletion_timestamp.is_none() {
                // A PVC that was never bound holds nothing.
                let is_unused = earlier.spec.as_ref().is_some_and(|spec| spec.volume_name.is_none());
                self.snapshots = is_unused.then(Vec::new);
                self.volume = Some(earlier);
                return Ok(());
            }
            sleep(INTERVAL).await;
        }

        self.volume = Some(sizes::create(&volumes, "PVC for snapshots", sizes::volumes(wanted)).await?);
        self.snapshots = Some(Vec::new());
        Ok(())
    }

    async fn wait_until_running(&self) -> anyhow::Result<()> {
        let (name, begun) = (self.pod.name_any(), Instant::now());
        let mut said = String::new();

        loop {
            let pod = self.own_pod().await?.ok_or_else(|| anyhow::anyhow!("the pod {name} was deleted"))?;
            if phase(&pod) == Some("Running") {
                return Ok(());
            }

            let obstacle = obstacle(&pod).unwrap_or_else(|| "starting".to_owned());
            anyhow::ensure!(!has_ended(&pod), "the pod {name} has stopped: {obstacle}");
            if begun.elapsed() > QUIET && obstacle != said {
                eprintln!("{name}: {obstacle}");
                said = obstacle;
            }
            sleep(INTERVAL).await;
        }
    }

    async fn own_pod(&self) -> Result<Option<Pod>, kube::Error> {
        let pod = pods(self.session).get_opt(&self.pod.name_any()).await?;
        Ok(pod.filter(|pod| pod.uid() == self.pod.uid()))
    }

    /// Deletes the pod, and says what remains. It prints only afterwards, because the terminal may be gone.
    pub async fn close(self) {
        let (name, flags) = (self.pod.name_any(), self.session.shell_flags());
        let is_volume_gone = matches!(timeout(DELETION_TIMEOUT, self.release_volume()).await, Ok(Ok(true)));

        if delete_pod(self.session, &self.pod).await.is_err() {
            eprintln!("Warning: the temporary pod may still run. Run: kubectl delete pod {name} {flags}");
        }
        if is_volume_gone {
            return;
        }

        match self.snapshots.filter(|snapshots| !snapshots.is_empty()) {
            Some(snapshots) => {
                eprintln!("The PVC {name} is kept. Its snapshots hold all data of the cluster.");
                snapshots.iter().for_each(|path| eprintln!("  To use one again: --snapshot {path}"));
            }
            None => {
                eprintln!("The PVC {name} is kept, because it may hold snapshots of all data of the cluster.")
            }
        }
        eprintln!("  When nothing is missing any more: kubectl delete pvc {name} {flags}");
    }

    /// Deletes the PVC if it is empty. Returns whether none is left.
    async fn release_volume(&self) -> Result<bool, kube::Error> {
        let Some(volume) = &self.volume else { return Ok(true) };

        // If the pod was deleted, another command may have saved a snapshot since.
        if !self.snapshots.as_ref().is_some_and(Vec::is_empty) || self.own_pod().await?.is_none() {
            return Ok(false);
        }
        volumes(self.session).delete_opt(&volume.name_any(), &only(volume)).await?;
        Ok(true)
    }
}

/// Returns when the pod is gone, so that etcdctl writes nothing afterwards.
async fn delete_pod(session: &Session, pod: &Pod) -> anyhow::Result<()> {
    let (pods, name) = (pods(session), pod.name_any());
    let deleted = async {
        while let Some(found) = pods.get_opt(&name).await?.filter(|found| found.uid() == pod.uid()) {
            if found.metadata.deletion_timestamp.is_none() {
                pods.delete_opt(&name, &only(pod)).await?;
            }
            sleep(INTERVAL).await;
        }
        Ok(())
    };
    timeout(DELETION_TIMEOUT, deleted)
        .await
        .unwrap_or_else(|_| anyhow::bail!("the pod {name} is still terminating: check its node"))
}

fn require_created_by_undo<K: Resource<DynamicType = ()>>(object: &K) -> anyhow::Result<()> {
    anyhow::ensure!(
        object.labels().contains_key(names::UNDO),
        "this command needs the name of the {} {}, which it did not create",
        K::kind(&()),
        object.name_any()
    );
    Ok(())
}

fn phase(pod: &Pod) -> Option<&str> {
    pod.status.as_ref()?.phase.as_deref()
}

fn has_ended(pod: &Pod) -> bool {
    matches!(phase(pod), Some("Succeeded" | "Failed"))
}

/// Returns Kubernetes' reason why a pod does not run.
fn obstacle(pod: &Pod) -> Option<String> {
    let status = pod.status.as_ref()?;
    let states = status.container_statuses.iter().flatten().filter_map(|container| container.state.clone());
    let of_containers = states.filter_map(|state| match state.waiting {
        Some(waiting) => waiting.message.or(waiting.reason),
        None => state.terminated?.message,
    });
    let of_conditions = status.conditions.iter().flatten().filter_map(|condition| condition.message.clone());

    status.message.clone().into_iter().chain(of_containers).chain(of_conditions).next()
}

fn only(object: &impl Resource) -> DeleteParams {
    let preconditions = Preconditions { uid: object.meta().uid.clone(), resource_version: None };
    DeleteParams { preconditions: Some(preconditions), ..DeleteParams::default() }
}

fn pods(session: &Session) -> Api<Pod> {
    Api::namespaced(session.client.clone(), &session.namespace)
}

fn volumes(session: &Session) -> Api<PersistentVolumeClaim> {
    Api::namespaced(session.client.clone(), &session.namespace)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use super::*;
    use crate::run::mock::Server;

    const VOLUMES: &str = "persistentvolumeclaims";

    fn object(phase: &str) -> Value {
        let metadata = json!({"name": "demo-undo", "namespace": "shop", "labels": {names::UNDO: "demo"}});
        json!({"metadata": metadata, "status": {"phase": phase}})
    }

    /// Starts a workspace whose pod has this phase.
    async fn start<'a>(session: &'a Session, phase: &str) -> (Workspace<'a>, anyhow::Result<()>) {
        let pod = serde_json::from_value(object(phase)).unwrap();
        let mut workspace = Workspace::create(session, &pod).await.unwrap();
        let started = workspace.start(&serde_json::from_value(object("Bound")).unwrap()).await;
        (workspace, started)
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_volume_that_is_known_to_be_empty_is_deleted() {
        for (snapshots, is_kept) in
            [(Some(vec![]), false), (Some(vec!["1.db".to_owned()]), true), (None, true)]
        {
            let server = Arc::new(Server::default());
            let session = Session::of(&server);
            let (mut workspace, started) = start(&session, "Running").await;
            started.unwrap();

            workspace.snapshots = snapshots;
            workspace.close().await;
            assert!(server.all("pods").is_empty());
            assert_eq!(server.all(VOLUMES).len(), usize::from(is_kept));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_start_keeps_only_the_snapshots_of_earlier_commands() {
        for (phase, earlier, is_kept) in [
            ("Pending", None, false),
            ("Failed", None, false),
            ("Pending", Some(json!({})), false),
            ("Pending", Some(json!({"volumeName": "pv"})), true),
        ] {
            let server = Arc::new(Server::default());
            let session = Session::of(&server);
            if let Some(spec) = earlier {
                server.put(VOLUMES, json!({"metadata": object("")["metadata"], "spec": spec}));
            }

            let (workspace, started) = start(&session, phase).await;
            assert!(started.is_err());
            workspace.close().await;
            assert!(server.all("pods").is_empty());
            assert_eq!(server.all(VOLUMES).len(), usize::from(is_kept));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_command_whose_pod_was_replaced_deletes_nothing() {
        let server = Arc::new(Server::default());
        let session = Session::of(&server);
        let (workspace, _) = start(&session, "Running").await;
        server.remove("pods", "demo-undo");
        server.put("pods", object("Running"));

        workspace.close().await;
        assert_eq!((server.all("pods").len(), server.all(VOLUMES).len()), (1, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn an_earlier_pod_is_deleted_only_if_it_has_ended() {
        let server = Arc::new(Server::default());
        let session = Session::of(&server);
        server.put("pods", object("Running"));
        assert!(wait_for_turn(&session, "demo").await.unwrap_err().to_string().contains("is running"));

        server.change("pods", "demo-undo", &object("Failed"));
        wait_for_turn(&session, "demo").await.unwrap();
        assert!(server.all("pods").is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn objects_of_others_with_the_same_name_are_left_alone() {
        let server = Arc::new(Server::default());
        let session = Session::of(&server);
        let metadata = json!({"name": "demo-undo", "namespace": "shop"});
        server.put(VOLUMES, json!({"metadata": metadata, "spec": {}}));
        server.put("pods", json!({"metadata": metadata, "status": {"phase": "Failed"}}));

        assert!(wait_for_turn(&session, "demo").await.unwrap_err().to_string().contains("did not create"));
        assert_eq!(server.all("pods").len(), 1);

        server.remove("pods", "demo-undo");
        let (workspace, started) = start(&session, "Running").await;
        assert!(started.unwrap_err().to_string().contains("did not create"));
        workspace.close().await;
        assert_eq!(server.all(VOLUMES).len(), 1);
    }
}

//! Follows a backup or a restore until it ends, and cancels a restore when the user interrupts the command.

use std::fmt::Debug;
use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::api::{DeleteParams, ListParams};
use kube::{Api, Resource, ResourceExt as _};
use serde::de::DeserializeOwned;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

use super::{Session, print};
use crate::api::{EtcdBackup, EtcdMember, EtcdRestore, names};
use crate::run::explain;

const BACKUP_TIMEOUT: Duration = Duration::from_secs(600);
const CANCEL_TIMEOUT: Duration = Duration::from_secs(30);
const INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn backup(backups: &Api<EtcdBackup>, name: &str) -> anyhow::Result<()> {
    let end = until_end(backups, name, |backup| backup.status.unwrap_or_default().conditions);
    timeout(BACKUP_TIMEOUT, end).await.unwrap_or_else(|_| {
        anyhow::bail!(
            "{name} is not complete yet, and continues in the background: follow it with `kubectl get etcdbackup {name}`"
        )
    })
}

/// Prints the progress of a restore until it ends, and cancels it if the user interrupts the command.
///
/// There is no timeout. If the command gave up, the restore would keep running unobserved and could still roll the
/// cluster back.
pub(super) async fn restore(
    session: &Session,
    restore: &EtcdRestore,
    interrupted: impl Future<Output = ()>,
) -> anyhow::Result<()> {
    let (restores, name) = (session.restores(), restore.name_any());
    eprintln!("{name}: started. Ctrl-C cancels it");
    tokio::select! {
        end = until_end(&restores, &name, |restore| restore.status.unwrap_or_default().conditions) => return end,
        () = interrupted => {}
    }
    let cluster = &restore.spec.cluster;
    let cause = match timeout(CANCEL_TIMEOUT, cancel(session, restore)).await {
        Ok(Ok(true)) => anyhow::bail!(cancelled_text(restore)),
        Ok(Ok(false)) => anyhow::bail!(
            "too late to cancel {name}: {cluster} is switching to the restored data. The old members keep their \
             volumes: list them with `kubectl etcd members {cluster}`"
        ),
        Ok(Err(error)) => explain(&error),
        Err(_) => "timeout".to_owned(),
    };
    anyhow::bail!(
        "could not confirm that {name} is cancelled ({cause}). Run `kubectl --namespace {} delete etcdrestore {name} \
         --ignore-not-found`. Then check the result with `kubectl etcd status {cluster}`",
        session.namespace
    )
}

/// Describes a restore that was deleted before the cluster switched to its data.
fn cancelled_text(restore: &EtcdRestore) -> String {
    let name = restore.name_any();
    let cluster = &restore.spec.cluster;
    match &restore.spec.member {
        None => format!("{name} was cancelled. {cluster} is unchanged"),
        // A promotion begins with a single write, which the operator may have planned before the deletion.
        Some(member) => format!(
            "{name} was cancelled, and {member} has not been promoted so far. If the operator was just starting the \
             promotion, it still completes it: check with `kubectl etcd status {cluster}`"
        ),
    }
}

/// Returns a future that completes on Ctrl-C or SIGTERM. The signal handlers are installed immediately, not when the
/// future is first polled.
pub(super) fn interruption() -> std::io::Result<impl Future<Output = ()>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}

/// Deletes an EtcdRestore, and waits until the operator has abandoned the restore. Returns false if it is too late,
/// because the cluster has already switched to the restored data.
async fn cancel(session: &Session, restore: &EtcdRestore) -> Result<bool, kube::Error> {
    let selected = ListParams::default().labels(&names::selector(&restore.spec.cluster));
    let member = async || {
        let is_its = |member: &EtcdMember| member.spec.restore == restore.uid() && !member.spec.leaving;
        session.members().list(&selected).await.map(|members| members.into_iter().find(is_its))
    };
    // If the cluster has begun to switch to the restored data, keep the EtcdRestore as a record of what happened.
    if member().await.is_ok_and(|member| member.is_some_and(|member| !member.spec.filling)) {
        return Ok(false);
    }
    session.restores().delete_opt(&restore.name_any(), &DeleteParams::default()).await?;
    loop {
        // Wait before checking, because the operator may still be executing a step that it planned before the
        // EtcdRestore was deleted.
        sleep(INTERVAL).await;
        match member().await? {
            None => return Ok(true),
            Some(member) if !member.spec.filling => return Ok(false),
            Some(_) => {}
        }
    }
}

/// Polls an object until it has completed or failed, and prints each new message of its `Complete` condition. Failed
/// requests are retried, because the backup or restore may continue while the API server is unreachable.
async fn until_end<K>(api: &Api<K>, name: &str, conditions: fn(K) -> Vec<Condition>) -> anyhow::Result<()>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug,
{
    let is_complete = |condition: &Condition| condition.type_ == "Complete";
    let mut said = String::new();
    loop {
        let message = match api.get_opt(name).await {
            Err(error) => explain(&error),
            Ok(None) => anyhow::bail!("{name} was deleted"),
            Ok(Some(object)) => match conditions(object).into_iter().find(is_complete) {
                Some(end) if end.status == "True" => return print(format_args!("{name}: {}\n", end.message)),
                Some(end) if end.reason == "Failed" => anyhow::bail!("{name}: {}", end.message),
                Some(progress) => progress.message,
                None => "waiting for the operator".to_owned(),
            },
        };
        if message != said {
            eprintln!("{name}: {message}");
            said = message;
        }
        sleep(INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use crate::run::mock::Server;

    #[tokio::test]
    async fn a_cancelled_promotion_does_not_promise_an_unchanged_cluster() {
        for (member, is_promised) in [(None, true), (Some("demo-1"), false)] {
            let server = Arc::new(Server::default());
            let metadata = json!({"name": "back", "namespace": "shop"});
            let request = json!({"metadata": metadata, "spec": {"cluster": "demo", "member": member}});
            server.put("etcdrestores", request.clone());

            let request = serde_json::from_value(request).unwrap();
            let text = restore(&Session::of(&server), &request, async {}).await.unwrap_err().to_string();

            assert!(text.contains("was cancelled"), "{text}");
            assert_eq!(text.contains("is unchanged"), is_promised, "{text}");
        }
    }
}

//! Finds the Secrets, the image and the endpoints for the temporary pod.

use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};

use super::IMAGE_ADVICE;
use crate::api::{EtcdCluster, Program, names};
use crate::kubectl::Session;
use crate::kubectl::show::is_ready;
use crate::objects::credentials::IDENTITY;
use crate::objects::undo::Secrets;
use crate::run::explain;

/// Fails unless the user may read each Secret. Kubernetes would mount them for any user who may create pods.
pub async fn secrets(session: &Session, cluster: &EtcdCluster) -> anyhow::Result<Secrets> {
    let name = cluster.name_any();
    // With `tls.secret`, there is no client certificate.
    let certificate = cluster.spec.tls.as_ref().map(|tls| match tls.secret {
        Some(_) => names::member_secret(&name),
        None => names::client_secret(&name),
    });
    let accounts = cluster.status.as_ref().and_then(|status| status.accounts.as_ref());
    let root_password = accounts.map(|accounts| accounts.root_secret.clone());

    for (secret, key) in [(&certificate, "tls.key"), (&root_password, "password")] {
        let Some(secret) = secret else { continue };
        anyhow::ensure!(
            has_key(session, secret, key).await?,
            "the Secret {secret} is missing or has no {key}: see `kubectl etcd status {name} {}`",
            session.shell_flags()
        );
    }

    let identity = match cluster.spec.backup.as_ref().and_then(|backup| backup.secret.as_ref()) {
        Some(secret) if has_key(session, secret, IDENTITY).await? => Some(secret.clone()),
        _ => None,
    };
    Ok(Secrets { certificate, root_password, identity })
}

async fn has_key(session: &Session, name: &str, key: &str) -> anyhow::Result<bool> {
    let secrets: Api<Secret> = Api::namespaced(session.client.clone(), &session.namespace);
    let secret = secrets.get_opt(name).await.map_err(|error| {
        anyhow::anyhow!("this command needs the permission to read the Secret {name}: {}", explain(&error))
    })?;
    Ok(secret.and_then(|secret| secret.data).is_some_and(|data| data.contains_key(key)))
}

/// Returns the members' image if they run retcd, and otherwise the operator's default.
pub async fn image(session: &Session, cluster: &EtcdCluster) -> anyhow::Result<String> {
    let name = cluster.name_any();
    let Some(release) = cluster.status.as_ref().and_then(|status| status.release.as_ref()) else {
        anyhow::bail!(
            "{name} has not started yet: see `kubectl etcd status {name} {}`",
            session.shell_flags()
        );
    };
    if release.program == Program::Retcd {
        return Ok(release.image.clone());
    }

    let lease = session.operator_lease(cluster).await.ok().flatten();
    lease.and_then(|mut lease| lease.annotations_mut().remove(names::DEFAULT_IMAGE)).ok_or_else(|| {
        anyhow::anyhow!(
            "{name} runs upstream etcd, and the operator's default image cannot be read from its Lease: {IMAGE_ADVICE}"
        )
    })
}

/// Returns the ready voters. etcdctl takes its snapshot from the most current one, which a Service would hide.
pub async fn members(session: &Session, cluster: &str) -> anyhow::Result<Vec<String>> {
    let voters = ListParams::default().labels(&format!("{},{}=voter", names::selector(cluster), names::ROLE));
    let mut pods = session.list::<Pod>(&voters).await?;
    pods.retain(|pod| is_ready(pod) && pod.metadata.deletion_timestamp.is_none());

    anyhow::ensure!(
        !pods.is_empty(),
        "no member of {cluster} is ready: see `kubectl etcd status {cluster} {}`",
        session.shell_flags()
    );
    Ok(pods.iter().map(|pod| pod.name_any()).collect())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use super::*;
    use crate::run::mock::Server;

    fn cluster(spec: Value, status: Value) -> EtcdCluster {
        serde_json::from_value(json!({"metadata": {"name": "demo"}, "spec": spec, "status": status})).unwrap()
    }

    #[tokio::test]
    async fn the_secrets_follow_the_clusters_settings() {
        let server = Arc::new(Server::default());
        let session = Session::of(&server);
        for (name, key) in [
            ("demo-client", "tls.key"),
            ("demo-member", "tls.key"),
            ("root", "password"),
            ("encrypted", "identity"),
            ("plain", "AWS_REGION"),
        ] {
            server
                .put("secrets", json!({"metadata": {"name": name, "namespace": "shop"}, "data": {key: ""}}));
        }
        let found = async |spec, status| secrets(&session, &cluster(spec, status)).await;
        let backup = |secret| json!({"url": "s3://b/p", "secret": secret});
        let auth = |secret| json!({"accounts": {"from": "", "rootSecret": secret}});
        let some = |name: &str| Some(name.to_owned());

        for secret in ["plain", "deleted"] {
            assert_eq!(
                found(json!({"backup": backup(secret)}), json!({})).await.unwrap(),
                Secrets::default()
            );
        }
        assert_eq!(
            found(json!({"tls": {}, "backup": backup("encrypted")}), auth("root")).await.unwrap(),
            Secrets {
                certificate: some("demo-client"),
                root_password: some("root"),
                identity: some("encrypted")
            }
        );

        let own = found(json!({"tls": {"secret": "own"}}), json!({})).await.unwrap();
        assert_eq!(own.certificate, some("demo-member"));
        assert!(
            found(json!({}), auth("deleted")).await.unwrap_err().to_string().contains("deleted is missing")
        );
    }

    #[tokio::test]
    async fn only_ready_members_are_endpoints() {
        let server = Arc::new(Server::default());
        let session = Session::of(&server);
        let put = |name: &str, ready: &str| {
            let status = json!({"conditions": [{"type": "Ready", "status": ready}]});
            server.put("pods", json!({"metadata": {"name": name, "namespace": "shop"}, "status": status}));
        };

        put("demo-1", "False");
        assert!(members(&session, "demo").await.unwrap_err().to_string().starts_with("no member"));

        put("demo-2", "True");
        assert_eq!(members(&session, "demo").await.unwrap(), ["demo-2"]);
    }

    #[tokio::test]
    async fn upstream_members_get_the_operators_image() {
        let server = Arc::new(Server::default());
        let session = Session::of(&server);
        let found = async |program| {
            let release = json!({"program": program, "version": "3.7", "image": "members"});
            image(&session, &cluster(json!({}), json!({"release": release, "operator": "system/lease"})))
                .await
        };

        assert_eq!(found("retcd").await.unwrap(), "members");
        assert!(found("etcd").await.unwrap_err().to_string().contains("pass --image"));

        let annotations = json!({names::DEFAULT_IMAGE: "default"});
        server.put(
            "leases",
            json!({"metadata": {"name": "lease", "namespace": "system", "annotations": annotations}}),
        );
        assert_eq!(found("etcd").await.unwrap(), "default");
    }
}

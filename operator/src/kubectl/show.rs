//! The read-only commands: status, members and doctor.

use std::io::Write as _;
use std::process::Stdio;

use cli::print::table;
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Pod, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};

use super::{Session, diagnosis, print};
use crate::api::{EtcdCluster, EtcdMember, Program, names};

/// An operator counts as gone if its Lease is older than this. The value allows for some clock skew.
const GONE_AFTER_SECONDS: i64 = 120;

pub(super) async fn status(session: &Session, name: &str) -> anyhow::Result<()> {
    let clusters = match name {
        "" => session.list(&ListParams::default()).await?,
        name => vec![session.cluster(name).await?],
    };
    if clusters.is_empty() {
        print(format_args!("No readable EtcdCluster in namespace {}\n", session.namespace))?;
    }
    for cluster in &clusters {
        print(describe(cluster))?;
        if let Some(text) = absence(session, cluster).await {
            print(format_args!("  {text}\n"))?;
        }
    }
    Ok(())
}

/// Returns a warning if no operator is updating the cluster's conditions.
async fn absence(session: &Session, cluster: &EtcdCluster) -> Option<String> {
    let noted = cluster.status.as_ref().and_then(|status| status.operator.as_deref());
    let Some((namespace, _)) = noted.and_then(|lease| lease.split_once('/')) else {
        return Some(
            "No operator has reconciled this cluster yet. Next: check that the retcd-operator pods are running".to_owned(),
        );
    };
    // A user who may not read Leases gets no warning.
    let lease = session.operator_lease(cluster).await.ok()?;
    is_gone(lease.as_ref(), Timestamp::now()).then(|| {
        format!("No operator is managing this cluster, so this status may be stale. Next: check the operator's pods with \
            `kubectl --namespace {namespace} get pods`")
    })
}

fn is_gone(lease: Option<&Lease>, now: Timestamp) -> bool {
    // A Lease without a holder counts as gone, because an operator releases its Lease when it is uninstalled.
    let held = lease.and_then(|lease| lease.spec.as_ref()).filter(|spec| spec.holder_identity.is_some());
    let renewed = held.and_then(|spec| spec.renew_time.as_ref());
    renewed.is_none_or(|time| now.as_second() - time.0.as_second() > GONE_AFTER_SECONDS)
}

fn describe(cluster: &EtcdCluster) -> String {
    let status = cluster.status.clone().unwrap_or_default();
    let leader = status.leader.map(|leader| format!(", leader {leader}")).unwrap_or_default();
    let version = status.version.map(|version| format!(", etcd {version}")).unwrap_or_default();
    let mut text = format!(
        "{}: {} of {} members are serving{leader}{version}\n",
        cluster.name_any(),
        status.ready,
        cluster.spec.size
    );
    if let Some(time) = status.oldest_restorable_time {
        text += &format!("  Oldest restorable time: {}\n", time.0);
    }
    for condition in &status.conditions {
        text += &format!(
            "  {:<12}{:<6}{}: {}\n",
            condition.type_, condition.status, condition.reason, condition.message
        );
    }
    text
}

pub(super) async fn members(session: &Session, cluster: &str) -> anyhow::Result<()> {
    let mut selected = ListParams::default();
    if !cluster.is_empty() {
        session.cluster(cluster).await?;
        selected = selected.labels(&names::selector(cluster));
    }
    let heading = ["NAME", "ID", "ROLE", "VERSION", "STATUS", "REVISION", "RAFT INDEX", "LEFT AT"];
    let members = session.list::<EtcdMember>(&selected).await?;
    let rows = members.iter().map(|member| {
        let status = member.status.clone().unwrap_or_default();
        let number = |number: Option<i64>| number.map(|number| number.to_string()).unwrap_or_default();
        vec![
            member.name_any(),
            status.member_id.unwrap_or_default(),
            status
                .role
                .or_else(|| member.is_last_leader().then(|| "last leader".to_owned()))
                .unwrap_or_default(),
            status.version.unwrap_or_default(),
            status.summary,
            number(status.revision),
            number(status.raft_index),
            status.left_at.map(|time| time.0.to_string()).unwrap_or_default(),
        ]
    });
    print(table(&heading, &rows.collect::<Vec<_>>()))
}

/// Runs `etcdctl doctor` in a member's pod.
pub(super) async fn doctor(session: &Session, name: &str) -> anyhow::Result<()> {
    let cluster = session.cluster(name).await?;
    if cluster.spec.program == Program::Etcd {
        anyhow::bail!(
            "members of {name} run upstream etcd, whose image has no doctor command: run `etcdctl doctor` against \
             them with retcd's etcdctl"
        );
    }
    let pods: Api<Pod> = Api::namespaced(session.client.clone(), &session.namespace);
    let selected = ListParams::default().labels(&format!("{},{}=voter", names::selector(name), names::ROLE));
    let is_running =
        |pod: &Pod| pod.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Running"));
    let pods = pods.list(&selected).await?;
    let Some(pod) = pods
        .iter()
        .filter(|pod| is_running(pod))
        .min_by_key(|pod| !is_ready(pod))
        .map(kube::ResourceExt::name_any)
    else {
        anyhow::bail!("no member of {name} is running: run `kubectl etcd status {name}` to see why");
    };
    let conditions = cluster.status.iter().flat_map(|status| &status.conditions);
    let is_changing = |condition: &&Condition| condition.type_ == "Progressing" && condition.status == "True";
    if let Some(change) = conditions.into_iter().find(is_changing) {
        let text = &change.message;
        eprintln!(
            "the operator is changing {name} ({text}): ignore findings about members that are joining or leaving, \
             because the operator handles those members"
        );
    }
    let mut command = std::process::Command::new("kubectl");
    command.args(&session.kubectl).args(["exec", &pod]);
    // The pod's environment variables provide the endpoint and the certificates.
    match root_password(session, &cluster).await? {
        None => command.args(["--", "/usr/local/bin/etcdctl", "doctor", "--write-out=json"]),
        Some(password) => {
            // Pass the password through stdin, because arguments appear in process lists and audit logs.
            let (reader, mut writer) = std::io::pipe()?;
            writer.write_all(&password)?;
            // The doctor runs inside the cluster, so it may ask all members. During an upgrade, it may not know the flag yet.
            let script = "IFS= read -r ETCDCTL_PASSWORD; export ETCDCTL_PASSWORD; \
                case $(/usr/local/bin/etcdctl doctor --help) in *--cluster\\ *) set -- --cluster;; esac; \
                exec /usr/local/bin/etcdctl --user root doctor --write-out=json \"$@\"";
            command.args(["--stdin", "--", "/bin/sh", "-c", script]).stdin(reader)
        }
    };

    let output =
        command.stderr(Stdio::inherit()).output().map_err(|error| anyhow::anyhow!("kubectl: {error}"))?;
    // If there is no report, kubectl or etcdctl has printed the reason.
    if output.status.success() || !output.stdout.is_empty() {
        print(diagnosis::render(&output.stdout, name)?)?;
    }
    std::process::exit(output.status.code().unwrap_or(1))
}

pub(super) fn is_ready(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// The password of root, if the operator has enabled authentication.
async fn root_password(session: &Session, cluster: &EtcdCluster) -> anyhow::Result<Option<Vec<u8>>> {
    let Some(accounts) = cluster.status.as_ref().and_then(|status| status.accounts.as_ref()) else {
        return Ok(None);
    };
    let name = &accounts.root_secret;
    let secrets: Api<Secret> = Api::namespaced(session.client.clone(), &session.namespace);
    let password = secrets.get(name).await?.data.and_then(|mut data| data.remove("password"));
    Ok(Some(password.ok_or_else(|| anyhow::anyhow!("the Secret {name} has no password"))?.0))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::coordination::v1::LeaseSpec;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;

    use super::*;

    #[test]
    fn an_operator_is_there_as_long_as_it_renews_its_lease() {
        let lease = |second| {
            let renewed = Timestamp::from_second(second).expect("a time");
            let spec = LeaseSpec {
                renew_time: Some(MicroTime(renewed)),
                holder_identity: Some("one".to_owned()),
                ..LeaseSpec::default()
            };
            Lease { spec: Some(spec), ..Lease::default() }
        };
        let now = Timestamp::from_second(1000).expect("a time");
        assert!(!is_gone(Some(&lease(990)), now));
        assert!(is_gone(Some(&lease(800)), now));
        let mut released = lease(990);
        released.spec.get_or_insert_default().holder_identity = None;
        assert!(is_gone(Some(&released), now));
        assert!(is_gone(Some(&Lease::default()), now) && is_gone(None, now));
    }
}

//! The commands that write resources and report the operator's progress: backup, restore, promote and restart.

use std::fmt::Debug;

use cli::Flags;
use cli::terminal::is_yes;
use jiff::{Timestamp, Zoned};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::{ListParams, Patch, PatchParams, PostParams};
use kube::{Api, Resource, ResourceExt as _};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::{Session, follow, print};
use crate::api::{
    BackupKind, EtcdBackup, EtcdBackupSpec, EtcdCluster, EtcdMember, EtcdRestore, EtcdRestoreSpec, Restore,
    names,
};
use crate::objects::copy::copy;

pub(super) async fn backup(session: &Session, cluster: &str, flags: &Flags) -> anyhow::Result<()> {
    if session.cluster(cluster).await?.spec.backup.is_none() {
        anyhow::bail!("{cluster} has no backup: set spec.backup.url");
    }
    let kind = backup_kind(flags)?;
    let name = match flags.text("name") {
        name if name.is_empty() => format!("{cluster}-{}", Timestamp::now().strftime("%Y%m%d-%H%M%S")),
        name => name,
    };
    let backups: Api<EtcdBackup> = Api::namespaced(session.client.clone(), &session.namespace);
    let backup = EtcdBackup::new(&name, EtcdBackupSpec { cluster: cluster.to_owned(), kind });
    backups.create(&PostParams::default(), &backup).await?;
    follow::backup(&backups, &name).await
}

pub(super) async fn restore(session: &Session, name: &str, flags: &Flags) -> anyhow::Result<()> {
    // An unset shell variable must not turn a restore into a new cluster into a restore in place.
    for flag in ["into", "to-mark", "to-time"] {
        anyhow::ensure!(!flags.is_given(flag) || !flags.text(flag).is_empty(), "--{flag} must not be empty");
    }

    let cluster = session.cluster(name).await?;
    let mut point = Restore::default();
    if flags.is_given("to-revision") {
        point.to_revision = Some(i64::try_from(flags.uint("to-revision"))?);
    }
    if flags.is_given("to-time") {
        let text = flags.text("to-time");
        let time = cli::time::parse(&text, &Zoned::now());
        let time = time.ok_or_else(|| anyhow::anyhow!("--to-time {text}: {}", cli::time::FORMS))?;
        point.to_time = Some(time.to_string());
    }
    if flags.is_given("to-mark") {
        point.to_mark = Some(flags.text("to-mark"));
    }
    point.line = timeline(flags)?;
    if cluster.spec.backup.is_none() {
        anyhow::bail!("{name} has no backup: set spec.backup.url");
    }
    match flags.text("into") {
        into if !into.is_empty() => beside(session, &cluster, point, &into).await,
        _ if point == Restore::default() => {
            anyhow::bail!("specify a recovery target with --to-time, --to-revision or --to-mark")
        }
        _ => {
            check_can_start(session, &cluster).await?;
            let question = format!(
                "All writes to {name} after the recovery target will be discarded, including writes during the restore. Continue?"
            );
            confirm(flags.bool("yes"), &question)?;
            let Restore { to_revision, to_time, to_mark, line, .. } = point;
            let spec = EtcdRestoreSpec { to_revision, to_time, to_mark, line, ..empty_restore(name) };
            order(session, &cluster, spec).await
        }
    }
}

fn empty_restore(cluster: &str) -> EtcdRestoreSpec {
    EtcdRestoreSpec {
        cluster: cluster.to_owned(),
        member: None,
        url: None,
        secret: None,
        to_revision: None,
        to_time: None,
        to_mark: None,
        line: None,
    }
}

/// Fails if another restore of the cluster is still in progress, or if the cluster is paused or stopped.
async fn check_can_start(session: &Session, cluster: &EtcdCluster) -> anyhow::Result<()> {
    let name = cluster.name_any();
    let restores = session.list::<EtcdRestore>(&ListParams::default()).await?;
    if let Some(open) = restores.iter().find(|restore| restore.spec.cluster == name && restore.is_open()) {
        let open = open.name_any();
        anyhow::bail!(
            "the restore {open} of {name} is still in progress: wait for it, or cancel it with `kubectl --namespace \
             {} delete etcdrestore {open}`",
            session.namespace
        );
    }
    check_is_running(cluster)
}

/// Fails if the cluster is paused or stopped. The operator would carry out the request only when the cluster runs
/// again, at a time when the user no longer expects it.
fn check_is_running(cluster: &EtcdCluster) -> anyhow::Result<()> {
    let name = cluster.name_any();
    anyhow::ensure!(!cluster.spec.paused, "{name} is paused: remove spec.paused first");
    anyhow::ensure!(cluster.spec.size > 0, "{name} is stopped: first set spec.size to 1 or more");
    Ok(())
}

async fn order(session: &Session, cluster: &EtcdCluster, spec: EtcdRestoreSpec) -> anyhow::Result<()> {
    // The name includes milliseconds, because a user may retry a failed command within the same second.
    let name = format!("{}-{}", spec.cluster, Timestamp::now().strftime("%Y%m%d-%H%M%S-%3f"));
    let mut restore = EtcdRestore::new(&name, spec);
    restore.annotations_mut().insert(names::CLUSTER_UID.to_owned(), cluster.uid().unwrap_or_default());

    // Install the signal handlers before creating the restore. Otherwise Ctrl-C could end the process without
    // cancelling the restore.
    let interrupted = follow::interruption()?;
    let restore = create(&session.restores(), &restore, |restore| &restore.spec).await?;
    follow::restore(session, &restore, interrupted).await
}

/// Creates an object, after checking with a dry run that the API server keeps all of its fields. If the CRDs are
/// outdated, the API server drops unknown fields, and the operator would then act on an incomplete request.
async fn create<K, S: PartialEq>(api: &Api<K>, object: &K, spec: fn(&K) -> &S) -> anyhow::Result<K>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Serialize,
{
    let trial = PostParams { dry_run: true, ..PostParams::default() };
    if spec(&api.create(&trial, object).await?) != spec(object) {
        anyhow::bail!("the installed CRDs do not support this request: apply the CRDs of this release");
    }
    Ok(api.create(&PostParams::default(), object).await?)
}

/// Restores into a new cluster.
async fn beside(session: &Session, cluster: &EtcdCluster, point: Restore, into: &str) -> anyhow::Result<()> {
    let copy = copy(cluster, into, point)?;
    let exists = session.clusters().get_metadata_opt(into).await?.is_some();
    anyhow::ensure!(!exists, "the EtcdCluster {into} already exists: choose another name");

    let selected = ListParams::default().labels(&names::selector(into));
    let volumes = session.list::<PersistentVolumeClaim>(&selected).await?;
    anyhow::ensure!(
        volumes.is_empty(),
        "an earlier cluster named {into} has left PVCs ({}): choose another name, or delete them if you no longer need their data",
        volumes.iter().map(|volume| volume.name_any()).collect::<Vec<_>>().join(", ")
    );

    create(&session.clusters(), &copy, |cluster| &cluster.spec).await?;
    print(format_args!(
        "{into} was created and is being restored. It has no backup yet: set spec.backup.url\n\
         Not copied: labels, annotations of Services and PVCs, rules that select pods, and tls.extraNames\n"
    ))
}

pub(super) async fn promote(session: &Session, member: &str, flags: &Flags) -> anyhow::Result<()> {
    let Some(record) = session.members().get_opt(member).await? else {
        anyhow::bail!("there is no member {member}: run `kubectl etcd members` to list the members");
    };
    let name = record.spec.cluster;
    let cluster = session.cluster(&name).await?;
    check_can_start(session, &cluster).await?;
    let conditions = cluster.status.clone().unwrap_or_default().conditions;
    if let Some(available) = conditions.iter().find(|condition| condition.type_ == "Available") {
        print(format_args!("{}\n", available.message))?;
    }

    let members = session.list::<EtcdMember>(&ListParams::default().labels(&names::selector(&name))).await?;
    let leader = members.iter().find(|other| other.spec.epoch == record.spec.epoch && other.is_last_leader());
    if let Some(leader) = leader.map(|leader| leader.name_any()).filter(|leader| leader != member) {
        print(format_args!(
            "Warning: {member} may lack the last writes of {leader}, which was stopped last\n"
        ))?;
    }

    let question = format!(
        "{name} will restart from the data of {member}. Writes that only other members hold will be discarded. Continue?"
    );
    confirm(flags.bool("yes"), &question)?;
    order(session, &cluster, EtcdRestoreSpec { member: Some(member.to_owned()), ..empty_restore(&name) })
        .await
}

/// Changes an annotation of the pods, as `kubectl rollout restart` does. The operator then restarts one member at a time.
pub(super) async fn restart(session: &Session, name: &str, flags: &Flags) -> anyhow::Result<()> {
    let cluster = session.cluster(name).await?;
    check_is_running(&cluster)?;
    if cluster.spec.size < 3 {
        let question =
            format!("{name} has fewer than three members and is unavailable while one restarts. Continue?");
        confirm(flags.bool("yes"), &question)?;
    }
    let annotations = json!({names::RESTARTED_AT: Timestamp::now().to_string()});
    let patch = Patch::Merge(json!({"spec": {"pod": {"annotations": annotations}}}));
    session.clusters().patch(name, &PatchParams::default(), &patch).await?;
    print(format_args!("{name}: rolling restart requested. Follow it with `kubectl etcd status {name}`\n"))
}

fn confirm(yes: bool, question: &str) -> anyhow::Result<()> {
    if yes {
        return Ok(());
    }
    eprint!("{question} [y/N] ");
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    if is_yes(&line) {
        return Ok(());
    }
    anyhow::bail!("nothing was changed")
}

/// Returns the kind of backup that the flags ask for.
fn backup_kind(flags: &Flags) -> anyhow::Result<BackupKind> {
    Ok(match (flags.bool("full"), flags.bool("verify")) {
        (true, true) => anyhow::bail!("choose one of --full and --verify"),
        (true, _) => BackupKind::Full,
        (_, true) => BackupKind::Proof,
        _ => BackupKind::Mark,
    })
}

/// Returns the timeline given by `--line` or its alias `--timeline`.
fn timeline(flags: &Flags) -> anyhow::Result<Option<i64>> {
    let given = |name: &str| flags.is_given(name).then(|| flags.uint(name));
    match (given("line"), given("timeline")) {
        (Some(line), Some(timeline)) if line != timeline => {
            anyhow::bail!("--line and --timeline are the same flag: give only one")
        }
        (line, timeline) => Ok(line.or(timeline).map(i64::try_from).transpose()?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubectl::ROOT;

    fn flags(command: &str, given: &[(&str, &str)]) -> Flags {
        let mut flags = Flags::new(ROOT.child(command.as_bytes()).unwrap().flags);
        for (name, value) in given {
            flags.set(name, value.as_bytes()).unwrap();
        }
        flags
    }

    #[test]
    fn timeline_is_an_alias_of_line() {
        assert_eq!(timeline(&flags("restore", &[])).unwrap(), None);
        for name in ["line", "timeline"] {
            assert_eq!(timeline(&flags("restore", &[(name, "2")])).unwrap(), Some(2));
        }
        assert!(timeline(&flags("restore", &[("line", "2"), ("timeline", "3")])).is_err());
    }

    #[test]
    fn verify_asks_for_a_verification_and_excludes_a_full_backup() {
        assert!(matches!(backup_kind(&flags("backup", &[("verify", "true")])), Ok(BackupKind::Proof)));
        assert!(backup_kind(&flags("backup", &[("verify", "true"), ("full", "true")])).is_err());
    }

    /// `--into "$UNSET"` used to restore in place.
    #[tokio::test]
    async fn a_restore_with_an_empty_flag_writes_nothing() {
        let server = std::sync::Arc::new(crate::run::mock::Server::default());
        let metadata = json!({"name": "demo", "namespace": "shop"});
        server.put("etcdclusters", json!({"metadata": metadata, "spec": {"backup": {"url": "s3://b/p"}}}));
        // A restore that is not rejected fails at its first write, instead of waiting for an operator.
        server.die_after(Some(0));

        for empty in ["into", "to-mark", "to-time"] {
            let flags = flags("restore", &[("to-revision", "7"), (empty, ""), ("yes", "true")]);
            let error = restore(&Session::of(&server), "demo", &flags).await.unwrap_err();

            assert_eq!(error.to_string(), format!("--{empty} must not be empty"));
        }
    }
}

//! `etcdctl migration status`, and what members record for it.

use anyhow::{Context, ensure};
use interop::cluster::{Cluster, eventually, status};
use interop::member::Member;
use interop::programs::{oracle, retcd_binary, subject};
use interop::utl::Utl;
use serde_json::Value;
use tls::ca::{Ca, Leaf};

use super::{alter, await_cluster_version, etcdctl, page, revision};

/// Returns the exit status and the report.
fn check(member: &Member, flags: &str) -> anyhow::Result<(i32, Value)> {
    let ran = etcdctl(member, &format!("migration status -w json --wait-timeout 90s {flags}"))?;
    Ok((ran.code, serde_json::from_str(&ran.stdout).context(ran.stderr)?))
}

/// Writes a key, and waits until every member has compacted up to it.
fn compact(cluster: &Cluster) -> anyhow::Result<()> {
    let first = &cluster.members[0];
    eventually("a key is written", || Ok(etcdctl(first, "put other value")?.code == 0))?;

    let revision = revision(first)?;
    eventually("the compaction is accepted", || {
        let ran = etcdctl(first, &format!("compaction {revision}"))?;
        Ok(ran.code == 0 || ran.stderr.contains("has been compacted"))
    })?;

    let finished = format!("\"finished scheduled compaction\",\"compact-revision\":{revision},");
    for member in &cluster.members {
        eventually("the compaction has finished", || {
            Ok(std::fs::read_to_string(member.log_file())?.contains(&finished))
        })?;
    }
    Ok(())
}

#[test]
fn a_mixed_cluster_is_guided_and_compared() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&oracle(), &oracle(), &subject()], &[])?;
    cluster.members.iter().try_for_each(await_cluster_version)?;
    eventually("a key is written", || Ok(etcdctl(&cluster.members[0], "put key marked-value")?.code == 0))?;

    let (code, report) = check(&cluster.members[0], "--wait --expect n2")?;
    ensure!(code == 0 && report["data"]["result"] == "same", "{report}");
    ensure!(report["next"] == "n0" || report["next"] == "n1", "{report}");
    ensure!(report["members"][2]["rollback_changes"][0] == "remove --compat-version", "{report}");
    ensure!(check(&cluster.members[0], "--expect all")?.0 == 1);

    let altered_id = status(&cluster.members[1])?.header.context("a header")?.member_id;
    cluster.members[1].stop()?;
    let (code, report) = check(&cluster.members[0], "")?;
    ensure!(code == 1 && report["next"].is_null(), "{report}");
    ensure!(check(&cluster.members[1], "")?.0 == 2);

    let database = cluster.members[1].data_dir().join("member/snap/db");
    alter(&database, &database, b"marked-value")?;
    cluster.members[1].run()?;

    compact(&cluster)?;
    compact(&cluster)?;

    // Only the comparison of compaction hashes gives this advice.
    let retcd = &cluster.members[2];
    eventually("the hashes differ", || {
        Ok(std::fs::read_to_string(retcd.log_file())?.contains("stop the migration"))
    })?;
    let series = format!("{{result=\"different\",server_id=\"{altered_id:x}\"}}");
    ensure!(page(retcd, "/metrics")?.contains(&series));

    let (code, report) = check(retcd, "--wait")?;
    ensure!(code == 1 && report["data"]["result"] == "different", "{report}");
    ensure!(!status(retcd)?.errors.concat().contains("alarm"));
    Ok(())
}

#[test]
fn a_missing_write_is_found_without_a_hash() -> anyhow::Result<()> {
    let source = Member::start(&oracle(), &[])?;
    await_cluster_version(&source)?;
    let snapshots = ["older.db", "newer.db"].map(|name| source.dir().join(name));
    for file in &snapshots {
        etcdctl(&source, "put key value")?.success()?;
        etcdctl(&source, &format!("snapshot save {}", file.display()))?.success()?;
    }

    let restore = |number: usize, member: &Member, initial: &str| {
        Utl { program: retcd_binary("etcdutl") }.restore(
            &snapshots[number.min(1)],
            member,
            &format!("n{number}"),
            initial,
            &[],
        )
    };
    let cluster = Cluster::start_from(&[&oracle(); 3], &[], |_, _| Ok(()), restore)?;

    let (code, report) = check(&cluster.members[1], "--wait --allow-uncompared")?;
    ensure!(code == 1 && report["data"]["result"] == "different", "{report}");
    ensure!(page(&cluster.members[1], "/metrics")?.contains("etcd_mvcc_hash_rev_duration_seconds_count 0\n"));
    Ok(())
}

#[test]
fn entries_name_the_client_certificate_while_authentication_is_off() -> anyhow::Result<()> {
    for program in [oracle(), subject()] {
        let dir = tempfile::tempdir()?;
        let issuer = Ca::new("ca")?;
        let ca = issuer.write(dir.path(), "ca")?;
        let (cert, key) =
            issuer.issue(&Leaf::new("the-client", &["127.0.0.1"]))?.write(dir.path(), "leaf")?;

        let tls = ["--client-cert-auth", "--trusted-ca-file", &ca, "--cert-file", &cert, "--key-file", &key];
        let mut member = Member::prepare(&program, &tls, dir.path())?;
        let url = format!("https://{}", member.authority());
        member.add_args(&["--listen-client-urls", &url, "--advertise-client-urls", &url]);
        member.spawn()?;

        let login = format!("--endpoints {url} --cacert {ca} --cert {cert} --key {key}");
        let commands = ["put key value", "del key", "lease grant 600"];
        for command in commands {
            etcdctl(&member, &format!("{login} {command}"))?.success()?;
        }
        member.stop()?;

        let segment =
            std::fs::read(member.data_dir().join("member/wal/0000000000000000-0000000000000000.wal"))?;
        // The user name is followed by the auth revision 1.
        let header = b"the-client\x18\x01";
        let count = segment.windows(header.len()).take(1 << 16).filter(|bytes| bytes == header).count();
        ensure!(count == commands.len(), "{program:?} has written {count} such headers");
    }
    Ok(())
}

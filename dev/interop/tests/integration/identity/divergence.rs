//! One member's revision differs from the quorum's, because etcd has admitted members that began from different data.

use interop::programs::{catch_up_flag, etcd_version};

use super::restores::lost_cluster;
use super::*;

/// Starts the cluster with etcd, and restarts it with retcd as the first member and `others` as the rest.
fn diverge(cluster: &mut Cluster, others: &Program) -> anyhow::Result<()> {
    cluster.members.iter_mut().for_each(|member| member.use_program(&oracle()));
    start_all(&mut cluster.members)?;

    for (member, program) in cluster.members.iter_mut().zip([&subject(), others, others]) {
        member.kill()?;
        member.use_program(program);
    }
    start_all(&mut cluster.members)
}

/// Asks the first member for comparisons as a peer would, until `done`.
fn compare_until(cluster: &Cluster, done: impl Fn(&Member) -> bool) -> anyhow::Result<()> {
    let header = status(&cluster.members[1])?.header.context("a header")?;
    let (cluster_id, from) = (format!("{:x}", header.cluster_id), format!("{:x}", header.member_id));
    let headers = [("X-Etcd-Cluster-ID", &*cluster_id), ("X-Server-From", &*from)];

    let member = &cluster.members[0];
    let compared = eventually("a comparison has the result", || {
        // The member may still be starting.
        let _ = request(&member.peer_authority(), "POST", "/retcd/compare", &headers, "");
        Ok(done(member))
    });
    compared.with_context(|| member.log_tail())
}

fn await_quarantine(cluster: &Cluster) -> anyhow::Result<String> {
    compare_until(cluster, |member| member.data_dir().join("member/quarantine").exists())?;
    let sides = await_notice(&cluster.members[0], "outvoted", "sides")?;
    ensure!(served_keys(&cluster.members[0]).is_err());
    Ok(sides)
}

/// Deletes the keys, compacts them away, and writes enough for a lagging member to need a snapshot.
fn overwrite_history(member: &Member) -> anyhow::Result<()> {
    let run = |words: &[&str]| eventually("a write succeeds", || Ok(ctl(member).run(words)?.code == 0));
    run(&["del", "--prefix", "key/"])?;
    (0..15).try_for_each(|_| run(&["put", "other", "value"]))?;

    let revision = status(member)?.header.context("a header")?.revision.to_string();
    ctl(member).run(&["compaction", &revision, "--command-timeout=60s"])?.success()?;
    run(&["put", "other", "value"])
}

#[test]
fn outvoted_keys_survive_deletes_a_compaction_and_a_snapshot_also_without_room_for_a_copy()
-> anyhow::Result<()> {
    let (mut cluster, _, file) = lost_cluster()?;
    restore(&cluster, 0, &file)?;
    diverge(&mut cluster, &oracle())?;

    // A directory in place of the temporary file makes the copy fail.
    let member_dir = cluster.members[0].data_dir().join("member");
    let obstacle = member_dir.join("snap/db.tmp.outvoted");
    std::fs::create_dir(&obstacle)?;
    let sides = await_quarantine(&cluster)?;
    ensure!(sides.contains("this member: revision 5, 3 keys") && sides.contains("revision 1,"), "{sides}");

    let catch_up = format!("{}=1", catch_up_flag(etcd_version()));
    for member in &mut cluster.members[1..] {
        member.kill()?;
        member.add_args(&["--snapshot-count=5", &catch_up]);
    }
    start_all(&mut cluster.members[1..])?;
    overwrite_history(&cluster.members[1])?;

    ensure!(!member_dir.join("outvoted.db").exists());
    cluster.members[0].kill()?;
    std::fs::remove_dir(&obstacle)?;
    cluster.members[0].spawn()?;

    // The leader's snapshot gives the member the quorum's data, which ends the quarantine.
    compare_until(&cluster, |member| served_keys(member).ok() == Some(0))?;

    std::fs::copy(member_dir.join("outvoted.db"), &file)?;
    cluster.members.iter_mut().try_for_each(Member::kill)?;
    (0..3).try_for_each(|number| restore(&cluster, number, &file))?;
    start_all(&mut cluster.members)?;
    cluster.members.iter().try_for_each(|member| await_keys(member, 3))
}

#[test]
fn a_member_that_lacks_some_or_all_writes_is_quarantined() -> anyhow::Result<()> {
    for (is_empty, own) in [(false, "revision 2, 1 keys"), (true, "revision 1, 0 keys")] {
        let (mut cluster, older, newer) = lost_cluster()?;
        if !is_empty {
            restore(&cluster, 0, &older)?;
        }
        (1..3).try_for_each(|number| restore(&cluster, number, &newer))?;
        diverge(&mut cluster, &subject())?;

        let sides = await_quarantine(&cluster)?;
        ensure!(sides.contains(own) && sides.contains("revision 5, 3 keys"), "{sides}");
        cluster.members[1..].iter().try_for_each(|member| await_keys(member, 3))?;
    }
    Ok(())
}

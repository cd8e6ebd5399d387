//! Restores that give the members different data or identities, and a correct one by an old tool.

use interop::programs::upstream_binary;

use super::*;

/// Returns a stopped cluster without data directories, a snapshot with one key, and a snapshot with three.
pub(super) fn lost_cluster() -> anyhow::Result<(Cluster, PathBuf, PathBuf)> {
    let mut cluster = Cluster::start(&[&subject(), &subject(), &subject()], &[])?;
    put(&cluster.members[0], 1)?;
    let older = save(&cluster.members[0])?;
    put(&cluster.members[1], 3)?;
    let newer = save(&cluster.members[1])?;

    cluster.members.iter_mut().try_for_each(Member::kill)?;
    cluster.members.iter().try_for_each(Member::empty)?;
    Ok((cluster, older, newer))
}

#[test]
fn initial_members_must_begin_from_the_same_data() -> anyhow::Result<()> {
    let (mut cluster, older, newer) = lost_cluster()?;
    restore(&cluster, 0, &newer)?;
    cluster.members[0].spawn()?;
    eventually("it waits", || {
        Ok(log_of(&cluster.members[0])?.contains("was restored from a backup; waiting"))
    })?;
    is_refused_unchanged(&mut cluster.members[1], "other-data")?;

    std::fs::write(cluster.members[1].log_file(), "")?;
    restore(&cluster, 1, &older)?;
    cluster.members[1].spawn()?;
    let message = await_notice(&cluster.members[1], "other-data", "msg")?;
    ensure!(
        message.contains("this member from revision 2") && message.contains("from revision 5"),
        "{message}"
    );

    // The wait of the first member ends with its cause.
    restore(&cluster, 2, &newer)?;
    cluster.members[2].run()?;
    await_keys(&cluster.members[0], 3)?;
    ensure!(!log_of(&cluster.members[1])?.contains("published local member"));

    let flag = await_notice(&cluster.members[1], "other-data", "override")?;
    cluster.members[1].kill()?;
    cluster.members[1].add_args(&[&flag]);
    cluster.members[1].run()?;

    // The forgotten flag does not admit the next restore.
    cluster.members.iter_mut().try_for_each(Member::kill)?;
    restore(&cluster, 0, &newer)?;
    restore(&cluster, 1, &older)?;
    cluster.members[..2].iter_mut().try_for_each(Member::spawn)?;
    eventually("it waits again", || Ok(await_notice(&cluster.members[1], "other-data", "override")? != flag))
}

#[test]
fn a_member_that_was_restored_alone_does_not_become_a_second_cluster() -> anyhow::Result<()> {
    let (mut cluster, _, file) = lost_cluster()?;
    let [first, second, third] = &mut cluster.members[..] else { unreachable!() };
    let tool = Utl { program: retcd_binary("etcdutl") };

    let without_identity = ["snapshot", "restore", &file.display().to_string(), "--data-dir=data"];
    ensure!(tool.run(third.dir(), &without_identity)?.code == 0);
    is_refused_unchanged(third, "restored-alone")?;

    tool.restore(&file, first, "n0", &entry(0, first), &[])?;
    tool.restore(&file, second, "n1", &entry(1, second), &[])?;
    // `--initial-cluster` now gives the member's own URL another name.
    first.add_args(&["--name=renamed"]);
    first.run()?;
    is_refused_unchanged(second, "address-in-use")
}

#[test]
fn a_cluster_starts_after_a_restore_by_the_tool_of_etcd_3_4() -> anyhow::Result<()> {
    let (mut cluster, _, file) = lost_cluster()?;
    let tool = Utl { program: upstream_binary("3.4", "etcdctl") };

    for (token, started) in [("etcd-cluster", 3), ("etcd-cluster", 2), ("another", 2)] {
        for (number, member) in cluster.members[..started].iter().enumerate() {
            tool.restore(
                &file,
                member,
                &format!("n{number}"),
                cluster.initial(),
                &["--initial-cluster-token", token],
            )?;
        }

        let members = &mut cluster.members[..started];
        start_all(members)?;
        await_keys(&members[1], 3)?;
        ensure!(ctl(&members[0]).run(&["member", "list"])?.success()?.lines().count() == 3);
        members.iter_mut().try_for_each(Member::kill)?;
        members.iter().try_for_each(Member::empty)?;
    }
    Ok(())
}

#[test]
fn the_advised_command_restores_a_cluster_of_one() -> anyhow::Result<()> {
    let (mut cluster, _, file) = lost_cluster()?;
    let member = &mut cluster.members[2];
    let tool = Utl { program: retcd_binary("etcdutl") };
    let file = file.display().to_string();
    ensure!(tool.run(member.dir(), &["snapshot", "restore", &file, "--data-dir=data"])?.code == 0);
    is_refused_unchanged(member, "restored-alone")?;

    let log = log_of(member)?;
    let advised =
        log.split('`').find_map(|text| text.strip_prefix("etcdutl ")).context("no command is advised")?;
    let command = advised.replace("SNAPSHOT", &file);
    member.empty()?;
    ensure!(tool.run(member.dir(), &command.split(' ').collect::<Vec<_>>())?.code == 0, "{command}");

    member.run()?;
    ensure!(served_keys(member)? > 0);
    put(member, 1)
}

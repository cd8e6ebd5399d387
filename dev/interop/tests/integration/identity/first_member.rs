//! A cluster has grown from one member, whose `--initial-cluster` still names only itself, as with kubeadm.

use super::*;

/// Returns such a cluster with three keys. The first member has an image from when it was alone and had one.
fn grown_cluster(others: &Program) -> anyhow::Result<Cluster> {
    let flags = ["--strict-reconfig-check=false"];
    let mut cluster = Cluster::start(&[&subject()], &flags)?;
    put(&cluster.members[0], 1)?;
    cluster.members[0].stop()?;
    take_image(&cluster.members[0])?;
    cluster.members[0].run()?;

    for _ in 0..2 {
        let joined = cluster.join(others, &[], &flags)?;
        cluster.members[joined].wait_serving()?;
    }
    put(&cluster.members[0], 3)?;
    Ok(cluster)
}

#[test]
fn an_emptied_or_restored_first_member_starts_only_once_the_others_are_stopped() -> anyhow::Result<()> {
    let mut cluster = grown_cluster(&oracle())?;
    let [first, others @ ..] = &mut cluster.members[..] else { unreachable!() };
    let file = save(first)?;
    first.kill()?;
    first.empty()?;
    is_refused_unchanged(first, "emptied")?;

    first.add_args(&["--initial-cluster-token=another"]);
    is_refused_unchanged(first, "address-in-use")?;

    Utl { program: retcd_binary("etcdutl") }.restore(&file, first, "n0", &entry(0, first), &[])?;
    is_refused_unchanged(first, "address-in-use")?;

    others.iter_mut().try_for_each(Member::kill)?;
    first.run()?;
    await_keys(first, 3)
}

#[test]
fn a_reverted_first_member_serves_only_while_the_others_have_no_leader() -> anyhow::Result<()> {
    let mut cluster = grown_cluster(&subject())?;
    cluster.members.iter_mut().try_for_each(|member| member.stop().map(drop))?;
    let [first, others @ ..] = &mut cluster.members[..] else { unreachable!() };
    revert(first)?;
    first.run()?;

    start_all(others)?;
    await_notice(first, "unknown-members", "msg")?;
    ensure!(served_keys(first).is_err());
    await_keys(&others[0], 3)?;

    others.iter_mut().try_for_each(Member::kill)?;
    await_keys(first, 1)
}

#[test]
fn a_first_member_that_was_reverted_to_when_it_had_a_learner_does_not_take_over() -> anyhow::Result<()> {
    let flags = ["--strict-reconfig-check=false"];
    let mut cluster = Cluster::start(&[&subject()], &flags)?;
    cluster.join(&subject(), &["--learner"], &flags)?;
    let mut learner = None;
    eventually("the learner starts", || {
        learner = status(&cluster.members[1]).ok().and_then(|status| status.header);
        Ok(learner.is_some())
    })?;
    cluster.members[0].stop()?;
    take_image(&cluster.members[0])?;
    cluster.members[0].run()?;

    let id = format!("{:x}", learner.context("a header")?.member_id);
    ctl(&cluster.members[0]).change_membership(&["promote", &id])?;
    cluster.join(&subject(), &[], &flags)?;
    cluster.members[2].wait_serving()?;
    cluster.move_leader(2)?;
    put(&cluster.members[1], 3)?;

    // The others cannot answer while it starts.
    let [first, others @ ..] = &mut cluster.members[..] else { unreachable!() };
    others.iter().try_for_each(Member::pause)?;
    first.kill()?;
    revert(first)?;
    first.run()?;
    others.iter().try_for_each(Member::resume)?;

    await_notice(first, "unknown-members", "msg")?;
    ensure!(served_keys(first).is_err());
    others.iter().try_for_each(|member| await_keys(member, 3))
}

//! Members are reverted to earlier copies of their directories.

use super::*;

/// Returns a cluster with three keys and images with one. The last member was reverted, and has exited on a heartbeat.
fn with_reverted_follower(others: &Program) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::start(&[others, others, &subject()], &[])?;
    put(&cluster.members[2], 1)?;
    cluster.settle()?;
    cluster.move_leader(0)?;
    cluster.members.iter_mut().rev().try_for_each(Member::kill)?;
    cluster.members.iter().try_for_each(take_image)?;

    // Only the first member campaigns, and its leadership survives a busy machine.
    for (member, timeout) in cluster.members.iter_mut().zip(["4000", "50000", "50000"]) {
        member.add_args(&["--election-timeout", timeout, "--initial-election-tick-advance=false"]);
    }
    start_all(&mut cluster.members)?;
    cluster.members.iter_mut().for_each(|member| member.add_args(&["--election-timeout=1000"]));

    let follower = &mut cluster.members[2];
    put(follower, 3)?;
    follower.kill()?;
    revert(follower)?;
    for _ in 0..2 {
        follower.spawn()?;
        ends_with(follower, &["truncated or lost?", "etcdctl move-leader"])?;
    }
    Ok(cluster)
}

#[test]
fn a_reverted_member_catches_up_from_the_next_etcd_leader() -> anyhow::Result<()> {
    let mut cluster = with_reverted_follower(&oracle())?;
    cluster.move_leader(1)?;

    let follower = &mut cluster.members[2];
    let record = follower.data_dir().join("member/lost-entries");
    ensure!(record.exists());
    follower.run()?;
    await_keys(follower, 3)?;
    eventually("the record is deleted", || Ok(!record.exists()))?;
    cluster.move_leader(2)
}

/// A member that had ever been restored kept voting after a revert, and could help to lose acknowledged writes.
#[test]
fn a_restore_suspends_the_abstention_only_for_a_day() -> anyhow::Result<()> {
    let mut cluster = with_reverted_follower(&subject())?;
    let follower = &mut cluster.members[2];
    let record = follower.data_dir().join("member/lost-entries");
    let recovered = std::fs::File::create(follower.data_dir().join("member/recovered"))?;

    for (hours_ago, abstains) in [(25, true), (9000, true), (23, false)] {
        std::fs::remove_file(&record)?;
        recovered.set_modified(std::time::SystemTime::now() - std::time::Duration::from_hours(hours_ago))?;

        follower.spawn()?;
        ends_with(follower, &["truncated or lost?"])?;
        ensure!(record.exists() == abstains, "restored {hours_ago} hours ago");
    }
    Ok(())
}

#[test]
fn a_member_that_was_reverted_too_early_does_not_undo_the_rollback() -> anyhow::Result<()> {
    let mut cluster = with_reverted_follower(&subject())?;
    cluster.members[..2].iter_mut().try_for_each(Member::kill)?;
    cluster.members[..2].iter().try_for_each(revert)?;

    start_all(&mut cluster.members)?;
    cluster.members.iter().try_for_each(|member| await_keys(member, 1))
}

#[test]
fn a_reverted_member_completes_a_quorum_only_with_its_override() -> anyhow::Result<()> {
    let mut cluster = with_reverted_follower(&subject())?;
    cluster.members[..2].iter_mut().try_for_each(Member::kill)?;
    let [survivor, _, reverted] = &mut cluster.members[..] else { unreachable!() };

    reverted.spawn()?;
    let flag = await_notice(reverted, "lost-entries", "override")?;
    std::fs::write(survivor.log_file(), "")?;
    survivor.spawn()?;
    eventually("three elections fail", || Ok(log_of(survivor)?.matches("became pre-candidate").count() > 3))?;
    ensure!(!log_of(survivor)?.contains("became leader"));

    reverted.kill()?;
    reverted.add_args(&[&flag]);
    reverted.run()?;
    await_keys(reverted, 3)
}

/// The image has three voters, and knows neither the next leader nor that it is the only other voter.
#[test]
fn one_of_two_voters_catches_up_from_a_leader_that_its_image_lacks() -> anyhow::Result<()> {
    let flags = ["--strict-reconfig-check=false"];
    let mut cluster = Cluster::start(&[&subject(), &subject(), &subject()], &flags)?;
    cluster.move_leader(1)?;
    cluster.members[0].stop()?;
    take_image(&cluster.members[0])?;
    cluster.members[0].run()?;

    // This leader outlasts the restart of its only follower.
    let leader = cluster.join(&oracle(), &[], &[flags[0], "--election-timeout=7000"])?;
    cluster.members[leader].wait_serving()?;
    cluster.settle()?;
    cluster.move_leader(leader)?;
    for number in [1, 2] {
        let id = status(&cluster.members[number])?.header.unwrap_or_default().member_id;
        ctl(&cluster.members[leader]).run(&["member", "remove", &format!("{id:x}")])?.success()?;
        cluster.members[number].wait_end(WAIT_TIMEOUT)?;
    }

    let [reverted, .., leader] = &mut cluster.members[..] else { unreachable!() };
    put(reverted, 3)?;
    reverted.kill()?;
    revert(reverted)?;
    reverted.spawn()?;
    ends_with(reverted, &["truncated or lost?"])?;
    ensure!(reverted.data_dir().join("member/lost-entries").exists());

    eventually("the leader steps down", || Ok(status(leader)?.leader == 0))?;
    reverted.run()?;
    await_keys(reverted, 3)
}

#[test]
fn the_leader_of_the_former_cluster_does_not_make_restored_members_abstain() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&oracle(), &subject(), &subject()], &["--election-timeout=5000"])?;
    // Its term stays above those of the restored cluster.
    [1, 2, 0].repeat(3).into_iter().try_for_each(|number| cluster.move_leader(number))?;
    put(&cluster.members[0], 3)?;
    cluster.settle()?;
    let file = save(&cluster.members[0])?;

    cluster.members[0].pause()?;
    for number in [1, 2] {
        cluster.members[number].kill()?;
        cluster.members[number].add_args(&["--election-timeout=1000"]);
        restore(&cluster, number, &file)?;
    }

    let [former_leader, restored @ ..] = &mut cluster.members[..] else { unreachable!() };
    start_all(restored)?;
    restored[1].stop()?;
    restored[1].run()?;
    former_leader.resume()?;
    for member in restored.iter_mut() {
        ends_with(member, &["truncated or lost?"])?;
        ensure!(!member.data_dir().join("member/lost-entries").exists());
    }

    former_leader.kill()?;
    start_all(restored)?;
    await_keys(&restored[0], 3)
}

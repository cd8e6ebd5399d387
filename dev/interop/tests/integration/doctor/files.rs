//! Diagnoses members with different data, and the data directories of stopped members.

use std::os::unix::fs::FileExt as _;
use std::path::Path;

use anyhow::{Context, ensure};
use interop::cluster::{Cluster, WAIT_TIMEOUT, ask, ctl, eventually, status};
use interop::ctl::Ctl;
use interop::member::Member;
use interop::programs::{retcd_binary, upstream_binary};
use interop::utl::Utl;
use proto::etcdserverpb::{AlarmRequest, AlarmResponse};

use crate::doctor::{expect, expect_well, programs, urls};

/// Each member was restored from a different snapshot.
#[test]
fn members_with_different_data() -> anyhow::Result<()> {
    let program = &programs()[1];
    let dir = tempfile::tempdir()?;
    let source = Member::start(program, &[])?;
    let mut snapshots = Vec::new();
    for day in ["monday", "tuesday"] {
        ctl(&source).run(&["put", "day", day])?.success()?;
        let file = dir.path().join(day);
        let name = file.to_string_lossy().into_owned();
        ctl(&source).run(&["snapshot", "save", &name])?.success()?;
        ctl(&source).run(&["del", "day"])?.success()?;
        snapshots.push(file);
    }
    let tool = Utl { program: upstream_binary("3.5", "etcdutl") };
    let restore = |number: usize, member: &Member, initial: &str| {
        let snapshot = &snapshots[usize::from(number == 2)];
        tool.restore(snapshot, member, &format!("n{number}"), initial, &[])
    };
    let mut cluster = Cluster::start_from(&[program, program, program], &[], |_, _| Ok(()), restore)?;
    // The revisions differ too, so write until all members have a revision in common.
    for _ in 0..3 {
        ctl(&cluster.members[0]).run(&["put", "k", "v"])?.success()?;
    }
    let seen = expect(&cluster.members[0].client_url(), &[], "data-differ")?;
    ensure!(seen.report["findings"][0]["members"] == serde_json::json!(["n2"]), "{seen:?}");
    // The suggested command works.
    let next = seen.report["findings"][0]["next"].as_str().unwrap_or_default();
    let replace = next.lines().rev().find_map(|line| line.strip_prefix("etcdctl ")).context("no command")?;
    let replace = replace.split(" # ").next().unwrap_or_default();
    cluster.members[2].stop()?;
    let tool = Ctl { program: retcd_binary("etcdctl"), endpoint: cluster.members[0].client_url() };
    tool.run(&replace.split(' ').collect::<Vec<_>>())?.success()?;
    let lost = &mut cluster.members[2];
    lost.empty()?;
    lost.add_args(&["--initial-cluster-state", "existing"]);
    lost.run()?;
    expect_well(&urls(&cluster), &[])?;
    Ok(())
}

#[test]
fn the_alarm_is_set() -> anyhow::Result<()> {
    for program in programs() {
        let member = Member::start(&program, &[])?;
        let id = status(&member)?.header.map_or(0, |header| header.member_id);
        let raise = AlarmRequest { action: 1, member_id: id, alarm: 2 };
        ask::<AlarmResponse>(&member, "/etcdserverpb.Maintenance/Alarm", &raise)?;
        expect(&member.client_url(), &[], "corrupt")?;
    }
    Ok(())
}

/// Returns the exit code and output of `etcdutl doctor` for these directories.
fn look(paths: &[&Path]) -> anyhow::Result<(i32, String)> {
    let paths: Vec<_> = paths.iter().map(|path| path.to_string_lossy().into_owned()).collect();
    let tool = Utl { program: retcd_binary("etcdutl") };
    let ran = tool.run(Path::new("."), &["doctor", "--data-dir", &paths.join(",")])?;
    Ok((ran.code, ran.stdout + &ran.stderr))
}

#[test]
fn files_of_stopped_members() -> anyhow::Result<()> {
    for program in programs() {
        let mut cluster = Cluster::start(&[&program, &program, &program], &[])?;
        ctl(&cluster.members[0]).run(&["put", "k", "v"])?.success()?;
        cluster.settle()?;
        cluster.members[2].stop()?;
        let place = cluster.members[2].data_dir();
        let (code, text) = look(&[&place])?;
        ensure!(code == 0 && text.contains("nothing wrong"), "{text}");

        let (code, text) = look(&[&cluster.members[0].data_dir()])?;
        ensure!(code == 1 && text.starts_with("ERROR files-unseen"), "{text}");

        // The cluster continues without the stopped member. Given two directories, the doctor names the one with newer
        // data.
        ctl(&cluster.members[0]).run(&["put", "k", "w"])?.success()?;
        cluster.members[1].stop()?;
        let newer = cluster.members[1].data_dir();
        let (code, text) = look(&[&place, &newer])?;
        let named = format!("files-newest: {}:", newer.display());
        ensure!(code == 0 && text.contains(&named), "{text}");

        let file = std::fs::OpenOptions::new().write(true).open(place.join("member/snap/db"))?;
        file.write_all_at(&vec![0xa5; file.metadata()?.len() as usize - 8_192], 8_192)?;
        let (code, text) = look(&[&place])?;
        ensure!(code == 1 && text.starts_with("ERROR files-damaged"), "{text}");
        cluster.members[0].kill()?;
    }
    Ok(())
}

/// The removed member is the leader, because a follower may be rejected by its peers before it learns of its removal.
#[test]
fn files_of_a_removed_member() -> anyhow::Result<()> {
    for program in programs() {
        let mut cluster = Cluster::start(&[&program, &program, &program], &[])?;
        let leader = cluster.leader()?;
        let id = status(&cluster.members[leader])?.header.map_or(0, |header| header.member_id);
        let (id, other) = (format!("{id:x}"), (leader + 1) % 3);
        // etcd refuses a removal until all members have been connected for a while, and a member that removes itself
        // may exit before it responds.
        eventually("it is removed", || {
            ctl(&cluster.members[leader]).run(&["member", "remove", &id])?;
            let list = ctl(&cluster.members[other]).run(&["member", "list"])?;
            Ok(list.code == 0 && !list.stdout.contains(&id))
        })?;
        cluster.members[leader].wait_end(WAIT_TIMEOUT)?;
        let (code, text) = look(&[&cluster.members[leader].data_dir()])?;
        ensure!(code == 1 && text.starts_with("ERROR files-removed"), "{text}");
    }
    Ok(())
}

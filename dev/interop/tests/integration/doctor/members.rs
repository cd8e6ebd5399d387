//! Diagnoses members that are down, superfluous or incompatible.

use anyhow::ensure;
use interop::cluster::{Cluster, ctl, eventually, status};
use interop::programs::{subject, subject_as, upstream};
use interop::proxy::{Link, Net};

use crate::doctor::{examine, expect, expect_well, programs, run, urls};

#[test]
fn a_healthy_cluster_and_how_it_loses_its_members() -> anyhow::Result<()> {
    for program in programs() {
        let mut cluster = Cluster::start(&[&program, &program, &program], &[])?;
        let all = urls(&cluster);
        let first = cluster.members[0].client_url();
        expect_well(&all, &[])?;
        // One endpoint is enough, because the doctor finds the others in the member list.
        let seen = expect_well(&first, &["--for", "2s"])?;
        ensure!(seen.report["members"].as_array().is_some_and(|all| all.len() == 3));

        cluster.members[2].kill()?;
        let seen = expect(&first, &[], "member-down")?;
        ensure!(seen.roots().len() == 1 && seen.consequences().contains(&"one-from-standstill"), "{seen:?}");
        ensure!(seen.ran.code == 1 && seen.report["findings"][0]["members"][0] == "n2", "{seen:?}");
        ensure!(examine(&first, &["--fail-on", "never"])?.ran.code == 0);
        cluster.members[2].run()?;
        expect_well(&all, &[])?;

        cluster.members[1].pause()?;
        expect(&first, &["--for", "2s"], "no-answer")?;
        cluster.members[1].resume()?;

        cluster.members[1].kill()?;
        cluster.members[2].kill()?;
        let seen = expect(&first, &["--only", "members,leader"], "member-down")?;
        ensure!(seen.roots().iter().all(|code| *code == "member-down"), "{seen:?}");
        eventually("the last one notices", || {
            Ok(examine(&first, &[])?.consequences().contains(&"no-leader"))
        })?;
        cluster.members[0].kill()?;
        let ran = run(&all, &[])?;
        ensure!(ran.code == 2 && ran.stdout.contains("unreachable"), "{ran:?}");
        let ran = run(&all, &["--only", "disk"])?;
        ensure!(ran.code == 2 && ran.stderr.contains("no member answers"), "{ran:?}");
    }
    Ok(())
}

#[test]
fn members_that_were_added_and_left() -> anyhow::Result<()> {
    for program in programs() {
        let mut cluster = Cluster::start(&[&program], &[])?;
        let first = cluster.members[0].client_url();
        cluster.join(&program, &["--learner"], &[])?;
        let mut next = String::new();
        eventually("it has caught up", || {
            let seen = expect(&first, &[], "learner-left")?;
            next = seen.report["findings"][0]["next"].as_str().unwrap_or_default().to_owned();
            Ok(next.starts_with("etcdctl member promote "))
        })?;
        // The suggested command works.
        let words: Vec<_> = next.split(' ').skip(1).collect();
        eventually("the learner is promoted", || Ok(ctl(&cluster.members[0]).run(&words)?.code == 0))?;
        expect(&first, &[], "even-voters")?;
        let add = ["member", "add", "n9", "--peer-urls", "http://127.0.0.1:1"];
        eventually("a third is added", || Ok(ctl(&cluster.members[0]).run(&add)?.code == 0))?;
        expect(&first, &[], "never-started")?;
    }
    Ok(())
}

#[test]
fn a_stale_peer_url_of_a_single_member_is_reported_until_it_is_updated() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&subject()], &[])?;
    let member = &mut cluster.members[0];
    let moved = format!("http://{}", member.peer_authority().replace("127.0.0.1", "localhost"));
    member.stop()?;
    member.add_args(&["--initial-advertise-peer-urls", &moved]);
    member.run()?;
    expect(&member.client_url(), &[], "setting-ignored")?;

    let records = crate::support::records(member);
    let command = records.iter().find_map(|record| record["command"].as_str()).unwrap_or_default();
    ensure!(command.starts_with("etcdctl member update "), "{}", member.log_tail());
    ctl(member).run(&command.split(' ').skip(1).collect::<Vec<_>>())?.success()?;
    expect_well(&member.client_url(), &[]).map(drop)
}

#[test]
fn leaders_links_versions_and_settings() -> anyhow::Result<()> {
    let (retcd, etcd) = (subject_as("3.6"), upstream("3.5"));
    let net = Net::start(1)?;
    let cluster = Cluster::start_behind(&net, &[&retcd, &retcd, &etcd], &[])?;
    let first = cluster.members[0].client_url();
    expect(&first, &[], "mixed-versions")?;
    let blocked = examine(&first, &["--upgrade-to", "3.7"])?;
    ensure!(blocked.roots()[0] == "upgrade-blocked", "{blocked:?}");

    let skip = ["--skip", "mixed-versions,disk,late-heartbeats,slow-calls"];
    cluster.move_leader(2)?;
    net.between(0, 1, Link::BLOCKED);
    net.cut(0, 1);
    let seen = expect(&first, &skip, "member-unreached")?;
    let names = seen.report["findings"][0]["members"].as_array().cloned().unwrap_or_default();
    ensure!(names.len() == 2 && names.contains(&"n0".into()) && names.contains(&"n1".into()), "{seen:?}");
    net.heal();
    eventually("they are connected again", || {
        Ok(!examine(&first, &skip)?.roots().contains(&"member-unreached"))
    })?;

    for to in [1, 2, 0, 1, 2] {
        cluster.move_leader(to)?;
    }
    expect(&first, &skip, "leader-changes")?;

    let real_quota = ["--quota-backend-bytes", "100000000"];
    let odd = Cluster::start_with(&[&etcd, &etcd, &etcd], &[], |number, member| {
        if number == 1 {
            member.add_args(&real_quota);
        }
        Ok(())
    })?;
    expect(&urls(&odd), &[], "settings-differ")?;
    ensure!(status(&odd.members[0])?.leader != 0);
    Ok(())
}

/// A downgrade was enabled but never completed.
#[test]
fn a_downgrade_that_was_left() -> anyhow::Result<()> {
    let cluster = Cluster::start(&[&subject_as("3.7")], &[])?;
    let first = cluster.members[0].client_url();
    let tool =
        interop::ctl::Ctl { program: interop::programs::retcd_binary("etcdctl"), endpoint: first.clone() };
    eventually("the downgrade begins", || Ok(tool.run(&["downgrade", "enable", "3.6.0"])?.code == 0))?;
    expect(&first, &[], "downgrade-open")?;
    tool.run(&["downgrade", "cancel"])?.success()?;
    expect_well(&first, &[])?;
    Ok(())
}

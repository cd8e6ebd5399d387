//! Tests lowering and raising the cluster version, also beside upstream etcd members.

use anyhow::ensure;
use bench::wire::{Channel, Method};
use interop::block_on;
use interop::cluster::{Cluster, ctl, eventually, status};
use interop::member::Member;
use interop::programs::{subject_as, upstream};
use proto::etcdserverpb as pb;

use crate::support::{ends_with, log_of, wait_for_log};

fn downgrade(member: &Member, action: i32, version: &str) -> anyhow::Result<Result<String, String>> {
    let authority = member.authority();
    block_on(async {
        let channel = Channel::connect(&authority).await?;
        let method = Method::new(&authority, "/etcdserverpb.Maintenance/Downgrade")?;
        let request = pb::DowngradeRequest { action, version: version.to_owned() };
        let answer: Result<pb::DowngradeResponse, _> = channel.call(&method, &request).await;
        Ok(answer.map(|answer| answer.version).map_err(|status| status.message))
    })
}

fn enable(member: &Member, version: &str) -> anyhow::Result<Result<String, String>> {
    downgrade(member, 1, version)
}

fn cluster_version(member: &Member) -> anyhow::Result<String> {
    let answer = interop::http::request(&member.authority(), "GET", "/version", &[], "")?;
    let versions: serde_json::Value = serde_json::from_slice(&answer.body)?;
    Ok(versions["etcdcluster"].as_str().unwrap_or_default().to_owned())
}

/// Waits until every member reports this cluster version and storage version.
fn all_at(cluster: &Cluster, version: &str, storage: &str) -> anyhow::Result<()> {
    eventually(&format!("all at {version}, storage {storage}"), || {
        for member in &cluster.members {
            if cluster_version(member)? != version || status(member)?.storage_version != storage {
                return Ok(false);
            }
        }
        Ok(true)
    })
}

fn restart_as(member: &mut Member, version: &str) -> anyhow::Result<()> {
    member.stop()?;
    member.use_program(&subject_as(version));
    member.run()
}

#[test]
fn a_cluster_goes_down_a_version_and_up_again() -> anyhow::Result<()> {
    let retcd = subject_as("3.7");
    let mut cluster = Cluster::start(&[&retcd, &retcd, &retcd], &["--downgrade-check-time=1s"])?;
    all_at(&cluster, "3.7.0", "3.7.0")?;
    let refused = enable(&cluster.members[0], "3.5")?;
    ensure!(refused == Err("etcdserver: invalid downgrade target version".to_owned()), "{refused:?}");

    // A cancelled downgrade changes nothing.
    ensure!(enable(&cluster.members[0], "3.6")? == Ok("3.7".to_owned()));
    all_at(&cluster, "3.6.0", "3.6.0")?;
    ensure!(status(&cluster.members[1])?.downgrade_info.is_some_and(|job| job.enabled));
    let refused = enable(&cluster.members[1], "3.5")?;
    ensure!(refused == Err("etcdserver: cluster has a downgrade job in progress".to_owned()), "{refused:?}");
    for member in &cluster.members {
        wait_for_log(member, "Cluster version downgrade detected, forcing snapshot")?;
        wait_for_log(member, "The server is ready to downgrade")?;
    }
    ensure!(downgrade(&cluster.members[2], 2, "")? == Ok("3.6".to_owned()));
    all_at(&cluster, "3.7.0", "3.7.0")?;

    // Enable the downgrade again, and this time replace the servers. A server older than the target version refuses
    // to start.
    cluster.members[0].stop()?;
    cluster.members[0].use_program(&subject_as("3.6"));
    cluster.members[0].spawn()?;
    ends_with(&mut cluster.members[0], "invalid downgrade; server version is lower")?;
    cluster.members[0].use_program(&retcd);
    cluster.members[0].run()?;
    ensure!(enable(&cluster.members[0], "3.6")? == Ok("3.7".to_owned()));
    all_at(&cluster, "3.6.0", "3.6.0")?;
    for member in &mut cluster.members {
        restart_as(member, "3.6")?;
        ctl(member).run(&["put", "during", "the downgrade"])?.success()?;
    }
    eventually("the job is over", || {
        Ok(status(&cluster.members[0])?.downgrade_info.is_some_and(|job| !job.enabled))
    })?;
    all_at(&cluster, "3.6.0", "3.6.0")?;
    ensure!(status(&cluster.members[1])?.version == "3.6.14");

    // Downgrade once more, to a release whose database has no storage version. Then upgrade to the newest release.
    ensure!(enable(&cluster.members[2], "3.5")? == Ok("3.6".to_owned()));
    all_at(&cluster, "3.5.0", "3.5.0")?;
    for member in &mut cluster.members {
        restart_as(member, "3.5")?;
    }
    eventually("the second job is over", || {
        let logs: Vec<String> = cluster.members.iter().map(log_of).collect::<Result<_, _>>()?;
        Ok(logs.concat().matches("the cluster has been downgraded").count() == 2)
    })?;
    cluster.settle()?;
    for member in &mut cluster.members {
        restart_as(member, "3.7")?;
    }
    all_at(&cluster, "3.7.0", "3.7.0")
}

#[test]
fn a_job_of_etcd_is_carried_out_by_both() -> anyhow::Result<()> {
    let etcd = upstream("3.7");
    let retcd = subject_as("3.7");
    let cluster = Cluster::start(&[&etcd, &retcd, &etcd], &[])?;
    all_at(&cluster, "3.7.0", "3.7.0")?;
    for leader in [0, 1] {
        cluster.move_leader(leader)?;
        ensure!(enable(&cluster.members[1 - leader], "3.6")? == Ok("3.7".to_owned()));
        all_at(&cluster, "3.6.0", "3.6.0")?;
        ensure!(downgrade(&cluster.members[leader], 2, "")? == Ok("3.6".to_owned()));
        all_at(&cluster, "3.7.0", "3.7.0")?;
    }
    let retcd = downgrade(&cluster.members[1], 2, "")?;
    let etcd = downgrade(&cluster.members[0], 2, "")?;
    ensure!(retcd == etcd, "a cancellation without a job: {retcd:?}, {etcd:?}");
    Ok(())
}

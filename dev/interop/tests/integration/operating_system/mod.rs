//! Tests a member's use of the operating system: resource limits, system calls, file locks and systemd.

mod filter;
mod interfaces;
mod optional_calls;
mod refused_calls;
mod system_calls;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::ensure;
use interop::cluster::{Cluster, eventually};
use interop::ctl::Ctl;
use interop::member::Member;
use interop::programs::{Program, retcd_binary, subject};

const CLUSTER_FLAGS: [&str; 4] =
    ["--enable-pprof", "--snapshot-count=5", "--snapshot-catchup-entries=2", "--bcrypt-cost=4"];

/// Returns retcd, started through the shell command `wrapper`.
fn wrapped(dir: &Path, wrapper: &str) -> anyhow::Result<Program> {
    let retcd = subject();
    let path = dir.join("etcd");
    fs::write(&path, format!("#!/bin/sh\nexec {wrapper} '{}' \"$@\"\n", retcd.path.display()))?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
    Ok(Program { path, ..retcd })
}

/// Runs `etcdctl` once the member serves.
fn run(member: &Member, command: &str) -> anyhow::Result<String> {
    let tool = Ctl { program: retcd_binary("etcdctl"), endpoint: member.client_url() };
    tool.run(&command.split(' ').chain(["--command-timeout=60s"]).collect::<Vec<_>>())?.success()
}

/// Replaces the last member's database in each way: by a snapshot from the leader, a defragmentation and a repair.
fn replace_database(cluster: &mut Cluster) -> anyhow::Result<()> {
    let has_logged =
        |member: &Member, text: &str| anyhow::Ok(fs::read_to_string(member.log_file())?.contains(text));
    let write = |member: &Member| eventually("a write succeeds", || Ok(run(member, "put key value").is_ok()));

    cluster.members[2].stop()?;
    (0..20).try_for_each(|_| write(&cluster.members[0]))?;
    // A restart ends the time for which a leader keeps entries for an absent follower.
    for member in &mut cluster.members[..2] {
        member.stop()?;
        member.spawn()?;
    }
    let member = &mut cluster.members[2];
    member.run()?;
    ensure!(has_logged(member, "received and saved database snapshot")?, "{}", member.log_tail());

    run(member, "defrag")?;
    write(member)?;

    member.stop()?;
    fs::remove_file(member.data_dir().join("member/snap/db"))?;
    member.run()?;
    write(member)?;
    cluster.settle()
}

#[test]
fn a_database_is_replaced_under_a_limit_on_address_space() -> anyhow::Result<()> {
    // One map with a reserve of 10 GiB would fit into the first limit, and none into the second.
    for gib in [16_u64, 8] {
        let dir = tempfile::tempdir()?;
        let limited = wrapped(dir.path(), &format!("env GOMAXPROCS=2 prlimit --as={}", gib << 30))?;
        replace_database(&mut Cluster::start(&[&limited; 3], &CLUSTER_FLAGS)?)?;
    }
    Ok(())
}

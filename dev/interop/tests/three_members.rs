//! The end-to-end test of `tools/test --quick`. It needs only retcd's own binaries.

use interop::block_on;
use interop::cluster::Cluster;
use interop::ctl::Ctl;
use interop::member::Member;
use interop::programs::{retcd_binary, subject};
use interop::utl::Utl;
use interop::writers::{Ledger, kill_under_load, read_all};

fn check_every_member(cluster: &Cluster, ledgers: &[Ledger]) -> anyhow::Result<()> {
    for member in &cluster.members {
        let (kvs, _) = block_on(read_all(&member.authority()))?;
        ledgers.iter().try_for_each(|ledger| ledger.check(&kvs))?;
    }
    cluster.settle()
}

#[test]
fn acknowledged_writes_survive_a_killed_leader_and_a_restore() -> anyhow::Result<()> {
    let retcd = subject();
    let programs = [&retcd; 3];
    let mut cluster = Cluster::start(&programs, &[])?;

    let leader = cluster.leader()?;
    let ledgers = kill_under_load(&mut cluster, leader)?;
    cluster.members[leader].run()?;
    check_every_member(&cluster, &ledgers)?;

    let dir = tempfile::tempdir()?;
    let snapshot = dir.path().join("snapshot.db").display().to_string();
    let etcdctl = Ctl { program: retcd_binary("etcdctl"), endpoint: cluster.members[leader].client_url() };
    etcdctl.run(&["snapshot", "save", &snapshot])?.success()?;
    drop(cluster);

    let restore = |number: usize, member: &Member, initial: &str| {
        Utl { program: retcd_binary("etcdutl") }.restore(
            snapshot.as_ref(),
            member,
            &format!("n{number}"),
            initial,
            &[],
        )
    };
    let restored = Cluster::start_from(&programs, &[], |_, _| Ok(()), restore)?;
    check_every_member(&restored, &ledgers)
}

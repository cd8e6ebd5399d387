//! Routine work on a healthy cluster must trigger no protective mechanism, and leave no file behind.

use std::fs;

use anyhow::{Context, ensure};
use interop::cluster::{Cluster, ask, eventually, status, write_key};
use interop::http;
use interop::member::Member;
use interop::programs::subject;
use proto::etcdserverpb as pb;

use crate::support::said;

/// A member that is short of memory refuses writes of this size.
const VALUE_BYTES: usize = 100_000;

fn header(member: &Member) -> anyhow::Result<pb::ResponseHeader> {
    status(member)?.header.context("the response has no header")
}

/// Makes `member` compare its data with that of its peers, as if `peer` had asked, until it has a result.
fn compare_data(member: &Member, peer: &Member) -> anyhow::Result<()> {
    let sender = header(peer)?;
    let cluster_id = format!("{:x}", sender.cluster_id);
    let sender_id = format!("{:x}", sender.member_id);
    let headers = [("X-Etcd-Cluster-ID", &*cluster_id), ("X-Server-From", &*sender_id)];

    let before = checks(member, "same");
    eventually("the data are found equal", || {
        ensure!(
            http::request(&member.peer_authority(), "POST", "/retcd/compare", &headers, "")?.status == 204
        );
        Ok(checks(member, "same") > before)
    })
}

/// A series does not exist before its first check.
fn checks(member: &Member, result: &str) -> f64 {
    member.metric(&format!("retcd_data_checks_total{{result=\"{result}\"}}")).unwrap_or_default()
}

fn await_freed_database(member: &Member) -> anyhow::Result<()> {
    let maps = format!("/proc/{}/maps", member.pid().context("the member has stopped")?);
    eventually("the replaced database is freed", || Ok(!fs::read_to_string(&maps)?.contains("/db (deleted)")))
}

#[test]
fn load_shedding_and_quarantine_stay_off_during_routine_work() -> anyhow::Result<()> {
    let flags = [
        "--memory-limit=256MiB",
        "--election-timeout=3000",
        "--strict-reconfig-check=false",
        "--snapshot-count=10",
        "--snapshot-catchup-entries=1",
    ];
    let mut cluster = Cluster::start(&[&subject(); 2], &flags)?;
    (0..20).try_for_each(|_| write_key(&cluster.members[0], "key", "value"))?;
    let joined = cluster.join(&subject(), &["--learner"], &flags)?;
    eventually("a snapshot is installed", || {
        Ok(!said(&cluster.members[joined], "applied snapshot").is_empty())
    })?;
    await_freed_database(&cluster.members[joined])?;

    let [first, second, _] = &cluster.members[..] else { unreachable!() };
    for (member, peer) in [(first, second), (second, first)] {
        let write = || (0..10).try_for_each(|_| write_key(member, "large", vec![7; VALUE_BYTES]));
        write()?;

        std::thread::scope(|scope| {
            let writers = [(); 3].map(|()| scope.spawn(write));
            let comparison = scope.spawn(|| compare_data(member, peer));

            let compaction = pb::CompactionRequest { revision: header(member)?.revision, physical: true };
            ask::<()>(member, "/etcdserverpb.KV/Compact", &compaction)?;
            ask::<()>(member, "/etcdserverpb.Maintenance/Defragment", &())?;
            writers
                .into_iter()
                .chain([comparison])
                .try_for_each(|thread| thread.join().expect("the thread does not panic"))
        })?;
        await_freed_database(member)?;
    }

    for member in &cluster.members {
        ensure!(checks(member, "different") == 0.0);
        for name in [
            "retcd_member_quarantined",
            "retcd_memory_refused_requests_total",
            "retcd_memory_delayed_requests_total",
        ] {
            ensure!(member.metric(name)? == 0.0, "{name} is not 0");
        }
    }
    Ok(())
}

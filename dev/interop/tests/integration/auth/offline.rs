//! After `etcdutl auth`, upstream etcd must not send a new member the entries from before the change.

use anyhow::ensure;
use interop::cluster::{Cluster, ask, ctl, eventually, status};
use interop::programs::upstream;
use interop::scripts::put;
use proto::etcdserverpb::PutResponse;

use crate::backup::offline_changes::{enable_auth, etcdutl};

#[test]
fn a_member_that_joins_etcd_gets_the_changed_database() -> anyhow::Result<()> {
    for release in ["3.5", "3.7"] {
        let etcd = upstream(release);
        let mut cluster = Cluster::start_with(&[&etcd], &["--bcrypt-cost=4"], |_, member| {
            member.add_args(&[&format!("--wal-dir={}/wal", member.dir().display())]);
            Ok(())
        })?;
        let first = &mut cluster.members[0];
        enable_auth(first)?;
        first.stop()?;

        let ran = etcdutl(first, &["auth", "disable", "--data-dir=data", "--wal-dir=wal"])?;
        ensure!(ran.code == 0 && !ran.stderr.contains("cannot"), "{ran:?}");
        first.run()?;
        ask::<PutResponse>(first, "/etcdserverpb.KV/Put", &put("after", "kept"))?;

        let number = cluster.join(&etcd, &["--learner"], &[])?;
        let new = &cluster.members[number];
        eventually("the new member has the write", || {
            Ok(status(new).is_ok()
                && ctl(new).run(&["get", "after", "--consistency=s"])?.stdout.contains("kept"))
        })?;
    }
    Ok(())
}

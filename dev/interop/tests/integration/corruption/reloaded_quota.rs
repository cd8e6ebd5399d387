//! The restart that installs a repaired database must keep a quota that was reloaded from the configuration file.

use anyhow::ensure;
use interop::cluster::eventually;
use interop::member::Member;
use interop::programs::subject;

use crate::corruption::page_checksums::{count_records, database};
use crate::corruption::repair::REPAIRED;
use crate::corruption::temporary_damage::{flip_marked, saves_snapshot, write_marked};
use crate::space::recovery::{configure_by_file, value_of};
use crate::support::said;

#[test]
fn a_repair_keeps_the_reloaded_quota_and_later_reloads_work() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut member = Member::prepare(&subject(), &[], dir.path())?;
    let set_quota = configure_by_file(&mut member);
    set_quota(32 << 20)?;
    member.run()?;
    write_marked(&member)?;

    for (repairs, quota) in [(1, 128 << 20), (2, 64 << 20)] {
        set_quota(quota)?;
        eventually("the quota is reloaded", || {
            Ok(value_of(&member, "etcd_server_quota_backend_bytes ")? == quota as f64)
        })?;
        // A running member ignores a quota below its data, so the restart must not take it from the file either.
        set_quota(1)?;

        flip_marked(&database(&member))?;
        ensure!(!saves_snapshot(&member)?);
        eventually("the member is repaired", || Ok(count_records(&member, REPAIRED) == repairs))?;
        member.wait_serving()?;

        let starts = said(&member, "enabled backend quota");
        ensure!(starts.last().is_some_and(|record| record["quota-size-bytes"] == quota), "{starts:?}");
    }
    Ok(())
}

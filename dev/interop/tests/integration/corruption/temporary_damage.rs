//! Damage that disappears must be forgotten without a repair or a restart.

use std::path::Path;

use anyhow::ensure;
use interop::cluster::{ask, ctl, eventually};
use interop::member::Member;
use interop::programs::subject;
use interop::scripts::put;
use proto::etcdserverpb::PutResponse;

use crate::corruption::page_checksums::{database, with_scrub};
use crate::corruption::repair::{commit, overwrite};
use crate::space::recovery::value_of;

const MARK: &str = "<marked value>";

/// Writes a marked value, and enough others that no later write touches its page or its block of the WAL.
pub fn write_marked(member: &Member) -> anyhow::Result<()> {
    for number in 0..20 {
        let value = if number == 5 { MARK.to_owned() } else { "v".repeat(1500) };
        ask::<PutResponse>(member, "/etcdserverpb.KV/Put", &put(&number.to_string(), &value))?;
    }
    commit(member)
}

/// Flips a bit in each copy of the marked value. A second call undoes that.
pub fn flip_marked(path: &Path) -> anyhow::Result<()> {
    let bytes = std::fs::read(path)?;
    for (offset, window) in bytes.windows(MARK.len()).take(1 << 20).enumerate() {
        if window[1..] == MARK.as_bytes()[1..] {
            overwrite(path, offset, &[window[0] ^ 1])?;
        }
    }
    Ok(())
}

/// Returns whether a snapshot succeeds. It verifies every page.
pub fn saves_snapshot(member: &Member) -> anyhow::Result<bool> {
    let file = member.dir().join("snapshot.db");
    Ok(ctl(member).run(&["snapshot", "save", &file.to_string_lossy()])?.code == 0)
}

#[test]
fn a_page_is_read_again_long_before_the_next_scrub() -> anyhow::Result<()> {
    let member = Member::start(&subject(), &["--self-repair=off"])?;
    write_marked(&member)?;

    flip_marked(&database(&member))?;
    ensure!(!saves_snapshot(&member)?);
    ensure!(value_of(&member, "retcd_backend_damaged_pages ")? == 1.0);

    flip_marked(&database(&member))?;
    eventually("the damage is forgotten", || Ok(value_of(&member, "retcd_backend_damaged_pages ")? == 0.0))?;
    ensure!(saves_snapshot(&member)?);
    Ok(())
}

#[test]
fn a_segment_counts_as_damaged_until_it_verifies() -> anyhow::Result<()> {
    let member = Member::start(&with_scrub(), &["--self-repair=off"])?;
    write_marked(&member)?;

    for expected in [1.0, 0.0] {
        flip_marked(&member.data_dir().join("member/wal/0000000000000000-0000000000000000.wal"))?;
        eventually("the metric changes", || {
            Ok(value_of(&member, "retcd_wal_damaged_segments ")? == expected)
        })?;
    }
    Ok(())
}

//! What the archive holds after a member has restarted during an outage of the storage.

use interop::cluster::eventually;
use jiff::{SignedDuration, Timestamp};

use crate::backup::history::archived_member;
use crate::backup::place::Place;
use crate::backup::{assert_has, expect, with_client};

pub fn during_outage<T>(place: &Place, work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let (there, away) = (place.dir().join("archive"), place.dir().join("away"));
    std::fs::rename(&there, &away)?;
    let result = work()?;

    // An upload that was in flight may have created the directory again.
    let _ = std::fs::remove_dir_all(&there);
    std::fs::rename(&away, &there)?;
    Ok(result)
}

#[test]
fn unarchived_entries_outlast_max_wals() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let mut member = archived_member(&place, &["--max-wals=1", "--snapshot-count=5"])?;
    during_outage(&place, || {
        with_client(&member, async |client| {
            for _ in 0..85 {
                client.kv().put("large", vec![b'x'; 1_000_000]).await?;
            }
            Ok(())
        })?;

        // Each start purges the WAL, and a stop waits for that.
        member.stop()?;
        member.run()?;
        member.stop()
    })?;

    member.run()?;
    place.wait_stored(1, 86)
}

#[test]
fn a_change_whose_time_was_lost_is_never_dated_earlier() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let mut member = archived_member(&place, &[])?;
    expect(&member, 0, "put precious 1")?;
    place.wait_stored(1, 2)?;

    let before_deletion = during_outage(&place, || {
        // Only a period of more than two seconds counts as uncertain.
        let target = Timestamp::now() + SignedDuration::from_millis(2100);
        eventually("the target time has passed", || Ok(Timestamp::now() > target))?;
        expect(&member, 0, "del precious")?;
        member.stop()?;

        // A crash can lose the samples that a clean stop saves.
        std::fs::remove_file(member.data_dir().join("member/backup-times"))?;
        Ok(target)
    })?;
    member.run()?;
    expect(&member, 0, "put later 1")?;
    place.wait_stored(1, 4)?;

    let restore = format!("restore --dry-run --to-time={before_deletion}");
    assert_has(
        &place.expect(0, &format!("{restore} --refuse-gaps=false"))?,
        "1 key, GAP: the times of the changes between",
    );
    assert_has(&place.expect(1, &restore)?, "--timeline=1 --to-revision=2");
    assert_has(&place.expect(0, "history --key=precious --deletes-only -w=json")?, "earliestTime");
    assert_has(
        &expect(&member, 1, &format!("backup revert --prefix=precious --to-time={before_deletion} --yes"))?,
        "were not recorded",
    );
    Ok(())
}

//! An application marks a record, and then deletes it. The undo cannot know which value is the right one.

use anyhow::{Context as _, ensure};
use interop::member::Member;

use crate::backup::{assert_has, expect, with_client};
use crate::undo::sources::{commands, run_history, scratch_files, search, values};
use crate::undo::wal::{compact, member_with_short_wal};

const WARNING: &str = "Changed shortly before the deletion";

/// Each step is `KEY=VALUE`, `-KEY`, or `pause` for 150 revisions.
fn play(member: &Member, steps: &str) -> anyhow::Result<()> {
    with_client(member, async |client| {
        for step in steps.replace("pause", &["clock=1"; 150].join(" ")).split(' ') {
            match step.split_once('=') {
                Some((key, value)) => _ = client.kv().put(key, value).await?,
                None => _ = client.call(client::Op::delete(&step[1..])).await?,
            }
        }
        Ok(())
    })
}

#[test]
fn a_marked_record_is_named_with_the_command_for_its_earlier_value() -> anyhow::Result<()> {
    for steps in [
        "a/1=created a/2=part pause a/1=dropping -a/2 -a/1",
        "a/1=created a/2=part pause a/1=dropping a/1=dropped -a/1 -a/2",
        "a/1=0 a/1=1 a/1=2 a/1=3 a/1=created a/2=part pause a/1=dropping -a/2 -a/1",
    ] {
        let (member, wal) = member_with_short_wal()?;
        play(&member, steps)?;
        let exact = commands(&search(&member, 0, "undo --prefix=a/ --dry-run")?);
        compact(&member)?;

        let late = format!(
            "undo --prefix=a/ {wal} --accept-wal-values --dry-run --scratch-dir={}/late",
            member.dir().display()
        );
        let preview = expect(&member, 0, &late)?;
        assert_has(&preview, "may be part of the accident: 1 in a/: 1\n");
        assert_has(&run_history(&member, 2, &preview)?, "\n-created\n");

        let undone = expect(&member, 0, &exact[0])?;
        assert_has(&undone, "may be part of the accident: 1 in a/: 1\n");
        ensure!(values(&member)?.contains("a/1 drop") && scratch_files(&member)?.len() == 1, "{undone}");
        assert_has(&run_history(&member, 0, &undone)?, "\n-created\n");

        expect(&member, 0, &commands(&undone)[0])?;
        assert_eq!(values(&member)?, "a/1 created a/2 part a/old 1");
    }
    Ok(())
}

#[test]
fn a_mark_from_before_the_compaction_is_shown_from_the_wal() -> anyhow::Result<()> {
    for (before, after) in [
        ("a/1=created pause a/1=dropping", "-a/1"),
        ("a/1=created pause a/1=dropping", "a/1=dropped -a/1"),
        ("a/1=0 a/1=created a/2=part pause a/1=dropping -a/2", "clock=1 -a/1"),
    ] {
        let (member, wal) = member_with_short_wal()?;
        play(&member, before)?;
        compact(&member)?;
        play(&member, after)?;

        let found = search(&member, 0, &format!("undo a/1 {wal} --dry-run"))?;
        let undone = expect(&member, 0, &commands(&found)[0])?;
        assert_has(&undone, WARNING);
        assert_has(&run_history(&member, 2, &undone)?, "\n-created\n");
    }
    Ok(())
}

#[test]
fn the_commands_for_many_marks_can_be_listed_after_the_undo() -> anyhow::Result<()> {
    let (member, _) = member_with_short_wal()?;
    play(&member, "a/1=0 a/2=0 a/3=0 a/4=0 pause a/1=x a/2=x a/3=x a/4=x -a/1 -a/2 -a/3 -a/4")?;

    let undone = expect(&member, 0, &commands(&search(&member, 0, "undo --prefix=a/ --dry-run")?)[0])?;
    let all = undone.lines().find_map(|line| line.strip_prefix("  To see all 4 commands, run: etcdctl "));
    for command in commands(&expect(&member, 0, all.context(undone.clone())?)?) {
        expect(&member, 0, &command)?;
    }
    assert_eq!(values(&member)?, "a/1 0 a/2 0 a/3 0 a/4 0 a/old 1");
    Ok(())
}

#[test]
fn other_edits_are_not_taken_for_marks() -> anyhow::Result<()> {
    for steps in [
        "a/1=0 a/1=1 a/1=2 a/1=3 a/1=4 a/1=5 -a/1",
        "a/1=0 a/1=1 pause a/1=2 pause a/1=3 -a/1",
        "a/1=0 a/1=1 pause -a/1",
    ] {
        let (member, wal) = member_with_short_wal()?;
        play(&member, steps)?;
        let exact = commands(&search(&member, 0, "undo --prefix=a/ --dry-run")?);
        compact(&member)?;

        let late = format!(
            "undo --prefix=a/ {wal} --accept-wal-values --dry-run --scratch-dir={}/late",
            member.dir().display()
        );
        for command in [&late, &exact[0]] {
            let printed = expect(&member, 0, command)?;
            ensure!(printed.contains("+ a/1") && !printed.contains(WARNING), "{printed}");
        }
    }
    Ok(())
}

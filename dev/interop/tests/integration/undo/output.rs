//! The output of `undo` and `history` fits on a screen, and its commands can be pasted.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use interop::cluster::write_key;
use interop::member::Member;
use interop::programs::{oracle, retcd_binary};

use crate::backup::{assert_has, expect, with_client};
use crate::undo::sources::{commands, run_all, run_history, scratch_files, search, values};
use crate::undo::wal::{compact, member_with_short_wal};

const SCREEN_LINES: usize = 50;

#[test]
fn long_lists_are_counted_unless_all_keys_are_requested() -> anyhow::Result<()> {
    let (member, wal) = member_with_short_wal()?;
    with_client(&member, async |client| {
        for number in 0..60 {
            client.kv().put(format!("a/{number}"), "job").await?;
            client.call(client::Op::delete(format!("a/{number}"))).await?;
        }
        Ok(())
    })?;

    let check = |code, line: &str| -> anyhow::Result<()> {
        let line = format!("{line} --prefix=a/ --scratch-dir={}/{}", member.dir().display(), line.len());
        let short = expect(&member, code, &line)?;
        ensure!(short.lines().count() <= SCREEN_LINES && short.contains("pass --keys"), "{short}");
        ensure!(expect(&member, code, &format!("{line} --keys"))?.lines().count() > 60, "{line}");
        Ok(())
    };
    check(0, "undo --dry-run")?;
    check(0, "history --deletes-only")?;
    compact(&member)?;
    check(2, &format!("undo --dry-run {wal}"))?;
    check(0, &format!("undo --dry-run --accept-wal-values {wal}"))
}

#[test]
fn printed_commands_begin_as_the_tool_was_invoked() -> anyhow::Result<()> {
    let member = Member::start(&oracle(), &[])?;
    let tools = member.dir().join("my tools");
    std::fs::create_dir(&tools)?;
    for (tool, name) in [("etcdctl", "etcdctl"), ("etcdctl", "retcdctl"), ("etcdutl", "etcdutl")] {
        std::os::unix::fs::symlink(retcd_binary(tool), tools.join(name))?;
    }
    let shell = |line: &str| -> anyhow::Result<String> {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", &format!("{line} 2>&1")]).current_dir(member.dir()).env_clear();
        command.env("TMPDIR", member.dir()).env("ETCDCTL_ENDPOINTS", member.client_url());
        Ok(String::from_utf8(command.output()?.stdout)?)
    };

    for search in [
        "'my tools/etcdctl' undo a/1 --dry-run",
        "'my tools/retcdctl' history a/1",
        "'my tools/etcdutl' backup history now.db --prefix a/",
    ] {
        run_all(&member, &format!("put a/1 1; del a/1; snapshot save {}/now.db", member.dir().display()))?;
        let found = shell(search)?;
        let printed = found.lines().find(|line| line.contains(" --deletes-only ")).context(found.clone())?;
        shell(&format!("{} --yes", printed.trim_end_matches(" --dry-run")))?;
        assert_eq!(values(&member)?, "a/1 1", "{printed}");
    }

    assert_has(&shell("'my tools/etcdctl' get a --rev 99")?, "`'my tools/etcdctl' endpoint status");
    assert_has(&shell("SUDO_USER=me 'my tools/etcdutl' undo")?, "use: sudo 'my tools/etcdctl' undo");
    Ok(())
}

/// A shell cuts a word at a zero byte, so a command for such a key would select another.
#[test]
fn no_printed_command_names_a_key_with_a_zero_byte() -> anyhow::Result<()> {
    let member = Member::start(&oracle(), &[])?;
    let [kept, marked, overwritten] = ["a/dir\0kept", "a/dir\0marked", "a/dir\0overwritten"];
    for key in ["a/dir", kept, marked, overwritten] {
        write_key(&member, key, "original")?;
    }
    write_key(&member, overwritten, "wrong")?;
    write_key(&member, marked, "dropping")?;
    with_client(&member, async |client| {
        for key in [kept, marked] {
            client.call(client::Op::delete(key)).await?;
        }
        Ok(())
    })?;
    write_key(&member, kept, "again")?;

    let found = search(&member, 0, "undo --prefix=a/ --dry-run")?;
    let undone = expect(&member, 2, &commands(&found)[0])?;
    for printed in [&found, &undone] {
        ensure!(!printed.contains("-key "), "{printed}");
    }
    assert_has(&run_history(&member, 0, &undone)?, "-original");
    Ok(())
}

#[test]
fn a_step_that_never_awaits_is_interrupted_too() -> anyhow::Result<()> {
    let member = Member::start(&oracle(), &[])?;
    with_client(&member, async |client| Ok(client.kv().put("a/1", "line\n".repeat(200_000)).await?))?;
    run_all(&member, "del a/1")?;
    search(&member, 0, "history a/1")?;

    for signal in ["INT", "TERM"] {
        let mut history = Command::new(retcd_binary("etcdctl"))
            .args(["history", "a/1", "--diff", "--endpoints", &member.client_url(), "--scratch-dir"])
            .arg(member.dir().join("scratch"))
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;

        // The diff fills the pipe, so the command blocks in a write.
        let mut stdout = BufReader::new(history.stdout.take().context("a pipe")?);
        stdout.read_line(&mut String::new())?;
        ensure!(
            Command::new("sh")
                .arg("-c")
                .arg(format!("kill -s {signal} {}", history.id()))
                .status()?
                .success()
        );

        let ended = history.wait_with_output()?;
        assert_eq!(ended.status.code(), Some(5));
        let said = String::from_utf8(ended.stderr)?;
        assert_has(&said, "To resume, run:");
        assert_has(&said, "These files are kept.");
        assert_eq!(scratch_files(&member)?.len(), 1);
    }
    Ok(())
}

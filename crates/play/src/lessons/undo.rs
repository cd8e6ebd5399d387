//! A lesson in which keys are deleted and brought back, with the real tools. It also works with upstream members.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use client::proto::etcdserverpb as pb;

use super::operations::save;
use super::{Stage, Tone};

/// The exit code of a search with a gap, and of an undo that has kept a newer value.
const INCOMPLETE: i32 = 2;

pub async fn undo(stage: &Stage) -> anyhow::Result<()> {
    let play = &stage.play;
    let member = play.some_leader().await?.number;
    let dir = std::path::absolute(play.data_dir(member))?;
    let rescue = Rescue::new(&std::path::absolute(play.dir())?)?;

    stage.write("shop/apples", "3").await?;
    save(stage, member, &rescue.0.join("nightly.db")).await?;
    stage.write("shop/pears", "5").await?;
    stage.write("shop/plums", "8").await?;
    stage.say("The nightly snapshot has the key shop/apples. The keys shop/pears and shop/plums were written after it.");

    stage.next("Next, you make a mistake: etcdctl del shop/ --prefix").await;
    let (key, range_end) = client::internal::with_prefix("shop/");
    let deleted =
        stage.client(member)?.call(pb::DeleteRangeRequest { range_end, ..client::Op::delete(key) }).await?;
    ensure!(
        deleted.deleted > 0,
        "the keys were already deleted: start the lesson again, and let it delete them"
    );
    let revision = deleted.header.context("the response has no header")?.revision;
    stage.write("shop/plums", "9").await?;
    stage.client(member)?.call(pb::CompactionRequest { revision: revision + 1, physical: true }).await?;
    stage.seen(
        "The keys are gone, and the history is compacted. Meanwhile, a client has set shop/plums to 9.",
    );

    stage.next("The WAL still has every write. Next, we search it for the deletion. Before the compaction, the search would have needed no files.").await;
    let endpoints = format!("--endpoints={}", play.client_url(member));
    let wal = format!("--source-wal-dir={}", dir.join("member/wal").display());
    let undo = ["undo", &endpoints, "--prefix=shop/", "--snapshot=nightly.db", &wal];
    let found = rescue.etcdctl(stage, &[&undo[..], &["--dry-run"]].concat()).await?;
    ensure!(
        found.contains(&format!("--revisions {revision}")),
        "the search has not found the deletion: {found}"
    );

    stage.next(format!("Next, we undo revision {revision}. The cluster keeps running.")).await;
    let revisions = format!("--revisions={revision}");
    rescue.etcdctl(stage, &[&undo[..], &["--deletes-only", &revisions, "--yes"]].concat()).await?;
    for (key, value) in [("shop/apples", "3"), ("shop/pears", "5"), ("shop/plums", "9")] {
        stage.arrives(member, key, value).await?;
    }
    stage.seen("shop/apples is back, and so is shop/pears, which no snapshot had. shop/plums has kept its newer value.");
    Ok(())
}

/// The directory of the snapshots. It is removed on drop.
struct Rescue(PathBuf);

impl Rescue {
    fn new(parent: &Path) -> anyhow::Result<Self> {
        let dir = parent.join("rescue");
        std::fs::create_dir_all(&dir)?;
        Ok(Self(dir))
    }

    /// Runs and shows a command of retcd's etcdctl, and returns its output.
    async fn etcdctl(&self, stage: &Stage, args: &[&str]) -> anyhow::Result<String> {
        let tool = "etcdctl";
        let words: Vec<_> = args.iter().map(cli::text::shell_word).collect();
        stage.play.lesson_state.note(Tone::Command, &format!("{tool} {}", words.join(" ")));

        let beside = std::env::current_exe()?.with_file_name(tool);
        let mut command = tokio::process::Command::new(if beside.is_file() { beside } else { tool.into() });
        // The user's ETCDCTL_* variables are meant for another cluster.
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path))).env("TMPDIR", &self.0);
        let output = command.args(args).current_dir(&self.0).kill_on_drop(true).output().await;
        let output = output.with_context(|| {
            format!("this lesson requires retcd's {tool}, in the same directory as etcd or on the PATH")
        })?;

        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        printed.lines().filter(|line| !line.is_empty()).for_each(|line| stage.say(line));
        ensure!(
            matches!(output.status.code(), Some(0 | INCOMPLETE)),
            "{tool}: {}: {}",
            output.status,
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(printed)
    }
}

impl Drop for Rescue {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

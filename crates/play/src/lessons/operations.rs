//! Lessons for operators: slow disks, lagging followers, damaged and lost disks, restores and upgrades.

use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::future::join_all;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::Instant;

use super::Stage;
use crate::playground::name;

const SLOW_SYNC: Duration = Duration::from_secs(1);
/// The request timeout while disks are slow.
const SLOW_WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of writes that the paused member misses.
const MISSED: usize = 500;
const AT_ONCE: usize = 50;

pub async fn slow_disk(stage: &Stage) -> anyhow::Result<()> {
    let play = &stage.play;
    let leader = play.some_leader().await?.number;
    let follower = stage.followers().await?[0];
    ensure!(
        play.runs_own_program(leader),
        "this lesson does not work with --program, because only this binary can simulate a slow disk"
    );
    let well = timed_write(stage, leader).await?;
    stage.say(format!(
        "A write takes {} ms. It must be fsynced to the WAL on a quorum of members.",
        well.as_millis()
    ));
    stage.next("Next, each fsync on one follower takes one second longer.").await;
    stage.act(format!("disk {} 1s", name(follower))).await?;
    let one = quick_write(stage, leader).await?;
    stage.seen(format!(
        "A write takes {} ms, because the leader and the other follower form a quorum.",
        one.as_millis()
    ));
    stage.act(format!("disk {} 0s", name(follower))).await?;
    stage.next("Next, we slow down the leader's disk instead.").await;
    stage.act(format!("disk {} 1s", name(leader))).await?;
    let two = quick_write(stage, leader).await?;
    stage.seen(format!(
        "A write takes {} ms, because the two followers form a quorum. The leader responds before its own fsync.",
        two.as_millis()
    ));
    stage.say(
        "If the disk stays slow while writes continue, the leader transfers leadership. An upstream etcd leader makes every \
         write wait for its disk, and may lose leadership because it sends no heartbeats meanwhile.",
    );
    stage.next("Next, we slow down the follower's disk as well.").await;
    stage.act(format!("disk {} 1s", name(follower))).await?;
    let three = timed_write(stage, leader).await?;
    ensure!(three >= SLOW_SYNC, "a write took only {three:?} although two disks are slow");
    stage.seen(format!(
        "A write takes {} ms, because every quorum now includes a slow disk.",
        three.as_millis()
    ));
    for member in [leader, follower] {
        stage.act(format!("disk {} 0s", name(member))).await?;
    }
    Ok(())
}

/// Measures the latency of a write that should not have to wait for the slow disk. A slow write is retried, because a
/// busy machine may have delayed it.
async fn quick_write(stage: &Stage, at: usize) -> anyhow::Result<Duration> {
    let quick = async || timed_write(stage, at).await.ok().filter(|took| *took < SLOW_SYNC);
    stage.play.until("a write does not wait for the slow disk", quick).await
}

async fn timed_write(stage: &Stage, at: usize) -> anyhow::Result<Duration> {
    let client = stage.play.client(at)?.with_timeout(SLOW_WRITE_TIMEOUT);
    let started = Instant::now();
    client.kv().put("timed", "write").await?;
    Ok(started.elapsed())
}

pub async fn slow_follower(stage: &Stage) -> anyhow::Result<()> {
    let play = &stage.play;
    let away = stage.followers().await?[0];
    let away_name = name(away);
    stage.write("here", "all").await?;
    stage.arrives(away, "here", "all").await?;
    stage
        .next(format!(
            "Next, {away_name} is paused while {MISSED} keys are written. The other members do not wait for it."
        ))
        .await;
    stage.act(format!("pause {away_name}")).await?;
    let leader = play.some_leader().await?.number;
    let client = play.client(leader)?;
    for first in (0..MISSED).step_by(AT_ONCE) {
        let client = client.with_timeout(SLOW_WRITE_TIMEOUT);
        let writes =
            (first..first + AT_ONCE).map(|number| client.kv().put(format!("missed/{number:03}"), "x"));
        for written in join_all(writes).await {
            written?;
        }
    }
    stage.seen(format!("{MISSED} keys were written with only two of three members."));
    stage.next(format!("Next, {away_name} resumes. Watch its revision.")).await;
    stage.act(format!("resume {away_name}")).await?;
    stage.arrives(away, &format!("missed/{:03}", MISSED - 1), "x").await?;
    stage.seen(format!(
        "{away_name} has caught up. The leader sent it the Raft entries that it missed. If a follower is too far behind, \
         the leader sends a snapshot of its whole database instead."
    ));
    Ok(())
}

pub async fn damage(stage: &Stage) -> anyhow::Result<()> {
    const VALUE: &str = "1000 euros";
    let play = &stage.play;
    let damaged = stage.followers().await?[0];
    let damaged_name = name(damaged);
    ensure!(
        play.runs_own_program(damaged),
        "this lesson does not work with --program, because upstream etcd has no page checksums"
    );
    stage.write("balance", VALUE).await?;
    stage.say(format!("The key \"balance\" has the value \"{VALUE}\" on all three members."));
    stage.next(format!("Next, the disk of {damaged_name} flips one bit, which turns the 1 into a 9.")).await;
    let member_dir = play.data_dir(damaged).join("member");
    let kept = member_dir.join("snap/db.damaged.1");
    // The value reaches the file with the next commit. A commit can also replace the damaged page with a sound one.
    let is_repaired = async || {
        let is_repaired = kept.exists();
        if !is_repaired && !member_dir.join("snap/db.replacement").exists() {
            flip_first_byte(&member_dir.join("snap/db"), VALUE).ok()?;
        }
        is_repaired.then_some(())
    };
    stage.say(
        "Upstream etcd would serve the wrong value from now on. retcd has a checksum for every page, which it verifies \
         when it reads the page and in a periodic scrub. Here, the scrub runs every second instead of once a day.",
    );
    play.until("the member repairs itself", is_repaired).await?;
    stage.arrives(damaged, "balance", VALUE).await?;
    stage.seen(format!(
        "{damaged_name} stopped serving data, built a sound database and restarted on it. It reads \"{VALUE}\" again, \
         and the other members served throughout."
    ));
    stage.say(
        "The member keeps the damaged file as member/snap/db.damaged.1, and counts the repair in the metric \
         retcd_self_repairs_total. After a real repair, check the disk.",
    );
    Ok(())
}

/// Flips one bit in each copy of `value` near the start of the database file.
fn flip_first_byte(path: &Path, value: &str) -> std::io::Result<()> {
    let file = std::fs::OpenOptions::new().read(true).write(true).open(path)?;
    let mut bytes = vec![0; file.metadata()?.len().min(1 << 20) as usize];
    file.read_exact_at(&mut bytes, 0)?;
    let mut places = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(value.as_bytes()));
    places.try_for_each(|at| file.write_all_at(&[bytes[at] ^ 8], at as u64))
}

pub async fn replace(stage: &Stage) -> anyhow::Result<()> {
    let play = &stage.play;
    let lost = stage.followers().await?[0];
    let lost_name = name(lost);
    stage.write("color", "red").await?;
    stage.next(format!("Next, the machine of {lost_name} fails, and its disk is lost.")).await;
    stage.act(format!("kill {lost_name}")).await?;
    play.empty(lost)?;
    stage.say(format!(
        "{lost_name} must not simply restart with an empty disk, because it would have forgotten the entries that it \
         acknowledged and the votes that it cast. It must be removed and replaced by a new member."
    ));
    stage
        .next(
            "Remove the old member first, and then add the new one. In the opposite order, the cluster would have four \
             members with one down, and would tolerate no further failure until the replacement is complete.",
        )
        .await;
    stage.act(format!("remove {lost_name}")).await?;
    ensure!(voters(stage).await? == 2, "there should be two members now");
    stage.seen("Two members are left, and both are needed for a quorum. Add the replacement soon.");
    let said = stage.act("add").await?;
    let newcomer = play.numbers().into_iter().find(|number| said.starts_with(&name(*number)));
    let newcomer = newcomer.context("no member joined")?;
    ensure!(voters(stage).await? == 2, "the new member is already a voting member");
    stage.seen(
        "The new member reuses the name of the removed member and joins as a learner. It receives all data but does \
         not vote, so it cannot delay writes.",
    );
    stage.act(format!("promote {}", name(newcomer))).await?;
    stage.arrives(newcomer, "color", "red").await?;
    ensure!(voters(stage).await? == 3, "the new member was not promoted");
    stage.seen("The cluster has three voting members again, and the new one has all the data.");
    Ok(())
}

async fn voters(stage: &Stage) -> anyhow::Result<usize> {
    let members =
        stage.play.until("a member returns the member list", async || stage.play.members(0).await).await?;
    Ok(members.iter().filter(|member| !member.is_learner).count())
}

pub async fn restore(stage: &Stage) -> anyhow::Result<()> {
    let play = &stage.play;
    stage.write("saved", "yes").await?;
    let first = stage.play.some_leader().await?.number;
    stage.next("First, we save a snapshot: etcdctl snapshot save backup.db").await;
    let backup = play.dir().join("backup.db");
    save(stage, first, &backup).await?;
    stage.write("later", "yes").await?;
    let old_cluster = cluster_id(stage, first).await?;
    stage.seen("The snapshot holds all keys, users and leases, including the key \"saved\". The key \"later\" was written after it.");
    stage.next("Next, all members and their disks are lost.").await;
    stage.act("kill all").await?;
    stage.say(
        "Each member gets a new data directory from the snapshot, with the same --initial-cluster: \
         etcdutl snapshot restore backup.db --name m1 --initial-cluster m1=...,m2=...,m3=... --data-dir ...",
    );
    play.found(Some(&backup)).await?;
    std::fs::remove_file(&backup)?;
    stage.act("start all").await?;
    let first = play.some_leader().await?.number;
    for number in play.numbers() {
        stage.arrives(number, "saved", "yes").await?;
    }
    let later = stage.read(first, "later", false).await??;
    ensure!(later.is_none(), "a key that was written after the snapshot still exists");
    stage.seen(
        "The key \"saved\" was restored, but \"later\" was not. All writes after the snapshot are lost.",
    );
    let new_cluster = cluster_id(stage, first).await?;
    ensure!(new_cluster != old_cluster, "the cluster ID is still {old_cluster:x}");
    stage.seen(format!(
        "The cluster ID changed from {old_cluster:x} to {new_cluster:x}. A surviving member of the old cluster therefore \
         cannot join the new one by mistake."
    ));
    Ok(())
}

pub async fn save(stage: &Stage, at: usize, file: &std::path::Path) -> anyhow::Result<()> {
    let mut snapshot = stage.client(at)?.snapshot().await?;
    let mut file = std::fs::File::create(file)?;
    while let Some(piece) = snapshot.next().await? {
        file.write_all(&piece)?;
    }
    Ok(())
}

async fn cluster_id(stage: &Stage, at: usize) -> anyhow::Result<u64> {
    let status = stage.play.until("the member responds", async || stage.play.status(at).await).await?;
    Ok(status.header.context("the response has no header")?.cluster_id)
}

pub async fn upgrade(stage: &Stage) -> anyhow::Result<()> {
    let play = &stage.play;
    let leader = play.some_leader().await?.number;
    let (server, old) = versions(stage, leader).await?;
    let next = minor(&old)? + 1;
    ensure!(next <= 7, "the members already run {server}: pass an etcd 3.5 or 3.6 binary with --program");
    let next_version = format!("3.{next}.");
    stage.write("color", "red").await?;
    stage.say(format!(
        "Three members run {server}. The cluster version is {old}, the highest version that all members support."
    ));
    stage.next("Next, each member is restarted with the next minor version, one at a time and the leader last. The cluster stays available.").await;
    let order = stage.followers().await?.into_iter().chain([leader]);
    for (done, number) in order.enumerate() {
        play.use_program(number, None)?;
        stage.act(format!("restart {} --compat-version=3.{next}", name(number))).await?;
        let (server, cluster) = versions(stage, number).await?;
        ensure!(server.starts_with(&next_version), "{} runs {server}", name(number));
        stage.write("color", &format!("red {done}")).await?;
        if done < 2 {
            ensure!(cluster == old, "the cluster version rose to {cluster} before all members were upgraded");
            stage.seen(format!("{} runs {server}. The cluster version is still {cluster}.", name(number)));
        }
    }
    let risen = async || {
        let (_, cluster) = versions(stage, leader).await.ok()?;
        cluster.starts_with(&next_version).then_some(cluster)
    };
    let cluster = play.until("the cluster version rises", risen).await?;
    stage.seen(format!("All members run the new version, so the cluster version rises to {cluster}."));
    stage.say("Until the cluster version rose, any member could have been rolled back to the old version.");
    Ok(())
}

fn minor(version: &str) -> anyhow::Result<u32> {
    let minor = types::Version::parse_lenient(version).map(|version| version.minor);
    minor.with_context(|| format!("{version:?} is not a version"))
}

/// Returns the server version and the cluster version, waiting until the cluster version is decided.
async fn versions(stage: &Stage, number: usize) -> anyhow::Result<(String, String)> {
    let decided = async || {
        let found = read_versions(stage, number).await.ok()?;
        (found.1 != "not_decided").then_some(found)
    };
    stage.play.until("the cluster version is decided", decided).await
}

/// Reads the server version and the cluster version from `/version`.
async fn read_versions(stage: &Stage, number: usize) -> anyhow::Result<(String, String)> {
    let url = stage.play.client_url(number);
    let address = url.trim_start_matches("http://");
    let mut stream = tokio::net::TcpStream::connect(address).await?;
    let request = format!("GET /version HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    let (_, body) = answer.split_once("\r\n\r\n").context("the response has no body")?;
    // The body may be chunked, so extract the JSON by its braces.
    let text = body.find('{').zip(body.rfind('}')).map(|(begin, end)| &body[begin..=end]);
    let versions: serde_json::Value = serde_json::from_str(text.context("the response contains no JSON")?)?;
    let version = |name: &str| versions[name].as_str().unwrap_or_default().to_owned();
    Ok((version("etcdserver"), version("etcdcluster")))
}

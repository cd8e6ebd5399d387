//! Lessons about leader elections and quorum, and how they affect clients.

use anyhow::{bail, ensure};

use super::Stage;
use crate::load::Outcome;
use crate::playground::{Leader, name};

/// The number of attempts for a lesson step that can fail if a leader election happens at the wrong moment.
const ROUNDS: usize = 5;

pub async fn leader(stage: &Stage) -> anyhow::Result<()> {
    let play = &stage.play;
    let old = play.some_leader().await?;
    let old_name = name(old.number);
    stage.say(format!(
        "Three members hold the same data. {old_name} is the leader. Every write goes through the leader, and is \
         committed once two of the three members have it on disk."
    ));
    stage.act("load on").await?;
    stage.next("Next, the leader crashes. Watch the Raft terms and the client's writes.").await;
    stage.act(format!("kill {old_name}")).await?;
    let new = another_leader(stage, old).await?;
    stage.seen(format!("{} won the election and is the leader in term {}.", name(new.number), new.term));
    stage.write("after", "the election").await?;
    stage.seen("Writes have resumed without any intervention.");
    stage.next("Next, the old leader restarts. Will it become the leader again?").await;
    stage.act(format!("start {old_name}")).await?;
    let follows = async || {
        let status = play.status(old.number).await?;
        let own = status.header.map_or(0, |header| header.member_id);
        (status.leader != 0 && status.leader != own && status.raft_term >= new.term).then_some(())
    };
    play.until("the old leader is a follower", follows).await?;
    stage.arrives(old.number, "after", "the election").await?;
    stage.seen(format!("{old_name} is now a follower, and has caught up on the writes that it missed."));
    Ok(())
}

/// Waits until a different member is the leader in a later term.
async fn another_leader(stage: &Stage, old: Leader) -> anyhow::Result<Leader> {
    let is_new = |leader: &Leader| leader.term > old.term && leader.number != old.number;
    stage.play.until("another member is elected", async || stage.play.leader().await.filter(is_new)).await
}

pub async fn majority(stage: &Stage) -> anyhow::Result<()> {
    let play = &stage.play;
    let left = play.some_leader().await?.number;
    let gone = stage.followers().await?;
    stage.write("color", "red").await?;
    stage.arrives(left, "color", "red").await?;
    stage.say("A write needs a quorum, which is a majority of the members: two of three. The cluster therefore tolerates one failure.");
    stage.next("Next, two of the three members crash.").await;
    for number in &gone {
        stage.act(format!("kill {}", name(*number))).await?;
    }
    no_write(stage, left).await?;
    stage.seen("A write times out, because one of three members is not a quorum.");
    let old = stage.read(left, "color", true).await??;
    ensure!(old.as_deref() == Some("red"), "the remaining member has {old:?} instead of red");
    stage.seen(
        "A serializable read still works, because it uses only this member's local data. It returns red.",
    );
    stage.next("Next, one of the crashed members restarts.").await;
    stage.act(format!("start {}", name(gone[0]))).await?;
    stage.write("color", "blue").await?;
    stage.seen("Two of three members are a quorum, so writes succeed again.");
    Ok(())
}

/// Checks that a write through this member fails.
async fn no_write(stage: &Stage, at: usize) -> anyhow::Result<()> {
    let answer = stage.client(at)?.kv().put("lonely", "write").await;
    ensure!(answer.is_err(), "the write succeeded without a quorum");
    Ok(())
}

pub async fn four(stage: &Stage) -> anyhow::Result<()> {
    let left = stage.play.some_leader().await?.number;
    let gone = stage.followers().await?;
    stage.say(
        "This cluster has four members, so its quorum is three. It tolerates one failure, just like a cluster of \
         three. But a cluster of four has one more member that can fail, and each write needs one more \
         acknowledgement.",
    );
    stage.next("Next, one member crashes.").await;
    stage.act(format!("kill {}", name(gone[0]))).await?;
    stage.write("color", "red").await?;
    stage.seen("Writes still succeed.");
    stage.next("Next, a second member crashes. Half of the members are still running.").await;
    stage.act(format!("kill {}", name(gone[1]))).await?;
    no_write(stage, left).await?;
    stage.seen(
        "Writes fail, because two of four members are not a quorum. Use three members, or five to tolerate two failures.",
    );
    stage.act(format!("start {}", name(gone[0]))).await?;
    stage.write("color", "blue").await?;
    stage.seen("With three of four members running, writes succeed again.");
    Ok(())
}

pub async fn split(stage: &Stage) -> anyhow::Result<()> {
    let play = &stage.play;
    let old = play.some_leader().await?;
    let friend = stage.followers().await?[0];
    let (old_name, friend_name) = (name(old.number), name(friend));
    stage.say(format!(
        "This cluster has five members, and {old_name} is the leader in term {}. Each election starts a new term, and members ignore a leader from an older term.",
        old.term
    ));
    stage
        .next(format!(
            "Next, a network partition separates {old_name} and {friend_name} from the other three members. All members keep \
             running. Can there be two leaders (split brain)?"
        ))
        .await;
    stage.act(format!("split {old_name} {friend_name}")).await?;
    stage.say(format!(
        "A client writes the key \"lost\" through {old_name}, which may still believe that it is the leader."
    ));
    let answer = stage.client(old.number)?.kv().put("lost", "never").await;
    ensure!(answer.is_err(), "a write on the minority side succeeded");
    stage.seen("The write times out, because two of five members are not a quorum.");
    let new = another_leader(stage, old).await?;
    stage.seen(format!("The other three members have elected {} in term {}.", name(new.number), new.term));
    let stepped_down = async || {
        let status = play.status(old.number).await?;
        let own = status.header.map_or(0, |header| header.member_id);
        (status.leader != own).then_some(())
    };
    play.until("the old leader steps down", stepped_down).await?;
    stage.seen(format!("{old_name} has noticed that it cannot reach a quorum, and has stepped down."));
    stage.say("For a moment, two members may both believe that they are the leader. Only the one with a quorum can commit writes.");
    ensure!(
        stage.client(new.number)?.kv().put("kept", "for ever").await.is_ok(),
        "a write on the majority side failed"
    );
    stage.seen("On the majority side, writing the key \"kept\" succeeds.");
    stage
        .next(
            "Next, the partition heals. The minority side discards the uncommitted entries in its Raft logs.",
        )
        .await;
    stage.act("heal").await?;
    for number in play.numbers() {
        stage.arrives(number, "kept", "for ever").await?;
    }
    let lost = stage.read(old.number, "lost", true).await??;
    ensure!(lost.is_none(), "the write on the minority side was applied");
    stage.seen("All five members have \"kept\". None has \"lost\", because that write was never committed.");
    Ok(())
}

pub async fn stale(stage: &Stage) -> anyhow::Result<()> {
    let cut_off = stage.followers().await?[0];
    let there = name(cut_off);
    stage.write("color", "red").await?;
    stage.arrives(cut_off, "color", "red").await?;
    stage.say("On all three members, the key \"color\" has the value red.");
    stage
        .next(format!("Next, {there} is partitioned from the others, and the value is changed to blue."))
        .await;
    stage.act(format!("cut {there}")).await?;
    let leader = stage.play.some_leader().await?;
    ensure!(leader.number != cut_off, "the partitioned member is the leader");
    stage.write_at(leader.number, "color", "blue").await?;
    stage.say(format!(
        "We read from {there} twice. The first read is serializable, so it uses the member's local data: etcdctl get color --consistency=s"
    ));
    let old = stage.read(cut_off, "color", true).await??;
    ensure!(old.as_deref() == Some("red"), "the partitioned member returned {old:?} instead of red");
    stage.seen(
        "The read returns the old value, red, immediately. Serializable reads are fast and need no quorum, but they may be stale.",
    );
    stage.say("The second read is linearizable, which is the default. It must return the latest value.");
    let answer = stage.read(cut_off, "color", false).await?;
    ensure!(answer.is_err(), "a linearizable read on the partitioned member returned {answer:?}");
    stage.seen("The read fails. The member cannot reach the leader, so it refuses to return a value that may be stale.");
    stage.next("Next, the partition heals.").await;
    stage.act("heal").await?;
    stage.arrives(cut_off, "color", "blue").await?;
    stage.seen(format!("{there} now returns blue."));
    Ok(())
}

pub async fn timeout(stage: &Stage) -> anyhow::Result<()> {
    let play = &stage.play;
    stage.say("A write times out. Was it applied? We try two cases that look the same to the client.");
    stage
        .next("Case 1: the write reaches the followers, but their acknowledgements are lost. Then the leader crashes.")
        .await;
    let old = write_that_happens(stage).await?;
    stage.seen("The client got a timeout, but the new leader has the write. It was applied.");
    stage.act(format!("start {}", name(old.number))).await?;
    play.until("all three members respond", async || (play.statuses().await.len() == 3).then_some(()))
        .await?;
    stage.next("Case 2: the leader is isolated, so the write reaches no follower.").await;
    let old = play.some_leader().await?;
    stage.act(format!("cut {}", name(old.number))).await?;
    unknown(stage, old.number, "second").await?;
    let new = another_leader(stage, old).await?;
    stage.act("heal").await?;
    stage.write("after", "both").await?;
    let found = stage.read(new.number, "second", false).await??;
    ensure!(found.is_none(), "the second write was applied too");
    stage.seen("The client got a timeout again. This time, the write was not applied.");
    stage.say(
        "A timeout therefore means that the outcome is unknown. Read the key before you retry, or make the write safe to \
         repeat (see \"lesson transaction\").",
    );
    Ok(())
}

/// Sets up a write that times out but is applied: the write reaches the followers, their acknowledgements are blocked,
/// and the leader is then killed. Returns the killed leader.
async fn write_that_happens(stage: &Stage) -> anyhow::Result<Leader> {
    for round in 0..ROUNDS {
        let old = stage.play.some_leader().await?;
        for follower in stage.followers().await? {
            stage.act(format!("cut {} to {}", name(follower), name(old.number))).await?;
        }
        let key = format!("first-{round}");
        unknown(stage, old.number, &key).await?;
        stage.act(format!("kill {}", name(old.number))).await?;
        stage.act("heal").await?;
        let new = another_leader(stage, old).await?;
        if stage.read(new.number, &key, false).await??.is_some() {
            return Ok(old);
        }
        stage.say("The leader stepped down before it sent the write, so we try again.");
        stage.act(format!("start {}", name(old.number))).await?;
    }
    bail!("the followers never received the write")
}

/// Makes a write, and checks that its outcome is unknown to the client.
async fn unknown(stage: &Stage, at: usize, key: &str) -> anyhow::Result<()> {
    let answer = stage.client(at)?.kv().put(key, "?").await;
    ensure!(Outcome::of(&answer) == Outcome::Unknown, "expected a timeout, but the client got {answer:?}");
    Ok(())
}

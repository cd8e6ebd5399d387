//! Lessons for application developers: watches, leases, locks, transactions and quotas.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use client::concurrency::Session;
use client::internal::{Mutex, cancel_error};
use client::proto::etcdserverpb as pb;
use client::proto::etcdserverpb::compare::CompareResult;
use client::proto::etcdserverpb::request_op::Request;
use client::{Client, Condition, Txn};
use tokio::time::{sleep, timeout};

use super::Stage;
use crate::playground::name;

/// The timeout for requests that a lesson expects to succeed.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const LOCK_TTL_SECONDS: i64 = 3;
const LEASE_TTL_SECONDS: i64 = 300;
/// The lock lesson shows that a new leader resets a lease's TTL. It changes the leader up to this many times to observe
/// that.
const ROUNDS: i64 = 5;
/// More than enough writes to fill a quota of 8 MiB.
const MAX_WRITES: usize = 1000;
const BIG_VALUE_BYTES: usize = 128 << 10;

/// Returns a client whose timeout is longer than any delay that a lesson causes.
fn long_timeout_client(stage: &Stage, number: usize) -> anyhow::Result<Client> {
    Ok(stage.play.client(number)?.with_timeout(RESPONSE_TIMEOUT * stage.play.options.slowness))
}

pub async fn watch(stage: &Stage) -> anyhow::Result<()> {
    let client = long_timeout_client(stage, 1)?;
    stage.say("Every write creates a new revision of the whole store. Old revisions are kept until they are compacted.");
    let mut revisions = Vec::new();
    for color in ["red", "green", "blue"] {
        stage.act(format!("put color {color}")).await?;
        revisions
            .push(client.kv().get("color").await?.kvs.first().context("the key is missing")?.mod_revision);
    }
    let (first, last) = (revisions[0], revisions[2]);
    stage.next(format!("A watch can start at an old revision: etcdctl watch color --rev={first}")).await;
    let request = pb::WatchCreateRequest { key: "color".into(), start_revision: first, ..Default::default() };
    let mut watch = client.watch(request.clone());
    let mut seen = Vec::new();
    while seen.len() < revisions.len() {
        let answer = timeout(RESPONSE_TIMEOUT, watch.next()).await?.context("the watch was closed")??;
        let values = answer.events.iter().filter_map(|event| event.kv.as_ref());
        seen.extend(values.map(|kv| cli::text::lossy(&kv.value)));
    }
    ensure!(seen == ["red", "green", "blue"], "the watch returned {seen:?}");
    stage.seen("The watch returns red, green and blue. A client that reconnects therefore misses no change.");
    stage.next(format!("Next, we compact the history: etcdctl compact {last}")).await;
    client.call(pb::CompactionRequest { revision: last, physical: true }).await?;
    let mut watch = client.watch(request);
    let error = loop {
        let answer = timeout(RESPONSE_TIMEOUT, watch.next()).await?.context("the watch was closed")?;
        match answer.as_ref().map(cancel_error) {
            Ok(Some(error)) => break error,
            Err(error) => break error.clone(),
            Ok(None) => ensure!(answer?.events.is_empty(), "the watch returned compacted events"),
        }
    };
    ensure!(error.to_string().contains("compacted"), "the watch failed with: {error}");
    stage.seen(format!("The same watch now fails: {error}"));
    stage.say("To recover, the client must read the current values and watch from the revision of that read. A watch \
               at a compacted revision always fails, so a client never misses events without noticing.");
    Ok(())
}

pub async fn lock(stage: &Stage) -> anyhow::Result<()> {
    let client = long_timeout_client(stage, 1)?.without_timeout();
    stage.say(format!(
        "A lock is a key with a lease. Here, the key is deleted if its holder does not renew the lease for {LOCK_TTL_SECONDS} seconds."
    ));
    let (holder, waiter) =
        (Session::new(&client, LOCK_TTL_SECONDS).await?, Session::new(&client, LOCK_TTL_SECONDS).await?);
    Mutex::new(&holder, b"lock").lock().await?;
    let mut contender = Mutex::new(&waiter, b"lock");
    ensure!(contender.try_lock().await.is_err(), "two clients hold the same lock");
    stage.seen("One client holds the lock. A second client cannot acquire it.");
    stage
        .next("Next, the client that holds the lock crashes without releasing it, while the second client waits for the lock.")
        .await;
    drop(holder);
    timeout(RESPONSE_TIMEOUT * stage.play.options.slowness, contender.lock())
        .await
        .context("the lock was never released")??;
    stage.seen("The lease expired and the key was deleted. The second client now holds the lock.");
    stage.say(
        "Be careful: the first holder may only have been slow, and may still believe that it holds the lock. Each \
         holder should therefore send the revision of its lock key (a fencing token) to the protected resource, \
         which should reject any revision older than the newest that it has seen.",
    );
    stage.next("Next: what happens to a lease's remaining TTL when the leader changes?").await;
    let lease = client.grant(LEASE_TTL_SECONDS).await?.id;
    for round in 1..=ROUNDS {
        let before = run_down(stage, lease, LEASE_TTL_SECONDS - 2 * round).await?;
        let follower = stage.followers().await?[0];
        stage.act(format!("lead {}", name(follower))).await?;
        let after = remaining(stage, lease).await?;
        if after > before {
            stage.seen(format!(
                "The remaining TTL went up from {before} s to {after} s. A new leader resets every lease to its full TTL."
            ));
            return Ok(());
        }
    }
    bail!("the lease's TTL was never reset")
}

/// Waits until a lease has at most `seconds` left.
async fn run_down(stage: &Stage, lease: i64, seconds: i64) -> anyhow::Result<i64> {
    stage
        .play
        .until("the lease's TTL has decreased", async || {
            remaining(stage, lease).await.ok().filter(|left| *left <= seconds)
        })
        .await
}

async fn remaining(stage: &Stage, lease: i64) -> anyhow::Result<i64> {
    let leader = stage.play.some_leader().await?.number;
    let request = pb::LeaseTimeToLiveRequest { id: lease, keys: false };
    Ok(long_timeout_client(stage, leader)?.call(request).await?.ttl)
}

pub async fn transaction(stage: &Stage) -> anyhow::Result<()> {
    let client = long_timeout_client(stage, 1)?;
    stage.say("Two clients count visitors in one key. Each reads the counter, adds one and writes it back.");
    stage.act("put visitors 0").await?;
    let (one, other) = (read(&client).await?, read(&client).await?);
    stage.next("Both clients have read 0. Next, both write.").await;
    stage.act(format!("put visitors {}", one.0 + 1)).await?;
    stage.act(format!("put visitors {}", other.0 + 1)).await?;
    let (count, _) = read(&client).await?;
    ensure!(count == 1, "the counter is {count}");
    stage.seen("There were two visitors, but the counter is 1. One update was lost.");
    stage.next("Next, each client uses a transaction that writes only if the key has not changed since it was read.").await;
    stage.act("put visitors 0").await?;
    let (one, other) = (read(&client).await?, read(&client).await?);
    ensure!(raise(&client, one).await?, "the first transaction failed");
    stage.seen("The first client writes 1.");
    ensure!(!raise(&client, other).await?, "the second transaction succeeded");
    stage.seen("The second client's transaction fails, because the key's mod revision (the revision of its last change) is \
        no longer the one that this client read.");
    let again = read(&client).await?;
    ensure!(raise(&client, again).await?, "the retry failed");
    let (count, _) = read(&client).await?;
    ensure!(count == 2, "the counter is {count}");
    stage.seen("The second client reads the key again and retries. The counter is now 2.");
    stage.say(
        "To do the same with etcdctl txn, enter mod(\"visitors\") = \"REVISION\" as the condition, and \
         \"put visitors 2\" as the request. REVISION is the mod revision that you read. It is safe to resend this transaction after a \
         timeout: once it has been applied, the condition is false.",
    );
    Ok(())
}

/// Returns the counter and its mod revision.
async fn read(client: &Client) -> anyhow::Result<(u64, i64)> {
    let answer = client.kv().get("visitors").await?;
    let found = answer.kvs.first().context("the counter is missing")?;
    Ok((cli::text::lossy(&found.value).parse()?, found.mod_revision))
}

/// Increments the counter if it has not changed since it was read.
async fn raise(client: &Client, (count, revision): (u64, i64)) -> anyhow::Result<bool> {
    let unchanged = Condition::mod_revision("visitors", CompareResult::Equal, revision);
    let write = Request::RequestPut(client::Op::put("visitors", (count + 1).to_string()));
    Ok(client.kv().txn(Txn::new().when(unchanged).and_then(write)).await?.succeeded)
}

pub async fn full(stage: &Stage) -> anyhow::Result<()> {
    let play = &stage.play;
    let leader = play.some_leader().await?.number;
    let client = long_timeout_client(stage, leader)?.without_timeout();
    stage.say("These members have a database quota of 8 MiB (--quota-backend-bytes). The default is 2 GiB.");
    stage
        .next("Next, we overwrite one key repeatedly with a 128 KiB value. Every old revision is kept.")
        .await;
    let value = vec![b'x'; BIG_VALUE_BYTES];
    let mut writes = 0;
    let error = loop {
        match client.kv().put("big", value.clone()).await {
            Ok(_) => writes += 1,
            Err(error) => break error,
        }
        ensure!(writes < MAX_WRITES, "the database never reached its quota");
    };
    ensure!(error.is_server("mvcc: database space exceeded"), "write {writes} failed with: {error}");
    stage.seen(format!("After {writes} writes: {error}"));
    ensure!(stage.client(leader)?.kv().put("small", "one").await.is_err(), "a small write still works");
    stage.read(leader, "big", false).await??.context("the key cannot be read")?;
    stage.seen("The NOSPACE alarm now blocks all writes, even small ones. Reads still work.");
    stage
        .next("Recovery takes three steps. Step 1 is to compact the history: etcdctl compact REVISION")
        .await;
    let revision = client.kv().get("big").await?.header.context("the response has no header")?.revision;
    client.call(pb::CompactionRequest { revision, physical: true }).await?;
    stage.seen("The database files now contain free pages, but they have not shrunk.");
    stage.next("Step 2 is to defragment each member: etcdctl defrag --cluster").await;
    for number in play.numbers() {
        let before = size(stage, number).await?;
        long_timeout_client(stage, number)?.call(pb::DefragmentRequest {}).await?;
        let after = size(stage, number).await?;
        ensure!(
            after < before,
            "{}: the file did not shrink ({before} bytes before, {after} after)",
            name(number)
        );
        stage.seen(format!("{} shrank to {} KiB from {} KiB.", name(number), after >> 10, before >> 10));
    }
    stage.next("Step 3 is to disarm the alarm: etcdctl alarm disarm").await;
    disarm(&client).await?;
    stage.write("small", "one").await?;
    stage.seen("Writes work again.");
    if play.runs_own_program(leader) {
        stage.say(
            "A cluster of only retcd members normally needs only step 1, and then shrinks its files and disarms the \
             alarm itself. This lesson disabled that with --space-recovery=off.",
        );
    }
    Ok(())
}

async fn size(stage: &Stage, number: usize) -> anyhow::Result<i64> {
    let status = stage.play.until("the member responds", async || stage.play.status(number).await).await?;
    Ok(status.db_size)
}

/// Disarms all alarms.
async fn disarm(client: &Client) -> anyhow::Result<()> {
    use pb::alarm_request::AlarmAction;
    loop {
        let list = pb::AlarmRequest { action: AlarmAction::Get.into(), ..Default::default() };
        let alarms = client.call(list).await?.alarms;
        if alarms.is_empty() {
            return Ok(());
        }
        for alarm in alarms {
            let action = AlarmAction::Deactivate.into();
            client.call(pb::AlarmRequest { action, member_id: alarm.member_id, alarm: alarm.alarm }).await?;
        }
        sleep(Duration::from_millis(50)).await;
    }
}

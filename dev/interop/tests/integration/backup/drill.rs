//! Destroys all members and their data directories at a random moment under load, and restores them from the archive.
//!
//! Writers put keys continuously. Another task grants and revokes leases and adds and deletes users. After each round,
//! it records the revision, HashKV, leases and users. Some of those points are restored too. Every second drill uses
//! S3, and kills the S3 server once. `RETCD_BACKUP_STORE` selects another storage server for all drills.
//!
//! For a longer run, set `RETCD_BACKUP_DRILLS=100 RETCD_BACKUP_POINTS=10 RETCD_BACKUP_SEED=7`. Every write that was
//! acknowledged more than `RETCD_BACKUP_LOSS_MS` before the loss must be restored. Use 1500 on an otherwise idle
//! machine.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bench::load::ops::Draw;
use bench::wire::{Channel, Method, Status};
use interop::cluster::{Cluster, entry, eventually, hash};
use interop::facts::Facts;
use interop::member::Member;
use interop::programs::subject_as;
use interop::scripts::{put, put_op};
use interop::{block_on, number};
use proto::authpb::UserAddOptions;
use proto::etcdserverpb as pb;

use super::run;
use crate::backup::place::Place;

/// The default limit on lost writes, in milliseconds. It allows for many tests running at once.
const LARGEST_LOSS: u64 = 3500;
const WRITERS: usize = 16;
/// The pause between two puts of one writer. All writers together make 2,000 puts a second.
const PAUSE: Duration = Duration::from_millis(8);
/// The pause between two rounds of lease and user changes.
const ROUND: Duration = Duration::from_millis(100);

/// An acknowledged put.
struct Ack {
    key: String,
    sent: Instant,
    at: Instant,
}

/// The state of the cluster at a revision.
#[derive(Clone, Debug)]
struct Note {
    round: i64,
    revision: i64,
    hash: u32,
    leases: BTreeSet<i64>,
    users: BTreeSet<String>,
}

type Shared<T> = Rc<RefCell<Vec<T>>>;

/// Writes until the member is killed.
async fn write(writer: usize, authority: &str, acks: &Shared<Ack>) -> Result<(), Status> {
    let refuse = |error: anyhow::Error| Status { code: 3, message: error.to_string() };
    let channel = Channel::connect(authority).await?;
    let puts = Method::new(authority, "/etcdserverpb.KV/Put").map_err(refuse)?;
    let txns = Method::new(authority, "/etcdserverpb.KV/Txn").map_err(refuse)?;
    let mut pause = tokio::time::interval(PAUSE);
    for number in 0_u32.. {
        pause.tick().await;
        let (key, sent) = (format!("load/{writer:02}/{number:06}"), Instant::now());
        let value = format!("{number:0100}");
        if number % 4 == 0 {
            let halves = ["left", "right"].map(|half| put_op(&format!("pair/{writer:02}/{half}"), &value));
            let mut success = vec![put_op(&key, &value)];
            success.extend(halves);
            let _: pb::TxnResponse =
                channel.call(&txns, &pb::TxnRequest { success, ..Default::default() }).await?;
        } else {
            let _: pb::PutResponse = channel.call(&puts, &put(&key, &value)).await?;
        }
        acks.borrow_mut().push(Ack { key, sent, at: Instant::now() });
    }
    Ok(())
}

/// Changes leases and users until the member is killed.
async fn keep_books(authority: &str, notes: &Shared<Note>) -> anyhow::Result<()> {
    let channel = Channel::connect(authority).await?;
    let method = |path: &str| Method::new(authority, path);
    let (grant, revoke) =
        (method("/etcdserverpb.Lease/LeaseGrant")?, method("/etcdserverpb.Lease/LeaseRevoke")?);
    let (add, delete) = (method("/etcdserverpb.Auth/UserAdd")?, method("/etcdserverpb.Auth/UserDelete")?);
    let (puts, hashes) = (method("/etcdserverpb.KV/Put")?, method("/etcdserverpb.Maintenance/HashKV")?);
    let (mut leases, mut users) = (BTreeSet::new(), BTreeSet::new());
    let mut pause = tokio::time::interval(ROUND);
    for round in 1_i64.. {
        pause.tick().await;
        let lease = pb::LeaseGrantRequest { id: round, ttl: 5000 };
        let _: pb::LeaseGrantResponse = channel.call(&grant, &lease).await?;
        leases.insert(round);
        let leased = pb::PutRequest { lease: round, ..put(&format!("leased/{round}"), "x") };
        let _: pb::PutResponse = channel.call(&puts, &leased).await?;
        let name = format!("user-{round}");
        let user = pb::AuthUserAddRequest {
            name: name.clone(),
            options: Some(UserAddOptions { no_password: true }),
            ..Default::default()
        };
        let _: pb::AuthUserAddResponse = channel.call(&add, &user).await?;
        users.insert(name);
        if round % 3 == 0 {
            let _: pb::LeaseRevokeResponse =
                channel.call(&revoke, &pb::LeaseRevokeRequest { id: round - 2 }).await?;
            leases.remove(&(round - 2));
            let name = format!("user-{}", round - 2);
            users.remove(&name);
            let _: pb::AuthUserDeleteResponse =
                channel.call(&delete, &pb::AuthUserDeleteRequest { name }).await?;
        }
        let done: pb::PutResponse = channel.call(&puts, &put("round", &round.to_string())).await?;
        let revision = done.header.context("a header")?.revision;
        let found: pb::HashKvResponse = channel.call(&hashes, &pb::HashKvRequest { revision }).await?;
        let (leases, users) = (leases.clone(), users.clone());
        notes.borrow_mut().push(Note { round, revision, hash: found.hash, leases, users });
    }
    Ok(())
}

/// Runs all clients until the members are killed.
async fn work(authorities: Vec<String>) -> (Vec<Ack>, Vec<Note>) {
    let (acks, notes) = (Shared::<Ack>::default(), Shared::<Note>::default());
    // A client ends with an error when its member is killed, which is expected.
    let writers = (0..WRITERS).map(|writer| {
        let (authority, acks) = (authorities[writer % authorities.len()].clone(), acks.clone());
        tokio::task::spawn_local(async move { drop(write(writer, &authority, &acks).await) })
    });
    let writers: Vec<_> = writers.collect();
    let _ = keep_books(&authorities[0], &notes).await;
    for writer in writers {
        let _ = writer.await;
    }
    (acks.take(), notes.take())
}

/// Destroys all members at a random moment, and returns that moment.
fn lose(cluster: &mut Cluster, place: &mut Place, draw: &mut Draw) -> anyhow::Result<Instant> {
    let mut some_time = |millis| std::thread::sleep(Duration::from_millis(500 + draw.below(millis)));
    some_time(1500);
    if let Some(server) = place.server_mut() {
        server.kill()?;
        some_time(1500);
        server.run()?;
        // The backlog from the outage must be uploaded first.
        place.wait_stored(1, hash(&cluster.members[0])?.0)?;
        some_time(1500);
    }
    let lost = Instant::now();
    cluster.members.iter_mut().try_for_each(Member::kill)?;
    Ok(lost)
}

/// Returns how long before the loss the oldest missing put was acknowledged, and the latency of the slowest put in the
/// last three seconds.
fn loss(acks: &[Ack], found: &BTreeSet<&str>, lost: Instant) -> (Duration, Duration) {
    let missing = acks.iter().filter(|ack| !found.contains(&ack.key[..]));
    let oldest = missing.map(|ack| lost.saturating_duration_since(ack.at)).max();
    let late = acks.iter().filter(|ack| ack.at + Duration::from_secs(3) > lost);
    let slowest = late.map(|ack| ack.at - ack.sent).max();
    (oldest.unwrap_or_default(), slowest.unwrap_or_default())
}

fn drill(seed: u64, points: u64) -> anyhow::Result<()> {
    let mut draw = Draw::new(seed);
    let mut place = if seed.is_multiple_of(2) { Place::new()? } else { Place::server()? };
    let program = subject_as("3.7");
    let args = ["--backup-url", &place.url.clone()];
    let mut cluster = Cluster::start_with(&[&program; 3], &args, |_, member| {
        place.prepare(member);
        Ok(())
    })?;
    run(&cluster.members[0], &["put", "first", "x"])?;
    place.wait_stored(1, 2)?;
    let authorities = cluster.members.iter().map(Member::authority).collect();
    let busy = std::thread::spawn(|| block_on(work(authorities)));
    // The first round has been recorded once the second has written its key.
    eventually("the clients have finished a round", || {
        Ok(!run(&cluster.members[0], &["get", "leased/2"])?.is_empty())
    })?;
    let lost = lose(&mut cluster, &mut place, &mut draw)?;
    let (acks, notes) = busy.join().ok().context("the writers panicked")?;
    let entries: Vec<_> =
        cluster.members.iter().enumerate().map(|(number, member)| entry(number, member)).collect();
    let (initial, begun) = (entries.join(","), Instant::now());
    for (number, member) in cluster.members.iter().enumerate() {
        member.empty()?;
        place.restore(member, &format!("n{number}"), &initial, &[])?;
    }
    let restored = begun.elapsed();
    for member in &mut cluster.members {
        member.spawn()?;
    }
    for member in &mut cluster.members {
        member.wait_serving()?;
    }
    let back = begun.elapsed();
    cluster.settle()?;
    let keys = run(&cluster.members[0], &["get", "load/", "--prefix", "--keys-only"])?;
    let (loss, slowest) = loss(&acks, &keys.lines().collect(), lost);
    let pairs = run(&cluster.members[0], &["get", "pair/", "--prefix", "--print-value-only"])?;
    let pairs: Vec<_> = pairs.lines().filter(|line| !line.is_empty()).collect();
    ensure!(pairs.chunks(2).all(|pair| pair.len() == 2 && pair[0] == pair[1]), "half a transaction");
    let puts = acks.len();
    println!(
        "drill {seed}: {puts} puts; lost the last {loss:?} (slowest put {slowest:?}); restored in {restored:?}, serving after {back:?}"
    );
    let largest = Duration::from_millis(number("RETCD_BACKUP_LOSS_MS", LARGEST_LOSS)?);
    ensure!(loss < largest + 3 * slowest, "what was acknowledged {loss:?} before the loss is missing");
    ensure!(!notes.is_empty(), "no round of lease and user changes was recorded");
    let newest =
        run(&cluster.members[0], &["get", "round", "--print-value-only"])?.trim().parse().unwrap_or(0);
    let notes: Vec<_> = notes.into_iter().filter(|note| note.round < newest).collect();
    drop(cluster);
    for _ in 0..points.min(notes.len() as u64) {
        let note = &notes[draw.below(notes.len() as u64) as usize];
        check_point(&place, note).with_context(|| format!("revision {} of drill {seed}", note.revision))?;
    }
    Ok(())
}

/// Restores a recorded point and compares it with the record.
fn check_point(place: &Place, note: &Note) -> anyhow::Result<()> {
    let dir = tempfile::Builder::new().prefix("retcd-backup-").tempdir()?;
    let mut member = Member::prepare(&subject_as("3.7"), &[], dir.path())?;
    let initial = format!("m1=http://{}", member.peer_authority());
    place.restore(
        &member,
        "m1",
        &initial,
        &["--inspect", "--line", "1", "--to-revision", &note.revision.to_string()],
    )?;
    member.run()?;
    let found = block_on(Facts::collect(&member.authority()))?;
    ensure!((found.revision, found.hash) == (note.revision, note.hash), "{} {}", found.revision, found.hash);
    let mut leases: BTreeSet<_> = found.leases.iter().map(|lease| lease.id).collect();
    // The next lease may have been granted before the next revision.
    if !note.leases.contains(&(note.round + 1)) {
        leases.remove(&(note.round + 1));
    }
    ensure!(leases == note.leases, "leases {leases:?} instead of {:?}", note.leases);
    let users: BTreeSet<_> = run(&member, &["user", "list"])?.lines().map(str::to_owned).collect();
    ensure!(users == note.users, "users {users:?} instead of {:?}", note.users);
    Ok(())
}

#[test]
fn lost_clusters_come_back() -> anyhow::Result<()> {
    let (drills, points) = (number("RETCD_BACKUP_DRILLS", 2)?, number("RETCD_BACKUP_POINTS", 2)?);
    let seed = number("RETCD_BACKUP_SEED", 0)?;
    (seed..seed + drills).try_for_each(|seed| drill(seed, points))
}

/// Runs these commands, which end at revision 3, and restores two of the three members to the mark `good`.
fn restore_two_members(lines: &[&str]) -> anyhow::Result<(Place, Cluster)> {
    let place = Place::directory()?;
    let args = ["--backup-url", &place.url, "--backup-interval", "100ms"];
    let mut cluster = Cluster::start_with(&[&subject_as("3.7"); 3], &args, |_, _| Ok(()))?;
    for line in lines {
        run(&cluster.members[0], &Vec::from_iter(line.split(' ')))?;
    }
    place.wait_stored(1, 3)?;
    for member in &mut cluster.members {
        member.stop()?;
        member.empty()?;
    }

    let initial = cluster.initial().to_owned();
    for (number, member) in cluster.members[..2].iter().enumerate() {
        place.restore(member, &format!("n{number}"), &initial, &["--to-mark=good"])?;
    }
    cluster.members[..2].iter_mut().try_for_each(Member::spawn)?;
    place.wait_stored(2, 2)?;
    Ok((place, cluster))
}

/// The archive does not show whether the running members began before or after a full backup of their last entry.
#[test]
fn a_late_member_needs_the_mark_if_a_full_backup_may_hold_an_offline_change() -> anyhow::Result<()> {
    let lines = [
        "user add root:secret",
        "put key value",
        "backup mark good",
        "backup now",
        "role add later",
        "put key wrong",
    ];
    let (place, cluster) = restore_two_members(&lines)?;
    let restore = |point: &str| {
        let flags = [point, "--timeline=1", "--bump-revision=2000000000", "--mark-compacted"];
        place.restore(&cluster.members[2], "n2", cluster.initial(), &flags)
    };

    let refused = restore("--to-revision=2").err().context("the members could differ")?;
    ensure!(refused.to_string().contains("pass their --to-mark"), "{refused}");
    restore("--to-mark=good")?;
    Ok(())
}

#[test]
fn a_late_member_is_told_how_the_running_ones_were_restored() -> anyhow::Result<()> {
    // The mark is not the last state of its revision.
    let lines = ["put key value", "backup mark good", "role add later", "backup mark other", "put key wrong"];
    let (place, mut cluster) = restore_two_members(&lines)?;

    let initial = cluster.initial().to_owned();
    let late = &mut cluster.members[2];
    let bump = "--bump-revision=2000000000 --mark-compacted";
    let restore =
        |flags: &str| place.restore(late, "n2", &initial, &Vec::from_iter(flags.split_whitespace()));
    let advice = format!("--timeline=1 --to-revision=2 {bump}");
    for flags in
        [String::new(), format!("--to-mark=other {bump}"), format!("--timeline=1 --to-revision=3 {bump}")]
    {
        let refused = restore(&flags).err().with_context(|| format!("{flags}: the members would differ"))?;
        ensure!(refused.to_string().contains(&advice), "{flags}: {refused}");
    }

    let refused = restore("--initial-cluster-token=another").err().context("the archive still grows")?;
    ensure!(refused.to_string().contains("--initial-cluster-token of the running members"), "{refused}");

    restore(&advice)?;
    late.run()?;
    ensure!(run(late, &["get", "key", "--print-value-only"])? == "value\n");
    ensure!(!run(late, &["role", "list"])?.contains("later"));
    Ok(())
}

/// Members are restored one after another. While the old cluster accepts writes, each restore would see a different
/// newest state and revision.
#[test]
fn members_are_equal_whatever_the_old_ones_do() -> anyhow::Result<()> {
    let place = Place::new()?;
    let program = subject_as("3.7");
    let args = ["--backup-url", &place.url, "--backup-interval", "100ms"];
    let mut old = Cluster::start_with(&[&program; 3], &args, |_, member| {
        place.prepare(member);
        Ok(())
    })?;
    run(&old.members[0], &["put", "key", "before"])?;
    run(&old.members[0], &["backup", "mark", "before"])?;
    run(&old.members[0], &["put", "key", "after"])?;
    place.wait_stored(1, 3)?;
    let restored = |more: &[&str]| {
        let fill = |number, member: &Member, initial: &str| {
            place.restore(member, &format!("n{number}"), initial, more)
        };
        Cluster::start_from(&[&program; 3], &[], |_, _| Ok(()), fill)
    };
    let refused = restored(&[]).err().context("the members would differ")?.to_string();
    ensure!(refused.contains("a cluster still uploads to this archive"), "{refused}");

    let check = |more: &[&str], expected: &str| {
        let new = restored(more)?;
        new.settle()?;
        let found = run(&new.members[2], &["get", "key", "--print-value-only"])?;
        ensure!(found.trim() == expected, "{found}");
        anyhow::Ok(())
    };
    check(&["--to-mark", "before"], "before")?;
    check(&["--to-mark", "before", "--bump-revision", "1000000", "--mark-compacted"], "before")?;
    old.members.iter_mut().try_for_each(|member| member.stop().map(drop))?;
    check(&[], "after")
}

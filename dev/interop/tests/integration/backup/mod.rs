//! End-to-end tests of continuous backup: members run with `--backup-url`, lose all data, and are restored to a chosen
//! point.

mod claims;
mod drill;
mod faults;
pub mod history;
pub mod import;
pub mod offline_changes;
mod outage;
pub mod place;
mod restore;
mod revert;
mod safety;
mod servers;
mod settings;
mod status;

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use interop::block_on;
use interop::cluster::{Cluster, eventually};
use interop::ctl::Ctl;
use interop::facts::Facts;
use interop::http;
use interop::member::Member;
use interop::programs::{oracle, retcd_binary, subject, subject_as};
use interop::proxy::Net;
use place::Place;

pub fn ctl(member: &Member) -> Ctl {
    Ctl { program: retcd_binary("etcdctl"), endpoint: member.client_url() }
}

fn run(member: &Member, args: &[&str]) -> anyhow::Result<String> {
    ctl(member).run(args)?.success()
}

/// Runs etcdctl with the words of `line`. Checks its exit code, and returns all that it printed.
pub fn expect(member: &Member, code: i32, line: &str) -> anyhow::Result<String> {
    let ran = ctl(member).run(&Vec::from_iter(line.split(' ')))?;
    ensure!(ran.code == code, "{line}: {ran:?}");
    Ok(ran.stdout + &ran.stderr)
}

pub fn with_client<T>(
    member: &Member,
    work: impl AsyncFnOnce(client::Client) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    block_on(async {
        work(client::Client::connect(client::Options::new([member.client_url()])).await?).await
    })
}

#[track_caller]
pub fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is missing from:\n{text}");
}

pub fn facts(member: &Member) -> anyhow::Result<Facts> {
    block_on(Facts::collect(&member.authority()))
}

/// Writes each kind of data that a restore must preserve: keys with and without leases, key history, users and roles.
fn fill(member: &Member, round: &str) -> anyhow::Result<()> {
    let granted = run(member, &["lease", "grant", "5000"])?;
    let lease = granted.split(' ').nth(1).context("a lease")?;
    run(member, &["put", &format!("leased/{round}"), "x", "--lease", lease])?;
    for number in 0..5 {
        run(member, &["put", &format!("key/{number}"), round])?;
    }
    run(member, &["del", "key/3"])?;
    run(member, &["role", "add", &format!("role-{round}")])?;
    run(member, &["user", "add", &format!("user-{round}"), "--no-password"])?;
    Ok(())
}

/// Restores the complete state of one member at three points: by revision, by time and by mark. Upstream etcd can open
/// the result, and the restored cluster continues in the same archive.
#[test]
fn a_lost_member_comes_back_as_of_any_moment() -> anyhow::Result<()> {
    let place = Place::new()?;
    let dir = tempfile::Builder::new().prefix("retcd-backup-").tempdir()?;
    let mut member =
        Member::prepare(&subject(), &["--backup-url", &place.url, "--backup-interval", "100ms"], dir.path())?;
    place.prepare(&mut member);
    member.run()?;
    let mut moments = Vec::new();
    for round in ["one", "two", "three"] {
        fill(&member, round)?;
        if round == "two" {
            run(&member, &["compaction", "8", "--physical"])?;
        }
        if round == "three" {
            run(&member, &["backup", "mark", "the-end"])?;
        }
        moments.push((facts(&member)?, jiff::Timestamp::now().to_string()));
        // A restore to a revision includes everything before the next revision, such as lease grants.
        run(&member, &["put", "between", round])?;
    }
    run(&member, &["put", "key/1", "a mistake"])?;
    let full = run(&member, &["backup", "now"])?;
    ensure!(full.starts_with("Full backup stored as full/"), "{full}");
    status::wait_healthy(&member)?;
    let status = run(&member, &["backup", "status"])?;
    let url = place.url.split('?').next().context("a URL")?;
    ensure!(status.contains(url) && status.contains(" m1 "), "{status}");
    // The log must reach the full backup before the member is killed, or the verification below reports a gap.
    place.wait_stored(1, facts(&member)?.revision)?;
    let cluster = format!("m1=http://{}", member.peer_authority());
    let revision = moments[0].0.revision.to_string();
    let points = [["--to-revision", &revision], ["--to-time", &moments[1].1], ["--to-mark", "the-end"]];
    for (point, (before, _)) in points.into_iter().zip(&moments) {
        if member.pid().is_some() {
            member.kill()?;
            member.empty()?;
        }
        place.restore(&member, "m1", &cluster, &[&point[..], &["--kubernetes=false"]].concat())?;
        if point[0] == "--to-time" {
            let mut official = Member::prepare(&oracle(), &[], &dir.path().join("official"))?;
            std::fs::rename(member.data_dir(), official.data_dir())?;
            official.run()?;
            before.check_equal(&facts(&official)?)?;
            continue;
        }
        member.run()?;
        before.check_equal(&facts(&member)?)?;
    }
    // The restored cluster begins a new timeline, which can be restored too.
    run(&member, &["put", "after", "the restore"])?;
    place.wait_stored(2, moments[2].0.revision + 1)?;
    let verified = place.run(&["verify", &place.url])?;
    ensure!(verified.code == 0, "{}{}", verified.stdout, verified.stderr);
    Ok(())
}

fn ships(member: &Member) -> bool {
    let log = std::fs::read_to_string(member.log_file()).unwrap_or_default();
    log.contains("this member ships backups")
}

/// When the uploading member of three is killed, another member takes over without a gap.
#[test]
fn another_member_takes_over() -> anyhow::Result<()> {
    let place = Place::new()?;
    let program = subject_as("3.7");
    let mut cluster = Cluster::start_with(&[&program; 3], &["--backup-url", &place.url], |_, member| {
        place.prepare(member);
        Ok(())
    })?;
    fill(&cluster.members[0], "one")?;
    place.wait_stored(1, facts(&cluster.members[0])?.revision)?;
    let first = cluster.members.iter().position(ships).context("a member that ships")?;
    cluster.members[first].kill()?;
    let left = &cluster.members[(first + 1) % 3];
    eventually("the others have a leader", || Ok(ctl(left).run(&["put", "x", "y"])?.code == 0))?;
    fill(left, "two")?;
    place.wait_stored(1, facts(left)?.revision)?;
    let runs = place.list()?["lines"][0]["runs"].as_array().map(Vec::len);
    ensure!(runs == Some(1), "there is a hole: {}", place.list()?);
    eventually("the new one says since when there is a backup", || {
        let second =
            cluster.members.iter().filter(|member| member.pid().is_some()).find(|member| ships(member));
        let page =
            http::request(&second.context("a member that ships")?.authority(), "GET", "/metrics", &[], "")?;
        Ok(String::from_utf8_lossy(&page.body).contains("\nretcd_backup_window_start_timestamp_seconds "))
    })
}

/// When the uploading member can reach the storage but not its peers, the writes that the peers commit are still
/// archived.
#[test]
fn a_member_that_is_cut_off_does_not_ship_for_ever() -> anyhow::Result<()> {
    let (place, net) = (Place::directory()?, Net::start(1)?);
    let program = subject_as("3.7");
    let cluster = Cluster::start_behind(&net, &[&program; 3], &["--backup-url", &place.url])?;
    fill(&cluster.members[0], "one")?;
    place.wait_stored(1, facts(&cluster.members[0])?.revision)?;
    let first = cluster.members.iter().position(ships).context("a member that ships")?;
    net.split(&[first], &[(first + 1) % 3, (first + 2) % 3]);
    let left = &cluster.members[(first + 1) % 3];
    eventually("the others have a leader", || Ok(ctl(left).run(&["put", "x", "y"])?.code == 0))?;
    fill(left, "two")?;
    let revision = facts(left)?.revision;
    let begun = Instant::now();
    while place.wait_stored(1, revision).is_err() {
        ensure!(begun.elapsed() < Duration::from_secs(60), "nobody took over");
    }
    let runs = place.list()?["lines"][0]["runs"].as_array().map(Vec::len);
    ensure!(runs == Some(1), "there is a hole: {}", place.list()?);
    Ok(())
}

/// A cluster that is given another cluster's archive uploads nothing, keeps serving, and reports what to do.
#[test]
fn a_stranger_is_kept_out() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let args = ["--backup-url", &place.url, "--backup-interval", "100ms"];
    let first = Member::start(&subject_as("3.7"), &args)?;
    run(&first, &["put", "a", "b"])?;
    place.wait_stored(1, 2)?;
    let second = Member::start(&subject_as("3.7"), &args)?;
    eventually("the second one is refused", || {
        let log = std::fs::read_to_string(second.log_file())?;
        Ok(log.contains("give this cluster a path of its own"))
    })?;
    run(&second, &["put", "a", "b"])?;
    ensure!(place.list()?["lines"].as_array().is_some_and(|lines| lines.len() == 1));
    Ok(())
}

/// Writes succeed during a storage outage. Afterwards all of them are uploaded, including those that did not fit in
/// memory.
#[test]
fn a_store_that_was_gone_gets_everything() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let args = ["--backup-url", &place.url, "--backup-interval", "100ms", "--backup-spool-bytes", "20000"];
    let member = Member::start(&subject_as("3.7"), &args)?;
    run(&member, &["put", "a", "b"])?;
    place.wait_stored(1, 2)?;
    let (there, away) = (place.dir().join("archive"), place.dir().join("away"));
    std::fs::rename(&there, &away)?;
    std::fs::write(&there, "in the way")?;
    for number in 0..40 {
        run(&member, &["put", &format!("key/{number}"), &"x".repeat(2000)])?;
    }
    eventually("the error is reported", || {
        Ok(std::fs::read_to_string(member.log_file())?.contains("backups are not stored"))
    })?;
    std::fs::remove_file(&there)?;
    std::fs::rename(&away, &there)?;
    place.wait_stored(1, facts(&member)?.revision)?;
    let runs = place.list()?["lines"][0]["runs"].as_array().map(Vec::len);
    ensure!(runs == Some(1), "there is a hole: {}", place.list()?);
    Ok(())
}

/// A retcd learner backs up three unmodified upstream members. A member restored from its archive has all the data.
#[test]
fn a_learner_backs_up_official_members() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let official = oracle();
    let mut cluster = Cluster::start(&[&official; 3], &[])?;
    fill(&cluster.members[0], "one")?;
    cluster.join(&subject(), &["--learner"], &["--backup-url", &place.url])?;
    fill(&cluster.members[1], "two")?;
    let before = facts(&cluster.members[0])?;
    run(&cluster.members[2], &["del", "key/", "--prefix"])?;
    place.wait_stored(1, before.revision + 1)?;
    drop(cluster);
    let dir = tempfile::Builder::new().prefix("retcd-backup-").tempdir()?;
    let mut member = Member::prepare(&subject(), &[], dir.path())?;
    let initial = format!("m1=http://{}", member.peer_authority());
    place.restore(&member, "m1", &initial, &["--inspect", "--to-revision", &before.revision.to_string()])?;
    member.run()?;
    let after = facts(&member)?;
    ensure!((after.revision, after.hash) == (before.revision, before.hash), "the history is another one");
    ensure!((&after.kvs, &after.leases) == (&before.kvs, &before.leases), "keys or leases are others");
    Ok(())
}

/// Reverts a prefix on a running cluster. The cluster has compacted its history, so the old values come from the
/// archive.
#[test]
fn a_prefix_is_reverted_while_the_cluster_runs() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let member =
        Member::start(&subject_as("3.7"), &["--backup-url", &place.url, "--backup-interval", "100ms"])?;
    for args in [["put", "app/a", "1"], ["put", "app/b", "1"], ["put", "other", "1"]] {
        run(&member, &args)?;
    }
    run(&member, &["backup", "mark", "before"])?;
    for args in [["put", "app/a", "2"], ["put", "app/c", "2"], ["put", "other", "2"]] {
        run(&member, &args)?;
    }
    run(&member, &["del", "app/b"])?;
    run(&member, &["compaction", "8"])?;
    place.wait_stored(1, 8)?;
    let revert = ["backup", "revert", "--prefix", "app/", "--to-mark", "before"];
    let shown = run(&member, &[&revert[..], &["--dry-run"]].concat())?;
    ensure!(shown == "~ app/a\n+ app/b\n- app/c\n", "{shown}");
    run(&member, &[&revert[..], &["--yes"]].concat())?;
    let keys = run(&member, &["get", "", "--prefix"])?;
    ensure!(keys == "app/a\n1\napp/b\n1\nother\n2\n", "{keys}");
    ensure!(run(&member, &[&revert[..], &["--yes"]].concat())?.contains("Nothing changed since"));
    Ok(())
}

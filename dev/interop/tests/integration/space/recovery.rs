//! Tests clusters that have reached their quota. They accept writes again automatically after keys are deleted, if a
//! retention releases the history or a client compacts it. With `--space-recovery=off`, or with upstream members, they
//! need the usual procedure: delete, compact, defragment and disarm the alarm. No member is restarted.

use anyhow::{Context, ensure};
use interop::cluster::{Cluster, ask, ctl, eventually, status};
use interop::http;
use interop::member::Member;
use interop::programs::{Program, etcd_version, oracle, subject, subject_as, upstream, upstream_binary};
use interop::scripts::put;
use interop::utl::Utl;
use interop::{block_on, facts::Facts};
use proto::etcdserverpb::PutResponse;

use crate::support::said;

pub const QUOTA: u64 = 6 << 20;
pub const KEPT_BY_RETENTION: &str = "writes are refused, and the retention keeps the remaining history";

/// Gives the program a retention that releases deleted keys after a second.
pub fn with_retention(mut program: Program) -> Program {
    program.args.push("--auto-compaction-retention=1s".to_owned());
    program
}

pub fn with_recovery(setting: &str) -> Program {
    let mut program = subject();
    program.args.extend(["--space-recovery".to_owned(), setting.to_owned()]);
    program
}

/// Replaces each number with `#`, because IDs, counts, times and revisions vary between runs.
fn without_numbers(text: &str) -> String {
    let mut out = String::new();
    for symbol in text.chars().map(|symbol| if symbol.is_ascii_digit() { '#' } else { symbol }) {
        if symbol != '#' || !out.ends_with('#') {
            out.push(symbol);
        }
    }
    out
}

/// Returns a command's normalized output. A line that is repeated for several members appears once.
fn shown(member: &Member, words: &str) -> anyhow::Result<String> {
    let ran = ctl(member).run(&words.split(' ').collect::<Vec<_>>())?;
    let mut text = without_numbers(&format!("{}{}", ran.stdout, ran.messages()));
    while text.contains("NOSPACE NOSPACE") {
        text = text.replace("NOSPACE NOSPACE", "NOSPACE");
    }
    let mut lines: Vec<&str> =
        text.lines().map(|line| line.split(" took").next().unwrap_or_default()).collect();
    lines.dedup();
    Ok(format!("{} -> {}: {}", without_numbers(words), ran.code, lines.join("\n")))
}

pub fn value_of(member: &Member, name: &str) -> anyhow::Result<f64> {
    let page = http::request(&member.authority(), "GET", "/metrics", &[], "")?;
    let page = String::from_utf8_lossy(&page.body).into_owned();
    let line = page.lines().find_map(|line| line.strip_prefix(name).map(str::trim));
    Ok(line.unwrap_or_default().parse()?)
}

fn health(member: &Member) -> anyhow::Result<String> {
    let answer = http::request(&member.authority(), "GET", "/health", &[], "")?;
    Ok(format!("/health -> {} {}", answer.status, String::from_utf8_lossy(&answer.body)))
}

/// Returns whether a put is rejected for lack of space. Other failures, such as a leader change, do not count.
pub fn is_refused(member: &Member, key: &str, bytes: usize) -> bool {
    let answer = ask::<PutResponse>(member, "/etcdserverpb.KV/Put", &put(key, &"v".repeat(bytes)));
    answer.is_err_and(|error| format!("{error:#}").contains("database space exceeded"))
}

/// Writes through each member in turn until the quota is exceeded, and waits for the alarm.
pub fn fill(members: &[Member]) -> anyhow::Result<()> {
    let mut turns = members.iter().cycle().take(500).enumerate();
    let refused =
        turns.position(|(number, member)| is_refused(member, &format!("fill/{number:03}"), 100_000));
    let written = refused.context("the quota is never reached")?;
    eventually("the alarm is raised", || {
        Ok(ctl(&members[0]).run(&["alarm", "list"])?.stdout.contains("NOSPACE"))
    })?;
    ensure!(written > 30, "only {written} were written");
    Ok(())
}

/// Runs the manual recovery procedure, and returns its output.
fn drill(program: &Program) -> anyhow::Result<(Vec<String>, Cluster)> {
    let quota = QUOTA.to_string();
    let stop_on_defrag = match etcd_version() {
        "3.5" => "--experimental-stop-grpc-service-on-defrag",
        _ => "--feature-gates=StopGRPCServiceOnDefrag=true",
    };
    let args = ["--quota-backend-bytes", &quota, stop_on_defrag];
    let mut cluster = Cluster::start(&[program; 3], &args)?;
    let pids: Vec<_> = cluster.members.iter().map(Member::pid).collect();
    let mut seen = Vec::new();

    fill(&cluster.members)?;
    for member in &cluster.members {
        ensure!(value_of(member, "etcd_server_quota_backend_bytes ")? == QUOTA as f64, "the quota's metric");
        for words in ["put a b", "lease grant 60", "get fill/000 --keys-only", "del fill/000", "alarm list"] {
            seen.push(shown(member, words)?);
        }
        seen.push(health(member)?);
        seen.push(shown(member, "endpoint health")?);
    }
    // A transaction with a put is rejected, but one that only deletes succeeds.
    for (text, key) in [("\n\nput a b\n\n\n", "a"), ("\n\ndel fill/001\n\n\n", "fill/001")] {
        let ran = ctl(&cluster.members[0]).run_with(&["txn"], &[], text.trim_start_matches('\n').as_bytes());
        let ran = ran?;
        seen.push(format!("txn {key} -> {} {} {}", ran.code, ran.stdout.trim(), ran.messages()));
    }

    seen.push(shown(&cluster.members[1], "del --prefix fill/")?);
    let revision = {
        let json = ctl(&cluster.members[1]).run(&["get", "x", "-w", "json"])?.success()?;
        serde_json::from_str::<serde_json::Value>(&json)?["header"]["revision"].as_i64().unwrap_or_default()
    };
    seen.push(shown(&cluster.members[1], &format!("compact --physical {revision}"))?);
    // Free pages inside the file still count against the quota.
    seen.push(shown(&cluster.members[1], "put a b")?);
    for member in &cluster.members {
        seen.push(shown(member, "defrag")?);
        eventually("the file is small", || {
            Ok(value_of(member, "etcd_mvcc_db_total_size_in_bytes ")? < QUOTA as f64 / 4.0)
        })?;
        ensure!(value_of(member, "etcd_mvcc_db_total_size_in_use_in_bytes ")? < QUOTA as f64 / 4.0, "in use");
        // The alarm stays until it is disarmed.
        seen.push(shown(member, "put a b")?);
    }
    seen.push(shown(&cluster.members[2], "alarm disarm")?);
    seen.push(shown(&cluster.members[2], "alarm list")?);
    for member in &cluster.members {
        seen.push(shown(member, "put a b")?);
        seen.push(shown(member, "lease grant 60")?.split(": lease").next().unwrap_or_default().to_owned());
        seen.push(health(member)?);
        seen.push(shown(member, "endpoint health")?);
    }
    cluster.settle()?;
    for (member, pid) in cluster.members.iter_mut().zip(pids) {
        member.check_alive()?;
        ensure!(member.pid() == pid, "it was started anew");
    }
    Ok((seen, cluster))
}

#[test]
fn a_full_cluster_is_made_to_work_again() -> anyhow::Result<()> {
    let (retcd, cluster) = drill(&with_recovery("off"))?;
    for member in &cluster.members {
        for message in
            ["alarm raised", "alarm disarmed", "starting defragment", "defragmenting", "finished defragment"]
        {
            ensure!(!said(member, message).is_empty(), "{message} was not logged");
        }
        let done = said(member, "finished defragmenting directory");
        let freed = done[0]["current-db-size-bytes-diff"].as_i64().unwrap_or_default();
        ensure!(freed < -(QUOTA as i64) / 2, "{done:?}");
        let statuses: Vec<_> = said(member, "grpc service status changed")
            .iter()
            .map(|record| record["status"].clone())
            .collect();
        ensure!(statuses == ["SERVING", "NOT_SERVING", "SERVING"], "{statuses:?}");
    }
    let (etcd, _) = drill(&oracle())?;
    for (retcd, etcd) in retcd.iter().zip(&etcd) {
        ensure!(retcd == etcd, "retcd\n{retcd}\netcd\n{etcd}");
    }
    ensure!(retcd.len() == etcd.len(), "not as much was seen");
    Ok(())
}

pub fn takes_writes(member: &Member) -> anyhow::Result<bool> {
    Ok(ctl(member).run(&["put", "a", "b"])?.code == 0)
}

#[test]
fn a_full_cluster_takes_writes_again_once_something_is_deleted() -> anyhow::Result<()> {
    let quota = QUOTA.to_string();
    let program = with_retention(subject());
    let cluster = Cluster::start(&[&program; 3], &["--quota-backend-bytes", &quota])?;
    for _ in 0..2 {
        fill(&cluster.members)?;
        let warning = "the database has nearly reached its quota; at 100% writes are refused";
        eventually("it is warned of", || Ok(!said(&cluster.members[0], warning).is_empty()))?;
        ctl(&cluster.members[1]).run(&["del", "--prefix", "fill/"])?.success()?;
        for member in &cluster.members {
            eventually("writes are taken", || takes_writes(member))?;
        }
        eventually("no alarm is left", || {
            Ok(ctl(&cluster.members[0]).run(&["alarm", "list"])?.stdout.is_empty())
        })?;
    }
    cluster.settle()
}

/// Makes a member of a full cluster raise its own alarm.
fn raise_alarm(member: &Member) -> anyhow::Result<()> {
    let id = status(member)?.header.context("a header")?.member_id;
    eventually("it has an alarm", || {
        let is_refused = is_refused(member, "fill/more", 1_000_000);
        Ok(is_refused && ctl(member).run(&["alarm", "list"])?.stdout.contains(&format!("memberID:{id} ")))
    })
}

/// Compacts to the current revision, unless a member has already done so.
pub fn compact(member: &Member) -> anyhow::Result<()> {
    eventually("it is compacted", || {
        let revision = status(member)?.header.context("a header")?.revision;
        let ran = ctl(member).run(&["compact", "--physical", &revision.to_string()])?;
        Ok(ran.code == 0 || ran.messages().contains("has been compacted"))
    })
}

fn all_take_writes(cluster: &Cluster) -> anyhow::Result<bool> {
    cluster.members.iter().try_fold(true, |taken, member| Ok(takes_writes(member)? && taken))
}

#[test]
fn the_alarm_of_a_member_that_is_down_ends_as_well() -> anyhow::Result<()> {
    let program = with_retention(subject());
    let mut cluster = Cluster::start(&[&program; 3], &["--quota-backend-bytes", &QUOTA.to_string()])?;
    cluster.move_leader(0)?;
    fill(&cluster.members)?;
    // A member compacts only after it has seen that it is full, and has confirmed that no peer is an upstream member.
    let compacting = "compacting history, as the database has nearly reached its quota";
    for member in &cluster.members {
        raise_alarm(member)?;
        eventually("it compacts", || Ok(!said(member, compacting).is_empty()))?;
    }
    cluster.members[2].kill()?;
    eventually("it is deleted", || {
        Ok(ctl(&cluster.members[0]).run(&["del", "--prefix", "fill/"])?.code == 0)
    })?;
    eventually("writes are taken", || takes_writes(&cluster.members[1]))?;
    cluster.members[2].run()?;
    eventually("all take writes", || all_take_writes(&cluster))?;
    cluster.settle()
}

/// The upstream member raises no alarm if its quota leaves room for its free pages. It needs more headroom here than
/// the manual advises, because the test quota is only a few commits in size.
#[test]
fn a_mixed_cluster_recovers_by_itself_if_it_is_told_to() -> anyhow::Result<()> {
    let (retcd, etcd) = (with_retention(with_recovery("on")), oracle());
    let cluster = Cluster::start_with(&[&retcd, &retcd, &etcd], &[], |number, member| {
        let quota = if number == 2 { 4 * QUOTA } else { QUOTA };
        member.add_args(&["--quota-backend-bytes", &quota.to_string()]);
        Ok(())
    })?;
    for leader in [2, 0] {
        cluster.move_leader(leader)?;
        fill(&cluster.members)?;
        ctl(&cluster.members[2]).run(&["del", "--prefix", "fill/"])?.success()?;
        eventually("all take writes", || all_take_writes(&cluster))?;
        cluster.settle()?;
    }
    Ok(())
}

/// With the same quota on all members, the upstream member is full too. The alarm clears automatically, even if the
/// upstream member is the leader.
#[test]
fn the_alarm_of_etcd_ends_once_it_is_defragmented() -> anyhow::Result<()> {
    let (retcd, etcd) = (with_recovery("on"), oracle());
    let cluster = Cluster::start(&[&retcd, &retcd, &etcd], &["--quota-backend-bytes", &QUOTA.to_string()])?;
    cluster.move_leader(2)?;
    fill(&cluster.members)?;
    let etcd = &cluster.members[2];
    raise_alarm(etcd)?;
    eventually("it is deleted", || Ok(ctl(etcd).run(&["del", "--prefix", "fill/"])?.code == 0))?;
    compact(etcd)?;
    let advice = "an upstream etcd member counts its whole database file against the quota; if its alarm comes back, compact, then defragment it";
    eventually("the log says what to do", || {
        Ok(cluster.members.iter().any(|member| !said(member, advice).is_empty()))
    })?;
    eventually("its file is small", || {
        Ok(ctl(etcd).run(&["defrag"])?.code == 0
            && value_of(etcd, "etcd_mvcc_db_total_size_in_bytes ")? < QUOTA as f64 / 4.0)
    })?;
    eventually("all take writes", || all_take_writes(&cluster))?;
    cluster.settle()
}

#[test]
fn history_that_is_to_be_kept_stays_and_the_log_says_so() -> anyhow::Result<()> {
    let args = ["--quota-backend-bytes", &QUOTA.to_string(), "--auto-compaction-retention", "1h"];
    let member = Member::start(&subject(), &args)?;
    fill(std::slice::from_ref(&member))?;
    ctl(&member).run(&["del", "--prefix", "fill/"])?.success()?;
    eventually("the log says what to do", || Ok(!said(&member, KEPT_BY_RETENTION).is_empty()))?;
    for _ in 0..30 {
        ensure!(!takes_writes(&member)?, "the alarm is on");
    }
    ctl(&member).run(&["get", "fill/000", "--rev", "2", "--keys-only"])?.success()?;
    compact(&member)?;
    eventually("writes are taken", || takes_writes(&member))
}

/// Gives the member a configuration file, and returns a function that rewrites the file with a given quota.
pub fn configure_by_file(member: &mut Member) -> impl Fn(u64) -> std::io::Result<()> + use<> {
    let (client, peer) = (member.client_url(), format!("http://{}", member.peer_authority()));
    let settings = format!(
        "data-dir: {}\nlisten-client-urls: {client}\nadvertise-client-urls: {client}\nlisten-peer-urls: {peer}\n\
         initial-advertise-peer-urls: {peer}\ninitial-cluster: default={peer}\n",
        member.data_dir().display()
    );
    let file = member.dir().join("etcd.yml");
    member.add_args(&["--config-file", &file.to_string_lossy()]);
    move |quota| std::fs::write(&file, format!("{settings}quota-backend-bytes: {quota}\n"))
}

#[test]
fn a_quota_that_is_raised_in_the_file_counts_at_once() -> anyhow::Result<()> {
    let dir = tempfile::Builder::new().prefix("retcd-quota-").tempdir()?;
    let mut member = Member::prepare(&subject(), &[], dir.path())?;
    let set = configure_by_file(&mut member);
    set(QUOTA)?;
    member.run()?;
    fill(std::slice::from_ref(&member))?;
    set(2 * QUOTA)?;
    eventually("writes are taken", || takes_writes(&member))?;
    ensure!(
        value_of(&member, "etcd_server_quota_backend_bytes ")? == 2.0 * QUOTA as f64,
        "the quota's metric"
    );
    Ok(())
}

/// If a member exits before its next commit, its alarm is only in the WAL. That alarm must not be mistaken for one that
/// was raised manually.
#[test]
fn an_alarm_that_only_the_log_knows_ends_as_well() -> anyhow::Result<()> {
    let mut member = Member::start(&subject(), &["--quota-backend-bytes", &QUOTA.to_string()])?;
    let write = |member: &Member, key: &str, bytes: usize| {
        ask::<PutResponse>(member, "/etcdserverpb.KV/Put", &put(key, &"v".repeat(bytes)))
    };
    for number in 0..55 {
        write(&member, &format!("fill/{number}"), 100_000)?;
    }
    member.stop()?;
    member.add_args(&["--backend-batch-interval", "10m"]);
    member.run()?;
    ensure!(write(&member, "more", 1_000_000).is_err(), "there was room for it");
    member.kill()?;
    member.add_args(&["--backend-batch-interval", "100ms"]);
    member.run()?;
    eventually("writes are taken", || takes_writes(&member))?;
    ensure!(!said(&member, "the database is below its quota again; disarming alarm").is_empty(), "no alarm");
    Ok(())
}

/// A cluster with upstream members behaves as etcd operators expect, and all members reject the same requests.
#[test]
fn a_mixed_cluster_waits_for_its_operator() -> anyhow::Result<()> {
    let quota = QUOTA.to_string();
    let (retcd, etcd) = (subject(), oracle());
    let cluster = Cluster::start(&[&retcd, &retcd, &etcd], &["--quota-backend-bytes", &quota])?;
    fill(&cluster.members)?;
    ctl(&cluster.members[1]).run(&["del", "--prefix", "fill/"])?.success()?;
    for _ in 0..30 {
        for member in &cluster.members {
            ensure!(!takes_writes(member)?, "the alarm is on");
        }
    }
    let revision = serde_json::from_str::<serde_json::Value>(
        &ctl(&cluster.members[1]).run(&["get", "x", "-w", "json"])?.success()?,
    )?["header"]["revision"]
        .as_i64()
        .unwrap_or_default();
    ctl(&cluster.members[1]).run(&["compact", "--physical", &revision.to_string()])?.success()?;
    ctl(&cluster.members[2]).run(&["defrag"])?.success()?;
    // The other members remove compacted data asynchronously. A write before they finish is rejected again.
    eventually("the alarm stays off", || {
        ctl(&cluster.members[0]).run(&["alarm", "disarm"])?.success()?;
        all_take_writes(&cluster)
    })?;
    cluster.settle()
}

/// The database file shrinks under concurrent writes, and stays valid for upstream etcd and bbolt.
#[test]
fn the_file_follows_the_data_and_etcd_goes_on_with_it() -> anyhow::Result<()> {
    let mut member = Member::start(&subject(), &[])?;
    let write = |member: &Member, key: String, value: &str| {
        ask::<PutResponse>(member, "/etcdserverpb.KV/Put", &put(&key, value)).map(drop)
    };
    let value = "v".repeat(100_000);
    for number in 0..800 {
        write(&member, format!("{}/{number}", if number % 4 == 0 { "stays" } else { "goes" }), &value)?;
    }
    let size = |member: &Member| value_of(member, "etcd_mvcc_db_total_size_in_bytes ");
    eventually("it is written", || Ok(size(&member)? > 80e6))?;
    ctl(&member).run(&["del", "--prefix", "goes/"])?.success()?;
    ctl(&member).run(&["compact", "--physical", "802"])?.success()?;
    let mut number = 0;
    let db = member.data_dir().join("member/snap/db");
    eventually("the file is shorter", || {
        number += 1;
        // Keep these writes small, so that they do not grow the file.
        write(&member, format!("later/{}", number % 10), "v")?;
        // The reported size falls before the file is truncated.
        Ok(size(&member)? < 45e6 && std::fs::metadata(&db)?.len() < 70_000_000)
    })?;
    let before = block_on(Facts::collect(&member.authority()))?;
    member.kill()?;
    std::fs::copy(db, member.dir().join("copy.db"))?;
    // `snapshot status` runs bbolt's consistency check.
    let ran = Utl { program: upstream_binary("3.5", "etcdutl") }
        .run(member.dir(), &["snapshot", "status", "copy.db"])?;
    ensure!(ran.code == 0, "{ran:?}");
    member.use_program(&oracle());
    member.run()?;
    before.check_equal(&block_on(Facts::collect(&member.authority()))?)?;
    write(&member, "by etcd".to_owned(), &value)
}

/// Tests `--bootstrap-defrag-threshold-megabytes`.
#[test]
fn a_start_rewrites_the_database_if_that_frees_enough() -> anyhow::Result<()> {
    for (program, flag) in [
        (subject_as("3.5"), "--bootstrap-defrag-threshold-megabytes"),
        (upstream("3.5"), "--experimental-bootstrap-defrag-threshold-megabytes"),
    ] {
        let mut member = Member::start(&program, &[])?;
        let value = "v".repeat(1_000_000);
        for number in 0..4 {
            ask::<PutResponse>(&member, "/etcdserverpb.KV/Put", &put(&format!("k{number}"), &value))?;
        }
        // Values that are compacted before the next commit never reach the file.
        eventually("the values are in the database", || {
            Ok(value_of(&member, "etcd_mvcc_db_total_size_in_bytes ")? > 4e6)
        })?;
        ctl(&member).run(&["del", "k", "--prefix"])?.success()?;
        ctl(&member).run(&["compact", "--physical", "6"])?.success()?;
        member.stop()?;
        member.add_args(&[flag, "100"]);
        member.run()?;
        let skipped = said(&member, "Skipping defragmentation");
        let field = |name: &str| match skipped[0][name].clone() {
            serde_json::Value::Null => skipped[0][format!("experimental-{name}")].clone(),
            value => value,
        };
        ensure!(field("bootstrap-defrag-threshold-bytes") == 104_857_600, "{skipped:?}");
        ensure!(field("bootstrap-defrag-threshold") == "105 MB", "{skipped:?}");
        ensure!(said(&member, "defragmenting").is_empty(), "it was rewritten");
        member.stop()?;
        member.add_args(&[flag, "1"]);
        member.run()?;
        let done = said(&member, "finished defragmenting directory");
        ensure!(done.len() == 1, "{done:?}");
        let size = value_of(&member, "etcd_mvcc_db_total_size_in_bytes ")?;
        ensure!(size < 1e6, "{size}");
    }
    Ok(())
}

//! Tests a member's identity checks: it starts on a restored, emptied, copied or swapped data directory while its
//! cluster keeps running.

mod divergence;
mod first_member;
mod restores;
mod reverts;

use std::path::PathBuf;

use anyhow::{Context, ensure};
use interop::cluster::{Cluster, WAIT_TIMEOUT, ask, ctl, entry, eventually, status};
use interop::http::request;
use interop::member::Member;
use interop::programs::{Program, oracle, retcd_binary, subject, subject_as, upstream};
use interop::utl::Utl;
use proto::etcdserverpb::{RangeRequest, RangeResponse};

fn log_of(member: &Member) -> anyhow::Result<String> {
    Ok(std::fs::read_to_string(member.log_file())?)
}

/// Waits for a member to exit, and checks that one of its last log records contains all `texts`. Other threads may log
/// after that record.
fn ends_with(member: &mut Member, texts: &[&str]) -> anyhow::Result<()> {
    member.wait_end(WAIT_TIMEOUT)?;
    let log = log_of(member)?;
    let last: Vec<_> = log.lines().rev().take(10).collect();
    let said = last.iter().any(|line| texts.iter().all(|text| line.contains(text)));
    ensure!(said, "not said at the end: {texts:?}, but {last:#?}");
    Ok(())
}

/// Like [`ends_with`], for a refusal that only retcd makes. Startup scripts must not mistake it for corrupted data.
fn refuses_with(member: &mut Member, texts: &[&str]) -> anyhow::Result<()> {
    ends_with(member, &[texts, &[r#""level":"error""#]].concat())?;
    let log = log_of(member)?;
    ensure!(
        !log.contains(r#""level":"fatal""#) && !log.contains("discovery failed"),
        "{}",
        member.log_tail()
    );
    Ok(())
}

fn put(member: &Member, count: usize) -> anyhow::Result<()> {
    (0..count).try_for_each(|number| {
        ctl(member).run(&["put", &format!("key/{number}"), "value"])?.success().map(drop)
    })
}

fn save(member: &Member) -> anyhow::Result<PathBuf> {
    let file = member.dir().join("backup.db");
    ctl(member).run(&["snapshot", "save", &file.display().to_string()])?.success()?;
    Ok(file)
}

fn restore(cluster: &Cluster, number: usize, file: &std::path::Path) -> anyhow::Result<()> {
    let member = &cluster.members[number];
    let _ = std::fs::remove_dir_all(member.data_dir());
    let tool = Utl { program: retcd_binary("etcdutl") };
    tool.restore(file, member, &format!("n{number}"), cluster.initial(), &[])
}

/// Returns the number of keys that [`put`] has written and that the member serves.
fn served_keys(member: &Member) -> anyhow::Result<i64> {
    let range = RangeRequest { key: "key/".into(), range_end: "key0".into(), ..Default::default() };
    Ok(ask::<RangeResponse>(member, "/etcdserverpb.KV/Range", &range)?.count)
}

fn await_keys(member: &Member, count: i64) -> anyhow::Result<()> {
    eventually("the keys are served", || Ok(served_keys(member).ok() == Some(count)))
        .with_context(|| member.log_tail())
}

/// Waits for a record with this reason code and this field, and returns the field of the last one.
fn await_notice(member: &Member, code: &str, field: &str) -> anyhow::Result<String> {
    let mut found = serde_json::Value::Null;
    let waited = eventually(code, || {
        let mut records = crate::support::records(member).into_iter();
        found = records.rfind(|record| record["reason-code"] == code).unwrap_or_default()[field].take();
        Ok(!found.is_null())
    });
    waited.with_context(|| member.log_tail())?;
    Ok(found.as_str().map_or_else(|| found.to_string(), str::to_owned))
}

/// Starts a member twice, and checks that it refuses for this reason without changing its directory.
fn is_refused_unchanged(member: &mut Member, code: &str) -> anyhow::Result<()> {
    // The time that a starting member gives its peers depends on the election timeout.
    member.add_args(&["--election-timeout=5000"]);
    let before = listing(member).ok();
    for _ in 0..2 {
        std::fs::write(member.log_file(), "")?;
        member.spawn()?;
        refuses_with(member, &[])?;
        let last = crate::support::records(member).pop().unwrap_or_default();
        ensure!(last["reason-code"] == code, "{last}");
        ensure!(listing(member).ok() == before, "the data directory was modified");
    }

    member.add_args(&["--election-timeout=1000"]);
    Ok(())
}

fn start_all(members: &mut [Member]) -> anyhow::Result<()> {
    members.iter_mut().try_for_each(Member::spawn)?;
    members.iter_mut().try_for_each(Member::wait_serving)
}

/// Copies the directory of a stopped member for [`revert`].
fn take_image(member: &Member) -> anyhow::Result<()> {
    copy(&member.data_dir(), &member.dir().join("image"))
}

fn revert(member: &Member) -> anyhow::Result<()> {
    member.empty()?;
    copy(&member.dir().join("image"), &member.data_dir())
}

/// Regression test: a member that was restored from a snapshot of a running cluster looked as if it were at the start
/// of the Raft log. It applied the whole log a second time, and no check noticed.
fn a_restored_member_stays_out(others: &Program) -> anyhow::Result<()> {
    const WORDS: [&str; 3] =
        ["was restored from a backup", "etcdctl member remove", "--initial-cluster-state=existing"];
    let mut cluster = Cluster::start(&[others, others, &subject()], &[])?;
    put(&cluster.members[0], 5)?;
    let file = save(&cluster.members[0])?;
    put(&cluster.members[0], 3)?;
    cluster.members[2].stop()?;
    restore(&cluster, 2, &file)?;
    cluster.members[2].spawn()?;
    refuses_with(&mut cluster.members[2], &WORDS)?;
    // The refused start must not leave any state that lets the next start succeed.
    cluster.members[2].spawn()?;
    refuses_with(&mut cluster.members[2], &WORDS)?;

    // The restored member starts first and campaigns for a while before the others start.
    cluster.members[0].stop()?;
    cluster.members[1].stop()?;
    cluster.members[2].add_args(&["--pre-vote=false"]);
    cluster.members[2].spawn()?;
    eventually("it campaigns", || Ok(log_of(&cluster.members[2])?.contains("became candidate at term 3")))?;
    cluster.members[0].spawn()?;
    cluster.members[1].spawn()?;
    refuses_with(&mut cluster.members[2], &WORDS)?;
    cluster.members[0].wait_serving()?;
    cluster.settle()?;
    put(&cluster.members[0], 1)
}

#[test]
fn a_restored_member_stays_out_of_retcd() -> anyhow::Result<()> {
    a_restored_member_stays_out(&subject())
}

#[test]
fn a_restored_member_stays_out_of_etcd() -> anyhow::Result<()> {
    a_restored_member_stays_out(&oracle())
}

/// The cluster's original single member is restored alone, and would elect itself immediately.
#[test]
fn a_restored_founder_stays_out() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&subject()], &[])?;
    let founded = cluster.initial().to_owned();
    put(&cluster.members[0], 5)?;
    for _ in 0..2 {
        let joined = cluster.join(&subject(), &[], &[])?;
        cluster.members[joined].wait_serving()?;
    }
    let file = save(&cluster.members[0])?;
    cluster.members[0].stop()?;
    std::fs::remove_dir_all(cluster.members[0].data_dir())?;
    Utl { program: retcd_binary("etcdutl") }.restore(&file, &cluster.members[0], "n0", &founded, &[])?;
    let initial = cluster.initial().to_owned();
    cluster.members[0].add_args(&["--initial-cluster", &initial]);
    cluster.members[0].spawn()?;
    ends_with(&mut cluster.members[0], &["was restored from a backup"])
}

/// All members are restored and start one after another. The last one joins a cluster that has already made progress.
#[test]
fn a_cluster_restored_as_a_whole_starts_in_pieces() -> anyhow::Result<()> {
    let retcd = subject();
    let mut cluster = Cluster::start(&[&retcd, &oracle(), &retcd], &[])?;
    put(&cluster.members[0], 5)?;
    let file = save(&cluster.members[0])?;
    cluster.members.iter_mut().try_for_each(|member| member.stop().map(drop))?;
    (0..3).try_for_each(|number| restore(&cluster, number, &file))?;
    cluster.members[0].spawn()?;
    eventually("the first one waits", || {
        Ok(log_of(&cluster.members[0])?.contains("was restored from a backup; waiting"))
    })?;
    cluster.members[1].spawn()?;
    cluster.members[0].wait_serving()?;
    put(&cluster.members[0], 20)?;
    cluster.members[2].run()?;
    cluster.settle()?;
    cluster.members[2].stop()?;
    cluster.members[2].run()?;
    cluster.settle()
}

/// An old member's Raft log is longer than those of the restored members. It would win the election and overwrite the
/// restored data.
#[test]
fn a_member_left_out_of_a_restore_does_not_take_over() -> anyhow::Result<()> {
    let retcd = subject();
    let mut cluster = Cluster::start(&[&retcd, &retcd, &retcd], &[])?;
    put(&cluster.members[0], 2)?;
    let file = save(&cluster.members[0])?;
    put(&cluster.members[0], 5)?;
    cluster.members.iter_mut().try_for_each(|member| member.stop().map(drop))?;
    (0..2).try_for_each(|number| restore(&cluster, number, &file))?;

    // If only the old member answers, a restored member must assume that the old cluster is still running.
    let old_peer = cluster.members[2].peer_authority();
    cluster.members[2].spawn()?;
    cluster.members[0].spawn()?;
    refuses_with(&mut cluster.members[0], &["was restored from a backup", &old_peer])?;

    // The old member starts first, when no peer can reject it yet. It is paused so that it cannot answer a restored
    // member before the other one listens.
    cluster.members[2].kill()?;
    cluster.members[2].spawn()?;
    eventually("the old member answers", || Ok(request(&old_peer, "GET", "/members", &[], "").is_ok()))?;
    cluster.members[2].pause()?;
    cluster.members[..2].iter_mut().try_for_each(Member::spawn)?;
    cluster.members[..2].iter_mut().try_for_each(Member::wait_serving)?;

    cluster.members[2].resume()?;
    refuses_with(
        &mut cluster.members[2],
        &["from before the other members were restored", "etcdctl member remove"],
    )?;
    let keys = ctl(&cluster.members[0]).run(&["get", "key/", "--prefix", "--keys-only"])?.success()?;
    ensure!(keys.split_whitespace().eq(["key/0", "key/1"]), "{keys}");
    Ok(())
}

/// Regression test: the member neither served nor exited, and flooded two server logs.
#[test]
fn an_emptied_member_is_told_to_be_replaced() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&subject(), &oracle(), &subject()], &[])?;
    cluster.members[2].stop()?;
    std::fs::remove_dir_all(cluster.members[2].data_dir())?;
    for state in ["existing", "new"] {
        cluster.members[2].add_args(&["--initial-cluster-state", state]);
        cluster.members[2].spawn()?;
        ends_with(
            &mut cluster.members[2],
            &["has already been bootstrapped", "etcdctl member remove", "member add"],
        )?;
    }
    Ok(())
}

/// `--force-new-cluster` was left in a unit file. With upstream etcd, the other members are told that they were
/// removed, and exit.
#[test]
fn who_has_not_lost_its_cluster_does_not_start_over() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&subject(), &oracle(), &subject()], &[])?;
    cluster.members[2].stop()?;
    cluster.members[2].add_args(&["--force-new-cluster"]);
    let alone = format!("--initial-cluster={}", entry(2, &cluster.members[2]));
    let stale =
        ["--initial-advertise-peer-urls=http://127.0.0.1:1", "--initial-cluster=n2=http://127.0.0.1:1"];
    // Test three configurations: all members in `--initial-cluster`, only this member (as with kubeadm), and an
    // outdated peer URL.
    for args in [&[][..], &[alone.as_str()], &stale] {
        cluster.members[2].add_args(args);
        cluster.members[2].spawn()?;
        refuses_with(&mut cluster.members[2], &["--force-new-cluster is refused", "Remove the flag"])?;
    }
    // A copy that runs at other addresses is meant for inspection, and does not affect the cluster.
    let mut inspected = Member::prepare(&subject(), &["--force-new-cluster"], &cluster.place(3))?;
    copy(&cluster.members[2].data_dir(), &inspected.data_dir())?;
    inspected.run()?;
    inspected.stop()?;
    cluster.members[2].add_args(&["--force-new-cluster=false"]);
    cluster.members[2].run()?;
    cluster.settle()
}

fn copy(from: &std::path::Path, to: &std::path::Path) -> anyhow::Result<()> {
    let copied = std::process::Command::new("cp").arg("-a").args([from, to]).output()?;
    ensure!(copied.status.success(), "cp failed: {}", String::from_utf8_lossy(&copied.stderr));
    Ok(())
}

#[test]
fn directories_of_others_are_not_used() -> anyhow::Result<()> {
    let retcd = subject();
    // A new cluster's membership is only in the WAL, not yet in the database. A copy must still be identified
    // correctly.
    let mut cluster = Cluster::start(&[&retcd, &retcd, &retcd], &["--backend-batch-interval", "1h"])?;
    cluster.members[2].stop()?;
    let (own, kept) = (cluster.members[2].data_dir(), cluster.members[2].dir().join("kept"));
    std::fs::rename(&own, &kept)?;
    // A running member renames temporary files, which would make the copy fail.
    cluster.members[0].pause()?;
    copy(&cluster.members[0].data_dir(), &own)?;
    cluster.members[0].resume()?;
    cluster.members[2].spawn()?;
    refuses_with(&mut cluster.members[2], &["is the data directory of member n0", "which is running at"])?;

    // Use a directory from another cluster that had the same addresses.
    std::fs::remove_dir_all(&own)?;
    cluster.members[2].add_args(&["--initial-cluster-token", "another"]);
    cluster.members[2].spawn()?;
    refuses_with(&mut cluster.members[2], &["belongs to cluster", "but the other members run cluster"])?;

    // The directory exists only if the peers answered after the member had opened it.
    let _ = std::fs::remove_dir_all(&own);
    std::fs::rename(&kept, &own)?;
    cluster.members[2].run()?;
    cluster.settle()
}

/// Every member compares data by default, whichever member is the leader.
#[test]
fn other_data_are_noticed_within_a_minute() -> anyhow::Result<()> {
    const MARKER: &[u8] = b"this text is exchanged on one disk";
    let mut cluster = Cluster::start(&[&oracle(), &subject(), &subject()], &[])?;
    // The report must not depend on a quarantine.
    cluster.members[2].add_args(&["--self-repair=off"]);
    ctl(&cluster.members[0]).run(&["put", "marked", std::str::from_utf8(MARKER)?])?.success()?;
    cluster.settle()?;
    cluster.members[2].stop()?;
    let path = cluster.members[2].data_dir().join("member/snap/db");
    let mut bytes = std::fs::read(&path)?;
    let places: Vec<usize> =
        (0..bytes.len() - MARKER.len()).filter(|at| bytes[*at..].starts_with(MARKER)).collect();
    ensure!(!places.is_empty(), "the value is not in {}", path.display());
    places.into_iter().for_each(|at| bytes[at] = b'T');
    interop::member::remove_checksums(&mut bytes);
    std::fs::write(&path, bytes)?;
    cluster.members[2].run()?;
    cluster.move_leader(0)?;
    let is_noticed = || {
        let logs = [log_of(&cluster.members[1])?, log_of(&cluster.members[2])?].concat();
        Ok(logs.contains("members hold different data"))
    };
    // Members compare three times a minute, or less often if the comparison is expensive.
    eventually("it is noticed", is_noticed).or_else(|_| eventually("it is noticed at last", is_noticed))?;
    let logs = [log_of(&cluster.members[1])?, log_of(&cluster.members[2])?].concat();
    ensure!(logs.contains("\"members-that-differ\":\"n2 ("), "the one that differs is named");
    let suspect = status(&cluster.members[2])?.header.context("a header")?.member_id;
    let series = format!("retcd_member_data_differs{{server_id=\"{suspect:x}\"}} 1");
    eventually("a series for the alert", || {
        let pages = cluster.members[1..]
            .iter()
            .map(|member| request(&member.authority(), "GET", "/metrics", &[], ""));
        let pages: Vec<_> = pages.collect::<Result<_, _>>()?;
        Ok(pages.iter().any(|page| String::from_utf8_lossy(&page.body).contains(&series)))
    })?;
    // The members with correct data keep serving.
    ctl(&cluster.members[0]).run(&["put", "after", "it"])?.success().map(drop)
}

/// A single command replaces a six-step procedure, with retcd and with upstream etcd. A second start changes nothing.
#[test]
fn one_command_joins_a_running_cluster() -> anyhow::Result<()> {
    for first in [subject(), oracle()] {
        let mut cluster = Cluster::start(&[&first], &[])?;
        put(&cluster.members[0], 10)?;
        // Use the client URL first, then a peer URL.
        for (number, url) in
            [cluster.members[0].client_url(), format!("http://{}", cluster.members[0].peer_authority())]
                .into_iter()
                .enumerate()
        {
            let mut newcomer = Member::prepare(&subject(), &[], &cluster.place(number + 1))?;
            newcomer.discover();
            newcomer.add_args(&["--name", &format!("n{}", number + 1), "--join", &url]);
            newcomer.run()?;
            let votes = || Ok(!status(&newcomer)?.is_learner);
            eventually("it votes", votes)?;
            newcomer.stop()?;
            newcomer.run()?;
            cluster.members.push(newcomer);
        }
        cluster.settle()?;
        let members = ctl(&cluster.members[0]).run(&["member", "list"])?.success()?;
        ensure!(
            members.lines().filter(|line| line.contains("started") && line.ends_with("false")).count() == 3,
            "{members}"
        );
        cluster.put_and_get_anywhere("together")?;

        let mut lost = cluster.members.pop().context("a member")?;
        lost.stop()?;
        std::fs::remove_dir_all(lost.data_dir())?;
        lost.spawn()?;
        ends_with(
            &mut lost,
            &["has run before, but its data are not in this data directory", "etcdctl member remove"],
        )?;
    }
    Ok(())
}

/// The first member that is restored with a new token starts while a quorum of the old cluster still runs.
#[test]
fn members_are_restored_one_after_the_other_with_a_new_token() -> anyhow::Result<()> {
    let retcd = subject();
    let mut cluster = Cluster::start(&[&retcd, &retcd, &retcd], &[])?;
    let file = save(&cluster.members[0])?;
    let initial = cluster.initial().to_owned();
    for (number, member) in cluster.members.iter_mut().enumerate() {
        member.stop()?;
        member.empty()?;
        let token = ["--initial-cluster-token", "restored"];
        Utl { program: retcd_binary("etcdutl") }.restore(
            &file,
            member,
            &format!("n{number}"),
            &initial,
            &token,
        )?;
        member.spawn()?;
        if number == 0 {
            eventually("it says why it waits", || {
                member.check_alive()?;
                let log = log_of(member)?;
                Ok(log.contains("the other members still run another cluster")
                    && log.contains("until enough peers confirm"))
            })?;
        }
    }
    cluster.members.iter_mut().try_for_each(Member::wait_serving)
}

const UPGRADE_ADVICE: &str = "Upgrade every member to etcd 3.5 first";

fn etcd_3_4() -> Program {
    upstream("3.4")
}

fn wait_for_cluster_version(member: &Member, version: &str) -> anyhow::Result<()> {
    eventually("the cluster version is set", || {
        let answer = request(&member.authority(), "GET", "/version", &[], "")?;
        Ok(String::from_utf8_lossy(&answer.body).contains(&format!(r#""etcdcluster":"{version}""#)))
    })
}

/// Returns the names, sizes and modification times of all files in the data directory.
fn listing(member: &Member) -> anyhow::Result<Vec<u8>> {
    let found = std::process::Command::new("find")
        .arg(member.data_dir())
        .args(["-printf", "%p %s %T@\\n"])
        .output()?;
    ensure!(found.status.success(), "{found:?}");
    Ok(found.stdout)
}

/// Checks that retcd refuses a stopped member's data directory, and does not modify it.
fn swap_is_refused(member: &mut Member, compat: &str, reason: &str) -> anyhow::Result<()> {
    let before = listing(member)?;
    member.use_program(&subject_as(compat));
    member.spawn()?;
    refuses_with(member, &[reason, UPGRADE_ADVICE])?;
    ensure!(listing(member)? == before, "the data directory was modified");
    Ok(())
}

#[test]
fn retcd_replaces_only_the_last_member_of_etcd_3_4() -> anyhow::Result<()> {
    let old = etcd_3_4();
    let mut cluster = Cluster::start(&[&old, &old, &old], &[])?;
    cluster.members.iter().try_for_each(|member| wait_for_cluster_version(member, "3.4.0"))?;
    put(&cluster.members[0], 3)?;
    cluster.members[0].stop()?;
    for compat in ["3.5", "3.6", "3.7"] {
        swap_is_refused(&mut cluster.members[0], compat, "runs etcd 3.4.")?;
    }
    cluster.members[1..].iter_mut().try_for_each(Member::kill)?;
    swap_is_refused(&mut cluster.members[0], "3.5", "did not report their versions")?;

    // Two members are upgraded with upstream etcd. The third is down, and may come back as 3.4.
    for member in &mut cluster.members[..2] {
        member.use_program(&upstream("3.5"));
        member.spawn()?;
    }
    cluster.members[..2].iter_mut().try_for_each(Member::wait_serving)?;
    cluster.members[0].kill()?;
    swap_is_refused(&mut cluster.members[0], "3.5", "did not report their versions")?;
    cluster.members[0].use_program(&upstream("3.5"));
    cluster.members[0].run()?;

    cluster.members[2].use_program(&subject_as("3.5"));
    cluster.members[2].run()?;
    wait_for_cluster_version(&cluster.members[2], "3.5.0")?;
    put(&cluster.members[2], 1)?;
    cluster.settle()
}

#[test]
fn retcd_does_not_join_etcd_3_4_but_may_replace_its_only_member() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&etcd_3_4()], &[])?;
    put(&cluster.members[0], 1)?;
    let mut newcomer = Member::prepare(&subject_as("3.5"), &[], &cluster.place(9))?;
    newcomer.discover();
    newcomer.add_args(&["--join", &cluster.members[0].client_url()]);
    newcomer.spawn()?;
    refuses_with(&mut newcomer, &["runs etcd 3.4.", UPGRADE_ADVICE])?;
    let members = ctl(&cluster.members[0]).run(&["member", "list"])?.success()?;
    ensure!(members.lines().count() == 1, "{members}");

    let file = save(&cluster.members[0])?;
    let mut alone = Member::prepare(&subject_as("3.7"), &[], &cluster.place(8))?;
    cluster.members[0].stop()?;
    copy(&cluster.members[0].data_dir(), &alone.data_dir())?;
    alone.run()?;
    ensure!(ctl(&alone).run(&["get", "key/0"])?.success()?.contains("value"));

    cluster.members[0].run()?;
    let learner = cluster.join(&subject_as("3.5"), &["--learner"], &[])?;
    refuses_with(&mut cluster.members[learner], &["runs etcd 3.4.", UPGRADE_ADVICE])?;
    ensure!(!cluster.members[learner].data_dir().exists());
    put(&cluster.members[0], 1)?;

    // A 3.4 snapshot can start a new cluster, even while one of the new members is missing.
    let mut restored = unstarted(&cluster, 20, [&subject_as("3.5"), &subject_as("3.5"), &subject_as("3.5")])?;
    let initial = initial_cluster(&restored);
    for (number, member) in restored[..2].iter_mut().enumerate() {
        Utl { program: retcd_binary("etcdutl") }.restore(
            &file,
            member,
            &format!("n{number}"),
            &initial,
            &[],
        )?;
        member.spawn()?;
    }
    restored[..2].iter_mut().try_for_each(Member::wait_serving)?;
    restored[0].stop()?;
    restored[0].run()
}

fn initial_cluster(members: &[Member]) -> String {
    members.iter().enumerate().map(|(number, member)| entry(number, member)).collect::<Vec<_>>().join(",")
}

/// Prepares the members of a new cluster without starting them. They use the directories of `beside`, from index
/// `first_place` on.
fn unstarted(beside: &Cluster, first_place: usize, programs: [&Program; 3]) -> anyhow::Result<Vec<Member>> {
    let prepare = |(program, place)| Member::prepare(program, &[], &beside.place(place));
    let mut members: Vec<_> =
        programs.into_iter().zip(first_place..).map(prepare).collect::<Result<_, _>>()?;
    let initial = initial_cluster(&members);
    for (number, member) in members.iter_mut().enumerate() {
        member.add_args(&["--name", &format!("n{number}"), "--initial-cluster", &initial]);
    }
    Ok(members)
}

#[test]
fn retcd_does_not_bootstrap_a_cluster_with_etcd_3_4() -> anyhow::Result<()> {
    let (places, old, new) = (Cluster::start(&[], &[])?, etcd_3_4(), subject_as("3.5"));
    // retcd starts before its peers, and then restarts while they run.
    let mut members = unstarted(&places, 0, [&new, &old, &old])?;
    members[0].spawn()?;
    eventually("it runs", || Ok(log_of(&members[0])?.contains("now serving peer/client/metrics")))?;
    members[1..].iter_mut().try_for_each(Member::spawn)?;
    refuses_with(&mut members[0], &["runs etcd 3.4.", UPGRADE_ADVICE])?;
    members[1..].iter_mut().try_for_each(Member::wait_serving)?;
    members[0].empty()?;
    members[0].spawn()?;
    refuses_with(&mut members[0], &["runs etcd 3.4.", UPGRADE_ADVICE])?;
    put(&members[1], 1)?;

    // A quorum of retcd members is already serving. It keeps serving and can be restarted, and the old member is
    // excluded.
    let mut members = unstarted(&places, 3, [&new, &new, &old])?;
    members[..2].iter_mut().try_for_each(Member::spawn)?;
    members[..2].iter_mut().try_for_each(Member::wait_serving)?;
    members[2].spawn()?;
    eventually("it is refused", || Ok(log_of(&members[0])?.contains("remote version is too low")))?;
    members[0].stop()?;
    members[0].run()?;
    put(&members[0], 1)?;
    members.iter_mut().try_for_each(Member::check_alive)
}

/// An etcd 3.5 leader sends the whole Raft log to a 3.4 member that starts late, including the entries of retcd.
#[test]
fn a_late_member_of_etcd_3_4_can_apply_the_entries_of_retcd() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[], &[])?;
    cluster.members = unstarted(&cluster, 0, [&upstream("3.5"), &subject_as("3.5"), &etcd_3_4()])?;
    let mut late = cluster.members.pop().context("a member")?;
    // The etcd 3.5 member never campaigns, so retcd sets the first cluster version.
    cluster.members[0].add_args(&["--election-timeout=30000"]);
    cluster.members.iter_mut().try_for_each(Member::spawn)?;
    cluster.members.iter_mut().try_for_each(Member::wait_serving)?;
    wait_for_cluster_version(&cluster.members[0], "3.0.0")?;
    cluster.move_leader(0)?;
    late.run()?;
    wait_for_cluster_version(&cluster.members[1], "3.4.0")?;
    cluster.members[1].stop()?;
    cluster.members[1].run()?;
    put(&late, 1)
}

/// Regression test: etcd 3.5 accepts a downgrade to 3.4 but never acts on it. A retcd leader lowered the cluster
/// version, and every etcd member exited.
#[test]
fn retcd_neither_starts_nor_carries_out_a_downgrade_to_3_4() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&subject_as("3.5"), &upstream("3.5")], &[])?;
    cluster.members.iter().try_for_each(|member| wait_for_cluster_version(member, "3.5.0"))?;
    cluster.move_leader(0)?;
    let enable = |authority: &str| {
        request(authority, "POST", "/v3/maintenance/downgrade", &[], r#"{"action":"ENABLE","version":"3.4"}"#)
    };
    let refusal = enable(&cluster.members[0].authority())?;
    ensure!(String::from_utf8_lossy(&refusal.body).contains("a downgrade below 3.5 is not supported"));

    // etcd 3.5 applies the request, but the call times out.
    let etcd = cluster.members[1].authority();
    std::thread::spawn(move || enable(&etcd).is_ok());
    eventually("the leader warns", || {
        cluster.members[1].check_alive()?;
        Ok(log_of(&cluster.members[0])?.contains("ignoring a downgrade below 3.5"))
    })?;
    put(&cluster.members[1], 1)?;
    wait_for_cluster_version(&cluster.members[1], "3.5.0")
}

/// Regression test: one etcd 3.5 member still had `--enable-v2`, and a single v2 write through it stopped every retcd
/// member.
#[test]
fn a_v2_write_through_an_etcd_member_does_not_stop_retcd() -> anyhow::Result<()> {
    let mut etcd = upstream("3.5");
    etcd.args.push("--enable-v2".to_owned());
    let mut cluster = Cluster::start(&[&etcd, &subject_as("3.5")], &[])?;
    let form = [("Content-Type", "application/x-www-form-urlencoded")];
    ensure!(request(&cluster.members[0].authority(), "PUT", "/v2/keys/a", &form, "value=1")?.status == 201);
    let retcd = &mut cluster.members[1];
    eventually("retcd warns", || {
        retcd.check_alive()?;
        Ok(log_of(retcd)?.contains("skipped a write through the v2 API"))
    })?;
    retcd.kill()?;
    retcd.run()?;
    put(retcd, 1)?;
    cluster.settle()
}

/// Responds on a peer port like an upstream learner that has not yet applied any member's client URLs.
pub(crate) fn imitate_new_learner(port: std::net::TcpListener, cluster_id: u64, voter_id: u64) {
    use std::io::{BufRead, Write};
    let body = format!(r#"[{{"id":{voter_id},"peerURLs":[]}}]"#);
    let head = format!("HTTP/1.1 200 OK\r\nConnection: close\r\nX-Etcd-Cluster-ID: {cluster_id:x}");
    std::thread::spawn(move || {
        for mut stream in port.incoming().flatten() {
            std::io::BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
            // The member may have closed the connection.
            let _ = write!(stream, "{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        }
    });
}

/// Learners cannot catch up until the only voter is the leader, so that voter must not wait for them to confirm its
/// identity.
#[test]
fn the_only_voter_does_not_wait_for_learners() -> anyhow::Result<()> {
    let mut voter = Member::start(&subject(), &["--max-learners=2"])?;
    let ids = status(&voter)?.header.context("a header")?;
    for _ in 0..2 {
        let port = std::net::TcpListener::bind("127.0.0.1:0")?;
        let url = format!("--peer-urls=http://{}", port.local_addr()?);
        imitate_new_learner(port, ids.cluster_id, ids.member_id);
        ctl(&voter).change_membership(&["add", "new", "--learner", &url])?;
    }
    voter.stop()?;
    voter.run()?;
    ensure!(!log_of(&voter)?.contains("until enough peers confirm"));
    Ok(())
}

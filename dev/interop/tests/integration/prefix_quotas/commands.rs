//! Tests `etcdctl quota`, and what the commands that copy, revert or delete all keys do with quota rules.

use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use interop::cluster::{Cluster, ask, eventually, status, write_key};
use interop::ctl::{Ctl, Ran};
use interop::member::Member;
use interop::programs::{oracle, retcd_binary, subject, subject_as, upstream};
use interop::utl::Utl;
use prefix_quota::{MAX_RULES, Rule};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use serde_json::{Value, json};

use crate::space::recovery::value_of;

fn try_run(member: &Member, args: &[&str]) -> anyhow::Result<Ran> {
    let ctl = Ctl { program: retcd_binary("etcdctl"), endpoint: member.client_url() };
    ctl.run(&[&["--command-timeout=30s"], args].concat())
}

fn run(member: &Member, args: &[&str]) -> anyhow::Result<String> {
    try_run(member, args)?.success()
}

fn listing(member: &Member) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&run(member, &["quota", "list", "-w=json"])?)?)
}

/// Returns each rule's prefix and limit on keys.
fn rules(member: &Member) -> anyhow::Result<Value> {
    let listing = listing(member)?;
    Ok(listing["rules"]
        .as_array()
        .context("rules")?
        .iter()
        .map(|rule| json!([rule["label"], rule["maxKeys"]]))
        .collect())
}

/// Checks the exit code and the error output of a command.
fn says(ran: Ran, code: i32, texts: &[&str]) -> anyhow::Result<Ran> {
    ensure!(
        ran.code == code && texts.iter().all(|text| ran.stderr.contains(text)),
        "expected {texts:?}: {ran:?}"
    );
    Ok(ran)
}

/// Names and keys from the cluster reached the terminal with characters that clear it or reverse the writing direction.
#[test]
fn json_and_hints_escape_the_characters_that_control_a_terminal() -> anyhow::Result<()> {
    const ODD: &str = "a\u{9b}2K\u{202e}\u{7f}";

    let dir = tempfile::tempdir()?;
    let mut member = Member::prepare(&subject(), &["--name", ODD], dir.path())?;
    member.add_args(&[&format!("--initial-cluster={ODD}=http://{}", member.peer_authority())]);
    member.run()?;

    let mut outputs = vec![
        run(&member, &["quota", "set", ODD, "--max-keys=1", "-w=json"])?,
        run(&member, &["quota", "list", "-w=json"])?,
        try_run(&member, &["member", "remove", "nobody"])?.stderr,
    ];
    assert_eq!(listing(&member)?["members"][0]["name"], ODD);

    member.stop()?;
    for (kind, path) in [("db", "member/snap/db"), ("wal", "member/wal")] {
        let path = member.data_dir().join(path);
        let utl = Utl { program: retcd_binary("etcdutl") };
        outputs.push(utl.run(member.dir(), &["dump", kind, &path.to_string_lossy()])?.stdout);
    }

    for output in outputs {
        ensure!(output.contains("202e") && !output.contains(['\u{9b}', '\u{202e}', '\u{7f}']), "{output:?}");
    }
    Ok(())
}

#[test]
fn a_rule_is_set_listed_and_deleted() -> anyhow::Result<()> {
    let member = Member::start(&subject(), &["--quota-backend-bytes", "100000000"])?;
    assert_eq!(run(&member, &["quota", "list"])?, "There are no quota rules.\n");
    for key in ["/a/1", "/a/2"] {
        run(&member, &["put", key, "v"])?;
    }
    let set = try_run(&member, &["quota", "set", "/a/", "--max-keys=1", "--max-bytes=20%"])?;
    let set = says(set, 0, &["already at or over the limit: \"/a/\""])?;
    ensure!(set.stdout.contains("at most 1 key and 20 MB, mode enforce\nCurrent use: 2 keys"), "{set:?}");
    says(
        try_run(&member, &["put", "/a/3", "v"])?,
        1,
        &["prefix quota exceeded", "hint: The write was not applied"],
    )?;
    let listed = listing(&member)?;
    let rule = &listed["rules"][0];
    assert_eq!([&rule["maxBytes"], &rule["use"]["keys"], &rule["use"]["refused"]], [20_000_000, 2, 1]);
    assert_eq!(listed["members"][0]["enforces"], true);

    let raised = run(&member, &["quota", "set", "/a/", "--max-keys=3"])?;
    ensure!(raised.contains("It replaces the rule for \"/a/\": at most 1 key and 20 MB"), "{raised}");
    run(&member, &["put", "/a/3", "v"])?;
    run(&member, &["quota", "delete", "/a/"])?;
    says(try_run(&member, &["quota", "delete", "/a/"])?, 1, &["there is no rule for \"/a/\""])?;
    run(&member, &["put", "/a/4", "v"])?;

    // A rule that allows nothing anywhere can still be listed and removed.
    run(&member, &["quota", "set", "", "--max-keys=0"])?;
    says(try_run(&member, &["del", "/", "--prefix"])?, 0, &[])?;
    assert_eq!(rules(&member)?, json!([["", 0]]));
    says(try_run(&member, &["del", "", "--prefix"])?, 0, &["the range included all quota rules (1)"])?;
    assert_eq!(rules(&member)?, json!([]));
    Ok(())
}

#[test]
fn the_printed_commands_delete_unreadable_rules() -> anyhow::Result<()> {
    let member = Member::start(&subject(), &[])?;
    let long = "x".repeat(3000);
    let prefixes = ["-it's $(false)", r"\x1b[2J", r"a\x00b", &long];
    let puts: String =
        prefixes.iter().map(|prefix| format!("put \"__retcd/quota/{prefix}\" nonsense\n")).collect();
    let ctl = Ctl { program: retcd_binary("etcdctl"), endpoint: member.client_url() };
    ctl.run_with(&["txn", "--command-timeout=30s"], &[], format!("\n{puts}\n\n").as_bytes())?.success()?;
    run(&member, &["quota", "set", "a", "--max-keys=1"])?;
    let table = try_run(&member, &["quota", "list", "-w=table"])?;
    ensure!(table.stdout.matches("unreadable").count() == prefixes.len(), "{table:?}");
    ensure!(!format!("{}{}", table.stdout, table.stderr).contains(['\x1b', '\0']), "{table:?}");
    for (_, command) in table.stderr.lines().filter_map(|line| line.split_once("delete it with: ")) {
        let script = format!(
            "etcdctl() {{ \"$0\" --endpoints {} --command-timeout=30s \"$@\"; }}; {command}",
            ctl.endpoint
        );
        let ran = Command::new("bash").args(["-c", &script]).arg(&ctl.program).output()?;
        ensure!(ran.status.success(), "{command}: {ran:?}");
    }
    assert_eq!((&listing(&member)?["unreadable"], rules(&member)?), (&json!([]), json!([["a", 1]])));
    Ok(())
}

#[test]
fn members_that_run_etcd_or_are_down_are_named() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&subject(), &oracle(), &oracle()], &[])?;
    // The result is the same through both kinds of member, because the command finds the other ones.
    for member in &cluster.members[..2] {
        let set = try_run(member, &["quota", "set", "/a/", "--max-keys=5"])?;
        let set =
            says(set, 0, &["member \"n1\" does not enforce quota rules", "No key starts with this prefix"])?;
        ensure!(set.stdout.contains("Current use: 0 keys") && !set.stderr.contains("\"n0\""), "{set:?}");
    }

    // The command waits for the stopped member until its timeout. A short one can also expire in an earlier call.
    cluster.move_leader(1)?;
    cluster.members[0].kill()?;
    eventually("the command fails because no member confirms the rule", || {
        let set =
            try_run(&cluster.members[1], &["quota", "set", "/a/", "--max-keys=6", "--command-timeout=1s"])?;
        ensure!(set.code != 0, "{set:?}");
        Ok(says(set, 1, &["cannot check whether member \"n0\"", "no member confirmed"]).is_ok())
    })
}

#[test]
fn a_retcd_learner_among_etcd_members_enforces_nothing() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&oracle()], &[])?;
    let learner = cluster.join(&subject(), &["--learner"], &[])?;
    eventually("the learner answers", || Ok(status(&cluster.members[learner]).is_ok()))?;
    let set = try_run(&cluster.members[0], &["quota", "set", "/a/", "--max-keys=5"])?;
    says(set, 1, &["the rule is stored, but has no effect"]).map(drop)
}

#[test]
fn no_rule_is_added_beyond_those_that_members_read() -> anyhow::Result<()> {
    let member = Member::start(&subject(), &["--max-txn-ops=2000"])?;
    let put = |number| {
        let rule = Rule { prefix: format!("/b/{number:04}/").into(), max_keys: Some(1), ..Rule::default() };
        pb::RequestOp { request: Some(Request::RequestPut(client::Op::put(rule.key(), rule.value()))) }
    };
    let store = |numbers: std::ops::Range<usize>| {
        let request = pb::TxnRequest { success: numbers.map(put).collect(), ..Default::default() };
        ask::<pb::TxnResponse>(&member, "/etcdserverpb.KV/Txn", &request)
    };
    store(0..MAX_RULES)?;
    says(try_run(&member, &["quota", "set", "/a/", "--max-keys=1"])?, 1, &["delete a rule first"])?;
    run(&member, &["quota", "set", "/b/1023/", "--max-keys=2"])?;
    // A plain put is not checked, so an excess rule can exist.
    store(MAX_RULES..MAX_RULES + 1)?;
    says(try_run(&member, &["quota", "set", "/b/1024/", "--max-keys=2"])?, 1, &["is not in effect"])?;
    says(try_run(&member, &["quota", "list"])?, 0, &["and ignore 1 more"]).map(drop)
}

#[test]
fn rules_travel_with_a_backup() -> anyhow::Result<()> {
    let archive = tempfile::tempdir()?;
    let url = format!("file://{}/archive", archive.path().display());
    let source = Member::start(&subject(), &["--backup-url", &url, "--backup-interval=100ms"])?;
    run(&source, &["quota", "set", "/a/", "--max-keys=1"])?;
    eventually("a full backup is stored", || Ok(try_run(&source, &["backup", "now"])?.code == 0))?;
    run(&source, &["put", "/a/1", "v"])?;
    run(&source, &["quota", "set", "/b/", "--max-keys=2"])?;
    run(&source, &["backup", "mark", "both"])?;
    run(&source, &["quota", "delete", "/a/"])?;
    let etcdutl = Utl { program: retcd_binary("etcdutl") };
    eventually("the entries up to the mark are uploaded", || {
        Ok(etcdutl.run(source.dir(), &["backup", "restore", &url, "--to-mark=both", "--dry-run"])?.code == 0)
    })?;

    let mut member = Member::prepare(&subject(), &[], &source.dir().join("restored"))?;
    let peer = format!("http://{}", member.peer_authority());
    let flags = [
        format!("--initial-cluster=m1={peer}"),
        format!("--initial-advertise-peer-urls={peer}"),
        format!("--data-dir={}", member.data_dir().display()),
    ];
    let mut args = vec!["backup", "restore", &url, "--to-mark=both", "--name=m1"];
    args.extend(flags.iter().map(String::as_str));
    let restored = etcdutl.run(source.dir(), &args)?;
    ensure!(restored.code == 0, "{}", restored.stderr);
    member.run()?;
    assert_eq!(rules(&member)?, json!([["/a/", 1], ["/b/", 2]]));
    says(try_run(&member, &["put", "/a/2", "v"])?, 1, &["prefix quota exceeded"]).map(drop)
}

#[test]
fn rules_travel_with_a_snapshot_and_survive_etcd() -> anyhow::Result<()> {
    // etcd 3.5 does not report its quota.
    let source = Member::start(&subject_as("3.5"), &[])?;
    run(&source, &["put", "/a/1", "v"])?;
    run(&source, &["quota", "set", "/a/", "--max-keys=1"])?;
    let file = source.dir().join("snapshot.db");
    run(&source, &["snapshot", "save", file.to_str().context("a UTF-8 path")?])?;

    let mut member = Member::prepare(&upstream("3.5"), &[], &source.dir().join("restored"))?;
    let cluster = format!("m1=http://{}", member.peer_authority());
    Utl { program: retcd_binary("etcdutl") }.restore(&file, &member, "m1", &cluster, &[])?;
    member.run()?;
    let listed = says(try_run(&member, &["quota", "list"])?, 0, &["does not enforce quota rules"])?;
    assert_eq!(listed.stdout, "\"/a/\": at most 1 key, mode enforce\n  current use: unknown\n");
    says(
        try_run(&member, &["quota", "set", "/b/", "--max-keys=0"])?,
        1,
        &["the rule is stored, but has no effect"],
    )?;
    says(try_run(&member, &["quota", "set", "/c/", "--max-bytes=1%"])?, 1, &["give --max-bytes as a size"])?;
    run(&member, &["put", "/a/2", "v"])?;

    member.stop()?;
    member.use_program(&subject_as("3.5"));
    member.run()?;
    eventually("the keys are counted", || Ok(listing(&member)?["rules"][0]["use"]["keys"] == 2))?;
    assert_eq!(rules(&member)?, json!([["/a/", 1], ["/b/", 0]]));
    says(try_run(&member, &["put", "/a/3", "v"])?, 1, &["prefix quota exceeded"]).map(drop)
}

#[test]
fn a_mirror_neither_copies_nor_deletes_rules() -> anyhow::Result<()> {
    let (source, destination) = (Member::start(&subject(), &[])?, Member::start(&subject(), &[])?);
    run(&source, &["quota", "set", "/a/", "--max-keys=1"])?;
    run(&source, &["put", "copied", "v"])?;
    run(&destination, &["quota", "set", "/a/", "--max-keys=9"])?;
    let mut mirror = Command::new(retcd_binary("etcdctl"))
        .args(["make-mirror", "--endpoints", &source.client_url(), &destination.authority()])
        .stdout(Stdio::null())
        .spawn()?;
    let has = |key: &str| eventually(key, || Ok(!run(&destination, &["get", key])?.is_empty()));
    let followed = (|| {
        has("copied")?;
        run(&source, &["quota", "delete", "/a/"])?;
        run(&source, &["quota", "set", "/b/", "--max-keys=1"])?;
        run(&source, &["put", "followed", "v"])?;
        has("followed")
    })();
    mirror.kill()?;
    mirror.wait()?;
    followed?;
    assert_eq!(rules(&destination)?, json!([["/a/", 9]]));
    Ok(())
}

#[test]
fn a_revert_of_all_keys_leaves_the_rules() -> anyhow::Result<()> {
    let member = Member::start(&subject(), &[])?;
    run(&member, &["quota", "set", "/changed/", "--max-keys=1"])?;
    run(&member, &["quota", "set", "/deleted/", "--max-keys=1"])?;
    run(&member, &["put", "key", "old"])?;
    run(&member, &["put", "key", "new"])?;
    run(&member, &["quota", "set", "/changed/", "--max-keys=2"])?;
    run(&member, &["quota", "set", "/created/", "--max-keys=3"])?;
    run(&member, &["quota", "delete", "/deleted/"])?;
    let reverted = try_run(&member, &["backup", "revert", "--prefix=", "--to-revision=4", "--yes"])?;
    assert_eq!(says(reverted, 0, &["are not reverted"])?.stdout, "~ key\nReverted 1 key\n");
    assert_eq!(rules(&member)?, json!([["/changed/", 2], ["/created/", 3]]));
    Ok(())
}

#[test]
fn a_revert_waits_at_a_write_rate() -> anyhow::Result<()> {
    let member = Member::start(&subject(), &[])?;
    for number in 0..4 {
        write_key(&member, format!("/a/{number}"), vec![b'v'; 900_000])?;
    }
    run(&member, &["del", "--prefix", "/a/"])?;
    let set = run(&member, &["quota", "set", "/a/", "--max-keys=9", "--write-rate=1kB"])?;
    ensure!(set.contains("at most 9 keys and 1.0 kB/s of writes per member, mode enforce"), "{set}");
    assert_eq!(
        value_of(&member, r#"retcd_prefix_quota_limit{prefix="/a/",resource="write_rate"} "#)?,
        1000.0
    );

    let ctl = Ctl { program: retcd_binary("etcdctl"), endpoint: member.client_url() };
    let revert = std::thread::spawn(move || {
        ctl.run(&["--command-timeout=30s", "backup", "revert", "--prefix=/a/", "--to-revision=5", "--yes"])
    });
    let is_refused = eventually("the revert is refused", || {
        Ok(value_of(&member, r#"retcd_prefix_quota_refused_total{prefix="/a/"} "#)? > 0.0)
    });
    let put = try_run(&member, &["put", "/a/small", "v"]);

    // The new rule has no write rate, so the revert can end.
    run(&member, &["quota", "set", "/a/", "--max-keys=9"])?;
    let reverted = says(revert.join().expect("the thread does not panic")?, 0, &["limits the write rate"])?;
    is_refused?;
    says(put?, 1, &["prefix write rate exceeded", "deleting keys does not help"])?;
    ensure!(reverted.stdout.contains("Reverted 4 keys"), "{reverted:?}");

    run(&member, &["quota", "set", "/a/", "--write-rate=1MB"])?;
    let rule = &listing(&member)?["rules"][0];
    assert_eq!(json!([rule["maxKeys"], rule["writeRate"]]), json!([null, 1_000_000]));
    run(&member, &["quota", "delete", "/a/"])?;
    assert_eq!(run(&member, &["get", "--prefix", "__retcd/"])?, "");
    Ok(())
}

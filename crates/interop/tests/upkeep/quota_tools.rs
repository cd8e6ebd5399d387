//! Tests `etcdctl quota`, and what the commands that copy, revert or delete all keys do with quota rules.

use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use interop::cluster::{Cluster, eventually};
use interop::ctl::{Ctl, Ran};
use interop::member::Member;
use interop::programs::{ours, subject, yardstick};
use interop::utl::Utl;
use serde_json::{Value, json};

fn try_run(member: &Member, args: &[&str]) -> anyhow::Result<Ran> {
    let ctl = Ctl { program: ours("etcdctl"), endpoint: member.client_url() };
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
    let ctl = Ctl { program: ours("etcdctl"), endpoint: member.client_url() };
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
fn members_that_run_etcd_are_named() -> anyhow::Result<()> {
    let cluster = Cluster::start(&[&subject(), &yardstick()], &[])?;
    // The result is the same through both members, because the command finds the other one.
    for member in &cluster.members {
        let set = try_run(member, &["quota", "set", "/a/", "--max-keys=5"])?;
        let set = says(set, 0, &["member \"n1\" does not enforce quota rules"])?;
        ensure!(set.stdout.contains("Current use: 0 keys") && !set.stderr.contains("\"n0\""), "{set:?}");
    }
    Ok(())
}

#[test]
fn rules_travel_with_a_snapshot_and_survive_etcd() -> anyhow::Result<()> {
    let source = Member::start(&subject(), &[])?;
    run(&source, &["put", "/a/1", "v"])?;
    run(&source, &["quota", "set", "/a/", "--max-keys=1"])?;
    let file = source.dir().join("snapshot.db");
    run(&source, &["snapshot", "save", file.to_str().context("a UTF-8 path")?])?;

    let mut member = Member::prepare(&yardstick(), &[], &source.dir().join("restored"))?;
    let cluster = format!("m1=http://{}", member.peer_authority());
    Utl { program: ours("etcdutl") }.restore(&file, &member, "m1", &cluster, &[])?;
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
    member.use_program(&subject());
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
    let mut mirror = Command::new(ours("etcdctl"))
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

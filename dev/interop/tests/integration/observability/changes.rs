//! Compares the log records of rare changes with etcd's: membership, authentication, alarms and versions.
//!
//! The expected records are not listed here. Each test makes the same changes on both servers, and requires every record
//! that etcd has written in the packages that make such changes.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, ensure};
use interop::cluster::{Cluster, ctl, eventually};
use interop::member::{Member, free_port};
use interop::programs::{Program, upstream};
use serde_json::Value;

use crate::observability::{plain, records, records_of};
use crate::support::id_of;

/// The starts of the `caller` of etcd's records that are compared.
const CALLERS: [&str; 5] = ["membership/", "auth/", "v3alarm/", "apply/", "version/"];
/// Parts of the messages from other packages that are compared.
const MESSAGES: [&str; 7] = [
    "configuration change",
    "rejecting member",
    "authentication",
    "alarm",
    "downgrade",
    "cluster version",
    "storage version",
];
/// Parts of the messages that depend on the timing of etcd's background tasks.
const OCCASIONAL: [&str; 3] = ["remotes server has mismatching", "failed to update", "took too long"];

/// Returns the names of the fields for each level and message.
fn shapes<'a>(records: impl Iterator<Item = &'a Value>) -> BTreeMap<String, BTreeSet<String>> {
    let mut shapes = BTreeMap::<_, BTreeSet<_>>::new();
    for record in records {
        let names = record.as_object().into_iter().flat_map(|fields| fields.keys());
        let shape = shapes.entry(format!("{} {}", record["level"], record["msg"])).or_default();
        shape.extend(names.filter(|name| *name != "stacktrace").cloned());
    }
    shapes
}

fn is_compared(record: &&Value) -> bool {
    let text = |name: &str| record[name].as_str().unwrap_or_default();
    let has_any = |parts: &[&str]| parts.iter().any(|part| text("msg").contains(part));

    let is_about_a_change =
        CALLERS.iter().any(|start| text("caller").starts_with(start)) || has_any(&MESSAGES);
    is_about_a_change && !has_any(&OCCASIONAL) && text("logger") != "raft"
}

/// Runs `changes` on etcd and on retcd, compares the records, and returns those of both.
fn compare(changes: impl Fn(&Program) -> anyhow::Result<Vec<Value>>) -> anyhow::Result<[Vec<Value>; 2]> {
    let theirs = changes(&upstream("3.7")).context("etcd")?;
    let ours = changes(&plain()).context("retcd")?;

    let written = shapes(ours.iter());
    let mut missing = shapes(theirs.iter().filter(is_compared));
    missing.retain(|record, fields| {
        let Some(written) = written.get(record) else { return true };
        fields.retain(|name| !written.contains(name));
        !fields.is_empty()
    });
    ensure!(missing.is_empty(), "these records or fields of etcd are missing: {missing:#?}");
    Ok([theirs, ours])
}

/// Runs etcdctl commands. Those that begin with `!` must fail.
fn run(member: &Member, commands: &[&str]) -> anyhow::Result<()> {
    for command in commands {
        let words: Vec<&str> = command.trim_start_matches('!').split(' ').collect();
        let ran = ctl(member).run(&words)?;
        ensure!((ran.code != 0) == command.starts_with('!'), "{command}: {}", ran.messages());
    }
    Ok(())
}

fn wait_for(member: &Member, message: &str, count: usize) -> anyhow::Result<()> {
    eventually(message, || Ok(records_of(member, message)?.len() >= count))
}

/// An update and a promotion were logged as `added member`, and a removal not at all.
#[test]
fn membership_changes_have_etcds_records() -> anyhow::Result<()> {
    let logs = compare(|program| {
        let mut cluster = Cluster::start(&[program], &[])?;
        let learner = cluster.join(program, &["--learner"], &[])?;
        eventually("the learner has started", || Ok(id_of(&cluster.members[learner]).is_ok()))?;
        let id = id_of(&cluster.members[learner])?;
        let first = &cluster.members[0];
        let url = format!("http://{}", cluster.members[learner].peer_authority());

        ctl(first).change_membership(&["promote", &id])?;
        run(
            first,
            &[
                &format!("member update {id} --peer-urls={url}"),
                &format!("!member update 1 --peer-urls={url}"),
            ],
        )?;
        ctl(first).change_membership(&["remove", &id])?;
        run(first, &[&format!("!member remove {}", id_of(first)?)])?;
        wait_for(first, "cluster version is updated", 1)?;

        // Whether a first attempt comes too early depends on timing.
        let mut records = records(first)?;
        records.retain(|record| record["error"] != "etcdserver: unhealthy cluster");
        Ok(records)
    })?;

    for records in logs {
        let expected = ["added member", "added member", "promote member", "updated member", "removed member"];
        let messages = records.iter().filter_map(|record| record["msg"].as_str());
        assert_eq!(messages.filter(|message| expected.contains(message)).collect::<Vec<_>>(), expected);
    }
    Ok(())
}

#[test]
fn a_restart_does_not_log_old_membership_changes_as_new() -> anyhow::Result<()> {
    let mut member = Member::start(&plain(), &[])?;
    run(&member, &[&format!("member add other --learner --peer-urls=http://127.0.0.1:{}", free_port()?)])?;
    member.stop()?;
    member.run()?;

    assert_eq!(records_of(&member, "added member")?.len(), 2);
    Ok(())
}

#[test]
fn changes_of_users_and_roles_have_etcds_records() -> anyhow::Result<()> {
    let commands = [
        "user add root:pw",
        "role add root",
        "user grant-role root root",
        "user grant-role root root",
        "user add alice:pw",
        "role add app",
        "role grant-permission app read a b",
        "user grant-role alice app",
        "user revoke-role alice app",
        "role revoke-permission app a b",
        "role delete app",
        "user delete alice",
        "auth enable",
        "--user root:pw auth enable",
        "!--user root:wrong get a",
        "!--user nobody:pw get a",
        "!--user root:pw user delete root",
        "!--user root:pw role delete root",
        "!--user root:pw user revoke-role root root",
        "--user root:pw auth disable",
    ];

    compare(|program| {
        let member = Member::start(program, &["--bcrypt-cost=4"])?;
        run(&member, &commands)?;
        ctl(&member)
            .run_with(&["user", "passwd", "root", "--interactive=false"], &[], b"new\n")?
            .success()?;

        wait_for(&member, "cluster version is updated", 1)?;
        records(&member)
    })
    .map(drop)
}

#[test]
fn alarms_and_a_downgrade_have_etcds_records() -> anyhow::Result<()> {
    compare(|program| {
        let member = Member::start(program, &["--quota-backend-bytes=100000"])?;
        wait_for(&member, "updated storage version", 1)?;

        run(&member, &[&format!("!put key {}", "v".repeat(110_000)), "alarm disarm"])?;
        run(&member, &["!downgrade enable 3.4", "downgrade enable 3.6"])?;
        wait_for(&member, "The server is ready to downgrade", 1)?;
        run(&member, &["downgrade cancel", "downgrade cancel"])?;
        wait_for(&member, "cluster version is updated", 3)?;
        records(&member)
    })
    .map(drop)
}

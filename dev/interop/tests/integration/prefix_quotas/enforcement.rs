//! Tests prefix quotas on real members: the overshoot through three members, every way in which a write can enter, and
//! a cluster that includes upstream etcd.

use anyhow::{Context, ensure};
use client::{Client, Code};
use futures_util::future::join_all;
use interop::cluster::{Cluster, ask, ctl, eventually, hash, write_key};
use interop::member::Member;
use interop::programs::{oracle, subject};
use interop::{block_on, http};
use prefix_quota::{Mode, REFUSAL, Rule};
use proto::etcdserverpb as pb;
use proto::retcdpb::{QuotaListRequest, QuotaListResponse};

use crate::space::recovery::value_of;
use crate::support::said;

fn keys_rule(prefix: &str, max_keys: u64) -> Rule {
    Rule { prefix: prefix.into(), max_keys: Some(max_keys), ..Rule::default() }
}

fn set(member: &Member, rule: &Rule) -> anyhow::Result<()> {
    write_key(member, rule.key(), rule.value())
}

fn is_refused(outcome: anyhow::Result<()>) -> bool {
    outcome.is_err_and(|error| format!("{error:#}").contains(REFUSAL))
}

fn list(member: &Member) -> anyhow::Result<QuotaListResponse> {
    ask(member, "/retcdpb.Quota/List", &QuotaListRequest::default())
}

fn count(member: &Member, prefix: &'static str) -> anyhow::Result<u64> {
    let (key, range_end) = client::internal::with_prefix(prefix);
    let request = pb::RangeRequest { key, range_end, count_only: true, ..Default::default() };
    Ok(ask::<pb::RangeResponse>(member, "/etcdserverpb.KV/Range", &request)?.count.unsigned_abs())
}

/// A long election timeout keeps a loaded machine from changing the leader, which would abandon writes in flight.
const STABLE: &[&str] = &["--election-timeout", "3000"];

/// Runs `writers` clients per member. Each creates keys, one at a time, until it is refused. Returns how many keys
/// were created.
fn write_until_refused(members: &[Member], prefix: &str, writers: usize) -> anyhow::Result<u64> {
    block_on(async {
        let mut clients = Vec::new();
        for member in members {
            let options = client::Options::new([member.client_url()]);
            clients.push(Client::connect(options).await?);
        }
        let writers = clients.iter().cycle().take(writers * members.len()).enumerate();
        let created = join_all(writers.map(async |(writer, client)| {
            let mut created = 0;
            loop {
                match client.kv().put(format!("{prefix}{writer}-{created}"), "value").await {
                    Ok(_) => created += 1,
                    Err(error) if error.to_string().contains(REFUSAL) => {
                        ensure!(error.code() == Some(Code::ResourceExhausted), "{error:?}");
                        return Ok(created);
                    }
                    Err(error) => return Err(error.into()),
                }
            }
        }));
        created.await.into_iter().sum()
    })
}

#[test]
fn the_overshoot_stays_within_the_documented_bound() -> anyhow::Result<()> {
    let cluster = Cluster::start(&[&subject(); 3], STABLE)?;
    let members = &cluster.members;
    let cases = [("/one/", 500, 1), ("/small/", 20, 3), ("/large/", 2000, 3)];
    for (prefix, limit, through) in cases {
        set(&members[0], &keys_rule(prefix, limit))?;
        members.iter().try_for_each(|member| list(member).map(drop))?;
        let writers = 1000 / through;
        let created = write_until_refused(&members[..through], prefix, writers)?;
        let bound = (through as u64 - 1) * limit.min(writers as u64);
        println!("{prefix}: {created} keys, limit {limit}");
        ensure!((limit..=limit + bound).contains(&created), "{created} keys under a limit of {limit}");
        ensure!(count(&members[0], prefix)? == created, "a refused write was applied");
        for member in members {
            let rules = list(member)?.rules;
            let rule = rules.iter().find(|rule| rule.prefix == prefix).context("the rule is not listed")?;
            ensure!(rule.keys == created, "{rule:?}");
        }
    }
    // A deletion through one member makes room on the others at once.
    set(&members[0], &keys_rule("/slot/", 1))?;
    for number in 0..20 {
        let key = format!("/slot/{number}");
        write_key(&members[number % 3], key.clone(), "")?;
        let deleter = &members[(number + 2) % 3];
        ask::<pb::DeleteRangeResponse>(deleter, "/etcdserverpb.KV/DeleteRange", &client::Op::delete(key))?;
    }
    Ok(())
}

#[test]
fn a_zero_rule_on_all_keys_refuses_every_path_and_can_be_removed() -> anyhow::Result<()> {
    let mut member = Member::start(&subject(), &[])?;
    write_key(&member, "old", "1")?;
    set(&member, &keys_rule("", 0))?;
    set(&member, &Rule { mode: Mode::Warn, ..keys_rule("w\n", 0) })?;
    write_key(&member, "__retcd/quota/broken", "{")?;
    member.stop()?;
    member.run()?;

    ensure!(is_refused(write_key(&member, "new", "1")));
    write_key(&member, "old", "22")?;
    for (path, body) in [
        ("/v3/kv/put", r#"{"key":"bmV3"}"#),
        ("/v3/kv/txn", r#"{"success":[{"request_put":{"key":"bmV3"}}]}"#),
        ("/v3/lock/lock", r#"{"name":"bmV3"}"#),
        ("/v3/election/campaign", r#"{"name":"bmV3"}"#),
    ] {
        let answer = http::request(&member.authority(), "POST", path, &[], body)?;
        let text = String::from_utf8_lossy(&answer.body);
        ensure!(text.contains(REFUSAL), "{path}: {text}");
    }
    ensure!(count(&member, "new")? == 0);
    ensure!(ctl(&member).run(&["alarm", "list"])?.success()?.is_empty());
    for (series, value) in [
        (r#"retcd_prefix_quota_used{prefix="",resource="keys"} "#, 1.0),
        (r#"retcd_prefix_quota_limit{prefix="",resource="keys"} "#, 0.0),
        (r#"retcd_prefix_quota_refused_total{prefix=""} "#, 5.0),
        ("retcd_prefix_quota_unreadable_rules ", 1.0),
    ] {
        ensure!(value_of(&member, series).context(series)? == value, "{series}");
    }
    ensure!(list(&member)?.unreadable[0].key == "__retcd/quota/broken");
    for message in ["prefix quota refused writes", "ignoring an unreadable prefix quota rule"] {
        eventually(message, || Ok(!said(&member, message).is_empty()))?;
    }

    ctl(&member).run(&["del", "__retcd/quota/"])?.success()?;
    write_key(&member, "w\n1", "1")?;
    ensure!(value_of(&member, r#"retcd_prefix_quota_warned_total{prefix="w\\n"} "#)? == 1.0);
    let page = http::request(&member.authority(), "GET", "/metrics", &[], "")?.body;
    ensure!(!String::from_utf8_lossy(&page).contains(r#"{prefix="""#), "the deleted rule still has series");
    Ok(())
}

#[test]
fn etcd_members_keep_the_same_data_and_etcd_starts_on_the_directory() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&subject(), &oracle(), &subject()], STABLE)?;
    let members = &cluster.members;
    set(&members[1], &Rule { each_child: true, ..keys_rule("/t/", 50) })?;
    list(&members[0])?;
    ensure!(write_until_refused(&members[..1], "/t/a/", 10)? == 50);
    // A member that has not applied those writes yet could admit one more.
    list(&members[2])?;
    ensure!(is_refused(write_key(&members[2], "/t/a/more", "")));
    // An etcd member limits nothing, but its writes are counted.
    write_key(&members[1], "/t/a/through-etcd", "")?;
    write_key(&members[2], "/t/b/1", "")?;
    for member in [&members[0], &members[2]] {
        let children = list(member)?.rules.remove(0).children;
        let keys: Vec<_> = children.iter().map(|child| (&child.prefix[..], child.keys)).collect();
        ensure!(keys == [(&b"/t/a/"[..], 51), (&b"/t/b/"[..], 1)], "{children:?}");
    }
    cluster.settle()?;
    let before = hash(&cluster.members[1])?;

    let member = &mut cluster.members[0];
    member.stop()?;
    member.use_program(&oracle());
    member.run()?;
    eventually("etcd has the same data", || Ok(hash(member).is_ok_and(|after| after == before)))?;
    member.stop()?;
    member.use_program(&subject());
    member.run()?;
    eventually("the rule holds again", || Ok(list(member).is_ok_and(|listed| listed.rules[0].keys == 52)))?;
    ensure!(is_refused(write_key(member, "/t/a/more", "")));
    Ok(())
}

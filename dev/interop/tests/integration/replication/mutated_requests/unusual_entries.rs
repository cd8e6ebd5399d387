//! Entries that only etcd proposes: members apply them, and every tool reads the files that hold them.

use anyhow::ensure;
use interop::block_on;
use interop::cluster::{Cluster, ctl, status};
use interop::member::Member;
use interop::programs::{retcd_binary, subject, subject_as, upstream};
use interop::utl::Utl;
use pb::request_op::Request;
use prost::Message;
use proto::etcdserverpb as pb;

use super::agreed_state;
use super::calls::{Connection, State};
use super::generator::{delimited, groups, nest};

const FLAGS: &[&str] = &["--bcrypt-cost=4", "--max-txn-ops=10000", "--election-timeout=5000"];

/// A method of the package `etcdserverpb`, and an encoded request.
type Call = (&'static str, Vec<u8>);

fn put(key: &str) -> Vec<u8> {
    [delimited(1, key.as_bytes()), delimited(2, b"value")].concat()
}

fn txn_with(put: &[u8]) -> Vec<u8> {
    delimited(2, &delimited(2, put))
}

fn state(members: &[Member]) -> anyhow::Result<State> {
    block_on(async {
        let mut connections = Vec::new();
        for member in members {
            connections.push(Connection::open(member).await?);
        }
        agreed_state(&connections, None).await
    })
}

fn etcdutl(member: &Member, args: &[&str]) -> anyhow::Result<String> {
    let ran = Utl { program: retcd_binary("etcdutl") }.run(member.dir(), args)?;
    ensure!(ran.code == 0, "etcdutl {args:?}: {} {}", ran.stdout, ran.stderr);
    Ok(ran.stdout)
}

/// Sends the calls through etcd, and returns the resulting state. Checks that retcd applies them as a peer and from etcd's
/// files, and that the tools read both members' files.
fn applied_by_retcd(version: &str, calls: &[Call]) -> anyhow::Result<State> {
    let retcd = subject_as(version);
    let mut cluster = Cluster::start_with(&[&upstream(version), &retcd], FLAGS, |number, member| {
        // etcd needs seconds of CPU time to encode a deep transaction, and its request timeout grows with this flag.
        if number == 0 {
            member.add_args(&["--election-timeout=30000"]);
        }
        Ok(())
    })?;
    block_on(async {
        let connection = Connection::open(&cluster.members[0]).await?;
        for (name, request) in calls {
            connection.send(&format!("/etcdserverpb.{name}"), None, request).await?;
        }
        anyhow::Ok(())
    })?;
    let expected = state(&cluster.members)?;

    let wal = cluster.members[1].data_dir().join("member/wal").display().to_string();
    let scratch = cluster.members[1].dir().display().to_string();
    let history = interop::ctl::Ctl { program: retcd_binary("etcdctl"), ..ctl(&cluster.members[1]) };
    history
        .run(&["history", "--prefix", "k", "--source-wal-dir", &wal, "--scratch-dir", &scratch])?
        .success()?;

    cluster.members.iter_mut().try_for_each(Member::kill)?;
    cluster.members[0].use_program(&retcd);
    cluster.members[0].add_args(FLAGS);
    cluster.members.iter_mut().try_for_each(Member::spawn)?;
    cluster.members.iter_mut().try_for_each(Member::wait_serving)?;
    ensure!(state(&cluster.members)? == expected);

    let mut stored_users = Vec::new();
    for member in &mut cluster.members {
        member.stop()?;
        etcdutl(member, &["check", "--data-dir", "data"])?;
        let entries = etcdutl(member, &["dump", "wal", "data/member/wal"])?;
        ensure!(!entries.contains("undecoded"));

        let records = etcdutl(member, &["dump", "db", "data/member/snap/db"])?;
        let is_account = |line: &&str| line.contains("authUsers") || line.contains("authRoles");
        stored_users.push(records.lines().filter(is_account).map(str::to_owned).collect::<Vec<_>>());
    }
    ensure!(stored_users[0] == stored_users[1], "{stored_users:?}");
    // etcd does not list every role that it stores.
    ensure!(stored_users[0].len() >= expected.users.len() + expected.roles.len());

    // The exit status is not 0, because the other member may have later writes.
    let salvage = ["salvage", "data", "--data-dir", "salvaged"];
    let report = Utl { program: retcd_binary("etcdutl") }.run(cluster.members[1].dir(), &salvage)?.stdout;
    ensure!(report.contains(&format!("Salvaged {} keys", expected.keys.len())), "{report}");

    Ok(expected)
}

#[test]
fn deep_transactions_and_unknown_fields_of_etcd_3_7() -> anyhow::Result<()> {
    // Field 3, the lease, is a number.
    let wrong_type = delimited(3, b"lease");
    let calls = [
        ("KV/Txn", nest(txn_with(&put("k1")), 49)),
        ("KV/Txn", nest(txn_with(&put("k2")), 4900)),
        ("KV/Put", [put("k3"), wrong_type.clone()].concat()),
        ("KV/Txn", nest(txn_with(&[put("k4"), wrong_type].concat()), 127)),
        ("KV/Put", [put("k5"), groups(200)].concat()),
        // etcd stores the options of a user as they were sent.
        ("Auth/UserAdd", [delimited(1, b"one"), delimited(3, &groups(200))].concat()),
        ("Auth/UserAdd", [delimited(1, b"two"), delimited(3, &delimited(1, b"no password"))].concat()),
    ];
    let state = applied_by_retcd("3.7", &calls)?;
    ensure!([state.keys.len(), state.users.len()] == [5, 2], "{state:?}");
    Ok(())
}

#[test]
fn deep_transactions_and_latin_1_names_of_etcd_3_5() -> anyhow::Result<()> {
    let named = |name: &[u8]| delimited(1, name);
    let grant = |user: &[u8], role: &[u8]| [delimited(1, user), delimited(2, role)].concat();
    let calls = [
        ("KV/Txn", nest(txn_with(&put("k1")), 9000)),
        ("KV/Put", [put("k2"), groups(20_000)].concat()),
        // Two users and two roles whose names differ only in a byte that is not UTF-8.
        ("Auth/UserAdd", named(b"j\xfcrgen")),
        ("Auth/UserAdd", named(b"j\xe4rgen")),
        ("Auth/RoleAdd", named(b"\xfc")),
        ("Auth/RoleAdd", named(b"\xe4")),
        ("Auth/UserGrantRole", grant(b"j\xfcrgen", b"\xfc")),
        ("Auth/UserGrantRole", grant(b"j\xfcrgen", b"\xe4")),
        ("Auth/RoleAdd", named(b"\xff")),
        ("Auth/UserGet", named(b"j\xfcrgen")),
    ];
    let state = applied_by_retcd("3.5", &calls)?;
    ensure!([state.keys.len(), state.users.len(), state.roles.len()] == [2, 2, 2], "{state:?}");
    Ok(())
}

#[test]
fn requests_that_would_stop_other_members_are_not_proposed() -> anyhow::Result<()> {
    let operation = |request| pb::RequestOp { request: Some(request) };
    let delete_all = pb::DeleteRangeRequest { key: "a".into(), range_end: "\0".into(), prev_kv: false };
    let keep_value = pb::PutRequest { key: "k".into(), ignore_value: true, ..Default::default() };
    let success = vec![operation(Request::RequestDeleteRange(delete_all)), operation(keep_value.into())];
    let unknown_alarm = pb::AlarmRequest { action: 1, member_id: 1, alarm: 9 };

    let member = Member::start(&subject(), &[FLAGS, &["--strict-reconfig-check=false"]].concat())?;
    let id = status(&member)?.header.unwrap_or_default().member_id;
    let only_voter = pb::MemberRemoveRequest { id }.encode_to_vec();

    let refused = [
        ("KV/Txn", nest(txn_with(&put("k")), 49), "nested at most 48 levels"),
        ("KV/Txn", nest(Vec::new(), 5000), "nested at most 48 levels"),
        ("KV/Txn", pb::TxnRequest { success, ..Default::default() }.encode_to_vec(), "key not found"),
        ("Auth/UserAdd", delimited(1, b"j\xfcrgen"), "UTF-8"),
        ("Auth/UserAdd", delimited(1, &[b'x'; 32_769]), "invalid auth management"),
        ("Auth/RoleAdd", delimited(1, &[b'x'; 32_769]), "invalid auth management"),
        ("Maintenance/Alarm", unknown_alarm.encode_to_vec(), "unknown alarm type"),
        ("Cluster/MemberAdd", delimited(1, b"unix://a b:1"), "URLs are invalid"),
        ("Cluster/MemberAdd", delimited(1, b"http://user:50%@127.0.0.1:1"), "URLs are invalid"),
        (
            "Cluster/MemberUpdate",
            [only_voter.clone(), delimited(2, b"unix://a\n:1")].concat(),
            "URLs are invalid",
        ),
        ("Cluster/MemberAdd", delimited(1, b"http://127.0.0.1:1#%zz"), "URLs are invalid"),
        ("Cluster/MemberAdd", delimited(1, b"http://[::1%25]:1"), "URLs are invalid"),
        ("Cluster/MemberRemove", only_voter, "not enough started members"),
    ];

    let last_index = || anyhow::Ok(status(&member)?.raft_index);
    let send = |name: &str, request: &[u8]| {
        block_on(async {
            Connection::open(&member).await?.send(&format!("/etcdserverpb.{name}"), None, request).await
        })
    };
    send("KV/Txn", &nest(txn_with(&put("k")), 48))?;

    let before = last_index()?;
    for (name, request, reason) in refused {
        let outcome = send(name, &request);
        ensure!(
            outcome.as_ref().is_err_and(|error| error.to_string().contains(reason)),
            "{reason}: {outcome:?}"
        );
    }
    ensure!(last_index()? == before);
    Ok(())
}

//! Tests the `client action` record, and that no caller can put a secret, a forged record or a flood into the server log.

use std::process::Command;

use anyhow::{Context, ensure};
use api::services::methods::METHODS;
use base64::Engine as _;
use bench::wire::Method;
use interop::block_on;
use interop::cluster::eventually;
use interop::member::{Member, free_port};
use interop::programs::{retcd_binary, subject_as};
use proto::etcdserverpb as pb;
use serde_json::{Value, json};

use crate::auth::calls::{PASSWORD, Server};
use crate::support::{log_of, records, said};

const ACTION: &str = "client action";
const REFUSAL: &str = "client action refused";

/// The methods that neither administer the cluster nor download it. Every other method must be recorded.
const HARMLESS: &[(&str, &str)] = &[
    ("etcdserverpb.KV", "Range RangeStream"),
    ("etcdserverpb.Watch", "Watch"),
    ("etcdserverpb.Lease", "LeaseGrant LeaseRevoke LeaseKeepAlive LeaseTimeToLive LeaseLeases"),
    ("etcdserverpb.Cluster", "MemberList"),
    ("etcdserverpb.Maintenance", "Status Hash HashKV"),
    ("etcdserverpb.Auth", "AuthStatus Authenticate UserGet UserList RoleGet RoleList"),
    // These write single keys. Their writes of quota rules are recorded like any other.
    ("v3lockpb.Lock", "Lock Unlock"),
    ("v3electionpb.Election", "Campaign Proclaim Leader Observe Resign"),
    ("grpc.health.v1.Health", "Check List Watch"),
    ("grpc.reflection.v1.ServerReflection", "ServerReflectionInfo"),
    ("grpc.reflection.v1alpha.ServerReflection", "ServerReflectionInfo"),
    ("retcdpb.Top", "Traffic Space Report"),
    ("retcdpb.Backup", "Status"),
    ("retcdpb.Quota", "List"),
    ("retcdpb.State", "Report"),
];

fn start(args: &[&str]) -> anyhow::Result<Member> {
    Member::start(&subject_as("3.7"), &[&["--bcrypt-cost=4", "--unsafe-no-fsync"], args].concat())
}

fn base64(bytes: impl AsRef<[u8]>) -> String {
    base64::engine::general_purpose::STANDARD.encode(bytes)
}

/// Calls the JSON gateway, and returns the status and the body. An empty token is not sent.
fn send(member: &Member, token: &str, path: &str, body: Value) -> anyhow::Result<(u16, Vec<u8>)> {
    let headers: &[(&str, &str)] = if token.is_empty() { &[] } else { &[("Authorization", token)] };
    let path = format!("/v3/{path}");

    let answer = interop::http::request(&member.authority(), "POST", &path, headers, &body.to_string())?;
    Ok((answer.status, answer.body))
}

fn call(member: &Member, token: &str, path: &str, body: Value) -> anyhow::Result<Value> {
    let (status, body) = send(member, token, path, body)?;
    ensure!(status == 200, "{path}: {}", String::from_utf8_lossy(&body));
    Ok(serde_json::from_slice(&body)?)
}

fn log_in(member: &Member, name: &str) -> anyhow::Result<String> {
    let response = call(member, "", "auth/authenticate", json!({"name": name, "password": "the-password"}))?;
    Ok(response["token"].as_str().context("no token")?.to_owned())
}

/// Enables authentication. `root` and `admin` have the root role, and `tenant` may use the prefix `/app/`.
fn enable_auth(member: &Member) -> anyhow::Result<()> {
    let permission = json!({"permType": "READWRITE", "key": base64("/app/"), "range_end": base64("/app0")});
    call(member, "", "auth/role/add", json!({"name": "app"}))?;
    call(member, "", "auth/role/grant", json!({"name": "app", "perm": permission}))?;

    for (user, role) in [("root", "root"), ("admin", "root"), ("tenant", "app")] {
        call(member, "", "auth/user/add", json!({"name": user, "password": "the-password"}))?;
        call(member, "", "auth/user/grant", json!({"user": user, "role": role}))?;
    }
    call(member, "", "auth/enable", json!({})).map(drop)
}

fn put(key: &str) -> Value {
    json!({"key": base64(key), "value": base64("the-value")})
}

fn range(key: &str, range_end: &str) -> Value {
    json!({"key": base64(key), "range_end": base64(range_end)})
}

/// Returns the user, the target and the result of each action of a method.
fn actions(member: &Member, method: &str) -> Value {
    let is_wanted = |record: &&Value| record["method"].as_str().is_some_and(|path| path.ends_with(method));
    let summary = |record: &Value| json!([record["user"], record["target"], record["result"]]);
    said(member, ACTION).iter().filter(is_wanted).map(summary).collect()
}

#[test]
fn every_method_is_recorded_or_listed_as_harmless() -> anyhow::Result<()> {
    block_on(async {
        let Server { member, channel } = Server::start(&subject_as("3.7"), &[]).await?;
        let rule = pb::PutRequest { key: "__retcd/quota/a".into(), ..Default::default() };
        let txn = pb::TxnRequest {
            success: vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(rule.clone())) }],
            ..Default::default()
        };
        let deletion = pb::DeleteRangeRequest { key: "\0".into(), range_end: "\0".into(), prev_kv: false };

        for info in METHODS {
            let is_harmless = HARMLESS.iter().any(|(service, methods)| {
                *service == info.service && methods.split(' ').any(|method| method == info.method)
            });
            if is_harmless {
                continue;
            }

            // Most of these calls fail, which is recorded too.
            let path = format!("/{}/{}", info.service, info.method);
            let method = Method::new(&member.authority(), &path)?;
            let _ = match info.method {
                "Put" => channel.call_unread(&method, &rule).await,
                "Txn" => channel.call_unread(&method, &txn).await,
                "DeleteRange" => channel.call_unread(&method, &deletion).await,
                "Alarm" => {
                    channel.call_unread(&method, &pb::AlarmRequest { action: 2, ..Default::default() }).await
                }
                "Downgrade" => {
                    channel
                        .call_unread(&method, &pb::DowngradeRequest { action: 2, version: String::new() })
                        .await
                }
                _ => channel.call_unread(&method, &()).await,
            };

            let is_recorded = said(&member, ACTION).iter().any(|record| record["method"] == path);
            ensure!(is_recorded, "{path} is neither recorded nor listed as harmless");
        }
        Ok(())
    })
}

#[test]
fn a_record_names_the_user_the_address_the_target_and_the_result() -> anyhow::Result<()> {
    let member = start(&[])?;
    enable_auth(&member)?;
    let token = log_in(&member, "admin")?;

    let url = format!("http://name:the-password@127.0.0.1:{}", free_port()?);
    let learner = json!({"peerURLs": [format!("http://127.0.0.1:{}", free_port()?)], "isLearner": true});
    let id = call(&member, &token, "cluster/member/add", learner)?["member"]["ID"].clone();
    call(&member, &token, "cluster/member/remove", json!({"ID": id}))?;
    send(&member, &token, "cluster/member/update", json!({"ID": id, "peerURLs": [url]}))?;
    send(&member, &token, "maintenance/snapshot", json!({}))?;
    send(&member, &token, "auth/user/add", json!({"name": "tenant", "hashedPassword": base64("$2a$hash")}))?;
    call(&member, &token, "auth/user/changepw", json!({"name": "tenant", "password": "the-password"}))?;
    // This ends the caller's own token.
    call(&member, &token, "auth/user/delete", json!({"name": "admin"}))?;

    let id = format!("{:x}", id.as_str().context("no ID")?.parse::<u64>()?);
    assert_eq!(actions(&member, "/MemberRemove"), json!([["admin", {"member": id}, "ok"]]));
    assert_eq!(actions(&member, "/Snapshot"), json!([["admin", {}, "started"], ["admin", {}, "ok"]]));
    assert_eq!(actions(&member, "/UserDelete"), json!([["admin", {"user": "admin"}, "ok"]]));
    assert_eq!(
        actions(&member, "/UserAdd")[3],
        json!(["admin", {"user": "tenant"}, "etcdserver: user name already exists"])
    );

    let all = said(&member, ACTION);
    let (first, last) = (&all[0], &all[all.len() - 1]);
    assert_eq!(json!([first["user"], first["credential"], last["credential"]]), json!(["", "none", "token"]));
    ensure!(last["remote"].as_str().is_some_and(|remote| remote.starts_with("127.0.0.1:")), "{last}");

    let log = log_of(&member)?;
    for secret in ["the-password", "$2a$", "JDJhJ", &token] {
        ensure!(!log.contains(secret), "the log contains {secret}");
    }
    Ok(())
}

#[test]
fn only_ranges_that_lost_keys_and_quota_rules_are_recorded() -> anyhow::Result<()> {
    let member = start(&[])?;
    enable_auth(&member)?;
    let (root, tenant) = (log_in(&member, "root")?, log_in(&member, "tenant")?);
    let before = said(&member, ACTION).len();
    for key in ["/app/a/1", "/app/a/2", "/app/b/1", "/app/c/1", "/app/single"] {
        call(&member, &tenant, "kv/put", put(key))?;
    }

    let delete = |key, range_end| json!({"request_delete_range": range(key, range_end)});
    let is_missing = json!([{"key": base64("/app/c/1"), "target": "VERSION", "version": 0}]);
    call(&member, &tenant, "kv/deleterange", range("/app/single", ""))?;
    call(&member, &tenant, "kv/deleterange", range("/app/x/", "/app/x0"))?;
    call(&member, &tenant, "kv/txn", json!({"compare": is_missing, "success": [delete("/app/", "/app0")]}))?;
    call(&member, &root, "maintenance/status", json!({}))?;
    call(&member, &root, "maintenance/alarm", json!({"action": "GET"}))?;
    send(&member, &root, "maintenance/downgrade", json!({"action": "VALIDATE", "version": "3.6"}))?;
    assert_eq!(said(&member, ACTION).len(), before);

    call(&member, &tenant, "kv/deleterange", range("/app/a/", "/app/a0"))?;
    let nested =
        json!({"request_txn": {"success": [delete("/app/x/", "/app/x0"), delete("/app/b/", "/app/b0")]}});
    let txn = json!({"compare": is_missing, "success": [delete("/app/c/", "/app/c0")], "failure": [nested]});
    call(&member, &tenant, "kv/txn", txn)?;
    call(&member, &root, "kv/put", put("__retcd/quota/a"))?;
    call(&member, &root, "lock/unlock", json!({"key": base64("__retcd/quota/a")}))?;

    let deleted = |key, range_end, count| json!({"operation": "delete", "key": key, "range-end": range_end, "deleted": count});
    assert_eq!(actions(&member, "/DeleteRange"), json!([["tenant", deleted("/app/a/", "/app/a0", 2), "ok"]]));
    assert_eq!(actions(&member, "/Txn"), json!([["tenant", deleted("/app/b/", "/app/b0", 1), "ok"]]));
    assert_eq!(
        actions(&member, "/Put"),
        json!([["root", {"operation": "put", "key": "__retcd/quota/a"}, "ok"]])
    );
    assert_eq!(actions(&member, "/Unlock"), json!([["root", deleted("__retcd/quota/a", "", 1), "ok"]]));
    ensure!(!json!(said(&member, ACTION)).to_string().contains("the-value"));
    Ok(())
}

/// A caller must not be able to hide an action by giving up on it.
#[test]
fn a_call_that_times_out_is_recorded() -> anyhow::Result<()> {
    block_on(async {
        let server = Server::start(&subject_as("3.7"), &["--bcrypt-cost=20"]).await?;
        let request =
            pb::AuthUserAddRequest { name: "slow".into(), password: "pw".into(), ..Default::default() };

        let method = server.method("Auth/UserAdd", None).with_header("grpc-timeout", "1S");
        ensure!(server.channel.call_unread(&method, &request).await.is_err());

        assert_eq!(actions(&server.member, "/UserAdd"), json!([["", {"user": "slow"}, "unknown"]]));
        Ok(())
    })
}

#[test]
fn a_certificate_is_named_over_grpc_and_json() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let file = |name: &str| format!("{}/certs/{name}", dir.path().display());
    let create = ["cert", "create", &file(""), "--initial-cluster", "m1=https://127.0.0.1:2380"];
    ensure!(Command::new(retcd_binary("etcdutl")).args(create).output()?.status.success());

    let url = format!("https://127.0.0.1:{}", free_port()?);
    let mut member = Member::prepare(&subject_as("3.7"), &["--client-cert-auth"], dir.path())?;
    member.add_args(&["--listen-client-urls", &format!("{},{url}", member.client_url())]);
    member.add_args(&["--cert-file", &file("m1/member.crt"), "--key-file", &file("m1/member.key")]);
    let (ca, cert, key) = (file("admin/ca.crt"), file("admin/client.crt"), file("admin/client.key"));
    member.add_args(&["--trusted-ca-file", &ca]);
    member.run()?;

    let credentials = ["--cacert", &ca, "--cert", &cert, "--key", &key];
    let mut etcdctl = Command::new(retcd_binary("etcdctl"));
    etcdctl.args(["--command-timeout=60s", "--endpoints", &url, "role", "add", "a"]);
    let mut curl = Command::new("curl");
    curl.args(["--fail", "--noproxy", "*", "-d", r#"{"name":"b"}"#, &format!("{url}/v3/auth/role/add")]);
    for mut client in [etcdctl, curl] {
        let output = client.args(credentials).output()?;
        ensure!(output.status.success(), "{output:?}");
    }

    let caller = |record: &Value| json!([record["user"], record["credential"], record["common-name"]]);
    let callers: Value = said(&member, ACTION).iter().map(caller).collect();
    assert_eq!(callers, json!([["root", "certificate", "root"], ["", "none", "root"]]));
    Ok(())
}

/// The sampler kept 102 of 300 quickly added users.
#[test]
fn only_root_is_not_limited_and_dropped_records_are_counted() -> anyhow::Result<()> {
    const CALLS: usize = 1500;

    block_on(async {
        let mut server = Server::start(&subject_as("3.7"), &[]).await?;
        let defragment = async |token: Option<&str>| {
            server.channel.call_unread(&server.method("Maintenance/Defragment", token), &()).await
        };
        let flood = async |token: Option<&str>| {
            let rule = pb::PutRequest { key: "__retcd/quota/a".into(), ..Default::default() };
            for _ in 0..CALLS / 100 {
                let method = server.method("KV/Put", token);
                futures_util::future::try_join_all(
                    (0..100).map(|_| server.channel.call_unread(&method, &rule)),
                )
                .await?;
            }
            anyhow::Ok(())
        };

        flood(None).await?;
        defragment(None).await?;
        let root = server.enable().await?;
        flood(Some(&root)).await?;

        ensure!(server.login("first", PASSWORD).await.is_err());
        ensure!(server.login("root", "wrong").await.is_err());
        ensure!(defragment(None).await.is_err());
        server.member.stop()?;

        let member = &server.member;
        let puts = actions(member, "/Put");
        let puts_of = |user: &str| puts.as_array().into_iter().flatten().filter(|put| put[0] == user).count();
        let dropped =
            |message| said(member, message).iter().filter_map(|record| record["dropped"].as_u64()).sum();
        let dropped_actions: u64 = dropped("dropped records of client actions");

        assert_eq!(puts_of("root"), CALLS);
        assert!((1000..CALLS).contains(&puts_of("")), "{}", puts_of(""));
        assert_eq!(puts_of("") + dropped_actions as usize, CALLS);
        assert_eq!(actions(member, "/Defragment"), json!([["", {}, "ok"]]), "each method has its own limit");

        let refusals = said(member, REFUSAL);
        assert_eq!(json!([refusals[0]["user"], refusals[0]["credential"]]), json!(["first", "password"]));
        assert_eq!((refusals.len(), dropped("dropped records of refused client actions")), (1, 2));
        Ok(())
    })
}

/// An application that ran as root wrote a record for each of its deletions, and could fill the disk.
#[test]
fn deletions_by_root_are_limited_and_hide_no_other_action() -> anyhow::Result<()> {
    const RANGES: usize = 100;
    const ROUNDS: usize = 15;

    let mut member = start(&[])?;
    enable_auth(&member)?;
    let (root, tenant) = (log_in(&member, "root")?, log_in(&member, "tenant")?);
    let prefixes = Vec::from_iter((0..RANGES).map(|number| format!("/app/{number:02}")));
    let puts = Vec::from_iter(prefixes.iter().map(|prefix| json!({"request_put": put(prefix)})));
    let deletion = |prefix: &String| json!({"request_delete_range": range(prefix, &format!("{prefix}~"))});
    let deletions = Vec::from_iter(prefixes.iter().map(deletion));
    let delete_as = |token: &str| {
        call(&member, token, "kv/txn", json!({"success": puts}))?;
        call(&member, token, "kv/txn", json!({"success": deletions}))
    };

    for _ in 0..ROUNDS {
        delete_as(&root)?;
    }
    let recorded = actions(&member, "/Txn").as_array().map_or(0, Vec::len);
    assert!((1000..RANGES * ROUNDS).contains(&recorded), "{recorded}");

    delete_as(&tenant)?;
    for _ in 0..RANGES / 2 {
        call(&member, &root, "kv/txn", json!({"success": [{"request_put": put("__retcd/quota/a")}]}))?;
        let rules = range("__retcd/quota/", "__retcd/quota0");
        call(&member, &root, "kv/txn", json!({"success": [{"request_delete_range": rules}]}))?;
    }
    assert_eq!(actions(&member, "/Txn").as_array().map_or(0, Vec::len), recorded + 2 * RANGES);

    member.stop()?;
    let reports = said(&member, "dropped records of deletions by root");
    let dropped: u64 = reports.iter().filter_map(|record| record["dropped"].as_u64()).sum();
    assert_eq!(recorded + dropped as usize, RANGES * ROUNDS);
    Ok(())
}

/// Applications behind one address shared a limit, so a busy one hid the deletions of the others.
#[test]
fn deletions_by_one_user_hide_none_by_another() -> anyhow::Result<()> {
    let member = start(&[])?;
    enable_auth(&member)?;
    let root = log_in(&member, "root")?;
    call(&member, &root, "auth/user/add", json!({"name": "other", "password": "the-password"}))?;
    call(&member, &root, "auth/user/grant", json!({"user": "other", "role": "app"}))?;

    let prefixes = Vec::from_iter((0..100).map(|number| format!("/app/{number:02}")));
    let puts = Vec::from_iter(prefixes.iter().map(|prefix| json!({"request_put": put(prefix)})));
    let deletion = |prefix: &String| json!({"request_delete_range": range(prefix, &format!("{prefix}~"))});
    let deletions = Vec::from_iter(prefixes.iter().map(deletion));

    for (user, rounds, expected) in
        [("root", 12, 1000..1200), ("admin", 1, 100..101), ("tenant", 12, 1000..1200), ("other", 1, 100..101)]
    {
        let token = log_in(&member, user)?;
        for operations in [&puts, &deletions].repeat(rounds) {
            call(&member, &token, "kv/txn", json!({"success": operations}))?;
        }

        let records = actions(&member, "/Txn");
        let count = records.as_array().into_iter().flatten().filter(|record| record[0] == user).count();
        assert!(expected.contains(&count), "{user}: {count}");
    }
    Ok(())
}

/// A JWT of an administrator outlived its password, and could create another administrator.
#[test]
fn a_signed_token_ends_with_its_password_or_its_user() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let key = dir.path().join("key");
    std::fs::write(&key, "a secret that signs the tokens")?;
    let mut member = start(&[&format!("--auth-token=jwt,sign-method=HS256,priv-key={}", key.display())])?;
    enable_auth(&member)?;
    let (root, admin) = (log_in(&member, "root")?, log_in(&member, "admin")?);
    let check_ended = |member: &Member, token: &str| {
        for (path, body) in [("auth/role/add", json!({"name": "mine"})), ("lease/grant", json!({"TTL": 9}))] {
            let answer = String::from_utf8(send(member, token, path, body)?.1)?;
            ensure!(answer.contains("revision of auth store is old"), "{path}: {answer}");
        }
        Ok(())
    };

    // Root's token stays usable throughout, as scripts expect.
    let account = json!({"name": "admin", "password": "the-password"});
    call(&member, &root, "auth/user/changepw", account.clone())?;
    check_ended(&member, &admin)?;

    let admin = log_in(&member, "admin")?;
    call(&member, &admin, "auth/user/delete", json!({"name": "admin"}))?;
    check_ended(&member, &admin)?;

    call(&member, &root, "auth/user/add", account)?;
    call(&member, &root, "auth/user/grant", json!({"user": "admin", "role": "root"}))?;
    check_ended(&member, &admin)?;

    let current = log_in(&member, "admin")?;
    member.stop()?;
    member.run()?;
    check_ended(&member, &admin)?;
    call(&member, &current, "auth/role/add", json!({"name": "mine"})).map(drop)
}

/// A token from before a change of users took the one refusal that is recorded for its address in a minute.
#[test]
fn an_outdated_token_is_no_refusal() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let key = dir.path().join("key");
    std::fs::write(&key, "a secret that signs the tokens")?;
    let member = start(&[&format!("--auth-token=jwt,sign-method=HS256,priv-key={}", key.display())])?;
    enable_auth(&member)?;
    let outdated = log_in(&member, "tenant")?;
    call(&member, &log_in(&member, "root")?, "auth/role/add", json!({"name": "other"}))?;

    let deletion = range("/app/", "/app0");
    let txn = json!({"success": [{"request_delete_range": deletion}]});
    for (path, body) in [("kv/deleterange", deletion), ("kv/txn", txn)] {
        let (_, answer) = send(&member, &outdated, path, body)?;
        ensure!(String::from_utf8_lossy(&answer).contains("revision of auth store is old"), "{path}");
    }
    send(&member, &log_in(&member, "tenant")?, "kv/deleterange", range("/a", "/z"))?;

    let results: Value = said(&member, REFUSAL).iter().map(|record| record["result"].clone()).collect();
    assert_eq!(results, json!(["etcdserver: permission denied"]));
    Ok(())
}

/// Nine transactions that failed used up the limit, and the deletion that followed left no record.
#[test]
fn failed_calls_do_not_hide_a_deletion() -> anyhow::Result<()> {
    let member = start(&[])?;
    let deletion = json!({"request_delete_range": range("/app/", "/app0")});
    let without_lease = json!({"request_put": {"key": base64("key"), "lease": 7}});
    let failing = json!({"success": [without_lease], "failure": vec![&deletion; 127]});
    for _ in 0..20 {
        ensure!(send(&member, "", "kv/txn", failing.clone())?.0 != 200);
    }

    call(&member, "", "kv/put", put("/app/key"))?;
    call(&member, "", "kv/txn", json!({"success": [deletion]}))?;

    let is_recorded = || said(&member, ACTION).iter().any(|record| record["target"]["deleted"] == 1);
    eventually("the deletion is recorded", || Ok(is_recorded()))
}

/// Each operation of such a transaction had a record, so one call could fill the log, or hide its own last deletion.
#[test]
fn a_failed_transaction_has_one_record_that_covers_its_ranges() -> anyhow::Result<()> {
    let member = start(&[])?;
    let without_lease = json!({"request_put": {"key": base64("key"), "lease": 7}});
    let deletion = |key, end| json!({"request_delete_range": range(key, end)});
    let cases = [
        (vec![deletion("/c", "/d"), deletion("/a", "/b")], ["/a", "/d"]),
        (vec![deletion("/m", "\0"), deletion("/x", "/y")], ["/m", "\\x00"]),
        (vec![json!({"request_txn": {"success": vec![deletion("/e", "/f"); 2]}})], ["/e", "/f"]),
    ];

    let mut expected = Vec::new();
    for (operations, [key, end]) in cases {
        let failing = json!({"success": [without_lease], "failure": operations});
        ensure!(send(&member, "", "kv/txn", failing)?.0 != 200);
        expected.push(json!({"operation": "delete", "key": key, "range-end": end, "operations": 2}));
    }

    let targets = Vec::from_iter(said(&member, ACTION).iter().map(|record| record["target"].clone()));
    assert_eq!(targets, expected);
    Ok(())
}

/// Calls that timed out shared a limit with successful ones, although they need no permission.
#[test]
fn interrupted_calls_do_not_hide_a_successful_one() -> anyhow::Result<()> {
    block_on(async {
        let server = Server::start(&subject_as("3.7"), &["--bcrypt-cost=20"]).await?;
        let slow =
            pb::AuthUserAddRequest { name: "slow".into(), password: "pw".into(), ..Default::default() };
        let method = server.method("Auth/UserAdd", None).with_header("grpc-timeout", "100m");

        // The limit is used up when a hundred calls leave hardly any records.
        let mut recorded = 0;
        loop {
            futures_util::future::join_all((0..100).map(|_| server.channel.call_unread(&method, &slow)))
                .await;
            let before = std::mem::replace(&mut recorded, said(&server.member, ACTION).len());
            if recorded >= 1000 && recorded - before < 50 {
                break;
            }
        }

        for number in 0..10 {
            let user = json!({"name": format!("quick{number}"), "options": {"no_password": true}});
            call(&server.member, "", "auth/user/add", user)?;
        }
        assert_eq!(said(&server.member, ACTION).iter().filter(|record| record["result"] == "ok").count(), 10);
        Ok(())
    })
}

/// After many failed calls, root granted a role with a deadline so short that the call never reported its success.
#[test]
fn failed_calls_do_not_hide_an_action_of_root_that_times_out() -> anyhow::Result<()> {
    const GRANTS: usize = 20;

    let member = start(&[])?;
    enable_auth(&member)?;
    let token = log_in(&member, "root")?;
    let grant = |user: &str| json!({"user": user, "role": "root"});
    for _ in 0..1100 {
        ensure!(send(&member, &token, "auth/user/grant", grant("nobody"))?.0 != 200);
    }

    for number in 0..GRANTS {
        let user = format!("user{number}");
        call(&member, &token, "auth/user/add", json!({"name": user, "password": "the-password"}))?;
        let timeout = format!("{}u", 100 * (number + 1));
        let headers = [("Authorization", token.as_str()), ("Grpc-Timeout", &timeout)];
        interop::http::request(
            &member.authority(),
            "POST",
            "/v3/auth/user/grant",
            &headers,
            &grant(&user).to_string(),
        )?;

        if call(&member, &token, "auth/user/get", json!({"name": user}))?["roles"] == json!(["root"]) {
            let is_grant = |record: &Value| record["target"] == grant(&user);
            eventually("the grant is recorded", || Ok(said(&member, ACTION).iter().any(is_grant)))?;
        }
    }
    Ok(())
}

#[test]
fn a_refused_user_is_named() -> anyhow::Result<()> {
    for (path, body) in [("maintenance/snapshot", json!({})), ("kv/deleterange", range("/a", "/z"))] {
        let member = start(&[])?;
        enable_auth(&member)?;
        send(&member, &log_in(&member, "tenant")?, path, body)?;

        let refusals: Value =
            said(&member, REFUSAL).iter().map(|record| json!([record["user"], record["result"]])).collect();
        assert_eq!(refusals, json!([["tenant", "etcdserver: permission denied"]]), "{path}");
        ensure!(said(&member, ACTION).iter().all(|record| record["user"] != "tenant"), "{path}");
    }
    Ok(())
}

#[test]
fn a_name_cannot_forge_a_record() -> anyhow::Result<()> {
    for format in ["--log-format=json", "--log-format=console"] {
        let member = start(&[format])?;
        for separator in ["\n", "\r", "\u{85}", "\u{2028}", "\u{1b}[2K", "\u{9b}2K"] {
            let name = format!("a\"}}{separator}{{\"msg\":\"forged\"}}");
            call(&member, "", "auth/role/add", json!({"name": name}))?;
            call(&member, "", "kv/put", put(&name))?;
            call(&member, "", "kv/deleterange", range(&name, "b"))?;
        }

        let log = log_of(&member)?;
        assert_eq!(log.matches(ACTION).count(), 12);
        ensure!(
            !log.contains("{\"msg\":\"forged")
                && !log.contains(['\r', '\u{85}', '\u{2028}', '\u{1b}', '\u{9b}'])
        );
    }
    Ok(())
}

/// Five failed logins with a name of a megabyte wrote five megabytes.
#[test]
fn no_record_grows_with_a_request() -> anyhow::Result<()> {
    let slow = ["--warning-apply-duration=1ns", "--warning-unary-request-duration=1ns"];
    let member = start(&[&slow[..], &["--host-whitelist=127.0.0.1"]].concat())?;
    enable_auth(&member)?;
    let (root, tenant) = (log_in(&member, "root")?, log_in(&member, "tenant")?);
    let long = "n".repeat(200_000);

    let puts: Vec<Value> =
        (0..100).map(|number| json!({"request_put": put(&format!("{number:02000}"))})).collect();
    let urls: Vec<String> = (0..5000).map(|number| format!("http://127.0.0.1:{}", 1 + number)).collect();
    for (token, path, body) in [
        ("", "auth/authenticate", json!({"name": long, "password": "p"})),
        (&tenant, "kv/put", put(&long)),
        (&tenant, "kv/range", range(&long, "")),
        (&tenant, "kv/txn", json!({"success": puts})),
        (&root, "auth/role/add", json!({"name": long[..30_000]})),
        (&root, "auth/role/grant", json!({"name": "app", "perm": range(&long, "")})),
        (&root, "cluster/member/update", json!({"ID": 1, "peerURLs": urls})),
        (&root, "kv/put", put(&format!("__retcd/quota/{long}"))),
    ] {
        send(&member, token, path, body)?;
    }
    interop::http::request(&member.authority(), "GET", "/version", &[("Host", &long[..30_000])], "")?;

    let message = "rejecting HTTP request to prevent DNS rebinding attacks";
    eventually(message, || Ok(!said(&member, message).is_empty()))?;
    ensure!(!said(&member, "failed to apply request").is_empty());
    for record in records(&member) {
        let size = record.to_string().len();
        ensure!(size < 5000, "{} has {size} bytes", record["msg"]);
    }
    Ok(())
}

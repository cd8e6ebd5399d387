//! Authentication in multi-member clusters, and in data directories that move between retcd and upstream etcd.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use interop::block_on;
use interop::ctl::Ctl;
use interop::member::Member;
use interop::programs::{Program, oracle, retcd_binary, subject, upstream_binary};
use proto::authpb::permission::Type;
use proto::etcdserverpb as pb;

use crate::auth::calls::{PASSWORD, Server};

/// Starts three members and waits until they serve clients.
pub fn cluster(programs: [&Program; 3], args: &[&str]) -> anyhow::Result<(tempfile::TempDir, Vec<Member>)> {
    let dir = tempfile::Builder::new().prefix("retcd-auth-").tempdir()?;
    let mut members = Vec::new();
    for (number, program) in programs.into_iter().enumerate() {
        let args = [&["--bcrypt-cost", "4"][..], args].concat();
        members.push(Member::prepare(program, &args, &dir.path().join(format!("n{number}")))?);
    }
    let entry = |(number, member): (usize, &Member)| format!("n{number}=http://{}", member.peer_authority());
    let initial = members.iter().enumerate().map(entry).collect::<Vec<_>>().join(",");
    for (number, member) in members.iter_mut().enumerate() {
        member.add_args(&["--name", &format!("n{number}"), "--initial-cluster", &initial]);
        member.spawn()?;
    }
    for member in &mut members {
        member.wait_serving()?;
    }
    Ok((dir, members))
}

/// Changes users and roles and logs in through each member, and checks that the other members see each change
/// immediately.
fn members_agree(programs: [&Program; 3], args: &[&str]) -> anyhow::Result<()> {
    let is_etcds = programs.map(|program| program.path == oracle().path);
    let (_dir, members) = cluster(programs, args)?;
    block_on(async {
        let mut servers = Vec::new();
        for member in members {
            servers.push(Server::connect(member).await?);
        }
        servers[0].enable().await?;
        for (number, server) in servers.iter().enumerate() {
            let root = server.login("root", PASSWORD).await?;
            let (user, role) = (format!("u{number}"), format!("r{number}"));
            server.user(Some(&root), &user).await?;
            let root = server.login("root", PASSWORD).await?;
            server.role(Some(&root), &role).await?;
            let root = server.login("root", PASSWORD).await?;
            server.allow(Some(&root), &role, Type::Readwrite, (&user, "")).await?;
            let root = server.login("root", PASSWORD).await?;
            server.give(Some(&root), &user, &role).await?;
        }
        // A token from one member is immediately valid on all members.
        for (at, server) in servers.iter().enumerate() {
            for number in 0..servers.len() {
                let user = format!("u{number}");
                let token = server.login(&user, PASSWORD).await?;
                for (where_used, other) in servers.iter().enumerate() {
                    let put =
                        pb::PutRequest { key: user.clone().into(), value: "v".into(), ..Default::default() };
                    let deadline = Instant::now() + Duration::from_secs(10);
                    loop {
                        let answer = other.call::<pb::PutResponse>("KV/Put", Some(&token), &put).await;
                        match answer {
                            // Upstream etcd may look up the token before it has applied the login entry.
                            Err(status)
                                if is_etcds[where_used] && status.message.ends_with("invalid auth token") =>
                            {
                                ensure!(Instant::now() < deadline, "the token never arrives");
                            }
                            answer => {
                                let text = || format!("token of member {at} used on member {where_used}");
                                answer.with_context(text)?;
                                break;
                            }
                        }
                    }
                    let foreign = pb::PutRequest { key: "foreign".into(), ..put };
                    let refused = other.call::<pb::PutResponse>("KV/Put", Some(&token), &foreign).await;
                    assert_eq!(refused.unwrap_err().message, "etcdserver: permission denied");
                }
            }
        }
        // All members return byte-identical users, roles and revisions.
        let mut seen = Vec::new();
        for server in &servers {
            let root = server.login("root", PASSWORD).await?;
            let root = Some(root.as_str());
            let read = pb::RangeRequest { key: "u".into(), range_end: "v".into(), ..Default::default() };
            let keys: pb::RangeResponse = server.call("KV/Range", root, &read).await?;
            let status: pb::AuthStatusResponse =
                server.call("Auth/AuthStatus", root, &pb::AuthStatusRequest {}).await?;
            let users: pb::AuthUserListResponse =
                server.call("Auth/UserList", root, &pb::AuthUserListRequest {}).await?;
            seen.push((keys.kvs, status.auth_revision, users.users));
        }
        ensure!(seen.windows(2).all(|pair| pair[0] == pair[1]), "{seen:#?}");
        Ok(())
    })
}

#[test]
fn three_retcd_members_agree() -> anyhow::Result<()> {
    members_agree([&subject(), &subject(), &subject()], &[])
}

#[test]
fn retcd_and_etcd_agree() -> anyhow::Result<()> {
    members_agree([&oracle(), &subject(), &subject()], &[])?;
    members_agree([&subject(), &oracle(), &oracle()], &[])
}

#[test]
fn retcd_and_etcd_agree_with_signed_tokens() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let key = dir.path().join("key");
    std::fs::write(&key, "shared")?;
    let flag = format!("jwt,sign-method=HS384,priv-key={}", key.display());
    members_agree([&oracle(), &subject(), &subject()], &["--auth-token", &flag])
}

/// A data directory with authentication enabled moves between retcd and upstream etcd. Each accepts the password hashes
/// of the other.
#[test]
fn a_directory_with_auth_moves_both_ways() -> anyhow::Result<()> {
    let own = tempfile::tempdir()?;
    let mut member = Member::prepare(&oracle(), &["--bcrypt-cost", "4"], own.path())?;
    member.run()?;
    member = block_on(async {
        let server = Server::connect(member).await?;
        server.enable().await?;
        anyhow::Ok(server.member)
    })?;
    for (round, program) in [subject(), oracle(), subject()].iter().enumerate() {
        member.stop()?;
        member.use_program(program);
        member.run()?;
        member = block_on(async {
            let server = Server::connect(member).await?;
            let root = server.login("root", PASSWORD).await?;
            let user = format!("u{round}");
            server.user(Some(&root), &user).await?;
            for before in 0..=round {
                server.login(&format!("u{before}"), PASSWORD).await?;
            }
            let read = pb::RangeRequest { key: "k".into(), ..Default::default() };
            let nobody = server.call::<pb::RangeResponse>("KV/Range", None, &read).await;
            assert_eq!(nobody.unwrap_err().message, "etcdserver: user name is empty");
            anyhow::Ok(server.member)
        })?;
    }
    Ok(())
}

/// Runs the user, role and login commands of both etcdctl implementations against both servers.
#[test]
fn both_tools_manage_users_on_both_servers() -> anyhow::Result<()> {
    let (mut outputs, tools) = (Vec::new(), [retcd_binary("etcdctl"), upstream_binary("3.5", "etcdctl")]);
    for program in [subject(), oracle()] {
        for tool in &tools {
            let member = Member::start(&program, &["--bcrypt-cost", "4"])?;
            let ctl = Ctl { program: tool.clone(), endpoint: member.client_url() };
            let mut output = String::new();
            let mut run = |args: &[&str], input: &str| -> anyhow::Result<()> {
                let ran = ctl.run_with(args, &[], input.as_bytes())?;
                output.push_str(&format!("{args:?} -> {} {}{}\n", ran.code, ran.stdout, ran.messages()));
                Ok(())
            };
            let root = "--user=root:rootpw";
            for args in [
                &["user", "add", "root:rootpw"][..],
                &["role", "add", "root"],
                &["user", "grant-role", "root", "root"],
                &["auth", "enable"],
                &["auth", "status", root],
                &["user", "add", "u:pw", root],
                &["user", "add", "bare", "--no-password", root],
                &["role", "add", "r", root],
                &["role", "grant-permission", "r", "readwrite", "a", "c", root],
                &["role", "grant-permission", "r", "read", "p", "--prefix=true", root],
                &["role", "grant-permission", "r", "write", "q", "--from-key=true", root],
                &["role", "get", "r", root],
                &["role", "list", root],
                &["user", "grant-role", "u", "r", root],
                &["user", "get", "u", root],
                &["user", "get", "u", "--detail", root],
                &["user", "list", root],
                &["put", "a", "1", "--user=u:pw"],
                &["put", "a", "2", "--user=u", "--password=pw"],
                &["get", "a", "--user=u:pw"],
                &["get", "x", "--user=u:pw"],
                &["get", "a"],
                &["get", "a", "--user=u:wrong"],
                &["get", "a", "--user=bare:pw"],
                &["role", "revoke-permission", "r", "a", "c", root],
                &["user", "revoke-role", "u", "r", root],
                &["user", "delete", "u", root],
                &["role", "delete", "r", root],
                &["user", "delete", "root", root],
                &["auth", "disable", root],
                &["auth", "status"],
            ] {
                run(args, "")?;
            }
            run(&["user", "passwd", "bare", "--interactive=false"], "newpw\n")?;
            run(&["user", "add", "typed", "--interactive=false"], "newpw\n")?;
            for format in ["json", "simple"] {
                let ran = ctl.run(&["user", "list", "-w", format])?;
                output.push_str(&format!("{} {}\n", ran.code, ran.stdout.len() > 5));
            }
            outputs.push(output);
        }
    }
    for (at, output) in outputs.iter().enumerate().skip(1) {
        let differing = outputs[0].lines().zip(output.lines()).find(|(left, right)| left != right);
        ensure!(differing.is_none(), "pairing {at}: {differing:?}");
    }
    Ok(())
}

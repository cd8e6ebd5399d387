//! Recovery from a forgotten root password, as operator guides describe it: restart a member with `--auth-token=""`,
//! set a new root password, and restart the member normally.

use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Context, ensure};
use interop::block_on;
use interop::cluster::eventually;
use interop::ctl::{Ctl, Ran};
use interop::http;
use interop::member::Member;
use interop::programs::{Program, oracle, retcd_binary, subject, subject_as, upstream_binary};
use proto::etcdserverpb as pb;

use crate::auth::calls::{PASSWORD, Server};
use crate::auth::cluster::cluster;

const NOBODY: &str = "Error: etcdserver: user name is empty";
const WRONG: &str = "Error: etcdserver: authentication failed, invalid user ID or password";
const WARNING: &str = "auth token provider is empty: recovery mode; local callers without credentials";
const ACTS: &str = "recovery mode: a local caller without credentials acts as this user";

fn ctl(member: &Member) -> Ctl {
    Ctl { program: retcd_binary("etcdctl"), endpoint: member.client_url() }
}

/// Starts a member with authentication enabled and a root password that the test treats as forgotten.
fn locked() -> anyhow::Result<Member> {
    enabled(Member::start(&subject_as("3.7"), &["--bcrypt-cost", "4"])?)
}

fn enabled(member: Member) -> anyhow::Result<Member> {
    block_on(async {
        let server = Server::connect(member).await?;
        server.enable().await?;
        Ok(server.member)
    })
}

fn restart(member: &mut Member, args: &[&str]) -> anyhow::Result<()> {
    member.stop()?;
    member.add_args(args);
    member.run()
}

fn refused(ran: &Ran, text: &str) -> anyhow::Result<()> {
    let message = ran.messages();
    ensure!(ran.code != 0 && message == text, "{}: {message:?} {:?}", ran.code, ran.stdout);
    Ok(())
}

/// Returns the server log records that contain `text`.
fn records(member: &Member, text: &str) -> anyhow::Result<Vec<String>> {
    let log = std::fs::read_to_string(member.log_file())?;
    Ok(log.lines().filter(|line| line.contains(text)).map(str::to_owned).collect())
}

fn logged(member: &Member, text: &str) -> anyhow::Result<usize> {
    Ok(records(member, text)?.len())
}

/// Follows the recovery procedure, and checks which calls are still denied during it.
#[test]
fn a_forgotten_root_password_is_replaced() -> anyhow::Result<()> {
    let mut member = locked()?;
    restart(&mut member, &["--auth-token="])?;
    let tool = ctl(&member);
    ensure!(logged(&member, WARNING)? == 1, "the mode is announced");
    for args in [
        &["get", "k"][..],
        &["put", "k", "v"],
        &["del", "k"],
        &["compaction", "1"],
        &["member", "list"],
        &["lease", "grant", "10"],
        &["lease", "list"],
        &["defrag"],
        &["alarm", "disarm"],
        &["move-leader", "1"],
    ] {
        let ran = tool.run(args)?;
        ensure!(ran.code != 0 && ran.stderr.contains("user name is empty"), "{args:?}: {}", ran.stderr);
    }
    for args in [&["snapshot", "save", "/dev/null"][..], &["watch", "k"]] {
        let ran = tool.run(args)?;
        ensure!(ran.code == 5 && ran.stderr.contains("user name is empty"), "{args:?}: {}", ran.stderr);
    }
    // A login is checked as usual. The member issues no tokens, so even the correct password fails.
    for password in [PASSWORD, "wrong"] {
        let user = format!("--user=root:{password}");
        for args in [&["get", "k", &user][..], &["user", "list", &user], &["auth", "disable", &user]] {
            refused(&tool.run(args)?, WRONG)?;
        }
    }
    ensure!(logged(&member, ACTS)? == 0, "nobody was let in so far");
    let ran = tool.run_with(&["user", "passwd", "root", "--interactive=false"], &[], b"remembered\n")?;
    ensure!(ran.clone().success()? == "Password updated\n", "{ran:?}");
    // On a busy machine, an additional record reports that this call was slow.
    let acts = records(&member, ACTS)?;
    ensure!(acts.len() == 1 && acts[0].contains("/etcdserverpb.Auth/UserChangePassword"), "{acts:?}");
    for (args, wanted) in [
        (&["auth", "status"][..], "Authentication Status: true"),
        (&["user", "add", "u:pw"], "User u created"),
        (&["role", "add", "r"], "Role r created"),
        (&["role", "grant-permission", "r", "readwrite", "k"], "Role r updated"),
        (&["user", "grant-role", "u", "r"], "Role r is granted to user u"),
        (&["user", "get", "u"], "User: u\nRoles: r"),
        (&["role", "get", "r"], "Role r\nKV Read:\n\tk\nKV Write:\n\tk"),
        (&["user", "list"], "root\nu"),
        (&["role", "list"], "r\nroot"),
        (&["user", "revoke-role", "u", "r"], "Role r is revoked from user u"),
        (&["role", "revoke-permission", "r", "k"], "Permission of key k is revoked from role r"),
        (&["role", "delete", "r"], "Role r deleted"),
        (&["user", "delete", "u"], "User u deleted"),
        (&["auth", "disable"], "Authentication Disabled"),
        (&["put", "k", "v"], "OK"),
        (&["auth", "enable"], "Authentication Enabled"),
    ] {
        let output = tool.run(args)?.success().with_context(|| format!("{args:?}"))?;
        ensure!(output.starts_with(wanted), "{args:?}: {output}");
    }
    refused(&tool.run(&["get", "k"])?, NOBODY)?;

    restart(&mut member, &["--auth-token=simple"])?;
    refused(&tool.run(&["user", "list"])?, NOBODY)?;
    refused(&tool.run(&["get", "k", "--user=root:pw"])?, WRONG)?;
    let found = tool.run(&["get", "k", "--user=root:remembered"])?.success()?;
    ensure!(found == "k\nv\n", "{found:?}");
    Ok(())
}

/// Only a direct connection counts as local, because a request through the JSON gateway may come from a web page.
#[test]
fn the_gateway_is_not_local() -> anyhow::Result<()> {
    let mut member = locked()?;
    restart(&mut member, &["--auth-token=", "--auth-recovery=on"])?;
    ensure!(logged(&member, "every remote caller behind a local forwarder")? == 1, "the risk is announced");
    block_on(async {
        let server = Server::connect(member).await?;
        for (name, value) in [("grpcgateway-accept", "*/*"), ("token", "abc.1"), ("token", "")] {
            let method = server.method("Auth/UserList", None).with_header(name, value);
            let answer =
                server.channel.call::<pb::AuthUserListResponse>(&method, &pb::AuthUserListRequest {}).await;
            ensure!(answer.is_err(), "{name}: {value} was let in");
        }
        let authority = server.member.authority();
        for (path, headers) in [
            ("auth/user/list", &[][..]),
            ("auth/user/list", &[("Authorization", "abc.1")]),
            ("auth/user/list", &[("Authorization", "")]),
            ("auth/disable", &[]),
            ("auth/role/list", &[("Origin", "http://page")]),
        ] {
            let answer = http::request(&authority, "POST", &format!("/v3/{path}"), headers, "{}")?;
            let said = String::from_utf8_lossy(&answer.body).into_owned();
            ensure!(
                answer.status >= 400 && said.contains("etcdserver: "),
                "{path}: {} {said}",
                answer.status
            );
        }
        let list: pb::AuthUserListResponse =
            server.call("Auth/UserList", None, &pb::AuthUserListRequest {}).await?;
        ensure!(list.users == ["root"]);
        Ok(())
    })
}

/// Forwards connections from a new loopback port to `target`, as this user, until the test ends.
fn forwarder(target: String) -> anyhow::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?.to_string();
    std::thread::spawn(move || {
        for caller in listener.incoming() {
            let (caller, server) = (caller?, TcpStream::connect(&target)?);
            for (mut from, mut to) in [(caller.try_clone()?, server.try_clone()?), (server, caller)] {
                std::thread::spawn(move || {
                    std::io::copy(&mut from, &mut to).and(to.shutdown(Shutdown::Write))
                });
            }
        }
        std::io::Result::Ok(())
    });
    Ok(address)
}

/// By default, neither a local connection nor the account of a forwarder grants access. Here the forwarder runs as the
/// member's own account.
#[test]
fn only_a_caller_that_reads_the_data_directory_recovers() -> anyhow::Result<()> {
    let mut member = locked()?;
    restart(&mut member, &["--auth-token="])?;
    let file = member.data_dir().join("member/auth-recovery-password");
    ensure!(
        std::fs::metadata(&file)?.permissions().mode() & 0o077 == 0,
        "other accounts can read the password"
    );
    let password = std::fs::read_to_string(&file)?;
    let login = format!("--user=root:{}", password.trim_end());

    // Make the file unavailable, as it is for another account or a remote client.
    std::fs::remove_file(&file)?;
    for endpoint in [member.client_url(), forwarder(member.authority())?] {
        for program in [retcd_binary("etcdctl"), upstream_binary("3.5", "etcdctl")] {
            let tool = Ctl { program, endpoint: endpoint.clone() };
            for args in [&["auth", "disable"][..], &["user", "add", "u:pw"], &["user", "list"]] {
                let ran = tool.run(args)?;
                ensure!(ran.code != 0 && ran.stderr.contains(&*file.to_string_lossy()), "{args:?}: {ran:?}");
            }
            refused(&tool.run(&["auth", "disable", "--user=root:retcd-recovery-00"])?, WRONG)?;
        }
    }
    ensure!(logged(&member, ACTS)? == 0, "a caller was let in");

    // Any client can log in with the password, which opens the Auth service only.
    let upstream = Ctl { program: upstream_binary("3.5", "etcdctl"), endpoint: member.client_url() };
    ensure!(upstream.run(&["user", "list", &login])?.success()? == "root\n");
    ensure!(ctl(&member).run(&["get", "k", &login])?.code != 0, "the recovery password reads data");
    ensure!(logged(&member, password.trim_end())? == 0, "the password is in the log");

    restart(&mut member, &[])?;
    refused(&upstream.run(&["user", "list", &login])?, WRONG)?;
    restart(&mut member, &["--auth-token=simple"])?;
    ensure!(!file.exists(), "the file outlives recovery mode");
    Ok(())
}

/// With `--auth-recovery=off`, all clients are denied, as in upstream etcd.
#[test]
fn the_mode_can_be_ruled_out() -> anyhow::Result<()> {
    let mut member = locked()?;
    restart(&mut member, &["--auth-token=", "--auth-recovery=off"])?;
    let tool = ctl(&member);
    for args in [&["user", "list"][..], &["auth", "disable"], &["user", "add", "u:pw"], &["get", "k"]] {
        refused(&tool.run(args)?, NOBODY)?;
    }
    refused(&tool.run(&["user", "list", "--user=root:pw"])?, WRONG)?;
    ensure!(logged(&member, WARNING)? == 0);
    Ok(())
}

/// Leases still expire in recovery mode, whichever keys are attached to them.
#[test]
fn leases_end_in_the_mode() -> anyhow::Result<()> {
    let mut member = locked()?;
    let tool = ctl(&member);
    let root = "--user=root:pw";
    let granted = tool.run(&["lease", "grant", "5", root])?.success()?;
    let lease = granted.split_whitespace().nth(1).context("no lease")?.to_owned();
    tool.run(&["put", "k", "v", "--lease", &lease, root])?.success()?;
    let has_keys = |member: &Member, count: u32| {
        let metrics = http::request(&member.authority(), "GET", "/metrics", &[], "")?.body;
        let line = format!("etcd_debugging_mvcc_keys_total {count}");
        anyhow::Ok(String::from_utf8_lossy(&metrics).lines().any(|other| other == line))
    };
    ensure!(has_keys(&member, 1)?, "the key is there");
    restart(&mut member, &["--auth-token="])?;
    eventually("the key goes with its lease", || has_keys(&member, 0))?;
    tool.run(&["auth", "disable"])?.success()?;
    ensure!(tool.run(&["get", "k"])?.success()?.is_empty());
    Ok(())
}

/// Restarts one follower of three members in recovery mode. The other members, including upstream ones, apply the
/// changes that it allows.
fn one_of_three(others: &Program) -> anyhow::Result<()> {
    let (_dir, mut members) = cluster([&subject(), others, others], &[])?;
    let (first, second) = (members.remove(0), members.remove(0));
    let mut first = enabled(first)?;
    // The member transfers leadership when it stops, so it restarts as a follower.
    restart(&mut first, &["--auth-token="])?;
    let tool = ctl(&first);
    tool.run_with(&["user", "passwd", "root", "--interactive=false"], &[], b"remembered\n")?.success()?;
    tool.run(&["user", "add", "u:pw"])?.success()?;
    // The other members still require authentication.
    refused(&ctl(&second).run(&["user", "list"])?, NOBODY)?;
    restart(&mut first, &["--auth-token=simple"])?;
    for (member, program) in [(&first, retcd_binary("etcdctl")), (&second, upstream_binary("3.5", "etcdctl"))]
    {
        let tool = Ctl { program, endpoint: member.client_url() };
        ensure!(tool.run(&["user", "list", "--user=root:remembered"])?.success()? == "root\nu\n");
        refused(&tool.run(&["user", "list", "--user=root:pw"])?, WRONG)?;
    }
    Ok(())
}

#[test]
fn one_of_three_opens_the_way_for_all() -> anyhow::Result<()> {
    one_of_three(&subject())
}

#[test]
fn etcds_members_accept_what_retcd_lets_through() -> anyhow::Result<()> {
    one_of_three(&oracle())
}

#[test]
fn a_caller_with_a_client_certificate_needs_only_the_password_file() -> anyhow::Result<()> {
    let mut member = locked()?;
    ctl(&member).run(&["user", "add", "app:pw", &format!("--user=root:{PASSWORD}")])?.success()?;

    let dir = member.dir().to_owned();
    let ca = tls::ca::Ca::new("ca")?;
    let trusted = ca.write(&dir, "ca")?;
    let issue = |name| anyhow::Ok(ca.issue(&tls::ca::Leaf::new(name, &["127.0.0.1"]))?.write(&dir, name)?);
    let (cert, key) = issue("member")?;
    let url = format!("https://{}", member.authority());

    member.stop()?;
    member.add_args(&["--auth-token=", "--client-cert-auth", "--trusted-ca-file", &trusted]);
    member.add_args(&["--cert-file", &cert, "--key-file", &key]);
    member.add_args(&["--listen-client-urls", &url, "--advertise-client-urls", &url]);
    member.spawn()?;

    let tool = Ctl { program: retcd_binary("etcdctl"), endpoint: url };
    let run_as = |name, args: &[&str]| {
        let (cert, key) = issue(name)?;
        tool.run_with(
            &[args, &["--cacert", &trusted, "--cert", &cert, "--key", &key]].concat(),
            &[],
            b"new\n",
        )
    };
    eventually("the member serves", || Ok(run_as("root", &["get", "k"])?.code == 0))?;

    let reset = ["user", "passwd", "root", "--interactive=false"];
    for name in ["unknown", "app"] {
        run_as(name, &reset)?.success()?;
        run_as(name, &["user", "list"])?.success()?;
        ensure!(run_as(name, &["get", "k"])?.code != 0);
    }

    std::fs::remove_file(member.data_dir().join("member/auth-recovery-password"))?;
    let denied = run_as("app", &reset)?;
    ensure!(denied.code != 0 && denied.messages().contains("recovery mode"), "{denied:?}");
    run_as("app", &["user", "get", "app"])?.success()?;
    refused(&run_as("root", &["user", "get", "nobody"])?, "Error: etcdserver: user name not found")
}

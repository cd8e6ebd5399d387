//! Tests changes to users and roles that would give more access than the operator intends.

use anyhow::{Context as _, ensure};
use interop::member::Member;
use interop::programs::subject_as;

use super::tool;

#[test]
fn an_unreadable_password_is_refused_and_an_empty_one_is_reported() -> anyhow::Result<()> {
    let member = Member::start(&subject_as("3.7"), &["--bcrypt-cost=4"])?;
    let tool = tool(member.client_url());

    for command in ["add", "passwd"] {
        let run = |input: &[u8]| tool.run_with(&["user", command, "u", "--interactive=false"], &[], input);
        let ran = run(b"\xff\xfep\0w\0\n\0")?;
        ensure!(ran.code == 128 && ran.stderr.contains("save it as UTF-8"), "{ran:?}");

        let ran = run(b"\nsecond-line\n")?;
        ensure!(ran.code == 0 && ran.stderr.contains("password is empty"), "{ran:?}");
    }

    ensure!(tool.run(&["user", "add", "v:"])?.stderr.contains("password is empty"));
    ensure!(tool.run(&["user", "add", "w", "--no-password"])?.stderr.is_empty());
    Ok(())
}

/// A script with an unset variable created a user as whom anybody could log in.
#[test]
fn an_empty_password_opens_no_login() -> anyhow::Result<()> {
    let member = Member::start(&subject_as("3.7"), &["--bcrypt-cost=4"])?;
    let tool = tool(member.client_url());
    let logs_in = |name: &str, password: &str| {
        let body = serde_json::json!({"name": name, "password": password}).to_string();
        let answer =
            interop::http::request(&member.authority(), "POST", "/v3/auth/authenticate", &[], &body)?;
        anyhow::Ok(answer.status == 200)
    };

    tool.run(&["user", "add", "root:secret"])?.success()?;
    tool.run(&["user", "add", "colon:"])?.success()?;
    for (name, input) in [("line", "\n"), ("spaces", "  \r\n"), ("nothing", "")] {
        tool.run_with(&["user", "add", name, "--interactive=false"], &[], input.as_bytes())?.success()?;
    }
    tool.run(&["user", "grant-role", "root", "root"])?.success()?;
    tool.run(&["auth", "enable"])?.success()?;

    for name in ["colon", "line", "spaces", "nothing"] {
        ensure!(!logs_in(name, "")?, "{name}");
    }
    tool.run_with(&["--user=root:secret", "user", "passwd", "line", "--interactive=false"], &[], b"new\n")?
        .success()?;
    ensure!(logs_in("line", "new")?);
    Ok(())
}

#[test]
fn a_permission_that_was_not_lowered_is_an_error_with_a_remedy() -> anyhow::Result<()> {
    let member = Member::start(&subject_as("3.7"), &[])?;
    let tool = tool(member.client_url());
    let run = |line: &str| tool.run(&line.split(' ').collect::<Vec<_>>());
    run("role add r")?.success()?;
    run("role grant-permission r read /app")?.success()?;

    for (range, before, after) in
        [("--prefix", "readwrite", "read"), ("--from-key", "write", "read"), ("/z", "read", "write")]
    {
        let grant = |kind: &str| run(&format!("role grant-permission r {kind} /app {range}"));
        grant(before)?.success()?;
        let refused = grant(after)?;
        ensure!(refused.code == 1 && refused.stdout.is_empty(), "{refused:?}");

        let message = refused.messages();
        let (_, remedy) = message.split_once(": etcdctl ").context("no command is named")?;
        run(remedy)?.success()?;
        grant(after)?.success()?;
        grant("readwrite")?.success()?;
    }
    Ok(())
}

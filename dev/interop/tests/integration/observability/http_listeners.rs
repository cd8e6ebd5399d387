//! Tests HTTP-only listeners.

use std::io::Write;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use interop::cluster::eventually;
use interop::http;
use interop::member::{Member, free_port};
use interop::programs::{Program, oracle, subject};
use tls::ca::{Ca, Leaf};

/// Requests a path over TLS, and returns the response.
fn get(address: &str, ca: &str, path: &str) -> anyhow::Result<String> {
    let mut child = Command::new("openssl")
        .args(["s_client", "-quiet", "-verify_return_error", "-ign_eof", "-connect", address, "-CAfile", ca])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    child.stdin.take().context("its input")?.write_all(request.as_bytes())?;
    Ok(String::from_utf8_lossy(&child.wait_with_output()?.stdout).into_owned())
}

#[test]
fn metrics_and_http_are_served_over_tls() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let issuer = Ca::new("ca")?;
    let ca = issuer.write(dir.path(), "ca")?;
    let issued = issuer.issue(&Leaf::new("member", &["127.0.0.1"]))?;
    let (cert, key) = issued.write(dir.path(), "member")?;
    let check = |program: &Program| -> anyhow::Result<Vec<String>> {
        let mut member = Member::prepare(program, &[], &dir.path().join(program.args.len().to_string()))?;
        let (http, metrics) = (format!("127.0.0.1:{}", free_port()?), format!("127.0.0.1:{}", free_port()?));
        member.add_args(&["--listen-client-http-urls", &format!("https://{http}")]);
        member.add_args(&["--listen-metrics-urls", &format!("https://{metrics}")]);
        member.add_args(&["--cert-file", &cert, "--key-file", &key]);
        member.spawn()?;
        eventually("it serves", || Ok(get(&http, &ca, "/health")?.contains("\"health\":\"true\"")))?;

        let version = interop::programs::etcd_version();
        let last_set = if version == "3.5" { "etcdcluster" } else { "storage" };
        let settled = format!(r#""{last_set}":"{version}.0""#);
        eventually("the versions are set", || Ok(get(&http, &ca, "/version")?.contains(&settled)))?;

        let mut seen = Vec::new();
        for (address, path) in
            [(&http, "/version"), (&http, "/health"), (&metrics, "/health"), (&metrics, "/version")]
        {
            let answer = get(address, &ca, path)?;
            let (head, body) = answer.split_once("\r\n\r\n").context("an answer")?;
            seen.push(format!("{path} {} {}", head.lines().next().unwrap_or_default(), body.trim()));
        }
        ensure!(get(&metrics, &ca, "/metrics")?.contains("\netcd_server_has_leader 1"), "metrics");
        Ok(seen)
    };

    // Upstream may be a later patch release than the one that retcd reports.
    let responses =
        |program: Program| anyhow::Ok(check(&program)?.join("\n").replace(&program.release()?, "<version>"));
    let retcd = responses(subject())?;
    let etcd = responses(oracle())?;
    ensure!(retcd == etcd, "retcd {retcd:?}\netcd {etcd:?}");
    Ok(())
}

/// A member must respond to liveness probes while it waits for peers or downloads its data. Otherwise it would be
/// killed.
#[test]
fn monitoring_reaches_a_member_that_waits_for_others() -> anyhow::Result<()> {
    for program in [subject(), oracle()] {
        let dir = tempfile::tempdir()?;
        let mut member = Member::prepare(&program, &[], dir.path())?;
        let (metrics, missing) =
            (format!("127.0.0.1:{}", free_port()?), format!("http://127.0.0.1:{}", free_port()?));
        member.add_args(&["--listen-metrics-urls", &format!("http://{metrics}")]);
        let all = format!("m1=http://{},missing={missing}", member.peer_authority());
        member.add_args(&["--initial-cluster", &all]);
        member.spawn()?;
        eventually("it is asked for its metrics", || {
            let answer = http::request(&metrics, "GET", "/metrics", &[], "");
            Ok(answer.is_ok_and(|answer| {
                String::from_utf8_lossy(&answer.body).contains("\netcd_server_has_leader 0\n")
            }))
        })?;
        ensure!(
            http::request(&metrics, "GET", "/livez", &[], "")?.status == 200,
            "{}",
            program.path.display()
        );
    }
    Ok(())
}

//! Without TLS, a password goes only to the given endpoints. They may be a tunnel, which the advertised URLs would bypass.

use anyhow::{Context as _, ensure};
use interop::cluster::Cluster;
use interop::member::Member;
use interop::programs::subject_as;

use crate::backup::{assert_has, ctl, expect};

const PASSWORD: &str = "correct-horse";

/// A member counts the logins even while authentication is disabled.
fn logins(member: &Member) -> anyhow::Result<f64> {
    let page = interop::http::request(&member.authority(), "GET", "/metrics", &[], "")?.body;
    let page = String::from_utf8_lossy(&page);
    let counter = page
        .lines()
        .find(|line| line.starts_with("grpc_server_started_total{") && line.contains("\"Authenticate\""));
    Ok(counter.and_then(|line| line.rsplit(' ').next()).unwrap_or("0").parse()?)
}

#[test]
fn a_password_reaches_other_members_only_with_the_printed_command() -> anyhow::Result<()> {
    let program = subject_as("3.7");
    let cluster = Cluster::start(&[&program; 3], &[])?;
    let [given, other] = [&cluster.members[0], &cluster.members[1]];
    let run = |line: &str| ctl(given).run(&Vec::from_iter(line.split(' ')));

    for command in [
        "doctor --only=reach,members --for=100ms",
        "top --once --by=user",
        "quota list",
        "quota set a/ --max-keys=5",
        "member safe-to-stop n1",
        "member replace n1",
        "migration status",
    ] {
        let before = logins(other)?;
        let ran = run(&format!("--user=root:{PASSWORD} {command}"))?;
        assert_eq!(logins(other)?, before, "{command}");
        assert_has(&ran.stderr, "Not asked: n");
        ensure!(!ran.stderr.contains(PASSWORD) && !ran.stdout.contains("It is safe"), "{ran:?}");
        ensure!(!command.starts_with("doctor") || ran.code == 0, "{ran:?}");

        let (_, printed) = ran.stderr.split_once("unencrypted, run: etcdctl ").context("a command")?;
        let printed = printed.lines().next().unwrap_or_default();
        let repeated = run(&format!("{printed} --password={PASSWORD}"))?;
        ensure!(!repeated.stderr.contains("Not asked"), "{printed}: {repeated:?}");
        // `member replace` logs in only where a member refuses to answer without that.
        ensure!(logins(other)? > before || command.contains("replace"), "{printed}: {repeated:?}");
    }

    assert_has(&run("--auth-jwt-token=secret quota list")?.stderr, "--auth-jwt-token=TOKEN");
    let all = Vec::from_iter(cluster.members.iter().map(Member::client_url)).join(",");
    for line in ["quota list".to_owned(), format!("quota list --user=root:{PASSWORD} --endpoints={all}")] {
        ensure!(!expect(given, 0, &line)?.contains("Not asked"), "{line}");
    }
    Ok(())
}

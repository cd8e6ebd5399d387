//! `etcd preflight`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use anyhow::{Context, ensure};
use interop::member::Member;
use interop::programs::{etcd_version, oracle, retcd_binary, subject};
use interop::utl::Utl;
use server::config::table::SETTINGS;
use server::config::{Config, rollback};
use tls::ca::{Ca, Leaf};

use super::await_cluster_version;

fn expect(member: &Member, flags: &str, code: i32, text: &str) -> anyhow::Result<()> {
    let pid = member.pid().context("the member runs")?;
    let line =
        format!("preflight --pid {pid} --scratch-dir scratch --compat-version {} {flags}", etcd_version());
    let ran = Utl { program: retcd_binary("etcd") }
        .run(member.dir(), &line.split_whitespace().collect::<Vec<_>>())?;

    ensure!(
        ran.code == code && ran.stdout.contains(text) && !ran.stdout.contains("hunter2"),
        "{flags}: {ran:?}"
    );
    Ok(())
}

/// The preflight reads the cluster version from the database file, which etcd commits later, or for a defragmentation.
fn await_stored_cluster_version(member: &Member) -> anyhow::Result<()> {
    await_cluster_version(member)?;

    let ran = super::etcdctl(member, "defrag")?;
    ensure!(ran.code == 0, "{ran:?}");
    Ok(())
}

fn modification_times(path: &Path) -> anyhow::Result<BTreeMap<PathBuf, SystemTime>> {
    let mut times = BTreeMap::from([(path.to_owned(), path.metadata()?.modified()?)]);
    for entry in path.read_dir().into_iter().flatten() {
        times.extend(modification_times(&entry?.path())?);
    }
    Ok(times)
}

#[test]
fn faults_are_named_and_no_file_changes() -> anyhow::Result<()> {
    let mut member = Member::start(&oracle(), &[])?;
    await_stored_cluster_version(&member)?;
    member.stop()?;
    member.set_variables(&[("ETCD_ROOT_PW", "hunter2")]);
    member.run()?;
    member.pause()?;

    let generated = member.data_dir().join("fixtures/peer");
    std::fs::create_dir_all(&generated)?;
    ["cert.pem", "key.pem"].iter().try_for_each(|name| std::fs::write(generated.join(name), ""))?;
    let before = modification_times(&member.data_dir())?;

    let expired = Leaf { not_after: SystemTime::UNIX_EPOCH, ..Leaf::new("old", &["127.0.0.1"]) };
    let (cert, key) = Ca::new("ca")?.issue(&expired)?.write(member.dir(), "old")?;
    let https = format!("--listen-client-urls https://{}", member.authority());
    let taken = std::net::TcpListener::bind("127.0.0.1:0")?;
    let wrong_version = if etcd_version() == "3.7" { "3.6" } else { "3.7" };
    let dir = member.dir().display();

    expect(&member, "", 0, "ETCD_ROOT_PW")?;
    expect(&member, &format!("{https} --auto-tls --self-repair=off"), 0, "remove --self-repair")?;
    for (flags, blocker) in [
        (format!("--compat-version {wrong_version}"), &*format!("image for etcd v{}.", etcd_version())),
        (format!("--data-dir {dir}/typo"), "check --data-dir"),
        (format!("--wal-dir {dir}/typo"), "check --wal-dir"),
        (format!("--log-outputs {dir}/typo/log"), "cannot write to"),
        (format!("--log-outputs {dir}/log/below-a-file"), "cannot write to"),
        (
            "--listen-client-urls unix://s:1 --listen-client-http-urls unix://s:1".to_owned(),
            "cannot bind both",
        ),
        (format!("--log-outputs {dir}"), "is a directory"),
        (format!("--listen-metrics-urls unix://{dir}/{}", "x".repeat(200)), "cannot listen"),
        ("--peer-auto-tls".to_owned(), "data/fixtures/peer"),
        (format!("--socket-reuse-port --listen-metrics-urls http://{}", taken.local_addr()?), "is in use"),
        (format!("{https} --cert-file {cert} --key-file {key}"), "renew it"),
        ("--cipher-suites TLS_RSA_WITH_AES_128_CBC_SHA".to_owned(), "cipher suite"),
        ("--enable-v2".to_owned(), "v2 API"),
        ("--force-new-cluster".to_owned(), "remove the flag"),
    ] {
        expect(&member, &flags, 1, blocker)?;
    }
    expect(&member, "--scratch-dir data/member", 2, "must not be inside")?;

    ensure!(modification_times(&member.data_dir())? == before, "a file has changed");
    ensure!(member.dir().join("scratch").read_dir()?.next().is_none(), "scratch files remain");

    for record in ["member/quarantine", "member/lost-entries"].map(|name| member.data_dir().join(name)) {
        std::fs::write(&record, "")?;
        expect(&member, "", 1, "cannot be trusted")?;
        std::fs::remove_file(record)?;
    }

    member.kill()?;
    member.use_program(&subject());
    member.run()
}

#[test]
fn cautious_turns_off_every_action_that_has_a_switch() -> anyhow::Result<()> {
    let member = Member::start(&oracle(), &[])?;
    await_stored_cluster_version(&member)?;

    expect(&member, "--auth-token=", 0, "Does none of the above with --cautious=true")?;
    expect(&member, "--auth-token= --cautious", 0, "Unlike etcd, this member:\n  - Compares its data")?;
    expect(&member, "--cautious --self-repair=on", 0, "Off: --self-repair=off")?;
    expect(&member, "--cautious", 0, "remove --cautious")
}

#[test]
fn the_rollback_changes_exactly_the_flags_that_etcd_refuses() -> anyhow::Result<()> {
    let compat_version = etcd_version().parse().ok().context("a version")?;
    let help = Command::new(oracle().path).arg("--help").output()?;
    let help = String::from_utf8([help.stdout, help.stderr].concat())?;
    let is_accepted = |name: &str| -> anyhow::Result<bool> {
        if help.contains(&format!("  --{name} '")) {
            return Ok(true);
        }
        // The help omits some flags.
        let output = Command::new(oracle().path).args(["--version", &format!("--{name}")]).output()?;
        Ok(!String::from_utf8(output.stderr)?.contains("flag provided but not defined"))
    };

    let current = SETTINGS.iter().filter(|setting| setting.is_flag()).map(|setting| setting.name);
    for name in current.chain([
        "experimental-initial-corrupt-check",
        "experimental-memory-mlock",
        "enable-v2",
        "log-output",
    ]) {
        let config = Config {
            compat_version,
            given: [name.to_owned()].into(),
            given_as_flags: [name].into(),
            ..Config::default()
        };
        let changes = rollback::changes(&config);
        ensure!(changes.is_empty() == is_accepted(name)?, "--{name}: {changes:?}");

        for (_, replacement) in changes.iter().filter_map(|change| change.text.split_once(" with --")) {
            ensure!(is_accepted(replacement)?, "{changes:?}");
        }
    }
    Ok(())
}

#[test]
fn the_rollback_names_exactly_the_file_values_that_etcd_refuses() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("etcd.yml").display().to_string();
    let release = etcd_version().parse().ok().context("a version")?;

    for line in [
        "grpc-keepalive-interval: 10m",
        "grpc-keepalive-interval: 600000000000",
        "max-wals: '7'",
        "max-wals: 7",
        "pre-vote: 'true'",
        "pre-vote: yes",
        "auto-compaction-retention: 1\nauto-compaction-mode: periodic",
        "auto-compaction-retention: '1'\nauto-compaction-mode: periodic",
        "log-outputs: stderr",
        "log-outputs: [stderr]",
        "host-whitelist: [a, b]",
        "scrub-interval: 10m",
    ] {
        std::fs::write(&file, line)?;
        let changes =
            rollback::current_changes(&Config { config_file: file.clone(), ..Config::default() }, release);

        // The invalid timeout ends etcd once it has decoded the file.
        std::fs::write(&file, format!("{line}\nelection-timeout: 1"))?;
        let output = Command::new(oracle().path).args(["--config-file", &file]).output()?;
        let is_refused = String::from_utf8(output.stderr)?.contains("cannot unmarshal");
        ensure!(changes.is_empty() != is_refused, "{line}: {changes:?}");
    }
    Ok(())
}

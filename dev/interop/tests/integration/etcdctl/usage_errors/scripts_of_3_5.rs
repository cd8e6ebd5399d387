//! Command lines from installers, runbooks and cron jobs that were written for etcd 3.5.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use anyhow::{Context as _, ensure};
use interop::cluster::{Cluster, eventually};
use interop::ctl::Ctl;
use interop::member::{Member, free_port};
use interop::programs::{retcd_binary, subject_as, upstream, upstream_binary};
use interop::utl::Utl;
use rustix::process::{Pid, Signal, kill_process};

use super::tool;

fn run(member: &Member, args: &[&str]) -> anyhow::Result<String> {
    tool(member.client_url()).run(args)?.success()
}

fn offline(program: &Path, dir: &Path, line: &str) -> anyhow::Result<interop::utl::Ran> {
    let variables =
        [("ETCDCTL_WRITE_OUT", "json"), ("ETCDCTL_USER", "root"), ("ETCDCTL_DATA_DIR", "/nowhere")];
    Utl { program: program.to_owned() }.run_with(dir, &line.split(' ').collect::<Vec<_>>(), &variables)
}

/// Redraws a table as etcdctl 3.5 does (difference D54).
fn with_ascii_borders(text: &str) -> String {
    text.replace('─', "-").replace('│', "|").replace(['┌', '┬', '┐', '├', '┼', '┤', '└', '┴', '┘'], "+")
}

#[test]
fn commands_on_files_work_as_in_3_5() -> anyhow::Result<()> {
    let mut member = Member::start(&subject_as("3.5"), &[])?;
    let dir = member.dir().to_owned();
    run(&member, &["put", "kept", "yes"])?;
    run(&member, &["snapshot", "save", &dir.join("s.db").display().to_string()])?;
    member.stop()?;
    for line in [
        "snapshot status s.db --cacert /nowhere --endpoints https://127.0.0.1:1",
        "snapshot status s.db -w json",
        "snapshot status s.db -w fields",
        "--write-out=table snapshot status s.db",
        "snapshot status s.db -w protobuf",
        "snapshot status missing.db",
        "snapshot status",
        "snapshot restore",
        "snapshot restore s.db --data-dir data",
        "snapshot restore s.db --name other",
        "snapshot restore s.db --bump-revision 5",
        "defrag --data-dir data",
    ] {
        let (etcd, retcd) = (
            offline(&upstream_binary("3.5", "etcdctl"), &dir, line)?,
            offline(&retcd_binary("etcdctl"), &dir, line)?,
        );
        assert_eq!(
            (retcd.code, &with_ascii_borders(&retcd.stdout), retcd.messages()),
            (etcd.code, &etcd.stdout, etcd.messages()),
            "{line}"
        );
        ensure!(retcd.stderr.starts_with("Deprecated: Use `etcdutl "), "{line}: {retcd:?}");
    }

    let mut gzip =
        flate2::write::GzEncoder::new(File::create(dir.join("s.gz"))?, flate2::Compression::fast());
    gzip.write_all(&std::fs::read(dir.join("s.db"))?)?;
    gzip.finish()?;
    let status = |file| {
        offline(&retcd_binary("etcdctl"), &dir, &format!("snapshot status {file}")).map(|ran| ran.stdout)
    };
    assert_eq!(status("s.gz")?, status("s.db")?);

    // The server log is on a full disk too.
    member.empty()?;
    let peer = format!("http://{}", member.peer_authority());
    let restored = Command::new(retcd_binary("etcdctl"))
        .args(["snapshot", "restore", "s.gz", "--name=m1", "--data-dir=data", "--cert=/nowhere"])
        .args([format!("--initial-cluster=m1={peer}"), format!("--initial-advertise-peer-urls={peer}")])
        .current_dir(&dir)
        .stderr(File::options().write(true).open("/dev/full")?)
        .status()?;
    ensure!(restored.success(), "{restored}");
    member.run()?;
    assert_eq!(run(&member, &["get", "kept", "--print-value-only"])?, "yes\n");
    Ok(())
}

#[test]
fn the_v2_backup_of_a_busy_member_has_every_acknowledged_write() -> anyhow::Result<()> {
    let (retcd, etcd) = (subject_as("3.5"), upstream("3.5"));
    for (source, program, target, flags) in
        [(&retcd, "etcdctl", &etcd, &["--force-new-cluster"][..]), (&etcd, "etcdutl", &retcd, &[])]
    {
        let member = Member::start(source, &["--snapshot-count=5"])?;
        let mut copy = Member::prepare(target, flags, &member.dir().join("copy"))?;
        let (is_done, written) = (AtomicBool::new(false), AtomicUsize::new(0));
        let acknowledged = std::thread::scope(|scope| {
            scope.spawn(|| {
                let put =
                    |number: usize| run(&member, &["put", &format!("k{number:06}"), &"v".repeat(60_000)]);
                while !is_done.load(Ordering::SeqCst) && put(written.load(Ordering::SeqCst)).is_ok() {
                    written.fetch_add(1, Ordering::SeqCst);
                }
            });
            let backed_up =
                eventually("writes", || Ok(written.load(Ordering::SeqCst) >= 12)).and_then(|()| {
                    let acknowledged = written.load(Ordering::SeqCst);
                    let args = ["backup", "--data-dir", "data", "--backup-dir", "copy/data"];
                    let ran = Utl { program: retcd_binary(program) }.run_with(
                        member.dir(),
                        &args,
                        &[("ETCDCTL_API", "2")],
                    )?;
                    ensure!(ran.code == 0, "{ran:?}");
                    Ok(acknowledged)
                });
            is_done.store(true, Ordering::SeqCst);
            backed_up
        })?;
        copy.run()?;
        let keys = run(&copy, &["get", "k", "--prefix", "--keys-only"])?;
        let keys: Vec<_> = keys.split_whitespace().collect();
        ensure!(keys.len() >= acknowledged, "{} of {acknowledged}", keys.len());
        assert_eq!(keys.last().copied(), Some(&format!("k{:06}", keys.len() - 1)[..]));
    }
    Ok(())
}

#[test]
fn a_peer_url_or_a_bare_port_leads_to_that_member() -> anyhow::Result<()> {
    let program = subject_as("3.5");
    let cluster = Cluster::start(&[&program, &program], &[])?;
    let id = |endpoint: String| -> anyhow::Result<String> {
        let status = tool(endpoint).run(&["endpoint", "status"])?.success()?;
        Ok(status.split(", ").nth(1).context("a member ID")?.to_owned())
    };
    for member in &cluster.members {
        let (client, peer) = (member.authority(), member.peer_authority());
        for endpoint in [
            format!("http://{peer}"),
            peer.replace("127.0.0.1", "localhost"),
            client.replace("127.0.0.1", ""),
            client.replace("127.0.0.1", "http://"),
        ] {
            assert_eq!(id(endpoint.clone())?, id(member.client_url())?, "{endpoint}");
        }
    }
    let peer = format!("http://{}", cluster.members[0].peer_authority());
    let ran = tool(peer.clone()).run(&["member", "list"])?;
    ensure!(ran.stdout.lines().count() == 2 && ran.stderr.contains("is a peer URL"), "{ran:?}");
    let ran = Ctl { program: upstream_binary("3.5", "etcdctl"), endpoint: peer }.run(&[
        "get",
        "k",
        "--command-timeout=500ms",
    ])?;
    ensure!(ran.code != 0, "the peer port serves clients: {ran:?}");
    Ok(())
}

#[test]
fn an_encrypted_peer_url_never_leads_to_plain_text() -> anyhow::Result<()> {
    for is_client_encrypted in [true, false] {
        let dir = tempfile::tempdir()?;
        let mut member = Member::prepare(&subject_as("3.5"), &["--auto-tls", "--peer-auto-tls"], dir.path())?;
        let (peer, secure) =
            (format!("https://{}", member.peer_authority()), format!("https://127.0.0.1:{}", free_port()?));
        member.add_args(&["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        member.add_args(&["--initial-cluster", &format!("m1={peer}")]);
        if is_client_encrypted {
            let both = format!("{},{secure}", member.client_url());
            member.add_args(&["--listen-client-urls", &both, "--advertise-client-urls", &both]);
        }
        member.run()?;
        let expected = if is_client_encrypted { &secure } else { "does not use TLS" };
        eventually(expected, || {
            let ran = tool(peer.clone()).run(&[
                "get",
                "k",
                "--insecure-skip-tls-verify",
                "--command-timeout=1s",
            ])?;
            ensure!(is_client_encrypted || ran.code == 1, "{ran:?}");
            Ok(ran.stderr.contains(expected) && (ran.code == 0) == is_client_encrypted)
        })?;
    }
    Ok(())
}

#[test]
fn signals_and_closed_pipes_are_handled_as_in_go() -> anyhow::Result<()> {
    let member = Member::start(&subject_as("3.7"), &[])?;
    run(&member, &["put", "k", "v"])?;
    for program in [upstream_binary("3.5", "etcdctl"), retcd_binary("etcdctl")] {
        let mut watch = Command::new(&program)
            .args(["--endpoints", &member.client_url(), "watch", "k", "--rev=1"])
            .stdout(Stdio::piped())
            .spawn()?;
        let mut output = BufReader::new(watch.stdout.take().context("a pipe")?);
        output.read_line(&mut String::new())?;
        for signal in [Signal::USR1, Signal::USR2, Signal::ALARM] {
            kill_process(Pid::from_child(&watch), signal)?;
        }
        drop(output);
        run(&member, &["put", "k", "v"])?;
        assert_eq!(watch.wait()?.signal(), Some(Signal::PIPE.as_raw()), "{}", program.display());
    }
    let ran = tool(member.client_url()).run(&["lock", "l", "--", "sh", "-c", "kill -USR1 $$"])?;
    ensure!(ran.code == 255, "the command inherited an ignored signal: {ran:?}");
    Ok(())
}

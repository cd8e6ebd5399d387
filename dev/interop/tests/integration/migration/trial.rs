//! `etcdctl trial` and `etcdutl trial`.

use anyhow::ensure;
use interop::member::Member;
use interop::programs::{oracle, retcd_binary, subject};
use interop::utl::Utl;

use super::{alter, await_cluster_version, etcdctl, revision};

#[test]
fn a_running_member_is_followed() -> anyhow::Result<()> {
    let member = Member::start(&oracle(), &[])?;
    let other = Member::start(&subject(), &[])?;
    let (scratch, wal) = (member.dir().join("scratch"), member.data_dir().join("member/wal"));
    let command = format!(
        "trial --for 0s --keep-free 0 --scratch-dir {} --source-wal-dir {}",
        scratch.display(),
        wal.display()
    );

    for (endpoint, flags, reason) in [
        (&member, "", "no key was written"),
        (&member, "--keep-free 1000TiB", "not enough scratch space"),
        (&other, "", "another cluster"),
        (
            &other,
            &format!("--source-wal-dir {}/member/wal", other.data_dir().display()),
            "already runs retcd",
        ),
    ] {
        let ran = etcdctl(endpoint, &format!("{command} {flags}"))?;
        ensure!(ran.code == 2 && ran.stdout.contains(reason), "{}{}", ran.stdout, ran.stderr);
    }

    let args: Vec<_> = format!("{command} --for 2s").split_whitespace().map(str::to_owned).collect();
    let on_terminal = interop::ctl::Ctl { program: retcd_binary("etcdctl"), endpoint: member.client_url() };
    let (_, screen) = interop::terminal::run_typed(&on_terminal, &args, &[])?;
    ensure!(screen.contains("s left, replayed 0 revisions"), "{screen:?}");

    let ran = std::thread::scope(|scope| {
        let trial = scope.spawn(|| etcdctl(&member, &format!("{command} --min-revisions 3 -w json")));
        while !trial.is_finished() {
            etcdctl(&member, "put key secret")?;
        }
        trial.join().expect("the thread does not panic")
    })?;
    ensure!(ran.code == 0, "{}{}", ran.stdout, ran.stderr);

    let report: serde_json::Value = serde_json::from_str(&ran.stdout)?;
    ensure!(report["verdict"] == "identical" && report["requests"]["Put"] == report["revisions"], "{report}");
    ensure!(scratch.read_dir()?.next().is_none(), "scratch files remain");
    Ok(())
}

#[test]
fn copied_files_are_compared_record_by_record() -> anyhow::Result<()> {
    let mut member = Member::start(&oracle(), &["--bcrypt-cost=4"])?;
    let dir = member.dir().to_owned();
    let run = |line: &str| etcdctl(&member, line)?.success();
    await_cluster_version(&member)?;

    run(&format!("snapshot save {}/first.db", dir.display()))?;
    for line in [
        "put key secret-value",
        "put old x",
        "del old",
        "lease grant 100000",
        "user add ann:secret",
        "role add readers",
        "role grant-permission readers read /readable",
        "user grant-role ann readers",
    ] {
        run(line)?;
    }
    run(&format!("compaction {}", revision(&member)?))?;
    run(&format!("snapshot save {}/second.db", dir.display()))?;
    member.stop()?;

    let check = |files: &str, code, text: &str| {
        let line = format!("trial --source-wal-dir data/member/wal --scratch-dir . --keep-free 0 {files}");
        let ran = Utl { program: retcd_binary("etcdutl") }.run(&dir, &line.split(' ').collect::<Vec<_>>())?;
        ensure!(
            ran.code == code && format!("{}{}", ran.stdout, ran.stderr).contains(text),
            "{text}: {ran:?}"
        );
        ensure!(!ran.stdout.contains("secret"), "{ran:?}");
        Ok(())
    };
    check("first.db second.db", 0, "over 3 revisions")?;
    check("second.db first.db", 2, "swap the arguments")?;
    check("first.db second.db --scratch-dir data/new", 2, "must not be inside")?;

    let encoded_ttl = &[0x10, 0xa0, 0x8d, 0x06][..];
    for (pattern, name) in [
        (&b"secret-value"[..], "key \"key\" at revision 2"),
        (encoded_ttl, "lease "),
        (b"/readable", "role \"readers\""),
    ] {
        alter(&dir.join("second.db"), &dir.join("altered.db"), pattern)?;
        check("first.db altered.db --skip-hash-check", 1, &format!("Different: {name}"))?;
    }
    check("first.db altered.db", 2, "checksum")
}

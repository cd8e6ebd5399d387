//! Tests `etcdctl top` against real members: five typical causes of load, the counts, a mixed cluster, authentication,
//! and the live table in a terminal.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::process::Command;
use std::sync::{Arc, Mutex};

use anyhow::{Context, ensure};
use client::internal::Watcher;
use client::{Client, Options, Txn};
use futures_util::future::try_join_all;
use interop::cluster::{Cluster, eventually};
use interop::ctl::Ctl;
use interop::member::Member;
use interop::programs::{oracle, retcd_binary, subject};
use interop::{block_on, http};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use rustix::fs::{Mode, OFlags, open};
use rustix::process::{Pid, Signal, kill_process};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::tcgetattr;
use serde_json::Value;

fn etcdctl(member: &Member) -> Ctl {
    Ctl { program: retcd_binary("etcdctl"), endpoint: member.client_url() }
}

/// Returns a report without warnings. On a loaded machine, a member may be too busy to count its watches.
fn top(ctl: &Ctl, args: &[&str]) -> anyhow::Result<Value> {
    let args = [&["top", "--once", "-w", "json", "--command-timeout=60s"], args].concat();
    let mut report = Value::Null;
    let complete = eventually("a report has no warnings", || {
        report = serde_json::from_str(&ctl.run(&args)?.success()?)?;
        Ok(report["warnings"].as_array().is_some_and(Vec::is_empty))
    });
    complete.with_context(|| format!("last report: {report}"))?;
    Ok(report)
}

/// Returns the report of everything since the member started.
fn totals(ctl: &Ctl, args: &[&str]) -> anyhow::Result<Value> {
    top(ctl, &[&["--window=5m"], args].concat())
}

fn row<'a>(report: &'a Value, name: &str) -> anyhow::Result<&'a Value> {
    let mut rows = report["rows"].as_array().into_iter().flatten();
    rows.find(|row| row["name"] == name).with_context(|| format!("no row {name} in {report}"))
}

/// Converts the rates of a single member's row back to counts.
fn counts<const N: usize>(report: &Value, name: &str, columns: [&str; N]) -> anyhow::Result<[u64; N]> {
    let (row, seconds) = (row(report, name)?, report["seconds"].as_f64().context("no window")?);
    let rate = |column| row[format!("{column}_per_second")].as_f64().unwrap_or(f64::NAN);
    Ok(columns.map(|column| (rate(column) * seconds).round() as u64))
}

async fn connect(member: &Member) -> anyhow::Result<Client> {
    Ok(Client::connect(Options::new([member.client_url()])).await?)
}

/// Writes `count` keys with values of `bytes` bytes, a hundred per transaction.
async fn fill(client: &Client, prefix: &str, count: usize, bytes: usize) -> anyhow::Result<()> {
    for first in (0..count).step_by(100) {
        let put =
            |number| Request::RequestPut(client::Op::put(format!("{prefix}{number}"), vec![b'v'; bytes]));
        client.kv().txn((first..first + 100).map(put).fold(Txn::new(), Txn::and_then)).await?;
    }
    Ok(())
}

/// Runs `etcdctl top` with its default order and window until its first row is `cause` and `column` is not zero there.
/// Meanwhile, repeats `round` and ten reads of an unrelated key. The proportion between them is thus the same however
/// slow the machine is.
async fn first_row_becomes(
    member: &Member,
    cause: &'static str,
    column: &'static str,
    mut round: impl AsyncFnMut() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let (client, ctl) = (connect(member).await?, etcdctl(member));
    let asking = tokio::task::spawn_blocking(move || {
        eventually(&format!("{cause} is first"), || {
            let report = top(&ctl, &[])?;
            let first = &report["rows"][0];
            Ok(first["name"] == cause && first[column] != 0.0 && row(&report, "/registry/leases/").is_ok())
        })
    });
    while !asking.is_finished() {
        round().await?;
        try_join_all((0..10).map(|_| client.kv().get("/registry/leases/kube-system/scheduler"))).await?;
        // Limit the rate, so that the test leaves CPU time to others.
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    }
    asking.await?
}

#[test]
fn many_small_puts_are_first() -> anyhow::Result<()> {
    let member = Member::start(&subject(), &[])?;
    block_on(async {
        let client = connect(&member).await?;
        // Each object has a namespace of its own, so there are more prefixes than rows.
        let mut numbers = 0..;
        let key = |number: u32| format!("/registry/example.com/reports/ns-{number}/report");
        first_row_becomes(&member, "/registry/example.com/reports/", "writes_per_second", async || {
            try_join_all(numbers.by_ref().take(200).map(|number| client.kv().put(key(number), "v"))).await?;
            Ok(())
        })
        .await
    })
}

#[test]
fn few_large_puts_are_first() -> anyhow::Result<()> {
    let member = Member::start(&subject(), &[])?;
    block_on(async {
        let client = connect(&member).await?;
        first_row_becomes(&member, "/registry/configmaps/", "bytes_in_per_second", async || {
            Ok(client.kv().put("/registry/configmaps/dev/large", vec![b'v'; 500_000]).await.map(drop)?)
        })
        .await
    })
}

#[test]
fn large_lists_are_first() -> anyhow::Result<()> {
    let member = Member::start(&subject(), &[])?;
    block_on(async {
        let client = connect(&member).await?;
        fill(&client, "/registry/pods/dev/", 2_000, 100).await?;
        let (key, range_end) = client::internal::with_prefix("/registry/pods/");
        let list = pb::RangeRequest { key, range_end, ..Default::default() };
        first_row_becomes(&member, "/registry/pods/", "bytes_out_per_second", async || {
            Ok(client.call(list.clone()).await.map(drop)?)
        })
        .await
    })
}

#[test]
fn watch_fan_out_is_first() -> anyhow::Result<()> {
    let member = Member::start(&subject(), &[])?;
    block_on(async {
        let client = connect(&member).await?;
        let (key, range_end) = client::internal::with_prefix("/config/");
        let request = pb::WatchCreateRequest { key, range_end, start_revision: 1, ..Default::default() };
        let watcher: Watcher = client.watcher(false);
        let mut watches: Vec<_> = (0..200).map(|_| watcher.watch(request.clone())).collect();
        let mut changes = 0;
        first_row_becomes(&member, "/config/", "events_per_second", async || {
            changes += 1;
            match changes % 2 {
                1 => drop(client.kv().put("/config/flag", "on").await?),
                _ => drop(client.call(client::Op::delete("/config/flag")).await?),
            }
            for watch in &mut watches {
                while watch.next().await.context("the watch ended")??.events.is_empty() {}
            }
            Ok(())
        })
        .await?;
        let ctl = etcdctl(&member);
        for (by, name) in [("prefix", "/config/"), ("client", "127.0.0.1")] {
            let ctl = ctl.clone();
            let report = tokio::task::spawn_blocking(move || totals(&ctl, &["--by", by])).await??;
            ensure!(row(&report, name)?["watches"] == 200, "{report}");
            ensure!(counts(&report, name, ["events"])? == [200 * changes], "{changes} changes: {report}");
        }
        Ok(())
    })
}

#[test]
fn an_idle_prefix_that_takes_the_space_is_first() -> anyhow::Result<()> {
    let mut member = Member::start(&subject(), &["--quota-backend-bytes=33554432"])?;
    block_on(async { fill(&connect(&member).await?, "/tenant-a/workflows/ci/", 1_000, 5_000).await })?;
    // After a restart, the writes are no longer in any window.
    member.stop()?;
    member.run()?;
    block_on(first_row_becomes(&member, "/tenant-a/workflows/", "weight_percent", async || Ok(())))
}

#[test]
fn every_request_and_every_key_is_counted() -> anyhow::Result<()> {
    let member = Member::start(&subject(), &[])?;
    let odd = [&b"/odd\x1b[2J\n\xff/"[..], &[b'x'; 100_000]].concat();
    block_on(async {
        let client = connect(&member).await?;
        fill(&client, "/app/a/x/", 300, 1_000).await?;
        client.kv().put("/app/a/x/0", vec![b'v'; 1_000]).await?;
        let (key, range_end) = client::internal::with_prefix("/app/a/x/");
        client.call(pb::RangeRequest { key, range_end, limit: 200, ..Default::default() }).await?;
        client.call(client::Op::delete("/app/a/x/1")).await?;
        client.kv().put(odd, "").await?;
        anyhow::Ok(())
    })?;
    // The key is `/app/a/y/1`.
    let body = r#"{"key":"L2FwcC9hL3kvMQ=="}"#;
    ensure!(http::request(&member.authority(), "POST", "/v3/kv/put", &[], body)?.status == 200);

    let ctl = etcdctl(&member);
    let report = totals(&ctl, &[])?;
    let [requests, writes, visited, received, sent] =
        counts(&report, "/app/a/", ["requests", "writes", "keys_visited", "bytes_in", "bytes_out"])?;
    ensure!([requests, writes, visited] == [7, 6, 503], "{report}");
    ensure!((301_000..310_000).contains(&received) && (200_000..210_000).contains(&sent), "{report}");
    let app = row(&report, "/app/a/")?;
    let bytes = |column: &str| app[column].as_u64().unwrap_or(0);
    ensure!(app["live_keys"] == 300 && (299_000..310_000).contains(&bytes("live_bytes")), "{report}");
    ensure!((2_000..2_100).contains(&bytes("history_bytes")), "{report}");

    ensure!(counts(&totals(&ctl, &["--by=namespace"])?, "/app/a/y/", ["writes"])? == [1]);
    let calls = totals(&ctl, &["--by=call"])?;
    ensure!(counts(&calls, "KV.Put", ["requests"])? == [3] && row(&calls, "Top.Traffic").is_err(), "{calls}");

    // Without a terminal, the table is printed once.
    let text = ctl.run(&["top", "--sort=bytes", "--command-timeout=60s"])?.success()?;
    let names: Vec<_> = text.lines().skip(3).filter_map(|line| line.split(' ').next()).collect();
    ensure!(names.starts_with(&["PREFIX", "/app/a/", r"/odd\x1b[2J\n\xff/"]), "{text}");
    for wrong in
        [&["--by=pod"][..], &["--by=user", "--sort=bytes"], &["--window=1h"], &["--limit=-1"], &["/app"]]
    {
        ensure!(ctl.run(&[&["top"], wrong].concat())?.code == 128, "{wrong:?}");
    }
    Ok(())
}

#[test]
fn traffic_is_summed_and_members_that_cannot_report_are_named() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&subject(), &subject(), &oracle()], &["--election-timeout", "3000"])?;
    block_on(async {
        let mut watches = Vec::new();
        for member in &cluster.members {
            let client = connect(member).await?;
            client.kv().put("/shared/key", "v").await?;
            let request =
                pb::WatchCreateRequest { key: "/shared/key".into(), start_revision: 1, ..Default::default() };
            let mut watch = client.watch(request);
            watch.next().await.context("the watch ended")??;
            watches.push(watch);
        }
        // The only endpoint is the etcd member, whose member list leads to the others.
        let ctl = etcdctl(&cluster.members[2]);
        let report = tokio::task::spawn_blocking(move || totals(&ctl, &[])).await??;
        let shared = row(&report, "/shared/")?;
        ensure!(shared["watches"] == 2 && shared["live_keys"] == 1, "{report}");
        ensure!(report["members"].as_array().map(Vec::len) == Some(2), "{report}");
        ensure!(
            report["missing"][0]["reason"].as_str().is_some_and(|text| text.contains("runs etcd")),
            "{report}"
        );
        anyhow::Ok(())
    })?;
    // A member reports without a quorum, and is counted once although it is given twice.
    cluster.members[1].kill()?;
    cluster.members[2].kill()?;
    let [alive, dead] = [0, 1].map(|number| cluster.members[number].client_url());
    let ctl = Ctl { endpoint: format!("{dead},{alive},{alive}"), ..etcdctl(&cluster.members[0]) };
    let report = totals(&ctl, &[])?;
    ensure!(counts(&report, "/shared/", ["writes"])? == [1], "{report}");
    ensure!(report["missing"].to_string().matches("cannot connect to").count() == 2, "{report}");
    let none = etcdctl(&cluster.members[1]).run(&["top"])?;
    ensure!(none.code == 1 && none.stderr.contains("no member can report"), "{none:?}");
    Ok(())
}

#[test]
fn only_root_may_look_and_sees_the_users() -> anyhow::Result<()> {
    let mut member = Member::start(&subject(), &["--bcrypt-cost=4"])?;
    let ctl = etcdctl(&member);
    for command in [
        "user add root:secret",
        "user add alice:secret",
        "role add app",
        "role grant-permission app --prefix readwrite /app/",
        "user grant-role alice app",
        "auth enable",
        "--user=alice:secret put /app/a v",
        "--user=alice:secret get /app/a",
    ] {
        ctl.run(&command.split(' ').chain(["--command-timeout=60s"]).collect::<Vec<_>>())?.success()?;
    }
    let report = totals(&ctl, &["--by=user", "--user=root:secret"])?;
    // Each command logs in first, which counts as a write.
    ensure!(counts(&report, "alice", ["requests", "writes"])? == [4, 3], "{report}");
    for (user, error) in
        [("--user=alice:secret", "permission denied: top needs"), ("--user=", "user name is empty")]
    {
        let ran = ctl.run(&["top", user, "--command-timeout=60s"])?;
        ensure!(ran.code == 1 && ran.stdout.is_empty() && ran.stderr.contains(error), "{ran:?}");
    }
    let space = interop::cluster::ask::<proto::retcdpb::TopSpaceResponse>(
        &member,
        "/retcdpb.Top/Space",
        &proto::retcdpb::TopSpaceRequest::default(),
    );
    ensure!(space.is_err_and(|error| format!("{error:#}").contains("user name is empty")));
    // A login does not wait for a member that is down.
    member.kill()?;
    let down = ctl.run(&["top", "--user=root:secret", "--command-timeout=60s"])?;
    ensure!(down.code == 1 && down.stderr.contains("cannot connect to"), "{down:?}");
    Ok(())
}

#[test]
fn the_live_table_reacts_to_keys_and_restores_the_terminal() -> anyhow::Result<()> {
    let member = Member::start(&subject(), &[])?;
    block_on(async { anyhow::Ok(connect(&member).await?.kv().put("/live\x07/key", "v").await?) })?;
    for ending in [Some("q"), Some("\x03"), None] {
        let mut terminal =
            File::from(openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)?);
        grantpt(&terminal)?;
        unlockpt(&terminal)?;
        let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
        let device = File::from(open(ptsname(&terminal, Vec::new())?, flags, Mode::empty())?);
        let modes = tcgetattr(&device)?.local_modes;
        let mut child = Command::new(retcd_binary("etcdctl"))
            .env_clear()
            .args(["--endpoints", &member.client_url(), "--command-timeout=60s", "top"])
            .stdin(device.try_clone()?)
            .stdout(device.try_clone()?)
            .spawn()?;
        let shown = Arc::new(Mutex::new(String::new()));
        let (mut screen, output) = (terminal.try_clone()?, shown.clone());
        std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(length @ 1..) = screen.read(&mut buffer) {
                output.lock().unwrap().push_str(&String::from_utf8_lossy(&buffer[..length]));
            }
        });
        let shows = |text: &str| {
            eventually(&format!("{text:?} is shown"), || Ok(shown.lock().unwrap().contains(text)))
        };
        let mut interact = || {
            shows(r"/live\a/")?;
            terminal.write_all(b"c")?;
            shows("CALL")?;
            match ending {
                Some(key) => terminal.write_all(key.as_bytes())?,
                None => kill_process(Pid::from_child(&child), Signal::TERM)?,
            }
            shows("\x1b[?25h\x1b[?1049l")
        };
        let outcome = interact();
        if outcome.is_err() {
            child.kill()?;
        }
        let status = child.wait()?;
        outcome?;
        ensure!(status.success() == ending.is_some(), "{ending:?}: {status}");
        ensure!(tcgetattr(&device)?.local_modes == modes && !shown.lock().unwrap().contains('\x07'));
    }
    Ok(())
}

#[test]
fn a_row_shows_the_writes_that_a_write_rate_refused() -> anyhow::Result<()> {
    let member = Member::start(&subject(), &[])?;
    let ctl = etcdctl(&member);
    ctl.run(&["quota", "set", "/app/", "--write-rate=1kB"])?.success()?;
    let put = || interop::cluster::write_key(&member, "/app/a/1", vec![b'v'; 900_000]).is_ok();
    ensure!([put(), put(), put(), put()] == [true, true, true, false]);

    let report = totals(&ctl, &["--filter=/app/"])?;
    ensure!(counts(&report, "/app/a/", ["writes", "errors"])? == [4, 1], "{report}");
    ensure!(row(&report, "/app/a/")?["quota_percent"].is_null(), "{report}");
    Ok(())
}

#[test]
fn a_row_shows_its_refused_writes_and_its_quota() -> anyhow::Result<()> {
    let member = Member::start(&subject(), &[])?;
    let ctl = etcdctl(&member);
    let put = |key: &str| {
        let request = bench::heavy::put(key.to_owned(), 1);
        interop::cluster::ask::<proto::etcdserverpb::PutResponse>(&member, "/etcdserverpb.KV/Put", &request)
    };
    ctl.run(&["quota", "set", "/app/", "--max-keys=1"])?.success()?;
    put("/other/a/1")?;
    put("/app/a/1")?;
    ensure!(put("/app/a/2").is_err() && put("/app/a/3").is_err());

    let report = totals(&ctl, &["--filter=/app/"])?;
    ensure!(counts(&report, "/app/a/", ["writes", "errors"])? == [3, 2], "{report}");
    ensure!(
        row(&report, "/app/a/")?["quota_percent"] == 100.0 && row(&report, "/other/a/").is_err(),
        "{report}"
    );
    Ok(())
}

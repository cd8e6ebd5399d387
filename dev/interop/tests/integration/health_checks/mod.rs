//! Tests the verdicts that the doctor, the console, `migration status` and `member safe-to-stop` share.

mod faults;
mod learners;
mod member;
mod next_start;
mod replaced_files;
mod seeded;

use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use console::{Console, Settings};
use doctor::gather::Access;
use interop::cluster::{Cluster, eventually};
use interop::ctl::{Ctl, Ran};
use interop::member::Member;
use interop::programs::{oracle, retcd_binary, subject};
use serde_json::Value;
use web::{Caller, Page};

use faults::{Case, Fault};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

fn etcdctl(endpoints: &str, line: &str) -> anyhow::Result<Ran> {
    Ctl { program: retcd_binary("etcdctl"), endpoint: endpoints.to_owned() }
        .run(&line.split(' ').collect::<Vec<_>>())
}

fn json(endpoints: &str, line: &str) -> anyhow::Result<Value> {
    let ran = etcdctl(endpoints, &format!("{line} -w json"))?;
    let answer: Value = serde_json::from_str(&ran.stdout).with_context(|| format!("{ran:?}"))?;

    ensure!(answer["safe"].as_bool().is_none_or(|is_safe| is_safe == (ran.code == 0)), "{ran:?}");
    Ok(answer)
}

/// Asks until the answer is the expected one.
fn await_answer(
    ask: impl Fn() -> anyhow::Result<Value>,
    holds: impl Fn(&Value) -> bool,
) -> anyhow::Result<()> {
    let mut last = None;
    eventually("the answer is as expected", || Ok(holds(last.insert(ask()?))))
        .with_context(|| last.unwrap_or_default())
}

fn put(member: &Member, key: &str, value: &[u8]) -> anyhow::Result<()> {
    interop::block_on(async {
        let client = client::Client::connect(client::Options::new([member.client_url()])).await?;
        // A write over a delayed link takes several seconds.
        client.with_timeout(4 * REQUEST_TIMEOUT).kv().put(key, value).await?;
        Ok(())
    })
}

fn access(endpoints: &str) -> Access {
    Access {
        options: client::Options::new(endpoints.split(',')),
        tls: Default::default(),
        patience: REQUEST_TIMEOUT,
    }
}

fn overview(endpoints: &str) -> anyhow::Result<Value> {
    let console = Console::new(Settings {
        access: access(endpoints),
        patience: REQUEST_TIMEOUT,
        read_only: true,
        asks_who: false,
        command: Vec::new(),
        advise: |_| None,
    });
    let caller = Caller { visitor: 1, tab: "a".to_owned() };
    interop::block_on(Box::pin(console.call(&caller, "overview", Value::Null)))
        .map_err(|refusal| anyhow!("{refusal:?}"))
}

#[test]
fn healthy_clusters_get_no_warning_and_are_safe_to_stop() -> anyhow::Result<()> {
    let (retcd, etcd) = (subject(), oracle());
    for programs in [[&retcd; 3], [&etcd; 3], [&etcd, &retcd, &etcd]] {
        let cluster = Cluster::start(&programs, &[])?;
        let url = &cluster.members[0].client_url();

        // A busy test machine can trigger the skipped checks.
        let doctor = "doctor --for=100ms --skip=disk,late-heartbeats,slow-calls,leader-changes";
        await_answer(|| json(url, doctor), |report| report["well"] == true)?;
        await_answer(|| overview(url), |found| found["available"] == 3 && found["toleranceKnown"] == true)?;

        for name in ["n0", "n1", "n2"] {
            etcdctl(url, &format!("member safe-to-stop {name} --wait --wait-timeout=60s"))?.success()?;
        }
    }
    Ok(())
}

#[test]
fn a_hung_disk_is_found_in_an_idle_cluster() -> anyhow::Result<()> {
    let (cluster, _net) = Case::of_retcd(&[]).start()?;
    let leader = cluster.leader()?;
    faults::delay_syncs(&cluster.members[(leader + 1) % 3], "60000 wal")?;

    let verdict =
        json(&cluster.members[leader].client_url(), &format!("member safe-to-stop n{}", (leader + 2) % 3))?;
    ensure!(verdict["safe"] == false && verdict["states"][(leader + 1) % 3]["state"] != "sound", "{verdict}");
    Ok(())
}

#[test]
fn a_rollback_is_safe_after_the_advised_defragmentation() -> anyhow::Result<()> {
    let (cluster, _net) = Case::of_retcd(&[Fault::LargeFiles]).start()?;
    let url = &cluster.members[0].client_url();
    let status = || json(url, "migration status --rollback");

    await_answer(status, |status| status["blockers"][0]["code"] == "file-near-quota")?;
    etcdctl(url, "defrag --cluster")?.success()?;
    await_answer(status, |status| status["safe"] == true)
}

#[test]
fn without_a_login_the_tools_use_readyz_and_do_not_wait() -> anyhow::Result<()> {
    let member = Member::start(&subject(), &["--bcrypt-cost=4"])?;
    let url = &member.client_url();
    for line in ["user add root:pw", "user grant-role root root", "user add app:pw", "auth enable"] {
        etcdctl(url, line)?.success()?;
    }

    for command in ["migration status", "member safe-to-stop m1"] {
        let ask = || json(url, &format!("{command} --wait --allow-downtime --user=root:wrong"));
        await_answer(ask, |answer| {
            answer["blockers"][0]["code"] == "login-wanted"
                && answer["cluster_writes"].to_string().contains("/readyz passes")
        })?;
    }

    // Only root learns the settings.
    let rollback = |user: &str| {
        json(url, &format!("migration status --rollback --wait --allow-downtime --user={user}:pw"))
    };
    ensure!(rollback("root")?["safe"] == true && rollback("app")?["safe"] == false);

    for (line, error) in [
        ("migration status --expect=", "--expect is empty"),
        ("member safe-to-stop m1 --allow-unknown=all", "health, links or settings"),
        ("member safe-to-stop m9 --wait", "no member is called"),
    ] {
        let ran = etcdctl(url, &format!("{line} --user=root:pw"))?;
        ensure!(ran.code != 0 && (ran.stdout.contains(error) || ran.stderr.contains(error)), "{ran:?}");
    }
    Ok(())
}

#[test]
fn a_member_whose_files_were_moved_is_not_safe_to_restart() -> anyhow::Result<()> {
    let member = Member::start(&subject(), &[])?;
    std::fs::rename(member.data_dir().join("member/snap/db"), member.dir().join("db"))?;

    let verdict = || json(&member.client_url(), "member safe-to-stop m1 --allow-downtime");
    await_answer(verdict, |verdict| verdict["blockers"][0]["code"] == "cannot-restart")
}

#[test]
fn a_member_whose_configuration_file_no_longer_loads_is_not_safe_to_restart() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("etcd.yaml");
    let mut member =
        Member::prepare(&subject(), &[&format!("--config-file={}", file.display())], dir.path())?;
    let settings = serde_json::json!({
        "data-dir": member.data_dir(),
        "listen-client-urls": member.client_url(),
        "advertise-client-urls": member.client_url(),
        "listen-peer-urls": format!("http://{}", member.peer_authority()),
    });
    std::fs::write(&file, settings.to_string())?;
    member.run()?;

    let verdict = || json(&member.client_url(), "member safe-to-stop default --allow-downtime");
    await_answer(verdict, |verdict| verdict["safe"] == true)?;

    std::fs::write(&file, "name: [")?;
    ensure!(verdict()?["blockers"][0]["code"] == "cannot-restart");
    std::fs::remove_file(&file)?;
    ensure!(verdict()?["blockers"][0]["code"] == "cannot-restart");
    Ok(())
}

//! Diagnoses a prefix that fills the database, and quota rules that refuse writes or are ignored.

use std::process::{Command, Output};

use anyhow::{Context as _, ensure};
use interop::cluster::{WAIT_TIMEOUT, ask, ctl, eventually, status};
use interop::member::Member;
use interop::programs::{retcd_binary, subject_as, upstream};
use proto::etcdserverpb as pb;

use crate::doctor::{Diagnosis, examine, expect};

const PREFIX: &str = "/registry/example.com/reports/";
const QUOTA_BYTES: i64 = 16 << 20;

fn put(member: &Member, key: String, bytes: usize) -> anyhow::Result<pb::PutResponse> {
    let request = pb::PutRequest { key: key.into(), value: vec![b'v'; bytes].into(), ..Default::default() };
    ask(member, "/etcdserverpb.KV/Put", &request)
}

/// Creates the object with this number, in one of two namespaces.
fn report(member: &Member, number: usize) -> anyhow::Result<pb::PutResponse> {
    put(member, format!("{PREFIX}{}/r{number}", ["dev", "prod"][number % 2]), 100_000)
}

/// Runs printed commands in a shell, up to the first one that fails. No command outlives the shell.
fn paste(member: &Member, lines: &str) -> anyhow::Result<Output> {
    let programs = retcd_binary("etcdctl").parent().context("a directory")?.display().to_string();
    let script = format!("trap 'kill $(jobs -p) 2> /dev/null || true' EXIT\n{lines}");
    Ok(Command::new("timeout")
        .args([&WAIT_TIMEOUT.as_secs().to_string(), "bash", "-ec", &script])
        .current_dir(member.dir())
        .env("PATH", format!("{programs}:{}", std::env::var("PATH")?))
        .envs([("ETCDCTL_ENDPOINTS", member.client_url().as_str()), ("ETCDCTL_COMMAND_TIMEOUT", "30s")])
        .output()?)
}

fn steps(seen: &Diagnosis) -> Vec<&str> {
    seen.report["findings"][0]["next"].as_str().unwrap_or_default().lines().collect()
}

#[test]
fn no_rule_is_advised_for_a_whole_kubernetes_cluster() -> anyhow::Result<()> {
    for (root, resources, is_advised) in [
        ("/prod/", ["pods", "leases", "secrets"], false),
        ("/clusters/eu/a/", ["namespaces", "ranges", "events"], false),
        ("/app/", ["pods", "jobs", "users"], true),
    ] {
        let member = Member::start(&subject_as("3.6"), &["--quota-backend-bytes", &QUOTA_BYTES.to_string()])?;
        for (number, resource) in resources.iter().cycle().enumerate() {
            if status(&member)?.db_size_in_use >= QUOTA_BYTES / 100 * 82 {
                break;
            }
            put(&member, format!("{root}{resource}/dev/{number}"), 100_000)?;
        }

        let seen = examine(&member.client_url(), &["--only", "space"])?;
        ensure!(seen.report.to_string().contains("large-prefix") == is_advised, "{root}: {seen:?}");
    }
    Ok(())
}

#[test]
fn the_printed_steps_get_a_rule_into_a_database_full_of_live_keys() -> anyhow::Result<()> {
    // Without automatic recovery, only the printed steps can end the alarm.
    let args = ["--quota-backend-bytes", &QUOTA_BYTES.to_string(), "--space-recovery=off"];
    let member = Member::start(&subject_as("3.6"), &args)?;
    let (url, only) = (member.client_url(), ["--only", "space"]);
    let mut numbers = 0..;
    while status(&member)?.db_size_in_use < QUOTA_BYTES / 100 * 82 {
        report(&member, numbers.next().context("a number")?)?;
    }
    let seen = expect(&url, &only, "large-prefix")?;
    let cap = steps(&seen)[1].to_owned();
    ensure!(cap.starts_with("etcdctl quota set --max-bytes ") && cap.contains(PREFIX), "{seen:?}");

    while report(&member, numbers.next().context("a number")?).is_ok() {}
    // The member caches its scan for a moment, so the first reports may not ask for a deletion yet.
    let mut seen = examine(&url, &only)?;
    eventually("the steps for a full database", || {
        seen = examine(&url, &only)?;
        Ok(seen.consequences().contains(&"no-space") && steps(&seen).len() == 5)
    })?;
    let refused = paste(&member, &cap)?;
    let advice = String::from_utf8_lossy(&refused.stderr);
    ensure!(!refused.status.success() && advice.contains("again with --wait"), "{refused:?}");
    let steps = steps(&seen);
    let (first, others) = (steps[0], steps[1..].join("\n").replace("UNNEEDED", &format!("{PREFIX}dev/")));
    let lines = format!(
        "{{ {first}\n}} 2> set.log\nuntil grep -q Waiting set.log; do sleep 0.05; done\n{others}\nwait $!"
    );
    let pasted = paste(&member, &lines)?;
    ensure!(pasted.status.success(), "{lines}: {pasted:?}");

    let refusal = numbers.find_map(|number| report(&member, number).err()).context("a refusal")?;
    ensure!(format!("{refusal:#}").contains("prefix quota exceeded"), "{refusal:#}");
    put(&member, "/registry/pods/dev/web".to_owned(), 100_000)?;
    let seen = expect(&url, &only, "prefix-quota-reached")?;
    ensure!(seen.roots().len() == 1, "{seen:?}");
    Ok(())
}

#[test]
fn ignored_rules_are_reported_without_the_root_role() -> anyhow::Result<()> {
    let mut member = Member::start(&upstream("3.5"), &["--bcrypt-cost", "4"])?;
    let (url, tool) = (member.client_url(), ctl(&member));
    tool.run(&["put", "__retcd/quota//a/", "nonsense"])?.success()?;
    expect(&url, &["--only", "space"], "prefix-quota-ignored")?;

    for args in [&["user", "add", "root:secret"][..], &["user", "add", "alice:secret"], &["auth", "enable"]] {
        tool.run(args)?.success()?;
    }
    member.stop()?;
    // Before etcd 3.6, the status of a member also needs the root role.
    member.use_program(&subject_as("3.6"));
    member.run()?;
    let seen = expect(&url, &["--only", "space", "--user=alice:secret"], "prefix-quota-invalid")?;
    ensure!(seen.roots().len() == 1, "{seen:?}");
    Ok(())
}

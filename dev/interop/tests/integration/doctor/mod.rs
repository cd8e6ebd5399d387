//! Runs `etcdctl doctor` against healthy clusters and clusters with real faults. It must report nothing for a healthy
//! cluster, and report the root cause first for a faulty one.
//!
//! The `disk` section and late heartbeats depend on the load of the test machine, so they are skipped except where a
//! test causes them.

mod backup;
mod certificates;
mod clients;
mod files;
mod members;
mod peers;
mod prefixes;
mod reach;
mod space;

use anyhow::Context;
use interop::cluster::{Cluster, eventually};
use interop::ctl::{Ctl, Ran};
use interop::programs::{Program, retcd_binary, subject_as, upstream};
use serde_json::Value;

/// The checks that are skipped because a busy test machine can trigger them.
const MACHINE: &str = "disk,late-heartbeats,slow-calls";

/// Returns retcd and upstream etcd.
fn programs() -> [Program; 2] {
    [subject_as("3.6"), upstream("3.5")]
}

/// The result of a doctor run.
#[derive(Debug)]
struct Diagnosis {
    ran: Ran,
    report: Value,
}

impl Diagnosis {
    /// Returns the codes of the root causes, in the order reported.
    fn roots(&self) -> Vec<&str> {
        let findings = self.report["findings"].as_array();
        findings.into_iter().flatten().filter_map(|finding| finding["code"].as_str()).collect()
    }

    /// Returns the codes of the consequences of the first root cause.
    fn consequences(&self) -> Vec<&str> {
        fn below<'v>(finding: &'v Value, found: &mut Vec<&'v str>) {
            for finding in finding["consequences"].as_array().into_iter().flatten() {
                found.extend(finding["code"].as_str());
                below(finding, found);
            }
        }
        let mut found = Vec::new();
        below(&self.report["findings"][0], &mut found);
        found
    }
}

fn run(endpoints: &str, args: &[&str]) -> anyhow::Result<Ran> {
    let ctl = Ctl { program: retcd_binary("etcdctl"), endpoint: endpoints.to_owned() };
    ctl.run(&[&["doctor"], args].concat())
}

/// Returns the output after its first paragraph, which says whether the cluster accepts writes.
fn findings(ran: &Ran) -> &str {
    ran.stdout.split_once("\n\n").map_or("", |(_, rest)| rest)
}

/// Runs the doctor once, with a short sampling interval unless `args` sets one.
fn examine(endpoints: &str, args: &[&str]) -> anyhow::Result<Diagnosis> {
    let usual: &[&str] = if args.contains(&"--skip") { &[] } else { &["--skip", MACHINE] };
    let short: &[&str] = if args.contains(&"--for") { &[] } else { &["--for", "200ms"] };
    let ran = run(endpoints, &[&["-w", "json"], usual, short, args].concat())?;
    let report = serde_json::from_str(&ran.stdout).with_context(|| format!("{ran:?}"))?;
    Ok(Diagnosis { ran, report })
}

/// Reruns the doctor until `code` is the first finding, because a fault takes a moment to show.
fn expect(endpoints: &str, args: &[&str], code: &str) -> anyhow::Result<Diagnosis> {
    examine_until(endpoints, args, &format!("{code} comes first"), |seen| seen.roots().first() == Some(&code))
}

/// Reruns the doctor until it reports no findings.
fn expect_well(endpoints: &str, args: &[&str]) -> anyhow::Result<Diagnosis> {
    examine_until(endpoints, args, "nothing is wrong", |seen| seen.roots().is_empty() && seen.ran.code == 0)
}

fn examine_until(
    endpoints: &str,
    args: &[&str],
    what: &str,
    holds: impl Fn(&Diagnosis) -> bool,
) -> anyhow::Result<Diagnosis> {
    let mut last = None;
    let waited = eventually(what, || Ok(holds(last.insert(examine(endpoints, args)?))));

    let describe = |seen: &Diagnosis| format!("{:#} {}", seen.report, seen.ran.stderr);
    waited.with_context(|| last.as_ref().map(describe).unwrap_or_default())?;
    last.context("the doctor has not run")
}

fn urls(cluster: &Cluster) -> String {
    cluster.members.iter().map(|member| member.client_url()).collect::<Vec<_>>().join(",")
}

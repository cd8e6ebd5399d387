//! The system calls that a member makes, and the filters of systemd units.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use anyhow::ensure;
use interop::cluster::{Cluster, eventually};
use interop::http;
use interop::member::Member;
use interop::programs::{root, subject};

use super::filter::Filter;
use super::optional_calls::{GETRANDOM, GROUPS, PROBED};
use super::{CLUSTER_FLAGS, replace_database, run, wrapped};

/// Returns the calls that a member needs, and the optional ones.
fn listed() -> BTreeSet<String> {
    let lines = include_str!("system_calls.txt").lines().filter(|line| !line.starts_with('#'));
    let optional = GROUPS.into_iter().flatten().chain([&GETRANDOM]).map(|call| call.name);
    lines.flat_map(str::split_whitespace).chain(optional).map(str::to_owned).collect()
}

/// Returns the system calls in a value of `SystemCallFilter=`.
fn expand(filter: &str) -> anyhow::Result<BTreeSet<String>> {
    let mut calls = BTreeSet::new();
    for name in filter.split_whitespace() {
        if !name.starts_with('@') {
            calls.insert(name.to_owned());
            continue;
        }

        let output = Command::new("systemd-analyze").args(["syscall-filter", name]).output()?;
        ensure!(output.status.success(), "{output:?}");
        for line in String::from_utf8(output.stdout)?.lines().skip(1).filter(|line| !line.contains('#')) {
            calls.extend(expand(line)?);
        }
    }
    Ok(calls)
}

/// Makes requests that start each kind of thread. Authentication is enabled afterwards.
fn make_requests(member: &Member) -> anyhow::Result<()> {
    for path in ["/metrics", "/readyz", "/debug/pprof/profile?seconds=1", "/debug/pprof/goroutine"] {
        ensure!(!http::request(&member.authority(), "GET", path, &[], "")?.body.is_empty(), "{path}");
    }

    let save = format!("snapshot save {}", member.dir().join("saved").display());
    let data = [
        "put a b",
        "get --prefix a",
        "lease grant 60",
        "compaction --physical 2",
        "endpoint hashkv",
        "defrag",
    ];
    let logins = ["user add root:secret", "auth enable", "--user=root:secret put c d"];
    data.into_iter().chain([&save[..]]).chain(logins).try_for_each(|command| run(member, command).map(drop))
}

#[test]
fn systemd_allows_every_listed_call() -> anyhow::Result<()> {
    let unit = fs::read_to_string(root().join("packaging/etcd.service"))?;
    let filters: Vec<_> = unit.lines().filter_map(|line| line.strip_prefix("SystemCallFilter=")).collect();
    assert_eq!(&listed() - &expand(&filters.join(" "))?, BTreeSet::new());

    let hardened = &expand("@system-service")? - &expand("@resources @privileged @ipc")?;
    assert_eq!(&listed() - &hardened, PROBED.map(|call| call.name.to_owned()).into());
    Ok(())
}

#[test]
fn strace_shows_only_listed_calls() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let trace = dir.path().join("trace");
    let traced = wrapped(dir.path(), &format!("strace -D -f -qq -e raw=all -A -o '{}'", trace.display()))?;
    let archive = format!("--backup-url=file://{}", dir.path().join("archive").display());
    let mut cluster =
        Cluster::start_with(&[&subject(), &subject(), &traced], &CLUSTER_FLAGS, |number, member| {
            if number == 2 {
                member.add_args(&[&archive, "--memory-limit=1GiB", "--auto-tls"]);
            }
            Ok(())
        })?;

    replace_database(&mut cluster)?;
    eventually("the traced member leads", || {
        Ok(cluster.request_transfer(2).is_ok() && cluster.leader()? == 2)
    })?;
    let member = &mut cluster.members[2];
    make_requests(member)?;
    member.stop()?;

    let trace = fs::read_to_string(trace)?;
    let name = |line: &str| Some(line.split_whitespace().nth(1)?.split_once('(')?.0.to_owned());
    // strace prints question marks or a number for a thread that is killed as it enters a call.
    let is_name = |name: &String| name != "???" && !name.starts_with("syscall_0x");
    let made: BTreeSet<_> = trace.lines().filter_map(name).filter(is_name).collect();
    ensure!(made.contains("fdatasync") && made.contains("mincore"), "{made:?}");
    assert_eq!(&made - &listed(), BTreeSet::new(), "see the comment in system_calls.txt");
    Ok(())
}

#[test]
fn a_member_avoids_exactly_the_calls_that_a_filter_forbids() -> anyhow::Result<()> {
    for (forbidden, action) in [
        (&PROBED[..], libc::SECCOMP_RET_KILL_PROCESS),
        (&PROBED[1..], libc::SECCOMP_RET_KILL_THREAD),
        (&PROBED[..1], libc::SECCOMP_RET_ERRNO | libc::EPERM as u32),
    ] {
        let dir = tempfile::tempdir()?;
        let mut member = Member::prepare(&subject(), &CLUSTER_FLAGS, dir.path())?;
        member.spawn_with(|command| Filter::new(forbidden, action).apply_to(command))?;
        member.wait_serving()?;
        make_requests(&member)?;

        let log = fs::read_to_string(member.log_file())?;
        let names: Vec<_> = forbidden.iter().map(|call| call.name).collect();
        ensure!(log.contains(&format!(r#""system-calls":"{}""#, names.join(" "))), "{log}");
    }
    Ok(())
}

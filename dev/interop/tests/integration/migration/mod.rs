//! Tests migration between etcd and retcd and between releases, and the commands that guide it.

mod data_directories;
mod downgrade;
mod downgrade_joins;
mod preflight;
mod rollback_settings;
mod rolling;
mod status;
mod trial;

use std::path::Path;

use anyhow::{Context, ensure};
use interop::cluster::{eventually, status};
use interop::ctl::{Ctl, Ran};
use interop::member::Member;
use interop::programs::{etcd_version, retcd_binary};

/// Runs retcd's etcdctl, with timeouts for an overloaded machine.
fn etcdctl(member: &Member, line: &str) -> anyhow::Result<Ran> {
    let args: Vec<_> =
        ["--command-timeout=60s", "--dial-timeout=60s"].into_iter().chain(line.split_whitespace()).collect();
    Ctl { program: retcd_binary("etcdctl"), endpoint: member.client_url() }.run(&args)
}

fn revision(member: &Member) -> anyhow::Result<i64> {
    Ok(status(member)?.header.context("a header")?.revision)
}

fn page(member: &Member, path: &str) -> anyhow::Result<String> {
    Ok(String::from_utf8(interop::http::request(&member.authority(), "GET", path, &[], "")?.body)?)
}

fn await_cluster_version(member: &Member) -> anyhow::Result<()> {
    let expected = format!("\"etcdcluster\":\"{}.0\"", etcd_version());
    eventually("the cluster version is decided", || Ok(page(member, "/version")?.contains(&expected)))
}

/// Copies a file, and inverts the lowest bit of the last byte wherever it contains `pattern`.
fn alter(source: &Path, target: &Path, pattern: &[u8]) -> anyhow::Result<()> {
    let mut bytes = std::fs::read(source)?;
    // A small database is followed by megabytes of zeros.
    let searched = bytes.len().min(1 << 20);
    let found: Vec<_> = (0..searched).filter(|at| bytes[*at..].starts_with(pattern)).collect();
    ensure!(!found.is_empty(), "{} does not contain {pattern:?}", source.display());

    found.iter().for_each(|at| bytes[at + pattern.len() - 1] ^= 1);
    Ok(std::fs::write(target, bytes)?)
}

//! Seeded combinations of operator actions, with real processes.
//!
//! [`damaged_files`] combines one action with damaged files. The other modules are the recovery drills:
//!
//! - [`procedure`]: generates the operator's steps from a seed.
//! - [`drill`]: runs one procedure on one product.
//! - [`site`]: the cluster, and the operator's commands.
//! - [`node`]: one member under a supervisor.
//! - [`client`]: a client that logs in, and the writer.
//! - [`ledger`]: which acknowledged writes must survive.
//! - [`observation`]: which members serve, refuse or disagree.
//! - [`advice`]: follows the advice of each refusal.
//! - [`outcome`]: the result of a drill, and its comparison with etcd's.
//! - [`runner`]: the test, which runs the drills in parallel.

mod advice;
mod client;
mod damaged_files;
mod drill;
mod ledger;
mod node;
mod observation;
mod outcome;
mod procedure;
mod runner;
mod site;

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::Context;

/// The files have no data after this offset.
const USED_BYTES: u64 = 512 << 10;

/// Reads a list of seeds such as `3,10-19` from an environment variable.
fn seeds(variable: &str, default: &str) -> anyhow::Result<Vec<u64>> {
    let list = std::env::var(variable).unwrap_or_else(|_| default.to_owned());
    let parse =
        |text: &str| text.parse::<u64>().with_context(|| format!("{variable} must look like 3,10-19"));

    let mut seeds = Vec::new();
    for range in list.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        seeds.extend(parse(first)?..=parse(last)?);
    }
    Ok(seeds)
}

/// Replaces the directory `to` with a copy of `from`, without the unused ends of the preallocated files.
fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    if to.exists() {
        std::fs::remove_dir_all(to)?;
    }
    std::fs::create_dir(to)?;

    for entry in std::fs::read_dir(from)? {
        let name = entry?.file_name();
        let source = from.join(&name);
        if source.is_dir() {
            copy(&source, &to.join(name))?;
        } else {
            std::io::copy(&mut File::open(source)?.take(USED_BYTES), &mut File::create(to.join(name))?)?;
        }
    }
    Ok(())
}

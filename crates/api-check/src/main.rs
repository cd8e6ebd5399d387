//! Compares the public Rust API with `released.txt`, the listing of the last release. `tools/check-api` runs it.
//!
//! ```text
//! Cargo's build messages ──▶ workspace ──▶ rustdoc ──▶ names ──▶ describe, signature ──▶ listing
//! ```
//!
//! The API consists of everything that [`OFFERED_CRATES`] export, and every workspace type or trait that those items
//! mention, directly or indirectly. It may grow, but in most crates only on purpose: see [`additions`].
//!
//! `cargo-semver-checks` is not used, because it does not follow items that one crate re-exports from another.
//!
//! Limits:
//! - Signatures must stay equal, so a compatible generalisation or a renamed generic parameter fails too.
//! - The check does not see the rules of a macro or the value of a constant. Tests cover the versions of third-party
//!   types (`dependencies.rs`), and that the client's futures are `Send` (`client/src/send_tests.rs`).
//! - A new path or trait implementation of a released item needs no approval.
//! - The listing describes the build for Linux.

#![forbid(unsafe_code)]

mod additions;
#[cfg(test)]
mod dependencies;
mod describe;
mod listing;
mod names;
mod rustdoc;
mod signature;
#[cfg(test)]
mod tests;
mod workspace;

use std::{env, fs, io};

use anyhow::{Context as _, Result, bail, ensure};

use additions::Additions;
use listing::Listing;

const OFFERED_CRATES: [&str; 3] = ["retcd", "client", "server"];
const LISTING_PATH: &str = "crates/api-check/released.txt";
const ADDITIONS_PATH: &str = "crates/api-check/additions.txt";

fn main() -> Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let should_record = match arguments.as_slice() {
        [] => false,
        [flag] if flag == "--record" => true,
        _ => bail!("usage: tools/check-api [--record]"),
    };

    let additions = Additions::parse(&read(ADDITIONS_PATH)?);
    let released = Listing::parse(&read(LISTING_PATH)?)?;
    ensure!(should_record || !released.is_empty(), "{LISTING_PATH} is empty");

    let build_messages = io::read_to_string(io::stdin())?;
    let crates = workspace::document(&build_messages, &OFFERED_CRATES)?;
    let current = describe::api(&crates, &OFFERED_CRATES, &released);

    let breaks = released.breaks_in(&current);
    ensure!(
        breaks.is_empty(),
        "the released Rust API is broken (see \"The Rust API\" in CONTRIBUTING.md):\n{}",
        breaks.join("\n")
    );

    let frozen = released.new_exhaustive_types(&current);
    ensure!(
        frozen.is_empty() || released.is_empty(),
        "these new types need #[non_exhaustive] or #[doc(hidden)]:\n{}",
        frozen.join("\n")
    );

    let unlisted = additions.unlisted(&released, &current);
    ensure!(
        unlisted.is_empty() || released.is_empty(),
        "the next release would freeze these new items. Make each one private or #[doc(hidden)], or list it in \
         {ADDITIONS_PATH} if other programs need it:\n{}",
        unlisted.join("\n")
    );

    let obsolete = additions.obsolete(&released, &current);
    ensure!(
        obsolete.is_empty(),
        "remove these lines from {ADDITIONS_PATH}, because they name no new item:\n{}",
        obsolete.join("\n")
    );

    if should_record {
        fs::write(LISTING_PATH, current.to_string())?;
        fs::write(ADDITIONS_PATH, additions::HEADER)?;
    }
    println!("The Rust API is compatible with {LISTING_PATH}");
    Ok(())
}

fn read(path: &str) -> Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {path}"))
}

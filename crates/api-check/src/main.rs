//! Compares the public Rust API with `released.txt`, the listing of the last release. `tools/check-api` runs it.
//!
//! ```text
//! Cargo's build messages ──▶ workspace ──▶ rustdoc ──▶ names ──▶ describe, signature ──▶ listing
//! ```
//!
//! The API consists of everything that [`OFFERED_CRATES`] export, and every workspace type or trait that those items
//! mention, directly or indirectly.
//!
//! Limits:
//! - Signatures must stay equal, so a compatible generalisation or a renamed generic parameter fails too.
//! - The check does not see the rules of a macro or the value of a constant. Tests cover the versions of third-party
//!   types (`dependencies.rs`), and that the client's futures are `Send` (`client/src/send_tests.rs`).
//! - The listing describes the build for Linux.

#![forbid(unsafe_code)]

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

use listing::Listing;

const OFFERED_CRATES: [&str; 3] = ["retcd", "client", "server"];
const LISTING_PATH: &str = "crates/api-check/released.txt";

fn main() -> Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let should_record = match arguments.as_slice() {
        [] => false,
        [flag] if flag == "--record" => true,
        _ => bail!("usage: tools/check-api [--record]"),
    };

    let text = fs::read_to_string(LISTING_PATH).with_context(|| format!("cannot read {LISTING_PATH}"))?;
    let released = Listing::parse(&text)?;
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

    if should_record {
        fs::write(LISTING_PATH, current.to_string())?;
    }
    println!("The Rust API is compatible with {LISTING_PATH}");
    Ok(())
}

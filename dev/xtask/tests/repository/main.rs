//! Checks facts that the repository has to state in two places.

mod index;
mod layers;
mod profiles;

use std::fs;
use std::path::Path;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the crate is in dev/")
}

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("cannot read {path}: {error}"))
}

fn manifest(path: &str) -> toml::Table {
    read(path).parse().expect("the manifest is valid TOML")
}

/// Returns the texts between backticks.
fn code_spans(markdown: &str) -> impl Iterator<Item = &str> {
    markdown.split('`').skip(1).step_by(2)
}

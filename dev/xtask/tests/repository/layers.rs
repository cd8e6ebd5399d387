//! ARCHITECTURE.md lists every crate after the crates that it depends on.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use crate::{code_spans, manifest, read, root};

/// Returns the crates in the table of layers, in its order. The operator is a workspace of its own.
fn listed_crates() -> Vec<String> {
    let page = read("ARCHITECTURE.md");
    let table = page.lines().skip_while(|line| !line.starts_with("| Layer | Crate |"));
    let cells = table.map_while(|row| row.split('|').nth(2));
    cells.flat_map(code_spans).filter(|name| *name != "operator").map(str::to_owned).collect()
}

/// Returns the name of each crate, and the folder that it is in.
fn existing_crates() -> BTreeMap<String, &'static str> {
    let mut crates = BTreeMap::new();
    for folder in ["crates", "dev"] {
        for entry in fs::read_dir(root().join(folder)).expect("the directory is readable") {
            crates
                .insert(entry.expect("the directory is readable").file_name().display().to_string(), folder);
        }
    }
    crates
}

#[test]
fn the_table_lists_every_crate() {
    let existing = BTreeSet::from_iter(existing_crates().into_keys());

    let listed = BTreeSet::from_iter(listed_crates());
    let differences: Vec<_> = listed.symmetric_difference(&existing).collect();
    assert!(differences.is_empty(), "ARCHITECTURE.md and the folders differ in {differences:?}");
}

#[test]
fn no_crate_depends_on_a_later_one() {
    let crates = listed_crates();
    let folders = existing_crates();

    for (position, name) in crates.iter().enumerate() {
        let manifest = manifest(&format!("{}/{name}/Cargo.toml", folders[name]));
        let Some(dependencies) = manifest.get("dependencies") else { continue };

        for later in &crates[position + 1..] {
            assert!(
                dependencies.get(later).is_none(),
                "ARCHITECTURE.md lists {name} before its dependency {later}"
            );
        }
    }
}

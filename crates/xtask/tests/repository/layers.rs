//! ARCHITECTURE.md lists every crate after the crates that it depends on.

use std::collections::BTreeSet;
use std::fs;

use crate::{code_spans, manifest, read, root};

/// Returns the crates in the table of layers, in its order. The operator is not in `crates/`.
fn listed_crates() -> Vec<String> {
    let page = read("ARCHITECTURE.md");
    let table = page.lines().skip_while(|line| !line.starts_with("| Layer | Crate |"));
    let cells = table.map_while(|row| row.split('|').nth(2));
    cells.flat_map(code_spans).filter(|name| *name != "operator").map(str::to_owned).collect()
}

#[test]
fn the_table_lists_every_crate() {
    let directories = fs::read_dir(root().join("crates")).expect("the directory is readable");
    let existing: BTreeSet<String> = directories
        .map(|entry| entry.expect("the directory is readable").file_name().display().to_string())
        .collect();

    let listed = BTreeSet::from_iter(listed_crates());
    let differences: Vec<_> = listed.symmetric_difference(&existing).collect();
    assert!(differences.is_empty(), "ARCHITECTURE.md and crates/ differ in {differences:?}");
}

#[test]
fn no_crate_depends_on_a_later_one() {
    let crates = listed_crates();

    for (position, name) in crates.iter().enumerate() {
        let manifest = manifest(&format!("crates/{name}/Cargo.toml"));
        let Some(dependencies) = manifest.get("dependencies") else { continue };

        for later in &crates[position + 1..] {
            assert!(
                dependencies.get(later).is_none(),
                "ARCHITECTURE.md lists {name} before its dependency {later}"
            );
        }
    }
}

//! The top-level modules of the crate depend on one another in one direction only.

use std::path::{Path, PathBuf};

/// Every top-level module, from the lowest to the highest. Each may use only earlier ones, also in its tests.
const MODULES: &[&str] = &[
    // Helpers
    "cancellation",
    "lane_index",
    "panics",
    "polling",
    "systemd",
    // Settings and files
    "tls_settings",
    "tls_check",
    "security",
    "memory",
    "repair",
    "options",
    // A running member
    "metrics",
    "observe",
    "driver",
    "old_peers",
    "startup_gate",
    "node",
    "joining",
    "background",
    // Starting and serving
    "start",
    "listeners",
    "embed",
    "preflight",
];

/// The names that the crate's root re-exports from a module, with that module.
const ALIASES: &[(&str, &str)] = &[
    ("abort_on_panic", "panics"),
    ("compactor", "background"),
    ("reads", "driver"),
    ("restored", "joining"),
    ("space", "background"),
    ("versions", "background"),
];

/// The names that the crate's root re-exports from other crates.
const OTHER_CRATES: &[&str] =
    &["bootstrap", "config", "eager_purge", "error_chain", "listen", "log", "otlp", "profile"];

fn rank(name: &str) -> usize {
    let module = ALIASES.iter().find(|(alias, _)| *alias == name).map_or(name, |(_, module)| module);
    let position = MODULES.iter().position(|ranked| *ranked == module);
    position.unwrap_or_else(|| panic!("`{name}` has no rank: add it to a list in layers.rs"))
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    dir.read_dir().unwrap().map(|entry| entry.unwrap().path()).collect()
}

/// Returns the name and the file or directory of each top-level module.
fn top_level_modules() -> Vec<(String, PathBuf)> {
    entries(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"))
        .into_iter()
        .map(|path| (path.file_stem().unwrap().to_str().unwrap().to_owned(), path))
        .filter(|(name, _)| name != "lib")
        .collect()
}

/// Returns the first segment of each path that begins with `crate::`, also inside braces.
fn modules_used(code: &str) -> Vec<String> {
    let mut modules = Vec::new();
    for path in code.split("crate::").skip(1) {
        let (mut depth, mut begins_path) = (0, true);
        for token in path.split_inclusive(|letter: char| !letter.is_alphanumeric() && letter != '_') {
            let name = token.trim_end_matches(|letter: char| !letter.is_alphanumeric());
            if begins_path && !name.is_empty() {
                modules.push(name.to_owned());
                begins_path = false;
            }

            match token.chars().last() {
                Some('{') => depth += 1,
                Some('}') => depth -= 1,
                Some(',') => begins_path = depth == 1,
                _ => {}
            }
            if depth <= 0 {
                break;
            }
        }
    }
    modules
}

fn check(path: &Path, own_rank: usize) {
    if path.is_dir() {
        return entries(path).iter().for_each(|entry| check(entry, own_rank));
    }

    let text = std::fs::read_to_string(path).unwrap();
    let code: Vec<_> = text.lines().filter(|line| !line.trim_start().starts_with("//")).collect();

    for name in modules_used(&code.join("\n")) {
        if !OTHER_CRATES.contains(&name.as_str()) {
            assert!(rank(&name) <= own_rank, "{} uses `{name}`, which ranks higher", path.display());
        }
    }
}

#[test]
fn every_module_is_ranked_once() {
    let mut found: Vec<_> = top_level_modules().into_iter().map(|(name, _)| name).collect();
    found.sort_unstable();
    found.dedup();

    let mut ranked = MODULES.to_vec();
    ranked.sort_unstable();
    assert_eq!(found, ranked);
}

#[test]
fn no_module_uses_a_higher_one() {
    for (name, path) in top_level_modules() {
        check(&path, rank(&name));
    }
}

#[test]
fn paths_are_found_inside_braces() {
    let code = "use crate::{log,\n node::{self, Node}, start};\nlet a = crate::driver::b(c, d);";
    assert_eq!(modules_used(code), ["log", "node", "start", "driver"]);
}

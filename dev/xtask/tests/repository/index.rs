//! The paths in docs/develop/where-to-change.md exist.
//!
//! The page shortens a path that follows another one in the same directory, so any file with that ending is accepted.

use std::fs;
use std::path::{Path, PathBuf};

use crate::{code_spans, read, root};

/// Collects the files and directories under `directory`, without build output.
fn collect_paths(directory: &Path, paths: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).expect("the directory is readable") {
        let path = entry.expect("the directory is readable").path();
        if path.is_dir() && !path.ends_with("target") {
            collect_paths(&path, paths);
        }
        paths.push(path);
    }
}

/// Expands braces as a shell does: `src/{a,b}.rs` stands for `src/a.rs` and `src/b.rs`.
fn expand(pattern: &str) -> Vec<String> {
    let Some((before, rest)) = pattern.split_once('{') else { return vec![pattern.to_owned()] };
    let (choices, after) = rest.split_once('}').expect("the brace is closed");
    choices.split(',').flat_map(|choice| expand(&format!("{before}{choice}{after}"))).collect()
}

/// Tells a path from other code. URL paths begin with a slash, and `SECTION` is a placeholder.
fn is_path(span: &str) -> bool {
    let looks_like_path = span.contains('/') || span.ends_with(".rs") || span.ends_with(".js");
    looks_like_path && !span.starts_with('/') && !span.contains(' ') && !span.contains("SECTION")
}

#[test]
fn every_path_in_the_index_exists() {
    let mut existing = Vec::new();
    for directory in [".ci", ".config", ".github", "crates", "dev", "docs", "operator", "packaging", "tools"]
    {
        existing.push(root().join(directory));
        collect_paths(&root().join(directory), &mut existing);
    }

    let page = read("docs/develop/where-to-change.md");
    let named: Vec<String> = code_spans(&page).filter(|span| is_path(span)).flat_map(expand).collect();
    assert!(named.len() > 100, "only {} paths were found", named.len());

    let missing: Vec<_> =
        named.iter().filter(|name| !existing.iter().any(|path| path.ends_with(name))).collect();
    assert!(missing.is_empty(), "docs/develop/where-to-change.md names paths that do not exist: {missing:?}");
}

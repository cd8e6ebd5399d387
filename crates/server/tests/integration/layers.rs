//! The four modules of a member depend on one another in one direction only.

use std::path::Path;

/// From the bottom to the top, each with the names under which the crate's root offers parts of it.
const LAYERS: [(&str, &[&str]); 4] = [
    ("driver", &[]),
    ("node", &[]),
    ("background", &["compactor", "duties", "space", "versions"]),
    ("start", &[]),
];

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

fn check(path: &Path, forbidden: &[&str]) {
    if path.is_dir() {
        return path.read_dir().unwrap().for_each(|entry| check(&entry.unwrap().path(), forbidden));
    }

    let text = std::fs::read_to_string(path).unwrap();
    let code: Vec<_> = text.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    for module in modules_used(&code.join("\n")) {
        assert!(!forbidden.contains(&module.as_str()), "{} uses `{module}`", path.display());
    }
}

#[test]
fn no_module_uses_a_higher_one() {
    for (level, (module, _)) in LAYERS.iter().enumerate() {
        let higher = LAYERS[level + 1..].iter().flat_map(|(name, aliases)| aliases.iter().chain([name]));
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(module);
        check(&source, &higher.copied().collect::<Vec<_>>());
    }
}

#[test]
fn paths_are_found_inside_braces() {
    let code = "use crate::{log,\n node::{self, Node}, start};\nlet a = crate::driver::b(c, d);";
    assert_eq!(modules_used(code), ["log", "node", "start", "driver"]);
}

//! Checks that every relative link in the repository's Markdown files points to an existing file and heading.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The addresses that binaries, packages, manifests and alert rules of any release name.
const RELEASED_ADDRESSES: [&str; 12] = [
    "docs/doctor.md",
    "docs/kubernetes/operator-install.md",
    "docs/kubernetes/operator-troubleshooting.md#members-hold-different-data",
    "docs/monitoring.md",
    "docs/operate/monitoring.md#alerts",
    "docs/operate/quotas.md",
    "docs/operations.md",
    "docs/operator-install.md",
    "docs/operator.md",
    "docs/packages.md",
    "docs/quotas.md",
    "docs/start/packages.md",
];

/// Collects the Markdown files under `directory`, skipping hidden directories, build output and installed packages.
fn collect_pages(directory: &Path, pages: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).expect("the directory is readable") {
        let entry = entry.expect("the directory is readable");
        let name = entry.file_name().to_string_lossy().into_owned();
        if entry.file_type().expect("the entry has a type").is_dir() {
            // Markdown under `src` is only a part of a generated page, which is checked as a whole.
            if !name.starts_with('.') && !["target", "node_modules", "src"].contains(&name.as_str()) {
                collect_pages(&entry.path(), pages);
            }
        } else if name.ends_with(".md") {
            pages.push(entry.path());
        }
    }
}

/// The lines outside fenced code blocks, with their line numbers.
fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut fenced = false;
    (1..).zip(text.lines()).filter(move |(_, line)| {
        let is_fence = line.trim_start().starts_with("```");
        fenced ^= is_fence;
        !fenced && !is_fence
    })
}

/// Each piece of `text` that follows `open`, up to the next `close`.
fn between<'a>(text: &'a str, open: &'a str, close: char) -> impl Iterator<Item = &'a str> {
    text.split(open).skip(1).filter_map(move |rest| Some(rest.split_once(close)?.0))
}

/// The targets of the inline links and images of a page, with their line numbers.
fn links(text: &str) -> Vec<(usize, String)> {
    let mut links = Vec::new();
    for (number, line) in prose(text) {
        let without_code: String = line.split('`').step_by(2).collect();
        links.extend(between(&without_code, "](", ')').map(|target| (number, target.to_owned())));
    }
    links
}

/// The anchors of a page: explicit `<a id="…">` tags, and the anchors that GitHub derives from headings.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for (_, line) in prose(text) {
        anchors.extend(between(line, "<a id=\"", '"').map(str::to_owned));
        if line.starts_with('#') {
            let mut slug = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
            slug.retain(|character| character.is_alphanumeric() || matches!(character, '-' | '_'));
            let mut anchor = slug.clone();
            for repetition in 1.. {
                if anchors.insert(anchor) {
                    break;
                }
                anchor = format!("{slug}-{repetition}");
            }
        }
    }
    anchors
}

/// Whether a link in `page` leads to an existing file and anchor. Links to other sites are not checked.
fn resolves(page: &Path, target: &str) -> bool {
    if target.contains("://") || target.starts_with("mailto:") {
        return true;
    }
    let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
    let file = if path.is_empty() { page.to_owned() } else { page.with_file_name(path) };
    if anchor.is_empty() {
        return file.exists();
    }
    fs::read_to_string(file).is_ok_and(|text| anchors(&text).contains(anchor))
}

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().expect("the repository exists")
}

#[test]
fn every_relative_link_resolves() {
    let mut pages = Vec::new();
    collect_pages(&repository(), &mut pages);
    let (mut checked, mut broken) = (0, Vec::new());
    for page in &pages {
        for (line, target) in links(&fs::read_to_string(page).expect("the page is UTF-8")) {
            checked += 1;
            if !resolves(page, &target) {
                broken.push(format!("{}:{line}: {target}", page.display()));
            }
        }
    }
    assert!(checked > 100, "only {checked} links were found");
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn the_addresses_in_released_files_keep_working() {
    let readme = repository().join("README.md");
    let book = fs::read_to_string(repository().join("dev/manual/book/book.toml")).expect("it is readable");

    for address in RELEASED_ADDRESSES {
        let is_redirected = book.contains(&format!("\"/{}\" =", address.replace(".md", ".html")));
        assert!(resolves(&readme, address) || is_redirected, "keep {address}, or redirect it in book.toml");
    }
}

#[test]
fn a_missing_file_or_anchor_is_reported() {
    let readme = repository().join("README.md");
    assert!(resolves(&readme, "#retcd"));
    assert!(resolves(&readme, "docs/doctor.md#codes"));
    assert!(!resolves(&readme, "#no-such-heading"));
    assert!(!resolves(&readme, "docs/doctor.md#no-such-heading"));
    assert!(!resolves(&readme, "docs/no-such-page.md"));
}

#[test]
fn code_is_ignored_and_repeated_headings_are_numbered() {
    let page = "# The `--join` flag\n```sh\n# comment [a](b)\n```\n## FAQ?\n## FAQ?\n`[c](d)` [`e`](f) <a id=\"g\"></a>";
    assert_eq!(links(page), [(7, "f".to_owned())]);
    assert_eq!(Vec::from_iter(anchors(page)), ["faq", "faq-1", "g", "the---join-flag"]);
}

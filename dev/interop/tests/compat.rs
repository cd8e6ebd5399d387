//! Checks the tables in `compat/`, which list each feature of etcd 3.7.1, its state in retcd, and the tests that cover
//! it.
//!
//! ```text
//! part  row   state   tests     all tables except differences.tsv
//! id    what  reason            differences.tsv: intentional differences; COMPAT.md has those that matter to operators
//! ```
//!
//! A state begins with `done`, `absent` or `excused`, and refers to differences by ID. A test is given as a path:
//! `crate::file::test`, a whole module or crate, or a script under `tools/`. A row without tests says `no test`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use interop::known::Known;
use interop::programs::root;

const DIFFERENCES: &str = include_str!("../compat/differences.tsv");
const FLAGS: &str = include_str!("../../../crates/config/tests/data/server-flags.tsv");
const METRICS: &str = include_str!("../../../crates/server/tests/data/metrics.tsv");

struct Row {
    part: String,
    name: String,
    state: String,
    tests: Vec<String>,
}

fn rows() -> Vec<Row> {
    let mut rows = Vec::new();
    for entry in fs::read_dir(root().join("dev/interop/compat")).expect("the tables") {
        let path = entry.expect("a table").path();
        if path.ends_with("differences.tsv") {
            continue;
        }
        for line in fs::read_to_string(&path).expect("a table").lines().skip(1) {
            let [part, name, state, tests] = line.split('\t').collect::<Vec<_>>()[..] else {
                panic!("{}: not four fields: {line}", path.display());
            };
            let tests = tests.split(' ').filter(|test| !test.is_empty()).map(str::to_owned).collect();
            rows.push(Row { part: part.to_owned(), name: name.to_owned(), state: state.to_owned(), tests });
        }
    }
    rows
}

/// All names in a crate that a test path can refer to: files, directories, modules, functions, and macro lines that
/// generate functions (`name: ...;`).
#[derive(Default)]
struct Names(BTreeSet<String>);

impl Names {
    fn read(name: &str) -> Option<Self> {
        let folders = ["crates", "dev"].map(|parent| root().join(parent).join(name.replace('_', "-")));
        let folder = folders.iter().find(|folder| folder.is_dir())?;
        let mut names = Self::default();
        names.collect(&folder.join("src"));
        names.collect(&folder.join("tests"));
        Some(names)
    }

    fn collect(&mut self, folder: &Path) {
        for path in fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()) {
            self.0.extend(path.file_stem().map(|name| name.to_string_lossy().into_owned()));
            if path.is_dir() {
                self.collect(&path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = fs::read_to_string(&path).expect("a source file");
                self.0.extend(text.lines().filter_map(defined).map(str::to_owned));
            }
        }
    }
}

/// Returns the name that a line of Rust defines, if any.
fn defined(line: &str) -> Option<&str> {
    let behind = ["fn ", "mod "].iter().find_map(|word| line.split_once(word)).map(|(_, rest)| rest);
    let name = behind.or_else(|| line.strip_prefix("    ").filter(|line| line.contains(": ")))?;
    name.split(|symbol: char| !symbol.is_alphanumeric() && symbol != '_').next()
}

#[derive(Default)]
struct Sources(BTreeMap<String, Option<Names>>);

impl Sources {
    fn have(&mut self, test: &str) -> bool {
        if test.contains('/') {
            return root().join(test).exists();
        }
        let mut names = test.split("::");
        let of = names.next().unwrap_or_default();
        let known = self.0.entry(of.to_owned()).or_insert_with(|| Names::read(of));
        known.as_ref().is_some_and(|known| names.all(|name| known.0.contains(name)))
    }
}

/// Returns the difference IDs in a text, such as `K15`.
fn ids(text: &str) -> impl Iterator<Item = &str> {
    text.split(|symbol: char| !symbol.is_ascii_alphanumeric()).filter(|word| {
        word.strip_prefix(['D', 'K'])
            .is_some_and(|number| number.len() >= 2 && number.bytes().all(|digit| digit.is_ascii_digit()))
    })
}

#[test]
fn every_row_has_an_answer_and_tests_that_exist() {
    let differences: BTreeSet<&str> =
        DIFFERENCES.lines().filter_map(|line| line.split('\t').next()).collect();
    let (mut sources, mut faults) = (Sources::default(), Vec::new());
    let rows = rows();
    for Row { part, name, state, tests } in &rows {
        if !["done", "absent", "excused: "].iter().any(|start| state.starts_with(start)) {
            faults.push(format!("{part}, {name}: neither done nor excused: {state}"));
        }
        if tests.is_empty() && !state.contains("no test") && !state.starts_with("excused: ") {
            faults.push(format!("{part}, {name}: no test is named"));
        }
        let unknown = ids(state).filter(|id| !differences.contains(id));
        faults.extend(unknown.map(|id| format!("{part}, {name}: there is no difference {id}")));
        let missing = tests.iter().filter(|test| !sources.have(test));
        faults.extend(missing.map(|test| format!("{part}, {name}: there is no {test}")));
    }
    assert!(rows.len() > 650, "only {} rows", rows.len());
    assert!(faults.is_empty(), "{} faults\n{}", faults.len(), faults.join("\n"));
}

#[test]
fn every_flag_and_every_metric_has_a_row() {
    let rows = rows();
    let known: BTreeSet<(&str, &str)> =
        rows.iter().map(|row| (row.part.as_str(), row.name.as_str())).collect();
    let first_two = |line: &'static str| line.split_once('\t').expect("fields");
    let flags = FLAGS.lines().skip(1).map(|line| {
        let (kind, rest) = first_two(line);
        (kind, first_two(rest).0)
    });
    let metrics = METRICS.lines().skip(1).map(|line| ("family", first_two(line).0));
    let metrics = metrics.filter(|(_, name)| !name.starts_with("RULE:"));
    let missing: Vec<_> = flags.chain(metrics).filter(|row| !known.contains(row)).collect();
    assert!(missing.is_empty(), "no rows for {missing:?}");
}

#[test]
fn every_difference_has_an_id_and_a_reason() {
    let mut seen = BTreeSet::new();
    for line in DIFFERENCES.lines().skip(1) {
        let [id, what, reason] = line.split('\t').collect::<Vec<_>>()[..] else {
            panic!("not three fields: {line}");
        };
        assert!(seen.insert(id), "{id} is used twice");
        assert!(!what.is_empty() && !reason.is_empty(), "{id} says too little");
    }
    let missing = Known::load().expect("the list").missing_in(DIFFERENCES);
    assert!(missing.is_empty(), "allowed by the tests and not in differences.tsv: {missing:?}");
}

#[test]
fn a_test_that_is_gone_is_noticed() {
    let mut sources = Sources::default();
    for (test, there) in [
        ("interop::compat::a_test_that_is_gone_is_noticed", true),
        ("interop::differential::puts", true),
        ("fuzz_targets", true),
        ("tools/check-package", true),
        ("interop::compat::nothing_of_the_kind", false),
        ("nobody::compat", false),
        ("tools/nothing", false),
    ] {
        assert_eq!(sources.have(test), there, "{test}");
    }
    assert_eq!(ids("done; differences D04, K110 to K115, Kx").collect::<Vec<_>>(), ["D04", "K110", "K115"]);
}

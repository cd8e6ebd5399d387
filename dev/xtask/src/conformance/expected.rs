//! Compares the output of a Go test with the list of expected differences.

use std::collections::HashMap;

use anyhow::{Result, bail};

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Verdict {
    Passed,
    PassedUnexpectedly,
    Failed,
    FailedAsExpected,
    /// The test skipped itself, or all of its subtests.
    Skipped,
    /// The list says not to run the test.
    Excluded,
}

impl Verdict {
    pub fn label(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::PassedUnexpectedly => "FAILED: it passed, but is listed as failing",
            Self::Failed => "FAILED",
            Self::FailedAsExpected => "failed as expected",
            Self::Skipped => "skipped",
            Self::Excluded => "excluded",
        }
    }
}

enum Rule<'a> {
    Exclude,
    Fails(&'a str),
    Set(&'a str),
}

/// The rows of `expected.tsv` or `integration.tsv`, by test or subtest. The former's header describes the columns.
#[derive(Default)]
pub struct Expected<'a>(HashMap<&'a str, Rule<'a>>);

impl<'a> Expected<'a> {
    pub fn parse(table: &'a str) -> Result<Self> {
        let mut rules = HashMap::new();
        for row in table.lines().filter(|line| !line.starts_with('#')) {
            match row.split('\t').filter(|cell| !cell.is_empty()).collect::<Vec<_>>()[..] {
                [test, "exclude", "-", _reason] if !test.contains('/') => rules.insert(test, Rule::Exclude),
                [test, "fails", message, _reason] => rules.insert(test, Rule::Fails(message)),
                [test, "set", setting, _reason] if setting.contains('=') => {
                    rules.insert(test, Rule::Set(setting))
                }
                _ => bail!("invalid row in the list of expected differences: {row:?}"),
            };
        }
        Ok(Self(rules))
    }

    pub fn excludes(&self, test: &str) -> bool {
        matches!(self.0.get(test), Some(Rule::Exclude))
    }

    /// Returns the name and value of the environment variable that a test needs.
    pub fn setting(&self, test: &str) -> Option<(&str, &str)> {
        let Rule::Set(setting) = self.0.get(test)? else { return None };
        setting.split_once('=')
    }

    pub fn judge(&self, test: &str, output: &str) -> Verdict {
        let [passed, failed, skipped] = ["PASS", "FAIL", "SKIP"].map(|result| tests_with(result, output));
        let finished = [&passed[..], &failed, &skipped].concat();

        let is_expected_failure = |name: &str| match self.0.get(name) {
            Some(Rule::Fails(message)) => output_of(name, output).contains(message),
            _ => has_subtest(name, &failed),
        };
        let crashed = !finished.contains(&test) || output.contains("\npanic: ");

        if crashed || !failed.iter().all(|name| is_expected_failure(name)) {
            Verdict::Failed
        } else if passed.iter().any(|name| matches!(self.0.get(name), Some(Rule::Fails(_)))) {
            Verdict::PassedUnexpectedly
        } else if !failed.is_empty() {
            Verdict::FailedAsExpected
        } else if passed.iter().all(|name| has_subtest(name, &finished)) {
            Verdict::Skipped
        } else {
            Verdict::Passed
        }
    }
}

/// Returns the names in lines such as `--- PASS: TestPut/NoTLS (0.12s)`.
fn tests_with<'a>(result: &str, output: &'a str) -> Vec<&'a str> {
    output.split(&format!("--- {result}: ")).skip(1).filter_map(|rest| rest.split(' ').next()).collect()
}

/// Returns the output from the start of a test or subtest to the start of the next one.
fn output_of<'a>(name: &str, output: &'a str) -> &'a str {
    output.split("=== RUN   ").find(|part| part.lines().next() == Some(name)).unwrap_or_default()
}

fn has_subtest(parent: &str, names: &[&str]) -> bool {
    names.iter().any(|name| name.strip_prefix(parent).is_some_and(|rest| rest.starts_with('/')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_accepted_only_with_the_listed_name_and_message() {
        let expected = Expected::parse("T/a\tfails\tno metric\twhy").unwrap();

        for (text, results, verdict) in [
            ("", "PASS: T,PASS: T/b,SKIP: T/c", Verdict::Passed),
            ("", "PASS: T,PASS: T/a", Verdict::PassedUnexpectedly),
            ("", "PASS: T,SKIP: T/c", Verdict::Skipped),
            ("", "SKIP: T", Verdict::Skipped),
            ("no metric", "FAIL: T,FAIL: T/a", Verdict::FailedAsExpected),
            ("=== RUN   T/b\nno metric", "FAIL: T,FAIL: T/a", Verdict::Failed),
            ("compacted", "FAIL: T,FAIL: T/a", Verdict::Failed),
            ("no metric", "FAIL: T,FAIL: T/a,FAIL: T/c", Verdict::Failed),
            ("no metric\npanic: nil", "FAIL: T,FAIL: T/a", Verdict::Failed),
            ("", "FAIL: T,PASS: T/c", Verdict::Failed),
            ("killed", "", Verdict::Failed),
        ] {
            let output =
                format!("=== RUN   T/a\n{text}\n--- {} (1s)", results.replace(',', " (1s)\n    --- "));
            assert_eq!(expected.judge("T", &output), verdict, "{output}");
        }
    }

    #[test]
    fn a_row_needs_a_known_rule_and_a_reason() {
        assert!(Expected::parse(include_str!("../../../../tools/conformance/etcd/expected.tsv")).is_ok());
        assert!(Expected::parse(include_str!("../../../../tools/conformance/etcd/integration.tsv")).is_ok());

        for row in ["T\tfails\tmessage\t", "T\tflaky\tmessage\twhy", "T/a\texclude\t-\twhy"] {
            assert!(Expected::parse(row).is_err(), "{row}");
        }
    }
}

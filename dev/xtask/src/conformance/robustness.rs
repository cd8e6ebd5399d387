//! Runs the scenarios of etcd's robustness suite, through the driver in `tools/conformance/robustness/`.

use std::path::Path;
use std::time::Instant;

use anyhow::{Result, ensure};

use super::expected::{Expected, Verdict};
use super::package::{self, Package};
use super::{Binaries, fetch_previous_release};

const LEFT_OUT: &str =
    "Left out: faults that need Go failpoints, scenarios that need LazyFS, and downgrades under high traffic";

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    binaries: Binaries,
    /// Print the selected scenarios instead of running them
    #[arg(long)]
    list: bool,
    /// Fail a scenario whose linearizability is undecided after this time
    #[arg(long, value_name = "SECONDS", default_value_t = 120, value_parser = clap::value_parser!(u16).range(1..=480))]
    check_timeout: u16,
    /// Run only the scenarios whose names contain one of these texts, such as `Issue20221` or `Kill`
    filters: Vec<String>,
}

#[derive(Debug, PartialEq)]
struct Scenario<'a> {
    name: &'a str,
    /// How it differs from the suite's scenario, or empty.
    substitution: &'a str,
}

pub fn run(options: &Options) -> Result<()> {
    let binaries = options.binaries.prepare()?;
    let driver = build_driver(&binaries, options)?;

    let listing = driver.run("TestList", &binaries, None)?;
    let is_complete = Expected::default().judge("TestList", &listing) == Verdict::Passed;
    ensure!(is_complete, "cannot list the scenarios:\n{listing}");
    let scenarios = select(&listing, &options.filters)?;

    if options.list {
        for scenario in &scenarios {
            println!("{}{}", scenario.name, remarks([scenario.substitution]));
        }
        println!("\n{LEFT_OUT}");
        return Ok(());
    }

    // The suite requires a minimum rate of requests, so the scenarios do not share the machine.
    let verdicts = scenarios.iter().map(|scenario| run_scenario(&driver, scenario, &binaries));
    summarize(&verdicts.collect::<Result<Vec<_>>>()?)
}

fn build_driver(binaries: &Path, options: &Options) -> Result<Package> {
    let module = Path::new("tools/conformance/robustness");
    let mut driver = Package::build(module, "retcd.test/conformance/robustness", &[])?;

    let suite = package::source_dir(module, "go.etcd.io/etcd/tests/v3/robustness/scenarios")?;
    driver.flags = vec![
        format!("-bin-dir={}", binaries.display()),
        format!("-bin-last-release={}", fetch_previous_release()?.display()),
        format!("-cert-dir={}", suite.join("../../fixtures").display()),
        format!("-check-timeout={}s", options.check_timeout),
    ];
    Ok(driver)
}

/// Returns the scenarios in the driver's listing that match the filters. Each filter must match one.
fn select<'a>(listing: &'a str, filters: &[String]) -> Result<Vec<Scenario<'a>>> {
    let rows = listing.lines().filter_map(|line| line.strip_prefix("scenario: ")?.split_once('\t'));
    let mut scenarios: Vec<_> = rows.map(|(name, substitution)| Scenario { name, substitution }).collect();

    for text in filters {
        let is_known = scenarios.iter().any(|scenario| scenario.name.contains(text));
        ensure!(is_known, "no scenario has {text:?} in its name; --list prints the names");
    }
    scenarios
        .retain(|scenario| filters.is_empty() || filters.iter().any(|text| scenario.name.contains(text)));
    Ok(scenarios)
}

fn run_scenario(driver: &Package, scenario: &Scenario, binaries: &Path) -> Result<Verdict> {
    let (test, start) = (format!("TestScenario/{}", scenario.name), Instant::now());
    let output = driver.run(&test, binaries, None)?;
    let verdict = Expected::default().judge(&test, &output);

    let outcomes = output.lines().filter_map(|line| line.strip_prefix("outcome: "));
    let too_slow =
        output.contains("Requiring minimal").then_some("too few requests per second for the suite");
    let remarks = remarks(outcomes.chain(too_slow).chain([scenario.substitution]));
    println!("{}: {} in {} s{remarks}", scenario.name, verdict.label(), start.elapsed().as_secs());
    Ok(verdict)
}

fn remarks<'a>(texts: impl IntoIterator<Item = &'a str>) -> String {
    let texts: Vec<_> = texts.into_iter().filter(|text| !text.is_empty()).collect();
    if texts.is_empty() { String::new() } else { format!(" ({})", texts.join("; ")) }
}

/// Succeeds only if there were scenarios, and all of them ran and passed.
fn summarize(verdicts: &[Verdict]) -> Result<()> {
    let count = |wanted| verdicts.iter().filter(|verdict| **verdict == wanted).count();
    let (passed, skipped) = (count(Verdict::Passed), count(Verdict::Skipped));
    let failed = verdicts.len() - passed - skipped;
    println!("\n{LEFT_OUT}\n{passed} passed, {failed} failed, {skipped} skipped");

    ensure!(!verdicts.is_empty(), "no scenario ran");
    let output = package::output_dir().join("robustness");
    ensure!(passed == verdicts.len(), "not all scenarios passed; their output is in {}", output.display());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_without_scenarios_fails() {
        assert_eq!(select("--- PASS: TestList (0s)", &[]).unwrap(), []);
        assert_eq!(summarize(&[]).unwrap_err().to_string(), "no scenario ran");
    }

    #[test]
    fn a_run_passes_only_if_every_scenario_ran_and_passed() {
        for (output, passes) in [
            ("--- PASS: TestScenario (1s)\n    --- PASS: TestScenario/A (1s)", true),
            ("--- PASS: TestScenario (1s)\n    --- SKIP: TestScenario/A (1s)", false),
            ("--- FAIL: TestScenario (1s)\n    --- FAIL: TestScenario/A (1s)", false),
            ("--- PASS: TestScenario (1s)\ntesting: warning: no tests to run\nPASS", false),
            ("", false),
        ] {
            let verdict = Expected::default().judge("TestScenario/A", output);
            assert_eq!(summarize(&[Verdict::Passed, verdict]).is_ok(), passes, "{output}");
        }
    }

    #[test]
    fn every_filter_must_select_a_scenario() {
        let listing = "=== RUN   TestList\nscenario: Issue1\ta kill\nscenario: Traffic-Kill\t\n";

        let selected = select(listing, &["Issue".into()]).unwrap();
        assert_eq!(selected, [Scenario { name: "Issue1", substitution: "a kill" }]);
        assert_eq!(select(listing, &[]).unwrap().len(), 2);
        assert!(select(listing, &["Issue".into(), "Isue2".into()]).is_err());
    }
}

//! Runs test commands, and collects their counts and failures for the summary.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result};

pub struct Report {
    log: File,
    rows: Vec<String>,
    /// The relevant output of each command that failed.
    failures: Vec<String>,
    passed: usize,
    shows_all_output: bool,
}

impl Report {
    /// Creates a report that copies all output to the file `log`. Without `shows_all_output`, it prints only progress.
    pub fn new(log: &Path, shows_all_output: bool) -> Result<Self> {
        Ok(Self {
            log: File::create(log)?,
            rows: Vec::new(),
            failures: Vec::new(),
            passed: 0,
            shows_all_output,
        })
    }

    /// Runs `cargo test` or nextest. A failure is recorded and not returned, so that the other suites still run.
    pub fn run(&mut self, suite: &str, mut command: Command) -> Result<()> {
        println!("== {suite}");
        let started = Instant::now();
        let (reader, writer) = std::io::pipe()?;
        command.env("CARGO_TERM_COLOR", "never").stdout(writer.try_clone()?).stderr(writer);
        let mut child = command.spawn().with_context(|| format!("cannot start the suite: {suite}"))?;
        // The command holds the pipe open.
        drop(command);

        let mut results = Results::default();
        for line in BufReader::new(reader).split(b'\n') {
            let line = String::from_utf8_lossy(&line?).into_owned();
            if self.shows_all_output || is_progress(&line) {
                println!("{line}");
            }
            writeln!(self.log, "{line}")?;
            results.read(&line);
        }

        let Results { passed, failed, details, .. } = results;
        let status = child.wait()?;
        if !status.success() {
            self.failures.push(format!("== {suite}: {status}\n{details}"));
        }

        let verdict = if status.success() { "ok" } else { "FAILED" };
        let seconds = started.elapsed().as_secs();
        self.rows.push(format!("{suite:<24}{verdict:<7}{passed:>5} passed{failed:>4} failed{seconds:>6} s"));
        self.passed += passed;
        Ok(())
    }

    /// Repeats the failures, because a CI system may keep only the end of a log. Then prints the counts.
    pub fn print(&self) {
        println!("{}\n{}", self.failures.join("\n"), self.rows.join("\n"));
    }

    pub fn has_failures(&self) -> bool {
        !self.failures.is_empty()
    }

    pub fn passed(&self) -> usize {
        self.passed
    }
}

/// What the output of one command says.
#[derive(Default)]
struct Results {
    passed: usize,
    failed: usize,
    details: String,
    is_in_details: bool,
}

impl Results {
    fn read(&mut self, line: &str) {
        // nextest indents the output of a failed test, so the result line in that output is not counted.
        let is_cargo_result = line.starts_with("test result: ");
        let is_nextest_summary = line.trim_start().starts_with("Summary [");
        if is_cargo_result || is_nextest_summary {
            self.passed += number_before(line, " passed");
            self.failed += number_before(line, " failed") + number_before(line, " timed out");
        }

        if is_nextest_summary || line == "failures:" {
            self.is_in_details = true;
        } else if is_cargo_result {
            self.is_in_details = false;
        } else if self.is_in_details || line.starts_with("error") {
            self.details.extend([line, "\n"]);
        }
    }
}

/// Servers inside a test process write their logs past the test harness, so most other lines are log records.
fn is_progress(line: &str) -> bool {
    const STARTS: [&str; 9] = [
        "Compiling ",
        "Running ",
        "test result: ",
        "error",
        "PASS [",
        "FAIL [",
        "SLOW [",
        "TIMEOUT [",
        "Summary [",
    ];
    STARTS.iter().any(|start| line.trim_start().starts_with(start))
}

fn number_before(line: &str, label: &str) -> usize {
    line.split_once(label).and_then(|(before, _)| before.rsplit(' ').next()?.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(lines: &[&str]) -> Results {
        let mut results = Results::default();
        lines.iter().for_each(|line| results.read(line));
        results
    }

    #[test]
    fn the_counts_of_all_test_binaries_are_added() {
        let results = read(&[
            "failures:",
            "    broken",
            "test result: FAILED. 3 passed; 1 failed; 0 ignored",
            "test other ... ok",
            "test result: ok. 10 passed; 0 failed; 0 ignored",
        ]);

        assert_eq!((results.passed, results.failed), (13, 1));
        assert_eq!(results.details, "    broken\n");
    }

    #[test]
    fn log_records_are_no_progress() {
        assert!(
            is_progress("        PASS [   0.1s] wal reopens") && is_progress("test result: ok. 1 passed")
        );
        assert!(!is_progress(r#"{"level":"error","msg":"injected"}"#));
        assert!(!is_progress(r#"test reopens ... {"level":"info"}"#));
    }

    #[test]
    fn nextest_failures_and_timeouts_are_counted_once() {
        let results = read(&[
            "     Summary [   1.000s] 9 tests run: 6 passed (1 slow), 2 failed, 1 timed out, 0 skipped",
            "    test result: FAILED. 0 passed; 1 failed; 0 ignored",
        ]);

        assert_eq!((results.passed, results.failed), (6, 3));
    }
}

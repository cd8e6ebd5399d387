//! `cargo xtask test`: selects, builds and runs the test suites.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::process::{command, root, run, stdout, target};
use crate::report::Report;
use crate::requirements::{self, Requirement, UPSTREAM};

pub const OPERATOR: &str = "--manifest-path=operator/Cargo.toml";
/// Most tests wait for timers and other processes, so nextest runs more tests than there are cores.
const TESTS_PER_CORE: usize = 3;
/// With more tests at a time, the disk and the range of test ports become the limit.
const MAX_TESTS: usize = 24;
/// This feature adds the test binaries that need upstream etcd. It changes no other crate, so nothing is compiled twice.
const UPSTREAM_FEATURE: &str = "--features=interop/real";
/// Those binaries, as a nextest filter.
const UPSTREAM_BINARIES: &str =
    "package(interop) & kind(test) & not binary(compat) & not binary(three_members)";
/// `--quick` also leaves out the tests whose names contain one of these texts, because they need Go.
const GO_TESTS: &[&str] = &["no_chain_is_accepted_that_go_rejects"];
/// It leaves out these too. They compute for minutes, and do not depend on the real clock.
const SIMULATIONS: &[&str] = &[
    "three_hundred_seeds_find_nothing",
    "a_thousand_membership_changes_under_load",
    "every_injected_bug_is_detected",
];

#[derive(clap::Args)]
pub struct Options {
    /// Run only the fast tests, and fetch no test tools
    #[arg(long, conflicts_with = "ci")]
    quick: bool,
    /// Install missing Debian packages (needs root), and fail if a suite cannot run
    #[arg(long)]
    ci: bool,
    /// Run only the long simulations
    #[arg(long, conflicts_with_all = ["quick", "ci", "etcd", "arguments"])]
    simulations: bool,
    /// With --ci: leave out the tests that --quick and --simulations run
    #[arg(long, requires = "ci", conflicts_with = "arguments")]
    after_quick: bool,
    /// Test against this etcd release only [default: 3.7, then a subset against 3.6 and 3.5]
    #[arg(long, value_name = "VERSION", value_parser = ["3.5", "3.6", "3.7"])]
    etcd: Option<String>,
    /// Parts of test names, such as `migration::`. If there is an option among them, all go to `cargo test`
    #[arg(allow_hyphen_values = true, trailing_var_arg = true)]
    arguments: Vec<String>,
}

impl Options {
    fn has_cargo_options(&self) -> bool {
        self.arguments.iter().any(|argument| argument.starts_with('-'))
    }

    fn requirements(&self) -> Result<Vec<&'static Requirement>> {
        if self.quick {
            return Ok(requirements::QUICK.iter().collect());
        }
        if self.simulations {
            return Ok(Vec::new());
        }
        if self.arguments.is_empty() || self.has_cargo_options() {
            return Ok(requirements::ALL.iter().collect());
        }

        let all = self.named_tests(&[UPSTREAM_FEATURE])?;
        let needs_upstream = all.len() > self.named_tests(&[])?.len();
        Ok(requirements::of_tests(&all, needs_upstream))
    }

    /// Builds the tests, and returns the names of those that the arguments select.
    fn named_tests(&self, features: &[&str]) -> Result<Vec<String>> {
        run(command("cargo build --workspace --bins --tests").args(features))?;

        let mut list = command("cargo test --quiet --workspace --tests");
        let listing = stdout(list.args(features).args(["--", "--list"]).args(&self.arguments))?;
        Ok(listing.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
    }
}

pub fn run_tests(options: &Options) -> Result<()> {
    if options.ci {
        requirements::install_packages()?;
    }
    let missing = requirements::provide(options.requirements()?);
    let skipped = requirements::describe(&missing);
    ensure!(
        !options.ci || requirements::suffice_for_ci(&missing),
        "--ci does not allow skipping:\n{skipped}"
    );

    let plan = Plan { options, missing };
    let examples = (!options.quick).then_some("--examples");
    run(command("cargo build --bins --tests").args(examples).args(plan.packages()))?;

    plan.remove_member_logs();
    let log = target().join(if options.simulations { "simulations.log" } else { "tests.log" });
    let mut report = Report::new(&log, options.has_cargo_options())?;
    plan.run(&mut report)?;

    if !skipped.is_empty() {
        print!("\nNot run on this machine:\n{skipped}");
    }
    report.print();
    ensure!(!report.has_failures(), "tests failed; the members' logs are in {}", member_logs().display());
    ensure!(report.passed() > 0 || plan.runs_no_test(), "no test matches {:?}", options.arguments);

    plan.remove_member_logs();
    Ok(())
}

fn member_logs() -> PathBuf {
    target().join("test-logs")
}

struct Plan<'a> {
    options: &'a Options,
    missing: Vec<&'a Requirement>,
}

impl Plan<'_> {
    fn run(&self, report: &mut Report) -> Result<()> {
        let Options { quick, etcd, arguments, .. } = self.options;
        let version = etcd.as_deref().unwrap_or("3.7");

        if self.options.has_cargo_options() {
            let mut cargo = with_environment(command("cargo test"), version);
            let fast = ["--workspace", "--exclude=interop", "--exclude=sim", "--exclude=fuzz-targets"];
            cargo.args(if *quick { &fast[..] } else { &[] }).args(modules_as_filters(arguments));
            return report.run("cargo test", cargo);
        }
        if self.options.simulations {
            let names: Vec<_> = SIMULATIONS.iter().map(|&name| name.to_owned()).collect();
            return report.run("simulations", self.workspace_tests(version, &["--tests"], &names));
        }
        if *quick || etcd.is_some() || !arguments.is_empty() {
            return report.run("workspace", self.workspace_tests(version, &["--tests"], arguments));
        }

        report.run("workspace", self.workspace_tests(version, &["--tests"], &[]))?;

        if self.has_upstream() {
            for older in ["3.6", "3.5"] {
                let targets = ["--test=integration", "--test=security"];
                let tests = self.workspace_tests(older, &targets, &repeated_against(older)?);
                report.run(&format!("against etcd {older}"), tests)?;
            }
        }

        let mut examples = command("cargo test --doc --quiet --no-fail-fast");
        examples.args(self.packages());
        report.run("documentation examples", examples)?;

        report.run("operator", command(&format!("cargo test --no-fail-fast {OPERATOR}")))
    }

    /// The simulations start no member, and may run beside tests that do.
    fn remove_member_logs(&self) {
        if !self.options.simulations {
            let _ = std::fs::remove_dir_all(member_logs());
        }
    }

    fn has_upstream(&self) -> bool {
        !self.options.quick && !self.missing.contains(&&UPSTREAM)
    }

    fn runs_no_test(&self) -> bool {
        self.options.arguments.iter().any(|argument| ["--no-run", "--list", "--help"].contains(&&**argument))
    }

    /// Every command must select the same packages. Another selection changes features, and recompiles most crates.
    fn packages(&self) -> &'static [&'static str] {
        if self.has_upstream() { &["--workspace", UPSTREAM_FEATURE] } else { &["--workspace"] }
    }

    fn workspace_tests(&self, version: &str, targets: &[&str], filters: &[String]) -> Command {
        let mut tests =
            if requirements::has_nextest() { nextest() } else { command("cargo test --no-fail-fast") };
        if self.options.after_quick {
            let go: String = GO_TESTS.iter().map(|name| format!(" | test({name})")).collect();
            tests.arg(format!("--filterset=({UPSTREAM_BINARIES}){go}"));
        }
        tests.args(self.packages()).args(targets).arg("--").args(filters);

        let slow = if self.options.quick { [GO_TESTS, SIMULATIONS].concat() } else { Vec::new() };
        for name in self.missing.iter().flat_map(|requirement| requirement.tests).chain(&slow) {
            tests.args(["--skip", name]);
        }
        if self.options.ci {
            // This makes a test fail instead of skipping itself.
            tests.env("CI", "true");
        }
        with_environment(tests, version)
    }
}

fn nextest() -> Command {
    let mut nextest = command("cargo nextest run");
    if std::env::var_os("NEXTEST_TEST_THREADS").is_none() {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        nextest.arg(format!("--test-threads={}", MAX_TESTS.min(cores * TESTS_PER_CORE)));
    }
    nextest
}

/// Sets the variables that the crate `interop` reads.
fn with_environment(mut tests: Command, version: &str) -> Command {
    tests.env("RETCD_ETCD_VERSION", version).env("RETCD_TEST_LOGS", member_logs().join(version));
    if std::env::var_os("RETCD_BIN_DIR").is_none() {
        tests.env("RETCD_BIN_DIR", target().join("debug"));
    }
    tests
}

/// Returns filters for the tests that are repeated against an older etcd release.
fn repeated_against(version: &str) -> Result<Vec<String>> {
    let table = std::fs::read_to_string("dev/interop/older-releases.tsv")?;
    let rows = table.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once('\t'));
    Ok(rows
        .filter(|(versions, _)| versions.contains(version))
        .flat_map(|(_, filter)| filter.split(' '))
        .map(str::to_owned)
        .collect())
}

/// Lets `--test NAME` select a module of `interop`'s integration binary, as if the module were a binary.
fn modules_as_filters(arguments: &[String]) -> Vec<String> {
    let modules = root().join("dev/interop/tests/integration");
    let is_module = |name: &str| modules.join(name).is_dir() || modules.join(format!("{name}.rs")).exists();

    let mut arguments = arguments.to_vec();
    if arguments.iter().any(|argument| argument.contains("interop"))
        && let Some(option) = arguments.windows(2).position(|pair| pair[0] == "--test" && is_module(&pair[1]))
    {
        let module = std::mem::replace(&mut arguments[option + 1], "integration".to_owned());
        if arguments.get(option + 2).is_none_or(|next| next.starts_with('-')) {
            arguments.insert(option + 2, format!("{module}::"));
        }
    }
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_module_can_be_selected_like_a_test_binary() {
        for (given, expected) in [
            ("-p interop --test faults", "-p interop --test integration faults::"),
            ("-p interop --test backup lost_clusters", "-p interop --test integration lost_clusters"),
            ("-p interop --test security", "-p interop --test security"),
            ("-p consensus --test chaos", "-p consensus --test chaos"),
        ] {
            let arguments: Vec<String> = given.split(' ').map(str::to_owned).collect();
            assert_eq!(modules_as_filters(&arguments).join(" "), expected);
        }
    }
}

//! Runs Go tests against retcd's binaries: those of Kubernetes and etcd, which `tools/conformance/` pins, and the
//! check of watches.

mod expected;
pub mod integration;
mod package;
pub mod robustness;
pub mod watch_check;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, mpsc};

use anyhow::{Context, Result, ensure};

use crate::process::{cache, command, run, stdout, target};
use expected::{Expected, Verdict};
use package::Package;

// How many tests of a whole suite must pass, as `docs/start/safety.md` claims. A test that skips itself fails nothing else.
const STORAGE_PASSES: usize = 105;
const E2E_PASSES: usize = 284;
// This leaves out `TestWatchResumeAfterDisconnect`, which skips itself if it loses a race.
const INTEGRATION_PASSES: usize = 382;

#[derive(clap::Args)]
struct Binaries {
    /// Test the etcd, etcdctl and etcdutl in this directory [default: build retcd]
    #[arg(long = "binaries", value_name = "DIR", value_parser = |path: &str| std::fs::canonicalize(path))]
    dir: Option<PathBuf>,
}

impl Binaries {
    /// Checks that this machine can run the tests, and returns the directory of the binaries under test.
    fn prepare(&self) -> Result<PathBuf> {
        run(package::isolated().arg("true")).context("the tests need `unshare`, `ip` and user namespaces")?;

        let Some(dir) = &self.dir else {
            run(&mut command("tools/test-programs"))?;
            return Ok(target().join("debug"));
        };
        ensure!(dir.join("etcd").is_file(), "{} contains no etcd binary", dir.display());
        Ok(dir.clone())
    }
}

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    binaries: Binaries,
    /// The number of tests to run at a time
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..))]
    jobs: u8,
    /// Run only the tests whose names contain one of these texts, such as `Watch` or `common/`
    filters: Vec<String>,
}

pub fn kubernetes_storage(options: &Options) -> Result<()> {
    let module = Path::new("tools/conformance/kubernetes");
    let binaries = options.binaries.prepare()?;

    // Kubernetes compiles faster without optimisation.
    let build_flags = ["-gcflags=k8s.io/...=-N -l -dwarf=false"];
    let store = Package::build(module, "k8s.io/apiserver/pkg/storage/etcd3", &build_flags)?;
    let delegator = Package::build(module, "k8s.io/apiserver/pkg/storage/cacher/delegator", &build_flags)?;
    let mut watch_cache = Package::build(module, "k8s.io/apiserver/pkg/storage/cacher", &build_flags)?;
    // In this package, only this file calls the conformance functions.
    watch_cache.keep_tests_in("watcher_test.go")?;

    run_tests(&[store, delegator, watch_cache], &Expected::default(), STORAGE_PASSES, &binaries, options)
}

pub fn etcd_e2e(options: &Options) -> Result<()> {
    let module = Path::new("tools/conformance/etcd");
    let table = std::fs::read_to_string(module.join("expected.tsv"))?;
    let expected = Expected::parse(&table)?;
    let binaries = options.binaries.prepare()?;
    let previous_release = fetch_previous_release()?;

    // Some tests expect the server to have their own patch version.
    let version = reported_version(&binaries)?;
    let build_flags =
        ["-tags=e2e", &format!("-ldflags=-s -X go.etcd.io/etcd/api/v3/version.Version={version}")];

    let mut packages = [
        Package::build(module, "go.etcd.io/etcd/tests/v3/e2e", &build_flags)?,
        Package::build(module, "go.etcd.io/etcd/tests/v3/common", &build_flags)?,
    ];
    for package in &mut packages {
        package.link_sibling("fixtures")?;
        package.flags = vec![
            format!("-bin-dir={}", binaries.display()),
            format!("-bin-last-release={}", previous_release.display()),
        ];
    }

    run_tests(&packages, &expected, E2E_PASSES, &binaries, options)
}

/// Returns the etcd binary with which etcd's tests downgrade and mix clusters.
fn fetch_previous_release() -> Result<PathBuf> {
    run(&mut command("tools/fetch-etcd 3.6"))?;
    Ok(cache().join("etcd/3.6/etcd"))
}

fn reported_version(binaries: &Path) -> Result<String> {
    let text = stdout(Command::new(binaries.join("etcd")).arg("--version"))?;
    let version = text.lines().find_map(|line| line.strip_prefix("etcd Version: "));
    version.map(str::to_owned).with_context(|| format!("etcd --version printed {text:?}"))
}

fn run_tests(
    packages: &[Package],
    expected: &Expected,
    suite_passes: usize,
    binaries: &Path,
    options: &Options,
) -> Result<()> {
    let filters = &options.filters;
    let tests = packages.iter().flat_map(|package| package.tests.iter().map(move |test| (package, test)));
    let queue = Mutex::new(tests.filter(|(package, test)| {
        filters.is_empty() || filters.iter().any(|text| format!("{}/{test}", package.name).contains(text))
    }));
    let next_test = || queue.lock().expect("filtering does not panic").next();

    let (sender, results) = mpsc::channel();
    std::thread::scope(|scope| {
        for _ in 0..options.jobs {
            scope.spawn(|| {
                while let Some((package, test)) = next_test() {
                    let verdict = run_test(package, test, expected, binaries);
                    sender.send(verdict).expect("the receiver outlives the threads");
                }
            });
        }
    });

    let required_passes = if filters.is_empty() { suite_passes } else { 0 };
    summarize(&results.try_iter().collect::<Result<Vec<_>>>()?, required_passes)
}

fn run_test(package: &Package, test: &str, expected: &Expected, binaries: &Path) -> Result<Verdict> {
    let verdict = if expected.excludes(test) {
        Verdict::Excluded
    } else {
        expected.judge(test, &package.run(test, binaries, expected.setting(test))?)
    };

    println!("{}/{test}: {}", package.name, verdict.label());
    Ok(verdict)
}

fn summarize(verdicts: &[Verdict], required_passes: usize) -> Result<()> {
    let count = |wanted| verdicts.iter().filter(|verdict| **verdict == wanted).count();
    let passed = count(Verdict::Passed);
    let failed = count(Verdict::Failed) + count(Verdict::PassedUnexpectedly);
    let different = count(Verdict::FailedAsExpected);

    println!(
        "\n{passed} passed, {failed} failed, {different} failed as expected, {} skipped, {} excluded",
        count(Verdict::Skipped),
        count(Verdict::Excluded),
    );

    ensure!(failed == 0, "tests failed; their output is in {}", package::output_dir().display());
    ensure!(passed + different > 0, "no test ran");
    ensure!(passed >= required_passes, "at least {required_passes} tests must pass: check the skipped ones");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suite_fails_if_a_claimed_test_skips_itself() {
        let verdicts = [Verdict::Passed, Verdict::Skipped, Verdict::FailedAsExpected];
        assert!(summarize(&verdicts, 1).is_ok());
        assert!(summarize(&verdicts, 2).is_err());
    }
}

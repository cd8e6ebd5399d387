//! Builds the tests of a Go package, and runs each one in namespaces of its own.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

use crate::process::{command, run, stdout, target};

const TEST_FLAGS: [&str; 2] = ["-test.v", "-test.timeout=10m"];

pub struct Package {
    pub name: &'static str,
    /// The names of the top-level tests.
    pub tests: Vec<String>,
    /// Additional flags of the test binary.
    pub flags: Vec<String>,
    /// The package's directory, which is read-only for a published package.
    source_dir: PathBuf,
    /// Holds the tests' binary and output.
    work_dir: PathBuf,
    /// The directory in which the tests run.
    current_dir: PathBuf,
}

impl Package {
    pub fn build(module: &Path, import_path: &'static str, build_flags: &[&str]) -> Result<Self> {
        let (_, name) = import_path.rsplit_once('/').context("the import path has no directory")?;
        let work_dir = output_dir().join(name);
        let binary = work_dir.join("tests");

        eprintln!("Building the tests of {import_path}");
        let mut build = command("tools/go test -C");
        build.arg(module).args(build_flags);
        run(build.args(["-vet=off", "-c", "-o"]).arg(&binary).arg(import_path))?;

        let source_dir = source_dir(module, import_path)?;
        let listing = stdout(isolated().arg(binary).arg("-test.list=^Test"))?;
        let tests = listing.lines().map(str::to_owned).collect();
        Ok(Self { name, tests, flags: Vec::new(), source_dir, current_dir: work_dir.clone(), work_dir })
    }

    pub fn keep_tests_in(&mut self, file: &str) -> Result<()> {
        let source = fs::read_to_string(self.source_dir.join(file))?;
        self.tests.retain(|test| source.contains(&format!("func {test}(")));
        Ok(())
    }

    /// Lets the tests find all files of their module, which must be writable.
    pub fn run_in_source_dir(&mut self) {
        self.current_dir.clone_from(&self.source_dir);
    }

    /// Lets the tests find a directory of their module at `../NAME`.
    pub fn link_sibling(&self, name: &str) -> Result<()> {
        let link = self.work_dir.with_file_name(name);
        run(command("ln -sfn").arg(self.source_dir.with_file_name(name)).arg(link))
    }

    /// Runs a test or subtest with an optional environment variable, and returns its output.
    pub fn run(&self, test: &str, binaries: &Path, setting: Option<(&str, &str)>) -> Result<String> {
        let log_path = self.work_dir.join(format!("{}.log", test.replace('/', "-")));
        let log = File::create(&log_path)?;

        let mut process = isolated();
        process.arg(self.work_dir.join("tests"));
        process.args(TEST_FLAGS).args(&self.flags).arg(format!("-test.run=^{test}$"));
        process.current_dir(&self.current_dir).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        // etcd's tests parse the server log from a terminal, where retcd's default is plain text.
        process.env("ETCD_LOG_FORMAT", "json").env("RETCD_BIN_DIR", binaries).envs(setting);

        // The exit status is ignored: etcd's test binary also fails if a passed test leaks a goroutine.
        process.status()?;
        Ok(String::from_utf8_lossy(&fs::read(log_path)?).into_owned())
    }
}

pub fn source_dir(module: &Path, import_path: &str) -> Result<PathBuf> {
    let line = stdout(command("tools/go list -C").arg(module).args(["-f={{.Dir}}", import_path]))?;
    Ok(line.trim_end().into())
}

pub fn output_dir() -> PathBuf {
    target().join("conformance")
}

/// Returns a command that runs its arguments with only a loopback interface, and leaves no process behind.
pub fn isolated() -> Command {
    let mut unshare = command("unshare --map-root-user --net --pid --mount-proc --kill-child sh -c");
    unshare.args([r#"ip link set lo up && exec "$@""#, "sh"]);
    unshare
}

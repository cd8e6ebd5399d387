//! `cargo xtask`: the entry point for development tasks. It calls Cargo and the scripts in `tools/`.

#![forbid(unsafe_code)]

mod conformance;
mod process;
mod report;
mod requirements;
mod test;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Result, ensure};
use clap::Parser;

use process::{command, run};

/// Development tasks of retcd. tools/README.md lists the scripts for packaging, fuzzing and benchmarks.
#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Task {
    /// Build and run the tests, and list those that this machine cannot run
    Test(test::Options),
    /// Put upstream etcd, client libraries, MinIO and nextest into .cache/
    Fetch {
        /// Also install missing Debian packages (needs root)
        #[arg(long)]
        install: bool,
    },
    /// Check formatting, scripts, workflows and dependencies, and run Clippy
    Lint {
        /// Leave out Clippy, which compiles every crate
        #[arg(long)]
        no_clippy: bool,
    },
    /// Regenerate the protobuf code, the reference pages and the CRDs
    Generate,
    /// Check linearizability, availability, leases and resource use under random faults (needs root and FUSE)
    Chaos {
        /// Flags of the test, such as `-etcd 3.7 -time 10m`. `-help` lists them
        #[arg(allow_hyphen_values = true, trailing_var_arg = true)]
        flags: Vec<String>,
    },
    /// Run Kubernetes' storage conformance tests (needs `ip` and user namespaces)
    KubernetesStorage(conformance::Options),
    /// Run etcd's tests/e2e and tests/common (needs `ip` and user namespaces)
    EtcdE2e(conformance::Options),
    /// Run etcd's tests/integration on server processes (needs `ip` and user namespaces)
    EtcdIntegration(conformance::Options),
    /// Run the scenarios of etcd's tests/robustness (needs `ip` and user namespaces)
    Robustness(conformance::robustness::Options),
    /// Check random watchers against a model, under load and faults (needs `ip` and user namespaces)
    WatchCheck(conformance::watch_check::Options),
    /// Upgrade a cluster from an earlier retcd release under load, and roll it back
    Upgrade {
        /// The `etcd` binary of that release
        previous: PathBuf,
    },
}

const MANIFESTS: [&str; 2] = ["--manifest-path=Cargo.toml", test::OPERATOR];

fn main() -> ExitCode {
    let Err(error) = run_task(Task::parse()) else { return ExitCode::SUCCESS };
    eprintln!("error: {error:#}");
    ExitCode::FAILURE
}

fn run_task(task: Task) -> Result<()> {
    let original_dir = std::env::current_dir()?;
    std::env::set_current_dir(process::root())?;

    match task {
        Task::Test(options) => test::run_tests(&options),
        Task::Fetch { install } => fetch(install),
        Task::Lint { no_clippy } => lint(no_clippy),
        Task::Generate => generate(),
        Task::Chaos { flags } => chaos(&flags),
        Task::KubernetesStorage(options) => conformance::kubernetes_storage(&options),
        Task::EtcdE2e(options) => conformance::etcd_e2e(&options),
        Task::EtcdIntegration(options) => conformance::integration::run(&options),
        Task::Robustness(options) => conformance::robustness::run(&options),
        Task::WatchCheck(options) => conformance::watch_check::run(&options),
        Task::Upgrade { previous } => upgrade(&original_dir.join(previous)),
    }
}

fn fetch(install: bool) -> Result<()> {
    if install {
        requirements::install_packages()?;
    }

    let missing = requirements::provide(requirements::ALL);
    let description = requirements::describe(&missing);
    ensure!(requirements::suffice_for_ci(&missing), "some requirements are missing:\n{description}");
    Ok(())
}

fn lint(no_clippy: bool) -> Result<()> {
    for manifest in MANIFESTS {
        run(command("cargo fmt --all --check").arg(manifest))?;
    }
    for language in ["shell", "python", "go", "markdown", "workflows"] {
        run(&mut command(&format!("tools/lint-{language}")))?;
    }

    // The advisory database is hosted on GitHub, which other machines may not be able to reach.
    let advisories = std::env::var_os("GITHUB_ACTIONS").map(|_| "--fetch-advisories");
    run(command("tools/check-dependencies").args(advisories))?;

    if !no_clippy {
        run(&mut command("cargo clippy --workspace --all-targets --features=interop/newest -- -Dwarnings"))?;
        run(command("cargo clippy --all-targets").args([test::OPERATOR, "--", "-Dwarnings"]))?;
    }
    Ok(())
}

fn chaos(flags: &[String]) -> Result<()> {
    let target = process::target();
    let program = target.join("chaos");
    run(&mut command("tools/test-programs"))?;
    run(command("tools/go build -C tools/chaos -o").arg(&program))?;

    let mut chaos = std::process::Command::new(program);
    chaos.arg("-bin").arg(target.join("debug")).arg("-out").arg(target.join("chaos-logs"));
    chaos.arg("-releases").arg(process::cache().join("etcd"));
    run(chaos.args(flags))
}

fn upgrade(previous: &Path) -> Result<()> {
    ensure!(previous.is_file(), "{} is not a file", previous.display());

    let mut tests = command("tools/test --etcd=3.7 migration::rolling::in_place");
    run(tests.env("RETCD_MIGRATE_FROM", previous))
}

fn generate() -> Result<()> {
    // These commands select the whole workspace, so that they reuse the build of the tests.
    for tests in ["--test=generated", "--lib --bins reference::"] {
        let line = format!("cargo test --quiet --workspace --features=interop/real {tests}");
        run(command(&line).env("RETCD_GENERATE", "1"))?;
    }

    run(&mut command("cargo build --workspace --features=interop/real --example=manual"))?;
    let page = std::process::Command::new(process::target().join("debug/examples/manual")).output()?;
    ensure!(page.status.success(), "cannot generate docs/doctor.md: {page:?}");
    std::fs::write("docs/doctor.md", page.stdout)?;

    run(command("cargo test --test=reference").arg(test::OPERATOR).env("UPDATE_REFERENCE", "1"))?;
    run(&mut command("operator/deploy/generate"))
}

//! Runs a test in its own network and mount namespaces, where it may use fixed ports and replace system files.

use std::process::Command;

use anyhow::{Context, ensure};

/// The environment variable that marks the process inside the namespaces.
const INSIDE: &str = "RETCD_TEST_NAMESPACE";

/// Executes the calling test again in new namespaces, and runs `inside` there. `test` is the test's full name.
pub fn enter(test: &str, inside: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    if std::env::var_os(INSIDE).is_some() {
        run(&["ip", "link", "set", "lo", "up"])?;
        return inside();
    }

    let mut command = Command::new("unshare");
    if !rustix::process::geteuid().is_root() {
        command.arg("--map-root-user");
    }
    command.args(["--net", "--mount"]).arg(std::env::current_exe()?).args(["--exact", test]);
    let output = command.env(INSIDE, "1").output().context("cannot run unshare")?;

    // A wrong name would run no test, and succeed.
    let report = String::from_utf8_lossy(&output.stdout);
    ensure!(
        output.status.success() && report.contains(" 1 passed"),
        "{test} did not pass inside the namespaces:\n{report}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

/// Runs a command that sets up the namespaces.
pub fn run(command: &[&str]) -> anyhow::Result<()> {
    let status = Command::new(command[0]).args(&command[1..]).status()?;
    ensure!(status.success(), "{command:?}: {status}");
    Ok(())
}

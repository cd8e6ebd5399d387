//! Runs the randomized check of watches in `tools/chaos/watchcheck/`.

use anyhow::{Result, ensure};

use super::Binaries;
use super::package::isolated;
use crate::process::{self, command, target};

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    binaries: Binaries,
    /// Flags of the check, such as `-time 10m`. `-- -help` lists them
    #[arg(allow_hyphen_values = true, trailing_var_arg = true)]
    flags: Vec<String>,
}

pub fn run(options: &Options) -> Result<()> {
    let binaries = options.binaries.prepare()?;
    let program = target().join("watch-check");
    process::run(command("tools/go build -C tools/chaos -o").arg(&program).arg("./watchcheck"))?;

    let mut check = isolated();
    check.arg(program).arg("-bin").arg(binaries).arg("-out").arg(target().join("watch-check-logs"));
    ensure!(check.args(&options.flags).status()?.success(), "the check did not pass");
    Ok(())
}

//! Runs an `etcdutl` binary, retcd's or upstream's, and restores snapshots with it.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

use crate::member::Member;

/// An `etcdutl` binary.
#[derive(Clone, Debug)]
pub struct Utl {
    /// The path of the binary.
    pub program: PathBuf,
}

/// The exit status and output of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ran {
    /// The exit status, or -1 if a signal killed the process.
    pub code: i32,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

impl Ran {
    /// Returns the error lines of standard error. Log records and usage texts are omitted, because they differ between
    /// the two tools.
    pub fn messages(&self) -> String {
        let kept =
            self.stderr.lines().filter(|line| line.starts_with("Error: ") || line.starts_with("Run '"));
        kept.collect::<Vec<_>>().join("\n")
    }
}

impl Utl {
    /// Runs a command in a directory.
    pub fn run(&self, dir: &Path, args: &[&str]) -> anyhow::Result<Ran> {
        self.run_with(dir, args, &[])
    }

    /// Runs a command in a directory, with environment variables.
    pub fn run_with(&self, dir: &Path, args: &[&str], variables: &[(&str, &str)]) -> anyhow::Result<Ran> {
        let output = Command::new(&self.program)
            // Suggested commands begin with this word.
            .arg0(self.program.file_name().context("a program has a name")?)
            .args(args)
            .envs(variables.iter().copied())
            .current_dir(dir)
            .output()
            .with_context(|| format!("cannot start {}", self.program.display()))?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok(Ran {
            code: output.status.code().unwrap_or(-1),
            stdout: text(&output.stdout),
            stderr: text(&output.stderr),
        })
    }

    /// Restores a snapshot into the data directory of a member that has not been started yet.
    pub fn restore(
        &self,
        file: &Path,
        member: &Member,
        name: &str,
        cluster: &str,
        more: &[&str],
    ) -> anyhow::Result<()> {
        let peer = format!("http://{}", member.peer_authority());
        let (file, data_dir) = (file.display().to_string(), member.data_dir().display().to_string());
        let mut args = vec!["snapshot", "restore", &file, "--name", name, "--initial-cluster", cluster];
        args.extend(["--initial-advertise-peer-urls", &peer, "--data-dir", &data_dir]);
        args.extend(more);
        let ran = self.run(member.dir(), &args)?;
        ensure!(ran.code == 0, "{} snapshot restore: {}", self.program.display(), ran.stderr);
        Ok(())
    }
}

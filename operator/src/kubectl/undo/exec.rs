//! Runs shell scripts in the temporary pod, with `kubectl exec`.
//!
//! kubectl can exit with 0 when its connection breaks. So every result comes from a script's output, never from an exit code.

use std::process::Stdio;

use anyhow::Context as _;
use tokio::process::Command;

use crate::kubectl::Session;
use crate::objects::undo::CONTAINER;

const PROBE: &str = "
if ! etcdctl history --help > /dev/null 2>&1; then echo old-image
elif ! etcdctl member list > /dev/null; then echo no-access
else echo ready
fi";

/// The trap lets the shell outlive a Ctrl-C on the terminal. `/dev/shm` is writable even if the volume is full.
const RUN: &str = r#"
export RETCD_PLUGIN_ARGUMENTS="$1"
shift
trap : INT
etcdctl "$@"
echo $? > /dev/shm/exit-code"#;

/// Prints the snapshots, and then the exit code. It fails if etcdctl has not ended, or the volume cannot be listed.
const INSPECT: &str = r#"
[ -r "$TMPDIR" ] && [ -x "$TMPDIR" ] && [ -s /dev/shm/exit-code ] && read -r code < /dev/shm/exit-code || exit
for file in "$TMPDIR"/*.db; do [ ! -e "$file" ] || echo "$file"; done
echo "$code""#;

pub enum Readiness {
    Ready,
    OldImage,
    NoAccess,
}

#[derive(Debug, PartialEq)]
pub struct Ending {
    pub code: i32,
    /// The paths of all snapshots in the volume.
    pub snapshots: Vec<String>,
}

pub struct Exec<'a> {
    pub session: &'a Session,
    pub pod: String,
}

impl Exec<'_> {
    pub async fn readiness(&self) -> anyhow::Result<Readiness> {
        match self.output(PROBE).await?.trim() {
            "ready" => Ok(Readiness::Ready),
            "old-image" => Ok(Readiness::OldImage),
            "no-access" => Ok(Readiness::NoAccess),
            _ => anyhow::bail!("cannot run a command in the pod {}: see kubectl's message above", self.pod),
        }
    }

    /// Runs etcdctl with the user's stdout and stderr, and with the terminal if it `asks`. Fails unless it has ended.
    pub async fn etcdctl(&self, words: &[String], suggested: &str, asks: bool) -> anyhow::Result<Ending> {
        let status = self.command(RUN, asks).arg(suggested).args(words).status().await?;
        anyhow::ensure!(status.success(), "kubectl exec has failed");

        parse(&self.output(INSPECT).await?).context("the exit code of etcdctl is unknown")
    }

    async fn output(&self, script: &str) -> anyhow::Result<String> {
        let child =
            self.command(script, false).stdout(Stdio::piped()).spawn().context("cannot run kubectl")?;
        Ok(String::from_utf8_lossy(&child.wait_with_output().await?.stdout).into_owned())
    }

    fn command(&self, script: &str, has_terminal: bool) -> Command {
        let mut command = Command::new("kubectl");
        command.args(&self.session.kubectl).args(["exec", &self.pod, "--container", CONTAINER]);
        if has_terminal {
            command.args(["--stdin", "--tty"]);
        }
        command.args(["--", "/bin/sh", "-c", script, "sh"]);
        command
    }
}

/// Reads the output of [`INSPECT`]. Returns `None` if it is incomplete.
fn parse(output: &str) -> Option<Ending> {
    let mut lines = output.strip_suffix('\n')?.lines();
    let code = lines.next_back()?.parse().ok()?;
    Some(Ending { code, snapshots: lines.map(str::to_owned).collect() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_that_is_cut_off_is_no_result() {
        let output = "/scratch/1.db\n/scratch/2.db\n128\n";
        let snapshots = vec!["/scratch/1.db".to_owned(), "/scratch/2.db".to_owned()];
        assert_eq!(parse(output), Some(Ending { code: 128, snapshots }));
        assert_eq!(parse("0\n"), Some(Ending { code: 0, snapshots: Vec::new() }));

        for length in 0..output.len() {
            assert_eq!(parse(&output[..length]), None, "{length}");
        }
    }
}

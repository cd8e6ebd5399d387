//! Runs an `etcdctl` binary, retcd's or upstream's, and captures its output.

use std::io::Write;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};

use crate::cluster::WAIT_TIMEOUT;
use crate::programs::clean_command;

/// The maximum run time of a command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// An `etcdctl` that talks to one endpoint.
#[derive(Clone, Debug)]
pub struct Ctl {
    pub program: PathBuf,
    /// The value of `--endpoints`.
    pub endpoint: String,
}

/// The exit status and output of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ran {
    /// The exit status, or 128 + n after signal n, as in a shell.
    pub code: i32,
    /// Standard output, as text.
    pub stdout: String,
    /// Standard output, byte for byte.
    pub raw: Vec<u8>,
    pub stderr: String,
}

impl Ran {
    /// Returns standard error without the lines that cannot be compared: log records, errors from the `stty` that
    /// upstream's etcdctl runs for password prompts, and the hints that only retcd prints.
    pub fn messages(&self) -> String {
        let kept: Vec<_> = self
            .stderr
            .lines()
            .filter(|line| !["{", "stty: ", "hint: "].iter().any(|start| line.starts_with(start)))
            .collect();
        kept.join("\n")
    }

    /// Returns standard output, or an error if the command failed.
    pub fn success(self) -> anyhow::Result<String> {
        match self.code {
            0 => Ok(self.stdout),
            code => bail!("etcdctl exited with {code}: {}", self.stderr),
        }
    }
}

/// When to stop a long-running command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    /// Send SIGTERM after the command has printed this many lines.
    Lines(usize),
    /// Wait until the command exits.
    End,
}

/// Returns a longer `--dial-timeout` for commands that log in. etcdctl limits the login by the dial timeout instead of
/// the command timeout, and the default of two seconds is too short on a machine that sometimes stalls.
fn login_timeout_args(args: &[&str]) -> &'static [&'static str] {
    if args.iter().any(|arg| arg.starts_with("--user")) { &["--dial-timeout=30s"] } else { &[] }
}

/// Returns whether the error of `member ACTION` means that an earlier attempt took effect, although it timed out.
fn is_already_done(action: &str, messages: &str) -> bool {
    let error = match action {
        "add" => "Peer URLs already exists",
        "promote" => "can only promote a learner member",
        "remove" => "member not found",
        other => unreachable!("`member {other}` does not change the membership"),
    };

    // The error for a learner that lags begins with the error for a voter.
    messages.lines().any(|line| line.ends_with(error))
}

impl Ctl {
    /// The commands that etcdctl suggests begin as it was invoked, so it is invoked by its name alone.
    fn command(&self) -> Command {
        let mut command = clean_command(&self.program);
        command.arg0(self.program.file_name().unwrap_or_default());
        command
    }

    /// Runs a long-running command, and keeps its standard input open.
    pub fn run_until(&self, args: &[&str], input: &str, until: Until) -> anyhow::Result<Ran> {
        let mut child = self
            .command()
            .arg("--endpoints")
            .arg(&self.endpoint)
            .args(login_timeout_args(args))
            .args(args)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .with_context(|| format!("cannot start {}", self.program.display()))?;
        let mut stdin = child.stdin.take().context("stdin is not piped")?;
        stdin.write_all(input.as_bytes())?;
        let stdout = child.stdout.take().context("stdout is not piped")?;
        let (sender, lines) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            use std::io::BufRead as _;
            for line in std::io::BufReader::new(stdout).lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    return;
                }
            }
        });
        let stderr = drain(child.stderr.take());
        let deadline = Instant::now() + COMMAND_TIMEOUT;
        let mut text = String::new();
        let mut count = 0;
        let mut is_signalled = false;
        // The pipe closes when the command exits.
        while let Ok(line) = lines.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            text.push_str(&line);
            text.push('\n');
            count += 1;
            if !is_signalled && matches!(until, Until::Lines(wanted) if count >= wanted) {
                is_signalled = true;
                let pid = rustix::process::Pid::from_child(&child);
                rustix::process::kill_process(pid, rustix::process::Signal::TERM)?;
            }
        }
        let status = loop {
            if let Some(status) = child.try_wait()? {
                break status;
            }
            if Instant::now() > deadline {
                let _ = child.kill();
                let _ = child.wait();
                bail!("etcdctl {args:?} is still running after {COMMAND_TIMEOUT:?}: {text}");
            }
            std::thread::sleep(Duration::from_millis(2));
        };
        drop(stdin);
        use std::os::unix::process::ExitStatusExt;
        let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
        let stderr = stderr.join().unwrap_or_default();
        let raw = text.clone().into_bytes();
        Ok(Ran { code, stdout: text, stderr: String::from_utf8_lossy(&stderr).into_owned(), raw })
    }

    /// Runs a command with empty standard input.
    pub fn run(&self, args: &[&str]) -> anyhow::Result<Ran> {
        self.run_with(args, &[], b"")
    }

    /// Repeats `member add`, `member promote` or `member remove` until it has taken effect. `args` follow `member`.
    ///
    /// A cluster refuses such changes until its members have been connected for five seconds.
    pub fn change_membership(&self, args: &[&str]) -> anyhow::Result<()> {
        let command = [&["member"], args].concat();
        let mut messages = String::new();
        // Each attempt starts a process, so the pause is longer than usual.
        let wait = waiting::Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(250));
        let outcome = wait.block_until("the membership has changed", || {
            let ran = self.run(&command)?;
            messages = ran.messages();
            Ok(ran.code == 0 || is_already_done(args[0], &messages))
        });
        outcome.with_context(|| format!("{command:?} on {}: {messages}", self.endpoint))
    }

    /// Runs a command with environment variables and standard input.
    pub fn run_with(&self, args: &[&str], variables: &[(&str, &str)], input: &[u8]) -> anyhow::Result<Ran> {
        let mut command = self.command();
        command
            // etcdctl 3.3 and older use the v2 API unless this is set.
            .env("ETCDCTL_API", "3")
            .envs(variables.iter().copied())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let has_endpoints =
            variables.iter().any(|(name, _)| *name == "ETCDCTL_ENDPOINTS") || args.contains(&"--endpoints");
        if !has_endpoints {
            command.arg("--endpoints").arg(&self.endpoint);
        }
        command.args(login_timeout_args(args));
        let mut child =
            command.args(args).spawn().with_context(|| format!("cannot start {}", self.program.display()))?;
        // This write cannot block, because test inputs fit into the pipe buffer. It fails harmlessly if the command
        // exits without reading its input.
        if let Some(mut stdin) = child.stdin.take() {
            let _ = stdin.write_all(input);
        }
        let deadline = Instant::now() + COMMAND_TIMEOUT;
        let (stdout, stderr) = (drain(child.stdout.take()), drain(child.stderr.take()));
        let status = loop {
            if let Some(status) = child.try_wait()? {
                break status;
            }
            if Instant::now() > deadline {
                let _ = child.kill();
                let _ = child.wait();
                bail!("etcdctl {args:?} is still running after {COMMAND_TIMEOUT:?}");
            }
            std::thread::sleep(Duration::from_millis(2));
        };
        let bytes = |reader: std::thread::JoinHandle<Vec<u8>>| reader.join().unwrap_or_default();
        use std::os::unix::process::ExitStatusExt;
        let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
        let (raw, stderr) = (bytes(stdout), bytes(stderr));
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok(Ran { code, stdout: text(&raw), stderr: text(&stderr), raw })
    }
}

fn drain(pipe: Option<impl std::io::Read + Send + 'static>) -> std::thread::JoinHandle<Vec<u8>> {
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        if let Some(mut pipe) = pipe {
            let _ = pipe.read_to_end(&mut bytes);
        }
        bytes
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_learner_that_lags_is_not_taken_for_promoted() {
        let already_voter = "Error: etcdserver: can only promote a learner member";
        assert!(is_already_done("promote", already_voter));
        assert!(!is_already_done("promote", &format!("{already_voter} which is in sync with leader")));
    }
}

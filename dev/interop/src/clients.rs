//! Runs third-party client libraries against a member. The test programs are in `clients/`, and `tools/fetch-clients`
//! installs their libraries into the cache.
//!
//! Protocol: a client gets the server's address as its only argument. To have the server killed and restarted, it
//! prints `restart` and waits for a line on its standard input. It exits with status 0 if all of its checks passed.

use std::io::{BufRead, BufReader, Read, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};

use crate::member::Member;
use crate::programs::{cache, root};

/// The maximum run time of a client, including server restarts.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(180);

/// A client program and the arguments that precede the server's address.
#[derive(Clone, Debug)]
pub struct Client {
    program: PathBuf,
    args: Vec<PathBuf>,
    with_scheme: bool,
}

fn fetched(path: &str) -> anyhow::Result<PathBuf> {
    let path = cache().join("clients").join(path);
    ensure!(path.exists(), "{} is missing: run tools/fetch-clients", path.display());
    Ok(path)
}

fn source(path: &str) -> PathBuf {
    root().join("dev/interop/clients").join(path)
}

impl Client {
    /// Python's aetcd.
    pub fn python() -> anyhow::Result<Self> {
        let program = fetched("python/bin/python")?;
        Ok(Self { program, args: vec![source("python/client.py")], with_scheme: false })
    }

    /// Python's etcd3gw, which uses the JSON gateway.
    pub fn python_gateway() -> anyhow::Result<Self> {
        let program = fetched("python/bin/python")?;
        Ok(Self { program, args: vec![source("python/gateway.py")], with_scheme: false })
    }

    /// Node's etcd3. The script is copied next to the library, so that Node can resolve the import.
    pub fn node() -> anyhow::Result<Self> {
        let script = fetched("node")?.join("client.js");
        std::fs::copy(source("node/client.js"), &script)?;
        Ok(Self { program: "node".into(), args: vec![script], with_scheme: true })
    }

    /// Rust's etcd-client.
    pub fn rust() -> anyhow::Result<Self> {
        Ok(Self { program: fetched("rust/debug/rust-client")?, args: Vec::new(), with_scheme: true })
    }

    /// Runs the client against a member, and restarts the member whenever the client asks for it.
    pub fn run(&self, member: &mut Member) -> anyhow::Result<()> {
        let address = if self.with_scheme { member.client_url() } else { member.authority() };
        let mut child = Command::new(&self.program)
            .args(&self.args)
            .arg(address)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .with_context(|| format!("cannot start {}", self.program.display()))?;
        let mut stdin = child.stdin.take().context("no stdin")?;
        let mut stderr = child.stderr.take().context("no stderr")?;
        let errors = std::thread::spawn(move || {
            let mut text = Vec::new();
            let _ = stderr.read_to_end(&mut text);
            String::from_utf8_lossy(&text).into_owned()
        });
        let lines = read_lines(child.stdout.take().context("no stdout")?);
        let deadline = Instant::now() + CLIENT_TIMEOUT;
        let mut restarts = 0;
        let outcome = loop {
            match lines.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                Ok(line) if line == "restart" => {
                    restarts += 1;
                    if let Err(error) = restart(member).and_then(|()| Ok(writeln!(stdin, "done")?)) {
                        break Err(error);
                    }
                }
                Ok(line) => println!("{line}"),
                Err(mpsc::RecvTimeoutError::Disconnected) => break Ok(()),
                Err(mpsc::RecvTimeoutError::Timeout) => {
                    break Err(anyhow::anyhow!("the client is still running after {CLIENT_TIMEOUT:?}"));
                }
            }
        };
        if outcome.is_err() {
            let _ = child.kill();
        }
        let status = child.wait()?;
        let errors = errors.join().unwrap_or_default();
        outcome.with_context(|| format!("the client's stderr:\n{errors}"))?;
        if !status.success() {
            bail!("the client exited with {status}:\n{errors}");
        }
        ensure!(restarts > 0, "the client never requested a restart");
        Ok(())
    }
}

fn restart(member: &mut Member) -> anyhow::Result<()> {
    member.kill()?;
    member.run()
}

fn read_lines(pipe: impl Read + Send + 'static) -> mpsc::Receiver<String> {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        for line in BufReader::new(pipe).lines() {
            let Ok(line) = line else { break };
            if sender.send(line).is_err() {
                break;
            }
        }
    });
    receiver
}

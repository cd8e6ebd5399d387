//! Runs `etcd gateway` or `etcd grpc-proxy`, from any server binary, in front of a cluster.

use std::fs::File;
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use tempfile::TempDir;

use crate::ctl::Ctl;
use crate::member::free_port;
use crate::programs::{Program, clean_command};

const PROCESS_TIMEOUT: Duration = Duration::from_secs(30);

/// A running gateway or gRPC proxy, which is killed on drop.
pub struct Front {
    child: Child,
    port: u16,
    dir: TempDir,
}

impl Front {
    /// Starts `program <kind> start` for these endpoints and waits until it accepts connections.
    pub fn start(program: &Program, kind: &str, endpoints: &[String], args: &[&str]) -> anyhow::Result<Self> {
        let (dir, port) = (tempfile::Builder::new().prefix("retcd-front-").tempdir()?, free_port()?);
        let log = File::create(dir.path().join("log"))?;
        let child = clean_command(&program.path)
            .args([kind, "start", "--listen-addr", &format!("127.0.0.1:{port}")])
            .args(["--endpoints", &endpoints.join(",")])
            .args(args)
            .current_dir(dir.path())
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("cannot start {}", program.path.display()))?;
        let mut front = Self { child, port, dir };
        let deadline = Instant::now() + PROCESS_TIMEOUT;
        while TcpStream::connect(front.authority()).is_err() {
            if let Some(status) = front.child.try_wait()? {
                bail!("{kind} exited with {status}:\n{}", front.log());
            }
            if Instant::now() > deadline {
                bail!("{kind} did not start listening:\n{}", front.log());
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(front)
    }

    /// Returns the `host:port` that the process listens on.
    pub fn authority(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Returns the process ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns an `etcdctl` that connects through this process.
    pub fn ctl(&self, program: PathBuf) -> Ctl {
        Ctl { program, endpoint: self.authority() }
    }

    /// Returns the process's output so far.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.dir.path().join("log")).unwrap_or_default()).into_owned()
    }

    /// Waits until the process exits, and returns its output.
    pub fn wait_end(mut self) -> anyhow::Result<String> {
        let deadline = Instant::now() + PROCESS_TIMEOUT;
        while self.child.try_wait()?.is_none() {
            if Instant::now() > deadline {
                bail!("the process did not exit:\n{}", self.log());
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(self.log())
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }
}

impl Drop for Front {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.kill();
    }
}

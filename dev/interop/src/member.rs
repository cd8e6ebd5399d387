//! One member of any server binary, either as a single-member cluster or as part of a cluster that the test builds.
//!
//! Ports are allocated in blocks of [`BLOCK`]. The first port of a block stays bound as long as the test process runs,
//! so concurrent test processes never share a block. The default range is below the kernel's ephemeral ports, and
//! `RETCD_TEST_PORTS=first-last` overrides it.

use std::fs::File;
use std::net::TcpListener;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use rustix::process::{Pid, Resource, Rlimit, Signal, WaitId, WaitIdOptions, kill_process, prlimit, waitid};
use tempfile::TempDir;

use crate::programs::{Program, clean_command};
use crate::proxy::{Net, NetHandle};

/// The maximum time for a member to start serving.
pub const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum time for a member to stop.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between two checks whether a process has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const BLOCK: u16 = 20;
const DEFAULT_PORTS: (u16, u16) = (21_300, 32_699);

struct Block {
    next: u16,
    end: u16,
    _guard: TcpListener,
}

static BLOCKS: Mutex<Option<Block>> = Mutex::new(None);

fn port_range() -> (u16, u16) {
    let Ok(text) = std::env::var("RETCD_TEST_PORTS") else { return DEFAULT_PORTS };
    let parsed =
        text.split_once('-').and_then(|(first, last)| Some((first.parse().ok()?, last.parse().ok()?)));
    parsed.unwrap_or(DEFAULT_PORTS)
}

fn take_block() -> Option<Block> {
    let (first, last) = port_range();
    let mut guards: Vec<u16> = (first..=last.saturating_sub(BLOCK - 1)).step_by(BLOCK as usize).collect();

    // Each process starts elsewhere, so that it rarely gets the ports of a test that has only just exited.
    let start = (std::process::id() as usize).checked_rem(guards.len())?;
    guards.rotate_left(start);

    guards.into_iter().find_map(|guard| {
        let listener = TcpListener::bind(("127.0.0.1", guard)).ok()?;
        Some(Block { next: guard + 1, end: guard + BLOCK, _guard: listener })
    })
}

/// Removes retcd's page checksums from the contents of a database file, by clearing the seal in both meta pages.
pub fn remove_checksums(database: &mut [u8]) {
    database.chunks_mut(4096).take(2).for_each(|meta| meta[80..].fill(0));
}

/// Returns an unused port. No port is returned twice within a test process.
pub fn free_port() -> anyhow::Result<u16> {
    let mut blocks = BLOCKS.lock().map_err(|_| anyhow::anyhow!("a test panicked while choosing a port"))?;
    loop {
        if blocks.as_ref().is_none_or(|block| block.next >= block.end) {
            // Leak the exhausted block, so that its first port stays bound. Otherwise another test process could take
            // the block while its ports are still in use.
            if let Some(old) = blocks.take() {
                std::mem::forget(old);
            }
            *blocks = Some(take_block().context("no free block of ports: set RETCD_TEST_PORTS=first-last")?);
        }
        if let Some(block) = blocks.as_mut() {
            let port = block.next;
            block.next += 1;
            if TcpListener::bind(("127.0.0.1", port)).is_ok() {
                return Ok(port);
            }
        }
    }
}

/// Returns the first of three consecutive unused ports, like 2379, 2380 and 2381.
pub fn three_free_ports() -> anyhow::Result<u16> {
    let mut ports = [0; 3];
    while ports[1] != ports[0] + 1 || ports[2] != ports[0] + 2 {
        ports = [ports[1], ports[2], free_port()?];
    }
    Ok(ports[0])
}

/// A member's directory and ports, and its process while it is running. The process is killed on drop.
pub struct Member {
    program: Program,
    extra_args: Vec<String>,
    variables: Vec<(String, String)>,
    dir: PathBuf,
    _own_dir: Option<TempDir>,
    client_port: u16,
    peer_port: u16,
    /// Whether `--initial-cluster` is omitted because the member uses discovery.
    discovers: bool,
    /// The proxy through which peers reach the member, if any.
    proxy: Option<Proxy>,
    child: Option<Child>,
}

struct Proxy {
    port: u16,
    net: NetHandle,
    number: usize,
}

impl Member {
    /// Starts a server in a new temporary directory, and waits until it is serving.
    pub fn start(program: &Program, extra_args: &[&str]) -> anyhow::Result<Self> {
        let own = tempfile::Builder::new().prefix("retcd-interop-").tempdir()?;
        let mut member = Self::prepare(program, extra_args, own.path())?;
        member._own_dir = Some(own);
        member.run()?;
        Ok(member)
    }

    /// Creates a member in `dir` without starting it. Its data directory is `dir/data` and its log is `dir/log`.
    pub fn prepare(program: &Program, extra_args: &[&str], dir: &Path) -> anyhow::Result<Self> {
        std::fs::create_dir_all(dir)?;
        Ok(Self {
            program: program.clone(),
            extra_args: extra_args.iter().map(|arg| (*arg).to_owned()).collect(),
            variables: Vec::new(),
            dir: dir.to_owned(),
            _own_dir: None,
            client_port: free_port()?,
            peer_port: free_port()?,
            discovers: false,
            proxy: None,
            child: None,
        })
    }

    /// Makes peers reach the member through `net`, which identifies it by `number`. Call this before the first start.
    pub fn go_behind(&mut self, net: &Net, number: usize) -> anyhow::Result<()> {
        let socket = TcpListener::bind(("127.0.0.1", free_port()?))?;
        let port = net.add_proxy(number, socket, self.peer_port)?;
        self.proxy = Some(Proxy { port, net: net.handle(), number });
        Ok(())
    }

    /// Returns the port of the proxy, and the peer port that it forwards to.
    pub fn proxy_ports(&self) -> Option<(u16, u16)> {
        self.proxy.as_ref().map(|proxy| (proxy.port, self.peer_port))
    }

    /// Omits `--initial-cluster`, for a member that is configured to use discovery.
    pub fn discover(&mut self) {
        self.discovers = true;
    }

    /// Changes the program for the next [`Member::run`].
    pub fn use_program(&mut self, program: &Program) {
        self.program = program.clone();
    }

    /// Adds arguments for the next [`Member::run`]. They override earlier ones.
    pub fn add_args(&mut self, args: &[&str]) {
        self.extra_args.extend(args.iter().map(|arg| (*arg).to_owned()));
    }

    /// Sets the environment variables for the next [`Member::run`].
    pub fn set_variables(&mut self, variables: &[(&str, &str)]) {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        self.variables = variables.iter().map(owned).collect();
    }

    /// Starts the process without waiting.
    pub fn spawn(&mut self) -> anyhow::Result<()> {
        self.spawn_with(|_| {})
    }

    /// Like [`Member::spawn`], but lets `prepare` change the command first.
    pub fn spawn_with(&mut self, prepare: impl FnOnce(&mut std::process::Command)) -> anyhow::Result<()> {
        ensure!(self.child.is_none(), "the member is already running");
        let log = File::options().create(true).append(true).open(self.log_file())?;
        let (client, peer) = (self.client_url(), format!("http://{}", self.peer_authority()));
        let listen_peer = format!("http://127.0.0.1:{}", self.peer_port);
        let initial = if self.discovers { Vec::new() } else { vec![format!("--initial-cluster=m1={peer}")] };
        let mut command = clean_command(&self.program.path);
        prepare(&mut command);
        let child = command
            .args(["--name", "m1", "--log-level", "info", "--data-dir"])
            .arg(self.data_dir())
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &listen_peer, "--initial-advertise-peer-urls", &peer])
            .args(&initial)
            .args(&self.program.args)
            .args(&self.extra_args)
            .envs(self.variables.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("cannot start {}", self.program.path.display()))?;
        if let Some(proxy) = &self.proxy {
            proxy.net.runs_as(proxy.number, child.id());
        }
        self.child = Some(child);
        Ok(())
    }

    /// Starts the process and waits until it answers a linearizable read.
    pub fn run(&mut self) -> anyhow::Result<()> {
        self.spawn()?;
        self.wait_serving()
    }

    /// Waits until the member answers a linearizable read.
    pub fn wait_serving(&mut self) -> anyhow::Result<()> {
        let authority = self.authority();
        let started = Instant::now();
        let waited = bench::process::wait_serving(&authority, started, START_TIMEOUT, || self.check_alive());
        match waited {
            Ok(_) => Ok(()),
            Err(error) => Err(error
                .context(format!("the member did not start serving; end of its log:\n{}", self.log_tail()))),
        }
    }

    /// Fails if the process has exited.
    pub fn check_alive(&mut self) -> anyhow::Result<()> {
        let Some(child) = self.child.as_mut() else { bail!("the member is not running") };
        if let Some(status) = child.try_wait()? {
            self.child = None;
            bail!("the member exited with {status}; end of its log:\n{}", self.log_tail());
        }
        Ok(())
    }

    /// Waits until the process exits, without sending it a signal.
    pub fn wait_end(&mut self, timeout: Duration) -> anyhow::Result<ExitStatus> {
        let deadline = Instant::now() + timeout;
        loop {
            if let Some(status) = self.ended(deadline)? {
                return Ok(status);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns the exit status if the process has exited. Fails if it is still running after the deadline.
    fn ended(&mut self, deadline: Instant) -> anyhow::Result<Option<ExitStatus>> {
        let Some(child) = self.child.as_mut() else { bail!("the member is not running") };
        let ended = child.try_wait()?;
        if ended.is_some() {
            self.child = None;
        } else {
            ensure!(Instant::now() < deadline, "the member did not exit in time\n{}", self.log_tail());
        }
        Ok(ended)
    }

    /// Kills the process with SIGKILL, so that it loses everything that it has not written.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        let Some(mut child) = self.child.take() else { bail!("the member is not running") };
        child.kill()?;
        let status = child.wait()?;
        ensure!(
            status.signal() == Some(9),
            "the member had already exited before the kill: {status}\n{}",
            self.log_tail()
        );
        Ok(())
    }

    /// Sends SIGTERM, and waits until the process exits.
    pub fn stop(&mut self) -> anyhow::Result<ExitStatus> {
        self.ask_to_stop()?;
        self.wait_end(STOP_TIMEOUT)
    }

    /// Like [`Member::stop`], but lets other tasks on this thread keep running while it waits.
    pub async fn stop_while_busy(&mut self) -> anyhow::Result<ExitStatus> {
        self.ask_to_stop()?;
        let deadline = Instant::now() + STOP_TIMEOUT;
        loop {
            if let Some(status) = self.ended(deadline)? {
                return Ok(status);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn ask_to_stop(&self) -> anyhow::Result<()> {
        self.signal(Signal::TERM)
    }

    /// Pauses the process with SIGSTOP until [`Member::resume`]. Returns when all its threads have stopped, or when it
    /// has exited.
    pub fn pause(&self) -> anyhow::Result<()> {
        self.signal(Signal::STOP)?;
        // If the process has exited instead, `NOWAIT` leaves its exit status for `Child` to collect.
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(self.process()?), options)?;
        Ok(())
    }

    pub fn resume(&self) -> anyhow::Result<()> {
        self.signal(Signal::CONT)
    }

    /// Limits the size of the process's files, so that writes beyond `bytes` fail with EFBIG. `None` removes the limit.
    pub fn limit_files(&self, bytes: Option<u64>) -> anyhow::Result<()> {
        let limit = Rlimit { current: bytes, maximum: None };
        prlimit(Some(self.process()?), Resource::Fsize, limit)?;
        Ok(())
    }

    fn process(&self) -> anyhow::Result<Pid> {
        let Some(child) = &self.child else { bail!("the member is not running") };
        Pid::from_raw(child.id() as i32).context("process id out of range")
    }

    fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        Ok(kill_process(self.process()?, signal)?)
    }

    /// Returns the process ID, if the member is running.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Returns the `host:port` for clients.
    pub fn authority(&self) -> String {
        format!("127.0.0.1:{}", self.client_port)
    }

    /// Returns the value of a metric without labels.
    pub fn metric(&self, name: &str) -> anyhow::Result<f64> {
        crate::http::metric(&self.authority(), "/metrics", name)
    }

    pub fn client_url(&self) -> String {
        format!("http://{}", self.authority())
    }

    /// Returns the `host:port` for peers.
    pub fn peer_authority(&self) -> String {
        let port = self.proxy.as_ref().map_or(self.peer_port, |proxy| proxy.port);
        format!("127.0.0.1:{port}")
    }

    /// Deletes the data directory. Does not stop the process.
    pub fn empty(&self) -> anyhow::Result<()> {
        Ok(std::fs::remove_dir_all(self.data_dir())?)
    }

    pub fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Returns the directory that contains the member's data and log.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the file with the output of all runs so far.
    pub fn log_file(&self) -> PathBuf {
        self.dir.join("log")
    }

    /// Copies the log to `$RETCD_TEST_LOGS/TEST/`. A member cannot tell whether its test fails, so the test runner
    /// deletes the copies after a successful run.
    fn keep_log(&self) -> std::io::Result<()> {
        let Some(logs) = std::env::var_os("RETCD_TEST_LOGS") else { return Ok(()) };
        let dir = Path::new(&logs).join(std::thread::current().name().unwrap_or("unnamed"));
        std::fs::create_dir_all(&dir)?;

        let name = self.dir.file_name().unwrap_or_default().display();
        std::fs::copy(self.log_file(), dir.join(format!("{name}-{}.log", self.client_port))).map(drop)
    }

    /// Returns the end of the log, for error messages.
    pub fn log_tail(&self) -> String {
        let text = std::fs::read(self.log_file()).unwrap_or_default();
        String::from_utf8_lossy(&text[text.len().saturating_sub(4000)..]).into_owned()
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
        // A member that was never started has no log.
        let _ = self.keep_log();
        if std::thread::panicking() {
            eprintln!("end of the log of {}:\n{}", self.program.path.display(), self.log_tail());
        }
    }
}

//! Starts a server on chosen cores, measures it through `/proc`, and stops it.
//!
//! A child process inherits the CPU affinity of the thread that starts it, so [`Server::start`] pins the calling thread
//! while it spawns the server. Go's runtime derives its number of threads from that affinity, as does any program that
//! asks for the available parallelism.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use proto::etcdserverpb::{RangeRequest, RangeResponse};
use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use tokio::task::LocalSet;

use crate::cgroup::Cgroup;
use crate::wire::{Channel, Method};

/// A set of CPU cores. An empty set leaves the affinity unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cores(pub Vec<usize>);

impl Cores {
    /// Pins the calling thread to these cores. Threads and processes that it starts later inherit the affinity.
    pub fn pin_this_thread(&self) -> anyhow::Result<()> {
        if self.0.is_empty() {
            return Ok(());
        }
        let mut set = CpuSet::new();
        for core in &self.0 {
            set.set(*core);
        }
        sched_setaffinity(None, &set).with_context(|| format!("cannot pin to cores {:?}", self.0))
    }
}

/// Starts a program on the given cores.
pub fn spawn_on(command: &mut Command, cores: &Cores) -> anyhow::Result<Child> {
    let before = sched_getaffinity(None)?;
    cores.pin_this_thread()?;
    let child = command.spawn();
    sched_setaffinity(None, &before)?;
    child.with_context(|| format!("cannot start {}", command.get_program().display()))
}

/// The settings for starting a server.
#[derive(Clone, Debug)]
pub struct ServerPlan {
    /// The server binary.
    pub program: PathBuf,
    /// Name of the member.
    pub name: String,
    /// The value of `--initial-cluster`, or empty for a single-member cluster.
    pub initial_cluster: String,
    /// Arguments to append after the standard ones.
    pub extra_args: Vec<String>,
    /// The certificate and key files for the client port, if it uses TLS.
    pub certificate: Option<(String, String)>,
    /// Data directory.
    pub data_dir: PathBuf,
    /// The file to which stdout and stderr are appended.
    pub log_file: PathBuf,
    /// Port for clients, on the loopback interface.
    pub client_port: u16,
    /// Port for `--listen-client-http-urls`, on the loopback interface. If it is set, `client_port` serves only gRPC.
    pub http_port: Option<u16>,
    /// Port for peers, on the loopback interface.
    pub peer_port: u16,
    /// The cores to pin the server to.
    pub cores: Cores,
}

impl ServerPlan {
    /// Returns the `host:port` that serves the JSON gateway.
    pub(crate) fn http_address(&self) -> String {
        format!("127.0.0.1:{}", self.http_port.unwrap_or(self.client_port))
    }
}

/// A running server, which is killed on drop.
pub struct Server {
    child: Child,
    /// When the process was started.
    pub started: Instant,
    /// `host:port` for clients.
    pub address: String,
    log_file: PathBuf,
}

impl Server {
    /// Starts a member without waiting for it; see [`wait_serving`].
    pub fn start(plan: &ServerPlan) -> anyhow::Result<Self> {
        Self::spawn(plan, Command::new(&plan.program))
    }

    /// Like [`Server::start`], in a cgroup. Drop the server before the group.
    pub fn start_in(plan: &ServerPlan, group: &Cgroup) -> anyhow::Result<Self> {
        Self::spawn(plan, group.command(&plan.program))
    }

    fn spawn(plan: &ServerPlan, mut command: Command) -> anyhow::Result<Self> {
        for port in [plan.client_port, plan.peer_port].into_iter().chain(plan.http_port) {
            require_free_port(port)?;
        }
        let log = File::options().create(true).append(true).open(&plan.log_file)?;
        let scheme = if plan.certificate.is_some() { "https" } else { "http" };
        let client_url = format!("{scheme}://127.0.0.1:{}", plan.client_port);
        let peer_url = format!("http://127.0.0.1:{}", plan.peer_port);
        let initial_cluster = match plan.initial_cluster.is_empty() {
            true => format!("{}={peer_url}", plan.name),
            false => plan.initial_cluster.clone(),
        };
        command
            .args(["--name", &plan.name, "--log-level", "warn", "--data-dir"])
            .arg(&plan.data_dir)
            .args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url])
            .args(["--listen-peer-urls", &peer_url, "--initial-advertise-peer-urls", &peer_url])
            .args(["--initial-cluster", &initial_cluster])
            .args(plan.certificate.iter().flat_map(|(cert, key)| ["--cert-file", cert, "--key-file", key]))
            .args(plan.http_port.map(|port| format!("--listen-client-http-urls={scheme}://127.0.0.1:{port}")))
            .args(&plan.extra_args)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        let started = Instant::now();
        let child = spawn_on(&mut command, &plan.cores)?;
        let address = format!("127.0.0.1:{}", plan.client_port);
        Ok(Self { child, started, address, log_file: plan.log_file.clone() })
    }

    /// Starts the `grpc-proxy` of the member's binary on `port`, without waiting for it. It reaches the member at
    /// `member_port`, and uses TLS in both directions.
    pub(crate) fn start_proxy(
        member: &ServerPlan,
        files: &tls::Settings,
        port: u16,
        member_port: u16,
    ) -> anyhow::Result<Self> {
        let endpoint = format!("https://127.0.0.1:{member_port}");
        let args: [[&str; 2]; 6] = [
            ["--endpoints", &endpoint],
            ["--cacert", &files.trusted_ca_file],
            ["--cert", &files.cert_file],
            ["--key", &files.key_file],
            ["--cert-file", &files.cert_file],
            ["--key-file", &files.key_file],
        ];
        Self::start_forwarder(member, "grpc-proxy", port, args.as_flattened())
    }

    /// Starts the `gateway` or the `grpc-proxy` of the member's binary on `port`, without waiting for it.
    pub(crate) fn start_forwarder(
        member: &ServerPlan,
        kind: &str,
        port: u16,
        args: &[&str],
    ) -> anyhow::Result<Self> {
        require_free_port(port)?;
        let log_file = member.log_file.with_extension(format!("{kind}.log"));
        let log = File::create(&log_file)?;
        let address = format!("127.0.0.1:{port}");

        let mut command = Command::new(&member.program);
        command
            .args([kind, "start", "--listen-addr", &address])
            .args(args)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);

        let started = Instant::now();
        Ok(Self { child: spawn_on(&mut command, &member.cores)?, started, address, log_file })
    }

    /// Returns the process ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Fails if the process has exited. The error includes the end of its log.
    pub fn check_alive(&mut self) -> anyhow::Result<()> {
        if let Some(status) = self.child.try_wait()? {
            bail!(
                "the server exited with {status}; end of {}:\n{}",
                self.log_file.display(),
                tail(&self.log_file)
            );
        }
        Ok(())
    }

    /// Stops the server with SIGTERM. If it has not exited after `timeout`, kills it and fails.
    pub fn stop(mut self, timeout: Duration) -> anyhow::Result<()> {
        let Some(pid) = Pid::from_raw(self.child.id() as i32) else { bail!("process id out of range") };
        kill_process(pid, Signal::TERM)?;
        let deadline = Instant::now() + timeout;
        loop {
            if self.child.try_wait()?.is_some() {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "the server did not stop within {timeout:?} of SIGTERM");
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

/// A benchmark would otherwise measure whichever server already listens on the port.
fn require_free_port(port: u16) -> anyhow::Result<()> {
    let bound = std::net::TcpListener::bind(("127.0.0.1", port)).map(drop);
    bound.with_context(|| format!("port {port} is in use; choose other ports with --port"))
}

impl Drop for Server {
    fn drop(&mut self) {
        // Errors are expected if `stop` has already ended the process.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The timeout of one read attempt in [`wait_serving`], which checks between attempts whether the process has exited.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// Waits until a linearizable read succeeds, and returns the time since `started`.
pub fn wait_serving(
    address: &str,
    started: Instant,
    timeout: Duration,
    mut check_alive: impl FnMut() -> anyhow::Result<()>,
) -> anyhow::Result<Duration> {
    let socket_address = address.parse()?;
    let deadline = started + timeout;
    loop {
        check_alive()?;
        match std::net::TcpStream::connect_timeout(&socket_address, Duration::from_millis(100)) {
            Ok(_) => break,
            Err(error) => ensure!(
                Instant::now() < deadline,
                "the server did not accept connections within {timeout:?}: {error}"
            ),
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    loop {
        let read = async { tokio::time::timeout(ATTEMPT_TIMEOUT, first_read(address)).await };
        if let Ok(outcome) = LocalSet::new().block_on(&runtime, read) {
            outcome?;
            return Ok(started.elapsed());
        }
        check_alive()?;
        ensure!(Instant::now() < deadline, "no linearizable read succeeded within {timeout:?}");
    }
}

async fn first_read(address: &str) -> anyhow::Result<()> {
    let method = Method::new(address, "/etcdserverpb.KV/Range")?;
    let request = RangeRequest { key: "probe".into(), ..Default::default() };
    loop {
        // Ignore errors and try again: connections and calls fail in many different ways while the member starts.
        if let Ok(channel) = Channel::connect(address).await {
            match channel.call::<RangeResponse>(&method, &request).await {
                Ok(_) => return Ok(()),
                // If authentication is enabled, a serving member rejects this anonymous read with "user name is empty".
                Err(status) if status.message.ends_with("user name is empty") => return Ok(()),
                Err(_) => {}
            }
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

fn tail(path: &Path) -> String {
    let text = fs::read(path).unwrap_or_default();
    let start = text.len().saturating_sub(2000);
    String::from_utf8_lossy(&text[start..]).into_owned()
}

/// Returns the user and system CPU time that a process has used so far.
pub fn cpu_time(pid: u32) -> anyhow::Result<Duration> {
    let pid = pid.try_into()?;
    let (mut clock, mut time) = (0, libc::timespec { tv_sec: 0, tv_nsec: 0 });
    // SAFETY: each call writes only to the variable that it is given.
    let exists = unsafe {
        libc::clock_getcpuclockid(pid, &raw mut clock) == 0 && libc::clock_gettime(clock, &raw mut time) == 0
    };
    ensure!(exists, "the measured process no longer exists");
    Ok(Duration::new(time.tv_sec.try_into()?, time.tv_nsec.try_into()?))
}

/// Returns the user and system CPU time of all child processes that have been waited for.
pub(crate) fn cpu_time_of_exited_children() -> anyhow::Result<Duration> {
    // SAFETY: the structure consists of integers, and the call writes only to it.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        ensure!(libc::getrusage(libc::RUSAGE_CHILDREN, &raw mut usage) == 0, "getrusage failed");
        usage
    };
    let micros = |time: libc::timeval| time.tv_sec * 1_000_000 + time.tv_usec;
    Ok(Duration::from_micros((micros(usage.ru_utime) + micros(usage.ru_stime)).try_into()?))
}

/// What a process has done so far.
pub(crate) struct Activity {
    pub cpu: Duration,
    /// The bytes that it has sent to a disk. This leaves out the file system's journal, and counts a changed part of the
    /// page cache in full.
    pub written_bytes: u64,
    /// How often each thread has been given a core.
    runs: BTreeMap<OsString, u64>,
}

impl Activity {
    /// Threads that have ended meanwhile are left out.
    pub fn wake_ups_since(&self, earlier: &Self) -> u64 {
        self.runs
            .iter()
            .map(|(thread, runs)| runs.saturating_sub(*earlier.runs.get(thread).unwrap_or(&0)))
            .sum()
    }
}

pub(crate) fn activity(pid: u32) -> anyhow::Result<Activity> {
    let dir = Path::new("/proc").join(pid.to_string());
    let io = fs::read_to_string(dir.join("io")).context("the measured process no longer exists")?;
    let written = io.lines().find_map(|line| line.strip_prefix("write_bytes: "));

    let runs = fs::read_dir(dir.join("task"))?.flatten().filter_map(|thread| {
        let statistics = fs::read_to_string(thread.path().join("schedstat")).ok()?;
        Some((thread.file_name(), statistics.split_ascii_whitespace().nth(2)?.parse().ok()?))
    });
    let runs: BTreeMap<_, _> = runs.collect();
    ensure!(!runs.is_empty(), "this kernel does not count how often a thread runs");

    let written_bytes = written.context("this kernel does not count written bytes")?.parse()?;
    Ok(Activity { cpu: cpu_time(pid)?, written_bytes, runs })
}

/// Resident memory in bytes.
#[derive(Clone, Copy, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct Memory {
    /// All resident memory.
    pub rss_bytes: u64,
    /// Heap and stacks.
    pub anon_bytes: u64,
    /// Mapped files, such as the database and the binary.
    pub file_bytes: u64,
}

impl std::iter::Sum for Memory {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, one| Self {
            rss_bytes: sum.rss_bytes + one.rss_bytes,
            anon_bytes: sum.anon_bytes + one.anon_bytes,
            file_bytes: sum.file_bytes + one.file_bytes,
        })
    }
}

/// Reads the resident memory of a process.
pub fn memory(pid: u32) -> anyhow::Result<Memory> {
    let status =
        fs::read_to_string(format!("/proc/{pid}/status")).context("the measured process no longer exists")?;
    let field = |name: &str| parse_kib(&status, name);
    Ok(Memory { rss_bytes: field("VmRSS:"), anon_bytes: field("RssAnon:"), file_bytes: field("RssFile:") })
}

/// Touches and frees `bytes` of memory, but at most half of what is available. In a virtual machine, this makes the
/// host back the pages that a server allocates next.
///
/// The host reclaims a guest's free memory and supplies it again page by page on first use, which is more than ten
/// times as expensive as a normal access. Without this step, a server's results would depend on the previous
/// measurement. The faster server would also be penalised, because it stores more data in the same time.
pub(crate) fn warm_memory(bytes: usize) -> anyhow::Result<()> {
    const PAGE_BYTES: usize = 4096;
    let info = fs::read_to_string("/proc/meminfo").context("cannot read /proc/meminfo")?;
    let free = parse_kib(&info, "MemAvailable:") / 2;
    let mut memory = vec![0u8; bytes.min(usize::try_from(free)?)];
    for page in memory.chunks_mut(PAGE_BYTES) {
        page[0] = 1;
    }
    std::hint::black_box(&memory);
    Ok(())
}

/// Returns a value that a file in `/proc` gives in KiB, converted to bytes, or 0 if it is missing.
fn parse_kib(text: &str, name: &str) -> u64 {
    let line = text.lines().find(|line| line.starts_with(name)).unwrap_or_default();
    line.split_ascii_whitespace().nth(1).and_then(|number| number.parse::<u64>().ok()).unwrap_or(0) * 1024
}

/// Rejects a directory on tmpfs, where fsync costs nothing and the measurements would be meaningless.
pub(crate) fn require_real_disk(dir: &Path) -> anyhow::Result<()> {
    const TMPFS_MAGIC: u64 = 0x0102_1994;
    let info = rustix::fs::statfs(dir).with_context(|| format!("cannot examine {}", dir.display()))?;
    ensure!(
        info.f_type as u64 != TMPFS_MAGIC,
        "{} is in memory (tmpfs); choose a directory on a real disk with --dir",
        dir.display()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_existing_process_has_a_cpu_time() {
        assert!(cpu_time(std::process::id()).unwrap() > Duration::ZERO);
        assert!(cpu_time(1 << 23).is_err());
    }

    #[test]
    fn each_sleep_counts_as_a_wake_up() {
        let before = activity(std::process::id()).unwrap();
        (0..5).for_each(|_| std::thread::sleep(Duration::from_millis(5)));
        assert!(activity(std::process::id()).unwrap().wake_ups_since(&before) >= 5);
    }

    #[test]
    fn own_memory_is_read() {
        let memory = memory(std::process::id()).unwrap();
        assert!(memory.rss_bytes > 0 && memory.anon_bytes <= memory.rss_bytes);
    }
}

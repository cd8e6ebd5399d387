//! Starts, tracks and stops the members of a playground. The user's commands are in [`crate::acts`], and membership
//! changes are in [`crate::changes`].
//!
//! All of this runs on the main thread ([`crate::process`] explains why) and touches only processes that it started.
//!
//! ```text
//! DIR/m1/data         the member's data directory
//! DIR/m1/log          its server log
//! DIR/m1/sync-delay   the milliseconds added to each fsync (env::slow)
//! ```

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use client::Client;
use client::proto::etcdserverpb as pb;
use env::slow::SYNC_DELAY_FILE;
use futures_util::future::join_all;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::cleaner::Cleaner;
use crate::events::{EventLog, Kind};
use crate::hashes::Hashes;
use crate::lessons::LessonState;
use crate::links::Net;
use crate::load::Load;
use crate::ports::Ports;
use crate::process::{OWN_PROGRAM, Process};
use crate::resources;
use crate::terminal::print;

/// The maximum time to wait for a condition.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The timeout of a status request.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// The members' heartbeat interval and election timeout, in milliseconds.
const HEARTBEAT: u32 = 100;
const ELECTION: u32 = 1000;
/// The number of records that the command `log` shows.
const LOG_LINES: usize = 10;

/// The settings of a playground.
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub size: usize,
    /// The server binary, if it is not this one.
    pub program: Option<PathBuf>,
    /// The directory in which to keep the data, instead of a temporary one.
    pub keep: Option<PathBuf>,
    /// The snapshot from which the members start.
    pub snapshot: Option<PathBuf>,
    /// The factor by which the heartbeat interval and all timeouts are multiplied.
    pub slowness: u32,
    /// The first port, or 0 to choose one automatically.
    pub port: u16,
    /// Additional flags for every member.
    pub args: Vec<String>,
}

/// A member's settings, and its process while it runs.
struct Member {
    program: PathBuf,
    /// Its `--initial-cluster*` flags.
    cluster: Vec<String>,
    /// The flags that the user or a lesson added.
    args: Vec<String>,
    process: Option<Process>,
    client: Client,
    /// A number that changes whenever the member's data is wiped, to tell the new data directory from the old one.
    disk: u32,
}

/// The state of a member's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessState {
    Running,
    Paused,
    /// The process is not running.
    Down,
}

/// The current leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leader {
    pub number: usize,
    /// The leader's Raft term.
    pub term: u64,
}

/// A running playground. See the module documentation.
pub struct Playground {
    /// The settings from the command line.
    pub options: Options,
    pub events: EventLog,
    /// The links between members.
    pub net: Net,
    /// The test client.
    pub load: Load,
    /// The members' data hashes, if they could be compared.
    pub hashes: RefCell<Option<Hashes>>,
    /// The current lesson.
    pub lesson_state: LessonState,
    /// The state that the page shows.
    pub view: watch::Sender<Arc<Value>>,
    ports: Ports,
    dir: PathBuf,
    cleaner: RefCell<Option<Cleaner>>,
    members: RefCell<BTreeMap<usize, Member>>,
    /// The port of each member's network proxy. A proxy stays open after its member is removed.
    proxied: RefCell<BTreeMap<usize, u16>>,
    /// The number of clusters created so far. It is part of `--initial-cluster-token`, so that each cluster gets a
    /// different ID.
    clusters: Cell<u32>,
    disks: Cell<u32>,
    /// The number of unexpected member exits so far. `last_exit` describes the most recent one.
    exits: Cell<u32>,
    last_exit: RefCell<String>,
}

/// Returns the name of the member with this number.
pub fn name(number: usize) -> String {
    format!("m{number}")
}

impl Playground {
    /// Reserves ports and a directory, but starts no members.
    pub fn new(options: Options) -> anyhow::Result<Self> {
        let ports = Ports::take(options.port)?;
        let snapshot = options.snapshot.as_ref();
        let snapshot_bytes = match snapshot.map(|file| (file, std::fs::metadata(file))) {
            Some((file, found)) => found.with_context(|| format!("--from {}", file.display()))?.len(),
            None => 0,
        };
        let (dir, cleaner) = match &options.keep {
            Some(dir) => (own_dir(dir)?, None),
            None => {
                let dir = temporary_dir()?;
                let cleaner = Cleaner::start(&dir)?;
                (dir, Some(cleaner))
            }
        };
        // If this or a later step fails, the cleaner process that was just started removes the temporary directory.
        resources::check(options.size, snapshot_bytes, &dir)?;
        let net = Net::start(1)?;
        net.listen();
        Ok(Self {
            options,
            events: EventLog::new(),
            net,
            load: Load::default(),
            hashes: RefCell::default(),
            lesson_state: LessonState::default(),
            view: watch::Sender::default(),
            ports,
            dir,
            cleaner: RefCell::new(cleaner),
            members: RefCell::default(),
            proxied: RefCell::default(),
            clusters: Cell::new(0),
            disks: Cell::new(0),
            exits: Cell::new(0),
            last_exit: RefCell::default(),
        })
    }

    /// Kills the current members, and starts a new cluster of `size` members with these flags.
    pub async fn begin(&self, size: usize, args: &[String]) -> anyhow::Result<()> {
        self.clear()?;
        for number in 1..=size {
            self.prepare(number).await?;
        }
        self.found(self.options.snapshot.clone().as_deref()).await?;
        for number in self.numbers() {
            self.with(number, |member| member.args.extend_from_slice(args))?;
            self.start(number)?;
        }
        self.until("every member knows the leader", async || {
            let statuses = self.statuses().await;
            (statuses.len() == size && statuses.iter().all(|(_, status)| status.leader != 0)).then_some(())
        })
        .await
    }

    /// Configures all current members as a new cluster, optionally restored from a snapshot. All members must be
    /// stopped.
    pub async fn found(&self, snapshot: Option<&Path>) -> anyhow::Result<()> {
        self.clusters.set(self.clusters.get() + 1);
        let entries: Vec<_> = self.numbers().into_iter().map(|number| self.entry(number)).collect();
        let initial = entries.join(",");
        let token = format!("play-{}", self.clusters.get());
        let mut wanted_login = false;
        for number in self.numbers() {
            self.empty(number)?;
            let cluster = ["--initial-cluster", &initial, "--initial-cluster-token", &token];
            self.with(number, |member| member.cluster = cluster.map(str::to_owned).into())?;
            if let Some(snapshot) = snapshot {
                self.restore(number, snapshot, &cluster).await?;
                wanted_login |= self.disable_auth(number).await?;
            }
        }
        if wanted_login {
            print(
                "Authentication was enabled in the snapshot, and is disabled in the playground. To turn it on again, run \"etcdctl auth enable\".",
            );
        }
        Ok(())
    }

    /// Runs `etcdutl snapshot restore`, preferring the `etcdutl` next to the members' binary.
    async fn restore(&self, number: usize, snapshot: &Path, cluster: &[&str]) -> anyhow::Result<()> {
        let tools = self.tools();
        let tool = tools
            .first()
            .context("restoring a snapshot requires etcdutl, in the same directory as etcd or on the PATH")?;
        let mut command = tokio::process::Command::new(tool);
        command.args(["snapshot", "restore"]).arg(snapshot).args(cluster).args(["--name", &name(number)]);
        command.args(["--initial-advertise-peer-urls", &self.peer_url(number)]);
        command.arg("--data-dir").arg(self.data_dir(number)).kill_on_drop(true);
        // Also accept a plain copy of a member's database file, which lacks the checksum that ends a snapshot. Such a
        // copy is recognised by its size, which is a multiple of 512.
        if std::fs::metadata(snapshot)?.len() % 512 == 0 {
            command.arg("--skip-hash-check");
        }
        let output = command.output().await.context("cannot start etcdutl")?;
        let said = String::from_utf8_lossy(&output.stderr);
        let reason = said.trim_end().lines().next_back().unwrap_or_default().to_owned();
        ensure!(output.status.success(), "{} cannot be restored: {reason}", snapshot.display());
        Ok(())
    }

    /// Disables authentication in restored data, because the playground knows no passwords. Returns whether it was
    /// enabled.
    async fn disable_auth(&self, number: usize) -> anyhow::Result<bool> {
        for tool in self.tools() {
            let mut command = tokio::process::Command::new(tool);
            command.args(["auth", "disable", "--on-every-member", "--data-dir"]).arg(self.data_dir(number));
            let output = command.kill_on_drop(true).output().await.context("cannot start etcdutl")?;
            // Upstream's etcdutl lacks `auth disable`, so try the next etcdutl binary if the command fails.
            if output.status.success() {
                return Ok(String::from_utf8_lossy(&output.stdout).contains("switched off"));
            }
        }
        Ok(false)
    }

    /// Returns all `etcdutl` binaries: next to the members' binary, next to this one, and on the PATH.
    fn tools(&self) -> Vec<PathBuf> {
        let own = std::env::current_exe().ok();
        let beside = [self.options.program.clone(), own].into_iter().flatten();
        let beside = beside.filter_map(|program| Some(program.parent()?.to_owned()));
        let path = std::env::var_os("PATH").unwrap_or_default();
        let candidates = beside.chain(std::env::split_paths(&path)).map(|dir| dir.join("etcdutl"));
        candidates.filter(|file| file.is_file()).collect()
    }

    /// Registers a member that has no process or data yet.
    pub async fn prepare(&self, number: usize) -> anyhow::Result<()> {
        self.open_proxy(number)?;
        let client = Client::connect(client::Options::new([self.client_url(number)])).await?;
        let program = self.options.program.clone().unwrap_or_else(|| OWN_PROGRAM.into());
        let member =
            Member { program, cluster: Vec::new(), args: Vec::new(), process: None, client, disk: 0 };
        self.members.borrow_mut().insert(number, member);
        self.empty(number)
    }

    fn open_proxy(&self, number: usize) -> anyhow::Result<()> {
        if let Entry::Vacant(entry) = self.proxied.borrow_mut().entry(number) {
            entry.insert(self.net.add_proxy(number, self.ports.proxy(number)?, self.ports.peer(number))?);
        }
        Ok(())
    }

    /// Makes a member's peer URL refuse connections until its next start.
    pub fn close_proxy(&self, number: usize) {
        if let Some(port) = self.proxied.borrow_mut().remove(&number) {
            self.net.close(port);
        }
    }

    /// Waits until the next start can bind the port again. Another thread closes it.
    pub(crate) async fn await_closed_proxy(&self, number: usize) -> anyhow::Result<()> {
        self.until("the peer port is free", async || self.ports.proxy(number).ok().map(drop)).await
    }

    /// Returns the last records of a member's server log.
    pub fn log_end(&self, number: usize) -> String {
        let log = std::fs::read(self.member_dir(number).join("log")).unwrap_or_default();
        let text = String::from_utf8_lossy(&log);
        let lines: Vec<_> = text.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
    }

    /// Deletes a member's data and resets its disk to normal speed.
    pub fn empty(&self, number: usize) -> anyhow::Result<()> {
        let dir = self.member_dir(number);
        if dir.exists() {
            std::fs::remove_dir_all(&dir).with_context(|| dir.display().to_string())?;
        }
        std::fs::create_dir_all(&dir).with_context(|| dir.display().to_string())?;
        self.disks.set(self.disks.get() + 1);
        self.with(number, |member| member.disk = self.disks.get())
    }

    /// Starts a member's process, without waiting for it to serve.
    pub fn start(&self, number: usize) -> anyhow::Result<()> {
        let args = self.args(number)?;
        let (program, runs) =
            self.with(number, |member| (member.program.clone(), member.process.is_some()))?;
        ensure!(!runs, "{} is already running", name(number));
        self.open_proxy(number)?;
        let (dir, delay) = (self.member_dir(number), self.delay_file(number));
        let variable = (SYNC_DELAY_FILE, delay.as_os_str());
        let process = Process::start(&program, &args, variable, &dir.join("log"))?;
        self.net.handle().runs_as(number, process.id());
        self.with(number, |member| member.process = Some(process))
    }

    fn args(&self, number: usize) -> anyhow::Result<Vec<String>> {
        let (client, peer) = (self.client_url(number), self.peer_url(number));
        let listen_peer = format!("http://127.0.0.1:{}", self.ports.peer(number));
        let data = self.data_dir(number);
        let slowness = self.options.slowness;
        let (heartbeat, election) = ((HEARTBEAT * slowness).to_string(), (ELECTION * slowness).to_string());
        let mut args: Vec<String> = [
            ["--name", &name(number)],
            ["--data-dir", &data.to_string_lossy()],
            ["--listen-client-urls", &client],
            ["--advertise-client-urls", &client],
            ["--listen-peer-urls", &listen_peer],
            ["--initial-advertise-peer-urls", &peer],
            ["--heartbeat-interval", &heartbeat],
            ["--election-timeout", &election],
        ]
        .concat()
        .into_iter()
        .map(str::to_owned)
        .collect();
        args.extend(self.with(number, |member| member.cluster.clone())?);
        args.extend_from_slice(&self.options.args);
        args.extend(self.with(number, |member| member.args.clone())?);
        Ok(args)
    }

    /// Returns a member's election timeout in milliseconds. Raft picks a random time between this and twice this value.
    pub fn election_timeout(&self, number: usize) -> Option<u64> {
        const FLAG: &str = "--election-timeout";
        let args = self.args(number).ok()?;
        let index = args.iter().rposition(|arg| arg.starts_with(FLAG))?;
        let value =
            args[index].strip_prefix(FLAG)?.strip_prefix('=').or(args.get(index + 1).map(String::as_str));
        value?.parse().ok()
    }

    /// Configures a member to join an existing cluster.
    pub fn joins(&self, number: usize, initial: &str) -> anyhow::Result<()> {
        let cluster = ["--initial-cluster", initial, "--initial-cluster-state", "existing"];
        self.with(number, |member| member.cluster = cluster.map(str::to_owned).into())
    }

    /// Adds flags for a member's next start. They override earlier ones.
    pub fn add_args(&self, number: usize, args: &[String]) -> anyhow::Result<()> {
        self.with(number, |member| member.args.extend_from_slice(args))
    }

    /// Sets the binary for a member's next start. `None` means this binary.
    pub fn use_program(&self, number: usize, program: Option<&Path>) -> anyhow::Result<()> {
        self.with(number, |member| member.program = program.unwrap_or(Path::new(OWN_PROGRAM)).to_owned())
    }

    /// Returns whether a member runs this binary.
    pub fn runs_own_program(&self, number: usize) -> bool {
        self.with(number, |member| member.program == Path::new(OWN_PROGRAM)).unwrap_or(false)
    }

    /// Takes ownership of a member's process, so that the caller can stop it.
    pub fn take_process(&self, number: usize) -> anyhow::Result<Process> {
        self.with(number, |member| member.process.take())?
            .with_context(|| format!("{} is not running", name(number)))
    }

    /// Calls `work` with a member's process.
    pub fn with_process<T>(
        &self,
        number: usize,
        work: impl FnOnce(&mut Process) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        self.with(number, |member| match &mut member.process {
            Some(process) => work(process),
            None => bail!("{} is not running", name(number)),
        })?
    }

    /// Unregisters a member.
    pub fn forget(&self, number: usize) {
        self.members.borrow_mut().remove(&number);
    }

    fn with<T>(&self, number: usize, work: impl FnOnce(&mut Member) -> T) -> anyhow::Result<T> {
        let mut members = self.members.borrow_mut();
        members.get_mut(&number).map(work).with_context(|| format!("there is no member {}", name(number)))
    }

    /// Returns the numbers of all members.
    pub fn numbers(&self) -> Vec<usize> {
        self.members.borrow().keys().copied().collect()
    }

    /// Returns the state of a member's process.
    pub fn life(&self, number: usize) -> ProcessState {
        let members = self.members.borrow();
        match members.get(&number).and_then(|member| member.process.as_ref()) {
            None => ProcessState::Down,
            Some(process) if process.is_paused() => ProcessState::Paused,
            Some(_) => ProcessState::Running,
        }
    }

    /// Returns the members that are running and not paused.
    pub fn running(&self) -> Vec<usize> {
        self.numbers().into_iter().filter(|number| self.life(*number) == ProcessState::Running).collect()
    }

    /// Returns a number that changes whenever a member's data is wiped.
    pub fn disk(&self, number: usize) -> u32 {
        self.with(number, |member| member.disk).unwrap_or_default()
    }

    /// Returns a client that connects only to this member.
    pub fn client(&self, number: usize) -> anyhow::Result<Client> {
        self.with(number, |member| member.client.clone())
    }

    /// Returns the port of the web page.
    pub fn page_port(&self) -> u16 {
        self.ports.page()
    }

    /// Returns a member's client URL.
    pub fn client_url(&self, number: usize) -> String {
        format!("http://127.0.0.1:{}", self.ports.client(number))
    }

    /// Returns the client URLs of all members.
    pub fn endpoints(&self) -> Vec<String> {
        self.numbers().into_iter().map(|number| self.client_url(number)).collect()
    }

    /// Returns a member's advertised peer URL, which points to its proxy.
    pub fn peer_url(&self, number: usize) -> String {
        format!("http://127.0.0.1:{}", self.ports.client(number) + 20)
    }

    /// Returns a member's entry for `--initial-cluster`.
    pub fn entry(&self, number: usize) -> String {
        format!("{}={}", name(number), self.peer_url(number))
    }

    /// Returns the playground's root directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    fn member_dir(&self, number: usize) -> PathBuf {
        self.dir.join(name(number))
    }

    /// Returns a member's data directory.
    pub fn data_dir(&self, number: usize) -> PathBuf {
        self.member_dir(number).join("data")
    }

    /// Returns the file that sets a member's fsync delay.
    pub fn delay_file(&self, number: usize) -> PathBuf {
        self.member_dir(number).join("sync-delay")
    }

    /// Returns a member's status, if it responds.
    pub async fn status(&self, number: usize) -> Option<pb::StatusResponse> {
        if self.life(number) != ProcessState::Running {
            return None;
        }
        let client = self.client(number).ok()?.with_timeout(STATUS_TIMEOUT);
        client.call(pb::StatusRequest::default()).await.ok()
    }

    /// Returns the statuses of all members that respond.
    pub async fn statuses(&self) -> Vec<(usize, pb::StatusResponse)> {
        let numbers = self.running();
        let asked = numbers.iter().map(|number| async { Some((*number, self.status(*number).await?)) });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Returns the current leader. If two members claim to be the leader, the one with the higher term wins.
    pub async fn leader(&self) -> Option<Leader> {
        leader_of(&self.statuses().await)
    }

    /// Waits until there is a leader.
    ///
    /// # Errors
    /// There is no leader, and too few members are running to elect one.
    pub async fn some_leader(&self) -> anyhow::Result<Leader> {
        if let Some(leader) = self.leader().await {
            return Ok(leader);
        }
        let (running, all) = (self.running().len(), self.numbers().len());
        ensure!(
            can_elect(running, all),
            "there is no leader and no quorum to elect one: {running} of {all} members are running"
        );
        self.until("a leader is elected", async || self.leader().await).await
    }

    /// Polls until `probe` returns a value. `what` describes the condition for the error message.
    ///
    /// # Errors
    /// The wait times out, or a member exits unexpectedly in the meantime.
    pub async fn until<T>(&self, what: &str, mut probe: impl AsyncFnMut() -> Option<T>) -> anyhow::Result<T> {
        let limit = WAIT_TIMEOUT * self.options.slowness;
        let (deadline, exits) = (Instant::now() + limit, self.exits.get());
        loop {
            if let Some(seen) = probe().await {
                return Ok(seen);
            }
            self.detect_exits();
            ensure!(self.exits.get() == exits, "{}", self.last_exit.borrow());
            ensure!(Instant::now() < deadline, "timed out after {limit:?} while waiting until {what}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Detects and logs members that have exited unexpectedly.
    pub fn detect_exits(&self) {
        for number in self.numbers() {
            let ended = self.with(number, |member| {
                let status = member.process.as_mut()?.ended()?;
                member.process = None;
                Some(status)
            });
            if let Ok(Some(status)) = ended {
                let text = self.describe_exit(number, status);
                self.events.record(Kind::Problem, &text);
                self.last_exit.replace(text);
                self.exits.set(self.exits.get() + 1);
            }
        }
    }

    fn describe_exit(&self, number: usize, status: ExitStatus) -> String {
        let text = self.log_end(number);
        let last = text.trim_end().lines().next_back().unwrap_or_default();
        match taken_port(last) {
            Some(port) => format!(
                "{} cannot start: port {port} is in use. Stop the process that uses it (see ss -ltnp), or choose other ports with --port",
                name(number)
            ),
            None => {
                format!("{} exited unexpectedly ({status}). The last line of its log: {last}", name(number))
            }
        }
    }

    /// Kills all members and deletes their data.
    fn clear(&self) -> anyhow::Result<()> {
        self.load.forget();
        self.net.heal();
        let members = self.members.take();
        for (number, member) in members {
            drop(member);
            std::fs::remove_dir_all(self.member_dir(number))?;
        }
        Ok(())
    }

    /// Stops the playground. With `--keep`, the members shut down gracefully. Otherwise they are killed and the data is
    /// removed.
    pub async fn end(&self) {
        self.load.stop();
        let members = self.members.take();
        let processes = members.into_values().filter_map(|member| member.process);
        match self.cleaner.take() {
            Some(cleaner) => {
                processes.for_each(Process::kill);
                cleaner.finish();
            }
            None => {
                join_all(processes.map(Process::stop)).await;
            }
        }
    }
}

/// Extracts the port from an "address already in use" error in a log line.
fn taken_port(line: &str) -> Option<&str> {
    let (address, _) = line.split_once(": bind: address already in use")?;
    address.rsplit_once(':').map(|(_, port)| port)
}

/// Returns whether the running members might form a quorum. Exactly half of all members can be enough, because `all`
/// may include a learner, which does not vote.
fn can_elect(running: usize, all: usize) -> bool {
    running > 0 && running * 2 >= all
}

/// Finds the leader in these statuses. If two members claim to be the leader, the one with the higher term wins.
pub fn leader_of(statuses: &[(usize, pb::StatusResponse)]) -> Option<Leader> {
    let leads = |status: &pb::StatusResponse| {
        status.leader != 0 && status.header.as_ref().is_some_and(|header| header.member_id == status.leader)
    };
    let leaders = statuses.iter().filter(|(_, status)| leads(status));
    leaders
        .map(|(number, status)| Leader { number: *number, term: status.raft_term })
        .max_by_key(|one| one.term)
}

/// Creates the directory for `--keep`, which must be empty if it exists.
fn own_dir(dir: &Path) -> anyhow::Result<PathBuf> {
    std::fs::create_dir_all(dir).with_context(|| format!("--keep {}", dir.display()))?;
    let is_empty = std::fs::read_dir(dir)?.next().is_none();
    ensure!(is_empty, "--keep {}: the directory is not empty", dir.display());
    Ok(dir.canonicalize()?)
}

fn temporary_dir() -> anyhow::Result<PathBuf> {
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    Ok(tempfile::Builder::new().prefix(crate::DIR_PREFIX).permissions(private).tempdir()?.keep())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_in_use_is_found_in_the_log() {
        let line = r#"{"level":"fatal","msg":"discovery failed","error":"listen tcp 127.0.0.1:25004: bind: address already in use","stacktrace":"a:1"}"#;
        assert_eq!(
            (taken_port(line), taken_port("listen tcp 127.0.0.1:1: permission denied")),
            (Some("25004"), None)
        );
    }

    #[test]
    fn an_election_needs_enough_running_members() {
        let few = [(0, 1), (1, 3), (1, 4), (2, 5)];
        let enough = [(1, 1), (1, 2), (2, 3), (2, 4), (3, 5)];
        assert!(!few.into_iter().any(|(running, all)| can_elect(running, all)));
        assert!(enough.into_iter().all(|(running, all)| can_elect(running, all)));
    }
}

//! Starts the threads of a member, and stops them in order.
//!
//! Startup order: bootstrap, worker pool, transport, background tasks, then the threads of [`crate::driver`]. The
//! member serves clients once it has published itself.
//!
//! Shutdown order: client requests (stopped by the caller), Raft, transport, apply, backup, compaction, snapshots, WAL,
//! backend with a final commit, watch, scrub, purge, catch-up.

mod cancellation;
pub mod damage;
pub mod ending;
pub mod failure;
mod first_start;
pub(crate) mod lock_holder;
mod network;
mod options;
mod pipeline;
mod restart;
pub(crate) mod run_error;
mod shipper;
pub(crate) mod stale_peer_urls;
pub(crate) mod warnings;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use api::grpc::Workers;
use crossbeam_channel::{Sender as Ending, bounded};
use datadir::admission::{self, Directory, Notice, Overrides, REPLACE, Reason, State};
use datadir::stored::Stored;
use env::{Clock, Disk};
use member::applying::Applying;
use mvcc::watch::Hub;
use parking_lot::Mutex;
use peer::Client;
use peer::net::{Dialer, Listener};
use tokio::sync::mpsc::unbounded_channel;
use tokio::sync::watch;
use types::{MemberId, ProxyRules};

use crate::background::corruption::{self, HashRequester};
use crate::config::Config;
use crate::driver::apply_thread::{ApplyThread, Machine, Outputs, ServerHooks};
use crate::driver::backlog::Backlog;
use crate::driver::catch_up::CatchUpHandle;
use crate::driver::lanes::{self, LANE_COUNT};
use crate::driver::log_thread::{LogThread, LogWriter};
use crate::driver::mailbox::mailbox;
use crate::driver::raft_thread::RaftThread;
use crate::driver::store_threads::{BackendSignal, SnapshotThread};
use crate::driver::threads::{Threads, join};
use crate::driver::{Common, Fatal, Work, purge, scrub};
use crate::joining::discovery::registry::DiscoveryError;
use crate::joining::refusals::{ClusterNotLost, DirectoryInUse, StillRunning};
use crate::memory::Shares;
use crate::node::{Extras, Node, peers};
use crate::old_peers::{Guard, OldCluster, Outcome};
use crate::startup_gate::StartupGate;
use crate::tls_check::TlsCheck;
use crate::{background, bootstrap, log, repair};
use bootstrap::Parts;
use first_start::{ask_cluster, discover};
use lock_holder::warn_of_holder;
use network::Network;
use pipeline::{Pipeline, compaction_thread, raft_settings, watch_thread};
use shipper::Shipper;

pub use crate::cancellation::Cancellation;
pub use crate::options::Options;

/// How long a damaged member waits at startup for a peer that can provide a copy of its database.
const REPAIR_SOURCE_TIMEOUT: Duration = Duration::from_secs(30);

/// A running member.
pub struct Running {
    /// The handle for requests to the member.
    pub node: Node,
    /// The worker threads, which serve client requests.
    pub workers: Arc<Workers>,
    /// Receives the error that stops the member.
    pub fatal: Fatal,
    /// Becomes `true` when the member has published its client URLs to the cluster and can serve clients.
    pub published: watch::Receiver<bool>,
    /// Dropping this channel end tells the compaction, scrub and purge threads to stop, even in the middle of their work.
    /// That is safe at any time, because no other thread depends on them.
    ending: Ending<()>,
    threads: Threads,
}

/// Why a member did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory or the initial cluster cannot be used.
    #[error(transparent)]
    Bootstrap(#[from] bootstrap::Error),
    /// A peer URL is invalid.
    #[error(transparent)]
    PeerUrl(#[from] peer::BadUrl),
    /// The cluster to join did not answer.
    #[error(
        "cannot fetch cluster info from peer urls: {0}; to create a new cluster, use --initial-cluster-state=new; to \
         join an existing one, the members in --initial-cluster must be running"
    )]
    Join(#[from] peer::ClusterError),
    /// The cluster knows this member, but its data is gone.
    #[error(
        "member {0} has already been bootstrapped, but its data was not found. Check --data-dir, --wal-dir and their \
         mounts. If the data is lost, replace the member: {REPLACE}"
    )]
    AlreadyBootstrapped(MemberId),
    /// The member has run in the cluster before but its data is gone. The message is that of `AlreadyBootstrapped`.
    /// The variant is separate because etcd reports that error only at the first start in a new cluster of several.
    #[error("{}", StartError::AlreadyBootstrapped(*.0))]
    Emptied(MemberId),
    /// The cluster has members of etcd 3.4 or older.
    #[error(transparent)]
    OldCluster(#[from] OldCluster),
    /// v3 discovery failed.
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
    /// The version of the cluster to join is incompatible.
    #[error(
        "incompatible with current running cluster; if the cluster version is higher than this member's, use retcd's \
         archive or image for that release, or set --compat-version"
    )]
    Incompatible,
    /// The initial corruption check failed.
    #[error(transparent)]
    Corrupt(#[from] corruption::InitialError),
    /// Other members run on data that this member does not share, for example after it was restored without them.
    #[error(transparent)]
    StillRunning(#[from] StillRunning),
    /// The data directory belongs to another member that is running.
    #[error(transparent)]
    Taken(#[from] DirectoryInUse),
    /// `--force-new-cluster` is set, but the cluster is still running.
    #[error(transparent)]
    NotLost(#[from] ClusterNotLost),
    /// Another thread has cancelled the start.
    #[error("the start was cancelled")]
    Cancelled,
    /// A thread or a runtime could not be started.
    #[error("cannot start a thread: {0}")]
    Thread(#[from] std::io::Error),
}

/// Logs a refusal, and returns the error with which the start fails.
fn refuse(notice: Notice) -> StartError {
    notice.log();
    match notice.reason {
        Reason::Emptied => StartError::Emptied(notice.member),
        Reason::DirectoryInUse => DirectoryInUse { notice }.into(),
        Reason::NotLost => ClusterNotLost { notice }.into(),
        _ => StillRunning { notice }.into(),
    }
}

/// Starts a member and returns once its threads are running. It can serve clients when [`Running::published`] becomes
/// `true`. `security` provides TLS for peer connections.
///
/// # Errors
/// The member cannot start.
pub(crate) fn start(
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
    config: &Config,
    options: &Options,
    listeners: Vec<Listener>,
    security: Arc<dyn peer::net::Security>,
    cancellation: &Cancellation,
) -> Result<Running, StartError> {
    let mut options = options.clone();
    let setup = &options.bootstrap;
    let dialer = peer_dialer(&options, Some(security));
    let client = Client::new(dialer.clone(), peers::peer_logger());
    let is_restart = wal::exists(&*disk, &setup.wal_dir()).map_err(bootstrap::Error::from)?;
    let lock_wait = Arc::new(|| {
        log::info!("db file is flocked by another process, or taking too long");
    });
    warn_of_holder(&setup.snap_dir().join("db"));

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let settings = Directory::new(setup, Overrides(config.override_refusal.clone()));
    // Other members cannot know a port that the operating system has chosen.
    let has_fixed_peer_port = config.listen_peer_urls.iter().any(|url| url.port() != "0");
    let known_listeners = if has_fixed_peer_port { &listeners[..] } else { &[] };
    let (checked, existing, versions) = if is_restart {
        let stored = Stored::open(&disk, setup, lock_wait.clone());
        let versions = runtime.block_on(restart::check_versions(&stored, setup, &client))?;
        let checked =
            runtime.block_on(restart::admit(&stored, setup, settings.clone(), &client, known_listeners))?;
        (checked, None, versions)
    } else {
        let (existing, versions) = ask_cluster(&options, settings.clone(), &client, known_listeners)?;
        let state = if existing.is_some() { State::Continued } else { State::New };
        (Some(Directory { state, ..settings.clone() }), existing, versions)
    };
    // This closes the connections of the checks, without waiting for a name lookup.
    runtime.shutdown_background();

    if let Some(found) = discover(&options, is_restart, cancellation)? {
        options.bootstrap.initial_cluster = found.to_string();
    }
    let options = &options;
    let sources = repair::RemoteSources::new(&client, options.backup.clone(), REPAIR_SOURCE_TIMEOUT)
        .until(cancellation);
    purge::before_start(&disk, options);
    let parts = bootstrap::open(
        disk.clone(),
        &clock,
        bootstrap::Settings {
            options: &options.bootstrap,
            integrity: options.integrity,
            sources: &sources,
            memory: options.memory.map(Shares::raft),
            cores: api::cores::usable(),
        },
        existing.as_ref(),
        lock_wait,
    )?;
    warn_of_proxies(&dialer, &parts);
    stale_peer_urls::warn(&parts.shared.cluster(), parts.member_id, &options.bootstrap.advertise_peer_urls);

    let is_checked = checked.is_some();
    let directory = checked.unwrap_or(settings).with_parts(&*disk, &options.bootstrap, &parts);
    if !is_checked {
        check_admission(&directory, &client, known_listeners)?;
    }
    if is_restart && options.initial_corrupt_check {
        compare_data(options, &parts, &client)?;
    }

    let origin = directory.record_origin(&*disk, &options.bootstrap);
    let cores = api::cores::usable();
    let affordable = options.memory.map_or(cores, |shares| shares.workers(cores));
    let count = if options.workers == 0 { affordable } else { options.workers };
    // Each worker needs its own request queue (lane), so there can be at most `LANE_COUNT` workers.
    let workers = Arc::new(Workers::start(count.min(usize::from(LANE_COUNT)), "worker")?);
    let network = Network { dialer, client, listeners, existing, origin };
    let (common, work) = Common::new(disk, clock, parts.member_id);
    let findings = Findings { versions, directory };
    assemble((common, work), config, options, parts, workers, network, findings)
}

pub(crate) fn peer_dialer(options: &Options, security: Option<Arc<dyn peer::net::Security>>) -> Dialer {
    Dialer::new(options.bootstrap.election_timeout() + Duration::from_secs(1), security)
        .from_address(options.local_address)
        .through(ProxyRules::from_variables(|name| std::env::var(name).ok()))
}

/// Warns if a peer is reached through a proxy. `HTTPS_PROXY` is usually meant for other programs, and few proxies are
/// suitable for peer traffic.
pub(crate) fn warn_of_proxies(dialer: &Dialer, parts: &Parts) {
    let cluster = parts.shared.cluster();
    let others = cluster.members().filter(|member| member.id != parts.member_id);
    for url in others.flat_map(|member| &member.peer_urls) {
        if let Some(proxy) = dialer.proxy_before(url) {
            log::warn!("a peer is reached through a proxy; add it to NO_PROXY to connect directly",
                "remote-peer-url" => url, "proxy" => proxy);
        }
    }
}

/// Asks for the admission of a directory that is already open.
pub(crate) fn check_admission(
    directory: &Directory,
    client: &Client,
    listeners: &[Listener],
) -> Result<(), StartError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(admission::check(directory, client, listeners)).map_err(refuse)
}

/// Runs the initial corruption check. Only restarting members need it, because a new one has no data.
pub(crate) fn compare_data(options: &Options, parts: &Parts, client: &Client) -> Result<(), StartError> {
    let requester = HashRequester {
        client,
        cluster_id: parts.cluster_id,
        own: parts.member_id,
        timeout: options.bootstrap.request_timeout(),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let cluster = parts.shared.cluster();
    Ok(runtime.block_on(corruption::check_at_start(&requester, &cluster, &parts.store))?)
}

/// What a start has found out before the member's threads exist.
struct Findings {
    versions: Outcome,
    directory: Directory,
}

/// Moves the parts of a member to their threads and starts them.
fn assemble(
    (common, work): (Common, Work),
    config: &Config,
    options: &Options,
    mut parts: Parts,
    workers: Arc<Workers>,
    network: Network,
    findings: Findings,
) -> Result<Running, StartError> {
    let Findings { versions, directory } = findings;
    let setup = &options.bootstrap;
    initialize_state(&common, options, &parts);
    let (ending, ended) = bounded(0);
    let (to_background, task_events) = unbounded_channel();
    let (published, is_published) = watch::channel(false);
    let backend = BackendSignal::new(parts.backend.clone(), setup.backend_batch_limit).within(options.memory);
    let (hub, hub_worker) = Hub::new(parts.store.clone(), watch_options(options));
    let (to_compaction, compaction) = compaction_thread(&common, options, &mut parts, &backend, &ended);

    // The peer transport, the backup agent, and the handle for requests.
    let backlog = Backlog::new(options.memory, options.max_request_bytes, backend.clone());
    let guard =
        (versions == Outcome::Unverified).then(|| Guard::new(is_published.clone(), common.fatal.clone()));
    let gate = StartupGate::new(!directory.needs_confirmation(), guard);
    let peers = network.open(&common, options, &parts, &workers, &gate, backlog)?;
    let shipper = options
        .backup
        .clone()
        .map(|backup| Shipper::new(backup, &common, setup, &parts, peers.transport.clone()));
    let backups = shipper.as_ref().map(Shipper::calls);
    let archived_index = shipper.as_ref().map(Shipper::archived_index);
    let tls_check = Arc::new(TlsCheck::new(config, |security| peer_dialer(options, Some(security))));
    let extras = Extras {
        hub: hub.clone(),
        commits: backend.clone(),
        compacted: compaction.finished.subscribe(),
        backups,
        config: config.clone(),
        tls_check,
    };
    let node = Node::new(&common, options, &parts, &peers, extras);

    // The log thread.
    let scrubbed = (parts.backend.clone(), parts.wal.scrubber());
    let (log, preparer) = LogWriter::start(parts.wal, parts.snapshot_index, common.metrics.clone())?;
    let log_thread = LogThread {
        log: log.clone(),
        work: work.log,
        snap_dir: setup.snap_dir(),
        backend: parts.backend.clone(),
        common: common.clone(),
    };

    // The apply thread, and the threads that it gives work to.
    let (to_snapshots, snapshots) = mailbox();
    let snapshot = SnapshotThread { work: snapshots, backend: parts.backend.clone(), common: common.clone() };
    let watching = watch_thread(hub, hub_worker, &node, &common, options);
    let outputs = Outputs {
        watching: watching.clone(),
        backend: backend.clone(),
        compactions: to_compaction,
        compacted: compaction.finished.clone(),
        snapshots: to_snapshots,
        duties: to_background,
        tap: shipper.as_ref().map(Shipper::tap),
    };
    let around =
        ServerHooks::new(&common, options, node.id(), parts.shared.clone(), outputs, &peers.transport);
    let rules = Applying::new(applying(options), parts.applier, parts.shared.clone(), parts.snapshot_index);
    let machine = Arc::new(Mutex::new(Machine { rules, around, snap_dir: setup.snap_dir() }));
    let apply = ApplyThread { machine: machine.clone(), work: work.apply };

    // The Raft thread.
    directory.record_recovery(&*common.disk, &setup.member_dir());
    parts.member.configure(raft_settings(&common, options, &directory, &node, &workers));
    let (catch_up, catch_up_thread) = CatchUpHandle::new(common.clone(), setup, parts.backend.clone());
    let raft = RaftThread {
        catch_up,
        member: parts.member,
        inputs: work.raft,
        log,
        machine,
        backend: parts.backend.clone(),
        transport: peers.transport.clone(),
        inbox: peers.inbox.clone(),
        leader_priority: options.leader_priority,
        shared: parts.shared.clone(),
        heartbeat: setup.heartbeat,
        common: common.clone(),
    };

    // The tasks on the workers.
    lanes::start(&workers, &common);
    peers.side.set_node(Some(node.clone()));
    background::start(&node, &workers, options, task_events, published);
    background::first_election::start(&node, &workers, options, &directory, &gate);
    if !gate.is_open() {
        let client = peers.client.clone();
        let fatal = common.fatal.clone();
        workers.spawn_on(0, move || gate.open_when_admitted(directory, client, fatal));
    }

    let pipeline =
        Pipeline { raft, peers, apply, shipper, compaction, snapshot, log: log_thread, backend, watching };
    let mut threads = pipeline.start(&common, options)?;
    scrub::start(&common, options, scrubbed, ended.clone(), &mut threads)?;
    purge::start(&common, options, parts.backend, archived_index, ended, &mut threads)?;
    threads.start("catch-up", catch_up_thread, || {})?;
    threads.then(|| join(preparer));
    Ok(Running { node, workers, fatal: common.fatal, published: is_published, ending, threads })
}

/// Initializes the metrics and the progress from the loaded state, before any thread runs.
fn initialize_state(common: &Common, options: &Options, parts: &Parts) {
    let setup = &options.bootstrap;
    let (version, quota) = (setup.compat.server_version(), setup.quota.reported_bytes());
    common.metrics.identify(parts.member_id, version, &options.feature_gates, quota);
    common.metrics.memory_limit.set_count(options.memory.map_or(0, |shares| shares.limit_bytes()));
    if let Some(agreed) = parts.shared.cluster().version() {
        common.metrics.agree_on_cluster_version(agreed);
    }
    common.metrics.self_repairs.set(datadir::repair::total(&*common.disk, setup));
    if options.integrity.self_repair {
        common.progress.health.enable(common, setup.member_dir(), &parts.backend);
    }
    common.progress.applied.store(parts.applied, Ordering::Release);
    common.progress.applied_term.store(parts.applier.position().term, Ordering::Release);
}

impl Running {
    /// Stops the member. Every acknowledged write is on disk when this returns. The caller must stop client requests
    /// first. Blocks for the duration of a backend commit.
    pub fn stop(self) {
        drop(self.ending);
        self.threads.stop();
    }
}

fn applying(options: &Options) -> member::applying::Options {
    let setup = &options.bootstrap;
    member::applying::Options {
        lease_extension: setup.election_timeout(),
        snapshot_count: options.snapshot_count,
        compaction_batch: setup.compaction_batch_limit,
    }
}

fn watch_options(options: &Options) -> mvcc::watch::Options {
    let watch = mvcc::watch::Options {
        progress_interval: options.watch_progress_interval,
        seed: options.bootstrap.seed,
        ..Default::default()
    };
    options.memory.map_or(watch, |shares| shares.limit_watch(watch))
}

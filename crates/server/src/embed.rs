//! Runs a member inside a program, like etcd's Go package `embed`. The `etcd` binary and the crate `retcd` use it.
//!
//! [`start`] takes a [`Config`] and returns once the member serves clients. The returned handle reports the member's
//! addresses and stops it. All members in a process share one server log, which is JSON on
//! standard error unless [`log::configure`] was called.
//!
//! **Source**: etcd `server/embed/etcd.go`, `server/etcdmain/etcd.go`.

use std::sync::Arc;
use std::time::Duration;

use env::Disk;
use env::real::{RealClock, RealDisk};
use env::slow::{SYNC_DELAY_FILE, SlowDisk};

use crate::background::{certificate_expiry, isolation};
use crate::config::startup::{self, DirKind};
use crate::config::url::Url;
use crate::config::{Config, Failure};
use crate::joining::{auto_join, discovery, next_start};
use crate::listeners::{Addresses, Frontend, Listeners, SocketFile, Spare};
use crate::log;
use crate::otlp::{self, Tracer};
use crate::security::Security;
use crate::start::failure::FailedStart;
use crate::start::{self, Cancellation, Options, Running, StartError, warnings};
use crate::tls_check;

pub use crate::driver::fatal::REMOVED;
pub use crate::listeners::Standby;
pub use crate::start::run_error::{RunError, TOKEN_USED};

/// A member that serves clients.
pub struct Serving {
    config: Config,
    addresses: Addresses,
    running: Running,
    listeners: Vec<api::grpc::Serving>,
    socket_files: Vec<SocketFile>,
    spares: Vec<Spare>,
    tracer: Option<Arc<Tracer>>,
    runtime: tokio::runtime::Runtime,
}

/// How a program takes part in the start and the end of its member.
pub struct Hooks<'a> {
    /// Called once the member has joined its cluster, just before it serves clients. The listeners of
    /// `--listen-metrics-urls` answer earlier. The start can fail before this call, or after it.
    pub before_serving: Box<dyn FnOnce() + 'a>,
    /// Called if the member has to stop after its start, with [`REMOVED`] or a failure. Call [`Serving::stop`] then.
    pub ended: Box<dyn FnOnce(String) + Send>,
    /// The ports to take over from [`Serving::stop_for_repair`].
    pub standby: Standby,
    /// Lets another thread cancel the start.
    pub cancellation: Option<Cancellation>,
}

impl Default for Hooks<'_> {
    fn default() -> Self {
        Self {
            before_serving: Box::new(|| {}),
            ended: Box::new(drop),
            standby: Standby::default(),
            cancellation: None,
        }
    }
}

/// Starts a member and returns once it serves clients. This blocks, so it must not be called in async code.
///
/// # Errors
/// The member failed to start, or had to stop before it served clients.
pub fn start(config: &Config, hooks: Hooks<'_>) -> Result<Serving, FailedStart> {
    let Hooks { before_serving, ended, mut standby, cancellation } = hooks;
    let config = &prepare(config)?;
    if let Some(cancellation) = &cancellation {
        cancellation.await_unlocked(&config.backend_path())?;
    }
    let cancellation = &cancellation.unwrap_or_default();

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|source| RunError::Start(StartError::Thread(source)))?;
    crate::joining::name::check(config).map_err(RunError::Fatal)?;
    let discovered = discovery::begin(config)?;
    let config = discovered.as_ref().unwrap_or(config);
    let security = Security::new(config)?;
    let peer_security = security.of_peers()?;
    let mut listeners = Listeners::bind(config, &mut standby)?;
    let spares = listeners.spares();
    let dialer = peer::net::Dialer::new(config.request_timeout(), Some(peer_security.clone()));
    let peer_client = peer::Client::new(dialer, crate::node::peers::peer_logger());
    let joined = if auto_join::is_due(config).map_err(|error| StartError::Bootstrap(error.into()))? {
        Some(runtime.block_on(cancellation.run(auto_join::begin(config, &peer_client)))??)
    } else {
        None
    };
    let config = joined.as_ref().unwrap_or(config);
    let tracer = start_tracing(config)?;
    announce(config)?;
    warnings::warn_of_settings(config);
    let addresses = listeners.addresses(config);
    let (peers, socket_files) = (listeners.take_peer(&peer_security), listeners.take_files());
    let (disk, clock) = (disk(), Arc::new(RealClock::default()));
    let mut options = Options::new(config)?;
    // The repair has verified this member's data. One peer with wrong data must not keep it from coming back.
    options.initial_corrupt_check &= !standby.follows_repair();
    let running = start::start(disk, clock, config, &options, peers, peer_security, cancellation)?;
    start_tls_checks(config, &running);
    crate::node::state_dump::register(&running.node);

    runtime.block_on(standby.leave_metrics_ports());
    let await_ready = || {
        await_cluster(config, &running, &runtime, cancellation)?;
        runtime.block_on(standby.leave_client_ports());
        Ok(())
    };
    let started =
        begin_to_serve(config, &running, &security, listeners, tracer.clone(), await_ready, before_serving);
    let listeners = match started {
        Ok(listeners) => listeners,
        Err(error) => {
            let failure = FailedStart::of_running(error, &running);
            running.stop();
            return Err(failure);
        }
    };
    let (fatal, node) = (running.fatal.clone(), running.node.clone());
    running.workers.spawn_on(0, move || async move {
        let reason = fatal.stopped().await;
        log_end(&reason);
        ended(node.progress().health.advise(reason, node.backend()));
    });
    let config = config.clone();
    Ok(Serving { config, addresses, running, listeners, socket_files, spares, tracer, runtime })
}

/// Validates the configuration and the data directory. Returns the configuration with the directory's name filled in.
pub(crate) fn prepare(config: &Config) -> Result<Config, RunError> {
    config.validate().map_err(|failure| match failure {
        Failure::Rule(rule) => RunError::Settings(rule),
        other => RunError::Fatal(other.to_string()),
    })?;

    let mut config = config.clone();
    if let Some(notice) = startup::resolve_data_dir(&mut config) {
        notice.write();
    }
    startup::check_directory_names(&config)?;
    let (kind, notices) = startup::identify_data_dir(&config.data_dir)?;
    for notice in &notices {
        notice.write();
    }
    let message = match kind {
        DirKind::Empty => "Initialize and start etcd server",
        DirKind::Member => "server has already been initialized",
        DirKind::Proxy => return Err(RunError::ProxyData),
    };
    log::info!(message, "data-dir" => &config.data_dir, "dir-type" => kind.name());
    Ok(config)
}

fn start_tls_checks(config: &Config, running: &Running) {
    let node = running.node.clone();
    if let Some(own) = node.shared().cluster().member(node.id()) {
        tls_check::scheme::warn(config, own);
    }

    let check = node.parts().tls_check.clone();
    running.workers.spawn_on(0, move || certificate_expiry::export(node, check));
}

/// Blocks until the member has published its client URLs to the cluster.
fn await_cluster(
    config: &Config,
    running: &Running,
    runtime: &tokio::runtime::Runtime,
    cancellation: &Cancellation,
) -> Result<(), RunError> {
    log::info!(
        "now serving peer/client/metrics",
        "local-member-id" => running.node.id(),
        "initial-advertise-peer-urls" => &config.advertise_peer_urls,
        "listen-peer-urls" => &config.listen_peer_urls,
        "advertise-client-urls" => &config.advertise_client_urls,
        "listen-client-urls" => &config.listen_client_urls,
        "listen-metrics-urls" => &config.listen_metrics_urls
    );
    let mut published = running.published.clone();
    let failed = runtime.block_on(cancellation.run(async {
        tokio::select! {
            // Ignore the result of `wait_for`. It fails only if the channel's sender is dropped, which does not
            // happen while the member runs.
            _ = published.wait_for(|published| *published) => None,
            reason = running.fatal.stopped() => Some(reason),
        }
    }))?;
    match failed {
        Some(reason) => {
            log_end(&reason);
            Err(RunError::Fatal(running.node.progress().health.advise(reason, running.node.backend())))
        }
        None => Ok(()),
    }
}

/// Starts serving metrics immediately. Waits until the member has published its client URLs to the cluster, then starts
/// serving clients and starts the remaining background tasks.
fn begin_to_serve(
    config: &Config,
    running: &Running,
    security: &Security,
    mut listeners: Listeners,
    tracer: Option<Arc<Tracer>>,
    await_ready: impl FnOnce() -> Result<(), RunError>,
    before_serving: impl FnOnce(),
) -> Result<Vec<api::grpc::Serving>, RunError> {
    let frontend = Frontend::new(config, running, security, tracer);
    let mut serving = listeners.serve_metrics(&frontend)?;
    await_ready()?;
    security.announce_client(config);
    before_serving();
    serving.extend(listeners.serve(&frontend)?);
    if !config.join.is_empty() {
        let node = running.node.clone();
        running.workers.spawn_on(0, move || auto_join::promote_when_ready(node));
    }
    if config.redirect_clients {
        let node = running.node.clone();
        let tls = security.for_health_checks();
        running.workers.spawn_on(0, move || isolation::watch(node, tls));
    }
    let node = running.node.clone();
    running.workers.spawn_on(0, move || crate::node::disk_watch::watch(node));
    let watched = config.clone();
    running.workers.spawn_on(0, move || certificate_expiry::watch(watched));
    let (node, settings) = (running.node.clone(), config.clone());
    running.workers.spawn_on(0, move || next_start::watch(node, settings));
    Ok(serving)
}

/// Returns the real disk. Under `etcd play`, returns a wrapper around it that can delay fsync.
fn disk() -> Arc<dyn Disk> {
    match std::env::var_os(SYNC_DELAY_FILE) {
        Some(file) => Arc::new(SlowDisk::new(Arc::new(RealDisk), file.into())),
        None => Arc::new(RealDisk),
    }
}

/// Starts exporting spans if tracing is enabled.
fn start_tracing(config: &Config) -> Result<Option<Arc<Tracer>>, RunError> {
    if !config.tracing.enabled {
        return Ok(None);
    }
    let mut tracing = config.tracing.clone();
    let variable = |name: &str| std::env::var(name).ok();
    let environment = otlp::Environment::read(&mut tracing, |flag| config.is_given(flag), &variable);
    let tracer =
        Tracer::start(&tracing, environment).map_err(|error| RunError::Start(StartError::Thread(error)))?;
    if tracer.is_some() {
        log::info!("distributed tracing setup enabled");
        log::debug!(
            "distributed tracing enabled",
            "address" => &tracing.address,
            "service-name" => &tracing.service_name,
            "service-instance-id" => &tracing.instance_id,
            "sampling-rate" => tracing.sampling_rate_per_million
        );
    }
    Ok(tracer.map(Arc::new))
}

/// If the member stopped because it was removed from the cluster, logs what an administrator must do. Any other reason
/// is logged by the caller that exits the process.
fn log_end(reason: &str) {
    if reason == REMOVED {
        log::warn!("server error", "error" => reason);
        log::warn!("data-dir used by this member must be removed");
    }
}

/// Logs the configuration, as etcd does at every start.
fn announce(config: &Config) -> Result<(), RunError> {
    let wal_dir = config.wal_path();
    let member_initialized = wal::exists(&RealDisk, &wal_dir)
        .map_err(|error| RunError::Start(StartError::Bootstrap(error.into())))?;
    let initial_cluster = if member_initialized { String::new() } else { config.initial_cluster.clone() };
    let facts = startup::StartFacts {
        member_initialized,
        cpus: api::cores::usable(),
        initial_cluster,
        compaction_retention: config.compaction_retention().map_err(RunError::Fatal)?,
    };
    log::info("starting an etcd server", &startup::start_fields(config, &facts));
    Ok(())
}

impl Serving {
    /// Copies the settings that the member has reloaded since its start into `config`, for a restart in this process.
    #[doc(hidden)]
    pub fn copy_reloaded_settings(&self, config: &mut Config) {
        let quota = self.node().quota();
        if quota != apply::Quota::from_flag(config.quota_backend_bytes) {
            config.quota_backend_bytes = quota.reported_bytes();
            // A member watches the file only if these two values are equal.
            config.quota_in_file = Some(config.quota_backend_bytes);
        }
    }

    /// Returns the member's configuration, including values that were determined during startup.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the URLs on which the member listens for clients.
    pub fn client_urls(&self) -> &[Url] {
        &self.addresses.client
    }

    /// Returns the URLs on which the member listens for peers.
    pub fn peer_urls(&self) -> &[Url] {
        &self.addresses.peer
    }

    /// Returns the handle for requests to the member.
    #[doc(hidden)]
    pub fn node(&self) -> &crate::node::Node {
        &self.running.node
    }

    /// Calls `ready` once the member has found its database damaged and has prepared a sound one. To install it, stop the
    /// member and start it again, without `force_new_cluster`. Until then, the member serves no damaged data.
    pub fn on_repair_prepared(&self, ready: impl FnOnce() + Send + 'static) {
        let node = self.running.node.clone();
        self.running.workers.spawn_on(0, move || async move {
            node.parts().repair_prepared.notified().await;
            ready();
        });
    }

    /// Stops the member gracefully: first the requests, then the threads that write. Every acknowledged write is on
    /// disk when this returns.
    pub fn stop(self) {
        let drain_timeout = self.config.request_timeout();
        self.stop_after(drain_timeout, &Cancellation::default());
    }

    /// Like [`Serving::stop`], but keeps answering liveness probes until [`start`] has started the member again.
    #[doc(hidden)]
    pub fn stop_for_repair(mut self) -> Standby {
        let standby = Standby::start(&self.config, std::mem::take(&mut self.spares));
        self.stop();
        standby
    }

    /// Like [`Serving::stop`], but gives open requests only `drain_timeout` to finish, or less if cancelled.
    #[doc(hidden)]
    pub fn stop_after(self, drain_timeout: Duration, cancellation: &Cancellation) {
        let Self { config, running, listeners, socket_files, spares, tracer, runtime, .. } = self;
        drop(spares);
        log::info!("closing etcd server", "name" => &config.name, "data-dir" => &config.data_dir);
        // A member that has failed can neither finish requests nor transfer leadership.
        let is_healthy = running.fatal.reason().is_none();
        let drain_timeout = if is_healthy { drain_timeout } else { Duration::ZERO };
        let drain = |timeout| {
            futures_util::future::join_all(listeners.iter().map(|listener| listener.shutdown(timeout)))
        };
        let parts = running.node.parts();
        // The calls that wait for a lock or in an election delete their keys before their clients can repeat them.
        let end_waiters = async {
            tokio::time::sleep(drain_timeout.saturating_sub(parts.api.election_timeout)).await;
            parts.stop_delays.send_replace(());
            std::future::pending().await
        };
        let drained = async {
            tokio::select! {
                _ = drain(drain_timeout) => {}
                () = end_waiters => {}
            }
        };
        if runtime.block_on(cancellation.run(drained)).is_err() {
            runtime.block_on(drain(Duration::ZERO));
        }

        if is_healthy {
            // Waiters whose connections have closed may still be deleting their keys.
            let deleted =
                async { tokio::time::timeout(parts.api.election_timeout, parts.stop_delays.closed()).await };
            let _ = runtime.block_on(cancellation.run(deleted));

            runtime.block_on(running.node.transfer_leadership_before_stop());
        }
        running.stop();
        socket_files.iter().for_each(SocketFile::remove);
        // Stop the tracer last. It may wait for an unresponsive trace collector, and that must not delay stopping the
        // member.
        if let Some(tracer) = tracer {
            tracer.stop();
        }
        log::info!("closed etcd server", "name" => &config.name, "data-dir" => &config.data_dir);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{ErrorKind, Read, Write};
    use std::os::unix::net::UnixStream;

    use client::{Client, Error, Op, Options};

    use super::*;
    use crate::config::RuleError;

    #[test]
    fn no_client_is_answered_before_the_hook_returns() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("client.sock");
        let config = Config {
            data_dir: dir.path().join("data").display().to_string(),
            listen_client_urls: Url::parse_list(&format!("unix://{}", socket.display())).unwrap(),
            listen_peer_urls: Url::parse_list("http://127.0.0.1:0").unwrap(),
            unsafe_no_fsync: true,
            ..Config::default()
        };
        let (mut waiting, mut status) = (None, [0; 12]);
        let send_request = || {
            let client = waiting.insert(UnixStream::connect(&socket).unwrap());
            client.write_all(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
            client.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
            assert_eq!(client.read(&mut status).map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));
        };
        let hooks = Hooks { before_serving: Box::new(send_request), ..Hooks::default() };
        let member = start(&config, hooks).unwrap();
        let mut client = waiting.expect("the hook was not called");
        client.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        client.read_exact(&mut status).unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
        drop(client);
        member.stop();
    }

    #[test]
    fn a_member_serves_where_it_says_and_finds_its_data_again() {
        let dir = tempfile::tempdir().unwrap();
        let any_port = Url::parse_list("http://127.0.0.1:0").unwrap();
        let config = Config {
            data_dir: dir.path().display().to_string(),
            listen_client_urls: any_port.clone(),
            listen_peer_urls: any_port,
            unsafe_no_fsync: true,
            ..Config::default()
        };
        let runtime = tokio::runtime::Runtime::new().unwrap();
        for known in 0..2 {
            let member = start(&config, Hooks::default()).unwrap();
            let found = runtime.block_on(async {
                let client = Client::connect(Options::new([member.client_urls()[0].as_str()])).await?;
                let found = client.kv().get("key").await?;
                client.call(Op::put("key", "value")).await?;
                Ok::<_, Error>(found.count)
            });
            assert_eq!(found.unwrap(), known);
            assert_ne!(member.peer_urls()[0].port(), "0");
            member.stop();
        }
    }

    #[test]
    fn settings_that_do_not_hold_together_are_refused() {
        let config = Config { heartbeat_interval_millis: 0, ..Config::default() };
        let started = start(&config, Hooks::default()).map_err(|failure| *failure.error);
        assert!(matches!(started, Err(RunError::Settings(RuleError::HeartbeatZero))));
    }
}

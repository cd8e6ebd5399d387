//! Starts the gRPC proxy from its settings.
//!
//! The steps, and therefore the log records, are in the same order as in etcd: TLS files, the listener, the connections
//! to the cluster, the services, and the metrics listener.
//!
//! **Source**: etcd `server/etcdmain/grpc_proxy.go`.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use api::grpc::{Listener, Options as ListenOptions, Protocols, Serving, Workers};
use api::listen;
use api::services::methods::CLIENT_METHODS;
use client::{Client, Options as ClientOptions};
use parking_lot::Mutex;
use proto::etcdserverpb as pb;
use telemetry::log;
use telemetry::metrics::Families;
use tokio::runtime::Handle;

use super::cache::Cache;
use super::cluster::{self, Identity, Proxies};
use super::http::Metrics as ClusterMetrics;
use super::leader::Leader;
use super::lease::Renewals;
use super::leasing::Leasing;
use super::upstream::{Upstream, set_worker_index};
use super::watch::{Hub, Inputs};
use super::{MetricsText, Proxy, ProxyService};
use crate::discover::{self, SrvQuery};

const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The size limit for a client request, which is gRPC's default.
const MAX_REQUEST_BYTES: usize = 4 << 20;
/// gRPC's default keepalive interval and timeout.
const KEEPALIVE: (Duration, Duration) = (Duration::from_secs(2 * 60 * 60), Duration::from_secs(20));
/// The number of file descriptors that client connections may not use, so that they remain available for other
/// purposes.
const RESERVED_DESCRIPTORS: u64 = 150;
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub struct Settings {
    /// `--listen-addr`.
    pub listen: String,
    /// `--metrics-addr`. Empty disables the metrics listener.
    pub metrics_url: String,
    pub endpoints: Vec<String>,
    /// `--endpoints-auto-sync-interval`. Zero disables syncing.
    pub sync_interval: Duration,
    /// `--discovery-srv` and its related flags.
    pub discovery: SrvQuery,
    /// `--dial-keepalive-time`. Zero disables keepalive pings.
    pub dial_keepalive_time: Duration,
    pub dial_keepalive_timeout: Duration,
    pub permit_without_stream: bool,
    /// `--max-send-bytes`. Zero or a negative value selects the client library's default.
    pub max_send_bytes: i64,
    /// `--max-recv-bytes`. Zero or a negative value selects the client library's default.
    pub max_receive_bytes: i64,
    /// The TLS settings for connections to the cluster: `--cacert`, `--cert`, `--key` and `--insecure-skip-tls-verify`.
    pub cluster_tls: tls::Settings,
    /// The TLS settings for connections from clients: `--cert-file`, `--key-file`, `--trusted-ca-file`,
    /// `--client-crl-file`, cipher suites and TLS versions.
    pub caller_tls: tls::Settings,
    pub auto_tls: bool,
    /// `--self-signed-cert-validity`.
    pub validity_years: u64,
    pub data_dir: String,
    /// `--advertise-client-url`, `--resolver-prefix`, `--resolver-ttl`.
    pub identity: Identity,
    pub namespace: String,
    /// `--experimental-leasing-prefix`. Empty disables leasing.
    pub leasing_prefix: String,
    /// `--experimental-serializable-ordering`.
    pub ordering: bool,
    /// `--experimental-enable-grpc-logging`.
    pub payload_log: bool,
    /// `--grpc-keepalive-min-time`.
    pub keepalive_min_time: Duration,
    /// `--grpc-keepalive-interval`.
    pub keepalive_interval: Duration,
    /// `--grpc-keepalive-timeout`.
    pub keepalive_timeout: Duration,
    pub max_concurrent_streams: u32,
    pub enable_pprof: bool,
}

/// An error starting the gRPC proxy.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The self-signed certificate could not be generated.
    #[error(transparent)]
    SelfSigned(#[from] tls::GenerateError),
    /// The TLS settings for connections from clients are invalid.
    #[error("{0}")]
    CallerTls(String),
    /// The TLS settings for connections to the cluster are invalid.
    #[error(transparent)]
    ClusterTls(#[from] tls::SetupError),
    #[error(transparent)]
    ClusterFile(#[from] tls::FileError),
    /// The proxy's client certificate has a common name. The cluster would authenticate every client of the proxy as
    /// that user.
    #[error("cert has non empty Common Name ({name}): {file}")]
    CommonName { name: String, file: String },
    #[error("listen tcp {address}: bind: {reason}")]
    Listen {
        address: String,
        /// The operating system's error.
        reason: String,
    },
    /// The value of `--metrics-addr` is not a valid URL.
    #[error("cannot parse {}", gotext::quote(.0))]
    MetricsUrl(String),
    /// SRV discovery failed.
    #[error(transparent)]
    Discover(#[from] client::DiscoverError),
    #[error(transparent)]
    Client(#[from] client::Error),
    #[error("{0}")]
    System(#[from] io::Error),
}

/// A running gRPC proxy. It stops when it is dropped.
pub struct RunningProxy {
    serving: Vec<Serving>,
    _workers: Arc<Workers>,
}

impl RunningProxy {
    /// Starts a proxy and returns once it is serving.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start(mut settings: Settings) -> Result<Self, StartError> {
        let caller_tls = caller_tls(&settings)?;
        let listener = bind(&settings.listen)?;
        let security = match &caller_tls {
            Some(tls) => Some(encryption(tls, &settings.listen)?),
            None => None,
        };
        log::info!("listening for gRPC proxy client requests", "address" => &settings.listen);
        let discovering = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let found = discovering.block_on(discover::discover(&settings.discovery))?;
        drop(discovering);
        if !found.is_empty() {
            settings.endpoints = found.into_iter().map(|found| found.url).collect();
        }
        let cluster = cluster_client(&settings)?;
        let cores = api::cores::usable();
        let workers = Arc::new(Workers::start(cores, "worker")?);
        let clients = connect_all(&workers, &cluster)?;
        let methods = api::grpc::Metrics::new(CLIENT_METHODS);
        let proxy = Arc::new(assemble(&settings, &workers, clients, caller_tls.as_ref(), methods.clone())?);
        let service = ProxyService { proxy, has_profiles: settings.enable_pprof };
        if settings.enable_pprof {
            log::info!("gRPC proxy enabled pprof", "path" => "/debug/pprof");
        }
        let mut serving = Vec::new();
        let options = listen_options(&settings, security.clone(), Protocols::Both);
        let listening = api::grpc::serve_counted(&workers, listener, options, service.clone(), methods);
        serving.push(listening?);
        if !settings.metrics_url.is_empty() {
            let (listener, secure) = bind_metrics(&settings.metrics_url, security.is_some())?;
            log::info!("gRPC proxy listening for metrics", "address" => &settings.metrics_url);
            let options = listen_options(&settings, security.filter(|_| secure), Protocols::Http);
            let service = ProxyService { has_profiles: false, ..service };
            serving.push(api::grpc::serve(&workers, listener, options, service)?);
            log::info!("gRPC proxy server metrics URL serving");
        }
        log::info!("started gRPC proxy", "address" => &settings.listen);
        Ok(Self { serving, _workers: workers })
    }

    pub fn local_addr(&self) -> Option<SocketAddr> {
        self.serving.first().and_then(Serving::local_addr)
    }
}

/// Returns the TLS settings for connections from clients, or `None` if they do not use TLS. Generates a self-signed
/// certificate if `--auto-tls` applies.
fn caller_tls(settings: &Settings) -> Result<Option<tls::Settings>, StartError> {
    let mut tls = settings.caller_tls.clone();
    if tls.is_empty() && tls.trusted_ca_file.is_empty() {
        if !settings.auto_tls {
            return Ok(None);
        }
        let dir = Path::new(&settings.data_dir).join("fixtures").join("proxy");
        let made = tls::self_signed(&dir, &[&settings.listen], settings.validity_years)?;
        if made.is_new {
            log::warn!("automatically generate certificates", "validity-years" => settings.validity_years);
            log::info!("created cert file", "path" => &made.cert_file);
            log::info!("created key file", "path" => &made.key_file);
        }
        // Skip certificate verification, because the proxy's health check uses these same TLS settings to connect to
        // the proxy itself, and must accept the self-signed certificate.
        tls = tls::Settings {
            cert_file: made.cert_file,
            key_file: made.key_file,
            insecure_skip_verify: true,
            ..tls
        };
    }
    log::info!("gRPC proxy server TLS", "tls-info" => tls.to_string());
    tls.notices().iter().for_each(|notice| log::tls_report()(notice));
    Ok(Some(tls))
}

fn encryption(settings: &tls::Settings, address: &str) -> Result<api::grpc::Security, StartError> {
    if settings.is_empty() {
        return Err(without_certificate(address));
    }
    let acceptor = tls::Acceptor::new(settings, &["h2", "http/1.1"], log::tls_report())
        .map_err(|error| StartError::CallerTls(error.to_string()))?;
    let on_rejected = Arc::new(|remote: &str, rejected: &tls::Rejected| {
        let level = if rejected.is_silent { log::Level::Debug } else { log::Level::Warn };
        let fields: [log::Field<'_>; 3] = [
            ("remote-addr", remote.into()),
            ("server-name", (&rejected.server_name).into()),
            ("error", (&rejected.reason).into()),
        ];
        log::log(level, "rejected connection", &fields);
    });
    Ok(api::grpc::Security { acceptor, plain_too: false, on_rejected })
}

fn without_certificate(address: &str) -> StartError {
    let text = format!("cannot listen on TLS for {address}: KeyFile and CertFile are not presented");
    StartError::CallerTls(text)
}

fn cluster_client(settings: &Settings) -> Result<ClientOptions, StartError> {
    let mut options = ClientOptions::new(settings.endpoints.clone());
    options.dial_timeout = DIAL_TIMEOUT;
    options.keepalive_time = settings.dial_keepalive_time;
    options.keepalive_timeout = settings.dial_keepalive_timeout;
    options.keepalive_while_idle = settings.permit_without_stream;
    options.max_send_bytes = usize::try_from(settings.max_send_bytes).unwrap_or(0);
    options.max_receive_bytes = usize::try_from(settings.max_receive_bytes).unwrap_or(0);
    let tls = &settings.cluster_tls;
    let has_files = !(tls.trusted_ca_file.is_empty() && tls.cert_file.is_empty() && tls.key_file.is_empty());
    if has_files || tls.insecure_skip_verify {
        options.tls = Some(tls::Connector::new(tls, &["h2"], log::tls_report())?);
        if !tls.cert_file.is_empty() {
            let name = tls::common_name(&tls.cert_file)?;
            if !name.is_empty() {
                return Err(StartError::CommonName { name, file: tls.cert_file.clone() });
            }
        }
        if tls.insecure_skip_verify {
            log::warn!(
                "--insecure-skip-tls-verify was given, this grpc proxy process skips authentication of etcd server TLS certificates. This option should be enabled only for testing purposes."
            );
        }
        log::info!("gRPC proxy client TLS", "tls-info" => tls.to_string());
    }
    Ok(options)
}

/// Creates one client per worker, on that worker's thread.
fn connect_all(workers: &Arc<Workers>, options: &ClientOptions) -> Result<Vec<Client>, StartError> {
    let mut clients = Vec::new();
    for number in 0..workers.count() {
        let options = options.clone();
        let client = on_worker(workers, number, move || async move {
            set_worker_index(number);
            Client::connect(options).await
        });
        clients.push(client?.map_err(StartError::Client)?);
    }
    Ok(clients)
}

/// Runs a future on a worker and blocks until it has finished.
fn on_worker<T, F>(
    workers: &Workers,
    number: usize,
    make: impl FnOnce() -> F + Send + 'static,
) -> io::Result<T>
where
    T: Send + 'static,
    F: Future<Output = T> + 'static,
{
    let (sender, receiver) = mpsc::sync_channel(1);
    workers.spawn_on(number, move || async move {
        // This cannot fail, because the receiver is waiting below.
        let _ = sender.send(make().await);
    });
    receiver.recv().map_err(|_| io::Error::other("a worker thread exited during startup"))
}

/// The components that run on the first worker.
struct FirstWorkerParts {
    leasing: Option<Arc<Leasing>>,
    hub: Inputs,
    renewals: Renewals,
    leader: Leader,
    self_client: Option<Client>,
}

fn assemble(
    settings: &Settings,
    workers: &Arc<Workers>,
    clients: Vec<Client>,
    caller_tls: Option<&tls::Settings>,
    methods: api::grpc::Metrics,
) -> Result<Proxy, StartError> {
    let identity = settings.identity.clone();
    let (families, proxies) = (Arc::<Families>::default(), Proxies::default());
    let upstream = Arc::new(Upstream::new(clients.clone(), &settings.namespace, settings.ordering));
    let client = clients[0].clone();
    if settings.ordering {
        log::info!("waiting for linearized read from cluster to recover ordering");
        let client = client.clone();
        let header = on_worker(workers, 0, move || async move { recover_ordering(&client).await })?;
        upstream.record_revision(header.as_ref());
    }
    let self_client = match identity.advertise.is_empty() {
        true => None,
        false => Some(own_client(&identity.advertise, caller_tls)?),
    };
    if self_client.is_some() {
        log::info!("create proxy client", "grpcProxyAdvertiseClientURL" => &identity.advertise);
    }
    let (namespace, shared_families) = (upstream.namespace.clone(), families.clone());
    let (known, own_identity) = (proxies.clone(), identity.clone());
    let sync_interval = settings.sync_interval;
    let (leasing_prefix, leasing_upstream) = (settings.leasing_prefix.clone(), upstream.clone());
    let central = on_worker(workers, 0, move || async move {
        let (hub, queue) = Hub::new(client.clone(), namespace.clone(), shared_families);
        let inputs = hub.inputs();
        tokio::spawn(hub.run(queue));
        if !own_identity.prefix.is_empty() {
            tokio::spawn(cluster::register(client.clone(), namespace.clone(), own_identity.clone()));
            tokio::spawn(cluster::observe(client.clone(), namespace, own_identity.prefix, known));
        }
        if !sync_interval.is_zero() {
            tokio::spawn(follow_members(clients, sync_interval));
        }
        let self_client = match self_client {
            Some(options) => Some(Client::connect(options).await?),
            None => None,
        };
        let leasing = (!leasing_prefix.is_empty()).then(|| Leasing::start(leasing_upstream, &leasing_prefix));
        let (renewals, leader) = (Renewals::new(client.clone()), Leader::new(client));
        Ok::<_, client::Error>(FirstWorkerParts { leasing, hub: inputs, renewals, leader, self_client })
    });
    let FirstWorkerParts { leasing, hub, renewals, leader, self_client } = central??;
    let first_worker = on_worker(workers, 0, || async { Handle::current() })?;
    let cluster_metrics = ClusterMetrics::new(&settings.endpoints, metrics_connector(settings)?);
    let own_metrics = own_metrics(families.clone(), methods);
    let cache = Mutex::new(Cache::default());
    Ok(Proxy {
        upstream,
        leasing,
        cache,
        families,
        hub,
        first_worker,
        renewals,
        leader,
        identity,
        proxies,
        cluster_metrics,
        own_metrics,
        has_payload_log: settings.payload_log,
        self_client,
    })
}

/// Reads the cluster's current revision at startup for `--experimental-serializable-ordering`, retrying until a
/// linearizable read succeeds. Returns the response header. The proxy later rejects responses with an older revision.
async fn recover_ordering(client: &Client) -> Option<pb::ResponseHeader> {
    let read = pb::RangeRequest { key: "_".into(), keys_only: true, ..Default::default() };
    loop {
        match client.call(read.clone()).await {
            Ok(response) => return response.header,
            Err(error) => {
                log::warn!("ordering recovery failed, retrying in 1s", "error" => error.to_string());
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

fn own_client(advertise: &str, tls: Option<&tls::Settings>) -> Result<ClientOptions, StartError> {
    let mut options = ClientOptions::new([advertise]);
    options.dial_timeout = DIAL_TIMEOUT;
    if let Some(tls) = tls {
        options.tls = Some(tls::Connector::new(tls, &["h2"], log::tls_report())?);
    }
    Ok(options)
}

fn metrics_connector(settings: &Settings) -> Result<Option<tls::Connector>, StartError> {
    let tls = &settings.cluster_tls;
    let has_all = !(tls.trusted_ca_file.is_empty() || tls.is_empty());
    if !has_all && !tls.insecure_skip_verify && tls.trusted_ca_file.is_empty() {
        return Ok(None);
    }
    Ok(Some(tls::Connector::new(tls, &["http/1.1"], log::tls_report())?))
}

fn own_metrics(families: Arc<Families>, methods: api::grpc::Metrics) -> MetricsText {
    Box::new(move || {
        let counts = methods.snapshot();
        let methods: Vec<_> = counts.iter().map(|counts| counts.printed(None)).collect();
        families.render(&methods, |_| {})
    })
}

/// Periodically updates the clients' endpoints from the cluster's member list. Never returns.
async fn follow_members(clients: Vec<Client>, interval: Duration) {
    let mut followed: Vec<String> = Vec::new();
    loop {
        tokio::time::sleep(interval).await;
        match clients[0].with_timeout(DIAL_TIMEOUT).call(pb::MemberListRequest::default()).await {
            Ok(list) => {
                let started = list.members.into_iter().filter(|member| !member.name.is_empty());
                let voters = started.filter(|member| !member.is_learner);
                let advertised: Vec<String> = voters.flat_map(|member| member.client_ur_ls).collect();
                let endpoints = match clients[0].safe_urls(&advertised) {
                    Ok(endpoints) => endpoints,
                    Err(error) => {
                        log::warn!("not following the member list", "error" => error);
                        continue;
                    }
                };

                clients.iter().for_each(|client| client.set_endpoints(&endpoints));
                if endpoints != followed {
                    log::info!("following the member list: updated the endpoints of the cluster", "endpoints" => &endpoints);
                    followed = endpoints;
                }
            }
            Err(error) => log::info!("Auto sync endpoints failed.", "error" => error.to_string()),
        }
    }
}

fn listen_options(
    settings: &Settings,
    security: Option<api::grpc::Security>,
    protocols: Protocols,
) -> ListenOptions {
    let or = |given: Duration, default| if given.is_zero() { default } else { given };
    let limit = telemetry::metrics::process::descriptor_limit().unwrap_or(u64::MAX);
    let limit = limit.saturating_sub(RESERVED_DESCRIPTORS).max(RESERVED_DESCRIPTORS);
    ListenOptions {
        max_receive_bytes: MAX_REQUEST_BYTES,
        max_concurrent_streams: settings.max_concurrent_streams,
        max_connections: usize::try_from(limit).unwrap_or(usize::MAX),
        keepalive_interval: or(settings.keepalive_interval, KEEPALIVE.0),
        keepalive_timeout: or(settings.keepalive_timeout, KEEPALIVE.1),
        keepalive_min_time: settings.keepalive_min_time,
        protocols,
        security,
        observation: None,
    }
}

fn bind(address: &str) -> Result<Listener, StartError> {
    let failed =
        |error: io::Error| StartError::Listen { address: address.to_owned(), reason: tls::explain(&error) };
    listen::tcp(address, listen::Options::default()).map(Listener::Tcp).map_err(failed)
}

/// Binds the metrics listener for `scheme://host:port`. Also returns whether it uses TLS.
fn bind_metrics(url: &str, has_certificate: bool) -> Result<(Listener, bool), StartError> {
    let unreadable = || StartError::MetricsUrl(url.to_owned());
    let (scheme, address) = url.split_once("://").ok_or_else(unreadable)?;
    let address = address.split('/').next().unwrap_or_default();
    match (scheme, has_certificate) {
        ("http", _) => Ok((bind(address)?, false)),
        ("https", true) => Ok((bind(address)?, true)),
        ("https", false) => Err(without_certificate(address)),
        _ => Err(unreadable()),
    }
}

//! The HTTP endpoints on the proxy's ports: health and metrics of the cluster and of the proxy itself.
//!
//! | path | response |
//! |---|---|
//! | `/health` | the result of a read from the cluster |
//! | `/metrics` | the metrics of one cluster endpoint, which stays the same for as long as it responds |
//! | `/proxy/health` | the result of a read and a watch through the proxy's own address |
//! | `/proxy/metrics` | the proxy's own metrics |
//! | `/debug/pprof/` | profiles of this process; requires `--enable-pprof` and is not served on `--metrics-addr` |
//!
//! **Source**: etcd `server/proxy/grpcproxy/{health,metrics}.go`.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use api::grpc::{HttpBody, Peer};
use api::http::{PLAIN_TEXT, error, scrape_response, typed};
use bytes::Bytes;
use client::Client;
use client::internal::{Address, Encryption, Endpoint};
use http::header::{ALLOW, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use proto::etcdserverpb as pb;
use telemetry::log;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::{Proxy, ProxyService};

const HEALTH_READ_TIMEOUT: Duration = Duration::from_secs(1);
const HEALTH_WATCH_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for fetching the metrics of one endpoint.
const METRICS_FETCH_TIMEOUT: Duration = Duration::from_secs(10);
const PROFILES: &str = "/debug/pprof";
/// The key that health checks read.
const HEALTH_KEY: &str = "a";

/// A function that renders the body of `/proxy/metrics`.
pub type MetricsText = Box<dyn Fn() -> String + Send + Sync>;

/// Fetches the cluster's metrics from one of its endpoints.
pub(crate) struct Metrics {
    endpoints: Vec<Endpoint>,
    /// The index of the endpoint that responded most recently.
    current: AtomicUsize,
    /// The TLS settings for HTTPS endpoints. If they are `None`, the system's CAs are used.
    connector: Option<tls::Connector>,
}

impl Metrics {
    pub(crate) fn new(endpoints: &[String], connector: Option<tls::Connector>) -> Self {
        let endpoints: Vec<_> = endpoints.iter().map(|text| Endpoint::parse(text)).collect();
        let any = RandomState::new().hash_one(0_u8) as usize;
        let current = AtomicUsize::new(any % endpoints.len().max(1));
        Self { endpoints, current, connector }
    }

    async fn fetch(&self, secure: bool) -> Option<Bytes> {
        let first = self.current.load(Ordering::Relaxed);
        for step in 0..self.endpoints.len() {
            let number = (first + step) % self.endpoints.len();
            let endpoint = &self.endpoints[number];
            match timeout(METRICS_FETCH_TIMEOUT, self.fetch_from(endpoint, secure)).await {
                Ok(Ok(text)) => {
                    self.current.store(number, Ordering::Relaxed);
                    return Some(text);
                }
                Ok(Err(error)) => log::warn!(
                    "failed to fetch metrics",
                    "endpoint" => &endpoint.text,
                    "error" => error.to_string()
                ),
                Err(_) => log::warn!("timed out fetching metrics", "endpoint" => &endpoint.text),
            }
        }
        None
    }

    async fn fetch_from(&self, endpoint: &Endpoint, secure: bool) -> io::Result<Bytes> {
        let encrypted = match endpoint.encryption {
            Encryption::Always => true,
            Encryption::Never => false,
            Encryption::IfAsked => secure,
        };
        match &endpoint.address {
            Address::Tcp(address) => {
                let stream = dns::dial::connect(address).await?;
                self.over(stream, endpoint, encrypted).await
            }
            Address::Unix(path) => self.over(UnixStream::connect(path).await?, endpoint, encrypted).await,
        }
    }

    async fn over<S>(&self, stream: S, endpoint: &Endpoint, encrypted: bool) -> io::Result<Bytes>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        if !encrypted {
            return get(stream, &endpoint.authority).await;
        }
        let connector = match &self.connector {
            Some(connector) => connector.clone(),
            None => {
                let report = Arc::new(|_: &tls::Warning| {});
                tls::Connector::new(&tls::Settings::default(), &["http/1.1"], report)
                    .map_err(io::Error::other)?
            }
        };
        get(connector.connect(stream, &endpoint.server_name).await?, &endpoint.authority).await
    }
}

/// The size limit for a `/metrics` response that the proxy forwards. A member's response is normally a few hundred
/// kilobytes.
const MAX_METRICS_BYTES: usize = 64 << 20;

async fn get<S>(stream: S, authority: &str) -> io::Result<Bytes>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let response = client::internal::http1::get(stream, authority, "/metrics", MAX_METRICS_BYTES).await;
    response.map(Response::into_body).map_err(io::Error::other)
}

pub(crate) async fn answer<B>(
    service: &ProxyService,
    request: Request<B>,
    peer: &Peer,
) -> Response<HttpBody> {
    let proxy = &service.proxy;
    match request.uri().path() {
        "/metrics" => match proxy.cluster_metrics.fetch(peer.secure).await {
            Some(text) => typed(StatusCode::OK, HeaderValue::from_static("text/plain; version=0.0.4"), text),
            None => error(StatusCode::INTERNAL_SERVER_ERROR, "Internal server error"),
        },
        "/proxy/metrics" => scrape_response(request.headers(), (proxy.own_metrics)()),
        "/health" | "/proxy/health" if request.method() != Method::GET => {
            log::warn!("/health error", "status-code" => 405_u64);
            let mut refusal = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
            refusal.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
            refusal
        }
        "/health" => health_response(proxy, check_cluster(proxy).await),
        "/proxy/health" => health_response(proxy, check_proxy(proxy.self_client.as_ref()).await),
        path if service.has_profiles && is_profile(path) => {
            api::http::debug_page(Arc::new(telemetry::profile::answer), request.uri()).await
        }
        _ => error(StatusCode::NOT_FOUND, "404 page not found"),
    }
}

fn is_profile(path: &str) -> bool {
    path.strip_prefix(PROFILES).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn health_response(proxy: &Proxy, failure_reason: Option<String>) -> Response<HttpBody> {
    let Some(reason) = failure_reason else {
        proxy.families.health_success.inc();
        log::debug!("/health OK", "status-code" => 200_u64);
        return typed(StatusCode::OK, PLAIN_TEXT, r#"{"health":"true","reason":""}"#);
    };
    proxy.families.health_failures.inc();
    let text = format!(r#"{{"health":"false","reason":{}}}"#, serde_json::Value::String(reason));
    log::warn!("/health error", "output" => &text, "status-code" => 503_u64);
    error(StatusCode::SERVICE_UNAVAILABLE, &text)
}

async fn check_cluster(proxy: &Proxy) -> Option<String> {
    let client = proxy.upstream.client().with_timeout(HEALTH_READ_TIMEOUT);
    failure_reason(proxy.upstream.range(&client, health_read()).await)
}

/// Checks the proxy with a read and a watch through the address that clients use. Returns the reason if it is
/// unhealthy.
async fn check_proxy(self_client: Option<&Client>) -> Option<String> {
    let Some(client) = self_client else { return Some("no connection to proxy".to_owned()) };
    if let Some(reason) = failure_reason(client.with_timeout(HEALTH_READ_TIMEOUT).call(health_read()).await) {
        return Some(reason);
    }
    let request = pb::WatchCreateRequest { key: HEALTH_KEY.into(), ..Default::default() };
    let mut watch = client.watcher(false).watch_and_notify(request);
    match timeout(HEALTH_WATCH_TIMEOUT, watch.next()).await {
        Ok(_) => None,
        Err(_) => Some("WATCH TIMEOUT".to_owned()),
    }
}

fn health_read() -> pb::RangeRequest {
    pb::RangeRequest { key: HEALTH_KEY.into(), ..Default::default() }
}

/// Returns the failure reason for a health check read. A demand for credentials counts as healthy, because a member
/// reaches its quorum before it checks them.
fn failure_reason<T>(outcome: Result<T, client::Error>) -> Option<String> {
    match outcome {
        Err(error) if !error.is_server("permission denied") && !error.is_server("user name is empty") => {
            Some(format!("GET ERROR:{error}"))
        }
        _ => None,
    }
}

//! A minimal HTTP/1.1 client for the paths that a member serves besides gRPC, with or without TLS.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use client::internal::Address;
use client::tls::{ClientStream, Connector, Settings, explain};
use http::header;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::Access;

/// The maximum size of a response body, in bytes. A `/metrics` response has a few hundred kilobytes.
const MAX_BODY_BYTES: usize = 16 << 20;

/// The start of the error text for a timeout.
pub const TIMED_OUT: &str = "no answer within";

pub struct Page {
    /// Whether the status is 2xx.
    pub is_ok: bool,
    pub body: String,
    /// The server's time from the Date header, in whole seconds.
    pub date: Option<SystemTime>,
    /// This machine's time halfway between the request and the response.
    pub halfway: SystemTime,
}

/// A TCP, Unix or TLS connection.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// Sends a GET request. Errors use Go's wording, like those of the other tools.
pub async fn get(
    access: &Access,
    endpoint: &client::internal::Endpoint,
    encrypted: bool,
    path: &str,
) -> Result<Page, String> {
    let connector = if encrypted { Some(load_connector(&access.tls).await?) } else { None };

    let fetched = async {
        let stream: Box<dyn Stream> = match &connector {
            Some(connector) => Box::new(handshake(connector, endpoint).await?),
            None => connect(endpoint).await.map_err(|error| explain(&error))?,
        };
        fetch(stream, &endpoint.authority, path).await.map_err(|error| reason(&*error))
    };
    let late = |_| format!("{TIMED_OUT} {:?}", access.patience);
    timeout(access.patience, fetched).await.map_err(late)?
}

/// Returns whether clients connect to `host:port` through a proxy.
pub fn is_proxied(host: &str) -> bool {
    let rules = types::ProxyRules::from_variables(|name| std::env::var(name).ok());
    rules.proxy_for(true, host).is_some()
}

async fn connect(endpoint: &client::internal::Endpoint) -> io::Result<Box<dyn Stream>> {
    Ok(match &endpoint.address {
        Address::Tcp(host) if is_proxied(host) => {
            Box::new(client::internal::dial(host).await.map_err(io::Error::other)?)
        }
        Address::Tcp(host) => Box::new(dns::dial::connect(host).await?),
        Address::Unix(path) => Box::new(UnixStream::connect(path).await?),
    })
}

/// Opens a TLS connection with these settings.
pub async fn connect_encrypted(
    settings: &Settings,
    endpoint: &client::internal::Endpoint,
    limit: Duration,
) -> Result<ClientStream<Box<dyn Stream>>, String> {
    let connector = load_connector(settings).await?;
    timeout(limit, handshake(&connector, endpoint)).await.map_err(|_| format!("{TIMED_OUT} {limit:?}"))?
}

/// Loading the system's CAs is slow on a busy machine. Call this before a timeout starts, so that the member is not
/// blamed. It runs on another thread, because the timeouts of concurrent requests have started already.
async fn load_connector(settings: &Settings) -> Result<Connector, String> {
    let settings = settings.clone();
    let load =
        move || Connector::new(&settings, &["http/1.1"], Arc::new(|_| {})).map_err(|error| error.to_string());
    spawn_blocking(load).await.map_err(|error| error.to_string())?
}

async fn handshake(
    connector: &Connector,
    endpoint: &client::internal::Endpoint,
) -> Result<ClientStream<Box<dyn Stream>>, String> {
    let stream = connect(endpoint).await.map_err(|error| explain(&error))?;
    // The connector's errors already use Go's wording.
    connector.connect(stream, &endpoint.server_name).await.map_err(|error| error.to_string())
}

async fn fetch(
    stream: Box<dyn Stream>,
    host: &str,
    path: &str,
) -> Result<Page, Box<dyn Error + Send + Sync>> {
    let asked = SystemTime::now();
    let answer = client::internal::http1::get(stream, host, path, MAX_BODY_BYTES).await?;
    let halfway = asked + asked.elapsed().unwrap_or_default() / 2;

    let date = answer.headers().get(header::DATE).and_then(|date| {
        let date = jiff::fmt::rfc2822::parse(date.to_str().ok()?).ok()?;
        Some(SystemTime::from(date.timestamp()))
    });
    let is_ok = answer.status().is_success();
    Ok(Page { is_ok, body: String::from_utf8_lossy(answer.body()).into_owned(), date, halfway })
}

/// Returns the text of the innermost error. The outer errors only name the layer that failed.
fn reason(error: &(dyn Error + 'static)) -> String {
    if let Some(error) = error.downcast_ref::<io::Error>() {
        return explain(error);
    }
    error.source().map_or_else(|| error.to_string(), reason)
}

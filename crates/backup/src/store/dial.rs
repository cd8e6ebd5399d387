//! Opens connections to object storage, either directly or through the proxy that is set in the environment.
//!
//! Connections to a cloud's instance metadata service are refused unless the archive URL has
//! `instance-credentials=true`.

use std::future::Future;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::Uri;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use types::{Proxy, ProxyRules};

/// The total time allowed for name resolution, the TCP connection, the proxy tunnel and the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The text in a TLS handshake error which shows that the server's CA is not trusted.
const UNKNOWN_CA: &str = "signed by unknown authority";

/// The network settings for object storage.
#[derive(Clone, Debug)]
pub(super) struct Access {
    /// The TLS connector for `https`.
    pub tls: tls::Connector,
    /// The connector to try if `tls` does not trust the server's CA.
    pub fallback_tls: Option<tls::Connector>,
    /// The proxy settings from the environment.
    pub proxies: ProxyRules,
    /// Whether the instance metadata service may be asked for credentials.
    pub instance_credentials: bool,
}

impl Access {
    /// The proxy that forwards plain HTTP requests for `uri`. HTTPS goes through a tunnel instead.
    pub fn forwarding_proxy(&self, uri: &Uri) -> Option<&Proxy> {
        self.proxy(uri).filter(|_| !is_https(uri))
    }

    fn proxy(&self, uri: &Uri) -> Option<&Proxy> {
        self.proxies.proxy_for(is_https(uri), &host_and_port(uri))
    }
}

fn is_https(uri: &Uri) -> bool {
    uri.scheme_str() == Some("https")
}

fn host_and_port(uri: &Uri) -> String {
    let port = uri.port_u16().unwrap_or(if is_https(uri) { 443 } else { 80 });
    format!("{}:{port}", uri.host().unwrap_or_default())
}

/// The connector that `hyper` uses to open connections.
#[derive(Clone)]
pub(super) struct Dialer(pub Arc<Access>);

impl tower::Service<Uri> for Dialer {
    type Response = TokioIo<Stream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<TokioIo<Stream>>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let access = self.0.clone();
        Box::pin(async move {
            let reason = match tokio::time::timeout(CONNECT_TIMEOUT, dial_with_fallback(&access, &uri)).await
            {
                Ok(Ok(stream)) => return Ok(TokioIo::new(stream)),
                Ok(Err(error)) => tls::explain(&error),
                Err(_) => "the connection timed out".to_owned(),
            };
            let target = uri.authority().map_or("", |authority| authority.as_str());
            let proxy = access.proxy(&uri).map(|proxy| format!(" through the proxy {proxy:?}"));
            let (proxy, advice) = (proxy.unwrap_or_default(), advice(&reason));
            Err(io::Error::other(format!("connect to {target}{proxy}: {reason}{advice}")))
        })
    }
}

/// Returns a hint to append to a common connection error, or an empty string. The hint names the setting that fixes the
/// error.
fn advice(reason: &str) -> &'static str {
    if reason.contains(UNKNOWN_CA) {
        "; to trust a private CA, add ca-file=/path/to/ca.crt to the URL"
    } else if reason.to_ascii_lowercase().contains("does not look like a tls handshake") {
        "; if the server has no TLS, begin the endpoint with http://"
    } else {
        ""
    }
}

async fn dial_with_fallback(access: &Access, uri: &Uri) -> io::Result<Stream> {
    match (dial(access, uri).await, &access.fallback_tls) {
        (Err(error), Some(tls)) if tls::explain(&error).contains(UNKNOWN_CA) => {
            dial(&Access { tls: tls.clone(), ..access.clone() }, uri).await
        }
        (dialed, _) => dialed,
    }
}

async fn dial(access: &Access, uri: &Uri) -> io::Result<Stream> {
    let target = host_and_port(uri);
    let proxy = access.proxy(uri);
    let mut io = match proxy {
        None => connect(access, &target).await?,
        Some(proxy) => connect_to_proxy(access, proxy).await?,
    };
    if !is_https(uri) {
        return Ok(Stream { io, is_forwarded: proxy.is_some() });
    }
    if let Some(proxy) = proxy {
        dns::tunnel::open(&mut io, proxy, &target).await?.map_err(io::Error::other)?;
    }
    let io = access.tls.connect(io, uri.host().unwrap_or_default()).await?;
    Ok(Stream { io: Box::new(io), is_forwarded: false })
}

async fn connect_to_proxy(access: &Access, proxy: &Proxy) -> io::Result<Box<dyn Io>> {
    match proxy.scheme.as_str() {
        "http" => connect(access, &proxy.authority).await,
        "https" => {
            let host = proxy.authority.rsplit_once(':').map_or("", |(host, _)| host);
            let io = connect(access, &proxy.authority).await?;
            Ok(Box::new(access.tls.connect(io, host).await?))
        }
        _ => Err(io::Error::other("backups support only http:// and https:// proxies")),
    }
}

async fn connect(access: &Access, authority: &str) -> io::Result<Box<dyn Io>> {
    let addresses: Vec<SocketAddr> = dns::dial::resolve(authority).await?;
    if !access.instance_credentials && addresses.iter().any(|address| is_metadata_service(address.ip())) {
        return Err(io::Error::other(
            "the instance metadata service is used only with instance-credentials=true",
        ));
    }
    let stream = dns::dial::connect_with(addresses, TcpStream::connect).await?;
    let _ = stream.set_nodelay(true);
    Ok(Box::new(stream))
}

/// Whether this is the address of the instance metadata service of AWS, Azure or Google Cloud.
fn is_metadata_service(address: IpAddr) -> bool {
    const V4: Ipv4Addr = Ipv4Addr::new(169, 254, 169, 254);
    const V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254);
    matches!(address.to_canonical(), IpAddr::V4(V4) | IpAddr::V6(V6))
}

trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// A connection, with or without TLS.
pub(super) struct Stream {
    io: Box<dyn Io>,
    /// Whether the connection goes to a forwarding HTTP proxy, which expects absolute URLs in requests.
    is_forwarded: bool,
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_forwarded)
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(context, buffer)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_that_hand_out_credentials_are_known() {
        let check = |text: &str| is_metadata_service(text.parse().unwrap());
        assert!(check("169.254.169.254") && check("::ffff:169.254.169.254") && check("fd00:ec2::254"));
        assert!(!check("127.0.0.1") && !check("169.254.170.23") && !check("::1"));
    }
}

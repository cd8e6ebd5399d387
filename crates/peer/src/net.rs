//! Listening, dialing and write timeouts for peer connections. The caller provides TLS through [`Security`].

use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::Request;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpSocket, TcpStream, UnixStream};
use tokio::time::{Instant, Sleep};
use types::ProxyRules;

use crate::proxies::Proxies;
use crate::url::{PeerUrl, Scheme};

pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// A connection over TCP or a Unix socket, with or without TLS.
pub type BoxIo = Box<dyn Io>;

/// Performs TLS handshakes for peer connections. Peers use only HTTP/1.1, so an implementation must offer either
/// `http/1.1` or nothing in ALPN.
pub trait Security: Send + Sync + 'static {
    /// Performs the server-side handshake with a peer at `remote` (`ip:port`, or empty for a Unix socket). The
    /// implementation must apply its own timeout. On failure it must log the reason and return `None`.
    fn accept(&self, io: BoxIo, remote: String) -> BoxFuture<'static, Option<BoxIo>>;

    /// Performs the client-side handshake with `host`.
    fn connect(&self, io: BoxIo, host: String) -> BoxFuture<'static, io::Result<BoxIo>>;
}

/// A listening socket, in either blocking or non-blocking mode.
#[derive(Debug)]
pub enum Socket {
    Tcp(std::net::TcpListener),
    /// A Unix domain socket.
    Unix(std::os::unix::net::UnixListener),
}

/// A socket on which the transport accepts peer connections.
pub struct Listener {
    pub socket: Socket,
    /// The TLS implementation, or `None` for unencrypted connections.
    pub security: Option<Arc<dyn Security>>,
    /// The name of the listener in log records.
    pub name: String,
}

impl std::fmt::Debug for Listener {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Listener").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Listener {
    /// Creates a listener without TLS.
    pub fn plain(socket: Socket, name: impl Into<String>) -> Self {
        Self { socket, security: None, name: name.into() }
    }

    /// Returns another handle to the same socket.
    pub(crate) fn try_clone(&self) -> io::Result<Self> {
        let socket = match &self.socket {
            Socket::Tcp(listener) => Socket::Tcp(listener.try_clone()?),
            Socket::Unix(listener) => Socket::Unix(listener.try_clone()?),
        };
        Ok(Self { socket, security: self.security.clone(), name: self.name.clone() })
    }

    /// Registers the socket with the current Tokio runtime.
    pub(crate) fn start(self) -> io::Result<Acceptor> {
        let socket = match self.socket {
            Socket::Tcp(listener) => {
                listener.set_nonblocking(true)?;
                AsyncSocket::Tcp(tokio::net::TcpListener::from_std(listener)?)
            }
            Socket::Unix(listener) => {
                listener.set_nonblocking(true)?;
                AsyncSocket::Unix(tokio::net::UnixListener::from_std(listener)?)
            }
        };
        Ok(Acceptor { socket, security: self.security, name: self.name })
    }
}

enum AsyncSocket {
    Tcp(tokio::net::TcpListener),
    Unix(tokio::net::UnixListener),
}

/// A listener that is registered with a runtime.
pub(crate) struct Acceptor {
    socket: AsyncSocket,
    security: Option<Arc<dyn Security>>,
    pub(crate) name: String,
}

/// An accepted connection, before the TLS handshake.
pub(crate) struct Accepted {
    io: BoxIo,
    security: Option<Arc<dyn Security>>,
    pub(crate) remote: String,
}

impl Acceptor {
    pub(crate) async fn accept(&self) -> io::Result<Accepted> {
        let (io, remote): (BoxIo, _) = match &self.socket {
            AsyncSocket::Tcp(listener) => {
                let (stream, remote) = listener.accept().await?;
                let _ = stream.set_nodelay(true);
                (Box::new(stream), remote.to_string())
            }
            AsyncSocket::Unix(listener) => (Box::new(listener.accept().await?.0), String::new()),
        };
        Ok(Accepted { io, security: self.security.clone(), remote })
    }
}

impl Accepted {
    /// Performs the TLS handshake if the listener uses TLS.
    pub(crate) async fn secure(self) -> Option<BoxIo> {
        match self.security {
            None => Some(self.io),
            Some(security) => security.accept(self.io, self.remote).await,
        }
    }
}

#[derive(Clone)]
pub struct Dialer {
    timeout: Duration,
    pub(crate) security: Option<Arc<dyn Security>>,
    /// The source address of TCP connections. If it is `None`, the operating system chooses one.
    source: Option<IpAddr>,
    proxies: Proxies,
}

impl std::fmt::Debug for Dialer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Dialer").field("timeout", &self.timeout).finish_non_exhaustive()
    }
}

impl Dialer {
    /// Creates a dialer. `timeout` covers both connecting and the TLS handshake; etcd sets it to one second more than
    /// the election timeout. Without `security`, dialing an `https` URL fails.
    pub fn new(timeout: Duration, security: Option<Arc<dyn Security>>) -> Self {
        Self { timeout, security, source: None, proxies: Proxies::default() }
    }

    /// Returns a dialer that connects through the HTTP proxies that `rules` selects for each URL.
    pub fn through(self, rules: ProxyRules) -> Self {
        Self { proxies: Proxies::new(rules), ..self }
    }

    /// Returns a description of the proxy used to reach `url`, or `None` for a direct connection.
    pub fn proxy_before(&self, url: &str) -> Option<String> {
        self.proxies.describe(&PeerUrl::parse(url).ok()?)
    }

    /// Returns whether `url` is dialed without an HTTP proxy.
    pub(crate) fn is_direct(&self, url: &PeerUrl) -> bool {
        self.proxies.describe(url).is_none()
    }

    /// Adapts a request to the connection returned by [`Dialer::dial`], which may lead to an HTTP proxy.
    pub(crate) fn address<B>(&self, url: &PeerUrl, request: Request<B>) -> Request<B> {
        self.proxies.address(url, request)
    }

    /// Returns a dialer whose TCP connections use `source` as their source address.
    pub fn from_address(self, source: Option<IpAddr>) -> Self {
        Self { source, ..self }
    }

    /// Connects to a peer.
    ///
    /// # Errors
    /// Fails if the peer is unreachable, the timeout expires, or the TLS handshake fails.
    pub async fn dial(&self, url: &PeerUrl) -> io::Result<BoxIo> {
        let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, format!("dial {url}: i/o timeout"));
        tokio::time::timeout(self.timeout, self.connect(url)).await.map_err(timed_out)?
    }

    async fn connect_tcp(&self, authority: &str) -> io::Result<TcpStream> {
        let Some(source) = self.source else { return dns::dial::connect(authority).await };
        let addresses = dns::dial::resolve(authority).await?;
        let connect = move |address: SocketAddr| async move {
            let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
            socket.bind(SocketAddr::new(source, 0))?;
            socket.connect(address).await
        };
        dns::dial::connect_with(addresses, connect).await
    }

    async fn connect(&self, url: &PeerUrl) -> io::Result<BoxIo> {
        let with_context = |error: io::Error| {
            io::Error::new(error.kind(), format!("dial {url}: {}", types::os_reason(&error)))
        };
        let io: BoxIo = match url.scheme() {
            Scheme::Http | Scheme::Https => {
                let mut stream = self.connect_tcp(self.proxies.next_hop(url)).await.map_err(with_context)?;
                let _ = stream.set_nodelay(true);
                self.proxies.open_tunnel(url, &mut stream).await.map_err(with_context)?;
                Box::new(stream)
            }
            Scheme::Unix | Scheme::Unixs => {
                Box::new(UnixStream::connect(url.socket_path()).await.map_err(with_context)?)
            }
        };
        match (&self.security, url.scheme().is_secure()) {
            (_, false) => Ok(io),
            (Some(security), true) => security.connect(io, url.host().to_owned()).await.map_err(with_context),
            (None, true) => Err(io::Error::other(format!("dial {url}: TLS is not configured for peers"))),
        }
    }
}

/// A connection with a timeout on each write.
///
/// Reads have no timeout here, because only the reader knows whether data is expected.
pub(crate) struct Timed<T> {
    io: T,
    limit: Duration,
    timer: Pin<Box<Sleep>>,
    /// Whether a write is blocked and the timer is running.
    is_blocked: bool,
}

impl<T> Timed<T> {
    pub(crate) fn new(io: T, limit: Duration) -> Self {
        Self { io, limit, timer: Box::pin(tokio::time::sleep(limit)), is_blocked: false }
    }

    fn bound<R>(&mut self, cx: &mut Context<'_>, poll: Poll<io::Result<R>>) -> Poll<io::Result<R>> {
        if poll.is_ready() {
            self.is_blocked = false;
            return poll;
        }
        if !self.is_blocked {
            self.is_blocked = true;
            self.timer.as_mut().reset(Instant::now() + self.limit);
        }
        match self.timer.as_mut().poll(cx) {
            Poll::Pending => Poll::Pending,
            Poll::Ready(()) => {
                Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "write: i/o timeout")))
            }
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Timed<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Timed<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.io).poll_write(cx, buf);
        self.bound(cx, poll)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.io).poll_write_vectored(cx, bufs);
        self.bound(cx, poll)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match Pin::new(&mut self.io).poll_flush(cx) {
            // A completed flush does not mean that a blocked write made progress, so the timer keeps running.
            Poll::Ready(result) => Poll::Ready(result),
            Poll::Pending => self.bound(cx, Poll::Pending),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.io).poll_shutdown(cx);
        self.bound(cx, poll)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt;

    #[tokio::test(start_paused = true)]
    async fn a_blocked_write_times_out() {
        let (near, _far) = tokio::io::duplex(16);
        let mut near = Timed::new(near, Duration::from_secs(5));
        near.write_all(&[0; 16]).await.unwrap();
        let started = Instant::now();
        let error = near.write_all(&[0; 16]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(started.elapsed(), Duration::from_secs(5));
    }

    #[tokio::test]
    async fn connections_come_from_the_chosen_address() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = PeerUrl::parse(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
        let source = IpAddr::from([127, 0, 0, 9]);
        let dialer = Dialer::new(Duration::from_secs(5), None).from_address(Some(source));
        let (dialled, accepted) = tokio::join!(dialer.dial(&url), listener.accept());
        dialled.map(drop).unwrap();
        assert_eq!(accepted.unwrap().1.ip(), source);
    }

    #[tokio::test]
    async fn https_needs_security() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let dialer = Dialer::new(Duration::from_secs(5), None);
        let Err(error) = dialer.dial(&PeerUrl::parse(&url).unwrap()).await else { panic!("connected") };
        assert!(error.to_string().contains("TLS is not configured"), "{error}");
    }
}

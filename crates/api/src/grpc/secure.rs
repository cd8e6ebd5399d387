//! TLS listeners, which perform the handshake before they serve a connection.
//!
//! A listener that accepts both plaintext and TLS distinguishes them by the first byte. A TLS handshake starts with
//! 0x16, and no plaintext request does.

use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;

use super::connection::{FIRST_BYTES_TIMEOUT, Replay, serve_connection};
use super::lifecycle::Ticket;
use super::metadata::Peer;
use super::metrics::Shard;
use super::options::Options;
use super::service::Service;

const HANDSHAKE_RECORD: u8 = 0x16;

/// A TCP or Unix socket of a TLS listener. The cost of the enum is negligible compared with encryption.
pub(crate) enum AnySocket {
    Tcp(TcpStream),
    Unix(UnixStream),
}

/// Serves a connection of a listener that has [`Options::security`].
pub(crate) async fn serve_secure<S: Service>(
    mut socket: AnySocket,
    mut peer: Peer,
    service: Rc<S>,
    options: &Options,
    metrics: Arc<Shard>,
    ticket: Ticket,
) {
    let Some(security) = &options.security else { return };
    let mut first_bytes = Bytes::new();
    if security.plain_too {
        let first = timeout(FIRST_BYTES_TIMEOUT, first_read(&mut socket));
        let Some(Ok(Ok(bytes))) = ticket.while_opening(first).await else { return };
        first_bytes = bytes;
        if first_bytes.first() != Some(&HANDSHAKE_RECORD) {
            let io = Replay { first_bytes, io: socket };
            return serve_connection(io, peer, service, options, metrics, ticket).await;
        }
    }
    let handshake = security.acceptor.accept(Replay { first_bytes, io: socket }, peer.address);
    match ticket.while_opening(handshake).await {
        None => {}
        Some(Ok((stream, identity))) => {
            peer.secure = true;
            peer.common_name = identity.certificate.then_some(identity.common_name);

            let presented = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
            let certificate = presented.and_then(|der| tls::CertificateInfo::of(der).ok());
            let _listed = certificate.map(|certificate| metrics.handshakes.list(certificate));
            serve_connection(stream, peer, service, options, metrics, ticket).await;
        }
        Some(Err(rejected)) => {
            if !rejected.is_silent {
                metrics.handshakes.count_rejection();
            }
            let remote = peer.address.map(|address| address.to_string()).unwrap_or_default();
            (security.on_rejected)(&remote, &rejected);
        }
    }
}

async fn first_read(socket: &mut AnySocket) -> io::Result<Bytes> {
    let mut bytes = BytesMut::with_capacity(512);
    match socket.read_buf(&mut bytes).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(bytes.freeze()),
    }
}

macro_rules! each {
    ($socket:expr, $io:ident => $work:expr) => {
        match $socket {
            AnySocket::Tcp($io) => $work,
            AnySocket::Unix($io) => $work,
        }
    };
}

impl AsyncRead for AnySocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        each!(&mut *self, io => Pin::new(io).poll_read(cx, buffer))
    }
}

impl AsyncWrite for AnySocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        each!(&mut *self, io => Pin::new(io).poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        each!(&mut *self, io => Pin::new(io).poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        each!(&mut *self, io => Pin::new(io).poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        each!(&mut *self, io => Pin::new(io).poll_shutdown(cx))
    }
}

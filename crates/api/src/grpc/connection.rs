//! Serves one accepted connection: detects HTTP/2 or HTTP/1, drives the protocol, and shuts the connection down.
//!
//! As with etcd's port multiplexer, a plaintext connection that starts with the HTTP/2 preface carries only gRPC. Every
//! connection without the preface goes to the HTTP/1 service, which answers invalid input with status 400.
//!
//! The flow-control windows are 1 MiB per stream and 16 MiB per connection. There is no limit on the number of frames,
//! because a client that creates thousands of watches at once sends a burst of tiny ones. With a memory
//! limit, a stream's window is only 64 KiB until its request is admitted (see [`super::budget`]).
//!
//! A graceful shutdown has these steps:
//! 1. Send GOAWAY, and serve the calls that the client has sent before it confirms that.
//! 2. Wait for unary calls, finite streams and plain HTTP responses. A stream without an end, such as a watch, ends
//!    itself or is cut off, and its client sees `Unavailable`.
//! 3. Close the connection once the last response has been written. On HTTP/2, only our side is closed at first, so
//!    that the client can read what is still in the kernel's buffers (see [`linger`]).
//!
//! **Source**: etcd's `server/embed/serve.go`; cmux.

use std::cell::{Cell, OnceCell};
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use http2::Reason;
use http2::server::Connection;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::time::{sleep, timeout};

use super::body::RequestBody;
use super::budget::WINDOW_BYTES;
use super::call::Call;
use super::caller::{Caller, Takeover};
use super::half_closed::{Answers, HalfClosed};
use super::handle::ConnectionHandle;
use super::keepalive::{Keepalive, PingPolicy, PingReplyTimer};
use super::leftover::Leftover;
use super::lifecycle::{Phase, Ticket};
use super::metadata::Peer;
use super::metrics::Shard;
use super::options::{Options, Protocols};
use super::service::Service;
use super::shared::{InFlight, Shared, Stopping};
use super::stream::Heads;
use super::web;
use crate::top::Account;

const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// The amount of unsent data that a stream may buffer for a slow client, on a member without a memory limit.
const SEND_BUFFER_BYTES: usize = 256 << 10;
const HEADER_LIST_BYTES: u32 = 256 << 10;
/// The maximum number of HTTP/1 header lines. The limit is high because proxies add headers, and because etcd's Go
/// server limits only the total size of the headers, not their number.
const MAX_HEADERS: usize = 1_000;
/// The time limit for a client to send its first bytes, or a complete HTTP/1 header. It equals etcd's header read
/// timeout.
pub(crate) const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(300);
/// During a shutdown, the time limit for the client to confirm the GOAWAY, and for streams to end themselves.
const GOAWAY_TIMEOUT: Duration = Duration::from_secs(1);
/// During a shutdown, the server closes its sending side and waits for the client to read the remaining responses. It
/// stops waiting if the client sends nothing for this long. (A gRPC-Go server waits one second in total.)
const LINGER_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// During a shutdown, the longest time that the server waits for a client to read its remaining responses. It is
/// shorter than the member's shutdown timeout.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves a connection until it closes. Connection errors close it and are not reported.
pub(crate) async fn serve_connection<IO, S>(
    mut io: IO,
    peer: Peer,
    service: Rc<S>,
    options: &Options,
    metrics: Arc<Shard>,
    ticket: Ticket,
) where
    IO: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    S: Service,
{
    let sniffed = ticket.while_opening(timeout(FIRST_BYTES_TIMEOUT, sniff(&mut io))).await;
    let Some(Ok(Ok((protocol, first_bytes)))) = sniffed else { return };
    let shared = Rc::new(Shared {
        max_receive_bytes: options.max_receive_bytes,
        account: service
            .accounting()
            .map(|all| Account::open(all, peer.address, peer.common_name.as_deref())),
        budget: service.budget().cloned(),
        bounds: service.bounds().cloned(),
        unread: Arc::default(),
        peer: Rc::new(peer),
        metrics,
        heads: Heads::new(),
        observation: options.observation.clone(),
        in_flight: Cell::new(0),
        ending_streams: Cell::new(0),
        stopping: Stopping::default(),
        release_task: OnceCell::new(),
        keeping_calls: Cell::new(0),
        waker: OnceCell::new(),
        client_eof: OnceCell::new(),
        is_released: Cell::new(false),
    });
    match protocol {
        // As in etcd, plaintext HTTP/2 carries only gRPC, while HTTP/2 over TLS carries all requests.
        Protocol::Http2 if options.protocols != Protocols::Http || shared.peer.secure => {
            serve_http2(io, &first_bytes, service, options, shared, ticket).await;
        }
        Protocol::Http1 if options.protocols != Protocols::Grpc => {
            serve_http1(Replay { first_bytes, io }, shared, service, ticket).await;
        }
        _ => {}
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    Http1,
    Http2,
}

/// Reads just enough to tell whether the connection starts with the HTTP/2 preface. An early EOF is an error.
async fn sniff<IO: AsyncRead + Unpin>(io: &mut IO) -> io::Result<(Protocol, Bytes)> {
    let mut bytes = BytesMut::with_capacity(256);
    loop {
        if io.read_buf(&mut bytes).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let common = bytes.len().min(PREFACE.len());
        if bytes[..common] != PREFACE[..common] {
            return Ok((Protocol::Http1, bytes.freeze()));
        }
        if common == PREFACE.len() {
            return Ok((Protocol::Http2, bytes.freeze()));
        }
    }
}

/// A stream that first replays the bytes that were already read from it.
pub(crate) struct Replay<IO> {
    pub(crate) first_bytes: Bytes,
    pub(crate) io: IO,
}

impl<IO: AsyncRead + Unpin> AsyncRead for Replay<IO> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.first_bytes.is_empty() {
            return Pin::new(&mut self.io).poll_read(cx, buffer);
        }
        let len = self.first_bytes.len().min(buffer.remaining());
        buffer.put_slice(&self.first_bytes[..len]);
        self.first_bytes.advance(len);
        if self.first_bytes.is_empty() {
            self.first_bytes = Bytes::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<IO: AsyncWrite + Unpin> AsyncWrite for Replay<IO> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

async fn serve_http2<IO, S>(
    io: IO,
    first_bytes: &[u8],
    service: Rc<S>,
    options: &Options,
    shared: Rc<Shared>,
    ticket: Ticket,
) where
    IO: AsyncRead + AsyncWrite + Unpin,
    S: Service,
{
    let config = http2::Config {
        stream_window_bytes: if shared.budget.is_some() { WINDOW_BYTES as u32 } else { STREAM_WINDOW_BYTES },
        connection_window_bytes: CONNECTION_WINDOW_BYTES,
        max_concurrent_streams: match options.max_concurrent_streams {
            0 => u32::MAX,
            most => most,
        },
        max_header_list_bytes: HEADER_LIST_BYTES,
        send_buffer_bytes: if shared.budget.is_some() { WINDOW_BYTES } else { SEND_BUFFER_BYTES },
        ..http2::Config::default()
    };
    let mut connection = Connection::new(io, first_bytes, config);
    let mut keepalive = Keepalive::new(options);
    let mut pings = PingPolicy::new(options, shared.peer.secure);
    let mut ping_reply = PingReplyTimer::default();
    let mut sent = Phase::Serving;
    let mut has_released = false;
    let mut goaway_timer = None;
    poll_fn(|cx| {
        shared.waker.get_or_init(|| cx.waker().clone());
        let mut accepted = false;
        loop {
            match connection.poll_accept(cx) {
                Poll::Ready(Some(request)) => {
                    ticket.mark_active();
                    accepted = true;
                    match options.protocols {
                        Protocols::Both if !shared.peer.secure || web::is_grpc(&request.head) => {}
                        Protocols::Grpc => {}
                        _ => {
                            let (service, caller) = (service.clone(), Caller::new(&shared, None));
                            let in_flight = InFlight::begin(&shared);
                            tokio::task::spawn_local(web::answer(request, service, caller, in_flight));
                            continue;
                        }
                    }
                    if let Some(call) = Call::accept(request, &shared) {
                        service.grpc(call);
                    }
                    continue;
                }
                Poll::Ready(None) => return Poll::Ready(()),
                Poll::Pending => {}
            }
            // Decide whether the connection moves to the next shutdown phase. If it does, it must be polled again
            // before this closure returns, so that the change takes effect.
            let wanted = match ticket.phase(cx) {
                Phase::Draining if sent < Phase::Draining => Phase::Draining,
                Phase::Draining if accepted => {
                    // Calls were just accepted, and `in_flight` does not count them until their tasks start. Check
                    // again in the next poll instead of closing the connection now.
                    cx.waker().wake_by_ref();
                    Phase::Draining
                }
                Phase::Draining => {
                    let timer = goaway_timer.get_or_insert_with(|| Box::pin(sleep(GOAWAY_TIMEOUT)));
                    let has_left = connection.has_gone_away() && shared.ending_streams.get() == 0;
                    let is_idle = shared.in_flight.get() == 0 && !connection.has_unsent_ends();

                    if is_idle && (has_left || timer.as_mut().poll(cx).is_ready()) {
                        Phase::Closing
                    } else {
                        Phase::Draining
                    }
                }
                phase => phase,
            };
            if wanted > sent {
                match wanted {
                    Phase::Closing => connection.shut_down(Reason::NO_ERROR),
                    _ => {
                        shared.stopping.begin();
                        connection.go_away();
                    }
                }
                sent = wanted;
                continue;
            }
            if shared.is_released.get() && !has_released {
                has_released = true;
                connection.go_away();
                continue;
            }
            if pings.are_too_many(&mut connection) {
                connection.shut_down_with_debug_data(Reason::ENHANCE_YOUR_CALM, b"too_many_pings");
                continue;
            }
            ping_reply.poll(&mut connection, cx);
            return keepalive.poll_dead(&mut connection, cx);
        }
    })
    .await;
    // During a shutdown, give the client time to read its last responses. Skip this if the client never made a
    // request: it has nothing to read, and closing at once frees its connection slot.
    if (sent != Phase::Serving || has_released) && ticket.is_active() {
        let _ = timeout(LINGER_TIMEOUT, linger(&mut connection, &ticket)).await;
    }
}

/// Waits until the client closes its side or falls silent. If the socket were closed while the client is still sending
/// acknowledgements, the kernel would reset the connection and the client would lose its unread responses.
async fn linger<IO: AsyncRead + AsyncWrite + Unpin>(connection: &mut Connection<IO>, ticket: &Ticket) {
    loop {
        let next = poll_fn(|cx| match ticket.phase(cx) {
            Phase::Closing => Poll::Ready(false),
            _ => connection.poll_discard(cx),
        });
        match timeout(LINGER_IDLE_TIMEOUT, next).await {
            Ok(true) => tokio::task::yield_now().await,
            Ok(false) | Err(_) => return,
        }
    }
}

async fn serve_http1<IO, S>(io: IO, shared: Rc<Shared>, service: Rc<S>, ticket: Ticket)
where
    IO: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    S: Service,
{
    // The client has a connection for each call, so another one may carry its watch or its waiting Lock.
    let _kept = ConnectionHandle(shared.clone()).keep();

    let has_request = Rc::new(Cell::new(false));
    let request_seen = has_request.clone();
    let takeover = Takeover::default();
    let caller = Caller::new(&shared, Some(takeover.clone()));
    let aborts = caller.clone();
    let leftover = Leftover::default();
    let bodies = leftover.clone();
    let answers = Answers::default();
    let (io, requests) = (HalfClosed::new(io, answers.clone()), answers.clone());
    shared.client_eof.get_or_init(|| io.client_eof());
    let of_handler = shared.clone();
    let handler = hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| {
        request_seen.set(true);
        let (service, caller) = (service.clone(), caller.clone());
        let request = request.map(|incoming| RequestBody::Http1(bodies.of(incoming)));
        let answer = answers.begin();
        let shared = of_handler.clone();
        async move {
            let mut response = service.http(request, caller).await;
            if shared.is_released.get() {
                response
                    .headers_mut()
                    .entry(http::header::CONNECTION)
                    .or_insert(http::HeaderValue::from_static("close"));
            }
            Ok::<_, std::convert::Infallible>(answer.until_sent(response))
        }
    });
    let mut builder = hyper::server::conn::http1::Builder::new();
    if shared.budget.is_some() {
        // By default, each connection keeps buffers of up to 400 KiB. This size also limits the request headers.
        builder.max_buf_size(WINDOW_BYTES);
    }
    let connection = builder
        // Capitalize header names as Go does, because scripts search for `Content-Type:`.
        .title_case_headers(true)
        .max_headers(MAX_HEADERS)
        .serve_connection(TokioIo::new(io), handler)
        .with_upgrades();
    let mut connection = pin!(connection);
    let (mut draining, mut header_timer) = (false, None);
    poll_fn(|cx| {
        let phase = ticket.phase(cx);
        if phase == Phase::Closing || aborts.poll_aborted(cx).is_ready() {
            return Poll::Ready(());
        }
        if phase == Phase::Draining && !draining {
            // hyper would close the connection without reading a first request that has already arrived.
            if !has_request.get() && connection.as_mut().poll(cx).is_ready() {
                return Poll::Ready(());
            }

            draining = true;
            shared.stopping.begin();
            leftover.close();
            connection.as_mut().graceful_shutdown();
        }
        let served = connection.as_mut().poll(cx).map(|_| ());
        if served.is_pending() {
            if leftover.poll(cx) {
                requests.clear_next_request();
            }
            // Apply the header timeout only after the next request has started to arrive. Idle connections have no
            // timeout: proxies keep them for hours, and closing one could race with its reuse.
            if !requests.has_next_begun() {
                header_timer = None;
            } else {
                let header_timer = header_timer.get_or_insert_with(|| Box::pin(sleep(FIRST_BYTES_TIMEOUT)));
                if header_timer.as_mut().poll(cx).is_ready() {
                    return Poll::Ready(());
                }
            }
        }
        if has_request.get() {
            ticket.mark_active();
        }
        served
    })
    .await;
    // If the handler upgraded the connection, run the new protocol.
    let next = takeover.take();
    if let Some(next) = next {
        ticket.unless_ended(next).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn sniffing_waits_for_no_more_than_it_needs() {
        let check = async |chunks: &[&[u8]], expected: Option<Protocol>| {
            let mut script = tokio_test_reader(chunks);
            let found = sniff(&mut script).await.ok();
            assert_eq!(found.as_ref().map(|(protocol, _)| *protocol), expected, "{chunks:?}");
        };
        check(&[b"GET / HTTP/1.1\r\n"], Some(Protocol::Http1)).await;
        check(&[PREFACE], Some(Protocol::Http2)).await;
        check(&[b"PRI * HT", b"TP/2.0\r\n\r\nSM\r\n\r\n", b"rest"], Some(Protocol::Http2)).await;
        check(&[b"PRI * HT", b"TP/1"], Some(Protocol::Http1)).await;
        check(&[b"P"], None).await;
        check(&[], None).await;
    }

    /// Returns a reader that yields one chunk per read.
    fn tokio_test_reader(chunks: &[&[u8]]) -> impl AsyncRead + Unpin {
        struct Script(std::collections::VecDeque<Vec<u8>>);
        impl AsyncRead for Script {
            fn poll_read(
                mut self: Pin<&mut Self>,
                _: &mut Context<'_>,
                buffer: &mut ReadBuf<'_>,
            ) -> Poll<io::Result<()>> {
                if let Some(chunk) = self.0.pop_front() {
                    buffer.put_slice(&chunk);
                }
                Poll::Ready(Ok(()))
            }
        }
        Script(chunks.iter().map(|chunk| chunk.to_vec()).collect())
    }
}

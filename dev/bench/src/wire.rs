//! A minimal gRPC client on retcd's HTTP/2 implementation, with `prost` messages.
//!
//! It exists for two reasons. A full gRPC stack would be the bottleneck of a load generator that has only one core, and
//! tests need to send requests that a well-behaved stack refuses to send. It has no retries, load balancing or
//! deadlines. After a call to [`encrypt`], all connections in the process use TLS.
//!
//! All functions must run on a single-threaded runtime, either a [`local_runtime`] or a `LocalSet`, because the
//! connection task is spawned with `spawn_local`.
//!
//! **Source**: the gRPC over HTTP/2 protocol description.

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use http2::client::{self, Requests};
use http2::{Body, Config, Field, Head, Sender};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// The receive window of a stream. It is large enough that a full range response never waits for a window update.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// Receive window of a connection.
const CONNECTION_WINDOW_BYTES: u32 = 64 << 20;
/// The size of the prefix of every gRPC message: one flag byte and four length bytes.
const PREFIX_BYTES: usize = 5;
/// The most memory that is reserved for a message before its data arrives, however large a length its prefix announces.
const MAX_RESERVED_BYTES: usize = 16 << 20;

/// Creates a single-threaded runtime.
pub fn local_runtime() -> std::io::Result<tokio::runtime::LocalRuntime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build_local(tokio::runtime::LocalOptions::default())
}

/// The status of a failed call.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("grpc status {code}: {message}")]
pub struct Status {
    /// The numeric gRPC code, which is never 0 (OK).
    pub code: u32,
    /// The percent-decoded message.
    pub message: String,
}

impl Status {
    /// UNAVAILABLE, the code used for transport failures.
    pub const UNAVAILABLE: u32 = 14;

    pub(crate) fn transport(error: impl std::fmt::Display) -> Self {
        Self { code: Self::UNAVAILABLE, message: format!("transport: {error}") }
    }

    /// Returns the error for a call that ended without a status.
    pub(crate) fn missing() -> Self {
        Self { code: 13, message: "the call ended without a status".into() }
    }

    pub(crate) fn from_head(head: &Head) -> Option<Result<(), Self>> {
        let code = head.get("grpc-status")?;
        if code == b"0" {
            return Some(Ok(()));
        }
        let code = std::str::from_utf8(code).ok()?.parse().ok()?;
        let message = head.get("grpc-message").map(percent_decode).unwrap_or_default();
        Some(Err(Self { code, message }))
    }
}

/// Returns the error for a response that cannot be decoded.
pub(crate) fn undecodable(error: prost::DecodeError) -> Status {
    Status { code: 13, message: format!("cannot decode the response: {error}") }
}

fn percent_decode(text: &[u8]) -> String {
    percent_encoding::percent_decode(text).decode_utf8_lossy().into_owned()
}

static ENCRYPTION: OnceLock<tls::Connector> = OnceLock::new();

/// Enables TLS for all later connections of this process.
pub fn encrypt(settings: &tls::Settings) -> anyhow::Result<()> {
    let connector = tls::Connector::new(settings, &["h2"], Arc::new(|_| {}))?;
    anyhow::ensure!(ENCRYPTION.set(connector).is_ok(), "TLS is already enabled");
    Ok(())
}

/// Returns the scheme of client URLs in this process: `https` after [`encrypt`], otherwise `http`.
pub fn scheme() -> &'static str {
    if ENCRYPTION.get().is_some() { "https" } else { "http" }
}

/// Returns the `host:port` of a client URL. Fails if the URL has no port, or a scheme other than [`scheme`].
pub(crate) fn address_of(endpoint: &str) -> anyhow::Result<String> {
    let scheme = scheme();
    let bare = endpoint.strip_prefix(&format!("{scheme}://")).unwrap_or(endpoint).trim_end_matches('/');
    anyhow::ensure!(!bare.contains("://"), "{endpoint}: only {scheme}:// client URLs can be used here");
    anyhow::ensure!(bare.contains(':'), "{endpoint}: a client URL needs a port");
    Ok(bare.to_owned())
}

/// The request headers for one gRPC method on one server.
#[derive(Clone, Debug)]
pub struct Method(pub(crate) Rc<Head>);

impl Method {
    /// `path` is `/package.Service/Method`.
    pub fn new(address: &str, path: &str) -> anyhow::Result<Self> {
        anyhow::ensure!(path.starts_with('/'), "{path}: a method path must begin with a slash");
        let head = Head::request("POST", scheme(), address, path)
            .with(Field::new("content-type", "application/grpc"))
            .with(Field::new("te", "trailers"));
        Ok(Self(Rc::new(head)))
    }

    /// Adds metadata to send with each call.
    pub fn with_header(self, name: &str, value: impl AsRef<[u8]>) -> Self {
        Self(Rc::new(Rc::unwrap_or_clone(self.0).with(Field::new(name, value))))
    }
}

/// Encodes a message with its gRPC prefix.
pub fn frame(message: &impl Message) -> Bytes {
    let mut out = Vec::with_capacity(PREFIX_BYTES + message.encoded_len());
    write_framed(&mut out, |out| message.encode_raw(out));
    out.into()
}

/// Adds the gRPC prefix to arbitrary bytes, which need not be a valid message.
pub fn frame_raw(message: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(PREFIX_BYTES + message.len());
    write_framed(&mut out, |out| out.put_slice(message));
    out.into()
}

/// Appends a gRPC message whose content `write` produces.
pub(crate) fn write_framed(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let begin = out.len();
    out.put_bytes(0, PREFIX_BYTES);
    write(out);
    let bytes = (out.len() - begin - PREFIX_BYTES) as u32;
    out[begin + 1..begin + PREFIX_BYTES].copy_from_slice(&bytes.to_be_bytes());
}

/// Returns the content of exactly one complete, uncompressed gRPC message.
pub(crate) fn unframed(frame: &[u8]) -> Result<&[u8], Status> {
    match is_one_message(frame) {
        true => Ok(&frame[PREFIX_BYTES..]),
        false => Err(Status { code: 13, message: "the call ended without one whole message".into() }),
    }
}

/// A socket, with or without TLS.
pub(crate) trait Socket: AsyncRead + AsyncWrite + Unpin {}

impl<IO: AsyncRead + AsyncWrite + Unpin> Socket for IO {}

/// Connects to a server, with TLS if [`encrypt`] was called.
pub(crate) async fn dial(address: &str) -> Result<Box<dyn Socket>, Status> {
    let socket = TcpStream::connect(address).await.map_err(Status::transport)?;
    socket.set_nodelay(true).map_err(Status::transport)?;
    let Some(connector) = ENCRYPTION.get() else { return Ok(Box::new(socket)) };
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    Ok(Box::new(connector.connect(socket, host).await.map_err(Status::transport)?))
}

/// An HTTP/2 connection. Clones share the connection.
#[derive(Clone)]
pub struct Channel {
    requests: Requests,
}

impl Channel {
    /// Connects and spawns the connection task on the current thread.
    pub async fn connect(address: &str) -> Result<Self, Status> {
        Self::connect_with_windows(address, STREAM_WINDOW_BYTES, CONNECTION_WINDOW_BYTES).await
    }

    /// Like [`Self::connect`], with the given receive windows. Small windows simulate a client that reads slowly.
    pub async fn connect_with_windows(address: &str, stream: u32, connection: u32) -> Result<Self, Status> {
        let config = Config {
            stream_window_bytes: stream,
            connection_window_bytes: connection,
            max_header_list_bytes: 1 << 20,
            max_frame_bytes: 1 << 20,
            ..Config::default()
        };
        let (requests, connection) = client::connect(dial(address).await?, config);
        // The result of the connection task is ignored. If the connection fails, each call on it reports the error.
        tokio::task::spawn_local(connection);
        Ok(Self { requests })
    }

    /// Sends one framed message, and returns the single response message.
    pub async fn call_raw(&self, method: &Method, body: Bytes) -> Result<Bytes, Status> {
        self.send_only(method, body).await?.receive_only().await
    }

    /// Like [`Self::call_raw`], but discards the response message.
    pub(crate) async fn call_raw_unread(&self, method: &Method, body: Bytes) -> Result<(), Status> {
        self.send_only(method, body).await?.finish().await
    }

    /// Sends one message, and waits for the end of the call. The response message is discarded.
    pub async fn call_unread(&self, method: &Method, request: &impl Message) -> Result<(), Status> {
        self.call_raw_unread(method, frame(request)).await
    }

    /// Sends one message, and decodes the response.
    pub async fn call<R: Message + Default>(
        &self,
        method: &Method,
        request: &impl Message,
    ) -> Result<R, Status> {
        let answer = self.server_stream(method, request).await?.receive_only().await?;
        R::decode(answer).map_err(undecodable)
    }

    /// Sends one message, and returns the stream of responses.
    pub async fn server_stream(&self, method: &Method, request: &impl Message) -> Result<Duplex, Status> {
        self.send_only(method, frame(request)).await
    }

    async fn send_only(&self, method: &Method, body: Bytes) -> Result<Duplex, Status> {
        let mut duplex = self.open(method).await?;
        duplex.outgoing.send_data(body, true).map_err(Status::transport)?;
        Ok(duplex)
    }

    /// Opens a bidirectional stream.
    pub async fn open(&self, method: &Method) -> Result<Duplex, Status> {
        let (incoming, outgoing) = self.requests.open(&method.0, false).await.map_err(Status::transport)?;
        Ok(Duplex { outgoing, incoming, at: ResponsePart::Head, buffer: MessageBuffer::default() })
    }
}

/// The part of an HTTP/2 response that the stream expects to receive next.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ResponsePart {
    Head,
    Body,
    End,
}

/// A bidirectional stream. Dropping it resets the stream.
pub struct Duplex {
    outgoing: Sender,
    incoming: Body,
    at: ResponsePart,
    buffer: MessageBuffer,
}

/// Body bytes that have been received but not yet returned as messages.
#[derive(Default)]
struct MessageBuffer {
    /// The start of a message that spans several chunks.
    begun: BytesMut,
    /// The unread part of the latest chunk.
    chunk: Bytes,
}

impl MessageBuffer {
    /// Returns the next message with its prefix, or `None` if another chunk is needed.
    fn next_message(&mut self) -> Option<Bytes> {
        if self.begun.is_empty()
            && let Some(bytes) = announced_bytes(&self.chunk).filter(|bytes| *bytes <= self.chunk.len())
        {
            return Some(self.chunk.split_to(bytes));
        }
        while !self.chunk.is_empty() {
            let missing = announced_bytes(&self.begun).unwrap_or(PREFIX_BYTES) - self.begun.len();
            self.begun.reserve(missing.min(MAX_RESERVED_BYTES));
            self.begun.extend_from_slice(&self.chunk.split_to(missing.min(self.chunk.len())));
            if announced_bytes(&self.begun) == Some(self.begun.len()) {
                return Some(std::mem::take(&mut self.begun).freeze());
            }
        }
        None
    }
}

impl Duplex {
    /// Queues one message.
    pub fn send(&mut self, message: &impl Message) -> Result<(), Status> {
        self.send_frame(frame(message))
    }

    /// Queues one framed message.
    pub fn send_frame(&mut self, framed: Bytes) -> Result<(), Status> {
        self.outgoing.send_data(framed, false).map_err(Status::transport)
    }

    /// Returns the single response message, after the call has ended with OK.
    async fn receive_only(&mut self) -> Result<Bytes, Status> {
        let message = self.receive_raw().await?;
        let missing = || Status { code: 13, message: "the call ended without a message".into() };
        let message = message.ok_or_else(missing)?;
        self.finish().await?;
        Ok(message)
    }

    /// Tells the server that no more messages follow.
    pub fn half_close(&mut self) -> Result<(), Status> {
        self.outgoing.send_data(Bytes::new(), true).map_err(Status::transport)
    }

    /// Returns the next message, decoded, or `None` when the call has ended with OK.
    pub async fn receive<R: Message + Default>(&mut self) -> Result<Option<R>, Status> {
        match self.receive_raw().await? {
            None => Ok(None),
            Some(bytes) => R::decode(bytes).map(Some).map_err(undecodable),
        }
    }

    /// Returns the next message, or `None` when the call has ended with OK.
    pub async fn receive_raw(&mut self) -> Result<Option<Bytes>, Status> {
        poll_fn(|cx| self.poll_message(cx)).await
    }

    /// Polls for the next message. If the whole message is inside one chunk of the body, it is returned without
    /// copying.
    fn poll_message(&mut self, cx: &Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        loop {
            if let Some(mut message) = self.buffer.next_message() {
                if message.get_u8() != 0 {
                    return Poll::Ready(Err(Status {
                        code: 13,
                        message: "compressed responses are not supported".into(),
                    }));
                }
                message.advance(PREFIX_BYTES - 1);
                return Poll::Ready(Ok(Some(message)));
            }
            let Some(chunk) = ready!(self.poll_chunk(cx))? else { return Poll::Ready(Ok(None)) };
            self.buffer.chunk = chunk;
        }
    }

    /// Returns the next chunk of the body as it arrived, without regard to message boundaries, or `None` at the end.
    /// This is for callers that only count bytes. Do not mix it with the other receive methods.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, Status> {
        poll_fn(|cx| self.poll_chunk(cx)).await
    }

    fn poll_chunk(&mut self, cx: &Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        let chunk = match self.at {
            ResponsePart::Head => ready!(self.poll_head(cx)),
            ResponsePart::Body => ready!(self.poll_body(cx)),
            ResponsePart::End => Ok(None),
        };
        if !matches!(chunk, Ok(Some(_))) {
            self.at = ResponsePart::End;
        }
        Poll::Ready(chunk)
    }

    /// Reads the response headers, and then starts on the body. If the headers already contain a gRPC status (a
    /// "trailers-only" response), there is no body and that status is the result.
    fn poll_head(&mut self, cx: &Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        let head = ready!(self.incoming.poll_head(cx)).map_err(Status::transport)?;
        match Status::from_head(&head) {
            Some(status) => Poll::Ready(status.map(|()| None)),
            None if head.status() != 200 => {
                let message = format!("http status {}", head.status());
                Poll::Ready(Err(Status { code: 2, message }))
            }
            None => {
                self.at = ResponsePart::Body;
                self.poll_body(cx)
            }
        }
    }

    fn poll_body(&mut self, cx: &Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        if let Some(chunk) = ready!(self.incoming.poll_data(cx)) {
            return Poll::Ready(chunk.map(Some).map_err(Status::transport));
        }
        let trailers = self.incoming.take_trailers();
        Poll::Ready(match trailers.as_deref().and_then(Status::from_head) {
            Some(status) => status.map(|()| None),
            None => Err(Status::missing()),
        })
    }

    /// Waits for the end of the call, and discards any remaining messages.
    pub async fn finish(&mut self) -> Result<(), Status> {
        self.incoming.discard_data();
        poll_fn(|cx| self.poll_finish(cx)).await
    }

    fn poll_finish(&mut self, cx: &Context<'_>) -> Poll<Result<(), Status>> {
        while ready!(self.poll_chunk(cx))?.is_some() {}
        Poll::Ready(Ok(()))
    }
}

/// Returns the size, including the prefix, of the message at the start of `chunk`, if the prefix is complete.
fn announced_bytes(chunk: &[u8]) -> Option<usize> {
    let length = chunk.get(1..PREFIX_BYTES)?;
    Some(PREFIX_BYTES + u32::from_be_bytes(length.try_into().ok()?) as usize)
}

fn is_one_message(chunk: &[u8]) -> bool {
    chunk.first() == Some(&0) && announced_bytes(chunk) == Some(chunk.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_text_is_percent_decoded() {
        assert_eq!(percent_decode(b"a%20b%25%zz%4"), "a b%%zz%4");
    }

    #[test]
    fn endpoints_are_plain_text_with_a_port() {
        assert_eq!(address_of("http://127.0.0.1:2379/").unwrap(), "127.0.0.1:2379");
        assert_eq!(address_of("localhost:1").unwrap(), "localhost:1");
        assert!(address_of("https://127.0.0.1:2379").is_err());
        assert!(address_of("localhost").is_err());
    }

    #[test]
    fn messages_are_reassembled_from_chunks_of_any_size() {
        let frames = [&b"first"[..], b"", b"the third one", b"", b"x"].map(frame_raw);
        let body = frames.concat();
        for step in 1..=body.len() {
            let (mut buffer, mut found) = (MessageBuffer::default(), Vec::new());
            for chunk in body.chunks(step) {
                buffer.chunk = Bytes::copy_from_slice(chunk);
                found.extend(std::iter::from_fn(|| buffer.next_message()));
            }
            assert_eq!(found, frames, "in chunks of {step} bytes");
        }
    }

    #[test]
    fn a_frame_is_recognised_only_when_whole() {
        let framed = frame_raw(b"abc");
        assert!(is_one_message(&framed));
        assert!(!is_one_message(&framed[..7]));
        assert!(!is_one_message(&framed[..3]));
    }
}

//! Writes the never-ending HTTP response of an outgoing stream.
//!
//! The connection is taken from the HTTP server, so that any thread can write to it. Each batch of messages is one chunk.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimePrinter;
use proto::raftpb;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::codec::{AppendEncoder, Batch, encode_message};
use crate::identity::Identity;
use crate::net::BoxIo;
use crate::outbox::StreamKind;

/// The number of buffers that one write may cover.
const BUFFERS_PER_WRITE: usize = 32;

enum Encoder {
    Append(AppendEncoder),
    Message,
}

/// The sending end of one stream. No method blocks.
pub(crate) struct StreamWriter {
    io: BoxIo,
    /// HTTP/1.0, which a reverse proxy may use, has no chunks.
    is_chunked: bool,
    encoder: Encoder,
    /// The messages of the next chunk.
    batch: Batch,
    /// The bytes that the connection has not accepted yet.
    unsent: VecDeque<Bytes>,
}

impl StreamWriter {
    /// Begins the response to a request of the given HTTP version.
    pub(crate) fn new(io: BoxIo, version: http::Version, kind: StreamKind, identity: &Identity) -> Self {
        let is_chunked = version != http::Version::HTTP_10;
        let encoder = match kind {
            StreamKind::Append => Encoder::Append(AppendEncoder::default()),
            StreamKind::Message => Encoder::Message,
        };

        let mut head = format!(
            "{version:?} 200 OK\r\nX-Server-Version: {}\r\nX-Etcd-Cluster-Id: {}\r\n",
            identity.compat.server_version(),
            identity.cluster_id
        );
        if let Ok(date) = DateTimePrinter::new().timestamp_to_rfc9110_string(&Timestamp::now()) {
            head += &format!("Date: {date}\r\n");
        }
        head += if is_chunked { "Transfer-Encoding: chunked\r\n\r\n" } else { "\r\n" };

        Self { io, is_chunked, encoder, batch: Batch::new(), unsent: VecDeque::from([head.into()]) }
    }

    /// Adds a message to the next chunk.
    pub(crate) fn encode(&mut self, message: raftpb::Message) {
        match &mut self.encoder {
            Encoder::Append(encoder) => encoder.encode(message, &mut self.batch),
            Encoder::Message => encode_message(&message, &mut self.batch),
        }
    }

    /// Ends the current chunk, and returns the size of its messages.
    pub(crate) fn end_chunk(&mut self) -> usize {
        let len = self.batch.len();
        // An empty chunk would end the response.
        if len == 0 {
            return 0;
        }

        self.unsent.extend(self.is_chunked.then(|| format!("{len:X}\r\n").into()));
        self.unsent.extend(self.batch.take());
        self.unsent.extend(self.is_chunked.then(|| Bytes::from_static(b"\r\n")));
        len
    }

    /// Ends the response. No message may follow.
    pub(crate) fn end_response(&mut self) {
        debug_assert!(self.batch.is_empty(), "a chunk is unfinished");
        self.unsent.extend(self.is_chunked.then(|| Bytes::from_static(b"0\r\n\r\n")));
    }

    /// Returns whether the connection has yet to accept some of the ended chunks.
    pub(crate) fn is_behind(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Passes all ended chunks to the operating system.
    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            let mut buffers = [IoSlice::new(&[]); BUFFERS_PER_WRITE];
            buffers.iter_mut().zip(&self.unsent).for_each(|(buffer, bytes)| *buffer = IoSlice::new(bytes));
            let used = &buffers[..self.unsent.len().min(BUFFERS_PER_WRITE)];

            match ready!(Pin::new(&mut self.io).poll_write_vectored(cx, used))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.advance(written),
            }
        }
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn advance(&mut self, mut written: usize) {
        while let Some(sent) = self.unsent.pop_front_if(|bytes| bytes.len() <= written) {
            written -= sent.len();
        }
        if let Some(partly_sent) = self.unsent.front_mut() {
            partly_sent.advance(written);
        }
    }

    /// Completes when the peer closes the connection, or breaks the protocol by sending data.
    pub(crate) fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        Pin::new(&mut self.io).poll_read(cx, &mut ReadBuf::new(&mut [0])).map(drop)
    }

    /// Sends the remaining bytes, and closes the connection.
    pub(crate) fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_flush(cx))?;
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

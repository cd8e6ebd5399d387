//! The framing of gRPC messages: splits DATA frames into messages, and encodes responses.
//!
//! ```text
//! flag: u8 (0 plain, 1 compressed) | length: u32be | message
//! ```
//!
//! - A message that fits into one DATA frame is returned as a slice of that frame, without copying.
//! - At most one message plus one DATA frame is buffered. A message that exceeds the size limit is rejected as soon as
//!   its prefix arrives.
//! - As in etcd, requests may be compressed with gzip. Responses are never compressed.
//!
//! **Source**: the messages and the order of checks follow `rpc_util.go` in `google.golang.org/grpc`.

use std::cell::RefCell;
use std::io::Read;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::stream::{self, LocalBoxStream};
use http2::Broken;
use prost::Message;

use super::budget::{Permit, Transfer};
use super::pace::Pace;
use super::status::{Code, Status};
use super::stream::Source;

/// The size of the prefix before each message.
pub const PREFIX_LEN: usize = 5;

/// The size of the per-thread buffer in which small responses are encoded one after another. The connection copies
/// each small response out of the buffer immediately. So when the buffer is full, its memory is usually unused again
/// and can be reused without a new allocation.
const FRAMES_BYTES: usize = 16 << 10;

thread_local! {
    static FRAMES: RefCell<BytesMut> = RefCell::new(BytesMut::with_capacity(FRAMES_BYTES));
}

/// Something that can be sent as one gRPC message.
pub trait Reply {
    /// Appends the prefix and the message.
    fn write_framed(&self, buffer: &mut BytesMut);

    /// Returns the encoded message with its prefix.
    fn into_frame(self) -> Bytes
    where
        Self: Sized,
    {
        FRAMES.with_borrow_mut(|buffer| {
            self.write_framed(buffer);
            match buffer.len() > FRAMES_BYTES {
                // This message made the per-thread buffer grow beyond its normal size. Give the enlarged buffer to
                // the caller and start a new one, so that the thread does not keep the extra memory.
                true => std::mem::replace(buffer, BytesMut::with_capacity(FRAMES_BYTES)).freeze(),
                false => buffer.split().freeze(),
            }
        })
    }

    /// Returns the encoded message with its prefix, possibly in several pieces. Replies that already hold most of their
    /// encoding as bytes override this to avoid copying them.
    fn into_pieces(self) -> Pieces
    where
        Self: Sized,
    {
        Pieces::Whole(self.into_frame())
    }
}

/// The response to a unary call: either a [`Reply`], or a message that is too large to hold in memory at once.
pub trait Answer {
    /// Returns the start of the framed message, and the rest if it is generated while it is sent.
    fn begin(self) -> (Pieces, Option<Rest>);

    /// Returns the pace at which the client must read, if the response holds a part of the member's memory budget.
    fn pace(&self) -> Option<Pace> {
        None
    }
}

impl<R: Reply> Answer for R {
    fn begin(self) -> (Pieces, Option<Rest>) {
        (self.into_pieces(), None)
    }
}

/// The part of a large response that is not encoded yet and is generated while it is sent. The message's length
/// prefix, which is sent first, already counts these bytes.
///
/// Use this type only for requests without side effects, because the client is told that it may retry if generating a
/// piece fails with `Unavailable`.
pub struct Rest {
    /// The total size of all pieces.
    pub bytes: usize,
    pub pieces: LocalBoxStream<'static, Result<Bytes, Status>>,
}

/// The response to a request without side effects, with the permit for its memory if it has one. Its [`Pace`] holds the
/// permit until the response has been sent.
pub(crate) struct Reserved<A>(pub A, pub Option<Permit>);

impl<A: Answer> Answer for Reserved<A> {
    fn begin(self) -> (Pieces, Option<Rest>) {
        let (begun, rest) = self.0.begin();
        // An empty `Rest` marks the response as one that the client may request again.
        let empty = |_| Rest { bytes: 0, pieces: stream::empty().boxed_local() };
        (begun, rest.or_else(|| self.1.map(empty)))
    }

    fn pace(&self) -> Option<Pace> {
        self.1.as_ref().map(|permit| permit.pace(Transfer::Response))
    }
}

/// Returns `data` as a buffer that drops `guard` when the connection has written or discarded all of it.
pub(crate) fn guarded(data: Bytes, guard: impl Send + 'static) -> Bytes {
    struct Guarded<G> {
        data: Bytes,
        _guard: G,
    }

    impl<G> AsRef<[u8]> for Guarded<G> {
        fn as_ref(&self) -> &[u8] {
            &self.data
        }
    }

    Bytes::from_owner(Guarded { data, _guard: guard })
}

/// A framed message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pieces {
    /// The message in one buffer.
    Whole(Bytes),
    /// The message in several buffers, in order.
    Several(Vec<Bytes>),
}

impl Pieces {
    /// Returns the total size of all pieces.
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Whole(frame) => frame.len(),
            Self::Several(pieces) => pieces.iter().map(Bytes::len).sum(),
        }
    }
}

impl<M: Message> Reply for M {
    fn write_framed(&self, buffer: &mut BytesMut) {
        let len = self.encoded_len();
        buffer.reserve(PREFIX_LEN + len);
        write_prefix(buffer, len);
        self.encode_raw(buffer);
    }
}

/// Appends the prefix of an uncompressed message of `len` bytes.
///
/// # Panics
/// Panics if `len` does not fit into 32 bits. The size limit of responses is far lower.
pub fn write_prefix(buffer: &mut BytesMut, len: usize) {
    buffer.put_u8(0);
    buffer.put_u32(u32::try_from(len).expect("a reply is below 4 GiB"));
}

/// The limits for the messages of a request stream.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Accept {
    /// The maximum size of a message, both before and after decompression.
    pub max_bytes: usize,
    /// Whether the client sent `grpc-encoding: gzip`.
    pub gzip: bool,
}

/// Splits a request body into messages.
pub(crate) struct MessageReader {
    body: Source,
    accept: Accept,
    /// The unprocessed rest of the latest DATA frame.
    chunk: Bytes,
    /// An incomplete message that spans several frames, including its prefix.
    partial: BytesMut,
}

impl MessageReader {
    pub(crate) fn new(body: Source, accept: Accept) -> Self {
        Self { body, accept, chunk: Bytes::new(), partial: BytesMut::new() }
    }

    /// Returns the next message, or `None` when the client has closed its side.
    pub(crate) async fn next(&mut self) -> Option<Result<Bytes, Status>> {
        std::future::poll_fn(|cx| self.poll_next(cx)).await
    }

    pub(crate) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        loop {
            match self.cut() {
                Ok(Some((flag, message))) => return Poll::Ready(Some(self.open(flag, message))),
                Ok(None) => {}
                Err(status) => return Poll::Ready(Some(Err(status))),
            }
            match ready!(self.body.poll_data(cx)) {
                Some(Ok(data)) => self.chunk = data,
                Some(Err(broken)) => return Poll::Ready(Some(Err(transport_status(broken)))),
                None if self.partial.is_empty() => return Poll::Ready(None),
                None => {
                    self.partial.clear();
                    return Poll::Ready(Some(Err(Status::new(Code::Internal, "unexpected EOF"))));
                }
            }
        }
    }

    /// Waits for the prefix of the next message, and returns the length that it announces. Returns `None` if there is
    /// no valid prefix; [`MessageReader::next`] then reports why.
    pub(crate) async fn announced(&mut self) -> Option<usize> {
        loop {
            if self.partial.is_empty() && self.chunk.len() >= PREFIX_LEN {
                return self.message_len(&self.chunk).ok()?;
            }
            self.fill_partial(PREFIX_LEN.max(self.partial.len()));
            if self.partial.len() >= PREFIX_LEN {
                return self.message_len(&self.partial).ok()?;
            }
            self.chunk = std::future::poll_fn(|cx| self.body.poll_data(cx)).await?.ok()?;
        }
    }

    /// Returns the most that the announced message of `len` bytes can take once it is decompressed.
    pub(super) fn max_plain_len(&self, len: usize) -> usize {
        let flag = self.partial.first().or(self.chunk.first());
        if self.accept.gzip && flag == Some(&1) { self.accept.max_bytes } else { len }
    }

    /// Prepares to receive the announced message of `len` bytes at full speed, and without growing its buffer.
    pub(super) fn expect(&mut self, len: usize) {
        let missing = (PREFIX_LEN + len).saturating_sub(self.partial.len() + self.chunk.len());
        if missing > 0 {
            self.partial.reserve(PREFIX_LEN + len - self.partial.len());
            self.body.widen_window(missing);
        }
    }

    /// Returns the required pace, if the sender is an in-process call that holds a permit until this message has been
    /// read.
    pub(super) fn take_pace(&self) -> Option<Pace> {
        if let Source::Inner(queue) = &self.body { queue.take_pace() } else { None }
    }

    /// Returns how much of an incomplete message has been received.
    pub(super) fn partial_len(&self) -> usize {
        self.partial.len()
    }

    pub(super) fn is_inner(&self) -> bool {
        self.body.is_inner()
    }

    /// Removes the prefix of the announced message, so that its content can be read with [`MessageReader::next_piece`].
    pub(super) fn skip_prefix(&mut self) {
        self.fill_partial(PREFIX_LEN);
        self.partial.clear();
    }

    /// Returns at most `most` of the next bytes, regardless of where messages end, or `None` if no more will arrive.
    pub(super) async fn next_piece(&mut self, most: usize) -> Option<Bytes> {
        while self.chunk.is_empty() {
            self.chunk = std::future::poll_fn(|cx| self.body.poll_data(cx)).await?.ok()?;
        }
        Some(self.chunk.split_to(most.min(self.chunk.len())))
    }

    /// Removes and returns one complete message with its compression flag. If no message is complete yet, moves the
    /// bytes in `chunk` to `partial` and returns `None`.
    fn cut(&mut self) -> Result<Option<(u8, Bytes)>, Status> {
        if self.partial.is_empty() {
            if let Some(len) = self.message_len(&self.chunk)?
                && self.chunk.len() >= PREFIX_LEN + len
            {
                let flag = self.chunk[0];
                let mut message = self.chunk.split_to(PREFIX_LEN + len);
                message.advance(PREFIX_LEN);
                return Ok(Some((flag, message)));
            }
            self.partial.extend_from_slice(&self.chunk);
            self.chunk = Bytes::new();
            return Ok(None);
        }
        if self.partial.len() < PREFIX_LEN {
            self.fill_partial(PREFIX_LEN);
        }
        let Some(len) = self.message_len(&self.partial)? else { return Ok(None) };
        if self.body.is_inner() {
            // This message comes from an in-process call, so its length prefix cannot be forged. Allocate the whole
            // message at once instead of growing the buffer as data arrives.
            self.partial.reserve(PREFIX_LEN + len - self.partial.len());
        }
        self.fill_partial(PREFIX_LEN + len);
        if self.partial.len() < PREFIX_LEN + len {
            return Ok(None);
        }
        let flag = self.partial[0];
        let mut message = std::mem::take(&mut self.partial).freeze();
        message.advance(PREFIX_LEN);
        Ok(Some((flag, message)))
    }

    fn fill_partial(&mut self, target: usize) {
        let missing = target - self.partial.len();
        let part = self.chunk.split_to(missing.min(self.chunk.len()));
        self.partial.extend_from_slice(&part);
    }

    /// Returns the length of the message at the start of `bytes`, or `None` if its prefix is incomplete.
    fn message_len(&self, bytes: &[u8]) -> Result<Option<usize>, Status> {
        let Some(prefix) = bytes.get(1..PREFIX_LEN) else { return Ok(None) };
        let len = u32::from_be_bytes(prefix.try_into().expect("the slice has four bytes")) as usize;
        if len > self.accept.max_bytes {
            let text =
                format!("grpc: received message larger than max ({len} vs. {})", self.accept.max_bytes);
            return Err(Status::new(Code::ResourceExhausted, text));
        }
        Ok(Some(len))
    }

    fn open(&self, flag: u8, message: Bytes) -> Result<Bytes, Status> {
        match flag {
            0 => Ok(message),
            1 if self.accept.gzip => gunzip(&message, self.accept.max_bytes),
            1 => {
                Err(Status::new(Code::Internal, "grpc: compressed flag set with identity or empty encoding"))
            }
            other => {
                Err(Status::new(Code::Internal, format!("grpc: received unexpected payload format {other}")))
            }
        }
    }
}

/// Decompresses a message. Stops one byte after the limit, which defends against decompression bombs.
fn gunzip(compressed: &[u8], max_bytes: usize) -> Result<Bytes, Status> {
    let mut plain = Vec::new();
    flate2::read::MultiGzDecoder::new(compressed)
        .take(max_bytes as u64 + 1)
        .read_to_end(&mut plain)
        .map_err(|error| {
            Status::new(Code::Internal, format!("grpc: failed to read decompressed data: {error}"))
        })?;
    if plain.len() > max_bytes {
        return Err(Status::new(
            Code::ResourceExhausted,
            format!("grpc: received message after decompression larger than max {max_bytes}"),
        ));
    }
    Ok(plain.into())
}

/// Decodes a request.
pub(crate) fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(unmarshalling_failed)
}

/// Returns the status for a request that is not a valid protobuf message.
pub(crate) fn unmarshalling_failed(error: impl std::fmt::Display) -> Status {
    Status::new(Code::Internal, format!("grpc: error unmarshalling request: {error}"))
}

/// Converts a stream error to the status that the handler sees. A reset by the client always means cancellation,
/// whatever its HTTP/2 error code, because proxies use NO_ERROR and other codes for harmless resets. Only a reset by
/// this server is an internal error.
pub(crate) fn transport_status(broken: Broken) -> Status {
    match broken {
        Broken::ByPeer(_) | Broken::Lost | Broken::GoAway(_) => Status::canceled(),
        Broken::ByUs(_) => Status::new(Code::Internal, format!("stream terminated: {broken}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn replies_carry_their_length() {
        let reply = proto::etcdserverpb::HashResponse { header: None, hash: 7 };
        assert_eq!(&reply.into_frame()[..], b"\0\0\0\0\x02\x10\x07");
    }

    #[test]
    fn resets_by_the_client_mean_cancellation() {
        use http2::Reason;
        let by_peer = [Reason::CANCEL, Reason::NO_ERROR, Reason::REFUSED_STREAM].map(Broken::ByPeer);
        let gone = [Broken::Lost, Broken::GoAway(Reason::NO_ERROR), Broken::GoAway(Reason::INTERNAL_ERROR)];
        for broken in by_peer.into_iter().chain(gone) {
            assert_eq!(transport_status(broken).code, Code::Canceled, "{broken}");
        }
        assert_eq!(transport_status(Broken::ByUs(Reason::PROTOCOL_ERROR)).code, Code::Internal);
    }

    #[test]
    fn gzip_opens_and_is_bounded() {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(&[b'x'; 1000]).unwrap();
        let compressed = encoder.finish().unwrap();
        assert_eq!(gunzip(&compressed, 1000).unwrap().len(), 1000);
        assert_eq!(gunzip(&compressed, 999).unwrap_err().code, Code::ResourceExhausted);
        assert_eq!(gunzip(b"no gzip", 10).unwrap_err().code, Code::Internal);
        assert_eq!(gunzip(&compressed[..20], 1000).unwrap_err().code, Code::Internal);
    }
}

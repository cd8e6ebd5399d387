//! In-process calls, which the JSON gateway uses.
//!
//! An in-process call passes through the same dispatcher, checks and metrics as any other call. The only difference is
//! that its messages travel through thread-local queues instead of an HTTP/2 stream.
//!
//! ```text
//! InnerCall --requests--> Source (read by the handler)
//!           <--responses-- Sink  (written by the handler, with the final status)
//! ```
//!
//! - Each queue holds at most [`QUEUE_BYTES`](super::queue::QUEUE_BYTES) plus one piece.
//! - Dropping an [`InnerCall`] cancels the call, like a client that resets its stream.

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;

use bytes::{Bytes, BytesMut};
use http2::Broken;

use super::message::{Accept, MessageReader, PREFIX_LEN, write_prefix};
use super::queue::{QueueWriter, queue};
use super::status::Status;
use super::stream::{Outcome, Sink, Source};

/// The client side of an in-process call.
pub struct InnerCall {
    requests: Option<QueueWriter>,
    responses: MessageReader,
    outcome: Outcome,
    /// Set this while waiting for memory instead of reading responses.
    pub(crate) lacks_memory: Rc<Cell<bool>>,
}

/// The request stream of an [`InnerCall`], which can be moved to a separate task.
pub struct InnerRequests(QueueWriter);

impl InnerCall {
    /// Creates a call. Returns the handler's source and sink, and the client side.
    pub(crate) fn open() -> (Source, Sink, Self) {
        let (request_writer, request_reader) = queue();
        let (response_writer, response_reader) = queue();
        let outcome = Outcome::default();
        let accept = Accept { max_bytes: usize::MAX, gzip: false };
        let responses = MessageReader::new(Source::Inner(response_reader), accept);
        let call = Self {
            requests: Some(request_writer),
            responses,
            outcome: outcome.clone(),
            lacks_memory: response_writer.reader_lacks_memory(),
        };
        (Source::Inner(request_reader), Sink::Inner(response_writer, outcome), call)
    }

    /// Takes the request stream. Returns `None` if the stream has already been taken.
    pub fn requests(&mut self) -> Option<InnerRequests> {
        self.requests.take().map(InnerRequests)
    }

    /// Returns the next response, or `None` when the call has ended. [`InnerCall::outcome`] then has the result.
    pub async fn next(&mut self) -> Option<Bytes> {
        // Treat a read error as the end of the responses. The server framed these messages itself, so they cannot be
        // malformed, and the only possible error is that the handler has ended.
        self.responses.next().await?.ok()
    }

    /// Returns the size of the next response as soon as it is known, or `None` when the call has ended.
    pub(crate) async fn next_len(&mut self) -> Option<usize> {
        self.responses.announced().await
    }

    /// Returns a reader for the pieces of the last response, whose size [`InnerCall::next_len`] has returned.
    pub(crate) fn into_pieces(mut self) -> InnerPieces {
        self.responses.skip_prefix();
        InnerPieces(self.responses)
    }

    /// Takes the result of a call that has ended.
    pub fn outcome(&self) -> Result<(), Status> {
        self.outcome.borrow_mut().take().unwrap_or_else(|| Err(Status::canceled()))
    }
}

/// The pieces of a response that is too large to collect. Dropping this value cancels the call.
pub(crate) struct InnerPieces(MessageReader);

impl InnerPieces {
    /// Returns the pace that the client must keep, if the call holds a permit.
    pub(crate) fn take_pace(&self) -> Option<super::Pace> {
        self.0.take_pace()
    }

    /// Returns at most `most` further bytes, or `None` when the call has ended.
    pub(crate) async fn next(&mut self, most: usize) -> Option<Bytes> {
        self.0.next_piece(most).await
    }
}

impl InnerRequests {
    /// Sends a request. Fails if the handler has stopped reading.
    pub async fn send(&mut self, message: &[u8]) -> Result<(), Broken> {
        let mut frame = BytesMut::with_capacity(PREFIX_LEN + message.len());
        write_prefix(&mut frame, message.len());
        frame.extend_from_slice(message);
        poll_fn(|cx| self.0.poll_room(cx)).await?;
        self.0.push(frame.freeze())
    }

    /// Ends the request stream normally. If it is dropped instead, the handler sees a canceled call.
    pub fn close(self) {
        self.0.close();
    }
}

/// Test support: in-process calls with a mock handler.
#[cfg(test)]
pub(crate) mod loopback {
    use super::*;
    use crate::grpc::message::Reply;

    /// Returns a call whose handler responds to every request with `answer`.
    pub(crate) fn answered_with(answer: &impl Reply) -> InnerCall {
        let (source, mut sink, call) = InnerCall::open();
        let mut frame = BytesMut::new();
        answer.write_framed(&mut frame);
        let frame = frame.freeze();
        tokio::task::spawn_local(async move {
            let mut requests = MessageReader::new(source, Accept { max_bytes: usize::MAX, gzip: false });
            while let Some(Ok(_)) = requests.next().await {
                let room = poll_fn(|cx| sink.poll_room(cx)).await;
                if room.is_err() || sink.send_data(frame.clone()).is_err() {
                    return;
                }
            }
        });
        call
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use super::*;
    use crate::grpc::queue::QUEUE_BYTES;
    use crate::grpc::stream::Heads;

    #[tokio::test]
    async fn messages_go_both_ways() {
        let (source, mut sink, mut call) = InnerCall::open();
        let mut requests = call.requests().unwrap();
        requests.send(b"ask").await.unwrap();
        requests.close();
        let mut reader = MessageReader::new(source, Accept { max_bytes: 3, gzip: false });
        assert_eq!(reader.next().await.unwrap().unwrap(), "ask");
        assert!(reader.next().await.is_none());
        let heads = Heads::new();
        sink.send_head(&heads).unwrap();
        sink.send_data(Bytes::from_static(b"\0\0\0\0\x02o")).unwrap();
        sink.send_data(Bytes::from_static(b"k")).unwrap();
        sink.finish(&heads, Ok(()));
        assert_eq!(call.next().await.unwrap(), "ok");
        assert_eq!(call.next().await, None);
        assert_eq!(call.outcome(), Ok(()));
    }

    #[tokio::test]
    async fn a_full_queue_waits_for_its_reader() {
        let (_source, mut sink, mut call) = InnerCall::open();
        let mut message = vec![0; QUEUE_BYTES];
        message[1..5].copy_from_slice(&(QUEUE_BYTES as u32 - 5).to_be_bytes());
        sink.send_data(message.into()).unwrap();
        let full = poll_fn(|cx| Poll::Ready(sink.poll_room(cx).is_pending())).await;
        assert!(full);
        assert_eq!(call.next().await.unwrap().len(), QUEUE_BYTES - 5);
        assert_eq!(poll_fn(|cx| sink.poll_room(cx)).await, Ok(QUEUE_BYTES));
    }

    #[tokio::test]
    async fn dropping_either_side_cancels_the_call() {
        let (source, mut sink, call) = InnerCall::open();
        drop(call);
        poll_fn(|cx| sink.poll_gone(cx)).await;
        assert!(sink.send_data(Bytes::new()).is_err());
        let mut reader = MessageReader::new(source, Accept { max_bytes: 3, gzip: false });
        assert!(reader.next().await.unwrap().is_err(), "a dropped call must look canceled, not finished");
        let (_source, sink, mut call) = InnerCall::open();
        drop(sink);
        assert_eq!(call.next().await, None);
        assert_eq!(call.outcome(), Err(Status::canceled()));
    }
}

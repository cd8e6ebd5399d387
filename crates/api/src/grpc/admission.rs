//! Reads the request of a unary call within the member's [`Budget`].
//!
//! The prefix of a gRPC message announces its size, so a large request waits for its permit before the rest of it is
//! read. Its flow-control window is then widened, so that the client sends the rest without further round trips.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;

use super::budget::{Budget, Permit, SMALL_REQUEST_BYTES, Transfer};
use super::message::MessageReader;
use super::status::Status;

/// Like [`MessageReader::next`] for the first message. Stores the permit, if the message needs one, in `permit`.
pub(super) async fn read(
    reader: &mut MessageReader,
    budget: &Arc<Budget>,
    permit: &mut Option<Permit>,
) -> Option<Result<Bytes, Status>> {
    let announced = reader.announced().await.unwrap_or(0);
    let message = match announced > SMALL_REQUEST_BYTES {
        // The box keeps the futures of small calls small.
        true => Box::pin(read_large(reader, announced, budget, permit)).await,
        false => reader.next().await,
    };
    // The size of a compressed message is known only now.
    let len = message.as_ref()?.as_ref().map_or(0, Bytes::len);
    match permit {
        Some(permit) => permit.resize(len),
        None if len > SMALL_REQUEST_BYTES => match budget.admit_received(len) {
            Ok(admitted) => *permit = Some(admitted),
            Err(status) => return Some(Err(status)),
        },
        None => {}
    }
    message
}

async fn read_large(
    reader: &mut MessageReader,
    len: usize,
    budget: &Arc<Budget>,
    permit: &mut Option<Permit>,
) -> Option<Result<Bytes, Status>> {
    let mut pace = match budget.admit_request(reader.max_plain_len(len)).await {
        Ok(admitted) => permit.insert(admitted).pace(Transfer::Request),
        Err(status) => return Some(Err(status)),
    };
    reader.expect(len);
    loop {
        let before = reader.partial_len();
        let progress = poll_fn(|cx| match reader.poll_next(cx) {
            Poll::Ready(message) => Poll::Ready(Some(message)),
            Poll::Pending if reader.partial_len() > before => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        });
        match pace.wait(progress).await {
            Ok(Some(message)) => return message,
            Ok(None) => pace.advance(reader.partial_len() - before),
            Err(status) => return Some(Err(status)),
        }
    }
}

//! Keeps the request and the response of a unary call within the member's [`Budget`].
//!
//! The prefix of a gRPC message announces its size, so a large request waits for its permit before the rest of it is
//! read. Its flow-control window is then widened, so that the client sends the rest without further round trips.
//!
//! A message that is already in memory cannot wait: a small compressed request that expands, or a response that was
//! built without a permit. It fails while one and a half times the budget is in use.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;

use super::bounds::{Bounds, Hold, Kind};
use super::budget::{Budget, Permit, REQUEST_COPIES, SMALL_REQUEST_BYTES, SMALL_RESPONSE_BYTES, Transfer};
use super::message::{MessageReader, Pieces, guarded};
use super::pace::Pace;
use super::shared::Shared;
use super::status::{Code, Status};

/// A connection may have this many unread responses of medium size, whatever other connections hold.
const FREE_UNREAD_RESPONSES: usize = 8;

/// A decoded request may take the memory limit divided by this.
const DECODED_DIVISOR: usize = 3;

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
        Some(permit) => permit.resize_request(len),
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

/// Replaces the permit of a request of `len` bytes by one that also covers its decoded form.
pub(super) async fn admit_decoded(
    shared: &Shared,
    len: usize,
    decoded_bytes: usize,
    permit: &mut Option<Permit>,
) -> Result<(), Status> {
    let Some(budget) = &shared.budget else { return Ok(()) };

    // The budget admits one message of any size, so it cannot protect the limit from this one.
    let exceeds_limit = |bounds: &Arc<Bounds>| decoded_bytes > bounds.limit_bytes() / DECODED_DIVISOR;
    if !budget.is_soft() && shared.bounds.as_ref().is_some_and(exceeds_limit) {
        return Err(budget.refuse(Code::InvalidArgument, "etcdserver: request is too large"));
    }

    *permit = Some(budget.take(Transfer::Decoded, len * REQUEST_COPIES + decoded_bytes).await);
    Ok(())
}

/// Charges a response that was built without a permit. Returns the pace at which the client must read a large one.
pub(super) fn charge_response(shared: &Shared, pieces: &mut Pieces) -> Result<Option<Pace>, Status> {
    let Some(budget) = &shared.budget else { return Ok(None) };
    let bytes = pieces.len();
    if bytes <= SMALL_REQUEST_BYTES {
        return Ok(None);
    }
    if bytes > SMALL_RESPONSE_BYTES {
        return Ok(Some(budget.admit_response(bytes)?.pace(Transfer::Response)));
    }

    // This response fits into the stream's send buffer, so no task will see how long it stays there.
    let bounds = shared.bounds.as_ref().filter(|_| Arc::strong_count(&shared.unread) > FREE_UNREAD_RESPONSES);
    let hold = Hold::new(bounds, Kind::UnreadResponse, bytes).map_err(|_| budget.refuse_response())?;
    let largest = match pieces {
        Pieces::Whole(frame) => Some(frame),
        Pieces::Several(pieces) => pieces.iter_mut().max_by_key(|piece| piece.len()),
    };
    if let Some(piece) = largest {
        *piece = guarded(std::mem::take(piece), (hold, shared.unread.clone()));
    }
    Ok(None)
}

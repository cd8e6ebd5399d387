//! Sends a large unary response as JSON while the handler is still producing it.
//!
//! A task converts one piece per [`turn`], and waits until the connection has taken it. A slow client therefore slows
//! the handler down, as it does over gRPC. If the call fails after the status has been sent, the response is aborted.
//! So is the response to a read whose client stalls while other reads wait for memory.

use std::convert::Infallible;

use bytes::Bytes;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use json_api::streaming::Streaming;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

use super::turn;
use crate::grpc::{Caller, HttpBody, InnerPieces, Pace};

/// The most that is converted in one turn. Its JSON usually fits into one kernel packet.
const PIECE_BYTES: usize = 32 << 10;

/// Returns the body with the JSON for `pieces`.
pub(super) fn body(pieces: InnerPieces, streaming: Streaming, caller: Caller) -> HttpBody {
    let (sender, receiver) = mpsc::channel(1);
    let pace = pieces.take_pace();
    tokio::task::spawn_local(async move {
        // If the body was dropped, the client has gone and there is nothing to abort.
        if convert(pieces, streaming, pace, &sender).await.is_none() && !sender.is_closed() {
            caller.abort();
        }
    });
    let frames = ReceiverStream::new(receiver).map(|json| Ok::<_, Infallible>(Frame::data(json)));
    StreamBody::new(frames).boxed_unsync()
}

/// Returns `None` if the response is incomplete.
async fn convert(
    mut pieces: InnerPieces,
    mut streaming: Streaming,
    mut pace: Option<Pace>,
    sender: &mpsc::Sender<Bytes>,
) -> Option<()> {
    while !streaming.is_complete() {
        let slot = match &mut pace {
            Some(pace) => pace.wait(sender.reserve()).await.ok()?.ok()?,
            None => sender.reserve().await.ok()?,
        };
        let piece = pieces.next(PIECE_BYTES).await?;
        if let Some(pace) = &mut pace {
            pace.advance(piece.len());
        }
        turn::wait().await;
        let mut json = Vec::new();
        streaming.push(&piece, &mut json).ok()?;
        if !json.is_empty() {
            slot.send(json.into());
        }
    }
    Some(())
}

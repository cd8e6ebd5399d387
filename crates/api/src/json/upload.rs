//! Reads the body of a JSON request, taking turns with other calls, and within the member's budget if it has one.
//!
//! A large body waits for its permit before it is read. Without a `Content-Length`, it is assumed to have the maximum
//! size of a request as soon as it outgrows [`FIRST_GUESS_BYTES`].

use std::sync::Arc;

use bytes::Bytes;
use http::HeaderMap;
use http::header::CONTENT_LENGTH;
use http_body_util::BodyExt;

use super::{max_json_bytes, turn};
use crate::grpc::{
    Budget, Caller, Code, Hold, Pace, Permit, RequestBody, SMALL_REQUEST_BYTES, Status, Transfer,
};

const FIRST_GUESS_BYTES: usize = 64 << 10;

/// A request body that is being read.
pub(super) struct Upload {
    body: RequestBody,
    received: usize,
    /// The size that the client has announced, or else the size to assume for a large body.
    expected: usize,
    is_announced: bool,
    /// The size up to which the body needs no further permit.
    covered: usize,
    budget: Option<Arc<Budget>>,
    admitted: Option<(Permit, Pace)>,
    /// Counts what a stream has sent.
    buffer: Option<Hold>,
}

impl Upload {
    /// Prepares to read the body of a method that takes one message.
    pub(super) fn single(headers: &HeaderMap, body: RequestBody, caller: &Caller) -> Self {
        let announced = headers.get(CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok());
        let most = caller.max_receive_bytes();
        Self {
            expected: announced.unwrap_or(most).min(max_json_bytes(most)),
            is_announced: announced.is_some(),
            budget: caller.budget().cloned(),
            body,
            received: 0,
            covered: SMALL_REQUEST_BYTES,
            admitted: None,
            buffer: None,
        }
    }

    /// Prepares to read a stream of messages, such as lease renewals, which never waits for a permit.
    pub(super) fn stream(body: RequestBody, caller: &Caller) -> Self {
        Self {
            body,
            received: 0,
            covered: SMALL_REQUEST_BYTES,
            expected: 0,
            is_announced: false,
            budget: None,
            admitted: None,
            buffer: Some(caller.stream_buffer()),
        }
    }

    /// Returns the next piece, or `None` at the end of the body. A failure to read gets the status code `wrong`.
    pub(super) async fn next(&mut self, wrong: Code) -> Result<Option<Bytes>, Status> {
        let known_bytes = if self.is_announced { self.expected } else { self.received };
        if let Some(budget) = self.budget.as_ref().filter(|_| known_bytes.min(self.expected) > self.covered) {
            let is_guess = !self.is_announced && known_bytes <= FIRST_GUESS_BYTES;
            self.covered = if is_guess { FIRST_GUESS_BYTES } else { self.expected };
            self.admitted = None;

            let permit = budget.admit_request(self.covered).await?;
            let pace = permit.pace(Transfer::Request);
            self.admitted = Some((permit, pace));
            self.body.widen_window(self.covered);
        }
        let frame = match &mut self.admitted {
            Some((_, pace)) => pace.wait(self.body.frame()).await?,
            None => self.body.frame().await,
        };
        let Some(frame) = frame else { return Ok(None) };
        let piece =
            frame.map_err(|error| Status::new(wrong, error.to_string()))?.into_data().unwrap_or_default();
        self.received += piece.len();
        if let Some(buffer) = &mut self.buffer {
            buffer.resize_buffer(self.received)?;
        }
        if let Some((_, pace)) = &mut self.admitted {
            pace.advance(piece.len());
        }
        if self.received > turn::FREE_BYTES {
            turn::wait().await;
        }
        Ok(Some(piece))
    }

    /// Returns the body, and the permit if it needed one.
    pub(super) fn into_parts(self) -> (RequestBody, Option<Permit>) {
        (self.body, self.admitted.map(|(permit, _)| permit))
    }
}

//! Detects a request whose bytes have stopped moving.

use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use object_store::client::{HttpError, HttpRequestBody};
use tokio::sync::watch;
use tokio::time::Instant;

pub(super) const PIECE_BYTES: usize = 64 << 10;

/// A request body that is passed on in small pieces. The connection takes the next one only when it has sent earlier ones.
pub(super) struct TrackedBody {
    body: HttpRequestBody,
    frame: Bytes,
    remaining: usize,
    moved_at: watch::Sender<Instant>,
}

/// The time at which a [`TrackedBody`] last moved.
pub(super) struct Movement(watch::Receiver<Instant>);

impl TrackedBody {
    pub fn new(body: HttpRequestBody) -> Self {
        Self {
            remaining: body.content_length(),
            body,
            frame: Bytes::new(),
            moved_at: watch::Sender::new(Instant::now()),
        }
    }

    pub fn movement(&self) -> Movement {
        Movement(self.moved_at.subscribe())
    }
}

impl Movement {
    pub fn idle_time(&self) -> Duration {
        self.0.borrow().elapsed()
    }

    /// Waits for `response`. Returns `None` once the body has not moved for `timeout`.
    pub async fn unless_stalled<T>(&self, timeout: Duration, response: impl Future<Output = T>) -> Option<T> {
        let mut response = pin!(response);
        while self.idle_time() < timeout {
            if let Ok(response) =
                tokio::time::timeout(timeout.saturating_sub(self.idle_time()), &mut response).await
            {
                return Some(response);
            }
        }
        None
    }
}

impl Body for TrackedBody {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        while self.frame.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => self.frame = frame.into_data().unwrap_or_default(),
                end => return Poll::Ready(end),
            }
        }

        let len = self.frame.len().min(PIECE_BYTES);
        self.remaining -= len;
        self.moved_at.send_replace(Instant::now());
        Poll::Ready(Some(Ok(Frame::data(self.frame.split_to(len)))))
    }

    fn is_end_stream(&self) -> bool {
        self.frame.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.remaining as u64)
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_stall_ends_an_upload() {
        // The connection takes a piece every 10 seconds, and the server never answers.
        for (pieces, seconds) in [(0, 20), (3, 50), (128, 1300)] {
            let mut body = TrackedBody::new(vec![0; 128 * PIECE_BYTES].into());
            let movement = body.movement();
            let start = Instant::now();
            let send = async {
                for _ in 0..pieces {
                    tokio::time::sleep(Duration::from_secs(10)).await;
                    body.frame().await.unwrap().unwrap();
                }
                std::future::pending::<()>().await;
            };

            assert_eq!(movement.unless_stalled(Duration::from_secs(20), send).await, None);
            assert_eq!(start.elapsed().as_secs(), seconds);
        }
    }
}

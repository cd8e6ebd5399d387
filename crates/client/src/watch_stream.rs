//! A watch as a [`Stream`] that reports its cancellation as an error.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use proto::etcdserverpb as pb;
use tokio_stream::{Stream, StreamExt as _};

use crate::client::Client;
use crate::error::Error;
use crate::request_options::WatchOptions;
use crate::watch::{PATH, Policy, Watch};

/// The reason why a [`WatchStream`] could not be created, or has ended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WatchError {
    /// Events were compacted before they were delivered. Read the keys again, and watch from the revision after that read.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted {
        /// The oldest revision that is still available.
        revision: i64,
    },
    /// The server refused or canceled the watch, for example because the user may not read the keys.
    #[error("the server canceled the watch: {reason}")]
    Canceled {
        /// The server's explanation, which may be empty.
        reason: String,
    },
    /// The call failed, and reconnecting would not help.
    #[error(transparent)]
    Call(#[from] Error),
}

/// The responses of a watch. It resumes after a connection failure, without losing or repeating events.
///
/// An error is the last item of the stream. Dropping the stream cancels the watch.
///
/// A slow consumer delays no other watch. At 4 MiB of unread responses, the client cancels the watch on the server, and
/// resumes it without a gap once they have been read. It fails with [`WatchError::Compacted`] if that is too late.
#[derive(Debug)]
#[must_use = "dropping the stream cancels the watch"]
#[non_exhaustive]
pub struct WatchStream {
    watch: Watch,
}

impl WatchStream {
    pub(crate) async fn create(
        client: &Client,
        key: Bytes,
        options: WatchOptions,
    ) -> Result<Self, WatchError> {
        let policy = Policy {
            reports_creation: true,
            pauses: true,
            fails_over: !options.requires_leader,
            requests_progress: true,
            checks_history: false,
        };
        let mut watch = client.shared_watcher(true).start(options.into_request(key), policy);

        let created = async { watch.next().await.unwrap_or(Err(Error::Canceled)) };
        fail_if_canceled(client.within_deadline(PATH, created).await?)?;
        Ok(watch.into())
    }

    /// Waits for the next response, without the need for a `StreamExt` trait. Returns `None` once the stream has ended.
    /// Dropping the future loses no response.
    pub async fn message(&mut self) -> Result<Option<pb::WatchResponse>, WatchError> {
        self.next().await.transpose()
    }
}

#[doc(hidden)]
impl From<Watch> for WatchStream {
    fn from(watch: Watch) -> Self {
        Self { watch }
    }
}

impl Stream for WatchStream {
    type Item = Result<pb::WatchResponse, WatchError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = std::task::ready!(self.watch.poll_response(context));
        Poll::Ready(next.map(|response| fail_if_canceled(response?)))
    }
}

fn fail_if_canceled(response: pb::WatchResponse) -> Result<pb::WatchResponse, WatchError> {
    if response.compact_revision != 0 {
        return Err(WatchError::Compacted { revision: response.compact_revision });
    }
    if response.canceled {
        return Err(WatchError::Canceled { reason: response.cancel_reason });
    }
    Ok(response)
}

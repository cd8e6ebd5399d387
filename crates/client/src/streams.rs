//! What the background tasks of leases and watches have in common: how they open a stream, and who shares one.

use std::pin::{Pin, pin};
use std::sync::Arc;

use prost::Message;
use tokio::sync::mpsc::{self, UnboundedSender};
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Streaming;

use crate::client::Client;
use crate::connection::health::REPLACE_AFTER;
use crate::error::Error;
use crate::weak_map::WeakMap;

/// The handles of a client's shared streams of one kind. A stream closes when its last user drops the handle.
pub(crate) struct SharedStreams<T>(WeakMap<Metadata, T>);

/// What is fixed when a stream opens, and so must be equal for all its users.
#[derive(PartialEq, Eq, Hash)]
struct Metadata {
    token: Option<Arc<str>>,
    requires_leader: bool,
}

impl<T> SharedStreams<T> {
    pub fn new() -> Self {
        Self(WeakMap::new())
    }

    pub fn get_or_start(&self, client: &Client, requires_leader: bool, start: fn(Client) -> T) -> Arc<T> {
        let metadata = Metadata { token: client.token.clone(), requires_leader };
        self.0.get_or_insert(metadata, || start(client.for_background(requires_leader)))
    }
}

type Opening<A> = Pin<Box<dyn Future<Output = Result<Streaming<A>, Error>> + Send>>;

/// The receiving half of a bidirectional stream.
pub(crate) enum Responses<A> {
    Opening(Opening<A>),
    Open(Box<Streaming<A>>),
}

impl<A> Responses<A> {
    /// Waits for the next response. It is cancel-safe, and must not be called again after an error.
    pub async fn next(&mut self) -> Result<A, Error> {
        loop {
            match self {
                Self::Opening(opening) => *self = Self::Open(Box::new(opening.await?)),
                Self::Open(stream) => return stream.message().await?.ok_or_else(Error::stream_ended),
            }
        }
    }
}

/// Returns both halves of a stream, which opens while the responses are awaited. Requests can be queued at once.
///
/// Responses have no size limit, because one large response would otherwise end the stream for all its users.
pub(crate) fn open<Q, A>(client: Client, path: &'static str) -> (UnboundedSender<Q>, Responses<A>)
where
    Q: Message + 'static,
    A: Message + Default + 'static,
{
    let (requests, queue) = mpsc::unbounded_channel();
    let queue = UnboundedReceiverStream::new(queue);
    let opening = async move {
        let connection = client.connection().await;
        let health = connection.health.clone();
        let started = Instant::now();
        let mut opening = pin!(client.open_stream_on(connection, queue, path, usize::MAX));

        // The first request is always queued, so silence means that the member hangs or waits for a leader.
        if let Ok(opened) = timeout(REPLACE_AFTER, &mut opening).await {
            return opened;
        }
        health.note_failure(started);
        opening.await
    };
    (requests, Responses::Opening(Box::pin(opening)))
}

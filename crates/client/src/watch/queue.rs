//! The responses of one watch that its consumer has not read yet.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use prost::Message as _;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};

use super::WatchResult;

/// A watch on a shared stream is paused once its unread responses take this much memory.
pub(super) const MAX_UNREAD_BYTES: usize = 4 << 20;

pub(super) enum Item {
    Response(WatchResult),
    /// Nothing follows until the consumer asks for the watch to be resumed.
    Paused,
}

struct Entry {
    item: Item,
    bytes: usize,
}

pub(super) fn channel() -> (Sender, Receiver) {
    let (sender, receiver) = mpsc::unbounded_channel();
    let unread_bytes = Arc::<AtomicUsize>::default();
    (
        Sender { entries: sender, unread_bytes: unread_bytes.clone() },
        Receiver { entries: receiver, unread_bytes },
    )
}

pub(super) struct Sender {
    entries: UnboundedSender<Entry>,
    unread_bytes: Arc<AtomicUsize>,
}

impl Sender {
    pub fn send(&self, result: WatchResult) {
        let content_bytes =
            result.as_ref().map_or(0, |response| response.encoded_len() + size_of_val(&response.events[..]));
        let bytes = size_of::<Entry>() + content_bytes;

        self.unread_bytes.fetch_add(bytes, Ordering::Relaxed);
        // If the consumer is gone, its request to cancel the watch follows.
        let _ = self.entries.send(Entry { item: Item::Response(result), bytes });
    }

    pub fn pause(&self) {
        let _ = self.entries.send(Entry { item: Item::Paused, bytes: 0 });
    }

    pub fn is_full(&self) -> bool {
        self.unread_bytes.load(Ordering::Relaxed) >= MAX_UNREAD_BYTES
    }
}

pub(super) struct Receiver {
    entries: UnboundedReceiver<Entry>,
    unread_bytes: Arc<AtomicUsize>,
}

impl Receiver {
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Item>> {
        let Some(entry) = ready!(self.entries.poll_recv(context)) else { return Poll::Ready(None) };
        self.unread_bytes.fetch_sub(entry.bytes, Ordering::Relaxed);
        Poll::Ready(Some(entry.item))
    }
}

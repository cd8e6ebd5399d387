//! Bounds what clients can make a member keep for as long as they like.
//!
//! Waiting does not free any of this, so it is not part of the [`Budget`](super::Budget). Each [`Kind`] may take a quarter of
//! the memory limit, and a client that leaks one kind does not keep the others from being served.
//!
//! A refusal has the code `ResourceExhausted`. A watch is cancelled with that reason, and a connection is closed. A
//! stream of the Go or Rust client gets `Unavailable` instead, so that the client tries another member.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use super::budget::{SMALL_REQUEST_BYTES, SMALL_RESPONSE_BYTES};
use super::status::{Code, Status};

/// Something that a client can accumulate.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    Connection,
    /// An unfinished unary call. These are counted per connection.
    Call,
    Stream,
    RenewalStream,
    /// The request that a stream is receiving or serving, or the part of a snapshot that it is sending.
    StreamBuffer,
    Watcher,
    Lease,
    Waiter,
    /// A response that is too small for a permit, and has not been read.
    UnreadResponse,
}

impl Kind {
    /// Returns the approximate memory of one item, without its keys and values.
    fn bytes(self) -> usize {
        match self {
            Self::Call => 2 << 10,
            Self::Connection | Self::Stream | Self::RenewalStream => 4 << 10,
            Self::Waiter => 8 << 10,
            Self::Watcher | Self::UnreadResponse => 512,
            Self::Lease | Self::StreamBuffer => 256,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Connection => "connections",
            Self::Call => "unfinished calls on one connection",
            Self::Stream => "streams",
            Self::RenewalStream => "lease keep-alive streams",
            Self::StreamBuffer => "streams with large messages",
            Self::Watcher => "watchers",
            Self::Lease => "leases",
            Self::Waiter => "waiting Lock and Campaign calls",
            Self::UnreadResponse => "unread responses",
        }
    }
}

/// The memory that each kind of item takes on a member.
#[derive(Debug, Default)]
pub struct Bounds {
    limit_bytes: AtomicUsize,
    held: [AtomicUsize; Kind::UnreadResponse as usize + 1],
    refused: AtomicU64,
}

impl Bounds {
    /// Creates the bounds for a member with this memory limit.
    pub fn new(limit_bytes: usize) -> Self {
        Self { limit_bytes: limit_bytes.into(), ..Self::default() }
    }

    /// Changes the memory limit. Items that exist are kept.
    pub fn set_limit(&self, bytes: usize) {
        self.limit_bytes.store(bytes, Relaxed);
    }

    /// Returns how many items were refused.
    pub fn refused(&self) -> u64 {
        self.refused.load(Relaxed)
    }

    pub(crate) fn limit_bytes(&self) -> usize {
        self.limit_bytes.load(Relaxed)
    }

    fn bytes_per_kind(&self) -> usize {
        self.limit_bytes() / 4
    }

    /// Fails unless there is room for one more item, where the caller keeps the count.
    pub(crate) fn check(&self, kind: Kind, count: usize) -> Result<(), Status> {
        if count < self.bytes_per_kind() / kind.bytes() { Ok(()) } else { Err(self.refuse(kind)) }
    }

    fn refuse(&self, kind: Kind) -> Status {
        self.refused.fetch_add(1, Relaxed);
        let text = format!(
            "etcdserver: too many {} for this member's memory; find the client that leaks them, or raise the memory limit",
            kind.name()
        );
        Status::new(Code::ResourceExhausted, text)
    }
}

/// Counts one item until it is dropped.
#[derive(Debug)]
pub(crate) struct Hold {
    bounds: Option<Arc<Bounds>>,
    kind: Kind,
    bytes: usize,
}

impl Hold {
    /// Counts an item with `data_bytes` of keys and values.
    pub(crate) fn new(bounds: Option<&Arc<Bounds>>, kind: Kind, data_bytes: usize) -> Result<Self, Status> {
        let mut hold = Self::empty(bounds, kind);
        hold.resize(kind.bytes().saturating_add(data_bytes))?;
        Ok(hold)
    }

    /// Counts a buffer that is still empty.
    pub(crate) fn empty(bounds: Option<&Arc<Bounds>>, kind: Kind) -> Self {
        Self { bounds: bounds.cloned(), kind, bytes: 0 }
    }

    /// Changes the size of a buffer. A small one is free, so that lease renewals always pass.
    pub(crate) fn resize_buffer(&mut self, bytes: usize) -> Result<(), Status> {
        self.resize(bytes.saturating_sub(SMALL_REQUEST_BYTES))
    }

    /// Changes the size. Only growing can fail.
    fn resize(&mut self, bytes: usize) -> Result<(), Status> {
        let Some(bounds) = self.bounds.as_ref().filter(|_| bytes != self.bytes) else { return Ok(()) };

        // Large items leave room for those of ordinary size.
        let divisor = if bytes > SMALL_RESPONSE_BYTES { 2 } else { 1 };
        let most = bounds.bytes_per_kind() / divisor;
        let change = |held: usize| {
            Some((held - self.bytes).saturating_add(bytes)).filter(|changed| *changed <= most.max(held))
        };
        bounds.held[self.kind as usize]
            .try_update(Relaxed, Relaxed, change)
            .map_err(|_| bounds.refuse(self.kind))?;

        self.bytes = bytes;
        Ok(())
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        if let Some(bounds) = &self.bounds {
            bounds.held[self.kind as usize].fetch_sub(self.bytes, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_items_leave_room_for_small_ones_and_for_other_kinds() {
        let bounds = Arc::new(Bounds::new(64 << 20));
        let fill = |kind, bytes| {
            std::iter::from_fn(|| Hold::new(Some(&bounds), kind, bytes).ok()).collect::<Vec<_>>()
        };

        let large = fill(Kind::Watcher, (1 << 20) - 512);
        let small = fill(Kind::Watcher, 0);
        assert_eq!((large.len(), small.len(), fill(Kind::Stream, 0).len()), (8, 16_384, 4096));

        drop((large, small));
        assert_eq!(fill(Kind::Watcher, 0).len(), 32_768);
    }

    #[test]
    fn an_item_can_shrink_after_the_limit_was_lowered() {
        let bounds = Arc::new(Bounds::new(64 << 20));
        let mut hold = Hold::new(Some(&bounds), Kind::Stream, 1 << 20).unwrap();
        bounds.set_limit(0);

        assert!(hold.resize(100).is_ok());
        assert!(hold.resize(101).unwrap_err().message.contains("too many streams"));
    }
}

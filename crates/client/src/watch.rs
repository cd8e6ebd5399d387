//! Watches. Any number of watches can share one gRPC stream, and they resume when the stream is lost.
//!
//! A [`Watcher`] has its own stream. All other watches of a client share one for each combination of credentials and
//! leader requirement, because load balancers limit the streams of a connection. The stream's task never waits for a
//! consumer.
//!
//! **Source**: etcd `client/v3/watch.go`.

mod actor;
mod progress;
mod queue;
mod requests;
mod silence;
mod subs;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use proto::etcdserverpb as pb;

use self::actor::Command;
pub(crate) use self::actor::WatchTask;
use self::queue::Item;
use self::subs::Sub;
use crate::client::Client;
use crate::error::{Code, Error};

pub use progress::has_reliable_progress;
pub(crate) use requests::heartbeat;

pub(crate) const PATH: &str = "/etcdserverpb.Watch/Watch";

type WatchResult = Result<pb::WatchResponse, Error>;

/// Returns the reason why the server canceled a watch, or `None` if `response` is not a cancellation.
pub fn cancel_error(response: &pb::WatchResponse) -> Option<Error> {
    let server = |code, text: &str| Error::Rpc { code, message: format!("etcdserver: {text}") };
    match response {
        response if response.compact_revision != 0 => {
            Some(server(Code::OutOfRange, "mvcc: required revision has been compacted"))
        }
        response if !response.canceled => None,
        response if response.cancel_reason.is_empty() => {
            Some(server(Code::OutOfRange, "mvcc: required revision is a future revision"))
        }
        response => {
            Some(Error::Rpc { code: Code::FailedPrecondition, message: response.cancel_reason.clone() })
        }
    }
}

/// Returns whether `response` is a progress notification, which says that all events up to its revision have been
/// delivered.
pub fn is_progress(response: &pb::WatchResponse) -> bool {
    response.events.is_empty()
        && !response.canceled
        && !response.created
        && response.compact_revision == 0
        && response.header.as_ref().is_some_and(|header| header.revision != 0)
}

/// How the stream's task treats one watch.
#[derive(Clone, Copy, Default)]
pub(crate) struct Policy {
    /// The first response confirms that the server has created the watch.
    pub reports_creation: bool,
    /// The watch is canceled while its consumer lags, and resumed afterwards.
    pub pauses: bool,
    /// The watch moves to the next member if its member has no leader.
    pub fails_over: bool,
    /// The revision at which the watch would resume advances even without events.
    pub requests_progress: bool,
    /// The watch is canceled as if by a compaction when it would resume in another history, as after a restore.
    pub checks_history: bool,
}

impl Policy {
    /// Returns whether the watch resumes after its stream has failed with `error`.
    fn survives(self, error: &Error) -> bool {
        if self.fails_over {
            error.is_temporary()
        } else {
            !error.is_final() && !error.is_server("no leader")
        }
    }
}

/// A set of watches with a stream of their own. The stream closes when all clones of the watcher and all its [`Watch`]es
/// have been dropped. As in Go, their unread responses are queued without a limit.
#[derive(Clone, Debug)]
pub struct Watcher {
    task: Arc<WatchTask>,
}

/// A watch on a key or a range. Dropping it cancels the watch.
#[must_use = "dropping the watch cancels it"]
pub struct Watch {
    key: u64,
    responses: queue::Receiver,
    task: Arc<WatchTask>,
}

impl Watch {
    /// Waits for the next response, which contains events, a progress notification or a cancellation (see
    /// [`cancel_error`]). Returns `None` once the watch has ended. Dropping the future loses no response.
    pub async fn next(&mut self) -> Option<WatchResult> {
        std::future::poll_fn(|context| self.poll_response(context)).await
    }

    pub(crate) fn poll_response(&mut self, context: &mut Context<'_>) -> Poll<Option<WatchResult>> {
        loop {
            match ready!(self.responses.poll(context)) {
                Some(Item::Response(result)) => return Poll::Ready(Some(result)),
                Some(Item::Paused) => self.task.send(Command::Resume(self.key)),
                None => return Poll::Ready(None),
            }
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.task.send(Command::Cancel(self.key));
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").finish_non_exhaustive()
    }
}

impl Client {
    /// Creates a watcher, which runs any number of watches on one stream. With `require_leader`, its watches fail if
    /// the member that it is connected to has no leader.
    #[doc(hidden)]
    pub fn watcher(&self, require_leader: bool) -> Watcher {
        Watcher { task: Arc::new(WatchTask::start_exclusive(self.for_background(require_leader))) }
    }

    /// Starts a watch from a raw request, and returns immediately. Prefer [`Kv::watch`](crate::Kv::watch).
    ///
    /// A request that chooses its `watch_id` gets its own [`Watcher`], so that the ID cannot be taken.
    #[doc(hidden)]
    pub fn watch(&self, request: pb::WatchCreateRequest) -> Watch {
        if request.watch_id != 0 {
            return self.watcher(false).watch(request);
        }
        self.shared_watcher(false)
            .start(request, Policy { pauses: true, requests_progress: true, ..Policy::default() })
    }

    /// Starts a watch for a caller that recovers from a compaction, but must not wait on a partitioned member.
    pub(crate) fn watch_with_failover(&self, request: pb::WatchCreateRequest) -> Watch {
        self.shared_watcher(true).start(
            request,
            Policy { pauses: true, fails_over: true, checks_history: true, ..Policy::default() },
        )
    }

    pub(crate) fn shared_watcher(&self, require_leader: bool) -> Watcher {
        Watcher {
            task: self.shared.watch_streams.get_or_start(self, require_leader, WatchTask::start_shared),
        }
    }
}

impl Watcher {
    /// Starts a watch and returns immediately. The watch takes effect only when the server has created it. Use
    /// [`Watcher::watch_and_notify`] if you need to know when that has happened.
    pub fn watch(&self, request: pb::WatchCreateRequest) -> Watch {
        self.start(request, Policy::default())
    }

    /// Starts a watch whose first response confirms that the server has created it.
    pub fn watch_and_notify(&self, request: pb::WatchCreateRequest) -> Watch {
        self.start(request, Policy { reports_creation: true, ..Policy::default() })
    }

    pub(crate) fn start(&self, request: pb::WatchCreateRequest, policy: Policy) -> Watch {
        static NEXT_KEY: AtomicU64 = AtomicU64::new(0);

        let key = NEXT_KEY.fetch_add(1, Ordering::Relaxed);
        let (sender, responses) = queue::channel();
        self.task.send(Command::Create(Box::new(Sub::new(key, request, policy, sender))));
        Watch { key, responses, task: self.task.clone() }
    }

    /// Requests a progress notification for all watches that have been started on the stream. The server sends none while
    /// any of them is still catching up.
    pub fn request_progress(&self) {
        self.task.send(Command::Progress);
    }

    /// Returns whether the watcher's background task is still running.
    pub fn is_open(&self) -> bool {
        self.task.is_running()
    }
}

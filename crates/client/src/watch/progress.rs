//! Requests progress on a watch stream, so that a watch on quiet keys resumes at a recent revision. At the revision of
//! its last event, it would fail after any compaction, although it has missed nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use tokio::sync::Notify;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use types::Version;

use crate::backoff::Backoff;
use crate::client::Client;

pub(super) const INTERVAL: Duration = Duration::from_secs(2);
/// etcd ignores a request while a watch catches up. A gRPC proxy never answers one, and logs each.
const RESPONSE_TIMEOUTS: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(3600));
/// Older releases can report progress before they have sent the events, so resuming there would leave a gap.
const MIN_VERSION: Version = Version::new(3, 5, 13);
/// Behind a load balancer, a status request reaches the stream's member only by chance.
const MAX_STATUS_ATTEMPTS: usize = 30;

/// The handle of the task that sends the requests. Dropping it stops the task.
pub(super) struct ProgressRequests {
    state: Arc<State>,
    task: AbortHandle,
}

#[derive(Default)]
struct State {
    answered: Notify,
    /// Whether a watch starts after the current revision. A member ignores requests until the next write, so its silence is
    /// no reason to ask less often.
    has_future_watch: AtomicBool,
}

impl ProgressRequests {
    pub fn start(client: &Client, member_id: u64, requests: UnboundedSender<pb::WatchRequest>) -> Self {
        let state = Arc::<State>::default();
        let work = run(client.for_background(false), member_id, requests, state.clone());
        Self { state, task: client.runtime().spawn(work).abort_handle() }
    }

    pub fn note_response(&self) {
        self.state.answered.notify_one();
    }

    pub fn set_future_watch(&self, exists: bool) {
        self.state.has_future_watch.store(exists, Ordering::Relaxed);
    }
}

impl Drop for ProgressRequests {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn run(client: Client, member_id: u64, requests: UnboundedSender<pb::WatchRequest>, state: Arc<State>) {
    if !version_of(&client, member_id).await.is_some_and(|version| has_reliable_progress(&version)) {
        return;
    }

    let request_union = Some(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
    let request = pb::WatchRequest { request_union };
    let mut timeouts = RESPONSE_TIMEOUTS;
    while requests.send(request.clone()).is_ok() {
        if timeout(timeouts.step(), state.answered.notified()).await.is_ok() {
            timeouts.reset();
            sleep(INTERVAL).await;
        } else if state.has_future_watch.load(Ordering::Relaxed) {
            timeouts.reset();
        }
    }
}

async fn version_of(client: &Client, member_id: u64) -> Option<String> {
    let client = Client { reports_failures: false, ..client.clone() };

    for attempt in 0..MAX_STATUS_ATTEMPTS {
        if attempt.is_multiple_of(client.shared.pool.endpoint_count()) {
            sleep(INTERVAL).await;
        }

        match client.with_timeout(INTERVAL).status().await {
            Ok(status) if status.header.unwrap_or_default().member_id == member_id => {
                return Some(status.version);
            }
            Err(error) if !error.is_temporary() => return None,
            _ => {}
        }
    }
    None
}

/// Returns whether a server of this version reports progress only after it has sent the events.
pub fn has_reliable_progress(version: &str) -> bool {
    Version::parse_lenient(version).is_some_and(|version| version >= MIN_VERSION)
}

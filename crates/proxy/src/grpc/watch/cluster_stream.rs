//! A handle to one of the hub's watch streams to the cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use client::internal::Watcher;
use proto::etcdserverpb as pb;
use tokio::sync::Mutex;

use super::hub::{Input, Inputs};

/// Identifies a stream to the cluster by its auth token and by whether it requires a leader.
pub(crate) type StreamKey = (Option<Arc<str>>, bool);

/// The hub keeps the stream open until all its handles are dropped.
pub(crate) struct ClusterStream {
    pub(super) watcher: Watcher,
    pub(super) probes: Arc<Probes>,
    pub(super) key: StreamKey,
    pub(super) hub: Inputs,
}

type ProbeResult = Result<pb::ResponseHeader, client::Error>;

/// The requests for the current revision on one stream. They are numbered from 1, and run one at a time.
#[derive(Default)]
pub(super) struct Probes {
    begun: AtomicU64,
    /// The number and the result of the last finished probe. It is locked while a probe runs.
    last: Mutex<Option<(u64, ProbeResult)>>,
}

impl ClusterStream {
    /// Returns a header with the current revision of the member that serves this stream.
    ///
    /// The stream has only one unanswered create request, so all callers that arrive during a probe share the next one.
    /// The running probe does not serve them, because its revision may be older than a write that they have seen.
    pub(super) async fn current_header(&self) -> ProbeResult {
        let begun_before = self.probes.begun.load(Ordering::SeqCst);

        let mut last = self.probes.last.lock().await;
        if let Some((number, result)) = &*last
            && *number > begun_before
        {
            return result.clone();
        }

        let number = self.probes.begun.fetch_add(1, Ordering::SeqCst) + 1;
        let result = self.probe().await;
        *last = Some((number, result.clone()));
        result
    }

    /// Asks to watch an empty range. The member refuses that with a current header, and creates no watcher. A progress
    /// request would not do, because a member ignores it while a watch catches up.
    async fn probe(&self) -> ProbeResult {
        let request = pb::WatchCreateRequest { key: "a".into(), range_end: "a".into(), ..Default::default() };
        let refusal = self.watcher.watch_and_notify(request).next().await.transpose()?;
        Ok(refusal.and_then(|refusal| refusal.header).unwrap_or_default())
    }
}

impl Drop for ClusterStream {
    fn drop(&mut self) {
        // This fails only if the proxy is stopping.
        let _ = self.hub.send(Input::Release(self.key.clone()));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use futures_util::{FutureExt as _, TryFutureExt as _};
    use tokio::time::timeout;

    use super::*;
    use crate::grpc::fake::{Fake, TEST_TIMEOUT};

    async fn stream_to(cluster: &Fake) -> ClusterStream {
        ClusterStream {
            watcher: cluster.client().await.watcher(false),
            probes: Arc::default(),
            key: (None, false),
            hub: tokio::sync::mpsc::unbounded_channel().0,
        }
    }

    /// Regression test: each new watch had its own probe, so 400 watches took 400 round trips.
    #[tokio::test]
    async fn callers_that_arrive_during_a_probe_share_the_next() {
        let cluster = Fake::start();
        let stream = stream_to(&cluster).await;
        let revision = || stream.current_header().map_ok(|header| header.revision).map(Result::unwrap);
        cluster.revisions([5, 6, 7]);

        let mut callers: Vec<_> = (0..400).map(|_| Box::pin(revision())).collect();
        for caller in &mut callers {
            assert!(caller.now_or_never().is_none());
        }
        let revisions = timeout(TEST_TIMEOUT, join_all(callers)).await.unwrap();

        assert_eq!(revisions[0], 5);
        assert_eq!(revisions[1..], [6; 399]);
    }

    #[tokio::test]
    async fn a_finished_probe_serves_no_later_caller() {
        let cluster = Fake::start();
        let stream = stream_to(&cluster).await;
        cluster.revisions([5, 6]);

        for expected in [5, 6] {
            let header = timeout(TEST_TIMEOUT, stream.current_header()).await.unwrap().unwrap();
            assert_eq!(header.revision, expected);
        }
    }

    #[tokio::test]
    async fn a_client_that_leaves_during_its_probe_blocks_no_other() {
        let cluster = Fake::start();
        let stream = stream_to(&cluster).await;
        cluster.revisions([5]);

        let mut leaving = Box::pin(stream.current_header());
        let mut staying = Box::pin(stream.current_header());
        assert!((&mut leaving).now_or_never().is_none());
        assert!((&mut staying).now_or_never().is_none());
        drop(leaving);

        assert_eq!(timeout(TEST_TIMEOUT, staying).await.unwrap().unwrap().revision, 5);
    }
}

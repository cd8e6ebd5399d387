//! A handle to one of the hub's watch streams to the cluster.

use std::sync::Arc;

use client::Watcher;
use proto::etcdserverpb as pb;

use super::hub::{Input, Inputs};

/// Identifies a stream to the cluster by its auth token and by whether it requires a leader.
pub(crate) type StreamKey = (Option<Arc<str>>, bool);

/// The hub keeps the stream open until all its handles are dropped.
pub(crate) struct ClusterStream {
    pub(super) watcher: Watcher,
    pub(super) key: StreamKey,
    pub(super) hub: Inputs,
}

impl ClusterStream {
    /// Returns a header with the current revision of the member that serves this stream.
    ///
    /// It asks to watch an empty range. The member refuses that with a current header, and creates no watcher. A
    /// progress request would not do, because a member ignores it while a watch catches up.
    pub(super) async fn current_header(&self) -> Result<pb::ResponseHeader, client::Error> {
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

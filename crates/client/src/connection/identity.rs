//! Keeps a client with several endpoints in one cluster.
//!
//! The address of a removed member can later belong to another cluster. So the client asks each new connection for its
//! cluster ID, and uses only those with its own. A restore changes the ID of all members at once. The client follows that
//! when no connection has the old ID. It follows a minority of its endpoints only after a delay, and never into a cluster
//! that has run beside its own.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use http::uri::PathAndQuery;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::client::Grpc;
use tonic_prost::ProstCodec;

use super::Connection;
use crate::error::Error;
use crate::{Rpc as _, watch};

/// How long its own cluster must be unreachable before the client follows a minority of its endpoints into another.
const MINORITY_DELAY: Duration = Duration::from_secs(30);

/// The cluster ID of a connection that was not asked, or whose server does not tell. Any client may use it.
pub(super) const UNKNOWN: u64 = 0;

/// Returns whether two cluster IDs are known to differ.
pub(crate) fn is_other_cluster(one: u64, other: u64) -> bool {
    one != UNKNOWN && other != UNKNOWN && one != other
}

/// Asks for the cluster ID with a watch that every server refuses. That needs no login and no leader.
pub(super) async fn ask_cluster_id(connection: Connection) -> Result<u64, Error> {
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(watch::heartbeat())) };

    // A gRPC proxy ends a stream whose requests have ended, so they end only with this function. That also closes the
    // stream, which would otherwise keep the connection open for ever.
    let (sender, requests) = mpsc::channel(1);
    sender.try_send(request).expect("the channel is empty");

    let refusal = async {
        let mut grpc = Grpc::new(connection.clone());
        grpc.ready().await?;
        let requests = tonic::Request::new(ReceiverStream::new(requests));
        let codec = ProstCodec::<pb::WatchRequest, pb::WatchResponse>::default();
        let mut responses = grpc.streaming(requests, PathAndQuery::from_static(watch::PATH), codec).await?;
        responses.get_mut().message().await
    };

    match refusal.await.map_err(Error::from) {
        Ok(response) => {
            Ok(response.and_then(|response| response.header).map_or(UNKNOWN, |header| header.cluster_id))
        }
        Err(error) if error.is_server("rpc not supported for learner") => ask_learner(connection).await,
        Err(error) if !error.is_temporary() => Ok(UNKNOWN),
        Err(error) => Err(error),
    }
}

/// A learner's connection must not pass for [`UNKNOWN`], because it accepts writes once the learner is promoted. If the
/// learner keeps its status secret, the endpoint is dialed again until then.
async fn ask_learner(connection: Connection) -> Result<u64, Error> {
    let mut grpc = Grpc::new(connection);
    grpc.ready().await?;

    let request = tonic::Request::new(pb::StatusRequest {});
    let codec = ProstCodec::<pb::StatusRequest, pb::StatusResponse>::default();
    let response = grpc.unary(request, PathAndQuery::from_static(pb::StatusRequest::PATH), codec).await?;
    Ok(response.into_inner().header.map_or(UNKNOWN, |header| header.cluster_id))
}

/// The cluster that a client uses.
#[derive(Default)]
pub(super) struct OwnCluster {
    id: AtomicU64,
    /// Since when calls have found connections only to other clusters.
    missing_since: Mutex<Option<Instant>>,
    /// The IDs that connections have told.
    seen: tokio::sync::watch::Sender<BTreeSet<u64>>,
    /// The IDs that were seen before a response of the client's own cluster. None of those clusters has replaced it.
    neighbours: Mutex<BTreeSet<u64>>,
    /// The cluster into which the client has last changed.
    followed: tokio::sync::watch::Sender<u64>,
}

impl OwnCluster {
    pub fn admits(&self, cluster_id: u64) -> bool {
        cluster_id == UNKNOWN || cluster_id == self.id.load(Ordering::Relaxed)
    }

    /// Records a new connection. The first one that tells its cluster decides, until [`OwnCluster::choose`].
    pub fn note_connection(&self, cluster_id: u64) {
        let _ = self.id.compare_exchange(UNKNOWN, cluster_id, Ordering::Relaxed, Ordering::Relaxed);
        if self.admits(cluster_id) {
            *self.missing_since() = None;
        }
        self.seen.send_if_modified(|seen| cluster_id != UNKNOWN && seen.insert(cluster_id));
    }

    /// Checks whether the client's cluster still responds, whenever another is seen. `ask` gets the ID from a connection
    /// that has told `cluster_id` before. That it is still open shows nothing, because its host may have vanished, or be a
    /// proxy that has outlived the member. Returns when the connection no longer confirms that ID.
    pub async fn find_neighbours<F>(&self, cluster_id: u64, ask: impl Fn() -> F)
    where
        F: Future<Output = Result<u64, Error>>,
    {
        let mut changes = self.seen.subscribe();
        loop {
            let seen = changes.borrow_and_update().clone();
            let is_own = cluster_id == self.id.load(Ordering::Relaxed);
            if is_own && seen.len() > 1 {
                match ask().await {
                    Ok(id) if id == cluster_id => self.neighbours().extend(seen.difference(&[id].into())),
                    _ => return,
                }
            }
            changes.changed().await.expect("`self` holds the sender");
        }
    }

    /// Sets the cluster of a client that has sent no request yet.
    pub fn choose(&self, cluster_id: u64) {
        let other = self.id.swap(cluster_id, Ordering::Relaxed);
        if other != cluster_id {
            // The connections to the chosen cluster have not looked for neighbours yet.
            self.seen.send_modify(|_| {});
            tracing::warn!(
                cluster_id,
                other,
                "the endpoints belong to several clusters; using the most frequent"
            );
        }
    }

    /// Decides whether to change the cluster, given the IDs that the open connections have told, among `endpoints`. Returns when
    /// to look for a connection again, or `None` if only a new connection can help.
    pub fn reconsider(&self, open: &[u64], endpoints: usize) -> Option<Instant> {
        // The lock keeps two calls from both changing the cluster.
        let mut missing_since = self.missing_since();
        let now = Instant::now();
        if open.iter().any(|id| self.admits(*id)) {
            return Some(now);
        }

        let count = |id: u64| open.iter().filter(|other| **other == id).count();
        let other = open.iter().copied().max_by_key(|id| count(*id))?;
        if !types::quorum::is_reached(count(other), endpoints) {
            if self.neighbours().contains(&other) {
                return None;
            }

            let due = *missing_since.get_or_insert(now) + MINORITY_DELAY;
            if now < due {
                return Some(due);
            }
        }

        let previous = self.id.swap(other, Ordering::Relaxed);
        // The previous cluster has not run beside the new one. This also lets the new connections look for neighbours.
        self.seen.send_modify(|seen| _ = seen.remove(&previous));
        *missing_since = None;
        self.followed.send_replace(other);
        tracing::warn!(
            previous,
            cluster_id = other,
            "no endpoint has the previous cluster ID; using the new cluster"
        );
        Some(now)
    }

    /// Waits until the client has changed to a cluster other than `cluster_id`, and returns that one.
    pub async fn wait_for_change(&self, cluster_id: u64) -> u64 {
        let mut followed = self.followed.subscribe();
        *followed.wait_for(|id| is_other_cluster(*id, cluster_id)).await.expect("`self` holds the sender")
    }

    fn missing_since(&self) -> MutexGuard<'_, Option<Instant>> {
        self.missing_since.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn neighbours(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.neighbours.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    fn cluster_one() -> OwnCluster {
        let own = OwnCluster::default();
        [UNKNOWN, 1, 2].into_iter().for_each(|id| own.note_connection(id));
        own
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_stays_in_its_cluster_while_one_endpoint_leads_there() {
        let own = cluster_one();
        own.reconsider(&[2, 2, 1], 3);
        assert!(own.admits(1) && own.admits(UNKNOWN) && !own.admits(2));
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_follows_a_restored_quorum_at_once() {
        let own = cluster_one();
        own.reconsider(&[2, 2], 3);
        assert!(own.admits(2) && !own.admits(1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_is_reported_only_for_the_cluster_that_was_left() {
        let own = cluster_one();
        let change = |cluster_id| timeout(MINORITY_DELAY, own.wait_for_change(cluster_id));
        assert!(change(1).await.is_err());

        own.reconsider(&[2, 2], 3);
        assert_eq!(change(1).await, Ok(2));
        assert!(change(2).await.is_err() && change(UNKNOWN).await.is_err());
    }

    /// After an outage of over 30 seconds, a program wrote to the cluster that had taken over one of its endpoints.
    #[tokio::test(start_paused = true)]
    async fn a_client_never_follows_a_minority_that_has_run_beside_its_cluster() {
        let own = cluster_one();
        let _ = timeout(MINORITY_DELAY, own.find_neighbours(1, async || Ok(1))).await;

        for _ in 0..2 {
            assert_eq!(own.reconsider(&[2], 3), None);
            tokio::time::sleep(MINORITY_DELAY).await;
        }
        assert!(own.admits(1));

        // A cluster that appears while the old connection is open but silent may be a restored one.
        own.note_connection(3);
        let _ = timeout(MINORITY_DELAY, own.find_neighbours(1, std::future::pending)).await;
        tokio::time::sleep_until(own.reconsider(&[3], 3).unwrap()).await;
        own.reconsider(&[3], 3);
        assert!(own.admits(3));
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_restore_other_clusters_are_neighbours_but_the_previous_one_is_not() {
        let own = cluster_one();
        let _ = timeout(MINORITY_DELAY, own.find_neighbours(1, async || Ok(1))).await;
        own.note_connection(3);

        let restore = async {
            tokio::task::yield_now().await;
            own.reconsider(&[2, 2, 3], 3);
        };
        let _ = tokio::join!(timeout(MINORITY_DELAY, own.find_neighbours(2, async || Ok(2))), restore);

        assert_eq!(own.reconsider(&[3], 3), None);
        assert!(own.reconsider(&[1], 3).is_some());
    }

    /// A connection to HAProxy outlived its member, and kept the client from following a restore.
    #[tokio::test(start_paused = true)]
    async fn a_connection_is_given_up_if_it_does_not_confirm_its_cluster() {
        let own = cluster_one();
        let fails = async || Err(tonic::Status::unavailable("503").into());

        assert!(timeout(MINORITY_DELAY, own.find_neighbours(1, fails)).await.is_ok());
        assert!(timeout(MINORITY_DELAY, own.find_neighbours(1, async || Ok(2))).await.is_ok());
        assert!(timeout(MINORITY_DELAY, own.find_neighbours(1, async || Ok(1))).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_follows_a_minority_only_after_a_long_absence_of_its_cluster() {
        let own = cluster_one();
        assert_eq!(own.reconsider(&[], 2), None);

        // A restart of its own member does not count towards a later absence.
        let due = own.reconsider(&[2], 2).unwrap();
        own.note_connection(1);
        tokio::time::sleep_until(due).await;
        let due = own.reconsider(&[2], 2).unwrap();
        assert!(!own.admits(2));

        tokio::time::sleep_until(due).await;
        own.reconsider(&[2], 2);
        assert!(own.admits(2));
    }
}

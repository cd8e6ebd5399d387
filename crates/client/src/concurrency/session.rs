//! A lease that is kept alive for locks and elections.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb as pb;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use super::key_task::KeyTasks;
use crate::connection::is_other_cluster;
use crate::watch::Watcher;
use crate::weak_map::WeakMap;
use crate::{Client, Error, ErrorKind, KeepAlive, Rpc as _};

/// The timeout of the revoke request when closing a session whose lease has probably expired already.
pub(super) const LOST_LEASE_REVOKE_TIMEOUT: Duration = Duration::from_secs(1);

/// A lease that is kept alive in the background. Locks and elections attach their keys to it.
///
/// Clones share the lease. Once all clones and [`LockGuard`](super::LockGuard)s are dropped, the renewals stop, and the
/// keys remain until the lease expires. Use [`Session::close`] to release them immediately.
///
/// A session ends when the client finds another cluster ID, because a restore can bring back the keys of locks that have
/// been released.
#[derive(Clone)]
#[must_use = "dropping the session lets its lease expire"]
pub struct Session {
    pub(super) state: Arc<SessionState>,
    /// Counts the clones, but not the background tasks that share `state`. It is `None` only during the drop.
    clones: Option<Arc<()>>,
}

pub(super) struct SessionState {
    /// It has no deadline, but keeps the timeout for each call.
    pub client: Client,
    pub lease: i64,
    pub ttl: Duration,
    /// The cluster that has granted the lease.
    cluster_id: u64,
    pub key_tasks: KeyTasks,
    /// The guards of one session have the same key, so they exclude each other with these locks.
    pub local_locks: WeakMap<Bytes, Mutex<()>>,
    ended: watch::Sender<bool>,
    /// Keeps the watch stream open between two waits, which saves a login each time.
    _watcher: Watcher,
}

impl Session {
    /// Grants a lease with the given TTL and starts keeping it alive.
    ///
    /// Dropping the future can leave a lease without keys, which expires.
    pub async fn new(client: &Client, ttl_seconds: i64) -> Result<Self, Error> {
        let client = Client { deadline: None, ..client.clone() };
        let requested_at = Instant::now();
        let granted =
            client.within_deadline(pb::LeaseGrantRequest::PATH, grant(&client, ttl_seconds)).await?;

        let keep_alive = client.keep_alive_granted(&granted, requested_at);
        let state = Arc::new(SessionState {
            client: client.clone(),
            lease: granted.id,
            ttl: Duration::from_secs(granted.ttl.unsigned_abs()),
            cluster_id: granted.header.unwrap_or_default().cluster_id,
            key_tasks: KeyTasks::default(),
            local_locks: WeakMap::new(),
            ended: watch::Sender::new(false),
            _watcher: client.shared_watcher(true),
        });

        let session = Self { state: state.clone(), clones: Some(Arc::default()) };
        client.runtime().spawn(async move { state.renew_until_ended(keep_alive).await });
        Ok(session)
    }

    /// Returns the ID of the session's lease.
    pub fn lease(&self) -> i64 {
        self.state.lease
    }

    /// Waits until the lease has expired, was revoked, or could not be renewed in time, or the cluster was restored. The
    /// session cannot be used afterwards, so create a new one. Dropping the future has no effect.
    pub async fn done(&self) {
        self.state.done().await;
    }

    /// Stops the renewals and revokes the lease, also for all clones and guards. Waits at most one TTL, after which the
    /// lease expires anyway. It also expires if the future is dropped while it waits.
    pub async fn close(self) -> Result<(), Error> {
        let client = &self.state.client;
        let request = pb::LeaseRevokeRequest { id: self.lease() };

        if self.state.ended.send_replace(true) {
            // The lease has probably expired, but try to revoke it anyway. If it still exists, a new leader may reset
            // it to its full TTL, and other clients would have to wait that long for this session's locks.
            let _ = client.with_timeout(LOST_LEASE_REVOKE_TIMEOUT).call(request).await;
            return Ok(());
        }

        let revoke = client.call_while(request, |_| true);
        match client.with_timeout(self.state.ttl).within_deadline(pb::LeaseRevokeRequest::PATH, revoke).await
        {
            // An attempt whose response was lost may have revoked it.
            Err(error) if error.kind() == ErrorKind::LeaseNotFound => Ok(()),
            result => result.map(drop),
        }
    }
}

/// Asks for a lease until a member with a leader responds. The leases of earlier attempts have no keys, and expire.
async fn grant(client: &Client, ttl_seconds: i64) -> Result<pb::LeaseGrantResponse, Error> {
    let request = pb::LeaseGrantRequest { ttl: ttl_seconds, id: 0 };
    client
        .call_while(request, |error| error.is_server("no leader") || error.kind() == ErrorKind::Timeout)
        .await
}

impl Drop for Session {
    fn drop(&mut self) {
        if self.clones.take().and_then(Arc::into_inner).is_some() {
            self.state.ended.send_replace(true);
        }
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("lease", &self.lease()).finish_non_exhaustive()
    }
}

impl SessionState {
    async fn renew_until_ended(&self, mut keep_alive: KeepAlive) {
        loop {
            let cluster_id = tokio::select! {
                biased;
                () = self.done() => return,
                cluster_id = self.client.shared.pool.wait_for_other_cluster(self.cluster_id) => cluster_id,
                // A client with one endpoint learns of another cluster only from responses.
                renewal = keep_alive.next() => match renewal {
                    Some(renewal) => renewal.header.unwrap_or_default().cluster_id,
                    None => break,
                },
            };
            if self.confirm_cluster(cluster_id).is_err() {
                return;
            }
        }
        self.ended.send_replace(true);
    }

    /// Ends the session, and fails, if `cluster_id` is not that of the cluster that has granted the lease.
    pub fn confirm_cluster(&self, cluster_id: u64) -> Result<(), Error> {
        if !is_other_cluster(cluster_id, self.cluster_id) {
            return Ok(());
        }

        if !self.ended.send_replace(true) {
            tracing::warn!(
                lease = self.lease,
                cluster_id,
                "the session has ended, because the cluster ID has changed"
            );
        }
        Err(Error::SessionExpired)
    }

    pub fn has_ended(&self) -> bool {
        *self.ended.borrow()
    }

    pub async fn done(&self) {
        let _ = self.ended.subscribe().wait_for(|ended| *ended).await;
    }

    /// Runs `work`, and aborts it with [`Error::SessionExpired`] if the lease is lost first.
    pub async fn until_expired<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        tokio::select! {
            biased;
            () = self.done() => Err(Error::SessionExpired),
            result = work => result,
        }
    }
}

//! Lease requests that only the leader can answer. [`member::confirmation`] explains when it may renew a lease.
//!
//! **Source**: etcd `server/etcdserver/v3_server.go`.

use std::sync::atomic::Ordering::Acquire;

use api::error::Error;
use api::member::LeaseTimes;
use lease::RenewOutcome;
use member::confirmation::Confirmation;
use peer::LeaseError;
use tokio::time::Instant;
use types::{LeaseId, MemberId};

use super::Node;
use super::members::POLL;
use super::reads::Until;

impl Node {
    /// Renews a lease, forwarding the request to the leader if necessary. Returns the TTL, or 0 if the lease does not
    /// exist.
    ///
    /// # Errors
    /// No leader answered in time.
    pub async fn renew_anywhere(&self, id: LeaseId) -> Result<i64, Error> {
        let deadline = Instant::now() + self.request_timeout();
        loop {
            if self.progress().is_leader()
                && let Ok(answer) = self.while_leader(self.renew_as_leader(id)).await
                && let Some(ttl) = answer?
            {
                return Ok(ttl);
            }
            let urls = self.leader_urls();
            if !urls.is_empty() {
                let left = deadline.saturating_duration_since(Instant::now());
                match self.ask_leader(self.parts().client.renew_lease(&urls, id, left)).await {
                    Ok(ttl) => return Ok(ttl),
                    Err(LeaseError::NotFound) => return Ok(0),
                    // These failures may be temporary, so retry.
                    Err(LeaseError::Timeout | LeaseError::NotPrimary | LeaseError::Other(_)) => {}
                }
            }
            if Instant::now() >= deadline {
                return Err(if self.progress().leader().0 == 0 { Error::NoLeader } else { Error::Timeout });
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Waits for the leader's answer to a lease request, but only until another member leads. A stalled leader may not
    /// answer before the lease has expired on its successor.
    async fn ask_leader<T>(
        &self,
        request: impl Future<Output = Result<T, LeaseError>>,
    ) -> Result<T, LeaseError> {
        let asked = self.progress().leader();
        let replaced = async {
            while [asked, MemberId(0)].contains(&self.progress().leader()) {
                tokio::time::sleep(POLL).await;
            }
        };
        tokio::select! {
            answer = request => answer,
            () = replaced => Err(LeaseError::NotPrimary),
        }
    }

    /// Serves a lease request, but only while this member leads, so that the successor is asked at once. An etcd follower
    /// does that only after it has an answer.
    pub(super) async fn while_leader<T>(&self, request: impl Future<Output = T>) -> Result<T, LeaseError> {
        let deposed = async {
            while self.progress().is_leader() {
                tokio::time::sleep(POLL).await;
            }
        };
        tokio::select! {
            biased;
            answer = request => Ok(answer),
            () = deposed => Err(LeaseError::NotPrimary),
        }
    }

    /// Renews a lease if this member is the leader. Returns `None` if it is not.
    ///
    /// # Errors
    /// The lease has expired but was not revoked in time, or this member's leadership was not confirmed in time.
    pub async fn renew_as_leader(&self, id: LeaseId) -> Result<Option<i64>, Error> {
        let deadline = Instant::now() + self.request_timeout();
        if let Some(ttl_seconds) = self.renew_before_applying(id).await? {
            return Ok(Some(ttl_seconds));
        }
        // Confirm leadership first. A leader that has been replaced without noticing must not renew leases.
        let heard_and_applied = async {
            self.until_quorum_heard(self.confirmation_needed_now()).await;
            self.wait_applied(self.progress().commit.load(Acquire)).await
        };
        let confirmed = tokio::select! {
            confirmed = self.read_index() => confirmed,
            // As in etcd, an unknown lease must not hold up the other renewals of its stream for a slow round.
            applied = heard_and_applied => applied,
        };
        match confirmed {
            // This member is transferring leadership, so let the caller try the next leader.
            Err(super::Error::DiskStalled) => return Ok(None),
            confirmed => confirmed?,
        }
        loop {
            let outcome = {
                let mut lessor = self.shared().lessor.lock();
                if self.owns_leases() {
                    lessor.renew(id, self.clock().now())
                } else {
                    RenewOutcome::NotPrimary
                }
            };
            match outcome {
                RenewOutcome::Renewed(ttl_seconds) => {
                    self.metrics().lease_renewed.inc();
                    return Ok(Some(ttl_seconds));
                }
                RenewOutcome::NotFound => return Ok(Some(0)),
                RenewOutcome::NotPrimary if !self.progress().is_leader() => return Ok(None),
                RenewOutcome::ClearCheckpointFirst => {
                    // Wait until a checkpoint that is being proposed has entered the Raft log.
                    drop(self.parts().checkpoint_order.lock().await);
                    let term = self.progress().primary_term.load(Acquire);
                    self.propose_leading(term, member::leases::checkpoint([(id, 0)])).await?;
                }
                // Either the lease has expired and is about to be revoked, or this member has just become the leader
                // and has not taken over the leases yet. Both states are brief, so retry.
                RenewOutcome::ExpiredPending | RenewOutcome::NotPrimary => {
                    if Instant::now() >= deadline {
                        return Err(Error::Timeout);
                    }
                    tokio::time::sleep(POLL).await;
                }
            }
        }
    }

    fn confirmation_needed_now(&self) -> Confirmation {
        Confirmation { term: self.progress().term(), at: Instant::now().into_std() }
    }

    /// Waits until heartbeat responses confirm this leader. It never returns at once, so that a fast ReadIndex round, which
    /// is the stronger evidence, comes first.
    async fn until_quorum_heard(&self, needed: Confirmation) {
        loop {
            tokio::time::sleep(POLL).await;
            if self.progress().quorum_heard.covers(needed, self.parts().api.election_timeout) {
                return;
            }
        }
    }

    /// Returns whether this member is the leader, and has taken over the leases in the current term. The lessor's own
    /// flag is not enough, because the apply thread clears it, possibly long after leadership was lost.
    fn owns_leases(&self) -> bool {
        let progress = self.progress();
        progress.is_leader() && progress.primary_term.load(Acquire) == progress.term()
    }

    /// Renews a lease without waiting until unrelated entries are applied, because it might expire meanwhile. Without
    /// `FastLeaseKeepAlive` it does wait for them. Returns `None` if the result may depend on unapplied entries, for
    /// example because one of them grants the lease.
    async fn renew_before_applying(&self, id: LeaseId) -> Result<Option<i64>, super::Error> {
        let parts = self.parts();
        let progress = self.progress();
        if progress.reads_locally() || self.check_disk().is_err() {
            return Ok(None);
        }

        let needed = self.confirmation_needed_now();
        let recent = [&progress.confirmation, &progress.quorum_heard];
        if !recent.iter().any(|latest| latest.covers(needed, parts.api.election_timeout)) {
            tokio::select! {
                confirmed = self.read_point(Until::RevocationApplied(id)) => {
                    confirmed?;
                    // The request may have queued behind an earlier round, which does not make its answer older.
                    let at = parts.common.reads.confirmed_since().map_or(needed.at, Instant::into_std);
                    progress.confirmation.record(Confirmation { at, ..needed });
                }
                () = self.until_quorum_heard(needed) => {}
            }
        }

        let commit = progress.commit.load(Acquire);
        if !parts.fast_lease_keep_alive {
            self.wait_applied(commit).await?;
        } else if parts.common.reads.may_revoke(id, commit) {
            tokio::select! {
                applied = self.wait_applied(commit) => applied?,
                examined = self.read_point(Until::RevocationApplied(id)) => examined?,
            }
        }

        let mut lessor = self.shared().lessor.lock();
        // In a later term, another leader may have answered the ReadIndex request.
        if !progress.is_leader() || progress.term() != needed.term {
            return Ok(None);
        }
        let renewed =
            member::leases::renew_in_term(&mut lessor, progress, needed.term, id, self.clock().now());
        Ok(renewed.inspect(|_| self.metrics().lease_renewed.inc()))
    }

    /// Returns the TTL of a lease, forwarding the request to the leader if necessary.
    ///
    /// # Errors
    /// No leader answered in time.
    pub async fn lease_times_anywhere(&self, id: LeaseId, keys: bool) -> Result<Option<LeaseTimes>, Error> {
        let deadline = Instant::now() + self.request_timeout();
        loop {
            if self.progress().is_leader()
                && let Ok(answer) = self.while_leader(self.lease_times_as_leader(id, keys)).await
            {
                return answer;
            }
            let urls = self.leader_urls();
            if !urls.is_empty() {
                let left = deadline.saturating_duration_since(Instant::now());
                match self.ask_leader(self.parts().client.lease_times(&urls, id, keys, left)).await {
                    Ok(times) => {
                        return Ok(Some(LeaseTimes {
                            granted_seconds: times.granted_seconds,
                            remaining_seconds: times.remaining_seconds,
                            keys: times.keys,
                        }));
                    }
                    Err(LeaseError::NotFound) => return Ok(None),
                    Err(LeaseError::Timeout | LeaseError::NotPrimary | LeaseError::Other(_)) => {}
                }
            }
            if Instant::now() >= deadline {
                return Err(if self.progress().leader().0 == 0 { Error::NoLeader } else { Error::Timeout });
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Returns the TTL of a lease. This member must be the leader.
    ///
    /// # Errors
    /// This member's leadership was not confirmed in time.
    pub async fn lease_times_as_leader(&self, id: LeaseId, keys: bool) -> Result<Option<LeaseTimes>, Error> {
        self.read_index().await?;
        let lessor = self.shared().lessor.lock();
        let Some(times) = lessor.time_to_live(id, self.clock().now()) else { return Ok(None) };
        Ok(Some(LeaseTimes {
            granted_seconds: times.granted_seconds,
            remaining_seconds: times
                .remaining_seconds
                .filter(|_| self.owns_leases())
                .unwrap_or(times.granted_seconds),
            keys: if keys { lessor.keys(id).unwrap_or_default() } else { Vec::new() },
        }))
    }
}

//! Lease requests that only the leader can answer. [`member::leases::renewal`] decides when it may renew a lease.
//!
//! **Source**: etcd `server/etcdserver/v3_server.go`.

use std::pin::pin;

use api::error::Error;
use api::member::LeaseTimes;
use futures_util::FutureExt;
use futures_util::future::Fuse;
use member::leases::host::Host;
use member::leases::renewal::{self, Ended, Outcome, Renewal, Round, Step, Wait};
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
        match self.run_renewal(id).await {
            Ok(Outcome::Renewed { ttl_seconds }) => {
                self.metrics().lease_renewed.inc();
                Ok(Some(ttl_seconds))
            }
            Ok(Outcome::NotFound) => Ok(Some(0)),
            // A leader with a stalled disk is transferring leadership.
            Ok(Outcome::NotLeader) | Err(super::Error::DiskStalled) => Ok(None),
            Ok(Outcome::TimedOut) => Err(Error::Timeout),
            Err(error) => Err(error.into()),
        }
    }

    async fn run_renewal(&self, id: LeaseId) -> Result<Outcome, super::Error> {
        let (mut renewal, mut step) = Renewal::begin(id, self.parts());
        let mut read = pin!(Fuse::terminated());

        loop {
            let (round, wait) = match step {
                Step::Done(outcome) => return Ok(outcome),
                Step::Pending { round, wait } => (round, wait),
            };
            match round {
                Round::Same => {}
                Round::None => read.set(Fuse::terminated()),
                Round::UntilApplied => read.set(self.join_round(Until::Applied).fuse()),
                Round::UntilRevocationApplied => {
                    read.set(self.join_round(Until::RevocationApplied(id)).fuse())
                }
            }

            let ended = tokio::select! {
                biased;
                waited = self.wait_for_renewal(id, wait) => waited.map(|()| Ended::Wait)?,
                confirmed = &mut read => confirmed.map(|()| Ended::Round)?,
            };
            step = renewal.resume(ended, self.parts());
        }
    }

    async fn join_round(&self, until: Until) -> Result<(), super::Error> {
        match until {
            Until::Applied => self.read_index().await,
            Until::RevocationApplied(_) => Ok(self.read_point(until).await?),
        }
    }

    async fn wait_for_renewal(&self, id: LeaseId, wait: Wait) -> Result<(), super::Error> {
        match wait {
            Wait::Poll => tokio::time::sleep(renewal::POLL_INTERVAL).await,
            Wait::Applied(index) => self.wait_applied(index).await?,
            Wait::ClearCheckpoint { term } => {
                // This future is large and rarely needed.
                Box::pin(self.propose_leading(term, member::leases::checkpoint([(id, 0)]))).await?;
            }
        }
        Ok(())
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
                .filter(|_| self.parts().owns_leases())
                .unwrap_or(times.granted_seconds),
            keys: if keys { lessor.keys(id).unwrap_or_default() } else { Vec::new() },
        }))
    }
}

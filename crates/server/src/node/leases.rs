//! Lease requests that only the leader can answer. [`member::leases::route`] decides which member is asked, and
//! [`member::leases::renewal`] when the leader may renew a lease.
//!
//! **Source**: etcd `server/etcdserver/v3_server.go`.

use std::pin::pin;
use std::time::Duration;

use api::error::Error;
use api::member::LeaseTimes;
use futures_util::FutureExt;
use futures_util::future::Fuse;
use member::leases::host::Host;
use member::leases::renewal::{self, Ended, Outcome, Renewal, Round, Step, Wait};
use member::leases::route::{self, Route};
use peer::LeaseError;
use types::LeaseId;

use super::Node;
use super::reads::Until;

impl Node {
    /// Renews a lease, forwarding the request to the leader if necessary. Returns the TTL, or 0 if the lease does not
    /// exist.
    ///
    /// # Errors
    /// No leader answered in time.
    pub(crate) async fn renew_anywhere(&self, id: LeaseId) -> Result<i64, Error> {
        let forward = |urls: Vec<String>, timeout| async move {
            match self.parts().client.renew_lease(&urls, id, timeout).await {
                Err(LeaseError::NotFound) => Ok(0),
                answer => answer,
            }
        };
        self.route(|| self.renew_as_leader(id), forward).await
    }

    /// Gets the leader's answer to a request. `serve` returns `None` if this member no longer leads. Every error of
    /// `forward` may be temporary.
    async fn route<T, Served, Forwarded>(
        &self,
        serve: impl Fn() -> Served,
        forward: impl Fn(Vec<String>, Duration) -> Forwarded,
    ) -> Result<T, Error>
    where
        Served: Future<Output = Result<Option<T>, Error>>,
        Forwarded: Future<Output = Result<T, LeaseError>>,
    {
        let mut route = Route::new(self.parts());
        loop {
            let step = route.next(self.parts());
            let answer = match step {
                route::Step::Serve => self.unless_obsolete(step, serve()).await.transpose()?.flatten(),
                route::Step::AskLeader { leader, timeout } => {
                    let urls = self.peer_urls(leader);
                    if urls.is_empty() {
                        continue;
                    }
                    self.unless_obsolete(step, forward(urls, timeout)).await.and_then(Result::ok)
                }
                route::Step::Pause => {
                    tokio::time::sleep(route::POLL_INTERVAL).await;
                    None
                }
                route::Step::GiveUp { has_leader: true } => return Err(Error::Timeout),
                route::Step::GiveUp { has_leader: false } => return Err(Error::NoLeader),
            };

            if let Some(answer) = answer {
                return Ok(answer);
            }
        }
    }

    async fn unless_obsolete<T>(&self, step: route::Step, work: impl Future<Output = T>) -> Option<T> {
        let obsolete = async {
            while !step.is_obsolete(self.parts()) {
                tokio::time::sleep(route::POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            answer = work => Some(answer),
            () = obsolete => None,
        }
    }

    /// Serves a forwarded lease request, but only while this member leads, so that its sender asks the successor at once.
    pub(super) async fn while_leader<T>(&self, request: impl Future<Output = T>) -> Result<T, LeaseError> {
        self.unless_obsolete(route::Step::Serve, request).await.ok_or(LeaseError::NotPrimary)
    }

    /// Renews a lease if this member is the leader. Returns `None` if it is not.
    ///
    /// # Errors
    /// The lease has expired but was not revoked in time, or this member's leadership was not confirmed in time.
    pub(crate) async fn renew_as_leader(&self, id: LeaseId) -> Result<Option<i64>, Error> {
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
    pub(crate) async fn lease_times_anywhere(
        &self,
        id: LeaseId,
        keys: bool,
    ) -> Result<Option<LeaseTimes>, Error> {
        let serve = || async move { self.lease_times_as_leader(id, keys).await.map(Some) };
        let forward = |urls: Vec<String>, timeout| async move {
            match self.parts().client.lease_times(&urls, id, keys, timeout).await {
                Ok(peer::LeaseTimes { granted_seconds, remaining_seconds, keys }) => {
                    Ok(Some(LeaseTimes { granted_seconds, remaining_seconds, keys }))
                }
                Err(LeaseError::NotFound) => Ok(None),
                Err(error) => Err(error),
            }
        };
        self.route(serve, forward).await
    }

    /// Returns the TTL of a lease. This member must be the leader.
    ///
    /// # Errors
    /// This member's leadership was not confirmed in time.
    pub(crate) async fn lease_times_as_leader(
        &self,
        id: LeaseId,
        keys: bool,
    ) -> Result<Option<LeaseTimes>, Error> {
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

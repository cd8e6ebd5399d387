//! Implements the interface that the API services use on [`Node`].

use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::time::Duration;

use api::error::Error;
use api::grpc::Status;
use api::member::{
    Backups, ClientCall, Config, LeaseTimes, Member, RaftStatus, ReadTimes, SlowRead, Waiter, WatchSent, Work,
};
use api::services::{Isolation, Passwords};
use apply::{ApplyError, Reply, Shared};
use backend::Backend;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use member::durable_commit::DurableChange;
use membership::ConfChange;
use mvcc::Store;
use mvcc::watch::Hub;
use proto::etcdserverpb::InternalRaftRequest;
use tokio::time::Instant;
use types::{LeaseId, MemberId, Version};

use super::{Node, lanes};
use crate::observe::slow;

impl From<super::Error> for Error {
    fn from(error: super::Error) -> Self {
        use super::Error as Node;
        match error {
            Node::TooManyRequests => Self::TooManyRequests,
            Node::TooLarge => Self::RequestTooLarge,
            Node::Timeout => Self::Timeout,
            Node::LeaderFailed => Self::TimeoutLeaderFailure,
            Node::ConnectionLost => Self::TimeoutConnectionLost,
            // Report a missing leader as an expired deadline, because that is what a client of etcd sees. Without a
            // leader, etcd blocks the request until its context expires.
            Node::NoLeader => Self::Status(api::grpc::Status::new(
                api::grpc::Code::DeadlineExceeded,
                "context deadline exceeded",
            )),
            Node::DiskStalled => Self::Status(Status::new(
                api::grpc::Code::Unavailable,
                "etcdserver: the disk of this member is stalled; use another member",
            )),
            Node::Stopped => Self::Stopped,
            Node::Backend(text) => Self::Other(text),
            Node::Apply(error) => refused(error),
        }
    }
}

fn refused(error: ApplyError) -> Error {
    match error {
        ApplyError::Corrupt => Error::Corrupt,
        ApplyError::NoSpace => Error::NoSpace,
        ApplyError::KeyNotFound => Error::KeyNotFound,
        ApplyError::LeaseNotFound(_) => Error::LeaseNotFound,
        ApplyError::LeaseExists(_) => Error::LeaseExists,
        ApplyError::LeaseTtlTooLarge => Error::LeaseTtlTooLarge,
        ApplyError::Compacted => Error::Compacted,
        ApplyError::FutureRevision => Error::FutureRevision,
        ApplyError::Membership(error) => error.into(),
        ApplyError::Auth(error) => error.into(),
        ApplyError::UnknownAlarmAction => Error::Other("etcdserver: unknown alarm action".to_owned()),
    }
}

impl Member for Node {
    fn propose(&self, request: InternalRaftRequest) -> impl Future<Output = Result<Reply, Error>> {
        Self::propose(self, request).map_err(Error::from)
    }

    fn propose_then(
        self: &Arc<Self>,
        request: InternalRaftRequest,
        deadline: Option<Instant>,
        mut waiter: impl Waiter,
    ) {
        debug_assert!(DurableChange::of(&request, self.progress()).is_none(), "this request needs `propose`");

        let encoded = self.admit(request).inspect(|encoded| waiter.proposed(&encoded.payload));
        self.wait_then(encoded, deadline.map(Instant::into_std), |result, stages| {
            let too_late = || Err(Status::deadline_exceeded().into());
            waiter.answer(result.map_or_else(too_late, |result| result.map_err(Error::from)), stages);
        });
    }

    fn response_delay(
        &self,
        reply: &Reply,
        request_bytes: usize,
        deadline: Option<Instant>,
    ) -> Option<BoxFuture<'static, ()>> {
        let (parts, deadline) = (self.parts(), deadline.map(Instant::into_std));
        match reply {
            Reply::LeaseRevoke(_) => {
                Some(parts.revocation_pace.delay(parts.api.request_timeout, deadline).boxed())
            }
            _ => {
                let delay = parts.write_pace.delay(self.progress().term(), reply, request_bytes, deadline)?;
                // A delayed write keeps its share of the memory budget, and other requests would time out waiting for it.
                let is_short_of_memory = parts.budget.as_ref().is_some_and(|budget| budget.is_contended());
                (!is_short_of_memory).then(|| delay.boxed())
            }
        }
    }

    async fn read_index(&self) -> Result<(), Error> {
        Ok(Self::read_index(self).await?)
    }

    async fn compaction_finished(&self) -> Result<(), Error> {
        // Wait for the most recently applied compaction request. `compacted_revision` returns its target revision,
        // even if the deletion of old records is still running.
        let accepted = self.parts().store.compacted_revision();
        Ok(self.compaction_done(accepted).await?)
    }

    async fn renew_lease(&self, id: LeaseId) -> Result<i64, Error> {
        self.renew_anywhere(id).await
    }

    async fn lease_times(&self, id: LeaseId, keys: bool) -> Result<Option<LeaseTimes>, Error> {
        self.lease_times_anywhere(id, keys).await
    }

    fn new_lease_id(&self) -> LeaseId {
        loop {
            let id = i64::try_from(lanes::next_id().0 & (u64::MAX >> 1)).unwrap_or_default();
            if id != 0 {
                return LeaseId(id);
            }
        }
    }

    async fn move_leader(&self, to: MemberId) -> Result<(), Error> {
        if to == self.id() { Ok(()) } else { self.transfer_leadership_to(to).await }
    }

    async fn change_members(&self, change: ConfChange, token: Option<&str>) -> Result<(), Error> {
        match change {
            ConfChange::Promote(id) => self.promote(id, token).await,
            change => Self::change_members(self, change).await,
        }
    }

    async fn wait_applied(&self, index: u64) -> Result<(), Error> {
        Ok(Self::wait_applied(self, index).await?)
    }

    fn passwords(&self) -> &Passwords {
        &self.parts().passwords
    }

    fn now(&self) -> Duration {
        self.clock().now()
    }

    fn unix_seconds(&self) -> u64 {
        self.clock().unix().as_secs()
    }

    fn store(&self) -> &Arc<Store> {
        &self.parts().store
    }

    fn hub(&self) -> &Hub {
        &self.parts().hub
    }

    fn backend(&self) -> &Backend {
        &self.parts().backend
    }

    fn shared(&self) -> &Shared {
        &self.parts().shared
    }

    fn raft(&self) -> RaftStatus {
        let progress = self.progress();
        // Read the applied index first, so that it never exceeds the commit index that is read afterwards.
        let applied_index = progress.applied.load(Acquire);
        let leadership = progress.leadership();
        RaftStatus {
            leader: Some(leadership.leader).filter(|leader| leader.0 != 0),
            term: leadership.term,
            applied_term: progress.applied_term.load(Relaxed),
            commit_index: progress.commit().max(applied_index),
            applied_index,
            is_learner: progress.is_learner.load(Relaxed),
        }
    }

    fn config(&self) -> &Config {
        &self.parts().api
    }

    fn accounting(&self) -> Option<&Arc<api::top::Accounting>> {
        Some(&self.parts().accounting)
    }

    fn budget(&self) -> Option<&Arc<api::grpc::Budget>> {
        self.parts().budget.as_ref()
    }

    fn bounds(&self) -> Option<&Arc<api::grpc::Bounds>> {
        Some(&self.parts().bounds)
    }

    fn count_client(&self, kind: ClientCall, version: &str) {
        let kind = match kind {
            ClientCall::Unary => "unary",
            ClientCall::Stream => "stream",
        };
        self.metrics().client_requests.inc([version, kind]);
    }

    async fn defragment(&self) -> Result<(), Error> {
        super::defragment::on_request(self.clone()).await
    }

    fn backups(&self) -> Option<&Backups> {
        self.parts().backups.as_ref()
    }

    fn is_quarantined(&self) -> bool {
        self.progress().health.is_quarantined()
    }

    fn isolation(&self) -> Option<&Arc<Isolation>> {
        Some(&self.parts().isolation)
    }

    fn delay_stop(&self) -> Option<tokio::sync::watch::Receiver<()>> {
        Some(self.parts().stop_delays.subscribe())
    }

    fn pending_write_age(&self) -> Duration {
        self.progress().pending_write_age()
    }

    fn is_blocked_by_wal(&self) -> bool {
        self.check_disk().is_err()
    }

    async fn report(&self, with_rollback: bool) -> Option<proto::retcdpb::MemberReport> {
        Some(super::report::build(self, with_rollback).await)
    }

    fn quarantined(&self) -> impl Future<Output = ()> {
        self.progress().health.quarantined()
    }

    fn serving(&self) -> tokio::sync::watch::Receiver<bool> {
        self.parts().serving.subscribe()
    }

    fn count_work(&self, work: Work, took: Duration) {
        let metrics = self.metrics();
        let histogram = match work {
            Work::Hash => &metrics.hash_duration,
            Work::HashRevision => &metrics.hash_rev_duration,
            Work::Snapshot => &metrics.backend_snapshot_duration,
        };
        histogram.observe(took);
    }

    fn count_sent(&self, sent: &WatchSent, took: Duration) {
        self.metrics().watch_sent(sent, took);
    }

    fn count_broken_stream(&self, api: &'static str) {
        self.metrics().stream_failures.with([api, "receive"]).inc();
    }

    fn count_read(&self, times: &ReadTimes) {
        self.metrics().read(times);
    }

    fn slow_read(&self, read: &SlowRead<'_>) {
        slow::report_read(read, self.config().slow_apply, self.metrics());
    }

    fn storage_version(&self) -> Option<Version> {
        let stored = backend::schema::storage_version(&self.backend().view());
        match stored {
            Ok(Some(version)) => Some(version),
            _ => backend::schema::detect_version(&self.backend().view()).ok(),
        }
    }
}

#[cfg(test)]
mod tests {
    use api::grpc::CallContext;
    use api::services::kv;

    use super::*;

    fn bytes_of<'a, Request, Answer: Future>(
        _handler: fn(&'a Node, &'a CallContext, Request) -> Answer,
    ) -> usize {
        size_of::<Answer>()
    }

    /// A waiting read occupies the size of its handler's future, which is also copied once. This test fails if the
    /// handler keeps an additional future alive across an `await`.
    #[test]
    fn reads_that_wait_are_small() {
        assert!(bytes_of(kv::range::<Node>) <= 1200, "{}", bytes_of(kv::range::<Node>));
    }
}

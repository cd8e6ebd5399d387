//! Keeps a call away from members that have no leader, where it would wait for its timeout.
//!
//! The call requires a leader at first. A member without one refuses it before it proposes anything, so even a write can be
//! sent to the next member. If no member has a leader, the call finally waits at one of them.

use std::any::Any;
use std::time::Duration;

use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use tokio::time::Instant;

use crate::call::Rpc;

/// This covers an election, and the replacement of a connection that leads through a load balancer.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after all endpoints have refused the call.
const ROUND_DELAY: Duration = Duration::from_millis(50);

/// The state of one call's search.
#[derive(Default)]
pub(crate) struct LeaderSearch {
    first_refusal: Option<Instant>,
    refusals: usize,
}

impl LeaderSearch {
    pub fn continues(&self) -> bool {
        self.first_refusal.is_none_or(|first| first.elapsed() < SEARCH_TIMEOUT)
    }

    /// Records a refusal, and waits until the next attempt is due.
    pub async fn after_refusal(&mut self, endpoints: usize) {
        self.first_refusal.get_or_insert_with(Instant::now);
        self.refusals += 1;
        if self.refusals.is_multiple_of(endpoints) {
            tokio::time::sleep(ROUND_DELAY).await;
        }
    }
}

/// Returns whether a request reads or changes keys or leases, and no member without a leader could answer it.
pub(crate) fn needs_leader<R: Rpc>(request: &R) -> bool {
    let request: &dyn Any = request;
    if let Some(range) = request.downcast_ref::<pb::RangeRequest>() {
        return !range.serializable;
    }
    if let Some(txn) = request.downcast_ref::<pb::TxnRequest>() {
        let is_serializable = |op: &pb::RequestOp| matches!(&op.request, Some(Request::RequestRange(range)) if range.serializable);
        return !txn.success.iter().chain(&txn.failure).all(is_serializable);
    }

    request.is::<pb::PutRequest>()
        || request.is::<pb::DeleteRangeRequest>()
        || request.is::<pb::CompactionRequest>()
        || request.is::<pb::LeaseGrantRequest>()
        || request.is::<pb::LeaseRevokeRequest>()
        || request.is::<pb::LeaseTimeToLiveRequest>()
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;
    use crate::fake::{self, Reply, say};
    use crate::{Client, Code, GetOptions};

    /// Returns a client of three members, of which the first `leaderless` have no leader. The list gets the member of each
    /// request that was not refused.
    async fn cluster(leaderless: usize) -> (Client, Arc<Mutex<Vec<usize>>>) {
        let accepted = Arc::new(Mutex::new(Vec::new()));
        let list = accepted.clone();
        let client = fake::client(3, move |call| {
            if call.member < leaderless && call.header("hasleader") == "true" {
                return Reply::Fail(Code::Unavailable, "etcdserver: no leader");
            }
            list.lock().unwrap().push(call.member);
            say(&())
        });
        (Client { seeks_leader: true, ..client.await }, accepted)
    }

    #[tokio::test(start_paused = true)]
    async fn calls_avoid_a_member_without_a_leader() {
        let (client, accepted) = cluster(1).await;
        let started = Instant::now();

        for _ in 0..3 {
            client.kv().put("k", "v").await.unwrap();
            client.kv().get("k").await.unwrap();
        }

        let accepted = accepted.lock().unwrap();
        assert!(accepted.len() == 6 && !accepted.contains(&0), "{accepted:?}");
        assert_eq!(started.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn without_any_leader_a_write_is_sent_once_and_a_serializable_read_does_not_wait() {
        let (client, accepted) = cluster(3).await;
        let started = Instant::now();

        client.kv().get_with("k", GetOptions::new().with_serializable()).await.unwrap();
        assert_eq!(started.elapsed(), Duration::ZERO);

        client.kv().put("k", "v").await.unwrap();
        assert!(started.elapsed() >= SEARCH_TIMEOUT);
        assert_eq!(accepted.lock().unwrap().len(), 2);
    }
}

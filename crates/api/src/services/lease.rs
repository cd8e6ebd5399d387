//! The Lease service: LeaseGrant, LeaseRevoke, LeaseKeepAlive, LeaseTimeToLive and LeaseLeases.
//!
//! **Source**: etcd `server/etcdserver/api/v3rpc/lease.go`, `server/etcdserver/v3_server.go`.

use std::time::Instant;

use apply::{Reply, quota};
use futures_util::future::{join_all, poll_immediate};
use proto::etcdserverpb as pb;
use tokio::sync::Semaphore;
use types::LeaseId;

use super::access::{self, LeaseKeys};
use super::kv::{check_quota, unexpected};
use crate::error::Error;
use crate::grpc::{CallContext, Kind, Requests, Responses};
use crate::member::{Headers, Member};

/// How many renewals of one stream the leader runs at a time.
const RENEWALS_ON_LEADER: usize = 256;
/// How many a follower forwards at a time. Each needs a connection to the leader.
const RENEWALS_ON_FOLLOWER: usize = 4;
/// The connections that all streams share, beyond the one per stream that etcd needs too. Those of all followers must
/// fit into the file descriptors that the leader keeps in reserve.
static EXTRA_CONNECTIONS: Semaphore = Semaphore::const_new(16);

/// Handles `Lease.LeaseGrant`.
pub async fn grant<M: Member>(
    member: &M,
    context: &CallContext,
    mut request: pb::LeaseGrantRequest,
) -> Result<pb::LeaseGrantResponse, Error> {
    check_quota(member, quota::lease_grant_cost()).await?;
    access::require(member, context).await?;
    if let Some(bounds) = member.bounds() {
        bounds.check(Kind::Lease, member.shared().lessor.lock().len())?;
    }

    if request.id == 0 {
        request.id = member.new_lease_id().0;
    }
    let request = pb::InternalRaftRequest { lease_grant: Some(request), ..Default::default() };
    match access::propose(member, context, request).await? {
        Reply::LeaseGrant(mut response) => {
            member.complete(&mut response.header);
            Ok(response)
        }
        other => Err(unexpected(&other)),
    }
}

/// Handles `Lease.LeaseRevoke`.
pub async fn revoke<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::LeaseRevokeRequest,
) -> Result<pb::LeaseRevokeResponse, Error> {
    access::require(member, context).await?;
    let request = pb::InternalRaftRequest { lease_revoke: Some(request), ..Default::default() };
    let reply = access::propose(member, context, request).await?;
    if let Some(delay) = member.response_delay(&reply, 0, context.deadline) {
        delay.await;
    }

    match reply {
        Reply::LeaseRevoke(mut response) => {
            member.complete(&mut response.header);
            Ok(response)
        }
        other => Err(unexpected(&other)),
    }
}

/// Handles `Lease.LeaseKeepAlive`. Sends one response per request, in order, until the client closes its side.
///
/// Unlike in etcd, a renewal may have to wait for a quorum. The requests that have already arrived therefore run
/// together, and share that wait. Otherwise the last leases of a busy stream could expire.
pub async fn keep_alive<M: Member>(
    member: &M,
    context: &CallContext,
    mut requests: Requests<pb::LeaseKeepAliveRequest>,
    responses: &mut Responses,
) -> Result<(), Error> {
    loop {
        let mut batch = vec![requests.next().await];
        let _in_flight = responses.connection().finish_before_stop();

        let is_leader = member.raft().leader == Some(member.config().member_id);
        let wanted = if is_leader { 0 } else { RENEWALS_ON_FOLLOWER - 1 };
        let mut extra: Vec<_> = (0..wanted).map_while(|_| EXTRA_CONNECTIONS.try_acquire().ok()).collect();
        let limit = if is_leader { RENEWALS_ON_LEADER } else { 1 + extra.len() };
        while batch.len() < limit
            && matches!(batch.last(), Some(Some(Ok(_))))
            && let Some(next) = poll_immediate(requests.next()).await
        {
            batch.push(next);
        }
        extra.truncate(batch.len() - 1);

        // All renewals end before anything is sent, so that a client that does not read keeps no lock.
        let timed = async |request| (renew(member, context, request).await, Instant::now());
        let outcomes = join_all(batch.iter().flatten().flatten().copied().map(timed)).await;
        drop(extra);
        for (outcome, renewed_at) in outcomes {
            responses.send(&aged(outcome?, renewed_at)).await?;
        }

        match batch.pop().flatten() {
            Some(Ok(_)) => {}
            None => return Ok(()),
            Some(Err(status)) => {
                if status.code != crate::grpc::Code::Canceled {
                    tracing::warn!(error = %status, "failed to receive lease keepalive request from gRPC stream");
                    member.count_broken_stream("lease-keepalive");
                }
                return Err(status.into());
            }
        }
    }
}

/// Deducts the time that a response has waited for others, because clients count the TTL from its arrival. The result
/// stays above 0, which means that the lease does not exist.
fn aged(mut response: pb::LeaseKeepAliveResponse, renewed_at: Instant) -> pb::LeaseKeepAliveResponse {
    if response.ttl > 0 {
        response.ttl = response.ttl.saturating_sub_unsigned(renewed_at.elapsed().as_secs()).max(1);
    }
    response
}

/// Renews a lease once. For an unknown lease, the response has a TTL of 0.
pub async fn renew<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::LeaseKeepAliveRequest,
) -> Result<pb::LeaseKeepAliveResponse, Error> {
    // Build the response header before renewing. If it were built afterwards, the lease could be revoked in between,
    // and the client would see a successful renewal at a revision at which the lease no longer exists.
    let header = Some(member.header());
    access::leases(member, context, &[LeaseId(request.id)], LeaseKeys::Write).await?;
    let ttl = match member.renew_lease(LeaseId(request.id)).await {
        Ok(ttl) => ttl,
        Err(Error::LeaseNotFound) => 0,
        Err(error) => return Err(error),
    };
    Ok(pb::LeaseKeepAliveResponse { header, id: request.id, ttl })
}

/// Handles `Lease.LeaseTimeToLive`. For an unknown lease, the response has a TTL of -1.
pub async fn time_to_live<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::LeaseTimeToLiveRequest,
) -> Result<pb::LeaseTimeToLiveResponse, Error> {
    access::require(member, context).await?;
    let auth_revision = member.shared().auth().revision();
    if request.keys {
        access::leases(member, context, &[LeaseId(request.id)], LeaseKeys::Read).await?;
    }
    let times = match member.lease_times(LeaseId(request.id), request.keys).await {
        Ok(times) => times,
        Err(Error::LeaseNotFound) => None,
        Err(error) => return Err(error),
    };
    let auth = member.shared().auth();
    if request.keys && auth.is_enabled() && auth.revision() != auth_revision {
        return Err(Error::AuthOldRevision);
    }
    let header = Some(member.header());
    let id = request.id;
    Ok(match times {
        None => pb::LeaseTimeToLiveResponse { header, id, ttl: -1, ..Default::default() },
        Some(times) => pb::LeaseTimeToLiveResponse {
            header,
            id,
            ttl: times.remaining_seconds,
            granted_ttl: times.granted_seconds,
            keys: times.keys,
        },
    })
}

/// Handles `Lease.LeaseLeases`, using this member's local state.
pub async fn leases<M: Member>(
    member: &M,
    context: &CallContext,
    _: pb::LeaseLeasesRequest,
) -> Result<pb::LeaseLeasesResponse, Error> {
    let leases = member.shared().lessor.lock().leases();
    let ids: Vec<LeaseId> = leases.iter().map(|lease| lease.id).collect();
    access::leases(member, context, &ids, LeaseKeys::Read).await?;
    let leases = leases.iter().map(|lease| pb::LeaseStatus { id: lease.id.0 }).collect();
    Ok(pb::LeaseLeasesResponse { header: Some(member.header()), leases })
}

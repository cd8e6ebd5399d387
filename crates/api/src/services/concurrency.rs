//! The Lock and Election services, which are built on transactions and watches and run inside the server.
//!
//! Each contender puts the key `<name>/<lease ID in hex>`, attached to its lease. The oldest key under the prefix holds
//! the lock or is the leader. Every other contender waits for the deletion of the key just before its own.
//!
//! etcd implements these services as a client of its own server, which loses the gRPC codes of errors. For
//! compatibility, errors here also have the code `Unknown` and their usual message.
//!
//! **Source**: etcd `server/etcdserver/api/{v3lock,v3election}`, `client/v3/concurrency`.

use std::sync::Arc;

use auth::Identity;
use bytes::Bytes;
use mvcc::EventKind;
use pb::request_op::Request;
use pb::response_op::Response;
use proto::{etcdserverpb as pb, mvccpb, v3electionpb as electionpb, v3lockpb as lockpb};
use types::{KeyRange, LeaseId, prefix_end};

use super::watch::Watcher;
use super::watch_access::{StreamUser, WatchedRange, access_lost};
use super::{access, kv, lease};
use crate::error::Error;
use crate::grpc::{CallContext, ClientEof, Code, Responses, SMALL_REQUEST_BYTES, Status};
use crate::member::{Headers, Member};

/// The TTL of the lease that the server grants if the request has none. The server does not renew it.
const SESSION_TTL_SECONDS: i64 = 60;

/// Handles `Lock.Lock`. If the future is dropped while it waits for the lock, the caller's key is deleted, so the
/// caller leaves the queue for the lock.
pub async fn lock<M: Member>(
    member: &Arc<M>,
    context: &CallContext,
    request: lockpb::LockRequest,
) -> Result<lockpb::LockResponse, Error> {
    lock_until(member, context, request, ClientEof::default()).await.map_err(as_client_error)
}

/// Like [`lock`], but also leaves the queue at `eof`. The caller applies [`as_client_error`].
pub(super) async fn lock_until<M: Member>(
    member: &Arc<M>,
    context: &CallContext,
    request: lockpb::LockRequest,
    eof: ClientEof,
) -> Result<lockpb::LockResponse, Error> {
    let lease = session_lease(&**member, context, request.lease).await?;
    let prefix = prefix_of(&request.name);
    let key = contender_key(&prefix, lease);
    let oldest = || op(Request::RequestRange(oldest_under(&prefix)));
    let response =
        contend(&**member, context, &key, lease, Bytes::new(), vec![oldest()], vec![oldest()]).await?;
    let header = response.header;
    let mine = own_revision(&response)?;
    let owner = match response.responses.get(1).map(|response| &response.response) {
        Some(Some(Response::ResponseRange(range))) => range.kvs.first(),
        _ => None,
    };
    if owner.is_none_or(|owner| owner.create_revision == mine) {
        return Ok(lockpb::LockResponse { header, key });
    }

    let wait = async {
        wait_for_deletions(&**member, context, &prefix, mine - 1, eof).await?;
        read_own_key(&**member, context, &key, mine).await
    };
    let own = KeyGuard::hold(member, context, &key).during(wait).await?;
    let own = own.ok_or_else(|| Error::Other("mutex: session is expired".to_owned()))?;
    Ok(lockpb::LockResponse { header: Some(own), key })
}

/// Handles `Lock.Unlock`. An unknown key is not an error.
pub async fn unlock<M: Member>(
    member: &M,
    context: &CallContext,
    request: lockpb::UnlockRequest,
) -> Result<lockpb::UnlockResponse, Error> {
    let delete = pb::DeleteRangeRequest { key: request.key, ..Default::default() };
    let response = kv::delete_range(member, context, delete).await.map_err(as_client_error)?;
    Ok(lockpb::UnlockResponse { header: response.header })
}

/// Handles `Election.Campaign`. Dropping the future withdraws the candidate.
pub async fn campaign<M: Member>(
    member: &Arc<M>,
    context: &CallContext,
    request: electionpb::CampaignRequest,
) -> Result<electionpb::CampaignResponse, Error> {
    campaign_until(member, context, request, ClientEof::default()).await.map_err(as_client_error)
}

/// Like [`campaign`], but also leaves the queue at `eof`. The caller applies [`as_client_error`].
pub(super) async fn campaign_until<M: Member>(
    member: &Arc<M>,
    context: &CallContext,
    request: electionpb::CampaignRequest,
    eof: ClientEof,
) -> Result<electionpb::CampaignResponse, Error> {
    let lease = session_lease(&**member, context, request.lease).await?;
    let prefix = prefix_of(&request.name);
    let key = contender_key(&prefix, lease);
    let response = contend(&**member, context, &key, lease, request.value.clone(), vec![], vec![]).await?;
    let rev = own_revision(&response)?;
    let leader = electionpb::LeaderKey { name: request.name, key: key.clone(), rev, lease: lease.0 };

    let wait = async {
        if own_record(&response).is_some_and(|existing| existing.value != request.value) {
            put_if_created_at(&**member, context, &leader, request.value).await?;
        }

        // As in etcd, only a canceled wait withdraws the candidate. Otherwise the key stays for a repeated call.
        match wait_for_deletions(&**member, context, &prefix, rev - 1, eof).await {
            Ok(()) => Ok(read_own_key(&**member, context, &key, rev).await),
            Err(error) if error.status().code == Code::Canceled => Err(error),
            Err(error) => Ok(Err(error)),
        }
    };
    let own = KeyGuard::hold(member, context, &key).during(wait).await??;
    own.ok_or_else(|| Error::Other("election: session is expired".to_owned()))?;
    Ok(electionpb::CampaignResponse { header: response.header, leader: Some(leader) })
}

/// Handles `Election.Proclaim`.
pub async fn proclaim<M: Member>(
    member: &M,
    context: &CallContext,
    request: electionpb::ProclaimRequest,
) -> Result<electionpb::ProclaimResponse, Error> {
    let leader = request.leader.ok_or_else(missing_leader)?;
    session_lease(member, context, leader.lease).await.map_err(as_client_error)?;
    let header = put_if_created_at(member, context, &leader, request.value).await.map_err(as_client_error)?;
    Ok(electionpb::ProclaimResponse { header })
}

/// Handles `Election.Resign`. It is not an error if the caller is not the leader.
pub async fn resign<M: Member>(
    member: &M,
    context: &CallContext,
    request: electionpb::ResignRequest,
) -> Result<electionpb::ResignResponse, Error> {
    let leader = request.leader.ok_or_else(missing_leader)?;
    session_lease(member, context, leader.lease).await.map_err(as_client_error)?;
    let delete = pb::DeleteRangeRequest { key: leader.key.clone(), ..Default::default() };
    let txn = pb::TxnRequest {
        compare: vec![created_at(leader.key, leader.rev)],
        success: vec![op(Request::RequestDeleteRange(delete))],
        failure: vec![],
    };
    let response = kv::txn(member, context, txn).await.map_err(as_client_error)?;
    Ok(electionpb::ResignResponse { header: response.header })
}

/// Handles `Election.Leader`.
pub async fn leader<M: Member>(
    member: &M,
    context: &CallContext,
    request: electionpb::LeaderRequest,
) -> Result<electionpb::LeaderResponse, Error> {
    let reply =
        kv::range(member, context, oldest_under(&prefix_of(&request.name))).await.map_err(as_client_error)?;
    match reply.decode_kvs().map_err(as_client_error)?.pop() {
        Some(kv) => Ok(electionpb::LeaderResponse { header: reply.header, kv: Some(kv) }),
        None => Err(as_client_error(Error::Other("election: no leader".to_owned()))),
    }
}

/// Handles `Election.Observe`. Streams the current leader's value and its updates, and then those of each later leader.
/// As in etcd, a failed read or watch ends the stream without an error. An event that the user may no longer read ends
/// it with `Unavailable`, like a watch.
pub async fn observe<M: Member>(
    member: &M,
    context: &CallContext,
    request: electionpb::LeaderRequest,
    responses: &mut Responses,
) -> Result<(), Error> {
    match follow_leaders(member, context, request, responses).await {
        Err(Error::Other(_)) => Ok(()),
        outcome => outcome,
    }
}

async fn follow_leaders<M: Member>(
    member: &M,
    context: &CallContext,
    request: electionpb::LeaderRequest,
    responses: &mut Responses,
) -> Result<(), Error> {
    let prefix = prefix_of(&request.name);
    let election = WatchedRange::new(&prefix, &prefix_end(&prefix));
    let mut user = StreamUser::of(member, context);
    let next_event = async |watcher: &mut Watcher, user: &StreamUser, responses: &mut Responses| {
        let event = or_gone(watcher.next(), responses).await?;
        if user.may_read(member.shared().auth(), &election) { Ok(event) } else { Err(access_lost()) }
    };

    loop {
        let reply = kv::range(member, context, oldest_under(&prefix)).await.map_err(as_client_error)?;
        let read_revision = reply.header.map_or(0, |header| header.revision);
        let (revision, kv) = match reply.into_message()?.kvs.pop() {
            Some(kv) => (read_revision, kv),
            None => {
                let end = prefix_end(&prefix);
                let (mut puts, who) = watcher(member, context, prefix.clone(), end, read_revision).await?;
                user.identify(who);
                loop {
                    let event = next_event(&mut puts, &user, responses).await?;
                    if event.kind == EventKind::Put {
                        break (event.kv.mod_revision, event.kv);
                    }
                }
            }
        };
        // A slice of the record would keep its value in memory.
        let key = Bytes::copy_from_slice(&kv.key);
        let header = Some(member.header_at(revision));
        responses.send(&electionpb::LeaderResponse { header, kv: Some(kv) }).await?;
        let (mut changes, who) = watcher(member, context, key, Bytes::new(), revision + 1).await?;
        user.identify(who);
        loop {
            let event = next_event(&mut changes, &user, responses).await?;
            if event.kind == EventKind::Delete {
                break;
            }
            responses.pace_events(Some(changes.stream.clone()));
            let header = Some(member.header_at(event.revision));
            responses.send(&electionpb::LeaderResponse { header, kv: Some(event.kv) }).await?;
        }
    }
}

/// Waits for the next event, or fails if the client cancels the call.
async fn or_gone<T>(
    next: impl Future<Output = Result<T, Error>>,
    responses: &mut Responses,
) -> Result<T, Error> {
    let gone = std::future::poll_fn(|cx| responses.poll_gone(cx));
    tokio::select! {
        biased;
        next = next => next.map_err(as_client_error),
        () = gone => Err(Error::Status(Status::canceled())),
    }
}

/// Returns the lease from the request, or grants a new one if the request has none.
async fn session_lease<M: Member>(member: &M, context: &CallContext, id: i64) -> Result<LeaseId, Error> {
    if id != 0 {
        return Ok(LeaseId(id));
    }
    let grant = pb::LeaseGrantRequest { id: 0, ttl: SESSION_TTL_SECONDS };
    lease::grant(member, context, grant).await.map(|granted| LeaseId(granted.id))
}

fn prefix_of(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// Builds a contender's key. As in Go, a negative lease ID is formatted with a minus sign.
fn contender_key(prefix: &[u8], lease: LeaseId) -> Bytes {
    let sign = if lease.0 < 0 { "-" } else { "" };
    [prefix, format!("{sign}{:x}", lease.0.unsigned_abs()).as_bytes()].concat().into()
}

fn oldest_under(prefix: &Bytes) -> pb::RangeRequest {
    by_creation(prefix, pb::range_request::SortOrder::Ascend)
}

fn by_creation(prefix: &Bytes, order: pb::range_request::SortOrder) -> pb::RangeRequest {
    pb::RangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        limit: 1,
        sort_order: order as i32,
        sort_target: pb::range_request::SortTarget::Create as i32,
        ..Default::default()
    }
}

fn op(request: Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

fn created_at(key: Bytes, revision: i64) -> pb::Compare {
    pb::Compare {
        result: pb::compare::CompareResult::Equal as i32,
        target: pb::compare::CompareTarget::Create as i32,
        key,
        target_union: Some(pb::compare::TargetUnion::CreateRevision(revision)),
        ..Default::default()
    }
}

/// Creates the contender's key, or reads it if it already exists.
async fn contend<M: Member>(
    member: &M,
    context: &CallContext,
    key: &Bytes,
    lease: LeaseId,
    value: Bytes,
    mut if_new: Vec<pb::RequestOp>,
    mut if_there: Vec<pb::RequestOp>,
) -> Result<pb::TxnResponse, Error> {
    let put = pb::PutRequest { key: key.clone(), value, lease: lease.0, ..Default::default() };
    if_new.insert(0, op(Request::RequestPut(put)));
    let get = pb::RangeRequest { key: key.clone(), ..Default::default() };
    if_there.insert(0, op(Request::RequestRange(get)));
    let txn =
        pb::TxnRequest { compare: vec![created_at(key.clone(), 0)], success: if_new, failure: if_there };

    // The call holds no permit while it waits, and the transaction repeats the name several times.
    let len = prost::Message::encoded_len(&txn);
    let _permit = match member.budget().filter(|_| len > SMALL_REQUEST_BYTES) {
        Some(budget) => Some(budget.admit_request(len).await?),
        None => None,
    };
    kv::txn_without_delay(member, context, txn).await
}

/// Returns the contender's key-value pair, if it already existed.
fn own_record(response: &pb::TxnResponse) -> Option<&mvccpb::KeyValue> {
    match response.responses.first().map(|response| &response.response) {
        Some(Some(Response::ResponseRange(range))) => range.kvs.first(),
        _ => None,
    }
}

/// Returns the create revision of the contender's key.
fn own_revision(response: &pb::TxnResponse) -> Result<i64, Error> {
    if response.succeeded {
        return Ok(response.header.map_or(0, |header| header.revision));
    }
    let found = own_record(response).map(|kv| kv.create_revision);
    found.ok_or_else(|| {
        Error::Other("etcdserver: the contender's key is missing from the transaction response".to_owned())
    })
}

async fn put_if_created_at<M: Member>(
    member: &M,
    context: &CallContext,
    leader: &electionpb::LeaderKey,
    value: Bytes,
) -> Result<Option<pb::ResponseHeader>, Error> {
    let put = pb::PutRequest { key: leader.key.clone(), value, lease: leader.lease, ..Default::default() };
    let txn = pb::TxnRequest {
        compare: vec![created_at(leader.key.clone(), leader.rev)],
        success: vec![op(Request::RequestPut(put))],
        failure: vec![],
    };
    let response = kv::txn(member, context, txn).await?;
    match response.succeeded {
        true => Ok(response.header),
        false => Err(Error::Other("election: not leader".to_owned())),
    }
}

/// Waits until all keys under the prefix that were created at or before `max_create_revision` are deleted.
/// Fails at `eof`, unless there is nothing to wait for.
async fn wait_for_deletions<M: Member>(
    member: &M,
    context: &CallContext,
    prefix: &Bytes,
    max_create_revision: i64,
    mut eof: ClientEof,
) -> Result<(), Error> {
    loop {
        let newest_before = pb::RangeRequest {
            max_create_revision,
            ..by_creation(prefix, pb::range_request::SortOrder::Descend)
        };
        let reply = kv::range(member, context, newest_before).await?;
        let Some(before) = reply.decode_kvs()?.pop() else { return Ok(()) };
        let revision = reply.header.map_or(0, |header| header.revision);
        let (mut changes, _) = watcher(member, context, before.key, Bytes::new(), revision).await?;
        loop {
            let event = tokio::select! {
                biased;
                () = eof.reached() => return Err(Error::Status(Status::canceled())),
                event = changes.next() => event?,
            };
            if event.kind == EventKind::Delete {
                break;
            }
        }
    }
}

/// Checks that the caller's lock or election key still exists after the wait for all older keys. If so, returns the
/// response header of the read.
///
/// Returns `None` if the key was deleted, even if it has been created again since. The new key belongs to another
/// call, which is at the end of the queue.
async fn read_own_key<M: Member>(
    member: &M,
    context: &CallContext,
    key: &Bytes,
    create_revision: i64,
) -> Result<Option<pb::ResponseHeader>, Error> {
    let reply =
        kv::range(member, context, pb::RangeRequest { key: key.clone(), ..Default::default() }).await?;
    let survived = reply.decode_kvs()?.iter().any(|kv| kv.create_revision == create_revision);
    Ok(reply.header.filter(|_| survived))
}

/// Creates a watcher, after checking that the caller may read the range. Also returns who the caller is.
async fn watcher<M: Member>(
    member: &M,
    context: &CallContext,
    key: Bytes,
    range_end: Bytes,
    start_revision: i64,
) -> Result<(Watcher, Identity), Error> {
    let who = if member.shared().auth().is_enabled() {
        Box::pin(access::may_read(member, context, &key, &range_end)).await?
    } else {
        Identity::default()
    };

    let range = KeyRange::from_wire(key, range_end);
    let watcher =
        Watcher::new(member, range, start_revision).map_err(|error| Error::Other(error.to_string()))?;
    Ok((watcher, who))
}

/// Deletes a contender's key if its wait fails or is dropped.
struct KeyGuard<M: Member> {
    member: Arc<M>,
    context: CallContext,
    key: Option<Bytes>,
    /// A stop ends the waiting calls. Their keys would block the lock for as long as their leases are renewed.
    stop_delay: Option<tokio::sync::watch::Receiver<()>>,
}

impl<M: Member> KeyGuard<M> {
    fn hold(member: &Arc<M>, context: &CallContext, key: &Bytes) -> Self {
        Self {
            member: member.clone(),
            context: context.clone(),
            key: Some(key.clone()),
            stop_delay: member.delay_stop(),
        }
    }

    /// Keeps the key if `wait` succeeds.
    ///
    /// An error is returned only after the deletion has ended, as in etcd. The client may repeat the call on another
    /// member and get the lock with the same key, and a late deletion would then give the lock to a second client.
    async fn during<T>(mut self, wait: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let stop = async {
            match &mut self.stop_delay {
                Some(stop_delay) => drop(stop_delay.changed().await),
                None => std::future::pending().await,
            }
        };
        let outcome = tokio::select! {
            biased;
            outcome = wait => outcome,
            () = stop => Err(Error::Stopped),
        };

        if outcome.is_ok() {
            self.key = None;
        }
        if let Some(deletion) = self.start_deletion() {
            let _ = deletion.await;
        }
        outcome
    }

    /// Deletes the key in a separate task, which continues if the call is dropped.
    fn start_deletion(&mut self) -> Option<tokio::task::JoinHandle<()>> {
        let key = self.key.take()?;
        let (member, context) = (self.member.clone(), self.context.clone());
        let stop_delay = self.stop_delay.take();

        Some(tokio::task::spawn_local(async move {
            let delete = pb::DeleteRangeRequest { key, ..Default::default() };
            if let Err(error) = kv::delete_range(&*member, &context, delete).await {
                tracing::warn!(%error, "failed to delete the key of an abandoned lock or election request");
            }
            drop(stop_delay);
        }))
    }
}

impl<M: Member> Drop for KeyGuard<M> {
    fn drop(&mut self) {
        self.start_deletion();
    }
}

fn missing_leader() -> Error {
    Error::Status(Status::new(Code::Unknown, "\"leader\" field must be provided"))
}

/// Changes an error's code to `Unknown` and keeps its message. etcd does the same, because its Lock and Election
/// services call the server through an internal client that loses the code.
pub(super) fn as_client_error(error: Error) -> Error {
    match error {
        // Prefix quotas and memory bounds exist only in retcd, so they keep their code.
        Error::Status(status) if matches!(status.code, Code::Canceled | Code::ResourceExhausted) => {
            Error::Status(status)
        }
        // etcd's internal client returns Go's own error for this. Clients repeat the call, which waited for a leader.
        Error::Status(status) if status.code == Code::DeadlineExceeded => Error::Status(status),
        // A stopping etcd closes the connection, which clients report as `Unavailable` too.
        Error::Stopped => Error::Stopped,
        error => Error::Other(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_the_recipes() {
        assert_eq!(contender_key(b"name/", LeaseId(0x1f)), "name/1f");
        assert_eq!(contender_key(b"name/", LeaseId(-1)), "name/-1");
    }
}

//! `--experimental-leasing-prefix`: serves linearizable reads from memory for keys that this proxy has claimed.
//!
//! A *claim* on key `k` is exclusive ownership of it, recorded as the *claim key* `<prefix>k` under the lease of the
//! proxy's session. Other proxies must have the owner release the claim before they write `k`.
//!
//! ```text
//! read k ── cached? ─▶ respond
//!    └ no ─▶ txn: <prefix>k does not exist, and k has no lease?
//!              then  get k, put <prefix>k "" with the session's lease  ─▶ claimed and cached
//!              else  get k, get <prefix>k                              ─▶ respond without caching
//! write k ─▶ txn: <prefix>k was created no later than our claim (0 if we have none)?
//!              then  apply the write                                   ─▶ update the cache if we hold the claim
//!              else  get <prefix>k ─▶ txn: still that claim? put <prefix>k "REVOKE", keeping its lease
//!                                     wait until <prefix>k is deleted, then retry
//! watch <prefix>* ── "REVOKE" with our lease ─▶ drop k from the cache, then delete <prefix>k
//! ```
//!
//! The claim keys, their values and their leases have etcd's format, so retcd proxies, etcd proxies and Go programs
//! that use etcd's `leasing` package can share a prefix. Every writer of a claimed key must follow this protocol. The
//! proxy notices a write that bypasses it late or never. That includes writes sent directly to a member and writes made
//! by locks or elections.
//!
//! Invariants (enforced in [`claims`] and [`requests`]):
//! - A cached value is served only while its claim key certainly exists under this proxy's lease. The proxy drops the
//!   value before it deletes the claim key. It assumes that the lease expires one TTL after the last successful renewal
//!   *began*, which is no later than the cluster expires it. As in etcd, a client that deletes another owner's claim
//!   keys, for example by deleting the prefix, breaks this guarantee until the watch reports the deletion.
//! - While a write through this proxy is in progress, reads of the keys that it may change go to the cluster.
//!   Afterwards the new value is cached if there was no concurrent write, and is read again otherwise.
//! - A write with an unknown outcome ends the claim. If the write is applied late, there is either no claim or a newer
//!   claim that makes it fail.
//! - The session ends if the watch or the lease is lost, or if a claim cannot be released. The proxy then drops all
//!   cached values, revokes the lease and starts a new session. Without a session, reads and writes still work but
//!   bypass the cache.
//!
//! Requests with an auth token are never served from memory and never claim keys, because the cluster must check their
//! permissions. As in etcd, such clients need permission for the claim keys in order to write. The session ends if the
//! cluster starts to reject requests without a token.
//!
//! **Source**: etcd `client/v3/leasing` for the protocol. The differences are listed as K95 in
//! `dev/interop/compat/differences.tsv`.

mod claims;
mod requests;
mod session;
#[cfg(test)]
mod tests;
mod values;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, Code, Error};
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::cache::Span;
use super::upstream::{Upstream, is_refusal};
use claims::{Acquired, Claims, PendingWrite, Read, Release, Ticket, WriteOutcome};
use requests::{REVOKE, Writes};

/// The session TTL, which is the same as in etcd.
const TTL: Duration = Duration::from_secs(60);
/// Before a write, other proxies must release the written keys that they own. This is the maximum number of concurrent
/// release requests per write.
const REVOKES_AT_ONCE: usize = 16;

/// A command for the session task.
#[derive(Debug)]
enum Command {
    /// Give up ownership of a key by deleting its claim key in the cluster.
    Release(Release),
    /// End the session that has this lease.
    End(i64),
}

/// The KV service with the leasing protocol applied.
pub(crate) struct Leasing {
    upstream: Arc<Upstream>,
    prefix: Bytes,
    claims: Mutex<Claims>,
    commands: mpsc::UnboundedSender<Command>,
}

impl Leasing {
    /// Starts leasing. Call this on a worker's runtime, because the session task will run there.
    pub(crate) fn start(upstream: Arc<Upstream>, prefix: &str) -> Arc<Self> {
        Self::with_ttl(upstream, prefix, TTL).0
    }

    /// Like [`Leasing::start`], but takes the session TTL and also returns a handle to the session task.
    fn with_ttl(upstream: Arc<Upstream>, prefix: &str, ttl: Duration) -> (Arc<Self>, AbortHandle) {
        let prefix = Bytes::copy_from_slice(prefix.as_bytes());
        let (commands, queue) = mpsc::unbounded_channel();
        let claims = Mutex::new(Claims::new(&prefix));
        let leasing = Arc::new(Self { upstream, prefix, claims, commands });
        let session = tokio::spawn(session::run(leasing.clone(), queue, ttl));
        (leasing, session.abort_handle())
    }

    /// Ends the session and drops all cached values, because anonymous clients may no longer be allowed to read them.
    pub(crate) fn forget(&self) {
        let lease = self.claims.lock().lease();
        self.end_session(lease);
    }

    /// Handles `KV.Range`. Only anonymous requests are served from memory.
    pub(crate) async fn range(
        &self,
        client: &Client,
        is_anonymous: bool,
        request: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Error> {
        if is_anonymous {
            let found = self.claims.lock().read(&request, Instant::now());
            match found {
                Read::Cached(answer) => return Ok(answer),
                Read::Claim(ticket) => {
                    if let Some(answer) = self.acquire(client, &request, ticket).await? {
                        return Ok(answer);
                    }
                }
                Read::Forward => {}
            }
        }
        self.upstream.range(client, request).await
    }

    /// Reads a key and, in the same transaction, tries to claim it so that its value can be cached. Returns `None` if
    /// the request failed, in which case the caller should fall back to a plain read.
    async fn acquire(
        &self,
        client: &Client,
        request: &pb::RangeRequest,
        ticket: Ticket,
    ) -> Result<Option<pb::RangeResponse>, Error> {
        let mut acquiring = AcquireGuard { leasing: self, ticket, outcome: Acquired::Unknown };
        let (key, lease) = (acquiring.ticket.key.clone(), acquiring.ticket.lease);
        let txn = requests::acquire(&self.prefix, &key, lease);
        let response = match self.upstream.txn(client, txn).await {
            Ok(response) => response,
            Err(error @ (Error::DeadlineExceeded | Error::Canceled)) => return Err(error),
            Err(error) => {
                if error.is_server("requested lease not found") {
                    self.end_session(lease);
                }
                acquiring.outcome = Acquired::Failed;
                return Ok(None);
            }
        };
        let header = response.header.unwrap_or_default();
        let was_free = response.succeeded;
        let mut ranges = response.responses.into_iter().map(|response| match response.response {
            Some(Response::ResponseRange(range)) => range.kvs.into_iter().next(),
            _ => None,
        });
        let (cached, claim) = (ranges.next().flatten(), ranges.next().flatten());
        let created = match claim {
            _ if was_free => Some(header.revision),
            Some(claim) if claim.lease == lease && claim.value != REVOKE => Some(claim.create_revision),
            _ => None,
        };
        let answer = values::answer(&cached, request, header);
        acquiring.outcome = match created {
            Some(created) => Acquired::Claimed(created, cached, Some(header)),
            None => Acquired::Taken(header.revision),
        };
        Ok(Some(answer))
    }

    /// Handles `KV.Put`.
    pub(crate) async fn put(
        &self,
        client: &Client,
        request: pb::PutRequest,
    ) -> Result<pb::PutResponse, Error> {
        self.upstream.refuse_empty(&request.key)?;
        match self.write(client, Request::RequestPut(request)).await? {
            (header, Some(Response::ResponsePut(put))) => Ok(pb::PutResponse { header, ..put }),
            _ => Err(unreadable()),
        }
    }

    /// Handles `KV.DeleteRange`.
    pub(crate) async fn delete_range(
        &self,
        client: &Client,
        request: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, Error> {
        self.upstream.refuse_empty(&request.key)?;
        match self.write(client, Request::RequestDeleteRange(request)).await? {
            (header, Some(Response::ResponseDeleteRange(delete))) => {
                Ok(pb::DeleteRangeResponse { header, ..delete })
            }
            _ => Err(unreadable()),
        }
    }

    /// Handles `KV.Txn`.
    pub(crate) async fn txn(
        &self,
        client: &Client,
        is_anonymous: bool,
        request: pb::TxnRequest,
    ) -> Result<pb::TxnResponse, Error> {
        if is_anonymous && let Some(answer) = self.claims.lock().evaluate(&request, Instant::now()) {
            return Ok(answer);
        }
        let operation = Request::RequestTxn(request);
        if Writes::of(&operation).is_empty() {
            let Request::RequestTxn(request) = operation else { return Err(unreadable()) };
            return self.upstream.txn(client, request).await;
        }
        match self.write(client, operation).await? {
            (header, Some(Response::ResponseTxn(txn))) => Ok(pb::TxnResponse { header, ..txn }),
            _ => Err(unreadable()),
        }
    }

    /// Applies a write. If other proxies own (have claimed) any of the written keys, first makes them release those
    /// keys.
    async fn write(
        &self,
        client: &Client,
        operation: Request,
    ) -> Result<(Option<pb::ResponseHeader>, Option<Response>), Error> {
        let writes = Writes::of(&operation);
        loop {
            // Register the write first. While it is registered, reads through this proxy do not claim or cache the keys
            // that it may change.
            let mut writing = self.begin(&writes);
            let ranges = match self.clear_all(client, &writes.ranges).await {
                Ok(ranges) => ranges,
                Err(error) => {
                    writing.end(WriteOutcome::Refused);
                    return Err(error);
                }
            };
            let txn = requests::guarded(&self.prefix, operation.clone(), writing.claims(), &ranges);
            writing.is_sent = true;
            let mut response = match self.upstream.txn(client, txn).await {
                Ok(response) => response,
                Err(error) => {
                    writing.end(if is_refusal(&error) {
                        WriteOutcome::Refused
                    } else {
                        WriteOutcome::Unknown
                    });
                    return Err(error);
                }
            };
            if response.succeeded {
                let answer = response.responses.pop().and_then(|response| response.response);
                let effects = requests::effects(operation, answer.as_ref());
                writing.end(WriteOutcome::Applied(response.header, effects));
                return Ok((response.header, answer));
            }
            writing.end(WriteOutcome::Refused);
            self.revoke_all(client, requests::found(response).collect()).await?;
        }
    }

    async fn clear_all(&self, client: &Client, spans: &[Span]) -> Result<Vec<(Span, i64)>, Error> {
        let mut cleared = Vec::new();
        for span in spans {
            cleared.push((span.clone(), self.clear(client, span).await?));
        }
        Ok(cleared)
    }

    /// Prepares a write to a key range: asks the owners of all claimed keys in the range to release them. Claims that
    /// this proxy holds and tracks in `Claims` are kept. Returns the create revision of the newest claim found.
    ///
    /// A claim under this proxy's lease that is missing from `Claims` is revoked too. If the outcome of the write is
    /// unknown, the proxy must end its claims on the written keys, and it can do that only for claims that it tracks.
    async fn clear(&self, client: &Client, span: &Span) -> Result<i64, Error> {
        let claims = requests::lease_range(&self.prefix, span);
        let found = self.upstream.range(client, claims).await?.kvs;
        let newest = found.iter().map(|claim| claim.create_revision).max().unwrap_or(0);
        self.revoke_all(client, found).await?;
        Ok(newest)
    }

    /// Asks the owners of these claim keys to release them, and waits until they have. Skips the claims that this proxy
    /// holds and tracks in `Claims`.
    async fn revoke_all(&self, client: &Client, claims: Vec<KeyValue>) -> Result<(), Error> {
        let lease = self.claims.lock().lease();
        let is_in_the_way = |claim: &KeyValue| {
            let key = &claim.key[self.prefix.len().min(claim.key.len())..];
            claim.lease != lease || self.claims.lock().claim(key) != claim.create_revision
        };
        let in_the_way: Vec<KeyValue> = claims.into_iter().filter(is_in_the_way).collect();
        let revokes = stream::iter(in_the_way).map(|claim| self.revoke(client, claim)).map(Ok::<_, Error>);
        revokes.try_buffer_unordered(REVOKES_AT_ONCE).try_collect().await
    }

    /// Asks the owner of a claim to release it, and waits until it has done so.
    async fn revoke(&self, client: &Client, claim: KeyValue) -> Result<(), Error> {
        let txn = requests::revoke(&claim.key, claim.create_revision);
        let response = self.upstream.txn(client, txn).await?;
        if !response.succeeded {
            return Ok(());
        }
        let mut request = pb::WatchCreateRequest {
            key: claim.key,
            start_revision: response.header.unwrap_or_default().revision + 1,
            filters: vec![FilterType::Noput.into()],
            ..Default::default()
        };
        self.upstream.namespace.add_prefix(&mut request.key, &mut request.range_end);
        let mut watch = client.watch(request);
        while let Some(answer) = watch.next().await {
            let answer = answer?;
            let is_gone = answer.events.iter().any(|event| event.r#type() == EventType::Delete);
            // Stop waiting when the claim key is gone. Also stop if the watch was canceled, for example by a
            // compaction; the caller then checks the claim again.
            if is_gone || client::internal::cancel_error(&answer).is_some() {
                break;
            }
        }
        Ok(())
    }

    fn begin(&self, writes: &Writes) -> WriteGuard<'_> {
        WriteGuard { leasing: self, written: Some(self.claims.lock().begin(writes)), is_sent: false }
    }

    fn release(&self, releases: Vec<Release>) {
        for release in releases {
            // If the session task is gone, there is nothing left to release.
            let _ = self.commands.send(Command::Release(release));
        }
    }

    fn end_session(&self, lease: i64) {
        let mut claims = self.claims.lock();
        if lease != 0 && claims.lease() == lease {
            claims.close();
            let _ = self.commands.send(Command::End(lease));
        }
    }
}

/// A guard for a read that is trying to claim its key for caching. Dropping the guard records the outcome in `Claims`,
/// so the outcome is recorded even if the read is canceled.
struct AcquireGuard<'a> {
    leasing: &'a Leasing,
    ticket: Ticket,
    outcome: Acquired,
}

impl Drop for AcquireGuard<'_> {
    fn drop(&mut self) {
        let outcome = std::mem::replace(&mut self.outcome, Acquired::Unknown);
        let releases = self.leasing.claims.lock().acquired(&self.ticket, outcome, Instant::now());
        self.leasing.release(releases);
    }
}

/// A guard for a write in progress. If it is dropped after the request was sent, the outcome is recorded as unknown.
struct WriteGuard<'a> {
    leasing: &'a Leasing,
    written: Option<PendingWrite>,
    is_sent: bool,
}

impl WriteGuard<'_> {
    fn claims(&self) -> impl Iterator<Item = (&Bytes, i64)> {
        self.written.iter().flat_map(PendingWrite::claims)
    }

    fn end(mut self, ended: WriteOutcome) {
        self.finish(ended);
    }

    fn finish(&mut self, ended: WriteOutcome) {
        if let Some(written) = self.written.take() {
            let releases = self.leasing.claims.lock().end(written, ended);
            self.leasing.release(releases);
        }
    }
}

impl Drop for WriteGuard<'_> {
    fn drop(&mut self) {
        self.finish(if self.is_sent { WriteOutcome::Unknown } else { WriteOutcome::Refused });
    }
}

/// Returns the error for a response whose type does not match its request.
fn unreadable() -> Error {
    Error::Rpc {
        code: Code::Internal,
        message: "the cluster's response does not match the request".to_owned(),
    }
}

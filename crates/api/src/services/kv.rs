//! The KV service: Range, RangeStream, Put, DeleteRange, Txn and Compact.
//!
//! Small reads run on the connection's worker. A read that may visit many keys moves to a blocking thread, so that it
//! does not delay the worker's other connections. A large range is fetched in parts while it is sent, which bounds its
//! memory use; see [`parts`]. With a memory limit, large reads also wait for one another; see [`reserving`].
//!
//! **Source**: etcd `server/etcdserver/api/v3rpc/{key,quota}.go`, `server/etcdserver/v3_server.go`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use apply::range::MOST_BYTES;
use apply::{ReadTxnError, Reply, quota};
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::{StreamExt, TryStreamExt, stream};
use mvcc::{EncodedKvs, RangeQuery, RangeResult, ReadError, SortOrder, SortTarget, Store, UnreadRange};
use prost::Message;
use prost::encoding::{encode_varint, encoded_len_varint};
use proto::etcdserverpb as pb;
use proto::mvccpb::KeyValue;
use types::{CompatVersion, KeyRange};

use super::audit::Action;
use super::{access, parts, prefix_quotas, reserving, validate};
use crate::error::Error;
use crate::grpc::{
    self, CallContext, Code, Found, Permit, Pieces, Reserved, Responses, Rest, Stages, Status, note_found,
    note_stages, wants_stages, write_prefix,
};
use crate::member::{Headers, Member, ReadKind, ReadOutcome, ReadRequest, ReadTimes, SlowRead};
use crate::top;

/// The maximum number of keys that are read at once on the connection's worker.
pub(super) const INLINE_KEYS: usize = 128;
/// Encoded key-value pairs of at least this total size are sent without copying.
const PIECE_BYTES: usize = 16 << 10;
/// The number of keys in the first message of a RangeStream response.
const FIRST_CHUNK_KEYS: i64 = 10;

/// A `RangeResponse` whose key-value pairs are already encoded.
#[derive(Clone, Debug, Default)]
pub struct RangeReply {
    /// The response header. In a stream, only the last message has one.
    pub header: Option<pb::ResponseHeader>,
    pub kvs: EncodedKvs,
    /// Whether the limit cut off further results.
    pub more: bool,
    /// The number of keys in the range.
    pub count: i64,
}

impl RangeReply {
    /// Decodes the reply into a message. Fails if a stored record is corrupt.
    pub(crate) fn into_message(self) -> Result<pb::RangeResponse, Error> {
        let kvs = self.decode_kvs()?;
        Ok(pb::RangeResponse { header: self.header, kvs, more: self.more, count: self.count })
    }

    pub(super) fn decode_kvs(&self) -> Result<Vec<KeyValue>, Error> {
        let damaged = |error| Error::Other(format!("etcdserver: failed to decode a stored record: {error}"));
        self.kvs.decode().map_err(damaged)
    }

    /// Returns the fields that are encoded before the key-value pairs, and those that are encoded after them.
    fn edges(&self) -> (pb::RangeResponse, pb::RangeResponse) {
        let front = pb::RangeResponse { header: self.header, ..Default::default() };
        let back = pb::RangeResponse { more: self.more, count: self.count, ..Default::default() };
        (front, back)
    }

    fn encoded_len(&self) -> usize {
        let (front, back) = self.edges();
        front.encoded_len() + self.kvs.field_len(2) + back.encoded_len()
    }

    fn encode(&self, buffer: &mut BytesMut) {
        let (front, back) = self.edges();
        front.encode_raw(buffer);
        self.kvs.write_field(2, buffer);
        back.encode_raw(buffer);
    }

    /// Encodes the response when `missing` bytes of its key-value pairs have not been read yet. The length prefix
    /// already counts those bytes. Returns the data to send before the missing pairs, and the data to send after
    /// them.
    fn cut(self, missing: usize) -> (Vec<Bytes>, Bytes) {
        let (front, back) = self.edges();
        let mut first = BytesMut::new();
        write_prefix(&mut first, self.encoded_len() + missing);
        front.encode_raw(&mut first);
        let mut pieces = vec![first.freeze()];
        pieces.extend(self.kvs.range_response_field().cloned());
        (pieces, back.encode_to_vec().into())
    }
}

impl grpc::Reply for RangeReply {
    fn write_framed(&self, buffer: &mut BytesMut) {
        let len = self.encoded_len();
        buffer.reserve(grpc::PREFIX_LEN + len);
        write_prefix(buffer, len);
        self.encode(buffer);
    }

    fn into_pieces(self) -> Pieces {
        if self.kvs.range_response_len() < PIECE_BYTES {
            return Pieces::Whole(self.into_frame());
        }
        let (mut pieces, back) = self.cut(0);
        pieces.push(back);
        Pieces::Several(pieces)
    }
}

/// The response to a Range call. For a large range, it holds the first key-value pairs and a cursor for reading the
/// remaining pairs.
pub struct RangeAnswer {
    begun: RangeReply,
    unread: Option<UnreadRange>,
    permit: Option<Permit>,
}

impl grpc::Answer for RangeAnswer {
    fn begin(self) -> (Pieces, Option<Rest>) {
        Reserved(BegunRange { begun: self.begun, unread: self.unread }, self.permit).begin()
    }

    fn pace(&self) -> Option<grpc::Pace> {
        self.permit.as_ref().map(|permit| permit.pace(grpc::Transfer::Response))
    }
}

struct BegunRange {
    begun: RangeReply,
    unread: Option<UnreadRange>,
}

impl grpc::Answer for BegunRange {
    fn begin(self) -> (Pieces, Option<Rest>) {
        let Some(unread) = self.unread else { return (grpc::Reply::into_pieces(self.begun), None) };
        let several = self.begun.kvs.len() > 1;
        let (pieces, back) = self.begun.cut(unread.bytes());
        let bytes = unread.bytes() + back.len();
        let rest =
            parts::rest(unread, several).chain(stream::iter([Ok(back)])).map_err(|error| error.status());
        (Pieces::Several(pieces), Some(Rest { bytes, pieces: rest.boxed_local() }))
    }
}

/// Encodes a `RangeStreamResponse`, which has the range response as field 1, without copying its key-value pairs.
fn streamed_pieces(reply: &RangeReply) -> Vec<Bytes> {
    let len = reply.encoded_len();
    let (front, back) = reply.edges();
    let mut first = BytesMut::new();
    write_prefix(&mut first, 1 + encoded_len_varint(len as u64) + len);
    first.put_u8(0x0a);
    encode_varint(len as u64, &mut first);
    front.encode_raw(&mut first);

    let mut pieces = vec![first.freeze()];
    pieces.extend(reply.kvs.range_response_field().cloned());
    pieces.push(back.encode_to_vec().into());
    pieces
}

/// Sends one message of a RangeStream call, and then releases its permit.
async fn send_streamed(
    reply: RangeReply,
    permit: Option<Permit>,
    responses: &mut Responses,
) -> Result<(), Status> {
    responses.set_pace(permit.as_ref().map(|permit| permit.pace(grpc::Transfer::Response)));
    for (number, piece) in streamed_pieces(&reply).into_iter().enumerate() {
        responses.send_frames(piece, u64::from(number == 0)).await?;
    }
    responses.set_pace(None);
    Ok(())
}

/// Handles `KV.Range`, and reads all key-value pairs into memory.
pub async fn range<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::RangeRequest,
) -> Result<RangeReply, Error> {
    Ok(look_up(member, context, request, Extent::Whole).await?.begun)
}

/// Handles `KV.Range` for a caller that sends the response while the rest of a large range is being read.
pub async fn begin_range<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::RangeRequest,
) -> Result<RangeAnswer, Error> {
    look_up(member, context, request, Extent::Begin).await
}

/// How much of a range to read immediately.
#[derive(Clone, Copy)]
enum Extent {
    Whole,
    /// Only the first key-value pairs of a large range.
    Begin,
}

async fn look_up<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::RangeRequest,
    extent: Extent,
) -> Result<RangeAnswer, Error> {
    let compat = member.config().compat;
    top::note_key(&request.key);
    validate::range(&request, compat)?;
    let query = RangeQuery { most_bytes: MOST_BYTES, ..apply::range::query(&request, compat) };
    let mut timer = ReadTimer::begin(ReadKind::Range, request.serializable);
    let outcome = match timer.wait_for_read_index(member).await {
        Ok(()) => {
            let read = async {
                match (member.budget(), extent) {
                    (Some(budget), Extent::Begin) => reserving::begin_range(member, budget, query).await,
                    _ => read_extent(member.store(), query, extent)
                        .await
                        .map(|(result, rest)| (result, rest, None)),
                }
            };
            access::read(member, context, |access| access.range(&request), read).await
        }
        Err(error) => Err(error),
    };
    let took = timer.end(member, outcome.is_ok());
    top::renew_key(&request.key);
    let unread = |unread: &Option<UnreadRange>| {
        unread.as_ref().map_or((0, 0), |unread| (unread.count(), unread.bytes()))
    };
    if took > member.config().slow_apply {
        let outcome = outcome.as_ref().map(|(result, rest, _)| ReadOutcome::Range {
            count: result.kvs.len() + unread(rest).0,
            bytes: unread(rest).1
                + RangeReply {
                    header: Some(pb::ResponseHeader { revision: result.revision, ..Default::default() }),
                    kvs: result.kvs.clone(),
                    more: result.more,
                    count: result.count,
                }
                .encoded_len(),
        });
        member.slow_read(&SlowRead { request: ReadRequest::Range(&request), took, outcome });
    }
    let (result, rest, permit) = outcome?;
    let returned = result.kvs.len() + unread(&rest).0;
    note_found(Found { returned, total: result.count, revision: result.revision });
    note_range(&request, &result, returned);
    let header = Some(member.header_at(result.revision));
    let begun = RangeReply { header, kvs: result.kvs, more: result.more, count: result.count };
    Ok(RangeAnswer { begun, unread: rest, permit })
}

/// Counts the keys that a range has visited. The index counts the keys of the current revision without visiting them,
/// so a limit normally bounds the work. With an older revision, a filter or a sort, the whole range is visited.
fn note_range(request: &pb::RangeRequest, result: &RangeResult, returned: usize) {
    let filters = request.min_mod_revision
        | request.max_mod_revision
        | request.min_create_revision
        | request.max_create_revision;
    let is_sorted = request.sort_target != 0 || request.sort_order() == pb::range_request::SortOrder::Descend;
    let visits_all = (1..result.revision).contains(&request.revision) || filters != 0 || is_sorted;
    top::note_visited(if visits_all { result.count as u64 } else { returned as u64 });
}

/// Times a read and records its metrics. Callers invoke `begin` before the read and `end` after it. An `async fn`
/// that wraps the read would be simpler, but its future would store the read's future twice and so be twice as large.
struct ReadTimer {
    kind: ReadKind,
    serializable: bool,
    begun: Instant,
    /// When the read index was confirmed. For a serializable read, which needs no read index, this is the start time.
    agreed: Option<Instant>,
}

impl ReadTimer {
    fn begin(kind: ReadKind, serializable: bool) -> Self {
        Self { kind, serializable, begun: Instant::now(), agreed: None }
    }

    /// Waits for the read index unless the read is serializable.
    async fn wait_for_read_index<M: Member>(&mut self, member: &M) -> Result<(), Error> {
        if self.serializable {
            self.agreed = Some(self.begun);
        } else {
            member.read_index().await?;
            self.agreed = Some(Instant::now());
        }
        Ok(())
    }

    fn end<M: Member>(self, member: &M, success: bool) -> Duration {
        let ended = Instant::now();
        let total = ended - self.begun;
        let in_store = self.agreed.map(|agreed| ended - agreed);
        member.count_read(&ReadTimes { kind: self.kind, success, total, in_store });
        if wants_stages(total) {
            let agreed = self.agreed.filter(|_| !self.serializable);
            note_stages(Stages { agreed, ..Stages::default() });
        }
        total
    }
}

/// Reads a whole range without blocking the worker.
pub(super) async fn read(store: &Arc<Store>, query: RangeQuery) -> Result<RangeResult, Error> {
    Ok(read_extent(store, query, Extent::Whole).await?.0)
}

/// Reads a range without blocking the worker. Also returns the part that has not been read yet.
async fn read_extent(
    store: &Arc<Store>,
    query: RangeQuery,
    extent: Extent,
) -> Result<(RangeResult, Option<UnreadRange>), Error> {
    if let Some(result) = store.range_within(&query, INLINE_KEYS)? {
        return Ok((result, None));
    }
    // Box the futures for large reads. Otherwise their size would be added to this function's future, and every small
    // read would pay for it.
    match extent {
        Extent::Begin => Box::pin(parts::begin(store, query)).await,
        Extent::Whole => {
            let store = store.clone();
            Ok((Box::pin(off_thread(move || store.range(&query))).await??, None))
        }
    }
}

/// Runs slow work on a blocking thread. Dropping the future does not stop the work.
pub(super) async fn off_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    let timed = move || {
        let before = top::thread_cpu_time();
        (work(), top::thread_cpu_time().saturating_sub(before))
    };

    // The task fails if the runtime is shutting down or the work panicked. The thread has already reported a panic.
    let (result, cpu_time) = tokio::task::spawn_blocking(timed).await.map_err(|_| Error::Stopped)?;
    top::note_cpu_time(cpu_time);
    Ok(result)
}

/// Handles `KV.RangeStream`.
pub async fn range_stream<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::RangeRequest,
    responses: &mut Responses,
) -> Result<(), Error> {
    let compat = member.config().compat;
    top::note_key(&request.key);
    validate::range(&request, compat)?;
    let query = RangeQuery { most_bytes: MOST_BYTES, ..apply::range::query(&request, compat) };
    if query.sort_order != SortOrder::None
        && !(query.sort_order == SortOrder::Ascend && query.sort_target == SortTarget::Key)
    {
        return Err(unimplemented("RangeStream does not support custom sort orders"));
    }
    let filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    if filters.iter().any(|filter| *filter != 0) {
        return Err(unimplemented("RangeStream does not support revision filters"));
    }
    if !request.serializable {
        member.read_index().await?;
    }
    responses.send_as_bulk();
    let streaming = async {
        // A count, or a result that is sorted by anything other than the key, cannot be streamed in parts and is sent
        // as one message. Setting a sort target other than the key requests sorting even if no sort order is given.
        let whole = request.count_only || query.sort_target != SortTarget::Key;
        if !whole {
            return stream_parts(member, query, responses).await;
        }
        let (result, permit) = reserving::read_message(member, query, 0).await?;
        top::renew_key(&request.key);
        note_range(&request, &result, result.kvs.len());
        let header = Some(member.header_at(result.revision));
        let reply = RangeReply { header, kvs: result.kvs, more: result.more, count: result.count };
        Ok(send_streamed(reply, permit, responses).await?)
    };
    access::read(member, context, |access| access.range(&request), streaming).await
}

async fn stream_parts<M: Member>(
    member: &M,
    mut query: RangeQuery,
    responses: &mut Responses,
) -> Result<(), Error> {
    let mut left = if query.limit > 0 { query.limit } else { i64::MAX };
    let mut chunk_keys = FIRST_CHUNK_KEYS.min(left);
    let target_bytes = member.config().max_request_bytes;
    let mut pinned = None;
    let mut sent: i64 = 0;
    let mut estimate = 0;
    loop {
        let part = RangeQuery { limit: chunk_keys, without_total: true, ..query.clone() };
        let (result, permit) = reserving::read_message(member, part, estimate).await?;
        let header_revision = *pinned.get_or_insert(result.revision);
        if query.revision <= 0 {
            query.revision = header_revision;
        }
        let (keys, bytes) = (result.kvs.len() as i64, result.kvs.range_response_len());
        top::renew_key(query.range.start());
        top::note_visited(keys as u64);
        sent += keys;
        left -= keys;
        if let Some(last) = result.kvs.last_key().filter(|_| result.more) {
            query.range = range_after(&query.range, last);
        }
        let mut reply = RangeReply { kvs: result.kvs, ..Default::default() };
        let done = !result.more || left == 0;
        if done {
            reply.header = Some(member.header_at(header_revision));
            reply.more = result.more;
            reply.count = sent;
            if result.more {
                let rest = RangeQuery { limit: 0, count_only: true, ..query.clone() };
                reply.count += read(member.store(), rest).await?.count;
            }
        }
        send_streamed(reply, permit, responses).await?;
        if done {
            return Ok(());
        }
        chunk_keys = next_chunk(chunk_keys, bytes, target_bytes).min(left);
        // The next message has up to twice as many keys.
        estimate = bytes.saturating_mul(3);
        // Let the worker's other connections run.
        tokio::task::yield_now().await;
    }
}

/// Chooses the number of keys for the next message. It aims for a size between half and twice `target_bytes`.
fn next_chunk(keys: i64, bytes: usize, target_bytes: usize) -> i64 {
    match bytes {
        bytes if bytes < target_bytes / 2 => keys.saturating_mul(2),
        bytes if bytes > target_bytes.saturating_mul(2) => (keys / 2).max(1),
        _ => keys,
    }
}

/// Returns the part of `range` that comes after `key`.
fn range_after(range: &KeyRange, key: &[u8]) -> KeyRange {
    let next = Bytes::from([key, b"\0"].concat());
    match range {
        KeyRange::From(_) => KeyRange::From(next),
        KeyRange::Span(_, end) => KeyRange::Span(next, end.clone()),
        KeyRange::Single(_) => KeyRange::Span(next.clone(), next),
    }
}

fn unimplemented(text: &'static str) -> Error {
    Error::Status(Status::new(Code::Unimplemented, text))
}

/// A validated request that either has its response already or must be proposed to Raft.
#[allow(clippy::large_enum_variant, reason = "the value is short-lived and is usually the large variant")]
pub(crate) enum Begun<Res> {
    /// The request was answered without Raft.
    Answered(Res),
    Entry(pb::InternalRaftRequest),
}

impl<Res> Begun<Res> {
    /// Proposes the request if necessary, and returns the response.
    async fn end<M: Member>(
        self,
        member: &M,
        context: &CallContext,
        respond: fn(&M, Reply) -> Result<Res, Error>,
    ) -> Result<Res, Error> {
        match self {
            Self::Answered(response) => Ok(response),
            Self::Entry(request) => respond(member, propose(member, context, request).await?),
        }
    }
}

/// Like [`propose_without_delay`], but waits for [`Member::response_delay`].
async fn propose<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::InternalRaftRequest,
) -> Result<Reply, Error> {
    let request_bytes = prost::Message::encoded_len(&request);
    let (reply, _permit) = propose_without_delay(member, context, request).await?;

    if let Some(delay) = member.response_delay(&reply, request_bytes, context.deadline) {
        delay.await;
    }
    Ok(reply)
}

/// Proposes a write whose header names its user, unless a prefix quota refuses it. The permit covers a large reply.
async fn propose_without_delay<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::InternalRaftRequest,
) -> Result<(Reply, Option<Permit>), Error> {
    let permit = reserving::before_write(member, &request).await?;
    let action = Action::of_write(member, context, &request);

    let outcome = match prefix_quotas::admit(member, context, &request).await {
        Ok(reservation) => {
            let outcome = member.propose(request).await;
            prefix_quotas::settle(reservation, outcome.as_ref());
            outcome
        }
        Err(error) => Err(error),
    };
    if let Some(action) = action {
        action.end(outcome.as_ref());
    }
    Ok((outcome?, permit))
}

/// Handles `KV.Put`.
pub async fn put<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::PutRequest,
) -> Result<pb::PutResponse, Error> {
    begin_put(member, context, request).await?.end(member, context, put_response).await
}

/// Validates a put and builds its Raft request.
pub(crate) async fn begin_put<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::PutRequest,
) -> Result<Begun<pb::PutResponse>, Error> {
    top::note_write(&request.key);
    check_quota(member, quota::put_cost(&request)).await?;
    validate::put(&request)?;
    let request = pb::InternalRaftRequest { put: Some(request), ..Default::default() };
    Ok(Begun::Entry(access::sign(member, context, request).await?))
}

/// Builds the response to a put that has been applied.
pub(crate) fn put_response<M: Member>(member: &M, reply: Reply) -> Result<pb::PutResponse, Error> {
    let Reply::Put(mut response) = reply else { return Err(unexpected(&reply)) };
    member.complete(&mut response.header);
    Ok(response)
}

/// Handles `KV.DeleteRange`.
pub async fn delete_range<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::DeleteRangeRequest,
) -> Result<pb::DeleteRangeResponse, Error> {
    top::note_write(&request.key);
    validate::delete_range(&request)?;
    let key = request.key.clone();
    let request = pb::InternalRaftRequest { delete_range: Some(request), ..Default::default() };
    let request = access::sign(member, context, request).await?;
    let reply = propose(member, context, request).await;
    top::renew_key(&key);
    match reply? {
        Reply::DeleteRange(mut response) => {
            top::note_visited(response.deleted as u64);
            member.complete(&mut response.header);
            check_len(&response)?;
            Ok(response)
        }
        other => Err(unexpected(&other)),
    }
}

/// Handles `KV.Txn`.
pub async fn txn<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::TxnRequest,
) -> Result<pb::TxnResponse, Error> {
    begin_txn(member, context, request).await?.end(member, context, txn_response).await
}

/// Like [`txn`], for a caller that must learn the result at once, to clean up if its client cancels the call.
pub(super) async fn txn_without_delay<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::TxnRequest,
) -> Result<pb::TxnResponse, Error> {
    match begin_txn(member, context, request).await? {
        Begun::Answered(response) => Ok(response),
        Begun::Entry(request) => {
            txn_response(member, propose_without_delay(member, context, request).await?.0)
        }
    }
}

/// Validates a transaction and builds its Raft request. A read-only transaction is executed immediately instead.
pub(crate) async fn begin_txn<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::TxnRequest,
) -> Result<Begun<pb::TxnResponse>, Error> {
    Ok(match begin_reserved_txn(member, context, request).await? {
        Begun::Answered(Reserved(response, _)) => Begun::Answered(response),
        Begun::Entry(request) => Begun::Entry(request),
    })
}

/// Like [`begin_txn`], for a caller that holds the permit for a large response until it has been sent.
pub(super) async fn begin_reserved_txn<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::TxnRequest,
) -> Result<Begun<Reserved<pb::TxnResponse>>, Error> {
    top::note_txn(&request);
    check_quota(member, quota::txn_cost(&request)).await?;
    let config = member.config();
    validate::txn(&request, config.max_txn_ops, config.compat)?;
    if apply::is_read_only(&request) {
        let (response, permit) = Box::pin(read_txn(member, context, request)).await?;
        top::note_visited(top::keys_in_txn(&response));
        return Ok(Begun::Answered(Reserved(txn_response(member, Reply::Txn(response))?, permit)));
    }
    let request = pb::InternalRaftRequest { txn: Some(request), ..Default::default() };
    Ok(Begun::Entry(access::sign(member, context, request).await?))
}

/// Builds the response to a transaction that has been executed.
pub(crate) fn txn_response<M: Member>(member: &M, reply: Reply) -> Result<pb::TxnResponse, Error> {
    let Reply::Txn(mut response) = reply else { return Err(unexpected(&reply)) };
    member.complete(&mut response.header);
    check_len(&response)?;
    Ok(response)
}

/// Fails if a response is too large to send. The request has already been executed at this point, so, as in etcd, the
/// client gets an error although its writes took effect.
fn check_len(response: &impl Message) -> Result<(), Error> {
    match response.encoded_len() > MOST_BYTES {
        true => Err(ReadError::TooLong { most_bytes: MOST_BYTES }.into()),
        false => Ok(()),
    }
}

async fn read_txn<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::TxnRequest,
) -> Result<(pb::TxnResponse, Option<Permit>), Error> {
    let compat = member.config().compat;
    let mut timer = ReadTimer::begin(ReadKind::ReadonlyTxn, apply::is_serializable(&request));
    let outcome = match timer.wait_for_read_index(member).await {
        Ok(()) => {
            let running = async {
                match member.budget() {
                    Some(budget) => reserving::read_txn(member, budget, &request).await,
                    None => Ok((run_read_txn(member.store(), &request, compat, MOST_BYTES).await??, None)),
                }
            };
            access::read(member, context, |access| access.txn(&request), running).await
        }
        Err(error) => Err(error),
    };
    let took = timer.end(member, outcome.is_ok());
    // The row of the prefix may have been removed while the transaction waited.
    top::note_txn(&request);
    if took > member.config().slow_apply {
        let outcome = outcome.as_ref().map(|(response, _)| ReadOutcome::Txn(response));
        member.slow_read(&SlowRead { request: ReadRequest::Txn(&request), took, outcome });
    }
    outcome
}

/// Runs a read-only transaction without blocking the worker. Its ranges may return at most `most_bytes`.
pub(super) async fn run_read_txn(
    store: &Arc<Store>,
    request: &pb::TxnRequest,
    compat: CompatVersion,
    most_bytes: usize,
) -> Result<Result<pb::TxnResponse, ReadTxnError>, Error> {
    if is_small(request) {
        return Ok(apply::read_txn_within(store, request, compat, most_bytes));
    }
    let (store, request) = (store.clone(), request.clone());
    off_thread(move || apply::read_txn_within(&store, &request, compat, most_bytes)).await
}

/// Returns whether a transaction reads only single keys.
fn is_small(request: &pb::TxnRequest) -> bool {
    use pb::request_op::Request;
    let single = |op: &pb::RequestOp| match &op.request {
        Some(Request::RequestRange(range)) => range.range_end.is_empty(),
        _ => false,
    };
    request.compare.iter().all(|compare| compare.range_end.is_empty())
        && request.success.iter().chain(&request.failure).all(single)
}

/// Handles `KV.Compact`.
pub async fn compact<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::CompactionRequest,
) -> Result<pb::CompactionResponse, Error> {
    access::administrate(member, context).await?;
    let physical = request.physical;
    let request = pb::InternalRaftRequest { compaction: Some(Box::new(request)), ..Default::default() };
    let outcome = access::propose(member, context, request).await;
    if physical && matches!(outcome, Ok(_) | Err(Error::Compacted)) {
        member.compaction_finished().await?;
    }
    match outcome? {
        Reply::Compaction(mut response) => {
            member.complete(&mut response.header);
            Ok(response)
        }
        other => Err(unexpected(&other)),
    }
}

/// If a request of size `cost` would exceed the quota, rejects it and raises this member's NOSPACE alarm.
pub(super) async fn check_quota<M: Member>(member: &M, cost: u64) -> Result<(), Error> {
    if member.shared().has_room(member.backend().size_of_data_bytes(), cost) {
        return Ok(());
    }
    Box::pin(raise_alarm(member)).await;
    // The request is rejected even if raising the alarm failed.
    Err(Error::NoSpace)
}

async fn raise_alarm<M: Member>(member: &M) {
    let (id, nospace) = (member.config().member_id.0, pb::AlarmType::Nospace as i32);
    if member.shared().alarms().list(nospace).iter().any(|alarm| alarm.member_id == id) {
        return;
    }
    let alarm = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate as i32,
        member_id: id,
        alarm: nospace,
    };
    let request = pb::InternalRaftRequest { alarm: Some(Box::new(alarm)), ..Default::default() };
    if let Err(error) = member.propose(request).await {
        tracing::warn!(%error, "failed to raise the NOSPACE alarm");
    }
}

/// Returns the error for a reply whose type does not match the request, which indicates a bug.
pub(super) fn unexpected(reply: &Reply) -> Error {
    let kind = format!("{reply:?}");
    let kind = kind.split('(').next().unwrap_or_default();
    Error::Other(format!("etcdserver: the request was applied but produced an unexpected reply: {kind}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::Reply as _;

    #[test]
    fn a_large_reply_in_pieces_is_the_same_message() {
        let mut kvs = Vec::new();
        for _ in 0..300 {
            kvs.push(KeyValue { key: "k".into(), value: vec![b'v'; 100].into(), ..Default::default() });
        }
        let message = pb::RangeResponse { header: None, kvs: kvs.clone(), more: true, count: 301 };
        let reply = RangeReply { header: None, kvs: kvs.iter().collect(), more: true, count: 301 };
        let Pieces::Several(pieces) = reply.into_pieces() else { panic!("expected several pieces") };
        assert!(pieces.len() > 1);
        assert_eq!(pieces.concat(), message.into_frame());
    }

    #[test]
    fn replies_without_decoding_equal_the_message() {
        let message = pb::RangeResponse {
            header: Some(pb::ResponseHeader { revision: 300, cluster_id: 1, member_id: 2, raft_term: 3 }),
            kvs: vec![],
            more: true,
            count: 7,
        };
        let reply = RangeReply { header: message.header, kvs: EncodedKvs::default(), more: true, count: 7 };
        assert_eq!(reply.clone().into_frame(), message.clone().into_frame());
        let streamed = pb::RangeStreamResponse { range_response: Some(message) };
        assert_eq!(streamed_pieces(&reply).concat(), streamed.into_frame());
    }

    #[test]
    fn parts_adapt_to_their_size() {
        assert_eq!(next_chunk(10, 100, 1000), 20);
        assert_eq!(next_chunk(10, 600, 1000), 10);
        assert_eq!(next_chunk(10, 2001, 1000), 5);
        assert_eq!(next_chunk(1, 2001, 1000), 1);
    }
}

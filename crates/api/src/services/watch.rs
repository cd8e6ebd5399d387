//! The Watch service. It forwards responses from the watch hub, which delivers the store's events to watchers, to a
//! gRPC stream.
//!
//! - Responses that are ready at the same time are sent together, in one frame if they fit.
//! - While the client does not read, the service takes no responses from the hub. The hub's bounded queue for this
//!   stream then fills up, and the hub suspends the stream's watchers.
//! - The stream continues if the client closes its sending side. It ends when the client cancels the call.
//! - A stopping member ends the stream of a client that is known to resume it. An isolated member keeps every stream.
//! - The stream ends in place of an event that its user may no longer read (`watch_access.rs`).
//! - A watcher gets no response that it would not get from etcd. Many programs take any response for an event.
//!
//! **Source**: etcd `server/etcdserver/api/v3rpc/watch.go`.

use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use apply::range::MOST_BYTES;
use auth::Identity;
use bytes::{BufMut, Bytes, BytesMut};
use mvcc::watch::{Batch, CreateError, Filters, Outgoing, Stream, WatchId, WatchRequest};
use mvcc::{EventKind, watch};
use prost::Message;
use proto::{etcdserverpb as pb, mvccpb};
use types::KeyRange;

use super::access;
use super::watch_access::{StreamAccess, WatchedRange, access_lost};
use crate::error::Error;
use crate::grpc::{CallContext, Code, Hold, Kind, PREFIX_LEN, Requests, Responses, Signal, write_prefix};
use crate::member::{Headers, Member, WatchSent};
use crate::top::{self, WatchOwner};

/// A watch response is split into fragments, if the watcher allows that, once its size reaches `--max-request-bytes`
/// plus this many bytes.
const FRAGMENT_OVERHEAD_BYTES: usize = 512 * 1024;
/// The amount of data that is encoded before it is passed to the connection.
const SEND_BYTES: usize = 256 * 1024;
/// A client that takes longer to read a queue of events counts as lagging; see [`crate::grpc::Budget`].
const PROMPT_WITHIN: std::time::Duration = std::time::Duration::from_millis(500);
/// On a member with a memory limit, events of at least this size are sent from the buffer that all watchers share.
/// Copying them would multiply their size by the number of streams. Without a limit, [`SEND_BYTES`] applies instead.
const SHARED_BYTES: usize = 16 << 10;
/// The estimated size of a watch response without its events, used to reserve buffer space. The real size is smaller
/// unless the watch ID is very large.
const HEAD_BYTES: usize = 64;
/// The prefetch distance: while response `i` is encoded, the events of response `i + RESPONSES_AHEAD` are prefetched.
const RESPONSES_AHEAD: usize = 4;
/// The maximum number of requests that are handled before their responses are sent.
const REQUESTS_PER_ROUND: usize = 256;
/// The watch ID in the response to a rejected create request.
const NO_WATCH: WatchId = -1;

/// Handles `Watch.Watch`.
pub async fn watch<M: Member>(
    member: &M,
    context: &CallContext,
    requests: Requests<pb::WatchRequest>,
    responses: &mut Responses,
) -> Result<(), Error> {
    top::note_watch_stream();
    let signal = Signal::default();
    let notified = signal.clone();
    let stream = Rc::new(member.hub().stream(move || notified.raise()));
    let shared_bytes = if member.budget().is_some() { SHARED_BYTES } else { SEND_BYTES };
    let out = Outbox::new(member.config().max_request_bytes + FRAGMENT_OVERHEAD_BYTES, shared_bytes);
    let mut session = Session {
        member,
        context,
        stream,
        signal,
        requests: Some(requests),
        checking: None,
        access: StreamAccess::new(member, context),
        out,
        owner: None,
    };

    let connection = responses.connection();
    let is_resumed = context.repeats_refused_calls();
    let _ending = is_resumed.then(|| connection.end_before_stop());
    let mut stopping = pin!(connection.stopping());

    loop {
        tokio::select! {
            biased;
            () = &mut stopping, if is_resumed => {
                session.send_ready(responses).await?;
                return Err(Error::Stopped);
            }
            work = session.next_work(responses) => work?,
        }
        session.send_ready(responses).await?;
    }
}

struct Session<'a, M> {
    member: &'a M,
    context: &'a CallContext,
    stream: Rc<Stream>,
    signal: Signal,
    /// `None` after the client has closed its side.
    requests: Option<Requests<pb::WatchRequest>>,
    /// The create request that is being authorized. Later requests wait for it.
    checking: Option<Checking<'a>>,
    access: StreamAccess,
    out: Outbox,
    /// The client and the user, once a watch has been created.
    owner: Option<WatchOwner>,
}

/// A create request and its pending permission check.
struct Checking<'a> {
    request: pb::WatchCreateRequest,
    verdict: Pin<Box<dyn Future<Output = Result<Identity, Error>> + 'a>>,
}

impl<'a, M: Member> Session<'a, M> {
    /// Handles incoming requests until there may be something to send. Cancel-safe.
    async fn next_work(&mut self, responses: &mut Responses) -> Result<(), Error> {
        let mut handled = 0;
        poll_fn(|cx| {
            if !self.finish_check(cx) {
                return self.poll_ready(cx, responses, handled);
            }
            while let Some(requests) = &mut self.requests
                && handled < REQUESTS_PER_ROUND
            {
                match requests.poll_next(cx) {
                    Poll::Ready(Some(Ok(request))) => {
                        handled += 1;
                        self.handle(request);
                        if !self.finish_check(cx) {
                            break;
                        }
                    }
                    Poll::Ready(Some(Err(status))) if status.code == Code::Canceled => {
                        return Poll::Ready(Err(Error::WatchCanceled));
                    }
                    Poll::Ready(Some(Err(status))) => {
                        tracing::warn!(error = %status, "failed to receive watch request from gRPC stream");
                        self.member.count_broken_stream("watch");
                        return Poll::Ready(Err(Error::Status(status)));
                    }
                    Poll::Ready(None) => self.requests = None,
                    Poll::Pending => break,
                }
            }
            self.poll_ready(cx, responses, handled)
        })
        .await
    }

    fn poll_ready(
        &mut self,
        cx: &mut Context<'_>,
        responses: &mut Responses,
        handled: usize,
    ) -> Poll<Result<(), Error>> {
        if self.signal.poll_lower(cx).is_ready() || handled > 0 || !self.out.is_empty() {
            return Poll::Ready(Ok(()));
        }
        responses.poll_gone(cx).map(|()| Err(Error::WatchCanceled))
    }

    fn handle(&mut self, request: pb::WatchRequest) {
        use pb::watch_request::RequestUnion;
        top::note_watch_request(&request);
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => self.check(request),
            Some(RequestUnion::CancelRequest(request)) => {
                // An unknown watch ID gets no response.
                self.stream.cancel(request.watch_id);
                self.out.watchers.remove(&request.watch_id);
            }
            Some(RequestUnion::ProgressRequest(_)) => self.stream.request_progress(),
            None => {}
        }
    }

    /// Starts the permission check for a create request. A request with a negative start revision is not checked,
    /// because it is rejected whatever the caller's permissions.
    fn check(&mut self, mut request: pb::WatchCreateRequest) {
        if request.key.is_empty() {
            request.key = Bytes::from_static(b"\0");
        }
        if request.start_revision < 0 || !self.member.shared().auth().is_enabled() {
            return self.create(request);
        }
        let (member, context) = (self.member, self.context);
        let (key, range_end) = (request.key.clone(), request.range_end.clone());
        let verdict = Box::pin(async move { may_watch(member, context, &key, &range_end).await });
        self.checking = Some(Checking { request, verdict });
    }

    /// Completes the pending create request if its permission check has finished. Returns false if the check is still
    /// running.
    fn finish_check(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(checking) = &mut self.checking else { return true };
        let Poll::Ready(verdict) = checking.verdict.as_mut().poll(cx) else { return false };
        let Some(Checking { request, .. }) = self.checking.take() else { return true };
        match verdict {
            Ok(who) => {
                self.access.identify(who, self.member.shared().auth());
                self.create(request);
            }
            Err(error) => self.refuse(go_status(&error)),
        }
        true
    }

    fn create(&mut self, request: pb::WatchCreateRequest) {
        if self.owner.is_none() {
            let peer = &self.context.peer;
            let owner = WatchOwner::of_current_call(peer.address, peer.common_name.as_deref());
            self.stream.set_label(self.owner.insert(owner).0.clone());
        }

        // The hub and `self.access` each keep a copy of the range.
        let range_bytes = 2 * (request.key.len() + request.range_end.len());
        let hold = match Hold::new(self.member.bounds(), Kind::Watcher, range_bytes) {
            Ok(hold) => hold,
            Err(status) => return self.refuse(status.message.to_string()),
        };

        let range = WatchedRange::new(&request.key, &request.range_end);
        match self.stream.create(hub_request(request)) {
            Ok(id) => {
                self.access.add(range);
                self.out.watchers.insert(id, hold);
            }
            Err(error) => self.refuse(error.to_string()),
        }
    }

    fn refuse(&mut self, cancel_reason: String) {
        // Encode earlier responses first, so that responses keep the order of the requests.
        self.encode_ready();
        if self.access.has_withheld_event() {
            return;
        }

        let refusal = pb::WatchResponse {
            header: Some(self.member.header()),
            watch_id: NO_WATCH,
            created: true,
            canceled: true,
            cancel_reason,
            ..Default::default()
        };
        self.out.push(refusal, &Bytes::new());
    }

    /// Takes the hub's responses, as far as the user may get them.
    fn take_ready(&mut self) -> Vec<Outgoing> {
        let mut taken = std::mem::take(&mut self.out.taken);
        self.stream.take_into(&mut taken);
        self.access.filter(&mut taken, self.member.shared().auth());
        taken
    }

    fn encode_ready(&mut self) {
        let mut taken = self.take_ready();
        top::note_events(&taken);
        for outgoing in taken.drain(..) {
            self.out.push_outgoing(self.member, outgoing);
        }
        self.out.taken = taken;
    }

    /// Sends all responses that are ready. If more responses become ready in the meantime, the hub raises `self.signal`
    /// again, and the next call sends them.
    async fn send_ready(&mut self, responses: &mut Responses) -> Result<(), Error> {
        let mut taken = self.take_ready();
        self.owner.iter().for_each(WatchOwner::note);
        top::note_events(&taken);

        let holds_memory = !self.out.batches.is_empty() || taken.iter().any(Outgoing::is_charged);
        responses.pace_events((!holds_memory).then(|| self.stream.clone()));
        let charged_since = holds_memory.then(Instant::now);
        let mut waiting = taken.drain(..);
        loop {
            let next = self.out.reserve_batch(waiting.as_slice());
            for _ in 0..next {
                if let Some(Outgoing::Events { batch, .. }) = waiting.as_slice().get(RESPONSES_AHEAD) {
                    env::cpu_cache::prefetch(&batch.encoded()[..]);
                }
                waiting.next().into_iter().for_each(|outgoing| self.out.push_outgoing(self.member, outgoing));
            }
            let Some((frames, count)) = self.out.take() else { break };
            let (sent, start) = (std::mem::take(&mut self.out.sent), Instant::now());
            let mut sending = std::pin::pin!(responses.send_frames(frames, count));
            let mut result = None;
            if let Some(since) = charged_since {
                // A slow client must not get more memory while it reads these events.
                let in_time =
                    tokio::time::timeout(PROMPT_WITHIN.saturating_sub(since.elapsed()), &mut sending);
                result = in_time.await.inspect_err(|_| self.stream.set_prompt(false)).ok();
            }
            let result = match result {
                Some(result) => result,
                None => sending.await,
            };

            result.map_err(|status| match status.code {
                Code::Unavailable => Error::Status(status),
                _ => Error::WatchCanceled,
            })?;
            self.member.count_sent(&sent, start.elapsed());
        }

        if let Some(since) = charged_since {
            self.stream.set_prompt(since.elapsed() < PROMPT_WITHIN);
        }
        responses.set_pace(None);
        self.out.batches.clear();
        drop(waiting);
        self.out.taken = taken;

        if self.access.has_withheld_event() { Err(access_lost()) } else { Ok(()) }
    }
}

/// Checks the permission for a watch. Checking a new token can need a leader. As in etcd, the watch waits for one, because
/// its client would take a refusal as final.
async fn may_watch<M: Member>(
    member: &M,
    context: &CallContext,
    key: &Bytes,
    range_end: &Bytes,
) -> Result<Identity, Error> {
    const RETRY_INTERVAL: std::time::Duration = std::time::Duration::from_millis(100);

    loop {
        match access::may_read(member, context, key, range_end).await {
            Err(error) if error.status().code == Code::Unavailable => {
                tokio::time::sleep(RETRY_INTERVAL).await
            }
            verdict => return verdict,
        }
    }
}

/// Formats an authorization error like a gRPC-Go status. Unexpected errors are reported as permission denied.
fn go_status(error: &Error) -> String {
    let error = match error {
        Error::InvalidAuthToken | Error::AuthOldRevision | Error::UserEmpty => error,
        _ => &Error::PermissionDenied,
    };
    let status = error.status();
    format!("rpc error: code = {} desc = {}", status.code.name(), status.message)
}

/// Converts a create request to the hub's request type.
fn hub_request(request: pb::WatchCreateRequest) -> WatchRequest {
    WatchRequest {
        id: (request.watch_id != 0).then_some(request.watch_id),
        range: KeyRange::from_wire(request.key, request.range_end),
        start_revision: request.start_revision,
        filters: Filters::from_wire(request.filters),
        prev_kv: request.prev_kv,
        progress_notify: request.progress_notify,
        fragment: request.fragment,
    }
}

/// Encoded responses that are waiting to be sent.
struct Outbox {
    /// The data that precedes `buffer`, each piece with the number of responses that start in it.
    pieces: VecDeque<(Bytes, u64)>,
    buffer: BytesMut,
    count: u64,
    /// Events of at least this size become a piece instead of being copied.
    shared_bytes: usize,
    /// Counts of the buffered responses, for the metrics.
    sent: WatchSent,
    /// Responses of at least this size are fragmented if the watcher allows it.
    fragment_bytes: usize,
    /// An empty vector that is kept to reuse its allocation.
    taken: Vec<Outgoing>,
    /// The batches that `pieces` refers to. They are charged to the member's budget until they are dropped.
    batches: Vec<Arc<Batch>>,
    /// The watchers that can still get responses.
    watchers: HashMap<WatchId, Hold>,
    /// The last response's header, and its encoding as a field. The responses for one revision all have the same.
    header: Option<pb::ResponseHeader>,
    encoded_header: Vec<u8>,
}

impl Outbox {
    fn new(fragment_bytes: usize, shared_bytes: usize) -> Self {
        Self {
            pieces: VecDeque::new(),
            shared_bytes,
            buffer: BytesMut::new(),
            count: 0,
            sent: WatchSent::default(),
            fragment_bytes,
            taken: Vec::new(),
            batches: Vec::new(),
            watchers: HashMap::new(),
            header: None,
            encoded_header: Vec::new(),
        }
    }

    /// Reserves space for the next batch in one allocation, because a growing buffer would be copied repeatedly.
    /// Returns how many of the waiting responses belong to the batch.
    fn reserve_batch(&mut self, waiting: &[Outgoing]) -> usize {
        // A stream whose client has stopped reading keeps this buffer, so it is small under a memory limit.
        let send_bytes = SEND_BYTES.min(self.shared_bytes);
        let (mut bytes, mut count) = (self.buffer.len(), 0);
        while let Some(outgoing) = waiting.get(count).filter(|_| bytes < send_bytes) {
            bytes += PREFIX_LEN + HEAD_BYTES;
            if let Outgoing::Events { batch, .. } = outgoing
                && batch.encoded().len() < self.shared_bytes
            {
                bytes += batch.encoded().len();
            }
            count += 1;
        }
        self.buffer.reserve(bytes - self.buffer.len());
        count
    }

    fn is_empty(&self) -> bool {
        self.pieces.is_empty() && self.buffer.is_empty()
    }

    fn take(&mut self) -> Option<(Bytes, u64)> {
        if let Some(piece) = self.pieces.pop_front() {
            return Some(piece);
        }
        if self.buffer.is_empty() {
            return None;
        }
        // Give the buffer's allocation to the caller instead of keeping it for reuse, so that an idle stream holds no
        // memory.
        Some((std::mem::take(&mut self.buffer).freeze(), std::mem::take(&mut self.count)))
    }

    fn push_outgoing<M: Member>(&mut self, member: &M, outgoing: Outgoing) {
        let plain = pb::WatchResponse::default();
        if !matches!(outgoing, Outgoing::Events { .. } | Outgoing::Progress { .. }) {
            self.sent.controls += 1;
        }
        if let Outgoing::Compacted { id, .. } = &outgoing {
            self.watchers.remove(id);
        }

        let response = match outgoing {
            Outgoing::Events { id, revision, fragment, batch } => {
                self.sent.batches += 1;
                self.sent.events += batch.len() as u64;
                let head =
                    pb::WatchResponse { header: Some(member.header_at(revision)), watch_id: id, ..plain };
                self.push_events(head, fragment, &batch);
                if batch.encoded().len() >= self.shared_bytes {
                    self.batches.push(batch);
                }
                return;
            }
            Outgoing::Created { id, revision } => pb::WatchResponse {
                header: Some(member.header_at(revision)),
                watch_id: id,
                created: true,
                ..plain
            },
            Outgoing::Compacted { id, compact_revision } => pb::WatchResponse {
                header: Some(member.header_at(0)),
                watch_id: id,
                canceled: true,
                compact_revision,
                ..plain
            },
            Outgoing::Progress { id, revision } => {
                self.sent.progress += 1;
                pb::WatchResponse { header: Some(member.header_at(revision)), watch_id: id, ..plain }
            }
            Outgoing::Cancelled { id, revision } => pb::WatchResponse {
                header: Some(member.header_at(revision)),
                watch_id: id,
                canceled: true,
                ..plain
            },
        };
        self.push(response, &Bytes::new());
    }

    /// Appends a batch of events, fragmented if necessary. Each fragment has at least one event, and as many as fit.
    fn push_events(&mut self, mut head: pb::WatchResponse, fragment: bool, batch: &Batch) {
        let whole = || head.encoded_len() + batch.encoded().len();
        // A response that is too large for any client is fragmented even if the watcher did not request that.
        if batch.len() < 2 || whole() < self.fragment_bytes || (!fragment && whole() <= MOST_BYTES) {
            return self.push(head, batch.encoded());
        }
        head.fragment = true;
        let head_len = head.encoded_len();
        let (mut from, mut to) = (0, 0);
        for entry in batch.entries() {
            if to > from && head_len + (to - from) + entry.len() >= self.fragment_bytes {
                self.push(head.clone(), &batch.encoded().slice(from..to));
                from = to;
            }
            to += entry.len();
        }
        head.fragment = false;
        self.push(head, &batch.encoded().slice(from..to));
    }

    /// Appends one framed `WatchResponse`. `events` contains the already encoded events. They can be appended directly
    /// after `head`, because `events` (field 11) is the last field of the message.
    fn push(&mut self, mut head: pb::WatchResponse, events: &Bytes) {
        let header = head.header.take();
        if header != self.header {
            self.header = header;
            self.encoded_header.clear();
            pb::WatchResponse { header, ..Default::default() }.encode_raw(&mut self.encoded_header);
        }

        let len = self.encoded_header.len() + head.encoded_len() + events.len();
        let is_shared = events.len() >= self.shared_bytes;
        self.buffer.reserve(PREFIX_LEN + if is_shared { len - events.len() } else { len });
        write_prefix(&mut self.buffer, len);
        self.buffer.put_slice(&self.encoded_header);
        head.encode_raw(&mut self.buffer);
        self.count += 1;
        if is_shared {
            let before = (self.buffer.split().freeze(), std::mem::take(&mut self.count));
            self.pieces.extend([before, (events.clone(), 0)]);
        } else {
            self.buffer.put_slice(events);
        }
    }
}

/// An in-process watcher for the Lock and Election services.
pub(super) struct Watcher {
    pub(super) stream: Rc<Stream>,
    signal: Signal,
    /// Events that were received but not returned yet.
    events: VecDeque<WatchedEvent>,
}

/// An event received by a [`Watcher`].
pub(super) struct WatchedEvent {
    pub(super) kind: EventKind,
    pub(super) kv: mvccpb::KeyValue,
    /// The revision of the response that contained the event.
    pub(super) revision: i64,
}

impl Watcher {
    pub(super) fn new<M: Member>(
        member: &M,
        range: KeyRange,
        start_revision: i64,
    ) -> Result<Self, CreateError> {
        let signal = Signal::default();
        let notified = signal.clone();
        let stream = member.hub().stream(move || notified.raise());
        stream.create(WatchRequest { start_revision, ..WatchRequest::new(range) })?;
        Ok(Self { stream: Rc::new(stream), signal, events: Default::default() })
    }

    /// Waits for the next event.
    pub(super) async fn next(&mut self) -> Result<WatchedEvent, Error> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Ok(event);
            }
            poll_fn(|cx| self.signal.poll_lower(cx)).await;
            for outgoing in self.stream.take() {
                match outgoing {
                    Outgoing::Events { revision, batch, .. } => self.decode(revision, &batch)?,
                    Outgoing::Compacted { .. } => return Err(Error::Compacted),
                    _ => {}
                }
            }
        }
    }

    fn decode(&mut self, revision: i64, batch: &watch::Batch) -> Result<(), Error> {
        let response = pb::WatchResponse::decode(batch.encoded().clone())
            .map_err(|error| Error::Other(format!("etcdserver: failed to decode a stored event: {error}")))?;
        for event in response.events {
            let kind = match event.r#type() {
                mvccpb::event::EventType::Put => EventKind::Put,
                mvccpb::event::EventType::Delete => EventKind::Delete,
            };
            self.events.push_back(WatchedEvent { kind, kv: event.kv.unwrap_or_default(), revision });
        }
        Ok(())
    }
}

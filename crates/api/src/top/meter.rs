//! Counts calls on the request path.
//!
//! Each worker thread has its own tables, so counting takes no lock. While there is traffic, a task on the worker moves
//! the counts to the member's history at the end of each second. The clock is read only to start and to run that task.
//!
//! The gRPC server knows a call's connection, method and message sizes, but only the handler knows its key and its
//! user. Each call therefore has a [`Tab`], which the server puts into a thread-local variable while it polls the
//! handler. The `note_*` functions write to that variable, and do nothing useful outside a handler.

use std::cell::{Cell, RefCell};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use apply::Reply;
use bytes::Bytes;
use mvcc::watch::Outgoing;
use pb::request_op::Request;
use pb::response_op::Response;
use pb::watch_request::RequestUnion;
use prost::Message;
use proto::etcdserverpb as pb;

use super::Accounting;
use super::prefix::{MAX_NAME_BYTES, prefixes};
use super::table::{Counts, RowId, Tables};

/// How long a worker waits before it tries again to lock the history. It never blocks on that lock.
const FLUSH_RETRY: Duration = Duration::from_millis(2);
/// After this many seconds without traffic, a worker stops its timer. Only a request starts the timer again, so this is
/// longer than a write waits for its response.
const MAX_QUIET_SECONDS: u32 = 15;
/// The open second of a worker whose timer is stopped.
const IDLE: u64 = u64::MAX;

thread_local! {
    /// The tables of this worker. A worker serves one member.
    static METER: RefCell<Option<Meter>> = const { RefCell::new(None) };
    /// The tab of the call that is being polled.
    static CURRENT: RefCell<Tab> = const { RefCell::new(Tab::NEW) };
}

struct Meter {
    accounting: Arc<Accounting>,
    tables: Tables,
    /// The row of each method ID.
    calls: [RowId; 256],
    /// Whether anything has been counted since the last flush.
    has_counts: bool,
    /// The second that the tables are counting, or [`IDLE`].
    open_second: Arc<AtomicU64>,
}

/// Runs `work` on this worker's meter. Returns `None` if the thread has none.
#[inline]
fn with_meter<T>(work: impl FnOnce(&mut Meter) -> T) -> Option<T> {
    METER.try_with(|meter| meter.try_borrow_mut().ok()?.as_mut().map(work)).ok()?
}

/// The rows that a call is counted in, apart from those of its connection and its method.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Labels {
    /// [`RowId::NONE`] if the handler adds to the rows of prefixes itself.
    prefix: RowId,
    /// [`RowId::NONE`] if no user has been identified. The name in the client certificate is used then.
    user: RowId,
    is_exempt: bool,
}

/// The labels of one call, and its counts that are not in the tables yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tab {
    pub labels: Labels,
    counts: Counts,
}

impl Labels {
    pub const NEW: Self = Self { prefix: RowId::UNNAMED, user: RowId::NONE, is_exempt: false };
}

impl Tab {
    pub const NEW: Self = Self { labels: Labels::NEW, counts: Counts::ZERO };

    /// Runs one poll of the call's handler, and collects what it notes.
    #[inline]
    pub fn during<T>(&mut self, poll: impl FnOnce() -> T) -> T {
        CURRENT.with_borrow_mut(|current| *current = *self);
        let polled = poll();
        CURRENT.with_borrow(|current| *self = *current);
        polled
    }
}

/// The accounting state of one connection.
#[derive(Debug)]
pub(crate) struct Account {
    address: Option<[u8; 16]>,
    common_name: Box<[u8]>,
    /// The rows of the two names, as last seen.
    client: Cell<RowId>,
    certificate: Cell<RowId>,
}

impl Account {
    /// Opens the account of a connection that this thread serves.
    pub fn open(
        accounting: &Arc<Accounting>,
        address: Option<SocketAddr>,
        common_name: Option<&str>,
    ) -> Self {
        if with_meter(|meter| Arc::ptr_eq(&meter.accounting, accounting)) != Some(true) {
            let (accounting, tables, calls) = (accounting.clone(), Tables::default(), [RowId::NONE; 256]);
            let open_second = Arc::new(AtomicU64::new(IDLE));
            accounting.open_seconds.lock().push(open_second.clone());
            METER.set(Some(Meter { accounting, tables, calls, has_counts: false, open_second }));
        }
        let common_name = common_name.unwrap_or_default().bytes().take(MAX_NAME_BYTES).collect();
        let (client, certificate) = (Cell::new(RowId::NONE), Cell::new(RowId::NONE));
        Self { address: address.map(address_name), common_name, client, certificate }
    }

    /// Moves the counts of a tab to the tables. Call it from a task, because it may spawn one.
    pub fn settle(&self, method: u8, tab: &mut Tab) {
        if tab.counts == Counts::ZERO {
            return;
        }
        with_meter(|meter| {
            self.add(meter, method, tab.labels, &tab.counts);
            if meter.open_second.load(Relaxed) == IDLE {
                meter.open_second.store(meter.accounting.current_second(), Relaxed);
                tokio::task::spawn_local(flush_every_second(
                    meter.accounting.clone(),
                    meter.open_second.clone(),
                ));
            }
        });
        tab.counts = Counts::ZERO;
    }

    /// Counts the response to a unary call whose tab has been settled.
    pub fn count_response(&self, method: u8, labels: Labels, bytes: usize, keys_visited: u64) {
        let counts = Counts { bytes_out: bytes as u64, keys_visited, ..Counts::ZERO };
        with_meter(|meter| self.add(meter, method, labels, &counts));
    }

    /// Counts the failure of a call whose tab has been settled.
    pub(crate) fn count_error(&self, method: u8, labels: Labels) {
        let prefix = if labels.prefix == RowId::NONE { RowId::UNNAMED } else { labels.prefix };
        with_meter(|meter| {
            self.add(meter, method, Labels { prefix, ..labels }, &Counts { errors: 1, ..Counts::ZERO })
        });
    }

    // Inlining removes the additions of the counters that a response leaves at zero.
    #[inline(always)]
    fn add(&self, meter: &mut Meter, method: u8, labels: Labels, counts: &Counts) {
        if labels.is_exempt {
            return;
        }
        let Tables { prefixes, users, clients, calls } = &mut meter.tables;
        if labels.prefix != RowId::NONE {
            prefixes.add(labels.prefix, counts);
        }
        if labels.user == RowId::NONE && users.name(self.certificate.get()).is_none() {
            self.certificate.set(users.row(&self.common_name));
        }
        users.add(if labels.user == RowId::NONE { self.certificate.get() } else { labels.user }, counts);
        if clients.name(self.client.get()).is_none() {
            self.client.set(self.address.map_or(RowId::UNNAMED, |address| clients.row(&address)));
        }
        clients.add(self.client.get(), counts);
        let call = &mut meter.calls[usize::from(method)];
        if *call == RowId::NONE {
            *call = calls.row(&[method]);
        }
        calls.add(*call, counts);
        meter.has_counts = true;
    }
}

/// Returns the name of a client's row. It omits the port, so that a client that reconnects stays in one row.
fn address_name(address: SocketAddr) -> [u8; 16] {
    match address.ip() {
        IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
        IpAddr::V6(address) => address.octets(),
    }
}

/// Moves this worker's counts to the history at the end of each second, until the worker has been quiet for a while.
async fn flush_every_second(accounting: Arc<Accounting>, open_second: Arc<AtomicU64>) {
    let mut quiet_seconds = 0;
    while quiet_seconds < MAX_QUIET_SECONDS {
        let second = open_second.load(Relaxed);
        tokio::time::sleep_until(accounting.end_of(second)).await;
        quiet_seconds += 1;
        while with_meter(|meter| meter.has_counts) == Some(true) {
            if let Some(mut history) = accounting.history.try_lock() {
                with_meter(|meter| {
                    meter.tables.drain_into(history.tables_of(second));
                    meter.has_counts = false;
                });
                quiet_seconds = 0;
                break;
            }
            tokio::time::sleep(FLUSH_RETRY).await;
        }
        open_second.store(accounting.current_second(), Relaxed);
    }
    open_second.store(IDLE, Relaxed);
}

#[inline]
fn note(change: impl FnOnce(&mut Tab)) {
    CURRENT.with_borrow_mut(change);
}

/// Counts a request message.
pub(crate) fn note_received(bytes: usize) {
    note(|tab| tab.counts.add(&Counts { requests: 1, bytes_in: bytes as u64, ..Counts::ZERO }));
}

/// Counts the response messages of a stream.
pub(crate) fn note_sent(bytes: usize) {
    note(|tab| tab.counts.add(&Counts { bytes_out: bytes as u64, ..Counts::ZERO }));
}

/// Counts keys that the call has read or changed.
pub(crate) fn note_visited(keys: u64) {
    note(|tab| tab.counts.add(&Counts { keys_visited: keys, ..Counts::ZERO }));
}

/// Counts the CPU time of work that the call has done on another thread.
pub(crate) fn note_cpu_time(time: Duration) {
    let cpu_micros = u32::try_from(time.as_micros()).unwrap_or(u32::MAX);
    note(|tab| tab.counts.add(&Counts { cpu_micros, ..Counts::ZERO }));
}

/// Counts the call under the prefix of `key`.
pub(crate) fn note_key(key: &[u8]) {
    if let Some(row) = with_meter(|meter| meter.tables.prefixes.row(prefixes(key).full)) {
        note(|tab| tab.labels.prefix = row);
    }
}

/// Repeats [`note_key`] if the call's row was removed while the handler waited. That is likely in a full table, because
/// a new row has no counts until its first call ends.
pub(crate) fn renew_key(key: &[u8]) {
    let row = CURRENT.with_borrow(|tab| tab.labels.prefix);
    if with_meter(|meter| meter.tables.prefixes.name(row).is_none()) == Some(true) {
        note_key(key);
    }
}

/// Counts the call as a write under the prefix of `key`.
pub(crate) fn note_write(key: &[u8]) {
    note_key(key);
    note(|tab| tab.counts.writes = 1);
}

/// Counts a transaction under its first write or, if it has none, under its first read or comparison.
pub(crate) fn note_txn(txn: &pb::TxnRequest) {
    fn first_key(txn: &pb::TxnRequest, of_write: bool) -> Option<&Bytes> {
        txn.success.iter().chain(&txn.failure).find_map(|op| match op.request.as_ref()? {
            Request::RequestPut(put) => Some(&put.key),
            Request::RequestDeleteRange(delete) => Some(&delete.key),
            Request::RequestRange(range) => (!of_write).then_some(&range.key),
            Request::RequestTxn(nested) => first_key(nested, of_write),
        })
    }
    if let Some(key) = first_key(txn, true) {
        note_write(key);
    } else if let Some(key) = first_key(txn, false).or(txn.compare.first().map(|compare| &compare.key)) {
        note_key(key);
    }
}

/// Returns the number of keys that an applied request has written or returned.
pub(crate) fn keys_in_reply(reply: &Reply) -> u64 {
    match reply {
        Reply::Put(_) => 1,
        Reply::DeleteRange(response) => response.deleted as u64,
        Reply::Txn(response) => keys_in_txn(response),
        _ => 0,
    }
}

/// Returns the number of keys that a transaction has written or returned.
pub(crate) fn keys_in_txn(response: &pb::TxnResponse) -> u64 {
    let keys = |response: &Response| match response {
        Response::ResponsePut(_) => 1,
        // This is usually the search for the oldest key of a lock, which sorts the whole range.
        Response::ResponseRange(range) if range.more && range.kvs.len() == 1 => range.count as u64,
        Response::ResponseRange(range) => range.kvs.len() as u64,
        Response::ResponseDeleteRange(delete) => delete.deleted as u64,
        Response::ResponseTxn(nested) => keys_in_txn(nested),
    };
    response.responses.iter().filter_map(|op| op.response.as_ref()).map(keys).sum()
}

/// Counts the call under an authenticated user.
pub(crate) fn note_user(name: &[u8]) {
    if let Some(row) = with_meter(|meter| meter.tables.users.row(name)) {
        note(|tab| tab.labels.user = row);
    }
}

/// Counts a successful login as a write by its user, because it is a Raft entry.
pub(crate) fn note_login(name: &[u8]) {
    note_user(name);
    note(|tab| tab.counts.writes = 1);
}

/// Excludes the call from accounting.
pub(crate) fn note_exempt() {
    note(|tab| tab.labels.is_exempt = true);
}

/// Marks the call as a watch stream, whose messages belong to many prefixes.
pub(crate) fn note_watch_stream() {
    note(|tab| tab.labels.prefix = RowId::NONE);
}

/// Counts a request on a watch stream under the prefix of its first key. Only a create request has a key.
pub(crate) fn note_watch_request(request: &pb::WatchRequest) {
    let key = match &request.request_union {
        Some(RequestUnion::CreateRequest(create)) => &create.key[..],
        _ => &[],
    };
    add_to_prefix(key, &Counts { requests: 1, bytes_in: request.encoded_len() as u64, ..Counts::ZERO });
}

/// Counts the events in the responses that a watch stream is about to send. Each response is counted under the prefix
/// of its first event.
pub(crate) fn note_events(responses: &[Outgoing]) {
    let batches = responses.iter().filter_map(|response| match response {
        Outgoing::Events { batch, .. } => Some(batch),
        _ => None,
    });
    let mut batches = batches.peekable();
    while let Some(batch) = batches.next() {
        // The watchers of one key share a batch. Look up its prefix only once.
        let mut copies = 1;
        while batches.next_if(|next| Arc::ptr_eq(next, batch)).is_some() {
            copies += 1;
        }
        let (events, bytes_out) = (copies * batch.len() as u64, copies * batch.encoded().len() as u64);
        add_to_prefix(batch.first_key(), &Counts { events, bytes_out, ..Counts::ZERO });
        note(|tab| tab.counts.add(&Counts { events, ..Counts::ZERO }));
    }
}

fn add_to_prefix(key: &[u8], counts: &Counts) {
    with_meter(|meter| meter.tables.prefixes.add_named(Some(prefixes(key).full), counts));
}

/// The client and the user of a watch stream. The watch hub stores it as the stream's label.
///
/// ```text
/// length of the client's name (0 or 16) | client's name | user's name
/// ```
#[derive(Clone, Debug, Default)]
pub(crate) struct WatchOwner(pub Bytes);

impl WatchOwner {
    /// Returns the owner of the call that is being polled. Its user must have been identified in the same poll.
    pub(crate) fn of_current_call(address: Option<SocketAddr>, common_name: Option<&str>) -> Self {
        let address = address.map(address_name);
        let client = address.as_ref().map_or(&[][..], |address| address);
        let row = CURRENT.with_borrow(|tab| tab.labels.user);
        let user = with_meter(|meter| meter.tables.users.name(row).map(<[u8]>::to_vec)).flatten();
        let user = user.as_deref().unwrap_or(common_name.unwrap_or_default().as_bytes());
        Self([&[client.len() as u8], client, &user[..user.len().min(MAX_NAME_BYTES)]].concat().into())
    }

    /// Returns the names of the client and the user.
    pub(super) fn names(&self) -> (&[u8], &[u8]) {
        let split = self.0.split_first().and_then(|(len, names)| names.split_at_checked(usize::from(*len)));
        split.unwrap_or_default()
    }

    /// Counts the current call under this owner's user. A stream may be idle for so long that the row is removed.
    pub fn note(&self) {
        let (_, user) = self.names();
        if !user.is_empty() {
            note_user(user);
        }
    }
}

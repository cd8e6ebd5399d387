//! A workload that keeps running through faults, and records everything for a final check.
//!
//! - *Clients* put, swap, delete and read a few keys under `kv/`. Each uses one member for some calls, or until a call
//!   fails or times out, and then moves to the next member. [`crate::linearizability`] checks their calls.
//! - *Watchers* watch all keys. When a stream ends or is silent for too long, they resume on the next member after the
//!   last revision that they received. Their events must equal the history, without gaps or duplicates.
//! - *Holders* keep a lease with one key alive through all members. The key must not be deleted before the TTL has
//!   passed since the last acknowledged renewal was sent, and it must be deleted eventually.
//! - Optionally, *scheduled writers* put at a fixed rate, and a *keeper* renews a lease of the test (`steady.rs`).
//!
//! All of them run on one separate thread, so the test may block. Values have the form `client-number` and are
//! therefore unique.

mod steady;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use bench::load::ops::Draw;
use bench::wire::{Channel, Duplex, Method, Status};
use bytes::Bytes;
use futures_util::future::join_all;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    Compare, DeleteRangeResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest,
    LeaseKeepAliveResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseHeader, TxnRequest,
    TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;
use tokio::sync::watch;

use crate::block_on;
use crate::cluster::eventually;
use crate::linearizability::{self, Answer, Call, History, Op, Summary};
use crate::scripts::{delete, get, put_op, range_op};

/// The prefix of the clients' keys.
pub const PREFIX: &str = "kv/";
const PREFIX_END: &str = "kv0";
/// The timeout for connecting to a member.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// The pause after a failed connection attempt.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// A client moves to the next member after this many calls, so that all members are always in use.
const CALLS_PER_MEMBER: usize = 20;

/// The size and timing of the workload.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// The number of clients.
    pub clients: usize,
    /// The number of watchers.
    pub watchers: usize,
    /// The number of lease holders.
    pub holders: usize,
    /// The number of keys that the clients share.
    pub keys: u64,
    /// A client's mean pause after each response.
    pub pause: Duration,
    /// The timeout of a client's call.
    pub patience: Duration,
    /// A watcher moves to the next member when it receives nothing for this long, as it must in a network partition.
    pub watch_idle_timeout: Duration,
    /// The rate of further puts, which are sent on schedule whether or not earlier ones were answered.
    pub scheduled_puts_per_second: u32,
    /// An existing lease that is renewed, and that must not expire.
    pub kept_lease: Option<i64>,
}

impl Default for Plan {
    fn default() -> Self {
        Self {
            clients: 6,
            watchers: 3,
            holders: 2,
            keys: 8,
            pause: Duration::from_millis(3),
            patience: Duration::from_secs(2),
            watch_idle_timeout: Duration::from_millis(1500),
            scheduled_puts_per_second: 0,
            kept_lease: None,
        }
    }
}

struct Shared {
    plan: Plan,
    begun: Instant,
    members: Mutex<Vec<String>>,
    /// The time at which each write was acknowledged.
    written_at: Mutex<Vec<Duration>>,
    /// The number of acknowledged writes per member.
    written_by: Mutex<BTreeMap<String, u64>>,
    /// The number of clients, scheduled writers and lease holders that are still running.
    busy: AtomicU64,
    stop: watch::Sender<bool>,
    /// Watchers stop when they have received this revision.
    last: watch::Sender<Option<i64>>,
}

impl Shared {
    fn now(&self) -> Duration {
        self.begun.elapsed()
    }

    fn member(&self, number: usize) -> String {
        let members = self.members.lock().unwrap_or_else(PoisonError::into_inner);
        members[number % members.len()].clone()
    }

    fn stopped(&self) -> bool {
        *self.stop.borrow()
    }

    fn note_write(&self, member: &str) {
        self.written_at.lock().unwrap_or_else(PoisonError::into_inner).push(self.now());
        let mut by = self.written_by.lock().unwrap_or_else(PoisonError::into_inner);
        *by.entry(member.to_owned()).or_default() += 1;
    }
}

/// Everything that the workload recorded.
#[derive(Default)]
struct Record {
    calls: Vec<Call>,
    watched: Vec<Vec<(Duration, Event)>>,
    leases: Vec<HeldLease>,
    has_kept_lease_expired: bool,
}

/// A lease, as seen by its holder.
struct HeldLease {
    key: String,
    ttl: Duration,
    /// The send time of the grant and of each acknowledged renewal.
    confirmed: Vec<Duration>,
    /// The time at which a member reported that the lease no longer exists.
    lost: Option<Duration>,
}

/// A running workload. See the module documentation.
pub struct Load {
    shared: Arc<Shared>,
    thread: JoinHandle<Record>,
    _stop: StopOnDrop,
}

/// Keeps the workload of a failed test from disturbing the other tests of the process.
struct StopOnDrop(Arc<Shared>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.stop.send_replace(true);
        self.0.last.send_replace(Some(0));
    }
}

/// The result of the final check, for a test's log.
#[derive(Debug)]
pub struct Report {
    /// Counts of the checked calls.
    pub summary: Summary,
    /// The final revision.
    pub revision: i64,
    /// The number of leases that were held.
    pub leases: usize,
    /// All calls.
    pub calls: Vec<Call>,
    /// The history that every member has, and that every watcher received.
    pub history: History,
}

impl Load {
    /// Starts the workload on these members (`host:port`).
    pub fn start(members: Vec<String>, plan: Plan, seed: u64) -> anyhow::Result<Self> {
        ensure!(!members.is_empty(), "no members");
        let shared = Arc::new(Shared {
            plan,
            begun: Instant::now(),
            members: Mutex::new(members),
            written_at: Mutex::default(),
            written_by: Mutex::default(),
            busy: AtomicU64::new((plan.clients + plan.holders + steady::writers(&plan)) as u64),
            stop: watch::Sender::new(false),
            last: watch::Sender::new(None),
        });
        let of_thread = shared.clone();
        let thread = std::thread::Builder::new()
            .name("traffic".to_owned())
            .spawn(move || block_on(run_all(of_thread, seed)))?;
        Ok(Self { _stop: StopOnDrop(shared.clone()), shared, thread })
    }

    /// Replaces the list of members. Each client uses the new list when it next chooses a member.
    pub fn use_members(&self, members: Vec<String>) {
        *self.shared.members.lock().unwrap_or_else(PoisonError::into_inner) = members;
    }

    /// Returns the current list of members.
    pub fn members(&self) -> Vec<String> {
        self.shared.members.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the time since the start, on the clock that the recorded calls use.
    pub fn now(&self) -> Duration {
        self.shared.now()
    }

    /// Returns the number of writes acknowledged so far.
    pub fn written(&self) -> u64 {
        self.shared.written_at.lock().unwrap_or_else(PoisonError::into_inner).len() as u64
    }

    /// Returns the longest time without an acknowledged write since `since`.
    pub fn longest_gap(&self, since: Instant) -> Duration {
        let since = since.saturating_duration_since(self.shared.begun);
        let written_at = self.shared.written_at.lock().unwrap_or_else(PoisonError::into_inner);
        let writes = &written_at[written_at.partition_point(|time| *time < since)..];

        let moments = [&[since], writes, &[self.now()]].concat();
        moments.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).max().unwrap_or_default()
    }

    /// Returns the number of writes that one member has acknowledged so far.
    pub(crate) fn written_by(&self, member: &str) -> u64 {
        let by = self.shared.written_by.lock().unwrap_or_else(PoisonError::into_inner);
        by.get(member).copied().unwrap_or(0)
    }

    /// Waits until this many more writes are acknowledged.
    pub fn more(&self, writes: u64) -> anyhow::Result<()> {
        let goal = self.written() + writes;
        eventually(&format!("{writes} more writes are acknowledged"), || Ok(self.written() >= goal))
    }

    /// Waits until one member has acknowledged this many more writes.
    pub fn more_by(&self, member: &str, writes: u64) -> anyhow::Result<()> {
        let goal = self.written_by(member) + writes;
        eventually(&format!("{member} acknowledges {writes} more writes"), || {
            Ok(self.written_by(member) >= goal)
        })
    }

    /// Stops the workload, and checks everything that it recorded against the data of each of these members. The
    /// members must be healthy by now.
    pub fn finish(self, members: &[String]) -> anyhow::Result<Report> {
        self.shared.stop.send_replace(true);
        eventually("the clients stop", || Ok(self.shared.busy.load(Acquire) == 0))?;
        self.use_members(members.to_vec());
        // The lease holders have stopped renewing, so the leases must expire.
        let first = members.first().context("no members")?;
        eventually("the leases expire", || {
            let left: RangeResponse = block_on(ask(first, "KV/Range", &range("lease/", "lease0")))?;
            Ok(left.kvs.is_empty())
        })?;
        let now: RangeResponse = block_on(ask(first, "KV/Range", &get("any")))?;
        let revision = revision_of(now.header);
        let mut histories = Vec::new();
        for member in members {
            let events = block_on(read_history(member, revision))
                .with_context(|| format!("the history of {member}"))?;
            histories.push(History::new(events).with_context(|| format!("the history of {member}"))?);
        }
        let history = histories.remove(0);
        ensure!(history.revision() == revision, "the history ends at {}, not {revision}", history.revision());
        for (other, member) in histories.iter().zip(&members[1..]) {
            ensure!(other.events == history.events, "{member} has a different history than {first}");
        }
        self.shared.last.send_replace(Some(revision));
        eventually("the watchers catch up", || Ok(self.thread.is_finished()))?;
        let record = self.thread.join().ok().context("the workload panicked")?;
        ensure!(!record.has_kept_lease_expired, "the lease expired although it was kept alive");
        for (number, watched) in record.watched.iter().enumerate() {
            check_watched(watched, &history).with_context(|| format!("watcher {number}"))?;
        }
        for held in &record.leases {
            check_lease(held, &record.watched)?;
        }
        let summary = linearizability::check(&record.calls, &history, PREFIX)?;
        Ok(Report { summary, revision, leases: record.leases.len(), calls: record.calls, history })
    }
}

async fn run_all(shared: Arc<Shared>, seed: u64) -> Record {
    let plan = shared.plan;
    let clients = (0..plan.clients).map(|number| client(&shared, number, seed));
    let watchers = (0..plan.watchers).map(|number| watcher(&shared, number));
    let holders = (0..plan.holders).map(|number| holder(&shared, number));
    let writers = (0..steady::writers(&plan)).map(|number| steady::writer(&shared, plan.clients + number));

    let (calls, scheduled_puts, watched, leases, has_kept_lease_expired) = tokio::join!(
        join_all(clients),
        join_all(writers),
        join_all(watchers),
        join_all(holders),
        steady::keeper(&shared),
    );
    Record {
        calls: calls.into_iter().chain(scheduled_puts).flatten().collect(),
        watched,
        leases: leases.into_iter().flatten().collect(),
        has_kept_lease_expired,
    }
}

fn revision_of(header: Option<ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

fn range(key: &str, end: &str) -> RangeRequest {
    crate::scripts::range(key, end)
}

async fn within<T>(timeout: Duration, work: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let late = Status { code: 4, message: "timed out".to_owned() };
    tokio::time::timeout(timeout, work).await.unwrap_or(Err(late))
}

async fn connect(member: &str) -> Option<Channel> {
    let connected = within(CONNECT_TIMEOUT, Channel::connect(member)).await;
    if connected.is_err() {
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    connected.ok()
}

fn method(member: &str, name: &str) -> Method {
    Method::new(member, &format!("/etcdserverpb.{name}")).expect("a member has a valid address")
}

/// Makes one call on a new connection.
async fn ask<R: prost::Message + Default>(
    member: &str,
    name: &str,
    request: &impl prost::Message,
) -> anyhow::Result<R> {
    let call = async { Channel::connect(member).await?.call(&method(member, name), request).await };
    Ok(within(crate::cluster::WAIT_TIMEOUT, call).await?)
}

// Clients

async fn client(shared: &Shared, number: usize, seed: u64) -> Vec<Call> {
    let mut calls = Vec::new();
    let mut client = Client {
        number,
        draw: Draw::new(seed.wrapping_add(number as u64 + 1)),
        written: 0,
        seen: BTreeMap::new(),
    };
    let mut member_index = number;
    while !shared.stopped() {
        let member = shared.member(member_index);
        if let Some(channel) = connect(&member).await {
            client.work(shared, &member, &channel, &mut calls).await;
        }
        member_index += 1;
    }
    shared.busy.fetch_sub(1, Release);
    calls
}

struct Client {
    number: usize,
    draw: Draw,
    written: u64,
    /// The last modification revision that this client has seen for each key.
    seen: BTreeMap<Bytes, i64>,
}

impl Client {
    /// Sends calls to one member, until one fails or [`CALLS_PER_MEMBER`] is reached.
    async fn work(&mut self, shared: &Shared, member: &str, channel: &Channel, calls: &mut Vec<Call>) {
        for _ in 0..CALLS_PER_MEMBER {
            if shared.stopped() {
                return;
            }
            let op = self.draw_op(shared.plan.keys);
            let called = shared.now();
            let answer = within(shared.plan.patience, perform(channel, member, &op)).await;
            let returned = shared.now();
            if let Ok((revision, answer)) = &answer {
                self.note(&op, *revision, answer);
                if *answer == Answer::Written {
                    shared.note_write(member);
                }
            }
            let failed = answer.is_err();
            let answer = answer.map_err(|status| status.to_string());
            calls.push(Call { client: self.number, member: member.to_owned(), op, called, returned, answer });
            if failed {
                return;
            }
            let pause = shared.plan.pause.as_micros() as u64;
            tokio::time::sleep(Duration::from_micros(self.draw.below(2 * pause + 1))).await;
        }
    }

    fn draw_op(&mut self, keys: u64) -> Op {
        let key: Bytes = format!("{PREFIX}{:02}", self.draw.below(keys)).into();
        match self.draw.below(100) {
            0..35 => Op::Put { key, value: self.value() },
            35..58 => {
                let expected = self.seen.get(&key).copied().unwrap_or(0);
                Op::Swap { key, expected, value: self.value() }
            }
            58..65 => Op::Delete { key },
            65..85 => Op::Read { key, end: Bytes::new(), serializable: false },
            85..92 => Op::Read { key, end: Bytes::new(), serializable: true },
            _ => Op::Read { key: PREFIX.into(), end: PREFIX_END.into(), serializable: false },
        }
    }

    fn value(&mut self) -> Bytes {
        self.written += 1;
        format!("{}-{}", self.number, self.written).into()
    }

    fn note(&mut self, op: &Op, revision: i64, answer: &Answer) {
        match (op, answer) {
            (Op::Put { key, .. } | Op::Swap { key, .. }, Answer::Written) => {
                self.seen.insert(key.clone(), revision);
            }
            (Op::Delete { key }, _) => drop(self.seen.remove(key)),
            (Op::Swap { key, .. }, Answer::Different(held)) => {
                self.seen.insert(key.clone(), held.as_ref().map_or(0, |kv| kv.mod_revision));
            }
            (_, Answer::Kvs(kvs)) => {
                self.seen.extend(kvs.iter().map(|kv| (kv.key.clone(), kv.mod_revision)));
            }
            _ => {}
        }
    }
}

async fn perform(channel: &Channel, member: &str, op: &Op) -> Result<(i64, Answer), Status> {
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    match op {
        Op::Put { key, value } => {
            let request = PutRequest { key: key.clone(), value: value.clone(), ..Default::default() };
            let answer: PutResponse = channel.call(&method(member, "KV/Put"), &request).await?;
            Ok((revision_of(answer.header), Answer::Written))
        }
        Op::Delete { key } => {
            let request = delete(&text(key), "");
            let answer: DeleteRangeResponse =
                channel.call(&method(member, "KV/DeleteRange"), &request).await?;
            let received = if answer.deleted > 0 { Answer::Written } else { Answer::NothingThere };
            Ok((revision_of(answer.header), received))
        }
        Op::Read { key, end, serializable } => {
            let request = RangeRequest {
                key: key.clone(),
                range_end: end.clone(),
                serializable: *serializable,
                ..Default::default()
            };
            let answer: RangeResponse = channel.call(&method(member, "KV/Range"), &request).await?;
            Ok((revision_of(answer.header), Answer::Kvs(answer.kvs)))
        }
        Op::Swap { key, expected, value } => {
            let compare = Compare {
                result: CompareResult::Equal.into(),
                target: CompareTarget::Mod.into(),
                key: key.clone(),
                target_union: Some(TargetUnion::ModRevision(*expected)),
                ..Default::default()
            };
            let request = TxnRequest {
                compare: vec![compare],
                success: vec![put_op(&text(key), &text(value))],
                failure: vec![range_op(get(&text(key)))],
            };
            let answer: TxnResponse = channel.call(&method(member, "KV/Txn"), &request).await?;
            let revision = revision_of(answer.header);
            if answer.succeeded {
                return Ok((revision, Answer::Written));
            }
            match answer.responses.into_iter().next().and_then(|op| op.response) {
                Some(Response::ResponseRange(range)) => {
                    Ok((revision, Answer::Different(range.kvs.into_iter().next())))
                }
                other => Err(Status { code: 13, message: format!("a failed swap returned {other:?}") }),
            }
        }
    }
}

// Watchers

async fn open_watch(channel: &Channel, member: &str, start_revision: i64) -> Result<Duplex, Status> {
    let mut stream = channel.open(&method(member, "Watch/Watch")).await?;
    let everything = Bytes::from_static(b"\0");
    let create = WatchCreateRequest {
        key: everything.clone(),
        range_end: everything,
        start_revision,
        ..Default::default()
    };
    stream.send(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })?;
    Ok(stream)
}

/// Returns the events of the next watch response. The list is empty for responses without events, such as a creation
/// confirmation.
async fn next_events(stream: &mut Duplex) -> Result<Vec<Event>, Status> {
    let ended = || Status { code: 13, message: "the stream ended".to_owned() };
    let response: WatchResponse = stream.receive().await?.ok_or_else(ended)?;
    assert_eq!(response.compact_revision, 0, "a watch was cancelled, although nothing compacts the history");
    if response.canceled {
        return Err(Status { code: 13, message: format!("cancelled: {}", response.cancel_reason) });
    }
    Ok(response.events)
}

fn next_revision(events: &[Event]) -> Option<i64> {
    events.last().and_then(|event| event.kv.as_ref()).map(|kv| kv.mod_revision + 1)
}

/// Reads a member's whole history up to a revision.
async fn read_history(member: &str, revision: i64) -> anyhow::Result<Vec<Event>> {
    let channel = within(CONNECT_TIMEOUT, Channel::connect(member)).await?;
    let mut stream = open_watch(&channel, member, 1).await?;
    let mut received = Vec::new();
    while next_revision(&received).unwrap_or(2) <= revision {
        received.extend(within(crate::cluster::WAIT_TIMEOUT, next_events(&mut stream)).await?);
    }
    received.retain(|event: &Event| event.kv.as_ref().is_some_and(|kv| kv.mod_revision <= revision));
    Ok(received)
}

async fn watcher(shared: &Shared, number: usize) -> Vec<(Duration, Event)> {
    let mut seen = Vec::new();
    let mut next = 1;
    let mut member_index = number;
    let done = |next: i64| shared.last.borrow().is_some_and(|last| next > last);
    while !done(next) {
        let member = shared.member(member_index);
        member_index += 1;
        let Some(channel) = connect(&member).await else { continue };
        let Ok(mut stream) = open_watch(&channel, &member, next).await else { continue };
        let mut last = shared.last.subscribe();
        while !done(next) {
            let events = tokio::select! {
                events = within(shared.plan.watch_idle_timeout, next_events(&mut stream)) => events,
                _ = last.changed() => continue,
            };
            let Ok(events) = events else { break };
            next = next_revision(&events).unwrap_or(next);
            let now = shared.now();
            seen.extend(events.into_iter().map(|event| (now, event)));
        }
    }
    seen
}

/// Checks that a watcher received the whole history from the start, with each event exactly once.
fn check_watched(watched: &[(Duration, Event)], history: &History) -> anyhow::Result<()> {
    let mut expected = history.events.iter();
    for (time, event) in watched {
        let Some(due) = expected.next() else {
            // The watcher may have received events that are newer than the history that was read.
            return Ok(());
        };
        ensure!(event == due, "at {time:?} received {event:?}, but expected {due:?}");
    }
    match expected.next() {
        Some(missing) => bail!("never received {missing:?}"),
        None => Ok(()),
    }
}

// Lease holders

async fn holder(shared: &Shared, number: usize) -> Vec<HeldLease> {
    let mut leases = Vec::new();
    let mut member_index = number;
    while !shared.stopped() {
        member_index += 1;
        let key = format!("lease/{number}/{member_index}");
        let asked = shared.now();
        let Ok((id, ttl)) = grant(&shared.member(member_index), &key, 3).await else {
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        };
        let ttl = Duration::from_secs(ttl as u64);
        let mut held = HeldLease { key, ttl, confirmed: vec![asked], lost: None };
        while !shared.stopped() && held.lost.is_none() {
            tokio::time::sleep(ttl / 6).await;
            member_index += 1;
            let asked = shared.now();
            match within(ttl / 4, renew(&shared.member(member_index), id)).await {
                Ok(0) => held.lost = Some(shared.now()),
                Ok(_) => held.confirmed.push(asked),
                Err(_) => {}
            }
        }
        leases.push(held);
    }
    shared.busy.fetch_sub(1, Release);
    leases
}

async fn grant(member: &str, key: &str, ttl: i64) -> Result<(i64, i64), Status> {
    let work = async {
        let channel = Channel::connect(member).await?;
        let request = LeaseGrantRequest { id: 0, ttl };
        let answer: LeaseGrantResponse = channel.call(&method(member, "Lease/LeaseGrant"), &request).await?;
        let put =
            PutRequest { key: key.to_owned().into(), lease: answer.id, ..crate::scripts::put(key, "held") };
        let _: PutResponse = channel.call(&method(member, "KV/Put"), &put).await?;
        Ok((answer.id, answer.ttl))
    };
    // If the lease expires before its key is written, the holder tries again.
    within(Duration::from_secs(1), work).await
}

async fn renew(member: &str, id: i64) -> Result<i64, Status> {
    let channel = Channel::connect(member).await?;
    let mut stream = channel.open(&method(member, "Lease/LeaseKeepAlive")).await?;
    stream.send(&LeaseKeepAliveRequest { id })?;
    stream.half_close()?;
    let ended = || Status { code: 13, message: "the stream ended".to_owned() };
    let answer: LeaseKeepAliveResponse = stream.receive().await?.ok_or_else(ended)?;
    Ok(answer.ttl)
}

/// Checks that a lease did not expire early. Its expiry time is the first moment at which a watcher or the holder
/// learned of it.
fn check_lease(held: &HeldLease, watched: &[Vec<(Duration, Event)>]) -> anyhow::Result<()> {
    let gone = |event: &Event| {
        let named = event.kv.as_ref().is_some_and(|kv| kv.key == held.key.as_bytes());
        named && event.r#type() == EventType::Delete
    };
    let received = watched.iter().filter_map(|events| events.iter().find(|(_, event)| gone(event)));
    let ends = received.map(|(time, _)| *time).chain(held.lost).min();
    let end = ends.with_context(|| format!("{} never expired", held.key))?;
    let last = held.confirmed.iter().filter(|asked| **asked <= end).max();
    let due = last.map_or(Duration::ZERO, |asked| *asked + held.ttl);
    ensure!(
        end >= due,
        "{} with a TTL of {:?} expired at {end:?}, but a renewal sent at {last:?} was acknowledged",
        held.key,
        held.ttl
    );
    Ok(())
}

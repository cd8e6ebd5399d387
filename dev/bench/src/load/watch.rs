//! The watchers of a load run.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};

use super::ops::{Methods, Shared, Workload};
use super::report::{Class, Samples};
use super::{LoadPlan, Window};
use crate::wire::{Channel, Duplex};

/// The number of watchers on the whole prefix in the Kubernetes workloads, one per API server of a typical cluster. Each has
/// its own connection.
const KUBE_WATCHERS: usize = 3;
/// Streams per connection in the `watch` workload.
const STREAMS_PER_CONNECTION: usize = 10;

pub(super) struct Watchers {
    streams: Vec<Duplex>,
    workload: Workload,
    epoch: Instant,
    _channels: Vec<Channel>,
}

/// Creates all watches, and waits until the server has confirmed each of them.
pub(super) async fn open(
    plan: &LoadPlan,
    shared: &Shared,
    servers: &[(String, Rc<Methods>)],
) -> anyhow::Result<Watchers> {
    let fan_out = shared.workload == Workload::Watch;
    let (watchers, streams, streams_per_connection) = if fan_out {
        (plan.watchers, plan.watch_streams.clamp(1, plan.watchers.max(1)), STREAMS_PER_CONNECTION)
    } else {
        (KUBE_WATCHERS, KUBE_WATCHERS, 1)
    };
    let mut channels = Vec::new();
    let mut opened = Vec::new();
    for number in 0..streams {
        let (address, methods) = &servers[number % servers.len()];
        if number.is_multiple_of(streams_per_connection) {
            channels.push(Channel::connect(address).await?);
        }
        let channel = channels.last().context("no connection")?;
        let mut stream = channel.open(&methods.watch).await?;
        let mut expected = 0;
        for watcher in (number..watchers).step_by(streams) {
            let (key, range_end) = match fan_out {
                true => (shared.space.key(watcher as u64 % shared.space.keys), Bytes::new()),
                false => (Bytes::from(shared.space.prefix.clone()), shared.space.end()),
            };
            let prev_kv = shared.workload == Workload::WatchedTxn;
            let create = WatchCreateRequest { key, range_end, prev_kv, ..Default::default() };
            stream.send(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })?;
            expected += 1;
        }
        while expected > 0 {
            let answer: WatchResponse = stream.receive().await?.context("the watch stream ended")?;
            ensure!(answer.created && !answer.canceled, "a watcher was refused: {}", answer.cancel_reason);
            expected -= 1;
        }
        opened.push(stream);
    }
    Ok(Watchers { streams: opened, workload: shared.workload, epoch: shared.epoch, _channels: channels })
}

impl Watchers {
    /// Reads events until the window ends. A stream that ends earlier or has a wrong event counts as a failure.
    pub(super) async fn read(self, window: Window) -> anyhow::Result<Samples> {
        let samples = Rc::new(RefCell::new(Samples::default()));
        let readers = self
            .streams
            .into_iter()
            .map(|stream| read_stream(stream, samples.clone(), window, self.workload, self.epoch))
            .map(tokio::task::spawn_local)
            .collect::<Vec<_>>();
        tokio::time::sleep_until(tokio::time::Instant::from_std(window.end)).await;
        for reader in readers {
            if !reader.is_finished() {
                reader.abort();
            } else if let Err(error) = reader.await? {
                samples.borrow_mut().fail(Class::Event, &error);
            }
        }
        Ok(samples.take())
    }
}

async fn read_stream(
    mut stream: Duplex,
    samples: Rc<RefCell<Samples>>,
    window: Window,
    workload: Workload,
    epoch: Instant,
) -> anyhow::Result<()> {
    let mut response = PartialResponse::default();
    let mut last_revision = None;
    loop {
        response.clear();
        response.merge(stream.receive_raw().await?.context("the watch stream ended")?)?;
        let now = Instant::now();
        ensure!(!response.canceled, "a watcher was cancelled: {}", response.cancel_reason);

        let arrived = now - epoch;
        let mut samples = samples.borrow_mut();
        for event in response.events.drain(..) {
            let mut latency = Duration::ZERO;
            if workload.measures_watch_lag() {
                let event = PartialEvent::decode(event)?;
                if workload == Workload::WatchedTxn {
                    last_revision = Some(event.check_follows(last_revision)?);
                }
                latency = event.sent_at().map_or(Duration::ZERO, |sent| arrived.saturating_sub(sent));
            }

            if window.covers(now) {
                samples.record(Class::Event, latency);
            }
        }
    }
}

/// The fields that are needed from a `WatchResponse`. The other fields are skipped to save CPU time, because the load
/// generator may share a core with the server.
#[derive(Clone, PartialEq, Message)]
struct PartialResponse {
    #[prost(bool, tag = "4")]
    canceled: bool,
    #[prost(string, tag = "6")]
    cancel_reason: String,
    /// The encoded `Event` messages.
    #[prost(bytes = "bytes", repeated, tag = "11")]
    events: Vec<Bytes>,
}

/// The fields that are needed from an `Event`.
#[derive(Clone, PartialEq, Message)]
struct PartialEvent {
    #[prost(message, optional, tag = "2")]
    kv: Option<PartialKeyValue>,
    #[prost(message, optional, tag = "3")]
    prev_kv: Option<PartialKeyValue>,
}

/// The fields that are needed from a `KeyValue`.
#[derive(Clone, PartialEq, Message)]
struct PartialKeyValue {
    #[prost(int64, tag = "3")]
    mod_revision: i64,
    #[prost(int64, tag = "4")]
    version: i64,
    #[prost(bytes = "bytes", tag = "5")]
    value: Bytes,
}

impl PartialEvent {
    /// Returns the time at which the write was sent, relative to `Watchers::epoch`. The time is stored in the first
    /// eight bytes of the value.
    fn sent_at(&self) -> Option<Duration> {
        let sent = self.kv.as_ref()?.value.first_chunk::<8>()?;
        Some(Duration::from_nanos(u64::from_be_bytes(*sent)))
    }

    /// Checks that the event has the next revision and its key's previous version. Returns its revision.
    fn check_follows(&self, last_revision: Option<i64>) -> anyhow::Result<i64> {
        let kv = self.kv.as_ref().context("an event has no key")?;
        let revision = kv.mod_revision;
        ensure!(
            last_revision.is_none_or(|last| revision == last + 1),
            "a watch got revision {revision} out of order"
        );

        let previous_version = self.prev_kv.as_ref().map_or(0, |previous| previous.version);
        ensure!(kv.version == previous_version + 1, "the event of revision {revision} has a wrong prev_kv");
        Ok(revision)
    }
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::ResponseHeader;
    use proto::mvccpb::{Event, KeyValue};

    use super::*;

    #[test]
    fn partial_response_decodes_events_and_cancellation() {
        let kv =
            |value: &'static [u8]| KeyValue { key: "k".into(), value: value.into(), ..Default::default() };
        let event = |value| Event { kv: Some(kv(value)), prev_kv: Some(kv(b"before")), ..Default::default() };
        let response = WatchResponse {
            header: Some(ResponseHeader { revision: 7, ..Default::default() }),
            watch_id: 3,
            canceled: true,
            cancel_reason: "why".into(),
            compact_revision: 5,
            events: vec![event(b"\0\0\0\0\0\0\x01\0and more"), event(b"short")],
            ..Default::default()
        };
        let changes = PartialResponse::decode(response.encode_to_vec().as_slice()).unwrap();
        assert!(changes.canceled);
        assert_eq!(changes.cancel_reason, "why");
        let sent: Vec<_> =
            changes.events.into_iter().map(|event| PartialEvent::decode(event).unwrap().sent_at()).collect();
        assert_eq!(sent, [Some(Duration::from_nanos(256)), None]);
    }

    #[test]
    fn an_event_needs_the_next_revision_and_the_previous_version() {
        let kv = |version| KeyValue { mod_revision: 8, version, ..Default::default() };
        let check = |previous: Option<i64>, last_revision| {
            let event = Event { kv: Some(kv(3)), prev_kv: previous.map(kv), ..Default::default() };
            PartialEvent::decode(event.encode_to_vec().as_slice()).unwrap().check_follows(last_revision).ok()
        };

        assert_eq!(check(Some(2), None), Some(8));
        assert_eq!(check(Some(2), Some(7)), Some(8));
        assert_eq!(check(Some(2), Some(6)), None);
        assert_eq!(check(Some(2), Some(8)), None);
        assert_eq!(check(Some(1), Some(7)), None);
        assert_eq!(check(None, Some(7)), None);
    }
}

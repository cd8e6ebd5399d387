//! A simulated watch client, which checks every watch response against the history.

use bytes::Bytes;
use env::Random;
use mvcc::watch::{Batch, Outgoing, Stream, WatchRequest};
use prost::Message;
use proto::{etcdserverpb as pb, mvccpb};
use types::KeyRange;

use crate::bugs::Bug;
use crate::context::{Context, Event};
use crate::node::Node;
use crate::oracle::CheckResult;
use crate::profile::MS;
use crate::random::Draw;

/// A client with one watch, which it resumes on a random member after a disconnect.
pub(crate) struct Watcher {
    number: usize,
    range: KeyRange,
    prev_kv: bool,
    /// The first revision that the watcher has not seen, or 0 until its first watch is created.
    next: i64,
    connection: Option<Connection>,
}

struct Connection {
    slot: usize,
    epoch: u64,
    stream: Stream,
}

impl Watcher {
    pub(crate) fn new(number: usize, ctx: &mut Context) -> Self {
        let range = match ctx.random.below(3) {
            0 => KeyRange::From(Bytes::new()),
            1 => KeyRange::Single(crate::client::key(0)),
            _ => KeyRange::Span(crate::client::key(1), crate::client::key(2 + ctx.profile.keys / 2)),
        };
        Self { number, range, prev_kv: ctx.random.percent(40), next: 0, connection: None }
    }

    /// Resets the watcher after a restore, because the restored cluster reuses old revision numbers for new changes.
    pub(crate) fn reset_after_restore(&mut self) {
        (self.next, self.connection) = (0, None);
    }

    /// Polls the watch stream, and reconnects if necessary.
    pub(crate) fn act(&mut self, ctx: &mut Context, nodes: &mut [Node], endpoints: &[usize]) {
        let pause = ctx.random.pick(&[5 * MS, 50 * MS, 50 * MS, 800 * MS]);
        let delay = ctx.random.between(MS, pause);
        ctx.after(delay, Event::Watcher(self.number));
        let alive = |connection: &Connection| {
            let node = &nodes[connection.slot];
            node.epoch == connection.epoch && node.running.is_some()
        };
        let leaves = ctx.in_fault_phase() && ctx.random.percent(3);
        if leaves || !self.connection.as_ref().is_some_and(alive) {
            self.connection = None;
            let slot = endpoints[ctx.random.below(endpoints.len() as u64) as usize];
            return self.connect(ctx, &mut nodes[slot]);
        }
        let Some(connection) = &self.connection else { return };
        let taken = connection.stream.take();
        let asks = ctx.random.percent(5);
        if asks {
            connection.stream.request_progress();
        }
        if asks || !taken.is_empty() {
            nodes[connection.slot].wake_watch_hub(ctx);
        }
        let is_damaged =
            nodes[connection.slot].running.as_ref().is_some_and(|running| running.knows_damage());
        for response in taken {
            // A damaged member cancels a watch whose history it cannot read. Another member must still have the events.
            if is_damaged && matches!(response, Outgoing::Compacted { .. }) {
                self.connection = None;
                return;
            }
            let result = self.check(ctx, response);
            ctx.check(result.map_err(|finding| format!("watcher {}: {finding}", self.number)));
        }
    }

    /// Checks at the end of the run that the watcher has missed no event.
    pub(crate) fn check_complete(&self, ctx: &Context) -> CheckResult {
        if self.next == 0 {
            return Ok(());
        }
        match ctx.oracle.changes_in(&self.range, self.next, ctx.oracle.current).next() {
            Some((revision, _)) => Err(format!(
                "watcher {} never received revision {revision}; it has all events before {}",
                self.number, self.next
            )),
            None => Ok(()),
        }
    }

    fn connect(&mut self, ctx: &mut Context, node: &mut Node) {
        if node.paused_until > ctx.now {
            return;
        }
        let Some(stream) = node.stream(ctx) else { return };
        let mut start = self.next;
        if ctx.has(Bug::WatchGapAtCompaction) {
            let compacted = node.running.as_ref().map_or(-1, |running| running.store.compacted_revision());
            start += i64::from(start > 0 && start == compacted);
        }
        let request = WatchRequest {
            start_revision: start,
            prev_kv: self.prev_kv,
            ..WatchRequest::new(self.range.clone())
        };
        if let Err(error) = stream.create(request) {
            ctx.fail(format!("watcher {}: {error}", self.number));
        }
        ctx.note("watch", &[self.number as u64, node.slot as u64, start as u64], || {
            format!("w{} on {} from {start}", self.number, node.name)
        });
        self.connection = Some(Connection { slot: node.slot, epoch: node.epoch, stream });
    }

    fn check(&mut self, ctx: &mut Context, response: Outgoing) -> CheckResult {
        match response {
            Outgoing::Created { revision, .. } => {
                if self.next == 0 {
                    self.next = revision + 1;
                }
                Ok(())
            }
            Outgoing::Events { batch, .. } => self.check_events(ctx, &batch),
            Outgoing::Compacted { compact_revision, .. } => {
                if compact_revision > ctx.oracle.compacted || self.next >= compact_revision {
                    return Err(format!(
                        "the watch was wrongly cancelled with compact revision {}: it needs revision {}, and the actual compact revision is {}",
                        compact_revision, self.next, ctx.oracle.compacted
                    ));
                }
                self.next = compact_revision;
                self.connection = None;
                Ok(())
            }
            Outgoing::Progress { revision, .. } => {
                if let Some((missed, _)) = ctx.oracle.changes_in(&self.range, self.next, revision).next() {
                    return Err(format!("progress notification for {revision} skipped revision {missed}"));
                }
                self.next = self.next.max(revision + 1);
                Ok(())
            }
            Outgoing::Cancelled { .. } => Err("watch was cancelled unexpectedly".to_owned()),
        }
    }

    fn check_events(&mut self, ctx: &mut Context, batch: &Batch) -> CheckResult {
        let response =
            pb::WatchResponse::decode(batch.encoded().clone()).map_err(|error| error.to_string())?;
        let got: Vec<_> =
            response.events.iter().filter_map(|event| Some((event, event.kv.as_ref()?))).collect();
        let Some((_, last)) = got.last() else { return Err("response has no events".to_owned()) };
        let last = last.mod_revision;
        ctx.stats.watched += got.len() as u64;
        ctx.note("event", &[self.number as u64, last as u64, got.len() as u64], || {
            format!("w{} {} events up to {last}", self.number, got.len())
        });
        let expected: Vec<_> = ctx.oracle.changes_in(&self.range, self.next, last).collect();
        if expected.len() != got.len() {
            let revisions = |list: &mut dyn Iterator<Item = i64>| {
                list.map(|r| r.to_string()).collect::<Vec<_>>().join(" ")
            };
            return Err(format!(
                "between {} and {last}, received revisions [{}], but the history has [{}]",
                self.next,
                revisions(&mut got.iter().map(|(_, kv)| kv.mod_revision)),
                revisions(&mut expected.iter().map(|(revision, _)| *revision)),
            ));
        }
        for ((event, kv), (revision, change)) in got.iter().zip(&expected) {
            let same = kv.mod_revision == *revision
                && kv.key == change.key
                && match &change.value {
                    Some(value) => event.r#type == 0 && value == *kv,
                    None => event.r#type == mvccpb::event::EventType::Delete as i32,
                };
            if !same {
                return Err(format!("received {event:?}, but the history has {change:?} at {revision}"));
            }
            if self.prev_kv {
                let before = ctx.oracle.key_at(&kv.key, revision - 1);
                let excused = event.prev_kv.is_none() && revision - 1 < ctx.oracle.compacted;
                if event.prev_kv.as_ref() != before && !excused {
                    return Err(format!(
                        "{:?} at {revision}: prev_kv is {:?}, but the history has {before:?}",
                        kv.key, event.prev_kv
                    ));
                }
            }
        }
        self.next = last + 1;
        ctx.oracle.saw(last)
    }
}

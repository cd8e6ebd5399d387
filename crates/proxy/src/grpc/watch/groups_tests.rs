use super::*;

use std::collections::HashSet;

use bytes::BytesMut;
use prost::Message;
use proto::mvccpb::{Event, KeyValue};

/// The state machine under test, with the client side of its streams.
#[derive(Default)]
struct Bench {
    groups: Groups,
    outlets: HashMap<u64, Arc<Outlet>>,
    open: HashSet<BroadcastId>,
    opened: Vec<(BroadcastId, i64, Token)>,
    /// Whether watches added from now on require a leader.
    needs_leader: bool,
}

fn range(key: &'static str) -> Range {
    Range { key: key.into(), range_end: Bytes::new(), needs_leader: false, token: None }
}

impl Bench {
    /// Adds a watch on its own stream. `now` is the cluster's current revision.
    fn add(&mut self, stream: u64, start_revision: i64, now: i64) {
        self.add_with(stream, start_revision, now, false, None);
    }

    fn add_with(&mut self, stream: u64, start_revision: i64, now: i64, progress: bool, token: Option<&str>) {
        let outlet = self.outlets.entry(stream).or_default().clone();
        let header = pb::ResponseHeader { revision: now, ..Default::default() };
        self.groups.add(Watch {
            stream: StreamId(stream),
            id: 0,
            range: Range { needs_leader: self.needs_leader, token: token.map(Into::into), ..range("k") },
            start_revision,
            header,
            progress,
            view: View::default(),
            outlet,
        });
        self.settle();
        let created = self.received(stream);
        assert!(created.len() == 1 && created[0].created, "{created:?}");
    }

    fn settle(&mut self) {
        for effect in self.groups.take_effects() {
            match effect {
                Effect::Open { id, start_revision, range } => {
                    assert!(self.open.insert(id));
                    self.opened.push((id, start_revision, range.token));
                }
                Effect::Close { id } => assert!(self.open.remove(&id)),
            }
        }
    }

    fn respond(&mut self, broadcast: usize, response: pb::WatchResponse) {
        self.groups.response(self.opened[broadcast].0, &response);
        self.settle();
    }

    /// Delivers events with these revisions to a broadcast, while the cluster is at revision `now`.
    fn events(&mut self, broadcast: usize, revisions: &[i64], now: i64) {
        let event = |mod_revision: &i64| Event {
            kv: Some(KeyValue { mod_revision: *mod_revision, ..Default::default() }),
            ..Default::default()
        };
        let events = revisions.iter().map(event).collect();
        self.respond(broadcast, pb::WatchResponse { events, ..at(now) });
    }

    fn received(&mut self, stream: u64) -> Vec<pb::WatchResponse> {
        let outgoing = self.outlets[&stream].take();
        let read = |(id, body): (i64, Arc<Body>)| {
            let mut out = BytesMut::new();
            body.write(id, &mut out);
            pb::WatchResponse::decode(&out[5..]).unwrap()
        };
        outgoing.into_iter().map(read).collect()
    }

    /// Returns the revisions of the events that a stream has received.
    fn seen(&mut self, stream: u64) -> Vec<i64> {
        self.received(stream).iter().flat_map(|response| response.events.iter().map(revision_of)).collect()
    }
}

fn at(revision: i64) -> pb::WatchResponse {
    let header = pb::ResponseHeader { revision, ..Default::default() };
    pb::WatchResponse { header: Some(header), ..Default::default() }
}

#[test]
fn a_thousand_equal_watches_are_one() {
    let mut bench = Bench::default();
    (0..1000).for_each(|stream| bench.add(stream, 0, 10));
    assert_eq!(bench.opened.len(), 1);
    assert_eq!(bench.opened[0].1, 11);
    assert_eq!(bench.groups.coalesced, 999);
    bench.events(0, &[11, 12], 12);
    (0..1000).for_each(|stream| assert_eq!(bench.seen(stream), [11, 12]));
    assert_eq!(bench.groups.coalesced_events, 999);
    (0..1000).for_each(|stream| bench.groups.stream_gone(StreamId(stream)));
    bench.settle();
    assert!(bench.open.is_empty() && bench.groups.groups.is_empty() && bench.groups.ranges.is_empty());
    assert_eq!(bench.groups.coalesced, 0);
}

#[test]
fn a_watch_with_history_catches_up_alone_and_then_joins() {
    let mut bench = Bench::default();
    bench.add(1, 0, 100);
    bench.events(0, &[101], 101);
    bench.add(2, 5, 101);
    assert_eq!((bench.opened.len(), bench.opened[1].1), (2, 5));
    // This is only the first batch of history, although its header has the cluster's current revision.
    bench.events(1, &[5, 6], 101);
    assert_eq!(bench.open.len(), 2);
    bench.events(0, &[102], 102);
    bench.events(1, &[7, 101], 102);
    assert_eq!(bench.open.len(), 2);
    bench.events(1, &[102], 102);
    assert_eq!(bench.open.len(), 1);
    bench.events(0, &[103], 103);
    assert_eq!(bench.seen(1), [101, 102, 103]);
    assert_eq!(bench.seen(2), [5, 6, 7, 101, 102, 103]);
    assert_eq!(bench.groups.coalesced, 1);
}

#[test]
fn history_without_events_needs_no_watch_of_its_own() {
    let mut bench = Bench::default();
    bench.add(1, 0, 100);
    bench.events(0, &[101], 101);
    // Writes to other keys have advanced the cluster's revision.
    bench.add(2, 150, 200);
    bench.add(3, 102, 200);
    bench.add(4, 101, 200);
    assert_eq!(bench.opened.len(), 2);
    assert_eq!(bench.opened[1].1, 101);
    bench.events(1, &[101], 200);
    assert_eq!(bench.open.len(), 1);
    bench.events(0, &[201], 201);
    let seen = [1, 2, 3, 4].map(|stream| bench.seen(stream));
    assert_eq!(seen, [vec![101, 201], vec![201], vec![201], vec![101, 201]]);
}

#[test]
fn the_one_that_catches_up_moves_not_the_newest() {
    let mut bench = Bench::default();
    bench.add(1, 5, 100);
    bench.events(0, &[5, 6], 100);
    bench.add(2, 3, 100);
    bench.events(0, &[100], 100);
    bench.add(3, 101, 100);
    // The third watch joined the broadcast that has caught up in the meantime.
    assert_eq!(bench.opened.len(), 2);
    bench.events(0, &[101], 101);
    assert_eq!(bench.open.len(), 2);
    bench.events(1, &[5, 6, 100, 101], 101);
    assert_eq!(bench.open.len(), 1);
    assert!(bench.open.contains(&bench.opened[0].0));
    assert_eq!((bench.seen(1), bench.seen(3)), (vec![5, 6, 100, 101], vec![101]));
    assert_eq!(bench.seen(2), [5, 6, 100, 101]);
}

/// Regression test: a new watch joined a broadcast that was replaying a long history, and received nothing until the
/// replay had finished.
#[test]
fn a_watch_for_new_events_does_not_wait_for_history() {
    let mut bench = Bench::default();
    bench.add(1, 1, 1_000_000);
    bench.add(2, 0, 1_000_000);
    bench.add(3, 999_000, 1_000_000);
    bench.add(4, 1_000_001, 1_000_000);
    // The second and fourth watches share a broadcast.
    let begun: Vec<i64> = bench.opened.iter().map(|(_, revision, _)| *revision).collect();
    assert_eq!(begun, [1, 1_000_001, 999_000]);
    bench.events(0, &[1, 2], 1_000_000);
    bench.events(1, &[1_000_001], 1_000_001);
    assert_eq!((bench.seen(2), bench.seen(4)), (vec![1_000_001], vec![1_000_001]));
    // A watch that needs the same history joins the first broadcast.
    bench.add(5, 3, 1_000_001);
    assert_eq!(bench.opened.len(), 3);
    bench.events(2, &[1_000_001], 1_000_001);
    bench.events(0, &[3, 1_000_001], 1_000_001);
    assert_eq!(bench.open.len(), 1);
    // Among equally advanced broadcasts, the oldest is kept.
    bench.events(0, &[1_000_002], 1_000_002);
    let seen = [1, 2, 3, 4, 5].map(|stream| bench.seen(stream));
    let (new, both) = (1_000_002, vec![1_000_001, 1_000_002]);
    assert_eq!(seen, [vec![1, 2, 3, 1_000_001, new], vec![new], both, vec![new], vec![3, 1_000_001, new]]);
}

/// Clients list keys from members that lag by different amounts and then watch from those revisions. Other keys are
/// being written, but the watched range has no events.
#[test]
fn a_little_history_does_not_keep_watches_apart() {
    let mut bench = Bench::default();
    bench.add(1, 101, 150);
    (2..100).for_each(|stream| bench.add(stream, 100 + stream as i64, 160 + stream as i64));
    // Two watches for new events, whose permission checks went to lagging members.
    bench.add(100, 0, 120);
    bench.add(101, 0, 110);
    assert_eq!(bench.opened.len(), 1);
    let mut lagging = Bench::default();
    lagging.add(1, 1, 50_000);
    lagging.add(2, 0, 40_000);
    lagging.add(3, 0, 45_000);
    assert_eq!(lagging.opened.len(), 2);
}

#[test]
fn a_current_broadcast_does_not_merge_into_a_replaying_one() {
    let mut bench = Bench::default();
    bench.add(1, 0, 100);
    bench.events(0, &[101], 101);
    // The second broadcast replays a long history, and passes the last event that the first one delivered.
    bench.add(2, 90, 200);
    bench.events(1, &[150, 151], 200);
    // The first broadcast has caught up and gets only a progress notification. It must not merge into the second, which
    // has delivered a later event but is still replaying.
    bench.respond(0, at(160));
    assert_eq!(bench.open.len(), 2);
    bench.events(1, &[201], 201);
    bench.events(0, &[201], 201);
    assert_eq!(bench.open.len(), 1);
}

#[test]
fn a_watch_for_a_future_revision_waits_for_it() {
    let mut bench = Bench::default();
    bench.add(1, i64::MAX - 2, 10);
    assert_eq!(bench.opened[0].1, 11);
    bench.add(2, 0, 10);
    bench.add(3, 13, 10);
    assert_eq!(bench.open.len(), 1);
    bench.events(0, &[11], 11);
    bench.events(0, &[12, 13], 13);
    assert_eq!((bench.seen(1), bench.seen(2), bench.seen(3)), (vec![], vec![11, 12, 13], vec![13]));
}

#[test]
fn an_event_that_overtakes_a_new_watch_is_delivered() {
    let mut bench = Bench::default();
    bench.add(1, 0, 10);
    bench.events(0, &[11], 11);

    // Revision 11 was written after the member had reported its revision for the second watch.
    bench.add(2, 0, 10);
    bench.events(1, &[11], 11);
    assert_eq!(bench.open.len(), 1);

    bench.events(0, &[12], 12);
    assert_eq!(bench.seen(2), [11, 12]);
}

/// After a restore, a new watch shared a cluster watch that waited for a revision of the lost history.
#[test]
fn a_new_watch_gets_events_after_a_restore() {
    for (last_event, start_revision) in [(100, 0), (20, 0), (51, 51)] {
        let mut bench = Bench::default();
        bench.add(1, 0, 10);
        bench.events(0, &[last_event], last_event);
        bench.respond(0, at(100));

        bench.add(2, start_revision, 50);
        assert_eq!(bench.opened[1].1, 51);
        bench.events(1, &[51], 51);
        bench.events(1, &[52], 52);
        assert_eq!(bench.seen(2), [51, 52]);
    }
}

#[test]
fn progress_reaches_subscribers_and_merges_broadcasts() {
    let mut bench = Bench::default();
    bench.add_with(1, 0, 10, true, None);
    bench.add_with(2, 5, 10, false, None);
    bench.respond(0, at(20));
    let progress = bench.received(1);
    assert!(progress.len() == 1 && client::is_progress(&progress[0]));
    assert!(bench.received(2).is_empty());
    // The progress notification shows that the second broadcast's history had no events.
    bench.respond(1, at(20));
    assert_eq!(bench.open.len(), 1);
}

#[test]
fn a_compaction_cancels_all_affected_watches() {
    let mut bench = Bench::default();
    bench.add_with(1, 5, 10, false, Some("a"));
    bench.add_with(2, 5, 10, false, Some("a"));
    bench.respond(0, pb::WatchResponse { canceled: true, compact_revision: 8, created: true, ..at(10) });
    for stream in [1, 2] {
        let last = bench.received(stream).pop().unwrap();
        assert!(last.canceled && !last.created && last.compact_revision == 8);
    }
    assert!(bench.open.is_empty() && bench.groups.groups.is_empty());
    bench.groups.cancel(StreamId(1), 0);
    assert!(bench.received(1).is_empty());
}

/// Regression test: a compaction canceled all receivers of a broadcast, even those that needed no compacted revision.
#[test]
fn a_compaction_spares_unaffected_watches() {
    let mut bench = Bench::default();
    bench.add_with(1, 0, 10, false, Some("a"));
    bench.events(0, &[11], 11);
    // These watches start later than the first and need no compacted revision.
    bench.add_with(2, 60, 100, false, Some("a"));
    bench.add_with(3, 50, 100, false, Some("a"));
    bench.add_with(4, 500, 100, false, Some("a"));
    assert_eq!(bench.opened.len(), 1);
    // The stream to the cluster failed, and the revision at which it resumed had been compacted.
    bench.respond(0, pb::WatchResponse { canceled: true, compact_revision: 50, ..at(100) });
    let last = bench.received(1).pop().unwrap();
    assert!(last.canceled && last.compact_revision == 50);
    assert_eq!((bench.opened.len(), bench.open.len()), (2, 1));
    assert_eq!((bench.opened[1].1, bench.opened[1].2.as_deref()), (50, Some("a")));
    assert_eq!(bench.groups.coalesced, 2);
    bench.events(1, &[55, 60], 100);
    bench.events(1, &[500], 500);
    let seen = [1, 2, 3, 4].map(|stream| bench.seen(stream));
    assert_eq!(seen, [vec![], vec![60, 500], vec![55, 60, 500], vec![500]]);
}

#[test]
fn after_a_compaction_a_future_watch_resumes_at_the_next_revision() {
    let mut bench = Bench::default();
    bench.add(1, 0, 10);
    bench.add(2, i64::MAX - 2, 10);
    bench.respond(0, at(30));
    // All revisions up to the progress notification count as delivered.
    bench.respond(0, pb::WatchResponse { canceled: true, compact_revision: 31, ..at(40) });
    assert!(bench.received(1).is_empty());
    assert_eq!(bench.opened[1].1, 31);
    bench.respond(1, pb::WatchResponse { canceled: true, compact_revision: 45, ..at(60) });
    assert!(bench.received(1).pop().unwrap().canceled);
    assert_eq!((bench.opened.len(), bench.opened[2].1), (3, 61));
    bench.groups.cancel(StreamId(2), 0);
    bench.settle();
    assert_eq!(bench.received(2).pop().unwrap().header.unwrap().revision, 60);
    assert!(bench.open.is_empty());
}

#[test]
fn leader_loss_ends_only_streams_that_require_a_leader() {
    let mut bench = Bench::default();
    bench.add(1, 0, 10);
    bench.needs_leader = true;
    bench.add(2, 0, 10);
    bench.add(3, 0, 10);
    assert_eq!((bench.opened.len(), bench.groups.coalesced), (2, 1));
    bench.groups.leader_lost(bench.opened[1].0);
    bench.settle();
    assert_eq!((bench.open.len(), bench.groups.coalesced), (1, 0));
    let ends = [1, 2, 3].map(|stream| bench.outlets[&stream].ended());
    assert_eq!(ends, [None, Some(End::NoLeader), Some(End::NoLeader)]);
    [2, 3].into_iter().for_each(|stream| bench.groups.stream_gone(StreamId(stream)));
    bench.events(0, &[11], 11);
    assert_eq!(bench.seen(1), [11]);
}

/// Regression test: a user who had lost a permission kept receiving the events of another user's watch.
#[test]
fn a_lost_permission_closes_only_the_streams_with_that_token() {
    for (token, reason) in
        [(Some("a"), "etcdserver: permission denied"), (None, "etcdserver: user name is empty")]
    {
        let mut bench = Bench::default();
        bench.add_with(1, 0, 10, false, Some("b"));
        bench.add_with(2, 0, 10, false, token);
        bench.add_with(3, 0, 10, false, token);
        assert_eq!((bench.opened.len(), bench.groups.coalesced), (2, 1));
        bench.respond(1, pb::WatchResponse { created: true, ..at(10) });

        bench.events(0, &[11], 11);
        assert_eq!([1, 2, 3].map(|stream| bench.seen(stream)), [vec![11], vec![], vec![]]);

        bench.respond(1, pb::WatchResponse { canceled: true, cancel_reason: reason.to_owned(), ..at(11) });
        let ends = [1, 2, 3].map(|stream| bench.outlets[&stream].ended());
        assert_eq!(ends, [None, Some(End::AccessLost), Some(End::AccessLost)]);
        assert_eq!((bench.open.len(), bench.groups.coalesced), (1, 0));
    }
}

#[test]
fn a_watch_that_the_cluster_never_accepted_is_canceled() {
    let mut bench = Bench::default();
    bench.add(1, 0, 10);

    let reason = "etcdserver: permission denied".to_owned();
    bench.respond(
        0,
        pb::WatchResponse { created: true, canceled: true, cancel_reason: reason.clone(), ..at(11) },
    );

    assert_eq!(bench.received(1).pop().unwrap().cancel_reason, reason);
    assert_eq!(bench.outlets[&1].ended(), None);
}

/// Regression test: after a member restarted, the stream to the cluster was reopened with the client's original,
/// expired token. The proxy then canceled the watch, which clients treat as final.
#[test]
fn an_expired_token_closes_the_stream() {
    for reason in [
        "etcdserver: invalid auth token",
        "rpc error: code = InvalidArgument desc = etcdserver: revision of auth store is old",
    ] {
        let mut bench = Bench::default();
        bench.add_with(1, 0, 10, false, Some("a"));
        bench.add_with(2, 0, 10, false, Some("b"));
        bench.respond(0, pb::WatchResponse { canceled: true, cancel_reason: reason.to_owned(), ..at(11) });
        assert!(bench.received(1).is_empty());
        assert_eq!([1, 2].map(|stream| bench.outlets[&stream].ended()), [Some(End::ExpiredToken), None]);
        bench.groups.stream_gone(StreamId(1));
        bench.events(1, &[12], 12);
        assert_eq!((bench.seen(2), bench.groups.coalesced), (vec![12], 0));
    }
}

#[test]
fn canceling_a_watch_is_confirmed_and_spares_the_others() {
    let mut bench = Bench::default();
    bench.add(1, 0, 10);
    bench.add(2, 0, 10);
    bench.events(0, &[11], 11);
    bench.groups.cancel(StreamId(1), 7);
    bench.groups.cancel(StreamId(1), 0);
    bench.groups.cancel(StreamId(1), 0);
    bench.settle();
    let received = bench.received(1);
    assert_eq!(received.len(), 2);
    assert!(received[1].canceled && received[1].header.unwrap().revision == 11);
    bench.events(0, &[12], 12);
    assert_eq!((bench.seen(1), bench.seen(2)), (vec![], vec![11, 12]));
    bench.groups.cancel(StreamId(2), 0);
    bench.settle();
    assert!(bench.open.is_empty());
    // A response that was still in flight is discarded.
    bench.events(0, &[13], 13);
    assert_eq!(bench.groups.coalesced, 0);
}

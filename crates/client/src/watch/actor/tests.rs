//! How responses are routed, and where watches resume.

use std::task::{Context, Poll, Waker};

use proto::etcdserverpb::watch_request::RequestUnion;

use super::*;
use crate::watch::queue::{self, Item};
use crate::watch::{Policy, WatchResult};
use crate::{Event, KeyValue};

fn response(watch_id: i64, revision: i64, keys: &[&'static str]) -> pb::WatchResponse {
    let event = |key: &&'static str| Event {
        kv: Some(KeyValue { key: (*key).into(), mod_revision: revision, ..Default::default() }),
        ..Default::default()
    };
    pb::WatchResponse {
        header: Some(pb::ResponseHeader { revision, ..Default::default() }),
        watch_id,
        events: keys.iter().map(event).collect(),
        ..Default::default()
    }
}

struct Consumer(queue::Receiver);

impl Consumer {
    fn try_recv(&mut self) -> Result<WatchResult, &'static str> {
        match self.0.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Some(Item::Response(result))) => Ok(result),
            Poll::Ready(Some(Item::Paused)) => Err("paused"),
            _ => Err("empty"),
        }
    }
}

fn sub(key: u64) -> (Sub, Consumer) {
    let (responses, receiver) = queue::channel();
    let request = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
    (Sub::new(key, request, Policy::default(), responses), Consumer(receiver))
}

/// Returns an actor with the given watches on an open stream, and a receiver for the requests that it sends.
fn opened(subs: Vec<Sub>) -> (Actor, RequestSender, UnboundedReceiver<pb::WatchRequest>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let options = crate::Options::new(["127.0.0.1:1"]);
    let client = runtime.block_on(Client::connect(options)).unwrap();
    let (requests, sent) = mpsc::unbounded_channel();
    let mut request_sender = RequestSender::new(requests);
    let (_, commands) = mpsc::unbounded_channel();
    let mut actor = Actor::new(client, commands, false);
    subs.into_iter().for_each(|sub| actor.create(sub, &mut request_sender));
    (actor, request_sender, sent)
}

fn created(watch_id: i64, revision: i64) -> pb::WatchResponse {
    pb::WatchResponse { created: true, ..response(watch_id, revision, &[]) }
}

#[test]
fn created_answers_belong_to_the_watches_in_order() {
    let (first, mut first_answers) = sub(0);
    let (second, mut second_answers) = sub(1);
    let (mut actor, mut request_sender, _sent) = opened(vec![first, second]);
    actor.dispatch(created(0, 5), &mut request_sender);
    actor.dispatch(created(1, 5), &mut request_sender);
    actor.dispatch(response(1, 6, &["b"]), &mut request_sender);
    assert!(first_answers.try_recv().is_err());
    assert_eq!(second_answers.try_recv().unwrap().unwrap().events.len(), 1);
    // These are the revisions at which a new stream would resume. The first watch has received no events.
    assert_eq!(actor.subs.by_key[&0].next_revision, 6);
    assert_eq!(actor.subs.by_key[&1].next_revision, 7);
}

#[test]
fn a_stream_creates_one_watch_at_a_time() {
    let (subs, _responses): (Vec<_>, Vec<_>) = (0..4).map(sub).unzip();
    let (mut actor, mut request_sender, mut sent) = opened(subs);
    actor.cancel(1, &request_sender);

    let refused = pb::WatchResponse { canceled: true, ..created(-1, 5) };
    for response in [created(7, 5), refused, created(8, 5)] {
        assert!(sent.try_recv().is_ok());
        assert!(sent.try_recv().is_err());
        actor.dispatch(response, &mut request_sender);
    }

    assert!(sent.try_recv().is_err());
    assert_eq!(actor.subs.by_key[&0].id, Some(7));
    assert_eq!(actor.subs.by_key[&3].id, Some(8));
}

#[test]
fn progress_is_requested_after_earlier_watches_and_not_reported_to_later_ones() {
    let (earlier, mut earlier_responses) = sub(0);
    let (later, mut later_responses) = sub(1);
    let (mut actor, mut request_sender, mut sent) = opened(vec![earlier]);
    let mut take_sent = || sent.try_recv().ok().and_then(|request| request.request_union);

    actor.execute(Command::Progress, &mut request_sender);
    actor.create(later, &mut request_sender);
    assert!(matches!([take_sent(), take_sent()], [Some(RequestUnion::CreateRequest(_)), None]));

    actor.dispatch(created(0, 5), &mut request_sender);
    assert!(matches!(take_sent(), Some(RequestUnion::ProgressRequest(_))));
    assert!(matches!(take_sent(), Some(RequestUnion::CreateRequest(_))));

    actor.dispatch(response(-1, 20, &[]), &mut request_sender);
    assert!(is_progress(&earlier_responses.try_recv().unwrap().unwrap()));
    assert_eq!(later_responses.try_recv(), Err("empty"));
}

#[test]
fn fragments_arrive_as_one_response() {
    let (watch, mut responses) = sub(0);
    let (mut actor, mut request_sender, _sent) = opened(vec![watch]);
    actor.dispatch(created(0, 5), &mut request_sender);
    actor.dispatch(pb::WatchResponse { fragment: true, ..response(0, 7, &["a", "b"]) }, &mut request_sender);
    assert!(responses.try_recv().is_err());
    // If the stream were lost now, it would resume at revision 6 and receive all of revision 7 again.
    assert_eq!(actor.subs.by_key[&0].next_revision, 6);
    actor.dispatch(response(0, 7, &["c"]), &mut request_sender);
    assert_eq!(responses.try_recv().unwrap().unwrap().events.len(), 3);
    assert_eq!(actor.subs.by_key[&0].next_revision, 8);
}

#[test]
fn progress_moves_the_restart_point_of_every_watch() {
    let (watch, mut responses) = sub(0);
    let (mut actor, mut request_sender, _sent) = opened(vec![watch]);
    actor.dispatch(created(0, 5), &mut request_sender);
    actor.execute(Command::Progress, &mut request_sender);
    actor.dispatch(response(-1, 20, &[]), &mut request_sender);
    assert!(is_progress(&responses.try_recv().unwrap().unwrap()));
    assert_eq!(actor.subs.by_key[&0].next_revision, 21);
}

#[test]
fn a_compacted_watch_ends_and_is_cancelled_at_the_server() {
    let (watch, mut responses) = sub(0);
    let (mut actor, mut request_sender, mut sent) = opened(vec![watch]);
    actor.dispatch(created(3, 5), &mut request_sender);
    sent.try_recv().unwrap();
    let compacted = pb::WatchResponse { canceled: true, compact_revision: 4, ..response(3, 0, &[]) };
    actor.dispatch(compacted, &mut request_sender);
    let answer = responses.try_recv().unwrap().unwrap();
    let text = cancel_error(&answer).unwrap().to_string();
    assert_eq!(text, "etcdserver: mvcc: required revision has been compacted");
    assert!(actor.subs.by_key.is_empty() && actor.subs.keys.is_empty());
    let cancel = sent.try_recv().unwrap().request_union.unwrap();
    assert_eq!(cancel, RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 3 }));
}

#[test]
fn each_of_many_watches_receives_only_its_own_events() {
    const WATCHES: u64 = 1_000;
    let (subs, mut responses): (Vec<_>, Vec<_>) = (0..WATCHES).map(sub).unzip();
    let (mut actor, mut request_sender, _sent) = opened(subs);
    (0..WATCHES as i64).for_each(|id| actor.dispatch(created(id, 5), &mut request_sender));
    (0..WATCHES as i64).for_each(|id| actor.dispatch(response(id, 6 + id, &["k"]), &mut request_sender));
    (0..WATCHES).for_each(|key| actor.cancel(key, &request_sender));
    for (id, responses) in (0..).zip(&mut responses) {
        assert_eq!(responses.try_recv().unwrap().unwrap(), response(id, 6 + id, &["k"]));
        assert!(responses.try_recv().is_err());
    }
    assert!(actor.subs.by_key.is_empty() && actor.subs.keys.is_empty());
}

#[test]
fn ids_of_a_lost_stream_mean_nothing_on_the_next() {
    let (first, mut first_answers) = sub(0);
    let (second, mut second_answers) = sub(1);
    let (mut actor, mut request_sender, _sent) = opened(vec![first, second]);
    actor.dispatch(created(0, 5), &mut request_sender);
    actor.dispatch(created(1, 5), &mut request_sender);
    actor.subs.forget_ids();
    actor.dispatch(response(1, 6, &["b"]), &mut request_sender);
    assert!(first_answers.try_recv().is_err() && second_answers.try_recv().is_err());
    (0..2).for_each(|key| request_sender.enqueue(Request::Create(key), &actor.subs));
    actor.dispatch(created(1, 7), &mut request_sender);
    actor.dispatch(response(1, 8, &["a"]), &mut request_sender);
    assert_eq!(first_answers.try_recv().unwrap().unwrap().events.len(), 1);
    assert!(second_answers.try_recv().is_err());
}

#[test]
fn a_watch_dropped_before_creation_is_cancelled_when_its_id_is_known() {
    let (watch, _answers) = sub(0);
    let (mut actor, mut request_sender, mut sent) = opened(vec![watch]);
    actor.cancel(0, &request_sender);
    sent.try_recv().unwrap();
    assert!(sent.try_recv().is_err());
    actor.dispatch(created(9, 5), &mut request_sender);
    let cancel = sent.try_recv().unwrap().request_union.unwrap();
    assert_eq!(cancel, RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 9 }));
}

#[test]
fn progress_that_may_be_older_than_a_watch_does_not_move_it() {
    let (mut watch, _responses) = sub(0);
    watch.next_revision = 3;
    let (mut actor, mut request_sender, _sent) = opened(vec![watch]);

    for response in [response(-1, 19, &[]), created(0, 20), response(-1, 20, &[])] {
        actor.dispatch(response, &mut request_sender);
        assert_eq!(actor.subs.by_key[&0].next_revision, 3);
    }
}

#[test]
fn a_paused_watch_resumes_after_its_last_queued_event() {
    let (mut watch, mut responses) = sub(0);
    watch.policy.pauses = true;
    let (mut actor, mut request_sender, _sent) = opened(vec![watch]);
    let large = response(0, 6, &["k".repeat(queue::MAX_UNREAD_BYTES).leak()]);
    let canceled = pb::WatchResponse { canceled: true, ..response(0, 8, &[]) };

    for response in [created(0, 5), large, response(0, 7, &["k"]), canceled, response(-1, 20, &[])] {
        actor.dispatch(response, &mut request_sender);
    }
    assert!(responses.try_recv().is_ok());
    assert_eq!(responses.try_recv(), Err("paused"));
    assert_eq!(actor.subs.by_key[&0].next_revision, 7);
}

#[test]
fn progress_that_the_caller_did_not_request_only_advances_the_watch() {
    let (quiet, mut responses) = sub(0);
    let (mut actor, mut request_sender, _sent) = opened(vec![quiet]);
    actor.dispatch(created(0, 5), &mut request_sender);

    actor.dispatch(response(0, 20, &[]), &mut request_sender);

    assert_eq!(responses.try_recv(), Err("empty"));
    assert_eq!(actor.subs.by_key[&0].next_revision, 21);
}

/// After a restore, `list_and_watch` kept a value that was rolled back, and missed new keys.
#[test]
fn a_watch_that_would_resume_in_another_history_is_canceled_like_a_compacted_one() {
    let header = |cluster_id, raft_term, revision| pb::ResponseHeader {
        cluster_id,
        raft_term,
        revision,
        member_id: 1,
    };

    for (resumed_at, is_canceled) in [
        (header(7, 3, 20), false),
        (header(7, 4, 90), false),
        (header(7, 3, 19), true),
        (header(7, 2, 90), true),
        (header(8, 3, 90), true),
    ] {
        let (mut watch, mut responses) = sub(0);
        watch.policy.checks_history = true;
        watch.created(pb::WatchResponse { header: Some(header(7, 3, 20)), ..created(0, 0) });
        watch.was_interrupted = true;
        let (mut actor, mut request_sender, _sent) = opened(vec![watch]);

        actor.dispatch(pb::WatchResponse { header: Some(resumed_at), ..created(0, 0) }, &mut request_sender);

        let error = responses.try_recv().ok().and_then(|response| cancel_error(&response.unwrap()));
        assert_eq!(error.is_some_and(|error| error.is_compacted()), is_canceled, "{resumed_at:?}");
    }
}

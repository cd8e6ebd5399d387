//! The `tracing` events give reasons, and contain no value, token or password.

use std::cell::RefCell;
use std::fmt::{Debug, Write as _};
use std::sync::Once;
use std::sync::atomic::{AtomicUsize, Ordering};

use proto::etcdserverpb as pb;
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use crate::concurrency::Session;
use crate::fake::{self, Call, Reply, say};
use crate::{Code, KeyValue, OpResponse};

thread_local! {
    /// The fields of the events of this thread, on which a test runs all its tasks.
    static EVENTS: RefCell<String> = RefCell::default();
}

struct Recorder;

impl Recorder {
    fn install() {
        static ONCE: Once = Once::new();
        ONCE.call_once(|| {
            tracing::subscriber::set_global_default(Self).unwrap();
            tracing::callsite::rebuild_interest_cache();
        });
    }
}

impl Subscriber for Recorder {
    fn event(&self, event: &Event<'_>) {
        event.record(&mut |field: &Field, value: &dyn Debug| {
            EVENTS.with_borrow_mut(|events| writeln!(events, "{field}={value:?}")).unwrap();
        });
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target().starts_with("client")
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

fn check_events(expected: &[&str]) {
    let events = EVENTS.take();
    for text in expected {
        assert!(events.contains(text), "{text:?} is missing in {events}");
    }
    assert!(!events.contains("secret"), "{events}");
}

/// A member at which each campaign is won at once, and whose keys are gone at the next read.
fn forgetful_member(call: &Call<'_>) -> Reply {
    match call.method {
        "Authenticate" => say(&pb::AuthenticateResponse { token: "secret".into(), ..Default::default() }),
        "LeaseGrant" => say(&pb::LeaseGrantResponse { id: 7, ttl: 10, ..Default::default() }),
        "Txn" => {
            let holder = KeyValue { value: "secret".into(), create_revision: 5, ..Default::default() };
            let read =
                OpResponse::ResponseRange(pb::RangeResponse { kvs: vec![holder], ..Default::default() });
            say(&pb::TxnResponse {
                responses: vec![pb::ResponseOp { response: Some(read) }; 2],
                ..Default::default()
            })
        }
        "Put" | "Range" => say(&()),
        _ => Reply::Silence,
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_and_a_new_login_are_reported() {
    Recorder::install();
    let puts = AtomicUsize::new(0);
    let client = fake::client(1, move |call| {
        if call.method == "Put" && puts.fetch_add(1, Ordering::Relaxed) == 0 {
            return Reply::Fail(Code::Unauthenticated, "etcdserver: invalid auth token");
        }
        forgetful_member(call)
    })
    .await;
    client.login(None).await.unwrap();

    client.kv().put("key", "secret").await.unwrap();
    check_events(&["logging in again", "repeating a call", "KV/Put", "invalid auth token"]);
}

#[tokio::test(start_paused = true)]
async fn the_loss_of_a_leadership_and_of_a_session_has_a_reason() {
    Recorder::install();
    let client = fake::client(1, forgetful_member).await;
    let session = Session::new(&client, 10).await.unwrap();

    session.campaign("election", "secret").await.unwrap().lost().await;
    check_events(&["its key was deleted", "lease=7"]);

    session.done().await;
    check_events(&["no renewal succeeded within its TTL", "lease=7"]);
}

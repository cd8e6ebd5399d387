//! The event streams of browser tabs, and their watches. A watch is cancelled when its tab closes or its session ends.

use std::collections::{HashMap, VecDeque};
use std::sync::{Mutex, PoisonError};

use client::Client;
use client::internal::{Watch, cancel_error};
use client::proto::mvccpb::event::EventType;
use client::proto::{etcdserverpb as pb, mvccpb};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use web::{Caller, Event, Refusal};

use crate::errors::innermost;
use crate::sessions::SessionEnd;
use crate::wire::{LeaseId, Long, Span, octets};

/// The number of events buffered for a tab.
const QUEUE: usize = 64;
/// The maximum number of changes in one event.
const MAX_CHANGES: usize = 200;
/// The maximum number of watches per tab. A view needs one for each key range that the user may read.
const MAX_WATCHES: usize = 1_024;

#[derive(Default)]
pub(crate) struct Tabs(Mutex<HashMap<Caller, Tab>>);

struct Tab {
    events: mpsc::Sender<Event>,
    watches: HashMap<String, Running>,
}

struct Running(AbortHandle);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Tabs {
    /// Opens a tab's event stream. If the tab is reconnecting, its old watches are dropped, and it must re-create them.
    pub fn open(&self, caller: &Caller) -> mpsc::Receiver<Event> {
        let (events, queue) = mpsc::channel(QUEUE);
        let mut tabs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        tabs.retain(|_, tab| !tab.events.is_closed());
        tabs.insert(caller.clone(), Tab { events, watches: HashMap::new() });
        queue
    }

    /// Starts a named watch that sends the tab all changes after `revision`.
    pub fn watch(
        &self,
        caller: &Caller,
        name: String,
        client: &Client,
        span: &Span,
        revision: i64,
        session_end: SessionEnd,
    ) -> Result<(), Refusal> {
        let mut tabs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let tab = tabs.get_mut(caller).ok_or(Refusal::new(
            "silent",
            "This browser tab is not connected for live updates. Reload the page.",
        ))?;
        if tab.watches.len() >= MAX_WATCHES && !tab.watches.contains_key(&name) {
            return Err(Refusal::new("failed", "This tab has too many watches. Reload the page."));
        }
        let request = pb::WatchCreateRequest {
            key: span.from.0.clone(),
            range_end: span.to.0.clone(),
            start_revision: revision + 1,
            ..Default::default()
        };
        let forwarding = forward(client.watch(request), name.clone(), tab.events.clone());
        let last = json!({ "watch": name, "ended": "the login has ended" });
        let events = tab.events.clone();
        let task = tokio::spawn(async move {
            tokio::select! {
                biased;
                () = session_end.wait() => {}
                () = forwarding => return,
            }
            let _ = events.send(Event { name: "watch", data: last }).await;
        });
        tab.watches.insert(name, Running(task.abort_handle()));
        Ok(())
    }

    /// Cancels a named watch.
    pub fn unwatch(&self, caller: &Caller, name: &str) {
        let mut tabs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(tab) = tabs.get_mut(caller) {
            tab.watches.remove(name);
        }
    }
}

/// Forwards changes to a tab. If the tab cannot keep up, the oldest pending changes are dropped and counted.
async fn forward(mut watch: Watch, name: String, events: mpsc::Sender<Event>) {
    let (mut waiting, mut left_out) = (VecDeque::new(), 0);
    loop {
        let answer = tokio::select! {
            permit = events.reserve(), if !waiting.is_empty() => {
                let Ok(permit) = permit else { return };
                let data = json!({ "watch": name, "changes": waiting, "leftOut": left_out });
                permit.send(Event { name: "watch", data });
                (waiting, left_out) = (VecDeque::new(), 0);
                continue;
            }
            () = events.closed() => return,
            answer = watch.next() => answer,
        };
        let ended = match &answer {
            None => return,
            Some(Ok(response)) => cancel_error(response),
            Some(Err(error)) => Some(error.clone()),
        };
        if let Some(error) = ended {
            let data = json!({ "watch": name, "ended": innermost(&error).to_string() });
            let _ = events.send(Event { name: "watch", data }).await;
            return;
        }
        let changes = answer.and_then(Result::ok).map(|response| response.events).unwrap_or_default();
        waiting.extend(changes.iter().filter_map(change));
        let surplus = waiting.len().saturating_sub(MAX_CHANGES);
        waiting.drain(..surplus);
        left_out += surplus;
    }
}

/// Serializes a change for the page, without its value.
pub fn change(event: &mvccpb::Event) -> Option<Value> {
    let kv = event.kv.as_ref()?;
    Some(json!({
        "deleted": event.r#type() == EventType::Delete,
        "key": octets(&kv.key),
        "revision": Long(kv.mod_revision),
        "version": Long(kv.version),
        "size": kv.value.len(),
        "lease": LeaseId::of(kv),
    }))
}

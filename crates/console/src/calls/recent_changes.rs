//! Reads past changes in a key range, including deletions, as far back as the history is not compacted.
//!
//! It uses a watch from an old revision. Responses are requested in fragments, and values are discarded as they arrive.

use std::collections::VecDeque;
use std::time::Duration;

use client::internal::cancel_error;
use client::proto::etcdserverpb as pb;
use client::proto::etcdserverpb::watch_create_request::FilterType;
use client::proto::etcdserverpb::watch_request::RequestUnion;
use client::proto::mvccpb::event::EventType;
use client::{Error, is_progress};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use web::Refusal;

use super::mass_deletions::MassDeletions;
use crate::errors::refusal;
use crate::sessions::Connection;
use crate::tabs::change;
use crate::wire::{Long, Span};

const WATCH: &str = "/etcdserverpb.Watch/Watch";
/// The maximum number of changes returned. The newest are kept.
const MAX_CHANGES: usize = 1_000;
/// If the watch is silent for this long, the console sends a progress request to find out whether all past changes have
/// been delivered.
const PROGRESS_REQUEST_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Deserialize)]
pub struct Changes {
    span: Span,
    /// The last revision to include.
    revision: Long,
    /// The number of revisions to go back.
    back: Long,
    /// Whether to return only deletions, which would otherwise be crowded out by puts.
    #[serde(default)]
    deletions: bool,
}

enum Read {
    /// `changes` has only the newest ones. The other fields cover all.
    Whole {
        changes: VecDeque<Value>,
        count: usize,
        mass_deletions: MassDeletions,
    },
    Compacted(i64),
}

/// Returns the changes in the requested revisions, newest first.
pub async fn changes(connection: &Connection, asked: Changes) -> Result<Value, Refusal> {
    let mut from = asked.revision.0.saturating_sub(asked.back.0).max(0) + 1;
    let mut is_cut = false;
    loop {
        match read(connection, &asked, from).await? {
            Read::Compacted(revision) => (from, is_cut) = (revision.max(from) + 1, true),
            Read::Whole { changes, count, mass_deletions } => {
                let changes: Vec<_> = changes.into_iter().rev().collect();
                return Ok(json!({
                    "changes": changes,
                    "count": count,
                    "massDeletions": mass_deletions.into_json(),
                    "from": Long(from),
                    "compacted": is_cut,
                }));
            }
        }
        if from > asked.revision.0 {
            return Ok(json!({ "changes": [], "count": 0, "from": Long(from), "compacted": true }));
        }
    }
}

async fn read(connection: &Connection, asked: &Changes, from: i64) -> Result<Read, Refusal> {
    let to = asked.revision.0;
    let refused = |error: Error| refusal(&connection.settings, &connection.client, &error);
    let (requests, queue) = mpsc::unbounded_channel();
    let send = |union| {
        // Sending fails only if the watch stream has failed. That error is reported when the responses are read.
        let _ = requests.send(pb::WatchRequest { request_union: Some(union) });
    };
    send(RequestUnion::CreateRequest(pb::WatchCreateRequest {
        key: asked.span.from.0.clone(),
        range_end: asked.span.to.0.clone(),
        start_revision: from,
        fragment: true,
        filters: asked.deletions.then(|| FilterType::Noput.into()).into_iter().collect(),
        ..Default::default()
    }));
    let deadline = Instant::now() + connection.settings.patience * 2;
    let opened = connection.client.open_stream(UnboundedReceiverStream::new(queue), WATCH, false);
    let mut answers: client::internal::Streaming<pb::WatchResponse> =
        timeout(connection.settings.patience, opened)
            .await
            .map_err(|_| refused(Error::DeadlineExceeded))?
            .map_err(refused)?;
    let mut changes = VecDeque::new();
    let mut count = 0;
    let mut mass_deletions = MassDeletions::default();
    loop {
        let Ok(answer) = timeout(PROGRESS_REQUEST_INTERVAL, answers.message()).await else {
            if Instant::now() > deadline {
                return Err(Refusal::new(
                    "slow",
                    "Reading the history timed out. Select fewer revisions, or a prefix that matches fewer keys.",
                ));
            }
            send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
            continue;
        };
        let answer = answer.map_err(|status| refused(status.into()))?;
        let Some(answer) = answer else { return Err(refused(Error::WatchLost)) };
        if answer.compact_revision != 0 {
            return Ok(Read::Compacted(answer.compact_revision));
        }
        if let Some(error) = cancel_error(&answer) {
            return Err(refused(error));
        }
        let mut is_last = is_progress(&answer) && answer.header.is_some_and(|header| header.revision >= to);
        for event in &answer.events {
            let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            is_last |= revision >= to && !answer.fragment;
            if revision <= to {
                count += 1;
                changes.extend(change(event));
                if let Some(kv) = event.kv.as_ref().filter(|_| event.r#type() == EventType::Delete) {
                    mass_deletions.add(&kv.key, revision);
                }
            }
        }
        changes.drain(..changes.len().saturating_sub(MAX_CHANGES));
        if is_last {
            return Ok(Read::Whole { changes, count, mass_deletions });
        }
    }
}

//! The state of the watches on one stream.
//!
//! Invariants for each watch:
//! - `next_revision` is the first revision that has not been delivered. A new stream resumes there, so no event is lost
//!   or repeated. The value 0 means "all changes after creation", and occurs only before the first `created` response.
//! - The events of one revision are delivered in one response, because fragments are reassembled first.

use std::collections::{BTreeMap, HashMap};

use proto::etcdserverpb as pb;
use proto::mvccpb::Event;

use super::{Policy, queue};
use crate::error::Error;

pub(super) struct Sub {
    pub key: u64,
    pub request: pb::WatchCreateRequest,
    pub policy: Policy,
    pub next_revision: i64,
    /// How often in a row the watch was refused because of the stream's auth token.
    pub token_refusals: usize,
    pub is_paused: bool,
    pub id: Option<i64>,
    /// Whether a stream has failed since the watch was last created.
    pub was_interrupted: bool,
    /// The header of the response that assigned `id`.
    created: pb::ResponseHeader,
    fragments: Vec<Event>,
    pub responses: queue::Sender,
}

impl Sub {
    pub fn new(key: u64, request: pb::WatchCreateRequest, policy: Policy, responses: queue::Sender) -> Self {
        Self {
            key,
            next_revision: request.start_revision,
            request,
            policy,
            token_refusals: 0,
            is_paused: false,
            id: None,
            was_interrupted: false,
            created: pb::ResponseHeader::default(),
            fragments: Vec::new(),
            responses,
        }
    }

    /// Returns whether the member that sent `header` may lack what this watch has seen. A restore can keep the cluster ID,
    /// but it lowers the revision or the term. So does a member that only lags, which then costs a needless read.
    pub fn meets_other_history(&self, header: &pb::ResponseHeader) -> bool {
        let is_other_cluster = self.created.cluster_id != 0 && header.cluster_id != self.created.cluster_id;
        let is_earlier =
            header.revision + 1 < self.next_revision || header.raft_term < self.created.raft_term;
        self.was_interrupted && (is_other_cluster || is_earlier)
    }

    pub fn created(&mut self, response: pb::WatchResponse) {
        self.token_refusals = 0;
        self.was_interrupted = false;
        self.created = response.header.unwrap_or_default();
        if self.next_revision == 0 {
            self.next_revision = response.header.map_or(0, |header| header.revision + 1);
        }

        if std::mem::take(&mut self.policy.reports_creation) {
            self.responses.send(Ok(response));
        }
    }

    /// Handles a progress notification for the whole stream. etcd may have queued it before it created this watch, which
    /// only a later revision rules out.
    pub fn stream_progressed(&mut self, revision: i64) {
        if revision > self.created.revision {
            self.next_revision = self.next_revision.max(revision + 1);
        }
    }

    pub fn deliver(&mut self, mut response: pb::WatchResponse) {
        self.fragments.append(&mut response.events);
        if response.fragment {
            return;
        }

        response.events = std::mem::take(&mut self.fragments);
        self.next_revision = match response.events.last().and_then(|event| event.kv.as_ref()) {
            Some(kv) => kv.mod_revision + 1,
            None => self.next_revision.max(response.header.unwrap_or_default().revision + 1),
        };

        // A retcd member that stops or is cut off sends progress that no caller has requested.
        if self.request.progress_notify || !response.events.is_empty() {
            self.responses.send(Ok(response));
        }
    }
}

/// The watches on a stream, ordered by creation and indexed by their server-assigned IDs.
#[derive(Default)]
pub(super) struct Subs {
    pub by_key: BTreeMap<u64, Sub>,
    /// Maps a server-assigned watch ID to the key in `by_key`.
    pub keys: HashMap<i64, u64>,
}

impl Subs {
    pub fn add(&mut self, sub: Sub) {
        self.by_key.insert(sub.key, sub);
    }

    pub fn remove(&mut self, key: u64) -> Option<Sub> {
        let sub = self.by_key.remove(&key)?;
        if let Some(id) = sub.id {
            self.keys.remove(&id);
        }
        Some(sub)
    }

    pub fn remove_id(&mut self, id: i64) -> Option<Sub> {
        let key = *self.keys.get(&id)?;
        self.remove(key)
    }

    pub fn by_id(&mut self, id: i64) -> Option<&mut Sub> {
        self.by_key.get_mut(self.keys.get(&id)?)
    }

    /// Records the ID that the server assigned to a watch.
    pub fn assign_id(&mut self, key: u64, id: i64) -> Option<&mut Sub> {
        let sub = self.by_key.get_mut(&key)?;
        sub.id = Some(id);
        self.keys.insert(id, key);
        Some(sub)
    }

    /// Discards the watch IDs and partial responses of the previous stream, which are not valid on a new one.
    pub fn forget_ids(&mut self) {
        self.keys.clear();
        for sub in self.by_key.values_mut() {
            sub.id = None;
            sub.fragments.clear();
        }
    }

    /// Ends the selected watches with `error`. Their stream must be gone.
    pub fn fail(&mut self, error: &Error, is_selected: impl Fn(&Sub) -> bool) {
        self.forget_ids();
        for (_, sub) in self.by_key.extract_if(.., |_, sub| is_selected(sub)) {
            sub.responses.send(Err(error.clone()));
        }
    }

    /// Ignores further responses with this ID. The watch resumes when its consumer has read the earlier ones.
    pub fn pause(&mut self, id: i64) {
        let Some(sub) = self.keys.remove(&id).and_then(|key| self.by_key.get_mut(&key)) else { return };
        sub.id = None;
        sub.fragments.clear();
        sub.is_paused = true;
        sub.responses.pause();
    }
}

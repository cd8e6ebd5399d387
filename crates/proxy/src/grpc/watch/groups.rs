//! The state machine that coalesces client watches into shared watches on the cluster. It performs no I/O.
//!
//! Client watches on the same range with the same auth token form a *group*. Other tokens never share a watch, because
//! the cluster must be able to stop the events of each user. A group has one or more *broadcasts*. Each is one watch
//! on the cluster that requests previous values, and it delivers events to its *receivers*, the client watches. Each
//! receiver filters the events through its own [`View`]. Over time, a group converges to one broadcast:
//!
//! - A new watch joins a broadcast that will deliver all the events it needs, unless that broadcast has a long history
//!   to replay first. Otherwise the watch gets its own broadcast, so a watch for new events never waits for another
//!   client's history.
//! - A broadcast that has caught up with the most advanced one in its group transfers its receivers to that one and
//!   closes.
//!
//! Invariants for each broadcast:
//! - Every event in the range before `next_revision` has been delivered to every receiver that wanted it.
//! - The broadcast covers the range from `joinable_from` and has had no event since that revision, so a watch that
//!   needs nothing older can join. `joinable_from <= next_revision` always holds.
//! - The broadcast has caught up once it has delivered all events that existed when it started (`history_until`). Only
//!   an event or a progress notification reveals that, so a quiet range can keep a second broadcast until then.
//!
//! A receiver never gets an event twice, because events before its own `next_revision` are skipped.
//!
//! **Source**: etcd `server/proxy/grpcproxy/{watch_ranges,watch_broadcasts,watch_broadcast,watcher}.go`. etcd treats
//! the revision in a response header as delivered, which loses events while a watch is catching up. Here only events
//! and progress notifications advance the revision.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use proto::etcdserverpb as pb;

use super::body::{Bodies, Body, View, revision_of};
use super::outlet::{End, Outlet};

/// A new client watch can share a cluster watch that is still replaying old events, but then has to wait for that
/// replay. It does so only if the replay is at most this many revisions behind the client's start revision. Members
/// replay history in batches of this size.
const SHORT_HISTORY: i64 = 1000;
/// The cluster's error messages for an auth token that is no longer valid.
const EXPIRED_TOKEN_ERRORS: [&str; 2] = ["invalid auth token", "revision of auth store is old"];
/// The cluster's error messages for a caller who may not read a range.
const DENIAL_ERRORS: [&str; 2] = ["permission denied", "user name is empty"];
const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";

/// Identifies a client's watch stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct StreamId(pub(crate) u64);

/// Identifies a broadcast: one watch on the cluster whose events are delivered to one or more client watches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct BroadcastId(u64);

type ReceiverId = (StreamId, i64);
type Token = Option<Arc<str>>;

/// The watched range, without the namespace prefix. Together with `needs_leader` and `token`, it identifies a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Range {
    pub(crate) key: Bytes,
    pub(crate) range_end: Bytes,
    /// Whether the client asked for its stream to be closed when the cluster has no leader. Clients that differ in this
    /// setting never share a watch on the cluster, because the cluster would close that watch for both.
    pub(crate) needs_leader: bool,
    pub(crate) token: Token,
}

/// A watch requested by a client.
pub(crate) struct Watch {
    pub(crate) stream: StreamId,
    /// The ID that the client chose, or 0 for the next free one.
    pub(crate) id: i64,
    pub(crate) range: Range,
    /// The first revision to deliver, or 0 to deliver only new events.
    pub(crate) start_revision: i64,
    /// A header with the current revision. That is at least the revision of the member that serves the watch, or the
    /// one before a nonzero `start_revision`.
    pub(crate) header: pb::ResponseHeader,
    pub(crate) progress: bool,
    pub(crate) view: View,
    pub(crate) outlet: Arc<Outlet>,
}

/// An action on the cluster that `Groups` asks its owner, the `Hub`, to perform.
#[derive(Debug, PartialEq)]
pub(crate) enum Effect {
    /// Start the watch for a broadcast.
    Open { id: BroadcastId, range: Range, start_revision: i64 },
    /// Cancel the watch for a broadcast.
    Close { id: BroadcastId },
}

struct Receiver {
    outlet: Arc<Outlet>,
    next_revision: i64,
    progress: bool,
    view: View,
}

struct Broadcast {
    next_revision: i64,
    joinable_from: i64,
    /// The cluster's revision when this shared watch started. Events up to this revision are history that must be
    /// replayed.
    history_until: i64,
    /// Whether the cluster has created this watch.
    was_accepted: bool,
    receivers: BTreeMap<ReceiverId, Receiver>,
}

impl Broadcast {
    fn has_caught_up(&self) -> bool {
        self.next_revision > self.history_until
    }

    /// Returns whether this watch has passed the cluster's revision. After a restore, it then stays silent until the
    /// cluster has reached its revision again, so it must not take on more receivers.
    fn is_ahead_of(&self, header: &pb::ResponseHeader) -> bool {
        self.next_revision > header.revision + 1
    }

    /// Returns whether a client watch that starts at `revision` can join this shared watch without missing events and
    /// without waiting for a long replay of history.
    fn suits(&self, revision: i64) -> bool {
        let is_near = revision.saturating_sub(self.next_revision) <= SHORT_HISTORY;
        self.joinable_from <= revision && (is_near || self.has_caught_up())
    }
}

#[derive(Default)]
struct Group {
    broadcasts: BTreeMap<BroadcastId, Broadcast>,
    /// The header of the most recent response from the cluster.
    header: pb::ResponseHeader,
}

/// All client watches of a proxy, and the shared watches on the cluster (broadcasts) that deliver their events.
#[derive(Default)]
pub(crate) struct Groups {
    groups: HashMap<Range, Group>,
    /// The key range that each broadcast (shared watch on the cluster) watches. The range identifies its entry in
    /// `groups`.
    ranges: HashMap<BroadcastId, Range>,
    /// The watches of each stream, by watch ID.
    streams: HashMap<StreamId, BTreeMap<i64, Range>>,
    /// For each stream, the lowest ID that may be assigned next.
    next_ids: HashMap<StreamId, i64>,
    last_broadcast: u64,
    /// The highest revision seen in any response. A watch on the cluster never starts later than `newest_revision + 1`.
    newest_revision: i64,
    effects: Vec<Effect>,
    /// The number of cluster watches saved by sharing: the client watches minus the cluster watches that serve them.
    pub(crate) coalesced: i64,
    /// The number of responses saved by sharing: a cluster response that is delivered to n client watches adds n - 1.
    pub(crate) coalesced_events: u64,
}

impl Groups {
    /// Returns the effects that have accumulated since the last call.
    pub(crate) fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    /// Adds a watch, queues its `created` response and returns its ID. Refuses an ID that is in use.
    pub(crate) fn add(&mut self, watch: Watch) -> Option<i64> {
        let Watch { stream, id, range, mut start_revision, header, progress, view, outlet } = watch;
        let Some(id) = self.assign_id(stream, id) else {
            outlet.push(-1, &Body::refusal(DUPLICATE_ID.to_owned()));
            return None;
        };

        self.newest_revision = self.newest_revision.max(header.revision);
        let group = self.groups.entry(range.clone()).or_default();
        if group.header.revision < header.revision {
            group.header = header;
        }
        let history_until = header.revision;
        if start_revision == 0 {
            start_revision = header.revision + 1;
        }
        let created = pb::WatchResponse { header: Some(header), created: true, ..Default::default() };
        outlet.push(id, &Body::new(&created));
        let watches = self.streams.entry(stream).or_default();
        watches.insert(id, range.clone());
        outlet.set_watches(watches.len());
        let next_revision = start_revision;
        let receiver = Receiver { outlet, next_revision, progress, view };
        let joinable = group
            .broadcasts
            .iter_mut()
            .filter(|(_, known)| known.suits(start_revision) && !known.is_ahead_of(&header));
        if let Some((_, broadcast)) = joinable.max_by_key(|(_, known)| known.joinable_from) {
            broadcast.receivers.insert((stream, id), receiver);
            self.coalesced += 1;
            return Some(id);
        }
        let receivers = BTreeMap::from([((stream, id), receiver)]);
        let next_revision = start_revision.min(self.newest_revision + 1);
        self.open(
            range,
            Broadcast {
                next_revision,
                joinable_from: next_revision,
                history_until,
                was_accepted: false,
                receivers,
            },
        );
        Some(id)
    }

    /// Chooses a watch's ID as a member does. Returns `None` if the requested ID is in use.
    fn assign_id(&mut self, stream: StreamId, requested: i64) -> Option<i64> {
        let watches = self.streams.entry(stream).or_default();
        if requested != 0 {
            return (!watches.contains_key(&requested)).then_some(requested);
        }

        let next_id = self.next_ids.entry(stream).or_default();
        let id = (*next_id..i64::MAX).find(|id| !watches.contains_key(id))?;
        *next_id = id + 1;
        Some(id)
    }

    fn open(&mut self, range: Range, broadcast: Broadcast) {
        self.last_broadcast += 1;
        let id = BroadcastId(self.last_broadcast);
        self.effects.push(Effect::Open { id, range: range.clone(), start_revision: broadcast.next_revision });
        self.ranges.insert(id, range.clone());
        self.coalesced += broadcast.receivers.len() as i64 - 1;
        self.groups.entry(range).or_default().broadcasts.insert(id, broadcast);
    }

    /// Closes a broadcast (a shared watch on the cluster) and returns it. The caller must move or cancel the client
    /// watches that it served.
    fn close(&mut self, id: BroadcastId) -> Option<Broadcast> {
        let range = self.ranges.remove(&id)?;
        let group = self.groups.get_mut(&range)?;
        let broadcast = group.broadcasts.remove(&id)?;
        if group.broadcasts.is_empty() {
            self.groups.remove(&range);
        }
        self.effects.push(Effect::Close { id });
        self.coalesced -= (broadcast.receivers.len() as i64 - 1).max(0);
        Some(broadcast)
    }

    /// Cancels a watch and queues its `canceled` response. An unknown ID gets no response.
    pub(crate) fn cancel(&mut self, stream: StreamId, id: i64) {
        let Some(watches) = self.streams.get_mut(&stream) else { return };
        let Some(range) = watches.remove(&id) else { return };
        let left = watches.len();
        let header = self.groups.get(&range).map(|group| group.header);
        if let Some(receiver) = self.remove(&range, (stream, id)) {
            let canceled = pb::WatchResponse { header, canceled: true, ..Default::default() };
            receiver.outlet.push(id, &Body::new(&canceled));
            receiver.outlet.set_watches(left);
        }
    }

    /// Removes all watches of a stream that has ended.
    pub(crate) fn stream_gone(&mut self, stream: StreamId) {
        self.next_ids.remove(&stream);
        for (id, range) in self.streams.remove(&stream).unwrap_or_default() {
            self.remove(&range, (stream, id));
        }
    }

    fn remove(&mut self, range: &Range, receiver: ReceiverId) -> Option<Receiver> {
        let group = self.groups.get_mut(range)?;
        let mut found = group.broadcasts.iter_mut();
        let (id, broadcast) = found.find(|(_, broadcast)| broadcast.receivers.contains_key(&receiver))?;
        let (id, removed) = (*id, broadcast.receivers.remove(&receiver));
        match broadcast.receivers.is_empty() {
            true => drop(self.close(id)),
            false => self.coalesced -= 1,
        }
        removed
    }

    /// Handles a response from the cluster for a broadcast. It is ignored if the broadcast has already closed.
    pub(crate) fn response(&mut self, id: BroadcastId, response: &pb::WatchResponse) {
        let Some(range) = self.ranges.get(&id) else { return };
        let Some(group) = self.groups.get_mut(range) else { return };
        let shares = group.broadcasts.len() > 1;
        let Some(broadcast) = group.broadcasts.get_mut(&id) else { return };
        if response.created && !response.canceled {
            broadcast.was_accepted = true;
            return;
        }

        if let Some(header) = response.header {
            group.header = header;
            self.newest_revision = self.newest_revision.max(header.revision);
        }
        if response.canceled {
            return self.canceled(id, response);
        }
        let header_revision = response.header.map_or(0, |header| header.revision);
        match response.events.last() {
            Some(last) => {
                let next = revision_of(last) + 1;
                let mut bodies = Bodies::new(response);
                let mut delivered = 0;
                for ((_, watch), receiver) in &mut broadcast.receivers {
                    if let Some(body) = bodies.get(receiver.view, receiver.next_revision) {
                        receiver.outlet.push(*watch, &body);
                        delivered += 1;
                    }
                    receiver.next_revision = receiver.next_revision.max(next);
                }
                self.coalesced_events += u64::saturating_sub(delivered, 1);
                broadcast.next_revision = broadcast.next_revision.max(next);
                broadcast.joinable_from = broadcast.joinable_from.max(next);
            }
            None if client::is_progress(response) => {
                let body = Body::new(response);
                for ((_, watch), receiver) in &broadcast.receivers {
                    if receiver.progress {
                        receiver.outlet.push(*watch, &body);
                    }
                }
                broadcast.next_revision = broadcast.next_revision.max(header_revision + 1);
            }
            None => {}
        }
        if shares {
            let range = range.clone();
            self.coalesce(&range);
        }
    }

    /// Merges the shared cluster watches (broadcasts) on `range` into the one that has advanced furthest. A broadcast
    /// is merged only if its client watches would neither miss events nor have to wait for history again.
    fn coalesce(&mut self, range: &Range) {
        let Some(group) = self.groups.get(range) else { return };
        let current = group.broadcasts.iter().filter(|(_, known)| !known.is_ahead_of(&group.header));
        let newest = current.max_by_key(|(id, known)| {
            // If several shared watches have advanced equally far, choose the oldest one, so that the choice is stable.
            (known.joinable_from, std::cmp::Reverse(**id))
        });
        let Some((&newest, target)) = newest else { return };
        let can_merge = |(id, own): &(&BroadcastId, &Broadcast)| {
            **id != newest
                && !own.is_ahead_of(&group.header)
                && own.next_revision >= target.joinable_from
                && (target.has_caught_up() || !own.has_caught_up())
        };
        let merging: Vec<BroadcastId> =
            group.broadcasts.iter().filter(can_merge).map(|(id, _)| *id).collect();
        for id in merging {
            let Some(ended) = self.close(id) else { continue };
            let target = self.groups.get_mut(range).and_then(|group| group.broadcasts.get_mut(&newest));
            let Some(target) = target else { return };
            for (receiver_id, mut receiver) in ended.receivers {
                receiver.next_revision = receiver.next_revision.max(ended.next_revision);
                target.receivers.insert(receiver_id, receiver);
                self.coalesced += 1;
            }
        }
    }

    /// Handles the cluster's cancellation of a shared watch (a broadcast). The cause is either a compaction or a
    /// problem with the auth token that the watch used.
    ///
    /// The affected client watches are canceled, and a new broadcast is started for the others.
    ///
    /// If the cluster refuses to resume the watch, the proxy closes the clients' streams instead, as a member does. They
    /// then reconnect with a new token, or report the refusal. A watch that was never accepted is canceled, because its
    /// client would otherwise reconnect forever.
    fn canceled(&mut self, id: BroadcastId, response: &pb::WatchResponse) {
        let Some(range) = self.ranges.get(&id).cloned() else { return };
        let Some(broadcast) = self.close(id) else { return };
        let is_one_of = |errors: &[&str]| errors.iter().any(|text| response.cancel_reason.contains(text));
        let end = if is_one_of(&EXPIRED_TOKEN_ERRORS) {
            Some(End::ExpiredToken)
        } else if broadcast.was_accepted && is_one_of(&DENIAL_ERRORS) {
            Some(End::AccessLost)
        } else {
            None
        };

        // Clear `created`, because the client watches have already received their `created` response.
        let body = Body::new(&pb::WatchResponse { created: false, ..response.clone() });
        let Broadcast { next_revision, mut receivers, .. } = broadcast;
        receivers.retain(|(stream, watch), receiver| {
            // The canceled cluster watch has delivered all events before its `next_revision`, so no client watch needs
            // to resume earlier than that.
            receiver.next_revision = receiver.next_revision.max(next_revision);
            let stays = response.compact_revision != 0 && receiver.next_revision >= response.compact_revision;
            if !stays && let Some(end) = end {
                // The stream's task removes this watch when it exits.
                receiver.outlet.end(end);
            } else if !stays {
                receiver.outlet.push(*watch, &body);
                if let Some(watches) = self.streams.get_mut(stream) {
                    watches.remove(watch);
                    receiver.outlet.set_watches(watches.len());
                }
            }
            stays
        });
        let Some(wanted) = receivers.values().map(|receiver| receiver.next_revision).min() else { return };
        // Resume at the oldest revision that a remaining client needs. As for a new watch, never start beyond the next
        // revision of the cluster, even if the client asked for a future revision.
        let next_revision = wanted.min(self.newest_revision + 1).max(response.compact_revision);
        // After a compaction, the new cluster watch counts as caught up only when it has replayed all events up to the
        // newest known revision.
        let history_until = self.newest_revision;
        self.open(
            range.clone(),
            Broadcast {
                next_revision,
                joinable_from: next_revision,
                history_until,
                was_accepted: false,
                receivers,
            },
        );
        if let (Some(group), Some(header)) = (self.groups.get_mut(&range), response.header) {
            group.header = header;
        }
    }

    /// Called when the cluster ends a shared watch (a broadcast) because it has no leader. Closes the streams of the
    /// watch's clients, because they have all asked to require a leader.
    pub(crate) fn leader_lost(&mut self, id: BroadcastId) {
        let Some(broadcast) = self.close(id) else { return };
        // End the clients' streams. Their watches need not be removed here, because each stream's task does that when
        // it exits.
        broadcast.receivers.values().for_each(|receiver| receiver.outlet.end(End::NoLeader));
    }
}

#[cfg(test)]
#[path = "groups_tests.rs"]
mod tests;

//! Stops the events of a watcher whose user may no longer read its range. etcd checks only when a watcher is created.
//!
//! - The decision is made when there is an event to deliver. A quiet watcher therefore survives a permission that is
//!   revoked and granted again, even if its stream has other events meanwhile.
//! - Only the user's permissions count. The token is not checked again, so it may expire, and the password may change.
//! - A user who is deleted and added again is another user, because the old password may have leaked.
//! - The whole stream ends, with `Unavailable`. Go's client then creates all its watches again, and reports the refusal
//!   of this one. It would hide the reason of a canceled watch.
//! - The ranges are checked once after each change of the auth store. Until then, a delivery only compares a counter.

use std::collections::{HashMap, HashSet, VecDeque};

use auth::Identity;
use mvcc::watch::{Outgoing, WatchId};

use super::access;
use crate::error::Error;
use crate::grpc::{CallContext, Code, Status};
use crate::member::Member;

/// A range as the client has requested it. It is a copy, because a slice would keep the request's buffer in memory.
pub(super) struct WatchedRange {
    key: Box<[u8]>,
    range_end: Box<[u8]>,
}

impl WatchedRange {
    pub(super) fn new(key: &[u8], range_end: &[u8]) -> Self {
        Self { key: key.into(), range_end: range_end.into() }
    }
}

/// The user of a stream.
pub(super) struct StreamUser {
    /// Empty if the user is unknown, as when the stream was opened without authentication.
    name: String,
    /// The auth revision at which a permission check has first identified the user.
    identified_at: Option<u64>,
}

impl StreamUser {
    /// Starts with the user of the caller's certificate, who is known even while authentication is disabled.
    pub(super) fn of<M: Member>(member: &M, context: &CallContext) -> Self {
        let name = access::certificate_user(member, context).filter(|_| context.token().is_none());
        Self { name: name.unwrap_or_default().to_owned(), identified_at: None }
    }

    /// Records whom a permission check has identified. A check without authentication identifies nobody.
    pub(super) fn identify(&mut self, who: Identity) {
        if !who.username.is_empty() {
            self.name = who.username;
            self.identified_at.get_or_insert(who.revision);
        }
    }

    pub(super) fn may_read(&self, auth: &apply::Auth, range: &WatchedRange) -> bool {
        let store = auth.store();
        let is_replaced =
            self.identified_at.is_some_and(|revision| auth.was_added_after(&self.name, revision));

        !store.is_enabled() || (!is_replaced && store.user_may_read(&self.name, &range.key, &range.range_end))
    }
}

/// Decides which responses of a watch stream may be sent.
///
/// It follows the responses instead of the requests, because a canceled watcher can still have queued events, and its
/// ID can be in use again.
pub(super) struct StreamAccess {
    user: StreamUser,
    /// The ranges of the watchers whose `Created` response is still queued, in order.
    creating: VecDeque<WatchedRange>,
    ranges: HashMap<WatchId, WatchedRange>,
    /// The watchers that may get no event, according to the auth store of `generation`.
    denied: HashSet<WatchId>,
    generation: u64,
    has_withheld_event: bool,
}

impl StreamAccess {
    pub(super) fn new<M: Member>(member: &M, context: &CallContext) -> Self {
        Self {
            user: StreamUser::of(member, context),
            creating: VecDeque::new(),
            ranges: HashMap::new(),
            denied: HashSet::new(),
            generation: member.shared().auth().generation(),
            has_withheld_event: false,
        }
    }

    /// See [`StreamUser::identify`].
    pub(super) fn identify(&mut self, who: Identity, auth: &apply::Auth) {
        let was_unknown = self.user.name.is_empty();
        self.user.identify(who);

        if was_unknown && !self.denied.is_empty() {
            self.check_ranges(auth);
        }
    }

    /// Call this for each watcher that the hub has created.
    pub(super) fn add(&mut self, range: WatchedRange) {
        self.creating.push_back(range);
    }

    /// Removes the first forbidden event and all later responses, also in later calls. A later progress notification
    /// would make the client resume after that event.
    ///
    /// Call this after taking the responses from the hub, so that it sees each change that preceded their events.
    pub(super) fn filter(&mut self, responses: &mut Vec<Outgoing>, auth: &apply::Auth) {
        if self.has_withheld_event {
            return responses.clear();
        }
        if self.generation != auth.generation() {
            self.check_ranges(auth);
        }

        if let Some(first) = responses.iter().position(|response| !self.admit(response, auth)) {
            responses.truncate(first);
            self.has_withheld_event = true;
        }
    }

    /// Returns whether the stream must end with [`access_lost`].
    pub(super) fn has_withheld_event(&self) -> bool {
        self.has_withheld_event
    }

    fn check_ranges(&mut self, auth: &apply::Auth) {
        self.generation = auth.generation();

        let forbidden = self.ranges.iter().filter(|(_, range)| !self.user.may_read(auth, range));
        self.denied = forbidden.map(|(id, _)| *id).collect();
    }

    #[inline]
    fn admit(&mut self, response: &Outgoing, auth: &apply::Auth) -> bool {
        match response {
            Outgoing::Events { id, .. } => return self.denied.is_empty() || !self.denied.contains(id),
            Outgoing::Progress { .. } => {}
            Outgoing::Created { id, .. } => self.begin(*id, auth),
            Outgoing::Cancelled { id, .. } | Outgoing::Compacted { id, .. } => self.end(*id),
        }
        true
    }

    fn begin(&mut self, id: WatchId, auth: &apply::Auth) {
        let range = self.creating.pop_front().expect("each created watcher has been added");

        // The permission may have changed since the request was checked.
        if !self.user.may_read(auth, &range) {
            self.denied.insert(id);
        }
        self.ranges.insert(id, range);
    }

    fn end(&mut self, id: WatchId) {
        self.ranges.remove(&id);
        self.denied.remove(&id);
    }
}

/// Returns the error that ends a stream in place of a forbidden event.
pub(super) fn access_lost() -> Error {
    Error::Status(Status::new(Code::Unavailable, "etcdserver: the user may no longer read a watched range"))
}

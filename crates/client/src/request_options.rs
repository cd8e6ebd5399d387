//! Builders for the options of reads, writes, deletions and watches.

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::watch_create_request::FilterType;

use crate::keys::{Keys, key_selectors};

/// The options of [`Kv::get_with`](crate::Kv::get_with).
#[derive(Clone, Debug, Default)]
#[must_use]
#[non_exhaustive]
pub struct GetOptions {
    request: pb::RangeRequest,
    keys: Keys,
}

impl GetOptions {
    /// Returns the default options, which select one key.
    pub fn new() -> Self {
        Self::default()
    }

    key_selectors!();

    /// Returns at most `limit` keys. The default, 0, means no limit.
    pub fn with_limit(mut self, limit: i64) -> Self {
        self.request.limit = limit;
        self
    }

    /// Reads the keys as they were at `revision`. The default, 0, means the current revision.
    pub fn with_revision(mut self, revision: i64) -> Self {
        self.request.revision = revision;
        self
    }

    /// Sorts the keys before the limit is applied.
    pub fn with_sort(mut self, target: SortTarget, order: SortOrder) -> Self {
        self.request.set_sort_target(target);
        self.request.set_sort_order(order);
        self
    }

    /// Reads from one member without asking a quorum. The result may be stale.
    pub fn with_serializable(mut self) -> Self {
        self.request.serializable = true;
        self
    }

    /// Omits the values.
    pub fn with_keys_only(mut self) -> Self {
        self.request.keys_only = true;
        self
    }

    /// Returns only the number of keys.
    pub fn with_count_only(mut self) -> Self {
        self.request.count_only = true;
        self
    }

    /// Omits the keys that were last modified before `revision`.
    pub fn with_min_mod_revision(mut self, revision: i64) -> Self {
        self.request.min_mod_revision = revision;
        self
    }

    /// Omits the keys that were last modified after `revision`.
    pub fn with_max_mod_revision(mut self, revision: i64) -> Self {
        self.request.max_mod_revision = revision;
        self
    }

    /// Omits the keys that were created before `revision`.
    pub fn with_min_create_revision(mut self, revision: i64) -> Self {
        self.request.min_create_revision = revision;
        self
    }

    /// Omits the keys that were created after `revision`.
    pub fn with_max_create_revision(mut self, revision: i64) -> Self {
        self.request.max_create_revision = revision;
        self
    }

    pub(crate) fn into_request(self, key: impl Into<Bytes>) -> pb::RangeRequest {
        let (key, range_end) = self.keys.range(key.into());
        pb::RangeRequest { key, range_end, ..self.request }
    }
}

/// The options of [`Kv::put_with`](crate::Kv::put_with).
#[derive(Clone, Debug, Default)]
#[must_use]
#[non_exhaustive]
pub struct PutOptions {
    request: pb::PutRequest,
}

impl PutOptions {
    /// Returns the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Attaches the key to a lease.
    pub fn with_lease(mut self, id: i64) -> Self {
        self.request.lease = id;
        self
    }

    /// Returns the key and value as they were before the write.
    pub fn with_prev_key(mut self) -> Self {
        self.request.prev_kv = true;
        self
    }

    /// Keeps the key's value. The key must exist, and the given value must be empty.
    pub fn with_ignore_value(mut self) -> Self {
        self.request.ignore_value = true;
        self
    }

    /// Keeps the key's lease. The key must exist.
    pub fn with_ignore_lease(mut self) -> Self {
        self.request.ignore_lease = true;
        self
    }

    pub(crate) fn into_request(self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> pb::PutRequest {
        pb::PutRequest { key: key.into(), value: value.into(), ..self.request }
    }
}

/// The options of [`Kv::delete_with`](crate::Kv::delete_with).
#[derive(Clone, Debug, Default)]
#[must_use]
#[non_exhaustive]
pub struct DeleteOptions {
    request: pb::DeleteRangeRequest,
    keys: Keys,
}

impl DeleteOptions {
    /// Returns the default options, which select one key.
    pub fn new() -> Self {
        Self::default()
    }

    key_selectors!();

    /// Returns the deleted keys and values.
    pub fn with_prev_key(mut self) -> Self {
        self.request.prev_kv = true;
        self
    }

    pub(crate) fn into_request(self, key: impl Into<Bytes>) -> pb::DeleteRangeRequest {
        let (key, range_end) = self.keys.range(key.into());
        pb::DeleteRangeRequest { key, range_end, ..self.request }
    }
}

/// The options of [`Kv::watch`](crate::Kv::watch).
#[derive(Clone, Debug, Default)]
#[must_use]
#[non_exhaustive]
pub struct WatchOptions {
    request: pb::WatchCreateRequest,
    keys: Keys,
    pub(crate) requires_leader: bool,
}

impl WatchOptions {
    /// Returns the default options, which select one key.
    pub fn new() -> Self {
        Self::default()
    }

    key_selectors!();

    /// Begins with the events of `revision`. By default, a watch begins after the current revision.
    pub fn with_start_revision(mut self, revision: i64) -> Self {
        self.request.start_revision = revision;
        self
    }

    /// Adds the previous key and value to each event.
    pub fn with_prev_key(mut self) -> Self {
        self.request.prev_kv = true;
        self
    }

    /// Requests a periodic response without events while the keys do not change.
    pub fn with_progress_notify(mut self) -> Self {
        self.request.progress_notify = true;
        self
    }

    /// Lets the server split large responses. The client reassembles them.
    pub fn with_fragment(mut self) -> Self {
        self.request.fragment = true;
        self
    }

    /// Ends the stream with an error if its member has no leader.
    pub fn with_require_leader(mut self) -> Self {
        self.requires_leader = true;
        self
    }

    /// Omits puts or deletions.
    pub fn with_filters(mut self, filters: impl IntoIterator<Item = FilterType>) -> Self {
        self.request.filters = filters.into_iter().map(i32::from).collect();
        self
    }

    pub(crate) fn into_request(self, key: impl Into<Bytes>) -> pb::WatchCreateRequest {
        let (key, range_end) = self.keys.range(key.into());
        pb::WatchCreateRequest { key, range_end, ..self.request }
    }
}

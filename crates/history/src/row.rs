//! What one revision, or one gap, has done to the selected keys.

use std::collections::BTreeMap;
use std::{fmt, io};

use backup::Moment;
use backup::observer::AppliedRevision;
use bytes::Bytes;
use kubeobject::Lifecycle;
use mvcc::EventKind;
use prost::Message as _;
use proto::etcdserverpb::InternalRaftRequest;
use proto::mvccpb::KeyValue;

use crate::selection::prefix_range;
use crate::{Revisions, Selection, escaped};

/// Values are read on demand, because one revision can delete gigabytes.
pub struct Row<'a> {
    /// A single revision, unless the cause is [`Cause::Gap`].
    pub revisions: Revisions,
    pub when: When,
    pub user: Option<String>,
    pub cause: Cause,
    pub changes: Vec<Change>,
    /// The stores that have the revision before the row, and its last revision.
    pub(crate) stores: [&'a mvcc::Store; 2],
}

pub struct Change {
    pub key: Bytes,
    pub action: Action,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    Delete,
    /// A put that has set the `deletionTimestamp` of a Kubernetes object.
    RequestDeletion,
    Create,
    Update,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    Request,
    DeletedPrefix(Bytes),
    /// The log does not distinguish expiry from revocation.
    Lease,
    /// The changes were found by comparing the databases on both sides of a gap.
    Gap,
}

/// The period in which a change was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct When {
    /// 1970 if the time is unknown.
    pub earliest: Moment,
    pub latest: Moment,
}

impl<'a> Row<'a> {
    /// Returns `None` if no selected key has changed.
    pub(crate) fn of(applied: &AppliedRevision<'a>, selection: &Selection) -> io::Result<Option<Self>> {
        let AppliedRevision { timed, provenance, events, store } = *applied;
        let mut changes = Vec::new();
        for event in events.events.iter().filter(|event| selection.contains(&event.key)) {
            let action = match event.kind {
                EventKind::Delete => Action::Delete,
                EventKind::Put if event.created => Action::Create,
                EventKind::Put => Action::of_update(&KeyValue::decode(event.record.clone())?, || {
                    read(store, &event.key, events.main - 1)
                })?,
            };
            changes.push(Change { key: event.key.clone(), action });
        }
        if changes.is_empty() {
            return Ok(None);
        }

        let request = membership::decode_entry(timed.entry.data.clone()).ok().flatten().unwrap_or_default();
        let cause = Cause::of(&request);
        // The leader revokes an expired lease in the name of root.
        let is_known = |user: &String| !(user.is_empty() || (cause == Cause::Lease && user == "root"));
        Ok(Some(Self {
            revisions: Revisions { first: events.main, last: events.main },
            when: When { earliest: provenance.earliest(timed.time), latest: timed.time },
            user: request.header.map(|header| header.username).filter(is_known),
            cause,
            changes,
            stores: [store; 2],
        }))
    }

    pub fn before(&self, change: &Change) -> io::Result<Option<KeyValue>> {
        match change.action {
            Action::Create => Ok(None),
            _ => read(self.stores[0], &change.key, self.revisions.first - 1),
        }
    }

    pub fn after(&self, change: &Change) -> io::Result<Option<KeyValue>> {
        match change.action {
            Action::Delete => Ok(None),
            _ => read(self.stores[1], &change.key, self.revisions.last),
        }
    }

    /// Returns a text such as `deleted 400 keys (range /app/)`.
    pub fn summary(&self) -> String {
        let mut counts = BTreeMap::new();
        self.changes.iter().for_each(|change| *counts.entry(change.action).or_insert(0) += 1);
        let changes = match &self.changes[..] {
            [only] => format!("{} {}", only.action.verb(), escaped(&only.key)),
            _ => Vec::from_iter(
                counts.into_iter().map(|(action, count)| format!("{} {}", action.verb(), count_keys(count))),
            )
            .join(", "),
        };

        match &self.cause {
            Cause::Request => changes,
            Cause::DeletedPrefix(prefix) => format!("{changes} (range {})", escaped(prefix)),
            Cause::Lease => format!("{changes} (lease expired or revoked)"),
            Cause::Gap => format!(
                "{changes} between revisions {} and {} (gap)",
                self.revisions.first, self.revisions.last
            ),
        }
    }
}

pub(crate) fn read(store: &mvcc::Store, key: &[u8], revision: i64) -> io::Result<Option<KeyValue>> {
    Ok(store.record_at(key, revision).map_err(io::Error::other)?.map(KeyValue::decode).transpose()?)
}

/// Returns `1 key` or `2 keys`.
pub fn count_keys(count: usize) -> String {
    format!("{count} {}", if count == 1 { "key" } else { "keys" })
}

impl Action {
    pub(crate) fn of_update(
        new: &KeyValue,
        old: impl FnOnce() -> io::Result<Option<KeyValue>>,
    ) -> io::Result<Self> {
        let is_terminating =
            |kv: &KeyValue| Lifecycle::of(&kv.key, &kv.value).is_some_and(|object| object.is_terminating);
        let is_request = is_terminating(new) && !old()?.as_ref().is_some_and(is_terminating);
        Ok(if is_request { Self::RequestDeletion } else { Self::Update })
    }

    pub fn is_deletion(self) -> bool {
        matches!(self, Self::Delete | Self::RequestDeletion)
    }

    pub fn verb(self) -> &'static str {
        match self {
            Self::Delete => "deleted",
            Self::RequestDeletion => "deletion requested for",
            Self::Create => "created",
            Self::Update => "changed",
        }
    }

    /// Returns the name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Delete => "delete",
            Self::RequestDeletion => "request-deletion",
            Self::Create => "create",
            Self::Update => "update",
        }
    }
}

impl Cause {
    fn of(request: &InternalRaftRequest) -> Self {
        match &request.delete_range {
            Some(range) if prefix_range(&range.key).1 == range.range_end => {
                Self::DeletedPrefix(range.key.clone())
            }
            _ if request.lease_revoke.is_some() => Self::Lease,
            _ => Self::Request,
        }
    }
}

impl When {
    pub fn is_known(self) -> bool {
        self.earliest > Moment::default()
    }
}

impl fmt::Display for When {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [earliest, latest] =
            [self.earliest, self.latest].map(|time| time.timestamp().strftime("%F %T").to_string());
        match self.is_known() {
            false => f.pad("unknown"),
            true if earliest == latest => f.pad(&latest),
            true => f.pad(&format!("{earliest} to {latest}")),
        }
    }
}

//! What one revision, or one gap, has done to the selected keys.

use std::collections::BTreeMap;
use std::{fmt, io};

use backup::Moment;
use bytes::Bytes;
use proto::etcdserverpb::InternalRaftRequest;
use proto::mvccpb::KeyValue;

use crate::segment::{Edit, Entry, Version};
use crate::{Revisions, escaped};

/// Values are read on demand, because one revision can delete gigabytes.
pub struct Row<'a> {
    /// A single revision, unless the cause is [`Cause::Gap`].
    pub revisions: Revisions,
    pub when: When,
    pub user: Option<String>,
    pub cause: Cause,
    pub changes: Vec<Change>,
    edits: BTreeMap<&'a Bytes, &'a Edit>,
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct When {
    /// 1970 if there is no lower bound.
    pub earliest: Moment,
    /// The highest moment if there is no upper bound.
    pub latest: Moment,
}

impl<'a> Row<'a> {
    pub(crate) fn new(entry: &Entry, edits: Vec<&'a Edit>) -> Self {
        Self {
            revisions: entry.revisions,
            when: entry.when,
            user: entry.user.clone(),
            cause: entry.cause.clone(),
            changes: edits.iter().map(|edit| Change { key: edit.key.clone(), action: edit.action }).collect(),
            edits: edits.into_iter().map(|edit| (&edit.key, edit)).collect(),
        }
    }

    pub fn before(&self, change: &Change) -> io::Result<Option<KeyValue>> {
        self.edits.get(&change.key).and_then(|edit| edit.before.as_ref()).map(Version::read).transpose()
    }

    pub fn after(&self, change: &Change) -> io::Result<Option<KeyValue>> {
        self.edits.get(&change.key).and_then(|edit| edit.after.as_ref()).map(Version::read).transpose()
    }

    /// Returns whether it changes a key that had been changed before, even if no source has that change.
    pub(crate) fn replaces_overwrite(&self) -> bool {
        self.edits.values().flat_map(|edit| &edit.before).any(|before| before.edits.last().is_some())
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
            _ if self.revisions.wal_indexes().is_some() => format!("{changes} (unverified)"),
            Cause::Request => changes,
            Cause::DeletedPrefix(prefix) if prefix.is_empty() => format!("{changes} (range of all keys)"),
            Cause::DeletedPrefix(prefix) => format!("{changes} (range {})", escaped(prefix)),
            Cause::Lease => format!("{changes} (lease expired or revoked)"),
            Cause::Gap => format!(
                "{changes} between revisions {} and {} (gap)",
                self.revisions.first, self.revisions.last
            ),
        }
    }
}

/// Returns `1 key` or `2 keys`.
pub fn count_keys(count: usize) -> String {
    gotext::counted(count, "key")
}

impl Action {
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
    pub(crate) fn of(request: &InternalRaftRequest) -> Self {
        match &request.delete_range {
            Some(range) if range.key[..] == [0] && range.range_end[..] == [0] => {
                Self::DeletedPrefix(Bytes::new())
            }
            Some(range) if types::prefix_end(&range.key) == range.range_end => {
                Self::DeletedPrefix(range.key.clone())
            }
            _ if request.lease_revoke.is_some() => Self::Lease,
            _ => Self::Request,
        }
    }
}

impl When {
    pub(crate) const UNKNOWN: Self = Self { earliest: Moment(0), latest: Moment(u64::MAX) };

    pub(crate) fn at(time: Option<Moment>) -> Self {
        time.map_or(Self::UNKNOWN, |time| Self { earliest: time, latest: time })
    }

    pub fn is_known(self) -> bool {
        Self::UNKNOWN.earliest < self.earliest && self.latest < Self::UNKNOWN.latest
    }
}

impl fmt::Display for When {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.is_known() {
            return f.pad("unknown");
        }

        let [earliest, latest] =
            [self.earliest, self.latest].map(|time| time.timestamp().strftime("%F %T").to_string());
        if earliest == latest { f.pad(&latest) } else { f.pad(&format!("{earliest} to {latest}")) }
    }
}

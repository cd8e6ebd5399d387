//! Decides which responses wait until the member's own files hold their change.
//!
//! etcd commits its database before it answers some changes, so a deleted user, for example, cannot come back from a copy
//! of that file. Here only the client's response waits. Applying continues, so a stalled disk delays no other request and
//! no expiry of a lease.
//!
//! The response also waits until the WAL has a durable commit index that covers the change, because a damaged database is
//! rebuilt only up to that index. Lease revocations are too frequent for a database commit each, and wait only for the WAL.
//!
//! **Source**: etcd `server/storage/backend/batch_tx.go`, `server/storage/schema/auth.go`, `server/storage/mvcc/kvstore.go`.

use std::sync::atomic::Ordering::Acquire;

use apply::RequestKind as Kind;
use proto::etcdserverpb::InternalRaftRequest;
use proto::etcdserverpb::alarm_request::AlarmAction;
use wal::Wal;

use crate::RaftStatus;

/// A client's request that the member's files must hold once it is answered.
#[derive(Clone, Copy, Debug)]
pub enum DurableChange {
    /// A change of users or roles, a compaction or a disarmed alarm.
    InDatabase,
    Revocation {
        was_only_member: bool,
    },
}

/// What the response to a [`DurableChange`] waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    Nothing,
    /// A commit of everything that has been applied, and an fsync of the WAL with at least this commit index.
    DatabaseCommit(u64),
    /// An fsync of the WAL with at least this commit index.
    CommitIndex(u64),
}

impl DurableChange {
    /// Call this before `request` is proposed. Returns `None` if its response need not wait.
    pub fn of(request: &InternalRaftRequest, status: &RaftStatus) -> Option<Self> {
        let disarms =
            || request.alarm.as_ref().is_some_and(|alarm| alarm.action == AlarmAction::Deactivate as i32);

        match Kind::of(request) {
            Kind::LeaseRevoke => Some(Self::Revocation { was_only_member: status.only_member.load(Acquire) }),
            Kind::Alarm if !disarms() => None,
            kind if is_urgent_for_database(kind) => Some(Self::InDatabase),
            _ => None,
        }
    }

    /// Call this when the request is applied, even if it was rejected: a client that repeats a deletion takes "not found"
    /// as a success.
    pub fn wait(self, status: &RaftStatus) -> Wait {
        match self {
            Self::InDatabase => Wait::DatabaseCommit(status.applied.load(Acquire)),
            // The WAL of a cluster's only member is the quorum, so each of its entries is committed.
            Self::Revocation { was_only_member: true } if status.only_member.load(Acquire) => Wait::Nothing,
            Self::Revocation { .. } => Wait::CommitIndex(status.applied.load(Acquire)),
        }
    }
}

/// Returns whether etcd may commit its database right after a request of this kind.
pub fn is_urgent_for_database(kind: Kind) -> bool {
    matches!(
        kind,
        Kind::Alarm
            | Kind::Compaction
            | Kind::LeaseRevoke
            | Kind::AuthEnable
            | Kind::AuthDisable
            | Kind::AuthUserAdd
            | Kind::AuthUserDelete
            | Kind::AuthUserChangePassword
            | Kind::AuthUserGrantRole
            | Kind::AuthUserRevokeRole
            | Kind::AuthRoleAdd
            | Kind::AuthRoleGrantPermission
            | Kind::AuthRoleRevokePermission
            | Kind::AuthRoleDelete
    )
}

/// The responses that wait for [`Wait::CommitIndex`], each with its index.
#[derive(Debug)]
pub struct HeldResponses<T>(Vec<(u64, T)>);

impl<T> Default for HeldResponses<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> HeldResponses<T> {
    /// Adds a response. The caller must then wake the WAL's writer.
    pub fn hold(&mut self, index: u64, response: T) {
        self.0.push((index, response));
    }

    /// Takes the responses that may be sent. Call this after each fsync, and when the writer is woken.
    pub fn release(&mut self, wal: &Wal) -> Vec<T> {
        self.0
            .extract_if(.., |(index, _)| *index <= wal.durable_commit())
            .map(|(_, response)| response)
            .collect()
    }

    /// Returns whether an fsync would release a response. The writer then makes one as soon as its queue is empty.
    pub fn needs_sync(&self, wal: &Wal) -> bool {
        self.0.iter().any(|(index, _)| wal.durable_commit() < *index && *index <= wal.hard_state().commit)
    }
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::AlarmRequest;

    use super::*;

    #[test]
    fn only_the_changes_that_etcd_commits_at_once_wait() {
        let none = InternalRaftRequest::default;
        let alarm = |action: AlarmAction| {
            let alarm = AlarmRequest { action: action as i32, ..Default::default() };
            InternalRaftRequest { alarm: Some(alarm.into()), ..none() }
        };

        let database = Some(Wait::DatabaseCommit(0));
        for (request, wait) in [
            (InternalRaftRequest { auth_user_delete: Some(Default::default()), ..none() }, database),
            (
                InternalRaftRequest { lease_revoke: Some(Default::default()), ..none() },
                Some(Wait::CommitIndex(0)),
            ),
            (InternalRaftRequest { compaction: Some(Default::default()), ..none() }, database),
            (alarm(AlarmAction::Deactivate), database),
            (alarm(AlarmAction::Get), None),
            (InternalRaftRequest { put: Some(Default::default()), ..none() }, None),
            (InternalRaftRequest { lease_grant: Some(Default::default()), ..none() }, None),
            (InternalRaftRequest { authenticate: Some(Default::default()), ..none() }, None),
        ] {
            let status = RaftStatus::default();
            assert_eq!(
                DurableChange::of(&request, &status).map(|change| change.wait(&status)),
                wait,
                "{request:?}"
            );
        }
    }

    #[test]
    fn a_revocation_waits_unless_the_member_was_alone_throughout() {
        let request = InternalRaftRequest { lease_revoke: Some(Default::default()), ..Default::default() };
        let status = |is_alone: bool| RaftStatus {
            only_member: is_alone.into(),
            applied: 7.into(),
            ..Default::default()
        };

        let index = Wait::CommitIndex(7);
        for (before, after, wait) in
            [(true, true, Wait::Nothing), (true, false, index), (false, true, index), (false, false, index)]
        {
            let change = DurableChange::of(&request, &status(before)).unwrap();
            assert_eq!(change.wait(&status(after)), wait);
        }
    }
}

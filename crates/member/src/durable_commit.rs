//! Decides which responses wait until the WAL has a durable commit index that covers their entry.
//!
//! `--force-new-cluster` discards the entries after the stored commit index. etcd commits its database before it answers
//! some changes, so it never loses those: a deleted user, for example, cannot come back. Here only the client's response
//! waits. Applying continues, so a stalled disk delays no other request and no expiry of a lease.
//!
//! **Source**: etcd `server/storage/backend/batch_tx.go`, `server/storage/schema/auth.go`, `server/storage/mvcc/kvstore.go`.

use std::sync::atomic::Ordering::Acquire;

use apply::RequestKind as Kind;
use proto::etcdserverpb::InternalRaftRequest;
use proto::etcdserverpb::alarm_request::AlarmAction;
use wal::Wal;

use crate::RaftStatus;

/// A client's request that must survive `--force-new-cluster` once it is answered.
#[derive(Clone, Copy, Debug)]
pub struct DurableChange {
    was_only_member: bool,
}

impl DurableChange {
    /// Call this before `request` is proposed. Returns `None` if its response need not wait.
    pub fn of(request: &InternalRaftRequest, status: &RaftStatus) -> Option<Self> {
        is_committed_at_once_by_etcd(request)
            .then(|| Self { was_only_member: status.only_member.load(Acquire) })
    }

    /// Returns the commit index to wait for. Call this when the request is applied, even if it was rejected: a client that
    /// repeats a deletion takes "not found" as a success.
    pub fn awaited_index(self, status: &RaftStatus) -> Option<u64> {
        // The only member of a cluster keeps its whole WAL.
        let is_alone = self.was_only_member && status.only_member.load(Acquire);
        (!is_alone).then(|| status.applied.load(Acquire))
    }
}

fn is_committed_at_once_by_etcd(request: &InternalRaftRequest) -> bool {
    match Kind::of(request) {
        Kind::Alarm => {
            request.alarm.as_ref().is_some_and(|alarm| alarm.action == AlarmAction::Deactivate as i32)
        }
        kind => is_urgent_for_database(kind),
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

/// The responses that wait, each with its commit index.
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

        for (request, waits) in [
            (InternalRaftRequest { auth_user_delete: Some(Default::default()), ..none() }, true),
            (InternalRaftRequest { lease_revoke: Some(Default::default()), ..none() }, true),
            (InternalRaftRequest { compaction: Some(Default::default()), ..none() }, true),
            (alarm(AlarmAction::Deactivate), true),
            (alarm(AlarmAction::Get), false),
            (InternalRaftRequest { put: Some(Default::default()), ..none() }, false),
            (InternalRaftRequest { lease_grant: Some(Default::default()), ..none() }, false),
            (InternalRaftRequest { authenticate: Some(Default::default()), ..none() }, false),
        ] {
            assert_eq!(DurableChange::of(&request, &RaftStatus::default()).is_some(), waits, "{request:?}");
        }
    }

    #[test]
    fn a_response_waits_unless_the_member_was_alone_throughout() {
        let request = InternalRaftRequest { lease_revoke: Some(Default::default()), ..Default::default() };
        let status = |is_alone: bool| RaftStatus {
            only_member: is_alone.into(),
            applied: 7.into(),
            ..Default::default()
        };

        for (before, after, index) in
            [(true, true, None), (true, false, Some(7)), (false, true, Some(7)), (false, false, Some(7))]
        {
            let change = DurableChange::of(&request, &status(before)).unwrap();
            assert_eq!(change.awaited_index(&status(after)), index);
        }
    }
}

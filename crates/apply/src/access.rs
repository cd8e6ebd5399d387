//! Checks that a user is authorized for every part of a request, including transaction branches that are not taken.
//!
//! The applier runs these checks when it applies an entry, and the gRPC services run them before reads that bypass the
//! Raft log. Both use the same rules:
//!
//! - A put needs write permission for its key, and also read permission if it sets `prev_kv`. A put with a lease needs
//!   write permission for every key already attached to that lease. Otherwise, a user could keep other users' keys
//!   alive or let them expire.
//! - A transaction needs the permissions for the operations in both branches, including nested transactions, and read
//!   permission for the ranges that it compares.
//!
//! **Source**: etcd `server/etcdserver/apply/auth.go`.

use auth::{AuthError, AuthStore, Identity};
use lease::Lessor;
use pb::request_op::Request;
use proto::etcdserverpb as pb;
use types::LeaseId;

/// The state needed to authorize a request.
pub struct Access<'a, Name = String> {
    /// The users and roles.
    pub auth: &'a AuthStore,
    /// The leases and their attached keys.
    pub lessor: &'a Lessor,
    /// The user who makes the request.
    pub who: &'a Identity<Name>,
}

type Verdict = Result<(), AuthError>;

impl<Name: AsRef<[u8]>> Access<'_, Name> {
    /// Authorizes a range request.
    ///
    /// # Errors
    /// Fails if the user may not read the range.
    pub fn range(&self, range: &pb::RangeRequest) -> Verdict {
        self.auth.may_read(self.who, &range.key, &range.range_end)
    }

    /// Authorizes a put.
    ///
    /// # Errors
    /// Fails if the user lacks a required permission.
    pub fn put(&self, put: &pb::PutRequest) -> Verdict {
        self.auth.may_write(self.who, &put.key, b"")?;
        self.writes_keys_of(LeaseId(put.lease))?;
        if put.prev_kv {
            self.auth.may_read(self.who, &put.key, b"")?;
        }
        Ok(())
    }

    /// Authorizes a delete request.
    ///
    /// # Errors
    /// Fails if the user may not write the range, or may not read it although `prev_kv` is set.
    pub fn delete_range(&self, delete: &pb::DeleteRangeRequest) -> Verdict {
        self.auth.may_write(self.who, &delete.key, &delete.range_end)?;
        if delete.prev_kv {
            self.auth.may_read(self.who, &delete.key, &delete.range_end)?;
        }
        Ok(())
    }

    /// Authorizes a transaction.
    ///
    /// # Errors
    /// Fails if any compare or operation is not permitted.
    pub fn txn(&self, txn: &pb::TxnRequest) -> Verdict {
        for compare in &txn.compare {
            self.auth.may_read(self.who, &compare.key, &compare.range_end)?;
        }
        for op in txn.success.iter().chain(&txn.failure) {
            match &op.request {
                Some(Request::RequestRange(range)) => self.range(range)?,
                Some(Request::RequestPut(put)) => self.put(put)?,
                Some(Request::RequestDeleteRange(delete)) => self.delete_range(delete)?,
                Some(Request::RequestTxn(nested)) => self.txn(nested)?,
                None => {}
            }
        }
        Ok(())
    }

    /// Checks that the user may write every key attached to a lease. This is required to revoke or renew the lease, or
    /// to attach a key to it.
    ///
    /// # Errors
    /// Fails if the user may not write one of the keys.
    pub fn writes_keys_of(&self, lease: LeaseId) -> Verdict {
        self.keys_of(lease, |key, range_end| self.auth.may_write(self.who, key, range_end))
    }

    /// Checks that the user may read every key attached to a lease. This is required to list the lease or its keys.
    ///
    /// # Errors
    /// Fails if the user may not read one of the keys.
    pub fn reads_keys_of(&self, lease: LeaseId) -> Verdict {
        self.keys_of(lease, |key, range_end| self.auth.may_read(self.who, key, range_end))
    }

    fn keys_of(&self, lease: LeaseId, may: impl Fn(&[u8], &[u8]) -> Verdict) -> Verdict {
        if lease == LeaseId::default() || self.auth.may_administrate(Some(self.who)).is_ok() {
            return Ok(());
        }

        // One permission usually covers all keys. Checking each would make it quadratic to attach them.
        let mut keys = self.lessor.attached(lease);
        if let Some(first) = keys.next()
            && let Some(last) = keys.next_back()
            && may(first, &[last, b"\0"].concat()).is_ok()
        {
            return Ok(());
        }
        self.lessor.attached(lease).try_for_each(|key| may(key, b""))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use auth::{Permission, PermissionKind, Role, User};
    use bytes::Bytes;

    use super::*;

    /// Returns a store whose user `u` may read and write the keys `a`, `b` and `d`.
    fn store() -> AuthStore {
        let range = |key: &'static str, range_end: &'static str| Permission {
            kind: PermissionKind::ReadWrite,
            key: key.into(),
            range_end: range_end.into(),
        };
        let role = Role { name: "r".into(), permissions: vec![range("a", "c"), range("d", "")] };
        let user = User { name: "u".into(), roles: vec!["r".into()], ..User::default() };
        let settings = [
            (Bytes::from("authEnabled"), auth::encode_enabled(true)),
            (Bytes::from("authRevision"), auth::encode_revision(1)),
        ];
        AuthStore::load(settings, [("u".into(), user.encode())], [("r".into(), role.encode())]).unwrap()
    }

    #[test]
    fn a_lease_needs_the_permission_for_each_of_its_keys_and_for_no_other() {
        let auth = store();
        let who = Identity { username: "u", revision: 1 };

        for (keys, is_allowed) in [
            ("", true),
            ("ab", true),
            ("abd", true),
            ("c", false),
            ("bc", false),
            ("acd", false),
            ("de", false),
        ] {
            let mut lessor = Lessor::new(lease::Options::default());
            lessor.grant(LeaseId(7), 60, Duration::ZERO).unwrap();
            for key in keys.bytes() {
                lessor.attach(&[key], LeaseId(7)).unwrap();
            }

            let access = Access { auth: &auth, lessor: &lessor, who: &who };
            assert_eq!(access.writes_keys_of(LeaseId(7)).is_ok(), is_allowed, "{keys}");
            assert_eq!(access.reads_keys_of(LeaseId(7)).is_ok(), is_allowed, "{keys}");
        }
    }
}

//! Applies auth requests, and authorizes all requests while authentication is enabled.
//!
//! An auth change writes its records atomically with the entry's position. It is visible to all threads before the next
//! entry is applied.
//!
//! **Source**: etcd `server/etcdserver/apply/{auth,backend}.go`.

use auth::{AuthError, AuthStore, Bucket, Done, Identity, LegacyHash, ROOT, Record, name_text};
use backend::{BucketId, Change};
use bytes::Bytes;
use proto::{authpb, etcdserverpb as pb};
use types::{CompatVersion, LeaseId};

use crate::access::Access;
use crate::outcome::{Applied, Reply};
use crate::{Applier, Context};

/// Converts an auth record to a backend change.
pub fn to_change(record: Record) -> Change {
    let bucket = match record.bucket {
        Bucket::Auth => BucketId::Auth,
        Bucket::Users => BucketId::AuthUsers,
        Bucket::Roles => BucketId::AuthRoles,
    };
    Change { bucket, key: record.key, value: record.value }
}

pub(crate) fn identity(request: &pb::InternalRaftRequest) -> Identity<Bytes> {
    let header = request.header.as_ref();
    Identity {
        username: header.map(|header| header.username.clone()).unwrap_or_default(),
        revision: header.map(|header| header.auth_revision).unwrap_or_default(),
    }
}

impl Applier {
    /// Checks that the user in the request's header may make this request. Called only while authentication is enabled.
    pub(crate) fn check_access(&self, request: &pb::InternalRaftRequest) -> Result<(), AuthError> {
        let auth = self.shared.auth().store();
        let who = identity(request);
        if needs_root(request, self.options.compat) {
            return auth.may_administrate(Some(&who));
        }
        if let Some(get) = &request.auth_user_get {
            return or_own(auth.may_administrate(Some(&who)), || get.name == who.username);
        }
        if let Some(get) = &request.auth_role_get {
            return or_own(auth.may_administrate(Some(&who)), || auth.has_role(&who.username, &get.role));
        }
        let lessor = self.shared.lessor.lock();
        let access = Access { auth: &auth, lessor: &lessor, who: &who };
        if let Some(put) = &request.put {
            access.put(put)
        } else if let Some(txn) = &request.txn {
            access.txn(txn)
        } else if let Some(range) = &request.range {
            access.range(range)
        } else if let Some(delete) = &request.delete_range {
            access.delete_range(delete)
        } else if let Some(revoke) = &request.lease_revoke {
            access.writes_keys_of(LeaseId(revoke.id))
        } else {
            // The remaining requests need no check here. For compactions, lease grants and alarms, the member that
            // receives the request from the client checks the permissions.
            Ok(())
        }
    }

    /// Applies an auth request. Returns `None` if `request` is of another kind.
    pub(crate) fn auth_request(
        &self,
        request: pb::InternalRaftRequest,
        context: &Context,
    ) -> Option<Applied> {
        if let Some(login) = &request.authenticate {
            return Some(self.authenticate(login, context));
        }
        if let Some(reply) = self.auth_query(&request) {
            self.backend.append(context.write_set());
            return Some(match reply {
                Ok(reply) => Applied::reply(reply),
                Err(error) => Applied::refuse(error),
            });
        }
        self.auth_change(request, context)
    }

    fn authenticate(&self, login: &pb::InternalAuthenticateRequest, context: &Context) -> Applied {
        self.backend.append(context.write_set());
        let auth = self.shared.auth();
        if !auth.is_enabled() {
            return Applied::refuse(AuthError::NotEnabled);
        }
        // The member that proposed this entry has already verified the password.
        match auth.store().user(&login.name) {
            Some(user) if user.no_password != Some(true) => {}
            _ => return Applied::refuse(AuthError::AuthFailed),
        }

        // A name that is not UTF-8 gets no token here, because its requests would stop members of etcd 3.7.
        let index = context.position.index.saturating_sub(1);
        let token = match str::from_utf8(&login.name) {
            Ok(name) => auth.tokens.assign(name, &login.simple_token, index, context.now),
            Err(_) => String::new(),
        };
        Applied::reply(Reply::Authenticate(pb::AuthenticateResponse { header: self.header(), token }))
    }

    /// Answers a read-only auth request. Returns `None` if `request` is of another kind.
    fn auth_query(&self, request: &pb::InternalRaftRequest) -> Option<Result<Reply, AuthError>> {
        let header = self.header();
        let auth = self.shared.auth().store();
        if request.auth_status.is_some() {
            let (enabled, auth_revision) = (auth.is_enabled(), auth.revision());
            return Some(Ok(Reply::AuthStatus(pb::AuthStatusResponse { header, enabled, auth_revision })));
        }
        if request.auth_user_list.is_some() {
            let users = auth.users().map(|user| name_text(&user.name)).collect();
            return Some(Ok(Reply::AuthUsers(pb::AuthUserListResponse { header, users })));
        }
        if request.auth_role_list.is_some() {
            // etcd lists only the names that sort before the byte 0xff, as every name in UTF-8 does.
            let listed = auth.roles().filter(|role| !role.name.starts_with(&[0xff]));
            let roles = listed.map(|role| name_text(&role.name)).collect();
            return Some(Ok(Reply::AuthRoles(pb::AuthRoleListResponse { header, roles })));
        }
        if let Some(get) = &request.auth_user_get {
            let Some(user) = auth.user(&get.name) else { return Some(Err(AuthError::UserNotFound)) };
            let roles = user.roles.iter().map(name_text).collect();
            return Some(Ok(Reply::AuthUser(pb::AuthUserGetResponse { header, roles })));
        }
        if let Some(get) = &request.auth_role_get {
            let Some(role) = auth.role(&get.role) else { return Some(Err(AuthError::RoleNotFound)) };
            let perm = if role.name == ROOT && self.options.compat >= CompatVersion::V3_6 {
                vec![full_access()]
            } else {
                role.permissions.iter().map(auth::Permission::to_proto).collect()
            };
            return Some(Ok(Reply::AuthRole(pb::AuthRoleGetResponse { header, perm })));
        }
        None
    }

    fn auth_change(&self, request: pb::InternalRaftRequest, context: &Context) -> Option<Applied> {
        let shared = self.shared.auth();
        let mut auth = AuthStore::clone(&shared.store());
        let legacy = LegacyHash { cost: self.options.bcrypt_cost, index: context.position.index };
        let mut invalidated_user = None;
        let outcome = if request.auth_enable.is_some() {
            auth.enable()
        } else if request.auth_disable.is_some() {
            match auth.disable() {
                Some(done) => Ok(done),
                None => {
                    self.backend.append(context.write_set());
                    return Some(Applied::reply(Reply::AuthChange(self.header())));
                }
            }
        } else if let Some(add) = &request.auth_user_add {
            auth.user_add(add, legacy)
        } else if let Some(delete) = &request.auth_user_delete {
            invalidated_user = Some(&delete.name);
            auth.user_delete(&delete.name)
        } else if let Some(change) = &request.auth_user_change_password {
            invalidated_user = Some(&change.name);
            auth.user_change_password(change, legacy)
        } else if let Some(grant) = &request.auth_user_grant_role {
            auth.user_grant_role(&grant.user, &grant.role)
        } else if let Some(revoke) = &request.auth_user_revoke_role {
            auth.user_revoke_role(&revoke.name, &revoke.role)
        } else if let Some(add) = &request.auth_role_add {
            auth.role_add(&add.name)
        } else if let Some(delete) = &request.auth_role_delete {
            auth.role_delete(&delete.role)
        } else if let Some(grant) = request.auth_role_grant_permission {
            auth.role_grant_permission(*grant)
        } else if let Some(revoke) = &request.auth_role_revoke_permission {
            auth.role_revoke_permission(revoke)
        } else {
            return None;
        };
        let Done { records, note } = match outcome {
            Ok(done) => done,
            Err(error) => return Some(self.refuse(error.into(), context)),
        };
        let mut set = context.write_set();
        set.changes.extend(records.into_iter().map(to_change));
        self.backend.append(set);

        if let Some(add) = &request.auth_user_add {
            shared.note_added_user(&add.name, auth.revision());
        }
        if let Some(change) = &request.auth_user_change_password {
            shared.note_changed_password(&change.name, auth.revision());
        }
        shared.publish(auth);
        if let Some(delete) = &request.auth_user_delete {
            shared.note_deleted_user(&delete.name);
        }
        if let Some(user) = invalidated_user {
            shared.tokens.forget_user(user);
        }

        let reply = Applied::reply(Reply::AuthChange(self.header()));
        Some(Applied { note: Some(Box::new(note)), ..reply })
    }
}

fn or_own(verdict: Result<(), AuthError>, is_own: impl FnOnce() -> bool) -> Result<(), AuthError> {
    verdict.or_else(|error| if is_own() { Ok(()) } else { Err(error) })
}

/// Returns the permission reported for the root role: full access, regardless of its stored permissions.
fn full_access() -> authpb::Permission {
    authpb::Permission {
        perm_type: authpb::permission::Type::Readwrite.into(),
        key: Bytes::new(),
        range_end: Bytes::from_static(b"\0"),
    }
}

fn needs_root(request: &pb::InternalRaftRequest, compat: CompatVersion) -> bool {
    request.auth_enable.is_some()
        || request.auth_disable.is_some()
        || request.auth_user_add.is_some()
        || request.auth_user_delete.is_some()
        || request.auth_user_change_password.is_some()
        || request.auth_user_grant_role.is_some()
        || request.auth_user_revoke_role.is_some()
        || request.auth_user_list.is_some()
        || request.auth_role_add.is_some()
        || request.auth_role_delete.is_some()
        || request.auth_role_grant_permission.is_some()
        || request.auth_role_revoke_permission.is_some()
        || request.auth_role_list.is_some()
        || (request.auth_status.is_some() && compat < CompatVersion::V3_7)
}

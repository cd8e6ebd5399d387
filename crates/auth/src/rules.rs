//! The operations that change users and roles, or enable and disable authentication.
//!
//! - A rejected operation changes nothing, not even the auth revision.
//! - Each operation returns the records to write. They are byte-identical to etcd's, so all members of a mixed cluster
//!   store the same data.
//! - Every change increments the auth revision, except for enabling authentication.
//!
//! **Source**: etcd `server/auth/store.go`.

use std::sync::Arc;

use bytes::Bytes;
use proto::etcdserverpb as pb;
use sha2::{Digest, Sha256};

use crate::error::AuthError;
use crate::record::{Permission, Role, User, encode_enabled, encode_revision, name_text};
use crate::store::AuthStore;
use crate::{ENABLED_KEY, REVISION_KEY, ROOT, order, password};

/// The bucket that a record is stored in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bucket {
    /// The `auth` bucket, which holds the enabled flag and the auth revision.
    Auth,
    /// The `authUsers` bucket, keyed by user name.
    Users,
    /// The `authRoles` bucket, keyed by role name.
    Roles,
}

/// One write to an auth bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub bucket: Bucket,
    pub key: Bytes,
    /// The new value, or `None` to delete the key.
    pub value: Option<Bytes>,
}

/// A server log record that describes an auth change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    /// The message, which is the same as etcd's.
    pub message: &'static str,
    /// The structured fields, which are the same as etcd's.
    pub fields: Vec<(&'static str, Vec<String>)>,
}

/// The result of a successful auth operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Done {
    /// The records to write to the backend.
    pub records: Vec<Record>,
    /// The record to write to the server log.
    pub note: Note,
}

/// The parameters for hashing a plaintext password. Only Raft entries written by etcd before 3.5 contain plaintext
/// passwords.
///
/// In etcd before 3.5, each member generated its own random salt, so the members stored different hashes. retcd derives
/// the salt from the entry, so that all retcd members store the same hash.
#[derive(Clone, Copy, Debug)]
pub struct LegacyHash {
    /// The bcrypt cost.
    pub cost: u32,
    /// The Raft index of the request, from which the salt is derived.
    pub index: u64,
}

type Outcome = Result<Done, AuthError>;

/// The maximum length of a user or role name, which is the key size limit of the database. Upstream etcd does not check
/// this limit in advance, so a longer name crashes all etcd members when it is written, and again on every restart.
const MAX_NAME_BYTES: usize = 32_768;

/// Checks that a new name can be stored.
///
/// # Errors
/// Fails if the name is too long.
pub fn check_name_length(name: &[u8]) -> Result<(), AuthError> {
    if name.len() > MAX_NAME_BYTES { Err(AuthError::InvalidManagement) } else { Ok(()) }
}

impl AuthStore {
    /// Enables authentication.
    ///
    /// # Errors
    /// Fails if the root user does not exist or lacks the root role.
    pub fn enable(&mut self) -> Outcome {
        if self.enabled {
            let message = "authentication is already enabled; ignored auth enable request";
            return Ok(Done { records: Vec::new(), note: Note { message, fields: Vec::new() } });
        }
        let root = self.users.get(ROOT.as_bytes()).ok_or(AuthError::RootUserNotExist)?;
        if !root.is_root {
            return Err(AuthError::RootRoleNotExist);
        }
        self.enabled = true;
        Ok(Done { records: vec![enabled_record(true)], note: note("enabled authentication", []) })
    }

    /// Disables authentication. Returns `None` if it is already disabled.
    pub fn disable(&mut self) -> Option<Done> {
        if !self.enabled {
            return None;
        }
        self.enabled = false;
        Some(self.changed(vec![enabled_record(false)], note("disabled authentication", [])))
    }

    /// Adds a user.
    ///
    /// # Errors
    /// Fails if the name is empty, too long or already in use, or if the password hash cannot be decoded.
    pub fn user_add(&mut self, request: &pb::InternalUserAddRequest, legacy: LegacyHash) -> Outcome {
        if request.name.is_empty() {
            return Err(AuthError::UserEmpty);
        }
        check_name_length(&request.name)?;
        if self.users.contains_key(&request.name) {
            return Err(AuthError::UserAlreadyExists);
        }
        let no_password = request.options.as_ref().is_some_and(|options| options.no_password);
        let password_hash = match no_password {
            true => Bytes::new(),
            false => password_hash(&request.name, &request.password, &request.hashed_password, legacy)?,
        };
        let user = User {
            name: Bytes::copy_from_slice(&request.name),
            password_hash,
            roles: Vec::new(),
            no_password: Some(no_password),
        };
        let note = note("added a user", [("user-name", vec![name_text(&user.name)])]);
        Ok(self.user_changed(user, note))
    }

    /// Deletes a user.
    ///
    /// # Errors
    /// Fails if the user does not exist, or is root while authentication is enabled.
    pub fn user_delete(&mut self, name: impl AsRef<[u8]>) -> Outcome {
        let name = name.as_ref();
        if self.enabled && name == ROOT.as_bytes() {
            return Err(AuthError::InvalidManagement);
        }
        let account = self.users.remove(name).ok_or(AuthError::UserNotFound)?;
        let fields = [("user-name", vec![name_text(name)]), ("user-roles", texts(&account.user.roles))];
        Ok(self.changed(vec![record(Bucket::Users, name, None)], note("deleted a user", fields)))
    }

    /// Changes a user's password.
    ///
    /// # Errors
    /// Fails if the user does not exist or the password hash cannot be decoded.
    pub fn user_change_password(
        &mut self,
        request: &pb::InternalUserChangePasswordRequest,
        legacy: LegacyHash,
    ) -> Outcome {
        let mut user = self.user(&request.name).ok_or(AuthError::UserNotFound)?.clone();
        user.password_hash = match user.no_password {
            Some(true) => Bytes::new(),
            _ => password_hash(&request.name, &request.password, &request.hashed_password, legacy)?,
        };
        let fields = [("user-name", vec![name_text(&user.name)]), ("user-roles", texts(&user.roles))];
        Ok(self.user_changed(user, note("changed a password of a user", fields)))
    }

    /// Grants a role to a user. The root role can be granted even if it was never created.
    ///
    /// # Errors
    /// Fails if the user or the role does not exist.
    pub fn user_grant_role(&mut self, name: impl AsRef<[u8]>, role: impl AsRef<[u8]>) -> Outcome {
        let name = name.as_ref();
        let role = role.as_ref();
        let mut user = self.user(name).ok_or(AuthError::UserNotFound)?.clone();
        if role != ROOT.as_bytes() && !self.roles.contains_key(role) {
            return Err(AuthError::RoleNotFound);
        }
        let Err(position) = user.roles.binary_search_by(|held| held[..].cmp(role)) else {
            let fields = [
                ("user-name", vec![name_text(&user.name)]),
                ("user-roles", texts(&user.roles)),
                ("duplicate-role-name", vec![name_text(role)]),
            ];
            let note = note("ignored grant role request to a user", fields);
            return Ok(Done { records: Vec::new(), note });
        };
        user.roles.insert(position, Bytes::copy_from_slice(role));
        let fields = [
            ("user-name", vec![name_text(&user.name)]),
            ("user-roles", texts(&user.roles)),
            ("added-role-name", vec![name_text(role)]),
        ];
        Ok(self.user_changed(user, note("granted a role to a user", fields)))
    }

    /// Revokes a role from a user.
    ///
    /// # Errors
    /// Fails if the user does not exist or does not have the role. Also fails for the root user's root role while
    /// authentication is enabled.
    pub fn user_revoke_role(&mut self, name: impl AsRef<[u8]>, role: impl AsRef<[u8]>) -> Outcome {
        let name = name.as_ref();
        let role = role.as_ref();
        if self.enabled && name == ROOT.as_bytes() && role == ROOT.as_bytes() {
            return Err(AuthError::InvalidManagement);
        }
        let mut user = self.user(name).ok_or(AuthError::UserNotFound)?.clone();
        let old_roles = user.roles.clone();
        user.roles.retain(|held| held != role);
        if user.roles.len() == old_roles.len() {
            return Err(AuthError::RoleNotGranted);
        }
        let fields = [
            ("user-name", vec![name_text(&user.name)]),
            ("old-user-roles", texts(&old_roles)),
            ("new-user-roles", texts(&user.roles)),
            ("revoked-role-name", vec![name_text(role)]),
        ];
        Ok(self.user_changed(user, note("revoked a role from a user", fields)))
    }

    /// Adds a role.
    ///
    /// # Errors
    /// Fails if the name is empty, too long or already in use.
    pub fn role_add(&mut self, name: impl AsRef<[u8]>) -> Outcome {
        let name = name.as_ref();
        if name.is_empty() {
            return Err(AuthError::RoleEmpty);
        }
        check_name_length(name)?;
        if self.roles.contains_key(name) {
            return Err(AuthError::RoleAlreadyExists);
        }
        let role = Role { name: Bytes::copy_from_slice(name), permissions: Vec::new() };
        let fields = [("role-name", vec![name_text(name)])];
        Ok(self.role_changed(role, note("created a role", fields)))
    }

    /// Deletes a role and revokes it from all users.
    ///
    /// # Errors
    /// Fails if the role does not exist, or is root while authentication is enabled.
    pub fn role_delete(&mut self, name: impl AsRef<[u8]>) -> Outcome {
        let name = name.as_ref();
        if self.enabled && name == ROOT.as_bytes() {
            return Err(AuthError::InvalidManagement);
        }
        self.roles.remove(name).ok_or(AuthError::RoleNotFound)?;
        let mut records = vec![record(Bucket::Roles, name, None)];
        for mut user in self.holders(name) {
            user.roles.retain(|held| held != name);
            records.push(record(Bucket::Users, &user.name, Some(user.encode())));
            self.set_user(user);
        }
        Ok(self.changed(records, note("deleted a role", [("role-name", vec![name_text(name)])])))
    }

    /// Grants a permission to a role, or changes the type of its existing permission for the same range.
    ///
    /// # Errors
    /// Fails if the request has no permission, the range is invalid, or the role does not exist.
    pub fn role_grant_permission(&mut self, request: pb::InternalRoleGrantPermissionRequest) -> Outcome {
        let granted = Permission::from_proto(request.perm.ok_or(AuthError::PermissionNotGiven)?);
        if !is_range(&granted.key, &granted.range_end) {
            return Err(AuthError::InvalidManagement);
        }
        let mut role = self.role(&request.name).ok_or(AuthError::RoleNotFound)?.clone();
        let fields = [
            ("user-name", vec![name_text(&request.name)]),
            ("permission-name", vec![granted.kind_name()]),
            ("key", vec![String::from_utf8_lossy(&granted.key).into_owned()]),
            ("range-end", vec![String::from_utf8_lossy(&granted.range_end).into_owned()]),
        ];
        // As in etcd, look only at the first permission with this key. If its range end differs, the grant is added as
        // a new permission, even if a later permission already has the same range.
        let first = role.permissions.partition_point(|held| held.key < granted.key);
        match role.permissions.get_mut(first) {
            Some(held) if held.key == granted.key && held.range_end == granted.range_end => {
                held.kind = granted.kind;
            }
            _ => {
                role.permissions.push(granted);
                order::sort(&mut role.permissions, |left, right| left.key < right.key);
            }
        }
        Ok(self.role_changed(role, note("granted/updated a permission to a user", fields)))
    }

    /// Revokes a role's permission for exactly this range.
    ///
    /// # Errors
    /// Fails if the role does not exist or has no such permission.
    pub fn role_revoke_permission(&mut self, request: &pb::InternalRoleRevokePermissionRequest) -> Outcome {
        let mut role = self.role(&request.role).ok_or(AuthError::RoleNotFound)?.clone();
        let before = role.permissions.len();
        role.permissions.retain(|held| held.key != request.key || held.range_end != request.range_end);
        if role.permissions.len() == before {
            return Err(AuthError::PermissionNotGranted);
        }
        let fields = [
            ("role-name", vec![name_text(&request.role)]),
            ("key", vec![String::from_utf8_lossy(&request.key).into_owned()]),
            ("range-end", vec![String::from_utf8_lossy(&request.range_end).into_owned()]),
        ];
        Ok(self.role_changed(role, note("revoked a permission on range", fields)))
    }

    /// Sets the auth revision of a new store to 1, as etcd does on its first start, and returns the record to write.
    /// Returns `None` for an existing store. Call this before any other operation.
    pub fn begin(&mut self) -> Option<Record> {
        if self.revision != 0 {
            return None;
        }
        self.revision = 1;
        Some(self.revision_record())
    }

    fn user_changed(&mut self, user: User, note: Note) -> Done {
        let written = record(Bucket::Users, &user.name, Some(user.encode()));
        self.set_user(user);
        self.changed(vec![written], note)
    }

    fn role_changed(&mut self, role: Role, note: Note) -> Done {
        let name = role.name.clone();
        let written = record(Bucket::Roles, &name, Some(role.encode()));
        self.roles.insert(name.clone(), Arc::new(role));
        for user in self.holders(&name) {
            self.set_user(user);
        }
        self.changed(vec![written], note)
    }

    fn changed(&mut self, mut records: Vec<Record>, note: Note) -> Done {
        self.revision += 1;
        records.push(self.revision_record());
        Done { records, note }
    }

    fn revision_record(&self) -> Record {
        Record {
            bucket: Bucket::Auth,
            key: Bytes::from_static(REVISION_KEY),
            value: Some(encode_revision(self.revision)),
        }
    }

    fn holders(&self, role: &[u8]) -> Vec<User> {
        self.users().filter(|user| user.roles.iter().any(|held| held == role)).cloned().collect()
    }
}

fn enabled_record(enabled: bool) -> Record {
    let key = Bytes::from_static(ENABLED_KEY);
    Record { bucket: Bucket::Auth, key, value: Some(encode_enabled(enabled)) }
}

fn record(bucket: Bucket, name: &[u8], value: Option<Bytes>) -> Record {
    Record { bucket, key: Bytes::copy_from_slice(name), value }
}

fn texts(names: &[Bytes]) -> Vec<String> {
    names.iter().map(name_text).collect()
}

fn note<const N: usize>(message: &'static str, fields: [(&'static str, Vec<String>); N]) -> Note {
    Note { message, fields: fields.into() }
}

fn password_hash(name: &[u8], clear: &[u8], hashed: &str, legacy: LegacyHash) -> Result<Bytes, AuthError> {
    if clear.is_empty() || !hashed.is_empty() {
        return password::from_wire(hashed).ok_or(AuthError::NoPasswordUser);
    }
    let mut digest = Sha256::new();
    digest.update(legacy.index.to_be_bytes());
    digest.update(name);
    let digest = digest.finalize();
    let salt = std::array::from_fn(|at| digest[at]);
    let hash = password::hash(clear, legacy.cost, salt).map_err(|_| AuthError::NoPasswordUser)?;
    Ok(hash.into())
}

fn is_range(key: &[u8], range_end: &[u8]) -> bool {
    !key.is_empty() && (range_end.is_empty() || range_end == [0] || key < range_end)
}

//! The calls of the Auth service: users, roles and permissions.

use bytes::Bytes;
use proto::authpb::permission::Type;
use proto::{authpb, etcdserverpb as pb};

use crate::client::Client;
use crate::error::Error;
use crate::keys::{Keys, key_selectors};

/// Access to a key or a range, such as `Permission::read("/config/").with_prefix()`.
#[derive(Clone, Debug)]
#[must_use]
#[non_exhaustive]
pub struct Permission {
    access: Type,
    key: Bytes,
    keys: Keys,
}

impl Permission {
    /// Allows reading and watching `key`.
    pub fn read(key: impl Into<Bytes>) -> Self {
        Self { access: Type::Read, key: key.into(), keys: Keys::One }
    }

    /// Allows writing and deleting `key`.
    pub fn write(key: impl Into<Bytes>) -> Self {
        Self { access: Type::Write, key: key.into(), keys: Keys::One }
    }

    /// Allows all access to `key`.
    pub fn read_write(key: impl Into<Bytes>) -> Self {
        Self { access: Type::Readwrite, key: key.into(), keys: Keys::One }
    }

    key_selectors!();
}

impl From<Permission> for authpb::Permission {
    fn from(permission: Permission) -> Self {
        let (key, range_end) = permission.keys.range(permission.key);
        Self { perm_type: permission.access.into(), key, range_end }
    }
}

impl Client {
    /// Enables authentication. The user `root` must exist and have the role `root`.
    pub async fn auth_enable(&self) -> Result<pb::AuthEnableResponse, Error> {
        self.call(pb::AuthEnableRequest {}).await
    }

    /// Disables authentication.
    pub async fn auth_disable(&self) -> Result<pb::AuthDisableResponse, Error> {
        self.call(pb::AuthDisableRequest {}).await
    }

    /// Returns whether authentication is enabled.
    pub async fn auth_status(&self) -> Result<pb::AuthStatusResponse, Error> {
        self.call(pb::AuthStatusRequest {}).await
    }

    /// Adds a user who logs in with a password.
    pub async fn user_add(
        &self,
        name: impl Into<String>,
        password: impl Into<String>,
    ) -> Result<pb::AuthUserAddResponse, Error> {
        self.call(pb::AuthUserAddRequest {
            name: name.into(),
            password: password.into(),
            ..Default::default()
        })
        .await
    }

    /// Adds a user who can be identified only by a client certificate.
    pub async fn user_add_without_password(
        &self,
        name: impl Into<String>,
    ) -> Result<pb::AuthUserAddResponse, Error> {
        let options = Some(authpb::UserAddOptions { no_password: true });
        self.call(pb::AuthUserAddRequest { name: name.into(), options, ..Default::default() }).await
    }

    /// Returns a user's roles.
    pub async fn user_get(&self, name: impl Into<String>) -> Result<pb::AuthUserGetResponse, Error> {
        self.call(pb::AuthUserGetRequest { name: name.into() }).await
    }

    /// Returns the names of all users.
    pub async fn user_list(&self) -> Result<pb::AuthUserListResponse, Error> {
        self.call(pb::AuthUserListRequest {}).await
    }

    /// Deletes a user.
    pub async fn user_delete(&self, name: impl Into<String>) -> Result<pb::AuthUserDeleteResponse, Error> {
        self.call(pb::AuthUserDeleteRequest { name: name.into() }).await
    }

    /// Changes a user's password.
    pub async fn user_change_password(
        &self,
        name: impl Into<String>,
        password: impl Into<String>,
    ) -> Result<pb::AuthUserChangePasswordResponse, Error> {
        self.call(pb::AuthUserChangePasswordRequest {
            name: name.into(),
            password: password.into(),
            ..Default::default()
        })
        .await
    }

    /// Grants a role to a user.
    pub async fn user_grant_role(
        &self,
        user: impl Into<String>,
        role: impl Into<String>,
    ) -> Result<pb::AuthUserGrantRoleResponse, Error> {
        self.call(pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() }).await
    }

    /// Revokes a role from a user.
    pub async fn user_revoke_role(
        &self,
        user: impl Into<String>,
        role: impl Into<String>,
    ) -> Result<pb::AuthUserRevokeRoleResponse, Error> {
        self.call(pb::AuthUserRevokeRoleRequest { name: user.into(), role: role.into() }).await
    }

    /// Adds a role without permissions.
    pub async fn role_add(&self, name: impl Into<String>) -> Result<pb::AuthRoleAddResponse, Error> {
        self.call(pb::AuthRoleAddRequest { name: name.into() }).await
    }

    /// Returns a role's permissions.
    pub async fn role_get(&self, name: impl Into<String>) -> Result<pb::AuthRoleGetResponse, Error> {
        self.call(pb::AuthRoleGetRequest { role: name.into() }).await
    }

    /// Returns the names of all roles.
    pub async fn role_list(&self) -> Result<pb::AuthRoleListResponse, Error> {
        self.call(pb::AuthRoleListRequest {}).await
    }

    /// Deletes a role, and revokes it from all users.
    pub async fn role_delete(&self, name: impl Into<String>) -> Result<pb::AuthRoleDeleteResponse, Error> {
        self.call(pb::AuthRoleDeleteRequest { role: name.into() }).await
    }

    /// Grants a permission to a role.
    pub async fn role_grant_permission(
        &self,
        role: impl Into<String>,
        permission: Permission,
    ) -> Result<pb::AuthRoleGrantPermissionResponse, Error> {
        let perm = Some(permission.into());
        self.call(pb::AuthRoleGrantPermissionRequest { name: role.into(), perm }).await
    }

    /// Revokes the role's permission for exactly the keys of `permission`, whichever access it allows.
    pub async fn role_revoke_permission(
        &self,
        role: impl Into<String>,
        permission: Permission,
    ) -> Result<pb::AuthRoleRevokePermissionResponse, Error> {
        let authpb::Permission { key, range_end, .. } = permission.into();
        self.call(pb::AuthRoleRevokePermissionRequest { role: role.into(), key, range_end }).await
    }
}

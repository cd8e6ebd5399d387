//! Conversions from the auth requests of clients to the form that they have in a Raft entry.

use crate::etcdserverpb as pb;

macro_rules! conversions {
    ($($request:ident => $entry:ident { $($field:ident),* })*) => {$(
        impl From<pb::$request> for Box<pb::$entry> {
            fn from(request: pb::$request) -> Self {
                let pb::$request { $($field),* } = request;
                Self::new(pb::$entry { $($field: $field.into()),* })
            }
        }
    )*};
}

conversions! {
    AuthUserAddRequest => InternalUserAddRequest { name, password, options, hashed_password }
    AuthUserDeleteRequest => InternalUserDeleteRequest { name }
    AuthUserGetRequest => InternalUserGetRequest { name }
    AuthUserChangePasswordRequest => InternalUserChangePasswordRequest { name, password, hashed_password }
    AuthUserGrantRoleRequest => InternalUserGrantRoleRequest { user, role }
    AuthUserRevokeRoleRequest => InternalUserRevokeRoleRequest { name, role }
    AuthRoleAddRequest => InternalRoleAddRequest { name }
    AuthRoleDeleteRequest => InternalRoleDeleteRequest { role }
    AuthRoleGetRequest => InternalRoleGetRequest { role }
    AuthRoleGrantPermissionRequest => InternalRoleGrantPermissionRequest { name, perm }
    AuthRoleRevokePermissionRequest => InternalRoleRevokePermissionRequest { role, key, range_end }
}

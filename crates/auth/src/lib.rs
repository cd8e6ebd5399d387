//! Authentication and role-based access control: users, roles, permissions and tokens.
//!
//! - `record` and `store`: the stored records and their in-memory form.
//! - `rules`: the operations that change users and roles, or enable and disable authentication.
//! - `order`: the sort order of permissions with equal keys.
//! - `check` and `ranges`: permission checks.
//! - `tokens`: issuing and verifying tokens.
//! - `password`: password hashing.
//! - `recovery`: the temporary password that is used to replace a lost root password.
//!
//! This crate reads no clock and writes nothing to disk. Times and random values are passed in as arguments (only JWT
//! signing draws its own randomness), and each change returns the records to write.
//!
//! ```text
//! auth       authEnabled    0x01 or 0x00; absent until authentication is first enabled
//! auth       authRevision   u64be; 1 for a store that never changed
//! authUsers  <name>         authpb.User { name, password (bcrypt hash), roles, options }
//! authRoles  <name>         authpb.Role { name, keyPermission sorted by key }
//! ```
//!
//! A user's `options` are written even when empty, as in etcd, because these bytes are part of the hash of the whole
//! backend.
//!
//! **Source**: etcd `server/storage/schema/{auth,auth_users,auth_roles}.go`, `server/auth/{store,range_perm_cache}.go`.

#![forbid(unsafe_code)]

mod check;
mod error;
mod grant;
mod order;
pub mod password;
mod ranges;
mod record;
pub mod recovery;
mod rules;
mod store;
pub mod tokens;

pub use check::Identity;
pub use error::AuthError;
pub use grant::exceeds_grant;
pub use ranges::RangeSet;
pub use record::{
    AuthKeyError, Permission, PermissionKind, Role, User, decode_user_message, encode_enabled,
    encode_revision, name_text,
};
pub use rules::{Bucket, Done, LegacyHash, Note, Record, check_name_length};
pub use store::{AuthStore, LoadError};
pub use tokens::Tokens;

/// The key in the `auth` bucket that records whether authentication is enabled.
pub(crate) const ENABLED_KEY: &[u8] = b"authEnabled";
/// The key of the auth revision in the `auth` bucket.
pub(crate) const REVISION_KEY: &[u8] = b"authRevision";
/// The name of the root user and of the root role, which has all permissions.
pub const ROOT: &str = "root";

//! The in-memory auth state, loaded from the auth buckets.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use prost::DecodeError;

use crate::ranges::RangeSet;
use crate::record::{AuthKeyError, Role, User, decode_enabled, decode_revision};
use crate::{ENABLED_KEY, REVISION_KEY, ROOT};

/// The users, the roles, the enabled flag and the auth revision. The methods that change them are in [`crate::rules`].
///
/// Clones share their users and roles. Readers can therefore keep a consistent, immutable version while the next one is
/// built.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthStore {
    pub(crate) enabled: bool,
    pub(crate) revision: u64,
    pub(crate) users: BTreeMap<Bytes, Arc<Account>>,
    pub(crate) roles: BTreeMap<Bytes, Arc<Role>>,
}

/// A user and the combined permissions of the user's roles. The permissions are recomputed whenever one of those roles
/// changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Account {
    pub(crate) user: User,
    pub(crate) is_root: bool,
    pub(crate) reads: RangeSet,
    pub(crate) writes: RangeSet,
}

/// The stored auth data cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// A value in the `auth` bucket is invalid.
    #[error("bucket auth: {0}")]
    Auth(#[from] AuthKeyError),
    /// A record in the `authUsers` or `authRoles` bucket is invalid.
    #[error("bucket {bucket}: record {key:?} cannot be read")]
    Record {
        /// The name of the bucket.
        bucket: &'static str,
        /// The key of the record, as text.
        key: String,
        /// The decoding error.
        #[source]
        source: DecodeError,
    },
}

impl AuthStore {
    /// Loads the store from all key-value pairs of the `auth`, `authUsers` and `authRoles` buckets.
    pub fn load(
        auth: impl IntoIterator<Item = (Bytes, Bytes)>,
        users: impl IntoIterator<Item = (Bytes, Bytes)>,
        roles: impl IntoIterator<Item = (Bytes, Bytes)>,
    ) -> Result<Self, LoadError> {
        let auth: BTreeMap<Bytes, Bytes> = auth.into_iter().collect();
        let value = |key: &[u8]| auth.get(key).map(|value| &value[..]);
        let users = load_records("authUsers", users, User::decode)?;
        let roles = load_records("authRoles", roles, Role::decode)?;
        let mut store = Self {
            enabled: decode_enabled(value(ENABLED_KEY)),
            revision: decode_revision(value(REVISION_KEY))?,
            users: BTreeMap::new(),
            roles: roles.into_iter().map(|role| (role.name.clone(), Arc::new(role))).collect(),
        };
        for user in users {
            store.set_user(user);
        }
        Ok(store)
    }

    /// Inserts or replaces a user, and computes their permissions from the current roles.
    pub(crate) fn set_user(&mut self, user: User) {
        let roles: Vec<&Arc<Role>> = user.roles.iter().filter_map(|name| self.roles.get(name)).collect();
        let permissions = || roles.iter().flat_map(|role| &role.permissions);
        let account = Account {
            is_root: user.roles.iter().any(|role| role == ROOT),
            reads: RangeSet::of(permissions().filter(|permission| permission.reads())),
            writes: RangeSet::of(permissions().filter(|permission| permission.writes())),
            user,
        };
        self.users.insert(account.user.name.clone(), Arc::new(account));
    }

    /// Returns whether authentication is enabled.
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Returns the auth revision, which increases with each change to users, roles or permissions.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns all users, sorted by name.
    pub fn users(&self) -> impl ExactSizeIterator<Item = &User> {
        self.users.values().map(|account| &account.user)
    }

    /// Returns the user with this name.
    pub fn user(&self, name: impl AsRef<[u8]>) -> Option<&User> {
        self.users.get(name.as_ref()).map(|account| &account.user)
    }

    /// Returns all roles, sorted by name.
    pub fn roles(&self) -> impl ExactSizeIterator<Item = &Role> {
        self.roles.values().map(Arc::as_ref)
    }

    /// Returns the role with this name.
    pub fn role(&self, name: impl AsRef<[u8]>) -> Option<&Role> {
        self.roles.get(name.as_ref()).map(Arc::as_ref)
    }
}

fn load_records<T>(
    bucket: &'static str,
    records: impl IntoIterator<Item = (Bytes, Bytes)>,
    decode: impl Fn(Bytes) -> Result<T, DecodeError>,
) -> Result<Vec<T>, LoadError> {
    let load = |(key, value): (Bytes, Bytes)| {
        decode(value).map_err(|source| {
            let key = String::from_utf8_lossy(&key).into_owned();
            LoadError::Record { bucket, key, source }
        })
    };
    records.into_iter().map(load).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{encode_enabled, encode_revision};

    fn pair(key: &[u8], value: Bytes) -> (Bytes, Bytes) {
        (Bytes::copy_from_slice(key), value)
    }

    #[test]
    fn buckets_are_loaded() {
        let user =
            User { name: "u".into(), roles: vec!["r".into()], no_password: Some(true), ..User::default() };
        let role = Role { name: "r".into(), ..Role::default() };
        let loaded = AuthStore::load(
            [
                pair(ENABLED_KEY, encode_enabled(true)),
                pair(REVISION_KEY, encode_revision(6)),
                pair(b"x", Bytes::new()),
            ],
            [pair(b"u", user.encode())],
            [pair(b"r", role.encode())],
        )
        .unwrap();
        assert!(loaded.is_enabled());
        assert_eq!(loaded.revision(), 6);
        assert_eq!((loaded.user("u"), loaded.role("r")), (Some(&user), Some(&role)));
        assert_eq!((loaded.users().len(), loaded.roles().len()), (1, 1));
        assert_eq!(AuthStore::load([], [], []).unwrap(), AuthStore::default());
    }

    #[test]
    fn errors_name_the_invalid_record() {
        let error = AuthStore::load([], [pair(b"u", "\n".into())], []).unwrap_err();
        assert_eq!(error.to_string(), "bucket authUsers: record \"u\" cannot be read");
        let error = AuthStore::load([pair(REVISION_KEY, "x".into())], [], []).unwrap_err();
        assert_eq!(error.to_string(), "bucket auth: authRevision is 1 bytes long, not 8");
    }
}

//! Permission checks.
//!
//! - While authentication is disabled, every request is allowed.
//! - A user with the root role may do everything. To access keys, even that user must have authenticated at the current
//!   auth revision. Administrative requests do not check the auth revision.
//!
//! **Source**: etcd `server/auth/store.go`: `isOpPermitted`, `IsAdminPermitted`.

use crate::ROOT;
use crate::error::AuthError;
use crate::store::{Account, AuthStore};

/// The user who makes a request. A revision of 0 means that the request has no credentials.
///
/// The name of a client is text. In a Raft entry it is bytes, because etcd 3.5 and 3.6 accept names that are not UTF-8.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity<Name = String> {
    pub username: Name,
    /// The auth revision at which the user was authenticated.
    pub revision: u64,
}

impl AuthStore {
    /// Checks that the user may read a range, or a single key if `range_end` is empty.
    ///
    /// # Errors
    /// Fails if the request has no user, its auth revision is out of date, or the user lacks the permission.
    pub fn may_read(
        &self,
        who: &Identity<impl AsRef<[u8]>>,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<(), AuthError> {
        self.may(who, |account| account.reads.covers(key, range_end))
    }

    /// Like [`AuthStore::may_read`], for a user who was authenticated at any earlier auth revision.
    pub fn user_may_read(&self, username: &str, key: &[u8], range_end: &[u8]) -> bool {
        let allows = |account: &Account| account.is_root || account.reads.covers(key, range_end);
        !self.enabled || self.users.get(username.as_bytes()).is_some_and(|account| allows(account))
    }

    /// Checks that the user may write a range, or a single key if `range_end` is empty.
    ///
    /// # Errors
    /// Fails in the same cases as [`AuthStore::may_read`].
    pub fn may_write(
        &self,
        who: &Identity<impl AsRef<[u8]>>,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<(), AuthError> {
        self.may(who, |account| account.writes.covers(key, range_end))
    }

    fn may(
        &self,
        who: &Identity<impl AsRef<[u8]>>,
        allows: impl FnOnce(&Account) -> bool,
    ) -> Result<(), AuthError> {
        if !self.enabled {
            return Ok(());
        }
        if who.revision == 0 {
            return Err(AuthError::UserEmpty);
        }
        if who.revision < self.revision {
            return Err(AuthError::OldRevision);
        }
        match self.users.get(who.username.as_ref()) {
            Some(account) if account.is_root || allows(account) => Ok(()),
            _ => Err(AuthError::PermissionDenied),
        }
    }

    /// Checks that the user may make administrative requests.
    ///
    /// # Errors
    /// Fails if the request has no user, or if the user does not exist or lacks the root role.
    pub fn may_administrate(&self, who: Option<&Identity<impl AsRef<[u8]>>>) -> Result<(), AuthError> {
        if !self.enabled {
            return Ok(());
        }
        let who = who.filter(|who| !who.username.as_ref().is_empty()).ok_or(AuthError::UserEmpty)?;
        let account = self.users.get(who.username.as_ref()).ok_or(AuthError::UserNotFound)?;
        if account.is_root { Ok(()) } else { Err(AuthError::PermissionDenied) }
    }

    /// Returns the identity under which to run an administrative request that has no user of its own. This is the user
    /// named `root`, provided that it has the root role. Otherwise it is the first user who has the root role.
    pub fn administrator(&self) -> Option<Identity> {
        let is_root = |name: &&str| self.users.get(name.as_bytes()).is_some_and(|account| account.is_root);
        let other = || self.users.keys().filter_map(|name| str::from_utf8(name).ok()).find(is_root);
        let username = Some(ROOT).filter(is_root).or_else(other)?;
        Some(Identity { username: username.to_owned(), revision: self.revision })
    }

    /// Returns whether the user's record lists this role.
    pub fn has_role(&self, username: impl AsRef<[u8]>, role: impl AsRef<[u8]>) -> bool {
        self.user(username).is_some_and(|user| user.roles.iter().any(|held| held == role.as_ref()))
    }
}

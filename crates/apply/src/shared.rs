//! The state that the applier updates and other threads read.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};

use auth::{AuthStore, Identity, Tokens};
use bytes::Bytes;
use lease::Lessor;
use membership::Cluster;
use parking_lot::{Mutex, RwLock};

use crate::Quota;
use crate::alarms::Alarms;
use crate::prefix_quotas::PrefixQuotas;

/// The replicated state other than keys: membership, alarms, auth data and leases.
///
/// Only the applier writes `cluster`, `alarms` and `auth`, and readers get an immutable snapshot of each. `lessor` is
/// also written by keep-alive requests, which renew leases in the leader's memory.
pub struct Shared {
    cluster: RwLock<Arc<Cluster>>,
    alarms: RwLock<Arc<Alarms>>,
    auth: Auth,
    /// The leases. Hold this lock only briefly, and never across I/O or an await.
    pub lessor: Mutex<Lessor>,
    /// The quota, encoded in the same way as `--quota-backend-bytes`.
    quota: AtomicI64,
    /// The cost in bytes of the largest request that was rejected for exceeding the quota.
    refused_bytes: AtomicU64,
    has_manual_alarm: AtomicBool,
    prefix_quotas: Arc<PrefixQuotas>,
}

impl Shared {
    /// Creates the shared state at startup.
    pub fn new(cluster: Cluster, alarms: Alarms, lessor: Lessor) -> Self {
        Self {
            cluster: RwLock::new(Arc::new(cluster)),
            alarms: RwLock::new(Arc::new(alarms)),
            auth: Auth::default(),
            lessor: Mutex::new(lessor),
            quota: AtomicI64::new(0),
            refused_bytes: AtomicU64::new(0),
            has_manual_alarm: AtomicBool::new(false),
            prefix_quotas: Arc::default(),
        }
    }

    /// Sets the users and roles, and this member's token provider. If this is never called, authentication is disabled
    /// and there are no users.
    pub fn with_auth(mut self, store: AuthStore, tokens: Tokens) -> Self {
        self.auth = Auth { tokens, loaded_at: store.revision(), ..Auth::default() };
        self.auth.publish(store);
        self
    }

    /// Returns the users, roles and tokens.
    pub fn auth(&self) -> &Auth {
        &self.auth
    }

    /// Returns the current membership.
    pub fn cluster(&self) -> Arc<Cluster> {
        self.cluster.read().clone()
    }

    /// Returns the active alarms.
    pub fn alarms(&self) -> Arc<Alarms> {
        self.alarms.read().clone()
    }

    /// Returns the space quota of this member.
    pub fn quota(&self) -> Quota {
        Quota::from_flag(self.quota.load(Relaxed))
    }

    /// Sets the space quota of this member. Different quotas cannot make members diverge, because a committed entry is
    /// applied even if it exceeds the quota.
    pub fn set_quota(&self, quota: Quota) {
        self.quota.store(quota.reported_bytes(), Relaxed);
    }

    /// Returns whether a request that needs `cost` bytes fits in the quota, given that `in_use_bytes` are already in
    /// use.
    pub fn has_room(&self, in_use_bytes: u64, cost: u64) -> bool {
        let has_room = self.quota().allows(in_use_bytes, cost);
        if !has_room {
            self.refused_bytes.fetch_max(cost, Relaxed);
        }
        has_room
    }

    /// Returns the cost in bytes of the largest request that [`Shared::has_room`] has rejected, or 0 if it has rejected
    /// none. Each call resets the value to 0.
    pub fn take_refused_bytes(&self) -> u64 {
        self.refused_bytes.swap(0, Relaxed)
    }

    /// Returns the quota rules for key prefixes, with their counts.
    pub fn prefix_quotas(&self) -> &Arc<PrefixQuotas> {
        &self.prefix_quotas
    }

    /// Records that a client has asked this member to raise an alarm. Call it before the request is proposed.
    pub fn record_manual_alarm(&self) {
        self.has_manual_alarm.store(true, Release);
    }

    /// Whether a client has asked this member to raise an alarm since the process started.
    pub fn has_manual_alarm(&self) -> bool {
        self.has_manual_alarm.load(Acquire)
    }

    pub(crate) fn change_cluster<T>(&self, change: impl FnOnce(&mut Cluster) -> T) -> T {
        let mut cluster = Cluster::clone(&self.cluster());
        let result = change(&mut cluster);
        *self.cluster.write() = Arc::new(cluster);
        result
    }

    pub(crate) fn change_alarms<T>(&self, change: impl FnOnce(&mut Alarms) -> T) -> T {
        let mut alarms = Alarms::clone(&self.alarms());
        let result = change(&mut alarms);
        *self.alarms.write() = Arc::new(alarms);
        result
    }
}

/// The users, roles and tokens. While authentication is disabled, the only overhead for a request is one relaxed atomic
/// load.
pub struct Auth {
    enabled: AtomicBool,
    revision: AtomicU64,
    generation: AtomicU64,
    store: RwLock<Arc<AuthStore>>,
    /// The auth revision at which each existing user was added, if this process has applied that entry.
    added_at: Mutex<BTreeMap<Bytes, u64>>,
    /// Likewise for the last change of each existing user's password.
    password_changed_at: Mutex<BTreeMap<Bytes, u64>>,
    /// The auth revision at startup. The store does not show when earlier changes were made.
    loaded_at: u64,
    /// The token provider.
    pub tokens: Tokens,
}

impl Default for Auth {
    fn default() -> Self {
        let mut store = AuthStore::default();
        store.begin();
        let auth = Self {
            enabled: AtomicBool::new(false),
            revision: AtomicU64::new(0),
            generation: AtomicU64::new(0),
            store: RwLock::default(),
            added_at: Mutex::default(),
            password_changed_at: Mutex::default(),
            loaded_at: 0,
            tokens: Tokens::default(),
        };
        auth.publish(store);
        auth
    }
}

impl Auth {
    /// Returns whether authentication is enabled.
    pub fn is_enabled(&self) -> bool {
        self.enabled.load(Relaxed)
    }

    /// Returns the auth revision, which increases with each change to users or roles.
    pub fn revision(&self) -> u64 {
        self.revision.load(Acquire)
    }

    /// Returns a number that changes with each version of the store. Unlike the auth revision, it also changes when
    /// authentication is enabled.
    pub fn generation(&self) -> u64 {
        self.generation.load(Acquire)
    }

    /// Returns the current users and roles.
    pub fn store(&self) -> Arc<AuthStore> {
        self.store.read().clone()
    }

    /// Returns whether this user was added after an auth revision, and so is not the one who had that name then.
    pub fn was_added_after(&self, username: &str, revision: u64) -> bool {
        self.added_at.lock().get(username.as_bytes()).is_some_and(|added_at| *added_at > revision)
    }

    /// Returns whether the user may have been deleted, or given another password, since this login.
    pub fn is_superseded(&self, login: &Identity) -> bool {
        let Identity { username, revision } = login;
        if *revision >= self.revision() {
            return false;
        }

        *revision < self.loaded_at
            || self.store().user(username).is_none()
            || self.was_added_after(username, *revision)
            || self.password_changed_at.lock().get(username.as_bytes()).is_some_and(|at| at > revision)
    }

    /// Call this before publishing the store that has the new password.
    pub(crate) fn note_changed_password(&self, username: &[u8], revision: u64) {
        self.password_changed_at.lock().insert(Bytes::copy_from_slice(username), revision);
    }

    /// Call this before publishing the store that has the new user.
    pub(crate) fn note_added_user(&self, username: &[u8], revision: u64) {
        self.added_at.lock().insert(Bytes::copy_from_slice(username), revision);
    }

    pub(crate) fn note_deleted_user(&self, username: &[u8]) {
        self.added_at.lock().remove(username);
        self.password_changed_at.lock().remove(username);
    }

    /// Publishes the store of a snapshot. A user with another password may have been deleted and added in the entries that
    /// this member has missed, so the tokens and watches of the old password must not pass to that user.
    pub(crate) fn publish_received(&self, store: AuthStore) {
        let old = self.store();
        let password =
            |store: &AuthStore, name: &Bytes| store.user(name).map(|user| user.password_hash.clone());

        for user in store.users().filter(|user| password(&old, &user.name) != password(&store, &user.name)) {
            self.note_added_user(&user.name, store.revision());
        }
        for user in old.users().filter(|user| password(&old, &user.name) != password(&store, &user.name)) {
            self.tokens.forget_user(&user.name);
        }
        self.added_at.lock().retain(|name, _| store.user(name).is_some());

        self.publish(store);
    }

    /// Publishes a new version of the auth store. A thread that sees the new revision or generation also sees the new
    /// store.
    pub(crate) fn publish(&self, store: AuthStore) {
        let (enabled, revision) = (store.is_enabled(), store.revision());
        *self.store.write() = Arc::new(store);
        self.revision.store(revision, Release);
        self.generation.fetch_add(1, Release);
        self.enabled.store(enabled, Release);
        if !enabled {
            self.tokens.forget_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use auth::{User, encode_enabled, encode_revision};
    use backend::schema::{AUTH_ENABLED, AUTH_REVISION};

    use super::*;

    fn store(revision: u64, passwords: [(&'static str, &'static str); 2]) -> AuthStore {
        let users = passwords.map(|(name, hash)| {
            let user = User { name: name.into(), password_hash: hash.into(), ..User::default() };
            (user.name.clone(), user.encode())
        });
        AuthStore::load(
            [(AUTH_REVISION.into(), encode_revision(revision)), (AUTH_ENABLED.into(), encode_enabled(true))],
            users,
            [],
        )
        .unwrap()
    }

    #[test]
    fn a_snapshot_ends_the_logins_of_a_user_with_another_password() {
        let auth = Auth::default();
        auth.publish(store(5, [("alice", "leaked"), ("bob", "same")]));
        let tokens = ["alice", "bob"].map(|name| auth.tokens.assign(name, name, 1, Duration::ZERO));

        auth.publish_received(store(9, [("alice", "new"), ("bob", "same")]));

        let is_valid =
            |token: String| auth.tokens.identify(&token, 9, Duration::ZERO, Duration::ZERO).is_ok();
        assert_eq!(tokens.map(is_valid), [false, true]);
        assert_eq!(["alice", "bob"].map(|name| auth.was_added_after(name, 5)), [true, false]);
        assert!(!auth.was_added_after("alice", 9));
    }
}

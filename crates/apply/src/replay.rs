//! Applies Raft entries to a database outside a member. Restores and repairs both use this.
//!
//! A replay knows neither the offline changes to the original database nor the flags of earlier runs. An entry whose
//! outcome depends on them is *ambiguous*, and the caller must confirm the result with other evidence.

use std::sync::Arc;
use std::time::Duration;

use backend::{Backend, WriteSet};
use lease::Lessor;
use membership::ConfChange;
use mvcc::{CompactionJob, RevisionEvents, Store};
use prost::Message as _;
use proto::etcdserverpb::InternalRaftRequest;
use types::{ClusterId, CompatVersion, Entry, EntryKind, MemberId};

use crate::restore::{self, RestoreError};
use crate::{Applied, Applier, ApplyError, FatalApplyError, FollowUp, Options, Quota, Shared};

/// The database is committed after this many bytes of entries, to bound memory use.
const COMMIT_BYTES: usize = 16 << 20;

/// The member settings that affect how an entry is applied.
pub struct Settings {
    pub compat: CompatVersion,
    pub leases: lease::Options,
    pub max_learners: usize,
    pub bcrypt_cost: u32,
}

impl Settings {
    /// Returns the settings for a replay that does not know the member's flags.
    pub fn offline(compat: CompatVersion) -> Self {
        Self {
            compat,
            leases: lease::Options::default(),
            max_learners: usize::MAX,
            bcrypt_cost: auth::password::DEFAULT_COST,
        }
    }
}

/// A member's state machine, without Raft. Dropping it discards the changes that are not committed.
pub struct Replayer {
    applier: Applier,
    uncommitted_bytes: usize,
    last_ambiguous: Option<u64>,
    last_ambiguous_auth: Option<u64>,
    /// The term of the last entry that enabled authentication. It cannot have been disabled offline in that term,
    /// because that requires a restart of all members.
    auth_enabled_in_term: Option<u64>,
}

impl Replayer {
    /// Loads the state from `backend`, and finishes an interrupted compaction.
    pub fn open(backend: Backend, settings: Settings) -> Result<Self, RestoreError> {
        let (store, restored) = Store::open(backend.clone())?;
        let view = backend.view();
        let mut lessor = Lessor::new(settings.leases);
        lessor.restore(restore::leases(&view)?, restored.attachments);
        let cluster = restore::cluster(&view, ClusterId::default(), settings.max_learners, &[])?;

        let mut users = restore::auth(&view)?;
        let changes = users.begin().map(crate::auth_change).into_iter().collect();
        backend.append(WriteSet { changes, ..WriteSet::default() });
        let shared =
            Shared::new(cluster, restore::alarms(&view)?, lessor).with_auth(users, auth::Tokens::None);
        drop(view);

        // The quota only decides the response to a request and whether an alarm is proposed, never what is stored.
        let options = Options {
            member: MemberId::default(),
            compat: settings.compat,
            quota: Quota::Off,
            bcrypt_cost: settings.bcrypt_cost,
        };
        let applier = Applier::new(options, backend, Arc::new(store), Arc::new(shared));
        let replayer = Self {
            applier,
            uncommitted_bytes: 0,
            last_ambiguous: None,
            last_ambiguous_auth: None,
            auth_enabled_in_term: None,
        };
        restored.resume_compaction.map_or(Ok(()), |job| replayer.compact(job))?;
        Ok(replayer)
    }

    pub fn backend(&self) -> &Backend {
        &self.applier.backend
    }

    pub fn store(&self) -> &Store {
        &self.applier.store
    }

    pub fn revision(&self) -> i64 {
        self.applier.store.current_revision()
    }

    /// Returns the index of the last entry that may have had another outcome when a member first applied it.
    pub fn last_ambiguous(&self) -> Option<u64> {
        self.last_ambiguous
    }

    /// Returns the last ambiguous entry that puts the users and roles in doubt. The revision cannot confirm them.
    pub fn last_ambiguous_auth(&self) -> Option<u64> {
        self.last_ambiguous_auth
    }

    /// Applies an entry. The database is committed only if the entry is a compaction, which creates no revision.
    pub fn apply(&mut self, entry: &Entry) -> Result<(), FatalApplyError> {
        self.apply_with_events(entry).map(drop)
    }

    /// Like [`Replayer::apply`], and returns the changes to keys.
    pub fn apply_with_events(
        &mut self,
        entry: &Entry,
    ) -> Result<Option<Arc<RevisionEvents>>, FatalApplyError> {
        let applied = self.apply_in_memory(entry)?;
        if let Some(FollowUp::Compact(job)) = applied.follow_up {
            self.compact(job).map_err(|source| FatalApplyError::Store { index: entry.index, source })?;
        }
        Ok(applied.events)
    }

    /// Applies an entry only to learn its outcome. The caller must not commit afterwards.
    pub fn preview(&mut self, entry: &Entry) -> Result<(), FatalApplyError> {
        self.apply_in_memory(entry).map(drop)
    }

    /// Like [`Replayer::preview`], and returns whether authentication or a missing permission made the entry fail.
    pub fn preview_is_denied(&mut self, entry: &Entry) -> Result<bool, FatalApplyError> {
        Ok(matches!(self.applier.apply(entry, Duration::ZERO)?.result, Err(ApplyError::Auth(_))))
    }

    /// Commits the database if many changes are waiting.
    pub fn commit_if_full(&mut self) -> Result<(), backend::Error> {
        if self.uncommitted_bytes >= COMMIT_BYTES || self.backend().is_batch_full() {
            self.backend().commit()?;
            self.uncommitted_bytes = 0;
        }
        Ok(())
    }

    fn apply_in_memory(&mut self, entry: &Entry) -> Result<Applied, FatalApplyError> {
        let had_auth = self.applier.shared.auth().is_enabled();
        let adds_learner = self.adds_further_learner(entry);
        let has_later_auth = had_auth && self.has_later_auth_revision(entry);
        let applied = self.applier.apply(entry, Duration::ZERO)?;
        self.uncommitted_bytes += entry.data.len();

        if !had_auth && self.applier.shared.auth().is_enabled() {
            self.auth_enabled_in_term = Some(entry.term);
        }
        // A request without a user succeeded if authentication had been disabled offline.
        let lacks_user = matches!(applied.result, Err(ApplyError::Auth(auth::AuthError::UserEmpty)));
        let may_have_succeeded = lacks_user && self.auth_enabled_in_term != Some(entry.term);
        if adds_learner || has_later_auth || may_have_succeeded {
            self.last_ambiguous = Some(entry.index);
        }

        let request = || membership::decode_outline(&entry.data).ok().flatten();
        if has_later_auth || (may_have_succeeded && request().as_ref().is_some_and(changes_auth)) {
            self.last_ambiguous_auth = Some(entry.index);
        }
        Ok(applied)
    }

    /// Whether such an entry was accepted depends on `--max-learners` at that time.
    fn adds_further_learner(&self, entry: &Entry) -> bool {
        matches!(conf_change(entry), Some(ConfChange::Add(member)) if member.is_learner)
            && self.applier.shared.cluster().learners().next().is_some()
    }

    /// Such an entry shows that the auth revision was raised outside the Raft log.
    fn has_later_auth_revision(&self, entry: &Entry) -> bool {
        let header = || membership::decode_outline(&entry.data).ok()??.header;
        entry.kind == EntryKind::Normal
            && header().is_some_and(|header| header.auth_revision > self.applier.shared.auth().revision())
    }

    fn compact(&self, mut job: CompactionJob) -> Result<(), mvcc::ReadError> {
        loop {
            let step = self.applier.store.compaction_step(&mut job)?;
            if step.commit {
                self.backend().commit()?;
            }
            if step.finished {
                return Ok(());
            }
        }
    }
}

/// Returns the membership change in an entry, if it has a valid one.
pub fn conf_change(entry: &Entry) -> Option<ConfChange> {
    let data = (entry.kind == EntryKind::ConfChange).then_some(&entry.data[..])?;
    ConfChange::decode(&proto::raftpb::ConfChange::decode(data).ok()?).ok()
}

/// Returns whether a request changes users or roles, or enables or disables authentication.
pub fn changes_auth(request: &InternalRaftRequest) -> bool {
    request.auth_enable.is_some()
        || request.auth_disable.is_some()
        || request.auth_user_add.is_some()
        || request.auth_user_delete.is_some()
        || request.auth_user_change_password.is_some()
        || request.auth_user_grant_role.is_some()
        || request.auth_user_revoke_role.is_some()
        || request.auth_role_add.is_some()
        || request.auth_role_delete.is_some()
        || request.auth_role_grant_permission.is_some()
        || request.auth_role_revoke_permission.is_some()
}

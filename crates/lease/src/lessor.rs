//! The lessor, which tracks all leases of a member and their expiry times.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use types::LeaseId;

use crate::keys::KeySet;
use crate::queue::{NEVER, Nanos, TimeQueue};
use crate::record::Record;

/// The longest TTL that can be granted.
pub const MAX_TTL_SECONDS: i64 = 9_000_000_000;

/// The maximum number of expired leases revoked per round. etcd starts a round every 500 ms.
pub const REVOKES_PER_ROUND: usize = 500;

/// A new leader postpones the expiry times of leases so that at most this many expire in any one second. The value is
/// three quarters of etcd's maximum rate of revoking expired leases (1000 per second). retcd members can revoke faster,
/// but the spreading also gives clients time to return and renew.
pub const EXPIRIES_PER_SECOND: usize = 750;

/// A new leader spreads out the expiry times of leases only if there are at least this many leases.
const SPREAD_FROM: usize = 1000;

const SECOND: Nanos = 1_000_000_000;

/// Returns the smallest TTL that a member grants: 1.5 election timeouts, rounded up to whole seconds.
pub fn minimum_ttl_seconds(election_ticks: u32, heartbeat: Duration) -> i64 {
    let time = heartbeat * (3 * election_ticks / 2);
    time.as_secs() as i64 + i64::from(time.subsec_nanos() > 0)
}

/// The settings of a [`Lessor`].
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Shorter TTLs are raised to this value.
    pub minimum_ttl_seconds: i64,
    /// The time after which [`Lessor::expired`] returns an expired lease again if it has not been revoked, for
    /// example because the proposal was lost. The server sets this to its request timeout.
    pub retry_interval: Duration,
    /// The interval between two checkpoints of a lease, or `None` to disable checkpoints.
    pub checkpoint_interval: Option<Duration>,
    /// Whether to store checkpoints regardless of the cluster version (the `LeaseCheckpointPersist` feature gate).
    pub persist_checkpoints: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            minimum_ttl_seconds: 2,
            retry_interval: Duration::from_secs(7),
            checkpoint_interval: None,
            persist_checkpoints: false,
        }
    }
}

/// The reason why a lease cannot be granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GrantError {
    /// The ID is 0, which means "no lease".
    #[error("lease not found")]
    ZeroId,
    /// The TTL is above [`MAX_TTL_SECONDS`].
    #[error("too large lease TTL")]
    TtlTooLarge,
    /// A lease with this ID already exists.
    #[error("lease already exists")]
    Exists,
}

/// No lease has this ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("lease not found")]
pub struct UnknownLease(pub LeaseId);

/// The result of a lease renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenewOutcome {
    /// The lease was renewed for its granted TTL, given in seconds.
    Renewed(i64),
    /// The lease does not exist. The client receives a TTL of 0.
    NotFound,
    /// The lease has expired but is not revoked yet. The caller should retry until the lease is gone (`NotFound`) or
    /// this member is no longer the leader.
    ExpiredPending,
    /// The lease was not renewed, because it has a checkpoint (a replicated remaining TTL), or one has been proposed. A
    /// new leader would restart the lease's timer from that shorter TTL, and so undo the renewal. The caller must
    /// propose a checkpoint of 0, which clears it, and renew again once that is applied. That proposal must enter the
    /// Raft log after the checkpoints that [`Lessor::due_checkpoints`] has already returned.
    ClearCheckpointFirst,
    /// This member is not the primary lessor (the Raft leader), so it cannot renew leases.
    NotPrimary,
}

/// The response to a time-to-live request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeToLive {
    pub granted_seconds: i64,
    /// The remaining TTL, truncated to whole seconds and negative after expiry. It is `None` unless this member is the
    /// primary, because only the primary tracks expiry.
    pub remaining_seconds: Option<i64>,
}

/// One entry in a list of leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseInfo {
    pub id: LeaseId,
    pub ttl_seconds: i64,
}

/// The last checkpoint that the primary has proposed for a lease. It may not be applied yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Proposed {
    /// Nothing was proposed since the lease's checkpoint was last cleared.
    Nothing,
    /// A checkpoint with the remaining TTL. An earlier leader may have proposed it.
    RemainingTtl,
    /// A checkpoint of 0, which a renewal waits for.
    Clearing,
}

#[derive(Debug)]
struct Lease {
    ttl_seconds: i64,
    /// The checkpointed remaining TTL, or 0 if there is no checkpoint.
    remaining_ttl_seconds: i64,
    /// The expiry time. It is `NEVER` unless this member is the primary lessor (the Raft leader).
    expiry: Nanos,
    /// The time at which this lease is scheduled in the expiry queue, or `NEVER` if it is not scheduled. Queue
    /// entries for this lease with any other time are outdated and are ignored.
    queued_at: Nanos,
    /// The time at which this lease is scheduled in the checkpoint queue, or `NEVER` if it is not scheduled. Queue
    /// entries for this lease with any other time are outdated and are ignored.
    checkpoint_at: Nanos,
    proposed: Proposed,
    keys: KeySet,
}

impl Lease {
    fn new(ttl_seconds: i64, remaining_ttl_seconds: i64) -> Self {
        let (expiry, queued_at, checkpoint_at, keys) = (NEVER, NEVER, NEVER, KeySet::Empty);
        let proposed = Proposed::Nothing;
        Self { ttl_seconds, remaining_ttl_seconds, expiry, queued_at, checkpoint_at, proposed, keys }
    }

    /// Returns the TTL with which a new leader restarts the lease's timer: the checkpointed remaining TTL if there is
    /// one, and otherwise the granted TTL.
    fn effective_ttl_seconds(&self) -> i64 {
        if self.remaining_ttl_seconds > 0 { self.remaining_ttl_seconds } else { self.ttl_seconds }
    }
}

/// All leases of a member. See the crate documentation.
#[derive(Debug)]
pub struct Lessor {
    options: Options,
    primary: bool,
    leases: HashMap<i64, Lease>,
    /// Keys in the store whose lease ID names a lease that does not exist, grouped by that ID.
    ///
    /// If a lease with that ID is granted later, these keys are attached to it. This keeps members consistent: a
    /// member that restarts after the grant attaches the keys while it loads its store, so a member that keeps
    /// running must attach them too.
    orphans: HashMap<i64, KeySet>,
    /// The lease ID of each key, including IDs of leases that do not exist.
    lease_by_key: HashMap<Arc<[u8]>, i64>,
    expiries: TimeQueue,
    checkpoints: TimeQueue,
}

impl Lessor {
    /// Creates a lessor without leases. It does not expire or renew leases until [`Lessor::promote`] is called.
    pub fn new(options: Options) -> Self {
        Self {
            options,
            primary: false,
            leases: HashMap::new(),
            orphans: HashMap::new(),
            lease_by_key: HashMap::new(),
            expiries: TimeQueue::default(),
            checkpoints: TimeQueue::default(),
        }
    }

    /// Replaces the whole state with the stored `lease` records and the lease ID of each live key. The lessor is not
    /// the primary afterwards, and TTLs below the minimum are raised.
    ///
    /// Returns the number of keys whose lease does not exist. They have no lease until one with that ID is granted.
    pub fn restore(
        &mut self,
        records: impl IntoIterator<Item = Record>,
        attachments: impl IntoIterator<Item = (Bytes, LeaseId)>,
    ) -> usize {
        *self = Self::new(self.options);
        for record in records {
            let ttl = record.ttl_seconds.max(self.options.minimum_ttl_seconds);
            self.leases.insert(record.id.0, Lease::new(ttl, record.remaining_ttl_seconds));
        }
        let mut orphans = 0;
        for (key, id) in attachments {
            if self.attach(&key, id).is_err() {
                let key: Arc<[u8]> = key[..].into();
                self.lease_by_key.insert(key.clone(), id.0);
                self.orphans.entry(id.0).or_default().insert(key);
                orphans += 1;
            }
        }
        orphans
    }

    /// Grants a lease and returns the record to store. If the client requested ID 0, the caller must already have
    /// generated an ID.
    pub fn grant(&mut self, id: LeaseId, ttl_seconds: i64, now: Duration) -> Result<Record, GrantError> {
        if id.0 == 0 {
            return Err(GrantError::ZeroId);
        }
        if ttl_seconds > MAX_TTL_SECONDS {
            return Err(GrantError::TtlTooLarge);
        }
        if self.leases.contains_key(&id.0) {
            return Err(GrantError::Exists);
        }
        let ttl_seconds = ttl_seconds.max(self.options.minimum_ttl_seconds);
        let keys = self.orphans.remove(&id.0).unwrap_or_default();
        self.leases.insert(id.0, Lease { keys, ..Lease::new(ttl_seconds, 0) });
        if self.primary {
            self.refresh(id, now);
            self.schedule_checkpoint(id, now);
        }
        Ok(Record { id, ttl_seconds, remaining_ttl_seconds: 0 })
    }

    /// Removes a lease and returns its keys in ascending order. The caller deletes the keys in that order, together
    /// with the lease's record.
    pub fn revoke(&mut self, id: LeaseId) -> Option<Vec<Bytes>> {
        let lease = self.leases.remove(&id.0)?;
        for key in lease.keys.iter() {
            let owner = self.lease_by_key.remove(key);
            debug_assert_eq!(owner, Some(id.0), "a revocation deletes a key of another lease");
        }
        self.drop_stale_entries();
        Some(lease.keys.iter().map(Bytes::copy_from_slice).collect())
    }

    /// Attaches a key to a lease, detaching it from its previous lease if necessary.
    pub fn attach(&mut self, key: &[u8], id: LeaseId) -> Result<(), UnknownLease> {
        if !self.leases.contains_key(&id.0) {
            return Err(UnknownLease(id));
        }
        if self.lease_by_key.get(key) == Some(&id.0) {
            return Ok(());
        }
        self.detach(key);
        let key: Arc<[u8]> = key.into();
        self.lease_by_key.insert(key.clone(), id.0);
        if let Some(lease) = self.leases.get_mut(&id.0) {
            lease.keys.insert(key);
        }
        Ok(())
    }

    /// Detaches a key from its lease and returns the ID of that lease.
    pub fn detach(&mut self, key: &[u8]) -> Option<LeaseId> {
        let id = self.lease_by_key.remove(key)?;
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.keys.remove(key);
            return Some(LeaseId(id));
        }
        let orphans = self.orphans.get_mut(&id)?;
        orphans.remove(key);
        if orphans.len() == 0 {
            self.orphans.remove(&id);
        }
        None
    }

    /// Returns the lease to which a key is attached.
    pub fn lease_of(&self, key: &[u8]) -> Option<LeaseId> {
        self.lease_by_key.get(key).filter(|id| self.leases.contains_key(id)).copied().map(LeaseId)
    }

    /// Returns whether the lease exists.
    pub fn contains(&self, id: LeaseId) -> bool {
        self.leases.contains_key(&id.0)
    }

    pub fn len(&self) -> usize {
        self.leases.len()
    }

    /// Returns whether there are no leases.
    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    /// Returns the keys attached to a lease, in ascending order.
    pub fn keys(&self, id: LeaseId) -> Option<Vec<Bytes>> {
        let lease = self.leases.get(&id.0)?;
        Some(lease.keys.iter().map(Bytes::copy_from_slice).collect())
    }

    /// Like [`keys`](Self::keys), without copying them. An unknown lease has none.
    pub fn attached(&self, id: LeaseId) -> impl DoubleEndedIterator<Item = &[u8]> {
        self.leases.get(&id.0).into_iter().flat_map(|lease| lease.keys.iter())
    }

    /// Returns the number of keys attached to a lease.
    pub fn key_count(&self, id: LeaseId) -> Option<usize> {
        self.leases.get(&id.0).map(|lease| lease.keys.len())
    }

    /// Returns all leases, sorted by expiry time. Leases with equal or unknown expiry times are sorted by ID.
    pub fn leases(&self) -> Vec<LeaseInfo> {
        let mut order: Vec<_> =
            self.leases.iter().map(|(id, lease)| (lease.expiry, *id, lease.ttl_seconds)).collect();
        order.sort_unstable();
        order.into_iter().map(|(_, id, ttl_seconds)| LeaseInfo { id: LeaseId(id), ttl_seconds }).collect()
    }

    /// Returns the granted and the remaining TTL of a lease.
    pub fn time_to_live(&self, id: LeaseId, now: Duration) -> Option<TimeToLive> {
        let lease = self.leases.get(&id.0)?;
        let remaining = i128::from(lease.expiry) - i128::from(nanos(now));
        let remaining_seconds = (lease.expiry != NEVER).then_some((remaining / i128::from(SECOND)) as i64);
        Some(TimeToLive { granted_seconds: lease.ttl_seconds, remaining_seconds })
    }

    /// Makes this lessor the primary and starts all lease timers, after the member became the leader.
    ///
    /// Each lease gets its remaining TTL plus `extend`, which makes up for the election timeout during which clients
    /// could not renew. With 1000 or more leases, expiry times are spread so that at most [`EXPIRIES_PER_SECOND`]
    /// expire in any one second.
    pub fn promote(&mut self, now: Duration, extend: Duration) {
        self.primary = true;
        let start = nanos(now).saturating_add(nanos(extend));
        let mut order: Vec<(Nanos, i64)> = self
            .leases
            .iter()
            .map(|(id, lease)| (after_seconds(start, lease.effective_ttl_seconds()), *id))
            .collect();
        if order.len() >= SPREAD_FROM {
            order.sort_unstable();
            for at in EXPIRIES_PER_SECOND..order.len() {
                let earliest = after_seconds(order[at - EXPIRIES_PER_SECOND].0, 1);
                order[at].0 = order[at].0.max(earliest);
            }
        }
        for (expiry, id) in &order {
            if let Some(lease) = self.leases.get_mut(id) {
                lease.expiry = *expiry;
                lease.queued_at = *expiry;
                lease.checkpoint_at = NEVER;
                // Checkpoints that are not persisted are lost in a restart. Other members may therefore know a
                // checkpoint that this member does not, and the first renewal must clear it.
                if self
                    .options
                    .checkpoint_interval
                    .is_some_and(|time| lease.ttl_seconds > time.as_secs() as i64)
                {
                    lease.proposed = Proposed::RemainingTtl;
                }
            }
        }
        self.expiries.rebuild(order.iter().copied());
        self.checkpoints.rebuild(std::iter::empty());
        if self.options.checkpoint_interval.is_some() {
            for (_, id) in order {
                self.schedule_checkpoint(LeaseId(id), now);
            }
        }
    }

    /// Stops all lease timers, after the member stopped being the leader.
    pub fn demote(&mut self) {
        self.primary = false;
        for lease in self.leases.values_mut() {
            (lease.expiry, lease.queued_at, lease.checkpoint_at) = (NEVER, NEVER, NEVER);
            lease.proposed = Proposed::Nothing;
        }
        self.expiries = TimeQueue::default();
        self.checkpoints = TimeQueue::default();
    }

    /// Returns whether this lessor is the primary, meaning that its member is the Raft leader and therefore expires
    /// and renews leases.
    pub fn is_primary(&self) -> bool {
        self.primary
    }

    /// Extends the running leases by `time`, during which this member could not renew them. A lease that
    /// [`Lessor::expired`] has returned stays expired, because its revocation may be in the Raft log.
    pub fn postpone(&mut self, time: Duration) {
        if time.is_zero() {
            return;
        }

        // Only a lease that was returned is queued for a time after its expiry.
        for lease in self.leases.values_mut().filter(|lease| lease.queued_at <= lease.expiry) {
            lease.expiry = lease.expiry.saturating_add(nanos(time));
        }
    }

    /// Renews a lease, restarting its full TTL.
    pub fn renew(&mut self, id: LeaseId, now: Duration) -> RenewOutcome {
        if !self.primary {
            return RenewOutcome::NotPrimary;
        }
        let Some(lease) = self.leases.get_mut(&id.0) else {
            return RenewOutcome::NotFound;
        };
        if lease.expiry <= nanos(now) {
            return RenewOutcome::ExpiredPending;
        }
        if lease.remaining_ttl_seconds > 0 || lease.proposed != Proposed::Nothing {
            lease.proposed = Proposed::Clearing;
            return RenewOutcome::ClearCheckpointFirst;
        }
        let ttl = lease.ttl_seconds;
        self.refresh(id, now);
        RenewOutcome::Renewed(ttl)
    }

    /// Returns up to `limit` expired leases, earliest first. A lease is returned again after each retry interval until
    /// it is revoked. Call this at least every 500 ms with [`REVOKES_PER_ROUND`].
    pub fn expired(&mut self, now: Duration, limit: usize) -> Vec<LeaseId> {
        debug_assert!(self.primary || self.expiries.first().is_none(), "a lease timer runs on a follower");
        debug_assert!(!self.primary || self.expiries.len() >= self.leases.len(), "a lease has no timer");

        let retry_at = nanos(now).saturating_add(nanos(self.options.retry_interval).max(1));
        let now = nanos(now);
        let mut expired = Vec::new();
        while self.primary && expired.len() < limit {
            let Some((at, id)) = self.expiries.pop_due(now) else { break };
            let Some(lease) = self.leases.get_mut(&id).filter(|lease| lease.queued_at == at) else {
                continue;
            };
            lease.queued_at = if lease.expiry > now {
                lease.expiry
            } else {
                expired.push(LeaseId(id));
                retry_at
            };
            self.expiries.push(lease.queued_at, id);
        }
        expired
    }

    /// Returns up to `limit` leases that are due for a checkpoint, each with its remaining TTL rounded up to seconds.
    /// etcd puts up to 1000 of them into one Raft entry.
    pub fn due_checkpoints(&mut self, now: Duration, limit: usize) -> Vec<(LeaseId, i64)> {
        let mut due = Vec::new();
        while self.primary && due.len() < limit {
            let Some((at, id)) = self.checkpoints.pop_due(nanos(now)) else { break };
            let Some(lease) = self.leases.get_mut(&id).filter(|lease| lease.checkpoint_at == at) else {
                continue;
            };
            lease.checkpoint_at = NEVER;
            let left = lease.expiry.saturating_sub(nanos(now));
            let remaining = left.div_ceil(SECOND) as i64;
            if lease.proposed == Proposed::Clearing {
                // A renewal has asked to clear the checkpoint, and a remaining TTL would undo that. Propose the
                // clearing again, in case the first proposal was lost.
                due.push((LeaseId(id), 0));
            } else if left > 0 && remaining < lease.ttl_seconds {
                lease.proposed = Proposed::RemainingTtl;
                due.push((LeaseId(id), remaining));
            }
            self.schedule_checkpoint(LeaseId(id), now);
        }
        due
    }

    /// Applies a checkpoint from the Raft log. A remaining TTL of 0 clears the checkpoint. The running timer is not
    /// changed: the value takes effect the next time that this member becomes the leader.
    ///
    /// Returns the record to store if the lease exists and either `persist` (the cluster version is 3.6 or later) or
    /// [`Options::persist_checkpoints`] is set. Clearing is always stored, because the database may still hold a
    /// checkpoint from before a downgrade or a change of that option.
    pub fn checkpoint(
        &mut self,
        id: LeaseId,
        remaining_ttl_seconds: i64,
        persist: bool,
        now: Duration,
    ) -> Option<Record> {
        let lease = self.leases.get_mut(&id.0)?;
        lease.remaining_ttl_seconds = remaining_ttl_seconds;
        if remaining_ttl_seconds == 0 && lease.proposed == Proposed::Clearing {
            lease.proposed = Proposed::Nothing;
        }
        let record = Record { id, ttl_seconds: lease.ttl_seconds, remaining_ttl_seconds };
        if self.primary {
            self.schedule_checkpoint(id, now);
        }
        (persist || self.options.persist_checkpoints || remaining_ttl_seconds == 0).then_some(record)
    }

    /// Returns the time until [`Lessor::expired`] or [`Lessor::due_checkpoints`] may return something, or `None` if
    /// nothing is scheduled. The estimate may be early, but never late.
    pub fn next_event(&self, now: Duration) -> Option<Duration> {
        let first = self.expiries.first().into_iter().chain(self.checkpoints.first()).min()?;
        Some(Duration::from_nanos(first.saturating_sub(nanos(now))))
    }

    /// Sets the lease's expiry time to `now` plus its TTL. If the lease is already in the expiry queue with an
    /// earlier time, the queue is not updated now. The lease is queued again with its new expiry time when that
    /// earlier time is reached.
    fn refresh(&mut self, id: LeaseId, now: Duration) {
        let Some(lease) = self.leases.get_mut(&id.0) else { return };
        debug_assert!(self.primary, "a follower starts a lease timer");
        lease.expiry = after_seconds(nanos(now), lease.ttl_seconds);
        if lease.queued_at > lease.expiry {
            lease.queued_at = lease.expiry;
            self.expiries.push(lease.expiry, id.0);
        }
    }

    /// Schedules the next checkpoint of a lease, if its TTL is longer than the checkpoint interval.
    fn schedule_checkpoint(&mut self, id: LeaseId, now: Duration) {
        let Some(interval) = self.options.checkpoint_interval else { return };
        let Some(lease) = self.leases.get_mut(&id.0) else { return };
        lease.checkpoint_at = NEVER;
        if lease.effective_ttl_seconds() > interval.as_secs() as i64 {
            lease.checkpoint_at = nanos(now).saturating_add(nanos(interval).max(1));
            self.checkpoints.push(lease.checkpoint_at, id.0);
        }
        self.drop_stale_entries();
    }

    /// Rebuilds the expiry queue or the checkpoint queue if most of its entries are outdated. Revoking a lease does
    /// not remove its queue entries, so they accumulate if leases with long TTLs are often granted and revoked.
    fn drop_stale_entries(&mut self) {
        let bound = 2 * self.leases.len() + 1024;
        let live = |times: fn(&Lease) -> Nanos| {
            let all = self.leases.iter().map(move |(id, lease)| (times(lease), *id));
            all.filter(|(at, _)| *at != NEVER)
        };
        if self.expiries.len() > bound {
            self.expiries.rebuild(live(|lease| lease.queued_at));
        }
        if self.checkpoints.len() > bound {
            self.checkpoints.rebuild(live(|lease| lease.checkpoint_at));
        }
    }
}

fn nanos(time: Duration) -> Nanos {
    u64::try_from(time.as_nanos()).unwrap_or(NEVER)
}

/// Adds whole seconds to `start`. The result saturates just below [`NEVER`], because that value means that no timer is
/// running.
fn after_seconds(start: Nanos, seconds: i64) -> Nanos {
    let seconds = u64::try_from(seconds).unwrap_or(0);
    start.saturating_add(seconds.saturating_mul(SECOND)).min(NEVER - 1)
}

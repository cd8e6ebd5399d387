//! Leases: their TTLs, their attached keys and their expiry.
//!
//! A [`Lessor`] is a plain struct without a clock, locks or I/O. The caller passes in a monotonic time with an
//! arbitrary origin, and stores the records that the lessor returns. The lessor only reports expired leases. The
//! `apply` crate deletes their keys once the revocation is committed in the Raft log.
//!
//! Invariants:
//! - Only the primary (the Raft leader) expires leases. On other members, every expiry time is "never".
//! - Apart from expiry times, the effects of [`Lessor::grant`], [`Lessor::revoke`], [`Lessor::checkpoint`],
//!   [`Lessor::attach`] and [`Lessor::detach`] are deterministic. These calls come from the Raft log and must have the
//!   same result on every member.
//! - A key is attached to at most one lease.
//! - Each lease has at most one valid entry in the expiry queue. A renewal only updates the expiry time, and the queue
//!   entry is rescheduled when it becomes due. A renewal therefore costs one hash lookup.
//!
//! Units: TTLs are whole seconds (`i64`, as on the wire), and times are [`std::time::Duration`].
//!
//! **Source**: etcd `server/lease/lessor.go`, with these deliberate differences:
//! - After a promotion, [`EXPIRIES_PER_SECOND`] is a strict limit for every second. In etcd it is an average.
//! - A checkpoint that was skipped, or whose proposal was lost, is scheduled again. etcd drops it.
//! - A renewal always restarts the full TTL. With checkpointing disabled, etcd keeps using a previously checkpointed
//!   remaining TTL.
//! - A renewal also clears a checkpoint that is proposed but not yet applied, or that only other members remember. In
//!   etcd, such a checkpoint shortens the renewed lease if the leader changes before the next renewal.
//! - A renewal clears a stored checkpoint even if checkpoints are no longer stored, as after a downgrade to 3.5. In etcd,
//!   that checkpoint shortens the lease again after every restart.

#![forbid(unsafe_code)]

mod keys;
mod lessor;
mod queue;
mod record;

pub use lessor::{
    EXPIRIES_PER_SECOND, GrantError, LeaseInfo, Lessor, MAX_TTL_SECONDS, Options, REVOKES_PER_ROUND,
    RenewOutcome, TimeToLive, UnknownLease, minimum_ttl_seconds,
};
pub use record::{DecodeError, Record, decode_record, encode_record, record_key};

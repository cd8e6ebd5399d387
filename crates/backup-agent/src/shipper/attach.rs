//! Finds the timeline and the position in it from which this member continues, by comparing the archive with its WAL.
//!
//! A *timeline* is one continuous history in the archive, and consists of *chunks* of Raft entries. [`attach_with`] chooses
//! the timeline. For the last chunk of each one it asks [`Shipping::look_up`] whether this member has the same entries:
//!
//! | This member | Answer |
//! |---|---|
//! | Has not applied the entries, and may still be catching up | `NotYet`: wait, and try again |
//! | Has not applied them, although it has all that its cluster committed | `Never`: they belong to another history |
//! | Has applied them, and its WAL has them | `Fingerprint`: a checksum of its own entries |
//! | Has applied them, and is still writing its WAL | `NotYet` |
//! | Has applied them, and its WAL has lost or purged them | `Gone` |
//! | Cannot read its WAL | An error: report it, and try again |

use std::collections::BTreeMap;
use std::time::Duration;

use backup::attach::{AttachError, Attached, Known, Own, Situation, attach_with};
use backup::chunk::{Header, fingerprint};
use backup::keys::KeyMismatch;
use backup::redact::redacted;
use env::Random as _;
use env::real::OsRandom;
use types::LogPosition;

use super::{POLL_INTERVAL, Shipping, ShippingError};
use crate::leader_contact::LeaderContact;
use crate::local_record;

/// How long a new member waits for another member to choose the timeline, if it cannot verify that the newest timeline
/// belongs to its cluster. The other members retry often enough to choose one well within this time.
const PEER_TIMEOUT: Duration = Duration::from_secs(60);

/// An index that no member reaches, for a member that only waits for contact with a quorum.
const NO_INDEX: u64 = u64::MAX;

/// What the member remembers from one attempt to the next.
#[derive(Default)]
struct Progress {
    /// For each timeline, the last archived entry and when this member first saw it.
    ends: BTreeMap<u64, (LogPosition, Duration)>,
    /// See [`Shipping::look_up`].
    witness: LogPosition,
}

impl Progress {
    /// Returns when this member first saw that the timeline ends with this chunk.
    fn first_seen(&mut self, header: &Header, now: Duration) -> Duration {
        match self.ends.get(&header.line) {
            Some((last, seen)) if *last == header.last => *seen,
            Some(_) | None => {
                self.ends.insert(header.line, (header.last, now));
                now
            }
        }
    }
}

/// The result of one attempt to attach.
enum Attempt {
    Attached(Attached),
    /// The member must first catch up. See [`Shipping::catch_up`].
    Behind {
        /// The entry that it must apply, or [`NO_INDEX`].
        index: u64,
        /// It has also caught up once it has applied all that was committed before this time.
        seen: Duration,
    },
}

impl Shipping {
    /// Attaches to a timeline. If the archive has entries that this member has not applied yet, it waits for them.
    pub(super) async fn attach(&mut self, contact: &mut LeaderContact) -> Result<Attached, ShippingError> {
        let started = self.host.now();
        let mut progress = Progress::default();
        loop {
            match self.try_attach(started, &mut progress, contact).await? {
                Attempt::Attached(attached) => return Ok(attached),
                Attempt::Behind { .. } if self.is_stopping() => return Err(AttachError::Behind.into()),
                Attempt::Behind { index, seen } => self.catch_up(index, seen, contact).await,
            }
        }
    }

    async fn try_attach(
        &mut self,
        started: Duration,
        progress: &mut Progress,
        contact: &mut LeaderContact,
    ) -> Result<Attempt, ShippingError> {
        self.reporter.start_step(
            "reading the archive, or waiting until an earlier cluster has stopped writing to it,",
        );
        let store = &self.options.store;
        self.destination.check_expected(store).await?;
        contact.poll();

        let now = self.host.now();
        let origin = local_record::read(&**self.host.disk(), &self.origin_file)?;
        let own = Own { cluster: self.cluster, origin, now: self.host.clocks().now().earliest };
        let situation = Situation {
            has_attached: self.destination.has_any()?,
            has_quorum: contact.has_applied_all_before(started),
            waits_for_peers: self.host.members().len() > 1
                && self.unverified_since.is_none_or(|since| now < since + PEER_TIMEOUT),
            has_met_other_cluster: self.has_met_other_cluster,
        };

        // Unless an archived entry is missing, a member that is behind only lacks contact with a quorum.
        let mut behind = Attempt::Behind { index: NO_INDEX, seen: started };
        // Whether the last chunk is encrypted, by timeline.
        let mut is_encrypted = BTreeMap::new();
        let mut wal_error = None;
        let mut compare = |header: &Header| {
            is_encrypted.insert(header.line, header.is_encrypted());
            let seen = progress.first_seen(header, now);
            match self.look_up(header, contact.has_applied_all_before(seen), &mut progress.witness) {
                Ok(Known::NotYet) => {
                    behind = Attempt::Behind { index: header.last.index.max(progress.witness.index), seen };
                    Known::NotYet
                }
                Ok(known) => known,
                // `NotYet` ends the attempt before it changes the archive.
                Err(error) => {
                    wal_error = Some(error);
                    Known::NotYet
                }
            }
        };
        let attached = attach_with(store, &own, situation, &mut compare, &mut || OsRandom.next_u64()).await;
        if let Some(error) = wal_error {
            return Err(error.into());
        }

        match attached {
            Ok(attached) => {
                self.check_keys(attached.line, is_encrypted.get(&attached.line).copied()).await?;
                Ok(Attempt::Attached(attached))
            }
            Err(AttachError::Behind) => Ok(behind),
            Err(error @ AttachError::Unverified { .. }) => {
                self.unverified_since.get_or_insert(now);
                Err(error.into())
            }
            Err(error) => {
                self.has_met_other_cluster |= matches!(error, AttachError::Alive { .. });
                Err(error.into())
            }
        }
    }

    /// Fails if this member's keys do not fit the archive.
    ///
    /// A copied archive has no claim records, so a member without keys also looks at the objects. `is_encrypted` is `None`
    /// for a timeline without log entries, such as that of a restored cluster. The newest full backup then decides.
    async fn check_keys(&self, timeline: u64, is_encrypted: Option<bool>) -> Result<(), ShippingError> {
        let store = &self.options.store;
        self.options.keys().compare_with_archive(store, timeline).await??;
        if !self.options.recipients.is_empty() {
            return Ok(());
        }

        let is_encrypted = match is_encrypted {
            Some(is_encrypted) => is_encrypted,
            None => {
                let catalog = store.outline().await.map_err(AttachError::from)?;
                let newest = catalog.all_fulls().iter().max_by_key(|full| full.name.time);
                newest.is_some_and(|full| full.name.encrypted)
            }
        };
        if is_encrypted { Err(KeyMismatch::NoKey.into()) } else { Ok(()) }
    }

    /// Waits until this member has applied `index`, or has applied everything that was committed before `seen`. This
    /// may take hours, so it polls local state instead of listing the archive repeatedly.
    pub(super) async fn catch_up(&mut self, index: u64, seen: Duration, contact: &mut LeaderContact) {
        self.reporter.start_step("waiting for this member to catch up with the archive");
        while !self.is_stopping() {
            let has_caught_up = if self.backend.consistent_position().index < index {
                contact.has_applied_all_before(seen)
            } else {
                // The comparison with the archive reads the entries from the WAL.
                self.backend.is_durable_in_wal(index)
            };
            if has_caught_up {
                return;
            }
            self.pause(POLL_INTERVAL).await;
            contact.poll();
        }
    }

    /// Looks up the entries of an archived chunk in this member's WAL.
    ///
    /// `has_all` means that this member has applied everything that its cluster had committed when the member first saw
    /// the chunk. If the member lacks the chunk's entries even then, they cannot be part of this cluster's history.
    ///
    /// `witness` is an applied entry whose presence in the WAL shows that the entries before it are committed. It is
    /// advanced only if the chunk ends after it, so that a lagging WAL eventually reaches it.
    pub(super) fn look_up(
        &self,
        header: &Header,
        has_all: bool,
        witness: &mut LogPosition,
    ) -> Result<Known, wal::Error> {
        let applied = self.backend.consistent_position();
        if applied.index < header.last.index {
            return Ok(if has_all { Known::Never } else { Known::NotYet });
        }
        if witness.index < header.last.index {
            *witness = applied;
        }

        let is_durable = self.backend.is_durable_in_wal(witness.index);
        let range = header.first()..=header.last.index;
        let Some(entries) = self.read_own_entries(range, *witness)? else {
            return Ok(if is_durable { Known::Gone } else { Known::NotYet });
        };

        // The archive may hold these entries unchanged, as the first retcd release wrote them, or with login tokens
        // redacted. The two forms can have different fingerprints, so try both.
        let unchanged = entries.iter().fold(0, fingerprint);
        if unchanged == header.fingerprint {
            return Ok(Known::Fingerprint(unchanged));
        }
        Ok(Known::Fingerprint(entries.iter().fold(0, |before, entry| fingerprint(before, &redacted(entry)))))
    }
}

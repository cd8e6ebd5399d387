//! Uploads committed log entries shortly after they are applied, or stands by while another member does.
//!
//! ```text
//!  attach ─▶ stand by until the claim is free ─▶ attach again ─▶ ship until another member takes the claim
//! ```
//! The second attach is needed because other members may have uploaded in the meantime. Memory use is bounded by the
//! tap and one chunk, so the member keeps serving even if the object storage fails or hangs.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use backend::Backend;
use backup::Moment;
use backup::age::AgeError;
use backup::attach::{AttachError, Attached, Known, Own, Situation, attach_with};
use backup::chunk::{Header, Rules, fingerprint};
use backup::claim::{self, Claim, Role};
use backup::layout::Name;
use backup::members;
use backup::records::{self, Manifest, Report, Shipper};
use backup::redact::redacted;
use backup::store::{Store, StoreError};
use env::real::OsRandom;
use env::{Clock, Random as _};
use parking_lot::Mutex;
use telemetry::log;
use tokio::sync::watch;
use types::{ClusterId, LogPosition, MemberId};

use crate::Host;
use crate::chunker::{Chunker, Next};
use crate::clock_check::ClockCheck;
use crate::destination::{Destination, DestinationError};
use crate::entry_times::EntryTimes;
use crate::full_backup::FullUploader;
use crate::holder_link::HolderLink;
use crate::leader_contact::LeaderContact;
use crate::local_record::{self, UnreadableRecord};
use crate::maintenance::Maintenance;
use crate::scratch_restore::ScratchRestore;
use crate::status::{Operation, Reporter};
use crate::tap::Tap;
use crate::{Options, acceptance};

/// The interval at which the shipper polls local state, such as whether this member has caught up and whether the
/// holder of the claim is still connected.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long to wait after an error before looking for this member's timeline in the archive again. If the archive is in
/// a bucket, the delay doubles with each failure, because each attempt costs list requests.
const RETRY_DELAY: Duration = Duration::from_secs(2);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(20);
/// How long reading or renewing the claim may take.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a new member waits for another member to choose the timeline, if it cannot verify that the newest timeline
/// belongs to its cluster. The other members retry often enough to choose one well within this time.
const PEER_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a member that stands by keeps its initial snapshot after an offline change. The claim that it sees may be a
/// leftover from before the restart, which expires within this time.
const INITIAL_SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(120);
/// If the archive is in a bucket, the claim's renewal interval is this multiple of `--backup-interval`.
const INTERVALS_PER_RENEWAL: u32 = 30;
/// The activity that the worker thread reports while it uploads, or waits to take over the uploads from another member.
/// The text appears in the error message if the worker hangs.
const WAITING: &str = "waiting for the object storage";

/// The state of the upload loop.
pub struct Shipping {
    /// The backup settings and the open archive.
    pub options: Options,
    pub cluster: ClusterId,
    pub member: MemberId,
    /// This member's name.
    pub name: String,
    /// The file in which a restore from an archive has recorded the ID of that archive and the restored point.
    pub origin_file: PathBuf,
    /// The settings that affect how entries are applied. Each chunk records them.
    pub rules: Rules,
    pub tap: Tap,
    pub backend: Backend,
    /// When this member began to wait for another member to choose the timeline.
    pub unverified_since: Option<Duration>,
    pub wal_dir: PathBuf,
    /// Restores temporary databases for verification and `Backup.Read`.
    pub scratch_restore: ScratchRestore,
    pub host: Arc<dyn Host>,
    /// Detects jumps of the wall clock.
    pub clock_check: ClockCheck,
    pub removed_members: members::RemovedMembers,
    pub reporter: Reporter,
    /// The record in the data directory that identifies this member's archive.
    pub destination: Destination,
    /// The state of the peer connection to the member that currently uploads (the holder of the upload claim).
    pub holder: HolderLink,
    pub full_uploader: FullUploader,
    /// Becomes true when the member has applied its last entry.
    pub stopping: watch::Receiver<bool>,
}

/// An error that interrupts shipping.
#[derive(Debug, thiserror::Error)]
enum ShippingError {
    #[error(transparent)]
    Attach(#[from] AttachError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Age(#[from] AgeError),
    #[error(transparent)]
    Destination(#[from] DestinationError),
    #[error(transparent)]
    Record(#[from] UnreadableRecord),
    #[error("cannot compare the archive with the WAL: {0}")]
    Wal(#[from] wal::Error),
    #[error("{0}: the object storage did not answer within {seconds} seconds", seconds = CLAIM_TIMEOUT.as_secs())]
    Timeout(String),
    #[error(
        "{0} is encrypted, but this member has no --backup-encrypt-to and would upload unencrypted data. Set the flag, or \
         change --backup-url to begin an unencrypted archive"
    )]
    Unencrypted(String),
}

impl ShippingError {
    /// Returns whether the object storage is only unavailable, so that the member's position in the archive remains
    /// valid.
    fn is_outage(&self) -> bool {
        matches!(
            self,
            Self::Store(_)
                | Self::Timeout(_)
                | Self::Attach(AttachError::Store(_))
                | Self::Destination(DestinationError::Store(_))
        )
    }
}

/// This member's view of the upload claim, the lease-like record that elects the uploading member, and the state that
/// is needed to renew the claim.
struct ClaimState {
    claim: Claim,
    /// Tracks whether this member is in contact with a leader, which is published in the claim record. The upload loop
    /// cannot share this tracker: each poll advances [`LeaderContact::confirmed_until`], and the upload loop needs that
    /// value to advance only once per upload.
    contact: LeaderContact,
    /// The manifest of the archive that contains the claim.
    manifest: Manifest,
    /// The time of the newest log object.
    last_log: Moment,
}

/// The result of one attempt to upload entries.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shipped {
    /// More entries are already waiting.
    Partial,
    /// All waiting entries were uploaded.
    All,
    /// There was nothing to upload.
    Nothing,
}

impl Shipping {
    /// Runs until the member stops.
    pub async fn run(mut self, times: &Mutex<EntryTimes>) {
        let (mut contact, mut retry) = (LeaderContact::new(self.host.clone()), RETRY_DELAY);
        // Run at least once, so that a member that stops right after starting still uploads what it applied.
        loop {
            let started = self.host.now();
            if let Err(error) = self.attach_and_ship(times, &mut contact).await {
                self.reporter.report_error(Operation::Log, &error.to_string());
                self.reporter.start_step(WAITING);
                if error.is_outage() {
                    self.unverified_since = None;
                    self.reporter.not_shipping()
                } else {
                    self.reporter.detached()
                }
                drop(self.tap.take_initial_snapshot());
                let is_repeated = self.host.now() < started + MAX_RETRY_DELAY && !self.options.is_directory();
                retry = if is_repeated { (2 * retry).min(MAX_RETRY_DELAY) } else { RETRY_DELAY };
                self.pause(retry).await;
            }
            self.tap.close();
            if self.is_stopping() {
                return;
            }
        }
    }

    /// Returns whether the member has applied its last entry.
    pub fn is_stopping(&self) -> bool {
        *self.stopping.borrow() || self.stopping.has_changed().is_err()
    }

    /// Returns whether the database may have an offline change that no full backup holds.
    pub fn has_offline_change(&self) -> bool {
        self.full_uploader.baseline.needs_full_backup()
    }

    /// Returns the delay until the next scheduled full backup, given the time of the last one.
    pub fn until_full_backup(&self, last: Option<Moment>) -> Duration {
        self.options.full_schedule.wait(last, self.host.wall_clock())
    }

    /// Returns the delay until the next scheduled verification, or `None` if verification is disabled.
    pub fn until_verification(&self) -> Option<Duration> {
        let now = self.host.wall_clock();
        self.options.verify_schedule.as_ref().map(|schedule| schedule.wait(Some(now), now))
    }

    /// Returns the settings that this member records in the archive.
    pub fn settings(&self) -> members::Settings {
        let Options { policy, interval, recipients, .. } = &self.options;
        members::Settings::new(&self.name, policy, *interval, recipients)
    }

    /// Sleeps, but returns early if the member stops.
    async fn pause(&mut self, pause: Duration) {
        if !self.is_stopping() {
            let _ = tokio::time::timeout(pause, self.stopping.changed()).await;
        }
    }

    /// Attaches to a timeline, then stands by or ships. Meanwhile it reports whether the timeline is accepted.
    async fn attach_and_ship(
        &mut self,
        times: &Mutex<EntryTimes>,
        contact: &mut LeaderContact,
    ) -> Result<(), ShippingError> {
        // Start buffering applied entries now, so that entries applied before this member becomes the uploader keep
        // their exact times. Buffering stops again if another member holds the upload claim.
        self.tap.open();
        while self.backend.consistent_position().index == 0 {
            if self.is_stopping() {
                return Ok(());
            }
            self.reporter.start_step("waiting for the first log entry");
            self.pause(POLL_INTERVAL).await;
        }
        let (store, reporter) = (self.options.store.clone(), self.reporter.clone());
        let attached = self.attach(contact).await?;
        let manifest = records::read(&store.get(&Name::Manifest).await?).map_err(|source| {
            AttachError::Record { url: store.url().to_owned(), object: Name::Manifest, source }
        })?;
        self.destination.remember(&manifest);
        match self.settings().record(&store, self.member, self.host.wall_clock()).await {
            // If the storage denies the write, log a warning and continue. The credentials may forbid overwriting
            // objects, and such a member must still be able to upload.
            Err(error) if error.is_refusal() => {
                log::warn!("cannot record the backup settings of this member; other members may prune the archive according to this member's previous retention settings",
                    "url" => store.url(), "error" => error.to_string());
            }
            recorded => recorded?,
        }
        let timeline = attached.line;
        let is_unaccepted = acceptance::check(&store, timeline, &reporter).await?;
        reporter.set_timeline(timeline);
        attached.newest_full.into_iter().for_each(|time| reporter.set_last_full(time));
        let own = Shipper {
            member: self.member,
            name: self.name.clone(),
            nonce: format!("{:x}", OsRandom.next_u64()),
            ..Shipper::default()
        };
        let claim =
            Claim::new(timeline, attached.epoch, own, self.host.now()).with_interval(self.renewal_interval());
        let state = ClaimState {
            claim,
            contact: LeaderContact::new(self.host.clone()),
            manifest,
            last_log: Moment::default(),
        };
        tokio::select! {
            done = self.claim_and_ship(state, times, contact) => done,
            never = acceptance::watch(&store, timeline, is_unaccepted, &reporter) => match never {},
        }
    }

    /// Returns the interval between two renewals of the claim.
    fn renewal_interval(&self) -> Duration {
        match self.options.is_directory() {
            true => claim::INTERVAL,
            false => self.options.interval.saturating_mul(INTERVALS_PER_RENEWAL),
        }
    }

    /// Waits until this member holds the upload claim. Then uploads entries until another member takes the claim or
    /// this member stops.
    async fn claim_and_ship(
        &mut self,
        mut state: ClaimState,
        times: &Mutex<EntryTimes>,
        contact: &mut LeaderContact,
    ) -> Result<(), ShippingError> {
        if !self.stand_by(&mut state, times).await? {
            return Ok(());
        }
        self.tap.open();
        // Replace the leader contact tracker, because its ReadIndex results date from before the wait for the claim.
        *contact = LeaderContact::new(self.host.clone());
        let (store, clock) = (self.options.store.clone(), self.host.clock().clone());
        match state.hold_during(&store, &*clock, self.attach(contact)).await {
            Some(Ok(attached)) if attached.line == state.claim.line() => {
                self.ship(state, attached, times, contact).await
            }
            // This member must not upload to the timeline, so release the claim. Before a member starts a new timeline,
            // it checks that the claim of the previous timeline is no longer being renewed. This member's own renewals
            // would make that check fail.
            Some(Err(
                ShippingError::Attach(AttachError::Alive { .. } | AttachError::Superseded { .. })
                | ShippingError::Unencrypted(_),
            )) => {
                let stored = state.claim.stored();
                Ok(state.claim.end(&store, stored).await?)
            }
            Some(Err(error)) => Err(error),
            Some(Ok(_)) | None => Ok(()),
        }
    }

    /// Waits while another member uploads, and reports that member's backup status. Returns true when this member has
    /// acquired the upload claim, and false if this member is stopping.
    async fn stand_by(
        &mut self,
        state: &mut ClaimState,
        times: &Mutex<EntryTimes>,
    ) -> Result<bool, ShippingError> {
        let (encrypts, mut holder) = (!self.options.recipients.is_empty(), None);
        let mut next_poll = Duration::ZERO;
        let snapshot_deadline = self.host.now() + INITIAL_SNAPSHOT_TIMEOUT;
        loop {
            let now = self.host.now();
            self.reporter.start_step(WAITING);
            if now >= next_poll {
                next_poll = now + claim::INTERVAL;
                state.poll_leader();
                self.clock_check.is_steady(now, self.host.wall_clock());
            }
            // If this member has encryption keys and the uploading member does not encrypt, this member takes over the
            // uploads.
            let is_unencrypted = encrypts && state.claim.reported().is_some_and(|report| !report.encrypted);
            state.claim.give_up_on(holder.filter(|holder| self.holder.is_gone(*holder) || is_unencrypted));
            if state.claim.is_due(now) {
                let check = self.options.is_directory();
                let Role::Waits(other) = self.poll_claim(state, (0, Moment::default()), check).await? else {
                    return Ok(true);
                };
                let report = state.claim.reported();
                if !encrypts && report.is_some_and(|report| report.encrypted) {
                    return Err(ShippingError::Unencrypted(self.options.store.url().to_owned()));
                }
                self.tap.close();
                self.reporter.clear_error(Operation::Log);
                holder = other.as_ref().map(|other| other.member);
                if let Some(other) = other {
                    self.reporter.stands_by(&other, report);
                    let has_uploaded_since =
                        self.tap.initial_position().is_none_or(|(initial, _)| other.shipped > initial.index);
                    if !self.has_offline_change() || has_uploaded_since || now >= snapshot_deadline {
                        drop(self.tap.take_initial_snapshot());
                    }
                    times.lock().forget(other.shipped);
                }
            }
            self.pause(POLL_INTERVAL).await;
            if self.is_stopping() {
                return Ok(false);
            }
        }
    }

    /// Reads or renews the claim. If `check` is set, it first checks that the archive still exists.
    async fn poll_claim(
        &self,
        state: &mut ClaimState,
        stored: (u64, Moment),
        check: bool,
    ) -> Result<Role, ShippingError> {
        let (store, now) = (&self.options.store, self.host.now());
        let poll = async {
            if check {
                self.destination.check(store, &state.manifest).await?;
            }
            Ok(state.claim.poll(store, now, stored).await?)
        };
        let timeout = |_| ShippingError::Timeout(store.url().to_owned());
        tokio::time::timeout(CLAIM_TIMEOUT, poll).await.map_err(timeout)?
    }

    /// If the archive is a directory, checks that it is still mounted. Call this before a write.
    async fn check_mount(&self, state: &ClaimState) -> Result<(), DestinationError> {
        match self.options.is_directory() {
            true => self.destination.check(&self.options.store, &state.manifest).await,
            false => Ok(()),
        }
    }

    /// Finds the timeline and the position in it from which this member continues.
    async fn attach(&mut self, contact: &mut LeaderContact) -> Result<Attached, ShippingError> {
        // For each timeline, the last archived entry and when this member first saw it.
        let mut seen = BTreeMap::new();
        let (started, mut witness) = (self.host.now(), LogPosition::default());
        loop {
            // What `catch_up` waits for if this member is behind the archive: the index of an archived entry that the
            // member has not applied yet, and the time at which the member first saw that entry. If there is no such
            // entry, the index stays at `u64::MAX`, and `catch_up` waits for contact with a quorum instead.
            let mut awaited = (u64::MAX, started);
            let mut encrypted = BTreeMap::new();
            self.reporter.start_step(
                "reading the archive, or waiting until an earlier cluster has stopped writing to it,",
            );
            let store = &self.options.store;
            self.destination.check_expected(store).await?;
            contact.poll();
            let now = self.host.wall_clock();
            let origin = local_record::read(&**self.host.disk(), &self.origin_file)?;
            let own = Own { cluster: self.cluster, origin, now };
            let mut wal_error = None;
            let now = self.host.now();
            let mut known = |header: &Header| {
                let seen = seen.entry(header.line).or_insert((header.last, now));
                if seen.0 != header.last {
                    *seen = (header.last, now);
                }
                encrypted.insert(header.line, header.is_encrypted());
                let known = self.look_up(header, contact.has_applied_all_before(seen.1), &mut witness);
                // `NotYet` ends the attempt before it changes the archive.
                let known = known.unwrap_or_else(|error| {
                    wal_error = Some(error);
                    Known::NotYet
                });
                if known == Known::NotYet {
                    awaited = (header.last.index.max(witness.index), seen.1);
                }
                known
            };
            let situation = Situation {
                has_attached: self.destination.has_any()?,
                has_quorum: contact.has_applied_all_before(started),
                waits_for_peers: self.host.members().len() > 1
                    && self.unverified_since.is_none_or(|since| now < since + PEER_TIMEOUT),
            };
            let attached = attach_with(store, &own, situation, &mut known, &mut || OsRandom.next_u64()).await;
            if let Some(error) = wal_error {
                return Err(error.into());
            }
            match attached {
                Err(error @ AttachError::Unverified { .. }) => {
                    self.unverified_since.get_or_insert(now);
                    return Err(error.into());
                }
                Ok(attached) if self.options.recipients.is_empty() => {
                    // This member has no encryption keys, so find out whether the timeline is encrypted. A timeline
                    // that has no log entries yet, such as that of a restored cluster, counts as encrypted if the
                    // archive's newest full backup is encrypted.
                    let is_encrypted = match encrypted.get(&attached.line) {
                        Some(is_encrypted) => *is_encrypted,
                        None => {
                            let catalog = store.outline().await.map_err(AttachError::from)?;
                            let newest = catalog.all_fulls().iter().max_by_key(|full| full.name.time);
                            newest.is_some_and(|full| full.name.encrypted)
                        }
                    };
                    return match is_encrypted {
                        true => Err(ShippingError::Unencrypted(store.url().to_owned())),
                        false => Ok(attached),
                    };
                }
                // The archive has entries that this member has not applied yet. Wait for them; the lag is usually
                // short.
                Err(AttachError::Behind) if !self.is_stopping() => self.catch_up(awaited, contact).await,
                attached => return Ok(attached?),
            }
        }
    }

    /// Waits until this member has applied `index`, or has applied everything that was committed before `seen`. This
    /// may take hours, so it polls local state instead of listing the archive repeatedly.
    async fn catch_up(&mut self, (index, seen): (u64, Duration), contact: &mut LeaderContact) {
        self.reporter.start_step("waiting for this member to catch up with the archive");
        while !self.is_stopping() {
            let has_caught_up = match self.backend.consistent_position().index < index {
                true => contact.has_applied_all_before(seen),
                // The comparison with the archive reads the entries from the WAL.
                false => self.backend.is_durable_in_wal(index),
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
    fn look_up(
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
        let read = wal::read_committed_range(&**self.host.disk(), &self.wal_dir, range, *witness, usize::MAX);
        let entries = match read {
            Ok(entries) => entries,
            // Unlike purged or damaged entries, these may be readable at the next attempt.
            Err(wal::HistoryError::Wal(error @ wal::Error::Io { .. })) if !error.is_damage() => {
                return Err(error);
            }
            Err(_) => Vec::new(),
        };
        if entries.last().is_none_or(|last| last.index != header.last.index) {
            return Ok(if is_durable { Known::Gone } else { Known::NotYet });
        }

        // The archive may hold these entries unchanged, as the first retcd release wrote them, or with login tokens
        // redacted. The two forms can have different fingerprints, so try both.
        let unchanged = entries.iter().fold(0, fingerprint);
        if unchanged == header.fingerprint {
            return Ok(Known::Fingerprint(unchanged));
        }
        Ok(Known::Fingerprint(entries.iter().fold(0, |before, entry| fingerprint(before, &redacted(entry)))))
    }

    /// Returns the position after which a new timeline starts, given the last applied entry.
    ///
    /// The timeline includes that entry if the WAL still has it, or is about to get it. Members can then recognize the
    /// timeline as their own even if the cluster never commits another entry.
    fn timeline_start(&self, applied: LogPosition) -> LogPosition {
        let range = applied.index..=applied.index;
        let is_gone = self.backend.is_durable_in_wal(applied.index)
            && wal::read_committed_range(&**self.host.disk(), &self.wal_dir, range, applied, 0)
                .unwrap_or_default()
                .is_empty();
        match is_gone {
            true => applied,
            false => LogPosition { index: applied.index - 1, term: 0 },
        }
    }

    async fn ship(
        &mut self,
        mut state: ClaimState,
        attached: Attached,
        times: &Mutex<EntryTimes>,
        contact: &mut LeaderContact,
    ) -> Result<(), ShippingError> {
        let is_first = attached.after.is_none() && attached.gone_behind.is_none();
        let (mut chunker, mut maintenance) = self.begin(&mut state, &attached, is_first);
        let (reporter, stored, now) = (self.reporter.clone(), chunker.stored, self.host.now());
        let (mut next_renewal, mut next_object) = (now + claim::INTERVAL, now);
        let (mut last_round, mut was_interrupted) = (now, false);
        loop {
            let (now, is_last) = (self.host.now(), self.is_stopping());
            reporter.start_step(WAITING);
            was_interrupted |=
                reporter.error(Operation::Log).is_some() || now > last_round + claim::TAKEOVER_TIMEOUT;
            last_round = now;
            if now >= next_renewal && !is_last {
                next_renewal = now + claim::INTERVAL;
                if !self.renew(&mut state, &chunker, &mut maintenance).await? {
                    // Another member has taken over the uploads. `stand_by` logs which member that is, so nothing is
                    // logged here.
                    self.holder.displaced();
                    return Ok(());
                }
            }
            if now >= next_object || is_last {
                next_object = now + self.options.interval;
                if was_interrupted && !is_last {
                    match self.has_successor(attached.line).await {
                        Some(true) => return Ok(()),
                        // The outage may last beyond this check, so repeat it after the first successful upload.
                        found => {
                            was_interrupted = found.is_none() || reporter.error(Operation::Log).is_some()
                        }
                    }
                }
                contact.poll();
                chunker.confirmed_until = contact.confirmed_until();
                match self.store_next(&mut state, &mut chunker, &mut maintenance, times).await {
                    Ok(Shipped::Partial) => next_object = now,
                    Ok(Shipped::All) => {}
                    Ok(Shipped::Nothing) if is_last => {
                        maintenance.finish_needed_full_backup(self, attached.line).await;
                        self.check_mount(&state).await?;
                        let stored = self.report(&mut state, &chunker);
                        return Ok(state.claim.end(&self.options.store, stored).await?);
                    }
                    Ok(Shipped::Nothing) => {}
                    Err(error) if is_last || !error.is_outage() => return Err(error),
                    Err(error) => reporter.report_error(Operation::Log, &error.to_string()),
                }
                let encoded = chunker.chunk().map_or(0, |(_, bytes)| bytes.len());
                reporter.set_pending(self.tap.bytes() + encoded);
            }
            // On a new timeline, delay the background tasks, including the first full backup, until some log entries
            // are uploaded. Other members need those entries to recognize the timeline as their cluster's.
            if !is_first || chunker.stored != stored {
                maintenance.poll(self, attached.line, chunker.stored.index).await;
            }
            // Wake up often enough to report a finished full backup promptly.
            let wait = next_object.min(next_renewal).saturating_sub(self.host.now());
            self.pause(wait.min(POLL_INTERVAL)).await;
        }
    }

    /// Returns whether a newer timeline exists. One may have started while this member could not reach the archive.
    /// Returns `None` if the archive does not respond.
    async fn has_successor(&self, timeline: u64) -> Option<bool> {
        let next = Name::Line(timeline + 1);
        let found =
            tokio::time::timeout(claim::TAKEOVER_TIMEOUT, self.options.store.find_object(&next)).await;
        Some(found.ok()?.ok()?.is_some())
    }

    /// Chooses the first entry to upload, and records in the backup status that this member is now the uploader.
    fn begin(&self, state: &mut ClaimState, attached: &Attached, is_first: bool) -> (Chunker, Maintenance) {
        let (applied, until) = (self.backend.consistent_position(), state.claim.until());
        let uploads_initial_snapshot = is_first || (attached.after.is_some() && self.has_offline_change());
        if !uploads_initial_snapshot {
            drop(self.tap.take_initial_snapshot());
        }
        // Choose where the uploads start if there is no snapshot from startup: at the last applied entry. The
        // accompanying time is a lower bound for when the following entries were applied.
        let latest = || (applied, attached.time.max(until).min(self.host.wall_clock()));
        let (position, time) = self.tap.initial_position().filter(|_| is_first).unwrap_or_else(latest);
        let stored = attached.after.unwrap_or_else(|| self.timeline_start(position));
        self.reporter.became_shipper((self.member, &self.name), attached.line, stored.index);
        let before = state.claim.reported().cloned().unwrap_or_default();
        state.last_log = if attached.after.is_some() { attached.time } else { before.last_log };
        if before.window_start > Moment::default() {
            self.reporter.set_window_start(Some(before.window_start));
        }
        attached.newest_full.into_iter().for_each(|time| self.reporter.set_last_full(time));
        if let Some(last) = attached.gone_behind.filter(|last| *last < stored.index) {
            self.reporter.report_gap(last + 1, stored.index);
        }

        let mut maintenance = Maintenance::new(self, attached.newest_full);
        if self.has_offline_change() && !is_first {
            log::info!(
                "taking a full backup, because the database may have been changed while this member was stopped"
            );
            maintenance.require_full_backup(stored.index);
        }
        (Chunker::new(attached.line, stored, time, until, applied), maintenance)
    }

    /// Sets the backup status that the next renewal of the upload claim publishes. Returns the last archived index and
    /// the time up to which the archive is complete.
    fn report(&self, state: &mut ClaimState, chunker: &Chunker) -> (u64, Moment) {
        let (last_log, encrypted) = (state.last_log, !self.options.recipients.is_empty());
        let stored = (chunker.stored.index, chunker.until);
        state.claim.report(Report { last_log, encrypted, ..self.reporter.report() }, stored);
        stored
    }

    /// Renews the upload claim if a renewal is due. Returns `false` if another member has taken over the uploads.
    async fn renew(
        &self,
        state: &mut ClaimState,
        chunker: &Chunker,
        maintenance: &mut Maintenance,
    ) -> Result<bool, ShippingError> {
        state.poll_leader();
        let stored = self.report(state, chunker);
        if !state.claim.is_due(self.host.now()) {
            return Ok(true);
        }
        match self.poll_claim(state, stored, true).await {
            Ok(Role::Waits(_)) => return Ok(false),
            Ok(Role::Ships) if chunker.chunk().is_none() => self.upload_succeeded(maintenance),
            Ok(Role::Ships) => {}
            Err(error) if !error.is_outage() => return Err(error),
            // The renewal failed, but the claim has not expired yet, so there is time for another attempt.
            Err(ShippingError::Store(_)) if state.claim.holds(self.host.now()) => {}
            Err(error) => self.reporter.report_error(Operation::Log, &error.to_string()),
        }
        Ok(true)
    }

    /// Clears the upload error after a successful write to the object storage.
    fn upload_succeeded(&self, maintenance: &mut Maintenance) {
        if self.reporter.clear_error(Operation::Log) {
            maintenance.recovered(self.host.now());
        }
    }

    /// Uploads the next chunk of entries, if there is one.
    async fn store_next(
        &self,
        state: &mut ClaimState,
        chunker: &mut Chunker,
        maintenance: &mut Maintenance,
        times: &Mutex<EntryTimes>,
    ) -> Result<Shipped, ShippingError> {
        let next = chunker.next(self, &mut times.lock())?;
        match next {
            Next::Chunk => {}
            Next::Nothing => {
                self.reporter.set_archived(chunker.until, chunker.stored.index, None);
                self.reporter.set_lag(Duration::ZERO);
                return Ok(Shipped::Nothing);
            }
            Next::Later => return Ok(Shipped::Nothing),
            Next::Gap(first, last) => {
                self.reporter.report_gap(first, last);
                maintenance.require_full_backup(last);
                return Ok(Shipped::Partial);
            }
        }
        let Some((header, bytes)) = chunker.chunk().cloned() else { return Ok(Shipped::Nothing) };
        let name = header.object_name();
        self.check_mount(state).await?;
        let store = &self.options.store;
        let mut put = pin!(store.put_log(name, bytes));
        match state.hold_during(store, &**self.host.clock(), put.as_mut()).await {
            Some(stored) => stored?,
            // Another member has taken over the uploads. Finish this upload anyway: that is harmless, because the other
            // member would upload the same entries.
            None => put.await?,
        }
        self.upload_succeeded(maintenance);
        maintenance.count_object();
        state.last_log = name.time;
        let is_more = chunker.mark_uploaded();
        times.lock().forget(header.last.index);
        self.reporter.set_archived(chunker.until, header.last.index, header.revision);
        let age = Duration::from_millis(self.host.wall_clock().0.saturating_sub(header.last_time.0));
        self.reporter.set_lag(age.saturating_sub(self.options.interval));
        Ok(if is_more { Shipped::Partial } else { Shipped::All })
    }
}

impl ClaimState {
    /// Records in the claim whether this member is in contact with a leader.
    fn poll_leader(&mut self) {
        self.contact.poll();
        self.claim.set_in_contact(self.contact.is_in_contact());
    }

    /// Keeps renewing the claim while `work` runs. Returns `None` if another member has taken the claim.
    async fn hold_during<T>(
        &mut self,
        store: &Store,
        clock: &dyn Clock,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let now = || {
            self.contact.poll();
            (clock.now(), self.contact.is_in_contact())
        };
        self.claim.hold_during(store, now, work).await
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use backend::WriteSet;
    use backup::chunk::Builder;
    use types::{CompatVersion, Entry, HardState};
    use wal::Wal;

    use super::*;
    use crate::MemberSetup;
    use crate::host::tests::IsolatedHost;
    use crate::status::tests::TestClock;
    use crate::worker::Worker;

    const APPLIED: LogPosition = LogPosition { index: 3, term: 2 };
    const RULES: Rules =
        Rules { compat: CompatVersion::V3_7, persist_checkpoints: false, minimum_ttl_seconds: 2 };

    /// A member that has applied the entries up to [`APPLIED`], none of which is in its WAL or its tap.
    struct Stalled {
        shipping: Shipping,
        clock: Arc<TestClock>,
        wal: Wal,
        _stop: watch::Sender<bool>,
        _archive: tempfile::TempDir,
    }

    fn entries() -> Vec<Entry> {
        (1..=APPLIED.index).map(|index| Entry { index, term: APPLIED.term, ..Entry::default() }).collect()
    }

    impl Stalled {
        fn new() -> Self {
            let (clock, archive) = (Arc::new(TestClock::default()), tempfile::tempdir().unwrap());
            let host: Arc<dyn Host> = Arc::new(IsolatedHost::new(clock.clone()));
            let (disk, url) = (host.disk().clone(), archive.path().display().to_string());
            let backend = Backend::open(disk.clone(), Path::new("db"), backend::Options::default()).unwrap();
            let metadata = wal::format::encode_metadata(&wal::Metadata::default());
            let wal_options = wal::Options { segment_bytes: 4096, no_sync: true };
            let wal = Wal::create(disk.clone(), Path::new("wal"), &metadata, wal_options).unwrap();
            let setup = MemberSetup {
                cluster_id: ClusterId(7),
                member_id: MemberId(1),
                name: "m1".to_owned(),
                rules: RULES,
                member_dir: "member".into(),
                wal_dir: "wal".into(),
                store: Arc::new(mvcc::Store::open(backend.clone()).unwrap().0),
            };
            let destination = Destination::new(disk, &setup.member_dir, &url);
            let options =
                Options::new(&config::Backup { url, ..config::Backup::default() }).unwrap().unwrap();
            let (store, (stop, stopping)) = (options.store.clone(), watch::channel(false));
            let worker = Worker::new(options.into(), setup, host, stopping);
            let shipping = worker.into_shipping(store, destination, watch::Sender::new(false));
            backend.set_durable_index(0);
            backend.append(WriteSet { applied: Some(APPLIED), ..WriteSet::default() });
            Self { shipping, clock, wal, _stop: stop, _archive: archive }
        }

        fn complete_the_wal_write(&mut self) {
            let hard_state = Some(HardState { term: APPLIED.term, vote: 0, commit: APPLIED.index });
            self.wal.append(&wal::Batch { entries: &entries(), hard_state }).unwrap();
            self.wal.sync().unwrap();
            self.shipping.backend.set_durable_index(APPLIED.index);
        }

        /// Returns the next result of `chunker` other than [`Next::Later`], if there is one within a minute.
        fn poll(&self, chunker: &mut Chunker) -> Option<Next> {
            (0..60).find_map(|_| {
                self.clock.advance(Duration::from_secs(1));
                let next = chunker.next(&self.shipping, &mut EntryTimes::default()).unwrap();
                (!matches!(next, Next::Later)).then_some(next)
            })
        }
    }

    fn chunker() -> Chunker {
        Chunker::new(1, LogPosition::default(), Moment::default(), Moment::default(), APPLIED)
    }

    #[tokio::test]
    async fn entries_that_wait_for_the_wal_cause_no_gap() {
        let (mut member, mut chunker) = (Stalled::new(), chunker());
        assert!(member.poll(&mut chunker).is_none());
        assert_eq!(member.shipping.timeline_start(APPLIED).index, APPLIED.index - 1);
        member.complete_the_wal_write();
        assert!(matches!(member.poll(&mut chunker), Some(Next::Chunk)));
        assert_eq!(chunker.chunk().map(|(header, _)| (header.first(), header.last)), Some((1, APPLIED)));
    }

    #[tokio::test]
    async fn durable_entries_that_the_wal_lacks_cause_a_gap() {
        let member = Stalled::new();
        member.shipping.backend.set_durable_index(APPLIED.index);
        assert!(matches!(member.poll(&mut chunker()), Some(Next::Gap(1, 3))));
        assert_eq!(member.shipping.timeline_start(APPLIED), APPLIED);
    }

    #[tokio::test(start_paused = true)]
    async fn the_comparison_with_the_archive_waits_for_the_wal() {
        let mut member = Stalled::new();
        let mut builder = Builder::new(RULES, ClusterId(7), MemberId(2), 1, LogPosition::default());
        entries().iter().for_each(|entry| builder.push(Moment(1), entry));
        let (header, _) = builder.finish(None, &[]).unwrap();
        let mut contact = LeaderContact::new(member.shipping.host.clone());
        let mut catches_up = async |shipping: &mut Shipping| {
            let caught_up = shipping.catch_up((APPLIED.index, Duration::ZERO), &mut contact);
            tokio::time::timeout(Duration::from_secs(60), caught_up).await.is_ok()
        };
        let witness = &mut LogPosition::default();
        assert_eq!(member.shipping.look_up(&header, true, witness).unwrap(), Known::NotYet);
        assert!(!catches_up(&mut member.shipping).await);
        member.complete_the_wal_write();
        assert!(catches_up(&mut member.shipping).await);
        assert_eq!(
            member.shipping.look_up(&header, true, witness).unwrap(),
            Known::Fingerprint(header.fingerprint)
        );
    }

    #[tokio::test]
    async fn durable_entries_whose_commit_is_not_in_the_wal_yet_cause_no_gap() {
        let mut member = Stalled::new();
        let last = LogPosition { index: APPLIED.index - 1, ..APPLIED };
        let (durable, pending) = (&entries()[..last.index as usize], &entries()[last.index as usize..]);
        member.wal.append(&wal::Batch { entries: durable, hard_state: None }).unwrap();
        member.wal.sync().unwrap();
        member.shipping.backend.set_durable_index(last.index);
        let mut builder = Builder::new(RULES, ClusterId(7), MemberId(2), 1, LogPosition::default());
        durable.iter().for_each(|entry| builder.push(Moment(1), entry));
        let (header, _) = builder.finish(None, &[]).unwrap();
        let witness = &mut LogPosition::default();
        let mut chunker = Chunker::new(1, LogPosition::default(), Moment::default(), Moment::default(), last);
        assert_eq!(member.shipping.look_up(&header, true, witness).unwrap(), Known::NotYet);
        assert!(member.poll(&mut chunker).is_none());

        // The WAL reaches the entry that was applied then, while the member stays ahead of it.
        member.wal.append(&wal::Batch { entries: pending, hard_state: None }).unwrap();
        member.wal.sync().unwrap();
        member.shipping.backend.set_durable_index(APPLIED.index);
        let later = LogPosition { index: APPLIED.index + 1, ..APPLIED };
        member.shipping.backend.append(WriteSet { applied: Some(later), ..WriteSet::default() });
        assert_eq!(
            member.shipping.look_up(&header, true, witness).unwrap(),
            Known::Fingerprint(header.fingerprint)
        );
        assert!(matches!(member.poll(&mut chunker), Some(Next::Chunk)));
    }

    #[tokio::test]
    async fn a_failed_read_of_the_wal_does_not_pass_for_purged_entries() {
        let mut member = Stalled::new();
        member.complete_the_wal_write();
        let mut builder = Builder::new(RULES, ClusterId(7), MemberId(2), 1, LogPosition::default());
        entries().iter().for_each(|entry| builder.push(Moment(1), entry));
        let (header, _) = builder.finish(None, &[]).unwrap();

        member.shipping.wal_dir = "unmounted".into();
        assert!(member.shipping.look_up(&header, true, &mut LogPosition::default()).is_err());
    }

    #[tokio::test]
    async fn a_member_does_not_attach_while_its_origin_is_unreadable() {
        let mut member = Stalled::new();
        member.shipping.host.disk().create_dir_all(&member.shipping.origin_file, 0o700).unwrap();

        let mut contact = LeaderContact::new(member.shipping.host.clone());
        assert!(matches!(member.shipping.attach(&mut contact).await, Err(ShippingError::Record(_))));
    }
}

//! Uploads committed log entries shortly after they are applied, or stands by while another member does.
//!
//! ```text
//!  attach ─▶ stand by until the claim is free ─▶ attach again ─▶ ship until another member takes the claim
//! ```
//! Each of the three steps has a submodule. The second attach is needed because other members may have uploaded in the
//! meantime. Memory use is bounded by the tap and one chunk, so the member keeps serving even if the object storage
//! fails or hangs.
//!
//! - To *attach* is to find the *timeline*, one continuous history in the archive, that this member's Raft log continues.
//! - The *claim* is a record in the archive that elects the one uploading member, and is renewed like a lease.
//! - The *tap* is the buffer of applied entries, and a *chunk* is a run of them that is uploaded as one object.

mod attach;
mod own_wal;
mod standby;
mod upload;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use backend::Backend;
use backup::Moment;
use backup::age::AgeError;
use backup::attach::AttachError;
use backup::chunk::Rules;
use backup::claim::{self, Claim, Role};
use backup::keys::KeyMismatch;
use backup::layout::Name;
use backup::members;
use backup::records::{self, Manifest, Shipper};
use backup::store::{Store, StoreError};
use env::real::OsRandom;
use env::{Clock, Random as _};
use parking_lot::Mutex;
use telemetry::log;
use tokio::sync::watch;
use types::{ClusterId, MemberId};

use crate::Host;
use crate::clock_check::ClockCheck;
use crate::destination::{Destination, DestinationError};
use crate::entry_times::EntryTimes;
use crate::full_backup::FullUploader;
use crate::holder_link::HolderLink;
use crate::leader_contact::LeaderContact;
use crate::local_record::UnreadableRecord;
use crate::overdue::Overdue;
use crate::renewals::Renewals;
use crate::scratch_restore::ScratchRestore;
use crate::status::{Operation, Reporter};
use crate::tap::Tap;
use crate::{Options, acceptance};
use standby::Standby;

/// The interval at which the shipper polls local state, such as whether this member has caught up and whether the
/// holder of the claim is still connected.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long to wait after an error before looking for this member's timeline in the archive again. If the archive is in
/// a bucket, the delay doubles with each failure, because each attempt costs list requests.
const RETRY_DELAY: Duration = Duration::from_secs(2);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(20);
/// How long a starting member waits for the first reading of a peer's clock. It is longer than the interval of probes.
const PEER_CLOCK_TIMEOUT: Duration = Duration::from_secs(5);
const CLOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long reading or renewing the claim may take.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(15);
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
    /// See [`backup::attach::Situation::has_met_other_cluster`].
    pub has_met_other_cluster: bool,
    pub wal_dir: PathBuf,
    /// When reading each of these WAL files first failed with EIO.
    pub first_media_errors: Mutex<BTreeMap<PathBuf, Duration>>,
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
    pub renewals: Renewals,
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
    #[error(transparent)]
    Keys(#[from] KeyMismatch),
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
    overdue: Overdue,
    /// A change that the claim record does not state yet.
    offline_change: Option<records::OfflineChange>,
}

/// Whether a poll of the claim first checks that the URL still leads to the archive.
enum ArchiveCheck {
    Required,
    Skipped,
}

impl Shipping {
    /// Runs until the member stops.
    pub async fn run(mut self, times: &Mutex<EntryTimes>) {
        let mut contact = LeaderContact::new(self.host.clone());
        let mut retry_delay = RETRY_DELAY;
        // Run at least once, so that a member that stops right after starting still uploads what it applied.
        loop {
            let started = self.host.now();
            if let Err(error) = self.attach_and_ship(times, &mut contact).await {
                self.report_interruption(&error);
                // The interruption may last, and the database file grows while a snapshot is held.
                drop(self.tap.take_initial_snapshot());

                retry_delay = self.next_retry_delay(retry_delay, started);
                self.pause(retry_delay).await;
            }

            self.tap.close();
            if self.is_stopping() {
                return;
            }
        }
    }

    /// Returns the delay after a failed attempt that began at `started`. An attempt that ran for a while resets the delay.
    fn next_retry_delay(&self, previous: Duration, started: Duration) -> Duration {
        let has_failed_at_once = self.host.now() < started + MAX_RETRY_DELAY;
        if has_failed_at_once && !self.options.is_directory() {
            (2 * previous).min(MAX_RETRY_DELAY)
        } else {
            RETRY_DELAY
        }
    }

    fn report_interruption(&mut self, error: &ShippingError) {
        let operation =
            if matches!(error, ShippingError::Keys(_)) { Operation::Keys } else { Operation::Log };
        self.reporter.report_error(operation, &error.to_string());
        self.reporter.start_step(WAITING);
        if error.is_outage() {
            self.unverified_since = None;
            self.reporter.not_shipping();
        } else {
            self.reporter.detached();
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

        self.check_clock().await?;
        let attached = self.attach(contact).await?;
        self.reporter.clear_error(Operation::Keys);
        let manifest = self.register().await?;

        let store = self.options.store.clone();
        let reporter = self.reporter.clone();
        let timeline = attached.line;
        let is_unaccepted = acceptance::check(&store, timeline, &reporter).await?;
        reporter.set_timeline(timeline);
        if let Some(time) = attached.newest_full {
            reporter.set_last_full(time);
        }

        let own = Shipper {
            member: self.member,
            name: self.name.clone(),
            nonce: format!("{:x}", OsRandom.next_u64()),
            ..Shipper::default()
        };
        let claim = Claim::new(timeline, attached.epoch, own, self.host.now())
            .with_interval(self.renewal_interval())
            .with_keys(self.options.keys());
        let state = ClaimState {
            claim,
            contact: LeaderContact::new(self.host.clone()),
            manifest,
            last_log: Moment::default(),
            overdue: Overdue::default(),
            offline_change: None,
        };
        tokio::select! {
            done = self.claim_and_ship(state, times, contact) => done,
            never = acceptance::watch(&store, timeline, is_unaccepted, &reporter) => match never {},
        }
    }

    /// Waits until another clock has been compared with this member's, if there is one. Nothing may be dated before.
    async fn check_clock(&mut self) -> Result<(), StoreError> {
        let clocks = self.host.clocks().clone();
        self.reporter.start_step("comparing this member's clock with another");
        if clocks.is_unchecked() && !self.options.is_directory() {
            // Any response shows the storage's clock.
            self.options.store.find_object(&Name::Manifest).await?;
        }

        let deadline = self.host.now() + PEER_CLOCK_TIMEOUT;
        loop {
            self.host.compare_clocks();
            let awaits_peer = clocks.is_unchecked() && self.host.members().len() > 1;
            if !clocks.had_false_start()
                && (!awaits_peer || self.is_stopping() || self.host.now() >= deadline)
            {
                return Ok(());
            }
            tokio::time::sleep(CLOCK_POLL_INTERVAL).await;
        }
    }

    /// Records the archive in the data directory, and this member's settings in the archive. Returns its manifest.
    async fn register(&self) -> Result<Manifest, ShippingError> {
        let store = &self.options.store;
        let manifest = records::read(&store.get(&Name::Manifest).await?).map_err(|source| {
            AttachError::Record { url: store.url().to_owned(), object: Name::Manifest, source }
        })?;
        self.destination.remember(&manifest);

        match self.settings().record(store, self.member, self.host.wall_clock()).await {
            // If the storage denies the write, log a warning and continue. The credentials may forbid overwriting
            // objects, and such a member must still be able to upload.
            Err(error) if error.is_refusal() => {
                log::warn!("cannot record the backup settings of this member; other members may prune the archive according to this member's previous retention settings",
                    "url" => store.url(), "error" => error.to_string());
            }
            recorded => recorded?,
        }
        Ok(manifest)
    }

    /// Returns the interval between two renewals of the claim.
    fn renewal_interval(&self) -> Duration {
        if self.options.is_directory() {
            claim::INTERVAL
        } else {
            self.options.interval.saturating_mul(INTERVALS_PER_RENEWAL)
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
        match self.stand_by(&mut state, times).await? {
            Standby::Claimed => self.tap.open(),
            Standby::Stopping => return Ok(()),
        }

        // Replace the leader contact tracker, because its ReadIndex results date from before the wait for the claim.
        *contact = LeaderContact::new(self.host.clone());
        let store = self.options.store.clone();
        let clock = self.host.clock().clone();

        let Some(attached) = state.hold_during(&store, &*clock, self.attach(contact)).await else {
            // Another member has taken the claim.
            return Ok(());
        };
        match attached {
            Ok(attached) if attached.line == state.claim.line() => {
                self.ship(state, attached, times, contact).await
            }
            // The cluster is now on another timeline, which has its own claim.
            Ok(_) => Ok(()),
            // This member must not upload to the timeline, so release the claim. Before a member starts a new timeline,
            // it checks that the claim of the previous timeline is no longer being renewed. This member's own renewals
            // would make that check fail.
            Err(
                ShippingError::Attach(AttachError::Alive { .. } | AttachError::Superseded { .. })
                | ShippingError::Keys(_),
            ) => {
                let stored = state.claim.stored();
                Ok(state.claim.end(&store, stored).await?)
            }
            Err(error) => Err(error),
        }
    }

    /// Reads or renews the claim. A renewal publishes `stored`: the last archived index, and the time up to which the
    /// archive is complete.
    async fn poll_claim(
        &self,
        state: &mut ClaimState,
        stored: (u64, Moment),
        check: ArchiveCheck,
    ) -> Result<Role, ShippingError> {
        let store = &self.options.store;
        let now = self.host.now();
        let poll = async {
            if let ArchiveCheck::Required = check {
                self.destination.check(store, &state.manifest).await?;
            }
            let role = state.claim.poll(store, now, stored).await?;
            if role == Role::Ships {
                self.reporter.saw_write(Duration::ZERO);
            }
            Ok(role)
        };
        let timeout = |_| ShippingError::Timeout(store.url().to_owned());
        tokio::time::timeout(CLAIM_TIMEOUT, poll).await.map_err(timeout)?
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
pub(crate) mod tests;

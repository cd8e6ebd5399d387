//! The part of continuous backup that runs in a member. It uploads applied log entries and full backups to the archive,
//! on its own threads.
//!
//! ```text
//!  apply thread ──batches──▶ tap ──▶ shipper ──chunks──▶ archive
//!                                     ▲  ▲
//!                  WAL ──catch-up─────┘  │
//!             database ──full backups────┘
//! ```
//! The member never waits for the object storage. Entries that do not fit into the [`Tap`] are read from the WAL later.
//! The member keeps them there while its disk has space ([`Agent::archived_index`]).
//! If the WAL no longer has them, the archive has a gap and the agent takes a full backup. No failure of the backup
//! stops the member: see [`Agent`] and [`panics`].
//!
//! The server describes the member with a [`MemberSetup`] and implements [`Host`]. The crate `backup` defines the
//! archive's format.
//!
//! Assertions run only where a panic is contained, so a failed one stops the backup and not the member.
//!
//! Terms:
//! - The *shipper* is the one member that currently uploads. It holds the *claim*, a record in the archive that it
//!   renews like a lease. The other members stand by to take over.
//! - A *timeline* is one continuous history in the archive. A restored or re-created cluster starts a new one. Stored
//!   records and RPCs call it `line`.
//! - A member *attaches* by finding the timeline and the last archived entry that match its own log.

#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod acceptance;
mod agent;
mod baseline;
mod chunker;
mod clock_check;
mod clocks;
mod completeness;
mod destination;
mod entry_times;
mod full_backup;
mod holder_link;
mod host;
mod keyless;
mod leader_contact;
mod local_record;
mod maintenance;
mod memory_guard;
mod overdue;
pub mod panics;
mod rate;
mod renewals;
mod repair_source;
mod request_error;
mod revision_times;
mod rpc;
mod scratch_restore;
mod shipper;
mod status;
mod tap;
mod worker;

use std::time::Duration;

use backup::age::{KeyError, Recipient};
use backup::keys::Keys;
use backup::retention::{Policy, PolicyError};
use backup::store::{OpenError, Store, check_url};
use backup::{Schedule, ScheduleError};

pub use agent::{Agent, RunningAgent};
pub use clocks::Clocks;
pub use host::{Host, MemberSetup};
pub use tap::Tap;

/// The lower limit of `--backup-interval`. Each interval with writes costs one request to the object storage.
const MIN_INTERVAL: Duration = Duration::from_millis(10);

/// The backup settings, with an archive that is already open.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// The archive to upload to.
    pub store: Store,
    /// The interval between two uploads of log entries.
    pub interval: Duration,
    /// The schedule of full backups.
    pub full_schedule: Schedule,
    /// The schedule of archive verification, or `None` to disable it.
    pub verify_schedule: Option<Schedule>,
    /// The public keys to encrypt the archive to. If there are none, the archive is not encrypted.
    pub recipients: Vec<Recipient>,
    /// The retention policy.
    pub policy: Policy,
}

/// The parsed backup flags. Unlike `Options`, they need no open archive: the agent reads the credentials and opens
/// the archive in the background.
#[derive(Clone, Debug)]
pub struct Settings {
    url: String,
    interval: Duration,
    full_schedule: Schedule,
    verify_schedule: Option<Schedule>,
    /// Whether verification was requested although the archive is encrypted. A member has no private key, so it cannot
    /// verify such an archive.
    cannot_verify: bool,
    /// The maximum size in bytes of the entries that are buffered in memory for upload.
    spool_bytes: usize,
    recipients: Vec<Recipient>,
    policy: Policy,
    /// Why nothing may be uploaded: encryption may have been requested, and would not happen.
    refusal: Option<String>,
}

/// An invalid backup setting.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// `--backup-url` is invalid, or the archive cannot be opened.
    #[error("--backup-url: {0}")]
    Place(#[from] OpenError),
    /// `--backup-full-schedule` cannot be parsed.
    #[error("--backup-full-schedule: {0}")]
    Schedule(ScheduleError),
    /// `--backup-verify-schedule` cannot be parsed.
    #[error("--backup-verify-schedule: {0}")]
    VerifySchedule(ScheduleError),
    /// Verification and encryption are both enabled, but a member has no private key.
    #[error(
        "--backup-verify-schedule: a member has no private key, so it cannot verify an encrypted archive. Remove the \
         flag, and run `etcdutl backup verify --identity` on a machine that has the private key"
    )]
    Unreadable,
    /// `--backup-retention` or `--backup-keep` is invalid.
    #[error("--backup-retention, --backup-keep: {0}")]
    Policy(#[from] PolicyError),
    /// A value of `--backup-encrypt-to` is not an age public key.
    #[error("--backup-encrypt-to: {key}: {source}")]
    Key {
        /// The rejected value. A private key is masked.
        key: String,
        /// The reason why it was rejected.
        source: KeyError,
    },
}

impl Settings {
    /// Parses the flags. Returns `None` if `--backup-url` is not set.
    ///
    /// # Errors
    /// Fails if a flag cannot be parsed. No other backup problem prevents a member from starting.
    pub fn parse(config: &config::Backup) -> Result<Option<Self>, SettingsError> {
        if config.url.is_empty() {
            return Ok(None);
        }

        let recipients = parse_recipients(&config.encrypt_to)?;
        let verify_schedule: Option<Schedule> = match config.verify_schedule.as_str() {
            "" => None,
            text => Some(text.parse().map_err(SettingsError::VerifySchedule)?),
        };
        let cannot_verify = verify_schedule.is_some() && !recipients.is_empty();
        check_url(&config.url)?;

        // A program that embeds a member builds its settings without `config::load`.
        let mut refusal = config.refusal.clone();
        if recipients.is_empty() && !config.encrypt_to.is_empty() {
            refusal.get_or_insert_with(|| "--backup-encrypt-to is empty".to_owned());
        }

        Ok(Some(Self {
            url: config.url.clone(),
            refusal,
            cannot_verify,
            verify_schedule: if cannot_verify { None } else { verify_schedule },
            recipients,
            policy: Policy::parse(&config.retention, &config.keep)?,
            full_schedule: config.full_schedule.parse().map_err(SettingsError::Schedule)?,
            interval: config.interval.to_std().max(MIN_INTERVAL),
            // The buffer of entries to upload (the tap) gets half of the configured memory limit. The other half is for
            // batches that were taken from that buffer and are being uploaded.
            spool_bytes: usize::try_from(config.spool_bytes / 2).unwrap_or(usize::MAX),
        }))
    }

    fn into_options(self, store: Store) -> Options {
        let Self { interval, full_schedule, verify_schedule, recipients, policy, .. } = self;
        Options { store, interval, full_schedule, verify_schedule, recipients, policy }
    }
}

/// Parses the values of `--backup-encrypt-to`.
fn parse_recipients(keys: &[String]) -> Result<Vec<Recipient>, SettingsError> {
    let mut recipients = Vec::new();
    for key in keys.iter().filter(|key| !key.trim().is_empty()) {
        let is_private = key.to_uppercase().contains("AGE-SECRET-KEY");
        let shown = if is_private { "AGE-SECRET-KEY-***" } else { key };
        recipients
            .push(key.trim().parse().map_err(|source| SettingsError::Key { key: shown.to_owned(), source })?);
    }
    Ok(recipients)
}

impl Options {
    fn keys(&self) -> Keys {
        Keys::new(&self.recipients)
    }

    /// Returns whether the archive is a directory. Requests to a directory are free, but its mount can disappear at any
    /// time.
    fn is_directory(&self) -> bool {
        let url = self.store.url();
        url.starts_with('/') || url.get(..5).is_some_and(|scheme| scheme.eq_ignore_ascii_case("file:"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `--backup-encrypt-to=$KEY` with an unset variable must not silently disable encryption.
    #[test]
    fn an_empty_key_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let url = directory.path().display().to_string();
        let with = |encrypt_to| {
            Settings::parse(&config::Backup { url: url.clone(), encrypt_to, ..config::Backup::default() })
        };
        assert_eq!(with(Vec::new()).unwrap().unwrap().refusal, None);
        assert!(with(vec![String::new()]).unwrap().unwrap().refusal.is_some());
    }
}

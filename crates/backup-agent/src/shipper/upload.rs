//! The loop of the member that holds the claim: it renews the claim, uploads chunks, and runs the background tasks.
//!
//! - The *claim* is a record in the archive that elects the one uploading member, and is renewed like a lease.
//! - A *chunk* is a run of Raft entries that is uploaded as one object.
//! - A *timeline* is one continuous history in the archive. Stored records call it `line`.
//! - The *initial snapshot* is the database as it was when the member started. It can serve as a full backup.
//! - An *offline change* is one that a tool has made to the database while the member was stopped.
//!
//! [`Attached`] says where the archive ends, which decides where the uploads start:
//!
//! | The timeline | `after` | `gone_behind` | The uploads start |
//! |---|---|---|---|
//! | Ends with an entry that this member has | That entry | `None` | After it |
//! | Ends before this member's WAL begins | `None` | Its last index | At the last applied entry, after a gap |
//! | Is new | `None` | `None` | At the initial snapshot, or else at the last applied entry |

use std::pin::pin;
use std::time::Duration;

use backup::Moment;
use backup::attach::Attached;
use backup::claim::{self, Role};
use backup::layout::Name;
use backup::records::Report;
use parking_lot::Mutex;
use telemetry::log;
use types::LogPosition;

use super::{ClaimState, POLL_INTERVAL, Shipping, ShippingError, WAITING};
use crate::chunker::{Chunker, Next};
use crate::destination::DestinationError;
use crate::entry_times::EntryTimes;
use crate::leader_contact::LeaderContact;
use crate::maintenance::Maintenance;
use crate::status::Operation;

/// The result of one attempt to upload entries.
enum Shipped {
    /// More entries are already waiting.
    Partial,
    /// All waiting entries were uploaded.
    All,
    /// There was nothing to upload.
    Nothing,
}

impl Shipping {
    /// Uploads until the member stops, another member takes the claim, or a newer timeline begins.
    pub(super) async fn ship(
        &mut self,
        mut state: ClaimState,
        attached: Attached,
        times: &Mutex<EntryTimes>,
        contact: &mut LeaderContact,
    ) -> Result<(), ShippingError> {
        assert_eq!(
            attached.line,
            state.claim.line(),
            "a member may upload only to the timeline that it has claimed"
        );
        let is_new_timeline = attached.after.is_none() && attached.gone_behind.is_none();
        let (mut chunker, mut maintenance) = self.begin(&mut state, &attached, is_new_timeline);
        let start = chunker.stored;

        let mut last_round = self.host.now();
        let mut next_renewal = last_round + claim::INTERVAL;
        let mut next_upload = last_round;
        // Whether a restored cluster may have begun a newer timeline without this member noticing.
        let mut may_have_successor = false;
        loop {
            let now = self.host.now();
            let is_stopping = self.is_stopping();
            self.reporter.start_step(WAITING);

            // A newer timeline can begin while this member is paused or cannot reach the archive.
            if self.has_upload_error() || now > last_round + claim::TAKEOVER_TIMEOUT {
                may_have_successor = true;
            }
            last_round = now;

            if now >= next_renewal && !is_stopping {
                next_renewal = now + claim::INTERVAL;
                if !self.renew(&mut state, &chunker, &mut maintenance).await? {
                    // `stand_by` logs which member has taken over.
                    self.holder.displaced();
                    return Ok(());
                }
            }

            if now >= next_upload || is_stopping {
                next_upload = now + self.options.interval;
                if may_have_successor && !is_stopping {
                    match self.has_successor(attached.line).await {
                        Some(true) => return Ok(()),
                        // The outage may last beyond this check, so repeat it after the first successful upload.
                        Some(false) => may_have_successor = self.has_upload_error(),
                        None => {}
                    }
                }

                contact.poll();
                chunker.completeness.confirm(contact.confirmed_until());
                match self.store_next(&mut state, &mut chunker, &mut maintenance, times).await {
                    Ok(Shipped::Nothing) if is_stopping => {
                        return self.end(state, &chunker, &mut maintenance).await;
                    }
                    Ok(Shipped::Partial) => next_upload = now,
                    Ok(Shipped::All | Shipped::Nothing) => {}
                    Err(error) if is_stopping || !error.is_outage() => return Err(error),
                    Err(error) => self.reporter.report_error(Operation::Log, &error.to_string()),
                }
                let encoded_bytes = chunker.chunk().map_or(0, |(_, bytes)| bytes.len());
                self.reporter.set_pending(self.tap.bytes() + encoded_bytes);
            }

            // On a new timeline, delay the background tasks, including the first full backup, until some log entries
            // are uploaded. Other members need those entries to recognize the timeline as their cluster's.
            if !is_new_timeline || chunker.stored != start {
                maintenance.poll(self, attached.line, chunker.stored.index).await;
            }

            // Wake up often enough to report a finished full backup promptly.
            let wait = next_upload.min(next_renewal).saturating_sub(self.host.now());
            self.pause(wait.min(POLL_INTERVAL)).await;
        }
    }

    fn has_upload_error(&self) -> bool {
        self.reporter.error(Operation::Log).is_some()
    }

    /// Returns whether a newer timeline exists, or `None` if the archive does not respond.
    async fn has_successor(&self, timeline: u64) -> Option<bool> {
        let next = Name::Line(timeline + 1);
        match tokio::time::timeout(claim::TAKEOVER_TIMEOUT, self.options.store.find_object(&next)).await {
            Ok(Ok(found)) => Some(found.is_some()),
            Ok(Err(_)) | Err(_) => None,
        }
    }

    /// Chooses the first entry to upload, and records in the backup status that this member is now the uploader.
    fn begin(
        &self,
        state: &mut ClaimState,
        attached: &Attached,
        is_new_timeline: bool,
    ) -> (Chunker, Maintenance) {
        let applied = self.backend.consistent_position();
        // The previous holder of the claim has archived everything that was committed before this time.
        let until = state.claim.until();
        let uploads_initial_snapshot =
            is_new_timeline || (attached.after.is_some() && self.has_offline_change());
        if !uploads_initial_snapshot {
            drop(self.tap.take_initial_snapshot());
        }

        // Unless the archive has an entry to continue from, the uploads start at the initial snapshot or at the last
        // applied entry. `time` is a lower bound for when the following entries were applied.
        let (position, time) = match self.tap.initial_position() {
            Some(initial) if is_new_timeline => initial,
            Some(_) | None => (applied, attached.time.max(until).min(self.host.wall_clock())),
        };
        let stored = attached.after.unwrap_or_else(|| self.timeline_start(position));
        self.take_over_status(state, attached, stored.index);

        let mut maintenance = Maintenance::new(self, attached.newest_full);
        if self.has_offline_change() && !is_new_timeline {
            log::info!(
                "taking a full backup, because the database may have been changed while this member was stopped"
            );
            maintenance.require_full_backup(stored.index);
        }
        (Chunker::new(attached.line, stored, time, until, applied), maintenance)
    }

    /// Continues the backup status from the archive and from the last report of the previous shipper.
    fn take_over_status(&self, state: &mut ClaimState, attached: &Attached, stored_index: u64) {
        self.reporter.became_shipper(self.member, &self.name, attached.line, stored_index);

        let before = state.claim.reported().cloned().unwrap_or_default();
        state.last_log = if attached.after.is_some() { attached.time } else { before.last_log };
        if before.window_start > Moment::default() {
            self.reporter.set_window_start(Some(before.window_start));
        }
        if let Some(time) = attached.newest_full {
            self.reporter.set_last_full(time);
        }
        if let Some(last_archived) = attached.gone_behind
            && last_archived < stored_index
        {
            self.reporter.report_gap(last_archived + 1, stored_index);
        }
    }

    /// Returns the position after which a new timeline starts, given the last applied entry.
    ///
    /// The timeline includes that entry if the WAL still has it, or is about to get it. Members can then recognize the
    /// timeline as their own even if the cluster never commits another entry.
    pub(super) fn timeline_start(&self, applied: LogPosition) -> LogPosition {
        // A failed read does not show that the entry is gone. The chunker reads it again, and reports a gap if it must.
        let is_gone = self.backend.is_durable_in_wal(applied.index)
            && matches!(self.read_own_entries(applied.index..=applied.index, applied), Ok(None));
        if is_gone { applied } else { LogPosition { index: applied.index - 1, term: 0 } }
    }

    /// Releases the claim of a stopping member that has uploaded its last entry.
    async fn end(
        &self,
        mut state: ClaimState,
        chunker: &Chunker,
        maintenance: &mut Maintenance,
    ) -> Result<(), ShippingError> {
        assert!(chunker.chunk().is_none(), "the claim must not end before the last upload");
        maintenance.finish_needed_full_backup(self, chunker.timeline).await;

        self.check_mount(&state).await?;
        let stored = self.report(&mut state, chunker);
        Ok(state.claim.end(&self.options.store, stored).await?)
    }

    /// If the archive is a directory, checks that it is still mounted. Call this before a write.
    async fn check_mount(&self, state: &ClaimState) -> Result<(), DestinationError> {
        if self.options.is_directory() {
            self.destination.check(&self.options.store, &state.manifest).await?;
        }
        Ok(())
    }

    /// Sets the backup status that the next renewal of the upload claim publishes. Returns the last archived index and
    /// the time up to which the archive is complete.
    fn report(&self, state: &mut ClaimState, chunker: &Chunker) -> (u64, Moment) {
        let encrypted = !self.options.recipients.is_empty();
        let stored = (chunker.stored.index, chunker.completeness.until());
        state.claim.report(Report { last_log: state.last_log, encrypted, ..self.reporter.report() }, stored);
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
                self.reporter.set_archived(chunker.completeness.until(), chunker.stored.index, None);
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

        let (header, bytes) = chunker.chunk().cloned().expect("the chunker has announced a chunk");
        assert_eq!(header.line, state.claim.line(), "a chunk must belong to the claimed timeline");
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

        self.reporter.set_archived(chunker.completeness.until(), header.last.index, header.revision);
        let age = Duration::from_millis(self.host.wall_clock().0.saturating_sub(header.last_time.0));
        self.reporter.set_lag(age.saturating_sub(self.options.interval));
        Ok(if is_more { Shipped::Partial } else { Shipped::All })
    }
}

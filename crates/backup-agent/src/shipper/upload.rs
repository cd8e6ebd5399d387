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
use backup::chunk::Provenance;
use backup::claim::{self, Role};
use backup::layout::Name;
use backup::records::{ClockStep, OfflineChange, Report, Unarchived};
use parking_lot::Mutex;
use telemetry::log;
use types::LogPosition;

use super::{ArchiveCheck, ClaimState, POLL_INTERVAL, Shipping, ShippingError, WAITING};
use crate::chunker::{Chunker, Next, Skip, UNKNOWN_TERM};
use crate::destination::DestinationError;
use crate::entry_times::EntryTimes;
use crate::leader_contact::LeaderContact;
use crate::maintenance::Maintenance;
use crate::status::Operation;

/// How many clock steps and how many offline changes the claim record keeps.
const KEPT_EVENTS: usize = 32;

/// The result of one attempt to upload entries.
pub(super) enum Shipped {
    /// More entries are already waiting.
    Partial,
    /// All waiting entries were uploaded.
    All,
    /// There was nothing to upload.
    Nothing,
    /// Entries are waiting, but cannot be read from the WAL yet.
    Unreadable,
    /// Another member has taken over, and uploads these entries with better times.
    TakenOver,
}

/// Whether this member still holds the claim after a renewal.
enum Renewal {
    Kept,
    TakenOver,
}

/// Whether the archive has a newer timeline, which a restored cluster begins.
enum Successor {
    Exists,
    Absent,
    /// The archive does not respond.
    Unknown,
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
        // On a new timeline, the background tasks, including the first full backup, wait until the uploads have left this
        // position. Other members need some log entries to recognize the timeline as their cluster's.
        let empty_timeline = if is_new_timeline { Some(chunker.stored) } else { None };

        // Renewals and uploads have separate intervals. A round does whichever is due.
        let mut last_round = self.host.now();
        let mut next_renewal = last_round + claim::INTERVAL;
        let mut next_upload = last_round;
        let mut may_have_successor = false;
        while !self.is_stopping() {
            let now = self.host.now();
            self.reporter.start_step(WAITING);

            // A newer timeline can begin unnoticed while this member is paused or cannot reach the archive.
            let was_paused = now > last_round + claim::TAKEOVER_TIMEOUT;
            may_have_successor |= was_paused || self.has_upload_error();
            last_round = now;

            if now >= next_renewal {
                next_renewal = now + claim::INTERVAL;
                if let Renewal::TakenOver = self.renew(&mut state, &chunker, &mut maintenance).await? {
                    // `stand_by` logs which member has taken over.
                    self.holder.displaced();
                    return Ok(());
                }
            }

            let is_upload_due = now >= next_upload;
            if is_upload_due && may_have_successor {
                may_have_successor = match self.find_successor(attached.line).await {
                    Successor::Exists => return Ok(()),
                    // The outage may last beyond this check, so repeat it after the first successful upload.
                    Successor::Absent => self.has_upload_error(),
                    // Try the upload anyway, which reports an outage, and ask again before the next one.
                    Successor::Unknown => true,
                };
            }

            if is_upload_due {
                next_upload = now + self.options.interval;
                match self.store_next(&mut state, &mut chunker, &mut maintenance, times, contact).await {
                    Ok(Shipped::Partial) => next_upload = now,
                    Ok(Shipped::All | Shipped::Nothing | Shipped::Unreadable) => {}
                    Ok(Shipped::TakenOver) => {
                        self.holder.displaced();
                        return Ok(());
                    }
                    Err(error) if error.is_outage() => {
                        state.overdue.add(Some(self.applied_state()));
                        self.reporter.report_error(Operation::Log, &error.to_string());
                    }
                    Err(error) => return Err(error),
                }
                self.report_pending(&chunker);
            }

            if empty_timeline != Some(chunker.stored) {
                maintenance.poll(self, attached.line, chunker.stored.index).await;
            }

            // Wake up often enough to report a finished full backup promptly.
            let wait = next_upload.min(next_renewal).saturating_sub(self.host.now());
            self.pause(wait.min(POLL_INTERVAL)).await;
        }

        // The member is stopping. Upload the remaining entries without a pause, and give up at the first error.
        loop {
            self.reporter.start_step(WAITING);
            let shipped = self.store_next(&mut state, &mut chunker, &mut maintenance, times, contact).await;
            if shipped.as_ref().is_err_and(ShippingError::is_outage) && self.check_mount(&state).await.is_ok()
            {
                // The storage may still take the small claim record, which then tells a restore what is missing.
                state.overdue.add(Some(self.applied_state()));
                let stored = self.report(&mut state, &chunker, &maintenance);
                state.claim.end(&self.options.store, stored).await?;
                return shipped.map(drop);
            }

            match shipped? {
                Shipped::Partial | Shipped::All => self.report_pending(&chunker),
                Shipped::Nothing => break,
                Shipped::TakenOver => return Ok(()),
                Shipped::Unreadable => {
                    state.overdue.add(Some(self.applied_state()));
                    log::warn!("stopping before the last log entries are in the backup archive, because they cannot be read from the WAL; the next member that ships backups continues from here",
                        "url" => self.options.store.url(), "last-stored-index" => chunker.stored.index);
                    break;
                }
            }

            if empty_timeline != Some(chunker.stored) {
                maintenance.poll(self, attached.line, chunker.stored.index).await;
            }
        }
        self.end(state, &chunker, &mut maintenance).await
    }

    fn applied_state(&self) -> Unarchived {
        Unarchived { index: self.backend.consistent_position().index, revision: self.tap.revision() }
    }

    fn report_pending(&self, chunker: &Chunker) {
        let encoded_bytes = chunker.chunk().map_or(0, |(_, bytes)| bytes.len());
        self.reporter.set_pending(self.tap.bytes() + encoded_bytes);
    }

    fn has_upload_error(&self) -> bool {
        self.reporter.error(Operation::Log).is_some()
    }

    async fn find_successor(&self, timeline: u64) -> Successor {
        let next = Name::Line(timeline + 1);
        match tokio::time::timeout(claim::TAKEOVER_TIMEOUT, self.options.store.find_object(&next)).await {
            Ok(Ok(Some(_))) => Successor::Exists,
            Ok(Ok(None)) => Successor::Absent,
            Ok(Err(_)) | Err(_) => Successor::Unknown,
        }
    }

    /// Chooses the first entry to upload, and records in the backup status that this member is now the uploader.
    fn begin(
        &self,
        state: &mut ClaimState,
        attached: &Attached,
        is_new_timeline: bool,
    ) -> (Chunker, Maintenance) {
        // The initial snapshot is useful as a full backup only if the archive will have all entries after it.
        let continues_archive = attached.after.is_some();
        let uploads_initial_snapshot = is_new_timeline || (continues_archive && self.has_offline_change());
        if !uploads_initial_snapshot {
            drop(self.tap.take_initial_snapshot());
        }

        let mut chunker = self.start_chunker(attached, state.claim.stored(), is_new_timeline);
        if let Some(after) = self.full_uploader.baseline.auth_changed_after()
            && attached.after.is_some_and(|stored| stored.index <= after)
        {
            let initial = self.tap.initial_position();
            let last = initial.map_or_else(|| self.backend.consistent_position(), |(position, _)| position);
            chunker.skip = (last.index > after).then_some(Skip { after, last });

            let full = initial.filter(|(position, _)| position.index == after).map(|(_, time)| time);
            state.offline_change = Some(OfflineChange { after, full });
        }
        self.take_over_status(state, attached, chunker.stored.index);

        // A new timeline gets a full backup anyway.
        let mut maintenance = Maintenance::new(self, attached.newest_full);
        if self.has_offline_change() && !is_new_timeline {
            log::info!(
                "taking a full backup, because the database may have been changed while this member was stopped"
            );
            maintenance.require_full_backup(chunker.stored.index);
        }
        if state.claim.keys_mut().need_full_backup() {
            log::info!("taking a full backup, because --backup-encrypt-to has a new key");
            maintenance.require_full_backup(chunker.stored.index);
        }
        (chunker, maintenance)
    }

    /// Returns a chunker that starts where the table at the top of this file says. The previous holder of the claim has
    /// archived the entries up to `announced`, and with them everything that was committed before `until`.
    fn start_chunker(
        &self,
        attached: &Attached,
        (announced, until): (u64, Moment),
        is_new_timeline: bool,
    ) -> Chunker {
        let applied = self.backend.consistent_position();
        if is_new_timeline && let Some((initial, time)) = self.tap.initial_position() {
            return Chunker::new(attached.line, self.timeline_start(initial), time, until, applied);
        }

        let stored = attached.after.unwrap_or_else(|| self.timeline_start(applied));
        // The time of the last archived entry may be an upper bound, so the claim's is preferred if it applies.
        let is_claim_current = stored.index >= announced && until > Moment::default();
        let unarchived_since = if is_claim_current { until } else { attached.time };
        // Either time may come from another member's clock, which can be ahead.
        let unarchived_since = unarchived_since.min(self.host.clocks().now().earliest);
        Chunker::new(attached.line, stored, unarchived_since, until, applied)
    }

    /// Continues the backup status from the archive and from the last report of the previous shipper.
    fn take_over_status(&self, state: &mut ClaimState, attached: &Attached, stored_index: u64) {
        self.reporter.became_shipper(self.member, &self.name, attached.line, stored_index);

        let before = state.claim.reported().cloned().unwrap_or_default();
        state.overdue.add(before.unarchived);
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
        if is_gone { applied } else { LogPosition { index: applied.index - 1, term: UNKNOWN_TERM } }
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
        let stored = self.report(&mut state, chunker, maintenance);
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
    fn report(&self, state: &mut ClaimState, chunker: &Chunker, maintenance: &Maintenance) -> (u64, Moment) {
        // `begin` has required a full backup if the keys need one.
        if !maintenance.owes_full_backup() {
            state.claim.keys_mut().full_backup_stored();
        }

        let encrypted = !self.options.recipients.is_empty();
        let stored = (chunker.stored.index, chunker.completeness.until());
        state.overdue.note(self.applied_state(), self.host.now(), self.options.interval);
        let unarchived = state.overdue.after(chunker.stored.index);

        let Report { clock_steps, offline_changes, .. } = state.claim.reported().cloned().unwrap_or_default();
        let step = self.host.clocks().take_step_back();
        let clock_steps =
            keep_last(clock_steps, step.map(|time| ClockStep { index: self.applied_state().index, time }));
        let offline_changes = keep_last(offline_changes, state.offline_change.take());

        state.claim.report(
            Report {
                last_log: state.last_log,
                encrypted,
                revision: Some(self.tap.revision()),
                unarchived,
                clock_steps,
                offline_changes,
                ..self.reporter.report()
            },
            stored,
        );
        stored
    }

    /// Renews the upload claim if a renewal is due.
    async fn renew(
        &self,
        state: &mut ClaimState,
        chunker: &Chunker,
        maintenance: &mut Maintenance,
    ) -> Result<Renewal, ShippingError> {
        state.poll_leader();
        let stored = self.report(state, chunker, maintenance);
        if !state.claim.is_due(self.host.now()) {
            return Ok(Renewal::Kept);
        }

        match self.poll_claim(state, stored, ArchiveCheck::Required).await {
            Ok(Role::Waits(_)) => return Ok(Renewal::TakenOver),
            Ok(Role::Ships) if chunker.chunk().is_none() => self.upload_succeeded(maintenance),
            Ok(Role::Ships) => {}
            Err(error) if !error.is_outage() => return Err(error),
            // The renewal failed, but the claim has not expired yet, so there is time for another attempt.
            Err(ShippingError::Store(_)) if state.claim.holds(self.host.now()) => {}
            Err(error) => self.reporter.report_error(Operation::Log, &error.to_string()),
        }
        Ok(Renewal::Kept)
    }

    /// Clears the upload error after a successful write to the object storage.
    fn upload_succeeded(&self, maintenance: &mut Maintenance) {
        if self.reporter.clear_error(Operation::Log) {
            maintenance.recovered(self.host.now());
        }
    }

    /// Uploads the next chunk of entries, if there is one.
    pub(super) async fn store_next(
        &self,
        state: &mut ClaimState,
        chunker: &mut Chunker,
        maintenance: &mut Maintenance,
        times: &Mutex<EntryTimes>,
        contact: &mut LeaderContact,
    ) -> Result<Shipped, ShippingError> {
        self.host.compare_clocks();
        contact.poll();
        chunker.completeness.confirm(contact.confirmed_until());

        let next = chunker.next(self, &mut times.lock())?;
        match next {
            Next::Chunk => {}
            Next::Nothing => {
                self.reporter.set_archived(chunker.completeness.until(), chunker.stored.index, None);
                self.reporter.set_lag(Duration::ZERO);
                return Ok(Shipped::Nothing);
            }
            Next::Later => return Ok(Shipped::Unreadable),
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

        // Estimated times follow a pause or a partition, during which another member may have taken over.
        if matches!(header.provenance, Provenance::Bounded { .. }) && state.claim.is_taken_over(store).await?
        {
            return Ok(Shipped::TakenOver);
        }

        let mut put = pin!(store.put_log(name, bytes));
        match state.hold_during(store, &**self.host.clock(), put.as_mut()).await {
            Some(stored) => stored?,
            // Another member has taken over the uploads. Finish this upload anyway: that is harmless, because the other
            // member would upload the same entries.
            None => put.await?,
        }

        self.reporter.saw_write(Duration::ZERO);
        self.upload_succeeded(maintenance);
        maintenance.count_object();
        state.last_log = name.time;
        let is_more = chunker.mark_uploaded();
        times.lock().forget(header.last.index);

        self.reporter.set_archived(chunker.completeness.until(), header.last.index, header.revision);
        let age =
            Duration::from_millis(self.host.clocks().now().earliest.0.saturating_sub(header.last_time.0));
        self.reporter.set_lag(age.saturating_sub(self.options.interval));
        Ok(if is_more { Shipped::Partial } else { Shipped::All })
    }
}

fn keep_last<T>(mut events: Vec<T>, new: Option<T>) -> Vec<T> {
    events.extend(new);
    events.split_off(events.len().saturating_sub(KEPT_EVENTS))
}

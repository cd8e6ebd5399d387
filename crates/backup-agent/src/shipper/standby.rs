//! Waits while another member uploads, shows that member's status, and takes the claim when it becomes free.
//!
//! The *claim* is a record in the archive that elects the one uploading member, its *holder*. The *initial snapshot* is the
//! database as it was when this member started. After an *offline change* by a tool, it must become a full backup.

use std::time::Duration;

use backup::Moment;
use backup::claim::{self, Role};
use backup::records::Shipper;
use parking_lot::Mutex;
use types::MemberId;

use super::{ArchiveCheck, ClaimState, POLL_INTERVAL, Shipping, ShippingError, WAITING};
use crate::entry_times::EntryTimes;
use crate::status::{Operation, PROOF_LIFETIME};

/// How long a member that stands by keeps its initial snapshot after an offline change. The claim that it sees may be a
/// leftover from before the restart, which expires within this time.
const INITIAL_SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(120);

/// Why a member no longer stands by.
pub(super) enum Standby {
    Claimed,
    Stopping,
}

impl Shipping {
    /// Waits until this member has acquired the claim, or is stopping.
    pub(super) async fn stand_by(
        &mut self,
        state: &mut ClaimState,
        times: &Mutex<EntryTimes>,
    ) -> Result<Standby, ShippingError> {
        let snapshot_deadline = self.host.now() + INITIAL_SNAPSHOT_TIMEOUT;
        let mut next_poll = Duration::ZERO;
        let mut holder = None;

        loop {
            let now = self.host.now();
            self.reporter.start_step(WAITING);
            if now >= next_poll {
                next_poll = now + claim::INTERVAL;
                state.poll_leader();
                // This reading lets a member that takes over know whether its clock has been steady.
                self.clock_check.is_steady(now, self.host.wall_clock());
            }

            let to_replace = holder.filter(|holder| self.must_replace(*holder, state));
            state.claim.give_up_on(to_replace);

            if state.claim.is_due(now) {
                let nothing_stored = (0, Moment::default());
                // A directory may have been unmounted, and would then look like an archive whose claim is free.
                let check =
                    if self.options.is_directory() { ArchiveCheck::Required } else { ArchiveCheck::Skipped };
                let other = match self.poll_claim(state, nothing_stored, check).await? {
                    Role::Ships => return Ok(Standby::Claimed),
                    Role::Waits(other) => other,
                };

                state.claim.compare_keys()?;
                let report = state.claim.reported();
                self.tap.close();

                holder = other.as_ref().map(|other| other.member);
                if let Some(other) = other {
                    self.note_renewal(&other, state.claim.holder_renewed().unwrap_or_default());
                    self.reporter.stands_by(&other, report);
                    if now >= snapshot_deadline || !self.may_need_initial_snapshot(&other) {
                        drop(self.tap.take_initial_snapshot());
                    }
                    times.lock().forget(other.shipped);
                }
            }

            self.pause(POLL_INTERVAL).await;
            if self.is_stopping() {
                return Ok(Standby::Stopping);
            }
        }
    }

    /// Clears this member's upload error if the holder's record, which is dated `written`, shows a recent write.
    fn note_renewal(&mut self, record: &Shipper, written: Moment) {
        if let Some(age) = self.renewals.age_if_new(record, written, self.host.now(), self.host.wall_clock())
            && age < PROOF_LIFETIME
        {
            self.reporter.saw_write(age);
            self.reporter.clear_error(Operation::Log);
        }
    }

    /// Returns whether to take the claim before it expires: `holder` has failed, or it does not encrypt and this member does.
    fn must_replace(&mut self, holder: MemberId, state: &ClaimState) -> bool {
        let is_unencrypted = state.claim.reported().is_some_and(|report| !report.encrypted);
        self.holder.is_gone(holder) || (is_unencrypted && !self.options.recipients.is_empty())
    }

    /// Returns whether the initial snapshot holds an offline change, and `holder` has uploaded nothing after it.
    fn may_need_initial_snapshot(&self, holder: &Shipper) -> bool {
        self.has_offline_change()
            && self.tap.initial_position().is_some_and(|(initial, _)| holder.shipped <= initial.index)
    }
}

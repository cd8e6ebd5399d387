//! What a running member knows about damage to its own data. Any thread may report damage here, and
//! [`crate::background::health`] acts on it.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::{Duration, Instant};

use backend::Backend;
use member::health::State;
use parking_lot::Mutex;
use proto::retcdpb::member_report::Quarantine;
use tokio::sync::{Notify, watch};
use types::MemberId;
use wal::SegmentName;

use super::peers::REMOVED;
use crate::driver::Common;
use crate::start::repair::Marker;

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct Health {
    /// The directory of the [`Marker`]. It is set only if `--self-repair` is on.
    member_dir: OnceLock<PathBuf>,
    is_damaged: AtomicBool,
    is_repairing: AtomicBool,
    /// The last measurement of the free space for the database or the WAL, whichever is less.
    pub free_disk_bytes: Mutex<Option<u64>>,
    /// Whether the database or the WAL was missing at that time.
    pub are_files_missing: AtomicBool,
    /// The same as the value of `quarantine`. Requests read this, because it needs no lock.
    is_quarantined: AtomicBool,
    quarantine: watch::Sender<bool>,
    /// The quorum whose data differ from this member's.
    outvoted_by: Mutex<Option<Vec<MemberId>>>,
    /// See [`Health::is_frozen`].
    is_frozen: AtomicBool,
    /// The last leader that had this cluster's ID and another history, and when it was heard.
    rival: Mutex<Option<(MemberId, Instant)>>,
    /// The newest WAL segment in which the scrub has found damage.
    damaged_segment: Mutex<Option<SegmentName>>,
    /// The revision of the last compaction that stopped at a damaged page.
    pub abandoned_compaction: watch::Sender<i64>,
    /// Signalled when a peer asks this member to compare its hash.
    pub comparison_wanted: Notify,
    /// Signalled when a restart would install a sound database.
    pub repair_prepared: Notify,
}

impl Health {
    /// Enables quarantine and repair, and resumes a quarantine that the previous run recorded. Call this before the
    /// member serves anything.
    pub fn enable(&self, common: &Common, member_dir: PathBuf, backend: &Backend) {
        let member_dir = self.member_dir.get_or_init(|| member_dir);
        if let Some(Marker::WrongHash(agreeing)) = Marker::load(&*common.disk, member_dir) {
            self.set_outvoted(agreeing, backend);
        }
    }

    /// Returns whether `--self-repair` is on.
    pub fn is_enabled(&self) -> bool {
        self.member_dir.get().is_some()
    }

    /// Returns the directory for records of damage, if `--self-repair` is on.
    pub fn member_dir(&self) -> Option<&Path> {
        self.member_dir.get().map(PathBuf::as_path)
    }

    pub fn is_damaged(&self) -> bool {
        self.is_damaged.load(Acquire)
    }

    pub fn is_quarantined(&self) -> bool {
        self.is_quarantined.load(Acquire)
    }

    pub fn state(&self) -> State {
        match (self.is_quarantined(), self.is_damaged()) {
            (true, _) => State::Quarantined,
            (false, true) => State::Degraded,
            (false, false) => State::Sound,
        }
    }

    /// Returns why the member is quarantined.
    pub fn quarantine(&self) -> Quarantine {
        if !self.is_quarantined() {
            Quarantine::None
        } else if self.outvoted_by().is_some() {
            Quarantine::Outvoted
        } else if self.rival.lock().is_some() {
            Quarantine::Rival
        } else {
            Quarantine::Damage
        }
    }

    /// Returns whether a sound database is being prepared, or waits to be installed.
    pub fn is_repairing(&self) -> bool {
        self.is_repairing.load(Acquire)
    }

    pub fn set_repairing(&self, is_repairing: bool) {
        self.is_repairing.store(is_repairing, Release);
    }

    /// Completes when the member is quarantined.
    pub async fn quarantined(&self) {
        // This cannot fail, because `self` holds the sender.
        let _ = self.quarantine.subscribe().wait_for(|is_quarantined| *is_quarantined).await;
    }

    /// Sets the state. A member that is outvoted or has a rival stays quarantined.
    pub fn set(&self, state: State) {
        // The lock also orders concurrent calls.
        let rival = self.rival.lock();
        let state = if rival.is_some() || self.outvoted_by().is_some() { State::Quarantined } else { state };
        let is_quarantined = state == State::Quarantined;
        self.is_damaged.store(state != State::Sound, Release);
        if self.is_quarantined.swap(is_quarantined, Release) != is_quarantined {
            self.quarantine.send_replace(is_quarantined);
        }
    }

    pub fn outvoted_by(&self) -> Option<Vec<MemberId>> {
        self.outvoted_by.lock().clone()
    }

    /// Quarantines and freezes the member, because the data of `quorum` differ from its own.
    pub fn set_outvoted(&self, quorum: Vec<MemberId>, backend: &Backend) {
        self.is_frozen.store(true, Release);
        backend.withhold_snapshots();
        *self.outvoted_by.lock() = Some(quorum);
        self.set(State::Quarantined);
    }

    /// Lets the next call of [`Health::set`] end the quarantine.
    pub fn clear_outvoted(&self, backend: &Backend) {
        *self.outvoted_by.lock() = None;
        backend.allow_snapshots();
    }

    /// Returns whether the member takes no part in Raft, so that nothing changes a database that is not preserved yet.
    pub fn is_frozen(&self) -> bool {
        self.is_frozen.load(Acquire)
    }

    pub fn unfreeze(&self) {
        self.is_frozen.store(false, Release);
    }

    /// Quarantines a sole voter, because `leader` leads its cluster too.
    pub fn report_rival(&self, leader: MemberId) {
        *self.rival.lock() = Some((leader, Instant::now()));
        self.set(State::Quarantined);
    }

    /// Returns the rival leader, and forgets one that has been silent for `timeout`.
    pub fn rival(&self, timeout: Duration) -> Option<MemberId> {
        let mut rival = self.rival.lock();
        rival.take_if(|(_, heard_at)| heard_at.elapsed() >= timeout);
        rival.map(|(leader, _)| leader)
    }

    /// Adds advice to the reason why the member must stop, if the next start may repair the cause. The Kubernetes
    /// operator recognises the advice, and does not replace the member yet.
    pub fn advise(&self, reason: String, backend: &Backend) -> String {
        match self.is_enabled() && !backend.damage().is_empty() {
            true if reason != REMOVED => {
                format!("{reason}. First start it again: it then tries to repair itself")
            }
            _ => reason,
        }
    }

    /// Reports damage in the WAL segment at `path`.
    pub fn report_segment(&self, path: &Path) {
        let name = path.file_name().and_then(|name| SegmentName::parse(name.to_str()?));
        let mut newest = self.damaged_segment.lock();
        *newest = name.max(*newest);
    }

    pub fn take_damaged_segment(&self) -> Option<SegmentName> {
        self.damaged_segment.lock().take()
    }
}

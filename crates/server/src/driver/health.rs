//! What a running member knows about damage to its own data.
//!
//! Each finding has one writer, and the member's state follows from all of them:
//!
//! | Finding | Writer |
//! |---|---|
//! | The state that [`member::health`] has decided | The health task |
//! | The quorum whose data differ, and whether the member is frozen | The task that compares the data |
//! | A rival leader | The peer transport. The health task ends the report when it is too old |
//! | A damaged WAL segment | The scrub thread |
//! | An abandoned compaction | The compaction thread |
//! | The only other voter of an abstaining member | The task that watches the abstention |

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::{Duration, Instant};

use backend::Backend;
use member::health::State;
use parking_lot::Mutex;
use proto::retcdpb::member_report::Quarantine;
use tokio::sync::watch;
use types::MemberId;
use wal::SegmentName;

use super::Common;
use super::fatal::REMOVED;
use crate::repair::Marker;

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct Health {
    /// The directory of the [`Marker`]. It is set only if `--self-repair` is on.
    member_dir: OnceLock<PathBuf>,
    findings: Mutex<Findings>,
    /// These three follow from `findings`. Requests read the first two, because they need no lock.
    is_damaged: AtomicBool,
    is_quarantined: AtomicBool,
    quarantine: watch::Sender<bool>,
    /// See [`Health::is_frozen`].
    is_frozen: AtomicBool,
    /// The newest WAL segment in which the scrub has found damage.
    damaged_segment: Mutex<Option<SegmentName>>,
    /// The revision of the last compaction that stopped at a damaged page.
    pub abandoned_compaction: watch::Sender<i64>,
    /// The leader that has shown a loss of entries, once it has reported that it is the only other voter.
    pub only_other_voter: OnceLock<MemberId>,
}

#[derive(Debug, Default)]
struct Findings {
    judged: State,
    /// The quorum whose data differ from this member's.
    outvoted_by: Option<Vec<MemberId>>,
    /// The last leader that had this cluster's ID and another history, and when it was heard.
    rival: Option<(MemberId, Instant)>,
}

impl Findings {
    fn state(&self) -> State {
        if self.outvoted_by.is_some() || self.rival.is_some() { State::Quarantined } else { self.judged }
    }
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
        self.findings.lock().state()
    }

    /// Returns why the member is quarantined.
    pub fn quarantine(&self) -> Quarantine {
        match &*self.findings.lock() {
            Findings { outvoted_by: Some(_), .. } => Quarantine::Outvoted,
            Findings { rival: Some(_), .. } => Quarantine::Rival,
            Findings { judged: State::Quarantined, .. } => Quarantine::Damage,
            Findings { .. } => Quarantine::None,
        }
    }

    /// Completes when the member is quarantined.
    pub async fn quarantined(&self) {
        // This cannot fail, because `self` holds the sender.
        let _ = self.quarantine.subscribe().wait_for(|is_quarantined| *is_quarantined).await;
    }

    fn update(&self, change: impl FnOnce(&mut Findings)) {
        // The lock also orders concurrent calls.
        let mut findings = self.findings.lock();
        change(&mut findings);

        let is_quarantined = findings.state() == State::Quarantined;
        self.is_damaged.store(findings.state() != State::Sound, Release);
        if self.is_quarantined.swap(is_quarantined, Release) != is_quarantined {
            self.quarantine.send_replace(is_quarantined);
        }
    }

    /// Records the decision of the health task. A member that is outvoted or has a rival stays quarantined.
    pub fn judge(&self, state: State) {
        self.update(|findings| findings.judged = state);
    }

    pub fn outvoted_by(&self) -> Option<Vec<MemberId>> {
        self.findings.lock().outvoted_by.clone()
    }

    /// Quarantines and freezes the member, because the data of `quorum` differ from its own.
    pub fn set_outvoted(&self, quorum: Vec<MemberId>, backend: &Backend) {
        self.is_frozen.store(true, Release);
        backend.withhold_snapshots();
        self.update(|findings| findings.outvoted_by = Some(quorum));
    }

    pub fn clear_outvoted(&self, backend: &Backend) {
        self.update(|findings| findings.outvoted_by = None);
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
        self.update(|findings| findings.rival = Some((leader, Instant::now())));
    }

    pub fn rival(&self) -> Option<MemberId> {
        self.findings.lock().rival.map(|(leader, _)| leader)
    }

    pub fn forget_silent_rival(&self, timeout: Duration) {
        self.update(|findings| _ = findings.rival.take_if(|(_, heard_at)| heard_at.elapsed() >= timeout));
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
    pub(super) fn report_segment(&self, path: &Path) {
        let name = path.file_name().and_then(|name| SegmentName::parse(name.to_str()?));
        let mut newest = self.damaged_segment.lock();
        *newest = name.max(*newest);
    }

    pub fn take_damaged_segment(&self) -> Option<SegmentName> {
        self.damaged_segment.lock().take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rival_keeps_the_member_quarantined_whatever_the_health_task_decides() {
        let health = Health::default();
        health.report_rival(MemberId(2));
        health.judge(State::Degraded);
        health.forget_silent_rival(Duration::MAX);
        assert_eq!((health.is_quarantined(), health.quarantine()), (true, Quarantine::Rival));

        health.forget_silent_rival(Duration::ZERO);
        assert_eq!((health.is_quarantined(), health.is_damaged(), health.rival()), (false, true, None));
    }
}

//! Counts rare combinations of events. A long simulation that never reaches one of them has a blind spot, and fails.

use std::fmt;

use crate::bugs::kebab;

/// A combination of events that the simulator must reach.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Situation {
    /// Raft accepted a snapshot while an older membership change was waiting to be applied.
    SnapshotOvertakesMembershipChange,
    /// An installed snapshot made a learner a voter.
    SnapshotPromotesLearner,
    SnapshotWithSeveralLearners,
    /// A follower needed a snapshot from a leader whose WAL was stalled.
    SnapshotFromStalledLeader,
    SnapshotBuildStalled,
    SnapshotSendStalled,
    MembershipChangeOnStalledBackend,
    /// A member crashed within a second after it had acknowledged a membership change.
    CrashAfterMembershipChange,
    /// `--force-new-cluster` had to keep an acknowledged write that was the last entry in the WAL, and not in the database.
    ForcedRestartAfterLastWrite,
    /// A member won an election although each of its fsyncs took at least an election timeout.
    ElectionOnSlowDisk,
    RenewalAtBlockedLeader,
    /// A leader was blocked or silenced by its WAL, and still led when the WAL resumed.
    LeaderUnblocked,
    /// A liveness check began while the leader's WAL was stalled.
    LivenessWithStalledLeader,
    LivenessWithoutLeader,
    LivenessWithOneWayLink,
    LivenessOnSlowDisks,
    CatchUpFromWal,
    WalReadOutlivesLeadership,
    RenewalByHeartbeatResponses,
    /// A leader renewed a lease after its successor had been elected.
    RenewalAtDeposedLeader,
    /// An expired lease waited for the pause after another revocation.
    PacedExpiry,
    ForwardedRenewal,
    /// A renewal stopped waiting for a leader because it was replaced.
    RenewalLeftReplacedLeader,
    RepairWhileRunning,
    /// A member started before its WAL had the entries of a database that the leader had sent.
    StartBehindReceivedDatabase,
    MembershipChangeInReceivedDatabase,
}

const ALL: [Situation; 26] = [
    Situation::SnapshotOvertakesMembershipChange,
    Situation::SnapshotPromotesLearner,
    Situation::SnapshotWithSeveralLearners,
    Situation::SnapshotFromStalledLeader,
    Situation::SnapshotBuildStalled,
    Situation::SnapshotSendStalled,
    Situation::MembershipChangeOnStalledBackend,
    Situation::CrashAfterMembershipChange,
    Situation::ForcedRestartAfterLastWrite,
    Situation::ElectionOnSlowDisk,
    Situation::RenewalAtBlockedLeader,
    Situation::LeaderUnblocked,
    Situation::LivenessWithStalledLeader,
    Situation::LivenessWithoutLeader,
    Situation::LivenessWithOneWayLink,
    Situation::LivenessOnSlowDisks,
    Situation::CatchUpFromWal,
    Situation::WalReadOutlivesLeadership,
    Situation::RenewalByHeartbeatResponses,
    Situation::RenewalAtDeposedLeader,
    Situation::PacedExpiry,
    Situation::ForwardedRenewal,
    Situation::RenewalLeftReplacedLeader,
    Situation::RepairWhileRunning,
    Situation::StartBehindReceivedDatabase,
    Situation::MembershipChangeInReceivedDatabase,
];

/// How often each rare combination of events was reached.
#[derive(Clone, Copy, Default)]
pub struct Coverage([u64; ALL.len()]);

impl Coverage {
    pub(crate) fn count_if(&mut self, situation: Situation, is_reached: bool) {
        self.0[situation as usize] += u64::from(is_reached);
    }

    pub(crate) fn add(&mut self, other: &Self) {
        for (count, more) in self.0.iter_mut().zip(other.0) {
            *count += more;
        }
    }

    /// Returns the names of the combinations that were never reached.
    pub fn missing(&self) -> Vec<String> {
        self.counts().filter(|(_, count)| *count == 0).map(|(name, _)| name).collect()
    }

    fn counts(&self) -> impl Iterator<Item = (String, u64)> {
        ALL.into_iter().map(|situation| (kebab(&format!("{situation:?}")), self.0[situation as usize]))
    }
}

impl fmt::Debug for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.counts()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_combination_is_missing_until_some_run_reaches_it() {
        let mut total = Coverage::default();
        for situation in ALL {
            let mut run = Coverage::default();
            run.count_if(situation, !matches!(situation, Situation::LeaderUnblocked));
            total.add(&run);
        }

        assert_eq!(total.missing(), ["leader-unblocked"]);
    }
}

//! Bugs that can be injected to verify that the simulator's checks detect them. A bug is injected either into the state
//! machines that every member runs, or into the driver (the simulator code that performs a member's I/O).

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bug {
    /// A bug in the state machines of the `member` crate.
    Member(member::Bug),
    /// A bug in the rules of the `member` crate for leases, quarantine, requests and the commit index.
    Rule(member::RuleBug),
    /// The vote is omitted from the persisted hard state.
    ForgetVote,
    /// After a crash the consistent index is older than the data, so entries are applied twice.
    ApplyTwiceAfterCrash,
    /// The consistent index is committed before the data that it covers.
    IndexBeforeData,
    /// A linearizable read is served without a ReadIndex request to the leader.
    ReadWithoutReadIndex,
    /// A linearizable read is served without waiting until the read index is applied.
    ReadBeforeApply,
    /// A watch that resumes at the compacted revision starts one revision too late.
    WatchGapAtCompaction,
    /// Installing a received snapshot restores the keys but loses the leases.
    ForgetLeasesOnInstall,
    /// The member never calls fsync.
    NoSync,
    /// The last entry of each WAL write is held back until the next write.
    LoseLastLogRecord,
    /// Two adjacent entries are applied in the wrong order.
    ReorderApply,
    /// A snapshot's metadata has a higher index than its data.
    SnapshotIndexAhead,
    /// A proposal is appended to the Raft log twice.
    ProposeTwice,
    /// A leader counts entries as acknowledged by a peer that has not answered.
    CommitByMinority,
    /// A member that was restored from a backup joins Raft without first asking its peers whether the original cluster
    /// is still running.
    AdmitRestored,
    /// Space recovery (automatic compaction near the quota) ignores the settings of the other members.
    SpaceRecoveryIgnoresOthers,
    /// Prefix quotas subtract the keys of a revoked or expired lease twice.
    CountRevokedKeysTwice,
    /// A member whose WAL is damaged takes a peer's database without first having a new entry committed.
    CopyWithoutBarrier,
    /// A member that is quarantined sends its database to a peer that repairs itself.
    CopyFromQuarantinedPeer,
    /// A member whose hash differs from a quorum's serves again after a restart.
    ForgetQuarantine,
}

impl Bug {
    /// The bugs that are injected into the simulator's driver.
    const DRIVER: [Self; 19] = [
        Self::ForgetVote,
        Self::ApplyTwiceAfterCrash,
        Self::IndexBeforeData,
        Self::ReadWithoutReadIndex,
        Self::ReadBeforeApply,
        Self::WatchGapAtCompaction,
        Self::ForgetLeasesOnInstall,
        Self::NoSync,
        Self::LoseLastLogRecord,
        Self::ReorderApply,
        Self::SnapshotIndexAhead,
        Self::ProposeTwice,
        Self::CommitByMinority,
        Self::AdmitRestored,
        Self::SpaceRecoveryIgnoresOthers,
        Self::CountRevokedKeysTwice,
        Self::CopyWithoutBarrier,
        Self::CopyFromQuarantinedPeer,
        Self::ForgetQuarantine,
    ];

    /// Returns whether the bug has an effect only in runs that damage files.
    pub fn needs_damage(self) -> bool {
        matches!(
            self,
            Self::CopyWithoutBarrier
                | Self::CopyFromQuarantinedPeer
                | Self::ForgetQuarantine
                | Self::Rule(member::RuleBug::LeadInQuarantine | member::RuleBug::NeverRetryRepair)
        )
    }

    pub fn all() -> impl Iterator<Item = Self> {
        let rules = member::RuleBug::ALL.iter().copied().map(Self::Rule);
        member::Bug::ALL.into_iter().map(Self::Member).chain(rules).chain(Self::DRIVER)
    }

    /// Returns the name that `--bug` accepts for this bug.
    pub fn name(self) -> String {
        let words = match self {
            Self::Member(bug) => format!("{bug:?}"),
            Self::Rule(bug) => format!("{bug:?}"),
            driver => format!("{driver:?}"),
        };
        kebab(&words)
    }

    /// Returns the bug with this command-line name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::all().find(|bug| bug.name() == name)
    }
}

/// Converts a CamelCase identifier to the kebab-case name used on the command line.
pub(crate) fn kebab(words: &str) -> String {
    let mut name = String::new();
    for letter in words.chars() {
        if letter.is_uppercase() && !name.is_empty() {
            name.push('-');
        }
        name.extend(letter.to_lowercase());
    }
    name
}

//! Bugs that the simulator injects into this crate's state machines, to verify that its checks detect them. Only the
//! simulator uses them, and builds without debug assertions do not contain them ([`consensus::Injected`]).

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bug {
    /// A WAL write is reported as persisted before its fsync.
    AckBeforeSync,
    /// A received snapshot is installed without writing its `.snap` file and its WAL record.
    SnapshotWithoutLogRecord,
    /// A received snapshot is installed before it is saved.
    InstallBeforeSave,
    /// The first entry after a snapshot is applied twice.
    ApplyTwiceAfterSnapshot,
    /// A local snapshot is saved before the database on disk contains the entries that it covers.
    SnapshotTooEarly,
    /// A follower does not pass configuration changes to its Raft state machine.
    ForgetConfChange,
    /// A deposed leader keeps expiring leases.
    DeposedLeaderEndsLeases,
    /// A sole voter serves reads as soon as it is the leader, before it has applied its Raft log.
    ReadBeforeCaughtUp,
    /// The leader counts ReadIndex acknowledgements by the sender's context, without making it unique.
    RepeatReadContext,
    /// A voter takes another member's pre-vote request as evidence that the leader is down.
    TrustPeerEvidence,
    /// A follower sends its acknowledgements together with the messages that need not wait for its fsync.
    AckAheadOfWal,
    /// The database is committed with entries that were applied ahead of the WAL.
    DatabaseAheadOfWal,
}

impl Bug {
    pub const ALL: [Self; 12] = [
        Self::AckBeforeSync,
        Self::SnapshotWithoutLogRecord,
        Self::InstallBeforeSave,
        Self::ApplyTwiceAfterSnapshot,
        Self::SnapshotTooEarly,
        Self::ForgetConfChange,
        Self::DeposedLeaderEndsLeases,
        Self::ReadBeforeCaughtUp,
        Self::RepeatReadContext,
        Self::TrustPeerEvidence,
        Self::AckAheadOfWal,
        Self::DatabaseAheadOfWal,
    ];
}

/// Bugs in the rules for leases, quarantine, requests and the commit index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RuleBug {
    /// A commit index that no entry follows gets no fsync, even on a fast disk.
    CommitIndexWithoutFsync,
    /// The requests to a lost leader fail before the entries that it committed are applied.
    FailRequestsAtElection,
    /// A proposal that waits for a leader stays queued although its client has given up.
    IgnoreWithdrawal,
    /// A quarantined leader chooses no successor.
    LeadInQuarantine,
    /// Leases expire 1.5 seconds too early.
    LeaseExpiresEarly,
    /// A leader renews a lease whose revocation it has committed but not applied.
    RenewRevokedLease,
    /// Renewals use a confirmation of leadership for several election timeouts.
    RenewOnOldConfirmation,
    /// A follower keeps waiting for the answer of a leader that has been replaced.
    WaitForReplacedLeader,
    /// A running member gives up after one failed repair of its database.
    NeverRetryRepair,
    /// A revocation or a compaction is answered before its commit index is durable.
    AnswerBeforeDurableCommit,
}

impl RuleBug {
    pub const ALL: &[Self] = &[
        Self::CommitIndexWithoutFsync,
        Self::FailRequestsAtElection,
        Self::IgnoreWithdrawal,
        Self::LeadInQuarantine,
        Self::LeaseExpiresEarly,
        Self::RenewRevokedLease,
        Self::RenewOnOldConfirmation,
        Self::WaitForReplacedLeader,
        Self::NeverRetryRepair,
        Self::AnswerBeforeDurableCommit,
    ];
}

//! The interface between the agent and the member that it runs in.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use backup::Moment;
use backup::chunk::Rules;
use backup::store::ClockReading;
use env::{Clock, Disk};
use telemetry::metrics::Families;
use tokio::sync::oneshot;
use types::{ClusterId, MemberId};

use crate::Clocks;

/// The running member, as the agent sees it. The apply thread never calls these methods.
pub trait Host: Send + Sync {
    /// Returns the file system that holds the data directory.
    fn disk(&self) -> &Arc<dyn Disk>;

    /// Returns the member's monotonic clock and wall clock.
    fn clock(&self) -> &Arc<dyn Clock>;

    /// Returns the one instance that tells the time for the archive.
    fn clocks(&self) -> &Arc<Clocks>;

    /// Returns the name of each peer whose clock has been read, and the last reading.
    fn peer_clocks(&self) -> Vec<(String, ClockReading)>;

    /// Returns the member's metrics.
    fn metrics(&self) -> &Families;

    /// Returns the highest applied index. All changes of that entry must be visible to the caller afterwards.
    fn applied_index(&self) -> u64;

    /// Returns the current leader, or `MemberId(0)` if there is none.
    fn leader(&self) -> MemberId;

    /// Returns the current Raft term.
    fn term(&self) -> u64;

    /// Returns whether every acknowledged write is known to be applied on this member, so that ReadIndex is not needed.
    fn reads_locally(&self) -> bool;

    /// Starts a ReadIndex request. The receiver completes when this member has applied everything committed before the call.
    fn read_index(&self) -> oneshot::Receiver<()>;

    /// Returns the current members of the cluster, including learners.
    fn members(&self) -> Vec<MemberId>;

    /// Returns whether this member has an active connection to `peer`.
    fn is_connected(&self, peer: MemberId) -> bool;

    /// Returns the last index that the WAL held at startup, or 0 on a new member. An earlier process may have applied
    /// the entries up to it, so the time at which this process applies them is only an upper bound.
    fn recovered_index(&self) -> u64;
}

impl dyn Host {
    /// Reads the monotonic clock.
    pub(crate) fn now(&self) -> Duration {
        self.clock().now()
    }

    /// Returns whether the cluster has no other member. No write is then acknowledged before this member applies it.
    pub(crate) fn is_only_member(&self) -> bool {
        self.members().len() == 1
    }

    /// Reads this member's own wall clock, for schedules. Times in the archive come from [`Host::clocks`].
    pub(crate) fn wall_clock(&self) -> Moment {
        Moment(u64::try_from(self.clock().unix().as_millis()).unwrap_or_default())
    }

    /// Compares this member's clock with the last readings of the other clocks.
    pub(crate) fn compare_clocks(&self) {
        self.clocks().update(self.peer_clocks());
    }
}

/// The member's identity and storage, which do not change while it runs.
pub struct MemberSetup {
    /// The ID of the member's cluster.
    pub cluster_id: ClusterId,
    /// The member's ID.
    pub member_id: MemberId,
    /// The value of `--name`.
    pub name: String,
    /// The settings that affect how entries are applied. They are archived, so that a restore replays entries the same way.
    pub rules: Rules,
    /// The `member` directory in the data directory.
    pub member_dir: PathBuf,
    /// The directory of the WAL segments.
    pub wal_dir: PathBuf,
    /// The key-value store, and through it the backend database.
    pub store: Arc<mvcc::Store>,
}

#[cfg(test)]
pub(crate) mod tests {
    use env::sim::SimDisk;

    use super::*;

    /// A member that has no leader and no peers.
    pub struct IsolatedHost {
        disk: Arc<dyn Disk>,
        clock: Arc<dyn Clock>,
        clocks: Arc<Clocks>,
        metrics: Families,
    }

    impl IsolatedHost {
        pub fn new(clock: Arc<dyn Clock>) -> Self {
            Self::on_disk(SimDisk::new(), clock)
        }

        pub fn on_disk(disk: SimDisk, clock: Arc<dyn Clock>) -> Self {
            let clocks = Arc::new(Clocks::new(clock.clone()));
            Self { disk: Arc::new(disk), clock, clocks, metrics: Families::default() }
        }
    }

    impl Host for IsolatedHost {
        fn disk(&self) -> &Arc<dyn Disk> {
            &self.disk
        }

        fn clock(&self) -> &Arc<dyn Clock> {
            &self.clock
        }

        fn clocks(&self) -> &Arc<Clocks> {
            &self.clocks
        }

        fn peer_clocks(&self) -> Vec<(String, ClockReading)> {
            Vec::new()
        }

        fn metrics(&self) -> &Families {
            &self.metrics
        }

        fn applied_index(&self) -> u64 {
            0
        }

        fn leader(&self) -> MemberId {
            MemberId(0)
        }

        fn term(&self) -> u64 {
            0
        }

        fn reads_locally(&self) -> bool {
            false
        }

        fn read_index(&self) -> oneshot::Receiver<()> {
            oneshot::channel().1
        }

        fn members(&self) -> Vec<MemberId> {
            Vec::new()
        }

        fn is_connected(&self, _: MemberId) -> bool {
            false
        }

        fn recovered_index(&self) -> u64 {
            0
        }
    }
}

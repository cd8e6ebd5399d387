//! The one definition of how well the local WAL keeps up.
//!
//! etcd's Raft loop blocks during an fsync, so a member with a stalled disk sends nothing and its timers stop. A retcd
//! member keeps running. [`WalHealth`] says when it must behave as if it had blocked.
//!
//! Time is counted in ticks, so that a pause of the whole process does not look like a stalled disk.

/// The first tick can come at any moment, so this is the smallest number that guarantees a whole heartbeat interval.
const DELAYED_AFTER_TICKS: usize = 2;
/// The time that a blocked leader gets to transfer leadership.
const TRANSFER_TICKS: usize = 3;

// The following durations are in election timeouts.

const BEHIND_AFTER: usize = 2;
const SILENT_AFTER: usize = 3;
/// The upper limit of [`WalMonitor::usual_ticks`].
const LONGEST_USUAL_WRITE: usize = 5;

/// The state of the local WAL. It is updated on each tick, and any completed write makes it `Sound`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum WalHealth {
    #[default]
    Sound,
    /// No write has completed for a heartbeat interval. A follower sends receipts.
    Delayed,
    /// The quorum has been ahead of this WAL for two election timeouts. A leader transfers leadership.
    Behind,
    /// The quorum has been ahead of this WAL for one election timeout, and the member cannot apply what is committed. It
    /// refuses requests, and a leader transfers leadership.
    Blocked,
    /// The cluster has waited for this WAL for one election timeout, during this fsync or the last one. A leader sends
    /// nothing, so that the other voters can elect a new one. A follower answers no heartbeats, so that a leader
    /// without a quorum of working disks steps down.
    ///
    /// A leader is also silent after three election timeouts without a completed write, whether or not the cluster waits,
    /// and if it is blocked and finds no successor.
    Silent { is_blocked: bool },
}

impl WalHealth {
    pub(crate) fn is_sound(self) -> bool {
        self == Self::Sound
    }

    pub(crate) fn is_blocked(self) -> bool {
        matches!(self, Self::Blocked | Self::Silent { is_blocked: true })
    }

    pub(crate) fn is_silent(self) -> bool {
        matches!(self, Self::Silent { .. })
    }
}

/// The member's state at one tick.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Observation {
    pub(crate) has_pending_write: bool,
    pub(crate) is_leader: bool,
    /// A member that never applies ahead of its WAL lets requests wait, as etcd does, and is never blocked.
    pub(crate) applies_ahead: bool,
    pub(crate) is_at_unsynced_limit: bool,
    /// See [`crate::raft_node::RaftNode::overtaken_until`].
    pub(crate) overtaken_until: Option<u64>,
    pub(crate) term: u64,
    pub(crate) last_index: u64,
    pub(crate) commit: u64,
    pub(crate) durable: u64,
    pub(crate) applied: u64,
}

/// For how many consecutive ticks since the last completed write each condition has held.
#[derive(Clone, Copy, Debug, Default)]
struct Stall {
    /// A write is pending.
    pending: usize,
    /// The WAL lacks committed entries.
    behind: usize,
    /// The cluster may be waiting for this WAL, and neither the commit index nor the term advances.
    awaited: usize,
    /// Committed entries wait, and none is applied. This covers every reason to wait for the disk: a configuration
    /// change, a snapshot, or a full write buffer of the database.
    not_applying: usize,
    /// The member refuses requests.
    blocked: usize,
}

/// Derives the [`WalHealth`] from ticks and completed writes.
#[derive(Debug, Default)]
pub(crate) struct WalMonitor {
    election_ticks: usize,
    health: WalHealth,
    previous: Observation,
    stall: Stall,
    /// The last index at the first tick of the running fsync.
    index_at_start: u64,
    usual_ticks: usize,
    /// For how many ticks the cluster waited for the last fsync.
    last_awaited: usize,
    has_completed_since_tick: bool,
}

impl WalMonitor {
    pub(crate) fn new(election_ticks: usize) -> Self {
        Self { election_ticks, ..Self::default() }
    }

    pub(crate) fn health(&self) -> WalHealth {
        self.health
    }

    /// Returns how long the last fsync took, as an estimate for the next one.
    pub(crate) fn usual_ticks(&self) -> usize {
        self.usual_ticks
    }

    /// Returns how long an fsync takes, judging by the last one and the running one.
    pub(crate) fn fsync_ticks(&self) -> usize {
        self.usual_ticks.max(self.stall.pending)
    }

    /// Returns whether no write has completed for an election timeout.
    pub(crate) fn is_overdue(&self) -> bool {
        self.stall.pending > self.election_ticks
    }

    pub(crate) fn write_completed(&mut self) {
        // One fsync can complete several writes. Only the first of them shows its duration.
        if !self.has_completed_since_tick {
            self.usual_ticks = self.stall.pending.min(LONGEST_USUAL_WRITE * self.election_ticks);
            self.last_awaited = self.stall.awaited;
        }

        self.has_completed_since_tick = true;
        self.stall = Stall::default();
        self.health = WalHealth::Sound;
    }

    pub(crate) fn tick(&mut self, now: Observation) {
        let previous = std::mem::replace(&mut self.previous, now);
        self.has_completed_since_tick = false;
        if !now.has_pending_write {
            debug_assert!(self.health.is_sound(), "only a pending write can be late");
            return;
        }

        if self.stall.pending == 0 {
            self.index_at_start = now.last_index;
        }

        let is_awaited = if now.is_leader {
            // A voter with an equally slow disk can be ahead too, but not by a whole fsync.
            now.overtaken_until.is_some_and(|index| index >= self.index_at_start)
        } else {
            // At its limit, a follower drops entries, so it cannot tell whether any wait for commitment.
            now.commit < now.last_index || now.is_at_unsynced_limit
        };
        let has_advanced = now.commit > previous.commit || now.term > previous.term;
        let is_not_applying = now.applied == previous.applied && now.applied < previous.commit;

        let count = |ticks: usize, holds: bool| if holds { ticks + 1 } else { 0 };
        self.stall = Stall {
            pending: self.stall.pending + 1,
            behind: count(self.stall.behind, now.durable < now.commit),
            awaited: count(self.stall.awaited, is_awaited && !has_advanced),
            not_applying: count(self.stall.not_applying, is_not_applying),
            blocked: count(self.stall.blocked, self.health.is_blocked()),
        };

        self.health = self.classify(now);
    }

    fn classify(&self, now: Observation) -> WalHealth {
        // If all disks are equally slow, the quorum is up to one fsync ahead, and no other member would do better.
        let behind = self.stall.behind.saturating_sub(self.usual_ticks);
        let cannot_apply = self.stall.not_applying > self.election_ticks / 2 || now.is_at_unsynced_limit;
        // Shorter delays also occur on a machine that is merely busy, whose clients are better served by waiting.
        let is_blocked = now.applies_ahead && cannot_apply && behind > self.election_ticks;

        // The last fsync counts too. Otherwise a disk that completes a write now and then would prevent every election.
        let holds_up_cluster =
            self.stall.awaited > 0 && self.stall.awaited.max(self.last_awaited) > self.election_ticks;
        let is_unfit_to_lead =
            self.stall.pending > SILENT_AFTER * self.election_ticks || self.stall.blocked >= TRANSFER_TICKS;
        let is_silent = holds_up_cluster || (now.is_leader && is_unfit_to_lead);

        if is_silent {
            WalHealth::Silent { is_blocked }
        } else if is_blocked {
            WalHealth::Blocked
        } else if behind > BEHIND_AFTER * self.election_ticks {
            WalHealth::Behind
        } else if self.stall.pending >= DELAYED_AFTER_TICKS {
            WalHealth::Delayed
        } else {
            WalHealth::Sound
        }
    }
}

#[cfg(test)]
mod tests {
    use super::WalHealth::{Behind, Blocked, Delayed, Silent};
    use super::*;

    const SILENT: WalHealth = Silent { is_blocked: false };

    /// A follower whose WAL lacks entry 10, which is committed and applied.
    fn follower() -> Observation {
        Observation {
            has_pending_write: true,
            applies_ahead: true,
            last_index: 10,
            commit: 10,
            applied: 10,
            durable: 9,
            ..Observation::default()
        }
    }

    /// Returns each change of the state during 100 ticks, with the number of its tick.
    fn changes(monitor: &mut WalMonitor, at: impl Fn(u64) -> Observation) -> Vec<(u64, WalHealth)> {
        let mut changes = Vec::new();
        for tick in 1..=100 {
            let before = monitor.health();
            monitor.tick(at(tick));
            if monitor.health() != before {
                changes.push((tick, monitor.health()));
            }
        }
        changes
    }

    fn stall(at: impl Fn(u64) -> Observation) -> Vec<(u64, WalHealth)> {
        changes(&mut WalMonitor::new(10), at)
    }

    #[test]
    fn a_leader_falls_silent_whether_or_not_anything_is_committed() {
        let leader = Observation { is_leader: true, ..follower() };
        assert_eq!(stall(|_| leader), [(2, Delayed), (21, Behind), (31, SILENT)]);
        assert_eq!(stall(|_| Observation { commit: 9, applied: 9, ..leader }), [(2, Delayed), (31, SILENT)]);
        assert_eq!(stall(|_| Observation { has_pending_write: false, ..leader }), []);
    }

    #[test]
    fn a_leader_falls_silent_sooner_beside_a_faster_voter() {
        let leader = Observation { is_leader: true, commit: 9, applied: 9, ..follower() };
        assert_eq!(
            stall(|_| Observation { overtaken_until: Some(10), last_index: 11, ..leader }),
            [(2, Delayed), (31, SILENT)]
        );
        assert_eq!(
            stall(|_| Observation { overtaken_until: Some(10), ..leader }),
            [(2, Delayed), (12, SILENT)]
        );
    }

    #[test]
    fn a_follower_falls_silent_only_if_the_cluster_may_be_waiting_for_it() {
        assert_eq!(stall(|_| follower()), [(2, Delayed), (21, Behind)]);

        let busy =
            |tick| Observation { last_index: 999, commit: 20 + tick, applied: 10 + tick, ..follower() };
        assert_eq!(stall(busy), [(2, Delayed), (21, Behind)]);

        let awaited = |tick| Observation { commit: 9, applied: 9, term: tick / 60, ..follower() };
        assert_eq!(stall(awaited), [(2, Delayed), (12, SILENT), (60, Delayed), (71, SILENT)]);
    }

    #[test]
    fn a_member_falls_silent_at_once_if_the_cluster_waited_for_its_last_fsync_too() {
        let awaited = Observation { commit: 9, applied: 9, ..follower() };
        for (next, expected) in [(awaited, (1, SILENT)), (follower(), (2, Delayed))] {
            let mut monitor = WalMonitor::new(10);
            (0..15).for_each(|_| monitor.tick(awaited));
            monitor.write_completed();
            assert_eq!(changes(&mut monitor, |_| next)[0], expected);
        }
    }

    #[test]
    fn a_member_that_cannot_apply_is_blocked() {
        assert_eq!(stall(|_| Observation { applied: 9, ..follower() }), [(2, Delayed), (11, Blocked)]);

        let leader = Observation { is_leader: true, applied: 9, ..follower() };
        assert_eq!(stall(|_| leader), [(2, Delayed), (11, Blocked), (14, Silent { is_blocked: true })]);

        let later = |tick| Observation { commit: 10 + tick / 60, last_index: 10 + tick / 60, ..follower() };
        assert_eq!(stall(later), [(2, Delayed), (21, Behind), (66, Blocked)]);

        let full = Observation { is_at_unsynced_limit: true, ..follower() };
        assert_eq!(stall(|_| full), [(2, Delayed), (11, Blocked), (12, Silent { is_blocked: true })]);
    }

    #[test]
    fn a_slow_disk_gets_the_time_of_its_last_fsync() {
        let mut monitor = WalMonitor::new(10);
        (0..15).for_each(|_| monitor.tick(follower()));
        monitor.write_completed();
        monitor.write_completed();
        assert_eq!(changes(&mut monitor, |_| follower()), [(2, Delayed), (36, Behind)]);

        monitor.write_completed();
        assert_eq!(monitor.usual_ticks(), 50, "a long stall is no estimate");
    }
}

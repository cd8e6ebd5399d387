//! The parameters that a seed determines at the start of a run: cluster size, settings, workload, and the kinds and
//! rates of faults.

use std::time::Duration;

use apply::Quota;
use env::{Random, SeededRandom};
use server::compactor::Retention;
use server::space::{Recovery, Settings};
use types::CompatVersion;

use crate::faults::Kind;
use crate::node::TICK;
use crate::random::Draw;
use crate::releases;

/// One millisecond, in microseconds.
pub(crate) const MS: u64 = 1000;
/// One second, in microseconds.
pub(crate) const SECOND: u64 = 1_000_000;

/// The percentage of seeds that give a quiet run, which simulates hours of light load; see [`Profile`].
const QUIET_PERCENT: u64 = 20;

/// The maximum clock drift, in parts per million.
pub(crate) const MAX_DRIFT: u64 = 10_000;

/// The possible values of [`Profile::time_scale`] in a quiet run.
const TIME_SCALES: [u64; 3] = [30, 150, 600];

/// The number of nodes that get their own quota, retention and space recovery settings. Further nodes reuse these
/// settings.
const DISTINCT_SETTINGS: usize = 8;

/// The parameters of one run. All times are in microseconds of virtual time.
///
/// Most runs are busy: clients send requests continuously, and a fault occurs about once a second. The others are
/// quiet, like most real clusters. In a quiet run, the intervals of clients, the operator, faults, leases and
/// compactions are multiplied by `time_scale`, while the members' own timers stay the same.
#[derive(Clone, Debug)]
pub(crate) struct Profile {
    pub(crate) nodes: usize,
    /// The factor by which the intervals between requests, operator actions and faults are multiplied. It is 1 in a
    /// busy run.
    pub(crate) time_scale: u64,
    pub(crate) faults_until: u64,
    pub(crate) clients_until: u64,
    /// The time by which the cluster must have converged.
    pub(crate) end: u64,
    pub(crate) election_ticks: u32,
    pub(crate) pre_vote: bool,
    /// Whether the run uses fast failover; see [`crate::failover`].
    pub(crate) fast_failover: bool,
    /// Whether members apply ahead of their WALs, and WALs stall; see [`crate::stalls`].
    pub(crate) apply_ahead: bool,
    /// Whether a leader renews leases before it has applied unrelated entries.
    pub(crate) early_renewals: bool,
    /// Whether early renewals share a recent confirmation of leadership.
    pub(crate) shared_confirmations: bool,
    /// Whether members know and report which voters they cannot reach.
    pub(crate) link_reports: bool,
    /// Whether leaders serve lagging followers from the WAL.
    pub(crate) wal_catch_up: bool,
    /// Whether members forward renewals. Otherwise clients try one member after another, and so reach deposed leaders more
    /// often.
    pub(crate) forwarding: bool,
    /// Whether revocations and compactions are answered only when the member's files hold them.
    pub(crate) durable_changes: bool,
    pub(crate) segment_bytes: u64,
    pub(crate) snapshot_count: u64,
    pub(crate) catch_up_entries: u64,
    pub(crate) commit_interval: u64,
    pub(crate) compaction_batch: usize,
    pub(crate) compaction_pause: u64,
    pub(crate) checkpoints: bool,
    pub(crate) clients: usize,
    pub(crate) watchers: usize,
    pub(crate) lease_clients: usize,
    pub(crate) keys: u64,
    pub(crate) think: u64,
    pub(crate) watch_queue: usize,
    pub(crate) compaction_weight: u64,
    /// Whether clients change prefix quota rules, and the members' counts are checked.
    pub(crate) prefix_quotas: bool,
    /// Whether the files of some members are damaged; see [`crate::damage`].
    pub(crate) damage: bool,
    /// Whether that damage is limited to the pages of running members. Other damage restarts a member so often that it is
    /// nearly always repaired during a start.
    pub(crate) decay: bool,
    /// Whether the faults come in episodes that check liveness; see [`crate::episodes`].
    pub(crate) episodes: bool,
    /// Quota, retention and space recovery of each member; see [`Profile::space`].
    pub(crate) space: [Settings; DISTINCT_SETTINGS],
    /// The mean interval between membership changes, or 0 for none.
    pub(crate) reconfigure_every: u64,
    /// The mean interval between two backups or restores, or 0 to disable them. Likewise, `release_every` is the mean
    /// interval between two changes of a member's `--compat-version`.
    pub(crate) backup_every: u64,
    pub(crate) release_every: u64,
    /// The compatibility version with which the members start.
    pub(crate) release: CompatVersion,
    /// The mean interval between faults, or 0 for none.
    pub(crate) fault_every: u64,
    /// Weights of the kinds of faults, in the order of [`crate::faults::Kind`].
    pub(crate) fault_weights: [u64; crate::faults::KINDS],
    /// The maximum drift of a clock in this run, in parts per million.
    pub(crate) drift: u64,
    /// The baseline rates of message loss and duplication, per million messages.
    pub(crate) loss: u64,
    pub(crate) duplication: u64,
    /// The probability, in percent, that a node loses power right after it votes.
    pub(crate) cuts_after_votes: u64,
    /// Whether WAL segments are preallocated.
    pub(crate) prepares_log: bool,
    pub(crate) latency: (u64, u64),
    pub(crate) sync_latency: (u64, u64),
    pub(crate) apply_latency: (u64, u64),
}

/// Returns whether the run with this seed concentrates on reads at a deposed leader. This draws no random number, so that
/// the other seeds keep reproducing the runs that they are known for.
pub(crate) fn is_read_race(seed: u64) -> bool {
    seed % 16 == 14
}

impl Profile {
    /// Makes a stale read likely, if one is possible. That takes a leader that is paused during a ReadIndex round, a write
    /// under its successor, and then a read at the old leader, which few runs have by chance. Quiet runs are unchanged.
    pub(crate) fn focus_on_read_races(&mut self) {
        if self.time_scale > 1 {
            return;
        }
        // With three members, the leader answers a follower without a round, because the two are a quorum.
        (self.nodes, self.election_ticks) = (5, 10);
        (self.clients, self.think) = (10, 250 * MS);
        (self.reconfigure_every, self.backup_every, self.release_every) = (0, 0, 0);
        self.fault_every = 3 * SECOND;
        self.fault_weights = crate::faults::ALL.map(|kind| u64::from(matches!(kind, Kind::PauseInRead)));
    }

    pub(crate) fn draw(random: &mut SeededRandom) -> Self {
        let nodes = random.pick(&[3, 3, 3, 3, 5, 5, 1]);
        let is_quiet = random.percent(QUIET_PERCENT);
        let time_scale = if is_quiet { random.pick(&TIME_SCALES) } else { 1 };
        let second = time_scale * SECOND;
        let faults_until = if is_quiet { random.between(10, 30) } else { random.between(8, 20) } * second;
        // Quiet runs always use pre-vote, because without it a partitioned member keeps starting elections and never
        // becomes idle. Runs without pre-vote get more time to settle: a member with a short log can start and lose
        // many elections before another member campaigns.
        let pre_vote = is_quiet || !random.percent(15);
        let settling = if pre_vote { 8 * SECOND } else { 30 * SECOND };
        let clients_until = faults_until + settling;
        let calm = random.percent(8);
        let mut fault_weights = [0; crate::faults::KINDS];
        for weight in &mut fault_weights {
            // Each kind of fault is disabled in a third of the runs. If crashes occurred in every run, they would hide
            // bugs that appear only in a stable cluster.
            *weight = if random.percent(33) { 0 } else { random.between(1, 10) };
        }
        let usual = draw_space(random, time_scale);
        let odd_percent = random.pick(&[0, 15, 40]);
        let space = std::array::from_fn(|_| {
            let odd = draw_space(random, time_scale);
            // A member differs from the others in at most one setting. Space recovery compacts only if the settings of
            // all members allow it, so with more differences it would never compact.
            match (random.percent(odd_percent), random.below(3)) {
                (false, _) => usual,
                (true, 0) => Settings { recovery: odd.recovery, ..usual },
                (true, 1) => Settings { quota: odd.quota, ..usual },
                (true, _) => Settings { retention: odd.retention, ..usual },
            }
        });
        Self {
            nodes,
            time_scale,
            faults_until,
            clients_until,
            // Allow time for all leases to expire, even after a leader change and with slow clocks.
            end: clients_until + SECOND + 13 * second,
            election_ticks: random.pick(&[10, 10, 5]),
            pre_vote,
            fast_failover: true,
            apply_ahead: true,
            early_renewals: true,
            shared_confirmations: true,
            link_reports: true,
            wal_catch_up: true,
            forwarding: false,
            durable_changes: true,
            segment_bytes: random.pick(&[8 << 10, 16 << 10, 64 << 10]),
            snapshot_count: random.pick(&[20, 50, 150, 1000]),
            catch_up_entries: random.pick(&[5, 20, 100, 1000]),
            commit_interval: random.pick(&[50 * MS, 100 * MS, 100 * MS, 500 * MS, 2 * SECOND]),
            compaction_batch: random.pick(&[3, 20, 1000]),
            compaction_pause: random.pick(&[MS, 10 * MS, 300 * MS]),
            checkpoints: random.percent(30),
            clients: random.between(2, 5) as usize,
            watchers: random.between(0, 3) as usize,
            lease_clients: random.between(0, 2) as usize,
            keys: random.pick(&[1, 3, 6, 12, 30]),
            think: random.pick(&[10 * MS, 40 * MS, 100 * MS, 250 * MS]),
            watch_queue: random.pick(&[1, 4, 128]),
            compaction_weight: random.pick(&[0, 2, 8]),
            prefix_quotas: false,
            damage: false,
            decay: false,
            episodes: false,
            space,
            reconfigure_every: if random.percent(35) { random.between(1, 4) * second } else { 0 },
            backup_every: if random.percent(20) { random.between(1, 4) * second } else { 0 },
            release_every: if random.percent(20) { random.between(1, 4) * second } else { 0 },
            release: random.pick(&releases::ALL),
            fault_every: if calm { 0 } else { random.between(200, 3000) * MS * time_scale },
            fault_weights,
            drift: random.pick(&[0, 0, 200, MAX_DRIFT]),
            loss: random.pick(&[0, 0, 1000, 20_000]),
            duplication: random.pick(&[0, 1000, 30_000]),
            cuts_after_votes: random.pick(&[0, 0, 0, 40]),
            prepares_log: random.percent(60),
            latency: random.pick(&[(100, 400), (200, 3 * MS), (MS, 30 * MS)]),
            sync_latency: random.pick(&[(50, 200), (100, 2 * MS), (MS, 20 * MS)]),
            apply_latency: random.pick(&[(5, 50), (50, MS), (MS, 10 * MS)]),
        }
    }

    /// Returns the election timeout.
    pub(crate) fn election_timeout(&self) -> u64 {
        TICK * u64::from(self.election_ticks)
    }

    /// Makes the fault phase last at least until this time, and postpones the later phases accordingly.
    pub(crate) fn extend_faults_to(&mut self, time: u64) {
        let extension = time.saturating_sub(self.faults_until);
        self.faults_until += extension;
        self.clients_until += extension;
        self.end += extension;
    }

    /// Returns the settings of the member in this slot.
    pub(crate) fn space(&self, slot: usize) -> Settings {
        self.space[slot % DISTINCT_SETTINGS]
    }
}

fn draw_space(random: &mut SeededRandom, time_scale: u64) -> Settings {
    let retention = match random.below(4) {
        0 => Some(Retention::Period(Duration::from_secs(random.between(2, 20) * time_scale))),
        1 => Some(Retention::Revisions(random.between(1, 100) as i64)),
        _ => None,
    };
    // The smallest quota, 4 KiB, is less than the size of an empty database.
    let quota = Quota::from_flag(random.pick(&[-1, 4 << 10, 16 << 10, 16 << 10, 20 << 10, 32 << 10]));
    let recovery = random.pick(&[Recovery::Auto, Recovery::Auto, Recovery::On, Recovery::Off]);
    Settings { recovery, quota, retention }
}

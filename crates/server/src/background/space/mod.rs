//! Space recovery: what a member does automatically when its data approach the quota.
//!
//! | share of the quota in use | action |
//! |---|---|
//! | 80 % | Each member logs a warning. |
//! | 90 % | The leader compacts the history that the retention has released. Without a retention, all history stays. |
//! | 100 % | The NOSPACE alarm refuses writes. The member that raised it compacts that history too. |
//! | below 95 % again, counting the refused request | Each member disarms its own alarm. |
//!
//! The leader acts for a member that raised an alarm and was then removed or became unreachable. [`Policy`] decides
//! whether the settings of all members allow these actions.
//!
//! Only the alarm decides which writes are refused. It is raised and disarmed through the Raft log, so all members
//! agree, including upstream etcd members. In a cluster with etcd members, space recovery needs `--space-recovery=on`.
//! retcd members then also act for an etcd leader, and for an etcd member that raised an alarm. An etcd member counts
//! its whole file against the quota, so it raises the alarm again until a client defragments it. A warning in the
//! server log asks for that.

mod others;
mod policy;
pub mod state_file;
mod takeover;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use apply::ApplyError;
use backend::schema;
use pb::{AlarmType, alarm_request::AlarmAction};
use proto::etcdserverpb as pb;
use types::MemberId;

use self::others::Others;
use self::policy::KUBERNETES_KEY;
pub use self::policy::{Obstacle, Policy, share};
use self::takeover::{AlarmTakeover, Raiser};
use crate::log;
pub use crate::node::space_report::{Known, Settings};
use crate::node::{Error, Node};
pub use crate::options::Recovery;

/// The interval between two space checks.
const INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which a starting member checks for a leader. An alarm from before the first space check is assumed to
/// be caused by lack of space, so the interval is short.
const START_INTERVAL: Duration = Duration::from_millis(20);
const WARN_AT: f64 = 0.8;
/// The warning is repeated only after usage has dropped below this share of the quota.
const RESET_WARNING_BELOW: f64 = 0.75;
const DISARM_BELOW: f64 = 0.95;
/// Before the alarm is disarmed, there must be free space for the request that was refused. This constant caps that
/// extra space, as a share of the quota.
const MAX_REFUSED_SHARE: f64 = 0.1;
/// An alarm that is raised within this time after a refused write is attributed to that write.
const RAISED_WITHIN: Duration = Duration::from_secs(30);
/// The pause after a compaction is this many times as long as the compaction took, because a compaction scans all
/// records even if it removes few. There is no pause while writes are refused.
const PAUSE_FACTOR: u32 = 4;
/// What ends the NOSPACE alarm if space recovery may compact nothing.
const REMEDY: &str = "raise --quota-backend-bytes; or delete the keys that you do not need, and then run etcdctl compaction \
                      with the current revision, which discards all history";

/// Tracks space usage, and decides when to warn, compact and disarm.
#[derive(Debug, Default)]
struct SpaceTracker {
    is_warned: bool,
    /// The start of the running compaction.
    compacting_since: Option<Duration>,
    /// The end of the pause after the last compaction.
    paused_until: Duration,
    /// The time of the last write that was refused for lack of space. `refused` is the share of the quota that the
    /// write needed.
    refused_at: Option<Duration>,
    refused: f64,
    /// Whether this member's alarm was raised for lack of space. A manually raised alarm must be disarmed manually.
    is_full: bool,
}

impl SpaceTracker {
    /// Returns whether to log the warning now. `used` is the share of the quota in use.
    fn warns(&mut self, used: f64) -> bool {
        let before = self.is_warned;
        self.is_warned = used >= if before { RESET_WARNING_BELOW } else { WARN_AT };
        self.is_warned && !before
    }

    /// Returns whether a compaction may start now: none is running, and either the pause after the last one is over or
    /// writes are refused (`is_stuck`). Compactions that clients requested cause a pause too.
    fn may_compact(&mut self, now: Duration, is_compacting: bool, is_stuck: bool) -> bool {
        match self.compacting_since {
            None if is_compacting => self.compacting_since = Some(now),
            Some(since) if !is_compacting => {
                self.compacting_since = None;
                self.paused_until = now + (now - since) * PAUSE_FACTOR;
            }
            _ => {}
        }
        !is_compacting && (is_stuck || now >= self.paused_until)
    }

    /// Returns whether to disarm this member's alarm. If a write was refused since the last call, `refused` is the
    /// share of the quota that it needed. The alarm stays until that much space is free, because otherwise the next
    /// request would raise it again.
    fn disarms(&mut self, now: Duration, used: f64, refused: f64, has_alarm: bool) -> bool {
        if refused > 0.0 {
            self.refused_at = Some(now);
            self.refused = self.refused.max(refused.min(MAX_REFUSED_SHARE));
        }
        let is_recent = self.refused_at.is_some_and(|at| now < at + RAISED_WITHIN);
        if is_recent && !has_alarm && !self.has_room(used) {
            // The alarm for the refused write has not been raised yet. Keep expecting it, because that can take a long
            // time without a quorum.
            self.refused_at = Some(now);
        }
        self.is_full = has_alarm && (self.is_full || is_recent);
        if self.is_full {
            // The alarm for the refused write has been raised. Forget the write, so that a later manual alarm is not
            // attributed to it.
            self.refused_at = None;
        }
        if !self.is_full && !is_recent {
            self.refused = 0.0;
        }
        self.is_full && self.has_room(used)
    }

    /// Returns whether this member's NOSPACE alarm will block writes until data are removed. Returns `false` for a
    /// manually raised alarm, which a compaction would not end.
    fn is_stuck(&self, used: f64) -> bool {
        self.is_full && !self.has_room(used)
    }

    fn has_room(&self, used: f64) -> bool {
        used + self.refused < DISARM_BELOW
    }
}

/// Runs space recovery until the member stops.
pub async fn watch(node: Node) {
    // Wait until this member has caught up with the Raft log. Only then does it know the size of the data, and whether
    // an alarm was raised shortly before it started.
    while node.progress().leader() == MemberId(0) || node.read_index().await.is_err() {
        tokio::time::sleep(START_INTERVAL).await;
    }
    let mut task = Task::new(node);
    loop {
        task.check().await;
        tokio::time::sleep(INTERVAL).await;
    }
}

/// The state of [`watch`].
struct Task {
    node: Node,
    member_dir: PathBuf,
    policy: Policy,
    /// The contents of the state file.
    stored: BTreeMap<MemberId, Known>,
    others: Others,
    tracker: SpaceTracker,
    takeover: AlarmTakeover,
    /// The revision when this member had caught up after its start.
    first_revision: i64,
    /// Whether [`KUBERNETES_KEY`] has been written since then, or NOSPACE has prevented that.
    may_have_api_server: bool,
    /// The revision of the last compaction that this member proposed.
    compacted: i64,
    /// The last logged reason why history is not compacted.
    explained: Option<Explanation>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Explanation {
    Obstacle(Obstacle),
    NoRetention,
    Retention,
    Quarantined,
}

impl Task {
    fn new(node: Node) -> Self {
        let member_dir = node.parts().member_dir.clone();
        // Clients are served before this task starts, so a client may have just raised an alarm manually. Such an alarm
        // must not be disarmed.
        let mut alarms = nospace_alarms(&node);
        if node.shared().has_manual_alarm() {
            alarms.clear();
        }
        let stored = state_file::load(&*node.parts().common.disk, &member_dir);
        Self {
            policy: Policy::new(node.id(), node.space_settings(), stored.clone(), node.clock().now()),
            stored,
            others: Others::default(),
            // An alarm that predates this start is assumed to be caused by lack of space.
            tracker: SpaceTracker {
                is_full: alarms.iter().any(|alarm| raised_by(alarm) == node.id()),
                ..SpaceTracker::default()
            },
            takeover: AlarmTakeover::new(alarms.iter().map(raised_by)),
            first_revision: node.parts().store.current_revision(),
            may_have_api_server: false,
            compacted: 0,
            explained: None,
            member_dir,
            node,
        }
    }

    async fn check(&mut self) {
        let node = self.node.clone();
        let (now, quota, in_use) = (node.clock().now(), node.quota(), node.backend().size_of_data_bytes());
        let used = share(in_use, quota);
        if self.tracker.warns(used) {
            log::warn!("the database has nearly reached its quota; at 100% writes are refused",
                "size-in-use-bytes" => in_use,
                "size-in-use" => gotext::size(in_use),
                "quota-size-bytes" => quota.reported_bytes(),
                "quota-size" => gotext::size(quota.reported_bytes().unsigned_abs()));
        }
        self.policy.set_members(node.shared().cluster().members());
        let is_quarantined = node.progress().health.is_quarantined();
        self.policy.set_quarantined(is_quarantined);
        let revision = node.parts().store.current_revision();

        // No API server discards the history of a copy that was restored only to be read.
        let key = node.parts().store.meta(KUBERNETES_KEY, revision);
        let is_written = key.as_ref().is_some_and(|key| key.mod_revision > self.first_revision);
        self.may_have_api_server |= is_written || !nospace_alarms(&node).is_empty();
        self.policy.set_kubernetes(key.is_some() && self.may_have_api_server);
        self.policy.observe(now, quota, in_use, revision);

        let Needs { is_stuck, is_in_charge, to_disarm } = self.needs(now, used);
        let may_compact = self.tracker.may_compact(now, is_compacting(&node), is_stuck);
        let is_enabled = node.space_settings().recovery != Recovery::Off;
        // Do nothing while a CORRUPT alarm is active. An administrator must first inspect the members that hold
        // different data. Also, etcd 3.5 would clear the CORRUPT alarm when NOSPACE is disarmed.
        let may_act = is_enabled && !node.shared().alarms().is_active(AlarmType::Corrupt);
        let is_responsible = may_act && (is_in_charge || is_stuck);
        let wants_compaction = is_responsible && may_compact && self.compaction(is_stuck) != Ok(None);
        let wants_disarming = may_act && !to_disarm.is_empty();
        let unanswered = self.others.ask(&node, &mut self.policy, wants_compaction || wants_disarming).await;
        self.store().await;

        let compaction = match (self.compaction(is_stuck), unanswered) {
            _ if !is_responsible => Ok(None),
            (Ok(Some(_)), Some(id)) => Err(Obstacle::Unknown(id)),
            (compaction, _) => compaction,
        };
        self.explain(match compaction {
            Err(obstacle) => Some(Explanation::Obstacle(obstacle)),
            Ok(None) if is_stuck && may_act && is_quarantined => Some(Explanation::Quarantined),
            Ok(None) if is_stuck && may_act && self.policy.keeps_all_history() => {
                Some(Explanation::NoRetention)
            }
            Ok(None) if is_stuck && may_act && may_compact => Some(Explanation::Retention),
            Ok(_) => None,
        });
        if let Ok(Some(revision)) = compaction
            && wants_compaction
            && compact(&node, revision).await
        {
            self.compacted = revision;
        }
        if wants_disarming && self.policy.may_disarm() {
            for alarm in to_disarm {
                self.disarm(alarm).await;
            }
        }
    }

    /// Determines what this member must do about the active NOSPACE alarms.
    fn needs(&mut self, now: Duration, used: f64) -> Needs {
        let (node, alarms) = (&self.node, nospace_alarms(&self.node));
        let has_alarm = alarms.iter().any(|alarm| raised_by(alarm) == node.id());
        let refused = share(node.shared().take_refused_bytes(), node.quota());
        let disarms = self.tracker.disarms(now, used, refused, has_alarm);
        let is_on = node.space_settings().recovery == Recovery::On;
        let acts_for = |id: MemberId| is_on && self.policy.is_etcd(id);
        let raised: Vec<_> =
            alarms.iter().map(raised_by).map(|id| (id, raiser(node, id, acts_for(id)))).collect();
        let mut taken_over = self.takeover.update(&raised, used >= RESET_WARNING_BELOW, now);
        let is_in_charge = node.progress().is_leader() || acts_for(node.progress().leader());
        taken_over.retain(|_| is_in_charge);
        let has_room = self.tracker.has_room(used);
        let may_disarm = |alarm: &pb::AlarmMember| match raised_by(alarm) == node.id() {
            true => disarms,
            false => has_room && taken_over.contains(&raised_by(alarm)),
        };
        Needs {
            is_stuck: self.tracker.is_stuck(used) || (!taken_over.is_empty() && !has_room),
            is_in_charge,
            to_disarm: alarms.into_iter().filter(may_disarm).collect(),
        }
    }

    /// Returns the revision to compact to, unless this member has already compacted that far.
    fn compaction(&self, is_stuck: bool) -> Result<Option<i64>, Obstacle> {
        Ok(self.policy.compaction(is_stuck)?.filter(|revision| *revision > self.compacted))
    }

    /// Logs once why history is not compacted although space is short.
    fn explain(&mut self, explanation: Option<Explanation>) {
        let is_blocked = matches!(explanation, Some(Explanation::Obstacle(_) | Explanation::Quarantined));
        self.node.metrics().space_recovery_blocked.set(is_blocked.into());
        if std::mem::replace(&mut self.explained, explanation) == explanation {
            return;
        }
        match explanation {
            Some(Explanation::Obstacle(obstacle)) => log::warn!(
                "space is short, but history is not compacted automatically; correct the cause, or compact with etcdctl",
                "cause" => obstacle.to_string()
            ),
            Some(Explanation::NoRetention) => log::warn!(
                "writes are refused, and all history is kept because a member has no --auto-compaction-retention",
                "remedy" => REMEDY
            ),
            Some(Explanation::Retention) => log::warn!(
                "writes are refused, and the retention keeps the remaining history", "remedy" => REMEDY
            ),
            Some(Explanation::Quarantined) => log::warn!(
                "writes are refused, and this member compacts no history while it is quarantined; to accept writes now, \
                compact and disarm the alarm with etcdctl through another member"
            ),
            None => {}
        }
    }

    /// Writes the state file if something has changed.
    async fn store(&mut self) {
        let known = self.policy.known();
        if known != self.stored {
            self.stored = known.clone();
            let (disk, member_dir) = (self.node.parts().common.disk.clone(), self.member_dir.clone());
            // This fails only if the member is stopping.
            let _ = tokio::task::spawn_blocking(move || save(&*disk, &member_dir, &known)).await;
        }
    }

    async fn disarm(&mut self, alarm: pb::AlarmMember) {
        let id = raised_by(&alarm);
        if self.policy.is_etcd(id) {
            log::warn!("an upstream etcd member counts its whole database file against the quota; \
                        if its alarm comes back, compact, then defragment it", "member-id" => id);
        }
        propose_disarm(&self.node, alarm).await;
        self.takeover.forget(id);
    }
}

/// What this member must do about the active NOSPACE alarms. [`Task::needs`] returns it.
struct Needs {
    /// Writes are refused until data are removed, because of an alarm that this member is responsible for.
    is_stuck: bool,
    /// This member is the leader, or acts for an etcd leader.
    is_in_charge: bool,
    to_disarm: Vec<pb::AlarmMember>,
}

fn save(disk: &dyn env::Disk, member_dir: &Path, known: &BTreeMap<MemberId, Known>) {
    if let Err(error) = state_file::save(disk, member_dir, known) {
        log::warn!("failed to store the space recovery settings of the members",
            "path" => member_dir.display().to_string(), "error" => error.to_string());
    }
}

fn nospace_alarms(node: &Node) -> Vec<pb::AlarmMember> {
    node.shared().alarms().list(AlarmType::Nospace as i32)
}

fn raised_by(alarm: &pb::AlarmMember) -> MemberId {
    MemberId(alarm.member_id)
}

fn raiser(node: &Node, id: MemberId, is_acted_for: bool) -> Raiser {
    let cluster = node.shared().cluster();
    if cluster.is_removed(id) {
        Raiser::Removed
    } else if cluster.member(id).is_none() {
        Raiser::Unknown
    } else if is_acted_for {
        Raiser::Etcd
    } else if id != node.id() && node.parts().transport.active_since(id).is_none() {
        Raiser::Disconnected
    } else {
        Raiser::Connected
    }
}

/// Returns whether a physical compaction is still removing records.
fn is_compacting(node: &Node) -> bool {
    let view = node.backend().view();
    let scheduled = schema::scheduled_compact_revision(&view).ok().flatten().unwrap_or(0);
    let finished = schema::finished_compact_revision(&view).ok().flatten().unwrap_or(0);
    scheduled > finished
}

async fn compact(node: &Node, revision: i64) -> bool {
    log::warn!("compacting history, as the database has nearly reached its quota", "revision" => revision);
    let compaction = pb::CompactionRequest { revision, physical: false };
    let request = pb::InternalRaftRequest { compaction: Some(Box::new(compaction)), ..Default::default() };
    match node.propose_internal(request).await {
        Ok(_) => {
            node.metrics().space_recovery_compactions.inc();
            true
        }
        Err(Error::Apply(ApplyError::Compacted)) => true,
        Err(error) => {
            log::warn!("failed to compact history", "revision" => revision, "error" => error.to_string());
            false
        }
    }
}

async fn propose_disarm(node: &Node, pb::AlarmMember { member_id, alarm }: pb::AlarmMember) {
    log::info!("the database is below its quota again; disarming alarm",
        "alarm" => "NOSPACE", "from" => MemberId(member_id));
    let alarm = pb::AlarmRequest { action: AlarmAction::Deactivate as i32, member_id, alarm };
    let request = pb::InternalRaftRequest { alarm: Some(Box::new(alarm)), ..Default::default() };
    if let Err(error) = node.propose_internal(request).await {
        log::warn!("failed to disarm the NOSPACE alarm", "error" => error.to_string());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(number: u64) -> Duration {
        Duration::from_secs(number)
    }

    #[test]
    fn each_approach_to_the_quota_warns_once() {
        let mut tracker = SpaceTracker::default();
        let warned = [0.5, 0.81, 0.9, 0.79, 0.82, 0.7, 0.8].map(|used| tracker.warns(used));
        assert_eq!(warned, [false, true, false, false, false, false, true]);
    }

    #[test]
    fn a_manual_alarm_is_not_disarmed() {
        let mut tracker = SpaceTracker::default();
        assert!(!tracker.disarms(second(100), 0.1, 0.0, true));
        assert!(!tracker.disarms(second(101), 0.99, 0.001, false), "the alarm is on its way");
        assert!(!tracker.disarms(second(120), 0.96, 0.0, true));
        assert!(tracker.disarms(second(500), 0.9, 0.0, true), "there is room again");
        assert!(!tracker.disarms(second(501), 0.9, 0.0, false));
        assert!(!tracker.disarms(second(502), 0.9, 0.0, true));
    }

    #[test]
    fn a_delayed_alarm_is_attributed_to_the_refused_write() {
        let mut tracker = SpaceTracker::default();
        assert!(!tracker.disarms(second(0), 0.99, 0.02, false));
        for now in 1..100 {
            assert!(!tracker.disarms(second(now), 0.99, 0.0, false), "there is no quorum");
        }
        assert!(tracker.disarms(second(101), 0.5, 0.0, true));
    }

    #[test]
    fn only_an_alarm_for_lack_of_space_calls_for_a_compaction() {
        let mut manual = SpaceTracker::default();
        for (now, used) in [(1, 0.6), (2, 0.99)] {
            assert!(!manual.disarms(second(now), used, 0.0, true) && !manual.is_stuck(used));
        }
        let mut full = SpaceTracker::default();
        assert!(
            !full.disarms(second(1), 0.99, 0.02, false) && !full.is_stuck(0.99),
            "nothing is refused yet"
        );
        assert!(!full.disarms(second(2), 0.99, 0.0, true) && full.is_stuck(0.99));
        assert!(full.disarms(second(3), 0.8, 0.0, true) && !full.is_stuck(0.8), "there is room");
    }

    /// Regression test: if a single value took a large share of the quota, the alarm was raised and disarmed every
    /// second.
    #[test]
    fn the_alarm_stays_until_the_refused_write_fits() {
        let mut tracker = SpaceTracker::default();
        assert!(!tracker.disarms(second(1), 0.94, 0.07, true));
        assert!(!tracker.disarms(second(100), 0.89, 0.0, true));
        assert!(tracker.disarms(second(101), 0.87, 0.0, true));
    }

    /// With many records, a compaction can take longer than the interval between two of them. They must not pile up.
    #[test]
    fn compactions_are_separated_by_pauses() {
        let mut tracker = SpaceTracker::default();
        let mut begun = Vec::new();
        for now in 0..3600 {
            let is_compacting = begun.last().is_some_and(|begun| now < begun + 60);
            if tracker.may_compact(second(now), is_compacting, false) {
                begun.push(now);
            }
        }
        assert!((8..=13).contains(&begun.len()), "{begun:?}");
        assert!(!tracker.may_compact(second(3600), true, true), "one after the other");
        assert!(tracker.may_compact(second(3660), false, true), "writes are refused");
        assert!(!tracker.may_compact(second(3661), false, false));
    }
}

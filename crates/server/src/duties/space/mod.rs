//! What a member does of its own accord when its database comes near the quota, so that nobody has to.
//!
//! | in use, of the quota | |
//! |---|---|
//! | 80 % | it warns |
//! | 90 % | the leader compacts what is older than five minutes, unless `--auto-compaction-retention` says what to keep |
//! | 100 % | writes are refused: the alarm NOSPACE. Who raised it for that compacts all history, the leader for members gone or away |
//! | below 95 % again, with what was refused | each member takes back its own alarm, the leader those of members gone or away |
//!
//! What is refused follows from the alarm alone, and that is raised and taken back by entries of the log: so all members
//! agree, also those of etcd. With one of these in the cluster an operator may expect what he knows: there only
//! `--space-recovery=on` compacts and takes back. A member that has not answered yet may be one, for five minutes.
//!
//! With `on` our members also stand in for those of etcd: for its leader, and for who raised an alarm. That one counts
//! its file, and raises the alarm again until it is defragmented, which takes a client's rights: the log asks for it.

mod others;
mod stand_in;

use std::collections::VecDeque;
use std::time::Duration;

use apply::{ApplyError, Quota};
use backend::schema;
use pb::{AlarmType, alarm_request::AlarmAction};
use proto::etcdserverpb as pb;
use types::MemberId;

use self::others::Others;
use self::stand_in::{Raiser, StandIn};
use crate::log;
use crate::node::{Error, Node};

/// Between two looks.
const INTERVAL: Duration = Duration::from_secs(1);
const WARN_AT: f64 = 0.8;
/// Who was warned is warned again after it was below this.
const CALM_BELOW: f64 = 0.75;
const COMPACT_AT: f64 = 0.9;
const LIFT_BELOW: f64 = 0.95;
/// Room is made for a request of at most this part of the quota.
const MOST_REFUSED: f64 = 0.1;
/// So much later than what was refused an alarm may come that is due to it.
const RAISED_WITHIN: Duration = Duration::from_secs(30);
/// History that is kept as long as there is room: clients read long lists at one revision, and reconnect.
const KEPT: Duration = Duration::from_secs(5 * 60);
/// How often a revision is noted for that.
const NOTE_EVERY: Duration = Duration::from_secs(30);
/// A compaction looks at all records, however few it removes. For so many times as long as it took there is no other one,
/// unless writes are refused.
const REST: u32 = 4;

/// `--space-recovery`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recovery {
    /// Unless a member of etcd is in the cluster.
    Auto,
    /// Always.
    On,
    /// Never: operators compact and disarm.
    Off,
}

/// Decides what is due.
#[derive(Debug, Default)]
struct Upkeep {
    is_warned: bool,
    /// Revisions of the last minutes with their times, the oldest first.
    noted: VecDeque<(Duration, i64)>,
    compacted: i64,
    /// Since when records are being removed.
    compacting_since: Option<Duration>,
    /// Until when the disk has a rest from that.
    rest_until: Duration,
    /// When something was refused for want of space, and the part of the quota that it asked for.
    refused_at: Option<Duration>,
    refused: f64,
    /// The alarm of this member is there for want of space. Who raised one by hand takes it back by hand.
    is_full: bool,
}

impl Upkeep {
    /// Whether to warn now, with so much of the quota in use.
    fn warns(&mut self, used: f64) -> bool {
        let before = self.is_warned;
        self.is_warned = used >= if before { CALM_BELOW } else { WARN_AT };
        self.is_warned && !before
    }

    /// Whether history may be compacted now, by what was to be seen of compactions so far, whoever asked for them.
    fn is_at_rest(&mut self, now: Duration, is_compacting: bool, is_stuck: bool) -> bool {
        match self.compacting_since {
            None if is_compacting => self.compacting_since = Some(now),
            Some(since) if !is_compacting => {
                self.compacting_since = None;
                self.rest_until = now + (now - since) * REST;
            }
            _ => {}
        }
        !is_compacting && (is_stuck || now >= self.rest_until)
    }

    /// The revision to compact to, if that may help.
    fn compacts(&mut self, now: Duration, revision: i64, used: f64, is_stuck: bool) -> Option<i64> {
        if self.noted.back().is_none_or(|(at, _)| *at + NOTE_EVERY <= now) {
            self.noted.push_back((now, revision));
        }
        // The newest revision that is old enough comes first.
        while self.noted.get(1).is_some_and(|(at, _)| *at + KEPT <= now) {
            self.noted.pop_front();
        }
        let old = self.noted.front().filter(|(at, _)| *at + KEPT <= now).map(|(_, revision)| *revision);
        let target = match is_stuck {
            true => Some(revision),
            false => old.filter(|_| used >= COMPACT_AT),
        };
        target.filter(|target| *target > self.compacted)
    }

    /// Whether to take the alarm of this member back. `refused`: the part of the quota that there was no room for just
    /// now. Without that room the alarm would come back with the next request.
    fn lifts(&mut self, now: Duration, used: f64, refused: f64, has_alarm: bool) -> bool {
        if refused > 0.0 {
            self.refused_at = Some(now);
            self.refused = self.refused.max(refused.min(MOST_REFUSED));
        }
        let is_recent = self.refused_at.is_some_and(|at| now < at + RAISED_WITHIN);
        if is_recent && !has_alarm && !self.has_room(used) {
            // Without a majority the alarm is long in coming.
            self.refused_at = Some(now);
        }
        self.is_full = has_alarm && (self.is_full || is_recent);
        if self.is_full {
            // It has come: a later one may have been raised by hand.
            self.refused_at = None;
        }
        if !self.is_full && !is_recent {
            self.refused = 0.0;
        }
        self.is_full && self.has_room(used)
    }

    /// Whether writes are refused, for want of space here, until something is removed. An alarm that somebody raised by
    /// hand is no reason to take their history from those who watch it.
    fn is_stuck(&self, used: f64) -> bool {
        self.is_full && !self.has_room(used)
    }

    fn has_room(&self, used: f64) -> bool {
        used + self.refused < LIFT_BELOW
    }
}

/// Looks after the space of the member.
pub async fn watch(node: Node, recovery: Recovery, is_history_kept: bool) {
    let has_alarm = |alarms: &[pb::AlarmMember]| alarms.iter().any(|alarm| alarm.member_id == node.id().0);
    let alarms = || node.shared().alarms().list(AlarmType::Nospace as i32);
    // What was raised shortly before the start is in the log alone: a read waits until that is applied.
    while node.progress().leader() == MemberId(0) || node.read_index().await.is_err() {
        tokio::time::sleep(INTERVAL).await;
    }
    // An alarm from before the start is taken for one that was raised for want of space.
    let at_start = alarms();
    let mut upkeep = Upkeep { is_full: has_alarm(&at_start), ..Upkeep::default() };
    let mut stand_in = StandIn::new(at_start.iter().map(raised_by));
    let mut others = Others::default();
    let mut was_stuck = false;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let (in_use, quota) = (node.backend().size_of_data_bytes(), node.quota());
        let part = |bytes: u64| match quota {
            Quota::Bytes(limit) => bytes as f64 / limit.max(1) as f64,
            Quota::Off => 0.0,
        };
        let used = part(in_use);
        if upkeep.warns(used) {
            log::warn!("the database has nearly reached its quota; at 100% writes are refused",
                "size-in-use-bytes" => in_use,
                "size-in-use" => gotext::size(in_use),
                "quota-size-bytes" => quota.reported_bytes(),
                "quota-size" => gotext::size(quota.reported_bytes().unsigned_abs()));
        }
        if recovery == Recovery::Off {
            continue;
        }
        let (now, revision) = (node.clock().now(), node.parts().store.current_revision());
        let alarms = alarms();
        let lifts = upkeep.lifts(now, used, part(node.shared().take_refused_bytes()), has_alarm(&alarms));
        let stands_in_for = |id: MemberId| recovery == Recovery::On && others.is_of_etcd(id);
        let raised: Vec<_> =
            alarms.iter().map(raised_by).map(|id| (id, raiser(&node, id, stands_in_for(id)))).collect();
        let mut taken_over = stand_in.look(&raised, used >= CALM_BELOW, now);
        let is_in_charge = node.progress().is_leader() || stands_in_for(node.progress().leader());
        taken_over.retain(|_| is_in_charge);
        let is_stuck = upkeep.is_stuck(used) || (!taken_over.is_empty() && !upkeep.has_room(used));
        if is_stuck && !was_stuck && is_history_kept {
            log::warn!(
                "writes are refused, and what is deleted keeps its room for as long as \
                --auto-compaction-retention says; to have it sooner, compact to the current revision"
            );
        }
        was_stuck = is_stuck;
        let may_lift = |alarm: &pb::AlarmMember| match raised_by(alarm) == node.id() {
            true => lifts,
            false => upkeep.has_room(used) && taken_over.contains(&raised_by(alarm)),
        };
        let lifted: Vec<_> = alarms.iter().copied().filter(may_lift).collect();
        let is_at_rest = upkeep.is_at_rest(now, is_compacting(&node), is_stuck);
        let compaction = upkeep.compacts(now, revision, used, is_stuck);
        let compaction = compaction.filter(|_| (is_in_charge || is_stuck) && is_at_rest && !is_history_kept);
        let is_due = !lifted.is_empty() || compaction.is_some();
        let may_stand_in = recovery == Recovery::On && !alarms.is_empty();
        others.get_to_know(&node, now, is_due || may_stand_in).await;
        // Where data differ somebody looks at them first. And members of 3.5 would forget that with NOSPACE.
        let is_corrupt = node.shared().alarms().is_active(AlarmType::Corrupt);
        if !is_due || is_corrupt || (recovery == Recovery::Auto && !others.are_like(&node, now)) {
            continue;
        }
        if let Some(revision) = compaction
            && compact(&node, revision).await
        {
            upkeep.compacted = revision;
        }
        for alarm in lifted {
            let id = raised_by(&alarm);
            if others.is_of_etcd(id) {
                log::warn!("a member of etcd counts its whole file against the quota; \
                            if its alarm comes back, compact, then defragment it", "member-id" => id);
            }
            take_back(&node, alarm).await;
            stand_in.forget(id);
        }
    }
}

fn raised_by(alarm: &pb::AlarmMember) -> MemberId {
    MemberId(alarm.member_id)
}

fn raiser(node: &Node, id: MemberId, is_stood_in_for: bool) -> Raiser {
    let cluster = node.shared().cluster();
    if cluster.is_removed(id) {
        Raiser::Removed
    } else if cluster.member(id).is_none() {
        Raiser::Unknown
    } else if is_stood_in_for {
        Raiser::OfEtcd
    } else if id != node.id() && node.parts().transport.active_since(id).is_none() {
        Raiser::Away
    } else {
        Raiser::There
    }
}

/// Whether a compaction has not removed all its records yet.
fn is_compacting(node: &Node) -> bool {
    let view = node.backend().view();
    let scheduled = schema::scheduled_compact_revision(&view).ok().flatten().unwrap_or(0);
    let finished = schema::finished_compact_revision(&view).ok().flatten().unwrap_or(0);
    scheduled > finished
}

async fn compact(node: &Node, revision: i64) -> bool {
    log::info!("compacting history, as the database has nearly reached its quota", "revision" => revision);
    let compaction = pb::CompactionRequest { revision, physical: false };
    let request = pb::InternalRaftRequest { compaction: Some(Box::new(compaction)), ..Default::default() };
    match node.propose_internal(request).await {
        Ok(_) | Err(Error::Apply(ApplyError::Compacted)) => true,
        Err(error) => {
            log::warn!("failed to compact history", "revision" => revision, "error" => error.to_string());
            false
        }
    }
}

async fn take_back(node: &Node, pb::AlarmMember { member_id, alarm }: pb::AlarmMember) {
    log::info!("there is room below the quota again; disarming alarm",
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
    fn one_warning_each_time_that_it_comes_near() {
        let mut upkeep = Upkeep::default();
        let warned = [0.5, 0.81, 0.9, 0.79, 0.82, 0.7, 0.8].map(|used| upkeep.warns(used));
        assert_eq!(warned, [false, true, false, false, false, false, true]);
    }

    #[test]
    fn an_alarm_that_somebody_raised_by_hand_stays() {
        let mut upkeep = Upkeep::default();
        assert!(!upkeep.lifts(second(100), 0.1, 0.0, true));
        assert!(!upkeep.lifts(second(101), 0.99, 0.001, false), "the alarm is on its way");
        assert!(!upkeep.lifts(second(120), 0.96, 0.0, true));
        assert!(upkeep.lifts(second(500), 0.9, 0.0, true), "there is room again");
        assert!(!upkeep.lifts(second(501), 0.9, 0.0, false));
        assert!(!upkeep.lifts(second(502), 0.9, 0.0, true));
    }

    #[test]
    fn an_alarm_may_be_long_in_coming() {
        let mut upkeep = Upkeep::default();
        assert!(!upkeep.lifts(second(0), 0.99, 0.02, false));
        for now in 1..100 {
            assert!(!upkeep.lifts(second(now), 0.99, 0.0, false), "no majority");
        }
        assert!(upkeep.lifts(second(101), 0.5, 0.0, true));
    }

    /// Whoever watches from an old revision must not lose it to an alarm that somebody raised by hand.
    #[test]
    fn only_want_of_space_takes_all_history() {
        let mut by_hand = Upkeep::default();
        for (now, used) in [(1, 0.6), (2, 0.99)] {
            assert!(!by_hand.lifts(second(now), used, 0.0, true) && !by_hand.is_stuck(used));
        }
        let mut full = Upkeep::default();
        assert!(!full.lifts(second(1), 0.99, 0.02, false) && !full.is_stuck(0.99), "nothing is refused yet");
        assert!(!full.lifts(second(2), 0.99, 0.0, true) && full.is_stuck(0.99));
        assert!(full.lifts(second(3), 0.8, 0.0, true) && !full.is_stuck(0.8), "there is room");
    }

    /// Where a single value is a large part of the quota the alarm came and went each second.
    #[test]
    fn there_is_room_for_what_was_refused() {
        let mut upkeep = Upkeep::default();
        assert!(!upkeep.lifts(second(1), 0.94, 0.07, true));
        assert!(!upkeep.lifts(second(100), 0.89, 0.0, true));
        assert!(upkeep.lifts(second(101), 0.87, 0.0, true));
    }

    /// With many records a compaction takes longer than it takes until the next one is due: they must not pile up.
    #[test]
    fn the_disk_rests_between_compactions() {
        let mut upkeep = Upkeep::default();
        let mut begun = Vec::new();
        for now in 0..3600 {
            let is_compacting = begun.last().is_some_and(|begun| now < begun + 60);
            let is_at_rest = upkeep.is_at_rest(second(now), is_compacting, false);
            if let Some(revision) = upkeep.compacts(second(now), now as i64 + 1, 0.95, false)
                && is_at_rest
            {
                begun.push(now);
                upkeep.compacted = revision;
            }
        }
        assert!((8..=12).contains(&begun.len()), "{begun:?}");
        assert!(!upkeep.is_at_rest(second(3600), true, true), "one after the other");
        assert!(upkeep.is_at_rest(second(3660), false, true), "writes are refused");
        assert!(!upkeep.is_at_rest(second(3661), false, false));
    }

    #[test]
    fn recent_history_is_kept_as_long_as_there_is_room() {
        let mut upkeep = Upkeep::default();
        let mut compacted = Vec::new();
        for now in 0..900 {
            let used = if now < 400 { 0.5 } else { 0.95 };
            if let Some(revision) = upkeep.compacts(second(now), now as i64 + 1, used, false) {
                compacted.push((now, revision));
                upkeep.compacted = revision;
            }
        }
        assert!(compacted.len() <= 1 + 500 / 30, "{compacted:?}");
        for (now, revision) in &compacted {
            assert!((300..=330).contains(&(*now as i64 + 1 - revision)), "{compacted:?}");
        }
        assert_eq!(
            upkeep.compacts(second(900), 901, 0.95, true),
            Some(901),
            "all of it where writes are refused"
        );
        upkeep.compacted = 901;
        assert_eq!(upkeep.compacts(second(901), 901, 0.95, true), None, "nothing new to remove");
    }
}

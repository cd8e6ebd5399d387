//! The rare situations for which seeds are saved. One changed draw can make a seed miss its case, so that is checked.

use std::collections::BTreeSet;

use operator::plan::PodFailureKind;

use super::flaws::Stage;
use super::{Record, Sim};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Case {
    NodeLostDuringDownload,
    NodeLostDuringPromotion,
    NodeLostBeforeFirstServing,
    NodeLostBesideTerminatingPvc,
    RecoveryBesideTerminatingPvc,
    UnreadyVoterBesideCutLink,
    ScaleDownWithUnreadyVoterAndTerminatingPvc,
    NoRoomBesideTerminatingPvc,
    RestoreInCopyThatHasNotServed,
    RejectedPodReturnsWithOwnSettings,
    WithdrawnMove,
    NewSettingsReportDamage,
    BadSettingsOnTwoVoters,
    RestoreBesideFailedSettings,
    OomKillWithNewSettings,
    VolumesInTwoPools,
    FailingVoterBesideAbsentOne,
}

pub type Cases = BTreeSet<Case>;

impl Sim {
    /// Returns the cases that the cluster is in.
    pub(super) fn cases(&self) -> impl Iterator<Item = Case> {
        let any = |holds: &dyn Fn(&String, &Record) -> bool| {
            self.records.iter().any(|(name, record)| holds(name, record))
        };
        let on_dead_node = |holds: &dyn Fn(&Record) -> bool| {
            any(&|name, record| holds(record) && self.is_on_dead_node(name))
        };
        let is_unproven = |name: &String, record: &Record| {
            record.voted && self.pods.get(name).is_some_and(|pod| pod.settings != record.last_settings)
        };
        let fails = |name: &String| self.stage(name).is_some() && self.live(name).is_none();

        let voters = self.records.values().filter(|record| record.voted && record.epoch == self.noted.epoch);
        let shrinks = (1..voters.count()).contains(&self.size);
        let recovers = !self.orders.is_empty();
        let has_terminating_pvc = self.volumes.values().any(|disk| disk.leaving);
        let has_unready_voter = !self.unready.is_empty();
        let failed =
            self.records.iter().filter(|(name, record)| is_unproven(name, record) && fails(name)).count();
        let pools = BTreeSet::from_iter(self.volumes.values().filter_map(|disk| disk.pool));

        let cases = [
            (Case::NodeLostDuringDownload, on_dead_node(&|record| record.filling)),
            (Case::NodeLostDuringPromotion, on_dead_node(&|record| record.alone)),
            (Case::NodeLostBeforeFirstServing, !self.noted.born && on_dead_node(&|record| !record.voted)),
            (Case::NodeLostBesideTerminatingPvc, has_terminating_pvc && on_dead_node(&|record| record.voted)),
            (Case::RecoveryBesideTerminatingPvc, recovers && has_terminating_pvc),
            (Case::UnreadyVoterBesideCutLink, has_unready_voter && self.cut_link.is_some()),
            (
                Case::ScaleDownWithUnreadyVoterAndTerminatingPvc,
                shrinks && has_unready_voter && has_terminating_pvc,
            ),
            (
                Case::NoRoomBesideTerminatingPvc,
                has_terminating_pvc && self.pods.values().any(|pod| pod.waits_for_room()),
            ),
            (Case::RestoreInCopyThatHasNotServed, recovers && self.namespace > 0 && !self.noted.born),
            (Case::RejectedPodReturnsWithOwnSettings, self.pods.values().any(|pod| pod.rejected.is_some())),
            (Case::WithdrawnMove, self.has_withdrawn_move),
            (
                Case::NewSettingsReportDamage,
                any(&|name, record| {
                    let stage = self.stage(name);
                    matches!(stage, Some(Stage::IsQuarantined | Stage::Fails(PodFailureKind::Data)))
                        && is_unproven(name, record)
                }),
            ),
            (Case::BadSettingsOnTwoVoters, failed > 1),
            (Case::RestoreBesideFailedSettings, recovers && failed > 0),
            (
                Case::OomKillWithNewSettings,
                any(&|name, record| is_unproven(name, record) && self.pods[name].was_oom_killed),
            ),
            (Case::VolumesInTwoPools, pools.len() > 1),
            (
                Case::FailingVoterBesideAbsentOne,
                !self.away.is_empty() && any(&|name, record| fails(name) && !is_unproven(name, record)),
            ),
        ];
        cases.into_iter().filter(|(_, holds)| *holds).map(|(case, _)| case)
    }
}

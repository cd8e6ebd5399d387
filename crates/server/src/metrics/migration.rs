//! The metrics of a migration: the results of comparisons, what a rollback must change, and the ignored settings.

use std::collections::BTreeMap;

use membership::Cluster;
use proto::retcdpb::member_report::Comparison;
use telemetry::metrics::{Exposition, Families};
use types::MemberId;

use super::Metrics;
use crate::config::rollback;

/// A way to compare the data of members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Check {
    /// Hashes that were computed for the comparison.
    Full,
    /// Hashes that a compaction has left.
    Compaction,
}

#[derive(Debug, Default)]
pub(super) struct State {
    suspects: BTreeMap<Check, Vec<MemberId>>,
    comparisons: BTreeMap<MemberId, Comparison>,
    rollback_changes: Vec<rollback::Change>,
    ignored_settings: Vec<String>,
}

impl Metrics {
    pub(crate) fn set_rollback_changes(&self, changes: Vec<rollback::Change>) {
        self.migration.lock().rollback_changes = changes;
    }

    pub(crate) fn set_ignored_settings(&self, settings: Vec<String>) {
        self.migration.lock().ignored_settings = settings;
    }

    /// Returns the latest comparison with each peer.
    pub(crate) fn comparisons(&self) -> Vec<Comparison> {
        self.migration.lock().comparisons.values().copied().collect()
    }

    /// Replaces the members that one check suspects. The other check's suspects stay.
    pub(crate) fn set_suspects(&self, check: Check, suspects: &[MemberId]) {
        let mut state = self.migration.lock();
        state.suspects.insert(check, suspects.to_vec());
        self.differing_members.replace(state.suspects.values().flatten().map(|id| ([id.to_string()], 1)));
    }

    /// Records, for each peer that has just been compared, whether it has the same data as this member.
    pub(crate) fn compared(
        &self,
        cluster: &Cluster,
        revision: i64,
        results: impl Iterator<Item = (MemberId, bool)>,
    ) {
        let time = jiff::Timestamp::now().as_second();
        let comparisons = &mut self.migration.lock().comparisons;
        for (id, is_same) in results {
            // An agreement says nothing about later revisions.
            if !is_same || comparisons.get(&id).is_none_or(|last| last.revision <= revision) {
                comparisons.insert(id, Comparison { peer: id.0, is_same, revision, time });
            }
        }
        comparisons.retain(|id, _| cluster.member(*id).is_some());
    }
}

impl State {
    pub(super) fn print(&self, out: &mut Exposition) {
        let family = Families::LAST_COMPARED;
        for (id, Comparison { is_same, time, .. }) in &self.comparisons {
            let labels =
                [("result", if *is_same { "same" } else { "different" }), ("server_id", &id.to_string())];
            out.value(family.name, family.kind, family.help, &labels, *time as f64);
        }

        let family = Families::LAST_COMPARED_REVISION;
        for (id, comparison) in &self.comparisons {
            out.value(
                family.name,
                family.kind,
                family.help,
                &[("server_id", &id.to_string())],
                comparison.revision as f64,
            );
        }

        let family = Families::ROLLBACK_SETTING;
        for change in &self.rollback_changes {
            out.value(
                family.name,
                family.kind,
                family.help,
                &[("change", &change.text), ("setting", change.setting)],
                1.0,
            );
        }

        let family = Families::IGNORED_SETTING;
        for setting in &self.ignored_settings {
            out.value(family.name, family.kind, family.help, &[("setting", setting)], 1.0);
        }
    }
}

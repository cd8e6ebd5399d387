//! An undo of all changes in an explicit range of revisions. Only this kind can overwrite or delete a key.

use std::collections::BTreeSet;

use bytes::Bytes;
use history::{Findings, Purpose, Revisions, States};

use super::Undo;
use super::cluster::Cluster;
use super::later::LaterHistory;
use crate::commands::revert::plan::{Outdated, Plan, Rules};
use crate::commands::revert::{kubernetes, live};
use crate::failure::Failure;

pub(crate) struct Reversal {
    revisions: Revisions,
    states: States,
    later: LaterHistory,
    /// Those of the keys that the range has deleted, which have existed again since.
    returned: BTreeSet<Bytes>,
}

impl Reversal {
    pub async fn read(undo: &mut Undo, revisions: Revisions) -> Result<Self, Failure> {
        if let Some(before) = undo.read_live_history(revisions.first - 1).await?
            && let Some(after) =
                live::at_revision(&undo.cluster.client(), &undo.scope, revisions.last).await?
        {
            undo.note_unknown_namespace(before.len() + after.len());
            let states = States { before, after, spans_gap: false };
            return Ok(Self {
                revisions,
                states,
                later: LaterHistory::after(revisions.last),
                returned: BTreeSet::new(),
            });
        }

        let mut findings = undo.search(Purpose::Reverse(revisions)).await?;
        let states = findings.states(revisions)?;
        findings.journal.require_usable(revisions, undo.sources.replay.allows_unverified)?;

        let before = states.before.values().map(|kv| (kv, revisions.first - 1));
        let old = Vec::from_iter(before.chain(states.after.values().map(|kv| (kv, revisions.last))));
        undo.cluster.require_same_history(&findings, &old).await?;

        // That search has read an archive only up to the range.
        let deleted = deleted_keys(&states);
        if !deleted.is_empty()
            && !undo.is_forced
            && has_gap_after(&undo.cluster, &findings, revisions.last).await?
        {
            findings = undo.search(Purpose::Restore).await?;
        }

        let returned = &keys_after(&findings, revisions.last) & &deleted;
        Ok(Self { revisions, states, later: LaterHistory::after_journal(&findings.journal), returned })
    }

    pub async fn plan(&mut self, undo: &Undo) -> Result<Plan, Failure> {
        let Undo { cluster, scope, .. } = undo;
        let newest = cluster.header().await?.revision;
        let removals = self.later.advance(cluster, scope, &deleted_keys(&self.states), newest).await?;
        self.returned.extend(removals.into_iter().map(|removal| removal.key));

        let (States { before, after, spans_gap }, revisions) = (&self.states, self.revisions);
        let client = cluster.client();
        let changed = Vec::from_iter(
            before.values().chain(after.values()).filter(|kv| before.get(&kv.key) != after.get(&kv.key)),
        );
        let now = live::get_all(&client, changed.iter().map(|kv| &kv.key), 0).await?;

        let crosses_gap = (*spans_gap || revisions.first <= self.later.unknown_until) && !undo.is_forced;
        let rules = Rules {
            scope,
            leases: live::leases(&client, changed.into_iter().filter(|kv| scope.names(&kv.key))).await?,
            drops_leases: scope.includes_expired,
            overwrites: undo.is_forced,
            skips_terminating: true,
            spans_gap: *spans_gap,
            deleted_again: self.returned.clone(),
            skips_creations: crosses_gap && !undo.may_cross_gaps(),
        };

        let mut plan = Plan::new(before, after, &now, &rules);
        kubernetes::prepare(&mut plan, scope, &now)?;
        kubernetes::check_namespaces(&client, &mut plan, scope, before, revisions.first).await?;

        if !plan.changes.is_empty() {
            let range = revisions.in_words();
            plan.warnings.add(
                "reversal",
                format!("This reverses the changes of all clients to the selected keys in {range}."),
            );
        }
        if crosses_gap {
            let created = plan.changes.iter().filter(|change| change.mod_revision == 0);
            plan.outdated.extend(created.map(|change| (change.key.clone(), Outdated::Maybe)));
        }
        if *spans_gap {
            plan.unchecked.add("gap", super::GAP_WARNING);
        } else if !plan.outdated.is_empty() {
            plan.unchecked.add("gap", super::LATER_GAP_WARNING);
        }
        Ok(plan)
    }
}

fn deleted_keys(States { before, after, .. }: &States) -> BTreeSet<Bytes> {
    before.keys().filter(|key| !after.contains_key(*key)).cloned().collect()
}

/// Returns whether some later revisions are neither in the findings nor in the cluster's own history.
async fn has_gap_after(cluster: &Cluster, findings: &Findings, revision: i64) -> Result<bool, Failure> {
    let next = findings.journal.revisions().last + 1;
    Ok(findings.journal.has_gap_in(Revisions { first: revision + 1, last: next })
        || (next <= cluster.header().await?.revision && cluster.has_compacted(next).await?))
}

/// Returns the keys that have existed at some time after `revision`.
fn keys_after(findings: &Findings, revision: i64) -> BTreeSet<Bytes> {
    let removed =
        findings.deletions.all.iter().filter(|one| one.ended.is_some_and(|end| end.number() > revision));
    removed.map(|deletion| &deletion.key).chain(findings.journal.last_keys()).cloned().collect()
}

//! An undo of all changes in an explicit range of revisions. Only this kind can overwrite or delete a key.

use history::{Purpose, Revisions, States};

use super::Undo;
use crate::commands::revert::plan::{Plan, Rules};
use crate::commands::revert::{kubernetes, live};
use crate::failure::Failure;

pub async fn read(undo: &mut Undo, revisions: Revisions) -> Result<States, Failure> {
    if let Some(before) = undo.read_live_history(revisions.first - 1).await?
        && let Some(after) = live::at_revision(&undo.cluster.client(), &undo.scope, revisions.last).await?
    {
        undo.note_unknown_namespace(before.len() + after.len());
        return Ok(States { before, after, spans_gap: false });
    }

    let findings = undo.search(Purpose::Reverse(revisions)).await?;
    let states = findings.states(revisions)?;
    findings.journal.require_usable(revisions, undo.sources.replay.allows_unverified)?;

    let before = states.before.values().map(|kv| (kv, revisions.first - 1));
    let old = Vec::from_iter(before.chain(states.after.values().map(|kv| (kv, revisions.last))));
    undo.cluster.require_same_history(&findings, &old).await?;
    Ok(states)
}

pub async fn plan(undo: &Undo, revisions: Revisions, states: &States) -> Result<Plan, Failure> {
    let States { before, after, spans_gap } = states;
    let client = undo.cluster.client();
    let scope = &undo.scope;
    let changed = Vec::from_iter(
        before.values().chain(after.values()).filter(|kv| before.get(&kv.key) != after.get(&kv.key)),
    );
    let now = live::get_all(&client, changed.iter().map(|kv| &kv.key), 0).await?;
    let rules = Rules {
        leases: live::leases(&client, changed).await?,
        drops_leases: scope.includes_expired,
        overwrites: undo.is_forced,
        objects: Some(scope),
        spans_gap: *spans_gap,
    };

    let mut plan = Plan::new(before, after, &now, &rules);
    kubernetes::prepare(&mut plan, scope, &now)?;
    kubernetes::check_namespaces(&client, &mut plan, scope, before, revisions.first).await?;

    if !plan.changes.is_empty() {
        plan.warnings.add(
            "reversal",
            format!(
                "This reverses the changes of all clients to the selected keys in {}.",
                revisions.in_words()
            ),
        );
    }
    if *spans_gap {
        plan.unchecked.add("gap", super::GAP_WARNING);
    }
    Ok(plan)
}

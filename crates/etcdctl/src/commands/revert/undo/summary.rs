//! Says what an undo would do, or has done.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use history::{Revisions, count_keys};
use serde_json::json;

use crate::commands::revert::plan::{Account, Plan};
use crate::commands::revert::write::Written;

pub fn intention(plan: &Plan) -> String {
    let count = |sign| plan.changes.iter().filter(|change| change.action().0 == sign).count();
    let others = match (&plan.account, count('~')) {
        (None, changed) => format!(", change {changed}, delete {}", count('-')),
        (Some(_), 0) => String::new(),
        (Some(_), cancelled) => format!(", cancel the deletion of {cancelled}"),
    };
    format!("The undo would re-create {}{others} and skip {}", count_keys(count('+')), plan.skipped.len())
}

/// `written` is `None` unless the undo was confirmed.
pub fn text(plan: &Plan, written: Option<&Written>) -> String {
    let mut text = match written {
        _ if plan.changes.is_empty() && plan.is_complete() && plan.account.is_none() => {
            "Nothing to undo: these revisions did not change the selected keys, or the keys have their earlier values again.".to_owned()
        }
        None => format!("{}. Nothing was written.", intention(plan)),
        Some(written) if written.keys < plan.changes.len() => {
            return format!(
                "The cluster has confirmed only the first {} of {}. Once the error below is resolved, run the command again to complete the undo.",
                written.keys,
                count_keys(plan.changes.len())
            );
        }
        Some(written) => format!("Restored {}, skipped {}.", count_keys(written.keys), plan.skipped.len()),
    };

    let revisions = written.and_then(|written| written.revisions);
    if let Some(Account { present, outside, churn, outside_kinds, .. }) = &plan.account {
        text += &format!(
            " Present again: {present}. Outside these revisions: {outside}. Ordinary churn: {churn}."
        );
        text.extend(outside_kinds.iter().map(|kind| format!("\nDeleted outside these revisions: {kind}")));
    } else if let Some(revisions) = revisions {
        text += &format!(" To reverse this, preview an undo of --revisions {revisions}.");
    }
    text
}

pub fn json(revisions: Revisions, plan: &Plan, is_dry_run: bool, written: &Written) -> String {
    let mut fields = format!(
        "\"revisions\":\"{revisions}\",\"dryRun\":{is_dry_run},{},\"restored\":{}",
        plan.json_fields(),
        written.keys
    );
    if let Some(revisions) = written.revisions {
        fields += &format!(",\"writtenRevisions\":\"{revisions}\"");
    }
    if let Some(Account { present, different, outside, churn, .. }) = &plan.account {
        let different = json!(Vec::from_iter(different.iter().map(|key| BASE64_STANDARD.encode(key))));
        let problems = json!(plan.doubts);
        fields += &format!(
            ",\"presentAgain\":{present},\"different\":{different},\"outside\":{outside},\"churn\":{churn},\"problems\":{problems}"
        );
    }
    format!("{{{fields}}}")
}

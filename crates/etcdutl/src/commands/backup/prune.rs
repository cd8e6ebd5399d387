//! `backup prune`: applies a retention policy, as members do automatically.

use std::collections::HashSet;

use backup::layout::Name;
use backup::maintenance::{delete, due};
use backup::retention::Policy;
use backup::timeline::Timelines;
use serde_json::json;

use super::output::{self, Report, texts};
use super::{block_on, now, open};
use crate::commands::Invocation;
use crate::failure::Failure;
use crate::print::write_stdout;

/// Runs `backup prune`.
pub fn run(invocation: &Invocation) -> Result<(), Failure> {
    output::run(invocation, || {
        let (flags, now) = (&invocation.flags, now());
        let policy =
            Policy::parse(&flags.text("retention"), &flags.text("keep")).map_err(Failure::arguments)?;
        let (store, is_dry_run) = (open(&invocation.arg_text(0))?, flags.bool("dry-run"));
        let (catalog, unaccepted, gone) = block_on(async {
            let catalog = store.catalog().await?;
            let unaccepted = Timelines::read(&store, &catalog).await?.unaccepted();
            let gone = match is_dry_run {
                true => due(&store, &catalog, &policy, now).await?,
                false => delete(&store, &catalog, &policy, now).await?,
            };
            Ok((catalog, unaccepted, gone))
        })?;
        let expired: HashSet<String> = catalog.expired(&policy, now).iter().map(Name::to_string).collect();
        let is_merged = |name: &&Name| matches!(name, Name::Log(_)) && !expired.contains(&name.to_string());
        let merged = gone.iter().filter(is_merged).count();
        let expired = gone.len() - merged;
        if !output::is_json(invocation) {
            // Scripts read the names from stdout, so the explanation goes to stderr, after them.
            write_stdout(&gone.iter().map(|name| format!("{name}\n")).collect::<String>());
            eprintln!(
                "Objects {}: {}. Older than the retention period: {expired}. Already part of a merged log object (no data is \
                 lost): {merged}.",
                if is_dry_run { "to delete" } else { "deleted" },
                gone.len(),
            );
        }
        let json =
            json!({"dryRun": is_dry_run, "expired": expired, "merged": merged, "objects": texts(&gone)});
        let errors = unaccepted
            .iter()
            .map(|found| format!("older timelines are not pruned, because {found}"))
            .collect();
        Ok(Report { text: String::new(), json, errors })
    })
}

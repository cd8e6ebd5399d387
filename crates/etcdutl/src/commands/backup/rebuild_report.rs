//! Renders what [`super::rebuild`] has found: what the proof covers, the one-line summary, and the warnings.

use std::time::Duration;

use backup::layout::Name;
use backup::restore::{Damage, Restored};
use serde_json::{Value, json};

use super::now;
use super::output::{Report, texts};
use super::rebuild::{Keys, Outcome};
use crate::json::without_nulls;
use crate::log;

/// The maximum number of gaps that the summary line lists.
const NAMED_GAPS: usize = 3;

impl Outcome {
    pub fn report(&self, is_dry_run: bool) -> Report {
        Report {
            text: self.coverage() + &self.summary(is_dry_run),
            json: self.json(is_dry_run),
            errors: Vec::new(),
        }
    }

    /// These lines precede the summary, because that is the same for all members of a cluster.
    fn coverage(&self) -> String {
        let Some(proof) = &self.proof else { return String::new() };
        let complete = proof.complete_until.map(|until| {
            let age = Duration::from_secs(now().0.saturating_sub(until.0) / 1000);
            let age = jiff::SignedDuration::try_from(age).unwrap_or(jiff::SignedDuration::MAX);
            format!("The archive is complete up to {until} (UTC), which was {age:#} ago.\n")
        });

        let unchecked = proof.unchecked.iter().map(|unchecked| format!("Not checked: {unchecked}.\n"));
        complete.into_iter().chain(unchecked).collect()
    }

    fn summary(&self, is_dry_run: bool) -> String {
        let Restored { line: timeline, revision, time, .. } = self.restored;
        let verb = if is_dry_run { "Would restore" } else { "Restored" };
        let bound = if matches!(self.keys, Keys::Uncounted { .. }) { "at most " } else { "" };
        let at = match self.earliest_time {
            _ if self.is_imported => String::new(),
            Some(earliest) => format!(" at a time between {earliest} and {time} (UTC)"),
            None => format!(" at {time} (UTC)"),
        };

        let keys = match self.keys {
            Keys::Counted(1) => "1 key".to_owned(),
            Keys::Counted(keys) => format!("{keys} keys"),
            Keys::Uncounted { advice } => format!("objects NOT CHECKED and keys not counted ({advice})"),
        };
        let doubt = if self.is_unverified { "NOT VERIFIED, " } else { "" };
        let gaps = list_gaps(&self.gaps);

        format!("{verb} timeline {timeline} to {bound}revision {revision}{at}: {keys}, {doubt}{gaps}\n")
    }

    fn json(&self, is_dry_run: bool) -> Value {
        let proof = self.proof.as_ref();
        without_nulls(json!({
            "dryRun": is_dry_run,
            "line": self.restored.line,
            "revision": self.restored.revision,
            "index": self.restored.index,
            "time": self.restored.time.to_string(),
            "imported": self.is_imported.then_some(true),
            "earliestTime": self.earliest_time.map(|time| time.to_string()),
            "keys": if let Keys::Counted(keys) = self.keys { Some(keys) } else { None },
            "completeUntil": proof.and_then(|proof| proof.complete_until).map(|time| time.to_string()),
            "unchecked": proof.map(|proof| texts(&proof.unchecked)),
            "unverified": self.is_unverified.then_some(true),
            "gaps": texts(&self.gaps),
        }))
    }
}

fn list_gaps(gaps: &[String]) -> String {
    match gaps.len() {
        0 => "no gaps".to_owned(),
        1..=NAMED_GAPS => format!("GAP: {}", gaps.join("; GAP: ")),
        // Show the first gap and the last ones. The last gaps matter most, because they affect the newest changes.
        count => {
            let last = gaps[count + 1 - NAMED_GAPS..].join("; ");
            format!("{count} GAPS, among them: {}; {last}", gaps[0])
        }
    }
}

pub(super) fn warn_gap(gap: &str) {
    log::warn("the archive has a gap", &[("gap", gap.into())]);
}

pub(super) fn warn_damaged(object: &Name, damage: &Damage) {
    log::warn(
        "skipping a damaged or missing object",
        &[("object", object.to_string().into()), ("error", damage.to_string().into())],
    );
}

pub(super) fn warn_unverified(index: u64) {
    log::warn(
        "THE RESULT IS NOT VERIFIED: it may lack writes and changes to users if etcdutl auth was run since the full \
         backup. In that case, restore a point before that change or after the next full backup. In an imported \
         archive, the entries after the newer snapshot are never verified",
        &[("index", index.into())],
    );
}

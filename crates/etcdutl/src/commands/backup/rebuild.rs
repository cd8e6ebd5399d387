//! Builds the restored database from a restore plan, and formats the one-line summary of the result.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use backend::BucketId;
use backup::Target;
use backup::observer::{OnEvent, Replayed};
use backup::restore::{Event, Restored, restore_observed};
use cli::progress::Progress;
use env::Disk;
use types::RecordKey;

use super::output::{Reason, Refusal, Report, texts};
use super::target::{Choice, planned_end};
use super::{block_on, point};
use crate::failure::Failure;
use crate::json::Object;
use crate::{files, log};

/// The maximum number of gaps that the summary line lists.
const NAMED_GAPS: usize = 3;

/// What a restore produced.
pub struct Outcome {
    pub restored: Restored,
    /// The number of keys. If the outcome is only an estimate, this is `Err` with advice that tells the user how to get
    /// the keys counted.
    keys: Result<usize, &'static str>,
    gaps: Vec<String>,
    /// See [`Event::Unverified`].
    is_unverified: bool,
    has_time: bool,
}

/// Writes the database to `db`.
pub fn rebuild(choice: &Choice, disk: &Arc<dyn Disk>, db: &Path) -> Result<Outcome, Refusal> {
    let Choice { archive, plan, .. } = choice;
    let total = plan.full.bytes + plan.logs.iter().map(|log| log.bytes).sum::<u64>();
    let mut progress = Progress::start("restoring", total);
    let mut copied = 0;
    let mut notify = |event: Event<'_>| match event {
        // `bytes` is the total so far for one full backup. It restarts at 0 if that backup is damaged and the restore
        // falls back to an older one.
        Event::Copied { bytes, .. } => {
            progress.advance(bytes.saturating_sub(std::mem::replace(&mut copied, bytes)))
        }
        Event::Applied { bytes } => progress.advance(bytes),
        Event::Unverified { index } => warn_unverified(index),
        Event::Damaged { object, error } => log::warn(
            "skipping a damaged or missing object",
            &[("object", object.to_string().into()), ("error", error.to_string().into())],
        ),
    };
    let Replayed { restored, is_unverified, uncertain } = block_on(async {
        Ok(restore_observed(
            &archive.store,
            &mut archive.catalog.clone(),
            plan.clone(),
            disk.clone(),
            db,
            &mut OnEvent(&mut notify),
        )
        .await?)
    })?;
    drop(progress);
    let reached = point(Some(restored.revision), restored.index, restored.time);
    check(plan.target, &restored, &reached)?;
    if choice.refuses_gaps && plan.target == Target::Newest && restored.is_short {
        return Err(Reason::Gap.with(format!(
            "the changes after {reached} are lost, because objects are damaged or missing. To restore the data up \
             to that point anyway, pass --line={} and --to-revision={}",
            restored.line, restored.revision
        )));
    }
    if let Some(period) = uncertain.filter(|_| choice.refuses_gaps) {
        return Err(Reason::Gap.with(period));
    }

    let mut gaps = choice.gaps.clone();
    gaps.extend(uncertain.map(|period| period.to_string()));
    if restored.is_short && (gaps.is_empty() || restored.index < planned_end(plan).index) {
        gaps.insert(
            0,
            format!("the changes after {reached} are lost, because log objects are damaged or missing"),
        );
    }
    for gap in &gaps {
        log::warn("the archive has a gap", &[("gap", gap.as_str().into())]);
    }
    Ok(Outcome {
        restored,
        keys: Ok(count_keys(disk, db)?),
        gaps,
        is_unverified,
        has_time: !choice.is_imported,
    })
}

pub(super) fn warn_unverified(index: u64) {
    log::warn(
        "THE RESULT IS NOT VERIFIED: it may lack writes and changes to users if etcdutl auth was run since the full \
         backup. In that case, restore a point before that change or after the next full backup. In an imported \
         archive, the entries after the newer snapshot are never verified",
        &[("index", index.into())],
    );
}

/// Fails if the restore did not reach its target. Without a target, the newest reachable state is accepted.
fn check(target: Target, restored: &Restored, reached: &str) -> Result<(), Refusal> {
    let is_wanted = match target {
        Target::Newest => true,
        Target::Revision(wanted) => restored.revision == wanted,
        _ => !restored.is_short,
    };
    if is_wanted {
        return Ok(());
    }
    let (reason, cause) = match restored.is_short {
        true => (Reason::Damaged, "log entries before the target are damaged or missing"),
        false => (Reason::TooNew, "the archive ends before the target"),
    };
    let revision = restored.revision;
    Err(reason.with(format!(
        "{cause}. The last restorable point is {reached}: to restore it, pass --to-revision={revision}"
    )))
}

/// The number of keys that exist at the newest revision.
fn count_keys(disk: &Arc<dyn Disk>, db: &Path) -> Result<usize, Failure> {
    let tx = files::open_to_read(disk.clone(), db, Duration::ZERO)?.read();
    let Some(records) = tx.bucket(BucketId::Key.name())? else { return Ok(0) };
    let mut live = HashSet::new();
    for record in records.iter() {
        let (revision, value) = record?;
        let is_deleted = RecordKey::decode(revision).map_err(Failure::error)?.tombstone;
        let key = mvcc::record::key_of(value.data().unwrap_or_default()).map_err(Failure::error)?;
        match is_deleted {
            true => live.remove(key),
            // Do not count a record with an empty key. A restore with --bump-revision writes such a record to raise the
            // revision.
            false => !key.is_empty() && live.insert(key),
        };
    }
    Ok(live.len())
}

impl Outcome {
    /// Estimates the outcome from object names, without restoring. The estimated point is an upper bound, because the
    /// target may lie inside the last log object.
    pub fn estimate(choice: &Choice, advice: &'static str) -> Self {
        let (plan, end) = (&choice.plan, planned_end(&choice.plan));
        let known =
            plan.logs.iter().rev().find_map(|log| log.name.revision).unwrap_or(plan.full.name.revision);
        let mut restored =
            Restored { line: plan.line, index: end.index, revision: known, time: end.time, is_short: false };
        match plan.target {
            Target::Newest => {}
            Target::Revision(revision) => restored.revision = revision,
            Target::Time(time) => restored.time = time.min(end.time),
            Target::Index(index) => restored.index = index,
        }
        Self {
            restored,
            keys: Err(advice),
            gaps: choice.gaps.clone(),
            is_unverified: false,
            has_time: !choice.is_imported,
        }
    }

    pub fn report(&self, is_dry_run: bool) -> Report {
        let Restored { line, index, revision, time, .. } = self.restored;
        let verb = if is_dry_run { "Would restore" } else { "Restored" };
        let (bound, keys) = match self.keys {
            Ok(1) => ("", "1 key".to_owned()),
            Ok(keys) => ("", format!("{keys} keys")),
            Err(advice) => ("at most ", format!("keys not counted ({advice})")),
        };
        let gaps = match self.gaps.len() {
            0 => "no gaps".to_owned(),
            1..=NAMED_GAPS => format!("GAP: {}", self.gaps.join("; GAP: ")),
            // Show the first gap and the last ones. The last gaps matter most, because they affect the newest changes.
            count => format!(
                "{count} GAPS, among them: {}; {}",
                self.gaps[0],
                self.gaps[count + 1 - NAMED_GAPS..].join("; ")
            ),
        };
        let doubt = if self.is_unverified { "NOT VERIFIED, " } else { "" };
        let at = if self.has_time { format!(" at {time} (UTC)") } else { String::new() };
        let text =
            format!("{verb} timeline {line} to {bound}revision {revision}{at}: {keys}, {doubt}{gaps}\n");
        let json = Object::new().raw("dryRun", is_dry_run).raw("line", line).raw("revision", revision);
        let mut json =
            json.raw("index", index).text("time", time.to_string()).flag("imported", !self.has_time);
        if let Ok(keys) = self.keys {
            json = json.raw("keys", keys);
        }
        if self.is_unverified {
            json = json.raw("unverified", true);
        }
        Report { text, json: json.raw("gaps", texts(&self.gaps)), errors: Vec::new() }
    }
}

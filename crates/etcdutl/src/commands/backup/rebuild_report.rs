//! Renders what [`super::rebuild`] has found: the one-line summary, the reasons for a rejection, and the warnings.

use std::fmt;

use backup::Moment;
use backup::layout::Name;
use backup::restore::{Damage, Restored};
use gotext::json_writer::Object;

use super::output::{Reason, Refusal, Report, texts};
use super::point;
use super::rebuild::{Gap, Keys, Outcome, Rejection};
use crate::log;

/// The maximum number of gaps that the summary line lists.
const NAMED_GAPS: usize = 3;

impl Outcome {
    pub fn report(&self, is_dry_run: bool) -> Report {
        Report { text: self.summary(is_dry_run), json: self.json(is_dry_run), errors: Vec::new() }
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

    fn json(&self, is_dry_run: bool) -> Object {
        let mut json = Object::new()
            .raw("dryRun", is_dry_run)
            .raw("line", self.restored.line)
            .raw("revision", self.restored.revision)
            .raw("index", self.restored.index)
            .text("time", self.restored.time.to_string())
            .flag("imported", self.is_imported);

        if let Some(earliest) = self.earliest_time {
            json = json.text("earliestTime", earliest.to_string());
        }
        if let Keys::Counted(keys) = self.keys {
            json = json.raw("keys", keys);
        }
        json.flag("unverified", self.is_unverified).raw("gaps", texts(&self.gaps))
    }
}

fn list_gaps(gaps: &[Gap]) -> String {
    let gaps: Vec<String> = gaps.iter().map(Gap::to_string).collect();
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

impl fmt::Display for Gap {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LostEnd(restored) => write!(
                formatter,
                "the changes after {} are lost, because log objects are damaged or missing",
                point_of(restored)
            ),
            Self::Known(text) => formatter.write_str(text),
            Self::UncertainTimes(period) => write!(formatter, "{period}"),
        }
    }
}

/// Returns the error for a replay that ended at `restored`.
pub(super) fn refusal(rejection: Rejection, restored: &Restored) -> Refusal {
    let Restored { line: timeline, revision, .. } = restored;
    let reached = point_of(restored);
    let advice =
        format!("The last restorable point is {reached}: to restore it, pass --to-revision={revision}");

    match rejection {
        Rejection::DamagedBeforeTarget => {
            Reason::Damaged.with(format!("log entries before the target are damaged or missing. {advice}"))
        }
        Rejection::EndsBeforeTarget => {
            Reason::TooNew.with(format!("the archive ends before the target. {advice}"))
        }
        Rejection::LostEnd => Reason::Gap.with(format!(
            "the changes after {reached} are lost, because objects are damaged or missing. To restore the data up \
             to that point anyway, pass --timeline={timeline} and --to-revision={revision}"
        )),
        Rejection::UncertainTimes(period) => Reason::Gap.with(period),
    }
}

pub(super) fn warn_gap(gap: &Gap) {
    log::warn("the archive has a gap", &[("gap", gap.to_string().into())]);
}

pub fn warn_damaged(object: &Name, damage: &Damage) {
    log::warn(
        "skipping a damaged or missing object",
        &[("object", object.to_string().into()), ("error", damage.to_string().into())],
    );
}

pub fn warn_unverified(index: u64) {
    log::warn(
        "THE RESULT IS NOT VERIFIED: it may lack writes and changes to users if etcdutl auth was run since the full \
         backup. In that case, restore a point before that change or after the next full backup. In an imported \
         archive, the entries after the newer snapshot are never verified",
        &[("index", index.into())],
    );
}

pub(super) fn warn_passed_mark(time: Moment) {
    log::warn(
        "THE RESULT IS NOT VERIFIED: the full backup was taken after the mark. If etcdutl auth was run in between, the \
         result includes that change. In that case, restore the mark's time with --to-time",
        &[("time", time.to_string().into())],
    );
}

fn point_of(restored: &Restored) -> String {
    point(Some(restored.revision), restored.index, restored.time)
}

//! Renders the verdict of `backup verify` as text and as JSON.

use backup::Catalog;
use backup::gap::{Extent, Gap, Sign};
use backup::layout::Name;
use backup::observer::UNVERIFIED;
use backup::verify::Verification;
use serde_json::{Value, json};

use super::archive::Archive;
use super::output::Report;
use super::verify::{Fault, Verdict};
use super::{point_json, shown};
use crate::json::without_nulls;

pub(super) fn render(verdict: &Verdict, archive: &Archive) -> Report {
    let Verdict { runs, faults } = verdict;

    let damage = faults.iter().filter(|fault| matches!(fault, Fault::DamagedObject { .. }));
    let mut text: String = damage.map(|fault| describe(fault, archive) + "\n").collect();
    text.extend(runs.iter().map(run_text));
    if faults.iter().any(|fault| may_await_upload(fault, &archive.catalog)) {
        text += "With a --backup-interval above one minute, the newest changes may not be uploaded yet. In that case, \
                 verify again after that interval.\n";
    }
    text.extend(advice(verdict));

    let json = without_nulls(json!({
        "ok": verdict.is_sound(),
        "runs": Value::from_iter(runs.iter().map(run_json)),
        "unverified": runs.iter().any(|run| run.is_unverified).then_some(true),
    }));

    let errors = faults.iter().map(|fault| describe(fault, archive)).collect();
    Report { text, json, errors }
}

/// Returns whether the fault is only that a full backup or a mark is ahead of the newest timeline's log.
fn may_await_upload(fault: &Fault, catalog: &Catalog) -> bool {
    let Fault::Gap(Gap { line, extent, .. }) = fault else { return false };
    let is_ahead = match extent {
        Extent::Between { before, .. } => catalog.logs(*line).iter().all(|log| log.name.last <= before.index),
        Extent::Tail { sign, .. } => matches!(sign, Sign::Mark { .. }),
        Extent::Unreachable { .. } | Extent::NoFullBackup { .. } => false,
    };
    is_ahead && catalog.restorable_lines().next_back() == Some(*line)
}

/// Says what to do about a period that cannot be restored, and for how long it fails the verification.
fn advice(Verdict { runs, faults }: &Verdict) -> Option<&'static str> {
    let (last, earlier) = runs.split_last()?;
    let lacks_end = |fault: &Fault| match fault {
        Fault::Gap(Gap { line, extent: Extent::Unreachable { .. } | Extent::Tail { .. }, .. }) => {
            *line == last.to.line
        }
        _ => false,
    };
    let is_period =
        |fault: &Fault| matches!(fault, Fault::Gap(_) | Fault::ShortLog(_) | Fault::Unverified(_));

    if last.is_unverified || last.to.is_short || faults.iter().any(lacks_end) {
        Some("If the cluster is still running, run `etcdctl backup now`, and verify again.\n")
    } else if faults.iter().any(is_period) && !earlier.is_empty() {
        Some(
            "A new full backup does not repair an earlier period. The verification fails until retention deletes that \
             period, which it does once two later full backups are older than --backup-retention.\n",
        )
    } else {
        None
    }
}

fn describe(fault: &Fault, archive: &Archive) -> String {
    match fault {
        Fault::DamagedObject { object, cause } => format!("{object}: {cause}"),
        Fault::NothingRestorable => format!("{}: there is nothing that can be restored", archive.store.url()),
        Fault::DifferentFullBackup(full) => format!("{full} differs from the result of replaying the log"),
        Fault::ShortLog(restored) => {
            let end = shown(&restored.point());
            format!("timeline {}: log entries after {end} are damaged or missing", restored.line)
        }
        Fault::Gap(gap) => format!("gap: {gap}"),
        Fault::Unverified(restored) => {
            format!("timeline {}, {}: {UNVERIFIED}", restored.line, shown(&restored.point()))
        }
        Fault::MissingManifest => format!("{} is missing", Name::Manifest),
        Fault::UnacceptedTimeline(timeline) => timeline.to_string(),
    }
}

fn run_text(run: &Verification) -> String {
    let from = shown(&run.from.point());
    let to = shown(&run.to.point());
    let comparison = match run.equal {
        0 => "there is no later full backup to compare with".to_owned(),
        1 => "1 later full backup matches".to_owned(),
        equal => format!("{equal} later full backups match"),
    };

    let mut text = format!("timeline {}: restored from {from} to {to}; {comparison}\n", run.from.line);
    for full in &run.different {
        text += &format!("  {full} is different from the replayed state\n");
    }
    if run.to.is_short {
        text += "  later log entries are damaged or missing\n";
    }
    text
}

fn run_json(run: &Verification) -> Value {
    json!({
        "line": run.from.line,
        "from": point_json(run.from.point()),
        "to": point_json(run.to.point()),
        "equalFullBackups": run.equal,
        "differentFullBackups": run.different.len(),
    })
}

#[cfg(test)]
mod tests {
    use backup::Moment;
    use backup::layout::{FullName, LogName};

    use super::*;

    #[test]
    fn only_a_gap_after_the_last_log_object_may_await_an_upload() {
        let time = Moment(1);
        let full = |index| FullName { line: 1, index, revision: 1, time, encrypted: false }.to_string();
        let log = |first| LogName { level: 0, line: 1, first, last: first, revision: None, time }.to_string();

        for (last_entry, expected) in [(12, true), (21, false)] {
            let catalog = Catalog::new([full(10), log(11), log(last_entry), full(20)].map(|name| (name, 1)));
            let fault = Fault::Gap(catalog.unexpected_gaps()[0]);
            assert_eq!(may_await_upload(&fault, &catalog), expected);
        }
    }
}

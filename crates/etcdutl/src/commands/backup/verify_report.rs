//! Renders the verdict of `backup verify` as text and as JSON.

use backup::catalog::Point;
use backup::restore::Restored;
use backup::verify::Verification;
use gotext::json_writer::{Object, array};

use super::archive::Archive;
use super::output::Report;
use super::verify::{Fault, Verdict};
use super::{point_json, shown};

const UNVERIFIED: &str = "NOT VERIFIED: the archive does not show whether etcdutl auth was run, or has imported \
                          entries that no snapshot confirms\n";

pub(super) fn render(verdict: &Verdict, archive: &Archive) -> Report {
    let Verdict { runs, faults, is_unverified } = verdict;

    let damage = faults.iter().filter(|fault| matches!(fault, Fault::DamagedObject { .. }));
    let mut text: String = damage.map(|fault| describe(fault, archive) + "\n").collect();
    text.extend(runs.iter().map(run_text));
    if *is_unverified {
        text += UNVERIFIED;
    }

    let json = Object::new()
        .raw("ok", verdict.is_sound())
        .raw("runs", array(runs.iter().map(run_json)))
        .flag("unverified", *is_unverified);

    let errors = faults.iter().map(|fault| describe(fault, archive)).collect();
    Report { text, json, errors }
}

fn describe(fault: &Fault, archive: &Archive) -> String {
    match fault {
        Fault::DamagedObject { object, cause } => format!("{object}: {cause}"),
        Fault::NothingRestorable => format!("{}: there is nothing that can be restored", archive.store.url()),
        Fault::DifferentFullBackup(full) => format!("{full} differs from the result of replaying the log"),
        Fault::ShortLog(restored) => {
            let end = shown(&point_of(restored));
            format!("timeline {}: log entries after {end} are damaged or missing", restored.line)
        }
        Fault::Gap(gap) => format!("gap: {gap}"),
        Fault::MissingRecord(name) => format!("{name} is missing"),
        Fault::UnacceptedTimeline(timeline) => timeline.to_string(),
    }
}

fn run_text(run: &Verification) -> String {
    let from = shown(&run.from.point());
    let to = shown(&point_of(&run.to));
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

fn run_json(run: &Verification) -> String {
    Object::new()
        .raw("line", run.from.line)
        .raw("from", point_json(run.from.point()))
        .raw("to", point_json(point_of(&run.to)))
        .raw("equalFullBackups", run.equal)
        .raw("differentFullBackups", run.different.len())
        .end()
}

fn point_of(restored: &Restored) -> Point {
    Point { index: restored.index, revision: Some(restored.revision), time: restored.time }
}

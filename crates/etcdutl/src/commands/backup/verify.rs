//! `backup verify`: checks an archive by restoring it. [`super::verify_report`] renders the verdict.

use std::path::Path;
use std::sync::Arc;

use backup::gap::Gap;
use backup::layout::{FullName, Name};
use backup::records::RecordError;
use backup::restore::{Event, Restored};
use backup::timeline::Unaccepted;
use backup::verify::{Verification, verify};
use env::Disk;

use super::archive::Archive;
use super::output::{self, Refusal};
use super::{block_on, open_with_key, verify_report};
use crate::commands::Invocation;
use crate::failure::Failure;
use crate::files;

/// What the verification of an archive has found.
pub(super) struct Verdict {
    /// The ranges without gaps that were restored.
    pub runs: Vec<Verification>,
    pub faults: Vec<Fault>,
}

impl Verdict {
    pub fn is_sound(&self) -> bool {
        self.faults.is_empty()
    }
}

/// A reason why an archive fails the verification.
#[derive(Debug, PartialEq)]
pub(super) enum Fault {
    DamagedObject {
        object: Name,
        cause: String,
    },
    NothingRestorable,
    /// This full backup differs from the replayed state.
    DifferentFullBackup(FullName),
    /// The log entries after this state are damaged or missing.
    ShortLog(Restored),
    Gap(Gap),
    /// The replay up to this state is [not verified](Verification::is_unverified).
    Unverified(Restored),
    /// A timeline's record is not required: where it matters, its absence makes the timeline unaccepted.
    MissingManifest,
    UnacceptedTimeline(Unaccepted),
}

/// Runs `backup verify`.
pub fn run(invocation: &Invocation) -> Result<(), Failure> {
    output::run(invocation, || {
        let store = open_with_key(&invocation.arg_text(0), &invocation.flags)?;
        let scratch = files::scratch(&invocation.flags.text("scratch-dir"))?;

        block_on(async {
            let archive = Archive::read_after_uploads(store).await?;
            let verdict = verify_archive(&archive, &scratch.disk, &scratch.dir).await?;
            Ok(verify_report::render(&verdict, &archive))
        })
    })
}

/// Restores every timeline in `dir`. An error means that there is no verdict.
pub(super) async fn verify_archive(
    archive: &Archive,
    disk: &Arc<dyn Disk>,
    dir: &Path,
) -> Result<Verdict, Refusal> {
    archive.require_data()?;
    let Archive { store, catalog, timelines } = archive;

    // A restore of the latest state does without these marks, but a restore to one of them fails.
    let mut faults = Vec::new();
    for name in &catalog.unread_marks {
        let cause = match store.find_mark(name).await? {
            None | Some(Ok(_)) => continue,
            Some(Err(error @ RecordError::Newer { .. })) => error.to_string(),
            Some(Err(error)) => format!("{error}. If you no longer need this mark, delete its object"),
        };
        faults.push(Fault::DamagedObject { object: Name::Mark(name.clone()), cause });
    }

    let mut notify = |event: Event<'_>| {
        if let Event::Damaged { object, error } = event {
            faults.push(Fault::DamagedObject { object: object.clone(), cause: error.to_string() });
        }
    };

    let mut runs = Vec::new();
    for timeline in catalog.restorable_lines() {
        let mut catalog = catalog.clone();
        runs.extend(verify(store, &mut catalog, timeline, disk, dir, &mut notify).await?);
    }

    faults.extend(faults_of_runs(&runs));
    faults.extend(archive.gaps().into_iter().map(Fault::Gap));
    faults.extend((!catalog.has_manifest).then_some(Fault::MissingManifest));
    faults.extend(timelines.unaccepted().map(Fault::UnacceptedTimeline));
    Ok(Verdict { runs, faults })
}

fn faults_of_runs(runs: &[Verification]) -> Vec<Fault> {
    if runs.is_empty() {
        return vec![Fault::NothingRestorable];
    }

    let mut faults = Vec::new();
    for run in runs {
        faults.extend(run.different.iter().copied().map(Fault::DifferentFullBackup));
        if run.to.is_short {
            faults.push(Fault::ShortLog(run.to));
        }
        if run.is_unverified {
            faults.push(Fault::Unverified(run.to));
        }
    }
    faults
}

#[cfg(test)]
mod tests {
    use backup::Moment;

    use super::*;

    #[test]
    fn a_run_is_sound_only_if_it_is_complete_and_every_full_backup_matches() {
        let from = FullName { line: 1, index: 5, revision: 3, time: Moment(0), encrypted: false };
        let later = FullName { index: 8, ..from };
        let complete = Restored { line: 1, index: 9, revision: 7, time: Moment(1), is_short: false };
        let short = Restored { is_short: true, ..complete };
        let check = |to, different| {
            faults_of_runs(&[Verification { from, to, equal: 1, different, is_unverified: false }])
        };

        assert_eq!(check(complete, vec![]), []);
        assert_eq!(check(complete, vec![later]), [Fault::DifferentFullBackup(later)]);
        assert_eq!(check(short, vec![]), [Fault::ShortLog(short)]);
        assert_eq!(check(short, vec![later]), [Fault::DifferentFullBackup(later), Fault::ShortLog(short)]);
        assert_eq!(faults_of_runs(&[]), [Fault::NothingRestorable]);
    }
}
